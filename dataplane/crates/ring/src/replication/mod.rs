//! Copies of a ring on other hosts: the workers that serve and mirror it, and their metrics.

#[cfg(feature = "mirror")]
pub(crate) mod datagrams;
#[cfg(feature = "mirror")]
mod error;
#[cfg(feature = "mirror")]
pub mod inline;
#[cfg(feature = "mirror")]
pub mod metrics;
#[cfg(feature = "mirror")]
pub(crate) mod mirror_worker;
#[cfg(feature = "mirror")]
pub mod plan;
#[cfg(feature = "cli")]
pub mod readers;
#[cfg(feature = "mirror")]
pub(crate) mod serve_worker;
#[cfg(feature = "mirror")]
pub mod step;
