//! Modules of the internal crates, for the tests and the bindings. They can change in each release.

#[cfg(any(feature = "ring", feature = "runtime"))]
pub use sluice_base::sync;
#[cfg(any(feature = "runtime", feature = "ledger-client"))]
pub use sluice_base::text_file;
pub use sluice_base::units;
#[cfg(any(feature = "ring", feature = "runtime", feature = "ledger-client"))]
pub use sluice_base::{sys, wire};
#[cfg(feature = "capture")]
pub use sluice_capture as capture;
#[cfg(feature = "capture")]
pub use sluice_feed as feed;
#[cfg(all(feature = "ring", feature = "store"))]
pub use sluice_history::history;
#[cfg(feature = "cli")]
pub use sluice_host::doctor;
#[cfg(feature = "ledger-client")]
pub use sluice_ledger as ledger;
#[cfg(feature = "ring")]
pub use sluice_ring as ring;
#[cfg(feature = "ledger")]
pub use sluice_runtime::access;
#[cfg(feature = "runtime")]
pub use sluice_runtime::{config, metrics, runtime, values};
#[cfg(feature = "store")]
pub use sluice_store as store;
