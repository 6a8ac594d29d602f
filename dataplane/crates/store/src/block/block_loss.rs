//! Records that the store lost: exact numbers for each cause, and their sequences in a list of limited length. No I/O.

use std::sync::Arc;

use sluice_base::units::StreamId;
use sluice_base::wire::tri::fill::StreamName;

/// Most ranges in the list. A slow disk adds one range for each stream, so this is enough for thousands of such events. The counters stay
/// exact when the list is full; `unlisted_records` counts the records in no range.
pub const LOSS_RANGES_MAX: usize = 4096;

/// Why a record was not stored. Used as a label of counters and in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum LostCause {
    /// Every block of the pool waits for the disk.
    DiskSlow = 0,
    /// The file system is full.
    NoSpace = 1,
    /// A write failed.
    WriteError = 2,
    /// The body is longer than a block holds.
    TooLong = 3,
    /// The store is closing.
    Closed = 4,
    /// The stream was never registered.
    Unregistered = 5,
}

impl LostCause {
    /// Every cause, in order of its number.
    pub const ALL: [LostCause; 6] = [
        LostCause::DiskSlow,
        LostCause::NoSpace,
        LostCause::WriteError,
        LostCause::TooLong,
        LostCause::Closed,
        LostCause::Unregistered,
    ];

    /// The cause's label.
    pub fn label(self) -> &'static str {
        match self {
            LostCause::DiskSlow => "disk_slow",
            LostCause::NoSpace => "no_space",
            LostCause::WriteError => "write_error",
            LostCause::TooLong => "too_long",
            LostCause::Closed => "closed",
            LostCause::Unregistered => "unregistered",
        }
    }
}

/// Sequences of one stream that were not stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LossRange {
    /// Why.
    pub cause: LostCause,
    /// The stream.
    pub stream: StreamId,
    /// First sequence.
    pub first: u64,
    /// Last sequence.
    pub last: u64,
}

/// Counters of one cause.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LossCount {
    /// Messages and raw frames.
    pub data_records: u64,
    /// Other records (gaps, begins, ends, states).
    pub mark_records: u64,
}

/// The lost records of a store writer.
#[derive(Debug)]
pub struct LossLog {
    counts: [LossCount; LostCause::ALL.len()],
    ranges: Vec<LossRange>,
    /// For each range, the key of its stream; `None` if that was not registered.
    keys: Vec<Option<Arc<str>>>,
    open: Vec<u32>,
    by_stream: Vec<u64>,
    ranges_max: usize,
    unlisted: u64,
}

impl LossLog {
    /// An empty log for at most `ranges_max` ranges.
    pub(crate) fn new(ranges_max: usize) -> LossLog {
        LossLog {
            counts: Default::default(),
            ranges: Vec::with_capacity(ranges_max),
            keys: Vec::with_capacity(ranges_max),
            open: Vec::new(),
            by_stream: Vec::new(),
            ranges_max,
            unlisted: 0,
        }
    }

    /// Adds a stream.
    pub(crate) fn add_stream(&mut self, stream: StreamId) {
        if self.open.len() <= stream.0 as usize {
            self.open.resize(stream.0 as usize + 1, u32::MAX);
            self.by_stream.resize(stream.0 as usize + 1, 0);
        }
    }

    /// Counts lost data [first, last] of a stream. Extends the stream's newest range if it continues there.
    pub(crate) fn data(
        &mut self,
        cause: LostCause,
        stream: StreamId,
        name: Option<&StreamName>,
        first: u64,
        last: u64,
    ) {
        let key = name.map(|name| &name.key);
        self.counts[cause as usize].data_records += last - first + 1;
        // A stream that was never registered has no counter of its own: its loss counts only by cause and in the ranges.
        if let Some(lost) = self.by_stream.get_mut(stream.0 as usize) {
            *lost += last - first + 1;
        }
        let newest = self.ranges.len().checked_sub(1).filter(|&at| self.ranges[at].stream == stream);
        let open = match self.open.get(stream.0 as usize) {
            Some(&open) => open as usize,
            None => newest.unwrap_or(usize::MAX),
        };
        if let Some(range) = self.ranges.get_mut(open)
            && range.cause == cause
            && range.last.wrapping_add(1) == first
            && self.keys[open].as_ref() == key
        {
            range.last = last;
            return;
        }
        if self.ranges.len() == self.ranges_max {
            self.unlisted += last - first + 1;
            self.set_open(stream, u32::MAX);
            return;
        }
        self.set_open(stream, self.ranges.len() as u32);
        self.ranges.push(LossRange { cause, stream, first, last });
        self.keys.push(key.cloned());
    }

    fn set_open(&mut self, stream: StreamId, place: u32) {
        if let Some(open) = self.open.get_mut(stream.0 as usize) {
            *open = place;
        }
    }

    /// Counts the loss of `count` records that are not data.
    pub(crate) fn marks(&mut self, cause: LostCause, count: u64) {
        self.counts[cause as usize].mark_records += count;
    }

    /// Counters of one cause.
    pub fn count(&self, cause: LostCause) -> LossCount {
        self.counts[cause as usize]
    }

    /// Messages and raw frames lost, all causes.
    pub fn data_records(&self) -> u64 {
        self.counts.iter().map(|count| count.data_records).sum()
    }

    /// Messages and raw frames of one stream lost, all causes.
    pub fn stream_data_records(&self, stream: StreamId) -> u64 {
        self.by_stream.get(stream.0 as usize).copied().unwrap_or(0)
    }

    /// Other records lost, all causes.
    pub fn mark_records(&self) -> u64 {
        self.counts.iter().map(|count| count.mark_records).sum()
    }

    /// The ranges, in the order in which they began.
    pub fn ranges(&self) -> &[LossRange] {
        &self.ranges
    }

    /// The key of the stream of each range.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Option<&str>> {
        self.keys.iter().map(Option::as_deref)
    }

    /// Whether the list was full and has left out ranges. The counters are exact in any case.
    pub fn truncated(&self) -> bool {
        self.unlisted > 0
    }

    /// Lost messages and raw frames that are in no range.
    pub fn unlisted_records(&self) -> u64 {
        self.unlisted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_range_grows_and_unlisted_records_are_counted() {
        let (a, b, c) = (StreamId(0), StreamId(1), StreamId(2));
        let mut log = LossLog::new(2);
        [a, b, c].iter().for_each(|&stream| log.add_stream(stream));
        log.data(LostCause::DiskSlow, a, None, 1, 3);
        log.data(LostCause::DiskSlow, b, None, 7, 7);
        log.data(LostCause::DiskSlow, a, None, 4, 9);
        let grown = LossRange { cause: LostCause::DiskSlow, stream: a, first: 1, last: 9 };
        assert_eq!((log.ranges().len(), log.ranges()[0]), (2, grown));
        assert!(!log.truncated());
        log.data(LostCause::NoSpace, c, None, 1, 4);
        log.data(LostCause::NoSpace, c, None, 5, 5);
        assert_eq!((log.truncated(), log.unlisted_records(), log.data_records()), (true, 5, 15));
    }
}
