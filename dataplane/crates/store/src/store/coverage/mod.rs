//! What a store should have, and what it lacks.

mod notes;
mod report;

pub use notes::{Import, Loss, Notes, Progress, Watched};
pub use report::{Cause, Channel, Report, Span};
