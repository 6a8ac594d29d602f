//! Rearranges the records of a block so that zstd makes them smaller, and in less time. `docs/formats/tri.md` describes each byte.
//!
//! Messages of one length mostly have one layout. So they form a table, which is written column by column (`tables.rs`).
//! The headers of the records become differences from the earlier ones (`heads.rs`).
//!
//! Never does: know a protocol, or change a byte. [`restore`] gives the same records back, so their checksums still hold.

mod heads;
mod numbers;
mod tables;

use self::heads::{Head, History};
use self::tables::{PieceReader, PieceWriter};
use super::datagram::{self, Datagram};
use super::{BODY_BYTES_MAX, NO_TIME, RECORD_HEADER_BYTES, RecordHeader, record_bytes};

/// The sections are heads, times, lengths and tables. Their bytes have different statistics, so each is compressed alone.
pub const SECTIONS: usize = 4;

/// The memory for the sections of one block. It is reused.
#[derive(Default)]
pub struct Columns {
    heads: Vec<u8>,
    times: Vec<u8>,
    pieces: PieceWriter,
}

impl Columns {
    /// It has so many buffers, and fills none with more than a block.
    pub const BUFFERS: u64 = 5;

    /// The sections for these records. `None` if a record is invalid, or if the sections would be longer than the records.
    pub fn arrange(&mut self, records: &[u8]) -> Option<[&[u8]; SECTIONS]> {
        self.heads.clear();
        self.times.clear();
        self.pieces.clear();

        let mut history = History::default();
        let mut rest = records;
        while !rest.is_empty() {
            let head = match Datagram::parse(rest) {
                Some((first, datagram)) => {
                    rest = &rest[RECORD_HEADER_BYTES + first.body_bytes as usize..];
                    self.cut_datagram(&first, &datagram)?
                }
                None => self.cut_plain(&mut rest)?,
            };
            history.write(&head, &mut self.heads, &mut self.times)?;
        }

        let [lengths, tables] = self.pieces.finish();
        let sections = [&self.heads, &self.times, lengths, tables];
        (sections.iter().map(|section| section.len()).sum::<usize>() <= records.len()).then_some(sections)
    }

    /// Takes the next record, and those after it that only count on: the messages of one packet. Each body is a piece.
    #[inline(always)]
    fn cut_plain(&mut self, rest: &mut &[u8]) -> Option<Head> {
        let mut head = Head::of_plain(rest.first_chunk()?)?;
        while let Some(bytes) = record_bytes(rest).filter(|_| head.count < u8::MAX) {
            let (header, body) = rest[..bytes].split_first_chunk()?;
            if *header != head.record_header(head.count, body.len(), head.send_ns as u64) {
                break;
            }
            self.pieces.push(body);
            head.count += 1;
            *rest = &rest[bytes..];
        }
        (head.count > 0).then_some(head)
    }

    /// The pieces of a datagram are its header and each message, or each packet of a train. The last one has the padding too.
    #[inline(always)]
    fn cut_datagram(&mut self, first: &RecordHeader, datagram: &Datagram<'_>) -> Option<Head> {
        let head = Head::of_datagram(first, datagram);
        let pieces = pieces_of_datagram(&head);

        let mut at = 0;
        for number in 0..pieces {
            let end = match number {
                _ if number + 1 == pieces => datagram.bytes.len(),
                0 if !head.layout.is_train() => head.layout.header_bytes(),
                _ => datagram.message(at)?.1,
            };
            toggle_known(&head, number, self.pieces.push(datagram.bytes.get(at..end)?));
            at = end;
        }
        Some(head)
    }
}

#[inline(always)]
fn pieces_of_datagram(head: &Head) -> usize {
    match head.layout {
        layout if layout.is_train() => usize::from(head.index) + usize::from(head.count),
        layout if layout.is_whole() => 2,
        _ => 1 + usize::from(head.count),
    }
}

/// Takes sequence and send time out of a piece that begins with a packet's header, or puts them back.
#[inline(always)]
fn toggle_known(head: &Head, number: usize, piece: &mut [u8]) {
    if number == 0 || head.layout.is_train() {
        let sequence = head.sequence.wrapping_sub(head.index.into()).wrapping_add(number as u64);
        head.layout.known().toggle(piece, sequence, head.send_ns);
    }
}

/// Fills `records` from the sections, which it overwrites. `None` unless they give exactly so many bytes.
pub fn restore(sections: [&mut [u8]; SECTIONS], records: &mut [u8]) -> Option<()> {
    let [heads, times, lengths, tables] = sections;
    let mut heads = &*heads;
    let mut times = &*times;
    let mut pieces = PieceReader::new(lengths, tables, records)?;

    let mut history = History::default();
    let mut free = records;
    while !heads.is_empty() {
        let head = history.read(&mut heads, &mut times)?;
        match head.kind {
            datagram::KIND => join_datagram(&head, &mut pieces, &mut free)?,
            _ => join_plain(&head, &mut pieces, &mut free)?,
        }
    }
    (free.is_empty() && times.is_empty() && pieces.is_empty()).then_some(())
}

#[inline(always)]
fn join_plain(head: &Head, pieces: &mut PieceReader<'_>, free: &mut &mut [u8]) -> Option<()> {
    for number in 0..head.count {
        let body = pieces.next_piece()?;
        append(free, &head.record_header(number, body.len(), head.send_ns as u64))?;
        append(free, body)?;
    }
    Some(())
}

#[inline(always)]
fn join_datagram(head: &Head, pieces: &mut PieceReader<'_>, free: &mut &mut [u8]) -> Option<()> {
    let Head { layout, count, index, send_ns, .. } = *head;
    let header = free.split_off_mut(..RECORD_HEADER_BYTES)?;
    let free_bytes = free.len();

    if send_ns != NO_TIME {
        append(free, &send_ns.to_le_bytes())?;
    }
    for number in 0..pieces_of_datagram(head) {
        toggle_known(head, number, append(free, pieces.next_piece()?)?);
    }

    let body_bytes = Some(free_bytes - free.len()).filter(|bytes| *bytes <= BODY_BYTES_MAX)?;
    let word = Datagram { layout, count, index, send_ns, bytes: &[] }.word();
    header.copy_from_slice(&head.record_header(0, body_bytes, word));
    Some(())
}

/// Copies bytes to the start of the free ones, and returns the copy.
#[inline(always)]
fn append<'a>(free: &mut &'a mut [u8], bytes: &[u8]) -> Option<&'a mut [u8]> {
    let place = free.split_off_mut(..bytes.len())?;
    super::fill::copy_body(place, bytes);
    Some(place)
}
