//! Checks that a source's sequences are ascending and without gaps.

use sluice_base::wire::ledger::SEQUENCE_MAX;

/// A source with a wrong sequence; the run fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OrderError {
    /// The ledger does not follow the last one.
    #[error("the source gave ledger {found} after {last}: its sequence numbers must be ascending and without gaps")]
    NotNext {
        /// The last ledger.
        last: u32,
        /// The one that came.
        found: u32,
    },
    /// A sequence that cannot be streamed.
    #[error("the source gave ledger {found}: sequence numbers are 1 to {SEQUENCE_MAX}")]
    Outside {
        /// The one that came.
        found: u32,
    },
}

/// Checks the sequences of a source.
#[derive(Clone, Copy, Default, Debug)]
pub struct SequenceCheck {
    last: Option<u32>,
}

impl SequenceCheck {
    /// Checks the next ledger's sequence.
    ///
    /// # Errors
    /// A gap, a step back, a repetition, or a sequence outside of 1 to [`SEQUENCE_MAX`].
    pub fn check(&mut self, found: u32) -> Result<(), OrderError> {
        if found == 0 || found > SEQUENCE_MAX {
            return Err(OrderError::Outside { found });
        }
        if let Some(last) = self.last
            && last.checked_add(1) != Some(found)
        {
            return Err(OrderError::NotNext { last, found });
        }
        self.last = Some(found);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ascending_sequences_without_gaps_pass() {
        let run = |sequences: &[u32]| {
            let mut order = SequenceCheck::default();
            sequences.iter().try_for_each(|&sequence| order.check(sequence))
        };
        assert_eq!(run(&[7, 8, 9]), Ok(()));
        assert_eq!(run(&[7, 6]), Err(OrderError::NotNext { last: 7, found: 6 }), "a step back");
        assert_eq!(run(&[7, 9]), Err(OrderError::NotNext { last: 7, found: 9 }), "a gap");
        assert_eq!(run(&[7, 7]), Err(OrderError::NotNext { last: 7, found: 7 }), "a repetition");
        assert_eq!(run(&[0]), Err(OrderError::Outside { found: 0 }));
        assert_eq!(run(&[SEQUENCE_MAX, u32::MAX]), Err(OrderError::Outside { found: u32::MAX }));
    }
}
