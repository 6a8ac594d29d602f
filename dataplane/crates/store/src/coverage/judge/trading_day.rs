//! Turns a trading day into a range of times for each channel.
//!
//! With hours, a day has the sessions of its date, and reaches to the middle of the closed time on both sides.
//! Without hours, it has the runs that begin on its UTC date. Only an end mark can then show that they are whole.

use sluice_runtime::values::day::{DAY_NS, Day};

use super::Case;
use super::calendar::{Calendar, DayHours};
use super::channels::Channel;
use super::facts::AskedDay;
use super::session::Session;
use super::time_set::TimeSet;
use crate::StoreError;
use crate::cause::Cause;
use crate::coverage::report::DayRange;
use crate::coverage::time_range::TimeRange;

/// Why a channel has no trading day.
pub(super) const NEEDS_HOURS: &str =
    "the channel has neither trading hours nor an end mark, so its trading day is unknown";
pub const HOW_TO_GIVE_HOURS: &str = concat!(
    "add [feed.hours] to the capture's configuration, or give a file with that table as --hours SITE.toml. ",
    r#"It needs two settings, such as zone = "America/New_York" and open = ["Mon-Fri 04:00-20:00"]"#
);

/// One numbering of a channel: a session, and the later ones that resume its numbers after a loss or a rollover.
pub(super) struct Numbering<'a> {
    pub first: &'a Session,
    pub last: &'a Session,
    /// From its first packet to its last one. Heartbeats behind the end mark do not count.
    pub times: TimeRange,
}

impl Numbering<'_> {
    pub(super) fn all_of(channel: &Channel) -> Vec<Numbering<'_>> {
        let rows =
            channel.sessions.chunk_by(|before, after| before.is_resumed_by(after) || before.rolls_over_to(after));
        Vec::from_iter(rows.map(|sessions| {
            let first = &sessions[0];
            let last = &sessions[sessions.len() - 1];
            let to_ns =
                last.end_ns.map_or(last.times.to_ns, |end_ns| last.busy.map_or(end_ns, |busy| busy.to_ns.max(end_ns)));
            Numbering { first, last, times: TimeRange::new(first.times.from_ns, to_ns.max(first.times.from_ns)) }
        }))
    }

    /// The time of its first message. `None` if it has only the heartbeats with which a feed waits for its first message.
    pub(super) fn begin_ns(&self) -> Option<i64> {
        self.first.busy.map(|busy| busy.from_ns).or(self.first.is_late().then_some(self.times.from_ns))
    }

    /// Whether it lies wholly in closed time, as the runs that OPRA sends in the evening.
    pub(super) fn is_test_data(&self, calendar: &Calendar) -> bool {
        !calendar.open.overlaps(self.times)
    }

    pub(super) fn begins_on(&self, date: Day) -> bool {
        self.begin_ns().is_some_and(|begin_ns| Day::at(begin_ns, 0) == date)
    }
}

/// What gives a channel's day its range.
pub(super) enum Basis {
    /// The hours of a day with sessions. On a holiday that has traffic, they are open again.
    Hours(DayHours),
    /// The hours have no session on the date, as on a Saturday.
    NoSession,
    /// Without hours: the runs that begin on the UTC date.
    Runs,
    /// Without hours, and without such a run.
    NoRun,
    /// A quiet channel without hours has the range of the other channels.
    Others,
    Unknown,
}

pub(super) struct ChannelDay {
    pub date: Day,
    pub basis: Basis,
    /// Both ends belong to it. It is the UTC date if the day has no records.
    pub times: TimeRange,
    /// `times`, and the time that a run of another day has taken from it.
    widest: TimeRange,
    /// See [`DayRange::between_days_ns`].
    between_days: TimeRange,
}

impl ChannelDay {
    fn new(date: Day, basis: Basis, times: TimeRange) -> ChannelDay {
        ChannelDay { date, basis, times, widest: times, between_days: TimeRange::ALWAYS }
    }

    fn without_records(date: Day, basis: Basis) -> ChannelDay {
        ChannelDay::new(date, basis, TimeRange::of_date(date).inclusive())
    }

    /// The times of the day's records.
    pub(super) fn records(&self) -> Option<TimeRange> {
        matches!(self.basis, Basis::Hours(_) | Basis::Runs | Basis::Others).then_some(self.times)
    }

    pub(super) fn needs_hours(&self) -> bool {
        matches!(self.basis, Basis::Unknown)
    }

    /// Whether the day is unknown, and the channel can have a part of it. A night session begins on the date before.
    pub(super) fn needs_hours_for(&self, expected: &TimeSet) -> bool {
        let from_ns = self.times.from_ns.saturating_sub(DAY_NS);
        self.needs_hours() && expected.overlaps(TimeRange::new(from_ns, self.times.to_ns))
    }

    /// The time in which gaps count. If the trading day is unknown, this is the UTC date, so that each gap appears under some day.
    pub(super) fn judged(&self) -> Option<TimeRange> {
        self.records().or(self.needs_hours().then_some(self.times))
    }

    /// The times in which the channel needs a proof.
    pub(super) fn open(&self) -> TimeSet {
        match &self.basis {
            Basis::Hours(hours) => hours.open.clone(),
            Basis::Runs | Basis::NoRun => TimeSet::one(self.times),
            Basis::NoSession | Basis::Others | Basis::Unknown => TimeSet::default(),
        }
    }

    fn close_ns(&self) -> Option<i64> {
        let Basis::Hours(hours) = &self.basis else { return None };
        Some(hours.open.hull()?.to_ns)
    }

    pub(super) fn report(&self) -> DayRange {
        DayRange {
            date: self.date,
            times_ns: self.records().map(Into::into),
            close_ns: self.close_ns(),
            widest_ns: self.widest.into(),
            between_days_ns: self.between_days.into(),
        }
    }
}

/// A time that contains the sessions of the asked day in each zone.
pub(crate) fn around(day: AskedDay, now_ns: i64) -> TimeRange {
    let dates = match day {
        AskedDay::Date(date) => TimeRange::of_date(date),
        AskedDay::Last => TimeRange::new(now_ns.saturating_sub(7 * DAY_NS), now_ns),
    };
    // Monday can begin with Friday's night session.
    TimeRange::new(dates.from_ns.saturating_sub(4 * DAY_NS), dates.to_ns.saturating_add(DAY_NS))
}

/// Gives each channel its day. Returns the day of all, and the time that the judge must look at.
pub(super) fn assign(
    cases: &mut [Case],
    left_out: &[Case],
    asked: AskedDay,
    now_ns: i64,
) -> Result<(DayRange, TimeRange), StoreError> {
    let date_of = |case: &Case| match asked {
        AskedDay::Date(date) => Some(date),
        AskedDay::Last => case.calendar.last_day(now_ns),
    };
    let newest = match asked {
        AskedDay::Date(date) => date,
        AskedDay::Last => cases.iter().filter_map(date_of).max().ok_or_else(|| last_needs_hours("the feed"))?,
    };
    let is_due = |case: &&Case| case.needs_proof && case.expected.overlaps(TimeRange::of_date(newest));
    if let Some(case) = cases.iter().filter(is_due).find(|case| date_of(case).is_none()) {
        return Err(last_needs_hours(case.channel.keys().last().unwrap_or(&case.channel.groups)));
    }

    let mut days = Vec::from_iter(cases.iter().map(|case| day_of(case, date_of(case).unwrap_or(newest))));
    for (case, day) in cases.iter().zip(&mut days) {
        if let Basis::Hours(hours) = &mut day.basis
            && hours.open.is_empty()
            && has_traffic(case, hours, cases.iter().chain(left_out))
        {
            hours.open = hours.sessions.clone();
        }
    }
    let records = days.iter().filter_map(ChannelDay::records).reduce(TimeRange::hull);
    let times = records.unwrap_or(TimeRange::of_date(newest).inclusive());
    let widest = days.iter().filter(|day| day.records().is_some()).map(|day| day.widest).fold(times, TimeRange::hull);
    let with_proof =
        cases.iter().zip(&days).filter(|(case, day)| case.needs_proof && !matches!(day.basis, Basis::NoSession));
    let between_days = with_proof.map(|(_, day)| day.between_days).fold(widest, TimeRange::hull);
    let close_ns = days.iter().filter_map(ChannelDay::close_ns).max();
    let has_known_day = days.iter().any(|day| !day.needs_hours());
    for (case, mut day) in cases.iter_mut().zip(days) {
        if !case.needs_proof && day.needs_hours() && has_known_day {
            let without_records = ChannelDay::without_records(day.date, Basis::NoSession);
            day = records.map_or(without_records, |times| ChannelDay::new(day.date, Basis::Others, times));
        }
        case.calendar.set_day(day.times, &day.open());
        case.day = Some(day);
    }
    Ok((
        DayRange {
            date: newest,
            times_ns: records.map(Into::into),
            close_ns,
            widest_ns: widest.into(),
            between_days_ns: between_days.into(),
        },
        times,
    ))
}

/// Without hours, the last day could only be the last one with data. A capture that died on Monday would then pass on Tuesday.
fn last_needs_hours(whose: &str) -> StoreError {
    let whose = whose.escape_debug();
    StoreError::Unsupported(format!("the day \"last\" needs trading hours, and {whose} has none: {HOW_TO_GIVE_HOURS}"))
}

fn day_of(case: &Case, date: Day) -> ChannelDay {
    let numberings = Numbering::all_of(&case.channel);
    match case.calendar.day(date) {
        Some(hours) => match range_of(&hours, &case.calendar, &numberings) {
            Some(Range { moved, unmoved }) => {
                let [before, after] = [-1, 1].map(|step| case.calendar.neighbour(&hours, step)?.sessions.hull());
                let between_days =
                    TimeRange::new(before.map_or(i64::MIN, |day| day.to_ns), after.map_or(i64::MAX, |day| day.from_ns));
                let day = ChannelDay::new(date, Basis::Hours(hours), moved.inclusive());
                ChannelDay { widest: moved.hull(unmoved).inclusive(), between_days, ..day }
            }
            None => ChannelDay::without_records(date, Basis::NoSession),
        },
        None if !case.needs_proof || !case.channel.sessions.iter().all(Session::has_marked_protocol) => {
            ChannelDay::without_records(date, Basis::Unknown)
        }
        None => {
            let own = numberings.iter().filter(|numbering| numbering.begins_on(date));
            match own.map(|numbering| numbering.times).reduce(TimeRange::hull) {
                Some(times) => ChannelDay::new(date, Basis::Runs, times),
                None => ChannelDay::without_records(date, Basis::NoRun),
            }
        }
    }
}

/// The times of a day with hours, without their ends.
pub(super) struct Range {
    pub moved: TimeRange,
    /// From the middle of one closed time to the middle of the next.
    unmoved: TimeRange,
}

/// `None` for a date without sessions.
pub(super) fn range_of(day: &DayHours, calendar: &Calendar, numberings: &[Numbering<'_>]) -> Option<Range> {
    let hours = day.sessions.hull()?;
    let edge = |earlier: &DayHours, later: &DayHours| Edge::between(earlier, later, numberings);
    let start = calendar.neighbour(day, -1).and_then(|before| edge(&before, day)).unwrap_or(Edge::at(hours.from_ns));
    let end = calendar.neighbour(day, 1).and_then(|after| edge(day, &after)).unwrap_or(Edge::at(hours.to_ns));
    // The sessions of two days can overlap.
    let moved = TimeRange::new(start.later_from_ns, end.earlier_to_ns).hull(hours);
    Some(Range { moved, unmoved: TimeRange::new(start.middle_ns, end.middle_ns).hull(hours) })
}

/// The edge between two days. It has two times only if their runs overlap.
struct Edge {
    middle_ns: i64,
    earlier_to_ns: i64,
    later_from_ns: i64,
}

impl Edge {
    fn at(ns: i64) -> Edge {
        Edge { middle_ns: ns, earlier_to_ns: ns, later_from_ns: ns }
    }

    /// The edge moves away from a run that meets the hours of only one of both days, because the run belongs to that day.
    /// For example, CFE begins the run of tomorrow 12 minutes after its close, in a pause of one hour.
    fn between(earlier: &DayHours, later: &DayHours, numberings: &[Numbering<'_>]) -> Option<Edge> {
        let middle_ns = earlier.sessions.hull()?.to_ns.midpoint(later.sessions.hull()?.from_ns);
        let mut lowest_ns = i64::MIN;
        let mut highest_ns = i64::MAX;
        for &Numbering { times, .. } in numberings {
            match [earlier, later].map(|day| day.trading_times().overlaps(times)) {
                [true, false] => lowest_ns = lowest_ns.max(times.to_ns.saturating_add(1)),
                [false, true] => highest_ns = highest_ns.min(times.from_ns),
                _ => {}
            }
        }
        let earlier_to_ns = middle_ns.min(highest_ns).max(lowest_ns);
        let later_from_ns = middle_ns.max(lowest_ns).min(highest_ns);
        Some(Edge { middle_ns, earlier_to_ns, later_from_ns })
    }
}

/// Whether the venue has traded on a holiday: the channel has a message or a gap in its sessions, or another one has a message.
/// So a channel that has lost all of that day does not pass as closed.
fn has_traffic<'a>(case: &Case, holiday: &DayHours, all: impl Iterator<Item = &'a Case>) -> bool {
    let has_span = |channel: &Channel, counts: fn(Cause) -> bool| {
        let mut spans = channel.sessions.iter().flat_map(|session| &session.spans);
        spans.any(|span| counts(span.cause) && holiday.sessions.overlaps(span.times()))
    };
    let is_same_feed = |other: &&Case| {
        other.calendar.day(holiday.date).is_some_and(|day| day.sessions == holiday.sessions && day.open.is_empty())
    };
    let mut others =
        all.filter(|other| other.needs_proof && has_span(&other.channel, |cause| cause == Cause::Complete));
    has_span(&case.channel, |_| true) || others.any(|other| is_same_feed(&other))
}
