//! Adds capture files or another store to a store that has records. Each message is stored once, and messages that the store lacks fill its gaps.
//!
//! It stands between an arbiter and the writer. Records wait in it until the messages after them show which stored run is theirs.
//! Never does: change a segment; leave out a new message without naming it; work on live packets.

mod deduplication;
mod rivals;
mod run_matching;
#[cfg(feature = "cli")]
pub mod target;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use sluice_base::units::{StreamId, counted};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_runtime::values::day::instant;
use xxhash_rust::xxh3::xxh3_128;

use self::deduplication::{Context, Session, SourceRun};
use self::rivals::{Likeness, may_be_one};
use crate::coverage::{Import, Notes};
use crate::read::snapshot::{Snapshot, blocks};
use crate::streams::groups::SideGroups;
use crate::{RecordKind, RecordMeta, StoreError, stream_key};

/// Memory of the waiting records. The older half is placed when it is full, so each decision sees about 40,000 later messages.
const HELD_BYTES_MAX: usize = 16 << 20;

/// A task for the writer.
pub enum Step<'a> {
    /// The next records of the stream have this key.
    Key(StreamId, &'a str),
    /// The next record begins a packet that the arbiter has not held. Its time can show a step of the clock.
    Arrival(&'a RecordMeta),
    /// A record to append, with its body and its envelope.
    Record(&'a RecordMeta, &'a [u8], Option<&'a Envelope<'a>>),
    /// The store has a message or a frame of this stream.
    Known(StreamId),
}

/// The last message that a source has of a run.
#[derive(Clone, Copy)]
pub struct RunEnd {
    pub sequence: u64,
    pub capture_ns: i64,
    /// An end mark or a restart follows it.
    pub is_final: bool,
}

/// A waiting record.
struct Held {
    meta: RecordMeta,
    hash: u128,
    is_arrival: bool,
    /// Its place in `Importer::runs`. A whole frame has none.
    run: Option<usize>,
    body_bytes: usize,
    /// The first sequence of its packet.
    first: u64,
    envelope_bytes: usize,
}

/// The first of some equal warnings, and their number.
#[derive(Default)]
struct Warnings(Option<String>, u64);

impl Warnings {
    fn add(&mut self, line: impl FnOnce() -> String) {
        self.0.get_or_insert_with(line);
        self.1 += 1;
    }

    fn line(&self, remedy: &str) -> Option<String> {
        let more =
            if self.1 > 1 { format!(" (likewise in {})", counted(self.1 - 1, "more run")) } else { String::new() };
        Some(format!("{}{more}: {remedy}", self.0.as_ref()?))
    }
}

/// What has become of the records of an import.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    known: u64,
    filled: u64,
    frames_known: u64,
    /// Messages and whole frames of a time that retention has deleted.
    pruned: u64,
    /// The end of that time.
    kept_from_ns: Option<i64>,
}

impl Counts {
    /// A repair uses an importer for each batch, and reports the sums once.
    pub fn add(&mut self, other: Counts) {
        self.known += other.known;
        self.filled += other.filled;
        self.frames_known += other.frames_known;
        self.pruned += other.pruned;
        self.kept_from_ns = self.kept_from_ns.max(other.kept_from_ns);
    }

    /// Notes for the user.
    pub fn lines(&self) -> impl Iterator<Item = String> + use<> {
        let count = |what: &str, count: u64, unit| (count > 0).then(|| format!("{what} {}", counted(count, unit)));
        let lines = [
            count("the store already had", self.known, "message"),
            count("the store already had", self.frames_known, "whole frame"),
            count("gaps of the store were filled with", self.filled, "message"),
            count("left out", self.pruned, "record").zip(self.kept_from_ns).map(|(what, from_ns)| {
                format!("{what} of pruned time: retention has deleted the time before {}", instant(from_ns))
            }),
        ];
        lines.into_iter().flatten()
    }

    /// The fault of an input that has only pruned time, once the store has got this many messages.
    pub fn fault_after(&self, stored: u64) -> Option<String> {
        let has_only_pruned = self.pruned > 0 && [stored, self.known, self.frames_known] == [0; 3];
        has_only_pruned
            .then(|| "the input has only pruned time, so nothing was added: a repair must come before retention".into())
    }
}

#[derive(Default)]
struct Summary {
    counts: Counts,
    below: Warnings,
    mixed: Warnings,
    differing: Warnings,
    misplaced: Warnings,
    rivals: Warnings,
    equal_loops: Warnings,
}

/// The comparison of one import with its store.
#[derive(Default)]
pub struct Importer {
    snapshot: Snapshot,
    sessions: Vec<Session>,
    /// By feed and session.
    session_places: HashMap<(usize, SessionKey), usize>,
    /// Each with the place of its session.
    runs: Vec<(SourceRun, usize)>,
    run_places: HashMap<(usize, SessionKey, u32), usize>,
    /// For each stream number, the place of its run.
    streams: Vec<usize>,
    /// For each stream of whole frames: its key, and the frames that were left out.
    frames: HashMap<StreamId, (String, u64)>,
    /// The places in `runs` of those with new marks.
    marked: BTreeSet<usize>,
    /// The sessions of the runs that were left out for a rival.
    with_rival: BTreeSet<SessionKey>,
    held: Vec<Held>,
    bytes: Vec<u8>,
    /// The first sequence of the current packet, and its encoded envelope.
    envelope: (u64, Vec<u8>),
    /// The records and bytes that are placed, and the records whose runs are known.
    placed: (usize, usize),
    due: usize,
    is_arrival: bool,
    /// The earliest and the latest capture time of the records.
    times: Option<(i64, i64)>,
    summary: Summary,
}

/// Ends the imports whose last stored records have come again. Returns a line for each other one.
pub fn end_reached(imports: &[Import], importer: Option<&Importer>, notes: &Notes) -> Vec<String> {
    let Some(part) = notes.directory() else { return Vec::new() };
    let mut imports = imports.to_vec();
    let lines = importer.map(|importer| importer.keep_reached(&mut imports, &part));
    imports.iter().for_each(|import| notes.import_ends(import));
    lines.unwrap_or_default()
}

impl Importer {
    /// Keeps the imports of a part whose last stored records have come again. Returns a line for each other one.
    fn keep_reached(&self, imports: &mut Vec<Import>, part: &Path) -> Vec<String> {
        let mut reached = BTreeMap::new();
        for (run, _) in &self.runs {
            for piece in &run.pieces {
                let highest = reached.entry((run.session, piece.run)).or_insert(None);
                *highest = piece.reached.max(*highest);
            }
        }
        let further =
            imports.extract_if(.., |import| !self.snapshot.is_reached(part, import.arrivals, &reached, self.times));
        let line = |Import { name, .. }| {
            format!("an earlier import of {name} came further, and has not ended: repeat it with all its input")
        };
        let mut lines = Vec::from_iter(further.map(line));
        lines.dedup();
        lines
    }

    /// `None` for an empty store: it needs no comparison.
    pub(crate) fn new(snapshot: Snapshot) -> Option<Box<Importer>> {
        (!snapshot.is_empty()).then(|| Box::new(Importer { snapshot, ..Importer::default() }))
    }

    /// Names the run that the record `begin` will open.
    pub fn begin(&mut self, feed: usize, begin: &RecordMeta, session: SessionKey, run: u32) {
        let of_session = *self.session_places.entry((feed, session)).or_insert(self.sessions.len());
        let is_first = of_session == self.sessions.len();
        if is_first {
            self.sessions.push(Session { newest: self.snapshot.runs_of(session).next(), ..Session::default() });
        }
        let place = *self.run_places.entry((feed, session, run)).or_insert(self.runs.len());
        if place == self.runs.len() {
            self.runs.push((SourceRun::new(session, run, is_first, *begin), of_session));
        }
        let stream = begin.stream.0 as usize;
        self.streams.resize(self.streams.len().max(stream + 1), 0);
        self.streams[stream] = place;
        self.invariants();
    }

    /// Names stored runs that are pieces of the run which has just begun. The caller has compared their common messages.
    pub fn set_proved_runs(&mut self, stream: StreamId, runs: &[u32]) {
        self.runs[self.streams[stream.0 as usize]].0.proved = runs.into();
    }

    /// Tells where the run which has just begun will end. The importer itself looks only some messages ahead.
    pub fn set_end(&mut self, stream: StreamId, end: RunEnd) {
        self.runs[self.streams[stream.0 as usize]].0.known_end = Some(end);
    }

    pub fn counts(&self) -> Counts {
        Counts { kept_from_ns: self.snapshot.kept_from_ns, ..self.summary.counts }
    }

    /// Names a stream of raw frames or unplaced packets. The caller registers it with the writer.
    pub fn begin_frames(&mut self, stream: StreamId, key: &str) {
        self.frames.insert(stream, (key.into(), 0));
    }

    /// Sets the packet of the next messages.
    pub fn set_envelope(&mut self, envelope: Option<&Envelope<'_>>) {
        self.envelope.1.clear();
        if let Some(envelope) = envelope {
            self.envelope.0 = envelope.first;
            envelope.encode(envelope.first, &mut self.envelope.1);
        }
    }

    /// Makes the next message or frame a [`Step::Arrival`].
    pub fn note_arrival(&mut self) {
        self.is_arrival = true;
    }

    /// Takes a record.
    pub fn push(&mut self, meta: &RecordMeta, body: &[u8]) {
        let run = (meta.kind != RecordKind::Raw).then(|| self.streams[meta.stream.0 as usize]);
        if meta.kind == RecordKind::StreamBegin
            && let Some((run, groups)) = run.zip(str::from_utf8(body).ok().and_then(SideGroups::parse))
        {
            self.runs[run].0.side_groups.complete(groups);
        }
        if meta.kind == RecordKind::StreamEnd {
            // Only the end gives a place to a last gap, or to a run without messages.
            self.marked.extend(run);
        }
        let envelope = if meta.kind == RecordKind::Message { &self.envelope.1[..] } else { &[] };
        let (body_bytes, first, envelope_bytes) = (body.len(), self.envelope.0, envelope.len());
        let (from, to) = self.times.unwrap_or((i64::MAX, i64::MIN));
        self.times = Some((from.min(meta.capture_ns), to.max(meta.capture_ns)));
        self.bytes.extend_from_slice(body);
        self.bytes.extend_from_slice(envelope);
        let is_arrival = meta.kind.is_data() && std::mem::take(&mut self.is_arrival);
        self.held.push(Held { is_arrival, meta: *meta, hash: xxh3_128(body), run, body_bytes, first, envelope_bytes });
        self.invariants();
    }

    /// Takes the heartbeats and the end mark of an open stream.
    pub fn add_marks(&mut self, stream: StreamId, marks: &Marks) {
        let run = self.streams[stream.0 as usize];
        self.runs[run].0.marks.add(marks);
        self.marked.insert(run);
    }

    /// Gives out new marks with the keys of their stored runs. These are known only when no record waits.
    pub fn take_marks(&mut self, mut take: impl FnMut(&str, Marks)) {
        while self.is_empty()
            && let Some(run) = self.marked.pop_first()
        {
            let (run, _) = &self.runs[run];
            if !run.is_left_out {
                run.place_marks(&mut take);
            }
        }
    }

    /// Whether no record waits.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Places one record, and returns whether one was due. With `flush`, no record waits for later ones.
    pub fn step(&mut self, flush: bool, out: &mut dyn FnMut(Step<'_>)) -> Result<bool, StoreError> {
        if self.due == 0 {
            let is_full = self.bytes.len() + size_of_val(&self.held[..]) >= HELD_BYTES_MAX;
            if self.is_empty() || !(flush || is_full) {
                return Ok(false);
            }
            self.find_runs(if flush { self.held.len() } else { self.held.len().div_ceil(2) })?;
        }
        let Importer { snapshot, summary, placed: (records, bytes), .. } = self;
        let held = &self.held[*records];
        let (body, envelope) = self.bytes[*bytes..][..held.body_bytes + held.envelope_bytes].split_at(held.body_bytes);
        let placed = match held.run.map(|run| &mut self.runs[run]) {
            Some((run, session)) => {
                let (session, now_ns) = (&mut self.sessions[*session], held.meta.capture_ns);
                let placed = run.place(held, body, &mut Context { snapshot, session, summary, out, now_ns })?;
                run.invariants();
                placed
            }
            None => {
                let (key, known) = self.frames.get_mut(&held.meta.stream).expect("the stream has begun");
                let is_known = snapshot.take_frame(blocks::frame_name(key, held.meta.capture_ns, body))?;
                let is_pruned = !is_known && Some(held.meta.capture_ns) < snapshot.kept_from_ns;
                summary.counts.frames_known += u64::from(is_known);
                summary.counts.pruned += u64::from(is_pruned);
                if is_known || is_pruned {
                    *known += 1;
                    out(Step::Known(held.meta.stream));
                }
                (!is_known && !is_pruned).then(|| RecordMeta { sequence: held.meta.sequence - *known, ..held.meta })
            }
        };
        if let Some(meta) = placed {
            if held.is_arrival {
                out(Step::Arrival(&meta));
            }
            out(Step::Record(
                &meta,
                body,
                Envelope::decode(held.first, envelope).as_ref().map(|(envelope, _)| envelope),
            ));
        }
        (*records, *bytes) = (*records + 1, *bytes + body.len() + envelope.len());
        if *records == self.due {
            self.held.drain(..*records);
            self.bytes.drain(..*bytes);
            (self.placed, self.due) = ((0, 0), 0);
        }
        self.invariants();
        Ok(true)
    }

    /// Checks the lists against each other, in debug builds. It takes constant time.
    fn invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        assert_eq!(self.sessions.len(), self.session_places.len(), "each session has one name");
        assert_eq!(self.runs.len(), self.run_places.len(), "each run has one name");
        assert!(self.due <= self.held.len(), "only waiting records are due");
        let (records, bytes) = self.placed;
        assert!(records < self.due || self.placed == (0, 0), "only due records are placed");
        let next_end = bytes + self.held.get(records).map_or(0, |held| held.body_bytes + held.envelope_bytes);
        assert!(next_end <= self.bytes.len(), "the next record has its bytes");
        assert!(records + 1 < self.held.len() || next_end == self.bytes.len(), "no bytes follow the last record");
    }

    /// Finds the stored runs for the first `due` records.
    fn find_runs(&mut self, due: usize) -> Result<(), StoreError> {
        let mut of_runs: BTreeMap<usize, Vec<&Held>> = BTreeMap::new();
        let mut at = 0;
        for records in self.held.chunk_by(|a, b| a.run == b.run) {
            if let Some(run) = records[0].run.filter(|run| at < due || of_runs.contains_key(run)) {
                of_runs.entry(run).or_default().extend(records);
            }
            at += records.len();
        }

        // For each run, the first number of its session's next one.
        let mut next_bases = HashMap::new();
        let mut bases = HashMap::new();
        let oldest = of_runs.keys().next().copied().unwrap_or(self.runs.len());
        for (at, (run, session)) in self.runs.iter().enumerate().skip(oldest).rev() {
            next_bases.extend(bases.insert(*session, run.begin.sequence).map(|base| (at, base)));
        }

        for (&run, records) in &of_runs {
            let next_base = next_bases.get(&run).copied();
            let (run, session) = &mut self.runs[run];
            if run.is_left_out {
                continue;
            }

            // Damage can have taken all records of a session. If it has a name, its run gets the same key anyway.
            if self.sessions[*session].newest.is_some() || !run.session.protocol.names_session() {
                run.note_end(records, next_base);
                run.find_pieces(records, &mut self.sessions[*session], &mut self.snapshot, &mut self.summary)?;
            }

            match run.find_likeness(records, &mut self.snapshot)? {
                Some(Likeness::Rival((session, number))) => {
                    run.is_left_out = true;
                    self.with_rival.insert(run.session);
                    let key = stream_key(&session, number);
                    self.summary
                        .rivals
                        .add(|| format!("left out all new runs of a session, because one of them collides with {key}"));
                }
                Some(Likeness::EqualLoop((session, number))) => {
                    let key = stream_key(&session, number);
                    self.summary.equal_loops.add(|| format!("stored a new run that equals {key}, 37 s from it"));
                }
                None => {}
            }
        }

        // The other new runs have the same clock and description, even if they are too short to show their own rivals.
        for &run in of_runs.keys() {
            let (run, _) = &mut self.runs[run];
            run.is_left_out |= run.is_new() && self.with_rival.iter().any(|&other| may_be_one(run.session, other));
        }
        self.due = due;
        Ok(())
    }

    /// The number that a run of the first feed has in the store.
    pub fn stored_run(&self, session: SessionKey, run: u32) -> Option<u32> {
        Some(self.runs[*self.run_places.get(&(0, session, run))?].0.pieces.first()?.run)
    }

    /// As [`Importer::lines`], once the store has got this many messages. An input that has only pruned time is a fault.
    pub fn lines_after(&self, stored: u64) -> Vec<(String, bool)> {
        self.lines().into_iter().chain(self.counts().fault_after(stored).map(|line| (line, true))).collect()
    }

    /// Lines for the user, and whether each points to a fault.
    pub fn lines(&self) -> Vec<(String, bool)> {
        self.counts().lines().map(|line| (line, false)).chain(self.warnings()).collect()
    }

    /// The same without those of its counts.
    pub fn warnings(&self) -> Vec<(String, bool)> {
        let Summary { below, mixed, differing, misplaced, rivals, equal_loops, .. } = &self.summary;
        let lines = [
            below.line("\"sluice feed arbitrate STORE FILE --out NEW\" makes one run of both"),
            mixed.line("import all parts into a new store to get the runs of the sender"),
            equal_loops.line("if only one of the two clocks has TAI, the store now has these loops twice"),
        ];
        let faults = [
            rivals.line("the input has another clock, protocol or description, so import it into a new store. Its other days can go into this one, from files of their own"),
            differing.line("check that the store and the input are of the same feed"),
            misplaced.line("import the input into a new store, and use \"sluice store repair\" for such losses"),
        ];
        let faults = faults.into_iter().flatten().map(|line| (line, true));
        lines.into_iter().flatten().map(|line| (line, false)).chain(faults).collect()
    }
}
