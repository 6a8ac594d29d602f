//! Paths of earlier releases. The product does not use them.

#[cfg(feature = "ring")]
#[doc(hidden)]
pub use super::feed_record as feed_meta;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::framing::iextp;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::framing::moldudp64;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use super::framing::segment;
#[cfg(feature = "store")]
#[doc(hidden)]
pub use super::tri as block;
