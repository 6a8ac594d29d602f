//! Sources of ledgers, the source's worker and the encoders on real cores, up to the input of the fan-out worker.

mod captive_node;
mod command;
mod encoding;
mod files;
mod sequence;

use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use sluice::internal::config::Idle;
use sluice::internal::ledger::client::unpack::Unpacker;
use sluice::internal::ledger::counters::{EncodeCounter, SourceCounter};
use sluice::internal::ledger::encode::chunker::{ChunkLayout, ChunkSizes};
use sluice::internal::ledger::encode::encode_worker::{EncodeParts, EncodeWorker};
use sluice::internal::ledger::encode::item::{EncodeJob, Outcome, SourceEvent};
use sluice::internal::ledger::encode::load::LedgerOpenFlag;
use sluice::internal::ledger::encode::message::Encoded;
use sluice::internal::ledger::encode::policy::Policy;
use sluice::internal::ledger::meta_stream::mark;
use sluice::internal::ledger::pool::Pool;
use sluice::internal::ledger::source::generator::PayloadKind;
use sluice::internal::ledger::source::pipe::PipeSettings;
use sluice::internal::ledger::source::source_worker::{EncoderEnd, SourceParts, SourceWorker};
use sluice::internal::ledger::source::{Source, generator, pipe, source_worker};
use sluice::internal::metrics::counter::{CounterReader, counters};
use sluice::internal::runtime::launch::{CorePlan, Launched, launch};
use sluice::internal::runtime::link::{Doorbell, LinkReceiver, link};
use sluice::internal::runtime::worker::{Turn, Worker};
use sluice::internal::wire::ledger::{Begin, Codec, End, Message, decode};

use crate::support::wait::{BOUND, wait};

/// Chunks that may wait for an encoder, unless a test is about that.
const ENCODER_QUEUE: usize = 64;

/// A ledger as it came out of the order, checked against its END.
#[derive(Debug)]
struct Played {
    begin: Begin,
    end: End,
    bytes: Vec<u8>,
    /// Lengths and codecs of the chunks.
    chunks: Vec<(usize, Codec)>,
    fallbacks: usize,
}

#[derive(Debug)]
enum Seen {
    Ledger(Played),
    Finished(Outcome, Option<String>),
}

/// Stands in for the fan-out: takes the order, and each packed chunk from its encoder's link.
struct Collector {
    order: LinkReceiver<SourceEvent>,
    encoders: Vec<LinkReceiver<Encoded>>,
    /// The encoder whose message comes next.
    awaited: Option<usize>,
    open: Option<Played>,
    unpacker: Unpacker,
    seen: crossbeam_channel::Sender<Seen>,
    stopping: bool,
    /// Nothing is taken while this is set.
    held: Arc<AtomicBool>,
}

impl Collector {
    fn chunk(&mut self, message: &Encoded) {
        let played = self.open.as_mut().expect("a chunk is of an open ledger");
        let Ok(Message::Chunk(header, payload)) = decode(message.message()) else { panic!("no chunk: {message:?}") };
        assert_eq!((header.sequence, header.index as usize), (played.begin.sequence, played.chunks.len()), "in order");
        let mut raw = vec![0; message.raw_bytes()];
        match header.codec {
            Codec::Raw => raw.copy_from_slice(payload),
            Codec::Zstd => assert_eq!(self.unpacker.unpack(payload, &mut raw), Ok(raw.len())),
        }
        played.bytes.extend_from_slice(&raw);
        played.chunks.push((raw.len(), header.codec));
    }

    fn item(&mut self, item: SourceEvent) {
        match item {
            SourceEvent::Begin(begin) => {
                assert!(self.open.is_none(), "a ledger ends before another begins");
                let end = End { sequence: 0, chunks: 0, bytes: 0, emit_end_ns: 0, xxh64: 0 };
                self.open = Some(Played { begin, end, bytes: Vec::new(), chunks: Vec::new(), fallbacks: 0 });
            }
            SourceEvent::Message(message) => self.chunk(&message),
            SourceEvent::Fallback(message) => {
                self.open.as_mut().expect("open").fallbacks += 1;
                self.chunk(&message);
            }
            SourceEvent::Packed(encoder) => self.awaited = Some(encoder),
            SourceEvent::End(end) => {
                let mut played = self.open.take().expect("open");
                assert_eq!(end.sequence, played.begin.sequence);
                assert_eq!((end.chunks as usize, end.bytes as usize), (played.chunks.len(), played.bytes.len()));
                assert_eq!(end.xxh64, xxhash_rust::xxh64::xxh64(&played.bytes, 0), "ledger {}", end.sequence);
                assert!(end.emit_end_ns >= played.begin.emit_start_ns, "stamps in order");
                played.end = end;
                let _ = self.seen.send(Seen::Ledger(played));
            }
            SourceEvent::Finished(outcome, reason) => {
                let _ = self.seen.send(Seen::Finished(outcome, reason));
            }
            SourceEvent::Run(_) => panic!("only a relay says that"),
        }
    }
}

impl Worker for Collector {
    fn name(&self) -> &str {
        "collector"
    }

    fn stage(&self) -> u8 {
        2
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        Ok(Vec::new())
    }

    fn turn(&mut self, _turn: &mut Turn<'_>) -> usize {
        let mut moved = 0;
        while !self.held.load(Ordering::Relaxed) {
            if let Some(encoder) = self.awaited {
                let Some(message) = self.encoders[encoder].pop() else { break };
                self.awaited = None;
                self.chunk(&message);
            } else {
                let Some(item) = self.order.pop() else { break };
                self.item(item);
            }
            moved += 1;
        }
        moved
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {
        self.stopping = true;
    }

    fn drained(&self) -> bool {
        self.stopping && self.order.is_empty() && self.encoders.iter().all(LinkReceiver::is_empty)
    }
}

/// An encoder that starts only when the test releases it.
struct Late {
    encoder: EncodeWorker,
    held: Arc<AtomicBool>,
}

impl Worker for Late {
    fn name(&self) -> &str {
        self.encoder.name()
    }

    fn stage(&self) -> u8 {
        self.encoder.stage()
    }

    fn start(&mut self, turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        self.encoder.start(turn)
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        // Nothing wakes it after the release: it checks again and again.
        if self.held.load(Ordering::Relaxed) { 1 } else { self.encoder.turn(turn) }
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        self.encoder.stop(turn);
    }

    fn drained(&self) -> bool {
        self.encoder.drained()
    }
}

/// How a source is played.
struct Setup {
    chunk_bytes: usize,
    tail_bytes: usize,
    policy: Policy,
    level: i32,
    encoders: usize,
    /// Encoders on a core of their own.
    own_core: bool,
    renumber: Option<u32>,
    order_items: Option<usize>,
    held: bool,
    /// The encoders pack nothing while this is set.
    encoders_held: Arc<AtomicBool>,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            chunk_bytes: 256 << 10,
            tail_bytes: 32 << 10,
            policy: Policy::Auto,
            level: 1,
            encoders: 1,
            own_core: false,
            renumber: None,
            order_items: None,
            held: false,
            encoders_held: Arc::default(),
        }
    }
}

impl Setup {
    fn layout(&self) -> ChunkLayout {
        let cut = ChunkSizes::new(self.chunk_bytes, Some(self.tail_bytes)).expect("a cut");
        ChunkLayout { cut, pool: Pool::new(cut.buffer_bytes(), 64) }
    }
}

/// A source that is being played on one core or two; what comes out is on the other end of a channel.
struct Running {
    launched: Option<Launched>,
    seen: crossbeam_channel::Receiver<Seen>,
    counters: CounterReader<SourceCounter>,
    encoders: Vec<CounterReader<EncodeCounter>>,
    held: Arc<AtomicBool>,
}

impl Running {
    fn start(source: Box<dyn Source>, setup: &Setup) -> Running {
        let ChunkLayout { cut, pool } = setup.layout();
        let (main, other) = (Doorbell::new().expect("an eventfd"), Doorbell::new().expect("an eventfd"));
        let items = setup.order_items.unwrap_or(source_worker::order_items(setup.chunk_bytes, setup.tail_bytes));
        let (order_in, order) = link(items, &main);
        let emitting = LedgerOpenFlag::default();
        let (counter_writer, counter_reader) = counters();
        let (mut ends, mut outs, mut encode_workers, mut encode_counters) = (vec![], vec![], vec![], vec![]);
        for index in 0..setup.encoders {
            let doorbell = if setup.own_core { &other } else { &main };
            let (jobs_in, jobs): (_, LinkReceiver<EncodeJob>) = link(ENCODER_QUEUE, doorbell);
            let (out, out_end) = link(items, &main);
            let (writer, reader) = counters();
            ends.push(EncoderEnd { jobs: jobs_in, done: reader.clone() });
            outs.push(out_end);
            encode_counters.push(reader);
            let encoder = EncodeWorker::new(EncodeParts {
                name: format!("encoder {index}"),
                jobs,
                out,
                pool: pool.clone(),
                level: setup.level,
                spin_while_open: false,
                emitting: emitting.clone(),
                counters: writer,
            });
            let held = setup.encoders_held.clone();
            encode_workers.push(Box::new(Late { encoder, held }) as Box<dyn Worker>);
        }
        let worker = SourceWorker::new(SourceParts {
            name: "source".into(),
            source,
            cut,
            pool,
            buffers_ready: 4,
            order: order_in,
            encoders: ends,
            policy: setup.policy,
            level: setup.level,
            load: Default::default(),
            renumber: setup.renumber,
            spin_while_open: false,
            drain_ns: BOUND.as_nanos() as i64,
            emitting,
            counters: counter_writer,
        });
        let (seen_in, seen) = crossbeam_channel::unbounded();
        let held = Arc::new(AtomicBool::new(setup.held));
        let collector = Collector {
            order,
            encoders: outs,
            awaited: None,
            open: None,
            unpacker: Unpacker::new().expect("zstd"),
            seen: seen_in,
            stopping: false,
            held: held.clone(),
        };
        let mut workers: Vec<Box<dyn Worker>> = vec![Box::new(worker)];
        let mut own = Vec::new();
        if setup.own_core { &mut own } else { &mut workers }.extend(encode_workers);
        workers.push(Box::new(collector));
        let core = |name: &str, doorbell, workers| CorePlan {
            name: name.into(),
            cpu: None,
            idle: Idle::Park,
            io_cpus: Vec::new(),
            doorbell,
            workers,
        };
        let mut cores = vec![core("main", main, workers)];
        if setup.own_core {
            cores.push(core("encoders", other, own));
        }
        let launched = launch(cores).expect("starts");
        launched.go();
        Running { launched: Some(launched), seen, counters: counter_reader, encoders: encode_counters, held }
    }

    fn next(&self) -> Seen {
        match self.seen.recv_timeout(BOUND) {
            Ok(seen) => seen,
            Err(error) => panic!("nothing came: {error}; fault {:?}", self.launched.as_ref().and_then(Launched::fault)),
        }
    }

    fn ledger(&self) -> Played {
        match self.next() {
            Seen::Ledger(played) => played,
            Seen::Finished(outcome, reason) => panic!("{outcome:?}: {reason:?}"),
        }
    }

    /// The ledgers up to the source's end, and that.
    fn all(&self) -> (Vec<Played>, Outcome, Option<String>) {
        let mut ledgers = Vec::new();
        loop {
            match self.next() {
                Seen::Ledger(played) => ledgers.push(played),
                Seen::Finished(outcome, reason) => return (ledgers, outcome, reason),
            }
        }
    }

    fn stop(&mut self) {
        self.launched.take().expect("running").stop(BOUND).expect("drains");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(launched) = self.launched.take() {
            let _ = launched.stop(BOUND);
        }
    }
}

fn made_up(sequence: u32, bytes: usize, shape: PayloadKind) -> Vec<u8> {
    let mut ledger = vec![0; bytes];
    generator::write(sequence, shape, &mut ledger);
    ledger
}

fn piped(command: &str) -> Box<dyn Source> {
    pipe::open(&PipeSettings { command: command.into(), pipe_bytes: 1 << 20, passphrase: None, cpus: Vec::new() })
}

fn quoted(path: &Path) -> String {
    format!("'{}'", path.display())
}

/// The beginning of a LedgerCloseMeta of version 0 as far as its sequence, and so many bytes behind it.
fn meta(sequence: u32, more: usize) -> Vec<u8> {
    let mut bytes = vec![0; 4 + 32 + 4 + 32 + 32 + 8 + 4 + 4 + 64];
    bytes.extend(sequence.to_be_bytes());
    bytes.extend((0..more).map(|index| (index * 31 + sequence as usize) as u8));
    bytes
}

fn framed(metas: &[Vec<u8>]) -> Vec<u8> {
    metas.iter().flat_map(|meta| [&mark(meta.len())[..], meta].concat()).collect()
}

fn file_of(directory: &Path, name: &str, bytes: &[u8]) -> PathBuf {
    let path = directory.join(name);
    std::fs::write(&path, bytes).expect("written");
    path
}
