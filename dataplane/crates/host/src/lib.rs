//! An internal crate of `sluice`: what a configuration needs, and whether a host has it.
//!
//! Programs use the crate `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]

pub mod doctor;
pub mod needs;
