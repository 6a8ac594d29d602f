//! Workers on pinned cores, the links between them, and the launch in phases.
//!
//! Never does: know what a worker does.

pub mod launch;
#[cfg(feature = "capture")]
pub mod lending;
pub mod link;
pub mod link_poller;
pub mod log_once;
pub mod worker;

mod pinning;
