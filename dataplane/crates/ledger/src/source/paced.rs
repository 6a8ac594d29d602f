//! A source that plays ledgers at regular intervals.

use std::os::fd::RawFd;

use sluice_base::units::NANOS_PER_MILLI;

use super::read_ahead::{ChunkedLedger, NextLedger, ReadAhead};
use super::{Poll, Source, SourceError};
use crate::pacing::{LedgerSchedule, Window};
use crate::pool::Buffer;

/// Fewest bytes that one call returns before the room is full. A core that never sleeps then has only this much to hash
/// when a chunk's last byte is due, not 256 KiB (25 µs).
const PIECE_BYTES: usize = 32 << 10;
/// The ledger after the next one is made at this time after a ledger's end, at the latest. Making it takes 5 ms of a CPU, which may delay
/// receivers. A ledger of 14.5 MiB has left a link of 5 Gbit/s after 25 ms.
const ANOTHER_NS_MAX: i64 = 60 * NANOS_PER_MILLI;

/// How soon the source asks again for a ledger that is late: making one takes some ms. The thread signals no
/// descriptor: one that stays readable would keep the core awake.
const CHECK_AGAIN_NS: i64 = NANOS_PER_MILLI / 5;

/// A ledger that is late by this much begins a new schedule. A core that wakes up late does not reach it, even on a
/// busy host.
const LATE_NS: i64 = 5 * NANOS_PER_MILLI;

enum State {
    /// The next ledger begins then.
    Pause {
        due: i64,
    },
    Open {
        ledger: ChunkedLedger,
        given: usize,
        window: Window,
    },
    Finished,
}

/// Plays ledgers that a thread makes ahead.
pub(super) struct PacedSource {
    description: String,
    network: [u8; 8],
    ahead: ReadAhead,
    window_ns: i64,
    schedule: LedgerSchedule,
    state: State,
    /// When to ask for the ledger after the next one; `None`: asked already.
    another_at: Option<i64>,
    deadline: Option<i64>,
}

impl PacedSource {
    /// Plays the ledgers of `ahead`: one every `interval_ns`, each over `window_ns`.
    pub(super) fn new(
        description: String,
        network: [u8; 8],
        ahead: ReadAhead,
        window_ns: i64,
        interval_ns: i64,
    ) -> PacedSource {
        let schedule = LedgerSchedule::new(interval_ns);
        let state = State::Pause { due: i64::MAX };
        PacedSource { description, network, ahead, window_ns, schedule, state, another_at: None, deadline: None }
    }

    fn begin(&mut self, due: i64, now: i64) -> Result<Poll, SourceError> {
        // A receiver may wait for the bytes that are due now.
        if self.another_at.take_if(|at| *at <= now || due <= now).is_some() {
            self.ahead.make_another();
        }
        if now < due {
            self.deadline = Some(self.another_at.map_or(due, |at| due.min(at)));
            return Ok(Poll::Wait);
        }
        match self.ahead.take()? {
            NextLedger::NotYet => {
                self.schedule.late();
                self.deadline = Some(now + CHECK_AGAIN_NS);
                Ok(Poll::Wait)
            }
            NextLedger::Finished => {
                self.state = State::Finished;
                self.deadline = None;
                Ok(Poll::Finished)
            }
            NextLedger::Ledger(ledger) => {
                if now - due > LATE_NS {
                    self.schedule.late();
                }
                self.schedule.begun(now);
                let (sequence, bytes) = (ledger.sequence, ledger.bytes as u64);
                let window = Window::begin(self.window_ns, bytes, now);
                self.state = State::Open { ledger, given: 0, window };
                Ok(Poll::Begin { sequence, bytes: Some(bytes) })
            }
        }
    }

    fn end(&mut self, now: i64) -> Poll {
        let due = self.schedule.begin_ns(now);
        self.state = State::Pause { due };
        self.another_at = Some(now + ((due - now) / 4).min(ANOTHER_NS_MAX));
        Poll::End
    }
}

impl Source for PacedSource {
    fn description(&self) -> String {
        self.description.clone()
    }

    fn network(&self) -> [u8; 8] {
        self.network
    }

    fn start(&mut self, now: i64) -> Result<Vec<RawFd>, SourceError> {
        self.state = State::Pause { due: self.schedule.begin_ns(now) };
        Ok(Vec::new())
    }

    fn poll(&mut self, room: &mut [u8], now: i64) -> Result<Poll, SourceError> {
        let (ledger, given, window) = match &mut self.state {
            State::Finished => return Ok(Poll::Finished),
            State::Pause { due } => {
                let due = *due;
                return self.begin(due, now);
            }
            State::Open { ledger, given, window } => (ledger, given, window),
        };
        let left = ledger.bytes - *given;
        if left == 0 {
            return Ok(self.end(now));
        }
        let wanted = left.min(room.len());
        let due_bytes = usize::try_from(window.due_bytes(now)).unwrap_or(usize::MAX);
        let take = due_bytes.saturating_sub(*given).min(wanted);
        if take < wanted && take < PIECE_BYTES {
            self.deadline = Some(window.due_ns((*given + wanted) as u64));
            return Ok(Poll::Wait);
        }
        // The bytes are there already: the room is the buffer that [`Source::chunk`] returned.
        *given += take;
        Ok(Poll::Bytes(take))
    }

    fn chunk(&mut self) -> Option<Buffer> {
        match &mut self.state {
            State::Open { ledger, .. } => ledger.chunks.pop_front(),
            _ => None,
        }
    }

    fn deadline(&self) -> Option<i64> {
        self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::chunker::{ChunkLayout, ChunkSizes};
    use crate::encode::message::HEADROOM;
    use crate::pool::Pool;
    use crate::source::read_ahead::LedgerMaker;
    use crate::test_wait::Deadline;

    /// Ledgers of 100,000 bytes, each byte the sequence; fails after the last.
    struct Numbers {
        next: u32,
        last: u32,
        fails: bool,
    }

    impl LedgerMaker for Numbers {
        fn next(&mut self, layout: &ChunkLayout) -> Result<Option<ChunkedLedger>, String> {
            if self.next > self.last {
                return if self.fails { Err("the disk is gone".into()) } else { Ok(None) };
            }
            let sequence = self.next;
            self.next += 1;
            Ok(Some(ChunkedLedger { sequence, bytes: BYTES, chunks: layout.lay_out(&vec![sequence as u8; BYTES]) }))
        }
    }

    const BYTES: usize = 100_000;
    const MILLI: i64 = NANOS_PER_MILLI;

    /// Chunks of 40,000 bytes, the last one as long as it is.
    fn layout() -> ChunkLayout {
        let cut = ChunkSizes::new(40_000, None).expect("a cut");
        ChunkLayout { cut, pool: Pool::new(cut.buffer_bytes(), 9) }
    }

    fn paced(last: u32, fails: bool, window_ns: i64, interval_ns: i64) -> PacedSource {
        let ahead = ReadAhead::start("numbers", Numbers { next: 1, last, fails }, layout()).expect("a thread");
        PacedSource::new("numbers".into(), [0; 8], ahead, window_ns, interval_ns)
    }

    /// Polls until the thread has made the ledger. The virtual time does not change meanwhile.
    fn ask(source: &mut PacedSource, room: &mut [u8], now: i64) -> Result<Poll, SourceError> {
        let deadline = Deadline::new();
        loop {
            let answer = source.poll(room, now);
            if !matches!(answer, Ok(Poll::Wait)) || source.deadline() != Some(now + CHECK_AGAIN_NS) {
                return answer;
            }
            deadline.check("the thread makes a ledger");
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_ledger_takes_its_window_and_wakes_the_core_only_for_a_full_room() {
        let mut source = paced(2, false, 10 * MILLI, 50 * MILLI);
        source.start(1_000).expect("starts");
        let mut room = vec![0; 40_000];
        assert_eq!(
            ask(&mut source, &mut room, 1_000).expect("runs"),
            Poll::Begin { sequence: 1, bytes: Some(BYTES as u64) }
        );
        assert_eq!(ask(&mut source, &mut room, 1_000).expect("runs"), Poll::Wait);
        assert_eq!(source.deadline(), Some(1_000 + 4 * MILLI), "when the room's last byte is due");
        let looks = 1_000 + 3 * MILLI + MILLI / 2;
        assert_eq!(ask(&mut source, &mut room, looks).expect("runs"), Poll::Bytes(35_000), "an early poll gets a part");
        assert_eq!(ask(&mut source, &mut room[..5_000], looks).expect("runs"), Poll::Wait);
        assert_eq!(ask(&mut source, &mut room[..5_000], 1_000 + 4 * MILLI).expect("runs"), Poll::Bytes(5_000));
        assert_eq!(ask(&mut source, &mut room, 1_000 + 9 * MILLI).expect("runs"), Poll::Bytes(40_000));
        assert_eq!(ask(&mut source, &mut room, 1_000 + 9 * MILLI).expect("runs"), Poll::Wait, "20,000 are left");
        assert_eq!(ask(&mut source, &mut room, 1_000 + 10 * MILLI).expect("runs"), Poll::Bytes(20_000));
        let chunks: Vec<Buffer> = std::iter::from_fn(|| source.chunk()).collect();
        assert_eq!(chunks.len(), 3);
        let last = HEADROOM..HEADROOM + 20_000;
        assert!(chunks[0][HEADROOM..].iter().chain(&chunks[2][last]).all(|byte| *byte == 1), "the current ledger");
        assert_eq!(ask(&mut source, &mut room, 1_000 + 10 * MILLI).expect("runs"), Poll::End);
        // The next ledger begins 50 ms after the first. The source is polled before that, to have another one made.
        assert_eq!(source.poll(&mut room, 1_000 + 11 * MILLI).expect("runs"), Poll::Wait);
        assert_eq!(source.deadline(), Some(1_000 + 20 * MILLI));
        assert_eq!(source.poll(&mut room, 1_000 + 20 * MILLI).expect("runs"), Poll::Wait);
        assert_eq!(source.deadline(), Some(1_000 + 50 * MILLI));
        let second = ask(&mut source, &mut room, 1_000 + 50 * MILLI).expect("runs");
        assert_eq!(second, Poll::Begin { sequence: 2, bytes: Some(BYTES as u64) });
        while ask(&mut source, &mut room, 2_000 * MILLI).expect("runs") != Poll::End {}
        assert_eq!(ask(&mut source, &mut room, 3_000 * MILLI).expect("runs"), Poll::Finished);
        assert_eq!(ask(&mut source, &mut room, 3_000 * MILLI).expect("runs"), Poll::Finished, "and stays so");
    }

    #[test]
    fn a_late_poll_is_not_caught_up() {
        let mut source = paced(3, false, 0, 600 * MILLI);
        source.start(0).expect("starts");
        let mut room = vec![0; BYTES];
        let mut begin = |now: i64| {
            // The ledger is ready. Only the poll is late, not the thread.
            let deadline = Deadline::new();
            while !source.ahead.is_ready() {
                deadline.check("the thread makes a ledger");
                std::thread::yield_now();
            }
            let begun = ask(&mut source, &mut room, now).expect("runs");
            assert!(matches!(begun, Poll::Begin { .. }), "{begun:?} at {now}");
            while ask(&mut source, &mut room, now).expect("runs") != Poll::End {}
            assert_eq!(source.poll(&mut room, now).expect("runs"), Poll::Wait);
            source.poll(&mut room, now + 100 * MILLI).expect("runs");
            source.deadline().expect("a next one")
        };
        assert_eq!(begin(500 * MILLI), 1_100 * MILLI, "held back for half an interval");
        assert_eq!(begin(1_101 * MILLI), 1_700 * MILLI, "a core that woke up a little late");
    }

    #[test]
    fn without_window_and_interval_there_is_no_wait() {
        let mut source = paced(3, false, 0, 0);
        source.start(0).expect("starts");
        let mut room = vec![0; 64 << 10];
        let mut seen = Vec::new();
        loop {
            match ask(&mut source, &mut room, 0).expect("runs") {
                Poll::Begin { sequence, .. } => seen.push((sequence, 0)),
                Poll::Bytes(bytes) => seen.last_mut().expect("begun").1 += bytes,
                Poll::End => {}
                Poll::Finished => break,
                Poll::Wait => panic!("nothing is due later"),
            }
        }
        assert_eq!(seen, [(1, BYTES), (2, BYTES), (3, BYTES)]);
    }

    #[test]
    fn an_error_of_the_maker_ends_the_source() {
        let mut source = paced(1, true, 0, 0);
        source.start(0).expect("starts");
        let mut room = vec![0; BYTES];
        let error = loop {
            match ask(&mut source, &mut room, 0) {
                Ok(_) => {}
                Err(error) => break error,
            }
        };
        assert_eq!(error.to_string(), "the disk is gone");
    }

    #[test]
    fn a_dropped_source_ends_its_thread() {
        for looks in 0..6 {
            let mut source = paced(u32::MAX, false, 0, 0);
            source.start(0).expect("starts");
            let mut room = vec![0; 64 << 10];
            for _ in 0..looks {
                ask(&mut source, &mut room, 0).expect("runs");
            }
            // Joins the thread.
            drop(source);
        }
    }
}
