//! A stream of ledgers: its server, its client, and the ledgers on disk. Subscribers get a ledger while the source still writes it.
//!
//! Never does: let a subscriber, a disk or an encoder slow a live source down.
//!
//! This crate is internal: programs use `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

#[cfg(feature = "ledger")]
pub mod archive;
mod arrivals;
mod backlog;
#[cfg(feature = "ledger")]
pub mod bench;
#[cfg(feature = "ledger")]
pub mod buffer;
pub mod client;
#[cfg(feature = "ledger")]
pub mod counters;
#[cfg(feature = "ledger")]
pub mod encode;
#[cfg(feature = "ledger-events")]
pub mod events;
#[cfg(feature = "appliance")]
mod json_rpc;
pub mod meta_stream;
#[cfg(feature = "ledger")]
pub mod metrics;
#[cfg(feature = "ledger")]
pub mod node;
pub mod pacing;
mod paged;
#[cfg(feature = "ledger")]
pub mod plan;
#[cfg(feature = "ledger")]
pub mod pool;
#[cfg(feature = "ledger")]
pub mod preflight;
pub mod ranges;
#[cfg(feature = "ledger")]
pub mod reload;
#[cfg(feature = "ledger")]
pub mod server;
#[cfg(feature = "ledger")]
pub mod source;
#[cfg(all(test, feature = "ledger"))]
mod tests;
pub mod transfer;

#[cfg(feature = "ledger-events")]
pub use events::{Event, EventError, EventFilter, EventId, Events};

#[cfg(feature = "appliance")]
pub use json_rpc::rpc_connections_bytes;

#[cfg(test)]
#[path = "../../../tests/support/wait.rs"]
mod test_wait;
