//! An internal crate of `sluice`: the history reader and typed tables.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

#[cfg(feature = "ring")]
pub mod history;
#[cfg(feature = "tables")]
pub mod tables;

#[cfg(feature = "tables")]
use sluice_base::sync;
// For the examples.
pub use sluice_base::units;
#[cfg(feature = "ring")]
use sluice_base::{sys, text_file, wire};
#[cfg(feature = "cli")]
use sluice_feed::feed;
#[cfg(feature = "ring")]
use sluice_ring::ring;
#[cfg(all(feature = "cli", feature = "parquet"))]
use sluice_runtime::config;
#[cfg(feature = "cli")]
use sluice_runtime::disk;
#[cfg(feature = "tables")]
use sluice_runtime::values;
// For the examples.
pub use sluice_store::store;
