//! Notes the messages that a slow side brings while the other one is down. No gap shows that they come late.
//!
//! The lag is that of the last packet which both sides had. When the faster side stops, that is its last packet.
//! Its first packet after the outage can show a larger lag, which then holds for the messages before it.

use std::ops::Range;

use sluice_base::units::{NANOS_PER_MILLI, Side};
use sluice_base::wire::framing::lags::{LAG_NS_MAX, RENEW_NS, SLOW_NS};
use sluice_base::wire::framing::marks::{Lag, Point};

use super::Stream;
use crate::arbiter::ArbiterSettings;
use crate::session_runs::PacketRange;

/// The most lags that wait for the sink, with 24 bytes each. The last lag then holds for the messages of both sides.
const LAGS_MAX: usize = 1 << 16;

/// A side has returned, and the other one has not yet brought the same packet.
#[derive(Clone, Copy)]
struct Return {
    side: Side,
    /// The first message that the other side has brought alone, and the lag that was noted for it.
    alone_from: u64,
    noted_ns: i64,
    /// The packet with which the side has returned.
    at: Point,
}

#[derive(Default)]
#[repr(C)]
pub(super) struct SlowSide {
    /// The capture time on side B minus that on side A, as the records have them.
    lead_ns: i64,
    /// The stream's newest lag.
    noted_ns: i64,
    /// See [`Arbiter::set_clock_offset`](crate::arbiter::Arbiter::set_clock_offset).
    offset_ns: i64,
    returned: Option<Return>,
    /// The number and the capture time of the first message with the newest lag.
    noted_from: u64,
    noted_at_ns: i64,
    /// The capture time of the first message of the slow side's stretch, and the number of lags before it.
    since_ns: i64,
    lags_before: usize,
    /// The sides, without that of `recover`.
    sides: usize,
}

impl SlowSide {
    pub(super) fn new(settings: &ArbiterSettings) -> SlowSide {
        let offset_ns = if settings.clock_offset_ns.abs() <= LAG_NS_MAX { settings.clock_offset_ns } else { 0 };
        let sides = settings.sides - usize::from(settings.recovers);
        SlowSide { lead_ns: offset_ns, offset_ns, sides, ..SlowSide::default() }
    }

    /// Takes the lead of side A on a packet that both sides had.
    #[inline(always)]
    pub(super) fn measure(&mut self, lead_ns: i64) {
        self.lead_ns = lead_ns.wrapping_add(self.offset_ns);
    }

    #[inline(always)]
    fn lag_ns(&self, side: Side) -> i64 {
        if side == Side::B { self.lead_ns } else { self.lead_ns.wrapping_neg() }
    }
}

impl Stream {
    /// Takes the first copy of a packet.
    #[inline(always)]
    pub(super) fn note_lag(&mut self, side: Side, capture_ns: i64, sequences: Range<u64>) {
        if self.slow.lag_ns(side).max(self.slow.noted_ns) > SLOW_NS {
            self.change_lag(side, capture_ns, sequences);
        }
    }

    #[cold]
    #[inline(never)]
    fn change_lag(&mut self, side: Side, capture_ns: i64, sequences: Range<u64>) {
        // A reader knows a message as late if a higher number came before it, or if `recover` has fetched it.
        let is_overtaken = sequences.end < self.next || (sequences.end < self.counts.frontier && self.index.held() > 0);
        let (slow, lags) = (&mut self.slow, &mut self.marks.seen.lags);
        if is_overtaken || slow.sides < 2 || side.index() >= slow.sides {
            return;
        }

        let lag_ns = slow.lag_ns(side);
        let is_slow = side.0 <= Side::B.0 && (SLOW_NS + 1..=LAG_NS_MAX).contains(&lag_ns);
        let from = Point { next: sequences.start, at_ns: capture_ns };
        if !is_slow {
            // In a file, the two sides take turns once their clocks are aligned. This packet then overtakes the stretch.
            let overtakes = slow.offset_ns != 0 && capture_ns < slow.since_ns.saturating_add(slow.offset_ns.abs());
            match slow.noted_ns {
                0 => {}
                _ if lags.len() >= LAGS_MAX => return,
                _ if overtakes => lags.truncate(slow.lags_before),
                _ => lags.push(Lag { from, millis: 0 }),
            }
            slow.noted_ns = 0;
            return;
        }

        if slow.noted_ns == 0 {
            slow.since_ns = capture_ns;
            slow.lags_before = lags.len();
        }
        if lag_ns > slow.noted_ns || capture_ns.abs_diff(slow.noted_at_ns) >= RENEW_NS as u64 {
            let lag = with_margin(from, lag_ns);
            lags.push(lag);
            slow.noted_ns = lag.ns();
            slow.noted_from = from.next;
            slow.noted_at_ns = capture_ns;
        }
    }

    /// Takes a packet that skips some messages of its side, before the side's frontier moves.
    #[cold]
    pub(super) fn note_return(&mut self, side: Side, claim: &PacketRange) {
        let missed_from = self.sides[side.index()].frontier.max(self.counts.base);
        let reached = self.counts.frontier.max(self.next);
        let slow = &mut self.slow;
        if claim.first < reached || reached <= missed_from || slow.sides < 2 || side.0 > Side::B.0 {
            return;
        }

        let at = Point { next: claim.first, at_ns: claim.capture_ns };
        let alone_from = if slow.noted_ns > 0 { slow.noted_from } else { missed_from };
        let earlier = slow.returned.filter(|earlier| earlier.side == side);
        slow.returned =
            Some(Return { at, ..earlier.unwrap_or(Return { side, alone_from, noted_ns: slow.noted_ns, at }) });
    }

    /// Takes a later copy of a packet. `is_measured`: it has just shown the lead.
    #[inline(always)]
    pub(super) fn check_return(&mut self, side: Side, capture_ns: i64, end: u64, is_measured: bool) {
        if self.slow.returned.is_some_and(|returned| end > returned.at.next) {
            self.end_return(side, capture_ns, is_measured);
        }
    }

    #[cold]
    #[inline(never)]
    fn end_return(&mut self, side: Side, capture_ns: i64, is_measured: bool) {
        let (slow, lags) = (&mut self.slow, &mut self.marks.seen.lags);
        let Some(returned) = slow.returned.take_if(|_| side.0 <= Side::B.0) else { return };
        if side == returned.side || lags.len() >= LAGS_MAX {
            return;
        }

        // A busy stream has forgotten the first copy by now.
        let offset_ns = if side == Side::B { slow.offset_ns } else { -slow.offset_ns };
        let since_return_ns = capture_ns.saturating_sub(returned.at.at_ns).saturating_add(offset_ns);
        let lag_ns = if is_measured { slow.lag_ns(side) } else { since_return_ns };
        if (returned.noted_ns.max(SLOW_NS) + 1..=LAG_NS_MAX).contains(&lag_ns) {
            lags.push(with_margin(Point { next: returned.alone_from, ..returned.at }, lag_ns));
            lags.push(Lag { from: returned.at, millis: 0 });
        }
    }
}

/// Nothing shows how a lag changes while the other side is down, so it gets a quarter more.
fn with_margin(from: Point, lag_ns: i64) -> Lag {
    Lag { from, millis: ((lag_ns + lag_ns / 4).min(LAG_NS_MAX) / NANOS_PER_MILLI) as u16 }
}
