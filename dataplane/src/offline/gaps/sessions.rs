//! The sessions of `feed gaps`: their names, their copies, and what the resent packets have repaired.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;

use serde::Serialize;
use sluice_base::units::{NANOS_PER_SECOND, Side};
use sluice_base::wire::framing::marks::Point;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_base::wire::packet::VLAN_NONE;
use sluice_feed::arbiter::StreamReport;
use sluice_feed::channels::{Channels, Named, Origin};
use sluice_feed::copies::{CopyGaps, Joined, Route, lost_on_all};
use sluice_feed::gap::StreamGaps;
use sluice_feed::gap::edges::{Edges, GapTimes, Trace};
use sluice_feed::intervals::{self, Range};
use sluice_store::coverage::{Question, Rules, Run};
use sluice_store::stream_key;

use super::facts::Numbers;
use super::runs;
use super::scan::Resent;
use super::verdict::{End, Totals};
use crate::offline::arbitrate::for_gaps::MergedRuns;
use crate::offline::gap_rows::{ALL, GapRows, Source};
use crate::offline::sides::listed;

/// A slow side brings the end mark of a run at most so long after the next run has begun.
const SIDE_LAG_NS: i64 = NANOS_PER_SECOND;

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
    merged: Option<(&'a MergedRuns, &'a [StreamReport])>,
    /// For each copy, the side of the merge whose rows it has.
    sides: Vec<Option<Side>>,
}

/// `file` gives the name of a lane.
pub fn sessions<'a>(
    joined: Vec<Joined<'a>>,
    merged: Option<&'a MergedRuns>,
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
fn take_rows(joined: &mut Joined<'_>, merged: &MergedRuns, runs: &[StreamReport]) -> Vec<Option<Side>> {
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
        let by_run = self.rows_by_run();
        for (nth, at) in order.into_iter().enumerate() {
            let side = &('A'..='Z').nth(nth).map_or_else(|| (nth + 1).to_string(), String::from);
            for (run, gaps) in self.lacks_of(at, &by_run) {
                write(Source { group: &self.labels[at], side, stream, run }, &gaps, Some(at))?;
            }
        }
        let group = &listed(&self.joined.groups);
        self.lost.iter().try_for_each(|(&run, gaps)| write(Source { group, side: ALL, stream, run }, gaps, None))
    }

    /// By run: the gaps of one copy, and what the others have before its first message and behind its last one.
    fn lacks_of(&self, copy: usize, by_run: &BTreeMap<usize, Vec<&StreamGaps>>) -> BTreeMap<usize, Vec<Range>> {
        let span = |row: &StreamGaps| {
            (row.messages > 0).then_some(Range { first: row.first_sequence, last: row.last_sequence })
        };
        let CopyGaps { streams, twin, .. } = &self.joined.gaps.copies[copy];

        // A twin has only the packets that came twice. After a merge, only a whole side has the same runs as the others.
        let is_line = *twin == 0 && self.sides.get(copy).is_none_or(Option::is_some);
        let mut lacks = BTreeMap::<usize, Vec<Range>>::new();
        for (&run, rows) in by_run.iter().filter(|_| is_line) {
            let spans = rows.iter().copied().filter_map(span);
            lacks
                .entry(run)
                .or_default()
                .extend(spans.reduce(|a, b| Range { first: a.first.min(b.first), last: a.last.max(b.last) }));
        }

        for row in streams {
            let own = lacks.entry(row.run).or_default();
            *own = intervals::difference(own, span(row).as_slice());
            own.extend(&row.gaps);
            own.sort_by_key(|gap| gap.first);
            *own = intervals::joined(std::mem::take(own));
        }
        lacks.retain(|_, gaps| !gaps.is_empty());
        lacks
    }

    fn full_name(&self) -> String {
        self.place.as_ref().map_or(self.name(), |place| format!("{} at {place}", self.name()))
    }

    /// The rows of all copies, by run.
    fn rows_by_run(&self) -> BTreeMap<usize, Vec<&StreamGaps>> {
        let gaps = &self.joined.gaps;
        let own = gaps.streams.iter().filter(|_| gaps.copies.is_empty());
        let mut by_run = BTreeMap::<_, Vec<_>>::new();
        for row in own.chain(gaps.copies.iter().flat_map(|copy| &copy.streams)) {
            by_run.entry(row.run).or_default().push(row);
        }
        by_run
    }

    /// Adds its runs for the judge. `ends` has its end marks. `None` without a row and without an end mark.
    pub fn describe(&self, mut ends: Vec<Point>, question: &Question, runs: &mut Vec<Run>) -> Option<Totals> {
        let Joined { key, groups, paths, .. } = &self.joined;
        let rules = Rules::of(key);
        let groups =
            Vec::from_iter(groups.iter().zip(('A'..='Z').cycle()).map(|(group, side)| format!("{side}={group}")));
        let empty = Run { groups: vec![(0, groups.join(" "))], rules: Some(rules), ..Run::default() };
        let edges: Vec<Vec<&Edges>> = paths.iter().map(|(_, scanner)| scanner.edges()).collect();
        let traces: Vec<Vec<&Trace>> = paths.iter().map(|(_, scanner)| scanner.traces()).collect();
        let mut heartbeats = Vec::from_iter(traces.iter().flatten().flat_map(|trace| trace.marks.heartbeats()));
        heartbeats.sort_unstable_by_key(|point| point.at_ns);
        ends.sort_unstable_by_key(|point| point.at_ns);
        let messages = traces.iter().flatten().map(|trace| &trace.messages);
        let mut gap_times = vec![GapTimes::of(messages.chain(self.resent.values()))];
        gap_times.extend(self.merged.into_iter().flat_map(|(merged, _)| merged.found.gap_times(key)));
        let begin_of = |run: usize| {
            let merged = self.merged.and_then(|(merged, reports)| {
                let report = &reports[reports.binary_search_by_key(&run, |report| report.run).ok()?];
                merged.found.beginnings.get(&report.stream).copied()
            });
            // A group with only first copies lacks too many numbers to show where its own runs begin.
            let is_alike = self.merged.is_none_or(|(merged, reports)| {
                edges.iter().all(|runs| runs.len() == reports.len())
                    && !self.joined.groups.iter().any(|group| merged.found.has_first_copies(group))
            });
            let scanned = edges.iter().filter_map(|runs| Some(runs.get(run)?.times()?[0])).min();
            if is_alike || run == 0 { scanned.or(merged) } else { merged.or(scanned) }
        };
        let rows = self.rows_by_run();
        let oldest = runs.len();
        let mut lost = 0_u64;
        let mut begin_ns = 0;
        // The number behind the last run.
        let mut next = None;
        for (&run, rows) in &rows {
            let numbers = Numbers::new(rows, self.lost.get(&run).map_or(&[], Vec::as_slice))?;
            begin_ns = begin_of(run).unwrap_or(begin_ns);
            let until_ns = begin_of(run + 1).filter(|&next_ns| next_ns > begin_ns).unwrap_or(i64::MAX);
            let own_ends = between(&ends, begin_ns, until_ns.saturating_add(SIDE_LAG_NS));
            let name = stream_key(key, run as u32);
            lost = lost.saturating_add(numbers.lost());
            next = Some(numbers.next);
            runs.push(Run {
                base: Some(numbers.first),
                spans: numbers.spans(&name, &gap_times, (begin_ns, until_ns), question),
                heartbeats: between(&heartbeats, begin_ns, until_ns).into(),
                ends: own_ends
                    .iter()
                    .copied()
                    .filter(|end| end.next == numbers.next || numbers.has_gap_at(end.next))
                    .collect(),
                key: name,
                ..empty.clone()
            });
        }
        if rows.is_empty() {
            // The input has only the end mark, so it begins after all messages.
            runs.push(Run { key: stream_key(key, 0), base: Some(ends.last()?.next), ends, ..empty });
        }
        let sides = self.labels.len().max(1);
        let own_losses = rows.values().flatten().map(|row| row.lost()).fold(0, u64::saturating_add);
        Some(Totals {
            protocol: key.protocol.name(),
            session: self.full_name(),
            times: times(&edges.concat()),
            sides,
            runs: runs.len() - oldest,
            missing_before: runs[oldest].base?.saturating_sub(rules.first_number),
            end: match runs.last()?.ends.iter().any(|end| next.is_none_or(|next| next == end.next)) {
                true => End::Seen,
                false if rules.has_end_mark => End::Missing,
                false => End::Unknown,
            },
            lost,
            has_lossy_side: own_losses > lost.saturating_mul(sides as u64),
        })
    }

    pub fn key(&self) -> SessionKey {
        self.joined.key
    }

    /// Adds one entry for each stream or copy, and one for a session with copies.
    pub fn report(&self, streams: &mut Vec<StreamGaps>, several: &mut Vec<Copies>) {
        let session = self.full_name();
        let Session { joined: Joined { gaps, groups, paths, .. }, place, labels, lost, .. } = self;
        let edges = |at: usize| paths.get(at).map_or(Vec::new(), |path| path.1.edges());
        if gaps.copies.is_empty() {
            return streams.extend(rows(&gaps.streams, &edges(0), place.clone(), groups.iter().copied().collect()));
        }
        let lost_on_all = lost.values().map(|gaps| intervals::count(gaps)).sum();
        several.push(Copies {
            session,
            copies: labels.clone(),
            lost_on_all,
            gaps_on_all: Vec::from_iter(lost.clone()),
        });
        for (at, (copy, label)) in gaps.copies.iter().zip(labels).enumerate() {
            streams.extend(rows(&copy.streams, &edges(at), Some(label.clone()), vec![copy.route.to()]));
        }
    }
}

/// `points` are sorted by time.
fn between(points: &[Point], from_ns: i64, until_ns: i64) -> &[Point] {
    let later = &points[points.partition_point(|point| point.at_ns < from_ns)..];
    &later[..later.partition_point(|point| point.at_ns < until_ns)]
}

/// The earliest and the latest capture time of some runs.
fn times(runs: &[&Edges]) -> Option<(i64, i64)> {
    let times = runs.iter().filter_map(|run| run.times()).flatten();
    times.clone().min().zip(times.max())
}

/// The rows of one copy. They have no times if a merge has found other runs than the first reading.
fn rows(runs: &[StreamGaps], edges: &[&Edges], copy: Option<String>, groups: Vec<SocketAddr>) -> Vec<StreamGaps> {
    let are_same = runs.len() == edges.len();
    let row = |(at, gaps)| {
        let (first_capture_ns, last_capture_ns) = are_same.then(|| times(&edges[at..=at])).flatten().unzip();
        StreamGaps { copy: copy.clone(), groups: groups.clone(), first_capture_ns, last_capture_ns, ..gaps }
    };
    runs.iter().cloned().enumerate().map(row).collect()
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
