//! A store as a side of `feed arbitrate`. Each message becomes a packet again, so the arbiter finds its run by its time and contents.
//!
//! A first reading finds its channels and restarts. Both readings get the messages in the order of their numbers.

mod records;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;

use sluice_base::sys::process::stop;
use sluice_base::units::{CaptureClock, Side, counted};
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::{Framing, Segment, SegmentKind, SessionKey};
use sluice_base::wire::tri::RecordHeader;
use sluice_feed::arbiter::unplaced::{Reason, Unplaced};
use sluice_feed::channels::{Named, Origin, Survey};
use sluice_store::coverage;
use sluice_store::read::stream_groups;
use sluice_store::streams::channels;
use sluice_store::streams::descriptions;
use sluice_store::streams::groups::SideGroups;
use sluice_store::{Answer, NO_TIME, QueryResult, RecordKind, StoreError, UNPLACED_PREFIX, clock_flag, parse_key};

pub use self::records::Records;
use crate::offline::Failure;
use crate::offline::finding::Finding;
use crate::offline::path_kind::Kind;
use crate::offline::protocol::nothing::{Nothing, quoted};

/// Records between two checks for a signal.
const RECORDS_PER_CHECK: u64 = 4096;
/// The most damaged places that are named.
const DAMAGE_SHOWN: usize = 16;
/// Two stores begin the same run within so many numbers, also if one has lost its first packets.
const RAISE_NUMBERS: u64 = 1024;

/// What a stream of the store is.
pub(crate) enum Content {
    /// A run of a session.
    Run(SessionKey),
    /// Unplaced packets of a feed.
    Unplaced(String, Reason),
    Other,
}

struct Stream {
    key: String,
    content: Content,
    group: Option<SocketAddr>,
    groups: SideGroups,
    /// Its highest message.
    last: Option<u64>,
    /// Its first message begins a new numbering.
    is_restart: bool,
    /// `None` for a run of a release that kept no marks.
    marks: Option<Marks>,
}

/// All of a side's store except its records.
struct Contents {
    side: Side,
    path: String,
    streams: Vec<Stream>,
    /// Runs that begin far above the end of the one before: stream, and first sequence.
    raises: Vec<(usize, u64)>,
    /// Long gaps: stream, and the sequence after the gap. A store that has lost the mark of a reset has one there.
    leaps: Vec<(usize, u64)>,
    messages: u64,
    unplaced: u64,
    damage: Vec<String>,
}

/// The store of one side.
pub struct Store {
    pub answer: Answer,
    contents: Contents,
}

fn failure(error: StoreError) -> Failure {
    Failure::host(error.to_string())
}

pub(crate) fn is_store(path: &Path) -> bool {
    // A capture is not opened for this.
    let may_be = path.is_dir() || path.to_string_lossy().contains(".tri");
    may_be && (sluice_store::has_parts(path) || Kind::of(path) == Some(Kind::Store))
}

impl Content {
    pub(crate) fn of(key: &str) -> Content {
        if let Some((rest, reason)) = key.strip_prefix(UNPLACED_PREFIX).and_then(|key| key.rsplit_once('/')) {
            let feed = rest.rsplit_once('/').map_or(rest, |(feed, _side)| feed);
            let reason = Reason::ALL.into_iter().find(|known| known.label() == reason);
            return reason.map_or(Content::Other, |reason| Content::Unplaced(feed.into(), reason));
        }
        parse_key(key).map_or(Content::Other, |(session, _)| Content::Run(session))
    }
}

/// The clock of a record's capture time.
pub(crate) fn clock_of(header: &RecordHeader) -> CaptureClock {
    let has_flag = |clock: &CaptureClock| header.flags & clock_flag(*clock) != 0;
    [CaptureClock::Nic, CaptureClock::Device].into_iter().find(has_flag).unwrap_or(CaptureClock::Recorder)
}

/// A record of a stream of unplaced packets.
pub(crate) fn unplaced_packet<'a>(side: Side, reason: Reason, header: &RecordHeader, frame: &'a [u8]) -> Unplaced<'a> {
    let cut = u16::try_from(header.wire_bytes - header.body_bytes).unwrap_or(u16::MAX);
    Unplaced { side, reason, capture_ns: header.capture_ns, clock: clock_of(header), cut, frame }
}

/// One stored message as a packet.
fn segment<'a>(session: SessionKey, header: &RecordHeader, body: &'a [u8]) -> Segment<'a> {
    Segment {
        session,
        kind: SegmentKind::Data,
        first: header.sequence,
        count: 1,
        offset: None,
        send_ns: Some(header.send_ns).filter(|send_ns| *send_ns != NO_TIME),
        reset: false,
        framing: Framing::Whole(1),
        block: body,
    }
}

impl Store {
    /// Opens the store of a side. `None` if its paths are captures.
    pub fn open(side: Side, paths: &[String], out: Option<&Path>) -> Result<Option<Store>, Failure> {
        let Some(path) = paths.iter().find(|path| is_store(Path::new(path))) else { return Ok(None) };
        if paths.len() > 1 {
            return Err(Failure::usage(format!(
                "{path} is a store, and side {side} has more paths: give its directory alone"
            )));
        }
        let real = |path: &Path| std::fs::canonicalize(path).ok();
        if out.and_then(real).is_some_and(|out| real(Path::new(path)) == Some(out)) {
            return Err(Failure::usage(format!("--out {path} is the store of side {side}: write to a new store")));
        }
        let mut answer = Answer::as_stored(Path::new(path), &Default::default()).map_err(failure)?;
        answer.select_unplaced_too();
        answer.order_by_numbers().map_err(failure)?;
        let groups = stream_groups::of_answer(&mut answer);
        // A broken manifest must not hide the records.
        let marks = sluice_store::coverage::marks(Path::new(path)).unwrap_or_default();
        let streams = answer.streams().iter().zip(groups).map(|(stream, groups)| Stream {
            key: stream.key.clone(),
            content: Content::of(&stream.key),
            group: groups.0[side.index()].or_else(|| groups.sides().next().map(|(_, group)| group)),
            groups,
            last: stream.sequences.map(|(_, last)| last),
            is_restart: false,
            marks: marks.get(&stream.key).cloned(),
        });
        let contents = Contents {
            side,
            path: path.clone(),
            streams: streams.collect(),
            raises: Vec::new(),
            leaps: Vec::new(),
            messages: 0,
            unplaced: 0,
            damage: Vec::new(),
        };
        Ok(Some(Store { answer, contents }))
    }

    /// Adds the groups of its sessions: those that have sent, and the others of their configured channel.
    pub fn add_groups(&self, named: &mut Named) -> Result<(), Failure> {
        let configured = channels::recorded(Path::new(&self.contents.path)).map_err(failure)?;
        for stream in &self.contents.streams {
            let Content::Run(session) = stream.content else { continue };
            let groups = named.stored.entry(Origin::Stored(self.contents.side, session)).or_default();
            groups.extend(stream.groups.sides().map(|(_, group)| group));
            let mut own = configured.iter().filter(|own| own.number == session.group());
            if let Some(own) = own.rfind(|own| own.all_groups().any(|group| groups.contains(group))) {
                groups.extend(&own.groups);
            }
        }
        Ok(())
    }

    /// The first reading. The second one reports damage.
    pub fn survey(&mut self, survey: &mut Survey) -> Result<(), Failure> {
        let contents = &mut self.contents;
        let mut current_streams = HashMap::new();
        while let Some(result) = self.answer.step().map_err(failure)? {
            let QueryResult::Record(found) = result else { continue };
            if found.arrival.is_multiple_of(RECORDS_PER_CHECK) && stop::asked() {
                break;
            }
            let last = found.header.sequence_last(found.body);
            if found.header.kind == RecordKind::Gap && last - found.header.sequence > RAISE_NUMBERS {
                contents.leaps.push((found.stream, last.saturating_add(1)));
            }
            let (&Content::Run(session), RecordKind::Message) =
                (&contents.streams[found.stream].content, found.header.kind)
            else {
                continue;
            };
            let packet = segment(session.in_group(0), &found.header, found.body);
            survey.note(contents.side, Origin::Stored(contents.side, session), &packet, found.header.capture_ns);
            if let Some(before) = current_streams.insert(session, found.stream).filter(|before| *before != found.stream)
            {
                contents.note_run(found.stream, before, found.header.sequence);
            }
        }
        self.answer.rewind().map_err(failure)
    }

    /// A run that begins with a higher number follows a reset, or only a restart of sluice. It is a reset if both stores leap there.
    pub fn keep_common_raises(&mut self, other: &Store) {
        let session = |store: &Contents, stream: usize| match store.streams[stream].content {
            Content::Run(session) => Some(session.in_group(0)),
            _ => None,
        };
        for at in 0..self.contents.raises.len() {
            let (stream, first) = self.contents.raises[at];
            let is_same = |&(theirs, number): &(usize, u64)| {
                number.abs_diff(first) <= RAISE_NUMBERS
                    && session(&other.contents, theirs) == session(&self.contents, stream)
            };
            self.contents.streams[stream].is_restart =
                other.contents.raises.iter().chain(&other.contents.leaps).any(is_same);
        }
    }

    /// The second reading.
    pub fn records(&mut self) -> Records<'_> {
        Records::new(&mut self.answer, &mut self.contents)
    }

    /// `400 messages and 2 unplaced packets of a store`.
    pub fn told(&self) -> String {
        let Contents { messages, unplaced, .. } = self.contents;
        format!("{} and {} of a store", counted(messages, "message"), counted(unplaced, "unplaced packet"))
    }

    /// Lines about the parts that were not merged.
    pub fn lines(&self) -> Vec<Finding> {
        let Contents { path, streams, damage, .. } = &self.contents;
        let mut lines: Vec<Finding> = damage.iter().take(DAMAGE_SHOWN).cloned().map(Finding::fault).collect();
        if damage.len() > DAMAGE_SHOWN {
            lines.push(Finding::fault(format!("{path} has more damage: \"sluice store verify\" lists it")));
        }
        let differing = descriptions::adopt(coverage::stored_descriptions(path.as_ref()));
        lines.extend(differing.into_iter().map(|text| Finding::note(format!("{path}: {text}"))));

        let others =
            || streams.iter().filter(|stream| matches!(stream.content, Content::Other) && stream.last.is_some());
        let is_raw = |stream: &&Stream| ["raw/", "ring/"].iter().any(|prefix| stream.key.starts_with(prefix));
        lines.extend(others().filter(is_raw).map(|stream| {
            Finding::note(format!("{path}: {} is not merged: it has no messages of a feed", stream.key))
        }));
        if let Some(Stream { key, .. }) = others().find(|stream| !is_raw(stream)) {
            lines.push(Finding::fault(format!(
                "{path}: streams such as {key} are not merged: give their protocol with --protocol FILE.toml"
            )));
        }
        lines
    }

    /// The answer, if the store has no message.
    pub fn nothing(&self) -> Option<Nothing> {
        let Contents { path, messages, .. } = &self.contents;
        (*messages == 0).then(|| Nothing {
            input: path.clone(),
            frames: 0,
            holds: Vec::new(),
            cause: "the store has no message of a known protocol; a protocol of your own needs --protocol FILE.toml"
                .into(),
            attempt: format!("sluice store info {}", quoted(path)),
        })
    }
}

impl Contents {
    fn has_messages(&self, session: SessionKey) -> bool {
        let mut with_messages = self.streams.iter().filter(|stream| stream.last.is_some());
        with_messages.any(|stream| matches!(stream.content, Content::Run(own) if own == session))
    }

    /// Notes that `stream` follows the run `before` of its session, and begins with the message `first`.
    fn note_run(&mut self, stream: usize, before: usize, first: u64) {
        let last = self.streams[before].last.unwrap_or(0);
        let own = &mut self.streams[stream];
        if let Content::Run(session) = own.content {
            // After lost first messages, the arbiter finds the restart itself, and reports them.
            own.is_restart = first <= last && first <= session.protocol.first_number();
            if first > last.saturating_add(RAISE_NUMBERS) && session.protocol.has_reset_mark() {
                self.raises.push((stream, first));
            }
        }
    }
}
