//! Mirrors of rings, as processes and against broken or hostile peers.

pub mod commands;
pub mod hostile;
pub mod probes;
pub mod restart;
pub mod ringfire;
mod trains;
