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
