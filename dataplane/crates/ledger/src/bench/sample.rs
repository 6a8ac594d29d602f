//! The measurements of one ledger.

use crate::client::assemble::Ledger;

/// The measurements of one ledger. Times are in ns.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sample {
    /// The ledger's sequence.
    pub sequence: u32,
    /// The ledger's length.
    pub bytes: u64,
    /// Number of chunks; 0 if the ledger was not cut.
    pub chunks: u32,
    /// Bytes of the chunks as they were sent.
    pub packed_bytes: u64,
    /// From the start of the run to the complete ledger.
    pub since_start_ns: i64,
    /// From the ledger before; 0 for the first.
    pub inter_arrival_ns: i64,
    /// From the first to the last byte at the source, by the server's clock.
    pub emit_ns: Option<i64>,
    /// From the last byte at the source to the verified ledger. With two hosts it compares two clocks.
    pub delivery_ns: Option<i64>,
    /// From the first byte at the source to the verified ledger.
    pub pipeline_ns: Option<i64>,
    /// Incomplete deliveries of this ledger, dropped because the server sent it again.
    pub discarded_partials: u32,
    /// The ledger came from the ledger archive: it has no timestamps, and does not count as live.
    pub replayed: bool,
}

/// Makes the samples of a run, in order.
#[derive(Clone, Copy, Debug)]
pub struct Sampler {
    start_ns: i64,
    last_ns: Option<i64>,
}

impl Sampler {
    /// Begins a run at `now` (monotonic).
    pub fn new(now: i64) -> Sampler {
        Sampler { start_ns: now, last_ns: None }
    }

    /// A verified ledger of a stream. `received_ns` is this host's UTC time when it was verified; `now` is monotonic.
    pub fn streamed(&mut self, ledger: &Ledger<'_>, received_ns: i64, now: i64) -> Sample {
        let live = ledger.is_live();
        let from = |stamp: i64| live.then(|| received_ns.saturating_sub(stamp));
        Sample {
            chunks: ledger.chunks,
            packed_bytes: ledger.packed_bytes,
            emit_ns: live.then(|| ledger.emit_end_ns.saturating_sub(ledger.emit_start_ns)),
            delivery_ns: from(ledger.emit_end_ns),
            pipeline_ns: from(ledger.emit_start_ns),
            discarded_partials: ledger.discarded_partials,
            replayed: !live,
            ..self.arrived(ledger.sequence, ledger.bytes.len() as u64, now)
        }
    }

    /// A ledger of a source in this process, which is not delivered. `emit_ns` is its emit window, if it was measured.
    pub fn local(&mut self, sequence: u32, bytes: u64, emit_ns: Option<i64>, now: i64) -> Sample {
        Sample { emit_ns, packed_bytes: bytes, ..self.arrived(sequence, bytes, now) }
    }

    fn arrived(&mut self, sequence: u32, bytes: u64, now: i64) -> Sample {
        let inter_arrival_ns = self.last_ns.replace(now).map_or(0, |last| now - last);
        Sample { sequence, bytes, since_start_ns: now - self.start_ns, inter_arrival_ns, ..Sample::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_times_of_its_ledger() {
        let live = Ledger {
            sequence: 7,
            bytes: &[0; 10],
            emit_start_ns: 1_000,
            emit_end_ns: 1_500,
            xxh64: 0,
            chunks: 2,
            packed_bytes: 5,
            discarded_partials: 0,
        };
        let mut sampler = Sampler::new(50);
        let first = sampler.streamed(&live, 1_700, 80);
        let expected = Sample {
            sequence: 7,
            bytes: 10,
            chunks: 2,
            packed_bytes: 5,
            since_start_ns: 30,
            emit_ns: Some(500),
            delivery_ns: Some(200),
            pipeline_ns: Some(700),
            ..Sample::default()
        };
        assert_eq!(first, expected, "the first has no ledger before it");
        let again = Ledger { sequence: 8, emit_start_ns: 0, emit_end_ns: 0, discarded_partials: 1, ..live };
        let second = sampler.streamed(&again, 9_000, 100);
        assert_eq!((second.inter_arrival_ns, second.replayed, second.discarded_partials), (20, true, 1));
        assert_eq!((second.emit_ns, second.delivery_ns, second.pipeline_ns), (None, None, None));
        let local = sampler.local(9, 3, Some(4), 101);
        assert_eq!((local.emit_ns, local.delivery_ns, local.chunks, local.replayed), (Some(4), None, 0, false));
    }
}
