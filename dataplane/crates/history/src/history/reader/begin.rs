//! Opens a reader: checks that its ring, store and position belong together, and finds its place in the store.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use super::{Begin, Check, Head, HistorySettings, SingleReader};
use crate::history::identity::{Fit, Sample, compare, digest, listed, protocol_of};
use crate::history::stored::StoredRecords;
use crate::history::streams::Streams;
use crate::history::{DISORDER_NS, HistoryError, Position};
use crate::ring::feed::follow::FeedFollower;
use crate::ring::{ConsumerSettings, Received, RingError, StartAt, Wait};
use crate::store::{RecordKind, Select, StoreError};
use crate::sys::clock;
use crate::units::NANOS_PER_SECOND;
use crate::wire::feed_record::{FeedMeta, FeedRecord};

/// Most records of the ring that are searched for a message of a selected stream: twice the default capacity.
const SAMPLE_RECORDS_MAX: usize = 131_072;
/// How long a store that is being written may lack the ring's stream, while it has others. The default `flush` is 1 s.
pub(in crate::history) const ABSENT_NS_MAX: i64 = 5 * NANOS_PER_SECOND;
/// Time between two comparisons with a store that is being written, and that does not have the ring's stream yet.
pub(in crate::history) const COMPARE_EVERY_NS: i64 = NANOS_PER_SECOND / 4;

/// The ring at the start.
#[derive(Default)]
struct Seen {
    keys: Vec<String>,
    /// The capture time of its newest record.
    newest_ns: Option<i64>,
}

/// A reader that no producer waits for.
pub(in crate::history) fn unseen(
    ring: &Path,
    start: StartAt,
    settings: &ConsumerSettings,
) -> Result<FeedFollower, RingError> {
    FeedFollower::open(ring, start, &ConsumerSettings { register: false, prefault: false, ..settings.clone() })
}

fn attach(ring: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<(FeedFollower, Seen), RingError> {
    // The streams must be known if the reader begins after the oldest record.
    let mut named = unseen(ring, StartAt::Latest, settings)?;
    let newest_ns = match named.recv(Wait::Spin, Duration::ZERO)? {
        Received::Record { record, .. } => Some(record.meta.capture_ns),
        _ => None,
    };
    // A continued run can have two indexes.
    let keys = named.streams().collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect();
    Ok((FeedFollower::open(ring, start, settings)?, Seen { keys, newest_ns }))
}

pub(in crate::history) fn refused(text: String) -> HistoryError {
    StoreError::Unsupported(text).into()
}

pub(in crate::history) fn foreign_position(key: &str, what: &str) -> HistoryError {
    refused(format!("the cursor is of another feed: it names {key}, but {what}. Give each feed its own cursor file"))
}

pub(in crate::history) fn foreign_store(store: &Path, ring: &Path, key: &str, what: &str) -> HistoryError {
    let (store, ring) = (store.display(), ring.display());
    refused(format!("store {store} is of another feed: ring {ring} has {key}, but the store {what}"))
}

/// Without a ring, the position or the `stored` protocols must show which feed is meant. An empty result means all streams.
/// `absent`: the error of a ring that the reader waits for.
pub(in crate::history) fn protocols_without_ring<'a>(
    begin: &Begin,
    stored: impl Iterator<Item = &'a str>,
    store: &Path,
    absent: Option<RingError>,
) -> Result<Vec<String>, HistoryError> {
    if let Begin::After(position) = begin {
        let keys = position.streams.iter().map(|stream| &stream.key).chain([&position.stream]);
        return Ok(keys.map(|key| protocol_of(key).to_owned()).collect::<BTreeSet<_>>().into_iter().collect());
    }
    let protocols: BTreeSet<&str> = stored.collect();
    if protocols.len() < 2 {
        return Ok(Vec::new());
    }
    let (store, protocols) = (store.display(), listed(protocols.into_iter()));
    let text = format!("store {store} has several feeds, and no ring selects one: give one as the stream: {protocols}");
    Err(absent.map_or_else(|| refused(text), HistoryError::Ring))
}

impl SingleReader {
    /// As [`HistoryReader::open`](crate::history::HistoryReader::open).
    pub fn open(
        ring: &Path,
        store: &Path,
        begin: &Begin,
        settings: HistorySettings,
    ) -> Result<SingleReader, HistoryError> {
        let start = if let Begin::Ring(start) = begin { *start } else { StartAt::Oldest };
        let is_named = !ring.as_os_str().is_empty();
        let (follower, seen, absent) = match is_named.then(|| attach(ring, start, &settings.ring)) {
            Some(Ok((follower, seen))) => (Some(follower), seen, None),
            Some(Err(error)) if !error.is_not_yet() => return Err(error.into()),
            absent => (None, Seen::default(), absent.and_then(Result::err).filter(|_| settings.ring.follow)),
        };
        let mut reader = SingleReader {
            in_store: follower.is_none() || !matches!(begin, Begin::Ring(_)),
            ring: follower,
            ring_path: ring.into(),
            attach_at: absent.is_some().then_some(0),
            has_ended: false,
            store: StoredRecords::open(store)?,
            streams: Streams::new(settings.stream.as_deref()),
            settings,
            protocols: Vec::new(),
            check: Check::NoSample,
            may_miss: false,
            copied: VecDeque::new(),
            copied_bytes: 0,
            lapped: 0,
            last_stream: None,
            idle_since: clock::monotonic_ns(),
            begin: begin.clone(),
            begin_ns: None,
            ring_begin_ns: seen.newest_ns.filter(|_| matches!(start, StartAt::Latest | StartAt::Head)),
            resumed_at: None,
            read_to: None,
            gaps: VecDeque::new(),
            loss: None,
            is_in_damage: false,
            before_store: None,
            past_ns: None,
            parts_check_ns: 0,
            outdated_ns: None,
            not_held: 0,
            fills_left_out: 0,
            warnings: Vec::new(),
            head: Head::default(),
            body: Vec::new(),
            ring_body: Vec::new(),
        };
        seen.keys.iter().for_each(|key| super::note_protocol(&mut reader.protocols, key));
        if reader.ring.is_some() {
            reader.take_sample()?;
            reader.check_store(clock::monotonic_ns())?;
        }
        if let Begin::After(position) = begin {
            reader.check_position(position, &seen.keys)?;
        }
        if reader.ring.is_none() {
            let selected = reader.store.keys().filter(|key| reader.streams.wants(key));
            reader.protocols = protocols_without_ring(begin, selected.map(protocol_of), store, absent)?;
        }
        reader.past_ns = seen.newest_ns.max(reader.store.reader().times().map(|(_, latest)| latest));
        reader.begin(begin, &seen.keys)?;
        Ok(reader)
    }

    /// Keeps the oldest message of the ring, for [`SingleReader::check_store`].
    pub(super) fn take_sample(&mut self) -> Result<(), HistoryError> {
        let mut ring = match unseen(&self.ring_path, StartAt::Oldest, &self.settings.ring) {
            Err(error) if error.is_not_yet() => return Ok(()),
            ring => ring?,
        };
        for _ in 0..SAMPLE_RECORDS_MAX {
            let Received::Record { record, .. } = ring.recv(Wait::Spin, Duration::ZERO)? else { break };
            let is_message = record.record == Some(FeedRecord::Message);
            if let Some(key) = record.stream.filter(|key| is_message && self.streams.wants(key)) {
                let FeedMeta { sequence, capture_ns, .. } = record.meta;
                let sample = Sample { key: key.into(), sequence, capture_ns, digest: Some(digest(record.body)) };
                self.check = Check::Open { sample, since_ns: clock::monotonic_ns(), next_ns: 0 };
                break;
            }
        }
        match &self.begin {
            Begin::After(position) => check_protocol(position, ring.streams()),
            _ => Ok(()),
        }
    }

    /// Refuses a store of another feed. Returns false while a store that is being written still lacks the ring's stream.
    pub(super) fn check_store(&mut self, now_ns: i64) -> Result<bool, HistoryError> {
        let Check::Open { sample, since_ns, next_ns } = &mut self.check else { return Ok(true) };
        if now_ns < *next_ns {
            return Ok(true);
        }
        let what = match compare(&mut self.store, sample)? {
            // The store may grow beyond the time of the sample.
            Fit::Unknown if !self.store.is_closed() => {
                *next_ns = now_ns + COMPARE_EVERY_NS;
                return Ok(true);
            }
            Fit::Same | Fit::Unknown => {
                self.check = Check::Done;
                return Ok(true);
            }
            Fit::Absent(_) if !self.store.is_closed() && now_ns - *since_ns < ABSENT_NS_MAX => {
                return Ok(false);
            }
            Fit::Absent(what) | Fit::Other(what) => what,
        };
        Err(foreign_store(self.store.reader().path(), &self.ring_path, &sample.key, &what))
    }

    /// Refuses a position of another feed.
    fn check_position(&mut self, position: &Position, named: &[String]) -> Result<(), HistoryError> {
        check_protocol(position, named.iter().map(String::as_str))?;
        let Position { stream: key, sequence, capture_ns, digest, .. } = position.clone();
        let is_in_ring = named.contains(&key);
        let is_after_store = self.store.reader().times().is_some_and(|(_, latest)| latest < capture_ns);
        let is_whole = self.store.reader().damage().is_empty();
        let what = match compare(&mut self.store, &Sample { key, sequence, capture_ns, digest })? {
            Fit::Other(what) => what,
            _ if is_in_ring => return Ok(()),
            Fit::Absent(what) => what,
            Fit::Unknown if is_after_store && is_whole && self.store.is_closed() => {
                format!("ends before it, and has only {}", listed(self.store.keys()))
            }
            Fit::Same | Fit::Unknown => return Ok(()),
        };
        Err(foreign_position(&position.stream, &format!("store {} {what}", self.store.reader().path().display())))
    }

    fn begin(&mut self, begin: &Begin, named: &[String]) -> Result<(), HistoryError> {
        let keys = || named.iter().map(String::as_str).chain(self.store.keys().filter(|key| self.has_protocol(key)));
        if let Some(only) = self.settings.stream.as_ref().filter(|_| !keys().any(|key| self.streams.wants(key))) {
            let keys = listed(keys().collect::<BTreeSet<_>>().into_iter());
            self.warnings.push(format!("no stream's key contains {only:?} yet: the feed has {keys}"));
        }
        match begin {
            Begin::Ring(StartAt::Latest) if self.ring.is_none() && self.attach_at.is_none() => {
                let newest = self.store.last_message(|key| self.streams.wants(key))?;
                self.store.seek(newest.unwrap_or(self.store.end()));
            }
            Begin::Ring(_) => _ = self.store.seek(self.store.end()),
            Begin::Oldest => {}
            Begin::Time(time) => {
                self.begin_ns = Some(*time);
                self.store.seek_to(Select::Time { from: *time, to: i64::MAX, stream: None })?;
            }
            Begin::Sequence(sequence) => self.begin_at(*sequence, named)?,
            Begin::After(position) => {
                self.streams.resume(position);
                self.resumed_at = Some(self.seek_to_the_last(position.arrival)?);
            }
        }
        Ok(())
    }

    /// Goes to the first record with this sequence or a later one.
    fn begin_at(&mut self, sequence: u64, named: &[String]) -> Result<(), HistoryError> {
        let mut fitting: Vec<String> = named.iter().filter(|key| self.streams.wants(key)).cloned().collect();
        if fitting.is_empty() {
            fitting = self.store.keys().filter(|key| self.is_ours(key)).map(str::to_owned).collect();
            if self.ring.is_some() && fitting.len() > 1 {
                let count = fitting.len();
                fitting.truncate(1);
                self.warnings
                    .push(format!("the store has {count} streams: {sequence} is a sequence of {}", fitting[0]));
            }
        }
        let key = match &fitting[..] {
            [key] => key,
            [] => {
                self.warnings.push(format!("sequence {sequence} has no effect, because the feed has no stream yet"));
                return Ok(());
            }
            _ => return Err(HistoryError::Streams { sequence, streams: fitting }),
        };
        self.streams.begin_at(key, sequence);
        self.streams.set_floors();
        let Some((stream, sequences)) = self.store.stream(key).map(|(stream, info)| (stream, info.sequences)) else {
            self.store.seek(self.store.end());
            return Ok(());
        };
        if let Some((lowest, highest)) = sequences {
            self.before_store = Some((self.streams.place(key), lowest));
            if self.ring.is_none() && highest < sequence {
                self.warnings.push(format!("{key} has no message {sequence} yet: the store has {lowest} to {highest}"));
            }
        }
        self.store.seek_to(Select::Sequence { stream, first: sequence, last: u64::MAX })?;
        Ok(())
    }

    /// The arrival index of the last returned record.
    fn find_the_last(&mut self) -> Result<Option<u64>, StoreError> {
        let Some((key, sequence, _)) = self.streams.anchor() else { return Ok(None) };
        let Some((stream, _)) = self.store.stream(key) else { return Ok(None) };
        self.store.find(Select::Sequence { stream, first: sequence, last: sequence }, |found| {
            matches!(found.header.kind, RecordKind::Message | RecordKind::Gap).then_some(found.arrival)
        })
    }

    /// Goes to the last returned record, and returns the arrival index after it. `read_to`: see [`Position::arrival`].
    pub(super) fn seek_to_the_last(&mut self, read_to: Option<u64>) -> Result<u64, HistoryError> {
        self.streams.set_floors();
        if let Some(arrival) = self.find_the_last()? {
            // A part of a gap can remain.
            return Ok(self.store.seek(arrival) + 1);
        }
        let Some((key, sequence, capture_ns)) = self.streams.anchor() else { return self.seek_to_the_beginning() };
        let (is_stored, sequences) = (self.store.stream(key).is_some(), self.store.sequences(key));
        let is_before = |(earliest, latest)| earliest >= capture_ns || (!is_stored && latest >= capture_ns);
        let first = self.store.first();
        if first > 0 && self.store.reader().times().is_some_and(is_before) {
            if !read_to.is_some_and(|read_to| read_to == first || (is_stored && read_to > first)) {
                self.note_deleted();
            }
            return Ok(self.store.seek(0).max(first));
        }
        // The store does not have the record yet, or it has lost it and has later ones.
        let has_later = sequences.is_some_and(|(_, last)| last >= sequence);
        let from = capture_ns.saturating_sub(if has_later { DISORDER_NS } else { 0 });
        Ok(self.store.seek_to(Select::Time { from, to: i64::MAX, stream: None })?)
    }

    /// Goes to the place of a reader that has returned no message yet.
    fn seek_to_the_beginning(&mut self) -> Result<u64, HistoryError> {
        let Some(newest_ns) = self.ring_begin_ns else {
            let read_to = self.store.read_to();
            if read_to.is_none() {
                self.note_deleted();
            }
            return Ok(self.store.seek(read_to.filter(|read_to| *read_to <= self.store.end()).unwrap_or(0)));
        };
        let from = newest_ns.saturating_add(i64::from(self.begin == Begin::Ring(StartAt::Head)));
        Ok(self.store.seek_to(Select::Time { from, to: i64::MAX, stream: None })?)
    }

    /// The producer has ended. Notes how far this is in the store, so that a position shows whether retention has passed it.
    pub(in crate::history) fn find_the_end(&mut self) -> Result<(), StoreError> {
        if self.in_store {
            return Ok(());
        }
        self.store.refresh()?;
        let Some(last) = self.find_the_last()? else { return Ok(()) };
        let unread = self.store.find(Select::Arrival { first: last + 1, last: u64::MAX }, |found| {
            matches!(found.header.kind, RecordKind::Message | RecordKind::Gap).then_some(found.arrival)
        })?;
        self.read_to = Some(unread.unwrap_or(self.store.end()));
        Ok(())
    }
}

/// Refuses a position if none of the ring's streams has its protocol.
pub(in crate::history) fn check_protocol<'a>(
    position: &Position,
    named: impl Iterator<Item = &'a str>,
) -> Result<(), HistoryError> {
    let named: Vec<&str> = named.collect();
    if named.is_empty() || named.iter().any(|key| protocol_of(key) == protocol_of(&position.stream)) {
        return Ok(());
    }
    Err(foreign_position(&position.stream, &format!("the ring has {}", listed(named.into_iter()))))
}
