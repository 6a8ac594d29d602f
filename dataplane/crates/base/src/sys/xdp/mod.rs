//! The XDP program, AF_XDP sockets and their frames.

#[cfg(feature = "cli")]
pub mod added_queues;
#[cfg(feature = "capture")]
pub mod drivers;
pub mod frame;
#[cfg(feature = "capture")]
pub mod frame_size;
#[cfg(feature = "capture")]
pub mod program;
#[cfg(feature = "capture")]
pub mod socket;
pub mod trial;
