//! This process and its children: CPUs, signals, privileges, resource usage.

#[cfg(feature = "ring")]
#[doc(hidden)]
pub mod background;
#[cfg(any(feature = "capture", feature = "ledger"))]
pub mod child;
#[cfg(feature = "runtime")]
pub mod cpu;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub mod group;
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
