//! Tells a start or an import how far the streams had come in segments that are deleted or damaged now.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use crate::store::StoreError;
use crate::store::coverage::manifest::fact::{Fact, Kind};
use crate::store::coverage::manifest::part::{Part, Source, info_of};
use crate::store::coverage::manifest::spans::{Spans, Subject};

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

/// Adds the lowest number that each stream had in a damaged or missing segment of a part. Pruned segments do not count.
pub(crate) fn add_lowest_lost(part: &Path, lowest: &mut HashMap<String, u64>) -> Result<(), StoreError> {
    let part = Part::open(part)?;
    // A file of zeros can have kept its size and its date. Retention can have taken a file since the listing.
    let is_unreadable = |number: u64| {
        let mut files = part.files.range((number, 0)..=(number, u32::MAX));
        files.all(|(_, file)| info_of(&file.path).is_none() && file.path.symlink_metadata().is_ok())
    };
    let take = |source, facts: &[Fact<'_>]| {
        if source == Source::Gone || matches!(source, Source::Segment { number, .. } if is_unreadable(number)) {
            for fact in facts.iter().filter(|fact| matches!(fact.kind, Kind::Stored | Kind::Filled)) {
                let known = lowest.entry(fact.key.to_string()).or_insert(u64::MAX);
                *known = fact.numbers.0.min(*known);
            }
        }
    };
    part.each(|_| false, take).map(drop)
}
