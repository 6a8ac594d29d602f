//! Reads a configuration file, and explains what is wrong in its text.

pub(crate) mod habits;
pub mod load;
pub(crate) mod parse_errors;
#[cfg(feature = "cli")]
pub mod ring_sizes;
pub mod text;
mod write_buffers;
