//! Finds what a part has stored since a repair was compared with it, so that the repair leaves these records out.

use std::collections::HashMap;
use std::path::Path;

use sluice_base::sys::file;

use crate::StoreError;
use crate::coverage::manifest::fact::Kind;
use crate::coverage::manifest::part::Part;
use crate::streams::seen_ranges::SeenRanges;

/// Adds what the segments of a part have of these streams, from the segment `first` on. All of it is durable afterwards.
pub(super) fn read_since(part: &Path, first: u64, streams: &mut HashMap<&str, SeenRanges>) -> Result<(), StoreError> {
    let part = Part::open(part)?;
    if part.found.whole().is_some_and(|manifest| manifest.pruned.number >= first) {
        return Err(StoreError::Unsupported("retention has deleted all that the repair was compared with".into()));
    }
    for (name, listed) in part.files.range((first, 0)..) {
        let content = match part.read(*name, listed) {
            // Its records count as missing.
            Err(StoreError::Format { .. }) => continue,
            content => content?,
        };
        for fact in content.iter().flat_map(|content| &content.facts) {
            match (fact.kind, streams.get_mut(&*fact.key)) {
                (Kind::Stored | Kind::Filled, Some(stream)) => stream.messages.add(fact.numbers),
                (Kind::Gap | Kind::RestartGap | Kind::Lost, Some(stream)) => stream.gaps.add(fact.numbers),
                _ => {}
            }
        }
        // A killed writer has not synced its last blocks. A file that has left its name is sealed.
        if !listed.sealed
            && let Ok(open) = std::fs::File::open(&listed.path)
        {
            file::sync_data(&open).map_err(|source| StoreError::io("sync", &listed.path, source))?;
        }
    }
    Ok(())
}
