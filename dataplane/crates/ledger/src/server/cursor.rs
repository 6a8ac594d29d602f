//! A subscriber's position in the ledgers, and its next message.

use std::sync::Arc;

use sluice_base::wire::ledger::close;

use crate::buffer::{LedgerBuffer, LedgerLocation, Outcome, StoredLedger};
use crate::client::query::Range;
use crate::encode::message::Encoded;
use crate::server::flows::FlowShare;

/// Which ledgers a subscriber still gets, and its position in one of them.
#[derive(Debug)]
pub struct Cursor {
    range: Range,
    pub(super) share: FlowShare,
    /// The current or next ledger; 0 while a subscriber of the newest ledger waits for the first one.
    pub(super) next: u32,
    at: Position,
    /// The buffer's epoch when the subscription began.
    epoch: u64,
    abandons: u64,
}

#[derive(Debug)]
enum Position {
    /// Between two ledgers.
    Between,
    /// In the live ledger of this round: the next message.
    Live { next: usize, round: u64 },
    /// In a completed ledger that was in memory: the next message. The cursor does not own the ledger: a slow subscriber would keep all
    /// of it in memory.
    Memory(usize),
    /// In a ledger of the archive: its next frame.
    Stored(StoredLedger, u32),
}

/// The next step for a cursor's subscriber.
#[derive(Clone, Debug)]
pub enum NextMessage {
    /// Send this message.
    Message(Arc<Encoded>),
    /// Send the frames of a ledger in the archive from this one on. [`Cursor::took`] reports how many were sent.
    Stored(StoredLedger, u32),
    /// Nothing now.
    Wait,
    /// Close with this code and reason.
    Close(u16, String),
}

impl Cursor {
    /// A cursor at the start of a range, for a share of each ledger.
    pub fn new(range: Range, share: FlowShare, ledgers: &LedgerBuffer) -> Cursor {
        Cursor { range, share, next: range.start(), at: Position::Between, epoch: ledgers.epoch(), abandons: 0 }
    }

    /// Whether its next message is of the live ledger, so that it is not late.
    pub fn is_live(&self, ledgers: &LedgerBuffer) -> bool {
        match &self.at {
            Position::Live { .. } => true,
            Position::Between => self.next == 0 || ledgers.kept(self.next).is_none(),
            Position::Memory(_) | Position::Stored(..) => false,
        }
    }

    /// Live deliveries given up since the last call.
    pub fn take_abandons(&mut self) -> u64 {
        std::mem::take(&mut self.abandons)
    }

    /// Returns the next step. The caller sends a returned message completely and in order. It reports frames of the archive with
    /// [`Cursor::took`].
    pub fn step(&mut self, ledgers: &LedgerBuffer) -> NextMessage {
        if ledgers.is_cut() {
            return NextMessage::Close(close::RESTART, close::DRAINING.into());
        }
        if ledgers.epoch() != self.epoch {
            // The subscriber connects again, and sees that this is another run.
            return NextMessage::Close(close::RESTART, close::RESET.into());
        }
        match &mut self.at {
            Position::Between => self.between(ledgers),
            Position::Live { next, round } => {
                let (next, round) = (*next, *round);
                self.live(ledgers, next, round)
            }
            Position::Memory(next) => {
                let next = *next;
                self.kept(ledgers, next)
            }
            Position::Stored(stored, frame) => NextMessage::Stored(*stored, *frame),
        }
    }

    /// Frames of the current ledger that were sent. Panics if it has fewer.
    pub fn took(&mut self, frames: u32) {
        let Position::Stored(stored, frame) = &mut self.at else { panic!("not in a stored ledger") };
        assert!(frames <= stored.frames - *frame, "a ledger has this many frames");
        *frame += frames;
        if *frame == stored.frames {
            self.done();
        }
    }

    /// The current stored ledger is a gap now. The next step reports that.
    pub(super) fn reach_gap(&mut self) {
        self.at = Position::Between;
    }

    fn done(&mut self) {
        self.at = Position::Between;
        // At most one beyond the last sequence that can be streamed, which is a u32.
        self.next += 1;
    }

    /// Inside the live ledger, unless the source is already at the next one.
    fn live(&mut self, ledgers: &LedgerBuffer, next: usize, round: u64) -> NextMessage {
        let flow = ledgers.flow().filter(|flow| flow.sequence() == self.next);
        let Some(flow) = flow else {
            let missed = ledgers.missed_end(round).filter(|(place, _)| self.share.next(next, Some(*place)) == *place);
            if let Some((_, end)) = missed {
                self.done();
                return NextMessage::Message(end.clone());
            }
            self.abandons += 1;
            self.at = Position::Between;
            return self.between(ledgers);
        };
        // A ledger that began again is sent from its new BEGIN on.
        let next = if flow.round() == round { next } else { 0 };
        let end = flow.is_ended().then(|| flow.messages().len() - 1);
        let next = self.share.next(next, end);
        let Some(message) = flow.messages().get(next) else {
            return match ledgers.outcome() {
                // The source has ended: the open ledger will not be completed.
                Some(_) => NextMessage::Close(close::INTERNAL, close::SOURCE_FAILED.into()),
                None => NextMessage::Wait,
            };
        };
        self.at = Position::Live { next: next + 1, round: flow.round() };
        if Some(next) == end {
            self.done();
        }
        NextMessage::Message(message.clone())
    }

    /// Inside a completed ledger. Its frames have the same numbers in memory and in the archive.
    fn kept(&mut self, ledgers: &LedgerBuffer, next: usize) -> NextMessage {
        match ledgers.kept(self.next) {
            Some(LedgerLocation::Memory(replay)) if next < replay.len() => {
                let message = replay[next].clone();
                let next = self.share.next(next + 1, Some(replay.len() - 1));
                self.at = Position::Memory(next);
                if next == replay.len() {
                    self.done();
                }
                NextMessage::Message(message)
            }
            Some(LedgerLocation::Stored(stored)) if next < stored.frames as usize => {
                // Frames are counted in a u32.
                self.at = Position::Stored(*stored, next as u32);
                NextMessage::Stored(*stored, next as u32)
            }
            // The retention limit deleted it before it was sent completely. After a reset another ledger may have its
            // number.
            _ => {
                let (oldest, latest) = ledgers.ranges().at_or_after(self.next).unwrap_or(ledgers.ranges().newest());
                NextMessage::Close(close::TOO_FAR_BEHIND, close::too_far_behind(oldest, latest))
            }
        }
    }

    fn between(&mut self, ledgers: &LedgerBuffer) -> NextMessage {
        let open = ledgers.flow().filter(|flow| !flow.is_ended()).map(|flow| flow.sequence());
        if self.next == 0
            && let Some(flow) = ledgers.flow()
        {
            // The newest ledger: the open one from its first chunk, else the next one.
            self.next = open.unwrap_or(flow.sequence() + 1);
        }
        if self.range.end().is_some_and(|end| self.next > end) {
            return NextMessage::Close(close::NORMAL, String::new());
        }
        let in_flight = self.next != 0 && open == Some(self.next);
        if ledgers.is_draining() && !in_flight {
            return NextMessage::Close(close::RESTART, close::DRAINING.into());
        }
        if in_flight && let Some(flow) = ledgers.flow() {
            return self.live(ledgers, 0, flow.round());
        }
        match ledgers.kept(self.next) {
            Some(_) => self.kept(ledgers, 0),
            None => self.outside(ledgers, open),
        }
    }

    /// The next ledger is neither completed nor open.
    fn outside(&self, ledgers: &LedgerBuffer, open: Option<u32>) -> NextMessage {
        // An open ledger after a gap decides nothing: it may never be complete.
        let is_first = |open| ledgers.bounds().0 == 0 && self.next < open;
        let later = ledgers.ranges().at_or_after(self.next).or(open.is_some_and(is_first).then_some((0, 0)));
        if let Some((oldest, latest)) = later.filter(|_| self.next != 0) {
            return NextMessage::Close(close::TOO_FAR_BEHIND, close::too_far_behind(oldest, latest));
        }
        match (ledgers.outcome(), self.range.end()) {
            (None, _) => NextMessage::Wait,
            (Some(Outcome::Failed), _) => NextMessage::Close(close::INTERNAL, close::SOURCE_FAILED.into()),
            (Some(Outcome::Ended), None) => NextMessage::Close(close::NORMAL, close::SOURCE_ENDED.into()),
            (Some(Outcome::Ended), Some(_)) => NextMessage::Close(close::GOING_AWAY, close::SOURCE_ENDED_SHORT.into()),
        }
    }
}
