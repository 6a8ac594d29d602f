//! The short path. Nearly every packet continues its side exactly, and is the stream's next one or a proved copy. Such a packet only
//! moves counters and fingerprints. All parts are inlined, so that the packet's numbers stay in registers.

pub(super) mod contents;

use sluice_base::units::{SIDES_MAX, Side};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::segment::Segment;

use self::contents::is_usual;
use super::{Arbiter, Arrival, InOrder, Live, Sink};
use crate::session_runs::PacketRange;

/// The sides of a session that wait for nothing. The short path never changes this, so it checks a side only once.
///
/// All other code must forget the result before it changes a session: by a new value, or by a new epoch of the arbiter.
#[derive(Clone, Copy, Default)]
pub(super) struct Steady {
    /// For each side, the epoch of its check.
    epochs: [u64; SIDES_MAX],
    limits: Limits,
}

/// What a packet of a steady side is compared with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Limits {
    pub stream: u32,
    /// The stream has passed on all messages from here to its next one.
    pub passed_from: u64,
    /// A send time may lie so far ahead of its capture time.
    pub ahead_ns: i64,
}

impl Arbiter {
    /// Processes a segment if it is [in order](Arbiter::in_order).
    #[inline(always)]
    #[doc(hidden)]
    pub fn emit_in_order<'a, S: Sink>(
        &mut self,
        arrival: &Arrival<'_>,
        envelope: impl FnOnce() -> Option<Envelope<'a>>,
        now: i64,
        sink: &mut S,
    ) -> Option<()> {
        if let InOrder::Next(stream) = self.in_order(arrival, now)? {
            let Segment { first, count, .. } = arrival.segment;
            sink.set_clock(self.clock);
            sink.set_envelope(envelope().as_ref());
            sink.emit_arrival(stream, arrival, first, first + u64::from(count), true, false);
        }
        Some(())
    }

    /// Counts a packet that is in order. For all others this returns `None`, and changes nothing.
    #[inline(always)]
    #[doc(hidden)]
    pub fn in_order(&mut self, arrival: &Arrival<'_>, now: i64) -> Option<InOrder> {
        let segment = &arrival.segment;
        let claim = &PacketRange::of(segment, arrival.capture_ns).filter(|_| is_usual(segment))?;
        let side = arrival.side;
        if now >= self.deadline || side.index() >= SIDES_MAX {
            return None;
        }
        let at = self.index.find(&segment.session)?;
        if self.sessions[at].steady.epochs[side.index()] != self.epoch {
            self.note_steady(at, side)?;
        }
        debug_assert_eq!(self.limits(at, side), Some(self.sessions[at].steady.limits), "a change was not noticed");
        let Live { session, heard_ns, steady: Steady { limits, .. }, .. } = &mut self.sessions[at];
        if !session.runs.is_next(side, claim, limits.ahead_ns) {
            return None;
        }
        let stream = &mut self.streams[limits.stream as usize];
        let found = stream.in_order(side, claim, segment, limits.passed_from, &mut self.prints)?;
        session.runs.accept_in_order(side, claim);
        heard_ns[side.index()] = now;
        Some(found)
    }

    #[inline(never)]
    fn note_steady(&mut self, at: usize, side: Side) -> Option<()> {
        self.close_lanes(at);
        let limits = self.limits(at, side).filter(|limits| !self.streams[limits.stream as usize].waits())?;
        let steady = &mut self.sessions[at].steady;
        (steady.epochs[side.index()], steady.limits) = (self.epoch, limits);
        Some(())
    }

    /// `None` unless the side is in the newest run, and its session waits for no side and no confirmation. The stream may wait for messages.
    pub(super) fn limits(&self, at: usize, side: Side) -> Option<Limits> {
        let Live { session, live, returned, said_end, .. } = &self.sessions[at];
        if !(live.has(side) && returned.is_empty() && said_end.is_empty() && session.suspects().is_empty()) {
            return None;
        }
        let (run, end) = session.runs.newest_of(side)?;
        let passed_from = self.streams[run.handle as usize].passed_from(side, end)?;
        Some(Limits { stream: run.handle, passed_from, ahead_ns: session.runs.ahead_max_ns(&self.doubt) })
    }
}
