//! A relay that forwards whatever its subscription gives. It also checks that subscription, as any client would.

use rand::RngExt;
use sluice_base::wire::ledger::{Message, close, decode};

use super::host::{Host, chunk};
use super::{Bug, Tools};
use crate::client::query::Range;
use crate::server::cursor::{Cursor, NextMessage};
use crate::server::flows::FlowShare;

pub(super) struct Relay {
    pub(super) host: Host,
    cursor: Option<Cursor>,
    /// The ledger that must come next, and its bytes so far.
    next: u32,
    ledger: Vec<u8>,
}

impl Relay {
    pub(super) fn new(tools: &mut Tools<'_>) -> Relay {
        Relay { host: Host::new(tools), cursor: None, next: 2, ledger: Vec::new() }
    }

    pub(super) fn disconnect(&mut self) {
        self.cursor = None;
    }

    /// It may ask for ledgers that it has already.
    pub(super) fn restart(&mut self, tools: &mut Tools<'_>) {
        self.host.restart(tools);
        self.next = (self.host.latest() + 1).saturating_sub(tools.random.random_range(0..3)).max(2);
        self.disconnect();
    }

    pub(super) fn turn(&mut self, upstream: &mut Host, tools: &mut Tools<'_>) {
        for _ in 0..tools.random.random_range(0..4) {
            let range = Range::new(self.next, None).expect("a range");
            let cursor = self.cursor.get_or_insert_with(|| Cursor::new(range, FlowShare::WHOLE, &upstream.ledgers));
            match cursor.step(&upstream.ledgers) {
                NextMessage::Wait => break,
                NextMessage::Message(message) => self.take(message.message(), tools),
                NextMessage::Stored(stored, frame) => match upstream.messages(stored) {
                    Some(messages) => {
                        cursor.took(1);
                        self.take(&messages[frame as usize], tools);
                    }
                    None => {
                        upstream.lose(stored);
                        self.disconnect();
                    }
                },
                NextMessage::Close(close::TOO_FAR_BEHIND, reason) => self.pass_gap(&reason, upstream, tools),
                NextMessage::Close(..) => self.disconnect(),
            }
        }
        self.host.turn(tools);
    }

    fn pass_gap(&mut self, reason: &str, upstream: &Host, tools: &mut Tools<'_>) {
        let (oldest, latest) = close::parse_too_far_behind(reason).expect("a range");
        let is_kept = |sequence| upstream.ledgers.kept(sequence).is_some();
        self.disconnect();
        if oldest <= self.next {
            // The upstream has no later ledger.
            return assert!(upstream.ledgers.bounds().1 < self.next, "{reason} for ledger {}", self.next);
        }
        let is_next_range = !(self.next..oldest).any(is_kept) && (oldest..=latest).all(is_kept) && !is_kept(latest + 1);
        assert!(is_next_range, "{reason} for ledger {}", self.next);
        tools.tally.gaps_reported += 1;
        self.next = oldest;
        if !self.host.intake.interrupt(&mut self.host.ledgers) || tools.bug == Bug::RelayResets {
            self.host.intake.reset(&mut self.host.ledgers);
        }
    }

    fn take(&mut self, message: &[u8], tools: &mut Tools<'_>) {
        match decode(message).expect("a message") {
            Message::Begin(begin) => {
                assert_eq!(begin.sequence, self.next, "a subscription never jumps");
                self.ledger.clear();
                self.host.begin(begin.sequence);
            }
            Message::Chunk(header, payload) => {
                self.ledger.extend_from_slice(payload);
                self.host.intake.chunk(&mut self.host.ledgers, chunk(header.sequence, header.index, payload));
            }
            Message::End(end) => {
                assert!(tools.network.has(self.next, &self.ledger), "ledger {} is of another history", self.next);
                self.host.end(&end).expect("the relay takes its upstream's history");
                self.next += 1;
                tools.tally.relayed += 1;
            }
        }
    }
}
