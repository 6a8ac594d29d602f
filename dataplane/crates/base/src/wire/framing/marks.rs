//! The packets that prove a time of a run without bringing new messages: heartbeats, and the end mark.

/// A packet that shows how far a run has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    /// The feed had sent all numbers below this one.
    pub next: u64,
    /// The packet's capture time.
    pub at_ns: i64,
}

/// The marks of one run, from all its sides.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Marks {
    /// Only a heartbeat that carries the run's number counts.
    pub first_heartbeat: Option<Point>,
    pub last_heartbeat: Option<Point>,
    /// Of the end marks with the highest number, the earliest.
    pub end: Option<Point>,
}

impl Marks {
    #[inline]
    pub fn note_heartbeat(&mut self, point: Point) {
        let order = |point: Point| (point.next, point.at_ns);
        if self.first_heartbeat.is_none_or(|first| order(point) < order(first)) {
            self.first_heartbeat = Some(point);
        }
        if self.last_heartbeat.is_none_or(|last| order(point) > order(last)) {
            self.last_heartbeat = Some(point);
        }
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
    }
}
