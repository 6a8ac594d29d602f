//! Finds where each session of a store stands, so that the next process can continue its run.
//!
//! The totals of the segments give run and number. Only the end of the store is read, for fingerprints and exact times.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use sluice_base::wire::framing::segment::SessionKey;
use sluice_base::wire::tri::{RECORD_HEADER_BYTES, RangeClass};
use sluice_feed::arbiter::StoredRun;
use sluice_feed::fingerprint::fingerprint;

use crate::coverage::manifest::file::ManifestState;
use crate::coverage::verdict::lost_segments::each_absent;
use crate::read::snapshot::{RUNS_APART, Snapshot, imported, in_order};
use crate::segments::known_runs::KnownFiles;
use crate::{FLAG_LATE_FILL, FoundRecord, QueryResult, Reader, RecordKind, SegmentSummary, Select, parse_key};

/// Messages at the end of a run whose fingerprints are read. After a restart, a side can be late by so many.
const TAIL_MESSAGES: u64 = 1024;
/// Fingerprints of all sessions together: 8 MiB.
const TAILS_MAX: u64 = 1 << 20;
/// Bytes of records that are read at the end of the store. A capture loses packets while it starts, so this is small.
const END_BYTES: u64 = 8 << 20;
/// Quiet sessions have no record in these bytes. The last record of so many of them is looked up.
const LOOKUPS_MAX: usize = 1024;
/// The most segments that are opened, from the newest.
const SEGMENTS_MAX: usize = 16;

/// What a store has of a session.
#[derive(Default)]
struct StoredSession {
    newest: StoredRun,
    /// The run that was sent last, if imports can have changed the order. Higher runs are older.
    last_sent: Option<u32>,
    /// The last segment with the newest run, and the highest sequence of the run's records.
    segment: usize,
    top: u64,
    /// The latest capture time of the records that were read.
    read_ns: Option<i64>,
    /// Sequences and fingerprints of the messages that were read.
    prints: Vec<(u64, u64)>,
}

type StoredSessions = BTreeMap<SessionKey, StoredSession>;

/// Adds the runs of one part. A session that has moved continues where it stood last.
pub(crate) fn add_newest(all: &mut BTreeMap<SessionKey, StoredRun>, part: BTreeMap<SessionKey, StoredRun>) {
    let place = |run: &StoredRun| (run.run, run.next, run.last_ns);
    for (session, run) in part {
        let known = all.entry(session).or_insert_with(|| run.clone());
        let next_run = known.next_run.max(run.next_run);
        if place(known) < place(&run) {
            *known = run;
        }
        known.next_run = next_run;
    }
}

/// Reads the newest run of each session, for an arbiter. A part that cannot be read only makes the result less exact.
pub(crate) fn read(directory: &Path, files: &KnownFiles, is_compared: bool) -> BTreeMap<SessionKey, StoredRun> {
    let (segments, mut sessions) = (in_order(directory, files), StoredSessions::new());
    let mut snapshot = Snapshot::default();
    if !imported(files).is_empty() || files.runs.runs.values().any(|next| *next > RUNS_APART) {
        snapshot.add(directory, files);
    }
    for (place, (_, summary)) in segments.iter().enumerate() {
        add_totals(&mut sessions, place, summary, &mut snapshot);
    }
    let mut end = StoreEnd { sessions, bytes: END_BYTES, lookups: LOOKUPS_MAX };
    for (place, (path, _)) in segments.iter().enumerate().rev().take(SEGMENTS_MAX) {
        end.read_segment(place, path, files.is_live);
    }
    // A destination can have the deleted segments, so the gap of a restart must begin behind them. An import stores them again.
    if !is_compared {
        let present = segments.iter().map(|(_, summary)| summary.arrivals.1.saturating_add(1)).collect();
        each_absent(directory, &present, SEGMENTS_MAX, |key, last, time_ns| {
            if let Some((key, run)) = parse_key(key) {
                end.sessions.entry(key).or_default().take_absent(run, last, time_ns);
            }
        });
    }
    let mut newest_first: Vec<&mut StoredSession> = end.sessions.values_mut().collect();
    newest_first.sort_by_key(|session| Reverse(session.read_ns));
    let mut room = TAILS_MAX;
    newest_first.into_iter().for_each(|session| session.finish(&mut room));
    let has_open_import = is_compared && ManifestState::read(directory).is_ok_and(|found| found.has_imports());
    end.sessions
        .into_iter()
        .map(|(key, session)| (key, StoredRun { is_compared, has_open_import, ..session.newest }))
        .collect()
}

fn add_totals(sessions: &mut StoredSessions, place: usize, summary: &SegmentSummary, snapshot: &mut Snapshot) {
    for totals in &summary.streams {
        let Some((key, run)) = parse_key(&totals.key) else { continue };
        let (data, marks) = (totals.class(RangeClass::Data).span(), totals.class(RangeClass::Mark).span());
        let session = sessions.entry(key).or_insert_with(|| StoredSession {
            last_sent: snapshot.last_sent(key).ok().flatten(),
            ..StoredSession::default()
        });
        let next_run = session.newest.next_run.max(run.saturating_add(1));
        session.newest.next_run = next_run;
        if session.last_sent.is_some_and(|last| run > last) {
            continue;
        }
        if run > session.newest.run {
            (session.newest, session.top) = (StoredRun { run, next_run, ..StoredRun::default() }, 0);
        }
        if run < session.newest.run {
            continue;
        }
        let (last, mark) = (data.map(|span| span.1), marks.map_or(0, |span| span.1));
        // The highest mark is a base, or the end of a gap. Only its record tells which. The lower number hides no loss.
        session.newest.next = session.newest.next.max(mark).max(last.map_or(0, |last| last.saturating_add(1)));
        session.newest.last_ns = summary.time_span.1;
        if mark.max(last.unwrap_or(0)) >= session.top {
            (session.segment, session.top) = (place, mark.max(last.unwrap_or(0)));
        }
    }
}

/// Reads the last records of a store, within its limits.
struct StoreEnd {
    sessions: StoredSessions,
    bytes: u64,
    lookups: usize,
}

impl StoreEnd {
    fn read_segment(&mut self, place: usize, path: &Path, is_live: bool) {
        let is_quiet = |session: &StoredSession| session.segment == place && session.read_ns.is_none();
        if self.bytes == 0 && (self.lookups == 0 || !self.sessions.values().any(is_quiet)) {
            return;
        }
        let Ok(mut reader) = Reader::open_segment(path, is_live) else { return };
        let newest = |key: &str| {
            let (key, run) = parse_key(key)?;
            (self.sessions.get(&key)?.newest.run == run).then_some(key)
        };
        let keys: Vec<Option<SessionKey>> = reader.streams().iter().map(|stream| newest(&stream.key)).collect();
        let mut first = None;
        for block in reader.segments().iter().flat_map(|segment| segment.index.blocks.iter().rev()) {
            if self.bytes == 0 {
                break;
            }
            // A message of a datagram record takes as long as one with a header of its own.
            let header_bytes = u64::from(block.record_count) * RECORD_HEADER_BYTES as u64;
            self.bytes = self.bytes.saturating_sub(header_bytes.max(block.records_raw_bytes.into()));
            first = Some(block.arrival_first);
        }
        if let Some(first) = first {
            self.read_records(&mut reader, Select::Arrival { first, last: u64::MAX }, &keys);
        }
        for (stream, key) in keys.iter().enumerate().rev() {
            let Some(session) = key.and_then(|key| self.sessions.get(&key)) else { continue };
            // A gap before the end of the store is not known yet.
            let is_unsure = session.segment == place && session.top == session.newest.next;
            if self.lookups > 0 && (is_quiet(session) || is_unsure) {
                self.lookups -= 1;
                let select = Select::Sequence { stream, first: session.top, last: session.top };
                self.read_records(&mut reader, select, &keys);
            }
        }
    }

    fn read_records(&mut self, reader: &mut Reader, select: Select, keys: &[Option<SessionKey>]) {
        let mut query = reader.query(select);
        while let Ok(Some(result)) = query.step() {
            if let QueryResult::Record(found) = result
                && let Some(session) = keys[found.stream].and_then(|key| self.sessions.get_mut(&key))
            {
                session.take(&found);
            }
        }
    }
}

impl StoredSession {
    fn take(&mut self, found: &FoundRecord<'_>) {
        let header = &found.header;
        // A repair adds old records at the end of the store. They do not show when the run was last heard.
        let is_newest = header.kind == RecordKind::StreamEnd || header.sequence_last(found.body) >= self.top;
        if is_newest || (header.kind == RecordKind::Message && header.flags & FLAG_LATE_FILL == 0) {
            self.read_ns = self.read_ns.max(Some(header.capture_ns));
            if header.kind != RecordKind::StreamEnd {
                self.newest.heard_ns = self.newest.heard_ns.max(Some(header.capture_ns));
            }
        }
        match header.kind {
            RecordKind::Gap | RecordKind::Lost => {
                self.newest.next = self.newest.next.max(header.sequence_last(found.body).saturating_add(1));
            }
            RecordKind::Message if self.top.saturating_sub(header.sequence) < TAIL_MESSAGES => {
                self.prints.push((header.sequence, fingerprint(found.body)));
            }
            _ => {}
        }
    }

    /// Takes the end of a range that a deleted or damaged segment had.
    fn take_absent(&mut self, run: u32, last: u64, time_ns: i64) {
        let newest = &mut self.newest;
        newest.next_run = newest.next_run.max(run.saturating_add(1));
        if run > newest.run && time_ns >= self.read_ns.unwrap_or(newest.last_ns) {
            (newest.run, newest.next) = (run, 0);
            self.prints.clear();
        }
        if run == newest.run && last >= newest.next {
            (newest.next, self.read_ns) = (last.saturating_add(1), self.read_ns.max(Some(time_ns)));
        }
    }

    /// Makes the tail from the messages that were read, if there is `room` for it.
    fn finish(&mut self, room: &mut u64) {
        self.newest.last_ns = self.read_ns.unwrap_or(self.newest.last_ns);
        let (mut prints, next) = (std::mem::take(&mut self.prints), self.newest.next);
        prints.retain(|(sequence, _)| (next.saturating_sub(TAIL_MESSAGES)..next).contains(sequence));
        let Some(lowest) = prints.iter().map(|(sequence, _)| *sequence).min() else { return };
        let Some(left) = room.checked_sub(next - lowest) else { return };
        *room = left;
        self.newest.tail = vec![0; (next - lowest) as usize];
        for (sequence, print) in prints {
            self.newest.tail[(sequence - lowest) as usize] = print;
        }
    }
}
