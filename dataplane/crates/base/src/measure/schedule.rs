//! The schedule of a run at a fixed rate.

/// When each record is due. A late record does not move the ones after it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Schedule {
    start_ns: i64,
    interval_ns: f64,
}

impl Schedule {
    /// Record 0 is due at `start_ns`.
    pub fn new(per_second: f64, start_ns: i64) -> Schedule {
        Schedule { start_ns, interval_ns: 1e9 / per_second }
    }

    /// When record `index` is due, to the nearest ns.
    #[inline]
    pub fn due_ns(&self, index: u64) -> i64 {
        self.start_ns + (index as f64 * self.interval_ns + 0.5) as i64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_due_at_the_rate_and_the_schedule_does_not_drift() {
        let due = |per_second, index| Schedule::new(per_second, 7).due_ns(index);
        assert_eq!([0, 1, 2, 3].map(|index| due(3.0, index)), [7, 333_333_340, 666_666_674, 1_000_000_007]);
        assert_eq!(due(0.5, 10), 20_000_000_007);
        assert_eq!(due(1e8, 360_000_000_000 - 1), 3_600_000_000_007 - 10, "an hour at the highest rate");
        assert_eq!(due(1.5e6, 5_400_000_000), 3_600_000_000_007, "an interval that is no whole number of ns");
    }
}
