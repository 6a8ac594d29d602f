//! The fingerprint of a message.
//!
//! Most messages have 16 to 48 bytes, and their lengths change from one to the next. XXH3 has a branch for each 16 bytes. So these
//! messages get XXH3's step for three pieces that may overlap, without a branch. Its last mixing step is left out: it prevents no collision.
//! With 8 to 15 bytes, the two words of a piece overlap too. Other lengths get XXH3, whose library chooses AVX2 or NEON at run time.

use twox_hash::XxHash3_64;

/// The bytes of a piece.
const PIECE: usize = 2 * WORD;
const WORD: usize = 8;
const BYTES_MAX: usize = 3 * PIECE;
/// The fingerprint of an empty message. Any odd number would do.
const OF_EMPTY: u64 = 0xc0ac_29b7_c97c_50dd;
/// Hexadecimal digits of π. Each piece has its own two, so that pieces cannot change places.
pub(super) const KEYS: Keys = Keys([
    [0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344],
    [0xa409_3822_299f_31d0, 0x082e_fa98_ec4e_6c89],
    [0x4528_21e6_38d0_1377, 0xbe54_66cf_34e9_0c6c],
]);

pub(super) struct Keys([[u64; 2]; 3]);

/// The fingerprint of a message. It is never 0.
#[inline(always)]
#[doc(hidden)]
pub fn fingerprint(body: &[u8]) -> u64 {
    KEYS.fingerprint(body)
}

impl Keys {
    #[inline(always)]
    pub fn fingerprint(&self, body: &[u8]) -> u64 {
        let Some((pieces, _)) = pieces(body) else { return of_any_length(body) };
        self.of_pieces(pieces.map(words), body.len())
    }

    /// Copies a message, and returns its fingerprint. One load serves both.
    #[inline(always)]
    pub fn copy_with_fingerprint(&self, body: &[u8], to: &mut [u8]) -> u64 {
        let Some((pieces, last)) = pieces(body) else { return copy_of_any_length(body, to) };
        for (at, piece) in [0, last / 2, last].into_iter().zip(pieces) {
            to[at..at + PIECE].copy_from_slice(&piece);
        }
        self.of_pieces(pieces.map(words), body.len())
    }

    /// As [`Keys::fingerprint`], for feeds in which other lengths are usual too. Half of Cboe's messages can be deletes of 14 bytes,
    /// and a branch for them would often be mispredicted.
    #[inline(always)]
    pub fn fingerprint_of_mixed(&self, body: &[u8]) -> u64 {
        let Some([head, middle, tail]) = word_places(body.len()) else { return of_empty_or_xxh3(body) };
        self.of_pieces([read(body, head), read(body, middle), read(body, tail)], body.len())
    }

    /// As [`Keys::copy_with_fingerprint`], for [such feeds](Keys::fingerprint_of_mixed).
    #[inline(always)]
    pub fn copy_with_fingerprint_of_mixed(&self, body: &[u8], to: &mut [u8]) -> u64 {
        let Some([head, middle, tail]) = word_places(body.len()) else {
            to.copy_from_slice(body);
            return of_empty_or_xxh3(body);
        };
        self.of_pieces([copy(body, head, to), copy(body, middle, to), copy(body, tail, to)], body.len())
    }

    #[inline(always)]
    fn of_pieces(&self, [head, middle, tail]: [[u64; 2]; 3], bytes: usize) -> u64 {
        let sum = mixed(head, self.0[0]).wrapping_add(mixed(middle, self.0[1])).wrapping_add(mixed(tail, self.0[2]));
        sum.wrapping_add(2 * bytes as u64) | 1
    }
}

/// Where the two words of each piece begin, in a message of 8 to 48 bytes.
#[inline(always)]
fn word_places(bytes: usize) -> Option<[[usize; 2]; 3]> {
    let last_word = Some(bytes.wrapping_sub(WORD)).filter(|last| *last <= BYTES_MAX - WORD)?;
    let apart = last_word.min(WORD);
    let last = last_word - apart;
    Some([[0, apart], [last / 2, last / 2 + apart], [last, last_word]])
}

#[inline(always)]
fn read(body: &[u8], [low, high]: [usize; 2]) -> [u64; 2] {
    let word = |at: usize| u64::from_le_bytes(body[at..at + WORD].try_into().expect("a whole word"));
    [word(low), word(high)]
}

#[inline(always)]
fn copy(body: &[u8], [low, high]: [usize; 2], to: &mut [u8]) -> [u64; 2] {
    let words = read(body, [low, high]);
    to[low..low + WORD].copy_from_slice(&words[0].to_le_bytes());
    to[high..high + WORD].copy_from_slice(&words[1].to_le_bytes());
    words
}

#[inline(always)]
fn words(piece: [u8; PIECE]) -> [u64; 2] {
    let piece = u128::from_le_bytes(piece);
    [piece as u64, (piece >> 64) as u64]
}

/// The three pieces of a message of the usual length, and where the last one begins.
#[inline(always)]
fn pieces(body: &[u8]) -> Option<([[u8; PIECE]; 3], usize)> {
    let last = Some(body.len().wrapping_sub(PIECE)).filter(|last| *last <= BYTES_MAX - PIECE)?;
    let piece = |at: usize| body[at..at + PIECE].try_into().expect("a whole piece");
    Some(([piece(0), piece(last / 2), piece(last)], last))
}

/// Multiplies the words of a piece, and joins the halves of the product.
#[inline(always)]
fn mixed(piece: [u64; 2], keys: [u64; 2]) -> u64 {
    let product = u128::from(piece[0] ^ keys[0]) * u128::from(piece[1] ^ keys[1]);
    product as u64 ^ (product >> 64) as u64
}

#[inline(always)]
fn of_empty_or_xxh3(body: &[u8]) -> u64 {
    if body.is_empty() { OF_EMPTY } else { xxh3(body) }
}

#[inline(never)]
fn xxh3(body: &[u8]) -> u64 {
    XxHash3_64::oneshot(body) | 1
}

#[cold]
#[inline(never)]
fn of_any_length(body: &[u8]) -> u64 {
    KEYS.fingerprint_of_mixed(body)
}

#[cold]
#[inline(never)]
fn copy_of_any_length(body: &[u8], to: &mut [u8]) -> u64 {
    to.copy_from_slice(body);
    of_any_length(body)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn all_ways_give_the_same_odd_fingerprint_and_an_exact_copy() {
        for bytes in 0..300 {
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
        for (bytes, filler) in (1..=66).flat_map(|bytes| [(bytes, 0), (bytes, b' ')]) {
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
