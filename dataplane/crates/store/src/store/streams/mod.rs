//! What a store knows of its streams beside their records: their groups and their channels.
//!
//! Never does: change a segment.

#[cfg(feature = "capture")]
#[doc(hidden)]
pub mod channels;
#[doc(hidden)]
pub mod groups;
pub(super) mod seen_ranges;
