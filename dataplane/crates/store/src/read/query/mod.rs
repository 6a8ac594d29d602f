//! Queries: records of a stream by sequence, or of all streams by time, in the order of their arrival.

use std::collections::VecDeque;
use std::sync::Arc;

use sluice_base::wire::framing::envelope::range_in;
use sluice_base::wire::tri::{
    BlockError, BlockHeader, BlockIndex, Codec, HEADER_BYTES, RangeClass, RecordHeader, RecordKind, Records,
    SegmentIndex, StampSource,
};

use self::batch::{Batch, Enveloped, Envelopes, Located, Step, single};
use self::narrow::{candidates, chunks, next_segment, without_fills};
use crate::headers::read::ChunkEnvelopes;
use crate::read::reader::Reader;
use crate::segments::bad_sectors::{Read, read_around};
use crate::segments::holes::{Extent, Hole, Position};
use crate::segments::missing::MissingSegments;
use crate::segments::scan::{Damage, DamageKind, LostSequences, block_damage, whole_file};
use crate::segments::segment::Segment;
use crate::{StoreError, is_header};

pub mod batch;
mod copies;
pub(crate) mod narrow;

/// Selects the records of a query.
///
/// Unplaced packets are left out, unless the query names their stream, or [`Wanted`](crate::Wanted) asks for them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Select {
    /// All records.
    All,
    /// Records of a stream with a sequence in `first..=last`. For a gap, its complete range counts.
    Sequence {
        /// The stream's place in [`Reader::streams`].
        stream: usize,
        /// First sequence.
        first: u64,
        /// Last sequence.
        last: u64,
    },
    /// Records captured in `from..=to` (UTC ns), of one stream or of all.
    Time {
        /// Earliest capture time.
        from: i64,
        /// Latest capture time.
        to: i64,
        /// Only this stream.
        stream: Option<usize>,
    },
    /// Messages of a stream with a sequence in `first..=last` that were captured after a time, whatever the day of an answer is.
    Late {
        /// The stream's place in [`Reader::streams`].
        stream: usize,
        /// First sequence.
        first: u64,
        /// Last sequence.
        last: u64,
        /// The latest capture time that it leaves out.
        after: i64,
    },
    /// Records with arrival indexes in `first..=last`, to continue after an earlier query.
    Arrival {
        /// First arrival index.
        first: u64,
        /// Last arrival index.
        last: u64,
    },
}

/// A record that a query found.
#[derive(Clone, Copy, Debug)]
pub struct FoundRecord<'a> {
    /// The stream's place in [`Reader::streams`].
    pub stream: usize,
    /// Arrival index.
    pub arrival: u64,
    /// The header of the record.
    pub header: RecordHeader,
    /// The body.
    pub body: &'a [u8],
    /// The source of its capture time, unless its flags name a better clock.
    pub stamp_source: StampSource,
    /// Grows when the wall clock is set.
    pub clock_epoch: u8,
}

/// One result of a query.
#[derive(Debug)]
pub enum QueryResult<'a> {
    /// A record.
    Record(FoundRecord<'a>),
    /// Selected records that are missing, damaged, doubled, or were deleted after the store was opened. The query continues after them.
    /// With `records == Some(0)`, no record is lost.
    Damage(Box<Damage>),
}

/// The work of a query so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueryCost {
    /// Blocks whose index was read.
    pub blocks: u64,
    /// Chunks that were read and checked; of a compressed block, the complete block.
    pub chunks: u64,
    /// Bytes of them.
    pub bytes: u64,
}

/// A running query. Call [`Query::step`] until it returns `None`.
pub struct Query<'r> {
    reader: &'r mut Reader,
    search: Search,
}

/// The state of a query. It belongs to one reader, which is not refreshed meanwhile.
pub(super) struct Search {
    select: Select,
    /// The same selection for the further runs of a numbering.
    others: Vec<Select>,
    /// The segment that is being read, and the next one to look at.
    pub(crate) segment: usize,
    next_segment: usize,
    blocks: std::vec::IntoIter<u32>,
    block: Option<OpenBlock>,
    /// The selected records of the current chunk, and how many of them the caller has taken.
    found: Vec<Located>,
    taken: usize,
    /// It comes behind them.
    damage: Option<Box<Damage>>,
    envelopes: ChunkEnvelopes,
    /// The damage that the search has not reached yet.
    ahead: VecDeque<(Position, Damage)>,
    /// The records of the current chunk.
    bytes: Vec<u8>,
    stored: Vec<u8>,
    /// It leaves out the chunks that have only late fills, because the caller reads these in another way.
    pub(super) skips_fills: bool,
    /// It returns second copies without a comparison.
    shows_copies: bool,
    /// The last segment whose second copies it has reported.
    stored_twice_in: Option<usize>,
    pub(super) cost: QueryCost,
}

struct OpenBlock {
    segment: usize,
    index: Arc<(BlockHeader, BlockIndex)>,
    offset: u64,
    chunks: std::vec::IntoIter<u16>,
    /// By the numbers that the streams have in this block.
    streams: Vec<Option<BlockStream>>,
    /// The first arrival index of the current chunk, until its records are found.
    unwalked: Option<u64>,
    /// The records of a compressed block, from its first selected chunk on.
    unpacked: Option<Arc<Vec<u8>>>,
    /// The arrival indexes of the current chunk's messages that an earlier record has too, in order.
    copies: Vec<u64>,
}

#[derive(Clone, Copy)]
struct BlockStream {
    /// Its place in [`Reader::streams`].
    place: usize,
    /// The search selects each record that it has in the block.
    is_whole: bool,
}

impl Reader {
    /// Starts a query.
    pub fn query(&mut self, select: Select) -> Query<'_> {
        Query { search: Search::new(self, select), reader: self }
    }

    /// The first result of `take` for the selected records. It passes over damage, and ignores the times of an answer's day.
    pub fn find_record<T>(
        &mut self,
        select: Select,
        mut take: impl FnMut(&FoundRecord<'_>) -> Option<T>,
    ) -> Result<Option<T>, StoreError> {
        self.at_all_times(|reader| {
            let mut query = reader.query(select);
            while let Some(result) = query.step()? {
                if let QueryResult::Record(found) = result
                    && let Some(taken) = take(&found)
                {
                    return Ok(Some(taken));
                }
            }
            Ok(None)
        })
    }

    /// Lets `read` see the records outside [`Reader::selected_times`] too.
    pub(super) fn at_all_times<T>(&mut self, read: impl FnOnce(&mut Reader) -> T) -> T {
        let selected_times = std::mem::take(&mut self.selected_times);
        let result = read(self);
        self.selected_times = selected_times;
        result
    }

    /// Replaces `out` with so many bytes of a segment. The checksums show a file that is too short.
    fn read(&mut self, segment: usize, offset: u64, bytes: usize, out: &mut Vec<u8>) -> Result<Read, StoreError> {
        out.resize(bytes, 0);
        let read = read_around(self.file(segment)?, out, offset);
        read.map_err(|source| StoreError::io("read", &self.segments()[segment].path, source))
    }

    /// Whether a hole may have selected records.
    fn concerns(&self, extent: &Extent, select: &Select) -> bool {
        let has = |stream: usize, first, last| {
            self.streams().get(stream).is_some_and(|stream| extent.has(&stream.key, first, last))
        };
        match *select {
            Select::All => true,
            Select::Sequence { stream, first, last } => has(stream, first, last),
            Select::Late { stream, first, last, after } => extent.times.1 > after && has(stream, first, last),
            Select::Time { from, to, stream } => {
                from <= extent.times.1 && to >= extent.times.0 && stream.is_none_or(|stream| has(stream, 0, u64::MAX))
            }
            Select::Arrival { first, last } => first <= last && first <= extent.arrivals.1 && last >= extent.arrivals.0,
        }
    }

    /// The damage of a segment that cannot be read, or was deleted meanwhile.
    pub(crate) fn unreadable(&self, segment: usize, error: &StoreError) -> Damage {
        let Segment { path, summary, info, .. } = &self.segments()[segment];
        let damage = match error {
            _ if error.is_not_found() => whole_file(path, 0, "the segment was deleted during the query".into()),
            StoreError::Format { source, .. } => whole_file(path, summary.bytes, source.to_string()),
            _ => whole_file(path, summary.bytes, error.to_string()),
        };
        let lost = Extent::of(summary).sequences;
        let mut damage = Damage { records: Some(summary.records), lost, ..damage };
        if !error.is_not_found() {
            damage.add_gaps_and_fills(info.number, summary);
        }
        damage
    }

    /// The missing segments that can hold a part of the answer to a query.
    pub fn missing_in(&self, select: &Select) -> Vec<&MissingSegments> {
        let stream = match *select {
            Select::Sequence { stream, .. } | Select::Late { stream, .. } => Some(self.streams()[stream].key.as_str()),
            _ => None,
        };
        self.missing().iter().filter(|missing| missing.touches(select, stream)).collect()
    }
}

impl MissingSegments {
    /// Whether the answer to a query lacks records because of these segments. `stream` is the key of the selected stream.
    pub fn touches(&self, select: &Select, stream: Option<&str>) -> bool {
        match *select {
            Select::All | Select::Arrival { .. } => true,
            Select::Time { from, to, .. } => from <= self.times.1 && to >= self.times.0,
            Select::Sequence { first, last, .. } | Select::Late { first, last, .. } => self.lost.iter().any(|lost| {
                Some(lost.stream.as_str()) == stream && lost.first <= last && lost.last.is_none_or(|end| end >= first)
            }),
        }
    }
}

impl Query<'_> {
    /// The next record or damage; `None` at the end.
    ///
    /// # Errors
    /// The host lacks descriptors or memory. The next call tries again.
    pub fn step(&mut self) -> Result<Option<QueryResult<'_>>, StoreError> {
        Ok(self.step_with_envelope(false)?.map(|(result, _)| result))
    }

    /// As [`Query::step`], with the envelope if it `is_wanted`.
    #[inline(always)]
    pub fn step_with_envelope(&mut self, is_wanted: bool) -> Result<Option<Enveloped<'_>>, StoreError> {
        Ok(self.next_batch(1)?.map(|step| single(step, is_wanted)))
    }

    /// As [`Query::step`], with up to so many records.
    #[inline(always)]
    pub fn next_batch(&mut self, records_max: usize) -> Result<Option<Step<'_>>, StoreError> {
        Ok(self.search.fill(self.reader)?.then(|| self.search.take(records_max)))
    }
}

impl Search {
    pub(crate) fn new(reader: &Reader, select: Select) -> Search {
        Search::of_any(reader, select, Vec::new())
    }

    /// A search for the records that any of the selections has.
    pub(super) fn of_any(reader: &Reader, select: Select, others: Vec<Select>) -> Search {
        let search = Search::without_damage(select, others);
        let holes = reader.holes.iter().filter(|hole| search.concerns(reader, hole));
        let ahead = holes.flat_map(|hole| hole.damage.iter().map(|damage| (hole.at, damage.clone()))).collect();
        Search { ahead, ..search }
    }

    /// The same search from its beginning.
    pub(super) fn again(self, reader: &Reader) -> Search {
        Search::of_any(reader, self.select, self.others)
    }

    /// A search for the records of one block that any of the selections has. It returns only the damage that it meets there.
    pub(super) fn of_block(selects: &[Select], reader: &Reader, segment: usize, block: u32) -> Search {
        let (next_segment, blocks) = (reader.segments().len(), vec![block].into_iter());
        let others = selects[1..].to_vec();
        Search { segment, next_segment, blocks, others, ..Search::without_damage(selects[0], Vec::new()) }
    }

    pub(super) fn selects(&self) -> impl Iterator<Item = &Select> {
        std::iter::once(&self.select).chain(&self.others)
    }

    fn concerns(&self, reader: &Reader, hole: &Hole) -> bool {
        let is_returned = |select: &&Select| is_named(select) || reader.returns_records_of(hole);
        self.selects().filter(is_returned).any(|select| reader.concerns(&hole.extent, select))
    }

    /// The blocks or chunks that `narrow` finds for any of its selections, in order.
    fn narrowed<T: Ord>(&self, narrow: impl Fn(&Select) -> Vec<T>) -> std::vec::IntoIter<T> {
        let mut all = narrow(&self.select);
        if !self.others.is_empty() {
            all.extend(self.others.iter().flat_map(narrow));
            all.sort_unstable();
            all.dedup();
        }
        all.into_iter()
    }

    fn without_damage(select: Select, others: Vec<Select>) -> Search {
        Search {
            select,
            others,
            segment: 0,
            next_segment: 0,
            blocks: Vec::new().into_iter(),
            block: None,
            found: Vec::new(),
            taken: 0,
            damage: None,
            envelopes: ChunkEnvelopes::default(),
            ahead: VecDeque::new(),
            bytes: Vec::new(),
            stored: Vec::new(),
            skips_fills: false,
            shows_copies: false,
            stored_twice_in: None,
            cost: QueryCost::default(),
        }
    }

    /// The damage that is known, and was not returned yet.
    pub(super) fn damage_ahead(&self) -> impl Iterator<Item = &Damage> {
        self.damage.as_deref().into_iter().chain(self.ahead.iter().map(|(_, damage)| damage))
    }

    /// Reads until it has records or damage for the caller. False at the end.
    #[inline(always)]
    pub(super) fn fill(&mut self, reader: &mut Reader) -> Result<bool, StoreError> {
        if self.taken < self.found.len() { Ok(true) } else { self.read_on(reader) }
    }

    #[inline(never)]
    fn read_on(&mut self, reader: &mut Reader) -> Result<bool, StoreError> {
        while self.records().is_empty() && self.damage.is_none() {
            let advance = match self.advance(reader) {
                Err(error) if error.is_shortage() => return Err(error),
                Err(error @ (StoreError::Io { .. } | StoreError::Format { .. })) => self.unreadable(reader, &error),
                advance => advance?,
            };
            match advance {
                Advance::Damage(damage) => self.damage = Some(damage),
                Advance::Nothing => {}
                Advance::End => return Ok(false),
            }
        }
        Ok(true)
    }

    /// The next records that are in memory.
    #[inline(always)]
    pub(super) fn records(&self) -> &[Located] {
        &self.found[self.taken..]
    }

    pub(super) fn records_mut(&mut self) -> &mut [Located] {
        &mut self.found[self.taken..]
    }

    /// The body of one of them.
    pub(super) fn body(&self, record: &Located) -> &[u8] {
        &self.bytes[record.body()]
    }

    /// The damage that comes next.
    pub(super) fn next_damage(&self) -> Option<&Damage> {
        self.damage.as_deref().filter(|_| self.records().is_empty())
    }

    /// After [`Search::fill`]: takes up to so many records, or else the damage.
    #[inline(always)]
    pub(super) fn take(&mut self, records_max: usize) -> Step<'_> {
        let rest = &self.found[self.taken..];
        let Some(block) = self.block.as_ref().filter(|_| !rest.is_empty()) else {
            return Err(self.damage.take().expect("the search has a result"));
        };
        let records = &rest[..rest.len().min(records_max)];
        self.taken += records.len();

        let (BlockHeader { stamp_source, clock_epoch, .. }, ref index) = *block.index;
        let envelopes = Envelopes::OfChunk(&mut self.envelopes, &index.streams);
        Ok(Batch { records, bytes: &self.bytes, stamp_source, clock_epoch, envelopes, reached_ns: None })
    }

    /// The next records or damage; `None` at the end.
    pub(super) fn next(&mut self, reader: &mut Reader) -> Result<Option<Step<'_>>, StoreError> {
        Ok(self.fill(reader)?.then(|| self.take(usize::MAX)))
    }

    /// Finds the selected records of the current chunk, which begins with this arrival index.
    #[inline(never)]
    fn walk(&mut self, reader: &Reader, arrival_first: u64) -> Advance {
        let Search { block: Some(block), bytes, found, select, others, .. } = self else { return Advance::Nothing };
        let (segment, (header, index)) = (&reader.segments()[block.segment], &*block.index);
        found.clear();
        self.taken = 0;

        let mut records = Records::new(bytes);
        for arrival in arrival_first.. {
            let record_at = records.record_at() as u32;
            let (record, body) = match records.next() {
                None => break,
                Some(Ok(record)) => record,
                // The checksum is right, so a writer wrote this.
                Some(Err(error)) => {
                    return Advance::Damage(Box::new(block_damage(&segment.path, block.offset, header, index, error)));
                }
            };
            let Some(&Some(BlockStream { place: stream, is_whole })) = block.streams.get(usize::from(record.local))
            else {
                continue;
            };
            let is_selected = is_whole
                || is_wanted(reader, select, stream, arrival, &record, body)
                || is_wanted_by_any(reader, others, stream, arrival, record, body);
            if is_selected && (block.copies.is_empty() || block.copies.binary_search(&arrival).is_err()) {
                let body_at = range_in(bytes, body).start as u32;
                found.push(Located { header: record, arrival, stream: stream as u32, record_at, body_at });
            }
        }
        Advance::Nothing
    }

    /// One step. If the host refuses it, the search stays where it is.
    fn advance(&mut self, reader: &mut Reader) -> Result<Advance, StoreError> {
        if let Some(block) = &mut self.block {
            if let Some(arrival) = block.unwalked.take() {
                return Ok(self.walk(reader, arrival));
            }
            if let Some(&chunk) = block.chunks.as_slice().first() {
                return self.read_chunk(reader, chunk);
            }
            self.block = None;
        }
        if let Some(&block) = self.blocks.as_slice().first() {
            let position = (reader.segments()[self.segment].info.number, reader.entry(self.segment, block)?.offset);
            return self.damage_before(position).map_or_else(|| self.open_block(reader, block), Ok);
        }
        let Some(place) = self.selects().filter_map(|select| next_segment(reader, select, self.next_segment)).min()
        else {
            self.next_segment = reader.segments().len();
            return Ok(self.damage_before((u64::MAX, u64::MAX)).unwrap_or(Advance::End));
        };
        (self.segment, self.next_segment) = (place, place);
        match self.damage_before((reader.segments()[place].info.number, 0)) {
            Some(damage) => Ok(damage),
            None => self.open_segment(reader),
        }
    }

    fn damage_before(&mut self, position: Position) -> Option<Advance> {
        self.ahead.pop_front_if(|(at, _)| *at <= position).map(|(_, damage)| Advance::Damage(Box::new(damage)))
    }

    fn open_segment(&mut self, reader: &mut Reader) -> Result<Advance, StoreError> {
        reader.index(self.segment)?;
        self.next_segment = self.segment + 1;
        let segment = &reader.segments()[self.segment];
        let index = segment.index.load()?;
        self.blocks = self.narrowed(|select| candidates(segment, index, select));
        let behind_footer = |damage| Hole::behind_footer(segment.info.number, &segment.summary, &index.index, damage);
        let hole = index.damage.as_ref().map(behind_footer);
        if let Some(Hole { at, damage, .. }) = hole.filter(|hole| self.concerns(reader, hole)) {
            let place = self.ahead.partition_point(|(known, _)| *known <= at);
            damage.into_iter().for_each(|damage| self.ahead.insert(place, (at, damage)));
        }
        Ok(Advance::Nothing)
    }

    /// Reports a segment that cannot be read, or was deleted meanwhile. The query continues with the next one.
    fn unreadable(&mut self, reader: &Reader, error: &StoreError) -> Advance {
        self.block = None;
        self.blocks = Vec::new().into_iter();
        self.next_segment = self.next_segment.max(self.segment + 1);
        Advance::Damage(Box::new(reader.unreadable(self.segment, error)))
    }

    fn open_block(&mut self, reader: &mut Reader, block: u32) -> Result<Advance, StoreError> {
        let place = self.segment;
        let (entry, read) = (reader.entry(place, block)?, reader.block(place, block)?);
        self.blocks.next();
        self.cost.blocks += 1;
        match read {
            Ok(index) => {
                let segment = &reader.segments()[place];
                let mut chunks = self.narrowed(|select| chunks(&index, segment, select));
                if self.skips_fills {
                    chunks = without_fills(&index.1, segment, chunks).into_iter();
                }
                let has_block = match self.select {
                    Select::All => true,
                    Select::Arrival { first, last } => first <= entry.arrival_first && entry.arrival_last <= last,
                    _ => false,
                };
                let stream = |&(id, _): &(u32, String)| {
                    let place = segment.stream_of(id)?;
                    let has_times = reader.selected_times.get(place).is_none();
                    Some(BlockStream { place, is_whole: has_block && has_times && reader.is_selected(place) })
                };

                let offset = entry.offset;
                self.block = Some(OpenBlock {
                    streams: index.1.streams.iter().map(stream).collect(),
                    segment: place,
                    index,
                    offset,
                    chunks,
                    unwalked: None,
                    unpacked: None,
                    copies: Vec::new(),
                });
                Ok(Advance::Nothing)
            }
            Err(error) => Ok(Advance::Damage(Box::new(Damage {
                file: reader.segments()[place].path.clone(),
                offset: entry.offset,
                bytes: entry.padded_bytes(),
                what: error.to_string(),
                kind: DamageKind::Other,
                records: Some(entry.record_count.into()),
                lost: sequences_in(&reader.index(place)?.index, block),
            }))),
        }
    }

    fn read_chunk(&mut self, reader: &mut Reader, chunk: u16) -> Result<Advance, StoreError> {
        let block = self.block.as_mut().expect("a block is open");
        let (header, index) = &*block.index;
        let number = usize::from(chunk);
        let span = index.chunk_span(header, number);
        let records_at = block.offset + HEADER_BYTES as u64;
        let name = (header.uuid, block.offset);
        block.unpacked = block.unpacked.take().or_else(|| reader.blocks.unpacked(name));

        let mut checked = Ok(());
        let mut read = Read::default();
        if header.codec == Codec::None {
            read = reader.read(block.segment, records_at + span.start as u64, span.len(), &mut self.bytes)?;
        } else if block.unpacked.is_none() {
            read = reader.read(block.segment, records_at, header.records_bytes as usize, &mut self.stored)?;
            checked = reader.blocks.unpack(name, header, &self.stored).map(|records| block.unpacked = Some(records));
        }
        if let Some(records) = &block.unpacked {
            records[span].clone_into(&mut self.bytes);
        }

        let checked = checked.and_then(|()| index.check_chunk(number, &self.bytes));
        let before: u64 = index.chunks[..number].iter().map(|chunk| u64::from(chunk.records)).sum();
        let arrival = header.arrival_first.wrapping_add(before);
        let mut compared = copies::Compared::default();
        if checked.is_ok() && !self.shows_copies && reader.duplicates.is_near(arrival) {
            let selects = [&[self.select], &self.others[..]].concat();
            compared = copies::compare(reader, &selects, block.segment, &block.index, (&self.bytes, arrival))?;
            if compared.damage.as_ref().is_some_and(Damage::is_of_second_copies)
                && self.stored_twice_in.replace(block.segment) == Some(block.segment)
            {
                compared.damage = None;
            }
        }

        block.chunks.next();
        self.cost.chunks += 1;
        self.cost.bytes += read.bytes as u64;
        if let Err(error) = checked {
            reader.blocks.forget_unpacked();
            let damage =
                chunk_damage(&reader.segments()[block.segment].path, block.offset, header, index, number, error);
            if error == BlockError::Codec {
                // None of its chunks can be read.
                block.chunks = Vec::new().into_iter();
            }
            return Ok(Advance::Damage(Box::new(Damage { what: read.cause_of(error).to_string(), ..damage })));
        }
        block.unwalked = Some(arrival);
        block.copies = compared.equal;
        self.envelopes = ChunkEnvelopes::default();
        Ok(compared.damage.map_or(Advance::Nothing, |damage| Advance::Damage(Box::new(damage))))
    }
}

enum Advance {
    Damage(Box<Damage>),
    Nothing,
    End,
}

/// Whether it selects one stream.
#[inline(always)]
fn is_named(select: &Select) -> bool {
    matches!(select, Select::Sequence { .. } | Select::Late { .. } | Select::Time { stream: Some(_), .. })
}

#[inline(always)]
fn is_wanted(
    reader: &Reader,
    select: &Select,
    stream: usize,
    arrival: u64,
    record: &RecordHeader,
    body: &[u8],
) -> bool {
    selected(select, stream, arrival, record, body)
        && (is_named(select) || reader.is_selected(stream))
        && (reader.selected_times.get(stream).is_none_or(|(from, to)| (from..=to).contains(&&record.capture_ns))
            || matches!(select, Select::Late { .. }))
}

/// It has no closure, because the compiler need not inline one. The header would then go to memory for each record.
#[inline(always)]
fn is_wanted_by_any(
    reader: &Reader,
    selects: &[Select],
    stream: usize,
    arrival: u64,
    record: RecordHeader,
    body: &[u8],
) -> bool {
    for select in selects {
        if is_wanted(reader, select, stream, arrival, &record, body) {
            return true;
        }
    }
    false
}

#[inline(always)]
fn selected(select: &Select, stream: usize, arrival: u64, record: &RecordHeader, body: &[u8]) -> bool {
    match *select {
        Select::All => true,
        Select::Sequence { stream: wanted, first, last } => {
            stream == wanted && record.sequence <= last && record.sequence_last(body) >= first
        }
        Select::Time { from, to, stream: wanted } => {
            (from..=to).contains(&record.capture_ns) && wanted.is_none_or(|wanted| wanted == stream)
        }
        Select::Late { stream: wanted, first, last, after } => {
            let is_late = record.kind == RecordKind::Message && record.capture_ns > after;
            stream == wanted && is_late && (first..=last).contains(&record.sequence)
        }
        Select::Arrival { first, last } => (first..=last).contains(&arrival),
    }
}

/// The sequences in a block, by the index of its segment.
fn sequences_in(index: &SegmentIndex, block: u32) -> Vec<LostSequences> {
    let ranges = index.ranges.iter().filter(|range| range.block == block && range.class == RangeClass::Data);
    let ranges = ranges.filter(|range| !is_header(&index.streams[range.stream as usize]));
    let key = |stream: u32| index.streams[stream as usize].clone();
    ranges.map(|range| LostSequences { stream: key(range.stream), first: range.min, last: Some(range.max) }).collect()
}

/// The damage of one chunk, with only its records and sequences.
pub(super) fn chunk_damage(
    path: &std::path::Path,
    offset: u64,
    header: &BlockHeader,
    index: &BlockIndex,
    number: usize,
    error: BlockError,
) -> Damage {
    if error == BlockError::Codec {
        return block_damage(path, offset, header, index, error);
    }
    let of_chunk = index.ranges.iter().filter(|range| usize::from(range.chunk) == number).copied().collect();
    let index_of_chunk = BlockIndex { ranges: of_chunk, ..index.clone() };
    let header_of_chunk = BlockHeader { record_count: index.chunks[number].records, ..*header };
    let mut damage = block_damage(path, offset, &header_of_chunk, &index_of_chunk, error);
    if header.codec == Codec::None {
        let span = index.chunk_span(header, number);
        damage.offset = offset + (HEADER_BYTES + span.start) as u64;
        damage.bytes = span.len() as u64;
    }
    damage
}
