//! Rings and mirrors for tests.

pub mod lines;
pub mod memory;
pub mod mirrors;
pub mod rings;
