//! The parts of a store, each with the reader's place in it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::tri::RangeClass;
use sluice_store::order::Parts;
use sluice_store::read::moved_streams;
use sluice_store::scan::Damage;
use sluice_store::{FoundRecord, Segment, Select, StoreError, parts};

use super::Host;
use crate::history::position::PartPosition;
use crate::history::ring_key;
use crate::history::stored::StoredRecords;

/// The index of the store's own directory in [`Store::parts`].
pub(super) const OWN: usize = 0;
/// Shortest pause between two checks of a part that is at its end.
const PEEK_NS: i64 = 5 * NANOS_PER_MILLI;
/// The pause is at least so many times as long as the check, which lists a directory of perhaps thousands of segments.
const PEEK_SHARE: i64 = 20;
/// A check also takes long if the disk stalls or the process is suspended. That must not delay the next one by minutes.
pub(super) const PAUSE_NS_MAX: i64 = 5_000 * NANOS_PER_MILLI;

/// The end of a part at one moment. All records before it were returned when each stream has reached its sequences.
pub(super) struct Goal {
    pub end: u64,
    /// By key: the sequence after the last message, and the highest sequence of a mark.
    pub streams: BTreeMap<String, (u64, u64)>,
}

/// One part, or the store's own directory.
pub(super) struct Part {
    pub path: PathBuf,
    /// `None` while it has neither a segment nor a writer.
    pub records: Option<StoredRecords>,
    /// An earlier place. The caller has processed all records before it.
    pub saved: PartPosition,
    /// Records before this arrival index were deleted before the start, or their loss was reported.
    pub first: u64,
    /// Its end at the last check.
    end: u64,
    /// The ring has lost records. The part is read record by record until it has one after this capture time.
    pub doubt_ns: Option<i64>,
    /// The goal of the last check, if the reader had not reached it then.
    pub goal: Option<Goal>,
    /// Damage with known sequences came after its last record.
    pub is_in_damage: bool,
    /// [`Part::newest_ns`] before the last refresh of all parts.
    pub compared_ns: Option<i64>,
    /// Its directory was there at the last refresh.
    pub exists: bool,
    peek_ns: i64,
    is_for_one_run: bool,
}

impl Part {
    fn new(path: PathBuf, number: Option<usize>, is_for_one_run: bool) -> Part {
        Part {
            path,
            records: None,
            saved: PartPosition { part: number, ..PartPosition::default() },
            first: 0,
            end: 0,
            doubt_ns: None,
            goal: None,
            is_in_damage: false,
            compared_ns: None,
            exists: false,
            peek_ns: 0,
            is_for_one_run,
        }
    }

    /// Adds the records that were written since.
    pub fn refresh(&mut self) -> Result<(), StoreError> {
        self.peek_ns = 0;
        let refreshed = match &mut self.records {
            Some(records) => records.refresh(),
            None => StoredRecords::open(&self.path, self.is_for_one_run).map(|records| {
                // A part that was missing can come back.
                let offset = if self.saved.arrival <= records.end() { self.saved.arrival } else { 0 };
                self.records.insert(records).seek(offset);
            }),
        };
        self.unless_gone(refreshed)
    }

    /// A part without a directory is missing, and the others can still be read.
    fn unless_gone(&mut self, result: Result<(), StoreError>) -> Result<(), StoreError> {
        self.exists = result.is_ok() || self.path.is_dir();
        match result {
            Err(StoreError::NoStore(_)) => Ok(()),
            Err(error) if error.is_not_found() && self.saved.part.is_some() && !self.exists => {
                self.records = None;
                Ok(())
            }
            result => result,
        }
    }

    /// The segments with records.
    pub fn segments(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        let all = self.records.iter().flat_map(|records| records.reader().segments());
        all.filter(|segment| segment.summary.blocks > 0)
    }

    /// When its newest segment was made.
    pub fn newest_ns(&self) -> Option<i64> {
        self.segments().next_back().map(|segment| segment.info.created_ns)
    }

    pub fn has_new_segment(&self) -> bool {
        self.newest_ns() != self.compared_ns
    }

    pub fn has_more(&self) -> bool {
        self.records.as_ref().is_some_and(StoredRecords::has_more)
    }

    pub fn is_at_hand(&self) -> bool {
        self.records.as_ref().is_some_and(StoredRecords::is_at_hand)
    }

    /// The arrival index of the next record.
    pub fn offset(&self) -> u64 {
        self.records.as_ref().map_or(0, StoredRecords::next_arrival)
    }

    pub fn seek(&mut self, arrival: u64) {
        self.records.iter_mut().for_each(|records| _ = records.seek(arrival));
        (self.peek_ns, self.goal) = (0, None);
    }

    /// The capture time of the next entry; `None` at the end. Reads more records if none is in memory.
    #[inline]
    pub fn next_ns<H: Host>(&mut self, now_ns: i64) -> Result<Option<i64>, StoreError> {
        let Some(records) = &mut self.records else { return Ok(None) };
        if records.is_at_hand() {
            self.peek_ns = 0;
            return Ok(records.next_ns());
        }
        if now_ns < self.peek_ns && !records.has_more_now() {
            return Ok(None);
        }
        let (peeked, took_ns) = H::timed(|| records.fill(now_ns));
        // Records of other feeds or raw frames can fill a batch.
        let next_ns = records.next_ns().or(records.has_more_now().then_some(i64::MIN));
        let pauses = next_ns.is_none() && peeked.is_ok();
        self.peek_ns = if pauses { now_ns + took_ns + (PEEK_SHARE * took_ns).clamp(PEEK_NS, PAUSE_NS_MAX) } else { 0 };
        self.unless_gone(peeked)?;
        Ok(next_ns.filter(|_| self.records.is_some()))
    }

    /// The records that were deleted until now do not count for [`Part::has_lost_place`].
    pub fn forget_deleted(&mut self) {
        (self.first, self.end) = (self.records.as_ref().map_or(0, StoredRecords::first), 0);
    }

    /// Whether retention has deleted unread records since the last call.
    #[inline]
    pub fn has_lost_place(&mut self) -> bool {
        let Some(records) = self.records.as_mut().filter(|records| !records.is_at_hand()) else { return false };
        let (offset, known_end) = (records.next_arrival(), std::mem::replace(&mut self.end, records.end()));
        if records.is_empty() {
            // A writer of an empty part begins with 0.
            if offset > 0 {
                records.seek(0);
            }
            (self.first, self.saved) = (0, PartPosition::of_empty(self.saved.part));
            return offset < known_end;
        }
        records.first() > offset.max(std::mem::replace(&mut self.first, records.first()))
    }

    /// The present place.
    pub fn position(&self) -> PartPosition {
        let Some(records) = &self.records else {
            return if self.exists { PartPosition::of_empty(self.saved.part) } else { self.saved };
        };
        let Some(read_to) = records.read_to() else { return self.saved };
        // Damage can stand before the first record.
        let arrival = if records.reader().damage().is_empty() { read_to.max(self.first) } else { read_to };
        PartPosition { part: self.saved.part, arrival, created_ns: self.newest_ns(), at_end: arrival >= records.end() }
    }

    /// The present end, with the streams of the segments after the reader's place.
    pub fn goal_now(&self, is_wanted: impl Fn(&str) -> bool) -> Goal {
        let (offset, mut streams) = (self.offset(), BTreeMap::<String, (u64, u64)>::new());
        let unread = self.segments().rev().take_while(|segment| segment.summary.arrivals.1 >= offset);
        for totals in unread.flat_map(|segment| &segment.summary.streams) {
            let Some(key) = ring_key(&totals.key).filter(|key| is_wanted(key)) else { continue };
            let [data, mark] = [RangeClass::Data, RangeClass::Mark].map(|class| totals.class(class).span());
            let known = streams.entry(key).or_default();
            known.0 = known.0.max(data.map_or(0, |(_, last)| last.saturating_add(1)));
            known.1 = known.1.max(mark.map_or(0, |(_, last)| last));
        }
        Goal { end: self.records.as_ref().map_or(0, StoredRecords::end), streams }
    }
}

/// All parts of a store.
pub(super) struct Store {
    pub path: PathBuf,
    /// A part keeps its index in this list.
    pub parts: Vec<Part>,
    /// The next part to check, and when.
    pub turn: usize,
    pub check_ns: i64,
    /// The faults that were reported.
    reported: HashSet<String>,
    /// Segments and streams at the last search for doubled streams.
    compared: usize,
    pub is_complete: bool,
    /// The caller gets only one run, so a copy in another run must not replace its messages.
    is_for_one_run: bool,
}

impl Store {
    pub fn new(path: &Path, is_for_one_run: bool) -> Store {
        let (path, parts, reported) = (path.into(), Vec::new(), HashSet::new());
        Store { path, parts, turn: 0, check_ns: 0, reported, compared: 0, is_complete: true, is_for_one_run }
    }

    /// The part with this number. Adds it if it is new.
    pub fn part(&mut self, number: Option<usize>) -> Result<usize, StoreError> {
        if let Some(known) = self.parts.iter().position(|part| part.saved.part == number) {
            return Ok(known);
        }
        let path = number.map_or(self.path.clone(), |number| parts::path(&self.path, number));
        let mut part = Part::new(path, number, self.is_for_one_run);
        part.refresh()?;
        assert_eq!(number.is_none(), self.parts.len() == OWN, "the store's own directory is its first part");
        self.parts.push(part);
        Ok(self.parts.len() - 1)
    }

    /// Adds new parts. Returns a text for each part that is missing and each stream that is doubled, once.
    pub fn list(&mut self, paths: &[PathBuf], missing: Vec<Damage>) -> Result<Vec<String>, StoreError> {
        self.part(None)?;
        for path in &paths[1..] {
            self.part(parts::number_of(path))?;
        }
        let gone = self.parts.iter().filter(|part| !paths.contains(&part.path));
        let missing = missing.into_iter().chain(gone.map(|part| parts::missing_damage(&part.path)));
        let mut faults: Vec<String> = missing.map(|damage| format!("records are missing: {damage}")).collect();
        self.is_complete = faults.is_empty();
        let size = self.all().map(|records| records.reader().streams().len() + records.reader().segments().len()).sum();
        if std::mem::replace(&mut self.compared, size) != size {
            let doubled = moved_streams::doubled(self.all().map(StoredRecords::reader));
            let text =
                |key| format!("{}; only one message comes for each", moved_streams::doubled_damage(&self.path, key));
            faults.extend(doubled.into_iter().map(text));
        }
        faults.retain(|fault| self.reported.insert(fault.clone()));
        Ok(faults)
    }

    /// The parts that have a segment or a writer.
    pub fn all(&self) -> impl Iterator<Item = &StoredRecords> + Clone {
        self.parts.iter().filter_map(|part| part.records.as_ref())
    }

    pub fn all_mut(&mut self) -> impl Iterator<Item = &mut StoredRecords> {
        self.parts.iter_mut().flat_map(|part| &mut part.records)
    }

    /// For each part, the first result of `take` for a stream's records with these sequences. `take` gets the part's index too.
    pub fn find<T>(
        &mut self,
        key: &str,
        (first, last): (u64, u64),
        take: impl Fn(usize, &FoundRecord<'_>) -> Option<T>,
    ) -> Result<Vec<T>, StoreError> {
        let of_parts = self.parts.iter_mut().enumerate().filter_map(|(index, part)| {
            let records = part.records.as_mut()?;
            let select = Select::Sequence { stream: records.stream(key)?.0, first, last };
            records.find(select, |found| take(index, found)).transpose()
        });
        of_parts.collect()
    }

    /// The keys of the streams, with repetitions.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.all().flat_map(StoredRecords::keys)
    }

    /// The lowest and the highest sequence of a stream's messages.
    pub fn sequences(&self, key: &str) -> Option<(u64, u64)> {
        self.all().filter_map(|records| records.sequences(key)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    }

    /// For each stream with messages before the places in the parts, the number after the highest one.
    pub fn passed(&mut self) -> Result<HashMap<Arc<str>, u64>, StoreError> {
        let mut passed = HashMap::new();
        self.all_mut().try_for_each(|records| records.add_passed(&mut passed)).map(|()| passed)
    }

    /// It changes with [`StoredRecords::edition`] of any part.
    #[inline]
    pub fn edition(&self) -> u64 {
        self.all().fold(0, |sum, records| sum.rotate_left(1) ^ records.edition)
    }

    /// The arrival indexes that retention has deleted in all parts.
    pub fn deleted(&self) -> u64 {
        self.all().map(StoredRecords::first).sum()
    }

    pub fn is_closed(&self) -> bool {
        self.all().all(StoredRecords::is_closed)
    }

    pub fn has_more(&self) -> bool {
        self.parts.iter().any(Part::has_more)
    }

    /// Whether the next entry of each part is in memory.
    pub fn is_at_hand(&self) -> bool {
        self.parts.iter().any(Part::is_at_hand) && self.parts.iter().all(|part| part.is_at_hand() || !part.has_more())
    }
}

impl Parts for Store {
    fn readers(&mut self) -> Vec<&mut sluice_store::Reader> {
        self.all_mut().map(StoredRecords::reader_mut).collect()
    }
}
