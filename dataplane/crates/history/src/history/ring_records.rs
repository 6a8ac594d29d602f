//! The records of a ring that is not of a feed, in a store: one stream for each history of the ring.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::units::{Side, StreamId};
use sluice_ring::{BytesConsumer, ConsumerSettings, Received, RecordLayout, StartAt, Wait};
use sluice_store::{NO_TIME, RING_PREFIX, Reader, RecordKind, RecordMeta, SyncStore};

use super::{HistoryError, Taken, stored_last};

/// Longest name of a ring in a key, in bytes. Longer names are cut.
const NAME_BYTES_MAX: usize = 160;

/// The key of such a stream: `ring/NAME/BYTES/SIGNATURE/INCARNATION`, with `+` after the bytes if the records carry blobs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RingStream {
    pub name: String,
    pub records: RecordLayout,
    incarnation: u64,
}

impl RingStream {
    fn of(path: &Path, ring: &BytesConsumer) -> RingStream {
        let name = path.file_name().unwrap_or_default().to_string_lossy().escape_debug().to_string();
        let end = (0..=name.len().min(NAME_BYTES_MAX)).rev().find(|&end| name.is_char_boundary(end));
        // Without an incarnation, nothing shows whether an earlier recording was of the same history.
        let incarnation = match ring.incarnation() {
            0 => clock::utc_ns() as u64,
            incarnation => incarnation,
        };
        RingStream { name: name[..end.unwrap_or(0)].into(), records: RecordLayout::of(ring.geometry()), incarnation }
    }

    fn key(&self) -> String {
        let RecordLayout { bytes, blobs, signature } = self.records;
        let blobs = if blobs { "+" } else { "" };
        format!("{RING_PREFIX}{}/{bytes}{blobs}/{signature:#x}/{:#x}", self.name, self.incarnation)
    }

    /// `None` for the key of another stream.
    pub fn parse(key: &str) -> Option<RingStream> {
        let mut parts = key.strip_prefix(RING_PREFIX)?.rsplitn(4, '/');
        let hex = |text: &str| u64::from_str_radix(text.strip_prefix("0x")?, 16).ok();
        let (incarnation, signature) = (hex(parts.next()?)?, hex(parts.next()?)?);
        let bytes = parts.next()?;
        let exact = bytes.strip_suffix('+');
        let records = RecordLayout { bytes: exact.unwrap_or(bytes).parse().ok()?, blobs: exact.is_some(), signature };
        Some(RingStream { name: parts.next()?.into(), records, incarnation })
    }

    /// The record, the application's flags and the blob in a stored body; `None` if the body has another length.
    pub fn split<'a>(&self, body: &'a [u8]) -> Option<(&'a [u8], u32, &'a [u8])> {
        let (record, rest) = body.split_at_checked(self.records.bytes)?;
        if !self.records.blobs {
            return rest.is_empty().then_some((record, 0, rest));
        }
        let (flags, blob) = rest.split_first_chunk()?;
        Some((record, u32::from_le_bytes(*flags), blob))
    }
}

/// Reads a ring of any records into a store.
pub(super) struct RingRecords {
    path: std::path::PathBuf,
    ring: BytesConsumer,
    /// The next sequence of each stream in the store.
    stored: HashMap<String, u64>,
    /// The number of the present stream in the store; it grows with each new ring.
    stream: u32,
    /// The next sequence of the present stream; `None` before its first record.
    next: Option<u64>,
    is_begun: bool,
    body: Vec<u8>,
}

impl RingRecords {
    pub fn open(path: &Path, attach: &ConsumerSettings) -> Result<RingRecords, HistoryError> {
        let ring = BytesConsumer::open(path, StartAt::Oldest, attach)?;
        let (stored, body) = (HashMap::new(), Vec::new());
        Ok(RingRecords { path: path.into(), ring, stored, stream: 0, next: None, is_begun: false, body })
    }

    pub fn ring(&self) -> &BytesConsumer {
        &self.ring
    }

    /// A producer's ring begins with 1. A copy begins where its source was.
    pub fn count_from_first(&mut self) {
        self.next = (!self.ring.geometry().is_sparse()).then_some(1);
    }

    /// Continues each stream after its last record in the store.
    pub fn resume(&mut self, store: &Reader) {
        for totals in store.segments().iter().flat_map(|segment| &segment.summary.streams) {
            if let Some(last) = stored_last(totals).filter(|_| RingStream::parse(&totals.key).is_some()) {
                let next = self.stored.entry(totals.key.to_string()).or_default();
                *next = (*next).max(last.saturating_add(1));
            }
        }
    }

    /// Waits for one record, at most `timeout`, and writes it.
    pub fn step(
        &mut self,
        store: &mut SyncStore,
        taken: &mut Taken,
        timeout: Duration,
    ) -> Result<Received<()>, HistoryError> {
        let (sequence, flags) = match self.ring.recv(Wait::default(), timeout, &mut self.body)? {
            Received::Record { sequence, record } => (sequence, record),
            Received::TimedOut => return Ok(Received::TimedOut),
            Received::Died => return Ok(Received::Died),
            Received::Stalled => return Ok(Received::Stalled),
            Received::Resumed => return Ok(Received::Resumed),
            Received::Replaced { followed, incarnation } => {
                if let Some(change) = self.ring.change().filter(|_| followed) {
                    self.store_gap(store, taken, change.old_next)?;
                    self.next = (change.start(self.ring.geometry()) != StartAt::Oldest).then_some(1);
                    (self.stream, self.is_begun) = (self.stream + 1, false);
                }
                return Ok(Received::Replaced { followed, incarnation });
            }
        };
        let done = Received::Record { sequence, record: () };
        if !std::mem::replace(&mut self.is_begun, true) {
            let key = RingStream::of(&self.path, &self.ring).key();
            store.stream_begin_key(StreamId(self.stream), &key);
            self.next = self.stored.get(&key).copied().or(self.next);
        }
        if self.next.is_some_and(|next| sequence < next) {
            return Ok(done);
        }

        self.store_gap(store, taken, sequence)?;
        self.next = Some(sequence + 1);
        if self.ring.geometry().has_arena() {
            let at = RecordLayout::of(self.ring.geometry()).bytes;
            self.body.splice(at..at, flags.to_le_bytes());
        }
        if self.body.len() > store.body_bytes_max() {
            taken.too_long += 1;
            store.append(&self.meta(RecordKind::Gap, sequence), &sequence.to_le_bytes())?;
            return Ok(done);
        }
        store.append(&self.meta(RecordKind::Raw, sequence), &self.body)?;
        taken.messages += 1;
        Ok(done)
    }

    /// Stores the records that the present stream lacks before `end` as a gap.
    fn store_gap(&self, store: &mut SyncStore, taken: &mut Taken, end: u64) -> Result<(), HistoryError> {
        let Some(first) = self.next.filter(|next| self.is_begun && *next < end) else { return Ok(()) };
        taken.missed += end - first;
        store.append(&self.meta(RecordKind::Gap, first), &(end - 1).to_le_bytes())?;
        Ok(())
    }

    fn meta(&self, kind: RecordKind, sequence: u64) -> RecordMeta {
        let (stream, capture_ns) = (StreamId(self.stream), clock::utc_ns());
        RecordMeta { kind, side: Side::A, flags: 0, stream, sequence, capture_ns, send_ns: NO_TIME }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_says_how_to_make_the_ring_again() {
        for (name, bytes, blobs) in [("ticks", 56, false), ("a/b", 0, true)] {
            let records = RecordLayout { bytes, blobs, signature: u64::MAX };
            let stream = RingStream { name: name.into(), records, incarnation: 7 };
            assert_eq!(RingStream::parse(&stream.key()), Some(stream));
        }
        for other in ["ring/50/r0", "raw/deep/A", "ring/ticks/56/0x1", "ring/ticks/x/0x1/0x2"] {
            assert_eq!(RingStream::parse(other), None, "{other}");
        }
    }
}
