//! The ledger stream: sources, server, clients and files.

pub mod archive;
pub mod bench;
pub mod client;
pub mod history;
pub mod nodes;
pub mod operation;
pub mod server;
pub mod source;
pub mod stellar;
