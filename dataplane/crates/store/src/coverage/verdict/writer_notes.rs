//! Reads the facts of a part's writers, without those of its segments.

use std::path::Path;

use crate::coverage::manifest::fact::Fact;
use crate::coverage::manifest::file::ManifestState;
use crate::coverage::manifest::spans::Spans;

/// Gives the readable facts of a part's writers, each with the time up to which retention has taken records.
pub(super) fn each_note(part: &Path, mut take: impl FnMut(i64, &Fact<'_>)) {
    let Ok(ManifestState::Whole(manifest)) = ManifestState::read(part) else { return };
    let mut take_all = |facts: &[Fact<'_>]| facts.iter().for_each(|fact| take(manifest.pruned.to_ns, fact));
    take_all(&manifest.facts);
    let Ok(spans) = Spans::of(part, &manifest) else { return };
    let mut bytes = Vec::new();
    for head in spans.heads.all.iter().filter(|head| !head.subject.is_segment()) {
        take_all(&spans.facts(head, &mut bytes).unwrap_or_default());
    }
}
