//! Tests that need no privileges: real data, damaged input, golden files of commands.
// How long a command took is measured in real time.
#![allow(clippy::disallowed_methods)]

#[path = "../support/mod.rs"]
mod support;

mod capture;
mod cli;
mod config;
mod feed;
mod ledger;
mod rig;
mod ring;
mod store;
mod tables;
