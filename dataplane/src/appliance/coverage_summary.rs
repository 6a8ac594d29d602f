//! The coverage of a store in a few lines: the verdict, then each cause with its next step.
//!
//! Never does: decide what is complete. The command, the store's page and the daily report show these words.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use sluice_base::units::counted;
use sluice_store::coverage::{Cause, NO_CAPTURE, Reason, Report, Span, State};

use super::coverage_advice::{self, REPAIR, Subject};
use super::coverage_times::{is_known, range_text};

/// Most spans of one cause, and most warnings, in the text. With these, a bad day of 100 channels fits on a screen.
const LINES_MAX: usize = 5;
/// Most complete channels that get a line each.
const CHANNELS_MAX: usize = 8;

/// A report with its totals.
#[derive(Serialize)]
pub(crate) struct Summary<'a> {
    #[serde(flatten)]
    report: &'a Report,
    #[serde(skip)]
    subject: Subject,
    #[serde(skip)]
    asked: Option<(i64, i64)>,
    /// It counts each entry of `channels`.
    verdict: String,
    /// The same for people, if it differs: raw frames beside their messages are no further channels.
    #[serde(skip_serializing_if = "Option::is_none")]
    headline: Option<String>,
    /// The part of the asked time that is proved, or that the spans cover.
    times_ns: Option<(i64, i64)>,
    /// The worst one first.
    causes: Vec<CauseTotal<'a>>,
}

#[derive(Serialize)]
struct CauseTotal<'a> {
    cause: Cause,
    name: &'static str,
    total: String,
    next_step: String,
    /// By time, each with its channel.
    #[serde(skip)]
    spans: Vec<(Option<&'a str>, &'a Span)>,
}

impl<'a> Summary<'a> {
    pub fn new(report: &'a Report, asked: Option<(i64, i64)>) -> Summary<'a> {
        Summary::about(Subject::Store, report, asked)
    }

    pub fn about(subject: Subject, report: &'a Report, asked: Option<(i64, i64)>) -> Summary<'a> {
        let of_channels =
            report.channels.iter().flat_map(|channel| channel.spans.iter().map(|span| (Some(&*channel.channel), span)));
        let all = report.spans.iter().map(|span| (None, span)).chain(of_channels);
        let judged = report.proved_ns.or(asked);
        let proved = judged.filter(|times| report.complete && is_known(times.0) && is_known(times.1));
        let of_spans = || proved.or_else(|| times_of(report.all_spans(), judged));
        let times_ns = report.day.as_ref().map_or_else(of_spans, |day| day.times_ns);
        let mut by_cause: BTreeMap<Cause, Vec<_>> = BTreeMap::new();
        for (channel, span) in all.filter(|(_, span)| span.cause != Cause::Complete) {
            by_cause.entry(span.cause).or_default().push((channel, span));
        }
        let causes =
            by_cause.into_iter().map(|(cause, spans)| CauseTotal::new(cause, spans, report, subject)).collect();
        let mut summary = Summary { report, subject, asked, verdict: String::new(), headline: None, times_ns, causes };
        summary.verdict = summary.verdict(report.channels.len());
        let of_feeds = report.channels.len().saturating_sub(report.frame_channels.len());
        summary.headline =
            Some(summary.verdict(of_feeds)).filter(|headline| of_feeds > 0 && *headline != summary.verdict);
        summary
    }

    /// Keeps the next steps from advising the repair that has just ended.
    pub fn note_repair(&mut self) {
        let other_source =
            "\"If a day stays at 1 or 3\" in two-hosts.md lists what can still help, such as a vendor's capture";
        self.causes.iter_mut().for_each(|cause| cause.next_step = cause.next_step.replace(REPAIR, other_source));
    }

    /// Adds the next step for one span of a cause.
    pub fn advise(&mut self, cause: Cause, step: &str) {
        for own in self.causes.iter_mut().filter(|own| own.cause == cause) {
            own.next_step = if own.spans.len() == 1 { step.into() } else { format!("{step}; {}", own.next_step) };
        }
    }

    /// Each cause with its total, the worst one first.
    pub fn totals(&self) -> impl Iterator<Item = String> {
        self.causes.iter().map(|cause| format!("{}: {}", cause.name, cause.total))
    }

    /// Whether the store knows nothing of the asked time.
    fn is_empty(&self) -> bool {
        self.report.channels.is_empty() && self.causes.is_empty()
    }

    fn verdict(&self, count: usize) -> String {
        let Report { state, is_closed, spans, channels, .. } = self.report;
        let time = self.times_ns.map_or(String::new(), |times| format!(", {} UTC", range_text(times)));
        let time = day_text(self.report).map_or(String::new(), |day| format!(", {day}")) + &time;
        let count = counted(count as u64, "channel");
        let has_state = |spans: &[Span]| spans.iter().any(|span| span.cause.state() == *state);
        let word = state_text(self.report, has_state(spans));
        match (state, channels.iter().filter(|channel| has_state(&channel.spans)).count()) {
            _ if *is_closed => match &self.report.day {
                Some(day) => format!("Closed: {} is no trading day, so no message is expected.", day.date),
                None => "Closed: no message is expected outside the trading hours.".into(),
            },
            _ if self.is_empty() => "No data: there is no channel to check.".into(),
            (State::Incomplete, _) if lacks(spans) => format!("{word}: messages can be missing in each channel{time}."),
            (State::Complete, _) | (_, 0) => format!("{word}: {count}{time}."),
            (_, harmed) => format!("{word}: {harmed} of {count}{time}."),
        }
    }

    /// The text. Its length does not grow with the spans or the channels.
    pub fn lines(&self) -> Vec<String> {
        [vec![self.headline.as_ref().unwrap_or(&self.verdict).clone()], self.details()].concat()
    }

    /// A further line for a closed market, because the user may have meant local time.
    pub fn closed_time(&self) -> Option<String> {
        let times = self.asked.filter(|_| self.report.is_closed && self.report.day.is_none())?;
        Some(format!("The selected time is {} UTC.", range_text(times)))
    }

    /// The lines below the verdict.
    pub fn details(&self) -> Vec<String> {
        let cut = |times| {
            format!(
                "The capture is cut at an edge of the selected time range. The verdict covers {}.",
                range_text(times)
            )
        };
        let mut lines = Vec::from_iter(self.report.proved_ns.map(cut));
        for CauseTotal { name, total, next_step, spans, .. } in &self.causes {
            lines.push(format!("{name}: {total}"));
            lines.extend(
                spans
                    .iter()
                    .take(LINES_MAX)
                    .map(|(channel, span)| span_line(*channel, span, name) + &self.groups_of(*channel, span)),
            );
            lines.extend(self.more_line(spans.len(), "more range"));
            lines.push(format!("  next: {next_step}"));
        }
        lines.extend(self.complete_lines());
        lines.extend(self.warning_lines());
        // Names come from files, and must not steer a terminal.
        lines.iter().map(|line| line.replace(char::is_control, "?")).collect()
    }

    /// The end of the line for a gap in a store. A carrier knows only the groups.
    fn groups_of(&self, channel: Option<&str>, span: &Span) -> String {
        let is_gap = self.subject != Subject::Captures && span.cause == Cause::LostOnAllSides;
        let own = self.report.channels.iter().find(|own| Some(&*own.channel) == channel && !own.groups.is_empty());
        own.filter(|_| is_gap).map_or(String::new(), |own| format!("  {}", own.groups))
    }

    pub fn warning_lines(&self) -> impl Iterator<Item = String> {
        let lines = self.report.warnings.iter().take(LINES_MAX).map(|warning| format!("warning: {warning}"));
        lines.chain(self.more_line(self.report.warnings.len(), "more warning"))
    }

    fn more_line(&self, count: usize, unit: &str) -> Option<String> {
        let more = count.checked_sub(LINES_MAX).filter(|more| *more > 0)?;
        let how = if self.subject != Subject::Captures { "\"sluice STORE --json\"" } else { "--json" };
        Some(format!("  and {}: {how} lists all", counted(more as u64, unit)))
    }

    /// The channels that lack nothing.
    fn complete_lines(&self) -> Vec<String> {
        let complete = self.report.channels.iter().filter(|channel| is_proved(&channel.spans));
        let complete = complete.filter(|channel| !self.report.frame_channels.contains(&channel.channel));
        let mut lines = Vec::from_iter(complete.filter_map(|channel| {
            let times = times_of(channel.spans.iter().filter(|span| span.cause == Cause::Complete), self.times_ns)?;
            Some(format!("  {}  {}  {}", range_text(times), channel.channel, channel.groups).trim_end().to_owned())
        }));
        let count = lines.len();
        if count == 0 || !is_proved(&self.report.spans) {
            return Vec::new();
        }
        if count > CHANNELS_MAX {
            lines.clear();
        }
        if !self.causes.is_empty() {
            lines.insert(0, format!("complete: {}", counted(count as u64, "channel")));
        }
        lines
    }
}

impl<'a> CauseTotal<'a> {
    /// The spans of one channel are next to each other.
    fn new(
        cause: Cause,
        mut spans: Vec<(Option<&'a str>, &'a Span)>,
        report: &Report,
        subject: Subject,
    ) -> CauseTotal<'a> {
        let mut total = counted(spans.len() as u64, "range");
        if spans.iter().all(|(channel, _)| channel.is_some()) {
            total += &format!(" in {}", counted(spans.chunk_by(|a, b| a.0 == b.0).count() as u64, "channel"));
        }
        if let messages @ 1.. = spans.iter().filter_map(|(_, span)| span.messages).fold(0, u64::saturating_add) {
            let bound = if spans.iter().all(|(_, span)| span.messages.is_some()) { "" } else { "at least " };
            total += &format!(", {bound}{}", counted(messages, "message"));
        }
        spans.sort_by_key(|(_, span)| span.from_ns);
        let own = Vec::from_iter(spans.iter().map(|(_, span)| *span));
        let mut next_step = coverage_advice::next_step(cause, &own, report, subject);
        if let Some(date) = report.cut_date.filter(|_| cause.state() != State::Complete) {
            next_step = format!(
                "this UTC date cuts through a session: check the trading day with --day {date}. If that fails too: {next_step}"
            );
        }

        // Another program has written the captures.
        let name = if (subject, cause) == (Subject::Captures, Cause::NotRunning) { NO_CAPTURE } else { cause.text() };
        CauseTotal { cause, name, total, next_step, spans }
    }
}

/// `trading day 2026-11-24`. With `--day last`, feeds in other zones can have another date.
pub(crate) fn day_text(report: &Report) -> Option<String> {
    let newest = report.day.as_ref()?.date;
    let dates = report.channels.iter().filter_map(|channel| Some(channel.day.as_ref()?.date));
    let dates = Vec::from_iter(BTreeSet::from_iter(dates.chain([newest])).iter().map(ToString::to_string));
    Some(format!("trading day {}", dates.join(" and ")))
}

/// The beginning of a headline. `has_harm`: some packets are damaged or cut.
pub(crate) fn state_text(report: &Report, has_harm: bool) -> &'static str {
    match report.state {
        State::Complete => "Complete",
        State::NotProved if has_harm || report.channels.is_empty() || needs_hours(report) => "Not proved",
        State::NotProved => "No loss found, but not proved complete",
        State::Incomplete => "Incomplete",
    }
}

/// Whether the times of the asked day are unknown for a channel. The report then has the gaps of the UTC date.
pub(crate) fn needs_hours(report: &Report) -> bool {
    report.all_spans().any(|span| span.reason == Some(Reason::NeedsHours))
}

fn lacks(spans: &[Span]) -> bool {
    spans.iter().any(|span| span.cause.is_incomplete())
}

fn is_proved(spans: &[Span]) -> bool {
    spans.iter().all(|span| span.cause.state() == State::Complete)
}

/// The earliest and the latest known time of the spans, within the asked time.
fn times_of<'a>(spans: impl Iterator<Item = &'a Span>, asked: Option<(i64, i64)>) -> Option<(i64, i64)> {
    let (from, to) = asked.unwrap_or((i64::MIN, i64::MAX));
    let ends = spans.flat_map(|span| [span.from_ns, span.to_ns]).map(|ns| ns.max(from).min(to));
    ends.filter(|ns| is_known(*ns)).map(|ns| (ns, ns)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

fn span_line(channel: Option<&str>, span: &Span, cause: &str) -> String {
    let name = span.stream.as_deref().or(channel).unwrap_or("all channels");
    let mut line = format!("  {}  {name}", range_text((span.from_ns, span.to_ns)));
    if span.first.or(span.last).is_some() {
        let [first, last] = [span.first, span.last].map(|end| end.map_or(String::new(), |end| end.to_string()));
        line += &format!("  {first}..{last}");
    }
    if !span.detail.is_empty() && span.detail != cause {
        line += &format!("  {}", span.detail);
    }
    line
}
