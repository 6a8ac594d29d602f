//! Ages by a wall clock that may be set.

use sluice_base::units::NANOS_PER_SECOND;

/// A larger jump of the wall clock counts as a step: more than the 37 s between TAI and UTC, less than any useful age limit.
const CLOCK_STEP_NS: i64 = 60 * NANOS_PER_SECOND;

/// Computes ages. If the clock is set forward, no ledger gets older.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct WallClock {
    /// Wall clock minus monotonic clock, at the last call.
    offset_ns: Option<i64>,
    /// Sum of all steps forward.
    stepped_ns: i64,
    /// Timestamps below it are from before the last step.
    before_ns: i64,
}

impl WallClock {
    pub fn update(&mut self, now: i64, utc_ns: i64) {
        let offset = utc_ns.saturating_sub(now);
        let gained = self.offset_ns.replace(offset).map_or(0, |before| offset.saturating_sub(before));
        let seconds = gained / NANOS_PER_SECOND;
        if gained > CLOCK_STEP_NS {
            self.stepped_ns = self.stepped_ns.saturating_add(gained);
            self.before_ns = utc_ns - gained / 2;
            sluice_base::log::warn!(seconds, "the wall clock was set forward: this deletes no stored ledgers");
        } else if gained < -CLOCK_STEP_NS {
            // It takes back earlier steps forward.
            self.stepped_ns = self.stepped_ns.saturating_add(gained).max(0);
            self.before_ns = if self.stepped_ns == 0 { i64::MIN } else { self.before_ns };
            sluice_base::log::warn!(seconds, "the wall clock was set back");
        }
    }

    pub fn age_ns(&self, completed_ns: i64, utc_ns: i64) -> i64 {
        let stepped_ns = if completed_ns < self.before_ns { self.stepped_ns } else { 0 };
        utc_ns.saturating_sub(completed_ns).saturating_sub(stepped_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_set_forward_makes_nothing_older() {
        const DAY_NS: i64 = 86_400 * NANOS_PER_SECOND;
        let mut clock = WallClock::default();
        clock.update(0, DAY_NS);
        clock.update(10 * NANOS_PER_SECOND, DAY_NS + 69 * NANOS_PER_SECOND);
        assert_eq!(clock.age_ns(DAY_NS, DAY_NS + 69 * NANOS_PER_SECOND), 69 * NANOS_PER_SECOND, "a minute is none");
        let utc_ns = 3 * DAY_NS;
        clock.update(20 * NANOS_PER_SECOND, utc_ns);
        assert_eq!(clock.age_ns(DAY_NS, utc_ns), 79 * NANOS_PER_SECOND);
        assert_eq!(clock.age_ns(utc_ns, utc_ns + 5), 5, "what came after it has the new clock's stamp");
        clock.update(30 * NANOS_PER_SECOND, DAY_NS + 89 * NANOS_PER_SECOND);
        let later = DAY_NS + 189 * NANOS_PER_SECOND;
        clock.update(130 * NANOS_PER_SECOND, later);
        assert_eq!(clock.age_ns(DAY_NS, later), 189 * NANOS_PER_SECOND, "set right again: time passes as before");
    }
}
