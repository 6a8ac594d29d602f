//! An internal crate of `sluice`: units, wire formats, system calls and lock-free code.
//!
//! Programs use the crate `sluice`. Only its paths stay the same between releases.
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

#[cfg(feature = "runtime")]
#[doc(hidden)]
pub mod log;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub mod measure;
#[cfg(test)]
#[path = "../../../tests/support/skipped.rs"]
mod skipped;
#[cfg(any(feature = "ring", feature = "runtime"))]
#[doc(hidden)]
pub mod sync;
#[cfg(any(feature = "ring", feature = "runtime", feature = "ledger-client"))]
#[doc(hidden)]
pub mod sys;
#[cfg(test)]
#[path = "../../../tests/support/wait.rs"]
mod test_wait;
pub mod units;
#[cfg(any(feature = "ring", feature = "runtime", feature = "ledger-client"))]
#[doc(hidden)]
pub mod wire;
