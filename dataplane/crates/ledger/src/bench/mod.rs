//! The results of `sluice ledger bench`: samples, summary, CSV rows and limits.
//!
//! Never does: read a clock, open a file, or print.

pub mod csv;
pub mod gate;
pub mod payload;
pub mod sample;
pub mod summary;
pub mod text;
