//! An internal crate of `sluice`: the workers that receive packets.
//!
//! Programs use the crate `sluice`. Only its paths stay the same between releases.
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

pub mod capture;

use sluice_base::{log, measure, sync, sys, units, wire};
use sluice_feed::feed;
use sluice_runtime::{config, disk, metrics, runtime, values};
