//! The answer to a user's query: the selected records of all parts of a store, and all that is missing among them.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use self::channels::StreamTimes;
use self::late_end::LateEnd;
use self::merge_parts::Merge;
pub use self::selection::Selection;
use self::tally::Tally;
use crate::read::catalog::Catalog;
use crate::read::message_file::FileReading;
use crate::read::numberings::Numberings;
use crate::read::query::Search;
use crate::read::query::batch::{Enveloped, Step, single};
use crate::read::query::narrow::may_hold;
use crate::read::{moved_streams, whole_packets};
use crate::segments::scan::{Damage, ScanMode};
use crate::segments::stream_totals::{merge, span, stream_place};
use crate::streams::keys::selects;
use crate::{MessageFile, QueryResult, Reader, Select, StoreError, StreamInfo, Wanted};
use crate::{MissingSegments, QueryCost};
use crate::{coverage, parts};

mod channels;
pub(crate) mod late_end;
mod merge_parts;
pub mod order;
mod raw_frames;
mod selected_runs;
mod selection;
mod tally;
mod tournament;
mod verdict;

/// The selected records of a store. It is complete if [`Answer::step`] returns no damage and no error.
/// If the verdict for the selection is "Incomplete", each cause comes as damage, in the place of its first loss.
///
/// Records come in the order of their arrival. The parts of a store are merged by capture time, and each stream keeps its order.
/// So late fills and repaired messages come after later ones. For sequence order, use `history::HistoryReader` with an empty ring path.
///
/// ```
/// # mod sluice { pub use sluice_base::units; pub mod store { pub use sluice_store::*; } }
/// use sluice::store::{Answer, QueryResult, RecordMeta, Selection, SyncSettings, SyncStore};
/// use sluice::units::{Side, StreamId};
///
/// let folder = tempfile::tempdir()?;
/// let mut store = SyncStore::create(folder.path(), SyncSettings::default())?;
/// store.stream_begin_key(StreamId(0), "prices");
/// for sequence in 1..=5 {
///     store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, 0), b"tick")?;
/// }
/// store.close()?;
///
/// let mut selection = Selection::default();
/// selection.sequence = Some((2, 3));
/// let (mut answer, mut sequences) = (Answer::open(folder.path(), &selection)?, Vec::new());
/// while let Some(result) = answer.step()? {
///     match result {
///         QueryResult::Record(record) => sequences.push(record.header.sequence),
///         QueryResult::Damage(damage) => return Err(damage.to_string().into()),
///     }
/// }
/// assert_eq!(sequences, [2, 3]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Answer {
    path: PathBuf,
    /// If it has one, its readers come from there.
    catalog: Option<Catalog>,
    parts: Vec<Part>,
    /// It takes the place of the parts if the path is no store.
    file: Option<FileReading>,
    merge: Merge,
    ready: Ready,
    /// Whether the readers have all segments, so that they can serve another selection.
    has_all: bool,
    streams: Vec<StreamInfo>,
    /// The stream that the selection names, or the runs of one numbering. Empty if it names none.
    selected: Vec<usize>,
    /// Parts that are missing, and parts that have the same messages.
    of_parts: Vec<Damage>,
    /// Those of them that the caller has got.
    of_parts_given: Vec<Damage>,
    order: Option<Box<order::Order>>,
    /// Only for an export that promises the order of the numbers.
    tally: Option<Tally>,
    harmless: Vec<Damage>,
    /// With the times of its day, and without a group. `None` after an error.
    selection: Option<Selection>,
    /// The record with the bytes of the first selected message, if the selection begins after it.
    record_before: Option<u64>,
    stream_times: Option<StreamTimes>,
    /// The streams of raw frames that are left out, although their feed may have stored nothing else.
    unexplained_frames: Vec<String>,
    notes: coverage::FileNotes,
    warnings: OnceLock<coverage::Warnings>,
    next_step: Option<&'static str>,
    /// It answers a user: the verdict can make it partial, and a time has its late messages.
    is_judged: bool,
    group: Option<SocketAddr>,
    late_ends: Vec<LateEnd>,
    /// The readers know of damage, or have met some, in the selection.
    meets_damage: bool,
    /// The causes of the verdict that are not returned yet. `None` before the first step.
    shortfalls: Option<Vec<coverage::Shortfall>>,
    /// A record of this capture time or a later one must wait for the next of them.
    due_ns: i64,
}

/// The next records of a part. Their order, and the losses before them, are judged.
#[derive(Default)]
struct Ready {
    part: usize,
    records: usize,
    /// As [`Batch::reached_ns`](crate::Batch::reached_ns).
    reached_ns: Option<i64>,
}

/// What comes next.
enum Chosen {
    Ready,
    /// A record of the merge.
    Late,
    Damage(Box<Damage>),
}

struct Part {
    reader: Reader,
    /// The places of the reader's streams in the list of the answer.
    places: Vec<usize>,
    /// `None` if the part has no more results.
    search: Option<Search>,
    predecessors: moved_streams::Predecessors,
}

impl Part {
    fn late_selects(&self, late_ends: &[LateEnd]) -> Vec<Select> {
        let select = |&LateEnd { stream, first, last, after_ns }: &LateEnd| {
            let stream = self.places.iter().position(|&place| place == stream)?;
            Some(Select::Late { stream, first, last, after: after_ns })
        };
        late_ends.iter().filter_map(select).collect()
    }

    #[inline(always)]
    fn take(&mut self, records_max: usize) -> Step<'_> {
        self.search.as_mut().expect("the part has a result").take(records_max)
    }
}

impl Answer {
    /// Opens a store: a directory, or one segment. The answer has the records that were written before this call.
    ///
    /// # Errors
    /// There is no store, or the selection does not fit it: [`StoreError::Stream`], [`StoreError::Unsupported`].
    pub fn open(path: &Path, selection: &Selection) -> Result<Answer, StoreError> {
        Answer::open_with_notes(path, &coverage::FileNotes::default(), selection)
    }

    /// As [`Answer::open`], with the notes that the writer of a single file has left. Such a file has no manifest to keep them.
    #[doc(hidden)]
    pub fn open_with_notes(
        path: &Path,
        notes: &coverage::FileNotes,
        selection: &Selection,
    ) -> Result<Answer, StoreError> {
        let mut answer = Answer { notes: notes.clone(), is_judged: true, ..Answer::without_records(path) };
        answer.has_all = *selection == Selection::default();
        answer.select(selection)?;
        Ok(answer)
    }

    /// As [`Answer::open`], for one of many queries. Unless it `is_judged`, it is like [`Answer::as_stored`].
    #[doc(hidden)]
    pub fn open_in(catalog: &Catalog, selection: &Selection, is_judged: bool) -> Result<Answer, StoreError> {
        let mut answer =
            Answer { catalog: Some(catalog.clone()), is_judged, ..Answer::without_records(catalog.store()) };
        answer.select(selection)?;
        Ok(answer)
    }

    /// Opens a whole store for sluice's own work. Its selections go only by the stored times, and ask for no verdict.
    #[doc(hidden)]
    pub fn as_stored(path: &Path, notes: &coverage::FileNotes) -> Result<Answer, StoreError> {
        let mut answer = Answer { notes: notes.clone(), has_all: true, ..Answer::without_records(path) };
        answer.select(&Selection::default())?;
        Ok(answer)
    }

    /// An answer that reads nothing, and reports nothing as missing.
    #[doc(hidden)]
    pub fn without_records(path: &Path) -> Answer {
        Answer {
            path: path.into(),
            catalog: None,
            parts: Vec::new(),
            file: None,
            merge: Merge::default(),
            ready: Ready::default(),
            has_all: false,
            streams: Vec::new(),
            selected: Vec::new(),
            of_parts: Vec::new(),
            of_parts_given: Vec::new(),
            order: None,
            tally: None,
            harmless: Vec::new(),
            selection: None,
            record_before: None,
            stream_times: None,
            unexplained_frames: Vec::new(),
            notes: coverage::FileNotes::default(),
            warnings: OnceLock::new(),
            next_step: None,
            is_judged: false,
            group: None,
            late_ends: Vec::new(),
            meets_damage: false,
            shortfalls: Some(Vec::new()),
            due_ns: i64::MAX,
        }
    }

    /// Begins another answer, from what the store has now. If the store was opened with the default selection, this is quick.
    ///
    /// # Errors
    /// As [`Answer::open`]. The answer has no records then.
    pub fn select(&mut self, selection: &Selection) -> Result<(), StoreError> {
        if let Some(file) = self.notes.message_file() {
            self.streams = vec![StreamInfo { key: file.key().into(), ..StreamInfo::default() }];
            self.file = Some(FileReading::new(file, selection)?);
            return Ok(());
        }

        self.select_records(selection)?;
        if !self.is_judged {
            return Ok(());
        }

        // The readers and the verdict see a running store at different moments. So a verdict from either side must agree.
        if self.is_behind_verdict() {
            let earlier = self.warnings.take().unwrap_or_default();
            self.select_records(selection)?;
            let mut later = self.judge();
            later.keep_losses_of(earlier);
            self.warnings = later.into();
        }
        self.meets_damage = self.known_damage().iter().any(|damage| !damage.is_of_raw_frames());
        self.await_verdict();
        Ok(())
    }

    /// The first record will ask for the verdict.
    fn await_verdict(&mut self) {
        self.shortfalls = None;
        self.due_ns = i64::MIN;
    }

    fn select_records(&mut self, selection: &Selection) -> Result<(), StoreError> {
        self.selection = None;
        self.late_ends.clear();
        self.shortfalls = Some(Vec::new());
        self.due_ns = i64::MAX;
        self.record_before = None;
        self.warnings.take();
        self.harmless.clear();
        self.of_parts.clear();
        self.of_parts_given.clear();
        self.order = None;
        self.tally = None;
        self.merge = Merge::default();
        self.ready = Ready::default();
        self.has_all &= !selection.unplaced;
        self.parts.iter_mut().for_each(|part| part.search = None);
        let group = selection.group();
        self.group = group;
        let (selection, stream_times) = selection.resolved(&self.path, &self.notes)?;
        let selection = &selection;
        self.stream_times = stream_times;
        let has_late_end = self.is_judged && selection.can_have_late_end();
        let until_the_end = selection.time.map(|(from_ns, _)| (from_ns, i64::MAX)).filter(|_| has_late_end);
        let wanted = Wanted { time: until_the_end.or(selection.time), ..selection.wanted() };
        let (paths, of_parts) = self.open_parts(selection, &wanted)?;
        let mut by_key = HashMap::new();
        self.streams.clear();
        for part in &mut self.parts {
            for stream in part.reader.streams() {
                let place = stream_place(&mut self.streams, &mut by_key, &stream.key).expect("a stream has a key");
                merge(&mut self.streams[place], stream);
                part.places.push(place);
            }
            let keys = || part.reader.streams().iter().map(|stream| &stream.key);
            part.reader.selected_times =
                self.stream_times.iter().flat_map(|times| keys().map(|key| times.of(key))).collect();
        }
        if selection.raw && !self.streams.iter().any(|stream| stream.key.starts_with(crate::RAW_PREFIX)) {
            let remedy = "only a live capture stores them, with record = \"both\" in its [[feed]]";
            return Err(StoreError::Unsupported(format!("the store has no raw frames: {remedy}")));
        }
        self.choose_raw_frames(selection);

        let selected = self.find_selected(selection).map_err(|error| self.unknown_stream(error, &of_parts));
        self.selected = selected.map_err(|error| match (group, error) {
            (Some(group), StoreError::Stream { candidates, .. }) if candidates.len() > 1 => {
                channels::several_runs(group, &candidates)
            }
            (_, error) => error,
        })?;
        if selection.arrival.is_some() && paths > 1 {
            return Err(StoreError::Unsupported(
                "each part of this store has its own arrival indexes: give one part".into(),
            ));
        }
        self.selection = Some(selection.clone());
        let searched = self.begin_searches(selection, has_late_end);
        if searched.is_err() {
            self.selection = None;
            self.parts.iter_mut().for_each(|part| part.search = None);
            return searched;
        }

        self.of_parts = of_parts.into_iter().chain(self.doubled().filter(|_| !selection.unplaced)).collect();
        for (times, damage) in self.parts.iter().filter_map(|part| part.reader.coming.as_ref()) {
            let is_selected =
                selection.arrival.is_none() && selection.time.is_none_or(|time| coverage::ranges::meet(time, *times));
            self.of_parts.extend(is_selected.then(|| damage.clone()));
        }
        self.merge = Merge::new(self.parts.len());
        Ok(())
    }

    fn begin_searches(&mut self, selection: &Selection, has_late_end: bool) -> Result<(), StoreError> {
        if has_late_end {
            self.late_ends = self.find_late_ends()?;
        }
        for part in self.parts.iter_mut().filter(|_| has_late_end && !self.has_all) {
            let (wanted, late) = (selection.wanted(), part.late_selects(&self.late_ends));
            let has_late = |segment: &_| late.iter().any(|select| may_hold(segment, select));
            part.reader.keep_segments(|segment| wanted.may_be_in(&segment.summary) || has_late(segment));
        }

        let predecessors = moved_streams::predecessors(self.readers());
        for (part, predecessors) in self.parts.iter_mut().zip(predecessors) {
            part.predecessors = predecessors;
            let mut streams = self.selected.iter().filter_map(|own| part.places.iter().position(|place| place == own));
            let stream = streams.next();
            if stream.is_none() && !self.selected.is_empty() {
                continue;
            }

            // After a repair, the lowest selected sequence need not come first.
            let select = selection.select(&part.reader, stream);
            if let (None, Some(stream), Some((first, _))) = (self.record_before, stream, selection.sequence) {
                self.record_before = whole_packets::record_before(&mut part.reader, stream, first)?;
            }
            if self.record_before.is_none() {
                self.record_before = whole_packets::record_before_first(&mut part.reader, select)?;
            }
            let runs = streams.map(|stream| selection.select(&part.reader, Some(stream)));
            let others = runs.chain(part.late_selects(&self.late_ends)).collect();
            part.search = Some(Search::of_any(&part.reader, select, others));
        }
        Ok(())
    }

    /// Adds to the error that the store has lost records: they may be those of the stream.
    fn unknown_stream(&self, error: StoreError, of_parts: &[Damage]) -> StoreError {
        let StoreError::Stream { wanted, candidates } = &error else { return error };
        let holes = self.readers().flat_map(|reader| &reader.holes).flat_map(|hole| &hole.damage);
        match holes.chain(of_parts).find(|damage| damage.records != Some(0)) {
            Some(damage) if !candidates.iter().any(|key| selects(key, wanted)) => {
                StoreError::Unsupported(format!("{error}; or it was in a part that is lost: {damage}"))
            }
            _ => error,
        }
    }

    /// A selected stream of which several parts have the same messages.
    fn doubled(&self) -> Option<Damage> {
        moved_streams::doubled(self.readers())
            .into_iter()
            .find(|key| self.has_selected(key))
            .map(|key| moved_streams::doubled_damage(&self.path, key))
    }

    /// Opens or refreshes the readers. Returns the number of paths that can be parts, and the parts that are missing.
    fn open_parts(&mut self, selection: &Selection, wanted: &Wanted) -> Result<(usize, Vec<Damage>), StoreError> {
        let readers = self.parts.drain(..).map(|part| (part.reader.path().to_path_buf(), part.reader));
        let mut known: HashMap<PathBuf, Reader> = readers.collect();
        let (paths, missing) = self.catalog.as_ref().map_or_else(|| parts::list(&self.path), Catalog::parts)?;
        for path in &paths {
            let reader = match (known.remove(path).filter(|_| self.has_all), &self.catalog) {
                (Some(mut reader), _) => reader.refresh().map(|()| reader),
                (None, Some(catalog)) => catalog.reader(path, wanted, &selection.runs),
                (None, None) => Reader::open_part(path, ScanMode::Index, (!self.has_all).then(|| wanted.clone())),
            };
            match reader {
                Ok(reader) => {
                    self.parts.push(Part { reader, places: Vec::new(), search: None, predecessors: Vec::new() })
                }
                // Its writer has not begun, or retention has deleted all of it.
                Err(StoreError::NoStore(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if self.parts.is_empty() { Err(parts::nothing_in(&self.path, &missing)) } else { Ok((paths.len(), missing)) }
    }

    /// The next record, or selected records that the store cannot give; `None` at the end. The answer continues after damage.
    ///
    /// # Errors
    /// The host lacks descriptors or memory. The next call tries again.
    pub fn step(&mut self) -> Result<Option<QueryResult<'_>>, StoreError> {
        Ok(self.step_with_envelope(false)?.map(|(result, _)| result))
    }

    /// As [`Answer::step`], with the envelope if it `is_wanted`.
    #[inline(always)]
    #[doc(hidden)]
    pub fn step_with_envelope(&mut self, is_wanted: bool) -> Result<Option<Enveloped<'_>>, StoreError> {
        Ok(self.next_batch(1)?.map(|step| single(step, is_wanted)))
    }

    /// As [`Answer::step`], with up to so many records. The order and the losses are judged once for all of them.
    #[inline(always)]
    #[doc(hidden)]
    pub fn next_batch(&mut self, records_max: usize) -> Result<Option<Step<'_>>, StoreError> {
        if self.ready.records == 0 {
            if self.file.is_some() {
                return self.file.as_mut().map_or(Ok(None), |file| file.next_batch(records_max));
            }
            match self.choose()? {
                None => return Ok(None),
                Some(Chosen::Damage(damage)) => return Ok(Some(Err(damage))),
                Some(Chosen::Late) => return Ok(Some(Ok(self.take_late()))),
                Some(Chosen::Ready) => {}
            }
        }

        let records = self.ready.records.min(records_max);
        self.ready.records -= records;
        let mut step = self.parts[self.ready.part].take(records);
        step.iter_mut().for_each(|batch| batch.reached_ns = self.ready.reached_ns);
        Ok(Some(step))
    }

    #[inline(never)]
    fn choose(&mut self) -> Result<Option<Chosen>, StoreError> {
        if let Some(damage) = self.of_parts.pop() {
            self.of_parts_given.push(damage.clone());
            self.tally = None;
            return Ok(Some(Chosen::Damage(Box::new(damage))));
        }
        let earliest = if self.is_in_late_packet() { None } else { self.earliest()? };
        let Some(part) = earliest else { return self.choose_in_order() };
        if let Some(time_ns) = self.parts[part].next_ns().filter(|time_ns| *time_ns >= self.due_ns)
            && let Some(damage) = self.take_shortfall(time_ns)
        {
            return Ok(Some(Chosen::Damage(damage)));
        }

        let until_ns = self.alone_until_ns(part).min(self.due_ns);
        let Part { search, places, .. } = &self.parts[part];
        let records = search.as_ref().map_or(&[][..], Search::records);
        let further = records.iter().skip(1).take_while(|record| record.header.capture_ns < until_ns);
        let Some(order) = &mut self.order else { return Ok(Some(self.choose_usual(part, 1 + further.count(), None))) };

        let in_turn = records.first().into_iter().chain(further).take_while(|record| {
            order.merge.pass_if_next(places[record.stream as usize], &record.header, record.header.sequence)
        });
        match in_turn.count() {
            0 => self.choose_in_order(),
            records => Ok(Some(self.choose_usual(part, records, None))),
        }
    }

    /// Makes so many next records of a part ready, or takes its damage.
    fn choose_usual(&mut self, part: usize, records: usize, reached_ns: Option<i64>) -> Chosen {
        let Part { search, places, .. } = &mut self.parts[part];
        let search = search.as_mut().expect("the part has a result");
        if search.records().is_empty()
            && let Err(damage) = search.take(1)
        {
            self.tally = None;
            self.meets_damage |= !damage.is_of_raw_frames();
            return Chosen::Damage(damage);
        }

        for record in &mut search.records_mut()[..records] {
            let stream = places[record.stream as usize];
            record.stream = stream as u32;
            self.tally.iter_mut().for_each(|tally| tally.note(stream, &record.header));
        }
        self.ready = Ready { part, records, reached_ns };
        Chosen::Ready
    }

    /// After the last record: what the check of the order has found, and the rest of the verdict.
    #[cold]
    fn last_damage(&mut self) -> Option<Box<Damage>> {
        let fault = self.tally.take().and_then(Tally::fault).map(Box::new);
        fault.or_else(|| self.take_shortfall(i64::MAX))
    }

    /// Ends the answer with damage, unless each selected message has come once and in the order of its number.
    pub(crate) fn check_order(&mut self) {
        self.tally = Some(Tally::of(self));
    }

    /// The damage that is already known, and that [`Answer::step`] will return. Reading can find more.
    pub fn known_damage(&self) -> Vec<Damage> {
        let mut known = self.of_parts.clone();
        for part in &self.parts {
            let ahead = part.search.iter().flat_map(Search::damage_ahead);
            known.extend(ahead.filter(|damage| damage.records != Some(0)).cloned());
        }
        known.extend(self.shortfalls().into_iter().rev().map(|shortfall| shortfall.damage));
        known
    }

    /// All streams of the store, selected or not. Their `segments` are empty.
    pub fn streams(&self) -> &[StreamInfo] {
        &self.streams
    }

    /// The selected stream, if there is only one.
    #[doc(hidden)]
    pub fn stream(&self) -> Option<usize> {
        if let [stream] = self.selected[..] { Some(stream) } else { None }
    }

    /// Whether the selection names this stream, or names none and does not leave it out as raw frames.
    #[doc(hidden)]
    pub fn has_selected(&self, key: &str) -> bool {
        (self.selected.is_empty() && !self.leaves_out_frames(key))
            || self.selected.iter().any(|&stream| self.streams[stream].key == key)
    }

    /// The order of the runs whose keys `is_selected` accepts. The answer must have the default selection.
    #[doc(hidden)]
    pub fn numberings(&mut self, is_selected: impl Fn(&str) -> bool) -> Result<Numberings, StoreError> {
        assert!(self.has_all, "the order needs each segment");
        Numberings::find(&mut order::Parts::readers(&mut self.parts), is_selected)
    }

    /// The capture times that the selection has for a stream. The range ends before it begins if the stream is not selected.
    #[doc(hidden)]
    pub fn selected_times_of(&self, key: &str) -> (i64, i64) {
        let all = self.selected_times().unwrap_or(coverage::ALL_TIMES);
        let own = self.stream_times.as_ref().map_or(all, |times| times.of(key));
        (own.0.max(all.0), own.1.min(all.1))
    }

    /// The times of the selection, if it has any. For a day, they contain the ranges of all channels.
    #[doc(hidden)]
    pub fn selected_times(&self) -> Option<(i64, i64)> {
        self.selection.as_ref()?.time
    }

    /// Earliest and latest capture time of the store's records.
    pub fn times(&self) -> Option<(i64, i64)> {
        span(self.readers().filter_map(Reader::times).chain(self.notes.message_file().map(MessageFile::times)))
    }

    /// The store, or the file.
    #[doc(hidden)]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The reader of each part.
    #[doc(hidden)]
    pub fn readers(&self) -> impl Iterator<Item = &Reader> + Clone {
        self.parts.iter().map(|part| &part.reader)
    }
}

impl Answer {
    /// The end marks within the selected times, by stream key. A broken manifest has none.
    pub(crate) fn end_marks(&self) -> HashMap<String, sluice_base::wire::framing::marks::Point> {
        // The marks of an old store take longer to read than a small answer.
        let marks = if self.may_have_last_message() { self.marks().unwrap_or_default() } else { HashMap::new() };
        let ends = marks.into_iter().filter_map(|(key, marks)| Some((key, marks.end?)));
        ends.filter(|(key, end)| coverage::ranges::meet(self.selected_times_of(key), (end.at_ns, end.at_ns))).collect()
    }

    /// Whether the selection can have the highest message of a stream.
    fn may_have_last_message(&self) -> bool {
        let (_, asked_last) = self.selection.as_ref().and_then(|selection| selection.sequence).unwrap_or((0, u64::MAX));
        self.readers().any(|reader| {
            let mut streams = reader.streams().iter().filter(|stream| self.has_selected(&stream.key));
            streams.any(|stream| {
                let Some((_, last)) = stream.sequences.filter(|(_, last)| *last <= asked_last) else { return false };
                let mut totals =
                    stream.segments.iter().flat_map(|&segment| &reader.segments()[segment].summary.streams);
                totals.any(|totals| *totals.key == *stream.key && totals.meets(last, last))
            })
        })
    }

    /// Also selects the record that has the bytes of the first selected message. Call it before the first step.
    #[doc(hidden)]
    pub fn select_whole_packets(&mut self) -> Result<(), StoreError> {
        let Some((record, selection)) = self.record_before.zip(self.selection.clone()) else { return Ok(()) };
        let Some((first, last)) = selection.sequence else { return Ok(()) };

        // A single segment or a pruned store can lack that record. The new selection then has the same warning.
        let sequence = Some((first.min(record), last));
        self.select(&Selection { sequence, ..selection })
    }

    /// Selects the unplaced packets together with the other records. Call it before the first step.
    #[doc(hidden)]
    pub fn select_unplaced_too(&mut self) {
        self.parts.iter_mut().for_each(|part| part.reader.selects_both = true);
    }

    /// Begins the same answer again. It does not get the records that were written meanwhile.
    #[doc(hidden)]
    pub fn rewind(&mut self) -> Result<(), StoreError> {
        self.of_parts.extend(self.of_parts_given.drain(..).rev());
        self.harmless.clear();
        self.tally = None;
        self.merge = Merge::new(self.parts.len());
        self.ready = Ready::default();
        if self.is_judged {
            self.await_verdict();
        }
        for part in &mut self.parts {
            part.search = part.search.take().map(|search| search.again(&part.reader));
        }
        if self.order.is_some() { self.order_by_numbers() } else { Ok(()) }
    }

    /// Whether [`Answer::step`] has nothing more to return, apart from the verdict. With [`Answer::order_by_numbers`], ask before the first step.
    #[doc(hidden)]
    pub fn is_at_end(&mut self) -> Result<bool, StoreError> {
        if let Some(file) = &self.file {
            return Ok(file.is_at_end());
        }
        Ok(self.of_parts.is_empty() && self.ready.records == 0 && self.earliest()?.is_none())
    }

    /// The damage so far that has lost no record.
    #[doc(hidden)]
    pub fn harmless(&self) -> &[Damage] {
        &self.harmless
    }

    /// The missing segments that can hold a part of the answer.
    #[doc(hidden)]
    pub fn missing(&self) -> Vec<&MissingSegments> {
        let searched = self.parts.iter().filter_map(|part| Some((&part.reader, part.search.as_ref()?)));
        let mut missing = Vec::from_iter(
            searched.flat_map(|(reader, search)| search.selects().flat_map(|select| reader.missing_in(select))),
        );
        missing.dedup_by(|a, b| std::ptr::eq(*a, *b));
        missing
    }

    /// The work so far.
    #[doc(hidden)]
    pub fn cost(&self) -> QueryCost {
        let costs = self.parts.iter().filter_map(|part| part.search.as_ref()).map(|search| search.cost);
        costs.fold(QueryCost::default(), |sum, cost| QueryCost {
            blocks: sum.blocks + cost.blocks,
            chunks: sum.chunks + cost.chunks,
            bytes: sum.bytes + cost.bytes,
        })
    }

    /// Calls `read` with the reader of each part, and the places of its streams in [`Answer::streams`].
    pub(crate) fn each_part(&mut self, mut read: impl FnMut(&mut Reader, &[usize])) {
        self.parts.iter_mut().for_each(|part| read(&mut part.reader, &part.places));
    }

    /// For each stream, the capture times of its lowest and its highest sequence. `None` if it has no readable message.
    #[doc(hidden)]
    pub fn stream_times(&mut self) -> Result<Vec<Option<(i64, i64)>>, StoreError> {
        let mut times = vec![None; self.streams.len()];
        for Part { reader, places, .. } in &mut self.parts {
            for (stream, &place) in places.iter().enumerate() {
                let ends = reader.streams()[stream].sequences.into_iter().flat_map(|(first, last)| [first, last]);
                for sequence in ends {
                    let mut query = reader.query(Select::Sequence { stream, first: sequence, last: sequence });
                    while let Some(result) = query.step()? {
                        let QueryResult::Record(found) = result else { continue };
                        let time = found.header.kind.is_data().then_some(found.header.capture_ns);
                        times[place] = span(times[place].into_iter().chain(time.map(|time| (time, time))));
                    }
                }
            }
        }
        Ok(times)
    }
}
