//! Tells a start, an import or a reader how far the streams had come in segments that are deleted or damaged now.

use std::collections::BTreeMap;
#[cfg(feature = "capture")]
use std::{collections::BTreeSet, path::Path};

use crate::store::StoreError;
use crate::store::coverage::manifest::fact::{Fact, Kind};
use crate::store::coverage::manifest::part::{Part, Source};
#[cfg(feature = "capture")]
use crate::store::coverage::manifest::{
    part::info_of,
    spans::{Spans, Subject},
};
use crate::store::coverage::ranges::around;
use crate::store::streams::groups::SideGroups;

/// Gives the key, the last sequence and the last time of each range that absent segments had, the oldest first.
/// It reads the newest `segments_max` of them. `present` has the arrival index behind each readable segment.
#[cfg(feature = "capture")]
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
pub(crate) struct LostStream {
    /// Around its messages there.
    pub numbers: (u64, u64),
    pub times: (i64, i64),
    /// If it began there.
    pub groups: SideGroups,
}

/// By stream key.
pub(crate) type LostStreams = BTreeMap<String, LostStream>;

/// `is_unreadable` names further segments by their numbers.
pub(crate) fn add_lost_streams(
    part: &Part,
    is_unreadable: impl Fn(u64) -> bool,
    all: &mut LostStreams,
) -> Result<(), StoreError> {
    let take = |source, facts: &[Fact<'_>]| {
        if source != Source::Gone && !matches!(source, Source::Segment { number, .. } if is_unreadable(number)) {
            return;
        }

        for fact in facts.iter().filter(|fact| matches!(fact.kind, Kind::Stored | Kind::Filled)) {
            let first = LostStream { numbers: fact.numbers, times: fact.times, groups: SideGroups::default() };
            let lost = all.entry(fact.key.to_string()).or_insert(first);
            lost.numbers = around(lost.numbers, fact.numbers);
            lost.times = around(lost.times, fact.times);
        }
        for (key, groups) in
            facts.iter().filter(|fact| fact.kind == Kind::Groups).filter_map(|fact| fact.key.rsplit_once('\t'))
        {
            if let Some((lost, groups)) = all.get_mut(key).zip(SideGroups::parse(groups)) {
                lost.groups.complete(groups);
            }
        }
    };
    part.each(|_| false, take).map(drop)
}

/// As [`add_lost_streams`], and opens each segment: a file of zeros can have kept its size and its date.
#[cfg(feature = "capture")]
pub(crate) fn read_lost_streams(parts: &[std::path::PathBuf]) -> Result<LostStreams, StoreError> {
    let mut all = LostStreams::new();
    for path in parts {
        let part = Part::open(path)?;
        // Retention can have taken a file since the listing.
        let is_unreadable = |number: u64| {
            let mut files = part.files.range((number, 0)..=(number, u32::MAX));
            files.all(|(_, file)| info_of(&file.path).is_none() && file.path.symlink_metadata().is_ok())
        };
        add_lost_streams(&part, is_unreadable, &mut all)?;
    }
    Ok(all)
}
