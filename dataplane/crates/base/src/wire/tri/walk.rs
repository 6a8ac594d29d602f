//! The walk over the records of a chunk. It gives each message of a datagram record as a record of its own.

use super::datagram::Datagram;
use super::{BlockError, RECORD_HEADER_BYTES, RecordHeader};

/// Walks the records of one chunk (or of all records of a block).
#[derive(Clone, Copy, Debug)]
pub struct Records<'a> {
    bytes: &'a [u8],
    bookmark: Bookmark,
}

/// Where a walk continues.
#[derive(Clone, Copy, Default, Debug)]
pub struct Bookmark {
    /// The first byte of the stored record.
    pub record_at: usize,
    /// The messages of a datagram record that the walk has given. If there are any: the byte of the next one in the datagram.
    given: u8,
    message_at: u32,
}

impl Bookmark {
    #[inline(always)]
    pub fn at_record(record_at: usize) -> Bookmark {
        Bookmark { record_at, given: 0, message_at: 0 }
    }
}

/// The bytes of the stored record at the start of `bytes`, of any kind. `None` if it does not fit.
#[inline(always)]
pub fn record_bytes(bytes: &[u8]) -> Option<usize> {
    let body_bytes = u32::from_le_bytes(*bytes.first_chunk()?) as usize & super::BODY_BYTES_MAX;
    Some(RECORD_HEADER_BYTES + body_bytes).filter(|all| *all <= bytes.len())
}

impl<'a> Records<'a> {
    /// A walk over `bytes`, which begin with a record.
    pub fn new(bytes: &'a [u8]) -> Records<'a> {
        Records::resumed(bytes, Bookmark::default())
    }

    /// A walk that continues at an earlier [bookmark](Records::bookmark).
    #[inline(always)]
    pub fn resumed(bytes: &'a [u8], bookmark: Bookmark) -> Records<'a> {
        Records { bytes, bookmark }
    }

    #[inline(always)]
    pub fn bookmark(&self) -> Bookmark {
        self.bookmark
    }

    /// `rest` begins with the current record.
    #[inline(always)]
    fn next_of(&mut self, rest: &'a [u8]) -> Option<(RecordHeader, &'a [u8])> {
        let (head, later) = rest.split_first_chunk::<RECORD_HEADER_BYTES>()?;
        let Some(header) = RecordHeader::parse(head) else { return self.next_of_datagram(rest) };

        let body = later.get(..header.body_bytes as usize)?;
        self.bookmark.record_at += RECORD_HEADER_BYTES + body.len();
        Some((header, body))
    }

    #[inline(always)]
    fn next_of_datagram(&mut self, rest: &'a [u8]) -> Option<(RecordHeader, &'a [u8])> {
        let Bookmark { record_at, given, message_at } = self.bookmark;
        let (first, datagram) = Datagram::parse(rest)?;
        let (body, next_at) = datagram.message(if given == 0 { datagram.start()? } else { message_at as usize })?;

        self.bookmark = match given + 1 {
            given if given < datagram.count => Bookmark { record_at, given, message_at: next_at as u32 },
            _ => Bookmark::at_record(record_at + RECORD_HEADER_BYTES + first.body_bytes as usize),
        };

        let sequence = first.sequence.wrapping_add(given.into());
        let body_bytes = body.len() as u32;
        Some((RecordHeader { sequence, body_bytes, wire_bytes: body_bytes, ..first }, body))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<(RecordHeader, &'a [u8]), BlockError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let at = self.bookmark.record_at;
        let rest = self.bytes.get(at..).filter(|rest| !rest.is_empty())?;
        let Some(record) = self.next_of(rest) else {
            self.bookmark = Bookmark::at_record(self.bytes.len());
            return Some(Err(BlockError::Record(at as u32)));
        };
        Some(Ok(record))
    }
}

/// A stored record, as the index of its block counts it.
#[derive(Clone, Copy, Debug)]
pub struct IndexedRecord {
    /// For a datagram, it has the sequence of the first message.
    pub header: RecordHeader,
    pub sequence_last: u64,
    /// The records that [`Records`] gives for it.
    pub count: u32,
}

/// Checks the same as [`Records`], but takes a datagram in one step.
#[inline(always)]
pub fn for_each_indexed(bytes: &[u8], mut visit: impl FnMut(IndexedRecord)) -> Result<(), BlockError> {
    let mut at = 0;
    while at < bytes.len() {
        let Some(record) = IndexedRecord::parse(&bytes[at..]) else { return Err(BlockError::Record(at as u32)) };
        at += RECORD_HEADER_BYTES + record.header.body_bytes as usize;
        visit(record);
    }
    Ok(())
}

impl IndexedRecord {
    #[inline(always)]
    fn parse(bytes: &[u8]) -> Option<IndexedRecord> {
        let (head, later) = bytes.split_first_chunk::<RECORD_HEADER_BYTES>()?;
        if let Some(header) = RecordHeader::parse(head) {
            let sequence_last = header.sequence_last(later.get(..header.body_bytes as usize)?);
            return Some(IndexedRecord { header, sequence_last, count: 1 });
        }

        let (header, datagram) = Datagram::parse(bytes)?;
        datagram.after(datagram.start()?, datagram.count)?;
        let sequence_last = header.sequence.wrapping_add(u64::from(datagram.count) - 1);
        Some(IndexedRecord { header, sequence_last, count: datagram.count.into() })
    }
}
