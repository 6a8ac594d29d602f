//! A feed in a ring: the publisher, and the reader that decodes its records.

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod directory;
pub mod follow;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub mod indexes;
mod keys;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub mod names;
#[doc(hidden)]
pub mod part_files;
#[cfg(feature = "capture")]
pub mod publish;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod publish_worker;
