//! The trading day that the verdict judges. No I/O; times are monotonic.
//!
//! A day ends at the close, or when all channels have their end mark. It stays the current one until the next day begins.
//! An outage or a restart of the numbers ends no day, because that would hide the losses before it.

use sluice_base::units::NANOS_PER_SECOND;

/// An arbiter counts its streams once a second. After this time, a check has seen each new one.
pub(super) const COUNTED_NS: i64 = 2 * NANOS_PER_SECOND;
/// The last gaps of a day show only after its end. Later losses, such as those before the opening, belong to the next day.
const LAST_GAPS_NS: i64 = 60 * NANOS_PER_SECOND;

#[derive(Default)]
pub(super) struct TradingDay {
    /// `None` before the first check.
    was_open: Option<bool>,
    closed_ns: Option<i64>,
    marked_ns: Option<i64>,
    /// Losses up to this time belong to earlier days.
    pub after_ns: Option<i64>,
}

impl TradingDay {
    pub fn check_hours(&mut self, now_ns: i64, is_open: bool) {
        if self.was_open.replace(is_open) == Some(true) && !is_open {
            self.closed_ns = Some(now_ns);
        }
        if let Some(closed_ns) = self.closed_ns.take_if(|_| is_open) {
            self.begin(closed_ns, now_ns);
        }
    }

    /// All channels have their end mark.
    pub fn end_sessions(&mut self, now_ns: i64) {
        self.marked_ns.get_or_insert(now_ns);
    }

    /// A channel begins another session.
    pub fn begin_session(&mut self, now_ns: i64) {
        if let Some(marked_ns) = self.marked_ns.take() {
            self.begin(marked_ns, now_ns);
        }
    }

    fn begin(&mut self, ended_ns: i64, now_ns: i64) {
        // The gap of a lost morning can show before its session does.
        let after_ns = (now_ns - COUNTED_NS).clamp(ended_ns, ended_ns + LAST_GAPS_NS);
        self.after_ns = self.after_ns.max(Some(after_ns));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60 * NANOS_PER_SECOND;

    #[test]
    fn only_a_day_that_has_ended_gives_way_to_the_next() {
        let mut day = TradingDay::default();
        day.check_hours(0, false);
        day.check_hours(10 * MINUTE, true);
        day.begin_session(20 * MINUTE);
        day.check_hours(30 * MINUTE, false);
        assert_eq!(day.after_ns, None, "the first opening, a failover and the close");
        day.check_hours(90 * MINUTE, true);
        assert_eq!(day.after_ns, Some(31 * MINUTE));
        day.end_sessions(100 * MINUTE);
        day.begin_session(100 * MINUTE + 1);
        assert_eq!(day.after_ns, Some(100 * MINUTE));
    }
}
