//! A feed in a ring: the publisher, and the reader that decodes its records.

#[cfg(feature = "cli")]
pub(crate) mod directory;
pub mod follow;
#[cfg(feature = "capture")]
pub(crate) mod indexes;
mod keys;
#[cfg(feature = "capture")]
pub(crate) mod names;
pub(crate) mod part_files;
#[cfg(feature = "capture")]
pub mod publish;
#[cfg(feature = "cli")]
pub(crate) mod publish_worker;
