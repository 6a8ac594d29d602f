//! An internal crate of `sluice`: the workers that receive packets.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

pub mod capture;

use sluice_base::{log, measure, sync, sys, text_file, units, wire};
use sluice_feed::feed;
use sluice_runtime::{config, disk, metrics, runtime, values};
