//! The one rule for "Complete", for captures and stores. It reads no file and no clock.
//!
//! A channel's time is proved between two of its packets if no number is missing between them. That sluice was listening
//! proves nothing. So the work is at the [seams](seam): before, between and behind the sessions of a channel.

mod calendar;
mod channels;
mod facts;
mod seam;
mod session;
#[cfg(test)]
mod tests;
mod times;

use std::collections::HashMap;

use self::calendar::{Calendar, OpenTimes};
use self::channels::Line;
pub(crate) use self::channels::addresses;
pub use self::facts::{Facts, Question, Rules, Run};
pub(super) use self::facts::{Terms, Watch};
use self::seam::Seams;
use self::times::{ALWAYS, TimeSet, Times, dates_of};
use super::fact::{around, meet};
use super::report::{Cause, Channel, Report, Span, State};
use crate::units::{NANOS_PER_SECOND, counted};
use crate::values::day::{DAY_NS, Day};

/// A shorter pause of all channels in a file counts as captured time. A longer one can be a file that was left out.
const FILE_PAUSE_NS: i64 = 3_600 * NANOS_PER_SECOND;

/// Answers a question about a capture or a store.
pub fn judge(facts: Facts, question: &Question) -> Report {
    let Facts { runs, watches, silences, hours, mut spans, kept_from, is_running, has_open_end } = facts;
    let asked = question.times.unwrap_or(ALWAYS);
    let mut lines = channels::lines(runs, watches, silences);
    let scene = Scene::of(&lines, is_running);
    let mut report = Report::default();
    for name in question.without.iter().chain(&question.quiet) {
        if !lines.iter().any(|line| line.is_called(name)) {
            report.warnings.push(format!("no channel has the name or the group {name}"));
        }
    }
    lines.retain(|line| !question.without.iter().any(|name| line.is_called(name)));
    let is_all_left_out = lines.is_empty() && !question.without.is_empty();
    report.warnings.extend(is_all_left_out.then(|| "--without leaves out all channels".into()));
    spans.retain(|span| meet(span.times(), asked));
    let pruned = TimeSet::of(spans.iter().filter(|span| span.cause == Cause::Pruned).map(Span::times));
    let open_times = OpenTimes::new(&hours, around(scene.extent, scene.closed(asked)));
    let mut all_expected = pruned.ranges().to_vec();
    let mut skipped_dates = Vec::new();
    let mut latest_start = None;
    let mut has_proof = false;
    let mut is_closed = true;
    for line in lines {
        let expected = scene.expected(&line).without(&pruned);
        all_expected.extend(expected.ranges());
        let is_expected = expected.meets(asked);
        let is_quiet = line.is_quiet_at(asked.1) || question.quiet.iter().any(|name| line.is_called(name));
        let mut own_asked = asked;
        let mut skipped = Vec::new();
        let mut found = Vec::new();
        if !is_quiet && line.can_prove() {
            let calendar = Calendar::new(&line, &open_times);
            let due = calendar.open.and(&expected);
            let captured = &scene.captured;
            let mut seams =
                Seams { line: &line, calendar: &calendar, due: &due, captured, asked, kept_from, is_running };
            found = seams.judge(question.is_between_packets);
            own_asked = seams.asked;
            found.extend(line.silences.iter().filter(|span| calendar.open.within(span.times()).meets(asked)).cloned());
            skipped = seams.skipped_dates(scene.extent.1);
            let late = line.sessions.first().filter(|first| asked.0 == i64::MIN && first.is_late());
            latest_start = latest_start.max(late.map(|first| first.times.0));
            let oldest = line.sessions.first().filter(|_| asked.0 == i64::MIN && !line.watches.is_empty());
            latest_start = latest_start.max(kept_from.filter(|&from| oldest.is_some_and(|first| first.times.0 < from)));
            has_proof |= is_expected;
            is_closed &= !due.meets(scene.closed(asked));
        }
        if own_asked != asked {
            let proved = report.proved_ns.unwrap_or(asked);
            let from = proved.0.max(own_asked.0);
            report.proved_ns = Some((from, proved.1.min(own_asked.1).max(from)));
        }
        let channel = line.into_channel(own_asked, found);
        skipped_dates.extend(skipped.into_iter().map(|dates| (dates, channel.channel.clone())));
        if is_expected || !channel.spans.is_empty() {
            report.channels.push(channel);
        }
    }
    if !is_all_left_out {
        let unknown = scene.needing_capture(question).without(&TimeSet::of(all_expected));
        let span = |&times| Span::during(Cause::NotRunning, times, seam::NO_CAPTURE.into());
        spans.extend(unknown.ranges().iter().map(span));
    }
    for span in &mut spans {
        (span.from_ns, span.to_ns) = scene.closed(span.times());
    }
    spans.sort_by_key(Span::times);
    report.spans = spans;
    report.channels.sort_by(|a, b| order(a).cmp(&order(b)));
    report.warnings.extend(skipped_text(&skipped_dates));
    if !has_proof && !report.channels.is_empty() {
        report.warnings.push("no channel can prove this time: raw frames and quiet channels prove nothing".into());
    }
    let is_empty = report.all_spans().next().is_none();
    report.is_closed = has_proof && is_closed && is_empty;
    // Without an end, the question can also concern later sessions. An open question must touch a session.
    let is_open = asked.0 == i64::MIN || asked.1 == i64::MAX;
    let has_doubt = (asked.1 == i64::MAX && has_open_end) || (is_open && is_empty && !report.is_closed);
    let best = if has_proof && !has_doubt { State::Complete } else { State::NotProved };
    report.state = report.all_spans().map(|span| span.cause.state()).fold(best, State::max);
    report.complete = report.state == State::Complete;
    if let Some(from) = latest_start.filter(|_| report.complete) {
        // The store begins in the middle of a session, or behind the remains of pruned time.
        let last = report.all_spans().map(|span| span.to_ns).max().filter(|_| asked.1 == i64::MAX);
        report.proved_ns = Some((from, last.unwrap_or(report.proved_ns.unwrap_or(asked).1).max(from)));
    }
    report.end_proved = report.complete || (report.state == State::Incomplete && !has_open_end);
    assert!(!report.complete || !report.channels.is_empty(), "only a channel can prove a time");
    assert!(report.proved_ns.is_none_or(|(from, to)| asked.0 <= from && from <= to), "only asked time is proved");
    report
}

fn order(channel: &Channel) -> (usize, &str, &str) {
    (channel.channel.len(), &channel.channel, &channel.groups)
}

fn skipped_text(skipped: &[(Times, String)]) -> Option<String> {
    let ((first_ns, _), channel) = skipped.iter().min()?;
    let first = Day::at(*first_ns, 0);
    let dates = TimeSet::of(skipped.iter().map(|(dates, _)| *dates));
    let more = match dates.length() / DAY_NS {
        ..=1 => String::new(),
        count => format!(", and channels have none on {}", counted(count as u64 - 1, "later date")),
    };
    Some(format!("channel {channel} has no session on {first}{more}: judge a trading day with --time DATE"))
}

/// What the channels together show.
struct Scene {
    /// From the first to the last known time.
    extent: Times,
    /// Each run of a live capture.
    processes: TimeSet,
    /// A process was running, or a file has packets.
    captured: TimeSet,
    /// By protocol.
    dates_with_data: HashMap<String, TimeSet>,
}

impl Scene {
    fn of(lines: &[Line], is_running: bool) -> Scene {
        let processes = TimeSet::of(lines.iter().flat_map(|line| line.watched.ranges()).copied());
        let mut of_files = Vec::<Times>::new();
        let mut dates = HashMap::<String, Vec<Times>>::new();
        for line in lines {
            let sessions = line.sessions.iter().map(|session| session.times);
            of_files.extend(line.imported().ranges());
            dates.entry(line.protocol.clone()).or_default().extend(sessions.map(dates_of));
        }
        let sessions = lines.iter().flat_map(|line| &line.sessions).map(|session| session.times);
        let extent = sessions.chain(processes.hull()).reduce(around).unwrap_or_default();
        let of_files = TimeSet::of(of_files).bridged(FILE_PAUSE_NS);
        let future = is_running.then_some((processes.hull().unwrap_or(extent).1, i64::MAX));
        let captured = TimeSet::of(of_files.ranges().iter().chain(processes.ranges()).copied().chain(future));
        let dates_with_data = dates.into_iter().map(|(protocol, dates)| (protocol, TimeSet::of(dates))).collect();
        Scene { extent, processes, captured, dates_with_data }
    }

    /// Replaces an open end by that of the data.
    fn closed(&self, (from, to): Times) -> Times {
        let first = if from == i64::MIN { self.extent.0.min(to) } else { from };
        let last = if to == i64::MAX { self.extent.1.max(from) } else { to };
        (first, last)
    }

    /// The asked time that is a loss if no channel is expected in it, such as a date between two imports.
    fn needing_capture(&self, question: &Question) -> TimeSet {
        let has_length = self.extent.0 < self.extent.1;
        match question.times {
            Some(asked) if !question.is_between_packets => TimeSet::one(self.closed(asked)),
            Some(asked) if asked != ALWAYS && has_length => TimeSet::one(self.extent).within(asked),
            _ => TimeSet::default(),
        }
    }

    /// The times for which a channel needs a proof, without regard to the trading hours.
    fn expected(&self, line: &Line) -> TimeSet {
        let since = (line.since_ns, i64::MAX);
        if line.watches.is_empty() {
            return self.dates_with_data[&line.protocol].within(since);
        }
        // A configuration holds until the next start.
        let processes = self.processes.ranges();
        let configured = (0..processes.len()).filter(|&nth| line.watched.meets(processes[nth])).map(|nth| {
            let from = if nth == 0 { i64::MIN } else { processes[nth].0 };
            (from, processes.get(nth + 1).map_or(i64::MAX, |next| next.0))
        });
        let imported = line.sessions.iter().filter(|session| !line.watched.meets(session.times));
        TimeSet::of(configured.chain(imported.map(|session| dates_of(session.times)))).within(since)
    }
}
