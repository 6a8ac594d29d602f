//! How feeds number their packets: the known framings, and those that a user describes.

#[cfg(feature = "capture")]
pub mod cut;
mod delimiter;
pub mod emdi;
mod end_mark;
pub mod envelope;
pub mod field;
pub mod form;
pub mod iextp;
pub mod key_text;
pub mod known;
pub mod lags;
pub mod marks;
pub mod moldudp64;
pub mod plan;
pub mod plan_write;
mod protocol;
pub mod segment;
pub mod sola;
pub mod write;
