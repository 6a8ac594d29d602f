//! Generated ledgers as a source, at regular intervals.

use super::paced::PacedSource;
use super::read_ahead::{ChunkedLedger, LedgerMaker, ReadAhead};
use super::{Source, SourceError};
use crate::encode::chunker::ChunkLayout;
use crate::source::generator::{PayloadKind, Synthetic, generate};

/// A run of generated ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SyntheticSettings {
    /// The first ledger.
    pub start: u32,
    /// How many; 0 is without end.
    pub count: u32,
    /// Bytes of each.
    pub bytes: u64,
    /// Their content.
    pub shape: PayloadKind,
    /// How long each ledger is written, ns.
    pub window_ns: i64,
    /// Time from the beginning of one ledger to that of the next, ns.
    pub interval_ns: i64,
}

struct Generator(Synthetic);

impl LedgerMaker for Generator {
    fn next(&mut self, layout: &ChunkLayout) -> Result<Option<ChunkedLedger>, String> {
        let Some(sequence) = self.0.next_sequence() else { return Ok(None) };
        let (shape, bytes) = self.0.shape();
        let mut chunks = layout.begin(bytes);
        generate(sequence, shape, bytes, |part| chunks.push(part));
        Ok(Some(ChunkedLedger { sequence, bytes, chunks: chunks.finish() }))
    }
}

/// A source of generated ledgers. A thread begins at once with the first.
///
/// # Errors
/// A size or a range that cannot be streamed; no thread.
pub fn open(settings: &SyntheticSettings, layout: ChunkLayout) -> Result<Box<dyn Source>, SourceError> {
    let SyntheticSettings { start, count, bytes, shape, window_ns, interval_ns } = *settings;
    let run = Synthetic::new(start, count, bytes, shape).map_err(|error| SourceError(error.to_string()))?;
    let ahead = ReadAhead::start("synthetic", Generator(run), layout)?;
    Ok(Box::new(PacedSource::new(description(shape, bytes), [0; 8], ahead, window_ns, interval_ns)))
}

/// The source's description.
pub fn description(shape: PayloadKind, bytes: u64) -> String {
    let shape = match shape {
        PayloadKind::Noise => "noise",
        PayloadKind::Compressible => "compressible",
    };
    format!("synthetic {shape} {bytes}")
}
