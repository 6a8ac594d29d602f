//! The configuration file, and what `sluice check` finds in it.

pub mod agreement;
pub mod check;
pub mod examples;
pub mod host;
mod hours;
pub mod ports;
mod schema;
pub mod service;
pub mod text;
