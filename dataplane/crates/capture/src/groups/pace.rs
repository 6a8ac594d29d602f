//! The pauses of a whole feed. No I/O.

use sluice_base::units::NANOS_PER_SECOND;

/// After a pause of this length, a new trading day begins. A short outage must not look like that.
const NIGHT_NS: i64 = 600 * NANOS_PER_SECOND;
/// A thin feed can send in each second of a shorter time by chance.
const BUSY_NS_MIN: i64 = 30 * NANOS_PER_SECOND;

/// The first and the last check that found a packet, since the last pause of over a second.
#[derive(Default)]
pub(super) struct Pace(Option<(i64, i64)>);

impl Pace {
    /// Notes a packet at a monotonic time. Returns whether it ends a night.
    pub fn note(&mut self, now_ns: i64) -> bool {
        let (first_ns, last_ns) = self.0.unwrap_or((now_ns, now_ns));
        self.0 = Some((if now_ns - last_ns > NANOS_PER_SECOND { now_ns } else { first_ns }, now_ns));
        now_ns - last_ns >= NIGHT_NS
    }

    /// Whether packets came in each second of a heartbeat's time. A stop after that is no pause between heartbeats.
    pub fn was_busy(&self, heartbeat_ns: i64) -> bool {
        self.0.is_some_and(|(first_ns, last_ns)| last_ns - first_ns >= heartbeat_ns.max(BUSY_NS_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_steady_traffic_is_busy_and_only_a_long_pause_is_a_night() {
        let mut pace = Pace::default();
        for second in (0..=40).chain([70, 100, 700, 701]) {
            assert_eq!(pace.note(second * NANOS_PER_SECOND), second == 700);
            assert_eq!(pace.was_busy(33 * NANOS_PER_SECOND), (33..=40).contains(&second));
        }
    }
}
