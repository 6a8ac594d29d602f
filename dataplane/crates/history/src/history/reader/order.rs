//! Changes between ring and store where both have the same order: in a feed without parts.
//!
//! The last returned record then shows the reader's place in both. So the order between streams is exact too, and a reader in the
//! ring uses no file. It leaves the store at the oldest record of the ring, and goes back after each loss.

use std::collections::HashMap;
use std::sync::Arc;

use sluice_store::{RecordKind, Select, StoreError, without_parts};

use super::head::Head;
use super::part::OWN;
use super::{EDITION_RECORDS, Host, Reader, Step};
use crate::history::HistoryError;
use crate::history::streams::{Extent, Verdict};

/// The state of the change between ring and store.
#[derive(Default)]
pub(super) struct Order {
    /// The store must give all records before the oldest copy.
    pub needs_store: bool,
    /// The reader has followed to a new ring, and can have missed a complete ring between the two. Or a stopped store was repaired.
    pub has_new_ring: bool,
    /// The next record of the ring may come after a gap, because the store does not have the missing records either.
    pub may_miss: bool,
    /// It has returned a record, so all later ones of the store are after its beginning.
    pub has_begun: bool,
    /// Since when the store has had no new record.
    pub idle_ns: Option<i64>,
    /// For a reader that began at the head of the ring: the capture time there.
    pub head_ns: Option<i64>,
    /// The arrival index after the position that the reader began at. That position can lack ended streams, but the ring can have them.
    pub resumed_at: Option<u64>,
    /// The arrival index of each stream's last beginning or end between the position's last message and its place.
    pub last_marks: HashMap<Arc<str>, u64>,
    /// See [`Reader::read_to`], for a reader in the ring.
    pub read_to: Option<u64>,
    /// The text of a recorder's lap after the reader's beginning. As damage, it would come only at the end of the store.
    pub lap: Option<String>,
}

impl Order {
    #[inline]
    pub fn note_returned(&mut self, head: &Head) {
        (self.read_to, self.has_begun) = (None, true);
        if self.may_miss && head.ring_sequence > 0 {
            self.may_miss = !head.extent().is_some_and(|extent| extent.has_sequence());
        }
    }
}

impl<H: Host> Reader<H> {
    /// Whether the ring has this record of the store, and all after it.
    pub(super) fn has_reached_ring(&self, record: &Extent) -> bool {
        !self.has_parts() && record.has_sequence() && self.live.has_reached(record)
    }

    /// Whether the next record of the store is a beginning or an end that the reader of the position has returned.
    /// The position has the stream's state after the last of them, so the earlier ones would look new.
    #[cold]
    pub(super) fn is_returned_mark(&self, record: &Extent) -> bool {
        let Some((order, key)) = self.order.as_ref().zip(self.streams.key(record.stream)) else { return false };
        order.last_marks.get(key).is_some_and(|&last| self.store.parts[OWN].offset() < last)
    }

    /// Goes to the ring before the end of the store. A lap can have hidden whole streams, so it is a loss also without a gap.
    #[cold]
    pub(super) fn leave_store_early(&mut self) -> Result<Step, HistoryError> {
        if let Some(lap) = self.order.as_mut().and_then(|order| order.lap.take())
            && self.not_held == 0
        {
            self.note_loss(self.store.path.clone(), lap);
        }
        self.leave_store()
    }

    /// At the end of the store: goes to the ring, unless the store may still write records before the oldest copy.
    pub(super) fn await_ring(&mut self, now_ns: i64) -> Result<Step, HistoryError> {
        if !self.may_leave_store(now_ns) {
            return Ok(Step::Wait);
        }
        // A new writer can have begun since the last check.
        self.store.parts[OWN].refresh()?;
        if self.store.parts[OWN].next_ns::<H>(now_ns)?.is_some() || !self.may_leave_store(now_ns) {
            return Ok(Step::Again);
        }
        self.leave_store()
    }

    fn may_leave_store(&mut self, now_ns: i64) -> bool {
        let Some(order) = self.order.as_mut().filter(|order| order.needs_store) else { return true };
        let idle_ns = now_ns - *order.idle_ns.get_or_insert(now_ns);
        let gives_up = idle_ns.max(0) as u128 > self.settings.patience.as_nanos();
        // If the reader has passed the oldest copy, the ring has all records after the reader's position.
        self.store.is_closed()
            || self.live.oldest().is_some_and(|oldest| gives_up || self.judge(&oldest) == Verdict::Known)
    }

    pub(super) fn leave_store(&mut self) -> Result<Step, HistoryError> {
        self.notice_parts()?;
        if let Some(order) = &mut self.order {
            assert!(self.store.parts.len() == 1, "only one part has the order of the ring");
            order.may_miss = std::mem::take(&mut order.needs_store);
            self.in_store = false;
            self.merged = None;
            self.close_files();
        }
        Ok(Step::Again)
    }

    /// Goes back to the last returned record in the store. After a new ring without a loss, only if the store has later ones.
    #[cold]
    pub(super) fn return_to_store(&mut self) -> Result<Step, HistoryError> {
        let has_got_parts = self.has_got_parts();
        let order = self.order.as_mut().expect("the feed has a common order");
        (order.has_new_ring, order.idle_ns) = (false, None);
        order.needs_store |= has_got_parts;
        let read_to = order.read_to;
        // The ring alone is enough for a reader without a loss, so a store that cannot be read is no error.
        if !order.needs_store && !self.has_unread_in_store().unwrap_or(false) {
            return Ok(Step::Again);
        }
        self.store.parts[OWN].refresh()?;
        self.go_to_the_last(read_to)?;
        self.in_store = true;
        self.notice_parts()?;
        Ok(Step::Again)
    }

    fn has_unread_in_store(&mut self) -> Result<bool, StoreError> {
        let unread = self.first_unread()?;
        // The store has lost the last returned record, and has got its number again.
        let is_replaced = unread.is_none() && self.find_the_last()?.is_some();
        Ok(self.streams.anchor().is_none()
            || is_replaced
            || self.store.all().any(|records| unread.is_some_and(|at| at < records.end())))
    }

    /// The arrival index of the message or gap after the last returned one, or the end. `None`: the store lacks the returned one.
    fn first_unread(&mut self) -> Result<Option<u64>, StoreError> {
        self.store.parts[OWN].refresh()?;
        let Some((.., last)) = self.kept_last(None)? else { return Ok(None) };
        let Some(records) = &mut self.store.parts[OWN].records else { return Ok(None) };
        let unread = records.find(Select::Arrival { first: last.saturating_add(1), last: u64::MAX }, |found| {
            matches!(found.header.kind, RecordKind::Message | RecordKind::Gap).then_some(found.arrival)
        })?;
        Ok(Some(unread.unwrap_or(records.end())))
    }

    /// The producer has ended. Notes how far this is in the store, so that a position shows whether retention has passed it.
    pub(in crate::history) fn find_the_end(&mut self) -> Result<(), StoreError> {
        if !self.in_store
            && !self.has_parts()
            && let Some(unread) = self.first_unread()?
            && let Some(order) = &mut self.order
        {
            order.read_to = Some(unread);
        }
        Ok(())
    }

    /// An arrival index of a store without parts before which the reader has returned everything, if it knows one.
    pub(in crate::history) fn read_to(&self) -> Option<u64> {
        let order = self.order.as_ref()?;
        match self.in_store {
            true => self.store.parts[OWN].records.as_ref()?.read_to().filter(|_| !self.owes()),
            false => order.read_to,
        }
    }

    /// Whether the capture was restarted with several cores. A reader that ends with its ring ignores that.
    fn has_got_parts(&self) -> bool {
        self.ring().is_none_or(H::follows)
            && (without_parts(&self.store.path).is_err() || self.host.has_parts(&self.live.path))
    }

    /// Gives up the common order if the feed has got parts. Returns whether it has parts.
    pub(super) fn notice_parts(&mut self) -> Result<bool, StoreError> {
        if !self.has_parts() && self.has_got_parts() {
            assert!(self.in_store, "the place in the store is current only while the reader is there");
            self.inherited = Some(self.streams.confirmed());
            self.store.parts[OWN].saved = self.store.parts[OWN].position();
            (self.order, self.progress) = (None, self.progress + EDITION_RECORDS);
            self.live.note_loss();
            self.refresh_parts()?;
        }
        Ok(self.has_parts())
    }
}
