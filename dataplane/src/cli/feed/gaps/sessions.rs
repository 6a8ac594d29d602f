//! The sessions of `feed gaps`: their names, their copies, and what the resent packets have repaired.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;

use serde::Serialize;

use super::runs;
use super::scan::Resent;
use super::verdict::{Judged, Marks};
use crate::cli::feed::arbitrate::for_gaps::Merged;
use crate::cli::feed::gap_rows::{ALL, GapRows, Source};
use crate::cli::feed::sides::listed;
use crate::feed::arbiter::StreamReport;
use crate::feed::channels::{Channels, Named, Origin};
use crate::feed::copies::{CopyGaps, Joined, Route, lost_on_all};
use crate::feed::gap::StreamGaps;
use crate::feed::gap::edges::{Edges, GapTimes};
use crate::feed::intervals::{self, Range};
use crate::units::Side;
use crate::wire::framing::segment::SessionKey;
use crate::wire::packet::VLAN_NONE;

/// One stream, or one copy of it.
#[derive(Serialize)]
pub struct Stream {
    #[serde(flatten)]
    pub gaps: StreamGaps,
    /// The path of this copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
    pub groups: Vec<SocketAddr>,
    /// The capture times of its first and its last packet.
    first_capture_ns: Option<i64>,
    last_capture_ns: Option<i64>,
}

impl Stream {
    pub fn times(&self) -> Option<(i64, i64)> {
        self.first_capture_ns.zip(self.last_capture_ns)
    }
}

/// A session with several copies.
#[derive(Serialize)]
pub struct Copies {
    pub session: String,
    pub copies: Vec<String>,
    /// Messages that are missing in all copies.
    pub lost_on_all: u64,
    /// Their ranges, by run.
    gaps_on_all: Vec<(usize, Vec<Range>)>,
}

/// What a group of resent packets has brought.
#[derive(Serialize)]
pub struct Repairs {
    pub group: SocketAddr,
    pub packets: u64,
    /// Messages that no copy had.
    pub filled: u64,
}

/// One session of one channel.
pub struct Session<'a> {
    joined: Joined<'a>,
    /// Its name, with its groups if the name alone is not enough.
    place: Option<String>,
    labels: Vec<String>,
    /// By run: the messages that neither a copy nor a resent packet has.
    lost: BTreeMap<usize, Vec<Range>>,
    resent: HashMap<usize, Edges>,
    /// The merge and the runs that it has found, if the session needs them.
    merged: Option<(&'a Merged, &'a [StreamReport])>,
    /// For each copy, the side of the merge whose rows it has.
    sides: Vec<Option<Side>>,
}

/// `file` gives the name of a lane.
pub fn sessions<'a>(
    joined: Vec<Joined<'a>>,
    merged: Option<&'a Merged>,
    file: &dyn Fn(u32) -> String,
) -> Vec<Session<'a>> {
    let mut channels: HashMap<SessionKey, usize> = HashMap::new();
    joined.iter().for_each(|joined| *channels.entry(joined.key.in_group(0)).or_default() += 1);
    let session = |mut joined: Joined<'a>| {
        let needs_place = joined.key.protocol.by_group() || channels[&joined.key.in_group(0)] > 1;
        let merged = merged.filter(|_| runs::needs_merge(&joined));
        let merged = merged.and_then(|merged| Some((merged, &merged.runs.get(&joined.key)?[..])));
        let sides = merged.map_or(Vec::new(), |(merged, runs)| take_rows(&mut joined, merged, runs));
        let place =
            joined.gaps.copies.first().map_or_else(|| listed(&joined.groups), |copy| copy.route.to().to_string());
        let lost = match (merged, &joined.gaps.copies[..]) {
            (Some((_, runs)), _) => runs.iter().map(|run| (run.run, run.gaps.clone())).collect(),
            (None, []) => joined.gaps.streams.iter().map(|run| (run.run, run.gaps.clone())).collect(),
            (None, copies) => lost_on_all(copies),
        };
        // A session that has lost its slot has two reports of one run.
        let mut by_run: BTreeMap<usize, Vec<Range>> = BTreeMap::new();
        for (run, gaps) in lost.into_iter().filter(|(_, gaps)| !gaps.is_empty()) {
            by_run.entry(run).or_default().extend(gaps);
        }
        let labels = labels(&joined.gaps.copies, file);
        Session {
            joined,
            place: needs_place.then_some(place),
            labels,
            lost: by_run,
            resent: HashMap::new(),
            merged,
            sides,
        }
    };
    joined.into_iter().map(session).collect()
}

/// Replaces the rows of a session by those of the merge. Returns the side of each copy that is a whole side.
fn take_rows(joined: &mut Joined<'_>, merged: &Merged, runs: &[StreamReport]) -> Vec<Option<Side>> {
    let gaps = &mut joined.gaps;
    if gaps.copies.is_empty()
        && let Some(rows) = runs::rows(&gaps.streams, runs, None)
    {
        gaps.streams = rows;
    }
    let sides: Vec<Option<Side>> = gaps.copies.iter().map(|copy| merged.found.side_of(copy)).collect();
    let take = |(copy, side): (&mut CopyGaps, &Option<Side>)| {
        let side = side.filter(|_| sides.iter().filter(|other| *other == side).count() == 1)?;
        copy.streams = runs::rows(&copy.streams, runs, Some(side))?;
        Some(side)
    };
    gaps.copies.iter_mut().zip(&sides).map(take).collect()
}

/// Takes the resent messages out of the losses. A packet repairs the newest run that had begun when it came.
pub fn repair(sessions: &mut [Session<'_>], resent: &[Resent], channels: &mut Channels) -> Vec<Repairs> {
    let mut packets: BTreeMap<SocketAddr, HashMap<SessionKey, Vec<&Resent>>> = BTreeMap::new();
    for packet in resent {
        let place = channels.channel(Side::A, Origin::Group(packet.group), packet.session.protocol).number;
        packets.entry(packet.group).or_default().entry(packet.session.in_group(place)).or_default().push(packet);
    }
    let repairs = packets.into_iter().map(|(group, packets)| {
        let filled = sessions.iter_mut().filter_map(|session| {
            let packets = packets.get(&session.joined.key)?;
            Some(match session.merged {
                Some((merged, _)) => merged.found.filled(&session.joined.key, group),
                None => session.repair(packets),
            })
        });
        Repairs { group, filled: filled.sum(), packets: packets.values().map(|list| list.len() as u64).sum() }
    });
    repairs.collect()
}

impl Session<'_> {
    /// Returns how many lost messages the packets have.
    fn repair(&mut self, packets: &[&Resent]) -> u64 {
        let runs = self.joined.paths.first().map_or(Vec::new(), |(_, scanner)| scanner.edges());
        let mut by_run: BTreeMap<usize, Vec<Range>> = BTreeMap::new();
        for Resent { range, capture_ns, .. } in packets {
            let begun = runs.partition_point(|run| run.times().is_none_or(|[first_ns, _]| first_ns <= *capture_ns));
            by_run.entry(begun.saturating_sub(1)).or_default().push(*range);
            self.resent.entry(begun.saturating_sub(1)).or_default().note(range.first, range.last + 1, *capture_ns);
        }
        let mut filled = 0;
        for (run, mut ranges) in by_run {
            let Some(lost) = self.lost.get_mut(&run) else { continue };
            ranges.sort_unstable_by_key(|range| range.first);
            let left = intervals::difference(lost, &intervals::joined(ranges));
            let before = std::mem::replace(lost, left);
            let count = intervals::count(&before) - intervals::count(lost);
            filled += count;
            if let ([], Some(stream)) = (&self.joined.gaps.copies[..], self.joined.gaps.streams.get_mut(run)) {
                stream.gap_count = stream.gap_count.map(|gaps| gaps + lost.len() as u64 - before.len() as u64);
                (stream.lost, stream.gaps) = (stream.lost.map(|lost| lost - count), lost.clone());
            }
        }
        self.lost.retain(|_, gaps| !gaps.is_empty());
        filled
    }

    fn name(&self) -> String {
        self.joined.key.in_group(0).to_string()
    }

    /// Writes the gaps of each copy, then those of all. The copies have letters in the order of their addresses.
    pub fn write_csv(&self, rows: &mut GapRows, named: &Named) -> io::Result<()> {
        let (stream, copies) = (&self.name(), &self.joined.gaps.copies);
        let edges: Vec<Vec<&Edges>> = self.joined.paths.iter().map(|(_, scanner)| scanner.edges()).collect();
        let mut order: Vec<usize> = (0..copies.len()).collect();
        let rank =
            |copy: &CopyGaps| (named.side(copy.route.to()).map_or(u8::MAX, |side| side.0), copy.route, copy.twin);
        order.sort_by_key(|&at| rank(&copies[at]));
        let merged = self.merged.map(|(merged, runs)| (&merged.found, runs, merged.found.gap_times(&self.joined.key)));
        // The gaps of one run of a copy, or of all copies.
        let mut write = |source: Source<'_>, gaps: &[Range], copy: Option<usize>| {
            let (run, side) = (source.run, copy.and_then(|at| *self.sides.get(at)?));
            if let Some((found, runs, times)) = merged.as_ref().filter(|_| copy.is_some() == side.is_some())
                && let Ok(at) = runs.binary_search_by_key(&run, |report| report.run)
            {
                let around = found.around(&runs[at], times);
                return gaps.iter().try_for_each(|&gap| rows.row(&source, gap, around(side, gap)));
            }
            let edges = copy.map_or(&edges[..], |at| &edges[at..=at]).iter().filter_map(|runs| runs.get(run).copied());
            let times = GapTimes::of(edges.chain(self.resent.get(&run).filter(|_| copy.is_none())));
            gaps.iter().try_for_each(|&gap| rows.row(&source, gap, times.around(gap, i64::MIN)))
        };
        for (nth, at) in order.into_iter().enumerate() {
            let side = &('A'..='Z').nth(nth).map_or_else(|| (nth + 1).to_string(), String::from);
            for run in copies[at].streams.iter().filter(|run| !run.gaps.is_empty()) {
                write(Source { group: &self.labels[at], side, stream, run: run.run }, &run.gaps, Some(at))?;
            }
        }
        let group = &listed(&self.joined.groups);
        self.lost.iter().try_for_each(|(&run, gaps)| write(Source { group, side: ALL, stream, run }, gaps, None))
    }

    /// Adds one entry for each stream or copy, and one for a session with copies. Returns the session's verdict.
    pub fn report(self, streams: &mut Vec<Stream>, several: &mut Vec<Copies>, marks: &Marks) -> Option<Judged> {
        let session = self.place.as_ref().map_or(self.name(), |place| format!("{} at {place}", self.name()));
        let Session { joined: Joined { key, gaps, groups, paths, .. }, place, labels, lost, .. } = self;
        let (from, edges) = (streams.len(), |at: usize| paths.get(at).map_or(Vec::new(), |path| path.1.edges()));
        let times = times(&(0..paths.len()).flat_map(edges).collect::<Vec<_>>());
        if gaps.copies.is_empty() {
            streams.extend(rows(gaps.streams, &edges(0), place, groups.into_iter().collect()));
            return Judged::new((key, session, times), streams[from..].iter().map(|row| &row.gaps), (1, None), marks);
        }
        let (sides, lost_on_all) = (labels.len(), lost.values().map(|gaps| intervals::count(gaps)).sum());
        let gaps_on_all = lost.into_iter().collect();
        several.push(Copies { session: session.clone(), copies: labels.clone(), lost_on_all, gaps_on_all });
        for (at, (copy, label)) in gaps.copies.into_iter().zip(labels).enumerate() {
            streams.extend(rows(copy.streams, &edges(at), Some(label), vec![copy.route.to()]));
        }
        Judged::new(
            (key, session, times),
            streams[from..].iter().map(|row| &row.gaps),
            (sides, Some(lost_on_all)),
            marks,
        )
    }
}

/// The earliest and the latest capture time of some runs.
fn times(runs: &[&Edges]) -> Option<(i64, i64)> {
    let times = runs.iter().filter_map(|run| run.times()).flatten();
    times.clone().min().zip(times.max())
}

/// The rows of one copy. They have no times if a merge has found other runs than the first reading.
fn rows(runs: Vec<StreamGaps>, edges: &[&Edges], copy: Option<String>, groups: Vec<SocketAddr>) -> Vec<Stream> {
    let are_same = runs.len() == edges.len();
    let row = |(at, gaps)| {
        let (first_capture_ns, last_capture_ns) = are_same.then(|| times(&edges[at..=at])).flatten().unzip();
        Stream { gaps, copy: copy.clone(), groups: groups.clone(), first_capture_ns, last_capture_ns }
    };
    runs.into_iter().enumerate().map(row).collect()
}

/// Names each copy by the parts in which they differ.
fn labels(copies: &[CopyGaps], file: &dyn Fn(u32) -> String) -> Vec<String> {
    let differs =
        |part: &dyn Fn(&Route) -> String| copies.iter().any(|copy| part(&copy.route) != part(&copies[0].route));
    let to = |route: &Route| route.to().to_string();
    let from = |route: &Route| format!("from {}", route.source);
    let vlan = |route: &Route| match route.vlan {
        VLAN_NONE => "no VLAN".to_string(),
        vlan => format!("VLAN {vlan}"),
    };
    let interface = |route: &Route| format!("interface {}", route.interface);
    let of_file = |route: &Route| file(route.file);
    // The group is the most useful part. The others are only added if the groups are the same.
    let unique =
        copies.iter().enumerate().all(|(at, copy)| copies[..at].iter().all(|c| to(&c.route) != to(&copy.route)));
    let parts: [&dyn Fn(&Route) -> String; 4] = [&from, &vlan, &interface, &of_file];
    let parts: Vec<_> = parts.into_iter().filter(|part| !unique && differs(part)).collect();
    let label = |copy: &CopyGaps| {
        let twin = (copy.twin > 0).then(|| format!("copy {}", copy.twin));
        let further = parts.iter().map(|part| part(&copy.route)).chain(twin);
        std::iter::once(to(&copy.route)).chain(further).collect::<Vec<_>>().join(", ")
    };
    copies.iter().map(label).collect()
}
