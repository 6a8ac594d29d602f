//! This process and its children: CPUs, signals, privileges, resource usage.

#[cfg(feature = "ring")]
pub(crate) mod background;
#[cfg(any(feature = "capture", feature = "ledger"))]
pub mod child;
#[cfg(feature = "runtime")]
pub mod cpu;
#[cfg(feature = "capture")]
pub(crate) mod group;
#[cfg(feature = "runtime")]
pub mod host;
#[cfg(feature = "runtime")]
pub mod privilege;
#[cfg(feature = "runtime")]
pub mod signal;
#[cfg(feature = "runtime")]
pub mod stop;
#[cfg(feature = "runtime")]
pub mod usage;

// Paths of earlier releases.
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use child::*;
