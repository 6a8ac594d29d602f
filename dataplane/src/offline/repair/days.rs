//! Finds the times that a repair compares.

use std::path::Path;

use sluice_runtime::values::day::{DAY_NS, Day};
use sluice_store::coverage::{self, ALL_TIMES, AskedDay, Cause, Question, Report};
use sluice_store::repair::difference::runs::{CLOCKS_APART_NS, Times, hull};
use sluice_store::{Answer, QueryResult, StoreError};

use super::limit::Limit;
use super::plan::is_missing;

/// A repair of the last day also takes so many days before it, because a host can miss some nights.
const EARLIER_DAYS: i64 = 7;

pub(super) struct Days {
    /// The days before the judged one, oldest first.
    pub earlier: Vec<(Day, Times)>,
    /// Nothing older is fetched unasked. Retention deletes in the order of writing, so older days could push out the newest ones.
    pub first_day_ns: Option<i64>,
    pub kept_from_ns: Option<i64>,
    /// The asked time, the seven days before it, and the losses that reach into these.
    pub compared: Times,
    pub limit: Limit,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DayStart {
    at_ns: i64,
    close_before_ns: i64,
}

impl Days {
    /// `verdict` is the store's answer to the question, and `whole` that for all time.
    pub fn new(
        store: &Path,
        question: &Question,
        verdict: &Report,
        whole: &Report,
        is_local: bool,
    ) -> Result<Days, StoreError> {
        let last_day = verdict.day.as_ref().filter(|_| question.day == Some(AskedDay::Last));
        let kept_from_ns = coverage::kept_from(store)?;

        // A user who names a time or a local source gets all of it that is not pruned.
        let first_day = match last_day {
            Some(day) => {
                let judged = DayStart { at_ns: day.widest_ns.0, close_before_ns: day.between_days_ns.0 };
                Some(start_of_first_day(store, whole, question).map_or(judged, |first| first.min(judged)))
            }
            None if is_local || question.times.is_some() || question.day.is_some() => None,
            None => start_of_first_day(store, whole, question),
        };
        let first_day_ns = first_day.map(|day| day.at_ns);

        let mut times = uncut_times(question, verdict);
        let mut compared = with_losses(asked_times(question, verdict), verdict);
        let mut earlier = Vec::new();
        for date in last_day.into_iter().flat_map(|last| before(last.date)) {
            let verdict = coverage::answer(store, &for_date(question, date))?;
            let Some(of_day) = verdict.day.as_ref().and_then(|day| day.times_ns) else { continue };
            compared = hull(compared, of_day);
            if Some(of_day.1) > first_day_ns.max(kept_from_ns) {
                times = hull(times, uncut_times(question, &verdict));
                compared = with_losses(with_laps(compared, &verdict), &verdict);
                earlier.push((date, of_day));
            }
        }

        times.0 = times.0.max(first_day.map_or(i64::MIN, |day| day.close_before_ns));
        times.0 = times.0.max(kept_from_ns.unwrap_or(i64::MIN).saturating_sub(CLOCKS_APART_NS.1));
        let limit = Limit { times, is_of_days: question.times.is_none() };
        Ok(Days { earlier, first_day_ns, kept_from_ns, compared, limit })
    }
}

/// The dates that a repair of the last day takes too, oldest first.
pub(crate) fn before(last: Day) -> impl Iterator<Item = Day> {
    (last.0 - EARLIER_DAYS..last.0).map(Day)
}

pub(crate) fn for_date(question: &Question, date: Day) -> Question {
    Question { day: Some(AskedDay::Date(date)), times: None, ..question.clone() }
}

pub(super) fn asked_times(question: &Question, verdict: &Report) -> Times {
    let day = verdict.day.as_ref().map(|day| day.times_ns.unwrap_or(day.widest_ns));
    with_laps(day.or(question.times).unwrap_or(ALL_TIMES), verdict)
}

/// The time that a long run must cover to prove the asked one.
fn uncut_times(question: &Question, verdict: &Report) -> Times {
    verdict.day.iter().map(|day| day.between_days_ns).fold(asked_times(question, verdict), hull)
}

/// The times in which a recorder has missed records of its ring.
pub(super) fn laps(verdict: &Report) -> impl Iterator<Item = Times> {
    verdict.all_spans().filter(|span| span.is_lap()).map(|span| (span.from_ns, span.to_ns))
}

/// A lap is repaired only as a whole, as is each other loss that names no messages.
fn with_laps(times: Times, verdict: &Report) -> Times {
    laps(verdict).chain(verdict.unnamed.iter().copied()).fold(times, hull)
}

fn with_losses(times: Times, verdict: &Report) -> Times {
    verdict.all_spans().filter(|span| is_missing(span)).map(|span| (span.from_ns, span.to_ns)).fold(times, hull)
}

/// The capture times of the store's stretches of messages.
pub(super) fn stored_times(whole: &Report) -> impl Iterator<Item = Times> {
    whole.all_spans().filter(|span| span.cause == Cause::Complete).map(|span| (span.from_ns, span.to_ns))
}

fn start_of_first_day(store: &Path, whole: &Report, question: &Question) -> Option<DayStart> {
    let oldest_ns = stored_times(whole).map(|times| times.0).min()?;

    // A repair proves the first day of a weekly run with the last packets of the day before. That must not make it the first day.
    if let Some(start) = first_written_ns(store).map(|first_ns| start_of_day(store, first_ns, question))
        && stored_times(whole).all(|times| times.1 >= start.at_ns)
    {
        return Some(start);
    }
    Some(start_of_day(store, oldest_ns, question))
}

/// The capture time of the first record that the store has got.
fn first_written_ns(store: &Path) -> Option<i64> {
    match Answer::as_stored(store, &Default::default()).ok()?.step().ok()?? {
        QueryResult::Record(found) => Some(found.header.capture_ns),
        QueryResult::Damage(_) => None,
    }
}

/// The start of the trading day that has a time. Without trading hours, it is the start of that UTC date.
fn start_of_day(store: &Path, at_ns: i64, question: &Question) -> DayStart {
    let utc_date = Day::at(at_ns, 0).0;

    // A message of the weekend belongs to Friday or to Monday, and so can one of Friday night.
    let start = [0, 1, -1, 2, -2, 3].into_iter().find_map(|shift| {
        let day = coverage::answer(store, &for_date(question, Day(utc_date + shift))).ok()?.day?;
        let (from_ns, to_ns) = day.times_ns?;
        (from_ns < at_ns && at_ns <= to_ns)
            .then_some(DayStart { at_ns: from_ns, close_before_ns: day.between_days_ns.0 })
    });
    start.unwrap_or(DayStart { at_ns: utc_date * DAY_NS, close_before_ns: utc_date * DAY_NS })
}
