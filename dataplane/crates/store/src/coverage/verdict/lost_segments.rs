//! Tells a start, an import or a reader how far the streams had come in segments that are deleted or damaged now.

use std::collections::BTreeMap;
use std::{collections::BTreeSet, path::Path};

use crate::StoreError;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::part::{Part, Source};
use crate::coverage::manifest::{
    part::info_of,
    spans::{Spans, Subject},
};
use crate::coverage::ranges::around;
use crate::streams::groups::SideGroups;

/// Gives the key, the last sequence and the last time of each range that absent segments had, the oldest first.
/// It reads the newest `segments_max` of them. `present` has the arrival index behind each readable segment.
pub(crate) fn each_absent(
    part: &Path,
    present: &BTreeSet<u64>,
    segments_max: usize,
    mut take: impl FnMut(&str, u64, i64),
) {
    let Ok(spans) = Spans::open(part) else { return };
    let is_absent = |subject: &Subject| subject.is_segment() && !present.contains(&subject.edge.arrival_next);
    let mut absent = Vec::from_iter(spans.heads.all.iter().filter(|head| is_absent(&head.subject)));
    // The spans can be of another store.
    if absent.is_empty() || !Part::open(part).is_ok_and(|part| part.spans().is_some()) {
        return;
    }
    absent.sort_by_key(|head| head.subject.edge.number);
    let mut bytes = Vec::new();
    for head in &absent[absent.len().saturating_sub(segments_max)..] {
        for fact in spans.facts(head, &mut bytes).unwrap_or_default() {
            if matches!(fact.kind, Kind::Stored | Kind::Gap | Kind::RestartGap | Kind::Lost) {
                take(&fact.key, fact.numbers.1, fact.times.1);
            }
        }
    }
}

/// What a stream had in damaged or missing segments. Pruned segments do not count.
#[derive(Clone, Copy)]
pub struct LostStream {
    /// Around its messages there.
    pub numbers: (u64, u64),
    pub times: (i64, i64),
    /// The arrival indexes behind the first and the last of these segments.
    pub ends: (u64, u64),
    /// If it began there.
    pub(crate) groups: SideGroups,
    /// The lowest message that was stored in order.
    pub first_in_order: Option<u64>,
}

impl LostStream {
    fn add(&mut self, fact: &Fact<'_>, arrival_next: u64) {
        self.numbers = around(self.numbers, fact.numbers);
        self.times = around(self.times, fact.times);
        self.ends = around(self.ends, (arrival_next, arrival_next));
        if fact.kind == Kind::Stored {
            self.first_in_order = self.first_in_order.into_iter().chain([fact.numbers.0]).min();
        }
    }
}

/// By stream key.
pub(crate) type LostStreams = BTreeMap<String, LostStream>;

/// `is_unreadable` names further segments by their numbers.
pub(crate) fn add_lost_streams(
    part: &Part,
    is_unreadable: impl Fn(u64) -> bool,
    all: &mut LostStreams,
) -> Result<(), StoreError> {
    let take = |source, arrival_next, facts: &[Fact<'_>]| {
        if !is_lost(source, &is_unreadable) {
            return;
        }

        for fact in facts.iter().filter(|fact| matches!(fact.kind, Kind::Stored | Kind::Filled)) {
            let new = LostStream {
                numbers: fact.numbers,
                times: fact.times,
                ends: (arrival_next, arrival_next),
                groups: SideGroups::default(),
                first_in_order: None,
            };
            all.entry(fact.key.to_string()).or_insert(new).add(fact, arrival_next);
        }
        for (key, groups) in
            facts.iter().filter(|fact| fact.kind == Kind::Groups).filter_map(|fact| fact.key.rsplit_once('\t'))
        {
            if let Some((lost, groups)) = all.get_mut(key).zip(SideGroups::parse(groups)) {
                lost.groups.complete(groups);
            }
        }
    };
    part.each_with_end(|_| false, take).map(drop)
}

fn is_lost(source: Source, is_unreadable: impl Fn(u64) -> bool) -> bool {
    source == Source::Gone || matches!(source, Source::Segment { number, .. } if is_unreadable(number))
}

/// By stream key: the lowest number that it had in damaged or missing segments. A gap counts, because a run can begin with one.
///
/// It opens each segment: a file of zeros can have kept its size and its date.
pub(crate) fn read_lowest_lost(parts: &[std::path::PathBuf]) -> Result<BTreeMap<String, u64>, StoreError> {
    let mut all = BTreeMap::new();
    for path in parts {
        let part = Part::open(path)?;
        // Retention can have taken a file since the listing.
        let is_unreadable = |number: u64| {
            let mut files = part.files.range((number, 0)..=(number, u32::MAX));
            files.all(|(_, file)| info_of(&file.path).is_none() && file.path.symlink_metadata().is_ok())
        };

        let take = |source, facts: &[Fact<'_>]| {
            if !is_lost(source, is_unreadable) {
                return;
            }
            let has_numbers =
                |fact: &&Fact<'_>| matches!(fact.kind, Kind::Stored | Kind::Filled | Kind::Gap | Kind::RestartGap);
            for fact in facts.iter().filter(has_numbers) {
                let lowest = all.entry(fact.key.to_string()).or_insert(u64::MAX);
                *lowest = fact.numbers.0.min(*lowest);
            }
        };
        part.each(|_| false, take)?;
    }
    Ok(all)
}
