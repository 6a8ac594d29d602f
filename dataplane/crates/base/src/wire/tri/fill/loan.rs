//! The open block of a writer, lent to the lanes of an arbiter for one run of frames.
//!
//! A lane writes records behind the end of the block. They count only after the lane has checked the whole packet.

use super::{Fill, LastTime, RESERVE_BYTES, Stream, StreamName, copy_body};
use crate::units::{SIDES_MAX, Side, StreamId};
use crate::wire::framing::envelope::{Delimiter, Envelope};
use crate::wire::framing::segment::Messages;
use crate::wire::tri::headers::{CHUNK_BYTES_MAX, DERIVED_ROOM, Headers, derived};
use crate::wire::tri::{CHUNK_BYTES, RECORD_HEADER_BYTES, RangeClass, RecordHeader, RecordKind, RecordMeta};

/// The open block of a writer.
pub struct Block<'a> {
    pub fill: &'a mut Fill,
    pub headers: &'a mut Headers,
    pub buffer: &'a mut [u8],
    pub serial: u64,
    /// The writer's next arrival index, and its count of data records.
    pub totals: [&'a mut u64; 2],
}

/// The parts of a writer that new messages change.
pub struct Loan<'a> {
    block: Block<'a>,
    /// The streams of the feed, by their numbers in its arbiter.
    streams: &'a mut [Option<Stream>],
    /// The flag of the clock that gave all capture times.
    flags: u16,
    /// That clock, if the writer looks for its steps.
    watched: Option<(u16, u32)>,
    /// The records of a packet with a derived header must end before this byte.
    end: usize,
    /// The records of the open chunk that the totals have.
    counted: u32,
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

impl<'a> PacketHeader<'a> {
    /// The header of a packet with this envelope. `None` for an unusual packet of IEX-TP or MoldUDP64, which only the writer can store.
    #[inline(always)]
    pub fn of(envelope: &'a Envelope<'a>) -> Option<PacketHeader<'a>> {
        match envelope.delimiter {
            Delimiter::IexTp | Delimiter::MoldUdp64 => {
                derived(envelope).map(|(length, offset)| PacketHeader::Derived { offset, length })
            }
            _ => Some(PacketHeader::Stored(envelope)),
        }
    }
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
        let record;
        (record, self.free) = std::mem::take(&mut self.free).split_at_mut_checked(RECORD_HEADER_BYTES + body_bytes)?;
        let (header, body) = record.split_first_chunk_mut()?;
        *header = RecordHeader::renumbered(&self.header, sequence, body_bytes as u16);
        Some(body)
    }

    /// Writes a whole record, and returns its body. `None` if it does not fit.
    #[inline(always)]
    pub fn copy(&mut self, sequence: u64, body: &[u8]) -> Option<&'a [u8]> {
        let place = self.record(sequence, body.len())?;
        copy_body(place, body);
        Some(place)
    }
}

impl<'a> Loan<'a> {
    #[inline]
    pub fn new(
        block: Block<'a>,
        streams: &'a mut [Option<Stream>],
        flags: u16,
        watched: Option<(u16, u32)>,
    ) -> Loan<'a> {
        let (end, counted) = (block.fill.end_of_packet(DERIVED_ROOM), block.fill.chunk_records);
        Loan { block, streams, flags, watched, end, counted }
    }

    /// Appends a packet: `write` writes a record for each of its `messages`. `None`, and no record, if that fails or if the writer must take
    /// the packet itself: at the end of a block, at a step of the clock, and among the numbers of a repair.
    #[inline(always)]
    pub fn append(
        &mut self,
        packet: &NewPacket<'_>,
        messages: Messages<'_>,
        write: impl FnOnce(&mut FreeSpace<'_>) -> Option<()>,
    ) -> Option<()> {
        let (block, framing, count) = (messages.rest(), messages.framing(), packet.count as usize);
        let bytes = move || {
            let mut messages = Messages::new(block, framing);
            let is_whole = messages.by_ref().take(count).count() == count && messages.rest().is_empty();
            is_whole.then_some(block.len())
        };
        self.append_checked(packet, self.watched, bytes, write)
    }

    /// As [`Loan::append`], for a packet that has waited in the reorder window. Its capture time is by the clock with these `flags`, and
    /// shows no step of that clock: later packets may be in the store already.
    #[inline(always)]
    pub fn append_held(
        &mut self,
        packet: &NewPacket<'_>,
        flags: u16,
        bytes_max: usize,
        write: impl FnOnce(&mut FreeSpace<'_>) -> Option<()>,
    ) -> Option<()> {
        let own = self.flags;
        self.set_flags(flags);
        let appended = self.append_checked(packet, None, || Some(bytes_max), write);
        self.set_flags(own);
        appended
    }

    #[inline(always)]
    fn set_flags(&mut self, flags: u16) {
        if flags != self.flags {
            std::hint::cold_path();
            self.count();
            self.flags = flags;
        }
    }

    /// `bytes` gives the most bytes of the messages; `None` if `write` would find the packet damaged.
    #[inline(always)]
    fn append_checked(
        &mut self,
        packet: &NewPacket<'_>,
        watched: Option<(u16, u32)>,
        bytes: impl FnOnce() -> Option<usize>,
        write: impl FnOnce(&mut FreeSpace<'_>) -> Option<()>,
    ) -> Option<()> {
        let NewPacket { side, first, count, capture_ns, send_ns, .. } = *packet;
        let (Block { fill, headers, buffer, serial, .. }, flags) = (&mut self.block, self.flags);
        let stream =
            self.streams.get_mut(packet.stream.0 as usize)?.as_mut().filter(|it| first >= it.repaired_below)?;
        if let Some(clock) = watched {
            let (time, last) = (LastTime { capture_ns, clock }, &mut stream.times[side.index() % SIDES_MAX]);
            *last = Some(time).filter(|time| !time.steps_back(*last))?;
        }
        let entry_room = match packet.header {
            PacketHeader::Stored(envelope) if !headers.has_last(envelope, send_ns) => {
                Some(headers.set_if_room(envelope)?)
            }
            _ => None,
        };
        let room = entry_room.unwrap_or(DERIVED_ROOM);
        if stream.block != *serial {
            stream.local = fill.add_stream_for(&stream.name, bytes, count, room)?;
            stream.block = *serial;
            self.end = fill.end_of_packet(DERIVED_ROOM);
        }
        let end = entry_room.map_or(self.end, |room| fill.end_of_packet(room));
        let meta = RecordMeta { flags, send_ns, ..RecordMeta::message(stream.name.id, side, first, capture_ns) };
        let header = super::record_header(stream.local, &meta, 0).encode();
        let mut space = FreeSpace { free: buffer.get_mut(fill.at..end)?, header };
        write(&mut space)?;

        fill.at = end - space.free.len();
        stream.from_lanes += u64::from(count);
        let (local, last) = (stream.local, first + u64::from(count - 1));
        match packet.header {
            PacketHeader::Derived { offset, length } => {
                if !fill.continue_range(headers, local, (count, last), (offset, length), capture_ns) {
                    std::hint::cold_path();
                    fill.begin_range(headers, local, (count, first), (offset, length), capture_ns);
                    self.end = fill.end_of_packet(DERIVED_ROOM);
                }
            }
            PacketHeader::Stored(_) => {
                match entry_room {
                    Some(_) => fill.note_packet(headers, local, &{ meta }, count),
                    None => headers.start(fill.chunk_records, capture_ns),
                }
                fill.note_range(local, RangeClass::Data, (first, last), count);
                self.end = fill.end_of_packet(DERIVED_ROOM);
            }
        }
        if capture_ns < fill.chunk_time.0 {
            std::hint::cold_path();
            fill.chunk_time.0 = capture_ns;
        }
        fill.chunk_time.1 = fill.chunk_time.1.max(capture_ns);
        fill.chunk_records += count;
        if fill.at - fill.chunk_begin >= CHUNK_BYTES {
            self.close_chunk();
        }
        Some(())
    }

    #[cold]
    fn close_chunk(&mut self) {
        self.count();
        self.block.fill.close_chunk(self.block.buffer, self.block.headers);
        (self.end, self.counted) = (self.block.fill.end_of_packet(DERIVED_ROOM), 0);
    }

    #[inline]
    fn count(&mut self) {
        let records = self.block.fill.chunk_records - self.counted;
        self.counted = self.block.fill.chunk_records;
        self.block.fill.count(RecordKind::Message, self.flags, records);
        self.block.totals.iter_mut().for_each(|total| **total += u64::from(records));
    }
}

impl Drop for Loan<'_> {
    #[inline]
    fn drop(&mut self) {
        self.count();
    }
}

impl Fill {
    /// The records of a packet must end before this byte. Then the packet stays in one chunk, and its header finds `room`.
    #[inline(always)]
    fn end_of_packet(&self, room: usize) -> usize {
        self.records_end().saturating_sub(room).min(self.chunk_begin + CHUNK_BYTES_MAX)
    }

    /// Adds a stream to the block, if its packet is sure to follow.
    #[cold]
    fn add_stream_for(
        &mut self,
        name: &StreamName,
        bytes: impl FnOnce() -> Option<usize>,
        count: u32,
        room: usize,
    ) -> Option<u16> {
        let end = self.at + count as usize * RECORD_HEADER_BYTES + bytes()? + RESERVE_BYTES;
        (end <= self.end_of_packet(room) && !self.has_all_streams()).then(|| self.add_stream(name))
    }

    /// The usual packet continues the range and the offsets of its stream in the chunk. Returns false, and changes nothing, for others.
    #[inline(always)]
    fn continue_range(
        &mut self,
        headers: &mut Headers,
        local: u16,
        (count, last): (u32, u64),
        (offset, length): (u64, u16),
        capture_ns: i64,
    ) -> bool {
        const DATA: usize = RangeClass::Data as usize;
        let Some(stream) = self.locals.get_mut(usize::from(local)) else { return false };
        let is_next = stream.next_offset == offset && stream.chunk_tag[DATA] == self.chunks.len() as u32 + 1;
        let (true, Some(range)) = (is_next, self.ranges.get_mut(stream.range[DATA] as usize)) else { return false };
        (range.count, range.max) = (range.count + count, range.max.max(last));
        stream.next_offset = offset + u64::from(length);
        headers.start(self.chunk_records, capture_ns);
        true
    }

    #[inline(never)]
    fn begin_range(
        &mut self,
        headers: &mut Headers,
        local: u16,
        (count, first): (u32, u64),
        header: (u64, u16),
        capture_ns: i64,
    ) {
        let next_offset = &mut self.locals[usize::from(local)].next_offset;
        headers.note_derived(self.chunk_records, capture_ns, header, next_offset, &mut self.index_bytes);
        self.note_range(local, RangeClass::Data, (first, first + u64::from(count - 1)), count);
    }
}
