//! Capture files, packets, and the path from a frame to the store.

pub mod bad_bytes;
pub mod containers;
pub mod device_time;
mod headers;
pub mod no_alloc;
pub mod one_core;
mod packets;
pub mod pipeline;
pub mod report;
pub mod run_files;
pub mod sources;
pub mod status_keys;
pub mod tunnels;
