//! Paths of earlier releases. The product does not use them.

#[doc(hidden)]
pub use super::collect as read;
#[doc(hidden)]
pub use super::cpu_list as lists;
#[doc(hidden)]
pub use super::snapshot as tree;
#[doc(hidden)]
pub use super::syscalls as calls;
#[doc(hidden)]
pub use crate::doctor::snapshot::Tree;
#[doc(hidden)]
pub use crate::doctor::syscalls::{Asked, Calls};
