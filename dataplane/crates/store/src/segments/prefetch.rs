//! Asks the disk for the indexes of the next blocks, while a scan reads them one after another.
//!
//! Each block shows a scan where the next one begins. So on a file that is not in the page cache, a scan waits for the disk once for each
//! block. But the blocks of a busy writer have equal sizes, so their places are known. Small blocks are read completely.

use std::ops::Range;

use sluice_base::wire::tri::HEADER_BYTES;

/// Reads at the same time. A disk needs little more time for all of them than for one.
const AHEAD_MAX: u64 = 128;

/// A disk reads this many bytes in about the time of one wait. With larger blocks, `cargo xtask bench query` shows no gain.
const SMALL_BYTES: u64 = 64 << 10;

/// Asks for all bytes ahead of small blocks, as a slow feed or compression makes them. Their sizes differ, so guesses would fail.
#[derive(Default)]
pub(crate) struct ReadAhead {
    /// The end of the last large block, or the beginning of the scan.
    begin: Option<u64>,
    asked: u64,
}

impl ReadAhead {
    /// The parts of the file to ask for after `block`. It looks as far ahead as small blocks reach back, so it at most doubles the bytes.
    pub(crate) fn after(&mut self, block: Range<u64>, data_end: u64) -> impl Iterator<Item = Range<u64>> {
        if block.end - block.start >= SMALL_BYTES {
            self.begin = Some(block.end);
        }
        let behind = block.end - *self.begin.get_or_insert(block.start);
        let last = (block.end + behind.min(AHEAD_MAX * SMALL_BYTES)).min(data_end);
        self.asked = self.asked.max(block.end);
        std::iter::from_fn(move || {
            self.asked = Some(self.asked + SMALL_BYTES).filter(|&end| end <= last)?;
            Some(self.asked - SMALL_BYTES..self.asked)
        })
    }
}

/// Guesses the places of the next large blocks. It looks further ahead with each equal block, so wrong guesses at most double the reads.
#[derive(Default)]
pub(crate) struct Prefetch {
    block_bytes: u64,
    ahead: u64,
    /// The end of the last guessed block.
    guessed: u64,
}

impl Prefetch {
    /// The parts of the file to ask for after `block`, whose index area begins at `index_at`. Each has an index area and the next header.
    pub(crate) fn after(
        &mut self,
        block: Range<u64>,
        index_at: u64,
        data_end: u64,
    ) -> impl Iterator<Item = Range<u64>> {
        let (block_bytes, tail_bytes) = (block.end - block.start, block.end - index_at);
        if block_bytes >= SMALL_BYTES && block_bytes == self.block_bytes && block.start <= self.guessed {
            (self.ahead, self.guessed) = (AHEAD_MAX.min(self.ahead + 1), self.guessed.max(block.end));
        } else {
            *self = Prefetch { block_bytes, ahead: 0, guessed: block.end };
        }
        let last = (block.end + self.ahead * block_bytes).min(data_end.saturating_sub(HEADER_BYTES as u64));
        std::iter::from_fn(move || {
            self.guessed = Some(self.guessed + block_bytes).filter(|&end| end <= last)?;
            // Index areas differ a little in size.
            Some(self.guessed - tail_bytes - tail_bytes / 4..self.guessed + HEADER_BYTES as u64)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: u64 = 16 << 10;

    /// The beginnings of the parts that are read completely, in units of 16 KiB.
    fn read_ahead(sizes: &[u64]) -> Vec<u64> {
        let (mut ahead, mut at, mut parts) = (ReadAhead::default(), 0, Vec::new());
        let data_end = sizes.iter().sum::<u64>() * UNIT;
        for size in sizes {
            parts.extend(ahead.after(at..at + size * UNIT, data_end).map(|part| part.start / UNIT));
            at += size * UNIT;
        }
        parts
    }

    #[test]
    fn small_blocks_are_read_ahead_once_and_nothing_after_the_data() {
        assert_eq!(read_ahead(&[1, 3, 2].repeat(1000)), (4..6000).step_by(4).collect::<Vec<_>>());
        assert!(guesses(&[2; 100]).is_empty());
    }

    #[test]
    fn large_blocks_end_the_reading_ahead() {
        assert!(read_ahead(&[8, 8, 3].repeat(100)).is_empty());
        assert_eq!(read_ahead(&[2, 2, 8, 8, 8]), [4]);
    }

    /// The guessed ends of blocks in a file with blocks of these sizes, in units of 16 KiB.
    fn guesses(sizes: &[u64]) -> Vec<u64> {
        let (mut prefetch, mut at, mut ends) = (Prefetch::default(), 0, Vec::new());
        let data_end = sizes.iter().sum::<u64>() * UNIT;
        for size in sizes {
            let end = at + size * UNIT;
            ends.extend(prefetch.after(at..end, end - 1000, data_end).map(|part| part.end / UNIT));
            at = end;
        }
        ends
    }

    #[test]
    fn each_equal_block_is_asked_for_once_and_nothing_after_the_data() {
        assert_eq!(guesses(&[10; 1000]), (3..1000).map(|block| block * 10).collect::<Vec<_>>());
    }

    #[test]
    fn a_short_block_moves_the_guesses() {
        assert_eq!(guesses(&[10, 10, 1, 10, 10, 10, 10, 10]), [30, 51, 61]);
        assert!(guesses(&[1, 2, 3, 4, 5]).is_empty());
    }
}
