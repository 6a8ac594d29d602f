//! Paths of earlier releases. The product does not use them.

#[cfg(feature = "ring")]
#[doc(hidden)]
pub use super::reader_registry as registry;
#[cfg(feature = "ring")]
#[doc(hidden)]
pub use super::wakeup as gate;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use crate::metrics::counter as counters;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use crate::metrics::health_sign as health;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use crate::metrics::table as metrics;
