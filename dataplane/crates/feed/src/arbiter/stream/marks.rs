//! The heartbeats and the end mark of a stream, and when a sink gets them.

use sluice_base::units::Side;
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_base::wire::framing::segment::SegmentKind;

use super::Stream;
use crate::arbiter::{Arrival, Sink};
use crate::session_runs::note_heartbeat;

#[derive(Default)]
pub(super) struct StreamMarks {
    pub(super) seen: Marks,
    /// The values of the last [`Sink::marks`], and the number of the last [`Sink::end_mark`].
    passed: Marks,
    announced: Option<u64>,
}

impl Stream {
    #[inline(always)]
    pub(in crate::arbiter) fn note_heartbeat(&mut self, next: u64, at_ns: i64) {
        self.marks.seen.note_heartbeat(Point { next, at_ns });
    }

    /// Notes a heartbeat outside a lane, where it can come before the run's first message.
    #[inline(always)]
    pub(super) fn note_single_heartbeat(&mut self, next: u64, at_ns: i64) {
        note_heartbeat(&mut self.marks.seen, Point { next, at_ns });
    }

    /// Notes a packet whose first number is higher than all so far.
    #[cold]
    pub(super) fn note_jump(&mut self, arrival: &Arrival<'_>) {
        let point = Point { next: arrival.segment.first, at_ns: arrival.capture_ns };
        let heartbeat = (arrival.segment.kind != SegmentKind::Data).then_some(point);
        self.marks.seen.note_jump(self.counts.frontier, heartbeat);
    }

    /// Notes a packet that the stream has taken. Returns whether it is the first copy of an end message.
    pub(in crate::arbiter) fn note_marks(&mut self, arrival: &Arrival<'_>) -> bool {
        let segment = &arrival.segment;
        let Some(next) = segment.end().filter(|_| !self.closed) else { return false };
        let point = Point { next, at_ns: arrival.capture_ns };
        let seen = &mut self.marks.seen;
        if segment.kind != SegmentKind::Data {
            note_heartbeat(seen, point);
        }
        // An end message keeps the time of its record, which is that of the first copy.
        let is_new_message =
            segment.kind == SegmentKind::Data && segment.is_end_mark() && seen.end.is_none_or(|end| end.next < next);
        if is_new_message || segment.kind == SegmentKind::EndOfSession {
            seen.note_end(point);
        }
        is_new_message
    }

    pub(in crate::arbiter) fn add_marks(&mut self, marks: &Marks) {
        self.marks.seen.add(marks);
    }

    /// Whether it has an end mark, and no number after it.
    pub(in crate::arbiter) fn has_ended(&self) -> bool {
        // An open lane moves `next`, but the frontier only when it is counted.
        self.marks.seen.end.is_some_and(|end| end.next >= self.counts.frontier.max(self.next))
    }

    /// The number after the end mark, if the sink does not know that mark yet.
    pub(super) fn unannounced_end(&self) -> Option<u64> {
        self.marks.seen.end.map(|end| end.next).filter(|next| self.marks.announced != Some(*next))
    }

    /// Reports the end mark once, when all messages and gaps before it are passed on.
    #[inline]
    pub(in crate::arbiter) fn announce_end<S: Sink>(&mut self, sink: &mut S) {
        if let Some(end) = self.marks.seen.end
            && self.begun
            && !self.closed
            && end.next == self.next
            && self.marks.announced.replace(end.next) != Some(end.next)
        {
            sink.end_mark(self.id, end);
        }
    }

    /// Whether it has new marks, and all messages and gaps before them are passed on.
    pub(in crate::arbiter) fn has_marks_to_pass(&self) -> bool {
        let StreamMarks { seen, passed, .. } = &self.marks;
        let is_reached = |point: Option<Point>| point.is_none_or(|point| point.next <= self.next);
        self.begun && !self.closed && seen != passed && is_reached(seen.last_heartbeat) && is_reached(seen.end)
    }

    pub(in crate::arbiter) fn pass_marks<S: Sink>(&mut self, sink: &mut S) {
        assert!(self.begun && !self.closed, "marks come between the beginning and the end of their stream");
        let side = self.entered.iter().max_by_key(|side| self.side_wins(*side)).unwrap_or(Side::A);
        sink.marks(self.id, side, &self.marks.seen);
        // The sink collects the edges and the lags. So their lists keep their memory, and do not grow.
        self.marks.seen.gap_edges.clear();
        self.marks.seen.lags.clear();
        self.marks.passed.clone_from(&self.marks.seen);
    }
}
