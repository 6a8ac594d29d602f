//! Export and import of ledgers, on disk and in object storage.

#[cfg(feature = "ledger")]
mod at_once;
#[cfg(feature = "ledger")]
pub mod export;
#[cfg(feature = "ledger")]
pub mod galexie;
#[cfg(feature = "ledger")]
pub mod import;
#[cfg(feature = "appliance")]
pub mod in_order;
#[cfg(feature = "ledger")]
pub mod input;
#[cfg(feature = "ledger")]
pub mod listing;
#[cfg(feature = "ledger")]
pub mod names;
#[cfg(feature = "ledger")]
pub mod recorder;
#[cfg(feature = "ledger")]
pub mod verify;
#[cfg(feature = "cli")]
pub mod verify_files;
