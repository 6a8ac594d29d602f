//! The losses of a side in the trading hours, and in the last minute. No I/O.

use std::collections::VecDeque;

use serde::Serialize;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::metrics::health_sign::weak_percent;

const SECONDS: i64 = 60;
/// In a shorter time, one lost burst would make a busy side weak.
const SECONDS_MIN: i64 = 10;

/// The messages that a side should have delivered, and those of them that it has skipped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct Share {
    pub messages: u64,
    pub lost: u64,
    /// The time up to now in which they came.
    pub seconds: i64,
}

/// The growth of a group's counts within the trading hours.
#[derive(Default)]
pub(super) struct InHours {
    pub passed: u64,
    pub skipped: u64,
    pub lost: u64,
    read: [u64; 3],
    is_excused: bool,
}

impl InHours {
    /// Takes the counts since the start, in the order of the fields.
    pub fn check(&mut self, counts: [u64; 3], is_open: bool) {
        let before = std::mem::replace(&mut self.read, counts);
        if self.is_excused || !is_open {
            // Only the first packet after the opening shows the messages that were skipped before it.
            self.is_excused = !is_open || counts[0] == before[0];
            return;
        }
        for (at, sum) in [&mut self.passed, &mut self.skipped, &mut self.lost].into_iter().enumerate() {
            *sum = sum.saturating_add(counts[at]).saturating_sub(before[at]);
        }
    }
}

/// The totals of each second with their monotonic time, the oldest first.
pub(super) struct LastMinute(VecDeque<(i64, Share)>);

impl LastMinute {
    pub fn new(now_ns: i64) -> LastMinute {
        let mut totals = VecDeque::with_capacity(SECONDS as usize + 2);
        totals.push_back((now_ns, Share::default()));
        LastMinute(totals)
    }

    /// Takes the totals since the start, and returns their growth in the last minute.
    ///
    /// A busy beginning of the minute must not hide a weak end. So a weak side gets the time up to now with its highest share.
    pub fn check(&mut self, now_ns: i64, total: Share) -> Share {
        if self.0.back().is_some_and(|(at_ns, _)| now_ns - at_ns >= NANOS_PER_SECOND) {
            self.0.push_back((now_ns, total));
        }
        while (now_ns - self.0[0].0) / NANOS_PER_SECOND > SECONDS {
            self.0.pop_front();
        }
        // A late packet lowers the total.
        let since = |(at_ns, old): &(i64, Share)| Share {
            messages: total.messages.saturating_sub(old.messages),
            lost: total.lost.saturating_sub(old.lost),
            seconds: (now_ns - at_ns) / NANOS_PER_SECOND,
        };
        let percent = |share: Share| weak_percent(share.lost, share.messages);
        let shorter = self.0.iter().map(since).filter(|share| share.seconds >= SECONDS_MIN);
        shorter.fold(since(&self.0[0]), |worst, share| if percent(share) > percent(worst) { share } else { worst })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_counts_for_one_minute() {
        let mut minute = LastMinute::new(0);
        for second in 1..1_000 {
            let total = Share { messages: 10 * second, lost: if second < 500 { 0 } else { 7 }, seconds: 0 };
            let lost = if (500..560).contains(&second) { 7 } else { 0 };
            let share = minute.check(second as i64 * NANOS_PER_SECOND, total);
            assert_eq!((share.messages, share.lost), (10 * second.min(60), lost), "{second}");
            assert!(minute.0.len() <= 62);
        }
        assert_eq!(minute.check(1_068 * NANOS_PER_SECOND, Share::default()).seconds, 0, "after a stall");
    }
}
