//! The source's worker: asks the source, cuts and hashes its ledgers, and decides which encoder compresses each chunk.
//!
//! No subscriber or encoder blocks the source. Chunks wait for their encoder in limited memory ([`encoder_queue`]);
//! beyond that they are sent uncompressed. The link to the fan-out has room for the largest ledger ([`order_items`]).
//! Only a source of old ledgers waits for the disk.

use std::os::fd::RawFd;
use std::sync::Arc;

use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::ledger::{Begin, End, LEDGER_BYTES_MAX, SEQUENCE_MAX};
use sluice_runtime::metrics::counter::{CounterReader, CounterWriter};
use sluice_runtime::runtime::link::LinkSender;
use sluice_runtime::runtime::worker::{Turn, Worker};

use self::encoder::Encoder;
pub(crate) use self::gated::Gated;
pub(crate) use self::supervisor::{Restarter, Supervisor};
use self::wake::Wake;
use super::{Poll, Source};
use crate::backlog::CHECK_AGAIN_NS;
use crate::counters::{EncodeCounter, SourceCounter};
use crate::encode::chunker::{ChunkSizes, Chunker};
use crate::encode::item::{EncodeJob, Outcome, SourceEvent};
use crate::encode::load::{LedgerOpenFlag, SubscriberLoad};
use crate::encode::message::RawChunk;
use crate::encode::policy::{ChunkEncoding, EncoderLoad, LevelTracker, Policy, SourceRate, has_slack};
use crate::meta_stream::order::SequenceCheck;
use crate::pool::Pool;

mod encoder;
mod gated;
mod supervisor;
mod wake;

/// Bytes of chunks that may wait for one encoder: four ledgers under load, which a node may write faster than they are
/// compressed.
const WAITING_BYTES: usize = 64 << 20;
/// Most chunks that may wait for one encoder, however small they are.
const WAITING_CHUNKS: usize = 4_096;
/// Most bytes read in one turn: a full pipe of the default size. Copying and hashing them takes some 140 µs, while the
/// core's other workers wait.
const TURN_BYTES: usize = 1 << 20;
/// Most items that one answer of the source can make: the last chunk and END.
const ITEMS_AT_ONCE: usize = 2;
/// After this time without a byte the core may sleep inside a ledger, because the writer has stalled. A ledger usually takes a thirteenth
/// of this time.
const STALL_NS: i64 = 100 * NANOS_PER_MILLI;

/// Capacity of the link, so that a source never waits inside a ledger. It has room for the chunks of the largest ledger, the parts of its
/// last chunk, BEGIN and END. More room is for a fan-out that is late with small ledgers.
pub fn order_items(chunk_bytes: usize, tail_bytes: usize) -> usize {
    let ledger = LEDGER_BYTES_MAX as usize / chunk_bytes + chunk_bytes.div_ceil(tail_bytes) + 2;
    ledger + SMALL_LEDGER_ITEMS
}

/// Chunks of this size that may wait for one encoder: the length of its link.
pub fn encoder_queue(chunk_bytes: usize) -> usize {
    (WAITING_BYTES / chunk_bytes).clamp(1, WAITING_CHUNKS)
}

/// Room for small ledgers in quick succession.
const SMALL_LEDGER_ITEMS: usize = 1024;

/// The link to one encoder.
pub struct EncoderEnd {
    /// Its queue, of [`encoder_queue`].
    pub jobs: LinkSender<EncodeJob>,
    /// Its counters: they show what it has finished.
    pub done: CounterReader<EncodeCounter>,
}

/// The parts of a source worker.
pub struct SourceParts {
    /// Its name.
    pub name: String,
    /// The source.
    pub source: Box<dyn Source>,
    /// How ledgers are cut into chunks.
    pub cut: ChunkSizes,
    /// Buffers for chunks, shared with the encoders.
    pub pool: Pool,
    /// Buffers that are allocated before the first ledger.
    pub buffers_ready: usize,
    /// The link to the fan-out, of at least [`order_items`].
    pub order: LinkSender<SourceEvent>,
    /// The encoders, by their number.
    pub encoders: Vec<EncoderEnd>,
    /// Whether chunks are compressed.
    pub policy: Policy,
    /// The zstd level.
    pub level: i32,
    /// The subscribers' load, from the fan-out.
    pub load: Arc<SubscriberLoad>,
    /// The first ledger's sequence. The others follow, whatever the source's own numbers are.
    pub renumber: Option<u32>,
    /// The core does not sleep while a ledger is open.
    pub spin_while_open: bool,
    /// How long an open ledger may continue after a stop, ns.
    pub drain_ns: i64,
    /// Tells the encoders whether a ledger is open.
    pub emitting: LedgerOpenFlag,
    /// The counters.
    pub counters: CounterWriter<SourceCounter>,
}

/// A ledger that is being written.
struct OpenLedger {
    start_ns: i64,
    /// When its last byte came.
    last_ns: i64,
    slack: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The worker must stop; an open ledger may continue until then.
    Finishing(i64),
    /// The source is being stopped. Ledgers that it still gives are passed on.
    Stopping,
    Stopped,
}

/// The result of one call of the source.
enum SourceStep {
    /// Bytes of a ledger, or its beginning or end.
    Moved(usize),
    Wait,
    Finished,
}

/// The source's worker.
pub struct SourceWorker {
    name: String,
    source: Box<dyn Source>,
    wake: Wake,
    /// The source keeps a schedule, and never waits for the disk.
    is_paced: bool,
    chunker: Chunker,
    chunk_bytes: u64,
    pool: Pool,
    buffers_ready: usize,
    order: LinkSender<SourceEvent>,
    encoders: Vec<Encoder>,
    /// The encoder that is checked first, so that equal ones take turns.
    first: usize,
    policy: Policy,
    level: i32,
    levels: LevelTracker,
    /// Bytes that the source had ready in this turn, and in the one before.
    ready: (u64, u64),
    load: Arc<SubscriberLoad>,
    renumber: Option<u32>,
    spin_while_open: bool,
    /// Items that wait for the ledger's last byte, if complete ledgers are sent.
    whole: Option<Vec<SourceEvent>>,
    drain_ns: i64,
    emitting: LedgerOpenFlag,
    counters: CounterWriter<SourceCounter>,
    /// Judges the ledgers by their hashes. Without it their sequences must have no gap.
    gated: Option<Gated>,
    supervisor: Option<Supervisor>,
    sequences: SequenceCheck,
    rate: SourceRate,
    open: Option<OpenLedger>,
    /// The source has ended; its last item waits for room in the link.
    last_word: Option<SourceEvent>,
    over: bool,
    /// The source has no more ledgers.
    is_exhausted: bool,
    /// The source was polled since the last call of its `stop`.
    was_polled: bool,
    phase: Phase,
    blocked: bool,
    check_again_at: i64,
    /// When the source last returned something.
    moved_at: i64,
    /// A ledger is open and bytes come.
    lively: bool,
}

impl SourceWorker {
    /// A worker that is not started.
    pub fn new(parts: SourceParts) -> SourceWorker {
        assert!(parts.policy == Policy::Never || !parts.encoders.is_empty(), "compression needs an encoder");
        SourceWorker {
            name: parts.name,
            source: parts.source,
            wake: Wake::default(),
            is_paced: false,
            chunker: Chunker::with_pool(parts.cut, parts.pool.clone()),
            chunk_bytes: parts.cut.chunk_bytes() as u64,
            pool: parts.pool,
            buffers_ready: parts.buffers_ready,
            order: parts.order,
            encoders: parts.encoders.into_iter().map(Encoder::new).collect(),
            first: 0,
            policy: parts.policy,
            level: parts.level,
            levels: LevelTracker::new(parts.policy, parts.level),
            ready: (0, 0),
            load: parts.load,
            renumber: parts.renumber,
            spin_while_open: parts.spin_while_open,
            whole: None,
            drain_ns: parts.drain_ns,
            emitting: parts.emitting,
            counters: parts.counters,
            gated: None,
            supervisor: None,
            sequences: SequenceCheck::default(),
            rate: SourceRate::default(),
            open: None,
            last_word: None,
            over: false,
            is_exhausted: false,
            was_polled: true,
            phase: Phase::Running,
            blocked: false,
            check_again_at: 0,
            moved_at: 0,
            lively: false,
        }
    }

    /// Sends a ledger's chunks only after its last byte (store and forward), as a comparison for measurements. Panics
    /// if chunks are compressed.
    pub fn giving_whole(mut self) -> SourceWorker {
        assert!(self.policy == Policy::Never, "complete ledgers are sent uncompressed");
        self.whole = Some(Vec::new());
        self
    }

    /// Lets the chain of hashes decide about each ledger.
    pub(crate) fn gated(self, gated: Option<Gated>) -> SourceWorker {
        SourceWorker { gated, ..self }
    }

    /// Sets whether the source keeps a schedule.
    pub(crate) fn paced(self, is_paced: bool) -> SourceWorker {
        SourceWorker { is_paced, ..self }
    }

    /// Asks the source once. An error ends the run; its text gives the reason.
    fn step(&mut self, now: i64) -> Result<SourceStep, String> {
        if let Some(step) = self.pass_gate()? {
            return Ok(step);
        }
        if self.is_exhausted {
            return Ok(if self.is_asking() { SourceStep::Wait } else { SourceStep::Finished });
        }
        self.was_polled = true;
        if let Some(step) = self.restart(now) {
            return Ok(step);
        }
        if self.open.is_some()
            && self.chunker.takes_buffer()
            && let Some(buffer) = self.source.chunk()
        {
            self.chunker.adopt(buffer);
        }
        match self.source.poll(self.chunker.space(), now) {
            Ok(Poll::Begin { sequence, bytes }) => self.begin(sequence, bytes),
            Ok(Poll::Bytes(bytes)) => self.bytes(bytes),
            Ok(Poll::End) => self.end(),
            Ok(Poll::Wait) => Ok(SourceStep::Wait),
            Ok(Poll::Finished) => self.source_ended(Ok(()), now),
            Err(error) => self.source_ended(Err(error.0), now),
        }
    }

    fn begin(&mut self, sequence: u32, bytes: Option<u64>) -> Result<SourceStep, String> {
        assert!(self.open.is_none(), "a source ends a ledger before it begins another");
        let sequence = match &mut self.renumber {
            None => sequence,
            // No sequence is left: an endless run ends here.
            Some(next) if *next > SEQUENCE_MAX => return Ok(SourceStep::Finished),
            Some(next) => std::mem::replace(next, *next + 1),
        };
        match &mut self.gated {
            Some(gated) => gated.gate.begin(sequence)?,
            None => self
                .sequences
                .check(sequence)
                .map_err(|error| format!("{error}; renumber = true (--renumber) gives them new ones"))?,
        }
        self.chunker.begin(sequence, bytes).map_err(|error| error.to_string())?;
        let start_ns = clock::utc_ns();
        let (live, slowest) = (self.load.live_subscribers(), self.load.slowest_bytes_per_second());
        let slack = has_slack(live, slowest, self.rate.bytes_per_second());
        self.open = Some(OpenLedger { start_ns, last_ns: start_ns, slack });
        self.counters.set(SourceCounter::Open, 1);
        let begin = Begin { sequence, emit_start_ns: start_ns };
        match &mut self.gated {
            Some(gated) => gated.begin = Some(begin),
            None => self.say(SourceEvent::Begin(begin)),
        }
        Ok(SourceStep::Moved(0))
    }

    fn bytes(&mut self, bytes: usize) -> Result<SourceStep, String> {
        self.ready.0 += bytes as u64;
        let now = clock::utc_ns();
        self.open.as_mut().expect("a source gives bytes of an open ledger").last_ns = now;
        self.counters.add(SourceCounter::Bytes, bytes as u64);
        if let Some(gated) = &mut self.gated {
            gated.gate.bytes(&self.chunker.space()[..bytes])?;
        }
        if let Some(chunk) = self.chunker.filled(bytes).map_err(|error| error.to_string())? {
            self.take(chunk);
        }
        Ok(SourceStep::Moved(bytes))
    }

    fn end(&mut self) -> Result<SourceStep, String> {
        let last_ns = self.open.as_ref().expect("a source ends an open ledger").last_ns;
        let (last, end) = self.chunker.finish(last_ns).map_err(|error| error.to_string())?;
        if let Some(chunk) = last {
            self.take(chunk);
        }
        match &mut self.gated {
            Some(gated) => {
                gated.complete(end)?;
                if !self.is_paced {
                    gated.log_replay(&end);
                }
            }
            None => self.publish(end),
        }
        Ok(SourceStep::Moved(0))
    }

    /// Sends a chunk, unless its ledger waits for the gate.
    fn take(&mut self, chunk: RawChunk) {
        match &mut self.gated {
            Some(gated) if gated.begin.is_some() => gated.chunks.push_back(chunk),
            _ => self.dispatch(chunk),
        }
    }

    /// Sends the END of the open ledger.
    fn publish(&mut self, end: End) {
        let OpenLedger { start_ns, last_ns, .. } = self.open.take().expect("END is of an open ledger");
        self.levels.ledger();
        self.rate.ledger(end.bytes, last_ns - start_ns);
        self.counters.add(SourceCounter::Ledgers, 1);
        self.counters.set(SourceCounter::Open, 0);
        self.counters.set(SourceCounter::Latest, u64::from(end.sequence));
        self.counters.set(SourceCounter::EmissionNs, (last_ns - start_ns).max(0) as u64);
        self.say(SourceEvent::End(end));
        self.supervisor.iter_mut().for_each(|supervisor| supervisor.note_ledger(end.sequence));
    }

    /// Decides how a chunk is sent, and puts it into the link.
    fn dispatch(&mut self, chunk: RawChunk) {
        self.counters.add(SourceCounter::Chunks, 1);
        let open = self.open.as_ref().expect("chunks are of an open ledger");
        let (chunk_bytes, slack) = (self.chunk_bytes, open.slack);
        let (encoder, waiting_bytes) = self.least_loaded();
        let ready_bytes = self.ready.0.max(self.ready.1);
        let load = EncoderLoad { waiting_bytes, ready_bytes, chunk_bytes, slack };
        let item = match self.levels.choose(&load) {
            ChunkEncoding::Raw => {
                self.counters.add(SourceCounter::RawChunks, 1);
                SourceEvent::Message(chunk.into_message())
            }
            ChunkEncoding::Level(level) => self.pack(encoder, EncodeJob { chunk, level }),
        };
        self.say(item);
    }

    fn pack(&mut self, encoder: usize, job: EncodeJob) -> SourceEvent {
        let hastened = job.level != self.level;
        match self.encoders[encoder].give(job) {
            Ok(()) => {
                self.counters.add(SourceCounter::Hastened, u64::from(hastened));
                SourceEvent::Packed(encoder)
            }
            Err(job) => {
                self.counters.add(SourceCounter::RawFallbacks, 1);
                SourceEvent::Fallback(job.chunk.into_message())
            }
        }
    }

    /// The encoder with the fewest waiting bytes, and how many they are.
    fn least_loaded(&mut self) -> (usize, u64) {
        let count = self.encoders.len();
        if count == 0 {
            return (0, 0);
        }
        self.first = (self.first + 1) % count;
        let first = self.first;
        let all = (0..count).map(|place| (first + place) % count);
        let loads = all.map(|index| (index, self.encoders[index].waiting_bytes()));
        loads.min_by_key(|(_, waiting)| *waiting).expect("there is one")
    }

    /// Puts an item into the link, or keeps it until the ledger is complete. The caller checks that there is room.
    fn say(&mut self, item: SourceEvent) {
        if let Some(kept) = &mut self.whole {
            let last = matches!(item, SourceEvent::End(_));
            kept.push(item);
            if last {
                let kept = std::mem::take(kept);
                kept.into_iter().for_each(|item| self.put(item));
                self.order.flush();
            }
            return;
        }
        self.put(item);
        self.order.flush();
    }

    fn put(&mut self, item: SourceEvent) {
        assert!(self.order.push(item).is_ok(), "the link has room for the items of a step");
    }

    /// The source has ended.
    fn finish_source(&mut self, result: Result<(), String>) {
        if self.phase == Phase::Stopping && result.is_ok() {
            // The stop has ended it. Subscribers learn that the server stops, and connect again.
            self.over = true;
            return;
        }
        let (outcome, reason) = match result {
            Ok(()) => (Outcome::Ended, None),
            Err(reason) => (Outcome::Failed, Some(reason)),
        };
        match &reason {
            None => sluice_base::log::info!(source = self.name, "the source has ended"),
            // The process ends, and its last line is the reason.
            Some(reason) => sluice_base::log::debug!(source = self.name, reason, "the source has failed"),
        }
        self.over = true;
        self.open = None;
        self.counters.set(SourceCounter::Open, 0);
        self.last_word = Some(SourceEvent::Finished(outcome, reason));
        if self.phase == Phase::Running {
            self.phase = Phase::Stopping;
        }
    }

    /// Whether the link and the backlog have room for one step; counts a wait for the link.
    fn has_room(&mut self, now: i64) -> bool {
        let kept = self.whole.as_ref().map_or(0, Vec::len);
        let link_has_room = self.order.free() >= kept + ITEMS_AT_ONCE;
        if link_has_room && !self.awaits_disk() {
            self.blocked = false;
            return true;
        }
        if !self.blocked {
            self.blocked = true;
            self.counters.add(SourceCounter::Waits, u64::from(!link_has_room));
        }
        self.check_again_at = now + CHECK_AGAIN_NS;
        false
    }

    /// Decides whether this core and the encoders stay awake.
    fn keep_awake(&mut self, now: i64) {
        let asking = matches!(self.phase, Phase::Running | Phase::Finishing(_));
        let lively = asking && self.open.is_some() && now - self.moved_at < STALL_NS;
        if lively != self.lively {
            self.lively = lively;
            self.emitting.set(lively);
        }
    }

    /// Asks the source until it waits, or until the turn's bytes are read. Returns the number of items and bytes.
    fn read(&mut self, now: i64) -> usize {
        let (mut moved, mut bytes) = (0, 0);
        self.ready = (0, self.ready.0);
        while bytes < TURN_BYTES && self.has_room(now) {
            match self.step(now) {
                Ok(SourceStep::Moved(more)) => bytes += more,
                Ok(SourceStep::Wait) => break,
                Ok(SourceStep::Finished) => {
                    self.finish_source(Ok(()));
                    break;
                }
                Err(reason) => {
                    self.finish_source(Err(reason));
                    break;
                }
            }
            moved += 1;
            // Between two ledgers the other workers have their turn: they send END, and a stop is handled.
            if self.open.is_none() {
                break;
            }
        }
        moved
    }
}

impl Worker for SourceWorker {
    fn name(&self) -> &str {
        &self.name
    }

    fn stage(&self) -> u8 {
        0
    }

    fn start(&mut self, turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        self.pool.fill(self.buffers_ready);
        self.wake.watch(self.source.start(turn.now).map_err(|error| error.0)?);
        Ok(Vec::new())
    }

    fn before_sleep(&mut self, turn: &mut Turn<'_>) {
        if !self.blocked && self.phase != Phase::Stopped {
            self.wake.request(turn);
        }
    }

    fn complete(&mut self, _turn: &mut Turn<'_>, tag: u64, _result: i32) {
        self.wake.complete(tag);
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut moved = 0;
        if let Some(word) = self.last_word.take() {
            match self.order.push(word) {
                Ok(()) => {
                    self.order.flush();
                    moved += 1;
                }
                Err(word) => {
                    self.last_word = Some(word);
                    self.check_again_at = turn.now + CHECK_AGAIN_NS;
                }
            }
        }
        if let Phase::Finishing(limit) = self.phase
            && (self.over || self.open.is_none() || turn.now >= limit)
        {
            self.phase = Phase::Stopping;
        }
        // Only a source that is read no more may drop what it has.
        let may_stop = self.over || self.was_polled && !self.is_asking() && !self.has_complete();
        if self.phase == Phase::Stopping && may_stop {
            self.was_polled = false;
            if self.source.stop(turn.now) {
                self.phase = Phase::Stopped;
                self.gated.iter().for_each(|gated| gated.history.note_source_stopped());
            }
        }
        if self.phase != Phase::Stopped && !self.over {
            let was_blocked = self.blocked;
            moved += self.read(turn.now);
            // The core must not sleep before it polls the descriptors again.
            moved += usize::from(was_blocked && !self.blocked);
        }
        if self.is_asking() {
            self.check_again_at = turn.now + CHECK_AGAIN_NS;
        }
        if moved > 0 {
            self.moved_at = turn.now;
        }
        self.keep_awake(turn.now);
        moved
    }

    fn polls_before_sleep(&self) -> bool {
        self.spin_while_open
    }

    fn stays_awake(&self) -> bool {
        self.spin_while_open && self.lively
    }

    fn deadline(&self) -> Option<i64> {
        let reading = self.phase != Phase::Stopped && !self.over;
        let waits = reading && (self.blocked || self.has_complete()) || self.last_word.is_some();
        let restart = self.supervisor.as_ref().and_then(Supervisor::deadline);
        let source = if self.phase == Phase::Stopped { None } else { restart.or_else(|| self.source.deadline()) };
        match (waits.then_some(self.check_again_at), source) {
            // Blocked: the source is not asked.
            (Some(at), _) => Some(at),
            (None, at) if self.is_asking() => Some(at.map_or(self.check_again_at, |at| at.min(self.check_again_at))),
            (None, at) => at,
        }
    }

    fn can_stop_early(&self) -> bool {
        true
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        if self.phase == Phase::Running {
            self.supervisor.iter().for_each(Supervisor::note_stop);
            self.phase = Phase::Finishing(turn.now.saturating_add(self.drain_ns));
        }
    }

    fn drained(&self) -> bool {
        self.phase == Phase::Stopped
    }
}
