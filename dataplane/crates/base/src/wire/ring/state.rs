//! What a writer states about its ring: whether a restart follows its end, and whether a copy lacks records.
//!
//! `include/sluice/wait.h` has the same rule in C.

const LIVE: u64 = 0x1;
const ENDED: u64 = 0x2;
const COUNTED: u64 = 0x4;
const CLOSED: u64 = 0x8;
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
    /// The incarnation of the ring that replaces this one. The head includes the records that were lost before that ring.
    pub next_ring: Option<u64>,
}

impl RingState {
    pub fn encode(self) -> u64 {
        let flags = [(self.is_live, LIVE), (self.has_ended, ENDED), (self.is_counted, COUNTED)];
        let flags: u64 = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).sum();
        flags | self.next_ring.map_or(0, |incarnation| (incarnation & !FLAGS) | CLOSED)
    }

    pub fn decode(word: u64) -> RingState {
        RingState {
            is_live: word & LIVE != 0,
            has_ended: word & ENDED != 0,
            is_counted: word & COUNTED != 0,
            next_ring: (word & CLOSED != 0).then_some(word & !FLAGS),
        }
    }

    /// Whether a reader may miss records if it leaves this ring at its head.
    ///
    /// `next` is the incarnation of the ring with which it continues; `None` if it ends here.
    pub fn may_lack_records(self, next: Option<u64>) -> bool {
        let is_proved = match next {
            Some(next) => self.next_ring.is_some_and(|named| (named ^ next) & !FLAGS == 0),
            None => self.has_ended,
        };
        self.is_counted && !is_proved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words are those of `docs/formats/ring.md`.
    #[test]
    fn only_a_proved_end_lacks_no_records() {
        let (named, other) = (0x1122_3344_5566_7788, 0x1122_3344_5566_7888);
        // The word; then whether records may lack at an end, before the named ring, and before another one.
        let table = [
            (0x0, [false, false, false]),
            (0x3, [false, false, false]),
            (0x4, [true, true, true]),
            (0x7, [false, true, true]),
            (0x1122_3344_5566_770e, [false, false, true]),
        ];

        for (word, expected) in table {
            let state = RingState::decode(word);
            assert_eq!(state.encode(), word);
            assert_eq!(
                [None, Some(named), Some(other)].map(|next| state.may_lack_records(next)),
                expected,
                "{word:#x}"
            );
        }
    }
}
