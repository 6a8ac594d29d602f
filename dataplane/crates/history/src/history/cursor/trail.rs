//! The positions after the last returned records, so that a program can save the one of a record that it has processed.

use std::collections::VecDeque;
use std::io;

use crate::history::position::{Checkpoint, Move, Position};

/// Most records between the processed one and the last returned one. They take 48 MiB.
pub(super) const RECORDS_MAX: usize = 1 << 20;

/// Most checkpoints that wait for their record. Without newer ones, a position has an earlier one.
const CHECKPOINTS_MAX: usize = 8_192;

/// One position, and the moves from there to the last returned record.
pub(super) struct Trail {
    position: Position,
    /// The ticket of the record before `position`.
    ticket: u64,
    /// `None` for a record that changes no position.
    moves: VecDeque<Option<Move>>,
    /// For a feed with parts: the checkpoints after some records, with their tickets.
    checkpoints: VecDeque<(u64, Checkpoint)>,
    /// The edition of the last checkpoint.
    pub edition: Option<u64>,
}

impl Trail {
    pub(super) fn new(position: Option<Position>, ticket: u64) -> Trail {
        let position = position.unwrap_or_else(|| Position::new(String::new(), 0, 0, Vec::new()));
        Trail { position, ticket, moves: VecDeque::new(), checkpoints: VecDeque::new(), edition: None }
    }

    pub(super) fn add(&mut self, moved: Option<Move>) {
        if self.moves.len() == RECORDS_MAX {
            self.advance();
        }
        self.moves.push_back(moved);
    }

    /// Notes the checkpoint after the last record.
    pub(super) fn add_checkpoint(&mut self, checkpoint: Checkpoint) {
        if self.checkpoints.len() < CHECKPOINTS_MAX {
            self.checkpoints.push_back((self.ticket + self.moves.len() as u64, checkpoint));
        }
    }

    fn advance(&mut self) {
        if let Some((_, checkpoint)) = self.checkpoints.pop_front_if(|(ticket, _)| *ticket <= self.ticket + 1) {
            self.position.set_checkpoint(checkpoint);
        }
        if let Some(moved) = self.moves.pop_front().flatten() {
            self.position.apply(&moved);
        }
        self.ticket += 1;
    }

    /// The position after a returned record; `None` before the first message. Forgets all earlier ones.
    pub(super) fn after(&mut self, ticket: u64) -> io::Result<Option<Position>> {
        if ticket < self.ticket {
            let what = format!("more than {RECORDS_MAX} records came after this one: save a later record");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        while self.ticket < ticket {
            self.advance();
        }
        Ok((!self.position.stream.is_empty() || self.position.begin.is_some()).then(|| self.position.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::position::Moved;

    #[test]
    fn a_trail_is_bounded_and_refuses_a_record_that_it_has_forgotten() {
        let (mut trail, key) = (Trail::new(None, 0), std::sync::Arc::<str>::from("a/r0"));
        assert_eq!(trail.after(0).expect("known"), None);
        for next in 2..=RECORDS_MAX as u64 + 3 {
            trail.add(Some(Move { key: key.clone(), next, moved: Moved::Passed { capture_ns: 1, digest: None } }));
        }
        assert_eq!(trail.moves.len(), RECORDS_MAX);
        assert!(size_of::<Option<Move>>() <= 48);
        assert!(trail.after(1).is_err());
        assert_eq!(trail.after(2).expect("known").map(|position| position.sequence), Some(2));
    }
}
