//! The ledgers that JSON-RPC can read at once: those that the stream serves, and that are complete in a segment file.
//!
//! No file stays open between two reads. So a deleted segment frees its space at once.

use std::sync::{Mutex, PoisonError};

use crate::archive::format::Record;
use crate::archive::history::History;
use crate::archive::{ReadError, Reader};
use crate::meta_stream::chain::Link;
use crate::meta_stream::header::{self, HASH_BYTES};
use crate::ranges::Ranges;

/// Most ledgers at the ends of the newest range that one call finds to be damaged.
const DAMAGED_MAX: usize = 64;

/// The header of a ledger.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub(super) link: Link,
    pub(super) protocol: u32,
    /// Where the LedgerHeader begins and ends in the ledger.
    place: (usize, usize),
}

impl Head {
    /// Reads the beginning of a ledger; `None` if the ledger is not real.
    fn of(sequence: u32, meta: &[u8]) -> Option<Head> {
        let (link, place) = (Link::of(sequence, meta)?, header::place(meta)?);
        Some(Head { link, protocol: u32::from_be_bytes(*meta.get(place.0..)?.first_chunk()?), place })
    }
}

/// A verified ledger.
pub(super) struct Stored<'a> {
    pub(super) head: Head,
    pub(super) bytes: &'a [u8],
}

impl Stored<'_> {
    /// Its LedgerHeader.
    pub(super) fn header(&self) -> &[u8] {
        &self.bytes[self.head.place.0..self.head.place.1]
    }

    /// Its LedgerHeaderHistoryEntry: the hash, the header, and an empty extension (Stellar-ledger.x).
    pub(super) fn history_entry(&self) -> &[u8] {
        &self.bytes[self.head.place.0 - HASH_BYTES..self.bytes.len().min(self.head.place.1 + 4)]
    }
}

/// The ledgers at one moment.
pub(super) struct View {
    ranges: Ranges,
    /// The ends of the newest unbroken range.
    pub(super) oldest: Head,
    pub(super) latest: Head,
    /// The beginning of the passphrase's hash; zeros if it is not known.
    pub(super) network: [u8; 8],
}

impl View {
    pub(super) fn has(&self, sequence: u32) -> bool {
        self.ranges.contains(sequence)
    }
}

pub(super) struct LedgerCache {
    history: History,
    /// The heads of the last view.
    ends: Mutex<Vec<(Record, Head)>>,
}

/// Logs the cause, which names files of this host. Returns the text for the client.
fn logged(what: &str, cause: &dyn std::fmt::Display) -> String {
    sluice_base::log::error!("JSON-RPC: {what}: {cause}");
    format!("{what}: see the server's log")
}

impl LedgerCache {
    pub(super) fn new(history: History) -> LedgerCache {
        LedgerCache { history, ends: Mutex::default() }
    }

    /// `None` without real ledgers.
    pub(super) fn view(&self) -> Result<Option<View>, String> {
        let mut ends = self.ends.lock().unwrap_or_else(PoisonError::into_inner);
        let mut unread = Ranges::default();
        for _ in 0..DAMAGED_MAX {
            let ranges = self.ranges().minus(&unread);
            let is_real = self.history.latest().is_some();
            let Some((first, last)) = ranges.iter().next_back().filter(|_| is_real) else { return Ok(None) };
            let oldest = self.head(first, &ends, &mut unread)?;
            let latest = self.head(last, &ends, &mut unread)?;
            if let (Some(oldest), Some(latest)) = (oldest, latest) {
                *ends = vec![oldest, latest];
                let network = self.history.written_network();
                return Ok(Some(View { ranges, oldest: oldest.1, latest: latest.1, network }));
            }
        }
        Err("the stored ledgers are damaged".into())
    }

    /// At most `limit` ledgers from `start` on, up to the next gap.
    pub(super) fn page(&self, start: u32, limit: u32) -> Page<'_> {
        let wanted = self.ranges().within(start, start.saturating_add(limit - 1));
        let last = wanted.iter().next().filter(|range| range.0 == start).map_or(start, |range| range.1);
        Page { cache: self, reader: self.history.reader(start, last), last }
    }

    fn ranges(&self) -> Ranges {
        let on_disk = self.history.written();
        on_disk.minus(&on_disk.minus(&self.history.ranges()))
    }

    /// `None`: the ledger is damaged, or its segment was just deleted. It is added to `unread` then.
    fn head(
        &self,
        sequence: u32,
        ends: &[(Record, Head)],
        unread: &mut Ranges,
    ) -> Result<Option<(Record, Head)>, String> {
        let mut reader = self.history.reader(sequence, sequence);
        let Some(record) = reader.find(sequence) else { return Ok(None) };
        if let Some(&known) = ends.iter().find(|(known, _)| *known == record) {
            return Ok(Some(known));
        }
        match reader.read(sequence).map(|ledger| Head::of(sequence, ledger.bytes)) {
            Ok(Some(head)) => Ok(Some((record, head))),
            failed => match self.unread(record, failed.err()) {
                (_, true) => {
                    unread.insert(sequence, sequence);
                    Ok(None)
                }
                (what, false) => Err(what),
            },
        }
    }

    /// Notes why a ledger cannot be served; `None`: it has no valid header. Returns the text for the client, and whether the
    /// ledger now counts as missing.
    fn unread(&self, record: Record, error: Option<ReadError>) -> (String, bool) {
        let sequence = record.stored.sequence;
        match error {
            Some(ReadError::Io(error)) if error.kind() == std::io::ErrorKind::NotFound => {
                self.history.report_missing(record.stored);
                ("retention has deleted it".into(), true)
            }
            Some(ReadError::Damaged { what, .. }) => {
                self.history.report_damage(record.stored, what);
                ("a stored ledger is damaged, and counts as missing: see the server's log".into(), true)
            }
            Some(error) => (logged("a segment cannot be read", &error), false),
            None => (logged("a stored ledger is not real", &format!("ledger {sequence} has no valid header")), true),
        }
    }
}

/// Reads the ledgers of one answer, with the memory for one of them.
pub(super) struct Page<'a> {
    cache: &'a LedgerCache,
    reader: Reader,
    last: u32,
}

impl Page<'_> {
    pub(super) fn last(&self) -> u32 {
        self.last
    }

    /// The size of its largest ledger, from `first` on.
    pub(super) fn largest_bytes(&self, first: u32) -> u64 {
        (first..=self.last).filter_map(|sequence| Some(self.reader.find(sequence)?.raw_bytes)).max().unwrap_or(0)
    }

    pub(super) fn read(&mut self, sequence: u32) -> Result<Stored<'_>, String> {
        let record = self.reader.find(sequence).ok_or("retention has deleted it")?;
        let error = match self.reader.read(sequence) {
            Ok(ledger) => match Head::of(sequence, ledger.bytes) {
                Some(head) => return Ok(Stored { head, bytes: ledger.bytes }),
                None => None,
            },
            Err(error) => Some(error),
        };
        Err(self.cache.unread(record, error).0)
    }
}
