//! Checks that the ring, the parts of the store and a saved position belong to the same feed.

use std::collections::BTreeSet;
use std::path::Path;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::feed_record::FeedMeta;
use sluice_ring::RingError;
use sluice_store::StoreError;
use sluice_store::streams::renames::Renames;

use super::{Begin, Host, Reader};
use crate::history::identity::{Fit, Sample, compare, digest, listed, protocol_of};
use crate::history::{HistoryError, Position};

/// How long a store that is being written may lack the ring's stream, while it has others. The default `flush` is 1 s.
const ABSENT_NS_MAX: i64 = 5 * NANOS_PER_SECOND;
/// Time between two comparisons with a store that is being written, and that does not have the ring's stream yet.
const COMPARE_EVERY_NS: i64 = NANOS_PER_SECOND / 4;

pub(super) fn refused(text: String) -> HistoryError {
    StoreError::Unsupported(text).into()
}

fn foreign_position(key: &str, what: &str) -> HistoryError {
    refused(format!("the cursor is of another feed: it names {key}, but {what}. Give each feed its own cursor file"))
}

fn foreign_store(store: &Path, ring: &Path, key: &str, what: &str) -> HistoryError {
    let (store, ring) = (store.display(), ring.display());
    refused(format!("store {store} is of another feed: ring {ring} has {key}, but the store {what}"))
}

/// Without a ring, the position or the `stored` protocols must show which feed is meant. An empty result means all streams.
/// `absent`: the error of a ring that the reader waits for.
pub(super) fn protocols_without_ring<'a>(
    begin: &Begin,
    stored: impl Iterator<Item = &'a str>,
    renames: &Renames,
    store: &Path,
    absent: Option<RingError>,
) -> Result<Vec<String>, HistoryError> {
    if let Begin::After(position) = begin {
        let keys = position.streams.iter().map(|stream| &stream.key).chain([&position.stream]);
        return Ok(keys.map(|key| protocol_of(key).to_owned()).collect::<BTreeSet<_>>().into_iter().collect());
    }
    let protocols: BTreeSet<&str> = stored.collect();
    if protocols.iter().all(|one| protocols.iter().all(|other| renames.is_same_feed(one, other))) {
        return Ok(Vec::new());
    }
    let (store, protocols) = (store.display(), listed(protocols.into_iter()));
    let text = format!("store {store} has several feeds, and no ring selects one: give one as the stream: {protocols}");
    Err(absent.map_or_else(|| refused(text), HistoryError::Ring))
}

/// Refuses a position if none of the ring's streams has the protocol of its `key`.
pub(super) fn check_protocol<'a>(
    key: &str,
    named: impl Iterator<Item = &'a str>,
    renames: &Renames,
) -> Result<(), HistoryError> {
    let named: Vec<&str> = named.collect();
    if named.is_empty() || named.iter().any(|named| renames.is_same_feed(protocol_of(named), protocol_of(key))) {
        return Ok(());
    }
    Err(foreign_position(key, &format!("the ring has {}", listed(named.into_iter()))))
}

pub(super) fn sample(key: String, meta: &FeedMeta, body: &[u8]) -> Sample {
    Sample { key, sequence: meta.sequence, capture_ns: meta.capture_ns, digest: Some(digest(body)) }
}

/// The comparison of the ring with the store.
#[derive(Default)]
pub(super) struct Check {
    has_sample: bool,
    /// The stream of the position that the reader began at, for a ring that gets its first message later.
    pub resumed_key: Option<String>,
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
        (self.has_sample, self.open) = (true, Some((sample(key, meta, body), now_ns)));
    }
}

impl<H: Host> Reader<H> {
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
        // With parts, the reader returns to the store often, so the comparison must end.
        let may_wait = !has_waited || (!self.has_parts() && !self.check.is_absent);
        let result = match fit {
            // The store may grow beyond the time of the sample.
            Ok(Fit::Unknown | Fit::Absent(_)) if is_live && may_wait => {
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

    /// Refuses a store that has another channel under the key of a sample. Two hosts can number the same channels differently.
    pub(super) fn check_channel(&mut self, sample: &Sample) -> Result<(), HistoryError> {
        match self.compare(sample)? {
            Fit::Other(what) => Err(foreign_store(&self.store.path, &self.live.path, &sample.key, &what)),
            _ => Ok(()),
        }
    }

    /// Refuses a position of another feed. `named`: the keys in the ring.
    pub(super) fn check_position(&mut self, position: &Position, named: &[String]) -> Result<(), HistoryError> {
        check_protocol(&position.stream, named.iter().map(String::as_str), &self.renames)?;
        self.check.resumed_key = Some(position.stream.clone());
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
