//! Notes the messages that a slow side brings while the other one is down. No gap shows that they come late.
//!
//! The lag is that of the last packet which both sides had. When the faster side stops, that is its last packet.

use std::ops::Range;

use super::Stream;
use crate::feed::arbiter::ArbiterSettings;
use crate::units::{NANOS_PER_MILLI, Side};
use crate::wire::framing::lags::{LAG_NS_MAX, Lag, RENEW_NS};
use crate::wire::framing::marks::Point;

/// A side is slow if its copies come later than this. Two lines of one venue, and two timestamps of a busy host, differ by less.
const SLOW_NS: i64 = 10 * NANOS_PER_MILLI;
/// The most lags that wait for the sink, with 24 bytes each. The last lag then holds for the messages of both sides.
const LAGS_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct SlowSide {
    /// The capture time on side B minus that on side A, as the records have them.
    lead_ns: i64,
    /// The stream's newest lag, and its capture time.
    noted_ns: i64,
    noted_at_ns: i64,
    /// See [`Arbiter::set_clock_offset`](crate::feed::arbiter::Arbiter::set_clock_offset).
    offset_ns: i64,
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
            // Nothing shows how the lag changes while the other side is down, so it gets a margin of a quarter.
            let millis = ((lag_ns + lag_ns / 4).min(LAG_NS_MAX) / NANOS_PER_MILLI) as u16;
            let lag = Lag { from, millis };
            lags.push(lag);
            slow.noted_ns = lag.ns();
            slow.noted_at_ns = capture_ns;
        }
    }
}
