//! An internal crate of `sluice`: units, wire formats, system calls and lock-free code.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

#[cfg(feature = "ledger-client")]
pub mod http_get;
#[cfg(feature = "runtime")]
pub mod log;
#[cfg(feature = "runtime")]
pub mod measure;
#[cfg(test)]
#[path = "../../../tests/support/skipped.rs"]
mod skipped;
#[cfg(any(feature = "ring", feature = "runtime"))]
pub mod sync;
#[cfg(any(feature = "ring", feature = "runtime", feature = "ledger-client"))]
pub mod sys;
#[cfg(test)]
#[path = "../../../tests/support/wait.rs"]
mod test_wait;
#[cfg(any(feature = "runtime", feature = "ledger-client"))]
pub mod text_file;
pub mod units;
#[cfg(any(feature = "ring", feature = "runtime", feature = "ledger-client"))]
pub mod wire;
