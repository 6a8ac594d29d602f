//! Appends a datagram to the open block, as one record.

use super::{Block, Loan, admit};
use crate::units::{Side, StreamId};
use crate::wire::tri::datagram::{self, Datagram};
use crate::wire::tri::fill::RESERVE_BYTES;
use crate::wire::tri::{CHUNK_BYTES, NO_TIME, RECORD_HEADER_BYTES, RangeClass, RecordHeader};

/// Each datagram loads some lines so far after its record. A write that waits for memory stops all later ones.
const AHEAD_BYTES: usize = 2048;
/// Enough for an average datagram of ITCH. With 4, ITCH and OPRA took 1 to 2 % longer, and shorter datagrams no less time.
const AHEAD_LINES: usize = 12;

/// Loads the line so many bytes after the start of a slice. The caller brings it, because this folder has no unsafe code.
pub trait Prefetch: Fn(&[u8], usize) + Copy {}

impl<F: Fn(&[u8], usize) + Copy> Prefetch for F {}

/// A checked datagram that has the next messages of its stream.
#[derive(Clone, Copy)]
pub struct NewDatagram<'a> {
    pub stream: StreamId,
    pub side: Side,
    pub capture_ns: i64,
    /// The sequence of the first new message, and its byte in the datagram.
    pub first: u64,
    pub first_at: usize,
    /// With the bytes of the copies before that message.
    pub datagram: Datagram<'a>,
}

/// The place of a datagram record. The default is in no block.
#[derive(Clone, Copy, Default)]
#[repr(C, packed(4))]
pub struct RecordPlace {
    /// The serial number of the block, from 1.
    block: u64,
    at: u32,
}

impl Loan<'_> {
    /// The datagram at a place, if that is in the open block, and if its record begins with the message `first`.
    #[inline(always)]
    pub fn datagram(&self, RecordPlace { block, at }: RecordPlace, first: u64) -> Option<Datagram<'_>> {
        (block == self.block.serial).then_some(())?;
        let (header, datagram) = Datagram::parse(self.block.buffer.get(at as usize..)?)?;
        (header.sequence == first).then_some(datagram)
    }

    /// As [`Loan::append_held`].
    #[inline(always)]
    pub fn append_held_datagram(&mut self, new: &NewDatagram<'_>, flags: u16, prefetch: impl Prefetch) -> Option<()> {
        let own_flags = self.flags;
        let watched = self.watched.take();
        self.set_flags(flags);

        let place = self.append_datagram(new, prefetch);

        self.set_flags(own_flags);
        self.watched = watched;
        place.map(drop)
    }

    /// As [`Loan::append`].
    #[inline(always)]
    pub fn append_datagram(&mut self, new: &NewDatagram<'_>, prefetch: impl Prefetch) -> Option<RecordPlace> {
        let NewDatagram { side, capture_ns, first, first_at, ref datagram, .. } = *new;
        let Block { fill, buffer, serial, .. } = &mut self.block;
        let fill = &mut **fill;
        let stream = admit(self.streams, new.stream, (side, first, capture_ns), self.watched)?;

        // A train keeps its copies: the envelope of each later packet counts their bytes.
        let header_bytes = datagram.layout.header_bytes();
        let copies_bytes = if datagram.layout.is_train() { 0 } else { first_at - header_bytes };
        let kept = datagram.bytes.get(copies_bytes..)?;
        let kept_at = RECORD_HEADER_BYTES + if datagram.send_ns == NO_TIME { 0 } else { size_of::<i64>() };
        let place = RecordPlace { block: *serial, at: fill.at as u32 };
        let end = fill.at + kept_at + kept.len();
        if end + RESERVE_BYTES > self.end || !Datagram::may_count(datagram.count, kept_at + kept.len()) {
            return None;
        }

        let record = &mut buffer[fill.at..end];
        let body_bytes = (record.len() - RECORD_HEADER_BYTES) as u32;
        let (header, body) = record.split_first_chunk_mut()?;
        // Without a send time, the datagram overwrites this.
        *body.first_chunk_mut()? = datagram.send_ns.to_le_bytes();
        if stream.block != *serial {
            std::hint::cold_path();
            (!fill.has_all_streams()).then_some(())?;
            stream.local = fill.locals.len() as u16;
            fill.include(stream, *serial);
        }
        let first_word = RecordHeader::first_word(body_bytes, datagram::KIND, stream.local, self.flags, side.0);
        *header = RecordHeader::from_words([first_word, first, capture_ns as u64, datagram.word()]);

        let count = u32::from(datagram.count);
        let last = first + u64::from(count - 1);
        fill.at = end;
        fill.chunk_datagram_messages += count;
        fill.chunk_time = (fill.chunk_time.0.min(capture_ns), fill.chunk_time.1.max(capture_ns));
        stream.from_lanes += u64::from(count);
        if fill.note_range(stream.local, RangeClass::Data, (first, last), count) {
            self.end = fill.end_of_packet();
        }

        (0..AHEAD_LINES).for_each(|line| prefetch(record, AHEAD_BYTES + 64 * line));
        let to = &mut record[kept_at..];
        to.copy_from_slice(kept);
        // The header takes the place of the last copies. Cboe's lines have different borders, so its header of one word gets no branch.
        if header_bytes == 8 {
            to[..8].copy_from_slice(&datagram.bytes[..8]);
        } else if copies_bytes > 0 {
            to[..header_bytes].copy_from_slice(&datagram.bytes[..header_bytes]);
        }

        if end - fill.chunk_begin >= CHUNK_BYTES {
            self.close_chunk();
        }
        Some(place)
    }
}
