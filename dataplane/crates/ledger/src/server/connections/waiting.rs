//! The ledger that each connection waits for, in one compact list: each new message searches it.

use sluice_base::wire::ledger::SEQUENCE_MAX;

use crate::buffer::LedgerBuffer;

/// Waits for no ledger: none has this sequence.
const NOTHING: u32 = u32::MAX;

/// The ledger that each connection waits for.
#[derive(Default)]
pub(super) struct WaitIndex {
    /// The first useful ledger, by connection index; 0: any.
    from: Vec<u32>,
    state: ServerState,
}

/// The state of the server. Every connection must learn of its changes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ServerState {
    epoch: u64,
    finished: bool,
    draining: bool,
    cut: bool,
}

impl WaitIndex {
    /// Sets the ledger that this connection waits for; `None`: none.
    pub(super) fn set(&mut self, at: usize, from: Option<u32>) {
        if self.from.len() <= at {
            self.from.resize(at + 1, NOTHING);
        }
        // A connection that waits for more than the last sequence still learns the server's changes.
        self.from[at] = from.map_or(NOTHING, |from| from.min(SEQUENCE_MAX));
    }

    /// After a change of the buffer: connections that wait for a ledger up to the returned one must be polled. After a change of the
    /// server's state these are all connections.
    pub(super) fn reached(&mut self, ledgers: &LedgerBuffer) -> u32 {
        let state = ServerState {
            epoch: ledgers.epoch(),
            finished: ledgers.outcome().is_some(),
            draining: ledgers.is_draining(),
            cut: ledgers.is_cut(),
        };
        if std::mem::replace(&mut self.state, state) != state {
            return SEQUENCE_MAX;
        }
        ledgers.flow().map_or(0, |flow| flow.sequence())
    }

    /// The next connection from `at` on that waits for a ledger up to `reached`.
    pub(super) fn next(&self, at: usize, reached: u32) -> Option<usize> {
        let rest = self.from.get(at..)?;
        rest.iter().position(|&from| from <= reached).map(|found| at + found)
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ledger::{Begin, End};

    use super::*;
    use crate::encode::item::Outcome;

    fn due(waiting: &mut WaitIndex, ledgers: &LedgerBuffer) -> Vec<usize> {
        let (reached, mut at, mut due) = (waiting.reached(ledgers), 0, Vec::new());
        while let Some(found) = waiting.next(at, reached) {
            due.push(found);
            at = found + 1;
        }
        due
    }

    #[test]
    fn only_connections_with_a_new_message_are_polled() {
        let (mut waiting, mut ledgers) = (WaitIndex::default(), LedgerBuffer::default());
        waiting.set(5, Some(4_000_000_000));
        waiting.set(0, Some(0));
        waiting.set(1, Some(7));
        waiting.set(2, Some(8));
        waiting.set(3, None);
        waiting.set(6, Some(SEQUENCE_MAX));
        ledgers.begin(&Begin { sequence: 7, emit_start_ns: 1 });
        assert_eq!(due(&mut waiting, &ledgers), [0, 1]);
        ledgers.end(&End { sequence: 7, chunks: 0, bytes: 0, emit_end_ns: 1, xxh64: 0 });
        assert_eq!(due(&mut waiting, &ledgers), [0, 1]);
        ledgers.begin(&Begin { sequence: 8, emit_start_ns: 1 });
        assert_eq!(due(&mut waiting, &ledgers), [0, 1, 2]);
        waiting.set(2, None);
        assert_eq!(due(&mut waiting, &ledgers), [0, 1]);
    }

    #[test]
    fn all_connections_learn_a_change_of_the_server_once() {
        let changes: [fn(&mut LedgerBuffer); 4] =
            [LedgerBuffer::reset, LedgerBuffer::drain, LedgerBuffer::cut, |ledgers| ledgers.finish(Outcome::Ended)];
        for change in changes {
            let (mut waiting, mut ledgers) = (WaitIndex::default(), LedgerBuffer::default());
            waiting.set(0, None);
            waiting.set(1, Some(u32::MAX));
            ledgers.begin(&Begin { sequence: 8, emit_start_ns: 1 });
            assert!(due(&mut waiting, &ledgers).is_empty());
            change(&mut ledgers);
            assert_eq!(due(&mut waiting, &ledgers), [1]);
            assert!(due(&mut waiting, &ledgers).is_empty());
        }
    }
}
