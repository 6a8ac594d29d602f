//! Gets the blocks of a writer onto the disk: creates the segments, carries out the writes, and seals each full segment.
//!
//! Begin with [`sync_store`], the writer of commands and of the library. It uses [`disk_io`] for the writes and [`segment_files`]
//! for the files. A live store uses the same two from `worker`. After a restart, `resume` finds where each session stands.

pub mod disk_io;
#[cfg(feature = "capture")]
pub(super) mod resume;
pub mod segment_files;
pub(super) mod sync_store;
