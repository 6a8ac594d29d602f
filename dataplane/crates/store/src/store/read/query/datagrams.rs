//! Takes the messages of a datagram record in one piece. Never does: take a message that the search would not give next.

use std::ops::Range;

use super::{Located, Search, selected};
use crate::store::read::reader::Reader;
use crate::wire::framing::envelope::{Delimiter, range_in};
use crate::wire::packet::UdpHeader;
use crate::wire::tri::datagram::Datagram;
use crate::wire::tri::{Bookmark, RecordHeader};

/// A stored datagram whose messages are all selected.
pub(crate) struct WholeDatagram<'a> {
    /// The stream's place in the answer.
    pub stream: usize,
    /// The header of its first message. The others have the same side and times, and the next sequences.
    pub first: RecordHeader,
    /// At least 1.
    pub messages: u8,
    pub delimiter: Delimiter,
    /// The UDP payload.
    pub payload: &'a [u8],
}

/// Such a datagram in the memory of a search.
pub(crate) struct LocatedDatagram {
    pub sequence_last: u64,
    pub arrival_last: u64,
    messages: u8,
    delimiter: Delimiter,
    /// It ends where the record ends.
    payload: Range<usize>,
}

impl Search {
    /// The datagram that begins with the last result, if the search has selected all of it.
    #[inline(always)]
    pub(crate) fn datagram_of(&self, reader: &Reader, first: &Located) -> Option<LocatedDatagram> {
        let (stored, datagram) = Datagram::parse(&self.bytes[first.record_at..])?;
        // Each single message can be a hidden copy.
        if stored.sequence != first.header.sequence || !self.block.as_ref()?.copies.is_empty() {
            return None;
        }

        // A selection is a range, so it has all messages between two of its own.
        let further = u64::from(datagram.count - 1);
        let last = RecordHeader { sequence: stored.sequence.checked_add(further)?, ..stored };
        let arrival_last = first.arrival + further;
        if !self.selects().any(|select| selected(select, first.stream, arrival_last, &last, &[])) {
            return None;
        }

        // The highest message of a stream comes alone, because it decides about the end packet.
        let (_, highest) = reader.streams()[first.stream].sequences?;
        if last.sequence >= highest {
            return None;
        }

        let payload = datagram.payload().filter(|payload| payload.len() <= UdpHeader::PAYLOAD_BYTES_MAX)?;
        Some(LocatedDatagram {
            sequence_last: last.sequence,
            arrival_last,
            messages: datagram.count,
            delimiter: datagram.layout.delimiter(),
            payload: range_in(&self.bytes, payload),
        })
    }

    /// Moves behind the datagram of [`Search::datagram_of`]. `stream` is the place of its stream in the answer.
    #[inline(always)]
    pub(crate) fn take_datagram(
        &mut self,
        stream: usize,
        first: &Located,
        datagram: LocatedDatagram,
    ) -> WholeDatagram<'_> {
        let LocatedDatagram { arrival_last, messages, delimiter, payload, .. } = datagram;
        let block = self.block.as_mut().expect("a record is in a block");
        block.at = Bookmark::at_record(payload.end);
        block.arrival = arrival_last + 1;

        WholeDatagram { stream, first: first.header, messages, delimiter, payload: &self.bytes[payload] }
    }
}
