//! Reads the captures, and lists each multicast group with its paths. The code of `feed arbitrate` finds channels and sides.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use sluice_base::units::{NANOS_PER_SECOND, Side, counted};
use sluice_base::wire::framing::segment::{Segment, SessionKey};
use sluice_base::wire::packet::{self, UdpView};
use sluice_base::wire::tri::RECORD_HEADER_BYTES;
use sluice_capture::source::file::FilePacket;
use sluice_feed::channels::{Named, Origin, Survey};
use sluice_feed::copies::{CopyScanner, Route};
use sluice_feed::groups::Groups;
use sluice_feed::recognise::Sample;
use sluice_feed::seen::Kind;
use sluice_runtime::config::limits::STREAMS_MAX;

use super::loops::Loops;
use super::notes::Notes;
use crate::cli::{Exit, Failure};
use crate::offline::capture_file::FileDamage;
use crate::offline::folder::CaptureList;
use crate::offline::inputs;
use crate::offline::protocol::nothing::Nothing;
use crate::offline::protocol::{Transport, is_repeat};
use crate::offline::segments::Frames;
use crate::offline::sides::one_file::{self, Sides};
use crate::offline::sides::{self, route};

/// Most multicast groups. The XDP programs of two interfaces take no more.
const GROUPS_MAX: usize = 8_192;
/// Most unicast addresses that are named. They come from the feed or from other traffic, so a capture can have thousands.
const UNICAST_MAX: usize = 16;
/// Most paths and sessions of a group. Further ones change no choice. One session shows that no `streams_max` is enough.
const PATHS_MAX: usize = 64;
const SESSIONS_MAX: usize = STREAMS_MAX as usize + 1;
/// The first datagrams of a group show its protocol. A group keeps this many, or stops after this many bytes.
const SAMPLES_MAX: usize = 32;
const SAMPLE_BYTES_MAX: usize = 16 << 10;
/// The highest rate is that of a tenth of a second. The default receive rings hold a shorter burst.
const PERIODS_PER_SECOND: i64 = 10;
/// Kinds of other frames that the warning names.
const KINDS_NAMED: usize = 5;

/// The packets to one address and port.
#[derive(Default)]
pub struct Group {
    /// Empty if no packet has a number of the protocol.
    pub paths: Vec<Path>,
    pub sessions: BTreeSet<SessionKey>,
    pub samples: Vec<Sample>,
    sample_bytes: usize,
    /// The number of its channel in the keys of `feed arbitrate`.
    pub number: u16,
    /// The same, if only the packets count. Of two captures, `feed arbitrate` also pairs groups by their order.
    pub proved_number: u16,
}

pub struct Path {
    pub route: Route,
    pub packets: u64,
    /// The side of each copy on this path. `None`: a further copy.
    pub sides: Vec<Option<Side>>,
    pub loops: Loops,
}

pub struct Traffic {
    pub groups: BTreeMap<SocketAddr, Group>,
    /// Most packets in a second, of all captures together.
    pub peak_rate: u64,
    /// Most bytes in a second, if each of these packets became records of a store.
    pub peak_bytes: u64,
    pub is_complete: bool,
}

struct Reading {
    has_two_files: bool,
    groups: BTreeMap<SocketAddr, Group>,
    unicast: usize,
    is_over_limit: bool,
    survey: Survey,
    /// With two captures: the survey of both as one side.
    proof: Survey,
    /// With one capture: the copies in it.
    copies: CopyScanner,
    places: Groups,
}

/// The busiest period of a capture.
#[derive(Default)]
struct Peak {
    period: i64,
    sum: u64,
    most: u64,
}

impl Peak {
    fn count(&mut self, capture_ns: i64, amount: u64) {
        let period = capture_ns / (NANOS_PER_SECOND / PERIODS_PER_SECOND);
        self.sum = if period == self.period { self.sum + amount } else { amount };
        self.period = period;
        self.most = self.most.max(self.sum);
    }
}

impl Traffic {
    /// `files` are one capture, or those of side A and side B. `Err` if one of them has no feed.
    pub fn read(
        files: &[CaptureList],
        transport: Transport,
        named: &Named,
        notes: &mut Notes,
    ) -> Result<Result<Traffic, Box<Nothing>>, Failure> {
        let opened = files.iter().map(|input| inputs::open(input, None)).collect::<Result<Vec<_>, _>>()?;
        let (mut reading, mut peak_rate, mut is_complete) = (Reading::new(files.len() == 2), 0, true);
        let mut peak_bytes = 0;
        for ((file, input), side) in files.iter().map(CaptureList::name).zip(opened).zip([Side::A, Side::B]) {
            let (mut frames, mut peak) = (Frames::default(), Peak::default());
            let mut of_bytes = Peak::default();
            let read = input.run(|from| {
                if let Some(bytes) = reading.frame(&from.packet, side, transport, &mut frames)
                    && from.packet.stamped
                {
                    peak.count(from.packet.capture_ns, 1);
                    of_bytes.count(from.packet.capture_ns, bytes);
                }
            });
            if read.interrupted {
                return Err(Failure { message: "interrupted: nothing was written".into(), exit: Exit::Damage });
            }
            if let Some(unread) = read.unread.first() {
                return Err(Failure::host(unread.why.clone()));
            }
            if let Some(damage) = read.damage.first() {
                let FileDamage { file, offset, what } = damage;
                notes.warn(format!("{file} is cut or damaged at offset {offset} ({what}): groups can be missing"));
            }
            if frames.matched == 0 {
                return Ok(Err(Box::new(Nothing::explain(&frames.seen, &frames.samples, "init", file, transport))));
            }
            name_other_frames(file, &frames, notes);
            peak_rate += peak.most * PERIODS_PER_SECOND as u64;
            peak_bytes += of_bytes.most * PERIODS_PER_SECOND as u64;
            is_complete &= read.complete();
        }
        Ok(Ok(Traffic { groups: reading.finish(transport, named, notes)?, peak_rate, peak_bytes, is_complete }))
    }
}

/// Names the frames that go to no multicast group, and have no packet of the feed.
fn name_other_frames(file: &str, frames: &Frames, notes: &mut Notes) {
    let mut kinds = frames.seen.kinds();
    kinds.retain(|(kind, _)| !matches!(kind, Kind::Udp(to, _) if to.ip().is_multicast()));
    if kinds.is_empty() {
        return;
    }
    let named = kinds.iter().take(KINDS_NAMED).map(|(kind, count)| format!("{count} {kind}"));
    let named: Vec<String> = named.chain((kinds.len() > KINDS_NAMED).then(|| "and more".into())).collect();
    let count = counted(kinds.iter().map(|(_, count)| count).sum(), "frame");
    notes.warn(format!("{file} also has {count} of other traffic: {}", named.join("; ")));
}

impl Reading {
    fn new(has_two_files: bool) -> Reading {
        let (groups, survey, proof, places) = Default::default();
        let copies = one_file::scanner();
        Reading { has_two_files, groups, unicast: 0, is_over_limit: false, survey, proof, copies, places }
    }

    /// Notes a frame of the capture `input`. Returns the bytes of its messages as records; `None` without a packet of the feed.
    fn frame(
        &mut self,
        packet: &FilePacket<'_>,
        input: Side,
        transport: Transport,
        frames: &mut Frames,
    ) -> Option<u64> {
        let mut record_bytes = 0;
        let mut datagram = None;
        frames.datagram(packet.data, packet.link, transport, true, |segment, view| {
            // Datagram records need fewer headers, but a burst after a gap has a record for each message.
            record_bytes += segment.block.len() as u64 + u64::from(segment.count) * RECORD_HEADER_BYTES as u64;
            self.segment(segment, view, packet, input);
            datagram = Some(*view);
            Ok(())
        });
        let is_feed = datagram.is_some();
        let other = || packet::udp_or_cut(packet.data, packet.link).ok().map(|other| other.view);
        if let Some(view) = datagram.or_else(|| other().filter(|view| view.dst.is_multicast()))
            && let Some(group) = self.group(view.to())
            && group.samples.len() < SAMPLES_MAX
            && group.sample_bytes < SAMPLE_BYTES_MAX
            && !is_repeat(&group.samples, &view)
        {
            group.sample_bytes += view.payload.len();
            group.samples.push(Sample::of(&view, packet.capture_ns));
        }
        is_feed.then_some(record_bytes)
    }

    fn segment(&mut self, mut segment: Segment<'_>, view: &UdpView<'_>, packet: &FilePacket<'_>, input: Side) {
        let (origin, route) = (Origin::Group(view.to()), route(view, packet.interface, input.0.into()));
        if let Some(group) = self.group(view.to()) {
            group.note(route, input, &segment, packet.capture_ns);
        }
        self.survey.begins_file = packet.index == 0;
        self.survey.note(input, origin, &segment, packet.capture_ns);
        if self.has_two_files {
            self.proof.note(Side::A, origin, &segment, packet.capture_ns);
        } else {
            segment.session = segment.session.in_group(self.places.place(view.to()));
            self.copies.on_segment(&segment, &route, packet.capture_ns);
        }
    }

    /// `None` beyond the limits.
    fn group(&mut self, to: SocketAddr) -> Option<&mut Group> {
        let is_multicast = to.ip().is_multicast();
        let is_full =
            if is_multicast { self.groups.len() - self.unicast == GROUPS_MAX } else { self.unicast == UNICAST_MAX };
        if is_full {
            let known = self.groups.get_mut(&to);
            self.is_over_limit |= is_multicast && known.is_none();
            return known;
        }
        Some(self.groups.entry(to).or_insert_with(|| {
            self.unicast += usize::from(!is_multicast);
            Group::default()
        }))
    }

    /// Gives each group its channel, and each path its side.
    fn finish(
        mut self,
        transport: Transport,
        named: &Named,
        notes: &mut Notes,
    ) -> Result<BTreeMap<SocketAddr, Group>, Failure> {
        let mut channels = sides::channels(self.survey, named, transport)?;
        if self.is_over_limit || channels.limit.is_some() {
            return Err(Failure::usage("the capture has too many groups for one configuration: split it by groups"));
        }
        if self.unicast == UNICAST_MAX {
            notes.warn(format!("only the first {UNICAST_MAX} unicast addresses are named; all are left out"));
        }
        sides::check_proved(&channels)?;
        channels.notes.drain(..).for_each(|note| notes.warn(note));
        let mut proof = self.has_two_files.then(|| sides::channels(self.proof, named, transport)).transpose()?;
        if !self.has_two_files {
            self.copies.finish();
            let sessions = self.copies.joined(channels.of_places(&self.places, transport.fixed()));
            let sides = Sides::new(&sessions, &channels.with_own_pairs(named));
            let paths = self.groups.values_mut().flat_map(|group| &mut group.paths);
            paths.for_each(|path| path.sides = sides.of_path(path.route));
        }
        for (to, group) in &mut self.groups {
            let Some(session) = group.sessions.first() else { continue };
            group.number = channels.channel(Side::A, Origin::Group(*to), session.protocol).number;
            let proved = proof.as_mut().map(|proof| proof.channel(Side::A, Origin::Group(*to), session.protocol));
            group.proved_number = proved.map_or(group.number, |channel| channel.number);
        }
        Ok(self.groups)
    }
}

impl Group {
    fn note(&mut self, route: Route, input: Side, segment: &Segment<'_>, capture_ns: i64) {
        let is_new = self.paths.iter().all(|path| path.route != route);
        if is_new && self.paths.iter().filter(|path| path.route.file == route.file).count() < PATHS_MAX {
            self.paths.push(Path { route, packets: 0, sides: vec![Some(input)], loops: Loops::default() });
        }
        if let Some(path) = self.paths.iter_mut().find(|path| path.route == route) {
            path.packets += 1;
            path.loops.note(segment, capture_ns);
        }

        if self.sessions.len() < SESSIONS_MAX {
            self.sessions.insert(segment.session);
        }
    }
}
