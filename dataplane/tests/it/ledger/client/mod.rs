//! Clients of a ledger server.

pub mod connections;
pub mod cuts;
pub mod follow;
#[cfg(feature = "ledger-async")]
pub mod stream;
