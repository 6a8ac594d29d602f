//! Finds the numbers that a part has twice. A query compares these messages, and returns equal ones once.
//!
//! A host can lose a segment, and a repair then stores its messages again. An archive, a backup or a salvage brings the first ones back.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::part::{Part, Source};
use crate::segments::copies::Overlaps;
use crate::segments::holes::Hole;
use crate::segments::segment::read_summary;
use crate::streams::number_set::NumberSet;
use crate::{StoreError, is_of_feed};

/// The second copies in one part, by the last arrival index of their range of records.
#[derive(Clone, Default)]
pub(crate) struct Duplicates(BTreeMap<u64, Duplicate>);

#[derive(Clone, Default)]
struct Duplicate {
    arrival_first: u64,
    /// By the key of their stream.
    numbers: HashMap<String, NumberSet>,
}

impl Duplicates {
    /// `readable` has the numbers of the segments with records. A store is searched only if its totals show that it `may_have` some.
    pub(crate) fn of(part: &Part, readable: &BTreeSet<u64>, may_have: bool) -> Result<Duplicates, StoreError> {
        let is_archive = part.restored.is_some() || part.found.whole().is_some_and(|own| own.archive.is_some());
        let (mut duplicates, mut seen) = (Duplicates::default(), HashMap::new());
        let take = |source, facts: &[Fact<'_>]| {
            if matches!(source, Source::Segment { number, .. } if readable.contains(&number)) {
                duplicates.add_segment(facts, &mut seen);
            }
        };

        // A backup that is copied over a store brings older spans, which lack the segments of the later repairs.
        if is_archive || may_have {
            part.each(|number| !is_archive && readable.contains(&number), take)?;
        }
        Ok(duplicates)
    }

    /// `seen` has the numbers of each stream so far.
    fn add_segment(&mut self, facts: &[Fact<'_>], seen: &mut HashMap<String, NumberSet>) {
        let mut arrivals = (0, 0);
        for fact in facts {
            if fact.kind == Kind::Records {
                arrivals = fact.numbers;
            }
            if !matches!(fact.kind, Kind::Stored | Kind::Filled) || !is_of_feed(&fact.key) {
                continue;
            }

            let earlier = seen.entry(fact.key.to_string()).or_default();
            for numbers in earlier.among(fact.numbers) {
                let duplicate = self.0.entry(arrivals.1).or_default();
                duplicate.arrival_first = arrivals.0;
                duplicate.numbers.entry(fact.key.to_string()).or_default().add(numbers);
            }
            earlier.add(fact.numbers);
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

    /// Whether an earlier record can have this message too.
    pub(crate) fn has(&self, arrival: u64, key: &str, number: u64) -> bool {
        self.around(arrival).and_then(|duplicate| duplicate.numbers.get(key)).is_some_and(|numbers| numbers.has(number))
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
