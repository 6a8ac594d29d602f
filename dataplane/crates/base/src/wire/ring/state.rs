//! What a writer states about its ring: whether a restart follows its end, and whether a copy lacks records.
//!
//! `include/sluice/wait.h` has the same rule in C.

const LIVE: u64 = 0x1;
const ENDED: u64 = 0x2;
const COUNTED: u64 = 0x4;
const CLOSED: u64 = 0x8;
const LINKED: u64 = 0x10;
/// The flags take the place of an incarnation's lowest byte.
const FLAGS: u64 = 0xff;

/// The word at [`super::offset::STATE`]. Writers that do not know it leave it 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RingState {
    /// The records are those of a live capture. Its input has no end, so another ring follows this one.
    pub is_live: bool,
    /// The head is the ring's last record.
    pub has_ended: bool,
    /// The writer states the end, and names the next ring. Until then, records can be missing behind the head.
    pub is_counted: bool,
    /// The producer's next ring gets an [`incarnation_after`] this one.
    pub is_linked: bool,
    /// The incarnation of the ring that replaces this one. The head includes the records that were lost before that ring.
    pub next_ring: Option<u64>,
}

impl RingState {
    pub fn encode(self) -> u64 {
        let flags =
            [(self.is_live, LIVE), (self.has_ended, ENDED), (self.is_counted, COUNTED), (self.is_linked, LINKED)];
        let flags: u64 = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).sum();
        flags | self.next_ring.map_or(0, |incarnation| (incarnation & !FLAGS) | CLOSED)
    }

    pub fn decode(word: u64) -> RingState {
        RingState {
            is_live: word & LIVE != 0,
            has_ended: word & ENDED != 0,
            is_counted: word & COUNTED != 0,
            is_linked: word & LINKED != 0,
            next_ring: (word & CLOSED != 0).then_some(word & !FLAGS),
        }
    }

    /// Whether a reader may miss records if it leaves this ring, which has the incarnation `own`, at its head.
    ///
    /// `next` is the incarnation of the ring with which it continues, or 0 for none of this path; `None` if it ends here.
    pub fn may_lack_records(self, own: u64, next: Option<u64>) -> bool {
        match (self.is_counted, next) {
            (true, Some(next)) => self.next_ring.is_none_or(|named| (named ^ next) & !FLAGS != 0),
            (true, None) => !self.has_ended,
            (false, next) => self.is_live && next.is_some_and(|next| self.may_skip_ring(own, next)),
        }
    }

    /// Whether another ring can have come between this one, which has the incarnation `own`, and `next`.
    pub fn may_skip_ring(self, own: u64, next: u64) -> bool {
        self.is_linked && ![0, own].contains(&next) && next != incarnation_after(own, next)
    }
}

/// The incarnation of the ring after `previous`. Its upper half is random, and its lower half is the upper one of `previous`.
pub fn incarnation_after(previous: u64, random: u64) -> u64 {
    (random >> 32 << 32 | previous >> 32).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words are those of `docs/formats/ring.md`.
    #[test]
    fn only_a_proved_end_lacks_no_records() {
        let (own, named, other) = (0x5566_7788_0000_0001, 0x1122_3344_5566_7788, 0x1122_3344_5566_7888);
        // The word; then whether records may lack at an end, before the named ring, and before another one.
        let table = [
            (0x0, [false, false, false]),
            (0x3, [false, false, false]),
            (0x10, [false, false, false]),
            (0x11, [false, false, true]),
            (0x4, [true, true, true]),
            (0x7, [false, true, true]),
            (0x1122_3344_5566_770e, [false, false, true]),
        ];

        for (word, expected) in table {
            let state = RingState::decode(word);
            assert_eq!(state.encode(), word);
            assert_eq!(
                [None, Some(named), Some(other)].map(|next| state.may_lack_records(own, next)),
                expected,
                "{word:#x}"
            );
        }
    }
}
