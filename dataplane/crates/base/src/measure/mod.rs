//! Measuring: when records are due, whether they came, how long they took, and how two hosts' clocks differ.
//!
//! Never does: read a clock.

pub mod clock_offset;
pub mod delivery;
pub mod histogram;
pub mod percentiles;
pub mod schedule;
