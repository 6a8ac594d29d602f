//! The settings and counters of the archive's writer.

use crate::archive::format::Bounds;

/// When written ledgers are made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPolicy {
    /// Only when a segment is sealed.
    Seal,
    /// At most this many ns after a write.
    Interval(i64),
    /// After every ledger.
    EveryLedger,
}

/// How ledgers are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriterSettings {
    /// How many ledgers are stored.
    pub bounds: Bounds,
    /// A segment ends before the ledger that would exceed this size. A larger ledger gets a segment of its own.
    pub segment_bytes: u64,
    /// When written ledgers are made durable.
    pub sync: SyncPolicy,
    /// Time between an error of the disk and the next try, ns.
    pub retry_ns: i64,
}

impl Default for WriterSettings {
    fn default() -> WriterSettings {
        WriterSettings {
            // The default of remote-core-poc.
            bounds: Bounds { ledgers_max: None, bytes_max: None, age_ns_max: None },
            segment_bytes: 1 << 30,
            sync: SyncPolicy::Interval(1_000_000_000),
            retry_ns: 200_000_000,
        }
    }
}

/// Counters of a writer.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct WriterCounters {
    /// Ledgers written.
    pub written: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Ledgers that were deleted before they were written.
    pub passed_over: u64,
    /// Operations that failed because the disk was full.
    pub no_space: u64,
    /// Operations that failed otherwise.
    pub failed: u64,
    /// Segments deleted.
    pub deleted: u64,
    /// Segments that were deleted only because the disk was full.
    pub made_room: u64,
}
