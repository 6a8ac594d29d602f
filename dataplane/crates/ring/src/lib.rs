//! An internal crate of `sluice`: rings in shared memory, and their mirrors.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

pub mod ring;

#[cfg(feature = "runtime")]
use sluice_base::log;
#[cfg(any(feature = "capture", feature = "mirror"))]
use sluice_base::measure;
use sluice_base::{sync, sys, units, wire};
#[cfg(feature = "capture")]
use sluice_feed::feed;
#[cfg(any(feature = "capture", feature = "mirror"))]
use sluice_runtime::{config, metrics, runtime};
