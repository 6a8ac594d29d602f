//! A stored envelope as its differences from the one before. For each eight bytes: a mask of those that have changed, and their values.

use crate::wire::framing::envelope::WORDS_MAX;

/// The most bytes that one word adds: its mask, and itself. [`Differences::write`] can overwrite so many bytes after its result.
pub(super) const WORD_BYTES_MAX: usize = 1 + 8;

/// The new envelope and the last one, as little-endian words.
#[derive(Debug)]
pub(super) struct Differences {
    /// Zeros fill its last word.
    pub new: Box<[u64; WORDS_MAX]>,
    /// All bytes from `last_bytes` on are zeros.
    last: Box<[u64; WORDS_MAX]>,
    last_bytes: usize,
}

impl Differences {
    pub fn new() -> Differences {
        let zeros = || vec![0; WORDS_MAX].try_into().expect("so many words");
        Differences { new: zeros(), last: zeros(), last_bytes: 0 }
    }

    pub fn set_new(&mut self, encoded: &[u8]) {
        let (words, rest) = encoded.as_chunks();
        for (new, word) in self.new.iter_mut().zip(words) {
            *new = u64::from_le_bytes(*word);
        }
        self.new[words.len()] = rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
    }

    /// Whether the new envelope, which has so many bytes, equals the last one.
    #[inline(always)]
    pub fn is_repeated(&self, bytes: usize) -> bool {
        bytes == self.last_bytes && self.new[..words_of(bytes)].iter().zip(&*self.last).all(|(new, last)| new == last)
    }

    /// Writes the differences of the new envelope, which has so many bytes. Returns their length. It is the last one afterwards.
    #[inline(always)]
    pub fn write(&mut self, bytes: usize, out: &mut [u8]) -> usize {
        if bytes < self.last_bytes {
            self.truncate_last(bytes);
        }
        self.last_bytes = bytes;

        let mut at = 0;
        for (&new, last) in self.new[..words_of(bytes)].iter().zip(&mut *self.last) {
            if new == *last {
                out[at] = 0;
                at += 1;
                continue;
            }

            let mask = nonzero_bytes(new ^ std::mem::replace(last, new));
            let gather = &GATHERS[usize::from(mask)];
            let place = &mut out[at..at + WORD_BYTES_MAX];
            place[0] = mask;
            place[1..].copy_from_slice(&gather.apply(new).to_le_bytes());
            at += 1 + gather.count;
        }
        at
    }

    /// Shortens the last envelope. A chunk begins with an empty one.
    pub fn truncate_last(&mut self, bytes: usize) {
        self.last[bytes / 8] &= !(u64::MAX << (bytes % 8 * 8));
        self.last[bytes.div_ceil(8)..self.last_bytes.div_ceil(8)].fill(0);
        self.last_bytes = bytes;
    }
}

/// The words of an envelope, which is never empty. `div_ceil` would take more instructions.
#[inline(always)]
fn words_of(bytes: usize) -> usize {
    (bytes - 1) / 8 + 1
}

/// A bit for each byte that is not 0.
#[inline(always)]
fn nonzero_bytes(word: u64) -> u8 {
    const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    let top_bits = (((word & LOW_BITS) + LOW_BITS) | word) & !LOW_BITS;
    // The product has these eight bits side by side in its highest byte.
    (top_bits.wrapping_mul(0x0002_0408_1020_4081) >> 56) as u8
}

/// Moves the chosen bytes of a word to its low end. Which bytes of a header change is random, so a loop over them would be mispredicted.
#[derive(Clone, Copy)]
struct Gather {
    chosen: u64,
    /// The bytes that move down by one place, then by two, and then by four.
    moves: [u64; 3],
    count: usize,
}

/// For each mask of chosen bytes.
static GATHERS: [Gather; 256] = {
    let mut all = [Gather { chosen: 0, moves: [0; 3], count: 0 }; 256];
    let mut mask: usize = 1;
    while mask < all.len() {
        let highest = mask.ilog2() as usize;
        all[mask] = all[mask ^ (1 << highest)].and(highest);
        mask += 1;
    }
    all
};

impl Gather {
    /// Also chooses a byte above all chosen ones.
    const fn and(mut self, mut place: usize) -> Gather {
        let distance = place - self.count;
        self.chosen |= 0xff << (8 * place);
        self.count += 1;

        let mut step = 0;
        while step < self.moves.len() {
            if distance & (1 << step) != 0 {
                self.moves[step] |= 0xff << (8 * place);
                place -= 1 << step;
            }
            step += 1;
        }
        self
    }

    #[inline(always)]
    fn apply(&self, word: u64) -> u64 {
        let mut word = word & self.chosen;
        for (step, moves) in self.moves.iter().enumerate() {
            let moving = word & moves;
            word = (word ^ moving) | (moving >> (8 << step));
        }
        word
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(differences: &mut Differences, envelope: &[u8]) -> Vec<u8> {
        let mut out = [0xaa; 4 * WORD_BYTES_MAX];
        differences.set_new(envelope);
        let bytes = differences.write(envelope.len(), &mut out);
        assert!(differences.is_repeated(envelope.len()));
        out[..bytes].to_vec()
    }

    #[test]
    fn each_mask_is_followed_by_its_bytes() {
        let mut differences = Differences::new();
        for mask in 0..=u8::MAX {
            let is_changed = |at: &u8| mask >> at & 1 == 1;
            let changed = |at: u8| 0x55 ^ (1 << at);
            write(&mut differences, &[0x55; 8]);

            let envelope: Vec<u8> = (0..8).map(|at| if is_changed(&at) { changed(at) } else { 0x55 }).collect();
            let expected: Vec<u8> = [mask].into_iter().chain((0..8).filter(is_changed).map(changed)).collect();
            assert_eq!(write(&mut differences, &envelope), expected);
        }
    }

    #[test]
    fn a_shorter_envelope_is_followed_by_zeros() {
        let mut differences = Differences::new();
        write(&mut differences, &[7; 10]);
        assert_eq!(write(&mut differences, &[7; 6]), [0]);
        assert_eq!(write(&mut differences, &[7; 10]), [0b1100_0000, 7, 7, 0b11, 7, 7]);
    }
}
