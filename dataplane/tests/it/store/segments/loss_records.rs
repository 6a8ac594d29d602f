//! Each record that a writer drops is a jump of the arrival index, and lies in a record of kind 7.

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::store::{DiskError, Op, RecordKind, RecordMeta, StoreWriter, WriterSettings};
use sluice::internal::units::{NANOS_PER_MILLI, Side, StreamId};
use sluice::internal::wire::absent::{Absent, Cause, Owner};
use sluice::internal::wire::tri::{BlockHeader, Extent, HEADER_BYTES, Records};

/// The sequences of a stream begin at its number times this. A message's capture time is its sequence.
const APART: u64 = 1_000_000;

#[derive(Default)]
struct Disk {
    segments: u64,
    records: u64,
    /// The sequences in messages and in loss records.
    named: Vec<u64>,
}

impl Disk {
    fn step(&mut self, writer: &mut StoreWriter<Vec<u8>>, fault: Option<DiskError>, now: i64) {
        writer.on_tick(now);
        match (writer.next_op(), fault) {
            (Some(Op::NextSegment), _) => {
                self.segments += 1;
                writer.segment_ready(super::model::grant(self.segments), now);
            }
            (Some(Op::Write { slot, .. }), Some(fault)) => writer.on_write(slot, Err(fault), now),
            (Some(Op::Write { slot, bytes, .. }), None) => {
                self.read(writer.block(slot));
                writer.on_write(slot, Ok(bytes), now);
            }
            (Some(Op::Sync { segment }), _) => writer.on_sync(segment, Ok(()), now),
            (Some(Op::Seal { segment, .. }), _) => writer.on_sealed(segment, Ok(()), now),
            (Some(Op::Abandon { .. } | Op::Discard { .. }) | None, _) => {}
        }
    }

    fn read(&mut self, block: &[u8]) {
        let bytes = BlockHeader::parse(block).unwrap().records_bytes as usize;
        for (header, body) in Records::new(&block[HEADER_BYTES..][..bytes]).map(Result::unwrap) {
            let (first, last) = (header.sequence, header.sequence_last(body));
            if header.kind == RecordKind::Lost {
                assert_eq!((header.capture_ns as u64, header.send_ns as u64, body.len()), (first, last, 9));
            }
            self.named.extend(first..=last);
            self.records += 1;
        }
    }
}

#[test]
fn each_message_is_stored_or_in_one_loss_record() {
    for seed in 0..100 {
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let settings = WriterSettings { block_bytes: 8192, segment_bytes: 65_536, ..WriterSettings::default() };
        let mut writer = StoreWriter::new(settings, vec![vec![0; 8192]; random.random_range(2..6)]).with_loss_records();
        // The losses of 300 streams need several blocks.
        let streams = [1, 3, 300][seed as usize % 3];
        (0..streams).for_each(|stream| writer.stream_begin(StreamId(stream), &format!("moldudp64/S{stream}/r0")));
        let mut next: Vec<u64> = (0..u64::from(streams)).map(|stream| stream * APART).collect();
        let (mut disk, mut sent, mut fault, mut now) = (Disk::default(), Vec::new(), None, 0);
        for _ in 0..1000 {
            let stream = random.random_range(0..streams);
            let sequence = next[stream as usize];
            next[stream as usize] += 1;
            sent.push(sequence);
            let meta = RecordMeta::message(StreamId(stream), Side::A, sequence, sequence as i64);
            let _ = writer.append(&meta, &[7; 9000][..[10, 10, 500, 500, 7000, 9000][random.random_range(0..6)]], now);
            now += 10 * NANOS_PER_MILLI;
            match random.random_range(0..200) {
                kind @ 0..3 => fault = [None, Some(DiskError::NoSpace), Some(DiskError::Io(5))][kind],
                3..120 => disk.step(&mut writer, fault, now),
                _ => {}
            }
        }
        writer.close(now);
        for step in 0..1000 {
            disk.step(&mut writer, (step == 0).then_some(DiskError::Io(5)), now + step * 100 * NANOS_PER_MILLI);
        }
        sent.sort_unstable();
        disk.named.sort_unstable();
        assert!(writer.is_closed() && disk.named == sent, "seed {seed}: {} of {}", disk.named.len(), sent.len());
        let dropped = writer.losses().data_records() + writer.losses().mark_records();
        assert_eq!(writer.arrival_next(), disk.records + dropped, "seed {seed}");
    }
}

#[test]
fn a_loss_passes_the_link_to_the_store_unchanged() {
    let extent = Extent { first: 5, last: 0x0123_4567_89ab_cdef, from_ns: i64::MIN, to_ns: -0x1122_3344_5566_7788 };
    for owner in [Owner::Stream(StreamId(65_535)), Owner::Side(Side::B), Owner::Unknown] {
        let loss = Absent { owner, cause: Cause::CopyPool, records: u32::MAX, extent };
        assert_eq!(Absent::of(&loss.item::<()>()), Some(loss));
    }
}
