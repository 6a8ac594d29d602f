//! The numbers that one source has brought to a stream. With them, a repair and the capture leave out each other's records.

use std::collections::HashMap;
use std::path::Path;

use crate::store::coverage::manifest::fact::Kind;
use crate::store::coverage::manifest::part::Part;
use crate::store::coverage::verdict::stream_spans::Numbers;
use crate::store::{FLAG_LATE_FILL, RecordKind, RecordMeta, StoreError};
use crate::sys::file;

#[derive(Debug, Default)]
pub(crate) struct Brought {
    messages: Numbers,
    gaps: Numbers,
}

/// The first and the last number of a message or a gap.
pub(crate) fn numbers_of(meta: &RecordMeta, body: &[u8]) -> Option<(u64, u64)> {
    match meta.kind {
        RecordKind::Message => Some((meta.sequence, meta.sequence)),
        RecordKind::Gap => Some((meta.sequence, u64::from_le_bytes(*body.first_chunk()?).max(meta.sequence))),
        _ => None,
    }
}

impl Brought {
    pub(crate) fn add(&mut self, meta: &RecordMeta, body: &[u8]) {
        match numbers_of(meta, body) {
            Some(numbers) if meta.kind == RecordKind::Gap => self.gaps.add(numbers),
            Some(numbers) => self.messages.add(numbers),
            None => {}
        }
    }

    /// The ranges in its memory.
    pub(crate) fn range_count(&self) -> usize {
        self.messages.range_count() + self.gaps.range_count()
    }

    /// Gives what is new in a record of another source. A message in a known gap becomes a late fill.
    pub(crate) fn rest_of(&self, meta: &RecordMeta, body: &[u8], take: &mut dyn FnMut(&RecordMeta, &[u8])) {
        match numbers_of(meta, body) {
            Some(numbers) if meta.kind == RecordKind::Gap => {
                for (sequence, last) in self.gaps.absent(numbers).into_iter().flat_map(|new| self.messages.absent(new))
                {
                    take(&RecordMeta { sequence, ..*meta }, &last.to_le_bytes());
                }
            }
            Some(_) if self.messages.has(meta.sequence) => {}
            Some(_) if self.gaps.has(meta.sequence) => {
                take(&RecordMeta { flags: meta.flags | FLAG_LATE_FILL, ..*meta }, body)
            }
            _ => take(meta, body),
        }
    }
}

/// Adds what the segments of a part have of these streams, from the segment `first` on. All of it is durable afterwards.
pub(crate) fn read_since(part: &Path, first: u64, streams: &mut HashMap<&str, Brought>) -> Result<(), StoreError> {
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
