//! Typed tables: decodes the messages of a store by schemas, with one table for each message type.
//!
//! Never does: run on a capture core; drop a message that it cannot decode.

pub mod absent;
mod answer;
#[cfg(feature = "cli")]
pub mod built_in;
mod cells;
mod collector;
mod columns;
mod decoder;
mod definition_files;
mod fields;
pub mod filter;
pub mod formats;
#[cfg(feature = "cli")]
pub mod lake;
mod layout;
mod market;
mod message;
mod repeats;
mod schema;
mod schemas;
mod stream;
mod streams;
mod symbols;
mod tally;

pub use answer::TableAnswer;
pub use cells::{Entries, Fields, Value};
pub use decoder::Decoder;
pub use decoder::StoreDecoder;
pub use schemas::Schemas;
