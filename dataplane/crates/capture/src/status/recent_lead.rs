//! The lead of each stream in the last seconds. A run can last a week, so its median hides a line that has just become late. No I/O.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use sluice_base::units::{NANOS_PER_SECOND, Side};
use sluice_feed::arbiter::delays::{Delays, LATE_NS};

/// The shortest time that is judged. A quiet stream gets a longer one, until it has [`PACKETS_MIN`] packets.
const SECONDS_MIN: i64 = 10;
const SECONDS_MAX: i64 = 60;
/// A single late packet must not decide.
const PACKETS_MIN: u64 = 3;
/// A side counts as late, or as on time again, only with so many packets. With fewer, a pause of the sender can look the same.
const SIDE_PACKETS_MIN: u64 = 20;

/// A stream's `recent_lead` in the status.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(super) struct RecentLead {
    /// Of side A over side B.
    mean_ns: i64,
    packets: u64,
    seconds: i64,
    /// The letter of the side on which most of these packets were late.
    late: Option<char>,
}

/// By stream: its sums of the last minute, each with the monotonic time at which it was first seen. The oldest comes first.
#[derive(Default)]
pub(super) struct RecentLeads(BTreeMap<String, VecDeque<(i64, Delays)>>);

impl RecentLeads {
    /// Takes the sums of the last report.
    pub fn note(&mut self, all: BTreeMap<String, Delays>, now_ns: i64) {
        self.0.retain(|stream, _| all.contains_key(stream));
        for (stream, delays) in all {
            let seen = self.0.entry(stream).or_insert_with(|| [(now_ns - NANOS_PER_SECOND, Delays::default())].into());
            let &(last_ns, last) = seen.back().expect("the newest one stays");
            if (last.lead, last.latency) != (delays.lead, delays.latency) && now_ns - last_ns >= NANOS_PER_SECOND {
                seen.push_back((now_ns, delays));
            }

            // One older entry stays, because it has the sums at the beginning of the minute.
            while seen.get(1).is_some_and(|(at_ns, _)| now_ns - at_ns >= SECONDS_MAX * NANOS_PER_SECOND) {
                seen.pop_front();
            }
        }
    }

    /// `None` if no packet of the last minute came on both sides.
    pub fn of(&self, stream: &str, now_ns: i64) -> Option<RecentLead> {
        let seen = self.0.get(stream)?;
        let (_, newest) = seen.back()?;
        let since =
            |(at_ns, old): &(i64, Delays)| between(old, newest, ((now_ns - at_ns) / NANOS_PER_SECOND).min(SECONDS_MAX));

        let is_enough = |lead: &RecentLead| lead.seconds >= SECONDS_MIN && lead.packets >= PACKETS_MIN;
        seen.iter().rev().filter_map(since).find(is_enough).or_else(|| since(seen.front()?))
    }

    /// Whether a side is late in some streams. `None` if too few packets show it.
    pub fn is_late(&self, side: Side, now_ns: i64) -> Option<bool> {
        let (mut packets, mut late_packets) = (0, 0);
        let leads = self.0.keys().filter_map(|stream| self.of(stream, now_ns));
        for lead in leads.filter(|lead| lead.seconds >= SECONDS_MIN) {
            packets += lead.packets;
            late_packets += if lead.late == Some(side.letter()) { lead.packets } else { 0 };
        }

        match late_packets {
            SIDE_PACKETS_MIN.. => Some(true),
            0 if packets >= SIDE_PACKETS_MIN => Some(false),
            _ => None,
        }
    }
}

fn between(old: &Delays, new: &Delays, seconds: i64) -> Option<RecentLead> {
    let lead = new.lead.since(old.lead);
    if let Some(mean_ns) = lead.mean_ns() {
        let is_late = |side: &Side| 2 * new.late[side.index()].saturating_sub(old.late[side.index()]) > lead.packets;
        let late = [Side::A, Side::B].into_iter().find(is_late).map(Side::letter);
        return Some(RecentLead { mean_ns, packets: lead.packets, seconds, late });
    }

    // The arbiter compares only equal packets that are at most 4,096 messages apart. Send times have no such limit.
    let [a, b] = [0, 1].map(|side| new.latency[side].since(old.latency[side]));
    let mean_ns = b.mean_ns()?.saturating_sub(a.mean_ns()?);
    let late = (mean_ns.saturating_abs() >= LATE_NS).then(|| if mean_ns < 0 { Side::A } else { Side::B }.letter());
    Some(RecentLead { mean_ns, packets: a.packets.min(b.packets), seconds, late })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_side_is_late_while_its_copies_are() {
        let (mut leads, mut sums, mut changes) = (RecentLeads::default(), Delays::default(), Vec::new());
        for second in 1..=100 {
            sums.lead.packets += 5;
            sums.late[1] += if (40..60).contains(&second) { 5 } else { 0 };
            leads.note([("s".into(), sums)].into(), second * NANOS_PER_SECOND);
            changes.push([Side::A, Side::B].map(|side| leads.is_late(side, second * NANOS_PER_SECOND)));
        }
        changes.dedup();
        assert_eq!(changes, [[None; 2], [Some(false); 2], [Some(false), Some(true)], [Some(false); 2]]);
    }

    #[test]
    fn a_new_route_shows_after_ten_seconds_and_a_silence_after_a_minute() {
        let (mut leads, mut sums) = (RecentLeads::default(), Delays::default());
        for second in 1..=1_100 {
            if second <= 1_020 {
                sums.lead.packets += 1;
                sums.lead.sum_ns += if second > 1_000 { -10_000_000 } else { 9_000 };
                sums.late[0] += u64::from(second > 1_000);
            }
            leads.note([("s".into(), sums)].into(), second * NANOS_PER_SECOND);

            let found = leads.of("s", second * NANOS_PER_SECOND).map(|lead| (lead.mean_ns, lead.late));
            match second {
                ..=1_000 => assert_eq!(found, Some((9_000, None)), "{second}"),
                1_010..1_080 => assert_eq!(found, Some((-10_000_000, Some('A'))), "{second}"),
                1_080.. => assert_eq!(found, None, "{second}"),
                _ => {}
            }
            assert!(leads.0["s"].len() <= 61);
        }
    }
}
