//! Sorts facts into the dates that they concern. Each date also gets the rules, hours, groups and protocols that it needs. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use sluice_runtime::values::day::DAY_NS;

use super::object::DayObject;
use crate::coverage::manifest::dates::{date_of, dates_of, times_of};
use crate::coverage::manifest::evidence::Evidence;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::spans::Entry;

const HOUR_NS: i64 = DAY_NS / 24;
/// A longer fact has an open end, or is from a wrong clock. Only its first and its last date get it.
const DATES_MAX: i64 = 400;

/// The topic of a fact without a date of its own.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Topic {
    Rules(String),
    Groups(String),
    ChannelConfig(String, i64),
    ChannelProtocol(String, i64),
    Description(u64),
    Hours(u64),
    RawFrames(String, bool),
}

fn topic_of(fact: &Fact<'_>) -> Option<Topic> {
    match Evidence::parse(fact)? {
        (key, Evidence::Rules(_)) => Some(Topic::Rules(key.into())),
        (line, Evidence::Groups) => Some(Topic::Groups(line.rsplit_once('\t')?.0.into())),
        (groups, Evidence::ChannelConfig(_, from_ns)) => Some(Topic::ChannelConfig(groups.into(), from_ns)),
        (line, Evidence::ChannelProtocol { from_ns, .. }) => {
            Some(Topic::ChannelProtocol(line.rsplit_once('\t')?.0.into(), from_ns))
        }
        (_, Evidence::Description { id, .. }) => Some(Topic::Description(id)),
        (_, Evidence::Hours(id)) => Some(Topic::Hours(id)),
        (feed, Evidence::RawFrames { has_messages, .. }) => Some(Topic::RawFrames(feed.into(), has_messages)),
        _ => None,
    }
}

fn limited_dates(times: (i64, i64)) -> Vec<i64> {
    let (first, last) = dates_of(times).into_inner();
    if last - first < DATES_MAX { (first..=last).collect() } else { vec![first, last] }
}

#[derive(Default)]
pub(super) struct Sorting {
    days: BTreeMap<i64, DayObject>,
    undated: HashMap<Topic, Fact<'static>>,
    /// Earlier dates have their capture periods and silences already.
    since_ns: i64,
}

impl Sorting {
    pub(super) fn new(noted_ns: i64) -> Sorting {
        Sorting { since_ns: noted_ns.saturating_sub(DAY_NS), ..Sorting::default() }
    }

    /// Keeps the facts without a date, for the dates that need them.
    pub(super) fn learn(&mut self, facts: &[Fact<'_>]) {
        self.undated.extend(facts.iter().filter_map(|fact| Some((topic_of(fact)?, fact.owned()))));
    }

    /// Takes the entry of a segment, or one with losses. That of its salvaged `copy` goes to the same dates.
    pub(super) fn add_entry(&mut self, entry: &Entry, copy: Option<&Entry>) {
        let dates = entry.facts.iter().flat_map(|fact| match fact.kind {
            // A repair can put records of an old date beside those of today.
            Kind::Records => vec![date_of(fact.times.0), date_of(fact.times.1)],
            _ => limited_dates(fact.times),
        });
        for date in BTreeSet::from_iter(dates) {
            let day = self.days.entry(date).or_default();
            [entry].into_iter().chain(copy).for_each(|entry| _ = day.add(entry.clone()));
        }
    }

    /// Takes a writer's fact that is final, and no loss.
    pub(super) fn add_note(&mut self, fact: &Fact<'_>) {
        if topic_of(fact).is_some() {
            return;
        }
        let (from, to) = fact.times;
        let since_ns = if fact.can_grow() { self.since_ns.min(to).max(from) } else { from };
        for date in limited_dates((since_ns, to)) {
            let mut note = fact.owned();
            // Each date has it up to its own end. So a capture that runs for months leaves the past dates unchanged.
            let end_ns = times_of(date).1 + 1;
            if note.can_grow() && end_ns < to {
                note.times.1 = end_ns;
                note.numbers.1 = note.numbers.1.min(end_ns as u64);
            }
            self.days.entry(date).or_default().add_note(note);
        }
    }

    /// Takes the part of an open fact that will stay true. The uploaded manifest has all of it.
    pub(super) fn add_open(&mut self, fact: &Fact<'_>) {
        if fact.can_grow() {
            // The writer takes a short silence back if a packet comes in time.
            let sure_ns = fact.times.1.saturating_sub(if fact.kind == Kind::Silent { HOUR_NS } else { 0 });
            // Whole hours, so that the object does not travel each minute.
            let end_ns = sure_ns / HOUR_NS * HOUR_NS;
            if fact.times.0 < end_ns {
                let numbers = (fact.numbers.0, fact.numbers.1.min(end_ns as u64));
                self.add_note(&Fact { times: (fact.times.0, end_ns), numbers, ..fact.clone() });
            }
        } else if !matches!(Evidence::parse(fact), Some((_, Evidence::Heartbeat(_)))) {
            self.add_note(fact);
        }
    }

    pub(super) fn finish(mut self) -> BTreeMap<i64, DayObject> {
        let is_for_all = |topic: &&Topic| matches!(topic, Topic::RawFrames(..) | Topic::Description(_));
        let for_all = Vec::from_iter(self.undated.keys().filter(is_for_all).cloned());
        for day in self.days.values_mut() {
            let mut topics = for_all.clone();
            let mut streams = BTreeSet::new();
            for fact in day.facts() {
                match fact.kind {
                    Kind::Watched => topics.extend(
                        [Topic::ChannelConfig, Topic::ChannelProtocol]
                            .map(|topic| topic(fact.key.to_string(), fact.times.0)),
                    ),
                    _ => streams.extend(fact.key.split('\t').find(|field| !field.is_empty())),
                }
            }
            topics.extend(streams.into_iter().flat_map(|key| [Topic::Rules(key.into()), Topic::Groups(key.into())]));
            while let Some(topic) = topics.pop() {
                let Some(fact) = self.undated.get(&topic) else { continue };
                if let Some((_, Evidence::ChannelConfig(config, _))) = Evidence::parse(fact) {
                    topics.push(Topic::Hours(config.hours_id));
                }
                day.add_note(fact.clone());
            }
        }
        self.days
    }
}
