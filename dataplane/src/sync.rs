//! Lock-free code, and three paths of earlier releases that lead to a higher crate.

pub use sluice_base::sync::*;

#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use crate::metrics::{counter as counters, health_sign as health, table as metrics};
