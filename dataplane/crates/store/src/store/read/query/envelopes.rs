//! Gives the messages of a query their envelopes.

use super::{Next, Query, QueryResult, Search};
use crate::store::StoreError;
use crate::store::headers::read::BodyPlace;
use crate::wire::framing::envelope::Envelope;

/// A result, and the envelope if it is a message that has one.
pub type Enveloped<'a> = (QueryResult<'a>, Option<Envelope<'a>>);

impl Search {
    /// As [`Search::result`], with the envelope if it `is_wanted`.
    #[inline(always)]
    pub(in crate::store) fn enveloped(&mut self, next: Next, is_wanted: bool) -> Enveloped<'_> {
        let (true, Next::Record(record), Some(block)) = (is_wanted, &next, &self.block) else {
            return (self.result(next), None);
        };
        let chunk = &self.bytes[..];
        let place = BodyPlace { record_at: record.record_at, body: record.body.clone() };
        let sequence = record.header.sequence;

        self.envelopes.get_or_insert_default().seek(chunk, &place, &block.index.1.streams);
        let envelope = self.envelopes.as_ref().and_then(|envelopes| envelopes.envelope(chunk, &place, sequence));
        (self.result(next), envelope)
    }
}

impl Query<'_> {
    /// As [`Query::step`], with the envelope if it `is_wanted`.
    pub fn step_with_envelope(&mut self, is_wanted: bool) -> Result<Option<Enveloped<'_>>, StoreError> {
        Ok(self.search.next(self.reader)?.map(|next| self.search.enveloped(next, is_wanted)))
    }
}
