//! An internal crate of `sluice`: gap detection and A/B arbitration.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]
// A library for one job does not use all of the shared code.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

pub mod feed;

use sluice_base::{measure, sync, units, wire};
