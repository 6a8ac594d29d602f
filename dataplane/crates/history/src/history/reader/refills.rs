//! Continues a stream whose lost records a repair has stored again, if the reader's position does not name that stream.
//!
//! The place of the lost records shows whether the earlier reader has had them. In doubt, they come again.
//! A position of 0.7.0 names no ended streams at all, so there the capture times decide too.

use super::part::OWN;
use super::{Begin, Host, Reader};
use crate::history::Position;
use crate::history::stored::StoredRecords;
use crate::store::{LostStream, RepairedRuns, StoreError};
use crate::wire::tri::RangeClass;

impl<H: Host> Reader<H> {
    /// The sequence at which an unknown stream continues, if its next messages replace lost records.
    pub(super) fn first_of_refill(
        &mut self,
        runs: &RepairedRuns,
        key: &str,
        begin: &Begin,
    ) -> Result<Option<u64>, StoreError> {
        let refill = runs.refill(key);
        let first = refill.map(|refill| refill.first);
        let Begin::After(position) = begin else { return Ok(first) };
        if !self.is_repaired_since_position(key) {
            return Ok(first);
        }

        // The spans have the times of this host's clock. A refill has those of the repair's source.
        let lost = self.store.parts[OWN].records.as_ref().and_then(|records| records.lost(key));
        let next = match (lost, refill) {
            (Some(lost), _) if Some(lost.ends.1) <= position.arrival => Some(lost.numbers.1.saturating_add(1)),
            _ if !self.streams.lacks_ended => None,
            (None, None) => None,
            (Some(lost), _) if self.is_unread(&lost, position) => None,
            (Some(lost), _) if lost.times.1 < position.capture_ns => Some(lost.numbers.1.saturating_add(1)),
            (Some(lost), _) => self.first_after(key, position)?.min(Some(lost.numbers.1.saturating_add(1))),
            (None, Some(refill)) => self.first_after(key, position)?.min(Some(refill.end)),
        };
        Ok(first.max(next.map(|next| next.max(self.next_before_place(key)))))
    }

    /// Whether a stream has records that the position's reader did not know of. It has named what it returned of the others.
    fn is_repaired_since_position(&self, key: &str) -> bool {
        let known_to = self.later_repairs.settled_to().unwrap_or(0);
        let is_new = |records: &StoredRecords| {
            let newest = records.stream(key).and_then(|(_, info)| info.segments.last());
            newest.is_some_and(|&at| records.reader().segments()[at].summary.arrivals.1 >= known_to)
        };
        self.store.parts[OWN].records.as_ref().is_some_and(is_new)
    }

    /// Whether the reader of a position had not reached any of these records.
    fn is_unread(&self, lost: &LostStream, position: &Position) -> bool {
        // Channels from separate imports are not stored in the order of time.
        let own = &self.store.parts[OWN];
        let of_the_last = own.records.as_ref().and_then(|records| records.lost(&position.stream));
        let reached = of_the_last.map_or(0, |lost| lost.ends.1).max(own.offset());

        lost.times.0 > position.capture_ns || lost.ends.0 > reached
    }

    /// The sequence after a stream's messages that are earlier than the last returned one.
    fn first_after(&mut self, key: &str, position: &Position) -> Result<Option<u64>, StoreError> {
        let last_ns = self.time_of_the_last()?.unwrap_or(position.capture_ns);
        self.first_since(key, last_ns)
    }

    /// The sequence after a stream's messages in the segments that the reader has passed.
    fn next_before_place(&self, key: &str) -> u64 {
        let own = &self.store.parts[OWN];
        let Some((_, info)) = own.records.as_ref().and_then(|records| records.stream(key)) else { return 0 };

        let passed = own.segments().filter(|segment| segment.summary.arrivals.1 < own.offset());
        let totals = passed.flat_map(|segment| &segment.summary.streams).filter(|totals| *totals.key == info.key);
        let highest = totals.filter_map(|totals| totals.class(RangeClass::Data).span()).map(|(_, last)| last).max();
        highest.map_or(0, |highest| highest.saturating_add(1))
    }
}
