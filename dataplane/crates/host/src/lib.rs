//! An internal crate of `sluice`: what a configuration needs, and whether a host has it.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]

pub mod doctor;
pub mod needs;

use sluice_base::{sys, units};
use sluice_capture::capture;
use sluice_feed::feed;
use sluice_ledger::ledger;
use sluice_ring::ring;
use sluice_runtime::{config, metrics};
use sluice_store::store;
