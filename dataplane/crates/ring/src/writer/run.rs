//! Writes the messages of a packet as a *run* of records: with one check of the arena, and without waiting for readers.

use std::sync::atomic::Ordering;

use sluice_base::sync::slots;
use sluice_base::wire::ring::BLOB_ALIGN;

use super::{CLAIM_AHEAD, Writer};

/// Words of a cache line, which is also the size of a slot and the alignment of a blob.
const LINE_WORDS: usize = BLOB_ALIGN as usize / 8;

/// The words of a record's fixed part. The slot's sequence and the blob's descriptor take the other three.
pub(crate) type FixedWords = [u64; LINE_WORDS - 3];

impl Writer {
    /// Writes `count` records whose blobs have at most `blob_bytes` in all, and returns the bytes that they take in the arena.
    ///
    /// `None`, and no change, near the end of the arena.
    #[inline(always)]
    pub(crate) fn write_run<'a>(
        &mut self,
        count: u64,
        blob_bytes: usize,
        mut next_record: impl FnMut() -> (FixedWords, &'a [u8]),
    ) -> Option<u64> {
        let arena = self.arena.as_mut()?;
        let rows = &self.slots;
        assert_eq!(rows.row(0).len(), LINE_WORDS, "the caller knows the ring's records");

        // The room includes the padding of each blob, and the lines that the last one claims.
        let room_bytes = blob_bytes + ((count + CLAIM_AHEAD) * BLOB_ALIGN) as usize;
        let begin = arena.reserved;
        begin.checked_add(room_bytes as u64)?;
        let mut free = arena.data.get((begin & (arena.arena.capacity - 1)) as usize / 8..)?.get(..room_bytes / 8)?;

        let reserved_word = &*arena.reserved_word;
        let mut offset = begin;
        for sequence in self.next..self.next + count {
            let ([a, b, c, d, e], blob) = next_record();
            let values = [a, b, c, d, e, offset.to_le(), (blob.len() as u64).to_le()];

            if !blob.is_empty() {
                let words = blob.len().div_ceil(BLOB_ALIGN as usize) * LINE_WORDS;
                offset += 8 * words as u64;
                slots::reserve(reserved_word, offset);
                slots::copy_blob_in(free, blob);

                let mut later = &free[CLAIM_AHEAD as usize * LINE_WORDS..][..words];
                while let Some(line) = later.split_off(..LINE_WORDS) {
                    slots::claim_ahead(line);
                }
                free = &free[words..];
            }

            slots::write_with(&rows.row(sequence)[..LINE_WORDS], sequence, |words| {
                words.iter().zip(values).for_each(|(word, value)| word.store(value, Ordering::Relaxed));
            });
            slots::claim_ahead(rows.row(sequence.wrapping_add(CLAIM_AHEAD)));
        }

        arena.reserved = offset;
        self.next += count;
        Some(offset - begin)
    }
}
