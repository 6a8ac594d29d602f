//! The open block of a writer, lent to the lanes of an arbiter for one run of frames.
//!
//! A lane writes records behind the end of the block. They count only after the lane has checked the whole packet.

use super::{Fill, LastTime, RESERVE_BYTES, RecordMeta, Stream};
use crate::units::{Side, StreamId};
use crate::wire::framing::envelope::Envelope;
use crate::wire::tri::headers::{CHUNK_BYTES_MAX, DERIVED_ROOM, Headers};
use crate::wire::tri::{CHUNK_BYTES, RECORD_HEADER_BYTES, RangeClass, RecordHeader, RecordKind};

/// The parts of a writer that new messages change.
pub struct Loan<'a> {
    pub fill: &'a mut Fill,
    pub headers: &'a mut Headers,
    pub buffer: &'a mut [u8],
    /// The serial number of the block.
    pub block: u64,
    /// The streams of the feed, by their numbers in its arbiter.
    pub streams: &'a mut [Option<Stream>],
    /// The flag of the clock that gave all capture times.
    pub flags: u16,
    /// That clock, if the writer looks for its steps.
    pub watched: Option<(u16, u32)>,
    /// The writer's next arrival index, and its count of data records.
    pub totals: [&'a mut u64; 2],
    /// Records that these and the block's totals do not have yet.
    pub uncounted: u32,
}

/// A whole packet whose messages are the next ones of their stream.
#[derive(Clone, Copy)]
pub struct NewPacket<'a> {
    pub stream: StreamId,
    pub side: Side,
    pub first: u64,
    /// At least 1.
    pub count: u32,
    pub capture_ns: i64,
    pub send_ns: i64,
    pub header: PacketHeader<'a>,
}

/// What the block keeps of a packet's header.
#[derive(Clone, Copy)]
pub enum PacketHeader<'a> {
    /// It follows from the records, and from IEX-TP's stream offset and payload length. MoldUDP64 has zeros here.
    Derived {
        offset: u64,
        length: u16,
    },
    Stored(&'a Envelope<'a>),
}

/// The free bytes of the open chunk, and the header of the next record.
pub struct FreeSpace<'a> {
    free: &'a mut [u8],
    header: [u8; RECORD_HEADER_BYTES],
}

impl<'a> FreeSpace<'a> {
    /// Begins a record, and returns the place of its body, which is a part of a datagram. `None` if it does not fit.
    #[inline(always)]
    pub fn record(&mut self, sequence: u64, body_bytes: usize) -> Option<&'a mut [u8]> {
        let (header, rest) = std::mem::take(&mut self.free).split_first_chunk_mut()?;
        let body;
        (body, self.free) = rest.split_at_mut_checked(body_bytes)?;
        *header = RecordHeader::renumbered(&self.header, sequence, body_bytes as u16);
        Some(body)
    }
}

impl Loan<'_> {
    /// Appends a packet: `write` writes a record for each message. `None`, and no change, if it fails or if the writer must take the packet
    /// itself: at the end of a block, and at a step of the clock.
    #[inline(always)]
    pub fn append(
        &mut self,
        packet: &NewPacket<'_>,
        write: impl FnOnce(&mut FreeSpace<'_>) -> Option<()>,
    ) -> Option<()> {
        let NewPacket { side, first, count, capture_ns, send_ns, .. } = *packet;
        let (fill, stream) = (&mut *self.fill, self.streams.get_mut(packet.stream.0 as usize)?.as_mut()?);
        let time = self.watched.map(|clock| LastTime { capture_ns, clock });
        if time.is_some_and(|time| time.steps_back(stream.times[side.index()])) {
            return None;
        }
        let is_in_block = stream.block == self.block;
        let local = if is_in_block { stream.local } else { fill.next_local()? };
        let meta = RecordMeta {
            side,
            flags: self.flags,
            send_ns,
            ..RecordMeta::message(stream.name.id, side, first, capture_ns)
        };
        let end = fill.end_of_packet(self.headers, packet.header)?;
        let header = super::record_header(local, &RecordMeta { sequence: 0, ..meta }, 0).encode();
        let mut space = FreeSpace { free: self.buffer.get_mut(fill.at..end)?, header };
        write(&mut space)?;

        fill.at = end - space.free.len();
        if !is_in_block {
            (stream.block, stream.local) = (self.block, fill.add_stream(&stream.name));
        }
        if let Some(time) = time {
            stream.times[side.index()] = time;
        }
        stream.from_lanes += u64::from(count);
        match packet.header {
            PacketHeader::Derived { offset, length } => {
                let (next, index_bytes) = (&mut fill.locals[usize::from(local)].next_offset, &mut fill.index_bytes);
                self.headers.note_derived(fill.chunk_records, capture_ns, (offset, length), next, index_bytes);
            }
            PacketHeader::Stored(_) => fill.note_packet(self.headers, local, &meta, count),
        }
        fill.note_range(local, RangeClass::Data, (first, first + u64::from(count - 1)), count);
        fill.chunk_time = (fill.chunk_time.0.min(capture_ns), fill.chunk_time.1.max(capture_ns));
        fill.chunk_records += count;
        self.uncounted += count;
        if fill.at - fill.chunk_begin >= CHUNK_BYTES {
            self.close_chunk();
        }
        Some(())
    }

    #[cold]
    fn close_chunk(&mut self) {
        self.count();
        self.fill.close_chunk(self.buffer, self.headers);
    }

    #[inline]
    fn count(&mut self) {
        let records = std::mem::take(&mut self.uncounted);
        self.fill.count(RecordKind::Message, self.flags, records);
        self.totals.iter_mut().for_each(|total| **total += u64::from(records));
    }
}

impl Drop for Loan<'_> {
    #[inline]
    fn drop(&mut self) {
        self.count();
    }
}

impl Fill {
    /// The place that the next new stream gets in the block.
    #[inline(always)]
    fn next_local(&self) -> Option<u16> {
        (!self.has_all_streams()).then_some(self.locals.len() as u16)
    }

    /// The records of a packet must end before this byte. Then the packet stays in one chunk, and its header finds space.
    #[inline(always)]
    fn end_of_packet(&self, headers: &mut Headers, header: PacketHeader<'_>) -> Option<usize> {
        let room = match header {
            PacketHeader::Derived { .. } => DERIVED_ROOM,
            PacketHeader::Stored(envelope) => {
                headers.set(Some(envelope));
                Some(headers.room()).filter(|room| *room > 0)?
            }
        };
        let block_end = self.capacity.checked_sub(self.index_bytes + RESERVE_BYTES + room)?;
        Some(block_end.min(self.chunk_begin + CHUNK_BYTES_MAX))
    }
}
