//! Splits one source into sides A and B with independent loss, delay and jitter, and records what each side lost. The same seed
//! gives the same split.
//!
//! The record is JSON (`truth.json`) with the fields of [`ExpectedLoss`]. `format` changes when a field changes its meaning:
//!
//! ```json
//! {"format": "sluice-split-1", "seed": 1,
//!  "sides": [{"side": "A", "loss": 0.05, "duplicate": 0.0, "delay_ns": 0, "jitter_ns": 1000, "reorder": false,
//!             "packets_written": 950, "packets_dropped": 50}, …],
//!  "packets": 1000, "segments": 990,
//!  "streams": [{"protocol": "iex-tp", "protocol_id": 32772, "channel": 1, "session": "0x43810000", "run": 0,
//!               "messages": 5000, "first_sequence": 1, "last_sequence": 5000,
//!               "arrived": true, "absent": [], "dropped": [[[10, 14]], [[12, 20]]],
//!               "residual": [[12, 14]]}, …]}
//! ```
//! `destinations`, if present, lists the addresses and ports of the source's packets. `run` is the run's rank by opening send time
//! in the source. `arrived`: some side got a packet of it.
//! `absent`: sequences that are missing in the source itself. `dropped`: for each side the sequences of the source that the side
//! did not get, ascending. `residual`: sequences of the source that no side got.

use std::collections::HashMap;

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice_base::units::{SIDES_MAX, Side};
use sluice_base::wire::framing::segment::{Segment, SegmentKind, SessionKey};

use super::intervals::{self, Range};
use super::session_runs::{PacketRange, RunList, RunMatch};

/// The value of [`ExpectedLoss::format`].
pub const TRUTH_FORMAT: &str = "sluice-split-1";

/// The losses and delays of one side.
#[derive(Clone, Copy, PartialEq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct SideSplit {
    /// Probability that a packet is dropped, 0 to 1.
    pub loss: f64,
    /// Probability that a delivered packet comes twice, 0 to 1.
    pub duplicate: f64,
    /// Added to every timestamp, ns.
    pub delay_ns: i64,
    /// Up to this much more is added to a timestamp, ns, evenly distributed.
    pub jitter_ns: i64,
    /// Whether jitter may change the side's order.
    pub reorder: bool,
    /// From when to when the side is silent, ns since the source's first packet; every packet in between is dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silence_ns: Option<(i64, i64)>,
}

/// One side in a truth file.
#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
pub struct SideTruth {
    /// The side's letter.
    pub side: char,
    /// How it was split.
    #[serde(flatten)]
    pub split: SideSplit,
    /// Packets given to the side, duplicates included.
    pub packets_written: u64,
    /// Packets of the source that the side dropped.
    pub packets_dropped: u64,
}

/// One stream in a truth file.
#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
pub struct StreamTruth {
    /// The protocol's name.
    pub protocol: String,
    /// IEX-TP's message protocol id, 0 elsewhere.
    pub protocol_id: u16,
    /// IEX-TP's channel, 0 elsewhere.
    pub channel: u32,
    /// The session id as text.
    pub session: String,
    /// The multicast group's place among those of the source, where only the group names the stream.
    #[serde(default, skip_serializing_if = "is_first")]
    pub group: u16,
    /// The run's rank in the source.
    pub run: usize,
    /// Messages in the source, each once.
    pub messages: u64,
    /// First sequence in the source (a heartbeat's too).
    pub first_sequence: u64,
    /// Last sequence in the source.
    pub last_sequence: u64,
    /// Whether any packet of the run, heartbeats included, went to any side.
    pub arrived: bool,
    /// Sequences that are missing in the source itself.
    pub absent: Vec<Range>,
    /// The lost sequences of each side, A first.
    pub dropped: Vec<Vec<Range>>,
    /// Sequences that all sides lost.
    pub residual: Vec<Range>,
}

fn is_first(group: &u16) -> bool {
    *group == 0
}

/// A truth file.
#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
pub struct ExpectedLoss {
    /// [`TRUTH_FORMAT`].
    pub format: String,
    /// The seed.
    pub seed: u64,
    /// The sides, A first.
    pub sides: Vec<SideTruth>,
    /// Packets in the source.
    pub packets: u64,
    /// Of those, segments of a feed.
    pub segments: u64,
    /// Where the source's segments went: each address and port, as `"239.192.0.1:10378"`; empty where it is not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub destinations: Vec<String>,
    /// The streams, in order of appearance.
    pub streams: Vec<StreamTruth>,
}

/// The timestamps of one packet on one side: none, one, or two for a duplicate.
pub type SideTimestamps = [Option<i64>; 2];

/// Decides for each packet what each side gets. The same seed gives the same split.
#[derive(Debug)]
pub struct Splitter {
    seed: u64,
    sides: Vec<SideSplit>,
    /// One source of chance for each side, so that changing one side's settings leaves the other as it was.
    chance: Vec<Pcg64Mcg>,
    last_ns: Vec<i64>,
    /// The source's newest timestamp.
    source_ns: i64,
    first_ns: Option<i64>,
    written: Vec<u64>,
    dropped: Vec<u64>,
    packets: u64,
    segments: u64,
    streams: Vec<SplitStream>,
    sessions: Vec<(SessionKey, RunList)>,
    /// The position of each session.
    by_key: HashMap<SessionKey, usize>,
}

#[derive(Debug)]
struct SplitStream {
    /// The sequences of the source and of each side, in any order.
    source: Vec<Range>,
    sides: Vec<Vec<Range>>,
    first: u64,
    last: u64,
    arrived: bool,
}

/// A list of ranges takes at least so many more before it is joined again. Each joining allocates.
const SPARE_RANGES: usize = 32;

/// Adds `first..end` to a list. A full list is joined first, so it grows only with its gaps.
fn add_range(ranges: &mut Vec<Range>, first: u64, end: u64) {
    if end <= first {
        return;
    }
    if ranges.len() == ranges.capacity() {
        *ranges = in_order(std::mem::take(ranges));
        ranges.reserve(ranges.len().max(SPARE_RANGES));
    }
    ranges.push(Range { first, last: end - 1 });
}

fn in_order(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.sort();
    intervals::joined(ranges)
}

impl Splitter {
    /// A splitter into `sides` (1 to [`SIDES_MAX`]).
    ///
    /// # Panics
    /// When there are more sides than that, or a probability is not within 0 to 1, or a time is negative.
    pub fn new(seed: u64, sides: &[SideSplit]) -> Splitter {
        assert!((1..=SIDES_MAX).contains(&sides.len()), "{} sides", sides.len());
        for side in sides {
            assert!((0.0..=1.0).contains(&side.loss) && (0.0..=1.0).contains(&side.duplicate), "{side:?}");
            assert!(side.delay_ns >= 0 && side.jitter_ns >= 0, "{side:?}");
        }
        // Any two streams of one generator differ by their seed; the multiplier keeps neighbouring seeds apart.
        let chance = |side| Pcg64Mcg::seed_from_u64(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(side));
        Splitter {
            seed,
            sides: sides.to_vec(),
            chance: (0..sides.len() as u64).map(chance).collect(),
            last_ns: vec![i64::MIN; sides.len()],
            source_ns: i64::MIN,
            first_ns: None,
            written: vec![0; sides.len()],
            dropped: vec![0; sides.len()],
            packets: 0,
            segments: 0,
            streams: Vec::new(),
            sessions: Vec::new(),
            by_key: HashMap::new(),
        }
    }

    /// Decides for one packet of the source, captured at `capture_ns`. `segments` are its content if it belongs to a feed. Other
    /// packets are lost and delayed in the same way. Returns each side's copies in `out`, which has a place for
    /// each side.
    pub fn split(&mut self, capture_ns: i64, segments: &[Segment<'_>], out: &mut [SideTimestamps]) {
        assert_eq!(out.len(), self.sides.len(), "one place for each side");
        self.packets += 1;
        // Only jitter is kept from changing the order: where the source's own clock goes back, the sides go with it.
        if capture_ns < std::mem::replace(&mut self.source_ns, capture_ns) {
            self.last_ns.fill(i64::MIN);
        }
        for (side, out) in out.iter_mut().enumerate() {
            *out = self.copies(side, capture_ns);
        }
        for segment in segments {
            let Some(claim) = PacketRange::of(segment, capture_ns) else { continue };
            let Some(at) = self.book(segment, &claim) else { continue };
            for (side, _) in out.iter().enumerate().filter(|(_, copies)| copies[0].is_some()) {
                self.streams[at].arrived = true;
                add_range(&mut self.streams[at].sides[side], claim.first, claim.end);
            }
        }
    }

    /// The truth of all that was split so far.
    pub fn truth(&self) -> ExpectedLoss {
        let side = |at: usize| SideTruth {
            side: Side(at as u8).letter(),
            split: self.sides[at],
            packets_written: self.written[at],
            packets_dropped: self.dropped[at],
        };
        let runs = self.sessions.iter().flat_map(|(key, runs)| {
            let ranked = runs.as_slice().iter().enumerate();
            ranked.map(move |(rank, run)| self.streams[run.handle as usize].truth(key, rank))
        });
        ExpectedLoss {
            format: TRUTH_FORMAT.to_string(),
            seed: self.seed,
            sides: (0..self.sides.len()).map(side).collect(),
            packets: self.packets,
            segments: self.segments,
            destinations: Vec::new(),
            streams: runs.collect(),
        }
    }

    fn copies(&mut self, side: usize, capture_ns: i64) -> SideTimestamps {
        let split = self.sides[side];
        // Every packet draws the same number of times, so that one setting does not shift what another decides.
        let (drop, twice) = (self.chance[side].random::<f64>(), self.chance[side].random::<f64>());
        let jitter = [self.jitter(side), self.jitter(side)];
        let since_first = capture_ns.saturating_sub(*self.first_ns.get_or_insert(capture_ns));
        let silent = split.silence_ns.is_some_and(|(from, to)| (from..to).contains(&since_first));
        if drop < split.loss || silent {
            self.dropped[side] += 1;
            return [None, None];
        }
        let mut stamp = |jitter_ns: i64| {
            let stamp_ns = capture_ns.saturating_add(split.delay_ns).saturating_add(jitter_ns);
            self.written[side] += 1;
            if split.reorder {
                return stamp_ns;
            }
            self.last_ns[side] = self.last_ns[side].max(stamp_ns);
            self.last_ns[side]
        };
        [Some(stamp(jitter[0])), (twice < split.duplicate).then(|| stamp(jitter[1]))]
    }

    fn jitter(&mut self, side: usize) -> i64 {
        self.chance[side].random_range(0..=self.sides[side].jitter_ns)
    }

    /// Counts a segment of the source. The source is trusted: no packet needs a confirmation.
    fn book(&mut self, segment: &Segment<'_>, claim: &PacketRange) -> Option<usize> {
        self.segments += 1;
        if segment.kind == SegmentKind::EndOfSession {
            return None;
        }
        let at = *self.by_key.entry(segment.session).or_insert_with(|| {
            self.sessions.push((segment.session, RunList::with_capacity(1)));
            self.sessions.len() - 1
        });
        let runs = &mut self.sessions[at].1;
        let place = runs.place(claim);
        if let RunMatch::Open(rank) = place {
            runs.open(rank, claim, self.streams.len() as u32);
            self.streams.push(SplitStream {
                source: Vec::new(),
                sides: vec![Vec::new(); self.sides.len()],
                first: claim.first,
                last: claim.first,
                arrived: false,
            });
        } else {
            runs.accept(place, claim);
        }
        let stream = runs.as_slice()[place.rank()].handle as usize;
        let counts = &mut self.streams[stream];
        add_range(&mut counts.source, claim.first, claim.end);
        counts.first = counts.first.min(claim.first);
        counts.last = counts.last.max(claim.end.saturating_sub(1));
        Some(stream)
    }
}

impl SplitStream {
    fn truth(&self, key: &SessionKey, run: usize) -> StreamTruth {
        let source = in_order(self.source.clone());
        let dropped: Vec<Vec<Range>> =
            self.sides.iter().map(|side| intervals::difference(&source, &in_order(side.clone()))).collect();
        let all =
            dropped.iter().skip(1).fold(dropped[0].clone(), |shared, side| intervals::intersection(&shared, side));
        let whole = [Range { first: self.first, last: self.last }];
        let absent = if source.is_empty() { Vec::new() } else { intervals::difference(&whole, &source) };
        StreamTruth {
            protocol: key.protocol.name().to_string(),
            protocol_id: key.message_protocol(),
            channel: key.channel,
            session: key.session_text(),
            group: key.group(),
            run,
            messages: intervals::count(&source),
            first_sequence: self.first,
            last_sequence: self.last,
            arrived: self.arrived,
            absent,
            residual: intervals::joined(all),
            dropped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_side_drops_all_and_nothing_else_changes() {
        let lossy = SideSplit { loss: 0.3, ..SideSplit::default() };
        let silent = SideSplit { silence_ns: Some((10, 20)), ..lossy };
        let (mut plain, mut quiet) = (Splitter::new(5, &[lossy]), Splitter::new(5, &[silent]));
        let mut out = [[None, None]];
        for packet in 0..100 {
            plain.split(1_000 + packet, &[], &mut out);
            let before = out;
            quiet.split(1_000 + packet, &[], &mut out);
            assert_eq!(out, if (10..20).contains(&packet) { [[None, None]] } else { before }, "packet {packet}");
        }
    }

    #[test]
    fn without_delay_and_jitter_timestamps_are_copied() {
        let mut splitter = Splitter::new(5, &[SideSplit::default()]);
        for stamp_ns in [10, 9_999, 20, 15, 30] {
            let mut out = [[None, None]];
            splitter.split(stamp_ns, &[], &mut out);
            assert_eq!(out, [[Some(stamp_ns), None]]);
        }
    }

    #[test]
    fn ranges_join_in_any_order_and_their_list_stays_short() {
        let mut ranges = Vec::new();
        let packets = [(10, 12), (20, 25), (12, 15), (30, 31), (1, 2), (15, 20), (40, 40), (2, 10), (31, 32)];
        for (first, end) in packets.repeat(100) {
            add_range(&mut ranges, first, end);
        }
        assert!(ranges.len() <= 2 * SPARE_RANGES);
        assert_eq!(in_order(ranges), [Range { first: 1, last: 24 }, Range { first: 30, last: 31 }]);
    }

    #[test]
    fn the_same_seed_splits_the_same_and_sides_are_independent() {
        let lossy = SideSplit { loss: 0.3, duplicate: 0.1, jitter_ns: 50, ..SideSplit::default() };
        let run = |seed, a, b| {
            let mut splitter = Splitter::new(seed, &[a, b]);
            let mut all = Vec::new();
            for at in 0..500 {
                let mut out = [[None; 2]; 2];
                splitter.split(at * 10, &[], &mut out);
                all.push(out);
            }
            all
        };
        let first = run(7, lossy, lossy);
        assert_eq!(first, run(7, lossy, lossy));
        assert_ne!(first, run(8, lossy, lossy));
        let other_b = run(7, lossy, SideSplit { loss: 0.9, ..lossy });
        assert!(first.iter().zip(&other_b).all(|(x, y)| x[0] == y[0]), "A does not depend on B");
        let both = first.iter().filter(|out| out[0][0].is_none() && out[1][0].is_none()).count();
        assert!((25..=70).contains(&both), "{both} of 500 lost on both at 0.3 × 0.3");
        let stamps: Vec<i64> = first.iter().flat_map(|out| out[0]).flatten().collect();
        assert!(stamps.is_sorted());
    }
}
