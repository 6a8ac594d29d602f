//! Finds the messages that an archive has twice, so that queries return them once.
//!
//! A host can lose a segment after its upload. A repair then stores its messages again, and these are uploaded too.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::store::StoreError;
use crate::store::coverage::manifest::fact::{Fact, Kind};
use crate::store::coverage::manifest::part::{Part, Source};
use crate::store::coverage::ranges::around;
use crate::store::coverage::verdict::missing::is_other_run;
use crate::store::streams::number_set::NumberSet;

/// The second copies in one part, by the last arrival index of their range of records.
#[derive(Clone, Default)]
pub(crate) struct Duplicates(BTreeMap<u64, Duplicate>);

#[derive(Clone, Default)]
struct Duplicate {
    arrival_first: u64,
    /// By the key of their stream.
    numbers: HashMap<String, NumberSet>,
}

/// The messages of a stream in the facts so far.
struct SeenMessages {
    numbers: NumberSet,
    /// Around their numbers and their times.
    extent: Fact<'static>,
}

impl Duplicates {
    /// `imported` has the numbers of the segments from files.
    pub(crate) fn of(part: &Part, imported: &BTreeSet<u64>) -> Result<Duplicates, StoreError> {
        let mut duplicates = Duplicates::default();
        let mut streams = HashMap::new();
        if part.restored.is_some() || part.found.whole().is_some_and(|manifest| manifest.archive.is_some()) {
            let take = |source, facts: &[Fact<'_>]| {
                if let Source::Segment { number, .. } = source
                    && part.has_number(number)
                {
                    duplicates.add_segment(facts, imported.contains(&number), &mut streams);
                }
            };
            part.each(|_| false, take)?;
        }
        Ok(duplicates)
    }

    fn add_segment(&mut self, facts: &[Fact<'_>], is_imported: bool, streams: &mut HashMap<String, SeenMessages>) {
        let has_messages = |fact: &Fact<'_>| matches!(fact.kind, Kind::Stored | Kind::Filled);
        let mut arrivals = (0, 0);
        for fact in facts {
            if fact.kind == Kind::Records {
                arrivals = fact.numbers;
            }
            let Some(earlier) = streams.get(&*fact.key).filter(|_| has_messages(fact)) else { continue };
            let mut new = NumberSet::default();
            earlier.numbers.absent(fact.numbers).into_iter().for_each(|numbers| new.add(numbers));
            // The host counts a lost segment as repaired by the same signs.
            let is_repair = fact.kind == Kind::Filled || (is_imported && !is_other_run(&earlier.extent, fact));
            for numbers in new.absent(fact.numbers) {
                if is_repair {
                    let duplicate = self.0.entry(arrivals.1).or_default();
                    duplicate.arrival_first = arrivals.0;
                    duplicate.numbers.entry(fact.key.to_string()).or_default().add(numbers);
                } else {
                    // A new run has taken the key of a lost one.
                    streams.remove(&*fact.key);
                }
            }
        }
        for fact in facts.iter().filter(|fact| has_messages(fact)) {
            let first = || SeenMessages { numbers: NumberSet::default(), extent: fact.owned() };
            let earlier = streams.entry(fact.key.to_string()).or_insert_with(first);
            earlier.numbers.add(fact.numbers);
            earlier.extent.numbers = around(earlier.extent.numbers, fact.numbers);
            earlier.extent.times = around(earlier.extent.times, fact.times);
        }
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an earlier segment has this message too.
    #[cold]
    pub(crate) fn has(&self, arrival: u64, key: &str, number: u64) -> bool {
        let duplicate = self.0.range(arrival..).next().filter(|(_, duplicate)| duplicate.arrival_first <= arrival);
        duplicate.and_then(|(_, duplicate)| duplicate.numbers.get(key)).is_some_and(|numbers| numbers.has(number))
    }
}
