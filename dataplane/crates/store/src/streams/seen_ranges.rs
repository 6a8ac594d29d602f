//! The numbers that one source has brought to a stream. With them, a repair and the capture leave out each other's records.

use sluice_base::wire::tri::{FLAG_LATE_FILL, RecordKind, RecordMeta};

use super::number_set::NumberSet;

#[derive(Debug, Default)]
pub(crate) struct SeenRanges {
    pub(crate) messages: NumberSet,
    pub(crate) gaps: NumberSet,
}

/// The first and the last number of a message or a gap.
pub(crate) fn numbers_of(meta: &RecordMeta, body: &[u8]) -> Option<(u64, u64)> {
    match meta.kind {
        RecordKind::Message => Some((meta.sequence, meta.sequence)),
        RecordKind::Gap => Some((meta.sequence, u64::from_le_bytes(*body.first_chunk()?).max(meta.sequence))),
        _ => None,
    }
}

impl SeenRanges {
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
