//! The capture job: sources of frames, the queue worker, the arbiter worker.
//!
//! Never does: wait for a disk; hold a frame in the reorder window.
//!
//! This crate is internal: programs use `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]

pub mod arbiter_worker;
pub mod checksums;
pub mod conservation;
pub mod file_worker;
pub mod groups;
mod health;
pub mod host_loss;
pub mod link_state;
pub mod metrics;
pub mod nic_clocks;
pub mod packet_cost;
pub mod plan;
pub mod quality;
pub mod queue_worker;
pub mod received;
pub mod recover_worker;
pub mod replay;
mod reuse;
pub mod source;
pub mod stats;
pub mod status;
mod tally;
mod time_order;
