//! The distance of each NIC's clock from the host's, for the health, the metrics and the daily report.
//!
//! It only reports. The XDP program decides for each frame which time it gets.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use serde_json::{Value, json};
use sluice_base::sys::net::nic_time::ClockDistance;
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_runtime::metrics::number_text::ahead_or_behind;
use sluice_runtime::metrics::table::{Metric, Sample, Source};

const DISTANCE: Metric = Metric::gauge(
    "sluice_capture_nic_clock_distance_seconds",
    &["interface"],
    "How far the clock of a NIC with hardware timestamps is ahead of the host's, without the leap seconds if it counts TAI",
);

/// The frames count once so many of their readings in a row were too far. A frame that has waited for the kernel looks like one
/// of a slow clock, and on a quiet link it can be the only one of its second.
const FAR_READINGS_MIN: u32 = 3;

pub fn metrics() -> Vec<Metric> {
    vec![DISTANCE]
}

/// The result of one check, about once a second.
#[derive(Clone, Copy)]
pub struct Reading {
    /// From the clock's device. This is exact, and works on an idle link too.
    pub clock: Option<ClockDistance>,
    /// The smallest of the frames since the last check. Only this shows a driver whose timestamps do not follow its clock.
    pub frames: Option<ClockDistance>,
}

#[derive(Default)]
struct NicClock {
    distance: Option<ClockDistance>,
    /// Since the daily report took it.
    largest_ns: Option<i64>,
    far_readings: u32,
}

/// By interface.
#[derive(Default)]
pub struct NicClocks(Mutex<BTreeMap<String, NicClock>>);

impl NicClocks {
    pub fn note(&self, interface: &str, reading: Reading) {
        let mut all = self.all();
        let nic = all.entry(interface.into()).or_default();
        if let Some(frames) = reading.frames {
            nic.far_readings = if frames.is_healthy() { 0 } else { nic.far_readings.saturating_add(1) };
        }
        let far_clock = reading.clock.filter(|clock| !clock.is_healthy());
        let far_frames = reading.frames.filter(|_| nic.far_readings >= FAR_READINGS_MIN);
        nic.distance = far_clock.or(far_frames).or(reading.clock);
        let distances_ns = nic.distance.iter().map(|distance| distance.ns).chain(nic.largest_ns);
        nic.largest_ns = distances_ns.max_by_key(|ns| ns.unsigned_abs());
    }

    /// The largest distance of each NIC since the last call.
    pub fn take_largest_ns(&self) -> BTreeMap<String, i64> {
        self.all().iter_mut().filter_map(|(interface, nic)| Some((interface.clone(), nic.largest_ns.take()?))).collect()
    }

    fn distances(&self) -> Vec<(String, ClockDistance)> {
        self.all().iter().filter_map(|(interface, nic)| Some((interface.clone(), nic.distance?))).collect()
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, NicClock>> {
        self.0.lock().expect("no thread panics while it holds this lock")
    }
}

impl Source for NicClocks {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (interface, distance) in self.distances() {
            out.push(DISTANCE.sample(&[&interface], distance.ns as f64 / 1e9));
        }
    }

    fn status(&self) -> (&'static str, Value) {
        let row = |(interface, distance): (String, ClockDistance)| json!({"interface": interface, "distance_ns": distance.ns, "healthy": distance.is_healthy()});
        ("nic_clocks", self.distances().into_iter().map(row).collect())
    }

    fn health(&self, _now: i64, out: &mut Vec<Sign>) {
        for (interface, distance) in self.distances().into_iter().filter(|(_, distance)| !distance.is_healthy()) {
            let effect = match distance.is_usable() {
                true => "and so are the stored times of its frames",
                false => "so its frames get the software timestamp",
            };
            let distance = ahead_or_behind(distance.ns);
            let what = format!("the clock of {interface} is {distance} the host's, {effect}: check ptp4l and phc2sys");
            out.push(Sign::new(HealthReason::NicClock, SignRule::Holds, interface, what));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_far_clock_counts_at_once_and_late_frames_only_if_they_stay_late() {
        let clocks = NicClocks::default();
        let distance = |micros: i64| ClockDistance { ns: micros * 1_000 };
        for (clock_us, frames_us, is_healthy) in [
            (Some(5_000), None, true),
            (Some(-5_001), None, false),
            (Some(1), Some(-900_000), true),
            (Some(1), Some(-30), true),
            (Some(1), Some(-8_000), true),
            (Some(1), None, true),
            (Some(1), Some(-8_000), true),
            (Some(1), Some(-8_000), false),
            (None, Some(-7_000), false),
            (Some(1), Some(-30), true),
        ] {
            clocks.note("eth1", Reading { clock: clock_us.map(distance), frames: frames_us.map(distance) });
            let mut signs = Vec::new();
            clocks.health(0, &mut signs);
            assert_eq!(signs.is_empty(), is_healthy, "{clock_us:?} {frames_us:?}");
        }
        assert_eq!(clocks.take_largest_ns()["eth1"], -8_000_000);
        assert!(clocks.take_largest_ns().is_empty(), "the next day begins without it");
    }
}
