//! An internal crate of `sluice`: the server, client and archive of ledger streams.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

pub mod ledger;

use sluice_base::{http_get, sys, text_file, units, wire};
#[cfg(feature = "ledger")]
use sluice_base::{log, measure, sync};
#[cfg(feature = "ledger")]
use sluice_runtime::{access, config, disk, metrics, runtime};

#[cfg(test)]
#[path = "../../../tests/support/wait.rs"]
mod test_wait;
