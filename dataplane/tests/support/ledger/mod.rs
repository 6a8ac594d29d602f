//! Ledger servers, clients and archives for tests.

pub mod archives;
pub mod command;
pub mod fanout;
pub mod proxy;
pub mod relays;
pub mod server;
pub mod stand_in;
pub mod wire;
