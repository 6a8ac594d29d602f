//! The limit on the age of segments. A wall clock that jumps forward makes all segments look old, so retention then deletes slowly.

use sluice_base::units::NANOS_PER_SECOND;

use crate::segments::inventory::{Inventory, SWEEP_EVERY_NS};

/// A wall clock that gained this much on the monotonic clock was set, not adjusted: NTP changes it by 0.5 ms in a second, or 43 s in a day.
const STEP_NS: i64 = 60 * NANOS_PER_SECOND;

/// What the limit knows about the clock.
#[derive(Debug, Default)]
pub(super) struct AgeLimit {
    /// Wall clock minus monotonic clock, when no segment was too old the last time.
    offset_ns: Option<i64>,
    /// The wall clock seems to be wrong.
    doubtful: bool,
    /// With such a clock, the earliest time of the next deletion, monotonic ns.
    again_ns: Option<i64>,
}

impl AgeLimit {
    /// Whether the oldest segment must go, because it is older than `most` ns. `doubt` gets a warning about the clock.
    pub(super) fn deletes(
        &mut self,
        most: i64,
        inventory: &Inventory,
        other_part_has_young: bool,
        (utc_ns, monotonic_ns): (i64, i64),
        doubt: &mut Option<String>,
    ) -> bool {
        let offset = utc_ns.saturating_sub(monotonic_ns);
        let gained = offset.saturating_sub(*self.offset_ns.get_or_insert(offset));
        let Some(age_ns) = inventory.oldest_age(utc_ns, monotonic_ns) else { return false };
        if age_ns <= most {
            (self.doubtful, self.offset_ns) = (false, Some(offset));
            return false;
        }
        // A part without a writer has only old segments, also with a right clock.
        if other_part_has_young && gained <= STEP_NS {
            self.doubtful = false;
        } else if !self.doubtful && (gained > STEP_NS || inventory.all_older(most, utc_ns, monotonic_ns)) {
            self.doubtful = true;
            let why = if gained > STEP_NS {
                format!("the wall clock was set forward by {} s", gained / NANOS_PER_SECOND)
            } else {
                "even the newest sealed segment is older than retain_age".to_string()
            };
            *doubt = Some(format!(
                "{why}: the newest segment stays, and the others are deleted one at a time, every {} s; check the clock",
                SWEEP_EVERY_NS / NANOS_PER_SECOND
            ));
        }
        if self.doubtful {
            if inventory.is_last() || self.again_ns.is_some_and(|again_ns| monotonic_ns < again_ns) {
                return false;
            }
            self.again_ns = Some(monotonic_ns + SWEEP_EVERY_NS);
        }
        true
    }
}
