//! The capture times of the packets before and after each gap.

use sluice_base::wire::framing::marks::Marks;

use crate::intervals::Range;

/// The most jumps of one stream whose times are remembered, with 32 bytes each. Later gaps have no times.
const JUMPS_MAX: usize = 1 << 22;

/// A number, and the capture time of the packet that begins with it or ends before it.
type Edge = (u64, i64);

/// The places where the numbers of one source do not continue.
#[derive(Clone, Debug, Default)]
pub struct Edges {
    /// The beginning of the first packet, and the end of the last one.
    outer: Option<[Edge; 2]>,
    /// The end of a packet, and the beginning of the next one.
    jumps: Vec<[Edge; 2]>,
}

impl Edges {
    /// Notes a packet with the numbers from `first` on, below `end`.
    #[inline]
    pub fn note(&mut self, first: u64, end: u64, capture_ns: i64) {
        let [_, last] = self.outer.get_or_insert([(first, capture_ns); 2]);
        if last.0 != first && self.jumps.len() < JUMPS_MAX {
            self.jumps.push([*last, (first, capture_ns)]);
        }
        *last = (end, capture_ns);
    }

    /// Whether the last packet ends before this number.
    pub(super) fn ends_before(&self, number: u64) -> bool {
        self.outer.is_some_and(|[_, last]| last.0 == number)
    }

    /// The capture times of the first and the last packet.
    pub fn times(&self) -> Option<[i64; 2]> {
        self.outer.map(|outer| outer.map(|(_, capture_ns)| capture_ns))
    }
}

/// What a store would know of the times of one run.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// Without the heartbeats.
    pub messages: Edges,
    /// The first and the last heartbeat, and those beside gaps.
    pub marks: Marks,
}

/// The edges of some sources, sorted for a search.
pub struct GapTimes {
    ends: Vec<Edge>,
    firsts: Vec<Edge>,
}

impl GapTimes {
    pub fn of<'a>(sources: impl IntoIterator<Item = &'a Edges>) -> GapTimes {
        let (mut ends, mut firsts) = (Vec::new(), Vec::new());
        for edges in sources {
            for [end, first] in edges.jumps.iter().copied().chain(edges.outer.map(|[first, last]| [last, first])) {
                ends.push(end);
                firsts.push(first);
            }
        }
        ends.sort_unstable();
        firsts.sort_unstable();
        GapTimes { ends, firsts }
    }

    /// The times of the packets that border on a gap. Several runs can have its numbers: `from_ns` is the beginning of its own.
    pub fn around(&self, gap: Range, from_ns: i64) -> [Option<i64>; 2] {
        [self.ending_before(gap.first, from_ns), self.beginning_with(gap.last.saturating_add(1), from_ns)]
    }

    pub fn ending_before(&self, number: u64, from_ns: i64) -> Option<i64> {
        find(&self.ends, number, from_ns)
    }

    pub fn beginning_with(&self, number: u64, from_ns: i64) -> Option<i64> {
        find(&self.firsts, number, from_ns)
    }
}

fn find(edges: &[Edge], number: u64, from_ns: i64) -> Option<i64> {
    let at = edges.partition_point(|edge| *edge < (number, from_ns));
    // A clock that was set back gives an earlier time.
    let near = [edges.get(at), edges[..at].last()];
    near.into_iter().flatten().find(|edge| edge.0 == number).map(|edge| edge.1)
}
