//! Checks that the ring, the parts of the store and a saved position belong to the same feed.

use super::PartsReader;
use crate::history::identity::{Fit, Sample, compare, digest, listed, protocol_of};
use crate::history::reader::begin::{ABSENT_NS_MAX, COMPARE_EVERY_NS, check_protocol, foreign_position, foreign_store};
use crate::history::{HistoryError, Position};
use crate::store::StoreError;
use crate::wire::feed_record::FeedMeta;

/// The comparison of the ring with the store.
#[derive(Default)]
pub(super) struct Check {
    has_sample: bool,
    /// A message of the ring and when it was read, until the comparison is decided.
    open: Option<(Sample, i64)>,
    /// The time of the next comparison, and the result of the last one.
    next_ns: i64,
    is_absent: bool,
}

impl Check {
    pub fn has_sample(&self) -> bool {
        self.has_sample
    }

    pub fn open(&mut self, key: String, meta: &FeedMeta, body: &[u8], now_ns: i64) {
        let sample = Sample { key, sequence: meta.sequence, capture_ns: meta.capture_ns, digest: Some(digest(body)) };
        (self.has_sample, self.open) = (true, Some((sample, now_ns)));
    }
}

impl PartsReader {
    /// Compares all parts with a sample. Its stream is absent only if no part can have had it.
    fn compare(&mut self, sample: &Sample) -> Result<Fit, StoreError> {
        let (mut is_same, mut is_unknown, mut absent) = (false, !self.store.is_complete, None);
        for part in &mut self.store.parts {
            let is_part = part.saved.part.is_some();
            let keyed = part.records.as_mut().filter(|records| records.keys().next().is_some());
            match keyed.map(|records| compare(records, sample)).transpose()? {
                Some(Fit::Other(what)) => return Ok(Fit::Other(what)),
                Some(Fit::Same) => is_same = true,
                Some(Fit::Absent(what)) => absent = Some(what),
                Some(Fit::Unknown) => is_unknown = true,
                None => is_unknown |= is_part,
            }
        }
        let has_protocol = self.store.keys().any(|key| protocol_of(key) == protocol_of(&sample.key));
        Ok(match absent {
            _ if is_same => Fit::Same,
            Some(_) if !has_protocol => Fit::Absent(format!("has only {}", listed(self.store.keys()))),
            Some(what) if !is_unknown => Fit::Absent(what),
            _ => Fit::Unknown,
        })
    }

    /// Refuses a store of another feed. Returns false while a store that is being written still lacks the ring's stream.
    pub(super) fn check_store(&mut self, now_ns: i64) -> Result<bool, HistoryError> {
        if now_ns < self.check.next_ns {
            return Ok(!self.check.is_absent);
        }
        let Some((sample, since_ns)) = self.check.open.take() else { return Ok(true) };
        let has_waited = now_ns - since_ns >= ABSENT_NS_MAX;
        let refreshed = self.store.parts.iter_mut().try_for_each(|part| part.refresh());
        let fit = refreshed.and_then(|()| self.compare(&sample));
        let is_live = !self.store.is_closed();
        self.check.is_absent = matches!(fit, Ok(Fit::Absent(_)));
        let result = match fit {
            // The store may grow beyond the time of the sample.
            Ok(Fit::Unknown | Fit::Absent(_)) if is_live && !has_waited => {
                self.check.next_ns = now_ns + COMPARE_EVERY_NS;
                Ok(!self.check.is_absent)
            }
            Ok(Fit::Same | Fit::Unknown) => return Ok(true),
            Ok(Fit::Absent(what) | Fit::Other(what)) => {
                Err(foreign_store(&self.store.path, &self.live.path, &sample.key, &what))
            }
            Err(error) => Err(error.into()),
        };
        self.check.open = Some((sample, since_ns));
        result
    }

    /// Refuses a position of another feed. `named`: the keys in the ring.
    pub(super) fn check_position(&mut self, position: &Position, named: &[String]) -> Result<(), HistoryError> {
        check_protocol(position, named.iter().map(String::as_str))?;
        let Position { stream: key, sequence, capture_ns, digest, .. } = position.clone();
        let is_in_ring = named.contains(&key);
        let is_after_store = self.stored_times().is_some_and(|(_, latest)| latest < capture_ns);
        let is_whole = self.store.is_complete && self.store.all().all(|records| records.reader().damage().is_empty());
        let what = match self.compare(&Sample { key, sequence, capture_ns, digest })? {
            Fit::Other(what) => what,
            _ if is_in_ring => return Ok(()),
            Fit::Absent(what) => what,
            Fit::Unknown if is_after_store && is_whole && self.store.is_closed() => {
                format!("ends before it, and has only {}", listed(self.store.keys()))
            }
            Fit::Same | Fit::Unknown => return Ok(()),
        };
        Err(foreign_position(&position.stream, &format!("store {} {what}", self.store.path.display())))
    }
}
