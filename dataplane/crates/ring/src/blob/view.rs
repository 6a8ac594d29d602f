//! Reads a blob in the arena.

use std::sync::atomic::Ordering;

use sluice_base::sync::slots;
use sluice_base::sys::shared_memory::ReadWord;

use crate::append::append_words;

/// A blob in the arena. The producer may overwrite it at any time. Read it by value, and use the result only if the view ends without
/// an error.
#[derive(Clone, Copy, Debug)]
pub struct BlobView<'a> {
    /// They can continue to the end of the blob's last cache line.
    pub(super) words: &'a [ReadWord],
    pub(super) bytes: usize,
    pub(super) flags: u32,
}

impl BlobView<'_> {
    /// Bytes of the blob.
    pub fn len(&self) -> usize {
        self.bytes
    }

    /// Whether the blob is empty.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The application's flags.
    pub fn flags(&self) -> u32 {
        self.flags
    }

    /// The little-endian word at byte `8 * index`; `None` after the end. Missing bytes of the last word are 0.
    #[inline]
    pub fn word(&self, index: usize) -> Option<u64> {
        let word = self.words.get(index).filter(|_| index < self.bytes.div_ceil(8))?.load(Ordering::Relaxed);
        let inside = self.bytes.saturating_sub(index.checked_mul(8)?).min(8);
        let mask = if inside == 8 { u64::MAX } else { (1 << (8 * inside)) - 1 };
        Some(u64::from_le(word) & mask)
    }

    /// One byte; `None` after the end.
    #[inline]
    pub fn byte(&self, index: usize) -> Option<u8> {
        let word = self.word(index / 8).filter(|_| index < self.bytes)?;
        Some((word >> (8 * (index % 8))) as u8)
    }

    /// Copies bytes from `from` (a multiple of 8) into `out`, and returns their number.
    pub fn copy_to(&self, from: usize, out: &mut [u8]) -> usize {
        let count = self.bytes.saturating_sub(from).min(out.len());
        if count > 0 && from.is_multiple_of(8) {
            slots::copy_bytes(&self.words[from / 8..], &mut out[..count]);
            return count;
        }
        0
    }

    /// Appends the blob to `out`.
    #[inline(always)]
    pub fn append_to(&self, out: &mut Vec<u8>) {
        append_words(self.words, self.bytes, out);
    }
}

/// Copies words to the front of `out`, which grows to at least a cache line.
#[inline(never)]
pub(super) fn copy_long(words: &[ReadWord], out: &mut Vec<u8>) {
    out.resize(out.len().max(8 * words.len().max(super::LINE_WORDS)), 0);
    slots::copy_words(words, out);
}
