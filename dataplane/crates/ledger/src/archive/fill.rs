//! Adds real ledgers into a gap, or before the oldest ledger, of a running server.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::wire::ledger::Begin;

use super::format::LedgerFacts;
use super::history::{History, Lookup};
use crate::buffer::Replay;
use crate::encode::chunker::{ChunkSizes, Chunker, ChunkerError};
use crate::encode::compress::{ChunkCompressor, LEVEL_DEFAULT};
use crate::encode::message::Encoded;
use crate::meta_stream::chain::{Link, OtherHistory, Verdict};

/// Bytes of a chunk: a server's default.
const CHUNK_BYTES: usize = 256 << 10;
/// The pause while the server has no room for another ledger, and the most pauses: 5 s, as for a source that must end.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSES_MAX: usize = 5_000;

/// Makes the frames of complete ledgers.
pub(crate) struct Packer {
    chunker: Chunker,
    compressor: ChunkCompressor,
}

impl Packer {
    /// # Errors
    /// No memory.
    pub fn new() -> io::Result<Packer> {
        let chunker = Chunker::new(ChunkSizes::new(CHUNK_BYTES, None).map_err(io::Error::other)?);
        Ok(Packer { chunker, compressor: ChunkCompressor::new(LEVEL_DEFAULT)? })
    }

    /// A ledger as the archive stores it.
    ///
    /// # Errors
    /// The ledger is too long.
    pub fn pack(&mut self, sequence: u32, mut ledger: &[u8]) -> Result<(LedgerFacts, Replay), ChunkerError> {
        self.chunker.begin(sequence, Some(ledger.len() as u64))?;
        let mut frames = vec![Encoded::begin(&Begin { sequence, emit_start_ns: 0 })];
        while !ledger.is_empty() {
            if let Some(chunk) = self.chunker.push(&mut ledger)? {
                frames.push(self.compressor.pack(chunk, self.chunker.spare()));
            }
        }
        let (last, end) = self.chunker.finish(0)?;
        frames.extend(last.map(|chunk| self.compressor.pack(chunk, self.chunker.spare())));
        frames.push(Encoded::end(&end));
        let facts = LedgerFacts { sequence, raw_bytes: end.bytes, xxh64: end.xxh64, completed_ns: clock::utc_ns() };
        Ok((facts, frames.into_iter().map(Arc::new).collect()))
    }
}

/// Why a ledger was not added.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FillError {
    #[error("ledger {0} is not a real ledger: it has no header with its sequence number and its hash")]
    NotReal(u32),
    #[error(transparent)]
    OtherHistory(Box<OtherHistory>),
    #[error(transparent)]
    TooLong(#[from] ChunkerError),
    #[error("ledger {0} was not added: the disk is too slow, or the server has stopped")]
    Busy(u32),
}

impl From<OtherHistory> for FillError {
    fn from(error: OtherHistory) -> FillError {
        FillError::OtherHistory(Box::new(error))
    }
}

/// Adds older ledgers to the archive of a running server. Its calls block, so it needs a thread that is no core.
///
/// Add a stretch in ascending order. Each ledger must fit its stored neighbours, and an added ledger stays. So first give the
/// stretch's last ledger to `lookup.judge`, which must answer `Older { linked: true }`: then the hashes fit at both ends.
pub(crate) struct Filler {
    /// Call [`Lookup::rest`] after a stretch, or drop the filler.
    pub lookup: Lookup,
    packer: Packer,
}

impl Filler {
    /// # Errors
    /// No memory.
    pub fn new(history: &History) -> io::Result<Filler> {
        Ok(Filler { lookup: history.lookup(), packer: Packer::new()? })
    }

    /// Adds a complete ledger if the verdict is [`Verdict::Older`]. With any other verdict it changes nothing.
    ///
    /// The ledger is served a moment later. It counts for retention, which may delete it at once. A full disk drops it.
    ///
    /// # Errors
    /// See [`FillError`].
    pub fn add(&mut self, sequence: u32, ledger: &[u8]) -> Result<Verdict, FillError> {
        let link = Link::of(sequence, ledger).ok_or(FillError::NotReal(sequence))?;
        let verdict = self.lookup.judge(&link)?;
        if !matches!(verdict, Verdict::Older { .. }) {
            return Ok(verdict);
        }
        let (facts, frames) = self.packer.pack(sequence, ledger)?;
        for _ in 0..PAUSES_MAX {
            if self.lookup.history().offer(link, facts, &frames) {
                return Ok(verdict);
            }
            clock::sleep(PAUSE);
        }
        Err(FillError::Busy(sequence))
    }
}
