//! This process and its children: CPUs, signals, privileges, resource usage.

pub mod background;
pub mod cgroup;
#[cfg(any(feature = "capture", feature = "ledger"))]
pub mod child;
#[cfg(feature = "cli")]
pub mod core_dump;
#[cfg(feature = "runtime")]
pub mod cpu;
#[cfg(any(feature = "capture", feature = "ledger"))]
pub mod group;
#[cfg(any(feature = "capture", feature = "ledger"))]
mod guard;
#[cfg(feature = "runtime")]
pub mod host;
#[cfg(feature = "runtime")]
pub mod privilege;
#[cfg(feature = "runtime")]
pub mod signal;
#[cfg(any(feature = "capture", feature = "ledger"))]
pub mod spawn;
#[cfg(feature = "runtime")]
pub mod stop;
pub mod threads;
#[cfg(feature = "runtime")]
pub mod usage;
