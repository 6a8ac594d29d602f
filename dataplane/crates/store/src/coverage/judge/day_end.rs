//! Finds the days that lack their end mark.
//!
//! Messages can follow a channel's last packet until the end of its day, also outside the trading hours. So the hours do not excuse
//! a missing end mark. Otherwise an outage of a whole evening would get a better verdict than one of 20 minutes.

use sluice_runtime::values::day::{DAY_NS, Day};

use super::calendar::{Calendar, DayHours};
use super::channels::Channel;
use super::session::Session;
use super::time_set::TimeSet;
use super::trading_day::{Basis, ChannelDay, NEEDS_HOURS, Numbering, range_of};
use crate::cause::Cause;
use crate::coverage::report::{Reason, Span};
use crate::coverage::time_range::TimeRange;
use crate::parse_key;

pub(super) const NO_MARKS: &str =
    "the store has not recorded the heartbeats and end marks of this stream, so sluice cannot check the end";

const NO_RESTART: &str = "this daily feed shows no restart between two trading days, so an outage can hide one";

pub(super) struct DayEnds<'a> {
    pub channel: &'a Channel,
    pub numberings: &'a [Numbering<'a>],
    pub calendar: &'a Calendar,
    pub expected: &'a TimeSet,
    /// For a channel without any packet.
    pub expects_end_marks: bool,
    pub now_ns: i64,
}

impl DayEnds<'_> {
    /// The span of a trading day whose end is lost, or cannot be judged.
    pub(super) fn of_day(&self, day: &ChannelDay) -> Option<Span> {
        match &day.basis {
            Basis::Hours(hours) => self.in_hours(hours, day.times),
            Basis::Runs => self.of_run(self.numberings.iter().rposition(|numbering| numbering.begins_on(day.date))?),
            Basis::NoRun if self.expected.overlaps(day.times) => {
                Some(without_run(day.times, self.now_ns > day.times.to_ns, "no session begins on this UTC date"))
            }
            _ if day.needs_hours_for(self.expected) => {
                Some(not_proved(None, day.times, NEEDS_HOURS).because(Reason::NeedsHours))
            }
            _ => None,
        }
    }

    /// The span of a trading day that shares a run of a daily feed with the day before or after it.
    ///
    /// After an outage, the new day can be at exactly the next number. The facts have no silences within a run, so only its
    /// length shows this. A run over three days is no such chance: that venue does not restart each day.
    pub(super) fn without_restart(&self, day: &ChannelDay) -> Option<Span> {
        let Basis::Hours(hours) = &day.basis else { return None };
        let two_days = |step| {
            let next = move |day: &DayHours| self.calendar.neighbour(day, step);
            std::iter::successors(next(hours), next).take(2)
        };
        let neighbours = Vec::from_iter(two_days(-1).chain(two_days(1)));

        let joins_days = |session: &&Session| {
            let stored = session.spans.iter().filter(|span| span.cause == Cause::Complete).map(Span::times);
            let Some(stored) = stored.reduce(TimeRange::hull) else { return false };
            // Only a day's last session counts, because a night session can continue the numbers of the day before.
            let reaches = |day: &DayHours| day.sessions.ranges().last().is_some_and(|last| last.touches(stored));
            stored.length_ns() > DAY_NS
                && reaches(hours)
                && neighbours.iter().filter(|day| reaches(day)).count() == 1
                && parse_key(&session.key).is_some_and(|(key, _)| key.protocol.is_daily())
        };
        let session = self.channel.sessions.iter().find(joins_days)?;
        Some(not_proved(Some(session), hours.open.hull()?, NO_RESTART))
    }

    /// The lost ends of the days that meet a time. They count only if the channel has ever had an end mark:
    /// some venues send none, although their protocol has one.
    pub(super) fn of_time(&self, asked: TimeRange) -> Vec<Span> {
        if self.channel.sessions.iter().all(|session| session.end_ns.is_none()) {
            return Vec::new();
        }
        let first_ns = self.numberings[0].times.from_ns;
        let last_ns = self.numberings[self.numberings.len() - 1].times.to_ns.max(self.now_ns);
        // A day can reach over half of a week.
        let date = |ns: i64, shift_days: i64| Day::at(ns.clamp(first_ns, last_ns), 0).0 + shift_days;
        let days = (date(asked.from_ns, -5)..=date(asked.to_ns, 5)).filter_map(|date| self.calendar.day(Day(date)));
        let days = days.filter(|day| day.open.hull().is_some_and(|hours| first_ns < hours.to_ns));
        let with_hours = days
            .filter_map(|day| self.in_hours(&day, range_of(&day, self.calendar, self.numberings)?.moved.inclusive()));
        let is_last_of_day = |&nth: &usize| {
            let Numbering { last, times, .. } = self.numberings[nth];
            let restarts = |next: &Numbering<'_>| next.first.id == last.id && next.times.from_ns < times.dates().to_ns;
            self.calendar.without_hours.overlaps(TimeRange::at(times.to_ns))
                && !self.numberings.get(nth + 1).is_some_and(restarts)
        };
        let without_hours = (0..self.numberings.len()).filter(is_last_of_day).filter_map(|nth| self.of_run(nth));
        with_hours.chain(without_hours).filter(|span| span.cause == Cause::EndMissing).collect()
    }

    /// Both ends of `range` belong to the day.
    fn in_hours(&self, hours: &DayHours, range: TimeRange) -> Option<Span> {
        let open = hours.open.hull()?;
        // A live channel that was retired during the day needs no end.
        let decisive = if self.channel.is_live() { TimeRange::at(open.to_ns - 1) } else { open };
        // Test data lies wholly in closed time, so its end mark is not that of the day.
        let own = self.numberings.iter().rfind(|numbering| hours.open.overlaps(numbering.times));
        let has_end = own.is_some_and(|own| own.last.end_ns.is_some() || own.times.to_ns > range.to_ns);
        if has_end || !self.expected.overlaps(decisive) {
            return None;
        }
        let (begun, later) =
            self.numberings.split_at(self.numberings.partition_point(|own| own.times.from_ns < open.to_ns));
        let before = own.or(begun.last());
        let from_ns = before.map(|before| before.times.to_ns).filter(|&last_ns| last_ns >= range.from_ns);
        let from_ns = from_ns.unwrap_or(open.from_ns).min(range.to_ns);
        let to_ns = later.first().map_or(range.to_ns, |next| next.times.from_ns.clamp(from_ns, range.to_ns));
        let rest = TimeRange::new(from_ns, to_ns);

        let nearest = before.map(|before| before.last).or(later.first().map(|next| next.first));
        if !nearest.map_or(self.expects_end_marks, Session::has_marked_protocol) {
            let until_close = TimeRange::new(from_ns.min(open.to_ns), open.to_ns);
            return (self.now_ns < open.to_ns).then(|| not_over(own.map(|own| own.last), until_close));
        }
        let is_over = !later.is_empty() || self.has_passed(range.to_ns, from_ns);
        Some(match own {
            Some(own) => without_end_mark(own.last, rest, is_over),
            None => without_run(rest, is_over, "the channel has no packet in this day's trading hours"),
        })
    }

    /// Without hours, a run is over when the next one begins, or 24 hours after its own beginning.
    fn of_run(&self, nth: usize) -> Option<Span> {
        let numbering = &self.numberings[nth];
        let Numbering { last, times, .. } = *numbering;
        if last.end_ns.is_some() || !last.has_marked_protocol() {
            return None;
        }
        let next_ns = self.numberings.get(nth + 1).map(|next| next.times.from_ns);
        let midnight_ns = times.dates().to_ns - 1;
        let rest = TimeRange::new(times.to_ns, next_ns.map_or(midnight_ns, |ns| ns.clamp(times.to_ns, midnight_ns)));
        let is_over = next_ns.is_some() || self.has_passed(numbering.begin_ns()?.saturating_add(DAY_NS), times.to_ns);
        Some(without_end_mark(last, rest, is_over))
    }

    /// Whether the day is over: the clock is past its end, and no packet has arrived for the channel's timeout.
    fn has_passed(&self, end_ns: i64, last_packet_ns: i64) -> bool {
        self.now_ns > end_ns.max(last_packet_ns.saturating_add(self.channel.timeout_ns(last_packet_ns)))
    }
}

fn without_run(times: TimeRange, is_over: bool, detail: &str) -> Span {
    if is_over { Span::during(Cause::EndMissing, times.into(), detail.into()) } else { not_over(None, times) }
}

fn without_end_mark(session: &Session, times: TimeRange, is_over: bool) -> Span {
    match (session.keeps_marks, is_over) {
        (false, _) => not_proved(Some(session), times, NO_MARKS),
        (true, false) => not_over(Some(session), times),
        (true, true) => end_missing(session, times),
    }
}

fn not_proved(session: Option<&Session>, times: TimeRange, detail: &str) -> Span {
    let stream = session.map(|session| session.key.clone());
    Span { stream, ..Span::during(Cause::NotProved, times.into(), detail.into()) }
}

fn not_over(session: Option<&Session>, times: TimeRange) -> Span {
    not_proved(session, times, "the day is not over").because(Reason::NotOver)
}

pub(super) fn end_missing(session: &Session, times: TimeRange) -> Span {
    let detail = format!("the packets stop before sequence number {}, without an end mark", session.next);
    let span = Span::during(Cause::EndMissing, times.into(), detail).because(Reason::NoEndMark);
    Span { stream: Some(session.key.clone()), ..span }
}
