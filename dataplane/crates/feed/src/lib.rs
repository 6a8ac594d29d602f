//! Market-data feeds: gap detection, arbitration, splitting, generating, message decoding.
//!
//! Pure: bytes and `now` go in, events come out.
//! Never does: open a socket or a file, read a clock, start a thread.
//!
//! This crate is internal: programs use `sluice`, which exports a list of these items. The others can change in each release.
#![allow(missing_docs)]
#![forbid(unsafe_code)]

pub mod arbiter;
pub mod bursts;
pub mod channels;
pub mod copies;
pub mod fingerprint;
pub mod gap;
pub mod generate;
pub mod groups;
pub mod intervals;
pub mod itch;
mod lane;
pub mod messages;
pub mod recognise;
pub mod rows;
pub mod seen;
pub mod session_runs;
pub mod split;
pub mod truth;
pub mod twins;
