//! How feeds number their packets: the known framings, and those that a user describes.

#[cfg(feature = "capture")]
pub mod cut;
#[cfg(feature = "runtime")]
mod delimiter;
#[cfg(feature = "runtime")]
pub mod emdi;
#[cfg(feature = "runtime")]
mod end_mark;
#[cfg(feature = "runtime")]
pub mod envelope;
#[cfg(feature = "runtime")]
pub mod field;
#[cfg(feature = "runtime")]
pub mod form;
#[cfg(feature = "runtime")]
pub mod iextp;
#[cfg(feature = "runtime")]
pub mod key_text;
#[cfg(feature = "runtime")]
pub mod known;
#[cfg(feature = "runtime")]
pub mod lags;
#[cfg(feature = "runtime")]
pub mod marks;
#[cfg(feature = "runtime")]
pub mod moldudp64;
#[cfg(feature = "runtime")]
pub mod plan;
#[cfg(feature = "runtime")]
pub mod plan_write;
#[cfg(feature = "runtime")]
mod protocol;
#[cfg(feature = "runtime")]
pub mod segment;
#[cfg(feature = "runtime")]
pub mod sola;
#[cfg(feature = "runtime")]
pub mod write;
