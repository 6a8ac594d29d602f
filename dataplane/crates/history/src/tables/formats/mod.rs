//! The rows of a table as CSV, JSON lines, Parquet or Arrow.
//!
//! Never does: choose rows.

#[cfg(feature = "arrow")]
pub(super) mod arrow;
#[cfg(all(feature = "cli", feature = "parquet"))]
mod dictionary;
#[cfg(all(feature = "cli", feature = "parquet"))]
mod encoder;
#[cfg(all(feature = "cli", feature = "parquet"))]
mod hybrid;
#[cfg(feature = "cli")]
mod lines;
#[cfg(feature = "cli")]
pub mod output;
#[cfg(all(feature = "cli", feature = "parquet"))]
pub(super) mod parquet;
#[cfg(all(feature = "cli", feature = "parquet"))]
mod places;
#[cfg(feature = "cli")]
pub mod text;
