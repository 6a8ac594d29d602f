//! Reads a configuration file, and explains what is wrong in its text.

pub(crate) mod habits;
#[doc(hidden)]
pub mod load;
pub(crate) mod parse_errors;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod ring_sizes;
#[doc(hidden)]
pub mod text;
