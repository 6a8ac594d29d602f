//! Paths of earlier releases. The product does not use them.

#[doc(hidden)]
pub use super::feed::follow;
#[cfg(feature = "capture")]
#[doc(hidden)]
pub use super::feed::publish;
#[doc(hidden)]
pub use super::producer_liveness as liveness;
#[cfg(feature = "mirror")]
#[doc(hidden)]
pub use super::replication::inline;
#[cfg(feature = "mirror")]
#[doc(hidden)]
pub use super::replication::metrics as stats;
#[cfg(feature = "mirror")]
#[doc(hidden)]
pub use super::replication::plan;
#[cfg(feature = "mirror")]
#[doc(hidden)]
pub use super::replication::step;
