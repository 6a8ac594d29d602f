//! The reasons for which a merge has no report.

use std::io::ErrorKind::{QuotaExceeded, StorageFull};

use sluice_store::StoreError;

use crate::offline::Failure;
use crate::offline::protocol::nothing::Nothing;

pub enum MergeError {
    /// An input cannot be read, or does not fit the settings or the other input.
    Input(Failure),
    /// These inputs have no feed. With `has_stored_packets`, the store has got their datagrams as unplaced packets.
    NoFeed { inputs: Vec<Nothing>, has_stored_packets: bool },
    /// The store cannot be opened or written.
    Store(StoreError),
    /// A repair has failed before the store got any record.
    NothingAdded(StoreError),
    /// A repair has failed, and the store may have some of its records.
    Unfinished(StoreError),
}

impl From<Failure> for MergeError {
    fn from(failure: Failure) -> MergeError {
        MergeError::Input(failure)
    }
}

pub fn is_disk_full(error: &StoreError) -> bool {
    matches!(error, StoreError::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
}
