//! The delays and the bursts of each side, in the status, the metrics and the daily report.

use std::sync::MutexGuard;

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_base::units::Side;
use sluice_runtime::metrics::table::Sample;

use super::CaptureStatus;
use super::recent_lead::RecentLeads;
use crate::metrics::{BURST_AT_MOST, LATENCY_PACKETS, LATENCY_SUM, LEAD_PACKETS, LEAD_SUM};
use crate::plan::FeedView;
use crate::quality::bursts::BurstBound;
use crate::quality::lines::{DelayRecorder, LineDay};

/// What the status remembers of one feed's reports.
#[derive(Default)]
pub(super) struct Lines {
    leads: RecentLeads,
    /// For sides A and B: whether the log has called it late.
    is_late: [bool; 2],
    day: DelayRecorder,
}

impl CaptureStatus {
    fn lines(&self, feed: usize) -> MutexGuard<'_, Lines> {
        self.lines[feed].lock().expect("another thread panicked while it held this lock")
    }

    /// Updates how far each side is ahead of the other one, also when nobody asks for the status.
    /// Writes a log line when a side becomes late, and another one when it is on time again.
    pub(super) fn watch_leads(&self) {
        for (at, feed) in self.feeds.iter().enumerate().filter(|(_, feed)| has_lead(feed)) {
            let Lines { leads, is_late, .. } = &mut *self.lines(at);
            let now_ns = clock::monotonic_ns();
            leads.note(feed.desk.delays(), now_ns);
            feed.desk.ask_sometimes();

            for (side, is_late) in sides(feed).zip(is_late) {
                if leads.is_late(side, now_ns) != Some(!*is_late) {
                    continue;
                }
                *is_late = !*is_late;
                let (feed, side) = (&*feed.name, &*feed.sides[side.index()]);
                match is_late {
                    true => {
                        sluice_base::log::warn!(feed, side, "side is late: it lags 1 ms or more behind the other one")
                    }
                    false => sluice_base::log::info!(feed, side, "side is no longer late"),
                }
            }
        }
    }

    /// Adds the keys of a feed in `/status`.
    pub(super) fn add_lines_json(&self, at: usize, json: &mut Value) {
        let feed = &self.feeds[at];
        let bursts = feed.desk.bursts();
        let of_side = |side: Side| json!({"side": side.letter(), "peaks": BurstBound::of(&bursts, side)});
        json["bursts_at_most"] = sides(feed).map(of_side).collect();

        let leads = &mut self.lines(at).leads;
        let now_ns = clock::monotonic_ns();
        if has_lead(feed) {
            leads.note(feed.desk.delays(), now_ns);
        }
        for stream in json.pointer_mut("/report/streams").and_then(Value::as_array_mut).into_iter().flatten() {
            stream["recent_lead"] = json!(stream["stream"].as_str().and_then(|name| leads.of(name, now_ns)));
        }
    }
}

impl CaptureStatus {
    /// Each side since the start or [`CaptureStatus::begin_day`], as of the last reports.
    pub fn lines_of_day(&self) -> Vec<LineDay> {
        let mut all = Vec::new();
        for (at, feed) in self.feeds.iter().enumerate() {
            let day = &mut self.lines(at).day;
            feed.desk.newest().inspect(|report| day.note(&report.streams));

            let bursts = feed.desk.day_bursts();
            all.extend(sides(feed).map(|side| day.line(&feed.name, side, &bursts)));
        }
        all
    }

    pub fn begin_day(&self) {
        for (at, feed) in self.feeds.iter().enumerate() {
            self.lines(at).day.begin_day();
            feed.desk.begin_day();
        }
    }
}

fn has_lead(feed: &FeedView) -> bool {
    feed.sides.len() > 1 && !feed.from_files
}

fn sides(feed: &FeedView) -> impl Iterator<Item = Side> + use<> {
    (0..feed.sides.len() as u8).map(Side)
}

pub(super) fn samples(feed: &FeedView, out: &mut Vec<Sample>) {
    let bursts = feed.desk.bursts();
    for side in sides(feed) {
        for BurstBound { window_ns, packets, .. } in BurstBound::of(&bursts, side) {
            let window = format!("{}us", window_ns / 1_000);
            out.push(BURST_AT_MOST.sample(&[&feed.name, &side.to_string(), &window], packets as f64));
        }
    }

    for (stream, delays) in feed.desk.delays() {
        out.push(LEAD_SUM.sample(&[&feed.name, &stream], delays.lead.sum_ns as f64 / 1e9));
        out.push(LEAD_PACKETS.sample(&[&feed.name, &stream], delays.lead.packets as f64));
        for (side, latency) in sides(feed).zip(delays.latency) {
            let labels = [&feed.name, &stream, &*side.to_string()];
            out.push(LATENCY_SUM.sample(&labels, latency.sum_ns as f64 / 1e9));
            out.push(LATENCY_PACKETS.sample(&labels, latency.packets as f64));
        }
    }
}
