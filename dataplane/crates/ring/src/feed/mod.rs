//! A feed in a ring: the publisher, and the reader that decodes its records.

#[cfg(feature = "cli")]
pub mod directory;
pub mod follow;
pub mod indexes;
mod keys;
pub mod names;
pub mod part_files;
#[cfg(feature = "capture")]
pub mod publish;
#[cfg(feature = "cli")]
pub mod publish_worker;
