//! sluice: capture of market data, rings in shared memory, and ledger streams, on Linux.
//!
//! The library has these modules: `capture`, `feed`, `history`, `ledger`, `ring` and `store`. The other modules are for the program `sluice`.
//! Most of them are in internal crates. This crate exports them, and has the program.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod appliance;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "cli")]
mod offline;
#[cfg(any(feature = "ring", feature = "runtime"))]
#[doc(hidden)]
pub mod sync;

#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use sluice_base::measure;
#[cfg(any(feature = "ring", feature = "runtime", feature = "ledger-client"))]
#[doc(hidden)]
pub use sluice_base::sys;
#[doc(inline)]
pub use sluice_base::units;
#[cfg(any(feature = "ring", feature = "runtime", feature = "ledger-client"))]
#[doc(hidden)]
pub use sluice_base::wire;
#[cfg(feature = "capture")]
#[doc(inline)]
pub use sluice_capture::capture;
#[cfg(feature = "capture")]
#[doc(inline)]
pub use sluice_feed::feed;
#[cfg(all(feature = "ring", feature = "store"))]
#[doc(inline)]
pub use sluice_history::history;
#[cfg(feature = "cli")]
use sluice_history::tables;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use sluice_host::doctor;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use sluice_host::needs;
#[cfg(feature = "ledger-client")]
#[doc(inline)]
pub use sluice_ledger::ledger;
#[cfg(feature = "ring")]
#[doc(inline)]
pub use sluice_ring::ring;
#[cfg(feature = "cli")]
use sluice_runtime::access;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use sluice_runtime::config;
#[cfg(any(feature = "ledger", feature = "store"))]
#[doc(hidden)]
pub use sluice_runtime::disk;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use sluice_runtime::metrics;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use sluice_runtime::runtime;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use sluice_runtime::values;
#[cfg(feature = "store")]
#[doc(inline)]
pub use sluice_store::store;

/// Compiles the examples of the manual.
#[cfg(all(doctest, feature = "appliance"))]
#[doc = include_str!("../../docs/rust.md")]
struct ManualExamples;
