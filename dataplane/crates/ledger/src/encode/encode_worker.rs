//! An encoder: compresses chunks in order. One turn compresses little, so that a source on the same core does not wait for long.

use std::os::fd::RawFd;

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::ledger::{CHUNK_HEADER_BYTES, Codec};
use sluice_runtime::metrics::counter::CounterWriter;
use sluice_runtime::runtime::link::{LinkReceiver, LinkSender};
use sluice_runtime::runtime::worker::{Turn, Worker};

use super::compress::ChunkCompressor;
use super::item::EncodeJob;
use super::load::LedgerOpenFlag;
use super::message::Encoded;
use crate::counters::EncodeCounter;
use crate::pool::Pool;

/// A turn ends after this many bytes: a chunk of the default size, about 100 µs. In that time a node fills a quarter of a pipe.
const TURN_BYTES: usize = 256 << 10;

/// An encoder with a full link tries again after this time: the fan-out does not wake it.
const CHECK_AGAIN_NS: i64 = NANOS_PER_MILLI;

/// The parts of an encode worker.
pub struct EncodeParts {
    /// The worker's name.
    pub name: String,
    /// Its queue, with the length that `source_worker::encoder_queue` returns.
    pub jobs: LinkReceiver<EncodeJob>,
    /// The link to the fan-out. As long as the source's link, so that a fan-out that is behind does not stop the encoder.
    pub out: LinkSender<Encoded>,
    /// Buffers for compressed chunks.
    pub pool: Pool,
    /// The first zstd level.
    pub level: i32,
    /// Spin instead of sleeping while a ledger is open.
    pub spin_while_open: bool,
    /// Whether a ledger is open.
    pub emitting: LedgerOpenFlag,
    /// The encoder's counters.
    pub counters: CounterWriter<EncodeCounter>,
}

/// An encoder.
pub struct EncodeWorker {
    parts: EncodeParts,
    packer: Option<ChunkCompressor>,
    level: i32,
    /// Compressed, but the link was full.
    held: Option<Encoded>,
    check_again_at: i64,
    stopping: bool,
}

impl EncodeWorker {
    /// An encoder that is not started yet.
    pub fn new(parts: EncodeParts) -> EncodeWorker {
        EncodeWorker { level: parts.level, parts, packer: None, held: None, check_again_at: 0, stopping: false }
    }

    fn pack(&mut self, job: EncodeJob) -> Encoded {
        let packer = self.packer.as_mut().expect("made at the start");
        if job.level != self.level && packer.set_level(job.level).is_ok() {
            self.level = job.level;
        }
        let message = packer.pack(job.chunk, self.parts.pool.take());
        let counters = &mut self.parts.counters;
        counters.add(EncodeCounter::RawBytes, message.raw_bytes() as u64);
        counters.add(EncodeCounter::PackedBytes, message.frame().len() as u64);
        let codec = message.message()[CHUNK_HEADER_BYTES - 1];
        counters.add(EncodeCounter::Unpacked, u64::from(codec == Codec::Raw as u8));
        message
    }

    /// Sends a message to the fan-out; false if the link is full.
    fn pass(&mut self, message: Encoded, now: i64) -> bool {
        match self.parts.out.push(message) {
            Ok(()) => {
                self.parts.out.flush();
                // Counted here: a chunk that waits for the link is still part of the encoder's load.
                self.parts.counters.add(EncodeCounter::Chunks, 1);
                true
            }
            Err(message) => {
                self.held = Some(message);
                self.check_again_at = now + CHECK_AGAIN_NS;
                false
            }
        }
    }
}

impl Worker for EncodeWorker {
    fn name(&self) -> &str {
        &self.parts.name
    }

    fn stage(&self) -> u8 {
        1
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        let level = self.level;
        self.packer = Some(ChunkCompressor::new(level).map_err(|error| format!("zstd at level {level}: {error}"))?);
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        if let Some(message) = self.held.take()
            && !self.pass(message, turn.now)
        {
            return 0;
        }
        let (mut packed, mut bytes) = (0, 0);
        while bytes < TURN_BYTES
            && let Some(job) = self.parts.jobs.pop()
        {
            let message = self.pack(job);
            packed += 1;
            bytes += message.raw_bytes();
            if !self.pass(message, turn.now) {
                self.parts.counters.add(EncodeCounter::Waits, 1);
                break;
            }
        }
        packed
    }

    fn polls_before_sleep(&self) -> bool {
        self.parts.spin_while_open
    }

    fn stays_awake(&self) -> bool {
        self.parts.spin_while_open && self.parts.emitting.get()
    }

    fn deadline(&self) -> Option<i64> {
        self.held.as_ref().map(|_| self.check_again_at)
    }

    fn can_stop_early(&self) -> bool {
        true
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {
        self.stopping = true;
    }

    fn drained(&self) -> bool {
        self.stopping && self.held.is_none() && self.parts.jobs.is_empty()
    }
}
