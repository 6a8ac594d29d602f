//! Gap detection for an input with several copies of a feed: sides A and B in one capture, the same group on two
//! interfaces, a merged file of two hosts.
//!
//! Duplicates of one copy must not hide the losses of another. So the packets of each path are scanned
//! separately. A session with only one path costs one scan.

use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeSet;

use foldhash::HashMap;
use sluice_base::wire::framing::segment::{Segment, SessionKey};

use super::gap::{GapScanner, GapSettings, StreamGaps};
use super::intervals::{self, Range};
use super::twins::Twins;

/// The most paths of a session that are scanned separately. Packets of other paths count only for the complete session.
pub const ROUTES_MAX: usize = 16;

/// The path of a packet. It differs between the copies of a feed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Route {
    /// Destination address.
    pub destination: IpAddr,
    /// Destination port.
    pub port: u16,
    /// Source address.
    pub source: IpAddr,
    /// The outer VLAN id, or `VLAN_NONE`.
    pub vlan: u16,
    /// The interface's number in the capture.
    pub interface: u32,
    /// The number of the file, if several files cover the same time.
    pub file: u32,
}

/// The losses of one session.
#[derive(Clone, Debug)]
pub struct SessionGaps {
    /// The session with one entry for each run, and all paths as one side.
    pub streams: Vec<StreamGaps>,
    /// Each copy of the session. At least two, or none.
    pub copies: Vec<CopyGaps>,
}

/// One copy of a session.
#[derive(Clone, Debug)]
pub struct CopyGaps {
    /// Its path.
    pub route: Route,
    /// Its number from 1 on, if several copies have this path; else 0.
    pub twin: usize,
    /// One entry for each run.
    pub streams: Vec<StreamGaps>,
}

/// A session with all groups of its channel.
pub struct Joined<'a> {
    pub key: SessionKey,
    pub gaps: SessionGaps,
    pub groups: BTreeSet<SocketAddr>,
    /// The path and the scanner of each copy. Without copies, the first path and the scanner of all.
    pub paths: Vec<(Route, &'a GapScanner)>,
    /// The scanner of all paths, for each group.
    pub wholes: Vec<&'a GapScanner>,
    /// It has more paths than [`ROUTES_MAX`].
    pub has_more_paths: bool,
    /// [`CopyScanner::of_paths`] has met paths that are no copies. The first one stands for all of them.
    pub lacks_whole: bool,
}

impl Route {
    /// The group and port.
    pub fn to(&self) -> SocketAddr {
        SocketAddr::new(self.destination, self.port)
    }
}

/// Gap detection that keeps the copies of a feed apart. Give it every segment in order, then [`CopyScanner::finish`].
#[derive(Debug)]
pub struct CopyScanner {
    settings: GapSettings,
    places: HashMap<SessionKey, usize>,
    sessions: Vec<Scanned>,
    recent: usize,
    left_out: u64,
    /// It also scans all paths of a session as one side.
    joins_paths: bool,
}

/// Where a scanner counts the packets of one session and route.
#[derive(Clone, Copy, Debug)]
pub struct Seat {
    session: usize,
    route: usize,
}

#[derive(Debug)]
struct Scanned {
    key: SessionKey,
    routes: Vec<(Route, Twins)>,
    recent: usize,
    /// All paths as one side, if there is more than one path.
    together: Option<GapScanner>,
    has_more_paths: bool,
}

impl CopyScanner {
    /// An empty scanner.
    pub fn new(settings: GapSettings) -> CopyScanner {
        CopyScanner {
            settings,
            places: HashMap::default(),
            sessions: Vec::new(),
            recent: 0,
            left_out: 0,
            joins_paths: true,
        }
    }

    /// A scanner that only finds the copies. As one side, every second packet would be a duplicate, which is slow to count.
    pub fn of_paths(settings: GapSettings) -> CopyScanner {
        CopyScanner { joins_paths: false, ..CopyScanner::new(settings) }
    }

    /// Counts one segment that came by `route`. Returns which of the copies on that route it was given to, from 0.
    pub fn on_segment(&mut self, segment: &Segment<'_>, route: &Route, capture_ns: i64) -> usize {
        self.seat(segment.session, route).map_or(0, |seat| self.on_seated(seat, segment, capture_ns))
    }

    /// The places of a session and of its route. They never change. Beyond the limit of streams, it counts a segment as left out.
    #[inline]
    pub fn seat(&mut self, key: SessionKey, route: &Route) -> Option<Seat> {
        if self.sessions.get(self.recent).is_none_or(|session| session.key.words() != key.words()) {
            let Some(place) = self.place(key) else {
                self.left_out += 1;
                return None;
            };
            self.recent = place;
        }
        let session = &mut self.sessions[self.recent];
        if session.routes.get(session.recent).is_none_or(|(known, _)| known != route) {
            session.recent = session.place(route, self.settings, self.joins_paths);
        }
        Some(Seat { session: self.recent, route: session.recent })
    }

    /// As [`CopyScanner::on_segment`], for a segment whose seat is known.
    #[inline(always)]
    pub fn on_seated(&mut self, seat: Seat, segment: &Segment<'_>, capture_ns: i64) -> usize {
        let session = &mut self.sessions[seat.session];
        if let Some(together) = &mut session.together {
            together.on_segment(segment, capture_ns);
        }
        let Some((_, twins)) = session.routes.get_mut(seat.route) else { return 0 };
        twins.on_segment(segment, capture_ns)
    }

    /// The end of the input.
    pub fn finish(&mut self) {
        for session in &mut self.sessions {
            session.routes.iter_mut().for_each(|(_, twins)| twins.finish());
            session.together.iter_mut().for_each(GapScanner::finish);
        }
    }

    /// Every session, in order of first appearance. Joins sessions whose groups have the same stream: `stream` has the stream for
    /// the number of a group.
    pub fn joined(&self, stream: impl Fn(u16) -> u16) -> Vec<Joined<'_>> {
        let (mut joined, mut places) = (Vec::<Joined<'_>>::new(), HashMap::default());
        for scanned in &self.sessions {
            let key = scanned.key.in_group(stream(scanned.key.group()));
            let (part, at) = (scanned.part(key), *places.entry(key).or_insert(joined.len()));
            match joined.get_mut(at) {
                Some(first) => first.join(part),
                None => joined.push(part),
            }
        }
        joined
    }

    /// Segments of sessions beyond the limit of streams.
    pub fn left_out(&self) -> u64 {
        self.left_out
    }

    fn place(&mut self, key: SessionKey) -> Option<usize> {
        if let Some(place) = self.places.get(&key) {
            return Some(*place);
        }
        if self.sessions.len() >= self.settings.streams_max {
            return None;
        }
        self.places.insert(key, self.sessions.len());
        self.sessions.push(Scanned { key, routes: Vec::new(), recent: 0, together: None, has_more_paths: false });
        Some(self.sessions.len() - 1)
    }
}

impl<'a> Joined<'a> {
    /// Adds the copies of another group.
    fn join(&mut self, mut other: Joined<'a>) {
        for part in [&mut *self, &mut other] {
            if let ([], [(route, _)]) = (&part.gaps.copies[..], &part.paths[..]) {
                part.gaps.copies.push(CopyGaps { route: *route, twin: 0, streams: part.gaps.streams.clone() });
            }
        }
        self.gaps.copies.extend(other.gaps.copies);
        self.paths.extend(other.paths);
        self.wholes.extend(other.wholes);
        self.has_more_paths |= other.has_more_paths;
        self.lacks_whole |= other.lacks_whole;
        self.groups.extend(other.groups);
    }
}

impl Scanned {
    fn route(&self) -> Route {
        self.routes[0].0
    }

    /// The number of the path; [`ROUTES_MAX`] if there are too many.
    fn place(&mut self, route: &Route, settings: GapSettings, joins_paths: bool) -> usize {
        if let Some(place) = self.routes.iter().position(|(known, _)| known == route) {
            return place;
        }
        if joins_paths && let ([(_, first)], None) = (&self.routes[..], &self.together) {
            self.together = Some(first.whole.clone());
        }
        if self.routes.len() < ROUTES_MAX {
            self.routes.push((*route, Twins::new(settings)));
            return self.routes.len() - 1;
        }
        self.has_more_paths = true;
        ROUTES_MAX
    }

    /// All paths as one side.
    fn whole(&self) -> Option<&GapScanner> {
        self.together.as_ref().or_else(|| self.routes.first().map(|(_, twins)| &twins.whole))
    }

    fn part(&self, key: SessionKey) -> Joined<'_> {
        let gaps = self.gaps();
        let path = |copy: &CopyGaps| {
            let (route, twins) = self.routes.iter().find(|(route, _)| *route == copy.route)?;
            Some((*route, copy.twin.checked_sub(1).map_or(&twins.whole, |at| &twins.copies[at])))
        };
        let paths = match &gaps.copies[..] {
            [] => self.whole().map(|whole| (self.route(), whole)).into_iter().collect(),
            copies => copies.iter().filter_map(path).collect(),
        };
        Joined {
            key,
            lacks_whole: gaps.copies.is_empty() && self.routes.len() > 1 && self.together.is_none(),
            gaps,
            groups: self.routes.iter().map(|(route, _)| route.to()).collect(),
            paths,
            wholes: self.whole().into_iter().collect(),
            has_more_paths: self.has_more_paths,
        }
    }

    fn gaps(&self) -> SessionGaps {
        let mut copies: Vec<CopyGaps> =
            self.routes.iter().flat_map(|(route, twins)| copies_of(*route, twins)).collect();
        let carried: Vec<Carried> = copies.iter().map(|copy| Carried::of(&copy.streams)).collect();
        let copied: Vec<bool> = copies.iter().enumerate().map(|(at, copy)| is_copy(copy, at, &carried)).collect();
        let in_copies = numbers_of(carried.iter().zip(&copied).filter(|(_, is_copy)| **is_copy).map(|(own, _)| own));

        // The report then has only these rows, so another path with further messages needs one too.
        let has_copies = copied.iter().filter(|is_copy| **is_copy).count() >= 2;
        let mut is_shown = carried.iter().zip(copied).map(|(own, is_copy)| is_copy || !own.lies_in(&in_copies));
        copies.retain(|_| has_copies && is_shown.next() == Some(true));

        SessionGaps { streams: self.whole().map_or(Vec::new(), GapScanner::streams), copies }
    }
}

/// The copies on one path: one, unless most messages arrived several times.
fn copies_of(route: Route, twins: &Twins) -> Vec<CopyGaps> {
    let whole = twins.whole.streams();
    let messages = Carried::of(&whole).count();
    // A few duplicates are not a copy. A copy has nearly all of its range, and a large part of the feed.
    let is_twin = |copy: &CopyGaps| {
        let (own, lost) = (Carried::of(&copy.streams).count(), copy.streams.iter().map(StreamGaps::lost).sum::<u64>());
        own > 4 * lost && 4 * own > messages
    };
    let copies = twins.copies.iter().enumerate();
    let copies = copies.map(|(at, copy)| CopyGaps { route, twin: at + 1, streams: copy.streams() });
    let copies: Vec<CopyGaps> = copies.filter(is_twin).collect();
    // Numbers that come again with other contents are a restart, and no duplicates.
    let duplicates: u64 = whole.iter().map(|stream| stream.duplicates).sum();
    // One packet that is repeated looks like several whole copies, but these would hide the rest of the path.
    let has_all = || {
        let carried = Vec::from_iter(copies.iter().map(|copy| Carried::of(&copy.streams)));
        Carried::of(&whole).lies_in(&numbers_of(&carried))
    };
    if copies.len() < 2 || 8 * duplicates <= messages || !has_all() {
        return vec![CopyGaps { route, twin: 0, streams: whole }];
    }
    copies
}

/// The messages of one path, run by run.
struct Carried(Vec<Vec<Range>>);

impl Carried {
    fn of(streams: &[StreamGaps]) -> Carried {
        Carried(streams.iter().map(carried).collect())
    }

    fn count(&self) -> u64 {
        self.0.iter().map(|run| intervals::count(run)).sum()
    }

    /// The numbers of all runs.
    fn numbers(&self) -> Vec<Range> {
        numbers_of([self])
    }

    fn lies_in(&self, numbers: &[Range]) -> bool {
        intervals::difference(&self.numbers(), numbers).is_empty()
    }

    /// Whether it begins with the number after the last one of `earlier`.
    fn continues(&self, earlier: &Carried) -> bool {
        let ends = earlier.0.iter().flatten().next_back().zip(self.0.iter().flatten().next());
        ends.is_some_and(|(last, first)| last.last + 1 == first.first)
    }

    /// Whether both have half of the numbers of the smaller one, in any run.
    fn shares_half(&self, other: &Carried) -> bool {
        let (own, theirs) = (self.numbers(), other.numbers());
        let smaller = intervals::count(&own).min(intervals::count(&theirs)).max(1);
        !self.continues(other)
            && !other.continues(self)
            && intervals::count(&intervals::intersection(&own, &theirs)) * 2 >= smaller
    }
}

/// The numbers of all runs of some paths.
fn numbers_of<'a>(paths: impl IntoIterator<Item = &'a Carried>) -> Vec<Range> {
    let mut all = Vec::from_iter(paths.into_iter().flat_map(|path| path.0.iter().flatten().copied()));
    all.sort_unstable();
    intervals::joined(all)
}

/// The sequence numbers of a stream.
fn carried(stream: &StreamGaps) -> Vec<Range> {
    if stream.messages == 0 || stream.last_sequence < stream.first_sequence {
        return Vec::new();
    }
    let all = Range { first: stream.first_sequence, last: stream.last_sequence };
    intervals::difference(&[all], &stream.gaps)
}

/// A copy shares at least half of its messages with another path. If a publisher changes its address, the old and the new path share
/// none. Answers to requests for lost messages are not a copy either: they go to one host and have few messages.
fn is_copy(copy: &CopyGaps, at: usize, carried: &[Carried]) -> bool {
    let (own, lost) = (carried[at].count(), copy.streams.iter().map(StreamGaps::lost).sum::<u64>());
    if own == 0 {
        // Only heartbeats arrived: all messages are lost, and the report must show this.
        return lost > 0;
    }
    if !copy.route.destination.is_multicast() && own < lost {
        return false;
    }
    let others = carried.iter().enumerate().filter(|(other, _)| *other != at);
    others.into_iter().any(|(_, other)| carried[at].shares_half(other))
}

/// Messages that no copy has, run by run, between the first and the last message of all copies.
///
/// All copies must have the same runs. Otherwise only an [arbiter](super::arbiter::Arbiter) can match them.
pub fn lost_on_all(copies: &[CopyGaps]) -> Vec<(usize, Vec<Range>)> {
    let runs = copies.iter().map(|copy| copy.streams.len()).max().unwrap_or(0);
    let of_run = |run: usize| {
        let streams: Vec<&StreamGaps> = copies.iter().filter_map(|copy| copy.streams.get(run)).collect();
        let ends = streams.iter().filter(|stream| stream.messages > 0);
        let first = ends.clone().map(|stream| stream.first_sequence).min()?;
        let last = ends.map(|stream| stream.last_sequence).max()?;
        let all = vec![Range { first, last }];
        Some(streams.iter().fold(all, |left, stream| intervals::difference(&left, &carried(stream))))
    };
    (0..runs).filter_map(|run| Some((run, of_run(run)?))).filter(|(_, lost)| !lost.is_empty()).collect()
}
