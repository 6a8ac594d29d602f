//! Tests of the stream without sockets: the server's and the client's state machines, together and alone.

mod client;
mod flows;
mod idle;
// That feature brings the random numbers.
mod ledger_chain;
mod server;
mod streams;
#[cfg(feature = "check-xdr")]
mod xdr_versions;

use std::collections::HashMap;
use std::sync::Arc;

use sluice_base::wire::http;
use sluice_base::wire::ledger::{Begin, SEQUENCE_MAX};
use sluice_base::wire::websocket::{self, ControlKind, Event, FrameError, FrameReader, Sender};

use super::buffer::{LedgerBuffer, LedgerLocation, Outcome, StoredLedger};
use super::client::assemble::{AssemblyError, Gap, Limits, StreamError};
use super::client::query::Range;
use super::client::url::Url;
use super::client::{Advanced, Backoff, Client, ClientError, Truncated};
use super::encode::chunker::{ChunkSizes, Chunker};
use super::encode::compress::ChunkCompressor;
use super::encode::message::Encoded;
use super::server::subscriber::{
    CLOSE_NS_MAX, CONTROLS_PER_SECOND_MAX, Connection, REQUEST_NS_MAX, Server, Step, WRITE_NS_MAX,
};
use super::source::generator;
use super::source::generator::PayloadKind;

struct AllowAll;

impl crate::server::subscriber::AccessPolicy for AllowAll {}

const RUN: &str = "00112233-4455-6677-8899-aabbccddeeff";
const MS: i64 = 1_000_000;

fn range(start: u32, end: u32) -> Range {
    Range::new(start, (end != 0).then_some(end)).expect("a range")
}

/// The ledgers of a server, and the frames of a simulated archive.
struct World {
    ledgers: LedgerBuffer,
    chunker: Chunker,
    packer: ChunkCompressor,
    bytes: usize,
    store: HashMap<u32, Vec<Arc<Encoded>>>,
    run: String,
    now: i64,
}

impl World {
    fn new() -> World {
        World {
            ledgers: LedgerBuffer::default(),
            chunker: Chunker::new(ChunkSizes::new(4096, None).expect("valid sizes")),
            packer: ChunkCompressor::new(1).expect("zstd"),
            bytes: 20_000,
            store: HashMap::new(),
            run: RUN.into(),
            now: 0,
        }
    }

    fn ledger_bytes(&self, sequence: u32) -> Vec<u8> {
        let shape = if sequence.is_multiple_of(2) { PayloadKind::Noise } else { PayloadKind::Compressible };
        let mut bytes = vec![0; self.bytes + sequence as usize % 7];
        generator::write(sequence, shape, &mut bytes);
        bytes
    }

    /// Publishes BEGIN and the first `chunks` chunks of a ledger. Returns the rest of its bytes.
    fn open(&mut self, sequence: u32, chunks: usize) -> Vec<u8> {
        let bytes = self.ledger_bytes(sequence);
        self.chunker.begin(sequence, None).expect("begins");
        self.ledgers.begin(&Begin { sequence, emit_start_ns: 100 + i64::from(sequence) });
        let mut input = &bytes[..];
        for _ in 0..chunks {
            self.publish(&mut input);
        }
        input.to_vec()
    }

    fn publish(&mut self, input: &mut &[u8]) {
        if let Some(chunk) = self.chunker.push(input).expect("fits") {
            self.ledgers.chunk(self.packer.pack(chunk, self.chunker.spare()));
        }
    }

    /// Publishes the rest of a ledger and its end.
    fn complete(&mut self, rest: &[u8]) {
        let mut input = rest;
        while !input.is_empty() {
            self.publish(&mut input);
        }
        let (last, end) = self.chunker.finish(200 + i64::from(self.now == 0)).expect("complete");
        if let Some(chunk) = last {
            self.ledgers.chunk(chunk.into_message());
        }
        let replay = self.ledgers.end(&end);
        self.store.insert(end.sequence, replay.to_vec());
    }

    fn ledger(&mut self, sequence: u32) {
        let rest = self.open(sequence, 0);
        self.complete(&rest);
    }

    /// Writes all ledgers in memory to the archive.
    fn write(&mut self) {
        let (oldest, latest) = self.ledgers.bounds();
        for sequence in oldest..=latest {
            if let Some(LedgerLocation::Memory(replay)) = self.ledgers.kept(sequence) {
                let (frames, wire_bytes) = (replay.len() as u32, crate::buffer::wire_bytes(replay));
                self.ledgers.stored(StoredLedger { sequence, frames, wire_bytes, segment: 1, offset: 0 });
            }
        }
    }
}

/// A client, and its connection in the server.
struct Subscriber {
    client: Client,
    connection: Connection,
    url: Url,
    connected: bool,
    /// (sequence, bytes, live, discarded partials).
    got: Vec<(u32, Vec<u8>, bool, u32)>,
    ended: Option<Result<(), ClientError>>,
}

impl Subscriber {
    fn new(range: Range) -> Subscriber {
        let mut subscriber = Subscriber {
            client: Client::new(range, Limits::default()).expect("zstd"),
            connection: Connection::new(0, Default::default()),
            url: Url::parse("ws://h:8462").expect("a URL"),
            connected: false,
            got: Vec::new(),
            ended: None,
        };
        subscriber.reconnect(0);
        subscriber
    }

    fn reconnect(&mut self, now: i64) {
        self.client.connect(&self.url, None, [7; 24]);
        (self.connection, self.connected, self.ended) = (Connection::new(now, Default::default()), true, None);
    }

    /// Passes bytes in both directions until no side has more. The server sends at most `most` messages.
    fn pump_some(&mut self, world: &mut World, most: usize) {
        let mut sent = 0;
        while self.connected && self.ended.is_none() {
            let out = self.client.line(0).output().to_vec();
            self.client.line(0).sent(out.len());
            let server = Server { run: &world.run, subscribers: 1 };
            self.connection.on_bytes(&out, &world.ledgers, server, &mut AllowAll, world.now);
            if sent == most {
                break;
            }
            let bytes = match self.connection.poll(&mut world.ledgers, world.now) {
                Step::Wait if out.is_empty() => break,
                Step::Wait => continue,
                Step::End => {
                    self.connected = false;
                    break;
                }
                Step::Bytes(bytes) => bytes,
                Step::Message(message) => {
                    sent += 1;
                    message.frame().to_vec()
                }
                Step::Stored(stored, frame) => {
                    sent += 1;
                    self.connection.took(1, world.now);
                    world.store[&stored.sequence][frame as usize].frame().to_vec()
                }
            };
            self.connection.progress(true, world.now);
            self.client.line(0).feed(&bytes);
            self.read();
        }
        if !self.connected && self.ended.is_none() {
            self.ended = Some(self.client.disconnected(0));
        }
    }

    fn read(&mut self) {
        loop {
            match self.client.advance() {
                Ok(Advanced::Ledger) => {
                    let ledger = self.client.ledger().expect("verified");
                    let live = ledger.is_live();
                    assert!(live || (ledger.emit_start_ns, ledger.emit_end_ns) == (0, 0), "both timestamps or none");
                    self.got.push((ledger.sequence, ledger.bytes.to_vec(), live, ledger.discarded_partials));
                }
                Ok(Advanced::Wait | Advanced::Message) => return,
                Ok(Advanced::Done) => {
                    self.ended = Some(Ok(()));
                    return;
                }
                Err(error) => {
                    self.ended = Some(Err(error));
                    return;
                }
            }
        }
    }

    fn pump(&mut self, world: &mut World) {
        self.pump_some(world, usize::MAX);
    }

    fn sequences(&self) -> Vec<u32> {
        self.got.iter().map(|got| got.0).collect()
    }

    fn assert_bytes(&self, world: &World) {
        assert!(self.got.iter().all(|(sequence, bytes, ..)| *bytes == world.ledger_bytes(*sequence)));
    }

    fn error(&self) -> &ClientError {
        match &self.ended {
            Some(Err(error)) => error,
            other => panic!("no error: {other:?}"),
        }
    }
}
