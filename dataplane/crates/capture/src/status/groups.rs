//! The groups of each live feed and its trading hours, in the status, the metrics, the health and the daily report.

use std::sync::Arc;

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule, weak_percent};
use sluice_runtime::metrics::refused::Refused;
use sluice_runtime::metrics::table::Sample;

use super::CaptureStatus;
use crate::groups::{GroupWatch, State};
use crate::metrics::{FEED_OPEN, GROUP_AGE, GROUP_LOST, GROUP_PACKETS, GROUP_SILENT, SIDE_ENDED, SIDE_WEAK};
use crate::plan::FeedView;
use crate::quality::groups::GroupDay;
use crate::stats::ArbiterCounter;

impl CaptureStatus {
    /// Sets the watches of the live feeds, once.
    pub fn set_groups(&self, watches: Vec<Arc<GroupWatch>>) {
        let _ = self.groups.set(watches);
    }

    pub(super) fn watch(&self, feed: &str) -> Option<&GroupWatch> {
        self.groups.get()?.iter().map(Arc::as_ref).find(|watch| watch.feed.name == feed)
    }

    /// The live sides, with a bit for each. The arbiter waits for none between two slow heartbeats, but that is no fault.
    pub(super) fn live_sides(&self, feed: &FeedView) -> u64 {
        let live = feed.counters.get(ArbiterCounter::SidesLive);
        let Some(watch) = self.watch(&feed.name) else { return live };
        let linked = !self.sides_without_link(watch);
        // The arbiter also waits for sides that have sent nothing yet.
        let live = (live | watch.pausing_sides(live != 0)) & (watch.heard_sides() | linked);
        // A side of quiet groups owes no packet, but it must not hide the silence of all others.
        let quiet = watch.quiet_sides();
        if live != 0 || quiet.count_ones() as usize == feed.sides.len() { live | (quiet & linked) } else { live }
    }

    /// The sides that have ended their session, with a bit for each. A side of quiet groups ends with the others.
    pub(super) fn ended_sides(&self, feed: &str) -> u64 {
        let Some(watch) = self.watch(feed) else { return 0 };
        let ended = watch.ended_sides();
        let with_quiet = ended | watch.quiet_sides();
        if ended != 0 && with_quiet.count_ones() as usize == watch.feed.sides.len() { with_quiet } else { ended }
    }

    /// Whether a silence of this side is no fault now.
    pub fn is_excused(&self, feed: &str, side: &str) -> bool {
        let at = self.watch(feed).and_then(|watch| watch.feed.sides.iter().position(|own| own.name == side));
        !self.expects_packets(feed) || at.is_some_and(|at| self.ended_sides(feed) >> at & 1 == 1)
    }

    /// The sides whose interface is missing, down or without a carrier, with a bit for each.
    fn sides_without_link(&self, watch: &GroupWatch) -> u64 {
        let is_down = |name: &str| self.links.get().is_some_and(|links| !links.is_up(name));
        let down = watch.feed.sides.iter().map(|side| side.interface.as_deref().is_some_and(is_down));
        down.enumerate().fold(0, |sides, (at, is_down)| sides | u64::from(is_down) << at)
    }

    pub(super) fn refused_sides(&self, feed: &FeedView) -> Vec<Option<Refused>> {
        self.watch(&feed.name).map(GroupWatch::refused_sides).unwrap_or_default()
    }

    /// Whether a silent side of this feed is a fault: the feed is open, and its first packets are due.
    pub fn expects_packets(&self, feed: &str) -> bool {
        let (now_ns, opening_ns) = (clock::utc_ns(), self.watch(feed).map_or(0, GroupWatch::opening_ns));
        let since_ns = self.feeds.iter().find(|view| view.name == feed).and_then(|view| view.open_since(now_ns));
        since_ns.is_some_and(|since_ns| now_ns.saturating_sub(since_ns) >= opening_ns)
    }

    /// Each group since the start, for the daily report.
    pub fn group_totals(&self) -> Vec<GroupDay> {
        let watches = self.groups.get().into_iter().flatten();
        watches.flat_map(|watch| watch.rows().into_iter().map(|row| GroupDay::of(&watch.feed.name, &row))).collect()
    }

    /// Adds the keys of a feed in `/status`.
    pub(super) fn add_groups_json(&self, feed: &FeedView, json: &mut Value) {
        let watch = self.watch(&feed.name);
        json["expects_packets"] = self.expects_packets(&feed.name).into();
        json["groups"] = json!(watch.map(GroupWatch::rows).unwrap_or_default());
        let down = watch.map_or(0, |watch| self.sides_without_link(watch));
        json["link_down"] = (0..feed.sides.len()).map(|at| down >> at & 1 == 1).collect();
        let ended = self.ended_sides(&feed.name);
        json["sides_ended"] = (0..feed.sides.len()).map(|at| ended >> at & 1 == 1).collect();
        json["lost_in_hours"] = json!(watch.map(GroupWatch::lost_in_hours).unwrap_or_default());
        json["refused"] = json!(watch.map(GroupWatch::doubts).unwrap_or_default());
        json["last_minute"] = json!(watch.map(GroupWatch::last_minute).unwrap_or_default());
    }

    pub(super) fn group_samples(&self, feed: &FeedView, out: &mut Vec<Sample>) {
        out.push(FEED_OPEN.sample(&[&feed.name], feed.open_since(clock::utc_ns()).is_some().into()));
        let ended = self.ended_sides(&feed.name);
        for (at, side) in feed.sides.iter().enumerate() {
            out.push(SIDE_ENDED.sample(&[&feed.name, side], (ended >> at & 1 == 1).into()));
        }
        let Some(watch) = self.watch(&feed.name) else { return };
        for row in watch.rows() {
            let labels = [&feed.name, row.side, &row.address.to_string()];
            out.push(GROUP_SILENT.sample(&labels, (row.state == State::Silent).into()));
            out.push(GROUP_PACKETS.sample(&labels, row.packets as f64));
            out.push(GROUP_LOST.sample(&labels, row.lost as f64));
            out.extend(row.age_seconds.map(|seconds| GROUP_AGE.sample(&labels, seconds)));
        }
        for (side, share) in feed.sides.iter().zip(watch.last_minute()) {
            out.push(SIDE_WEAK.sample(&[&feed.name, side], weak_percent(share.lost, share.messages).is_some().into()));
        }
    }

    /// A feed may not name its quiet groups, so only `group_timeout` makes silence a failure.
    pub(super) fn group_sign(&self, feed: &FeedView) -> Option<Sign> {
        let watch = self.watch(&feed.name).filter(|watch| watch.feed.group_timeout.is_some())?;
        let groups = watch.silent()?;
        let cause = watch.refused_silent().map_or(String::new(), |cause| format!("; {}", cause.text()));
        let what = format!("feed \"{}\": silent beside live groups: {groups}{cause}", feed.name);
        Some(Sign::new(HealthReason::GroupSilent, SignRule::Holds, feed.name.clone(), what))
    }
}
