//! The fingerprint of a message.
//!
//! Most messages have 16 to 48 bytes, and their lengths change from one to the next. XXH3 has a branch for each 16 bytes. So these
//! messages get XXH3's step for three pieces that may overlap, without a branch. Its last mixing step is left out: it prevents no collision.

use xxhash_rust::xxh3::xxh3_64;

/// The bytes of a piece.
const PIECE: usize = 16;
const BYTES_MAX: usize = 3 * PIECE;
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
        let Some(pieces) = pieces(body) else { return of_any_length(body) };
        self.of_pieces(pieces)
    }

    /// Copies a message, and returns its fingerprint. One load serves both.
    #[inline(always)]
    pub fn copy_with_fingerprint(&self, body: &[u8], to: &mut [u8]) -> u64 {
        let Some((pieces, last)) = pieces(body) else { return copy_of_any_length(body, to) };
        for (at, piece) in [0, last / 2, last].into_iter().zip(pieces) {
            to[at..at + PIECE].copy_from_slice(&piece);
        }
        self.of_pieces((pieces, last))
    }

    #[inline(always)]
    fn of_pieces(&self, ([head, middle, tail], last): ([[u8; PIECE]; 3], usize)) -> u64 {
        let sum = mixed(&head, self.0[0]).wrapping_add(mixed(&middle, self.0[1])).wrapping_add(mixed(&tail, self.0[2]));
        sum.wrapping_add(2 * last as u64) | 1
    }
}

/// The three pieces of a message of the usual length, and where the last one begins.
#[inline(always)]
fn pieces(body: &[u8]) -> Option<([[u8; PIECE]; 3], usize)> {
    let last = Some(body.len().wrapping_sub(PIECE)).filter(|last| *last <= BYTES_MAX - PIECE)?;
    let piece = |at: usize| body[at..at + PIECE].try_into().expect("a whole piece");
    Some(([piece(0), piece(last / 2), piece(last)], last))
}

/// Multiplies the halves of a piece, and joins the halves of the product.
#[inline(always)]
fn mixed(piece: &[u8; PIECE], [low, high]: [u64; 2]) -> u64 {
    let piece = u128::from_le_bytes(*piece);
    let product = u128::from(piece as u64 ^ low) * u128::from((piece >> 64) as u64 ^ high);
    product as u64 ^ (product >> 64) as u64
}

#[cold]
#[inline(never)]
fn of_any_length(body: &[u8]) -> u64 {
    xxh3_64(body) | 1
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
            if [16, 33, 48].contains(&bytes) {
                (0..8 * bytes).for_each(|high| (0..high).for_each(|low| check(&[low, high])));
            }
        }
    }
}
