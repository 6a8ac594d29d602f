//! Gives merged messages their own capture times back, and notes when each stream begins, for the list of gaps.

use std::net::SocketAddr;

use foldhash::HashMap;
use sluice_base::units::{CaptureClock, Side, StreamId};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::unplaced::Unplaced;
use sluice_feed::arbiter::{Arrival, Sink};

use super::output::Output;
use super::tap::{Event, Tap};

/// The capture time of the first message of each stream, by its name. It tells the equal numbers of two runs apart.
pub type Beginnings = HashMap<String, i64>;

/// How far the clock of each side is ahead of the earlier one. The arbiter gets all times by that clock.
#[derive(Clone, Copy)]
pub struct Shifts([i64; 2]);

impl Shifts {
    /// `offset_ns` is B minus A.
    pub fn of(offset_ns: i64) -> Shifts {
        Shifts([offset_ns.saturating_neg().max(0), offset_ns.max(0)])
    }

    #[inline(always)]
    pub fn common(self, side: Side, own_ns: i64) -> i64 {
        own_ns.wrapping_sub(self.0[side.index() & 1])
    }

    #[inline(always)]
    pub fn own(self, side: Side, common_ns: i64) -> i64 {
        common_ns.wrapping_add(self.0[side.index() & 1])
    }
}

/// Passes the merged stream on to the output or a tap, and notes when each stream begins.
pub struct Timed<'a> {
    pub output: &'a mut Output,
    pub tap: Option<Tap<'a>>,
    pub shifts: Shifts,
    /// `None` if the command does not use them.
    pub beginnings: Option<Beginnings>,
    /// Streams without a message so far.
    pub waiting: HashMap<StreamId, String>,
}

impl Timed<'_> {
    #[inline(always)]
    pub fn has_failed(&self) -> bool {
        self.output.error.is_some() || self.tap.as_ref().is_some_and(|tap| tap.has_failed)
    }

    pub fn unplaced(&mut self, feed: &str, packet: Unplaced<'_>) {
        if let Some(tap) = &mut self.tap {
            tap.give(Event::Unplaced { feed, packet });
        }
        self.output.unplaced(feed, packet);
    }

    #[inline(always)]
    fn note(&mut self, stream: StreamId, capture_ns: i64) {
        if let Some(beginnings) = self.beginnings.as_mut().filter(|_| !self.waiting.is_empty()) {
            beginnings.extend(self.waiting.remove(&stream).map(|name| (name, capture_ns)));
        }
    }
}

impl Sink for Timed<'_> {
    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64) {
        if self.beginnings.is_some() {
            self.waiting.insert(stream, format!("{key}/r{run}"));
        }
        if let Some(tap) = &mut self.tap {
            tap.give(Event::Begin { stream, session: *key, run });
        }
        self.output.stream_begin(stream, key, run, base);
    }

    #[inline(always)]
    fn set_envelope(&mut self, envelope: Option<&Envelope<'_>>) {
        if let Some(tap) = &mut self.tap {
            tap.set_envelope(envelope);
        }
        self.output.set_envelope(envelope);
    }

    fn set_groups(&mut self, groups: &[Option<SocketAddr>]) {
        self.output.set_groups(groups);
    }

    #[inline]
    fn set_clock(&mut self, clock: CaptureClock) {
        if let Some(tap) = &mut self.tap {
            tap.clock = clock;
        }
        self.output.set_clock(clock);
    }

    #[inline(always)]
    fn emit_arrival(&mut self, stream: StreamId, a: &Arrival<'_>, from: u64, to: u64, last: bool, late_fill: bool) {
        self.note(stream, a.capture_ns);
        let a = &Arrival { capture_ns: self.shifts.own(a.side, a.capture_ns), ..*a };
        if let Some(tap) = &mut self.tap {
            tap.packet(stream, a, from, to);
        }
        self.output.emit_arrival(stream, a, from, to, last, late_fill);
    }

    fn emit_held(&mut self, stream: StreamId, sequence: u64, side: Side, capture_ns: i64, send_ns: i64, body: &[u8]) {
        self.note(stream, capture_ns);
        if let Some(tap) = &mut self.tap {
            tap.messages(stream, side, self.shifts.own(side, capture_ns), send_ns, [(sequence, body)]);
        }
        self.output.emit_held(stream, sequence, side, self.shifts.own(side, capture_ns), send_ns, body);
    }

    fn emit_late_copy(
        &mut self,
        stream: StreamId,
        sequence: u64,
        side: Side,
        capture_ns: i64,
        send_ns: i64,
        body: &[u8],
    ) {
        if let Some(tap) = &mut self.tap {
            tap.messages(stream, side, self.shifts.own(side, capture_ns), send_ns, [(sequence, body)]);
        }
        self.output.emit_late_copy(stream, sequence, side, self.shifts.own(side, capture_ns), send_ns, body);
    }

    fn gap(&mut self, stream: StreamId, first: u64, last: u64) {
        if let Some(tap) = &mut self.tap {
            tap.give(Event::Gap { stream, numbers: (first, last) });
        }
        self.output.gap(stream, first, last);
    }

    /// Marks get the clock that most records of their stream have.
    fn marks(&mut self, stream: StreamId, side: Side, marks: &Marks) {
        let marks = marks.filter_map(|point| Some(Point { at_ns: self.shifts.own(side, point.at_ns), ..point }));
        if let Some(tap) = &mut self.tap {
            tap.give(Event::Marks { stream, marks: &marks });
        }
        self.output.marks(stream, side, &marks);
    }

    fn stream_end(&mut self, stream: StreamId) {
        self.output.stream_end(stream);
    }

    fn side_state(&mut self, session: &SessionKey, side: Side, live: bool) {
        self.output.side_state(session, side, live);
    }
}
