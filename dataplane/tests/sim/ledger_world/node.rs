//! A server: its source, its archive on a simulated disk, and its restarts.

use sluice::internal::ledger::archive::format::LedgerFacts;
use sluice::internal::ledger::archive::writer::{ArchiveWriter, DiskError};
use sluice::internal::ledger::buffer::{LedgerBuffer, LedgerLocation, held_bytes};
use sluice::internal::ledger::server::flows::FlowShare;
use sluice::internal::ledger::server::subscriber::AccessPolicy;
use sluice::internal::wire::http::Refusal;

use super::*;

/// What a connection has taken of its server's room.
pub(super) struct Entered {
    /// The subscription that ends with it: it is the first flow.
    group: Option<u64>,
}

/// A server's door: room for so many streams, and subscriptions of several flows.
pub(super) struct Entrance {
    pub(super) streams: usize,
    pub(super) most: usize,
    pub(super) flows_max: u32,
    groups: HashMap<u64, u32>,
    next_id: u64,
    pub(super) entered: Option<Entered>,
    pub(super) refused: u64,
}

impl AccessPolicy for Entrance {
    fn flows_max(&self) -> u32 {
        self.flows_max
    }

    fn flows_of(&self, id: u64) -> Option<u32> {
        self.groups.get(&id).copied()
    }

    fn enter(&mut self, share: FlowShare, id: Option<u64>, flows: bool) -> Result<Option<u64>, Refusal> {
        if self.streams >= self.most {
            self.refused += 1;
            return Err(Refusal::new(503, "no room: ask again later"));
        }
        self.streams += 1;
        self.next_id += 1;
        let id = id.unwrap_or(self.next_id);
        let group = (share.flow() == 0 && flows).then_some(id);
        if let Some(group) = group {
            self.groups.insert(group, share.flows());
        }
        self.entered = Some(Entered { group });
        Ok(flows.then_some(id))
    }
}

impl Entrance {
    pub(super) fn leave(&mut self, entered: Option<Entered>) {
        let Some(entered) = entered else { return };
        self.streams -= 1;
        if let Some(group) = entered.group {
            self.groups.remove(&group);
        }
    }
}

/// A source of its own: emits the ledgers of a run.
pub struct Source {
    /// What is left of the open ledger.
    pub(super) rest: Option<Rc<[u8]>>,
    pub(super) at: usize,
    pub next: u32,
    /// The run that begins when the source does not continue.
    pub(super) next_run: Option<Run>,
    pub(super) chunker: Chunker,
    pub(super) packer: ChunkCompressor,
}

/// Where a server's ledgers come from.
pub enum Feed {
    /// Elsewhere.
    None,
    Source(Box<Source>),
    Relay(Box<Relay>),
}

/// A server.
pub struct Node {
    pub hub: LedgerBuffer,
    pub writer: ArchiveWriter,
    pub disk: Disk,
    pub settings: WriterSettings,
    pub run: Run,
    /// The run as it is announced.
    pub announced: String,
    /// All that ever were.
    pub(super) names: Vec<String>,
    pub feed: Feed,
    pub(super) door: Entrance,
    pub(super) floor: Floor,
    /// Turns until a server that drains is gone.
    pub(super) draining: Option<u32>,
    /// The ledger of which a relay has passed on chunks that are not what was sent.
    pub(super) tainted: Option<u32>,
}

impl Node {
    pub fn new(run: Run, settings: WriterSettings, feed: Feed, streams_max: usize, flows_max: u32) -> Node {
        Node {
            hub: LedgerBuffer::default(),
            writer: ArchiveWriter::of_segments(Vec::new(), run.clone(), settings, 0).0,
            disk: Disk::default(),
            settings,
            announced: run.to_string(),
            names: Vec::new(),
            run,
            feed,
            door: Entrance {
                streams: 0,
                most: streams_max,
                flows_max,
                groups: HashMap::new(),
                next_id: 0,
                entered: None,
                refused: 0,
            },
            floor: Floor::default(),
            draining: None,
            tainted: None,
        }
    }

    /// What its source's side gives it.
    pub fn apply(&mut self, item: SourceEvent, tools: &mut Tools) -> Result<(), String> {
        match item {
            SourceEvent::Begin(begin) if self.hub.open_sequence() == Some(begin.sequence) => {
                tools.tally.begun_again += 1;
                if tools.bug != Bug::RelayPartKept {
                    self.hub.begin_again(&begin);
                }
            }
            SourceEvent::Begin(begin) => {
                if self.hub.would_reset(begin.sequence) {
                    let (oldest, latest) = self.hub.bounds();
                    return Err(format!("a relay begins {} after {oldest} to {latest} in silence", begin.sequence));
                }
                self.hub.begin(&begin);
            }
            SourceEvent::Fallback(_) if tools.bug == Bug::FallbackLost => {}
            SourceEvent::Fallback(message) => {
                self.hub.count_raw_fallback();
                self.hub.chunk(message);
            }
            SourceEvent::Message(message) => self.hub.chunk(message),
            SourceEvent::Packed(_) => unreachable!("no encoder is here"),
            SourceEvent::End(end) => self.end(&end, tools.now),
            SourceEvent::Run(run) => {
                let id = id_of(&run);
                self.run = Run { id, network: [0; 8], epoch: self.run.epoch + 1, start: 0, source: "relay".into() };
                if tools.bug != Bug::RelayResetKeeps {
                    self.hub.reset();
                    self.writer.reset(self.run.clone());
                }
                if self.announced != run {
                    self.floor.leave(&self.announced);
                    self.announced = run;
                }
            }
            SourceEvent::Finished(outcome, _) => self.hub.finish(outcome),
        }
        Ok(())
    }

    pub fn end(&mut self, end: &End, now: i64) {
        let frames = self.hub.end(end);
        let facts = LedgerFacts { sequence: end.sequence, raw_bytes: end.bytes, xxh64: end.xxh64, completed_ns: now };
        self.writer.offer(facts, frames);
    }

    /// One step of the source: a ledger begins, gives a chunk, or ends.
    pub(super) fn emit(&mut self, tools: &mut Tools) {
        let Feed::Source(source) = &mut self.feed else { return };
        if self.draining.is_some() && source.rest.is_none() {
            return;
        }
        let sequence = source.next;
        let Some(bytes) = &source.rest else {
            if self.hub.would_reset(sequence) {
                self.run = source.next_run.take().expect("only another run does not continue");
                announce(&self.run, &mut self.announced, &mut self.floor, tools.bug);
                if tools.bug != Bug::ResetKeepsSegments {
                    self.writer.reset(self.run.clone());
                }
            }
            let bytes = tools.ledger(self.run.id[0], sequence);
            let declared = tools.random.random::<bool>().then_some(bytes.len() as u64);
            source.chunker.begin(sequence, declared).expect("begins");
            self.hub.begin(&Begin { sequence, emit_start_ns: tools.now });
            *tools.emitted.entry((self.run.id[0], sequence)).or_default() += 1;
            (source.rest, source.at) = (Some(bytes), 0);
            return;
        };
        let mut input = &bytes[source.at..];
        if !input.is_empty() {
            let most = input.len().min(1 + tools.random.random_range(0..4000));
            let rest = input.len() - most;
            input = &input[..most];
            let chunk = source.chunker.push(&mut input).expect("fits");
            source.at = bytes.len() - rest - input.len();
            if let Some(chunk) = chunk {
                let item = match tools.random.random_range(0..4) {
                    0 => SourceEvent::Message(chunk.into_message()),
                    1 => SourceEvent::Fallback(chunk.into_message()),
                    _ => SourceEvent::Message(source.packer.pack(chunk, source.chunker.spare())),
                };
                self.apply(item, tools).expect("a chunk has its place");
            }
            return;
        }
        let (last, end) = source.chunker.finish(tools.now).expect("whole");
        source.rest = None;
        source.next += 1;
        if let Some(chunk) = last {
            self.hub.chunk(chunk.into_message());
        }
        self.end(&end, tools.now);
    }

    /// The disk, one operation after the other, each in its time; then memory is bounded, and it is looked at whether it is.
    pub fn store(&mut self, tools: &mut Tools) {
        if tools.bug != Bug::MemoryUnbounded {
            self.hub.bound_memory(MEMORY_BYTES);
        }
        self.write(tools);
        // The last one may be longer than the bound: it is the flow's own memory.
        let last = match self.hub.kept(self.hub.bounds().1) {
            Some(LedgerLocation::Memory(replay)) => held_bytes(replay),
            _ => 0,
        };
        let most = MEMORY_BYTES.max(last);
        assert!(self.hub.memory_bytes() <= most, "{} bytes wait for the disk", self.hub.memory_bytes());
        let (oldest, latest) = self.hub.bounds();
        // Ledgers that wait for the disk stay in memory, except the one that is being written.
        let waiting = self.writer.waiting();
        assert!(waiting <= (latest + 1 - oldest) as usize + 1, "{waiting} ledgers wait for the disk");
        if self.names.last() != Some(&self.announced) {
            self.names.push(self.announced.clone());
        }
        self.floor.now = self.floor.now.max(oldest).max(self.hub.open_sequence().unwrap_or(latest + 1));
    }

    pub(super) fn write(&mut self, tools: &mut Tools) {
        for _ in 0..4 {
            // Asked while something is under way as well, as the archive does.
            if let Some(op) = self.writer.poll(&self.hub, tools.now) {
                let turns = tools.random.random_range(0..tools.plan.disk_turns_max);
                self.disk.under_way = Some((op, turns));
            }
            match self.disk.under_way.take() {
                Some((op, turns)) if turns > 0 => {
                    self.disk.under_way = Some((op, turns - 1));
                    return;
                }
                Some((op, _)) => self.complete(&op, tools),
                None => return,
            }
        }
    }

    pub(super) fn complete(&mut self, op: &DiskOperation, tools: &mut Tools) {
        let takes_space =
            matches!(op, DiskOperation::Create { .. } | DiskOperation::Write { .. } | DiskOperation::Seal { .. });
        let result = if self.disk.full && takes_space {
            Err(DiskError::NoSpace)
        } else if tools.faults && tools.chance(200) {
            Err(DiskError::Io(5))
        } else {
            Ok(())
        };
        let part = if result.is_err() || tools.shows(Bug::ShortIsWhole, 20) {
            tools.random.random_range(0..2_000)
        } else {
            usize::MAX
        };
        let lies = tools.bug == Bug::SyncLies && matches!(op, DiskOperation::Sync { .. });
        let failed_sync = result.is_err() && matches!(op, DiskOperation::Sync { .. } | DiskOperation::Delete { .. });
        if !lies && !failed_sync {
            self.disk.apply(op, part);
        }
        self.writer.on_done(result, true, &mut self.hub, tools.now, tools.now);
    }

    /// What this server has counted goes to the tally: it ends, or the run does.
    pub fn count(&mut self, tally: &mut Tally) {
        let counters = self.hub.counters();
        tally.abandons += counters.live_abandons;
        tally.unwritten += counters.unwritten_dropped;
        tally.resets += counters.resets;
        tally.fallbacks += counters.raw_fallbacks;
        let counters = self.writer.counters();
        tally.full += counters.no_space;
        tally.failed += counters.failed;
        tally.refused += std::mem::take(&mut self.door.refused);
    }

    /// The server dies, the disk keeps what was durable and some of the rest, and another server opens it. Its connections are gone.
    pub(super) fn restart(&mut self, tools: &mut Tools, serial: &mut u8) -> Result<(), String> {
        let mut tally = tools.tally;
        self.count(&mut tally);
        tools.tally = tally;
        let durable: Vec<u32> =
            self.writer.durable().map(|durable| (self.hub.bounds().0..=durable).collect()).unwrap_or_default();
        let opened = self.disk.crash(tools);
        let latest_run = opened.iter().rev().find(|segment| !segment.records.is_empty());
        let run = latest_run.map(|segment| segment.header.run.clone());
        let (writer, _) = ArchiveWriter::of_segments(
            opened,
            run.clone().unwrap_or_else(|| self.run.clone()),
            self.settings,
            tools.now,
        );
        let found = Vec::from_iter(writer.stored());
        let has = |sequence: &u32| found.iter().any(|stored: &StoredLedger| stored.sequence == *sequence);
        let found_bytes: u64 = found.iter().map(|stored| stored.wire_bytes).sum();
        let bounds = self.settings.bounds;
        // What is older than everything that was found has left by a bound, which what was just written counts for as well.
        let has_left = |sequence: u32| {
            found.first().is_some_and(|first| sequence < first.sequence)
                && (bounds.ledgers_max.is_some_and(|most| found.len() >= most as usize)
                    || bounds.bytes_max.is_some_and(|most| found_bytes + 2 * tools.plan.ledger_bytes_max > most)
                    || bounds.age_ns_max.is_some())
        };
        if let Some(lost) = durable.iter().find(|sequence| !has(sequence) && !has_left(**sequence)) {
            return Err(format!("ledger {lost} of {durable:?} was durable and is gone: {found:?}"));
        }
        (self.writer, self.hub) = (writer, LedgerBuffer::of(found));
        (self.draining, self.tainted) = (None, None);
        let latest = self.hub.bounds().1;
        match &mut self.feed {
            Feed::None => {}
            Feed::Source(source) => {
                source.rest = None;
                let another = tools.chance(tools.plan.another_one_in) || run.is_none();
                if another {
                    *serial += 1;
                    source.next = (latest + if tools.chance(2) { 3 } else { 0 }).max(1);
                    let (start, epoch) = (source.next, self.run.epoch + 1);
                    let id = [*serial; 16];
                    source.next_run = Some(Run { id, network: [0; 8], epoch, start, source: String::new() });
                } else {
                    (source.next, source.next_run) = (latest + 1, None);
                }
                match run {
                    Some(run) => self.run = run,
                    // Nothing is kept, so nothing has to be dropped before the run begins.
                    None => {
                        self.run = source.next_run.take().expect("made above");
                        self.writer.reset(self.run.clone());
                    }
                }
            }
            Feed::Relay(relay) => {
                match run {
                    Some(run) => self.run = run,
                    // A name until the upstream has told its own; no ledger comes under it.
                    None => {
                        *serial += 1;
                        self.run = Run { id: [*serial; 16], epoch: self.run.epoch + 1, ..self.run.clone() };
                        self.writer.reset(self.run.clone());
                    }
                }
                **relay = Relay::new(latest, tools);
            }
        }
        self.floor.leave(&self.announced);
        announce(&self.run, &mut self.announced, &mut self.floor, tools.bug);
        Ok(())
    }
}

/// What leaves retention in a run leaves it for good, until its server leaves the run or dies.
#[derive(Default)]
pub(super) struct Floor {
    /// No ledger before this is to come any more.
    pub(super) now: u32,
    /// The highest before, under each name of a run: a name can come back.
    pub(super) before: HashMap<String, u32>,
}

impl Floor {
    pub(super) fn leave(&mut self, run: &str) {
        let floor = std::mem::take(&mut self.now);
        let before = self.before.entry(run.into()).or_default();
        *before = floor.max(*before);
    }
}

fn announce(run: &Run, announced: &mut String, floor: &mut Floor, bug: Bug) {
    let run = run.to_string();
    if *announced != run && bug != Bug::RunHidden {
        floor.leave(announced);
        *announced = run;
    }
}

/// The identity that a run's announcement begins with.
pub(super) fn id_of(announced: &str) -> [u8; 16] {
    let digits: String = announced.chars().filter(char::is_ascii_hexdigit).take(32).collect();
    std::array::from_fn(|at| u8::from_str_radix(&digits[2 * at..2 * at + 2], 16).expect("hexadecimal"))
}
