//! All modules of the internal crates, for the program, its tests and its bindings. They can change in each release.

#[cfg(feature = "cli")]
pub use sluice_base::http_get;
#[cfg(feature = "runtime")]
pub use sluice_base::measure;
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
pub use sluice_history::tables;
#[cfg(feature = "cli")]
pub use sluice_host::{doctor, needs};
#[cfg(feature = "ledger-client")]
pub use sluice_ledger as ledger;
#[cfg(feature = "ring")]
pub use sluice_ring as ring;
#[cfg(feature = "cli")]
pub use sluice_runtime::access;
#[cfg(any(feature = "ledger", feature = "store"))]
pub use sluice_runtime::disk;
#[cfg(feature = "runtime")]
pub use sluice_runtime::{config, metrics, runtime, values};
#[cfg(feature = "store")]
pub use sluice_store as store;
