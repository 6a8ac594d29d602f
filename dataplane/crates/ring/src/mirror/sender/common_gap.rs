//! Sends records again to the group, if most of its mirrors lack them.
//!
//! TCP still answers each request. For each record of such an answer, the group gets one further record of the gap. So the mirrors'
//! windows set the pace, and the gap crosses the link about twice, not once for each mirror.

use core::ops::Range;

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::mirror::reports::Route;

use super::Sender;
use super::session::Phase;
use super::status::Delivery;
use crate::mirror::SourceRing;

/// A mirror reports within 250 ms that it has a record.
const REPORTED_NS: i64 = 300 * NANOS_PER_MILLI;
/// For two mirrors, the datagrams would save nothing.
const MIRRORS_MIN: u64 = 3;
/// The datagrams lead by at most so many answers for each mirror. A mirror that is further behind has missed them.
const LEAD_ANSWERS: u64 = 4;
/// After this pause, the datagrams may go back for such mirrors.
const PAUSE_NS: i64 = 100 * NANOS_PER_MILLI;

/// How far the group has got the gap.
#[derive(Default)]
pub(super) struct CommonGap {
    next: u64,
    sent_ns: i64,
}

impl CommonGap {
    /// The records for the group, after an answer that so many mirrors lack.
    fn advance(&mut self, answer: Range<u64>, mirrors: u64, now: i64) -> Option<Range<u64>> {
        let count = answer.end - answer.start;
        let is_missed = self.next.saturating_sub(answer.start) > LEAD_ANSWERS * mirrors * count;
        if is_missed && now - self.sent_ns < PAUSE_NS {
            return None;
        }

        let first = if is_missed { answer.start } else { self.next.max(answer.start) };
        *self = CommonGap { next: first + count, sent_ns: now };
        Some(first..self.next)
    }
}

impl<R: SourceRing> Sender<R> {
    /// A mirror of the group gets `answer` by TCP.
    pub(super) fn share_answer(&mut self, answer: Range<u64>, now: i64) {
        if answer.is_empty() || self.heads.age_ns(answer.start, now) < REPORTED_NS {
            return;
        }

        if let Some(mirrors) = self.majority_without(answer.start)
            && let Some(live) = &mut self.live
            && let Some(records) = self.common_gap.advance(answer, mirrors, now)
        {
            live.send_again(records);
        }
    }

    /// How many mirrors of the group lack this record, if most do. The others must not pay for a few.
    fn majority_without(&self, sequence: u64) -> Option<u64> {
        let mut members = 0;
        let mut lacking = 0;
        for session in self.slots.iter().flatten().filter(|session| session.phase == Phase::Live) {
            if session.delivery != Delivery::Multicast || session.route == Route::Stream || session.last.is_some() {
                continue;
            }
            // A mirror without trailers distrusts the datagrams that it holds, once a datagram has filled an old gap.
            if !session.reports {
                return None;
            }
            members += 1;
            lacking += u64::from(session.lacks(sequence));
        }
        (lacking >= MIRRORS_MIN && 2 * lacking > members).then_some(lacking)
    }
}
