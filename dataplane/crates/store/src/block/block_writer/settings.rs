//! The settings of the block writer, the operations that it asks for, and its counters.

use std::ops::DerefMut;

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::tri::{Codec, SegmentInfo};

use crate::block::block_loss::LOSS_RANGES_MAX;

/// When completed writes are made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPolicy {
    /// Only when a segment is sealed.
    Never,
    /// At most this many ns after a write.
    Interval(i64),
    /// After every block.
    EveryBlock,
}

/// Settings of a [`super::StoreWriter`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriterSettings {
    /// Bytes of a block, a multiple of 4,096 between `BLOCK_BYTES_MIN` and `BLOCK_BYTES_MAX`.
    pub block_bytes: usize,
    /// A block is sealed this long after its first record, ns.
    pub flush_ns: i64,
    /// A segment ends before it would exceed this many bytes, its footer included.
    pub segment_bytes: u64,
    /// A segment ends this long after its first record, ns; `None`: only by size.
    pub segment_ns: Option<i64>,
    /// When completed writes are made durable.
    pub sync: SyncPolicy,
    /// How records are stored.
    pub codec: Codec,
    /// zstd level, when `codec` is zstd.
    pub zstd_level: i32,
    /// Time between two tries on a full disk, ns.
    pub retry_ns: i64,
    /// Most ranges of lost records in the list.
    pub loss_ranges_max: usize,
    /// Arrival index of the first record: one more than the store's last one.
    pub arrival_first: u64,
    /// Write a single file: one segment takes all records.
    pub single: bool,
}

impl Default for WriterSettings {
    fn default() -> WriterSettings {
        WriterSettings {
            block_bytes: 1024 * 1024,
            flush_ns: NANOS_PER_SECOND,
            segment_bytes: 1024 * 1024 * 1024,
            segment_ns: None,
            sync: SyncPolicy::Interval(NANOS_PER_SECOND),
            codec: Codec::None,
            zstd_level: 3,
            retry_ns: 200 * NANOS_PER_MILLI,
            loss_ranges_max: LOSS_RANGES_MAX,
            arrival_first: 0,
            single: false,
        }
    }
}

/// Memory of one block. It must not move while a write uses it.
pub trait BlockBuffer: DerefMut<Target = [u8]> {}
impl<T: DerefMut<Target = [u8]>> BlockBuffer for T {}

/// An operation for the caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    /// Create and preallocate a segment. Answer with [`super::StoreWriter::segment_ready`], or with [`super::StoreWriter::segment_failed`]
    /// and try again.
    NextSegment,
    /// Write bytes of a block; answer with [`super::StoreWriter::on_write`].
    Write {
        /// Number of the segment.
        segment: u64,
        /// Block of the pool.
        slot: usize,
        /// First byte inside the block.
        buffer_offset: usize,
        /// Bytes, a multiple of 4,096.
        bytes: usize,
        /// First byte inside the file.
        file_offset: u64,
    },
    /// Make the segment's completed writes durable; answer with [`super::StoreWriter::on_sync`].
    Sync {
        /// Number of the segment.
        segment: u64,
    },
    /// Seal the segment; all its writes are done. Sync the blocks, write the footer at `end`, cut the file after it, sync again and give it
    /// its final name. Answer with [`super::StoreWriter::on_sealed`]. After [`DiskError::NoSpace`] (the blocks are durable, but there is
    /// no space for the footer) the operation is repeated.
    Seal {
        /// Number of the segment.
        segment: u64,
        /// The footer block.
        footer: Vec<u8>,
        /// Byte of the file where it belongs.
        end: u64,
    },
    /// Give up a segment whose sync has failed; all its writes are done. The disk can lack any of its blocks, so only a scan may give it
    /// a footer. Answer with an error to [`super::StoreWriter::on_sealed`].
    Abandon {
        /// Number of the segment.
        segment: u64,
    },
    /// Delete a segment that has no block.
    Discard {
        /// Number of the segment.
        segment: u64,
    },
}

/// Why an operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskError {
    /// No space (ENOSPC, EDQUOT): the operation is tried again.
    NoSpace,
    /// Anything else, as an errno.
    Io(i32),
}

impl DiskError {
    /// The error for an errno.
    pub fn from_errno(errno: i32) -> DiskError {
        match errno {
            libc::ENOSPC | libc::EDQUOT => DiskError::NoSpace,
            other => DiskError::Io(other),
        }
    }
}

/// A created, preallocated segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentGrant {
    /// The content of its first block.
    pub info: SegmentInfo,
    /// First byte for blocks, a multiple of 4,096.
    pub begin: u64,
}

/// Counters of a writer, since its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Messages and raw frames offered.
    pub appended_data: u64,
    /// Other records offered.
    pub appended_marks: u64,
    /// Messages and raw frames in completed writes.
    pub stored_data: u64,
    /// Other records in completed writes.
    pub stored_marks: u64,
    /// Bytes of completed writes.
    pub written_bytes: u64,
    /// Blocks of completed writes.
    pub written_blocks: u64,
    /// Blocks whose write failed finally.
    pub failed_blocks: u64,
    /// Writes that were incomplete or found a full disk, and were tried again.
    pub retried_writes: u64,
    /// Completed syncs.
    pub syncs: u64,
    /// Failed syncs. Written records still count as stored, but the durable arrival index no longer grows.
    pub failed_syncs: u64,
    /// Segments sealed.
    pub sealed_segments: u64,
    /// Segments whose seal failed finally; their blocks are readable.
    pub failed_seals: u64,
    /// Seals that found no space for the footer and were tried again.
    pub retried_seals: u64,
}
