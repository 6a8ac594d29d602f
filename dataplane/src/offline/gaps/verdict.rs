//! The verdict of `feed gaps` in words: what the input is, and what it lacks.
//!
//! Never does: decide what is complete. [`coverage::judge`] does that, as for a store.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::Serialize;
use sluice_base::sys::clock;
use sluice_base::units::counted;
use sluice_store::StoreError;
use sluice_store::coverage::{self, ALL_TIMES, Cause, Channel, Facts, Question, Report, Run, Span, State};

use super::Settings;
use crate::appliance::coverage_advice::{self, Subject};
use crate::appliance::coverage_summary::{self, Summary};
use crate::appliance::coverage_times::range_text;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    Seen,
    Missing,
    /// The protocol has no end mark.
    Unknown,
}

/// The totals of one session, with all its copies and runs.
#[derive(Serialize)]
pub struct Totals {
    #[serde(skip)]
    pub protocol: &'static str,
    pub session: String,
    #[serde(skip)]
    pub times: Option<(i64, i64)>,
    pub sides: usize,
    pub runs: usize,
    /// The numbers before the first one in the input.
    pub missing_before: u64,
    pub end: End,
    /// Messages that no copy has.
    pub lost: u64,
    /// A copy has lost more than that.
    #[serde(skip)]
    pub has_lossy_side: bool,
}

/// Packets whose numbers count as received, although their messages are not intact.
#[derive(Clone, Copy, Default)]
pub struct Harmed {
    /// A snap length has cut them.
    pub cut: u64,
    /// Their UDP checksum or their original frame check sequence is wrong.
    pub damaged: u64,
    /// Of the earliest and the latest one.
    times: Option<(i64, i64)>,
}

impl Harmed {
    #[cold]
    pub fn note(&mut self, is_cut: bool, is_damaged: bool, capture_ns: i64) {
        self.cut += u64::from(is_cut);
        self.damaged += u64::from(is_damaged);
        let (from_ns, to_ns) = self.times.unwrap_or((capture_ns, capture_ns));
        self.times = Some((from_ns.min(capture_ns), to_ns.max(capture_ns)));
    }
}

/// What the reading itself has shown.
pub struct Reading {
    /// The input is an interface, so it has no start and no end.
    pub is_live: bool,
    /// A file is damaged or was not read.
    pub is_damaged: bool,
    /// A limit or a signal has cut the result short.
    pub is_limited: bool,
    /// Those of the asked time.
    pub harmed: Harmed,
    /// Multicast groups that may carry another feed.
    pub other_groups: BTreeSet<SocketAddr>,
    /// Further such groups, which the user has named.
    pub excused_groups: BTreeSet<SocketAddr>,
}

#[derive(Serialize)]
pub struct Verdict {
    pub state: State,
    /// The headline, then one line for each finding.
    pub lines: Vec<String>,
    #[serde(skip)]
    pub closed_time: Option<String>,
    sessions: Vec<Totals>,
}

impl Verdict {
    pub fn new(
        sessions: Vec<Totals>,
        runs: Vec<Run>,
        reading: &Reading,
        settings: &Settings,
    ) -> Result<(Verdict, Report), StoreError> {
        let mut question = Question {
            begins_with_data: reading.is_live,
            ends_with_data: reading.is_live,
            ..settings.question.clone()
        };
        // These groups are no channels, so the judge would warn of their names.
        for names in [&mut question.without, &mut question.quiet] {
            names.retain(|name| !name.parse().is_ok_and(|group| reading.excused_groups.contains(&group)));
        }

        let spans = of_reading(reading, &sessions, &question);
        let facts = Facts::new(runs, spans, clock::utc_ns());
        let report = coverage::judge(facts.expecting(&settings.named.pairs, settings.files.is_delivery()), &question)?;

        let mut summary = Summary::about(Subject::Captures, &report, question.times);
        if let Some(step) = coverage_advice::for_other_groups(&reading.other_groups) {
            summary.advise(Cause::NotProved, &step);
        }
        let mut lines = vec![headline(&report, &sessions, reading.harmed, report.proved_ns.or(question.times))];
        if report.is_closed {
            lines = summary.lines();
        } else if question.times.is_some() || question.day.is_some() {
            lines.extend(summary.details());
        } else {
            if !reading.is_live && !report.channels.is_empty() {
                lines.push(start(&report));
                lines.extend(end(&report));
            }
            lines.push(losses(&report, &sessions));
            lines.extend(report.spans.iter().map(|span| line("input", &span.detail)));
            lines.extend(coverage_advice::for_absent_channels(&report, None).map(|step| line("input", &step)));
            lines.extend(coverage_advice::for_other_groups(&reading.other_groups).map(|step| line("input", &step)));
            let has_edge =
                |span: &Span| span.stream.is_some() && matches!(span.cause, Cause::LateStart | Cause::NotProved);
            if !reading.is_live && report.all_spans().any(has_edge) {
                lines.push(line(
                    "proof",
                    "to check only the trading hours, give them with --time, or with --day and --hours",
                ));
            }
            lines.extend(summary.warning_lines());
        }
        let closed_time = summary.closed_time();
        Ok((Verdict { state: report.state, lines, closed_time, sessions }, report))
    }

    pub fn sessions(&self) -> &[Totals] {
        &self.sessions
    }

    pub fn has_losses(&self) -> bool {
        self.sessions.iter().any(|session| session.lost > 0)
    }
}

fn line(topic: &str, text: &str) -> String {
    format!("  {topic:<7}{text}")
}

fn headline(report: &Report, sessions: &[Totals], harmed: Harmed, asked: Option<(i64, i64)>) -> String {
    let word = coverage_summary::state_text(report, harmed.cut + harmed.damaged > 0);
    let protocols: BTreeSet<&str> = sessions.iter().map(|session| session.protocol).collect();
    let channels = report.channels.len();
    let mut parts = Vec::from_iter(protocols.into_iter().map(String::from));
    parts.push(counted(channels as u64, "channel"));
    parts.extend((asked.is_none() && sessions.len() > channels).then(|| counted(sessions.len() as u64, "session")));
    let sides = sessions.iter().map(|session| session.sides as u64);
    parts.extend(sides.clone().min().zip(sides.max()).map(|(fewest, most)| match fewest == most {
        true => counted(most, "side"),
        false => format!("{fewest} to {most} sides"),
    }));
    let times = sessions.iter().filter_map(|session| session.times).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
    parts.extend(coverage_summary::day_text(report));
    parts.extend(
        report
            .day
            .as_ref()
            .map_or(asked.or(times), |day| day.times_ns)
            .map(|times| format!("{} UTC", range_text(times))),
    );
    format!("{word}: {}.", parts.join(", "))
}

/// ` in 2 of 5 channels`, or nothing if the input has one channel. `None` if no channel has such a span.
fn among(report: &Report, is_such: impl Fn(&Span) -> bool) -> Option<String> {
    let has_such = |channel: &&Channel| channel.spans.iter().any(&is_such);
    match (report.channels.iter().filter(has_such).count(), report.channels.len()) {
        (0, _) => None,
        (_, 1) => Some(String::new()),
        (some, all) if some == all => Some(format!(" in all {all} channels")),
        (some, all) => Some(format!(" in {some} of {all} channels")),
    }
}

fn messages(report: &Report, is_such: impl Fn(&Span) -> bool) -> u64 {
    report.all_spans().filter(|span| is_such(span)).filter_map(|span| span.messages).fold(0, u64::saturating_add)
}

fn start(report: &Report) -> String {
    let is_late = |span: &Span| span.cause == Cause::LateStart && span.messages.is_some();
    let numbers = counted(messages(report, is_late), "sequence number");
    match among(report, is_late) {
        Some(among) => line("start", &format!("late{among}: the feed sent {numbers} before the capture began")),
        None => line("start", "seen: the capture begins with the first sequence number"),
    }
}

fn end(report: &Report) -> Vec<String> {
    let missing = among(report, |span| span.cause == Cause::EndMissing);
    let mut texts =
        Vec::from_iter(missing.map(|among| format!("missing{among}: the capture stops before the feed's end mark")));
    let mut doubts = BTreeMap::new();
    for doubt in report.all_spans().filter(|span| span.cause == Cause::NotProved) {
        doubts.entry(&doubt.detail).or_insert_with(|| among(report, |span| span.detail == doubt.detail));
    }
    texts.extend(doubts.into_iter().filter_map(|(why, among)| Some(format!("unknown{}: {why}", among?))));
    if texts.is_empty() {
        texts.push("seen: the capture has the feed's end mark".into());
    }
    texts.iter().map(|text| line("end", text)).collect()
}

fn losses(report: &Report, sessions: &[Totals]) -> String {
    let is_lost = |span: &Span| matches!(span.cause, Cause::LostOnAllSides | Cause::NotRunning);
    let lost = counted(messages(report, is_lost), "message");
    let on_all = sessions.iter().any(|session| session.lost > 0 && session.sides > 1);
    match among(report, is_lost) {
        Some(among) => line("lost", &format!("{lost}{}{among}", if on_all { " on every side" } else { "" })),
        None if sessions.iter().any(|session| session.has_lossy_side) => {
            line("lost", "nothing: one side has gaps, and another side fills them")
        }
        None => line("lost", "nothing between the first and the last sequence number"),
    }
}

fn of_reading(reading: &Reading, sessions: &[Totals], question: &Question) -> Vec<Span> {
    let Harmed { cut, damaged, times } = reading.harmed;
    // The scan has counted only the packets of `--time`. It does not know the range of a day.
    let harm_times = times.filter(|_| question.day.is_some()).unwrap_or(ALL_TIMES);
    let others = counted(reading.other_groups.len() as u64, "multicast group");
    // Another side can have a good copy. Only a merge shows that.
    let harm = if sessions.iter().any(|session| session.sides > 1) { Cause::NotProved } else { Cause::Damaged };
    let all = [
        (reading.is_damaged, Cause::Damaged, ALL_TIMES, "a file is damaged, cut off or unreadable".to_string()),
        (cut > 0, harm, harm_times, format!("the snap length has cut off messages in {}", counted(cut, "packet"))),
        (damaged > 0, harm, harm_times, format!("a checksum shows damage in {}", counted(damaged, "packet"))),
        (reading.is_limited, Cause::NotProved, ALL_TIMES, "a part was not checked: see the messages below".into()),
        (
            !reading.other_groups.is_empty(),
            Cause::NotProved,
            ALL_TIMES,
            format!("not checked: {others} with other packets"),
        ),
        (reading.is_live, Cause::NotProved, ALL_TIMES, "a live interface shows no start and no end".into()),
    ];
    let found = all.into_iter().filter(|(applies, ..)| *applies);
    found.map(|(_, cause, times, text)| Span::during(cause, times, text)).collect()
}
