//! Returns the next messages of the batches in memory. The reader has judged the store, the ring and the clock at the first one.
//!
//! Never does: read a file or the clock; return a record that is not the next message of a stream that the reader has just had.

use std::sync::Arc;

use sluice_store::RecordKind;

use super::head::head_of;
use super::{Host, Reader};
use crate::history::stored::Entry;
use crate::history::{HistoryError, is_late};

/// A stream of a part that the reader wants, and has begun.
#[derive(Clone)]
pub(super) struct Known {
    /// A refresh can give its place in the part to another stream.
    key: Arc<str>,
    /// Its numbers in the reader's streams and in the merge.
    index: usize,
    in_merge: usize,
}

impl<H: Host> Reader<H> {
    /// The current message of a part comes in its turn. Its stream has these numbers.
    pub(super) fn judge_batch(&mut self, part: usize, index: usize, in_merge: usize) {
        let Some((merged, records)) = self.merged.as_mut().zip(self.store.parts[part].records.as_ref()) else { return };
        let Some(Entry::Record(stored)) = records.current() else { return };
        // A new ring can show that some streams are of another feed.
        if std::mem::replace(&mut merged.protocols, self.protocols.len()) != self.protocols.len() {
            merged.known.clear();
        }

        merged.known.resize_with(merged.known.len().max(part + 1), Vec::new);
        let of_part = &mut merged.known[part];
        of_part.resize(of_part.len().max(stored.stream + 1), None);
        of_part[stored.stream] = Some(Known { key: records.key_of(stored).clone(), index, in_merge });
        self.is_in_batch = self.ahead.starts.is_empty();
        self.batch_part = part;
    }

    /// Makes the next record ready, if that needs no clock. A ring does: it can overwrite records while the caller works.
    #[inline]
    pub fn step_in_batch(&mut self) -> bool {
        self.is_in_batch && !self.has_ring() && self.next_of_batch()
    }

    /// The same for any reader, at a monotonic time.
    pub(super) fn step_beside_ring(&mut self, now_ns: i64) -> Result<bool, HistoryError> {
        if !self.is_in_batch || now_ns >= self.store.check_ns || self.owes() {
            return Ok(false);
        }
        self.copy_ahead(now_ns)?;
        let has_merge = self.merged.as_ref().is_some_and(|merged| merged.edition == self.store.edition());
        Ok(self.in_store && has_merge && self.next_of_batch())
    }

    fn next_of_batch(&mut self) -> bool {
        self.is_in_batch = !self.owes() && self.take_of_batch().is_some();
        if self.is_in_batch {
            self.returned();
        }
        self.is_in_batch
    }

    /// `None` changes nothing.
    #[inline(always)]
    fn take_of_batch(&mut self) -> Option<()> {
        // A part whose batch has just ended can have an earlier record than the others.
        let parts = &self.store.parts;
        let mut part = Some(self.batch_part).filter(|part| parts[*part].is_at_hand())?;
        if parts.len() > 1 {
            let times =
                parts.iter().enumerate().filter_map(|(part, own)| Some((own.records.as_ref()?.next_ns()?, part)));
            part = times.min()?.1;
        }

        let records = parts[part].records.as_ref()?;
        let Entry::Record(stored) = records.current()? else { return None };
        let header = &stored.header;
        let merged = self.merged.as_mut()?;
        let known = merged.known.get(part)?.get(stored.stream)?.as_ref()?;
        let is_usual =
            header.kind == RecordKind::Message && !is_late(header) && Some(header.capture_ns) >= self.from_ns;
        if !is_usual || parts[part].doubt_ns.is_some() || !Arc::ptr_eq(&known.key, records.key_of(stored)) {
            return None;
        }

        let (index, in_merge) = (known.index, known.in_merge);
        let mut head = head_of(header, stored.stamp_source, stored.clock_epoch, header.sequence)?;
        head.meta.stream_index = index as u32;
        let record = head.extent()?;
        let before_ns = self.streams.message_ns();
        if !merged.merge.is_next(in_merge, header, header.sequence)
            || (self.order.is_some() && self.live.has_reached(&record))
            || !self.streams.pass_if_next(&record)
        {
            return None;
        }

        merged.merge.pass_if_next(in_merge, header, header.sequence);
        self.head = head;
        self.body.clear();
        self.body.extend_from_slice(records.body());
        self.batch_part = part;
        self.store.parts[part].is_in_damage = false;
        self.store.parts[part].records.as_mut()?.pass();
        self.check_order(&head, before_ns);
        Some(())
    }
}
