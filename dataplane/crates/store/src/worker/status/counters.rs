//! The store's counters: one table for its metrics and its keys in `/status`.

use std::sync::atomic::{AtomicU64, Ordering};

use sluice_base::units::{SIDES_MAX, StreamId};
use sluice_feed::arbiter::unplaced::Reason;
use sluice_runtime::metrics::counter::CounterIndex;
use sluice_runtime::metrics::counter_table::{Field, counters};
use sluice_runtime::metrics::table::{Metric, StoredCounts};

use crate::LostCause;
use crate::archive::delivery::HandedOver;
use crate::retention::RetainedTime;
use crate::write::segment_files::Room;

const STORE: &[&str] = &["store"];
const STORE_FEED: &[&str] = &["store", "feed"];
const STORE_REASON: &[&str] = &["store", "reason"];
/// The equations of the message balance that use this job's counters.
const HANDED: &[&str] = &["handed to the store = taken by the store"];
const KEPT: &[&str] = &["unique + late_fill = stored + store_lost + in_flight"];

impl CounterIndex for LostCause {
    const COUNT: usize = LostCause::ALL.len();

    fn index(self) -> usize {
        self as usize
    }
}

counters! {
    /// A store's counters.
    pub enum StoreCounter ["store"] {
        counter failed_seals as FailedSeals("Segments whose seal failed", "sluice_store_failed_seals");
        counter failed_syncs as FailedSyncs("Syncs that failed", "sluice_store_failed_syncs");
        counter syncs as Syncs("Successful syncs", "sluice_store_syncs");
        counter appended as Appended("Messages and raw frames received");
        counter stored as Stored("Messages and raw frames in completed writes", "sluice_store_stored_records");
        counter written_bytes as WrittenBytes("Bytes of completed writes", "sluice_store_written_bytes");
        counter written_blocks as WrittenBlocks("Blocks of completed writes");
        counter failed_blocks as FailedBlocks("Blocks that could not be written", "sluice_store_failed_blocks");
        counter retried_writes as Retried("Repeated writes", "sluice_store_retried_writes");
        counter sealed_segments as Sealed("Segments sealed", "sluice_store_sealed_segments");
        gauge free_blocks as FreeBlocks("Free blocks of the pool", "sluice_store_free_blocks");
        gauge in_flight as InFlight("Messages and raw frames in blocks that are not written yet", "sluice_store_in_flight_records");
        gauge durable_arrival as Durable("Arrival index below which every record is durable or counted as lost", "sluice_store_durable_records");
        gauge next_arrival as Next("Arrival index of the next record");
        flag full as Full("Whether the file system is full. It is 0 again after a second with free space", "sluice_store_full");
        counter full_times as FullTimes("Times that the file system became full", "sluice_store_full_times");
        counter failed_segments as FailedSegments("Failed tries to create a segment: 5 a second while the file system is full", "sluice_store_failed_segments");
        counter stored_marks as StoredMarks("Event records of streams (gaps, beginnings, ends) in completed writes", "sluice_store_stored_mark_records");
        counter lost_marks as LostMarks("Event records of streams that could not be stored", "sluice_store_lost_mark_records");
        counter compressed_blocks as Compressed("Blocks that the compressor has finished in time", "sluice_store_compressed_blocks");
        counter uncompressed_blocks as Uncompressed("Blocks stored without compression despite zstd, because the compressor was behind or had no CPU. No message is lost by this", "sluice_store_uncompressed_blocks");
        + Lost(LostCause, "Messages and raw frames that could not be stored, by cause");
    }
}

/// Lost messages and raw frames, by cause.
pub(super) const LOST: Metric =
    Metric::counter("sluice_store_lost_records", STORE_REASON, "Messages and raw frames that could not be stored");
/// Deleted segments, by the limit that was passed.
pub(super) const DELETED_SEGMENTS: Metric = Metric::counter(
    "sluice_store_deleted_segments",
    STORE_REASON,
    "Segments deleted by retention, by limit: \"bytes\" (retain), \"age\" (retain_age) or \"free\" (free_min)",
);

type DiskField = Field<Room>;
type DeliveryField = Field<HandedOver>;
type OfFeed = Field<StoredCounts>;

fn load(value: &AtomicU64) -> u64 {
    value.load(Ordering::Relaxed)
}

/// The disk space that retention uses.
pub(super) const DISK: [DiskField; 5] = [
    DiskField::gauge("kept_bytes", |disk| load(&disk.kept_bytes)).metric(
        "sluice_store_kept_bytes",
        STORE,
        "Disk space of the store's segments, with those that are being written or prepared; read every 5 s",
    ),
    DiskField::gauge("kept_segments", |disk| load(&disk.kept_segments)).metric(
        "sluice_store_kept_segments",
        STORE,
        "Number of these segments",
    ),
    DiskField::gauge("free_bytes", |disk| load(&disk.free_bytes)).metric(
        "sluice_store_free_bytes",
        STORE,
        "Free bytes of the store's file system for a normal user",
    ),
    DiskField::gauge("total_bytes", |disk| load(&disk.total_bytes)).metric(
        "sluice_store_total_bytes",
        STORE,
        "Size of the store's file system",
    ),
    DiskField::counter("deleted_bytes", |disk| load(&disk.deleted_bytes)).metric(
        "sluice_store_deleted_bytes",
        STORE,
        "Disk space of the segments that retention has deleted",
    ),
];

/// How far back the store reaches.
pub(super) const COVERAGE: [Field<RetainedTime>; 2] = [
    Field::<RetainedTime>::gauge("", |coverage| load(&coverage.covered_ns)).metric(
        "sluice_store_covered_seconds",
        STORE,
        "Time since the oldest segment was sealed: the store reaches back at least this far",
    ),
    Field::<RetainedTime>::flag("short", |coverage| coverage.is_short.load(Ordering::Relaxed).into()).metric(
        "sluice_store_short",
        STORE,
        "Whether free_min deletes segments within a minute of their seal, or has deleted all",
    ),
];

/// Deliveries to the destinations.
pub(super) const DELIVERY: [DeliveryField; 4] = [
    DeliveryField::counter("handed_segments", |handed| load(&handed.segments)).metric(
        "sluice_store_handed_segments",
        STORE,
        "Sealed segments that every destination (upload, on_seal, tables) has received",
    ),
    DeliveryField::gauge("waiting_segments", |handed| load(&handed.waiting)).metric(
        "sluice_store_waiting_segments",
        STORE,
        "Sealed segments that wait for upload, on_seal or tables",
    ),
    DeliveryField::counter("failed_handovers", |handed| load(&handed.failed)).metric(
        "sluice_store_failed_handovers",
        STORE,
        "Failed tries of upload, on_seal or tables",
    ),
    DeliveryField::counter("missed_segments", |handed| load(&handed.missed)).metric(
        "sluice_store_missed_segments",
        STORE,
        "Segments that were damaged or deleted before upload, on_seal or tables received them",
    ),
];

/// The messages of a feed, or of a stream.
pub(super) const FEED: [OfFeed; 4] = [
    OfFeed::counter("taken", |counts| counts.taken)
        .metric("sluice_store_taken_messages", STORE_FEED, "Messages taken from the feed's arbiter")
        .in_identities(HANDED),
    OfFeed::counter("stored", |counts| counts.stored)
        .metric("sluice_store_stored_messages", STORE_FEED, "Messages of the feed in completed writes")
        .in_identities(KEPT),
    OfFeed::counter("lost", |counts| counts.lost)
        .metric("sluice_store_lost_messages", STORE_FEED, "Messages of the feed that could not be stored")
        .in_identities(KEPT),
    OfFeed::gauge("in_flight", |counts| counts.in_flight)
        .metric(
            "sluice_store_in_flight_messages",
            STORE_FEED,
            "Messages of the feed in blocks that are not written yet",
        )
        .in_identities(KEPT),
];

/// The streams of unplaced packets that one feed can have.
pub const UNPLACED_STREAMS: usize = SIDES_MAX * Reason::ALL.len();

/// Numbers that a store reserves for the streams of one feed: its own, then those of raw frames and of unplaced packets.
pub(crate) fn ids_per_feed(streams_max: u32) -> u32 {
    streams_max + (SIDES_MAX + UNPLACED_STREAMS) as u32
}

/// Counters of one stream number: taken, stored, lost, in flight. The worker writes them, the control thread reads them.
#[derive(Debug, Default)]
pub struct StreamCounters {
    /// Of all streams that had the number.
    all: [AtomicU64; 4],
    /// Of the stream that has it now.
    newest: [AtomicU64; 4],
}

impl StreamCounters {
    pub(crate) fn write(&self, values: [u64; 4]) {
        self.all.iter().zip(values).for_each(|(cell, value)| cell.store(value, Ordering::Relaxed));
    }

    pub(crate) fn write_newest(&self, values: [u64; 4]) {
        self.newest.iter().zip(values).for_each(|(cell, value)| cell.store(value, Ordering::Relaxed));
    }

    pub(super) fn newest(&self) -> StoredCounts {
        let [taken, stored, lost, in_flight] = self.newest.each_ref().map(load);
        StoredCounts { feed: String::new(), taken, stored, lost, in_flight }
    }

    pub(super) fn add_to(&self, counts: &mut StoredCounts) {
        let [taken, stored, lost, in_flight] = self.all.each_ref().map(load);
        counts.taken += taken;
        counts.stored += stored;
        counts.lost += lost;
        counts.in_flight += in_flight;
    }
}

/// The keys of the streams, in the order in which they began. An ended stream leaves the list when another gets its number.
#[derive(Debug, Default)]
pub struct StreamNames(pub Vec<(StreamId, String)>);

/// Lost ranges and log lines of a store, for the control thread.
#[derive(Default)]
pub struct StoreLog {
    /// (stream key, cause, first, last).
    pub losses: Vec<(String, &'static str, u64, u64)>,
    /// Whether the list was full and has left out ranges. The counters are exact in any case.
    pub losses_truncated: bool,
    /// Log lines of the thread for files, newest last.
    pub lines: Vec<String>,
}
