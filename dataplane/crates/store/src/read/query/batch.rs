//! Records that follow each other in an answer, and are in memory together. Each reader of a store gets its records in batches.

use std::ops::Range;

use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::tri::datagram::Datagram;
use sluice_base::wire::tri::{RecordHeader, StampSource};

use super::{FoundRecord, QueryResult};
use crate::headers::read::{BodyPlace, ChunkEnvelopes};
use crate::segments::scan::Damage;

/// The next records, or selected records that the store cannot give.
pub type Step<'a> = Result<Batch<'a>, Box<Damage>>;

/// A result, and the envelope if it is a message that has one.
pub type Enveloped<'a> = (QueryResult<'a>, Option<Envelope<'a>>);

/// A record without its body.
#[derive(Clone, Copy)]
pub struct Located {
    pub header: RecordHeader,
    pub arrival: u64,
    pub stream: u32,
    /// The first byte of the stored record that has the body, and that of the body.
    pub(super) record_at: u32,
    pub(super) body_at: u32,
}

impl Located {
    /// A record that is in no chunk.
    #[inline(always)]
    pub fn new(stream: usize, arrival: u64, header: RecordHeader, body_at: usize) -> Located {
        Located { header, arrival, stream: stream as u32, record_at: 0, body_at: body_at as u32 }
    }

    /// Its place in the bytes of its batch.
    #[inline(always)]
    pub fn body(&self) -> Range<usize> {
        self.body_at as usize..self.body_at as usize + self.header.body_bytes as usize
    }
}

/// At least one record.
pub struct Batch<'a> {
    pub records: &'a [Located],
    pub bytes: &'a [u8],
    pub stamp_source: StampSource,
    pub clock_epoch: u8,
    pub(super) envelopes: Envelopes<'a>,
    /// The capture time that fits its place in the order of the numbers. `None` if each record is at its own time.
    pub reached_ns: Option<i64>,
}

pub(super) enum Envelopes<'a> {
    /// The bytes are a chunk. With the stream table of its block.
    OfChunk(&'a mut ChunkEnvelopes, &'a [(u32, String)]),
    Given(Option<Envelope<'a>>),
}

impl<'a> Batch<'a> {
    /// Records that are in no chunk. They all have this envelope.
    pub fn new(records: &'a [Located], bytes: &'a [u8], envelope: Option<Envelope<'a>>) -> Batch<'a> {
        let envelopes = Envelopes::Given(envelope);
        Batch { records, bytes, stamp_source: StampSource::default(), clock_epoch: 0, envelopes, reached_ns: None }
    }

    /// The body of one of its records.
    #[inline(always)]
    pub fn body(&self, record: &Located) -> &'a [u8] {
        &self.bytes[record.body()]
    }

    /// One of its records, with the body.
    #[inline(always)]
    pub fn found(&self, record: &Located) -> FoundRecord<'a> {
        let (stamp_source, clock_epoch) = (self.stamp_source, self.clock_epoch);
        let Located { header, arrival, stream, .. } = *record;
        FoundRecord { stream: stream as usize, arrival, header, body: self.body(record), stamp_source, clock_epoch }
    }

    #[inline(always)]
    pub fn iter(&self) -> impl Iterator<Item = FoundRecord<'a>> {
        self.records.iter().map(
            #[inline(always)]
            |record| self.found(record),
        )
    }

    /// The envelope of one of its records. Ask in the order of the records.
    #[inline]
    pub fn envelope(&mut self, record: &Located) -> Option<Envelope<'_>> {
        match &mut self.envelopes {
            Envelopes::OfChunk(envelopes, keys) => envelope_in(self.bytes, record, envelopes, keys),
            Envelopes::Given(envelope) => *envelope,
        }
    }

    /// The stored datagram that begins with the record at an index, if the batch has all of its messages.
    #[inline(always)]
    pub(crate) fn datagram(&self, index: usize) -> Option<Datagram<'a>> {
        let first = self.records.get(index).filter(|_| matches!(self.envelopes, Envelopes::OfChunk(..)))?;
        let (_, datagram) = Datagram::parse(&self.bytes[first.record_at as usize..])?;
        let last = self.records.get(index + usize::from(datagram.count) - 1)?;
        (last.record_at == first.record_at).then_some(datagram)
    }
}

#[inline]
fn envelope_in<'a>(
    chunk: &'a [u8],
    record: &Located,
    envelopes: &'a mut ChunkEnvelopes,
    keys: &[(u32, String)],
) -> Option<Envelope<'a>> {
    let place = BodyPlace { record_at: record.record_at as usize, body: record.body() };
    envelopes.seek(chunk, &place, keys);
    envelopes.envelope(chunk, &place, record.header.sequence)
}

/// The damage of a step, or its only record.
#[inline(always)]
pub(crate) fn single(step: Step<'_>, with_envelope: bool) -> Enveloped<'_> {
    let batch = match step {
        Ok(batch) => batch,
        Err(damage) => return (QueryResult::Damage(damage), None),
    };
    let record = &batch.records[0];
    let found = QueryResult::Record(batch.found(record));
    match batch.envelopes {
        _ if !with_envelope => (found, None),
        Envelopes::OfChunk(envelopes, keys) => (found, envelope_in(batch.bytes, record, envelopes, keys)),
        Envelopes::Given(envelope) => (found, envelope),
    }
}
