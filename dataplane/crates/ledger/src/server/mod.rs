//! Sends ledgers to subscribers while they are being written.

#[cfg(feature = "ledger")]
pub(crate) mod connections;
#[cfg(feature = "ledger")]
pub(crate) mod cursor;
#[cfg(feature = "ledger")]
pub mod fanout_worker;
#[cfg(feature = "ledger")]
pub mod flows;
pub(crate) mod intake;
pub mod limits;
#[cfg(feature = "ledger")]
pub mod subscriber;
