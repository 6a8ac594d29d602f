//! Tells a start how far the streams had come in segments that are deleted or damaged now.

use std::collections::BTreeSet;
use std::path::Path;

use super::fact::Kind;
use super::part::Part;
use super::spans::{Spans, Subject};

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
