//! The trading hours that hold for a channel at each time.
//!
//! Each start of a capture stores its hours, and they hold until the next start. Two rules let an operator give or correct them later:
//! the first hours also hold for all earlier time, and the newest list of holidays replaces the older ones from its first date on.

use std::collections::HashMap;
use std::rc::Rc;

use sluice_runtime::config::capture::hours::{Hours, SiteHours};
use sluice_runtime::values::day::{DAY_NS, Day};

use super::channels::Channel;
use super::listed::groups_of;
use super::session::Session;
use super::time_set::TimeSet;
use crate::coverage::time_range::TimeRange;

/// The day on which summer time ends has 25 hours. A longer period has several sessions, so no mark proves all of it.
const PERIOD_NS_MAX: i64 = DAY_NS + DAY_NS / 24;
/// Hours have a session in each week.
const WEEK_DAYS: i64 = 7;

/// Some hours, with their open times around the data and the question.
struct OpenHours {
    hours: Hours,
    open: TimeSet,
}

#[derive(PartialEq, Eq, Hash)]
enum Origin {
    /// The place of a feed in the file of `--hours`.
    Given(usize),
    /// The id of stored hours, then the ids of the later ones, which correct them.
    Stored(Vec<u64>),
}

/// Makes the calendars. The channels of a feed have equal hours, so they share the work on them.
pub(super) struct Calendars<'a> {
    stored: &'a HashMap<u64, Hours>,
    given: Option<&'a SiteHours>,
    needed: TimeRange,
    known: HashMap<Origin, Rc<OpenHours>>,
}

impl<'a> Calendars<'a> {
    pub(super) fn new(stored: &'a HashMap<u64, Hours>, given: Option<&'a SiteHours>, needed: TimeRange) -> Self {
        // So the periods at both ends are whole, and one lies before the first packet.
        let needed = TimeRange::new(needed.from_ns.saturating_sub(8 * DAY_NS), needed.to_ns.saturating_add(2 * DAY_NS));
        Calendars { stored, given, needed, known: HashMap::new() }
    }

    pub(super) fn of(&mut self, channel: &Channel) -> Calendar {
        let groups = groups_of(channel);
        if let Some((place, hours)) = self.given.and_then(|given| given.of_groups(&groups)) {
            return Calendar::new(vec![(i64::MIN, Some(self.open_hours(Origin::Given(place), || hours.clone())))]);
        }
        let stored = self.stored;
        let starts = channel.capture_periods.iter();
        let starts = starts.filter_map(|period| Some((period.times.from_ns, period.config?.hours_id)));
        let mut changes = Vec::from_iter(starts.skip_while(|(_, id)| !stored.contains_key(id)));
        changes.dedup_by_key(|(_, id)| *id);
        let mut history = Vec::new();
        for (nth, &(start_ns, id)) in changes.iter().enumerate() {
            let hours = stored.get(&id).map(|hours| {
                let newer = changes[nth + 1..].iter().filter_map(|(_, id)| stored.get(id));
                let origin = Origin::Stored(changes[nth..].iter().map(|(_, id)| *id).collect());
                self.open_hours(origin, || newer.fold(hours.clone(), |hours, newer| hours.corrected_by(newer)))
            });
            history.push((if nth == 0 { i64::MIN } else { start_ns }, hours));
        }
        Calendar::new(if history.is_empty() { vec![(i64::MIN, None)] } else { history })
    }

    fn open_hours(&mut self, origin: Origin, hours: impl FnOnce() -> Hours) -> Rc<OpenHours> {
        let TimeRange { from_ns, to_ns } = self.needed;
        let new = || {
            let hours = hours();
            let open = TimeSet::of(hours.open_between(from_ns, to_ns).into_iter().map(TimeRange::from));
            Rc::new(OpenHours { hours, open })
        };
        Rc::clone(self.known.entry(origin).or_insert_with(new))
    }
}

/// The hours of one trading day.
#[derive(Clone)]
pub(super) struct DayHours {
    pub date: Day,
    /// Those that belong to the date. There is none on a weekend.
    pub sessions: TimeSet,
    /// What the holidays leave of them.
    pub open: TimeSet,
}

impl DayHours {
    fn of(hours: &Hours, date: Day) -> DayHours {
        let sessions = hours.sessions_of(date);
        let open = sessions.iter().flat_map(|&(from_ns, to_ns)| hours.open_between(from_ns, to_ns));
        let open = TimeSet::of(open.map(TimeRange::from));
        DayHours { date, sessions: TimeSet::of(sessions.into_iter().map(TimeRange::from)), open }
    }

    /// The times in which a run of this day has packets. A venue can also trade on a holiday.
    pub(super) fn trading_times(&self) -> &TimeSet {
        if self.open.is_empty() { &self.sessions } else { &self.open }
    }
}

pub(super) struct Calendar {
    /// The hours from each time on. The first ones hold from the beginning of time.
    history: Vec<(i64, Option<Rc<OpenHours>>)>,
    /// Packets are expected. Without hours, they always are.
    pub open: TimeSet,
    pub without_hours: TimeSet,
    /// The range of the trading day, if the question is for one.
    asked_day: Option<TimeRange>,
}

impl Calendar {
    fn new(history: Vec<(i64, Option<Rc<OpenHours>>)>) -> Calendar {
        let mut open = Vec::new();
        let mut without_hours = Vec::new();
        for (nth, (start_ns, hours)) in history.iter().enumerate() {
            let valid = TimeRange::between(Some(*start_ns), history.get(nth + 1).map(|next| next.0));
            match hours {
                Some(hours) => open.extend(hours.open.within(valid).ranges()),
                None => without_hours.push(valid),
            }
        }
        open.extend(&without_hours);
        Calendar { history, open: TimeSet::of(open), without_hours: TimeSet::of(without_hours), asked_day: None }
    }

    /// Prepares it for one trading day, in whose range the feed is open at exactly these times.
    pub(super) fn set_day(&mut self, range: TimeRange, open: &TimeSet) {
        let others = self.open.without(&self.without_hours).without(&TimeSet::one(range));
        self.open = TimeSet::of(others.ranges().iter().chain(open.ranges()).copied());
        self.without_hours = TimeSet::default();
        self.asked_day = Some(range);
    }

    /// The hours that held at the close of a date. So one day never has two sets of hours.
    fn hours_on(&self, date: Day) -> Option<&Hours> {
        let holds = |(start_ns, hours): &&(i64, Option<Rc<OpenHours>>)| {
            let close_ns = hours.as_ref().and_then(|hours| Some(hours.hours.sessions_of(date).last()?.1));
            *start_ns <= close_ns.unwrap_or(TimeRange::of_date(date).to_ns)
        };
        Some(&self.history.iter().rfind(holds)?.1.as_ref()?.hours)
    }

    /// `None` for a date without hours.
    pub(super) fn day(&self, date: Day) -> Option<DayHours> {
        self.hours_on(date).map(|hours| DayHours::of(hours, date))
    }

    /// The nearest day with sessions, before a day (`step` is -1) or after it (1). A holiday is such a day too.
    pub(super) fn neighbour(&self, day: &DayHours, step: i64) -> Option<DayHours> {
        let own = self.hours_on(day.date)?;
        let dates = (1..=WEEK_DAYS).map(|count| Day(day.date.0 + step * count));
        dates.map(|date| DayHours::of(self.hours_on(date).unwrap_or(own), date)).find(|day| !day.sessions.is_empty())
    }

    /// The newest day whose close has passed. `None` if the newest configuration has no hours.
    pub(super) fn last_day(&self, now_ns: i64) -> Option<Day> {
        let today = self.history.last()?.1.as_ref()?.hours.day_at(now_ns);
        let has_closed = |day: &DayHours| day.trading_times().hull().is_some_and(|hours| hours.to_ns <= now_ns);
        (0..=WEEK_DAYS).filter_map(|back| self.day(Day(today.0 - back))).find(has_closed).map(|day| day.date)
    }

    /// The close of [that day](Self::last_day).
    pub(super) fn last_close_ns(&self, now_ns: i64) -> Option<i64> {
        Some(self.day(self.last_day(now_ns)?)?.trading_times().hull()?.to_ns)
    }

    /// The period of the hours around a moment; only the moment itself while the feed is closed. `None` if no hours give days.
    pub(super) fn period_at(&self, ns: i64) -> Option<TimeRange> {
        let period = self.open.overlapping(TimeRange::at(ns)).first().copied().unwrap_or(TimeRange::at(ns));
        (!self.without_hours.overlaps(TimeRange::at(ns)) && period.length_ns() <= PERIOD_NS_MAX).then_some(period)
    }

    /// The period that a mark of a session proves. Hours without a pause have no periods, but they have the asked day.
    pub(super) fn period_of(&self, session: &Session, mark_ns: i64) -> Option<TimeRange> {
        let own_day = self.asked_day.filter(|day| (day.from_ns..day.to_ns).contains(&session.times.from_ns));
        self.period_at(mark_ns).or(own_day)
    }

    /// The period around a moment, or else its UTC date.
    pub(super) fn day_at(&self, ns: i64) -> TimeRange {
        self.period_at(ns).unwrap_or_else(|| TimeRange::at(ns).dates())
    }
}
