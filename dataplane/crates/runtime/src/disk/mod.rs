//! Files that commands and jobs write: complete under their name, or not there. Also buckets, compressed
//! input, and threads for work that waits for a disk.
//!
//! Never does: replace a file that sluice did not write.

#[cfg(feature = "capture")]
pub(crate) mod destination;
pub mod ending;
mod error;
#[cfg(feature = "ledger")]
pub mod location;
#[cfg(feature = "capture")]
pub(crate) mod mark;
#[cfg(feature = "capture")]
pub mod output;
pub mod threads;
#[cfg(any(feature = "capture", feature = "ledger"))]
pub mod unpack;
