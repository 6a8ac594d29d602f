//! Reads the records of a store, also while a writer adds to it.
//!
//! Begin with [`answer`], which gives a user the selected records of all parts. For each part it has a [`reader`], which knows the
//! segments, and a [`query`], which walks their blocks. `export` and [`verify`] build on these.
//! A [`catalog`] lets many answers share one listing of the store. `numberings` knows the order in which the runs were sent.
//! `snapshot` looks up single messages for a repair, and `repair_scan` finds those that one has added.

pub(super) mod answer;
pub mod catalog;
#[cfg(feature = "capture")]
pub mod export;
#[cfg(feature = "capture")]
pub mod known_channels;
mod message_file;
pub mod moved_streams;
pub(super) mod numberings;
pub(super) mod query;
pub(super) mod reader;
pub(super) mod repair_scan;
#[cfg(feature = "capture")]
pub(super) mod snapshot;
pub mod stream_groups;
pub mod verify;
mod whole_packets;
pub(crate) mod whole_store;
