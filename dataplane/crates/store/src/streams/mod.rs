//! The names of streams, and what a store knows of them beside their records.
//!
//! Begin with [`keys`]. [`groups`] and `channels` are the files that say which multicast groups have brought a stream.
//! [`number_set`] and [`seen_ranges`] keep track of a stream's sequence numbers. [`descriptions`] has the users' own protocols.
//!
//! Never does: read or change a segment.

#[cfg(feature = "capture")]
pub mod channels;
pub mod descriptions;
pub mod groups;
pub mod keys;
pub mod number_set;
pub mod renames;
pub(super) mod seen_ranges;
pub mod undescribed;
