//! What all channels together show: the times with a capture, and the times in which each channel is expected.

use std::collections::HashMap;

use sluice_base::units::NANOS_PER_SECOND;

use super::channels::Channel;
use super::facts::Question;
use super::session::Session;
use super::time_set::TimeSet;
use crate::coverage::time_range::TimeRange;

/// A shorter pause of all channels in a file counts as captured time. A longer one can be a file that was left out.
const FILE_PAUSE_NS: i64 = 3_600 * NANOS_PER_SECOND;

pub(super) struct Timeline {
    /// From the first to the last known time.
    pub extent: TimeRange,
    /// The time of the first packet of all channels.
    pub first_packet_ns: i64,
    /// A process was running, or a file has packets.
    pub captured: TimeSet,
    /// Each run of a live capture.
    processes: TimeSet,
    /// By protocol.
    dates_with_data: HashMap<String, TimeSet>,
    /// No session shows that the feeds lack end marks. This decides for a channel that has no packet, and so no known protocol.
    pub expects_end_marks: bool,
}

impl Timeline {
    /// The time from `future_ns` on counts as captured.
    pub(super) fn of(channels: &[Channel], is_running: bool, future_ns: Option<i64>) -> Timeline {
        let processes = TimeSet::of(channels.iter().flat_map(|channel| channel.capture_times.ranges()).copied());
        let mut of_files = Vec::<TimeRange>::new();
        let mut dates = HashMap::<String, Vec<TimeRange>>::new();
        for channel in channels {
            let sessions = channel.sessions.iter().map(|session| session.times);
            of_files.extend(channel.imported().ranges());
            dates.entry(channel.protocol.clone()).or_default().extend(sessions.map(TimeRange::dates));
        }
        let sessions = || channels.iter().flat_map(|channel| &channel.sessions);
        let expects_end_marks = sessions().next().is_none() || sessions().any(Session::has_marked_protocol);
        let extent =
            sessions().map(|session| session.times).chain(processes.hull()).reduce(TimeRange::hull).unwrap_or_default();
        let of_files = TimeSet::of(of_files).bridged(FILE_PAUSE_NS);
        let future = is_running.then(|| TimeRange::since(processes.hull().unwrap_or(extent).to_ns));
        let future = future.into_iter().chain(future_ns.map(TimeRange::since));
        let captured = TimeSet::of(of_files.ranges().iter().chain(processes.ranges()).copied().chain(future));
        let dates_with_data = dates.into_iter().map(|(protocol, dates)| (protocol, TimeSet::of(dates))).collect();
        let first_packet_ns = sessions().map(|session| session.times.from_ns).min().unwrap_or(extent.from_ns);
        Timeline { extent, first_packet_ns, captured, processes, dates_with_data, expects_end_marks }
    }

    /// The asked time that is a loss if no channel is expected in it, such as a date between two imports.
    pub(super) fn needing_capture(&self, question: &Question, asked: TimeRange) -> TimeSet {
        if (question.times.is_some() || question.day.is_some()) && !question.is_between_packets() {
            let start_ns = question.begins_with_data.then_some(self.extent.from_ns);
            let end_ns = question.ends_with_data.then_some(self.extent.to_ns);
            let closed = TimeSet::one(asked.closed_by(self.extent));
            if start_ns.or(end_ns).is_some() { closed.within(TimeRange::between(start_ns, end_ns)) } else { closed }
        } else if asked != TimeRange::ALWAYS && self.extent.has_length() {
            TimeSet::one(self.extent).within(asked)
        } else {
            TimeSet::default()
        }
    }

    /// The times for which a channel needs a proof, without regard to the trading hours.
    pub(super) fn expected(&self, channel: &Channel) -> TimeSet {
        let since = TimeRange::between(channel.since_ns, channel.until_ns);
        if channel.capture_periods.is_empty() {
            return self.dates_with_data[&channel.protocol].within(since);
        }
        // A configuration holds until the next start. The first one also holds for the time before it.
        let processes = self.processes.ranges();
        let configured =
            (0..processes.len()).filter(|&nth| channel.capture_times.overlaps(processes[nth])).map(|nth| {
                let start_ns = (nth > 0).then_some(processes[nth].from_ns);
                TimeRange::between(start_ns, processes.get(nth + 1).map(|next| next.from_ns))
            });
        let imported = channel.sessions.iter().filter(|session| !channel.capture_times.overlaps(session.times));
        TimeSet::of(configured.chain(imported.map(|session| session.times))).within(since)
    }
}
