//! Gives the packets of both sides to the arbiter in the order of their timestamps, and notes where they came from.

mod lanes;

use std::net::SocketAddr;

use clap::ValueEnum;
use foldhash::HashMap;
use sluice_base::units::Side;
use sluice_base::wire::framing::envelope::{Envelope, Envelopes};
use sluice_base::wire::framing::marks::Point;
use sluice_base::wire::framing::segment::{Protocol, Segment, SessionKey};
use sluice_base::wire::packet::destination::{Destination, as_ethernet, destination};
use sluice_base::wire::packet::{self, LinkType};
use sluice_capture::checksums::{Checksums, KeptDamaged, Sum};
use sluice_capture::source::file::FilePacket;
use sluice_feed::arbiter::findings::Findings;
use sluice_feed::arbiter::unplaced::{Frame, Reason, Unplaced};
use sluice_feed::arbiter::{Arbiter, Arrival, STREAMS_MAX_FILES, SUM_OF_ENDED, StreamReport};
use sluice_feed::channels::Origin;
use sluice_feed::copies::CopyGaps;
use sluice_feed::gap::edges::{Edges, GapTimes};
use sluice_feed::intervals::Range;
use sluice_runtime::config::Trailer;
use sluice_store::split_run;

use super::layout::Layout;
use super::limits::{self, OtherGroups};
use super::output::Output;
use super::report::NamedStream;
use super::settings::Settings;
use super::stored::{Records, Store};
use super::tap::{Event, Tap};
use super::timed::{Beginnings, Shifts, Timed};
use crate::offline::Failure;
use crate::offline::finding::Finding;
use crate::offline::folder::CaptureList;
use crate::offline::inputs::{self, Inputs};
use crate::offline::known_paths::KnownPaths;
use crate::offline::protocol::nothing::Nothing;
use crate::offline::segments::{Frames, LeftOut, STREAMS_MAX};
use crate::offline::sides::route;

/// The most groups of one side that a report names for a session.
const GROUPS_NAMED: usize = 8;
/// So many frames of the feed are searched for the time of a tap or a switch.
const TRAILER_FRAMES: u32 = 64;
/// The most sessions of an input that a message names.
const SESSIONS_SHOWN: usize = 12;

/// The packets of one side, or of both.
pub enum Input<'a> {
    Captures(Box<inputs::Merge>),
    Store(Box<Records<'a>>),
}

impl Input<'_> {
    /// The time of the current packet; `None` at the end.
    #[inline(always)]
    fn time_ns(&self) -> Option<i64> {
        match self {
            Input::Captures(files) => files.head().map(|head| head.capture_ns),
            Input::Store(records) => records.time_ns(),
        }
    }

    #[inline(always)]
    fn advance(&mut self) {
        match self {
            Input::Captures(files) => files.advance(),
            Input::Store(records) => records.advance(),
        }
    }
}

/// Where the packets of one session came from: side A, side B, and the packets that only fill gaps.
#[derive(Default)]
struct Sources {
    groups: [Vec<SocketAddr>; 2],
    has_sent: [bool; 2],
    edges: [Edges; 3],
    /// The messages that each group has filled in.
    filled: HashMap<SocketAddr, u64>,
}

/// What the merge has seen besides the streams.
pub struct Found {
    layout: Layout,
    /// Of each input.
    frames: [Frames; 2],
    /// For an input with both sides: the frames of each.
    of_side: [u64; 2],
    sessions: HashMap<SessionKey, Sources>,
    pub beginnings: Beginnings,
    shifts: Shifts,
    others: OtherGroups,
    /// The frames that were searched for a trailer, and those with one of each of [`Trailer::value_variants`].
    trailers: (u32, Vec<u32>),
}

/// What all packets of one path share.
#[derive(Clone, Copy)]
struct Known {
    /// The group in their keys.
    group: u16,
    side: Side,
}

/// The state while both inputs are read.
pub struct Merge<'a> {
    feeder: Feeder<'a>,
    layout: Layout,
    frames: [Frames; 2],
    of_side: [u64; 2],
    trailers: (u32, Vec<u32>),
    /// Each multicast group counts as one of the feed: no first reading has found the groups.
    any_group: bool,
    others: OtherGroups,
    /// A frame of another link with an Ethernet header.
    ethernet: Vec<u8>,
    /// Of each input.
    paths: [KnownPaths<Known>; 2],
    checksums: Checksums,
    kept: KeptDamaged,
    /// The protocol of the lane that opened last.
    lane_protocol: Option<Protocol>,
}

/// The arbiter, and all that a packet changes after it has a side and a channel.
struct Feeder<'a> {
    arbiter: &'a mut Arbiter,
    sink: Timed<'a>,
    sessions: HashMap<SessionKey, Sources>,
    sessions_max: usize,
    /// For each side, a session and a group that `sessions` has, unless it is full.
    noted: [Option<(SessionKey, SocketAddr)>; 2],
    now: i64,
}

impl Feeder<'_> {
    #[inline(always)]
    fn packet(&mut self, arrival: &Arrival<'_>, frame: Frame<'_>, only_fills: bool) {
        let arrival = &Arrival { capture_ns: self.sink.shifts.common(arrival.side, arrival.capture_ns), ..*arrival };
        let is_noted = match (&self.noted[arrival.side.index()], &frame.to) {
            (Some((session, group)), Some(to)) => *session == arrival.segment.session && group == to,
            _ => false,
        };
        if !is_noted || self.sink.beginnings.is_some() {
            self.note(arrival, frame.to, only_fills);
        }
        match only_fills {
            true => self.fill(arrival, frame),
            false => self.arbiter.on_packet(arrival, frame, self.now, &mut self.sink),
        }
    }

    fn fill(&mut self, arrival: &Arrival<'_>, frame: Frame<'_>) {
        let filled = self.arbiter.on_resent(arrival, frame, self.now, &mut self.sink);
        if filled > 0
            && let (Some(sources), Some(to)) = (self.sessions.get_mut(&arrival.segment.session), frame.to)
        {
            *sources.filled.entry(to).or_default() += filled;
        }
    }

    /// Notes where a packet came from.
    #[inline(never)]
    fn note(&mut self, arrival: &Arrival<'_>, to: Option<SocketAddr>, only_fills: bool) {
        let (side, segment) = (arrival.side.index(), &arrival.segment);
        self.noted[side] = to.filter(|_| !only_fills).map(|to| (segment.session, to));
        if self.sessions.len() < self.sessions_max || self.sessions.contains_key(&segment.session) {
            let sources = self.sessions.entry(segment.session).or_default();
            let groups = &mut sources.groups[side];
            groups.extend(to.filter(|to| !only_fills && groups.len() < GROUPS_NAMED && !groups.contains(to)));
            sources.has_sent[side] = true;
            if let Some(end) = segment.end().filter(|_| self.sink.beginnings.is_some()) {
                sources.edges[if only_fills { 2 } else { side }].note(segment.first, end, arrival.capture_ns);
            }
        }
    }
}

impl<'a> Merge<'a> {
    pub fn new(arbiter: &'a mut Arbiter, output: &'a mut Output, layout: Layout, settings: &Settings) -> Merge<'a> {
        arbiter.set_clock_offset(layout.offset.ns);
        let sink = Timed {
            output,
            tap: None,
            shifts: Shifts::of(layout.offset.ns),
            beginnings: settings.keeps_gap_times.then(Beginnings::default),
            waiting: HashMap::default(),
        };
        let sessions_max = if settings.keeps_gap_times { STREAMS_MAX } else { 2 * STREAMS_MAX_FILES };
        let searched = if settings.trailer.is_some() { TRAILER_FRAMES } else { 0 };
        Merge {
            feeder: Feeder {
                arbiter,
                sink,
                sessions: HashMap::default(),
                sessions_max,
                noted: [None; 2],
                now: i64::MIN,
            },
            layout,
            frames: Default::default(),
            of_side: [0; 2],
            trailers: (searched, vec![0; Trailer::value_variants().len()]),
            any_group: settings.has_pipe(),
            others: OtherGroups::default(),
            ethernet: Vec::new(),
            paths: Default::default(),
            checksums: Checksums::new([settings.trailer.map(Trailer::format); 2]),
            kept: KeptDamaged::default(),
            lane_protocol: None,
        }
    }

    pub fn set_tap(&mut self, tap: Tap<'a>) {
        self.feeder.sink.tap = Some(tap);
    }

    /// Merges the inputs; with equal times, A comes first. Ends early if the store fails or a signal comes. Then it still finishes the
    /// arbiter. Returns the result of reading each input that is a capture.
    pub fn run(&mut self, mut inputs: Vec<Input<'_>>) -> Vec<Inputs> {
        if let [Input::Captures(_), Input::Captures(files)] = &mut inputs[..] {
            files.hide_progress();
        }
        // No message may wait for a side that does not exist.
        if matches!(inputs[..], [Input::Store(_)]) || self.layout.sides.as_ref().is_some_and(|sides| sides.has_one) {
            self.feeder.arbiter.end_side(Side::B, self.feeder.now, &mut self.feeder.sink);
        }
        let mut times = [0, 1].map(|at| if at < inputs.len() { self.advance(&mut inputs, at) } else { None });
        while !self.feeder.sink.has_failed() {
            if self.merge_buffered(&mut inputs) {
                times = [0, 1].map(|at| inputs.get(at)?.time_ns());
            }
            let (time_ns, at) = match times {
                [Some(a_ns), Some(b_ns)] if b_ns.saturating_sub(self.layout.offset.order_ns) < a_ns => (b_ns, 1),
                [Some(a_ns), _] => (a_ns, 0),
                [None, Some(b_ns)] => (b_ns, 1),
                [None, None] => break,
            };
            self.set_time(at, time_ns);
            match &mut inputs[at] {
                Input::Captures(files) => {
                    if let Some(head) = files.head() {
                        self.frame(at, head, files);
                    }
                }
                Input::Store(records) => self.record(records),
            }
            times[at] = self.advance(&mut inputs, at);
        }
        self.feeder.arbiter.finish(self.feeder.now, &mut self.feeder.sink);
        self.store_unplaced(&inputs);
        if let Some(store) = &mut self.feeder.sink.output.store {
            self.kept.0.drain(..).for_each(|(packets, times)| store.notes().kept_damaged(packets, times));
        }
        if let Some(tap) = &mut self.feeder.sink.tap {
            self.kept.0.drain(..).for_each(|(packets, times)| tap.give(Event::Damaged { packets, times }));
        }
        if self.layout.reads_sides_apart() {
            inputs.truncate(1);
            self.frames[1] = Frames::default();
        }
        let finish = |input| if let Input::Captures(files) = input { Some(files.finish()) } else { None };
        inputs.into_iter().filter_map(finish).collect()
    }

    /// The packet of the input `at` is the current one.
    #[inline(always)]
    fn set_time(&mut self, at: usize, time_ns: i64) {
        let Feeder { sink, now, .. } = &mut self.feeder;
        let common_ns = sink.shifts.common(Side(at as u8), time_ns);
        (*now, sink.output.common_ns, sink.output.packet_ns) = (common_ns.max(*now), common_ns, time_ns);
    }

    /// Returns the time of the input's next packet.
    #[inline(always)]
    fn advance(&mut self, inputs: &mut [Input<'_>], at: usize) -> Option<i64> {
        inputs[at].advance();
        let time_ns = inputs[at].time_ns();
        // The end of an input with both sides is the end of all.
        if inputs.len() > 1 && time_ns.is_none() {
            self.feeder.arbiter.end_side(Side(at as u8), self.feeder.now, &mut self.feeder.sink);
        }
        self.store_unplaced(inputs);
        time_ns
    }

    #[inline(always)]
    fn store_unplaced(&mut self, inputs: &[Input<'_>]) {
        let (Feeder { arbiter, sink, .. }, protocol) = (&mut self.feeder, self.layout.protocol);
        arbiter.take_unplaced(|packet| {
            let packet = Unplaced { capture_ns: sink.shifts.own(packet.side, packet.capture_ns), ..packet };
            match inputs.get(packet.side.index()) {
                Some(Input::Store(records)) => records.unplaced(packet, sink.output),
                _ => sink.unplaced(protocol.fixed().map_or("files", Protocol::name), packet),
            }
        });
    }

    fn record(&mut self, records: &mut Records<'_>) {
        let (feeder, channels) = (&mut self.feeder, &mut self.layout.channels);
        if let Some(mut stored) = records.take(feeder.sink.output) {
            let Arrival { side, segment, .. } = &mut stored.arrival;
            let origin = Origin::Stored(*side, segment.session);
            let channel = channels.channel(*side, origin, segment.session.protocol);
            segment.session = segment.session.in_group(channel.number);
            feeder.arbiter.set_clock(stored.clock);
            feeder.packet(&stored.arrival, stored.frame, false);
            if let Some(marks) = stored.marks {
                let common = |at_ns| feeder.sink.shifts.common(stored.arrival.side, at_ns);
                let marks = marks.filter_map(|point| Some(Point { at_ns: common(point.at_ns), ..point }));
                feeder.arbiter.add_marks(&stored.arrival, &marks);
            }
        }
    }

    /// Processes a frame of the input `at`. One of a known path that is in order needs no look-up.
    #[inline(always)]
    fn frame(&mut self, at: usize, head: FilePacket<'_>, files: &inputs::Merge) {
        let Feeder { arbiter, sink, now, .. } = &mut self.feeder;
        arbiter.set_clock(head.clock);
        let sum = self.checksums.of_frame(at, &head);
        if sum != Sum::Usual {
            return self.any_frame(at, head, files.lane(), sum);
        }
        let is_taken = self.paths[at].take(
            (&head, 0),
            self.layout.protocol,
            #[inline(always)]
            |Known { group, side }, segment, payload| {
                // The other reader takes it.
                if side.index() != at && self.layout.reads_sides_apart() {
                    return Some(());
                }
                let segment = Segment { session: segment.session.in_group(group), ..segment };
                let arrival = Arrival { side, capture_ns: sink.shifts.common(side, head.capture_ns), segment };
                arbiter.emit_in_order(&arrival, || Envelope::alone(payload, &segment), *now, sink)?;
                self.of_side[side.index()] += 1;
                Some(())
            },
        );
        match is_taken {
            Some(()) => self.frames[at].add_known(1),
            None => self.any_frame(at, head, files.lane(), sum),
        }
    }

    /// False while each packet needs a check: for its side, its times or its trailer.
    #[inline(always)]
    fn may_learn(&self) -> bool {
        self.layout.sides.as_ref().is_none_or(|sides| sides.follow_paths())
            && self.feeder.sink.beginnings.is_none()
            && self.trailers.0 == TRAILER_FRAMES
    }

    #[inline(never)]
    fn any_frame(&mut self, at: usize, head: FilePacket<'_>, lane: u32, sum: Sum) {
        let is_damaged = sum.is_refused(self.layout.sides.as_ref().is_none_or(|sides| !sides.has_one));
        let may_learn = self.may_learn();
        let is_apart = self.layout.reads_sides_apart();
        let is_own = |side: &Side| !is_apart || side.index() == at;
        let Merge { feeder, layout: Layout { protocol, channels, sides, kept, .. }, frames, ethernet, paths, .. } =
            self;
        let (FilePacket { capture_ns, interface, .. }, own) = (head, if is_apart { Side::A } else { Side(at as u8) });
        let cut = u16::try_from((head.original_bytes as usize).saturating_sub(head.data.len())).unwrap_or(u16::MAX);
        // A store has no place for the link type, and its exports say Ethernet.
        let (bytes, link) = match as_ethernet(head.data, head.link) {
            Some((header, rest)) => {
                ethernet.clear();
                ethernet.extend(header.iter().chain(rest));
                (&ethernet[..], LinkType::Ethernet)
            }
            None => (head.data, head.link),
        };
        // A message that was not captured cannot be stored. For the report, its number is enough.
        let (headers_do, mut taken) = (feeder.sink.output.store.is_none() && feeder.sink.tap.is_none(), None);
        let mut envelopes = Envelopes::default();
        let rest = frames[at].datagram(bytes, link, *protocol, headers_do, |segment, view| {
            if is_damaged {
                return Err(Reason::Checksum.label());
            }
            let channel = channels.channel(own, Origin::Group(view.to()), segment.session.protocol);
            let session = segment.session;
            let segment = Segment { session: segment.session.in_group(channel.number), ..segment };
            if kept.as_ref().is_some_and(|kept| !kept.sessions.contains(&segment.session)) {
                return Ok(());
            }
            let mut arrival = Arrival { side: own, capture_ns, segment };
            let copy = match sides {
                Some(sides) if !channel.is_resent => {
                    sides.of(&arrival.segment, &route(view, interface, lane), capture_ns)
                }
                _ => Some(own),
            };
            if let Some(side) = copy.filter(|_| may_learn && !channel.is_resent) {
                paths[at].learn(view, (interface, 0), &session, Known { group: channel.number, side });
            }
            arrival.side = *taken.insert(copy.unwrap_or(Side::B));
            let frame = Frame { bytes, cut, to: Some(view.to()), envelope: envelopes.next(view.payload, &segment) };
            if !is_own(&arrival.side) {
                return Ok(());
            }
            if sum != Sum::Usual && segment.count > 0 {
                self.kept.note(capture_ns);
            }
            feeder.packet(&arrival, frame, channel.is_resent || copy.is_none());
            Ok(())
        });
        if let Some(reason) = is_damaged.then_some(Reason::Checksum).or(rest) {
            let to = destination(bytes, link);
            if let (Some(kept), Destination::Udp(address, Some(port)), None) = (kept, to, taken)
                && !kept.groups.contains(&SocketAddr::new(address, port))
            {
                return;
            }
            if let Some(reason) = taken.map(|_| reason).or_else(|| channels.unplaced(to, reason, self.any_group)) {
                let side = match (sides, to) {
                    (Some(sides), Destination::Udp(address, Some(port))) => {
                        sides.of_group(SocketAddr::new(address, port))
                    }
                    _ => own,
                };
                if let Some(side) = taken.or(Some(side)).filter(is_own) {
                    if let (Reason::Other, Ok(view)) = (reason, packet::udp(bytes, link)) {
                        self.others.note(&view, capture_ns);
                    }
                    let capture_ns = feeder.sink.shifts.common(side, capture_ns);
                    feeder.arbiter.unplace(side, capture_ns, Frame { bytes, cut, to: None, envelope: None }, reason);
                }
            }
        }
        if let Some(side) = taken.filter(is_own) {
            self.of_side[side.index()] += 1;
            self.detect_trailer(&head);
        }
    }

    #[inline]
    fn detect_trailer(&mut self, head: &FilePacket<'_>) {
        let (searched, found) = &mut self.trailers;
        if *searched < TRAILER_FRAMES {
            *searched += 1;
            for (trailer, found) in Trailer::value_variants().iter().zip(found) {
                *found += u32::from(trailer.format().time(head.data, head.link, head.capture_ns).is_ok());
            }
        }
    }

    pub fn finish(self) -> Found {
        let Merge { feeder: Feeder { sessions, sink, .. }, layout, frames, of_side, trailers, others, .. } = self;
        let (shifts, beginnings) = (sink.shifts, sink.beginnings.unwrap_or_default());
        Found { layout, frames, of_side, sessions, beginnings, shifts, others, trailers }
    }
}

impl Found {
    /// The frames as each side sees them.
    pub fn frames(&self) -> [Frames; 2] {
        if self.layout.sides.is_none() {
            return self.frames.clone();
        }
        [0, 1].map(|side| {
            let mut frames = Frames { matched: self.of_side[side], ..self.frames[0].clone() };
            frames.skipped.extend(Some(("other_side", self.of_side[1 - side])).filter(|(_, count)| *count > 0));
            frames
        })
    }

    pub fn left_out(&self, input: usize) -> Vec<LeftOut> {
        let has_stream =
            |group| self.sessions.values().any(|sources| sources.groups.iter().any(|own| own.contains(&group)));
        self.frames[input].left_out(self.layout.protocol, has_stream)
    }

    /// The groups of side A and side B that have brought a session.
    pub fn groups(&self, session: &SessionKey) -> Option<&[Vec<SocketAddr>; 2]> {
        self.sessions.get(session).map(|sources| &sources.groups)
    }

    /// Adds the groups to the report of a stream.
    pub fn named(&self, stream: StreamReport) -> NamedStream {
        let sources = self.sessions.get(&stream.key).filter(|_| stream.stream != SUM_OF_ENDED);
        let groups = sources.map(|sources| sources.groups.clone()).unwrap_or_default();
        let is_part = |groups: &Vec<SocketAddr>| match groups[..] {
            [group] => self.has_first_copies(&group),
            _ => false,
        };
        NamedStream { has_first_copies: groups.iter().all(is_part), stream, groups }
    }

    /// Whether a group has only the packets that came first on it.
    pub fn has_first_copies(&self, group: &SocketAddr) -> bool {
        self.layout.channels.first_copies.contains(group)
    }

    /// For side A, side B, and the packets that only fill gaps.
    pub fn gap_times(&self, session: &SessionKey) -> [GapTimes; 3] {
        [0, 1, 2].map(|at| GapTimes::of(self.sessions.get(session).map(|sources| &sources.edges[at])))
    }

    /// Finds the times before and after a gap of one side, or of all. `times` are [those of the session](Found::gap_times).
    pub fn around(
        &self,
        stream: &StreamReport,
        times: &[GapTimes; 3],
    ) -> impl Fn(Option<Side>, Range) -> [Option<i64>; 2] {
        let begin_ns = |run: u32| self.beginnings.get(&format!("{}/r{run}", stream.key)).copied();
        let run = split_run(&stream.stream).map_or(0, |(_, run)| run);
        let (from_ns, until_ns) = (begin_ns(run).unwrap_or(i64::MIN), begin_ns(run.saturating_add(1)));
        // At the ends of a run, a packet with the right number can belong to another run.
        let of_source = move |source: usize, gap: Range| {
            let [before, after] = times[source].around(gap, from_ns);
            let is_own = |ns: &i64| gap.last + 1 < stream.counts.frontier || until_ns.is_none_or(|until| *ns < until);
            let before = before.filter(|_| gap.first > stream.counts.base || stream.run == 0);
            let after = after.filter(|ns| is_own(ns) && (*ns >= from_ns || before.is_some_and(|before| before <= *ns)));
            [before, after].map(|ns| Some(self.shifts.own(Side(u8::from(source == 1)), ns?)))
        };
        move |side, gap| match side {
            Some(side) => of_source(side.index(), gap),
            None => [0, 1].map(|edge| (0..times.len()).filter_map(|source| of_source(source, gap)[edge]).min()),
        }
    }

    /// The side of a copy in an input with both sides.
    pub fn side_of(&self, copy: &CopyGaps) -> Option<Side> {
        self.layout.sides.as_ref()?.of_copy(copy.route, copy.twin)
    }

    /// The messages of a session that only this group of resent packets had.
    pub fn filled(&self, session: &SessionKey, group: SocketAddr) -> u64 {
        self.sessions.get(session).and_then(|sources| sources.filled.get(&group)).copied().unwrap_or(0)
    }

    pub fn other_feeds(&self) -> impl Iterator<Item = String> {
        self.others.feeds(self.layout.protocol.fixed())
    }

    /// A line for the offset of the clocks, and a fault for each limit that has changed the result.
    pub fn lines(&self, streams: &[StreamReport], findings: &Findings, settings: &Settings) -> Vec<Finding> {
        let offset = self.layout.offset;
        let clocks = (offset.ns != 0).then(|| {
            let (side, seconds) = (Side(u8::from(offset.ns > 0)), offset.ns.unsigned_abs() as f64 / 1e9);
            format!("the times of side {side} are {seconds:.6} s later: the merge, the leads and the delays leave this offset out")
        });
        let unknown = match offset.varies {
            true => Some("the offset between the clocks changes: split the captures where it does"),
            false => (settings.has_pipe() && limits::has_forgotten(streams, settings.fingerprints))
                .then_some("a pipe does not show the offset between the clocks: give files"),
        };
        let unmatched =
            unknown.and_then(|why| Some(format!("{}: a run may be counted twice: {why}", limits::unmatched(streams)?)));
        let has_old = findings.unplaced.reasons().any(|(reason, packets)| reason == Reason::Old && packets > 0);
        let limits = [self.layout.channels.limit.clone(), unmatched, limits::unfilled(streams).filter(|_| has_old)];
        let faults = limits.into_iter().flatten().map(Finding::fault);
        clocks.map(Finding::note).into_iter().chain(faults).collect()
    }

    /// Lines for the user. `with_times`: the output shows times that a trailer would improve.
    pub fn notes(&self, with_times: bool) -> Vec<String> {
        let (searched, found) = &self.trailers;
        let trailer =
            Trailer::value_variants().iter().zip(found).find(|(_, found)| with_times && 2 * **found > *searched);
        let hint = trailer.and_then(|(trailer, _)| trailer.to_possible_value()).map(|name| {
            let flag = format!("--trailer {}", name.get_name());
            format!("the frames have the time of a tap or a switch: {flag} uses it instead of the time in the file")
        });
        self.layout.channels.notes.iter().chain(&self.layout.channels.warnings).cloned().chain(hint).collect()
    }

    /// The answer for each input without a feed.
    pub fn nothing(&self, paths: &[CaptureList; 2], stores: &[Option<Store>; 2]) -> Vec<Nothing> {
        let explain = |((files, frames), store): ((&CaptureList, &Frames), &Option<Store>)| match store {
            Some(store) => store.nothing(),
            None => (!files.is_empty() && frames.matched == 0).then(|| {
                Nothing::explain(&frames.seen, &frames.samples, "arbitrate", files.name(), self.layout.protocol)
            }),
        };
        paths.iter().zip(&self.frames).zip(stores).filter_map(explain).collect()
    }

    /// Whether side B was given, or was found in the only input.
    pub fn has_side_b(&self, paths: &[CaptureList; 2]) -> bool {
        !paths[1].is_empty() || self.sessions.values().any(|sources| sources.has_sent[1])
    }

    /// Captures of different feeds cannot be merged.
    pub fn shared_session(&self, paths: &[CaptureList; 2]) -> Result<(), Failure> {
        let is_full = self.sessions.len() >= 2 * STREAMS_MAX_FILES;
        if paths[1].is_empty() || is_full || self.sessions.values().any(|sources| sources.has_sent == [true; 2]) {
            return Ok(());
        }
        let [a, b] = [0, 1].map(|side| {
            let sessions = self.sessions.iter().filter(|(_, sources)| sources.has_sent[side]);
            let mut names: Vec<String> = sessions.map(|(session, _)| session.to_string()).collect();
            names.sort();
            let more = if names.len() > SESSIONS_SHOWN { " and more" } else { "" };
            names.truncate(SESSIONS_SHOWN);
            format!("{} has {}{more}", paths[side].name(), names.join(", "))
        });
        Err(Failure::usage(format!(
            "the inputs share no stream: {a}; {b}: give two captures of one feed, or --protocol"
        )))
    }
}
