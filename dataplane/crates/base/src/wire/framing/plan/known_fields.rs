//! The fields of a header that each record has too. The store takes them out of the headers that it keeps.

use std::ops::Range;

use super::Plan;
use crate::wire::framing::form::ByteOrder;

/// The position of a field that a header lacks.
const NOWHERE: u8 = u8::MAX;

/// The positions in a header of the values that each record has too. Wrong positions only cost space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Known {
    /// The low 32 bits of the first sequence.
    pub(crate) sequence_at: u8,
    /// The send time in ns.
    pub(crate) time_at: u8,
    pub(crate) is_big: bool,
}

impl Known {
    /// Takes the values out of a header by XOR, or puts them back.
    #[inline(always)]
    pub(crate) fn toggle(self, head: &mut [u8], first: u64, send_ns: i64) {
        let (first, send_ns) = self.as_sent(first, send_ns);
        if let Some(place) = head.get_mut(usize::from(self.sequence_at)..).and_then(<[u8]>::first_chunk_mut) {
            *place = (u32::from_le_bytes(*place) ^ first).to_le_bytes();
        }
        if let Some(place) = head.get_mut(usize::from(self.time_at)..).and_then(<[u8]>::first_chunk_mut) {
            *place = (i64::from_le_bytes(*place) ^ send_ns).to_le_bytes();
        }
    }

    /// As [`Known::toggle`], for a header that is these `bytes` of little-endian words.
    #[inline(always)]
    pub(crate) fn toggle_words(self, words: &mut [u64], bytes: Range<usize>, first: u64, send_ns: i64) {
        let (first, send_ns) = self.as_sent(first, send_ns);
        toggle_field::<4>(words, bytes.start + usize::from(self.sequence_at), bytes.end, first.into());
        toggle_field::<8>(words, bytes.start + usize::from(self.time_at), bytes.end, send_ns as u64);
    }

    /// The values as little-endian numbers of their bytes in a header.
    #[inline(always)]
    fn as_sent(self, first: u64, send_ns: i64) -> (u32, i64) {
        if self.is_big { ((first as u32).swap_bytes(), send_ns.swap_bytes()) } else { (first as u32, send_ns) }
    }

    pub(crate) const NONE: Known = Known { sequence_at: NOWHERE, time_at: NOWHERE, is_big: false };

    pub(super) fn of(plan: &Plan) -> Known {
        let (is_big, sequence) = (plan.form.order == ByteOrder::Big, Some(plan.sequence).filter(|it| it.bytes >= 4));
        let time = plan.time.filter(|time| time.first.0.bytes == 8 && time.first.1 == 1);
        Known {
            sequence_at: sequence.map_or(NOWHERE, |field| if is_big { field.end() as u8 - 4 } else { field.at as u8 }),
            time_at: time.map_or(NOWHERE, |time| time.first.0.at as u8),
            is_big,
        }
    }
}

/// Toggles a field at the byte `at`, unless it reaches beyond `end`.
#[inline(always)]
fn toggle_field<const BYTES: usize>(words: &mut [u64], at: usize, end: usize, value: u64) {
    if at + BYTES > end {
        return;
    }
    let bits = at % 8 * 8;
    words[at / 8] ^= value << bits;
    // Without this test the compiler loads both words as one vector, and the CPU waits until it has written them.
    if at % 8 + BYTES > 8 {
        words[at / 8 + 1] ^= value >> (64 - bits);
    }
}
