//! Paths of earlier releases. The product does not use them.

#[doc(hidden)]
pub use super::link_state as links;
#[doc(hidden)]
pub use super::received as items;
