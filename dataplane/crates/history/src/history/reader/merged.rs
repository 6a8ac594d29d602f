//! Asks the store's merge for the order of the stored records.
//!
//! The merge keeps nothing that the streams' next numbers and the places in the parts do not give. So the reader makes a new one
//! whenever the store gets a segment or a late fill.

use std::collections::BTreeMap;
use std::sync::Arc;

use sluice_base::wire::feed_record::{FeedRecord, StampOrigin};
use sluice_base::wire::tri::RecordHeader;
use sluice_store::order::{Merge, PartScope, Progress, Scope, Turn, Usual};
use sluice_store::{FoundRecord, RecordKind, Select, StoreError};

use super::batch::Known;
use super::head::{Head, head_of};
use super::{Host, Offer, Reader, Step};
use crate::history::stored::{Entry, StoredRecords, is_unsealed};
use crate::history::streams::Extent;
use crate::history::{DISORDER_NS, HistoryError};

/// The merge's number for each stream that it does not know.
const OTHER_STREAMS: usize = 0;

pub(super) struct Merged {
    pub merge: Merge,
    /// For each part, the streams that have had a message in their turn while the reader knew so many protocols.
    pub known: Vec<Vec<Option<Known>>>,
    pub protocols: usize,
    /// The keys in a ring, by the merge's numbers, and the other way round.
    keys: Vec<Arc<str>>,
    numbers: foldhash::HashMap<Arc<str>, usize>,
    /// [`Store::edition`](super::part::Store::edition), and the sum of the parts' ends, when it was made.
    pub edition: u64,
    ends: u64,
}

impl Merged {
    /// The merge's view of a record.
    pub fn usual(&self, key: &str, header: RecordHeader, last: u64, stored_at: Option<(usize, u64)>) -> Usual {
        Usual { stream: self.numbers.get(key).copied().unwrap_or(OTHER_STREAMS), header, last, stored_at }
    }

    /// The reader has given a usual record, or has left it out.
    pub fn pass(&mut self, usual: &Usual) {
        self.merge.pass(usual);
    }
}

impl<H: Host> Reader<H> {
    /// The merge for the store as the reader knows it now.
    #[inline]
    pub(super) fn merged(&mut self) -> Result<&mut Merged, StoreError> {
        if self.merged.as_ref().is_none_or(|merged| merged.edition != self.store.edition()) {
            self.merged = Some(Box::new(self.new_merge()?));
        }
        Ok(self.merged.as_mut().expect("it was just made"))
    }

    /// Drops a merge that does not know the newest blocks. Returns whether it did.
    pub(super) fn forget_outgrown_merge(&mut self) -> bool {
        let now = (self.store.edition(), self.store.all().map(StoredRecords::end).sum());
        self.merged.take_if(|merged| (merged.edition, merged.ends) != now).is_some()
    }

    /// A stream that the reader has not met continues after its messages before the reader's place.
    #[cold]
    fn new_merge(&mut self) -> Result<Merged, StoreError> {
        let mut unread = BTreeMap::new();
        for records in self.store.all() {
            for (key, info) in records.streams() {
                let progress = self.streams.progress_for_merge(key);
                let is_owed = self.streams.progress(key).1.zip(info.sequences).is_some_and(|(next, own)| next <= own.1);
                if (is_owed || records.is_ahead(info)) && self.is_ours(key) {
                    unread.insert(key.clone(), (info.key.clone(), progress));
                }
            }
        }
        if unread.values().any(|(_, progress)| matches!(progress, Progress::From(_))) {
            for (key, next) in self.store.passed()? {
                if let Some((_, Progress::From(first))) = unread.get_mut(&key) {
                    *first = next;
                }
            }
        }

        let streams = unread.values().map(|(stored_key, progress)| (stored_key.as_str(), *progress));
        let streams = Vec::from_iter([("", Progress::Unwanted)].into_iter().chain(streams));
        let parts = self.store.all().map(|part| PartScope { selects: vec![Select::All], arrival: part.next_arrival() });
        let scope = Scope { parts: parts.collect(), since_ns: self.since_ns, is_for_ring: true };
        let merge = Merge::new(&mut self.store, &streams, scope)?;

        let keys = Vec::from_iter([Arc::from("")].into_iter().chain(unread.into_keys()));
        let (edition, ends) = (self.store.edition(), self.store.all().map(StoredRecords::end).sum());
        Ok(Merged {
            merge,
            numbers: keys.iter().cloned().zip(0..).collect(),
            keys,
            edition,
            ends,
            known: Vec::new(),
            protocols: 0,
        })
    }

    /// Whether the merge has late messages left.
    pub(super) fn has_late(&mut self) -> Result<bool, StoreError> {
        self.merged()?;
        let merged = self.merged.as_mut().expect("it was just made");
        merged.merge.has_late(&mut self.store)
    }

    /// Decides about a record. Damage that the merge meets on the way becomes a fault.
    #[inline]
    pub(super) fn turn_of(&mut self, usual: &Usual) -> Result<Turn, StoreError> {
        let Merged { merge, keys, .. } = &mut **self.merged.as_mut().expect("the record has its number from it");
        if merge.is_next(usual.stream, &usual.header, usual.last) {
            return Ok(Turn::Usual);
        }

        // The ring can have brought further messages.
        merge.continue_at(usual.stream, self.streams.progress_for_merge(&keys[usual.stream]));
        let turn = merge.choose(usual, &mut self.store)?;
        self.note_late_damage();
        Ok(turn)
    }

    /// Gives the next record of a part, which is a gap, to the merge.
    pub(super) fn hold(&mut self, part: usize, usual: &Usual) {
        if let Some((merged, records)) = self.merged.as_mut().zip(self.store.parts[part].records.as_ref())
            && let Some(Entry::Record(stored)) = records.current()
        {
            let (stamp_source, clock_epoch, body) = (stored.stamp_source, stored.clock_epoch, records.body());
            let (stream, arrival, header) = (usual.stream, stored.arrival, usual.header);
            merged.merge.hold(&FoundRecord { stream, arrival, header, body, stamp_source, clock_epoch });
        }
    }

    /// At the end of the store: whether the merge has chosen a further record.
    pub(super) fn has_late_at_end(&mut self) -> Result<bool, StoreError> {
        self.merged()?;
        let has_late = self.merged.as_mut().expect("it was just made").merge.choose_at_end(&mut self.store)?;
        self.note_late_damage();
        Ok(has_late)
    }

    fn note_late_damage(&mut self) {
        while let Some(damage) = self.merged.as_mut().and_then(|merged| merged.merge.damage()) {
            // The header of a block can be in the file before its records. They then come where they are stored.
            let is_loss = self.store.is_closed() || !is_unsealed(&damage);
            if is_loss && self.store.all().all(|records| records.is_new(&damage)) {
                self.note_loss(self.store.path.clone(), format!("records are missing: {damage}"));
            }
        }
    }

    /// Offers the record that the merge has chosen.
    pub(super) fn step_late(&mut self, now_ns: i64) -> Result<Step, HistoryError> {
        let Some((head, record)) = self.late_record() else { return Ok(Step::Again) };
        if self.finds_earlier(&record, now_ns)? {
            return Ok(Step::Again);
        }
        Ok(if self.offer_late(&head) { Step::Record } else { Step::Again })
    }

    /// Makes the next record ready that belongs before the end of a gap from the ring or from damage. Returns whether there is one.
    #[cold]
    pub(super) fn fill_gap(&mut self, gap: &Extent) -> Result<bool, StoreError> {
        let key = self.key(gap.stream);
        let may_have_fills = |records: &StoredRecords| {
            records
                .stream(&key)
                .is_some_and(|(_, info)| info.late_fills > 0 && info.sequences.unzip().1 >= Some(gap.first))
        };
        if !self.in_store && !self.store.all().any(may_have_fills) {
            return Ok(false);
        }

        let header = RecordHeader::of_event(RecordKind::Gap, gap.first, gap.capture_ns);
        let usual = self.merged()?.usual(&key, header, gap.last, None);
        let mut is_filled = false;
        while !is_filled && usual.stream != OTHER_STREAMS && self.turn_of(&usual)? == Turn::Late {
            is_filled = self.late_record().is_some_and(|(head, _)| self.offer_late(&head));
        }
        self.close_files();
        self.streams.keeps_anchor = is_filled;
        Ok(is_filled)
    }

    /// The chosen record, with its body in [`Reader::body`]. If it is before the reader's beginning, this passes it instead.
    fn late_record(&mut self) -> Option<(Head, Extent)> {
        let Merged { merge, keys, .. } = &mut **self.merged.as_mut()?;
        let reached_ns = merge.time_ns();
        let found = merge.chosen();
        let last = found.header.sequence_last(found.body);
        let mut head = head_of(&found.header, found.stamp_source, found.clock_epoch, last)?;
        head.meta.stream_index = self.streams.index_of(&keys[found.stream]) as u32;
        self.body.clear();
        self.body.extend_from_slice(found.body);

        // A gap or an end can have been recorded long after the messages around it.
        let record = head.extent()?;
        let place_ns = reached_ns.filter(|_| record.kind != FeedRecord::Message);
        let placed = Extent { capture_ns: record.capture_ns.min(place_ns.unwrap_or(i64::MAX)), ..record };
        if self.leaves_out(&placed) || self.is_unasked(&placed) {
            self.merged.as_mut()?.merge.take();
            return None;
        }
        Some((head, record))
    }

    /// Returns whether a record is ready: the chosen one, or a gap before it. It does not show the reader's place in the store.
    fn offer_late(&mut self, head: &Head) -> bool {
        let before_ns = self.streams.message_ns();
        self.streams.keeps_anchor = true;
        let offer = self.offer_in_order(head);

        let Merged { merge, keys, .. } = &mut **self.merged.as_mut().expect("it has chosen the record");
        match offer {
            Offer::GapFirst => return true,
            Offer::Given => _ = merge.take(),
            Offer::Known | Offer::Hole => {
                let stream = merge.chosen().stream;
                merge.take();
                merge.continue_at(stream, self.streams.progress_for_merge(&keys[stream]));
                return false;
            }
        }
        self.check_order(head, before_ns);
        true
    }

    /// Whether a record is of a stream that the reader has not met, and from before its beginning or as old as its forgotten streams.
    pub(super) fn is_unasked(&self, record: &Extent) -> bool {
        record.capture_ns < self.since_ns && self.streams.next(record.stream).is_none()
    }

    /// Warns of an imported message that is much older than the one before it, as after a repair while the reader is open.
    #[inline]
    pub(super) fn check_order(&mut self, head: &Head, before_ns: Option<i64>) {
        if Some(head.meta.capture_ns.saturating_add(DISORDER_NS)) < before_ns
            && head.meta.stamp_source == StampOrigin::File as u8
            && head.record == Some(FeedRecord::Message)
            && !std::mem::replace(&mut self.has_warned_of_order, true)
        {
            let key = self.key(head.meta.stream_index as usize);
            self.warnings.push(format!(
                "messages of {key} come after newer ones: they were stored later, as by a repair. Each stream stays in order"
            ));
        }
    }
}
