//! Rings between hosts.

mod feed_parts;
pub mod hosts;
pub mod serve;
