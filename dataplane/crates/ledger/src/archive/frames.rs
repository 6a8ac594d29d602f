//! Frames of stored ledgers, read in one piece and checked.

use std::fs::File;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_queue::ArrayQueue;
use sluice_base::sys::file;
use sluice_base::sys::io_uring::SharedBytes;

use super::directory::FileBytes;
use super::format::{self, SegmentBytes};
use crate::buffer::StoredLedger;

/// Most bytes of frames in one read, unless one frame is longer: four chunks of the usual size.
pub const READ_BYTES: u64 = format::READ_BYTES;

/// A position in the archive: the ledger, and the first frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ReadPosition {
    pub stored: StoredLedger,
    pub frame: u32,
}

/// Checked frames of a stored ledger in one piece. Subscribers share the memory.
#[derive(Clone, Debug)]
pub struct StoredFrames {
    pub(super) buffer: Arc<Buffer>,
    pub(super) place: ReadPosition,
    frames: u32,
}

/// The memory of one read.
#[derive(Debug)]
pub(super) struct Buffer {
    bytes: Vec<u8>,
    pool: Arc<Pool>,
}

#[derive(Debug)]
pub(super) struct Pool {
    spare: ArrayQueue<Vec<u8>>,
    /// Bytes of all buffers in use. Relaxed: it is only compared with a limit.
    outside: AtomicU64,
}

impl Pool {
    pub fn new(spare_max: usize) -> Pool {
        Pool { spare: ArrayQueue::new(spare_max), outside: AtomicU64::new(0) }
    }

    pub fn outside(&self) -> u64 {
        self.outside.load(Ordering::Relaxed)
    }
}

impl StoredFrames {
    /// How many frames there are.
    pub fn frames(&self) -> u32 {
        self.frames
    }

    /// The number of the first one in its ledger.
    pub fn first(&self) -> u32 {
        self.place.frame
    }
}

impl Deref for StoredFrames {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer.bytes
    }
}

impl SharedBytes for StoredFrames {
    fn bytes(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.pool.outside.fetch_sub(bytes.capacity() as u64, Ordering::Relaxed);
        if bytes.capacity() >= READ_BYTES as usize / 2 {
            // If the pool is full, the buffer is freed.
            let _ = self.pool.spare.push(bytes);
        }
    }
}

pub(super) struct ReadResult {
    pub place: ReadPosition,
    pub frames: Result<StoredFrames, String>,
    /// The first try failed.
    pub again: bool,
}

/// Reads frames from a position on: at most `bytes_max`, or one longer frame. Repeats a failed read once.
pub(super) fn read(file: &File, place: ReadPosition, bytes_max: u64, pool: &Arc<Pool>) -> ReadResult {
    let read = || {
        let bytes = file.metadata().map_err(|error| error.to_string())?.len();
        read_once(&FileBytes { file, bytes }, place, bytes_max, pool)
    };
    let first = read();
    let again = first.is_err();
    ReadResult { place, frames: first.or_else(|_| read()), again }
}

/// The bytes of a file that are in the page cache.
struct CachedBytes<'a>(FileBytes<'a>);

impl SegmentBytes for CachedBytes<'_> {
    fn len(&self) -> u64 {
        self.0.bytes
    }

    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        if file::read_cached(self.0.file, out, at) { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }
}

/// As [`read`], without waiting for the disk. `None` for any problem: [`read`] then finds it.
pub(super) fn read_cached(file: &File, place: ReadPosition, bytes_max: u64, pool: &Arc<Pool>) -> Option<StoredFrames> {
    let bytes = file.metadata().ok()?.len();
    read_once(&CachedBytes(FileBytes { file, bytes }), place, bytes_max, pool).ok()
}

fn read_once(
    source: &impl SegmentBytes,
    place: ReadPosition,
    bytes_max: u64,
    pool: &Arc<Pool>,
) -> Result<StoredFrames, String> {
    let StoredLedger { segment, offset, wire_bytes, .. } = place.stored;
    let failed = |error: io::Error| error.to_string();
    let (record, checks) = format::read_record(source, segment, offset).map_err(failed)??;
    if record.stored != place.stored {
        return Err("another record is there".into());
    }
    let is_long = wire_bytes.min(bytes_max) >= READ_BYTES / 2;
    let mut bytes = if is_long { pool.spare.pop().unwrap_or_default() } else { Vec::new() };
    let frames = format::read_frames(source, &record, &checks, place.frame as usize, bytes_max, &mut bytes);
    pool.outside.fetch_add(bytes.capacity() as u64, Ordering::Relaxed);
    // Also after an error, the buffer returns to its pool.
    let buffer = Buffer { bytes, pool: pool.clone() };
    let frames = frames.map_err(failed)?.ok_or("a frame's checksum does not match")? as u32;
    Ok(StoredFrames { buffer: Arc::new(buffer), place, frames })
}
