//! Random operations on a store, compared with a model.

use sluice::internal::store::{
    DiskError, LostCause, Op, RecordMeta, SegmentGrant, StampSource, StoreWriter, SyncPolicy, WriterSettings,
};
use sluice::internal::units::{NANOS_PER_MILLI, NANOS_PER_SECOND, Side, StreamId};
use sluice::internal::wire::framing::segment::Framing;
use sluice::internal::wire::tri::SegmentInfo;

const STREAM: StreamId = StreamId(0);

fn machine(settings: WriterSettings, blocks: usize) -> StoreWriter<Vec<u8>> {
    let settings = WriterSettings { block_bytes: 8192, ..settings };
    let mut writer = StoreWriter::new(settings, vec![vec![0; 8192]; blocks]);
    writer.stream_begin(STREAM, "iex-tp/0x8004/1/0x43810000/r0");
    writer
}

pub fn grant(number: u64) -> SegmentGrant {
    let stamp_source = StampSource::Software;
    let info = SegmentInfo { uuid: [number as u8; 16], number, created_ns: 0, block_bytes: 8192, stamp_source };
    SegmentGrant { info, begin: 4096 }
}

fn ops(writer: &mut StoreWriter<Vec<u8>>) -> Vec<Op> {
    std::iter::from_fn(|| writer.next_op()).collect()
}

fn message(sequence: u64) -> RecordMeta {
    RecordMeta::message(STREAM, Side::A, sequence, sequence as i64)
}

/// Appends messages of 1,000 bytes; seven fill a block.
fn append(writer: &mut StoreWriter<Vec<u8>>, sequences: std::ops::RangeInclusive<u64>, now: i64) -> u64 {
    sequences.map(|sequence| u64::from(writer.append(&message(sequence), &[1; 1000], now).is_err())).sum()
}

fn writes(ops: &[Op]) -> Vec<(usize, usize, u64)> {
    let write = |op: &Op| match op {
        Op::Write { slot, bytes, file_offset, .. } => Some((*slot, *bytes, *file_offset)),
        _ => None,
    };
    ops.iter().filter_map(write).collect()
}

#[test]
fn a_block_is_flushed_and_a_segment_rotated_by_time_without_a_packet() {
    let settings = WriterSettings {
        segment_ns: Some(10 * NANOS_PER_SECOND),
        sync: SyncPolicy::Never,
        ..WriterSettings::default()
    };
    let mut writer = machine(settings, 4);
    assert_eq!(ops(&mut writer), [Op::NextSegment]);
    writer.segment_ready(grant(1), 0);
    assert_eq!(writer.deadline(), None, "nothing to do without a record");
    append(&mut writer, 1..=1, 5);
    assert_eq!(writer.deadline(), Some(5 + NANOS_PER_SECOND));
    writer.on_tick(4 + NANOS_PER_SECOND);
    assert_eq!(ops(&mut writer), []);
    writer.on_tick(5 + NANOS_PER_SECOND);
    let out = ops(&mut writer);
    assert_eq!(writes(&out), [(0, 4096, 4096)], "a partial block is padded to 4 KiB");
    assert!(out.contains(&Op::NextSegment), "the next segment is made ahead");
    writer.on_write(0, Ok(4096), 6 + NANOS_PER_SECOND);
    writer.segment_ready(grant(2), 7 + NANOS_PER_SECOND);
    assert_eq!(writer.deadline(), Some(5 + 10 * NANOS_PER_SECOND));
    writer.on_tick(5 + 10 * NANOS_PER_SECOND);
    let out = ops(&mut writer);
    assert!(matches!(&out[..], [Op::Seal { segment: 1, end: 8192, .. }]), "{out:?}");
    assert_eq!(writer.durable_arrival(), 0);
    writer.on_sealed(1, Ok(()), 0);
    assert_eq!(writer.durable_arrival(), 1, "a seal makes durable");
    assert_eq!(writer.deadline(), None);
}

#[test]
fn a_stalled_disk_gets_full_blocks() {
    let mut writer = machine(WriterSettings { sync: SyncPolicy::Never, ..WriterSettings::default() }, 4);
    writer.segment_ready(grant(1), 0);
    let mut now = 0;
    // The first block leaves with one message. Each of the others takes seven.
    for sequence in 1..=22 {
        assert_eq!(append(&mut writer, sequence..=sequence, now), 0, "{sequence}");
        now += NANOS_PER_SECOND;
        writer.on_tick(now);
        assert!(writer.deadline().is_none_or(|deadline| deadline > now), "the core can sleep");
    }
    for (slot, bytes, _) in writes(&ops(&mut writer)) {
        writer.on_write(slot, Ok(bytes), now);
    }
    assert!(writer.deadline().is_some_and(|deadline| deadline <= now), "the open block is due");
    writer.on_tick(now);
    assert_eq!(writes(&ops(&mut writer)).len(), 1);
}

#[test]
fn a_full_disk_loses_records_without_a_free_block_and_writing_resumes_with_space() {
    let mut writer = machine(WriterSettings { sync: SyncPolicy::Never, ..WriterSettings::default() }, 3);
    writer.segment_ready(grant(1), 0);
    // Three blocks of seven fit; the third is open until an eighth record asks for a fourth.
    assert_eq!(append(&mut writer, 1..=21, 0), 0);
    for (slot, _, _) in writes(&ops(&mut writer)) {
        writer.on_write(slot, Err(DiskError::NoSpace), 0);
    }
    assert_eq!(append(&mut writer, 22..=40, 1), 19);
    let range = writer.losses().ranges()[0];
    assert_eq!((range.cause, range.first, range.last), (LostCause::NoSpace, 22, 40));
    assert_eq!(writes(&ops(&mut writer)), [], "the disk is left alone for a moment");
    assert_eq!(writer.deadline(), Some(200 * NANOS_PER_MILLI), "and tried again well within a second");
    writer.on_tick(200 * NANOS_PER_MILLI);
    let again = writes(&ops(&mut writer));
    assert_eq!(again.iter().map(|write| write.2).collect::<Vec<_>>(), [12288, 4096, 20480], "each in its own place");
    for (slot, bytes, _) in again {
        writer.on_write(slot, Ok(bytes), 201 * NANOS_PER_MILLI);
    }
    assert_eq!(append(&mut writer, 41..=41, 202 * NANOS_PER_MILLI), 0);
    let counters = writer.counters();
    assert_eq!((counters.appended_data, counters.stored_data, writer.in_flight_data()), (41, 21, 1));
    assert_eq!((writer.losses().data_records(), writer.losses().ranges().len()), (19, 1));
}

#[test]
fn a_failed_write_is_reported_with_its_ranges_and_a_short_write_is_continued() {
    let mut writer = machine(WriterSettings { sync: SyncPolicy::EveryBlock, ..WriterSettings::default() }, 4);
    writer.segment_ready(grant(1), 0);
    append(&mut writer, 1..=22, 0);
    let first = writes(&ops(&mut writer));
    assert_eq!(first.len(), 3, "three writes are out at once");
    writer.on_write(first[1].0, Err(DiskError::Io(5)), 0);
    writer.on_write(first[0].0, Ok(5000), 0);
    let rest = writes(&ops(&mut writer));
    assert_eq!(rest, [(first[0].0, 4096, 8192)], "whole sectors only; the rest is written again");
    writer.on_write(first[2].0, Ok(8192), 0);
    assert_eq!(writer.durable_arrival(), 0, "the first block is not there yet");
    writer.on_write(first[0].0, Ok(4096), 0);
    let range = writer.losses().ranges()[0];
    assert_eq!((range.cause, range.first, range.last), (LostCause::WriteError, 8, 14));
    assert_eq!(ops(&mut writer), [Op::Sync { segment: 1 }]);
    writer.on_sync(1, Ok(()), 0);
    // The sync was asked for when only the third block was there: it says nothing of the first.
    assert_eq!(writer.durable_arrival(), 0);
    assert_eq!(ops(&mut writer), [Op::Sync { segment: 1 }]);
    writer.on_sync(1, Ok(()), 0);
    assert_eq!(writer.durable_arrival(), 21, "what was lost is counted, so it does not hold the rest back");
}

#[test]
fn a_failed_sync_ends_its_segment_without_a_footer_and_stops_the_durable_watermark_for_good() {
    let mut writer = machine(WriterSettings { sync: SyncPolicy::EveryBlock, ..WriterSettings::default() }, 4);
    writer.segment_ready(grant(1), 0);
    for (sequence, segment, result) in [(1, 1, Ok(())), (2, 1, Err(DiskError::Io(5))), (3, 2, Ok(()))] {
        append(&mut writer, sequence..=sequence, 0);
        writer.flush(0);
        let (slot, bytes, _) = writes(&ops(&mut writer))[0];
        writer.on_write(slot, Ok(bytes), 0);
        assert_eq!(ops(&mut writer), [Op::Sync { segment }]);
        writer.on_sync(segment, result, 0);

        if result.is_err() {
            assert_eq!(ops(&mut writer), [Op::Abandon { segment }]);
            writer.on_sealed(segment, result, 0);
            writer.segment_ready(grant(2), 0);
        }
    }
    let counters = writer.counters();
    assert_eq!((writer.durable_arrival(), counters.failed_syncs, counters.failed_seals), (1, 1, 1));
}

#[test]
fn a_seal_without_space_is_repeated_and_does_not_move_the_watermark() {
    let settings = WriterSettings { sync: SyncPolicy::Never, ..WriterSettings::default() };
    let settings = WriterSettings { segment_ns: Some(NANOS_PER_SECOND), ..settings };
    let mut writer = machine(settings, 4);
    writer.segment_ready(grant(1), 0);
    append(&mut writer, 1..=7, 0);
    writer.on_tick(NANOS_PER_SECOND);
    let (slot, bytes, _) = writes(&ops(&mut writer))[0];
    writer.on_write(slot, Ok(bytes), NANOS_PER_SECOND);
    writer.segment_ready(grant(2), NANOS_PER_SECOND);
    writer.on_tick(NANOS_PER_SECOND);
    let seal = ops(&mut writer);
    assert!(matches!(&seal[..], [Op::Seal { segment: 1, end: 12288, .. }]), "{seal:?}");
    let mut now = 2 * NANOS_PER_SECOND;
    for _ in 0..3 {
        writer.on_sealed(1, Err(DiskError::NoSpace), now);
        assert_eq!(writer.durable_arrival(), 7, "the blocks are on the disk");
        assert_eq!(ops(&mut writer), []);
        now += 200 * NANOS_PER_MILLI;
        assert_eq!(writer.deadline(), Some(now));
        writer.on_tick(now);
        assert_eq!(ops(&mut writer), seal, "the same again");
    }
    writer.on_sealed(1, Err(DiskError::NoSpace), now);
    append(&mut writer, 8..=8, now);
    writer.close(now);
    let (slot, bytes, _) = writes(&ops(&mut writer))[0];
    writer.on_write(slot, Ok(bytes), now);
    assert!(matches!(&ops(&mut writer)[..], [Op::Seal { segment: 2, .. }]));
    writer.on_sealed(2, Err(DiskError::NoSpace), now);
    assert!(!writer.is_closed(), "space can still become free");
    writer.give_up(now);
    let counters = writer.counters();
    assert_eq!((writer.is_closed(), counters.failed_seals, counters.retried_seals), (true, 2, 5));
    assert_eq!((writer.durable_arrival(), writer.losses().data_records()), (8, 0));
}

#[test]
fn a_segment_keeps_room_for_its_footer() {
    for (segment_bytes, blocks) in [(4096 + 2 * 8192 + 4096, 2), (4096 + 2 * 8192, 1)] {
        let settings = WriterSettings { segment_bytes, sync: SyncPolicy::Never, ..WriterSettings::default() };
        let mut writer = machine(settings, 8);
        writer.segment_ready(grant(1), 0);
        append(&mut writer, 1..=29, 0);
        let out = ops(&mut writer);
        assert_eq!(writes(&out).len(), blocks, "{segment_bytes}");
        writes(&out).iter().for_each(|&(slot, bytes, _)| writer.on_write(slot, Ok(bytes), 0));
        let sealed = ops(&mut writer).into_iter().find_map(|op| match op {
            Op::Seal { footer, end, .. } => Some(end + footer.len() as u64),
            _ => None,
        });
        assert!(sealed.is_some_and(|bytes| bytes <= segment_bytes), "{sealed:?} of {segment_bytes}");
    }
}

#[test]
fn a_deadline_is_never_in_the_past_while_a_full_disk_holds_up_the_next_segment() {
    let settings = WriterSettings { segment_bytes: 4096 + 8192 + 4096, ..WriterSettings::default() };
    let mut writer = machine(WriterSettings { sync: SyncPolicy::Never, ..settings }, 4);
    writer.segment_ready(grant(1), 0);
    append(&mut writer, 1..=15, 0);
    let (slot, bytes, _) = writes(&ops(&mut writer))[0];
    writer.on_write(slot, Err(DiskError::NoSpace), 0);
    writer.segment_failed(DiskError::NoSpace);
    let mut now = 0;
    for _ in 0..20 {
        let Some(deadline) = writer.deadline() else { break };
        assert!(deadline > now, "deadline {deadline} at {now}");
        now = deadline;
        writer.on_tick(now);
        if let [(again, ..)] = writes(&ops(&mut writer))[..] {
            writer.on_write(again, Ok(bytes), now);
        }
    }
    assert_eq!(writer.deadline(), None, "only a segment can help");
    let settings = WriterSettings { segment_ns: Some(5), single: true, ..WriterSettings::default() };
    let mut writer = machine(WriterSettings { sync: SyncPolicy::Never, ..settings }, 4);
    writer.segment_ready(grant(1), 0);
    append(&mut writer, 1..=1, 0);
    writer.flush(0);
    assert_eq!(writer.deadline(), None, "a single file does not rotate");
}

#[test]
fn records_of_an_unregistered_stream_are_counted_as_lost() {
    let mut writer = machine(WriterSettings { sync: SyncPolicy::Never, ..WriterSettings::default() }, 4);
    writer.segment_ready(grant(1), 0);
    append(&mut writer, 1..=1, 0);
    let unregistered = |sequence| RecordMeta { stream: StreamId(4_000_000_000), ..message(sequence) };
    for sequence in 10..13 {
        assert_eq!(writer.append(&unregistered(sequence), b"body", 0), Err(LostCause::Unregistered));
    }
    assert_eq!(writer.append_run(&unregistered(13), 2, Framing::U16Le, &[0; 4], 0), Err(LostCause::Unregistered));
    assert_eq!(append(&mut writer, 2..=2, 0), 0);
    let [range] = writer.losses().ranges() else { panic!("{:?}", writer.losses().ranges()) };
    assert_eq!((range.cause, range.first, range.last), (LostCause::Unregistered, 10, 14));
    assert_eq!((writer.losses().data_records(), writer.in_flight_data(), writer.arrival_next()), (5, 2, 7));
    let mut books = [[0; 3]; 1];
    writer.stream_books(&mut books);
    assert_eq!(books, [[0, 0, 2]]);
}

#[test]
fn a_segment_that_cannot_be_made_is_a_write_error() {
    let mut writer = machine(WriterSettings { sync: SyncPolicy::Never, ..WriterSettings::default() }, 2);
    for (sequence, fault, cause) in [
        (15, DiskError::NoSpace, LostCause::NoSpace),
        (16, DiskError::Io(5), LostCause::WriteError),
        (17, DiskError::NoSpace, LostCause::NoSpace),
    ] {
        writer.segment_failed(fault);
        append(&mut writer, 1..=14, 0);
        assert_eq!(writer.append(&message(sequence), &[1; 1000], 0), Err(cause));
    }
    writer.segment_failed(DiskError::Io(5));
    writer.close(0);
    writer.give_up(0);
    let last = writer.losses().ranges().last().unwrap();
    assert_eq!(last.cause, LostCause::WriteError);
    assert!(matches!(&ops(&mut writer)[..], [Op::NextSegment]) && writer.is_closed());
}

#[test]
fn a_full_disk_stays_the_cause_until_a_block_is_free() {
    let mut writer = machine(WriterSettings::default(), 2);
    writer.segment_failed(DiskError::NoSpace);
    append(&mut writer, 1..=15, 0);
    writer.segment_ready(grant(1), 0);
    assert_eq!(writer.append(&message(16), &[1; 1000], 0), Err(LostCause::NoSpace));
    let (slot, bytes, _) = writes(&ops(&mut writer))[0];
    writer.on_write(slot, Ok(bytes), 0);
    append(&mut writer, 17..=23, 0);
    assert_eq!(writer.append(&message(24), &[1; 1000], 0), Err(LostCause::DiskSlow));
}

#[test]
fn a_run_that_does_not_fit_is_split_over_blocks_and_its_rest_counted() {
    let mut writer = machine(WriterSettings { sync: SyncPolicy::Never, ..WriterSettings::default() }, 2);
    writer.segment_ready(grant(1), 0);
    let mut block = Vec::new();
    for length in [1000u16; 20] {
        block.extend_from_slice(&length.to_be_bytes());
        block.resize(block.len() + 1000, 9);
    }
    assert_eq!(writer.append_run(&message(100), 20, Framing::U16Be, &block, 0), Err(LostCause::DiskSlow));
    let range = writer.losses().ranges()[0];
    assert_eq!((range.first, range.last, writer.in_flight_data()), (114, 119, 14));
    assert_eq!(writer.append(&message(120), &[0; 9000], 0), Err(LostCause::TooLong));
    assert_eq!(writer.arrival_next(), 21);
}

#[test]
fn a_block_is_stamped_by_hardware_only_if_each_of_its_messages_is() {
    use sluice::internal::store::{RecordKind, clock_flag};
    use sluice::internal::units::CaptureClock::{Device, Nic, Recorder};
    for (clocks, source) in [
        ([Device, Nic], StampSource::Hardware),
        ([Device, Recorder], StampSource::Unknown),
        ([Recorder, Recorder], StampSource::Unknown),
    ] {
        let mut writer = machine(WriterSettings::default(), 4);
        writer.segment_ready(grant(1), 0);
        for (sequence, clock) in (1..).zip(clocks) {
            let meta = RecordMeta { flags: clock_flag(clock), ..message(sequence) };
            writer.append(&meta, b"x", 0).expect("there is room");
        }
        // What happens to a stream has the recorder's time, and changes nothing.
        writer.append(&RecordMeta { kind: RecordKind::StreamEnd, ..message(0) }, &[], 0).expect("there is room");
        writer.flush(0);
        let (slot, _, _) = writes(&ops(&mut writer))[0];
        let header = sluice::internal::wire::tri::BlockHeader::parse(writer.block(slot)).expect("a header");
        assert_eq!(header.stamp_source, source, "{clocks:?}");
    }
}

#[test]
fn a_block_of_another_clock_begins_with_the_change() {
    use sluice::internal::store::ClockState;
    let mut writer = machine(WriterSettings::default(), 4);
    writer.segment_ready(grant(1), 0);
    append(&mut writer, 1..=2, 0);
    writer.set_clock(ClockState { stamp_source: StampSource::Hardware, epoch: 1, tai_offset_s: 37 }, 0);
    append(&mut writer, 3..=3, 0);
    writer.flush(0);
    let headers = writes(&ops(&mut writer));
    let headers = headers.iter().map(|(slot, _, _)| {
        let header = sluice::internal::wire::tri::BlockHeader::parse(writer.block(*slot)).unwrap();
        (header.record_count, header.clock_epoch, header.tai_offset_s, header.stamp_source)
    });
    let expected = [(2, 0, 0, StampSource::Unknown), (1, 1, 37, StampSource::Hardware)];
    assert_eq!(headers.collect::<Vec<_>>(), expected);
}
