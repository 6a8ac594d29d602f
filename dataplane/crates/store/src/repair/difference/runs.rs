//! The runs of one copy of a feed, and which of them can have the same messages as a run of another copy. No I/O.
//!
//! Sequence numbers are equal on both hosts, but capture times and stream keys are not. So a run is found by its session and its times.

use std::collections::BTreeMap;

use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::SessionKey;

use crate::coverage::{Cause, Span};
use crate::parse_key;
pub use crate::repair::CLOCKS_APART_NS;

/// The first and the last number of some messages.
pub type Numbers = (u64, u64);
/// The first and the last capture time.
pub type Times = (i64, i64);

pub fn hull<T: Ord>(a: (T, T), b: (T, T)) -> (T, T) {
    (a.0.min(b.0), a.1.max(b.1))
}

/// The part that two ranges share.
pub fn common<T: Ord>(a: (T, T), b: (T, T)) -> Option<(T, T)> {
    Some((a.0.max(b.0), a.1.min(b.1))).filter(|(first, last)| first <= last)
}

pub fn count((first, last): Numbers) -> u64 {
    (last - first).saturating_add(1)
}

/// At most so many numbers from the beginning of a range.
pub fn head((first, last): Numbers, most: u64) -> Numbers {
    (first, first.saturating_add(most - 1).min(last))
}

/// At most so many numbers from its end.
pub fn tail((first, last): Numbers, most: u64) -> Numbers {
    (last.saturating_sub(most - 1).max(first), last)
}

pub fn moved((from_ns, to_ns): Times, by_ns: i64) -> Times {
    (from_ns.saturating_add(by_ns), to_ns.saturating_add(by_ns))
}

pub fn widened((from_ns, to_ns): Times, by_ns: i64) -> Times {
    (from_ns.saturating_sub(by_ns), to_ns.saturating_add(by_ns))
}

/// Messages without a gap.
#[derive(Clone, Copy)]
pub struct Stretch {
    pub numbers: Numbers,
    pub times: Times,
}

/// The messages that one copy has of a run.
#[derive(Clone)]
pub struct Run {
    pub key: String,
    /// `None` for a protocol that this process does not know.
    pub session: Option<SessionKey>,
    /// At least one, in the order of their numbers.
    pub stretches: Vec<Stretch>,
    pub times: Times,
}

/// The times of a run's heartbeats and its end mark.
pub fn times_of_marks(marks: &Marks) -> Option<Times> {
    marks.heartbeats().chain(marks.end).map(|point| (point.at_ns, point.at_ns)).reduce(hull)
}

impl Stretch {
    /// The least offset between the clocks of two stretches with common numbers. The later beginning must lie within the other one.
    pub fn apart_ns(self, other: Stretch) -> i64 {
        let outside_ns = |a: Stretch, b: Stretch| match a.numbers.0 < b.numbers.0 {
            true => 0,
            false => b.times.0.saturating_sub(a.times.0).max(a.times.0.saturating_sub(b.times.1)).max(0),
        };
        outside_ns(self, other).max(outside_ns(other, self))
    }
}

impl Run {
    pub fn numbers(&self) -> Numbers {
        (self.stretches[0].numbers.0, self.stretches[self.stretches.len() - 1].numbers.1)
    }

    pub fn length_ns(&self) -> i64 {
        self.times.1.saturating_sub(self.times.0)
    }

    /// The channel's number in a key can differ between the hosts.
    pub fn has_session_of(&self, other: &Run) -> bool {
        self.session.map(|own| own.in_group(0)) == other.session.map(|own| own.in_group(0))
    }

    /// A quarter of the shorter run, within [`CLOCKS_APART_NS`].
    pub fn slack_ns(&self, other: &Run) -> i64 {
        (self.length_ns().min(other.length_ns()) / 4).clamp(CLOCKS_APART_NS.0, CLOCKS_APART_NS.1)
    }

    /// Its stretches that have some of these numbers.
    pub fn stretches_in(&self, (first, last): Numbers) -> impl Iterator<Item = Stretch> {
        let later = &self.stretches[self.stretches.partition_point(|own| own.numbers.1 < first)..];
        later.iter().copied().take_while(move |own| own.numbers.0 <= last)
    }

    /// Whether the stored run mixes this run with the one before or after it.
    /// That happens when the venue restarts its sequence numbers during an outage of the capture.
    pub fn is_part_of_mixed(&self, stored: &Run) -> bool {
        let (from_ns, to_ns) = widened(self.times, CLOCKS_APART_NS.1);
        let (lowest, highest) = self.numbers();
        // In one numbering, the numbers within this run's have times within its own.
        let is_foreign = |own: &Stretch| {
            (own.numbers.0 <= highest && own.times.0 > to_ns) || (own.numbers.1 >= lowest && own.times.1 < from_ns)
        };
        let has_copies = || self.stretches.iter().any(|&stretch| !self.copies_of(stretch, &[stored]).is_empty());
        stored.stretches.iter().any(is_foreign) && has_copies()
    }

    /// The store's stretches that have messages of one of its own, in the order of their numbers.
    pub fn copies_of<'b>(&self, stretch: Stretch, stored: &[&'b Run]) -> Vec<(&'b str, Stretch)> {
        let mut copies = Vec::new();
        for run in stored {
            let same = run.stretches_in(stretch.numbers).filter(|own| own.apart_ns(stretch) <= self.slack_ns(run));
            copies.extend(same.map(|own| (run.key.as_str(), own)));
        }
        copies.sort_unstable_by_key(|(_, copy)| copy.numbers);
        copies
    }
}

/// One copy's runs of a channel. A snapshot group has 100,000 in a day, so they are searched by time.
#[derive(Default)]
pub struct Runs {
    /// In the order of their beginnings.
    runs: Vec<Run>,
    /// For each run, the latest end among it and those before it.
    ends_ns: Vec<i64>,
}

impl Runs {
    /// Each stretch comes with the key of its stream.
    pub fn new<'a>(stretches: impl Iterator<Item = (&'a str, Stretch)>) -> Runs {
        let mut by_key = BTreeMap::<&str, Vec<Stretch>>::new();
        for (key, stretch) in stretches.filter(|(_, stretch)| stretch.numbers.0 <= stretch.numbers.1) {
            by_key.entry(key).or_default().push(stretch);
        }

        let mut runs = Vec::from_iter(by_key.into_iter().map(|(key, mut stretches)| {
            stretches.sort_unstable_by_key(|stretch| stretch.numbers);
            let times = stretches.iter().map(|stretch| stretch.times).reduce(hull).expect("a run has a stretch");
            Run { key: key.into(), session: parse_key(key).map(|(session, _)| session), stretches, times }
        }));
        runs.sort_by_key(|run| run.times);

        let ends_ns = runs.iter().scan(i64::MIN, |latest_ns, run| {
            *latest_ns = run.times.1.max(*latest_ns);
            Some(*latest_ns)
        });
        Runs { ends_ns: ends_ns.collect(), runs }
    }

    /// The runs in the spans of a verdict, with their times moved by `offset_ns`.
    pub fn of_spans<'a>(spans: impl Iterator<Item = &'a Span>, offset_ns: i64) -> Runs {
        Runs::new(spans.filter(|span| span.cause == Cause::Complete).filter_map(|span| {
            let times = moved((span.from_ns, span.to_ns), offset_ns);
            Some((span.stream.as_deref()?, Stretch { numbers: span.first.zip(span.last)?, times }))
        }))
    }

    pub fn all(&self) -> &[Run] {
        &self.runs
    }

    /// Whether these runs show a restart of the sequence numbers in the middle of one run of the other host.
    pub fn restarts_within(&self, other: &Run) -> bool {
        let middle = other.times.0.saturating_add(CLOCKS_APART_NS.1)..other.times.1.saturating_sub(CLOCKS_APART_NS.1);
        self.like(other).zip(self.like(other).skip(1)).any(|(old, new)| {
            let restarts = old.times.1 < new.times.0 && new.numbers().0 <= old.numbers().1;
            restarts && middle.contains(&old.times.1) && middle.contains(&new.times.0)
        })
    }

    /// The runs that can have the same messages as one of the other host.
    pub fn like(&self, other: &Run) -> impl Iterator<Item = &Run> {
        self.within(widened(other.times, CLOCKS_APART_NS.1)).filter(|run| run.has_session_of(other))
    }

    /// The runs that reach into a time.
    pub fn within(&self, (from_ns, to_ns): Times) -> impl Iterator<Item = &Run> {
        let later = &self.runs[self.ends_ns.partition_point(|&end_ns| end_ns < from_ns)..];
        later.iter().take_while(move |run| run.times.0 <= to_ns).filter(move |run| run.times.1 >= from_ns)
    }

    /// The first number of the next run with messages after a time, if it has the session of `run`.
    pub fn base_after(&self, run: &Run, time_ns: i64) -> Option<u64> {
        let next = self.within((time_ns.saturating_add(1), i64::MAX)).next()?;
        let (base, _) = next.numbers();
        next.has_session_of(run).then_some(base)
    }
}
