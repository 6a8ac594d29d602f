//! An internal crate of `sluice`: configuration, metrics, pinned cores, files and access control.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

#[cfg(feature = "ledger")]
pub mod access;
pub mod config;
#[cfg(any(feature = "ledger", feature = "store"))]
pub mod disk;
pub mod metrics;
pub mod runtime;
pub mod values;

#[cfg(test)]
#[path = "../../../tests/support/wait.rs"]
mod test_wait;
