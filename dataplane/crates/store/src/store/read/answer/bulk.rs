//! Gives several messages of an answer in one step, for the commands that write all of them.
//!
//! Never does: change their order, or pass a message that the check of the order has not counted.

use super::{Answer, Part};
use crate::store::read::query::datagrams::{LocatedDatagram, WholeDatagram};
use crate::store::read::query::envelopes::Enveloped;
use crate::store::read::query::{Located, Next};
use crate::store::{FoundRecord, StoreError};

/// A result of [`Answer::step_by_datagrams`].
pub(crate) enum Piece<'a> {
    Datagram(WholeDatagram<'a>),
    Single(Enveloped<'a>),
}

impl Answer {
    /// As [`Answer::step_with_envelope`]. But if the next steps would give all messages of a stored datagram, it gives the datagram.
    ///
    /// The first message is chosen like any other. The rest have its time, so no other part can come between them.
    #[inline(always)]
    pub(crate) fn step_by_datagrams(&mut self) -> Result<Option<Piece<'_>>, StoreError> {
        if let Some(damage) = self.damage_of_parts() {
            return Ok(Some(Piece::Single(damage)));
        }

        let taken = if self.is_in_late_packet() { None } else { self.take_next()? };
        let Some((part, next)) = taken else { return Ok(self.step_in_order(true)?.map(Piece::Single)) };

        if let Next::Record(first) = &next
            && let Some(datagram) = self.pass_datagram(part, first)
        {
            return Ok(Some(Piece::Datagram(self.give_datagram(part, first, datagram))));
        }
        if !self.passes_at_once(part, &next) {
            self.parts[part].next = Some(next);
            return Ok(self.step_in_order(true)?.map(Piece::Single));
        }
        Ok(self.give(part, next, true).map(Piece::Single))
    }

    /// The datagram that begins with a part's chosen record, if all of it comes next. The merge with late messages passes it.
    #[inline(always)]
    fn pass_datagram(&mut self, part: usize, first: &Located) -> Option<LocatedDatagram> {
        let Part { reader, places, search, .. } = &self.parts[part];
        let datagram = search.as_ref()?.datagram_of(reader, first)?;
        let Some(order) = &mut self.order else { return Some(datagram) };
        order.merge.pass_if_next(places[first.stream], &first.header, datagram.sequence_last).then_some(datagram)
    }

    #[inline(always)]
    fn give_datagram(&mut self, part: usize, first: &Located, datagram: LocatedDatagram) -> WholeDatagram<'_> {
        let Part { places, search, .. } = &mut self.parts[part];
        let stream = places[first.stream];
        if let Some(tally) = &mut self.tally {
            tally.note_messages(stream, first.header.sequence, datagram.sequence_last);
        }
        search.as_mut().expect("the part has a result").take_datagram(stream, first, datagram)
    }

    /// Calls `each` with the next records that are in memory, as [`Answer::step`] would return them.
    /// It leaves damage for the next step, and also all records of an answer that merges, sorts, counts or filters them.
    ///
    /// A step copies its record from one enum into the next, and the CPU waits for each copy. This loop makes none.
    #[inline(always)]
    #[doc(hidden)]
    pub fn rest_of_chunk<E>(&mut self, mut each: impl FnMut(&FoundRecord<'_>) -> Result<(), E>) -> Result<(), E> {
        let is_as_stored = self.of_parts.is_empty() && self.order.is_none() && self.tally.is_none();
        if !is_as_stored || self.filters_frames() {
            return Ok(());
        }

        let [Part { next: None, search: Some(search), reader, places, .. }] = &mut self.parts[..] else {
            return Ok(());
        };
        search.rest_of_chunk(
            reader,
            #[inline(always)]
            |found| each(&FoundRecord { stream: places[found.stream], ..*found }),
        )
    }
}
