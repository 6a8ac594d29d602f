//! The work of one thread: decodes a slice of a segment, and encodes its larger tables.
//!
//! The slices do not depend on the number of threads. So each machine writes the same bytes.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use foldhash::HashMap;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::tri::{FLAG_NOT_RUNNING, RecordHeader};
use sluice_store::coverage::{Cause, FileNotes};
use sluice_store::scan::{Damage, ScanMode};
use sluice_store::{Batch, FLAG_LAPPED, Located, Reader, RecordKind, Select, Step, StoreError, StreamInfo};

use crate::tables::cells::Rows;
use crate::tables::collector::Collector;
use crate::tables::columns::Table;
use crate::tables::formats::parquet::{Group, OpenGroup};
use crate::tables::layout::Layout;
use crate::tables::repeats::Repeats;
use crate::tables::stream::send_time;
use crate::tables::streams::{Lookup, Streams};
use crate::tables::tally::Tally;

/// Records of a slice.
pub(super) const RECORDS: u64 = 256 * 1024;
/// A slice is passed on in portions if it has more bytes of messages, or more pieces.
const PORTION_BYTES: usize = 12 << 20;
const PORTION_PIECES: usize = 1_024;
/// Fewer rows wait for those of the next slices, because each row group has its own dictionaries.
const GROUP_ROWS_MIN: usize = 16 * 1024;
/// Rows are encoded in batches of this size, while they are in the cache of the CPU.
const BATCH_ROWS: usize = 2 * 1024;
pub(super) const DAY_NS: i64 = 86_400 * NANOS_PER_SECOND;

/// The name of a day, which counts from 1970: `2018-01-27`.
pub(super) fn date_of(day: i64) -> String {
    let time = jiff::Timestamp::from_second(day * (DAY_NS / NANOS_PER_SECOND));
    time.expect("a day of a time in nanoseconds").strftime("%Y-%m-%d").to_string()
}

/// The arrival indexes of the slices of a segment. The first and the last one are open, so that they meet all damage.
pub(super) fn slices((first, last): (u64, u64)) -> impl Iterator<Item = (u64, u64)> + Clone {
    let count = last.saturating_sub(first) / RECORDS + 1;
    let begin = move |slice: u64| if slice == 0 { 0 } else { first + slice * RECORDS };
    (0..count).map(move |slice| (begin(slice), if slice + 1 == count { u64::MAX } else { begin(slice + 1) - 1 }))
}

/// The streams that have another name in the lake, by their keys.
pub(super) type Names = Arc<std::collections::HashMap<String, String>>;

/// Rows of one table and one day. Days count from 1970.
pub(super) struct Piece {
    pub table: usize,
    pub day: i64,
    pub rows: usize,
    pub content: Content,
}

pub(super) enum Content {
    Few(Vec<Rows>),
    Encoded(Group),
}

struct OpenPiece {
    table: usize,
    day: i64,
    batch: Collector,
    /// The rows of the earlier batches. They wait until they are enough for a group.
    rows: usize,
    waiting: Vec<Rows>,
    group: Option<OpenGroup>,
}

impl OpenPiece {
    /// Begins a batch with room for this many rows.
    #[inline(never)]
    fn end_batch(&mut self, table: &Table, room: usize) -> io::Result<()> {
        let mut batch = Rows::with_room(table, room);
        self.batch.swap(&mut batch);
        self.rows += batch.len();
        if let Some(group) = &mut self.group {
            return group.add(table, batch);
        }
        self.waiting.push(batch);
        if self.rows >= GROUP_ROWS_MIN {
            self.group = Some(OpenGroup::new(table, std::mem::take(&mut self.waiting))?);
        }
        Ok(())
    }

    fn close(mut self, table: &Table) -> io::Result<Piece> {
        if self.batch.len() > 0 {
            self.end_batch(table, 0)?;
        }
        let content = self.group.map_or(Ok(Content::Few(self.waiting)), |group| group.close().map(Content::Encoded))?;
        Ok(Piece { table: self.table, day: self.day, rows: self.rows, content })
    }
}

fn not_encoded(table: &Table, source: io::Error) -> StoreError {
    StoreError::io("encode the table", Path::new(&table.name), source)
}

/// Sequences without a hole, in one stream and one day.
#[derive(Clone, Copy)]
pub(super) struct Unbroken {
    pub day: i64,
    pub first: u64,
    pub last: u64,
    /// Send times, or capture times if there are none.
    pub first_ns: i64,
    pub last_ns: i64,
}

impl Unbroken {
    /// False if `next` does not continue it.
    #[inline(always)]
    pub fn extend(&mut self, next: &Unbroken) -> bool {
        let follows = self.day == next.day && self.last.checked_add(1) == Some(next.first);
        if follows {
            (self.last, self.first_ns) = (next.last, self.first_ns.min(next.first_ns));
            self.last_ns = self.last_ns.max(next.last_ns);
        }
        follows
    }
}

/// A number and its symbol.
pub(super) struct Definition {
    /// The stream in which it holds; empty for all streams.
    pub scope: String,
    /// The run of that stream. Each run and each day has its own rows.
    pub run: u32,
    pub day: i64,
    /// The send time if there is one, because all boxes have the same.
    pub ns: i64,
    pub number: i128,
    pub symbol: Vec<u8>,
}

/// The result of a slice, or of a part of it.
#[derive(Default)]
pub(super) struct Portion {
    pub pieces: Vec<Piece>,
    /// With the keys of their streams.
    pub ranges: Vec<(String, Unbroken)>,
    /// The sequences that the store lacks: the key, the first and the last one, and why.
    pub gaps: Vec<(String, u64, u64, Cause)>,
    pub definitions: Vec<Definition>,
    pub damage: Vec<Damage>,
    pub records: u64,
    pub tally: Tally,
    pub ends_slice: bool,
}

/// What a thread gets of a file that has no index.
pub(super) enum Fed {
    Records(Vec<Located>, Vec<u8>),
    Damage(Box<Damage>),
    /// The end of a slice.
    End(Result<(), StoreError>),
}

/// One thread's reader of one segment, or of a file's records from another thread.
pub(super) struct SliceReader {
    segment: Option<Reader>,
    open: OpenPortion,
}

struct OpenPortion {
    infos: Vec<StreamInfo>,
    streams: Streams,
    portion: Portion,
    bytes: usize,
    /// The rows of each table and day, and their places in this list.
    pieces: Vec<OpenPiece>,
    places: HashMap<(usize, i64), usize>,
    /// The day of the last record, its times, and the places of its tables.
    day: i64,
    day_ns: Range<i64>,
    of_day: Vec<Option<usize>>,
    /// By stream.
    ranges: Vec<Option<Unbroken>>,
    /// For each stream and number, the place of the last definition in the portion.
    defined: HashMap<(Option<usize>, i128), usize>,
    repeats: Repeats,
}

impl SliceReader {
    pub fn open(
        path: &Path,
        notes: &FileNotes,
        layout: &Arc<Layout>,
        names: &Names,
    ) -> Result<SliceReader, StoreError> {
        let (segment, infos) = match notes.message_file() {
            Some(file) => (None, vec![StreamInfo { key: file.key().into(), ..StreamInfo::default() }]),
            None => {
                let mut reader = Reader::open_part(path, ScanMode::Index, None)?;
                reader.selects_both = true;
                let infos = reader.streams().to_vec();
                (Some(reader), infos)
            }
        };

        let mut streams = Streams::new(Lookup::new(path, notes), Arc::clone(layout));
        streams.names = Arc::clone(names);
        let open = OpenPortion {
            ranges: vec![None; infos.len()],
            infos,
            streams,
            portion: Portion::default(),
            bytes: 0,
            pieces: Vec::new(),
            places: HashMap::default(),
            day: 0,
            day_ns: 0..0,
            of_day: vec![None; layout.tables.len()],
            defined: HashMap::default(),
            repeats: Repeats::default(),
        };
        Ok(SliceReader { segment, open })
    }

    /// Passes the portions of a slice to `send`, until it returns false.
    pub fn read(
        &mut self,
        (first, last): (u64, u64),
        fed: &Receiver<Fed>,
        mut send: impl FnMut(Portion) -> bool,
    ) -> Result<bool, StoreError> {
        let mut query = self.segment.as_mut().map(|reader| reader.query(Select::Arrival { first, last }));
        let open = &mut self.open;
        loop {
            match &mut query {
                Some(query) => match query.next_batch(usize::MAX)? {
                    Some(step) => open.add_step(step)?,
                    None => break,
                },
                None => match fed.recv() {
                    Ok(Fed::Records(records, bytes)) => open.add_step(Ok(Batch::new(&records, &bytes, None)))?,
                    Ok(Fed::Damage(damage)) => open.add_step(Err(damage))?,
                    Ok(Fed::End(result)) => break result?,
                    Err(_) => return Ok(false),
                },
            }
            if (open.bytes >= PORTION_BYTES || open.pieces.len() >= PORTION_PIECES) && !send(open.close()?) {
                return Ok(false);
            }
        }
        Ok(send(Portion { ends_slice: true, ..open.close()? }))
    }
}

impl OpenPortion {
    #[inline(never)]
    fn add_step(&mut self, step: Step<'_>) -> Result<(), StoreError> {
        match step {
            Ok(mut batch) => {
                let has_header_fields = !self.streams.layout.header_fields.is_empty();
                for record in batch.records {
                    let body = batch.body(record);
                    let envelope = if has_header_fields { batch.envelope(record) } else { None };
                    self.add(record.stream as usize, &record.header, body, envelope.map_or(&[], |it| it.head))?;
                }
            }
            // The answer of the store has this loss, unless another segment has filled it.
            Err(damage) if Cause::LostOnThisHost.explains(&damage) => {}
            Err(damage) => self.portion.damage.push(*damage),
        }
        Ok(())
    }

    /// `place` is that of the record's stream, and `head` the header of its packet.
    #[inline(always)]
    fn add(&mut self, place: usize, header: &RecordHeader, body: &[u8], head: &[u8]) -> Result<(), StoreError> {
        self.portion.records += 1;
        if !header.kind.is_data() {
            let cause = match header.kind {
                RecordKind::Gap if header.flags & FLAG_NOT_RUNNING != 0 => Cause::NotRunning,
                RecordKind::Gap if header.flags & FLAG_LAPPED != 0 => Cause::LostOnThisHost,
                RecordKind::Gap => Cause::LostOnAllSides,
                RecordKind::Lost => Cause::LostOnThisHost,
                _ => return Ok(()),
            };
            let key = self.infos[place].key.clone();
            self.portion.gaps.push((key, header.sequence, header.sequence_last(body), cause));
            return Ok(());
        }
        // By the send time, all boxes put a message into the same day.
        let ns = send_time(header).unwrap_or(header.capture_ns);
        if !self.day_ns.contains(&ns) {
            self.day = ns.div_euclid(DAY_NS);
            self.day_ns = self.day.saturating_mul(DAY_NS)..(self.day + 1).saturating_mul(DAY_NS);
            self.of_day.fill(None);
            self.repeats.clear();
        }
        let day = self.day;
        if header.kind == RecordKind::Message {
            let own = Unbroken { day, first: header.sequence, last: header.sequence, first_ns: ns, last_ns: ns };
            let range = &mut self.ranges[place];
            if !range.as_mut().is_some_and(|range| range.extend(&own)) {
                self.portion.ranges.extend(range.replace(own).map(|range| (self.infos[place].key.clone(), range)));
            }
        }
        let (stream, layout) = self.streams.get(place, &self.infos)?;
        let mut result = Ok(());
        stream.parts(
            layout,
            header.kind,
            body,
            #[inline(always)]
            |part| {
                if let Ok(message) = &part.message
                    && message.template.defines
                    && !self.repeats.has(place, message.template, message.bytes)
                {
                    self.repeats.note(place, message.template, message.bytes);
                    message.instruments(|instrument| {
                        let (Some(symbol), Some((number, by_stream))) = (instrument.symbol, instrument.number) else {
                            return;
                        };
                        let all = &mut self.portion.definitions;
                        let known = self.defined.entry((by_stream.then_some(place), number)).or_insert(usize::MAX);
                        if all.get(*known).is_none_or(|known| known.symbol != symbol || known.day != day) {
                            *known = all.len();
                            let (scope, run) =
                                if by_stream { (stream.name.clone(), stream.run) } else { Default::default() };
                            all.push(Definition { scope, run, day, ns, number, symbol: symbol.into() });
                        }
                    });
                }
                // A packet without a number can repeat numbered messages. So only its frame is a row.
                match (stream.is_unplaced, &part.message) {
                    (true, Ok(_)) => return,
                    (true, Err(_)) => {}
                    (false, _) => self.portion.tally.note(&part),
                }
                let table = stream.table(&part);
                let piece = match self.of_day[table] {
                    Some(piece) => piece,
                    None => *self.of_day[table].insert(*self.places.entry((table, day)).or_insert_with(|| {
                        let batch = Collector::new(&layout.tables[table]);
                        self.pieces.push(OpenPiece { table, day, batch, rows: 0, waiting: Vec::new(), group: None });
                        self.pieces.len() - 1
                    })),
                };
                let piece = &mut self.pieces[piece];
                piece.batch.push(stream, header, head, &part);
                if piece.batch.len() == BATCH_ROWS
                    && let Err(source) = piece.end_batch(&layout.tables[table], BATCH_ROWS)
                {
                    result = Err(not_encoded(&layout.tables[table], source));
                }
                self.bytes += part.bytes.len();
            },
        );
        result
    }

    fn close(&mut self) -> Result<Portion, StoreError> {
        let mut portion = std::mem::take(&mut self.portion);
        let open = self.infos.iter().zip(&mut self.ranges);
        portion.ranges.extend(
            open.filter_map(|(info, range)| Some((range.take()?, info))).map(|(range, info)| (info.key.clone(), range)),
        );
        for piece in self.pieces.drain(..) {
            let table = &self.streams.layout.tables[piece.table];
            portion.pieces.push(piece.close(table).map_err(|source| not_encoded(table, source))?);
        }
        self.places.clear();
        self.defined.clear();
        self.repeats.clear();
        self.of_day.fill(None);
        self.bytes = 0;
        Ok(portion)
    }
}
