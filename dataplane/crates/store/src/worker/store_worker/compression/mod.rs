//! Passes the sealed blocks of a store worker through the compressor, or past it.
//!
//! Never does: compress on the core's thread, or wait for the compressor's thread.

mod thread;
pub(crate) mod waiting;

use sluice_base::sys::file::AlignedBuffer;
use sluice_runtime::metrics::counter::CounterWriter;
use sluice_runtime::runtime::worker::TURN_ITEMS;

use self::thread::CompressorLink;
use self::waiting::Waiting;
use super::StoreWorker;
use crate::worker::status::counters::StoreCounter;
use crate::{Codec, StampSource, StoreError, StoreWriter};

/// Most blocks that one step sends past the compressor. The core computes the checksum of each, and receives nothing meanwhile.
/// A quarter of the largest pool would be 1,024.
const STEP_BLOCKS_MAX: usize = 8;

type Writer = StoreWriter<AlignedBuffer>;
type Counters = CounterWriter<StoreCounter>;

#[derive(Default)]
pub(super) struct Compression {
    /// `None`: all blocks stay uncompressed. The thread's job is the oldest block that waits, unless it is cancelled.
    compressor: Option<CompressorLink>,
    /// `None` for an import, whose files wait instead.
    waiting: Option<Waiting>,
    /// So many of the oldest blocks are given up, and the writer does not know it yet.
    given_up: usize,
}

/// Starts the compressor for the workers of a store's parts: a thread for each of `cpus`, but at most one for each part.
/// Without `zstd` or without a CPU, it starts none.
///
/// # Errors
/// When the host refuses a thread or its CPUs.
pub fn start_compressor(workers: &mut [StoreWorker], cpus: Vec<usize>) -> Result<(), StoreError> {
    if workers.first().expect("a store has a writer").writer.settings().codec == Codec::None {
        return Ok(());
    }

    let mut rest = workers;
    for threads_left in (1..=cpus.len().min(rest.len())).rev() {
        let share = rest.split_off_mut(..rest.len() / threads_left).expect("a share of the parts");
        start_thread(share, cpus.clone())?;
    }
    Ok(())
}

/// Starts one thread for these parts. It may use each of `cpus`, so the kernel can move it away from other work.
fn start_thread(workers: &mut [StoreWorker], cpus: Vec<usize>) -> Result<(), StoreError> {
    let first = &workers[0];
    let settings = first.writer.settings();
    let cores = workers.iter().map(|worker| worker.parts.doorbell.clone());
    let refused = |source| StoreError::io("start the compressor for", &first.parts.settings.path, source);
    let packer = first.writer.new_packer().map_err(refused)?;
    let links = thread::start(packer, settings.block_bytes, cpus, cores).map_err(refused)?;

    for (worker, link) in workers.iter_mut().zip(links) {
        let is_live = worker.parts.stamp_source != StampSource::File;
        worker.compression.waiting = is_live.then(|| Waiting::new(worker.writer.blocks()));
        worker.compression.compressor = Some(link);
    }
    Ok(())
}

impl Compression {
    /// Takes the compressor's result, gives up the blocks that cannot wait, and sends it the next one. Returns its work.
    #[inline]
    pub fn step(&mut self, writer: &mut Writer, counters: &mut Counters, now: i64) -> usize {
        if writer.wants_compress() { self.exchange(writer, counters, now) } else { 0 }
    }

    fn exchange(&mut self, writer: &mut Writer, counters: &mut Counters, now: i64) -> usize {
        let Some(compressor) = &mut self.compressor else {
            return write_plain(writer.unpacked_blocks(), writer, counters, now);
        };
        let has_result = compressor.receive();
        if has_result {
            assert_eq!(self.given_up, 0, "the result is that of the oldest block");
            writer.set_packed(compressor.result(), now);
            self.waiting.iter_mut().for_each(Waiting::on_result);
            counters.add(StoreCounter::Compressed, 1);
        }
        if let Some(waiting) = &mut self.waiting {
            waiting.update(writer.unpacked_blocks() - self.given_up, writer.blocks_for_disk() + self.given_up, now);
            self.given_up += waiting.give_up(compressor.is_free(), now);
        }
        if self.given_up > 0 {
            compressor.cancel();
            self.given_up -= write_plain(self.given_up.min(STEP_BLOCKS_MAX), writer, counters, now);
            // The next step must follow without a nap.
            return TURN_ITEMS;
        }
        if compressor.is_free()
            && let Some(records) = writer.unpacked().next()
        {
            compressor.send(records);
        }
        has_result.into()
    }

    pub fn deadline(&self) -> Option<i64> {
        self.waiting.as_ref()?.deadline()
    }

    pub fn on_stop(&mut self, now: i64) {
        self.waiting.iter_mut().for_each(|waiting| waiting.on_stop(now));
    }

    /// Leaves the compressor, and gives up each block that waits for it.
    pub fn end(&mut self, writer: &mut Writer, counters: &mut Counters, now: i64) {
        self.compressor = None;
        self.waiting = None;
        self.given_up = 0;
        self.step(writer, counters, now);
    }
}

/// Lets the oldest waiting blocks go to the disk as they are. Returns their number.
fn write_plain(blocks: usize, writer: &mut Writer, counters: &mut Counters, now: i64) -> usize {
    (0..blocks).for_each(|_| writer.set_packed(None, now));
    counters.add(StoreCounter::Uncompressed, blocks as u64);
    blocks
}
