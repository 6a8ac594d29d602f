//! What a writer reports to the manifest: how far it is, and the losses that no file has yet.

use std::sync::Arc;

/// Sequences of one stream that this host has dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loss {
    /// The stream's key. Empty for losses that fit into no list: they can concern each stream.
    pub stream: Arc<str>,
    /// The first sequence.
    pub first: u64,
    /// The last sequence.
    pub last: u64,
    /// As in a record of kind 7.
    pub reason: u8,
    /// Capture times of the first and the last record, or times around them.
    pub times: (i64, i64),
}

/// How far a writer is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The arrival index behind the newest record that is synced; 0 before the first sync. No earlier write is still running.
    pub durable_next: u64,
    /// The arrival index of the next record. Dropped records count.
    pub arrival_next: u64,
    /// The losses whose record of kind 7 is not in a file yet.
    pub unwritten: Vec<Loss>,
}
