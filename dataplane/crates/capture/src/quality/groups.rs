//! The configured groups in the report of a day.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::metrics::number_text::lasting;

use super::instant;
use crate::groups::GroupRow;

/// One group of one side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupDay {
    feed: String,
    side: String,
    address: SocketAddr,
    packets: u64,
    lost: u64,
    /// The sum of its silences within the trading hours.
    silent_ns: u64,
    /// The capture time of its last packet.
    last_ns: Option<i64>,
}

impl GroupDay {
    pub(crate) fn of(feed: &str, row: &GroupRow<'_>) -> GroupDay {
        let &GroupRow { side, address, packets, lost, silent_ns, last_ns, .. } = row;
        GroupDay { feed: feed.into(), side: side.into(), address, packets, lost, silent_ns: silent_ns as u64, last_ns }
    }

    fn key(&self) -> (&str, SocketAddr, &str) {
        (&self.feed, self.address, &self.side)
    }

    fn combine(&mut self, other: &GroupDay, with: fn(u64, u64) -> u64) {
        self.packets = with(self.packets, other.packets);
        self.lost = with(self.lost, other.lost);
        self.silent_ns = with(self.silent_ns, other.silent_ns);
        self.last_ns = self.last_ns.or(other.last_ns);
    }
}

/// The totals of this process, minus its `base` from before the day, plus the day's `earlier` processes. The worst come first.
pub(super) fn of_day(totals: &[GroupDay], base: &[GroupDay], earlier: &[GroupDay]) -> Vec<GroupDay> {
    let mut day: BTreeMap<_, _> = totals.iter().map(|group| (group.key(), group.clone())).collect();
    for group in base {
        day.entry(group.key()).and_modify(|own| own.combine(group, u64::saturating_sub));
    }
    for group in earlier {
        day.entry(group.key())
            .and_modify(|own| own.combine(group, u64::saturating_add))
            .or_insert_with(|| group.clone());
    }
    let mut day: Vec<GroupDay> = day.into_values().collect();
    day.sort_by_key(|group| Reverse((group.silent_ns, group.packets == 0, group.lost)));
    day
}

/// Writes the table of one feed.
pub(super) fn render(feed: &str, groups: &[GroupDay], text: &mut String) {
    let own = || groups.iter().filter(|group| group.feed == feed);
    let Some(width) = own().map(|group| group.address.to_string().len()).max() else { return };
    let _ = writeln!(text, "\ngroups of feed {feed}");
    let _ =
        writeln!(text, "  {:<width$} side {:>15} {:>12} {:>10}  last packet", "group", "packets", "lost", "silent for");
    for GroupDay { side, address, packets, lost, silent_ns, last_ns, .. } in own() {
        let silent = lasting(silent_ns / NANOS_PER_SECOND as u64);
        let last = last_ns.map_or_else(|| "none".into(), instant);
        let _ = writeln!(text, "  {address:<width$} {side:<4} {packets:>15} {lost:>12} {silent:>10}  {last}");
    }
}
