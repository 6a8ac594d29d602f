//! Sends ledgers to subscribers while they are being written.

pub(crate) mod connections;
pub(crate) mod cursor;
pub mod fanout_worker;
pub mod flows;
pub(crate) mod intake;
pub mod limits;
pub mod subscriber;
