//! Looks for a server's stored ledgers that lack classic events. A thread of the disk decodes them, so no live ledger waits.
//!
//! Samples are enough: a node changes its settings only at a start.

use sluice_base::units::NANOS_PER_SECOND;

use super::history::History;
use crate::meta_stream::emitted::{Emitted, without_classic_events};
use crate::ranges::Ranges;

/// A sample reads the new ledgers from both ends, each time up to about this size.
const END_BYTES: u64 = 512 << 10;
/// It reads at most this many ledgers at each end, also if they are damaged.
const END_LEDGERS_MAX: usize = 1024;
/// The pause after a sample is a second, and another for each time this many bytes.
const BYTES_PER_SECOND: u64 = 256 << 10;

/// The result of a sample.
#[derive(Clone, Copy)]
pub(super) enum Sampled {
    /// The log has the warning.
    Lacking,
    NothingFound {
        bytes: u64,
    },
}

/// Decides when a sample is taken.
pub(super) struct Sampler {
    /// The ledgers that were stored since the last sample.
    unseen: Ranges,
    not_before_ns: i64,
    is_running: bool,
}

impl Sampler {
    pub fn new(stored: Ranges) -> Sampler {
        Sampler { unseen: stored, not_before_ns: i64::MIN, is_running: false }
    }

    pub fn note_written(&mut self, sequence: u32) {
        self.unseen.insert(sequence, sequence);
    }

    pub fn has_unseen(&self) -> bool {
        !self.unseen.is_empty()
    }

    /// The ledgers for [`take`], if a sample is due. A server's last one has no pause before it.
    pub fn begin(&mut self, now: i64, is_last: bool) -> Option<Ranges> {
        let is_due = self.has_unseen() && !self.is_running && (is_last || now >= self.not_before_ns);
        self.is_running |= is_due;
        is_due.then(|| std::mem::take(&mut self.unseen))
    }

    /// A sample of this size has found nothing.
    pub fn pause(&mut self, now: i64, bytes: u64) {
        self.is_running = false;
        self.not_before_ns = now + (1 + bytes / BYTES_PER_SECOND) as i64 * NANOS_PER_SECOND;
    }
}

/// Reads some of the `unseen` ledgers, and warns of the first one without classic events. Blocks.
pub(super) fn take(history: &History, unseen: &Ranges) -> Sampled {
    let stored = unseen.minus(&unseen.minus(&history.written()));
    let mut sequences = stored.sequences();
    let mut bytes = 0;
    let lacking = search(history, sequences.by_ref(), &mut bytes).next();
    let lacking = lacking.or_else(|| search(history, sequences.rev(), &mut bytes).last());
    let Some(sequence) = lacking else { return Sampled::NothingFound { bytes } };
    sluice_base::log::warn!(ledger = sequence, "{}", without_classic_events(sequence));
    Sampled::Lacking
}

/// The ledgers without classic events among the first `sequences`. Adds the size of all that it reads to `bytes`.
fn search(history: &History, sequences: impl Iterator<Item = u32>, bytes: &mut u64) -> impl Iterator<Item = u32> {
    let mut sequences = sequences.take(END_LEDGERS_MAX);
    let bytes_max = *bytes + END_BYTES;
    std::iter::from_fn(move || {
        while *bytes < bytes_max {
            let sequence = sequences.next()?;
            let mut reader = history.reader(sequence, sequence);
            let Ok(ledger) = reader.read(sequence) else { continue };
            *bytes += ledger.bytes.len() as u64;
            if Emitted::of(sequence, ledger.bytes).is_some_and(|emitted| emitted.lacks_classic) {
                return Some(sequence);
            }
        }
        None
    })
}
