//! Paths of earlier releases. The product does not use them.

#[doc(hidden)]
pub use super::reader_registry as registry;
#[doc(hidden)]
pub use super::wakeup as gate;
