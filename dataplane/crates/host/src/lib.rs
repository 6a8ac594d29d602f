//! An internal crate of `sluice`: what a configuration needs, and whether a host has it.
//!
//! Programs use the crate `sluice`. Only its paths stay the same between releases.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod doctor;
#[doc(hidden)]
pub mod needs;

use sluice_base::{sys, units};
use sluice_capture::capture;
use sluice_feed::feed;
use sluice_ledger::ledger;
use sluice_ring::ring;
use sluice_runtime::{config, metrics};
use sluice_store::store;
