//! Reads a configuration file, and explains what is wrong in its text.

#[cfg(feature = "cli")]
mod arena;
pub(crate) mod habits;
#[doc(hidden)]
pub mod load;
pub(crate) mod parse_errors;
#[doc(hidden)]
pub mod text;
