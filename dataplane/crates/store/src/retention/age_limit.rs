//! The limit on the age of segments. A wall clock that jumps forward makes all segments look old, so retention then deletes slowly.

use sluice_base::units::NANOS_PER_SECOND;

use super::{BOUNDS, RetentionTask};
use crate::segments::inventory::{Inventory, SWEEP_EVERY_NS};

/// A wall clock that gained this much on the monotonic clock was set, not adjusted: NTP changes it by 0.5 ms in a second, or 43 s in a day.
const STEP_NS: i64 = 60 * NANOS_PER_SECOND;

impl RetentionTask {
    /// The name of the limit, if the oldest segment must go because of its age. `doubt` gets a warning about the clock.
    pub(super) fn over_age(
        &mut self,
        inventory: &Inventory,
        utc_ns: i64,
        monotonic_ns: i64,
        doubt: &mut Option<String>,
    ) -> Option<&'static str> {
        let most = self.retention.age_ns_max?;
        let offset = utc_ns.saturating_sub(monotonic_ns);
        let gained = offset.saturating_sub(*self.offset_ns.get_or_insert(offset));
        if inventory.oldest_age(utc_ns, monotonic_ns)? <= most {
            (self.doubtful, self.offset_ns) = (false, Some(offset));
            return None;
        }
        // A part without a writer has only old segments, also with a right clock.
        if self.others.has_young() && gained <= STEP_NS {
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
            if inventory.is_last() || monotonic_ns < self.age_again {
                return None;
            }
            self.age_again = monotonic_ns + SWEEP_EVERY_NS;
        }
        Some(BOUNDS[1])
    }
}
