//! Warns of repaired messages that the reader does not return, because they were stored after it had passed their place.
//!
//! A reader never goes back in a stream, and reads no file while it keeps up with the ring. So it searches the store for repairs each
//! second. A position names how far that search has come, and the next reader continues it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::tri::RangeClass;
use sluice_store::{RepairScan, RepairedRange, StoreError, parts};

use super::{Begin, Host, Reader};
use crate::history::disk_thread::DiskThread;
use crate::history::position::SearchedPart;
use crate::history::streams::Extent;
use crate::history::{Position, ring_key};

/// Time between two searches. Each lists the directory of each part.
const SEARCH_EVERY_NS: i64 = NANOS_PER_SECOND;
/// A reader that leaves the ring for repaired messages gets four rounds of its checks for that.
const PATIENCE_NS: i64 = 2 * NANOS_PER_SECOND;

/// The search in each part of a store, by the part's number.
#[derive(Clone, Default)]
struct Search {
    store: PathBuf,
    parts: BTreeMap<Option<usize>, RepairScan>,
    found: Vec<RepairedRange>,
    /// Why the search has left out a segment or a part.
    failure: Option<String>,
}

impl Search {
    fn run(mut self) -> Search {
        let (paths, _) = parts::list(&self.store).unwrap_or_else(|error| {
            self.note_failure(&error);
            Default::default()
        });
        for (index, path) in paths.iter().enumerate() {
            let number = parts::number_of(path).filter(|_| index > 0);
            let scan = self.parts.entry(number).or_insert_with(|| RepairScan::new(path, &[], 0));
            if let Err(error) = scan.search(&mut self.found) {
                self.note_failure(&error);
            }
        }
        self
    }

    /// After a shortage, the next search tries again. A store that does not exist has no repair.
    fn note_failure(&mut self, error: &StoreError) {
        if !error.is_shortage() && !error.is_not_found() {
            self.failure.get_or_insert_with(|| error.to_string());
        }
    }
}

/// Repaired messages that the reader has neither returned nor passed yet.
struct Pending {
    range: RepairedRange,
    /// Since when the reader has kept up with the ring, and has passed their time.
    passed_ns: Option<i64>,
}

/// The repairs since the reader's beginning.
#[derive(Default)]
pub(super) struct LaterRepairs {
    search: Search,
    /// Does the search for a reader of the ring, which must not wait for the disk.
    thread: Option<DiskThread<Search>>,
    due_ns: i64,
    /// The reader has not asked for messages before this capture time.
    from_ns: i64,
    /// By the stream's key in a ring.
    pending: BTreeMap<String, Vec<Pending>>,
    /// The reader has returned or reported all repairs before these places.
    settled: Vec<SearchedPart>,
    /// The warning covers all that one search has found.
    has_warned: bool,
    /// Only the first failure of a search gives a warning.
    has_failed: bool,
    pub has_missed: bool,
}

impl LaterRepairs {
    /// Adds to a position how far the repairs are settled.
    pub fn mark(&self, mut position: Position) -> Position {
        position.searched.clone_from(&self.settled);
        position
    }

    /// Takes over how far the reader of a position has come.
    pub fn resume(&mut self, position: &Position) {
        self.settled.clone_from(&position.searched);
    }

    /// The reader has returned or reported all repairs before this arrival index of the store's own directory.
    pub fn settled_to(&self) -> Option<u64> {
        self.settled.iter().find(|searched| searched.part.is_none()).map(|searched| searched.arrival)
    }

    #[inline]
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    fn take_pending(&mut self, is_taken: impl Fn(&mut Pending) -> bool) -> Vec<Pending> {
        let mut taken = Vec::new();
        self.pending.retain(|_, pending| {
            taken.extend(pending.extract_if(.., &is_taken));
            !pending.is_empty()
        });

        self.settle();
        taken
    }

    fn settle(&mut self) {
        if !self.has_pending() {
            let parts = self.search.parts.iter();
            self.settled = parts.map(|(&part, scan)| SearchedPart { part, arrival: scan.arrival() }).collect();
        }
    }

    /// The result of the thread's search, or of one on this thread. `None` while the thread works.
    fn search(&mut self, may_wait: bool, now_ns: i64) -> Option<Search> {
        self.thread.take_if(|thread| !thread.is_alive());
        if let Some(thread) = self.thread.as_mut().filter(|thread| thread.is_busy()) {
            return thread.result(may_wait);
        }
        if now_ns < self.due_ns {
            return None;
        }

        self.due_ns = now_ns + SEARCH_EVERY_NS;
        if self.thread.is_none() && !may_wait {
            self.thread = DiskThread::spawn("sluice-repairs").ok();
        }
        let search = self.search.clone();
        let Some(thread) = self.thread.as_mut().filter(|_| !may_wait) else { return Some(search.run()) };
        thread.start(move || search.run());
        None
    }
}

impl<H: Host> Reader<H> {
    /// Begins the search at the end of the store, or where the reader of a position has left it.
    pub(super) fn watch_repairs(&mut self, given: &Begin, begin: &Begin, now_ns: i64) {
        self.later_repairs.from_ns = match *begin {
            Begin::Oldest | Begin::After(_) => i64::MIN,
            Begin::Time(time) => time,
            Begin::Sequence(sequence) => self.time_of(sequence).unwrap_or(i64::MIN),
            Begin::Ring(_) => self.stored_times().map_or(i64::MIN, |(_, latest)| latest),
        };

        let search = &mut self.later_repairs.search;
        search.store.clone_from(&self.store.path);
        for part in &self.store.parts {
            let Some(records) = &part.records else { continue };
            let arrival = match given {
                Begin::After(position) => {
                    let searched = position.searched.iter().find(|searched| searched.part == part.saved.part);
                    searched.map_or(part.offset(), |searched| searched.arrival).min(records.end())
                }
                _ => records.end(),
            };
            let mut scan = RepairScan::new(&part.path, records.reader().segments(), arrival);
            if let Begin::After(position) = given
                && records.lost(&position.stream).is_some()
            {
                scan.note_time(position.capture_ns);
            }
            search.parts.insert(part.saved.part, scan);
        }
        self.later_repairs.settle();

        self.later_repairs.due_ns = now_ns + if matches!(given, Begin::After(_)) { 0 } else { SEARCH_EVERY_NS };
        self.search_repairs(true, now_ns);
    }

    /// The periodic check.
    pub(super) fn check_repairs(&mut self, now_ns: i64) {
        self.search_repairs(self.in_store || !H::IS_REAL, now_ns);

        if !self.later_repairs.has_pending() || self.in_store || self.live.unread() > 0 {
            return;
        }

        // A reader of parts goes to the store by itself. Any other does so only while that delays no live message.
        let goes_to_store = self.order.as_mut().is_none_or(|order| {
            order.has_new_ring |= self.live.has_stopped;
            order.has_new_ring || order.needs_store
        });
        self.give_up_pending(if goes_to_store { PATIENCE_NS } else { 0 }, now_ns);
    }

    /// The last check of a reader that has no ring, at the end of the store.
    pub(super) fn check_repairs_at_end(&mut self, now_ns: i64) {
        let is_passed = |Pending { range, .. }: &mut Pending| {
            let stored = self.store.sequences(&range.key);
            stored.is_some_and(|(lowest, highest)| lowest <= range.first && range.last <= highest)
        };
        let passed = self.later_repairs.take_pending(is_passed);
        passed.iter().for_each(|pending| self.warn_of_missed(&pending.range));

        self.later_repairs.due_ns = now_ns;
        self.search_repairs(true, now_ns);
    }

    fn search_repairs(&mut self, may_wait: bool, now_ns: i64) {
        let Some(mut search) = self.later_repairs.search(may_wait, now_ns) else { return };
        let (found, failure) = (std::mem::take(&mut search.found), search.failure.take());
        self.later_repairs.search = search;
        self.later_repairs.has_warned &= found.is_empty();

        // A reader in the store reports the damage when it gets there.
        self.later_repairs.has_missed |= failure.is_some() && !self.in_store;
        if let Some(failure) = failure.filter(|_| !self.later_repairs.has_failed) {
            self.later_repairs.has_failed = true;
            self.store_warnings
                .push(format!("cannot search the store for repaired messages, so some may be missing: {failure}"));
        }

        for range in found {
            let key = ring_key(&range.key).filter(|key| self.is_ours(key));
            if let Some(key) = key.filter(|_| range.last_ns >= self.later_repairs.from_ns) {
                self.note_repair(RepairedRange { key, ..range });
            }
        }
        self.later_repairs.settle();
    }

    fn note_repair(&mut self, mut range: RepairedRange) {
        let (first_returned, next) = self.streams.progress(&range.key);
        let first_lost = self.store.all().filter_map(|records| records.lost(&range.key)?.first_in_order).min();
        let first_stored = self.first_stored(&range.key).into_iter().chain(first_lost).min();

        // A run that was lost as a whole is stored in order again. The source can have begun earlier than this host.
        if !range.are_late_fills
            && let Some(lost) = first_lost
            && let begin = lost.min(first_returned.unwrap_or(lost))
            && range.first < begin
            && range.first_ns >= self.later_repairs.from_ns
            && next >= Some(begin)
        {
            self.warn_of_missed(&RepairedRange { last: range.last.min(begin - 1), ..range.clone() });
        }

        // The reader has reported the gap of other late fills, or has returned them in its place.
        if range.are_late_fills
            && let Some(begin) = first_returned.into_iter().chain(first_stored).min()
        {
            let has_begun_later = range.first_ns < self.later_repairs.from_ns && first_returned > Some(begin);
            if range.first >= begin || has_begun_later {
                return;
            }
            range.last = range.last.min(begin - 1);
        }

        if next.is_none_or(|next| next <= range.last) {
            let pending = self.later_repairs.pending.entry(range.key.clone()).or_default();
            pending.push(Pending { range, passed_ns: None });
        } else if range.are_late_fills {
            self.warn_of_missed(&range);
        }
    }

    /// The lowest stored message of a stream that is no late fill.
    pub(super) fn first_stored(&self, key: &str) -> Option<u64> {
        let of_parts = self.store.all().filter_map(|records| {
            let (_, info) = records.stream(key)?;
            let segments = info.segments.iter().map(|&segment| &records.reader().segments()[segment]);
            let mut totals = segments.flat_map(|segment| &segment.summary.streams);
            totals.find_map(|totals| totals.class(RangeClass::Data).span().filter(|_| *totals.key == info.key))
        });
        of_parts.map(|(first, _)| first).min()
    }

    /// The reader returns a message or a gap. It has then reached some pending messages, or passed them.
    #[cold]
    pub(super) fn pass_pending(&mut self, record: &Extent) {
        let Some(key) = self.streams.key(record.stream) else { return };
        let Some(pending) = self.later_repairs.pending.get_mut(key) else { return };
        let reached = Vec::from_iter(pending.extract_if(.., |pending| pending.range.first <= record.last));
        if reached.is_empty() {
            return;
        }

        for Pending { range, .. } in reached.iter().filter(|pending| pending.range.last < record.first) {
            self.warn_of_missed(range);
        }
        self.later_repairs.pending.retain(|_, pending| !pending.is_empty());
        self.later_repairs.settle();
    }

    /// Reports the pending ranges whose first message a reader at the end of the ring has passed in time.
    fn give_up_pending(&mut self, patience_ns: i64, now_ns: i64) {
        // A mirror's copy can be behind the store, so it may still bring later messages.
        let reached_ns = self.streams.anchor().map_or(i64::MIN, |(.., capture_ns)| capture_ns);
        let is_missed = |pending: &mut Pending| {
            pending.range.first_ns <= reached_ns && now_ns - *pending.passed_ns.get_or_insert(now_ns) >= patience_ns
        };

        let missed = self.later_repairs.take_pending(is_missed);
        missed.iter().for_each(|pending| self.warn_of_missed(&pending.range));
    }

    fn warn_of_missed(&mut self, RepairedRange { key, first, last, .. }: &RepairedRange) {
        self.later_repairs.has_missed = true;
        if !std::mem::replace(&mut self.later_repairs.has_warned, true) {
            self.store_warnings.push(format!(
                "this reader has missed messages that a repair stored after it had passed their place, \
                 such as {first} to {last} of {key}: to get them, open a new reader without a cursor"
            ));
        }
    }
}
