//! `sluice feed` on a live interface.

mod init;
pub mod live;
pub mod play;
