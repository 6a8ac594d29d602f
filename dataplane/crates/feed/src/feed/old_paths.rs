//! Paths of earlier releases. The product does not use them.

#[doc(hidden)]
pub use super::arbiter::output as handoff;
#[doc(hidden)]
pub use super::arbiter::publish;
#[doc(hidden)]
pub use super::arbiter::reorder_window as window;
#[doc(hidden)]
pub use super::session_runs as runs;
#[doc(hidden)]
pub use crate::measure::histogram;
