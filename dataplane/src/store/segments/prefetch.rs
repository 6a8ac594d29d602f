//! Asks the disk for the indexes of the next blocks, while a scan reads them one after another.
//!
//! Each block shows a scan where the next one begins. So on a file that is not in the page cache, a scan waits for the disk once for each
//! block. But the blocks of a busy writer have equal sizes, so their places are known.

use std::ops::Range;

use crate::wire::tri::HEADER_BYTES;

/// Reads at the same time. A disk needs little more time for all of them than for one.
const AHEAD_MAX: u64 = 128;

/// Guesses the places of the next blocks. It looks further ahead with each equal block, so wrong guesses at most double the reads.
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
        if block_bytes == self.block_bytes && block.start <= self.guessed {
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

    /// The guessed ends of blocks in a file with blocks of these sizes, in units of 4,096 bytes.
    fn guesses(sizes: &[u64]) -> Vec<u64> {
        let (mut prefetch, mut at, mut ends) = (Prefetch::default(), 0, Vec::new());
        let data_end = sizes.iter().sum::<u64>() * 4096;
        for size in sizes {
            let end = at + size * 4096;
            ends.extend(prefetch.after(at..end, end - 1000, data_end).map(|part| part.end / 4096));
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
