//! The uncompressed bytes of a capture file, with a buffer for reading ahead.

mod ahead;

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sluice_base::sync::prefetch::prefetch;
use sluice_runtime::disk::unpack::{self, MAGIC_BYTES, Packing, Peeked, Unpacker};

use self::ahead::Ahead;
use super::errors::SourceError;

/// First size of the buffer. One read call then covers some thousand packets.
const BUFFER_BYTES: usize = 1 << 20;
/// Bytes of later read calls. They stay in the CPU's second cache until they are parsed.
const READ_BYTES: usize = 256 << 10;
/// The first bytes are read without a second thread. So a small file, or a look at a large one, costs none.
const ALONE_BYTES: u64 = 4 << 20;
/// Used bytes that stay in the buffer, for [`Input::unread`].
const BEHIND_BYTES: usize = 8;
/// Bytes that are decompressed in one call. If a call finds damage, its bytes are lost, so this is small.
const UNPACK_BYTES: usize = 16 * 1024;
/// Most compressions inside each other, and most compressed parts in a joined file.
const PACKINGS_MAX: usize = 64;

/// The uncompressed stream.
pub(super) struct Input {
    pub(super) name: String,
    reader: Peeked<'static>,
    /// A second thread that has the reader.
    ahead: Option<Ahead>,
    /// Such a thread may start.
    pub(super) wants_thread: bool,
    /// The compressions, outermost first.
    packings: Vec<Packing>,
    packed: Arc<AtomicU64>,
    total_bytes: Option<u64>,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// Offset of `buffer[0]` in the uncompressed stream.
    base: u64,
    ended: bool,
    /// The reason, if the stream ended too early.
    pub(super) broken: Option<String>,
}

impl Input {
    pub(super) fn new(
        name: &str,
        reader: Box<dyn Read + Send>,
        total_bytes: Option<u64>,
    ) -> Result<Input, SourceError> {
        let packed = Arc::new(AtomicU64::new(0));
        let raw = Counted { reader, bytes: Arc::clone(&packed) };
        let mut input = Input {
            name: name.to_string(),
            reader: Peeked::new(Box::new(raw)),
            ahead: None,
            wants_thread: false,
            packings: Vec::new(),
            packed,
            total_bytes,
            buffer: vec![0; BUFFER_BYTES],
            start: 0,
            end: 0,
            base: 0,
            ended: false,
            broken: None,
        };
        while let Some(packing) = Packing::of(input.reader.peek(MAGIC_BYTES)) {
            input.unpack(packing)?;
        }
        Ok(input)
    }

    fn take_reader(&mut self) -> Peeked<'static> {
        match self.ahead.take() {
            Some(ahead) => Peeked::new(Box::new(ahead)),
            None => std::mem::replace(&mut self.reader, Peeked::new(Box::new(io::empty()))),
        }
    }

    /// Decompresses the rest of the stream.
    fn unpack(&mut self, packing: Packing) -> Result<(), SourceError> {
        if self.packings.len() == PACKINGS_MAX {
            let what = format!("compressed more than {PACKINGS_MAX} times: decompress it first");
            return Err(SourceError::Format { name: self.name.clone(), what });
        }
        let unpacker = Unpacker::new(self.take_reader(), is_capture).map_err(|source| SourceError::Read {
            name: self.name.clone(),
            offset: self.end_offset(),
            source,
        })?;
        self.reader = Peeked::new(Box::new(unpacker));
        self.packings.push(packing);
        Ok(())
    }

    /// Decompresses the stream from here on, if compressed data begins here.
    pub(super) fn unpack_rest(&mut self) -> Result<bool, SourceError> {
        self.fill(MAGIC_BYTES)?;
        let Some(packing) = Packing::of(self.rest()).filter(|_| self.packings.len() < PACKINGS_MAX) else {
            return Ok(false);
        };
        let reader = self.take_reader();
        self.reader = Peeked::behind(&self.buffer[self.start..self.end], Box::new(reader));
        self.end = self.start;
        self.ended = false;
        self.unpack(packing)?;
        Ok(true)
    }

    /// The compressions: `gzip`, `xz in gzip`; empty if there is none.
    pub(super) fn packings(&self) -> String {
        unpack::names(&self.packings)
    }

    /// Compressed bytes read so far, and the total if it is known.
    pub(super) fn progress(&self) -> (u64, Option<u64>) {
        (self.packed.load(Ordering::Relaxed), self.total_bytes)
    }

    /// Whether the input can wait for more than the next packet. A pipe has only what its writer has written.
    pub(super) fn is_file(&self) -> bool {
        self.total_bytes.is_some()
    }

    /// Offset of the next byte in the uncompressed stream.
    pub(super) fn offset(&self) -> u64 {
        self.base + self.start as u64
    }

    /// Offset after the last byte that was read.
    pub(super) fn end_offset(&self) -> u64 {
        self.base + self.end as u64
    }

    /// The bytes in the buffer that are not used yet.
    #[inline]
    pub(super) fn rest(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Loads as many bytes as the last packet had, some packets ahead. They may be in the cache of another CPU.
    #[inline(always)]
    pub(super) fn prefetch(&self, packet_bytes: usize) {
        /// About a dozen small packets.
        const AHEAD_BYTES: usize = 2048;
        /// Most packets are smaller, and a fixed number of cache lines needs no loop.
        const SMALL_BYTES: usize = 192;
        let ahead = self.start + AHEAD_BYTES;
        let Some(small) = self.buffer.get(ahead..).and_then(<[u8]>::first_chunk::<SMALL_BYTES>) else { return };
        [0, 64, 128].into_iter().for_each(|at| prefetch(&small[at..=at]));
        if packet_bytes > SMALL_BYTES {
            prefetch(&self.buffer[ahead - packet_bytes.min(AHEAD_BYTES)..ahead]);
        }
    }

    #[inline]
    pub(super) fn bytes(&self, at: usize, bytes: usize) -> &[u8] {
        &self.buffer[at..at + bytes]
    }

    /// Uses `bytes` bytes of the buffer. Returns their place in it, which is valid until the next `fill`.
    #[inline]
    pub(super) fn consume(&mut self, bytes: usize) -> usize {
        let at = self.start;
        self.start += bytes;
        assert!(self.start <= self.end, "consumed beyond the buffer");
        at
    }

    /// Goes back by `bytes`, or by as many as the buffer still has.
    pub(super) fn unread(&mut self, bytes: usize) {
        self.start -= bytes.min(self.start);
    }

    /// Reads until the buffer has `bytes`, or the stream ends. Returns the number of bytes in the buffer.
    #[inline]
    pub(super) fn fill(&mut self, bytes: usize) -> Result<usize, SourceError> {
        if self.end - self.start < bytes {
            self.read_more(bytes)?;
        }
        Ok(self.end - self.start)
    }

    /// Makes room for `bytes` bytes. With a second thread, the new buffer has the next bytes already.
    fn make_room(&mut self, bytes: usize) {
        let (behind, from) = (self.start.min(BEHIND_BYTES), self.start.saturating_sub(BEHIND_BYTES));
        let offset = self.base + from as u64;
        if let Some(place) = self.ahead.as_mut().and_then(|ahead| ahead.exchange(&mut self.buffer, from..self.end)) {
            (self.base, self.start, self.end) = (offset - place.start as u64, place.start + behind, place.end);
        } else if self.end - from < from {
            self.move_to_front(from);
        }
        if self.start + bytes > self.buffer.len() {
            self.move_to_front(self.start.saturating_sub(BEHIND_BYTES));
            // Twice the wanted size, so that a slow search does not move the buffer with each step.
            self.buffer.resize(self.buffer.len().max(2 * (self.start + bytes)), 0);
        }
    }

    fn move_to_front(&mut self, from: usize) {
        self.buffer.copy_within(from..self.end, 0);
        (self.base, self.start, self.end) = (self.base + from as u64, self.start - from, self.end - from);
    }

    #[cold]
    fn read_more(&mut self, bytes: usize) -> Result<(), SourceError> {
        let read_bytes_max = match self.packings.is_empty() {
            true if self.end_offset() < BUFFER_BYTES as u64 => BUFFER_BYTES,
            true => READ_BYTES,
            false => UNPACK_BYTES,
        };
        if self.end_offset() >= ALONE_BYTES && !self.ended && std::mem::take(&mut self.wants_thread) {
            match Ahead::start(self.take_reader(), read_bytes_max) {
                Ok(ahead) => self.ahead = Some(ahead),
                Err(reader) => self.reader = reader,
            }
        }
        self.make_room(bytes);
        while self.end - self.start < bytes && !self.ended {
            let room = (self.buffer.len() - self.end).min(read_bytes_max);
            let room = &mut self.buffer[self.end..self.end + room];
            let read = if let Some(ahead) = &mut self.ahead { ahead.read(room) } else { self.reader.read(room) };
            match read {
                Ok(0) => self.ended = true,
                Ok(read) => self.end += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.raw_os_error().is_some() => {
                    let offset = self.end_offset();
                    return Err(SourceError::Read { name: self.name.clone(), offset, source: error });
                }
                Err(error) => {
                    self.ended = true;
                    self.broken = Some(format!("the compressed data is damaged or incomplete: {error}"));
                }
            }
        }
        Ok(())
    }
}

/// Counts the bytes for the progress bar.
struct Counted {
    reader: Box<dyn Read + Send>,
    bytes: Arc<AtomicU64>,
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        // Only a statistic, so it needs no order.
        self.bytes.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

/// Whether a capture begins with these bytes.
fn is_capture(bytes: &[u8]) -> bool {
    bytes
        .first_chunk()
        .is_some_and(|magic| sluice_base::wire::pcap::file_kind(*magic) != sluice_base::wire::pcap::FileKind::Unknown)
}
