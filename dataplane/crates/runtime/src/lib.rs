//! An internal crate of `sluice`: configuration, metrics, pinned cores, files and access control.
//!
//! Programs use the crate `sluice`. Only its paths stay the same between releases.
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

#[cfg(feature = "ledger")]
#[doc(hidden)]
pub mod access;
#[doc(hidden)]
pub mod config;
#[cfg(any(feature = "ledger", feature = "store"))]
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod runtime;
#[doc(hidden)]
pub mod values;

use sluice_base::{log, measure, sync, sys, units, wire};

#[cfg(test)]
#[path = "../../../tests/support/wait.rs"]
mod test_wait;
