//! Cuts ledgers into chunks and compresses them.

pub mod chunker;
pub mod compress;
pub mod encode_worker;
pub mod item;
pub mod load;
pub mod message;
pub mod policy;
