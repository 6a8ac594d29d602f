//! Finds the numbers that a part has twice. A query compares these messages, and returns equal ones once.
//!
//! A host can lose a segment, and a repair then stores its messages again. An archive, a backup or a salvage brings the first ones back.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::missing::SAME_TIME_NS;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::part::{Part, Source};
use crate::coverage::ranges::around;
use crate::segments::copies::Overlaps;
use crate::segments::holes::Hole;
use crate::segments::segment::read_summary;
use crate::streams::number_set::NumberSet;
use crate::{StoreError, is_of_feed, without_run};

/// A repair adds one run to a time. Only a clock that stands still gives many, and all their pairs would take too long.
const OVERLAPPING_RUNS_MAX: usize = 8;

/// The second copies in one part, by the last arrival index of their range of records.
#[derive(Clone, Default)]
pub(crate) struct Duplicates(BTreeMap<u64, Duplicate>);

#[derive(Clone, Default)]
struct Duplicate {
    arrival_first: u64,
    /// By the key of their stream, and then by the key of the stream that can have their first copies.
    numbers: HashMap<String, BTreeMap<String, Originals>>,
}

#[derive(Clone, Default)]
struct Originals {
    numbers: NumberSet,
    apart_ns_max: u64,
}

/// What the segments so far have of one stream.
struct Run {
    numbers: NumberSet,
    times: (i64, i64),
    /// The arrival indexes of a range of records, and some numbers in it. The oldest come first.
    ranges: Vec<((u64, u64), (u64, u64))>,
}

impl Run {
    /// How far apart the times of a message and of its copy in another run can be. Equal loops of a snapshot channel are a whole run apart.
    fn apart_ns_max(&self, other: &Run) -> u64 {
        let [own_ns, other_ns] = [self, other].map(|run| run.times.1.abs_diff(run.times.0));
        (own_ns.min(other_ns) / 2).min(SAME_TIME_NS.unsigned_abs())
    }
}

impl Duplicates {
    /// `readable` has the numbers of the segments with records. A store is searched only if its totals show that it `may_have` some.
    pub(crate) fn of(part: &Part, readable: &BTreeSet<u64>, may_have: bool) -> Result<Duplicates, StoreError> {
        let is_archive = part.restored.is_some() || part.found.whole().is_some_and(|own| own.archive.is_some());
        let (mut duplicates, mut runs) = (Duplicates::default(), HashMap::new());
        let take = |source, facts: &[Fact<'_>]| {
            if matches!(source, Source::Segment { number, .. } if readable.contains(&number)) {
                duplicates.add_segment(facts, &mut runs);
            }
        };

        // A backup that is copied over a store brings older spans, which lack the segments of the later repairs.
        if is_archive || may_have {
            part.each(|number| !is_archive && readable.contains(&number), take)?;
        }
        duplicates.add_overlapping_runs(&runs);
        Ok(duplicates)
    }

    fn add_segment(&mut self, facts: &[Fact<'_>], runs: &mut HashMap<String, Run>) {
        let mut arrivals = (0, 0);
        for fact in facts {
            if fact.kind == Kind::Records {
                arrivals = fact.numbers;
            }
            if !matches!(fact.kind, Kind::Stored | Kind::Filled) || !is_of_feed(&fact.key) {
                continue;
            }

            let new = || Run { numbers: NumberSet::default(), times: fact.times, ranges: Vec::new() };
            let run = runs.entry(fact.key.to_string()).or_insert_with(new);
            self.add(arrivals, [&fact.key, &fact.key], run.numbers.among(fact.numbers), u64::MAX);
            run.numbers.add(fact.numbers);
            run.times = around(run.times, fact.times);
            run.ranges.push((arrivals, fact.numbers));
        }
    }

    /// A sender has one run at a time, so runs that overlap can have the same messages.
    /// A repair causes this if the spans are lost together with a segment: it then cannot know the runs that this segment had.
    fn add_overlapping_runs(&mut self, runs: &HashMap<String, Run>) {
        let mut runs = Vec::from_iter(runs.iter().map(|(key, run)| (without_run(key), key.as_str(), run)));
        runs.sort_unstable_by_key(|&(session, key, run)| (session, run.times, key));

        let mut open: Vec<(&str, &str, &Run)> = Vec::new();
        for (session, key, run) in runs {
            open.retain(|&(own, _, other)| own == session && run.times.0 <= other.times.1);
            for &(_, other_key, other) in &open {
                self.add_run([key, other_key], run, other);
                self.add_run([other_key, key], other, run);
            }
            open.extend((open.len() < OVERLAPPING_RUNS_MAX).then_some((session, key, run)));
        }
    }

    /// Adds the numbers of `original` that `run` got after the first records of that one.
    fn add_run(&mut self, keys: [&str; 2], run: &Run, original: &Run) {
        let (begin, _) = original.ranges[0];
        for &(arrivals, numbers) in run.ranges.iter().filter(|(arrivals, _)| *arrivals > begin) {
            self.add(arrivals, keys, original.numbers.among(numbers), run.apart_ns_max(original));
        }
    }

    fn add(&mut self, arrivals: (u64, u64), [key, original]: [&str; 2], ranges: Vec<(u64, u64)>, apart_ns_max: u64) {
        for numbers in ranges {
            let duplicate = self.0.entry(arrivals.1).or_default();
            duplicate.arrival_first = arrivals.0;
            let originals = duplicate.numbers.entry(key.into()).or_default().entry(original.into()).or_default();
            originals.numbers.add(numbers);
            originals.apart_ns_max = apart_ns_max;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges of arrival indexes that have second copies.
    pub(crate) fn arrivals(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(&last, duplicate)| (duplicate.arrival_first, last))
    }

    /// Whether the record with this arrival index is in one of these ranges.
    pub(crate) fn is_near(&self, arrival: u64) -> bool {
        self.around(arrival).is_some()
    }

    /// The streams in which an earlier record can have this message too, each with the longest time between both copies.
    pub(crate) fn originals(&self, arrival: u64, key: &str, number: u64) -> impl Iterator<Item = (&str, u64)> {
        let all = self.around(arrival).and_then(|duplicate| duplicate.numbers.get(key)).into_iter().flatten();
        all.filter(move |(_, own)| own.numbers.has(number)).map(|(key, own)| (key.as_str(), own.apart_ns_max))
    }

    fn around(&self, arrival: u64) -> Option<&Duplicate> {
        self.0.range(arrival..).next().map(|(_, duplicate)| duplicate).filter(|own| own.arrival_first <= arrival)
    }
}

/// Reports the segments that repeat messages in a folder with segments of two stores, such as two backups that were both repaired.
pub(crate) fn segments_of_another_store(part: &Part) -> Vec<Hole> {
    let mut overlaps = Overlaps::default();
    for (&(number, _), file) in &part.files {
        // The verdict reports an unreadable file anyway.
        if let Ok(summary) = read_summary(file) {
            overlaps.add(number, &file.path, &summary);
        }
    }
    overlaps.finish()
}
