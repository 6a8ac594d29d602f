//! The packets that prove a time of a run without bringing new messages: heartbeats, and the end mark.

use crate::units::NANOS_PER_MILLI;

/// The most heartbeats beside gaps that one run keeps, with 16 bytes each. Further gaps reach to the messages around them.
const GAP_EDGES_MAX: usize = 1 << 16;

/// A packet that shows how far a run has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Point {
    /// The feed had sent all numbers below this one.
    pub next: u64,
    /// The packet's capture time.
    pub at_ns: i64,
}

/// From one message on, each can have come so late. That holds until the run's next lag, which can be 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Lag {
    /// The number of that message, and the capture time at which the writer has seen the lag.
    pub from: Point,
    pub millis: u16,
}

impl Lag {
    pub fn ns(self) -> i64 {
        i64::from(self.millis) * NANOS_PER_MILLI
    }
}

/// The marks of one run, from all its sides.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Marks {
    /// Only a heartbeat that carries the run's number counts.
    pub first_heartbeat: Option<Point>,
    pub last_heartbeat: Option<Point>,
    /// Of the end marks with the highest number, the earliest.
    pub end: Option<Point>,
    /// The heartbeats directly before and after gaps, in order. They show that a quiet time beside an outage has lost nothing.
    pub gap_edges: Vec<Point>,
    /// Where a slow side began and ceased to bring the messages, in order.
    pub lags: Vec<Lag>,
}

impl Marks {
    #[inline(always)]
    pub fn note_heartbeat(&mut self, point: Point) {
        if self.first_heartbeat.is_none_or(|first| point < first) {
            self.first_heartbeat = Some(point);
        }
        if self.last_heartbeat.is_none_or(|last| point > last) {
            self.last_heartbeat = Some(point);
        }
    }

    /// Notes a packet that skips the numbers from `expected` on. `heartbeat` is that packet, if it has no message.
    /// Call it before [`Marks::note_heartbeat`] gets the same packet.
    #[cold]
    pub fn note_jump(&mut self, expected: u64, heartbeat: Option<Point>) {
        let before = self.last_heartbeat.filter(|last| last.next == expected);
        before.into_iter().chain(heartbeat).for_each(|point| self.note_gap_edge(point));
    }

    pub fn note_gap_edge(&mut self, point: Point) {
        if let Err(at) = self.gap_edges.binary_search(&point)
            && self.gap_edges.len() < GAP_EDGES_MAX
        {
            self.gap_edges.insert(at, point);
        }
    }

    pub fn note_lag(&mut self, lag: Lag) {
        if let Err(at) = self.lags.binary_search(&lag) {
            self.lags.insert(at, lag);
        }
    }

    pub fn heartbeats(&self) -> impl Iterator<Item = Point> {
        self.first_heartbeat.into_iter().chain(self.gap_edges.iter().copied()).chain(self.last_heartbeat)
    }

    pub fn note_end(&mut self, point: Point) {
        if self.end.is_none_or(|end| point.next > end.next || (point.next == end.next && point.at_ns < end.at_ns)) {
            self.end = Some(point);
        }
    }

    /// Changes each point, or leaves it out.
    #[must_use]
    pub fn filter_map(&self, change: impl Fn(Point) -> Option<Point>) -> Marks {
        Marks {
            gap_edges: self.gap_edges.iter().copied().filter_map(&change).collect(),
            lags: self.lags.iter().filter_map(|&lag| Some(Lag { from: change(lag.from)?, ..lag })).collect(),
            first_heartbeat: self.first_heartbeat.and_then(&change),
            last_heartbeat: self.last_heartbeat.and_then(&change),
            end: self.end.and_then(&change),
        }
    }

    /// Adds the marks of another copy or piece of the same run. Order and repeats do not matter.
    pub fn add(&mut self, other: &Marks) {
        for point in [other.first_heartbeat, other.last_heartbeat].into_iter().flatten() {
            self.note_heartbeat(point);
        }
        if let Some(point) = other.end {
            self.note_end(point);
        }
        other.gap_edges.iter().for_each(|&point| self.note_gap_edge(point));
        other.lags.iter().for_each(|&lag| self.note_lag(lag));
    }
}
