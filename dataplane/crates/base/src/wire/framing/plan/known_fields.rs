//! The fields of a header that each record has too. The store takes them out of the headers that it keeps.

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

    /// Whether [`Known::toggle`] makes `toggled` of `head`. It compares words, and writes nothing. Always false below 8 bytes.
    #[inline(always)]
    pub(crate) fn toggles(self, head: &[u8], toggled: &[u8], first: u64, send_ns: i64) -> bool {
        let (Some(last), true) = (head.len().checked_sub(8), head.len() == toggled.len()) else { return false };
        let (first, send_ns) = self.as_sent(first, send_ns);
        let inside = |at: u8, bytes: usize, value: u64| {
            (usize::from(at), if usize::from(at) + bytes <= head.len() { value } else { 0 })
        };
        let values = [inside(self.sequence_at, 4, first.into()), inside(self.time_at, 8, send_ns as u64)];
        let mut at = 0;
        loop {
            let word = |bytes: &[u8]| bytes[at..].first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
            let share = |(from, value): (usize, u64)| match from.checked_sub(at) {
                Some(after) => value.unbounded_shl(8 * after as u32),
                None => value.unbounded_shr(8 * (at - from) as u32),
            };
            let is_equal = word(head) ^ word(toggled) == share(values[0]) ^ share(values[1]);
            if !is_equal || at == last {
                return is_equal;
            }
            at = last.min(at + 8);
        }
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn words_agree_with_toggled_bytes(
            head in prop::collection::vec(any::<u8>(), 8..40),
            (sequence_at, time_at, is_big) in (0_u8..44, 0_u8..44, any::<bool>()),
            (first, send_ns) in any::<(u64, i64)>(),
        ) {
            let (known, mut toggled) = (Known { sequence_at, time_at, is_big }, head.clone());
            known.toggle(&mut toggled, first, send_ns);
            prop_assert!(known.toggles(&head, &toggled, first, send_ns));
            prop_assert!(!known.toggles(&head, &toggled[1..], first, send_ns));
            for bit in 0..8 * head.len() {
                let mut changed = toggled.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                prop_assert!(!known.toggles(&head, &changed, first, send_ns));
            }
        }
    }
}
