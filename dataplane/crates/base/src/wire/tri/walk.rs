//! The walk over the records of a chunk. It gives each message of a datagram record as a record of its own.

use super::datagram::Datagram;
use super::{BlockError, RECORD_HEADER_BYTES, RecordHeader};

/// Walks the records of one chunk (or of all records of a block).
#[derive(Clone, Copy, Debug)]
pub struct Records<'a> {
    bytes: &'a [u8],
    record_at: usize,
    /// The stored record at `record_at`, if the walk has given some of its messages.
    open: Option<OpenDatagram<'a>>,
}

#[derive(Clone, Copy, Debug)]
struct OpenDatagram<'a> {
    first: RecordHeader,
    datagram: Datagram<'a>,
    given: u8,
    /// The byte of the next message in the datagram.
    message_at: usize,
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
        Records { bytes, record_at: 0, open: None }
    }

    /// The first byte of the stored record that has the next record.
    #[inline(always)]
    pub fn record_at(&self) -> usize {
        self.record_at
    }

    /// `rest` begins with the current record.
    #[inline(always)]
    fn next_of(&mut self, rest: &'a [u8]) -> Option<(RecordHeader, &'a [u8])> {
        if self.open.is_none() {
            let (head, later) = rest.split_first_chunk::<RECORD_HEADER_BYTES>()?;
            if let Some(header) = RecordHeader::parse(head) {
                let body = later.get(..header.body_bytes as usize)?;
                self.record_at += RECORD_HEADER_BYTES + body.len();
                return Some((header, body));
            }
            let (first, datagram) = Datagram::parse(rest)?;
            self.open = Some(OpenDatagram { first, datagram, given: 0, message_at: datagram.start()? });
        }

        let open = self.open.as_mut()?;
        let (body, next_at) = open.datagram.message(open.message_at)?;
        let sequence = open.first.sequence.wrapping_add(open.given.into());
        let body_bytes = body.len() as u32;
        let header = RecordHeader { sequence, body_bytes, wire_bytes: body_bytes, ..open.first };

        open.given += 1;
        open.message_at = next_at;
        if open.given == open.datagram.count {
            self.record_at += RECORD_HEADER_BYTES + open.first.body_bytes as usize;
            self.open = None;
        }
        Some((header, body))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<(RecordHeader, &'a [u8]), BlockError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let at = self.record_at;
        let rest = self.bytes.get(at..).filter(|rest| !rest.is_empty())?;
        let Some(record) = self.next_of(rest) else {
            self.record_at = self.bytes.len();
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
