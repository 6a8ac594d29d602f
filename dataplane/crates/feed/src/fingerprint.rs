//! The fingerprint of a message.
//!
//! Most messages have 16 to 48 bytes, and their lengths change from one to the next. XXH3 has a branch for each 16 bytes. So these
//! messages get XXH3's step for three pieces that may overlap, without a branch. Its last mixing step is left out: it prevents no collision.
//!
//! With 8 to 15 bytes, the two words of a piece overlap too. A longer message repeats the step for each *stripe* of 48 bytes.
//! The longest ones get XXH3 itself, whose library chooses AVX2 or NEON at run time.

use sluice_base::sync::overlap::six_words;
use twox_hash::XxHash3_64;

const WORD: usize = 8;
const PIECE: usize = 2 * WORD;
const STRIPE: usize = 3 * PIECE;
/// On a Xeon, stripes took 0.74 of the time of XXH3 with AVX2 for 120 to 400 bytes, 0.87 for 500 to 900, and 1.15 for 900 to 1,450.
const STRIPES_MAX: usize = 16;
/// The fingerprint of an empty message. Any odd number would do.
pub(super) const OF_EMPTY: u64 = 0xc0ac_29b7_c97c_50dd;
/// The keys of a message's last stripe, and of those before it.
pub(super) const KEYS: Keys = Keys::numbered(0);
static EARLIER_KEYS: [Keys; STRIPES_MAX - 1] = {
    let mut keys = [KEYS; STRIPES_MAX - 1];
    let mut stripe = 1;
    while stripe < STRIPES_MAX {
        keys[stripe - 1] = Keys::numbered(stripe);
        stripe += 1;
    }
    keys
};

/// Three pieces of two words.
type Stripe = [[u64; 2]; 3];

/// Each word of each stripe has its own key, so that pieces cannot change places.
pub(super) struct Keys(Stripe);

/// The fingerprint of a message. It is never 0.
#[inline(always)]
pub fn fingerprint(body: &[u8]) -> u64 {
    KEYS.fingerprint(body)
}

impl Keys {
    /// Mixes the number of each word with hexadecimal digits of π.
    const fn numbered(stripe: usize) -> Keys {
        const PI: [[u64; 2]; 2] =
            [[0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344], [0xa409_3822_299f_31d0, 0x082e_fa98_ec4e_6c89]];
        let mut keys = [[0; 2]; 3];
        let mut word = 0;
        while word < STRIPE / WORD {
            let number = (stripe * STRIPE / WORD + word) as u64;
            keys[word / 2][word % 2] = mixed([mixed([number; 2], PI[0]); 2], PI[1]);
            word += 1;
        }
        Keys(keys)
    }

    #[inline(always)]
    pub fn fingerprint(&self, body: &[u8]) -> u64 {
        let Some(words) = six_words::<PIECE>(body) else { return of_any_length(body) };
        finish(self.sum(words), body)
    }

    /// Copies a message, and returns its fingerprint. One load serves both.
    #[inline(always)]
    pub fn copy_with_fingerprint(&self, body: &[u8], to: &mut [u8]) -> u64 {
        let Some((pieces, last)) = pieces(body) else { return copy_of_any_length(body, to) };
        for (at, piece) in [0, last / 2, last].into_iter().zip(pieces) {
            to[at..at + PIECE].copy_from_slice(&piece);
        }
        finish(self.sum(words(&pieces)), body)
    }

    /// As [`Keys::fingerprint`], for feeds in which other lengths are usual too. Cboe's many deletes have 14 bytes, and a branch for
    /// them would often be mispredicted.
    #[inline(always)]
    pub fn fingerprint_of_mixed(&self, body: &[u8]) -> u64 {
        match self.fingerprint_of_usual(body) {
            Some(print) => print,
            None if body.is_empty() => OF_EMPTY,
            None => of_long::<false>(body, &mut []),
        }
    }

    /// `None` unless the message has 8 to 48 bytes.
    #[inline(always)]
    pub fn fingerprint_of_usual(&self, body: &[u8]) -> Option<u64> {
        Some(finish(self.sum(six_words::<WORD>(body)?), body))
    }

    /// As [`Keys::copy_with_fingerprint`], for [such feeds](Keys::fingerprint_of_mixed).
    #[inline(always)]
    pub fn copy_with_fingerprint_of_mixed(&self, body: &[u8], to: &mut [u8]) -> u64 {
        match body.len() {
            WORD..=STRIPE => finish(self.sum(short_words(body, to)), body),
            0 => OF_EMPTY,
            _ => of_long::<true>(body, to),
        }
    }

    #[inline(always)]
    fn sum(&self, [head, middle, tail]: Stripe) -> u64 {
        mixed(head, self.0[0]).wrapping_add(mixed(middle, self.0[1])).wrapping_add(mixed(tail, self.0[2]))
    }
}

#[inline(always)]
fn finish(sum: u64, body: &[u8]) -> u64 {
    sum.wrapping_add(2 * body.len() as u64) | 1
}

/// Multiplies the words of a piece, and joins the halves of the product.
#[inline(always)]
const fn mixed(piece: [u64; 2], keys: [u64; 2]) -> u64 {
    let product = (piece[0] ^ keys[0]) as u128 * (piece[1] ^ keys[1]) as u128;
    product as u64 ^ (product >> 64) as u64
}

/// The three pieces of a message of the usual length, and where the last one begins.
#[inline(always)]
fn pieces(body: &[u8]) -> Option<([[u8; PIECE]; 3], usize)> {
    let last = Some(body.len().wrapping_sub(PIECE)).filter(|last| *last <= STRIPE - PIECE)?;
    let piece = |at: usize| body[at..at + PIECE].try_into().expect("a whole piece");
    Some(([piece(0), piece(last / 2), piece(last)], last))
}

/// The words of three pieces.
#[inline(always)]
fn words(pieces: &[[u8; PIECE]]) -> Stripe {
    let halves = |piece: usize| {
        let piece = u128::from_le_bytes(pieces[piece]);
        [piece as u64, (piece >> 64) as u64]
    };
    [halves(0), halves(1), halves(2)]
}

/// The words of a message of 8 to 48 bytes, which it also copies `to` a place. From 16 bytes on they are those of its [`pieces`].
#[inline(always)]
fn short_words(body: &[u8], to: &mut [u8]) -> Stripe {
    let last = body.len().saturating_sub(PIECE);
    let apart = body.len() - WORD - last;
    let low = three_words(body, 0, last, to);
    let high = three_words(body, apart, last, to);
    [[low[0], high[0]], [low[1], high[1]], [low[2], high[2]]]
}

/// The word at the byte `from`, the one `last` bytes after it, and one halfway between them.
#[inline(always)]
fn three_words(body: &[u8], from: usize, last: usize, to: &mut [u8]) -> [u64; 3] {
    let body = &body[from..][..last + WORD];
    let mut words = [0; 3];
    for (word, at) in words.iter_mut().zip([0, last / 2, last]) {
        *word = u64::from_le_bytes(body[at..at + WORD].try_into().expect("a whole word"));
        to[from..][..body.len()][at..at + WORD].copy_from_slice(&word.to_le_bytes());
    }
    words
}

/// The fingerprint of a message with more than a stripe, or with less than a word. `COPIES`: it also goes `to` a place.
#[inline(never)]
fn of_long<const COPIES: bool>(body: &[u8], to: &mut [u8]) -> u64 {
    let Some(last) = body.last_chunk::<STRIPE>().filter(|_| body.len() <= STRIPES_MAX * STRIPE) else {
        if COPIES {
            to.copy_from_slice(body);
        }
        return xxh3(body);
    };

    let mut sum = KEYS.sum(words(last.as_chunks().0));
    if COPIES {
        to[body.len() - STRIPE..].copy_from_slice(last);
    }
    let earlier = body[..body.len() - 1].as_chunks::<STRIPE>().0;
    for (at, (stripe, keys)) in earlier.iter().zip(&EARLIER_KEYS).enumerate() {
        sum = sum.wrapping_add(keys.sum(words(stripe.as_chunks().0)));
        if COPIES {
            to.as_chunks_mut().0[at] = *stripe;
        }
    }
    finish(sum, body)
}

#[inline(never)]
fn xxh3(body: &[u8]) -> u64 {
    XxHash3_64::oneshot(body) | 1
}

#[cold]
#[inline(never)]
pub(super) fn of_any_length(body: &[u8]) -> u64 {
    KEYS.fingerprint_of_mixed(body)
}

#[cold]
#[inline(never)]
fn copy_of_any_length(body: &[u8], to: &mut [u8]) -> u64 {
    KEYS.copy_with_fingerprint_of_mixed(body, to)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn all_ways_give_the_same_odd_fingerprint_and_an_exact_copy() {
        for bytes in 0..900 {
            let body: Vec<u8> = (0..bytes).map(|at| (at * 37 + bytes) as u8).collect();
            let mut copies = [vec![0; bytes], vec![0; bytes]];
            let found = [
                KEYS.fingerprint_of_mixed(&body),
                KEYS.copy_with_fingerprint(&body, &mut copies[0]),
                KEYS.copy_with_fingerprint_of_mixed(&body, &mut copies[1]),
            ];
            assert_eq!(found, [fingerprint(&body) | 1; 3], "{bytes} bytes");
            assert_eq!(copies, [&body[..]; 2]);
        }
    }

    #[test]
    fn each_length_and_each_one_or_two_bits_give_another_fingerprint() {
        let mut seen = HashSet::new();
        for (bytes, filler) in (1..=66).chain([96, 97, 767, 768, 769]).flat_map(|bytes| [(bytes, 0), (bytes, b' ')]) {
            let mut check = |bits: &[usize]| {
                let mut body = vec![filler; bytes];
                bits.iter().for_each(|bit| body[bit / 8] ^= 1 << (bit % 8));
                // In the shortest messages, one bit turns a zero into a space.
                assert!(seen.insert(fingerprint(&body)) || (bytes <= 4 && filler != 0), "{body:?}");
            };
            check(&[]);
            (0..8 * bytes).for_each(|bit| check(&[bit]));
            if [8, 14, 16, 33, 48].contains(&bytes) {
                (0..8 * bytes).for_each(|high| (0..high).for_each(|low| check(&[low, high])));
            }
        }
    }
}
