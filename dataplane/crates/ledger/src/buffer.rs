//! The ledgers that a server can send: the live one, and the completed ones in memory or in the archive.
//!
//! One writer (the source's side) publishes, and every subscriber's state machine reads. No one waits. Each message is
//! encoded once and shared. A completed ledger stays in memory until it is written to disk ([`LedgerBuffer::stored`]).

use std::sync::Arc;

use sluice_base::wire::ledger::{Begin, End, SEQUENCE_MAX};

pub use crate::encode::item::Outcome;
use crate::encode::message::Encoded;
use crate::paged::Paged;
use crate::ranges::Ranges;

/// Memory is reserved for at most this many messages when a ledger begins. A ledger of 14.5 MiB has a quarter of them.
const MESSAGES_AHEAD_MAX: usize = 256;
/// Memory of an unwritten message besides its buffer: its own allocation, and its share of the ledger's entries in the buffer and
/// the writer. For the smallest ledgers this is as much as their frames.
const MESSAGE_OVERHEAD_BYTES: u64 = 192;

/// Where a ledger's frames are in the archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredLedger {
    /// The ledger.
    pub sequence: u32,
    /// Its frames: BEGIN, chunks and END, with timestamps of zero.
    pub frames: u32,
    /// Bytes of all frames.
    pub wire_bytes: u64,
    /// The segment.
    pub segment: u64,
    /// Where its record begins in the segment.
    pub offset: u64,
}

/// A completed ledger's frames in memory, as a replay sends them: with timestamps of zero.
pub type Replay = Arc<[Arc<Encoded>]>;

/// Where a completed ledger is.
#[derive(Clone, Debug)]
pub enum LedgerLocation {
    /// In memory: it is not written yet.
    Memory(Replay),
    /// In the archive.
    Stored(StoredLedger),
}

/// The live ledger: the one that is being written, or the last one until another begins.
#[derive(Debug)]
pub struct LiveLedger {
    sequence: u32,
    /// Increases each time that a ledger begins, or begins again. A position in the messages belongs to one round.
    round: u64,
    messages: Vec<Arc<Encoded>>,
    ended: bool,
}

impl LiveLedger {
    /// The ledger.
    pub fn sequence(&self) -> u32 {
        self.sequence
    }

    /// Unique for each ledger, also if a ledger begins again.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// Its messages so far.
    pub fn messages(&self) -> &[Arc<Encoded>] {
        &self.messages
    }

    /// Whether END is one of them.
    pub fn is_ended(&self) -> bool {
        self.ended
    }
}

/// All ledgers that can be sent. See the module's description.
#[derive(Default)]
pub struct LedgerBuffer {
    flow: Option<LiveLedger>,
    rounds: u64,
    /// The previous live ledger: its round, and its END with the index among the messages. A subscriber that misses only END gets it
    /// with its timestamps.
    last_end: Option<(u64, usize, Arc<Encoded>)>,
    /// Completed ledgers by their sequence.
    kept: Paged<LedgerLocation>,
    /// The ledgers are real: they may have gaps, and only retention deletes them.
    is_real: bool,
    memory_bytes: u64,
    /// No ledger before this one is unwritten. The search for the oldest one begins here.
    unwritten_from: u32,
    outcome: Option<Outcome>,
    draining: bool,
    cut: bool,
    counters: LedgerBufferCounters,
}

/// Counters of a buffer.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct LedgerBufferCounters {
    /// Live deliveries that were given up because the source was already at the next ledger.
    pub live_abandons: u64,
    /// Chunks that were sent uncompressed because the encoders were late.
    pub raw_fallbacks: u64,
    /// Ledgers deleted by the retention limit before they were written: the disk was too slow, or failed.
    pub unwritten_dropped: u64,
    /// Retention resets: the source did not continue after its latest ledger.
    pub resets: u64,
    /// Times that an open ledger began again.
    pub restarts: u64,
}

impl LedgerBuffer {
    /// A buffer over the ledgers of an archive.
    pub fn of(stored: impl IntoIterator<Item = StoredLedger>) -> LedgerBuffer {
        let mut kept = Paged::default();
        for stored in stored {
            kept.insert(stored.sequence, LedgerLocation::Stored(stored));
        }
        let is_real = kept.ranges().gaps().next().is_some();
        LedgerBuffer { kept, is_real, ..LedgerBuffer::default() }
    }

    /// The oldest and the latest completed ledger; 0 and 0 without one. Real ledgers may have gaps between the two.
    pub fn bounds(&self) -> (u32, u32) {
        self.ranges().bounds().unwrap_or_default()
    }

    /// The completed ledgers.
    pub(crate) fn ranges(&self) -> &Ranges {
        self.kept.ranges()
    }

    /// Whether the ledgers are real.
    pub(crate) fn is_real(&self) -> bool {
        self.is_real
    }

    /// The ledgers are real, until a reset. A ledger that does not follow the latest one then leaves a gap, and deletes nothing.
    pub(crate) fn mark_real(&mut self) {
        self.is_real = true;
    }

    /// Whether a ledger that begins now would reset retention. Only generated ledgers do.
    pub fn would_reset(&self, sequence: u32) -> bool {
        !self.is_real && !self.kept.is_empty() && self.bounds().1.checked_add(1) != Some(sequence)
    }

    /// The source begins a ledger. If it does not continue after the latest one, all completed ledgers are deleted
    /// first. Returns whether they were. Panics if a ledger is open, if the source has ended, or if the sequence cannot
    /// be streamed.
    pub fn begin(&mut self, begin: &Begin) -> bool {
        assert!(self.outcome.is_none(), "the source has finished");
        assert!(self.flow.as_ref().is_none_or(|flow| flow.ended), "a ledger is open");
        assert!((1..=SEQUENCE_MAX).contains(&begin.sequence), "a sequence that can be streamed");
        let reset = self.would_reset(begin.sequence);
        if reset {
            self.reset();
        }
        self.open(begin);
        reset
    }

    /// The open ledger begins again. Its messages so far are deleted, and its subscribers get it from the new BEGIN on.
    /// Panics if it is not open.
    pub fn begin_again(&mut self, begin: &Begin) {
        assert!(self.open_sequence() == Some(begin.sequence), "only the open ledger begins again");
        self.counters.restarts += 1;
        self.open(begin);
    }

    fn open(&mut self, begin: &Begin) {
        self.rounds += 1;
        // A ledger has about as many messages as the one before.
        let mut messages =
            Vec::with_capacity(self.flow.as_ref().map_or(0, |flow| flow.messages.len()).min(MESSAGES_AHEAD_MAX));
        messages.push(Arc::new(Encoded::begin(begin)));
        self.flow = Some(LiveLedger { sequence: begin.sequence, round: self.rounds, messages, ended: false });
    }

    /// The ledgers that follow belong to another history. All ledgers are deleted, and no subscriber continues.
    pub fn reset(&mut self) {
        self.kept = Paged::default();
        self.is_real = false;
        self.memory_bytes = 0;
        self.last_end = None;
        self.flow = None;
        self.counters.resets += 1;
    }

    /// The open ledger will not be completed. Its subscribers wait for it, as if it had never begun.
    pub(crate) fn abandon(&mut self) {
        self.flow.take_if(|flow| !flow.ended);
    }

    /// The open ledger.
    pub fn open_sequence(&self) -> Option<u32> {
        self.flow.as_ref().filter(|flow| !flow.ended).map(|flow| flow.sequence)
    }

    /// A chunk of the open ledger. Panics without one.
    pub fn chunk(&mut self, chunk: Encoded) {
        let flow = self.flow.as_mut().filter(|flow| !flow.ended).expect("a ledger is open");
        flow.messages.push(Arc::new(chunk));
    }

    /// The open ledger is complete. It stays in memory from now on. Returns the frames that the archive must write.
    /// Panics if no ledger is open, or if END belongs to another one.
    pub fn end(&mut self, end: &End) -> Replay {
        let flow = self.flow.as_mut().filter(|flow| !flow.ended).expect("a ledger is open");
        let chunks = flow.messages.len() - 1;
        assert_eq!((flow.sequence, chunks), (end.sequence, end.chunks as usize), "END is of the open ledger");
        let mut replay = Vec::with_capacity(chunks + 2);
        replay.push(Arc::new(Encoded::begin(&Begin { sequence: end.sequence, emit_start_ns: 0 })));
        replay.extend_from_slice(&flow.messages[1..]);
        replay.push(Arc::new(Encoded::end(&End { emit_end_ns: 0, ..*end })));
        let message = Arc::new(Encoded::end(end));
        self.last_end = Some((flow.round, flow.messages.len(), message.clone()));
        flow.messages.push(message);
        flow.ended = true;
        let replay: Replay = replay.into();
        self.insert(end.sequence, replay.clone());
        replay
    }

    /// Adds a completed ledger that the archive must write.
    pub(crate) fn insert(&mut self, sequence: u32, replay: Replay) {
        self.remove(sequence);
        self.unwritten_from = if self.memory_bytes == 0 { sequence } else { self.unwritten_from.min(sequence) };
        self.memory_bytes += held_bytes(&replay);
        self.kept.insert(sequence, LedgerLocation::Memory(replay));
    }

    /// Takes one ledger out, which may leave a gap.
    pub(crate) fn remove(&mut self, sequence: u32) {
        if let Some(LedgerLocation::Memory(replay)) = self.kept.remove(sequence) {
            self.memory_bytes -= held_bytes(&replay);
        }
    }

    /// Drops a ledger if it is not written yet.
    pub(crate) fn drop_unwritten(&mut self, sequence: u32) {
        if matches!(self.kept(sequence), Some(LedgerLocation::Memory(_))) {
            self.counters.unwritten_dropped += 1;
            self.remove(sequence);
        }
    }

    /// A ledger is written: its copy in memory is freed. One that the retention limit deleted meanwhile is ignored.
    pub fn stored(&mut self, stored: StoredLedger) {
        // A real ledger that was dropped during its write leaves no gap.
        let is_inside = self.is_real && !self.kept.is_empty() && stored.sequence > self.bounds().0;
        if (is_inside || self.ranges().contains(stored.sequence))
            && let Some(LedgerLocation::Memory(replay)) =
                self.kept.insert(stored.sequence, LedgerLocation::Stored(stored))
        {
            self.memory_bytes -= held_bytes(&replay);
        }
    }

    /// Deletes the ledgers before `oldest`.
    pub fn prune(&mut self, oldest: u32) {
        while let Some((sequence, _)) = self.ranges().bounds().filter(|&(first, _)| first < oldest) {
            // An unwritten real one was added below the limit of retention. That is no loss.
            if !self.is_real {
                self.drop_unwritten(sequence);
            }
            self.remove(sequence);
        }
    }

    /// Limits the memory of ledgers that wait for the disk. Above `bytes_max` the oldest unwritten ledger is deleted. A real one leaves
    /// a gap; with a generated one all older ones are deleted. The latest one stays.
    pub fn bound_memory(&mut self, bytes_max: u64) {
        while self.memory_bytes > bytes_max {
            let is_unwritten = |sequence: &u32| matches!(self.kept(*sequence), Some(LedgerLocation::Memory(_)));
            let unwritten = self.ranges().up_from(self.unwritten_from).find(is_unwritten);
            self.unwritten_from = unwritten.unwrap_or(0);
            match unwritten.filter(|&sequence| sequence < self.bounds().1) {
                Some(sequence) if self.is_real => self.drop_unwritten(sequence),
                Some(sequence) => self.prune(sequence + 1),
                None => return,
            }
        }
    }

    /// Bytes of memory of completed ledgers that are not written yet. Complete buffers count, although compressed frames are shorter.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// The source has ended. The first outcome stays.
    pub fn finish(&mut self, outcome: Outcome) {
        self.outcome.get_or_insert(outcome);
    }

    /// Subscribers are closed between two ledgers. Those at the tip still get the open ledger.
    pub fn drain(&mut self) {
        self.draining = true;
    }

    /// The time to drain is over: subscribers are closed between two messages.
    pub fn cut(&mut self) {
        (self.draining, self.cut) = (true, true);
    }

    /// A completed ledger.
    pub fn kept(&self, sequence: u32) -> Option<&LedgerLocation> {
        // Each live subscriber asks for the ledger after the latest.
        if sequence > self.ranges().newest().1 { None } else { self.kept.get(sequence) }
    }

    /// The open ledger, or else the one after the latest; `None` before the first one.
    pub fn coming(&self) -> Option<u32> {
        let flow = self.flow.as_ref().filter(|_| self.outcome().is_none());
        match flow.filter(|flow| !flow.is_ended()) {
            Some(open) => Some(open.sequence()),
            None => {
                flow.map(LiveLedger::sequence).max(Some(self.bounds().1).filter(|&latest| latest > 0))?.checked_add(1)
            }
        }
    }

    /// Changes whenever retention is reset. No subscriber may get ledgers from before and after it.
    pub fn epoch(&self) -> u64 {
        self.counters.resets
    }

    /// The live ledger.
    pub fn flow(&self) -> Option<&LiveLedger> {
        self.flow.as_ref()
    }

    /// END of the previous live ledger and its index among the messages, if that ledger had this round.
    pub fn missed_end(&self, round: u64) -> Option<(usize, &Arc<Encoded>)> {
        let (of, place, end) = self.last_end.as_ref()?;
        (*of == round).then_some((*place, end))
    }

    /// How the source ended.
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// Whether subscribers are closed between two ledgers.
    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Whether they are closed inside a ledger.
    pub fn is_cut(&self) -> bool {
        self.cut
    }

    /// The counters.
    pub fn counters(&self) -> LedgerBufferCounters {
        self.counters
    }

    /// Counts a chunk that was sent uncompressed because the encoders were late.
    pub fn count_raw_fallback(&mut self) {
        self.counters.raw_fallbacks += 1;
    }

    /// Counts deliveries that subscribers gave up.
    pub fn count_abandons(&mut self, abandons: u64) {
        self.counters.live_abandons += abandons;
    }

    /// The body of `/healthz`: first the fields of remote-core-poc, then those of sluice. It names the newest unbroken range.
    pub fn health(&self, subscribers: usize, run: &str) -> String {
        let (oldest, latest) = self.ranges().newest();
        let LedgerBufferCounters { live_abandons, raw_fallbacks, .. } = self.counters;
        // A run is a UUID and hexadecimal digits, which need no escapes.
        format!(
            "{{\"oldest\":{oldest},\"latest\":{latest},\"subscribers\":{subscribers},\"live_abandons\":{live_abandons},\
             \"raw_fallbacks\":{raw_fallbacks},\"run\":\"{run}\"}}\n"
        )
    }
}

/// Bytes of a ledger's frames.
pub fn wire_bytes(replay: &[Arc<Encoded>]) -> u64 {
    replay.iter().map(|message| message.frame().len() as u64).sum()
}

/// Bytes of memory that a ledger's messages use.
pub fn held_bytes(replay: &[Arc<Encoded>]) -> u64 {
    replay.iter().map(|message| message.held_bytes() as u64 + MESSAGE_OVERHEAD_BYTES).sum()
}

#[cfg(test)]
mod tests;
