//! Paths of earlier releases. The product does not use them.

#[doc(hidden)]
pub use crate::metrics::health;
#[doc(hidden)]
pub use crate::metrics::http;
#[doc(hidden)]
pub use crate::metrics::process as vitals;
#[doc(hidden)]
pub use crate::metrics::server as control;
