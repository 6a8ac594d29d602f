//! When a source with a fixed speed may return its bytes: spread over the time of a ledger, with ledgers at even intervals.

/// The time in which a source writes one ledger. Byte `k` of `bytes` is due at `window · k / bytes` after the first read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    started_ns: i64,
    window_ns: i64,
    bytes: u64,
}

impl Window {
    /// A ledger of `bytes` that begins at `now`. Panics if the window is negative.
    pub fn begin(window_ns: i64, bytes: u64, now: i64) -> Window {
        assert!(window_ns >= 0, "a window lasts {window_ns} ns");
        Window { started_ns: now, window_ns, bytes }
    }

    /// When a read that ends with byte `end` is complete.
    pub fn due_ns(&self, end: u64) -> i64 {
        if self.bytes == 0 {
            return self.started_ns;
        }
        let after = i128::from(self.window_ns) * i128::from(end.min(self.bytes)) / i128::from(self.bytes);
        // At most the window, which is an i64.
        self.started_ns.saturating_add(after as i64)
    }

    /// Bytes that are due at `now`.
    pub fn due_bytes(&self, now: i64) -> u64 {
        let elapsed = now.saturating_sub(self.started_ns);
        if elapsed >= self.window_ns {
            return self.bytes;
        }
        // Here the window is longer than the elapsed time. So it is not 0, and the result is below the length.
        (i128::from(elapsed.max(0)) * i128::from(self.bytes) / i128::from(self.window_ns)) as u64
    }
}

/// When ledgers begin: the first at once, the others at even intervals after it. A late ledger begins new intervals, so that ledgers
/// never come in a burst.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LedgerSchedule {
    interval_ns: i64,
    next_ns: Option<i64>,
    late: bool,
}

impl LedgerSchedule {
    /// One ledger every `interval_ns`; 0 is without a pause. Panics if the interval is negative.
    pub fn new(interval_ns: i64) -> LedgerSchedule {
        assert!(interval_ns >= 0, "an interval of {interval_ns} ns");
        LedgerSchedule { interval_ns, next_ns: None, late: false }
    }

    /// When the next ledger begins. Each call is another ledger.
    pub fn begin_ns(&mut self, now: i64) -> i64 {
        let due = self.next_ns.map_or(now, |next| next.max(now));
        self.next_ns = Some(due.saturating_add(self.interval_ns));
        due
    }

    /// The next ledger is not ready in time: the intervals begin again with it.
    pub fn late(&mut self) {
        self.late = true;
    }

    /// The ledger begins at `now`. If only the core woke up late, the intervals stay.
    pub fn begun(&mut self, now: i64) {
        if std::mem::take(&mut self.late) {
            self.next_ns = Some(now.saturating_add(self.interval_ns));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_waits_for_its_last_byte() {
        let window = Window::begin(7_500_000, 15_196_160, 1000);
        assert_eq!(window.due_ns(0), 1000);
        assert_eq!(window.due_ns(262_144), 1000 + 129_380);
        assert_eq!(window.due_ns(15_196_160), 1000 + 7_500_000);
        assert_eq!(window.due_ns(u64::MAX), 1000 + 7_500_000, "a read that goes beyond the end");
        for end in [0, 1, 2, 262_144, 7_000_001, 15_196_159, 15_196_160] {
            let due_bytes = window.due_bytes(window.due_ns(end) + 1);
            assert!((end..=end + 3).contains(&due_bytes), "{end}: {due_bytes} at the ns after");
        }
        assert_eq!((window.due_bytes(0), window.due_bytes(i64::MAX)), (0, 15_196_160));
        let instant = Window::begin(0, 100, 5);
        assert_eq!((instant.due_ns(1), instant.due_ns(100)), (5, 5), "a window of zero waits for nothing");
        assert_eq!(instant.due_bytes(5), 100);
        assert_eq!(Window::begin(9, 0, 5).due_ns(0), 5, "an empty ledger");
        let long = Window::begin(i64::MAX, u64::MAX, 0);
        assert_eq!(long.due_ns(u64::MAX), i64::MAX);
    }

    #[test]
    fn ledgers_begin_at_even_intervals_and_late_ones_begin_new_intervals() {
        let mut schedule = LedgerSchedule::new(600);
        assert_eq!(schedule.begin_ns(1000), 1000, "the first at once");
        assert_eq!(schedule.begin_ns(1100), 1600);
        assert_eq!(schedule.begin_ns(2199), 2200, "the intervals do not drift");
        assert_eq!(schedule.begin_ns(5000), 5000, "late: at once");
        assert_eq!(schedule.begin_ns(5000), 5600, "the lost time is not caught up");
        schedule.begun(5610);
        assert_eq!(schedule.begin_ns(5700), 6200, "a core that wakes up late does not move the intervals");
        schedule.late();
        schedule.begun(6300);
        assert_eq!(schedule.begin_ns(6400), 6900, "a ledger that was not ready is");
        let mut free = LedgerSchedule::new(0);
        assert_eq!((free.begin_ns(1), free.begin_ns(2)), (1, 2));
    }
}
