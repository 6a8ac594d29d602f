//! The largest errors of the clocks on a day.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sluice_runtime::metrics::number_text::{ahead_or_behind, nanos};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockErrors {
    /// The largest error bound of the host's clock that the kernel had.
    pub host_bound_ns: Option<i64>,
    /// Whether the kernel had no bound at some time.
    pub host_was_unbounded: bool,
    /// For each interface with hardware timestamps, the largest distance of its clock from the host's. Negative: behind.
    pub nic_distances_ns: BTreeMap<String, i64>,
}

impl ClockErrors {
    /// Adds another part of the day.
    pub fn join(&mut self, other: ClockErrors) {
        self.host_bound_ns = self.host_bound_ns.max(other.host_bound_ns);
        self.host_was_unbounded |= other.host_was_unbounded;
        for (interface, distance_ns) in other.nic_distances_ns {
            let largest_ns = self.nic_distances_ns.entry(interface).or_default();
            *largest_ns = std::cmp::max_by_key(*largest_ns, distance_ns, |ns| ns.unsigned_abs());
        }
    }

    pub(super) fn render(&self, text: &mut String) {
        let bound = match (self.host_bound_ns.map(nanos), self.host_was_unbounded) {
            (None, _) => "unknown".into(),
            (Some(bound), true) => format!("unknown for a part of the day, otherwise {bound}"),
            (Some(bound), false) => bound,
        };
        *text += &format!("  largest error bound of the host's clock: {bound}\n");
        for (interface, distance_ns) in &self.nic_distances_ns {
            *text += &format!(
                "  largest distance of the clock of {interface}: {} the host's\n",
                ahead_or_behind(*distance_ns)
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_keeps_its_largest_errors_and_a_time_without_a_bound() {
        let mut day = ClockErrors::default();
        for (host_bound_ns, distance_ns) in [(Some(500_000), 300), (None, -400_000_000), (Some(20_000), 900)] {
            let nic_distances_ns = [("eth1".into(), distance_ns)].into();
            day.join(ClockErrors { host_bound_ns, host_was_unbounded: host_bound_ns.is_none(), nic_distances_ns });
        }
        let mut text = String::new();
        day.render(&mut text);
        let expected = [
            "  largest error bound of the host's clock: unknown for a part of the day, otherwise 500.0 µs",
            "  largest distance of the clock of eth1: 400.0 ms behind the host's",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }
}
