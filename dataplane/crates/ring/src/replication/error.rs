//! Why a server or mirror cannot continue.

use sluice_base::sys::io_uring::RingError as UringError;

use crate::error::RingError;

/// Why a server or mirror cannot be made, or cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// Its settings, sockets or files.
    #[error("{0}")]
    Settings(String),
    /// io_uring cannot be used.
    #[error(transparent)]
    Uring(#[from] UringError),
    /// The ring cannot be opened.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// It cannot continue.
    #[error("{0}")]
    Fault(String),
    /// A system call failed.
    #[error("io_uring: {0}")]
    Io(#[from] std::io::Error),
}
