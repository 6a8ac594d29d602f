//! A feed in a ring: the publisher, and the reader that decodes its records.

pub mod follow;
#[cfg(feature = "capture")]
pub(crate) mod indexes;
mod keys;
#[cfg(feature = "capture")]
pub(crate) mod names;
#[cfg(feature = "capture")]
pub mod publish;
