//! Finds the two sides of a feed in one capture, by the paths of their packets.

use std::net::SocketAddr;

use foldhash::HashMap;
use sluice_base::units::Side;
use sluice_base::wire::framing::segment::Segment;
use sluice_feed::channels::{Channels, ClockOffset, Named};
use sluice_feed::copies::{CopyScanner, Joined, Route};
use sluice_feed::gap::{GapScanner, GapSettings};
use sluice_runtime::config::Trailer;

use super::first_reading::{BothSides, both_sides};
use super::listed;
use crate::offline::Failure;
use crate::offline::folder::CaptureList;
use crate::offline::inputs;
use crate::offline::protocol::Transport;
use crate::offline::protocol::nothing::Nothing;
use crate::offline::segments::STREAMS_MAX;

/// The side of each copy. `None` stands for a further copy, which only fills gaps.
#[derive(Default)]
pub struct Sides {
    /// By path and number of the copy. The number is 0 if there is only one copy on this path.
    copies: HashMap<(Route, usize), Option<Side>>,
    /// For the other paths to a group.
    groups: HashMap<SocketAddr, Option<Side>>,
    /// The state that separates copies with the same path, if there are any.
    twins: Option<CopyScanner>,
    /// Files that cover the same time are different paths.
    has_lanes: bool,
    /// The capture has no side B.
    pub has_one: bool,
}

/// The capture times and the numbers of a copy.
struct Extent {
    times: [i64; 2],
    /// The lowest and the highest number of all runs.
    numbers: [u64; 2],
    /// The first number of the first run, and the number after the last run.
    ends: [Option<u64>; 2],
}

impl Extent {
    fn of(scanner: &GapScanner) -> Extent {
        let times = scanner.edges().into_iter().filter_map(|edges| edges.times());
        let times = times.fold([i64::MAX, i64::MIN], |all, run| [all[0].min(run[0]), all[1].max(run[1])]);
        let runs = scanner.streams();
        let numbers =
            runs.iter().fold([u64::MAX, 0], |all, run| [all[0].min(run.first_sequence), all[1].max(run.last_sequence)]);
        Extent {
            times,
            numbers,
            ends: [runs.first().map(|run| run.first_sequence), runs.last().map(|run| run.last_sequence + 1)],
        }
    }

    /// False if one continues the other, as after a publisher has changed its address.
    fn meets(&self, other: &Extent) -> bool {
        fn overlap<T: Ord>(a: &[T; 2], b: &[T; 2]) -> bool {
            a[0] <= b[1] && b[0] <= a[1]
        }
        let continues = self.ends[0] == other.ends[1] || other.ends[0] == self.ends[1];
        overlap(&self.times, &other.times) || (overlap(&self.numbers, &other.numbers) && !continues)
    }
}

fn settings() -> GapSettings {
    GapSettings { streams_max: STREAMS_MAX, ..GapSettings::default() }
}

/// A scanner for the first reading.
pub fn scanner() -> CopyScanner {
    CopyScanner::new(settings())
}

/// The clone begins a reading of its own, so it does not get the state that separates twins.
impl Clone for Sides {
    fn clone(&self) -> Sides {
        let twins = self.twins.as_ref().map(|_| CopyScanner::of_paths(settings()));
        Sides { copies: self.copies.clone(), groups: self.groups.clone(), twins, ..*self }
    }
}

impl Sides {
    /// The sides of the copies that a first reading has found.
    pub fn new(sessions: &[Joined<'_>], named: &Named) -> Sides {
        let mut sides = Sides::default();
        sessions.iter().for_each(|session| sides.add(session, named));
        sides.has_one = named.resent.is_empty() && !sides.copies.values().any(|side| *side == Some(Side::B));
        sides.has_lanes = sides.copies.keys().any(|(route, _)| route.file > 0);
        sides.twins = sides.copies.keys().any(|(_, twin)| *twin > 0).then(|| CopyScanner::of_paths(settings()));
        sides
    }

    /// The side of a copy of the first reading.
    pub fn of_copy(&self, route: Route, twin: usize) -> Option<Side> {
        *self.copies.get(&(route, twin))?
    }

    /// The sides of the first copies on a path of the first reading.
    pub fn of_path(&self, route: Route) -> Vec<Option<Side>> {
        let copies: Vec<_> = (0..=2).filter_map(|twin| self.copies.get(&(route, twin)).copied()).collect();
        if copies.is_empty() { vec![self.groups.get(&route.to()).copied().unwrap_or(Some(Side::A))] } else { copies }
    }

    /// The offset between the sides' clocks. It can be removed only if group and file show the side of each packet.
    pub fn clock_offset(&self, channels: &Channels) -> ClockOffset {
        let (mut sides, mut is_clear) = (HashMap::default(), self.twins.is_none());
        for (route, side) in self.copies.iter().filter_map(|((route, _), side)| Some((route, (*side)?))) {
            is_clear &= *sides.entry((route.to(), usize::from(route.file > 0))).or_insert(side) == side;
        }
        let found = channels.clock_offset(|group, input| sides.get(&(group, input)).copied());
        if is_clear { found } else { ClockOffset { varies: found != ClockOffset::default(), ..ClockOffset::default() } }
    }

    /// Whether addresses, VLAN and interface show the side of each packet.
    #[inline]
    pub fn follow_paths(&self) -> bool {
        self.twins.is_none() && !self.has_lanes
    }

    /// The side of the next packet.
    pub fn of(&mut self, segment: &Segment<'_>, route: &Route, capture_ns: i64) -> Option<Side> {
        let route = &Route { file: if self.has_lanes { route.file } else { 0 }, ..*route };
        let twin = self.twins.as_mut().map_or(0, |twins| twins.on_segment(segment, route, capture_ns) + 1);
        match [0, twin, 1].map(|twin| self.copies.get(&(*route, twin))) {
            [Some(side), _, _] | [_, Some(side), _] => *side,
            [_, _, Some(_)] => None,
            _ => self.groups.get(&route.to()).copied().unwrap_or(Some(Side::A)),
        }
    }

    /// The side of a frame without a packet of the feed.
    pub fn of_group(&self, group: SocketAddr) -> Side {
        self.groups.get(&group).map_or(Side::A, |side| side.unwrap_or(Side::B))
    }

    /// Gives each copy of a session the first side that has no copy of the same time or numbers.
    fn add(&mut self, session: &Joined<'_>, named: &Named) {
        let twin = |at: usize| session.gaps.copies.get(at).map_or(0, |copy| copy.twin);
        let paths = session.paths.iter().enumerate().filter(|(_, (route, _))| !named.is_resent(route.to()));
        let mut copies: Vec<_> = paths.map(|(at, (route, scanner))| ((*route, twin(at)), *scanner)).collect();
        // Every session begins with the same side, even if the packet of another side came first.
        let is_answers = |route: &Route| !route.destination.is_multicast();
        copies.sort_by_key(|(copy, _)| (named.side(copy.0.to()).is_none(), is_answers(&copy.0), *copy));
        let mut taken: Vec<(Option<Side>, Extent)> = Vec::new();
        for (copy, scanner) in copies {
            let (extent, given) = (Extent::of(scanner), named.side(copy.0.to()));
            let is_free = |side: &Side| {
                given.is_none_or(|given| given == *side)
                    && taken.iter().all(|(other, theirs)| *other != Some(*side) || !extent.meets(theirs))
            };
            let side = *self.copies.entry(copy).or_insert([Side::A, Side::B].into_iter().find(is_free));
            self.groups.entry(copy.0.to()).or_insert(side);
            taken.push((side, extent));
        }
    }
}

/// Reads captures that have both sides, and finds their channels and sides. `Err` if they have no feed.
pub fn find(
    files: &CaptureList,
    transport: Transport,
    trailer: Option<Trailer>,
    named: &Named,
    takes_one_side: bool,
) -> Result<Result<(Sides, Channels), Box<Nothing>>, Failure> {
    if let Some(pipe) = files.iter().find(|file| inputs::is_pipe(file)) {
        let what = "a capture that may have both sides must be read twice, but a pipe can be read only once";
        return Err(Failure::usage(format!("{pipe}: {what}: write it to a file first")));
    }
    let file = files.name();
    let read = |scanner| inputs::open(files, trailer).map(|files| both_sides(scanner, files, transport));
    let (BothSides { survey, groups, copies }, frames) = read(CopyScanner::of_paths(settings()))?;
    // A store keeps the datagrams as unplaced packets.
    if frames.matched == 0 && (!takes_one_side || frames.samples.is_empty()) {
        return Ok(Err(Box::new(Nothing::explain(&frames.seen, &frames.samples, "arbitrate", file, transport))));
    }
    let mut channels = super::channels(survey, named, transport)?;
    let named = &channels.with_own_pairs(named);
    let sessions = copies.joined(channels.of_places(&groups, transport.fixed()));
    // Rare: a publisher has changed its address, and its group must be compared with another one.
    let sides = if sessions.iter().any(|session| session.lacks_whole && session.paths.len() > 1) {
        let (BothSides { groups, copies, .. }, _) = read(scanner())?;
        Sides::new(&copies.joined(channels.of_places(&groups, transport.fixed())), named)
    } else {
        Sides::new(&sessions, named)
    };
    if sides.has_one && !takes_one_side {
        let remedy = "give the other side's capture as the second file, or name the groups of both sides with --pair; --out stores this copy";
        return Err(Failure::usage(format!("{file}: it has one copy of the feed: {remedy}")));
    }
    let further = sides.copies.iter().filter(|(_, side)| side.is_none()).map(|((route, _), _)| route.to());
    let further: std::collections::BTreeSet<SocketAddr> = further.collect();
    if !further.is_empty() {
        let what = "they fill the gaps of the first two, and count as side B";
        channels.notes.push(format!("{file}: it has further copies of the feed, to {}: {what}", listed(&further)));
    }
    Ok(Ok((sides, channels)))
}
