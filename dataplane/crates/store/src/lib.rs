//! An internal crate of `sluice`: the store of captured messages.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

pub mod store;

// For the examples.
pub use sluice_base::units;
use sluice_base::{log, sync, sys, wire};
#[cfg(feature = "capture")]
use sluice_feed::feed;
use sluice_runtime::{config, disk, metrics, runtime, values};

#[cfg(test)]
#[path = "../../../tests/support/wait.rs"]
mod test_wait;
