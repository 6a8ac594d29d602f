//! The one rule for "Complete", for captures and stores. It reads no file and no clock.
//!
//! A channel's time is proved between two of its packets if no number is missing between them. That sluice was listening
//! proves nothing. So the work is at the [boundaries](boundary): before, between and behind the sessions of a channel.
//!
//! A [`Judge`] sorts the facts into [`channels`], and gives each one its [`calendar`] and its [`trading_day`].
//! It then judges each one in [`channel_verdict`], and joins the results in [`overall_verdict`].

mod boundary;
mod calendar;
mod channel_verdict;
mod channels;
mod day_end;
mod facts;
mod listed;
mod overall_verdict;
mod protocol_change;
mod session;
#[cfg(test)]
mod tests;
mod time_set;
mod timeline;
mod trading_day;

use sluice_base::units::counted;
use sluice_runtime::values::day::{DAY_NS, Day};

pub use self::boundary::NO_CAPTURE;
use self::calendar::{Calendar, Calendars};
use self::channel_verdict::{ChannelVerdict, Context, judge_channel};
use self::channels::Channel;
pub use self::channels::addresses;
pub use self::facts::{AskedDay, Facts, Question, Rules, Run};
pub(crate) use self::facts::{CapturePeriod, ChannelConfig};
use self::time_set::TimeSet;
use self::timeline::Timeline;
pub use self::trading_day::HOW_TO_GIVE_HOURS;
pub(crate) use self::trading_day::around as around_day;
use self::trading_day::{ChannelDay, NEEDS_HOURS};
use super::report::{DayRange, Report, Span};
use super::time_range::TimeRange;
use crate::StoreError;
use crate::cause::Cause;

/// Answers a question about a capture or a store.
///
/// # Errors
/// The question is for the last day, and a channel has no trading hours.
pub fn judge(facts: Facts, question: &Question) -> Result<Report, StoreError> {
    Judge::new(facts, question).map(Judge::report)
}

/// A channel, with all that the question means for it.
struct Case {
    channel: Channel,
    calendar: Calendar,
    /// The times in which the channel should have packets, without regard to the trading hours.
    expected: TimeSet,
    /// Raw frames and quiet channels prove nothing, so only their gaps count.
    needs_proof: bool,
    /// `None` unless the question is for a day.
    day: Option<ChannelDay>,
    /// The close of the last trading day, if an open end of the question reaches it.
    last_close_ns: Option<i64>,
}

/// The records of one channel that a question selects.
pub(crate) struct Scope {
    pub groups: String,
    /// Of all its runs, also those of other times.
    pub keys: Vec<String>,
    /// Both ends belong to it. `None` if the channel has nothing on the asked day.
    pub times: Option<(i64, i64)>,
    /// The channel has neither hours nor an end mark, so its day is unknown.
    pub needs_hours: bool,
}

impl Scope {
    /// A reader cannot select a day if that of one channel is unknown.
    pub(crate) fn refuse_unknown_days(scopes: &[Scope]) -> Result<(), StoreError> {
        let Some(scope) = scopes.iter().find(|scope| scope.needs_hours) else { return Ok(()) };
        let name = scope.keys.last().unwrap_or(&scope.groups).escape_debug();
        Err(StoreError::Unsupported(format!("{name}: {NEEDS_HOURS}: {HOW_TO_GIVE_HOURS}")))
    }
}

/// A question whose time is known. The caller can add the spans that depend on this time, and then gets the report.
pub(crate) struct Judge<'a> {
    question: &'a Question,
    /// Without the runs, which are in `cases`.
    pub facts: Facts,
    cases: Vec<Case>,
    timeline: Timeline,
    warnings: Vec<String>,
    asked: TimeRange,
    day: Option<DayRange>,
}

impl<'a> Judge<'a> {
    pub(crate) fn new(mut facts: Facts, question: &'a Question) -> Result<Judge<'a>, StoreError> {
        use std::mem::take;
        let runs = take(&mut facts.runs);
        let periods = take(&mut facts.capture_periods);
        let mut channels = channels::collect(runs, periods, take(&mut facts.silences), question);
        let absent = listed::expect(&mut channels, &facts, question);
        // No capture can have the future, so the rest of a day is no loss.
        let timeline = Timeline::of(&channels, facts.is_running, question.day.map(|_| facts.now_ns));
        let mut warnings = unknown_names(&channels, question);
        warnings.extend(absent);

        let around = question.day.map_or(question.asked(), |day| trading_day::around(day, facts.now_ns));
        let needed = timeline.extent.hull(around.closed_by(timeline.extent));
        let is_live = channels.iter().any(Channel::is_live);
        let reaches_present = is_live && facts.is_original && !around.has_end() && !question.ends_with_data;
        let needed = if reaches_present { needed.hull(TimeRange::at(facts.now_ns)) } else { needed };
        let mut calendars = Calendars::new(&facts.hours, question.hours.as_ref(), needed);
        let case = |channel: Channel| {
            let is_quiet = channel.is_quiet_at(around.to_ns) || listed::is_quiet(&channel, question);
            let needs_proof = !is_quiet && channel.can_prove();
            let calendar = calendars.of(&channel);
            Case {
                last_close_ns: (reaches_present && channel.is_live())
                    .then(|| calendar.last_close_ns(facts.now_ns))
                    .flatten(),
                calendar,
                expected: timeline.expected(&channel),
                needs_proof,
                day: None,
                channel,
            }
        };
        let mut cases = Vec::from_iter(channels.into_iter().map(case));
        // A channel that is left out can still show that the venue has traded on a holiday.
        let left_out = Vec::from_iter(cases.extract_if(.., |case| case.channel.is_among(&question.without)));
        let day = question.day.map(|day| trading_day::assign(&mut cases, &left_out, day, facts.now_ns));
        let (day, asked) = day.transpose()?.unzip();
        Ok(Judge { question, facts, cases, timeline, warnings, asked: asked.unwrap_or(around), day })
    }

    /// The asked time. For a day, it contains the ranges of all channels.
    pub(crate) fn asked(&self) -> TimeRange {
        self.asked
    }

    pub(crate) fn day(&self) -> Option<&DayRange> {
        self.day.as_ref()
    }

    pub(crate) fn scopes(&self) -> Vec<Scope> {
        let scope = |Case { channel, day, expected, .. }: &Case| Scope {
            groups: channel.groups.clone(),
            keys: channel.keys().map(String::from).collect(),
            times: day.as_ref().map_or(Some(self.asked), ChannelDay::records).map(Into::into),
            needs_hours: day.as_ref().is_some_and(|day| day.needs_hours_for(expected)),
        };
        self.cases.iter().map(scope).collect()
    }

    pub(crate) fn report(self) -> Report {
        let Judge { question, facts, cases, timeline, mut warnings, asked, day } = self;
        let Facts { mut spans, kept_from, is_running, has_open_end, now_ns, .. } = facts;
        spans.retain(|span| span.times().touches(asked));
        let pruned = TimeSet::of(spans.iter().filter(|span| span.cause == Cause::Pruned).map(Span::times));
        let context = Context { question, timeline: &timeline, asked, pruned: &pruned, kept_from, is_running, now_ns };
        let cut_date = cut_date(&cases, question);
        let verdicts = Vec::from_iter(cases.into_iter().map(|case| judge_channel(case, &context)));

        if verdicts.is_empty() && !question.without.is_empty() {
            warnings.push("--without leaves out all channels".into());
        } else {
            spans.extend(without_capture(&verdicts, &context));
        }
        for span in &mut spans {
            let closed = span.times().closed_by(timeline.extent);
            span.from_ns = closed.from_ns;
            span.to_ns = closed.to_ns;
        }
        spans.sort_by_key(Span::times);
        warnings.extend(skipped_text(&verdicts));
        let report =
            Report { spans, warnings, day, cut_date, known_from_ns: timeline.extent.from_ns, ..Report::default() };
        overall_verdict::join(verdicts, report, asked, has_open_end)
    }
}

/// The warnings about the names in a question that no channel has.
fn unknown_names(channels: &[Channel], question: &Question) -> Vec<String> {
    let names = question.without.iter().chain(&question.quiet);
    let unknown = names.filter(|name| !channels.iter().any(|channel| channel.is_called(name)));
    unknown.map(|name| format!("no channel has the name or the group {name}")).collect()
}

/// The asked UTC date, if one of its midnights lies within a session or within the trading hours.
fn cut_date(cases: &[Case], question: &Question) -> Option<Day> {
    let asked = question.asked();
    let date = TimeRange::at(asked.from_ns).dates();
    let cuts = |midnight_ns: i64| {
        let is_cut = |times: TimeRange| times.from_ns < midnight_ns && midnight_ns < times.to_ns;
        cases.iter().any(|Case { channel, calendar, .. }| {
            channel
                .sessions
                .iter()
                .filter_map(|session| session.busy)
                .chain(calendar.period_at(midnight_ns))
                .any(is_cut)
        })
    };
    let is_date = !asked.is_open() && asked == TimeRange::new(date.from_ns, date.to_ns - 1);
    (is_date && (cuts(date.from_ns) || cuts(date.to_ns))).then(|| Day::at(date.from_ns, 0))
}

/// The spans of the asked time in which the feed was open and no channel is expected, because nothing has captured it.
fn without_capture(verdicts: &[ChannelVerdict], context: &Context<'_>) -> Vec<Span> {
    let Context { question, timeline, asked, pruned, now_ns, .. } = *context;
    let expected = verdicts.iter().flat_map(|verdict| verdict.expected.ranges());
    let future = question.day.map(|_| TimeRange::since(now_ns));
    let explained = TimeSet::of(expected.chain(pruned.ranges()).copied().chain(future));
    let mut unknown = timeline.needing_capture(question, asked).without(&explained);
    if !verdicts.is_empty() {
        unknown = unknown.and(&TimeSet::of(verdicts.iter().flat_map(|verdict| verdict.open.ranges()).copied()));
    }
    let span = |&times: &TimeRange| Span::during(Cause::NotRunning, times.into(), NO_CAPTURE.into());
    unknown.ranges().iter().map(span).collect()
}

/// The warning about the dates that a question without times leaves out.
fn skipped_text(verdicts: &[ChannelVerdict]) -> Option<String> {
    let skipped = verdicts.iter().flat_map(|verdict| {
        let dates = verdict.proof.iter().flat_map(|proof| &proof.skipped_dates);
        dates.map(|&dates| (dates, &verdict.listed.channel))
    });
    let (earliest, channel) = skipped.clone().min()?;
    let first = Day::at(earliest.from_ns, 0);
    let dates = TimeSet::of(skipped.map(|(dates, _)| dates));
    let more = match dates.length_ns() / DAY_NS {
        ..=1 => String::new(),
        count => format!(", and channels have none on {}", counted(count as u64 - 1, "later date")),
    };
    Some(format!("channel {channel} has no session on {first}{more}: check a trading day with --day DATE"))
}
