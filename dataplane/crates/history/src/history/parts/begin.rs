//! Opens a reader of a feed with parts, and finds its place in each part.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use super::PartsReader;
use super::identity::Check;
use super::live::Live;
use super::part::Store;
use crate::history::identity::{listed, protocol_of};
use crate::history::position::PartPosition;
use crate::history::reader::begin::{protocols_without_ring, refused, unseen};
use crate::history::reader::{Begin, Head, HistorySettings, SingleReader, note_protocol};
use crate::history::streams::Streams;
use crate::history::{DISORDER_NS, HistoryError, Position};
use crate::ring::feed::follow::{FeedFollower, Followed};
use crate::ring::{ConsumerSettings, Received, RingError, StartAt, Wait};
use crate::store::{RecordKind, Select, StoreError};
use crate::sys::clock;
use crate::wire::feed_record::FeedRecord;

/// Records that are read to meet each part of a ring: a turn of each of 128 parts.
const GLANCE_RECORDS: usize = 8_192;

/// The ring at the start.
#[derive(Default)]
struct Seen {
    keys: Vec<String>,
    /// The earliest and the latest capture time of its first records.
    times: Option<(i64, i64)>,
}

/// Calls `take` for the next records, until it returns false.
fn glance(ring: &mut FeedFollower, mut take: impl FnMut(&Followed<'_>) -> bool) -> Result<(), RingError> {
    for _ in 0..GLANCE_RECORDS {
        match ring.recv(Wait::Spin, Duration::ZERO) {
            Ok(Received::Record { record, .. }) if take(&record) => {}
            // The reader reports it.
            Err(error) if error.is_of_part() => {}
            result => return result.map(drop),
        }
    }
    Ok(())
}

fn attach(ring: &Path, begin: &Begin, settings: &ConsumerSettings) -> Result<(FeedFollower, Seen), RingError> {
    let (glanced, start) = match *begin {
        Begin::Ring(start @ (StartAt::Latest | StartAt::Head)) => (StartAt::Latest, start),
        Begin::Ring(start) => (start, StartAt::Oldest),
        _ => (StartAt::Latest, StartAt::Oldest),
    };
    let (mut named, mut times) = (unseen(ring, glanced, settings)?, None::<(i64, i64)>);
    glance(&mut named, |record| {
        let time = record.meta.capture_ns;
        times = Some(times.map_or((time, time), |(earliest, latest)| (earliest.min(time), latest.max(time))));
        true
    })?;
    let keys = named.streams().collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect();
    Ok((FeedFollower::open(ring, start, settings)?, Seen { keys, times }))
}

impl PartsReader {
    /// As [`HistoryReader::open`](crate::history::HistoryReader::open).
    pub fn open(ring: &Path, store: &Path, begin: &Begin, settings: HistorySettings) -> Result<Self, HistoryError> {
        let is_named = !ring.as_os_str().is_empty();
        let (follower, seen, absent) = match is_named.then(|| attach(ring, begin, &settings.ring)) {
            Some(Ok((follower, seen))) => (Some(follower), seen, None),
            Some(Err(error)) if !error.is_not_yet() => return Err(error.into()),
            absent => (None, Seen::default(), absent.and_then(Result::err).filter(|_| settings.ring.follow)),
        };
        let is_at_head = follower.is_some() && matches!(begin, Begin::Ring(StartAt::Latest | StartAt::Head));
        let mut reader = PartsReader {
            store: Store::new(store),
            live: Live::new(ring, follower, absent.is_some(), is_at_head),
            streams: Streams::new(settings.stream.as_deref()),
            settings,
            protocols: Vec::new(),
            check: Check::default(),
            in_store: !is_at_head,
            has_ended: false,
            began_in_ring: matches!(begin, Begin::Ring(_)),
            wants_all_fills: matches!(begin, Begin::Oldest | Begin::Time(_)),
            from_ns: None,
            early: HashSet::new(),
            detours: Vec::new(),
            searched: None,
            ready: VecDeque::new(),
            faults: VecDeque::new(),
            before_store: None,
            progress: 0,
            saved: (0, None),
            is_confirmed: true,
            inherited: None,
            not_held: 0,
            fills_left_out: 0,
            warnings: Vec::new(),
            head: Head::default(),
            body: Vec::new(),
        };
        reader.check_feed(begin, &seen.keys, absent)?;
        reader.begin(begin, &seen)?;
        reader.saved.1 = reader.from_ns;
        Ok(reader)
    }

    /// Continues for a reader whose feed has got parts.
    pub fn succeed(single: &mut SingleReader) -> Result<PartsReader, HistoryError> {
        let (ring, store, begin, settings) = single.arguments();
        let mut reader = PartsReader::open(ring, store, &begin, settings)?;
        reader.began_in_ring = single.began_in_ring();
        reader.inherited = Some(single.confirmed());
        (reader.not_held, reader.fills_left_out) = (single.not_held, single.fills_left_out);
        reader.warnings = std::mem::take(&mut single.warnings);
        // The caller knows the streams by their numbers.
        (reader.streams, reader.before_store) = single.take_streams();
        reader.streams.set_floors();
        Ok(reader)
    }

    /// Opens the parts, and refuses a store or a position of another feed.
    fn check_feed(&mut self, begin: &Begin, named: &[String], absent: Option<RingError>) -> Result<(), HistoryError> {
        self.list_parts()?;
        if self.store.all().next().is_none() {
            let nothing = StoreError::NoStore(self.store.path.clone());
            return Err(self.faults.pop_front().map_or(nothing.into(), |missing| refused(missing.to_string())));
        }
        named.iter().for_each(|key| note_protocol(&mut self.protocols, key));
        if self.has_ring() {
            self.sample_ring()?;
        }
        if let Begin::After(position) = begin {
            self.check_position(position, named)?;
        }
        if !self.has_ring() {
            let selected = self.store.keys().filter(|key| self.streams.wants(key));
            self.protocols = protocols_without_ring(begin, selected.map(protocol_of), &self.store.path, absent)?;
        }
        let keys = || named.iter().map(String::as_str).chain(self.store.keys().filter(|key| self.has_protocol(key)));
        if let Some(only) = self.settings.stream.as_ref().filter(|_| !keys().any(|key| self.streams.wants(key))) {
            let keys = listed(keys().collect::<BTreeSet<_>>().into_iter());
            self.warnings.push(format!("no stream's key contains {only:?} yet: the feed has {keys}"));
        }
        Ok(())
    }

    /// Compares an old message of the ring with the store.
    fn sample_ring(&mut self) -> Result<(), HistoryError> {
        let mut ring = match unseen(&self.live.path, StartAt::Oldest, &self.settings.ring) {
            Err(error) if error.is_not_yet() => return Ok(()),
            ring => ring?,
        };
        glance(&mut ring, |record| {
            let is_message = record.record == Some(FeedRecord::Message);
            if let Some(key) = record.stream.filter(|key| is_message && self.streams.wants(key)) {
                self.check.open(key.into(), &record.meta, record.body, clock::monotonic_ns());
            }
            !self.check.has_sample()
        })?;
        self.check_store(clock::monotonic_ns()).map(drop)
    }

    fn begin(&mut self, begin: &Begin, seen: &Seen) -> Result<(), HistoryError> {
        if let Begin::After(position) = begin {
            return Ok(self.resume(position)?);
        }
        for part in &mut self.store.parts {
            part.first = part.records.as_ref().map_or(0, |records| records.first());
            part.saved = part.position();
        }
        match (begin, seen.times) {
            (Begin::Ring(StartAt::Oldest | StartAt::Sequence(_)), Some((earliest, _))) => {
                self.begin_at_time(earliest)?
            }
            (Begin::Ring(StartAt::Latest), _) if !self.has_ring() && !self.live.awaits_ring() => {
                self.begin_at_last()?
            }
            (Begin::Ring(_), times) => {
                self.from_ns = times.map(|(_, latest)| latest.saturating_add(1));
                self.begin_at_end();
            }
            (Begin::Time(time), _) => self.begin_at_time(*time)?,
            (Begin::Sequence(sequence), _) => self.begin_at(*sequence, &seen.keys)?,
            (Begin::Oldest | Begin::After(_), _) => {}
        }
        Ok(())
    }

    fn go_to(&mut self, place: usize, arrival: u64) {
        let part = &mut self.store.parts[place];
        part.seek(arrival);
        part.saved = part.position();
    }

    /// Goes to the first record of a part with this capture time or a later one.
    fn go_to_time(&mut self, place: usize, from: i64) -> Result<(), StoreError> {
        let part = &mut self.store.parts[place];
        if let Some(records) = &mut part.records {
            let arrival = records.seek_to(Select::Time { from, to: i64::MAX, stream: None })?;
            // Damage can stand before the record.
            part.saved = PartPosition { arrival, at_end: false, ..part.saved };
            part.saved = part.position();
        }
        Ok(())
    }

    fn begin_at_end(&mut self) {
        for place in 0..self.store.parts.len() {
            self.go_to(place, self.store.parts[place].records.as_ref().map_or(0, |records| records.end()));
        }
    }

    fn begin_at_time(&mut self, from_ns: i64) -> Result<(), StoreError> {
        self.from_ns = Some(from_ns);
        (0..self.store.parts.len()).try_for_each(|place| self.go_to_time(place, from_ns))
    }

    /// Goes to the last message of the store.
    fn begin_at_last(&mut self) -> Result<(), StoreError> {
        let mut newest = None;
        for (place, part) in self.store.parts.iter_mut().enumerate() {
            let Some(records) = &mut part.records else { continue };
            let Some(arrival) = records.last_message(|key| self.streams.wants(key))? else { continue };
            let select = Select::Arrival { first: arrival, last: arrival };
            newest = newest.max(records.find(select, |found| Some((found.header.capture_ns, place, arrival)))?);
        }
        self.begin_at_end();
        newest.into_iter().for_each(|(_, place, arrival)| self.go_to(place, arrival));
        Ok(())
    }

    /// The lowest message or gap of a stream in `first..=last`: its sequence, its capture time, its part and its arrival index.
    fn find(&mut self, key: &str, first: u64, last: u64) -> Result<Option<(u64, i64, usize, u64)>, StoreError> {
        let mut all = Vec::new();
        for (place, part) in self.store.parts.iter_mut().enumerate() {
            let Some(records) = &mut part.records else { continue };
            let Some((stream, _)) = records.stream(key) else { continue };
            all.extend(records.find(Select::Sequence { stream, first, last }, |found| {
                let has_sequence = matches!(found.header.kind, RecordKind::Message | RecordKind::Gap);
                has_sequence.then_some((found.header.sequence, found.header.capture_ns, place, found.arrival))
            })?);
        }
        Ok(all.into_iter().min())
    }

    /// Goes to the first record with this sequence or a later one. The other streams begin at its time.
    fn begin_at(&mut self, sequence: u64, named: &[String]) -> Result<(), HistoryError> {
        let mut fitting: Vec<String> = named.iter().filter(|key| self.streams.wants(key)).cloned().collect();
        if fitting.is_empty() {
            let stored: BTreeSet<&str> = self.store.keys().filter(|key| self.is_ours(key)).collect();
            fitting = stored.into_iter().map(str::to_owned).collect();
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
        if let Some((lowest, highest)) = self.store.sequences(key) {
            self.before_store = Some((self.streams.place(key), lowest));
            if !self.has_ring() && highest < sequence {
                self.warnings.push(format!("{key} has no message {sequence} yet: the store has {lowest} to {highest}"));
            }
        }
        let found = self.find(key, sequence, u64::MAX)?;
        match found {
            Some((_, capture_ns, ..)) => self.begin_at_time(capture_ns)?,
            None => self.begin_at_end(),
        }
        // In the parts with the stream, damage before its first record must be reported.
        for part in &mut self.store.parts {
            let Some(records) = &mut part.records else { continue };
            let Some((stream, info)) = records.stream(key) else { continue };
            if found.is_none() || info.sequences.is_some_and(|(_, highest)| highest >= sequence) {
                let at = records.next_arrival();
                let arrival = records.seek_to(Select::Sequence { stream, first: sequence, last: u64::MAX })?;
                if arrival > at && !records.is_at_hand() {
                    records.seek(at);
                }
                part.saved = PartPosition { arrival: arrival.min(at), at_end: false, ..part.saved };
            }
        }
        Ok(())
    }

    /// Continues after a position. A part that the position does not have is new, and is read from its beginning.
    fn resume(&mut self, position: &Position) -> Result<(), StoreError> {
        position.ended.iter().for_each(|stream| self.streams.ended_at(&stream.key, stream.next));
        self.streams.resume(position);
        self.streams.set_floors();
        self.from_ns = position.from_ns;
        if !position.has_parts() {
            return self.resume_single(position);
        }
        for saved in &position.parts {
            let place = self.store.part(saved.part)?;
            self.resume_part(place, saved, position.capture_ns)?;
        }
        // A part of the position can be missing.
        self.list_parts()
    }

    fn resume_part(&mut self, place: usize, saved: &PartPosition, capture_ns: i64) -> Result<(), StoreError> {
        let is_before_store = self.stored_times().is_none_or(|(earliest, _)| capture_ns < earliest);
        let part = &mut self.store.parts[place];
        part.saved = *saved;
        let (first, end) = part.records.as_ref().map_or((0, 0), |records| (records.first(), records.end()));
        let oldest_ns = part.segments().next().map(|segment| segment.info.created_ns);
        // Retention has emptied the part. A later writer began with the arrival index 0 again.
        let was_emptied = saved.created_ns.is_some_and(|known| {
            oldest_ns.is_none_or(|oldest| oldest > known && (first < saved.arrival || (first == 0 && !saved.at_end)))
        });
        if !part.path.is_dir() {
            return Ok(());
        }
        if was_emptied {
            part.saved = PartPosition::of_empty(saved.part);
            if !saved.at_end || is_before_store {
                self.note_deleted(place, !saved.at_end);
            }
        } else if saved.arrival > end && part.records.as_ref().is_some_and(|records| !records.has_unsettled()) {
            // A power failure has destroyed the end of the part, or this is an earlier copy of the store.
            self.go_to_time(place, capture_ns.saturating_sub(DISORDER_NS))?;
        } else {
            part.seek(saved.arrival);
        }
        Ok(())
    }

    /// Continues after a position from a time without parts. It is in the store's own directory, unless its reader was given one part.
    fn resume_single(&mut self, position: &Position) -> Result<(), StoreError> {
        let own = self.store.part(None)?;
        let found = self.find(&position.stream, position.sequence, position.sequence)?;
        if let Some((_, capture_ns, place, arrival)) = found {
            self.go_to_time(own, capture_ns)?;
            // A part of a gap can remain.
            self.go_to(place, arrival);
            return Ok(());
        }
        let part = &mut self.store.parts[own];
        let (first, times) =
            part.records.as_ref().map_or((0, None), |records| (records.first(), records.reader().times()));
        let is_stored = part.records.as_ref().is_some_and(|records| records.stream(&position.stream).is_some());
        let is_before = |(earliest, latest): (i64, i64)| {
            earliest >= position.capture_ns || (!is_stored && latest >= position.capture_ns)
        };
        part.first = first;
        if times.is_some_and(|times| first == 0 || !is_before(times)) {
            // The store has lost the record, or never wrote it.
            return self.go_to_time(own, position.capture_ns.saturating_sub(if is_stored { DISORDER_NS } else { 0 }));
        }
        if times.is_none() || position.arrival.is_none_or(|read_to| read_to < first) {
            self.note_deleted(own, false);
        }
        Ok(())
    }
}
