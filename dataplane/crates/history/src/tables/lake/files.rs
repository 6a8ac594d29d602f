//! The Parquet files of one segment: collects the portions of its slices, in their order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;

use foldhash::HashMap;
use sluice_store::StoreError;
use sluice_store::coverage::Cause;

use super::edges::Edges;
use super::slice::{Content, Definition, Names, Piece, Portion, Unbroken, date_of};
use super::spool::{Spool, Spooled};
use crate::tables::cells::Rows;
use crate::tables::columns::{RANGES, SYMBOLS};
use crate::tables::formats::parquet::{OpenGroup, ParquetFile};
use crate::tables::layout::Layout;
use crate::tables::stream::name_and_run;

/// It rises when the same segment and schemas give other columns or rows. Then a run converts all segments again.
pub(super) const FORMAT: u32 = 2;
/// Most files of a segment: one for each table and day.
const FILES_MAX: usize = 10_000;
/// The rows that wait in a file become a row group at this number. All files do that when they wait with this many bytes.
const WAITING_ROWS: usize = 128 * 1024;
const WAITING_BYTES: usize = 48 << 20;
/// About the memory of an empty column. Growing columns also have up to twice the room that they need.
const COLUMN_BYTES: usize = 256;
/// Most definitions that are remembered, so that the table `symbols` has few repetitions.
const DEFINED_MAX: usize = 256 * 1024;
/// Most gaps of a stream that are remembered for their causes. A range ends soon after the gap before it.
const GAPS_MAX: usize = 4 * 1024;

struct OpenFile {
    writer: ParquetFile<Spooled>,
    rows: u64,
    waiting: Vec<Rows>,
    waiting_rows: usize,
    waiting_bytes: usize,
}

/// A complete file in the spool.
pub(super) struct Finished {
    pub table: usize,
    /// `2018-01-27`.
    pub date: String,
    pub rows: u64,
    pub content: Spooled,
}

pub(super) struct Files<'a> {
    layout: &'a Layout,
    /// The name of a capture file; empty for a store.
    capture: &'a str,
    spool: Arc<Spool>,
    /// By table and day.
    files: BTreeMap<(usize, i64), OpenFile>,
    waiting_bytes: usize,
    /// The last range of each stream. The next portion can continue it.
    ranges: BTreeMap<String, Unbroken>,
    /// The symbol of each number, with the run and the day of its last row.
    defined: HashMap<(String, i128), (Vec<u8>, u32, i64)>,
    /// For each stream and the last sequence of a gap: its first sequence, and its cause.
    gaps: HashMap<String, BTreeMap<u64, (u64, Cause)>>,
    names: Names,
    edges: &'a Edges<'a>,
}

impl<'a> Files<'a> {
    pub fn new(
        layout: &'a Layout,
        capture: &'a str,
        names: Names,
        edges: &'a Edges<'a>,
        spool: Arc<Spool>,
    ) -> Files<'a> {
        Files {
            layout,
            capture,
            spool,
            files: BTreeMap::new(),
            waiting_bytes: 0,
            ranges: BTreeMap::new(),
            defined: HashMap::default(),
            gaps: HashMap::default(),
            names,
            edges,
        }
    }

    pub fn add(&mut self, portion: Portion) -> Result<(), StoreError> {
        portion.pieces.into_iter().try_for_each(|piece| self.add_piece(piece))?;
        for (key, first, last, cause) in portion.gaps {
            self.gaps.entry(key).or_default().insert(last, (first, cause));
        }
        let mut ended = Vec::new();
        for (key, range) in portion.ranges {
            if !self.ranges.get_mut(&key).is_some_and(|last| last.extend(&range)) {
                ended.extend(self.ranges.insert(key.clone(), range).map(|last| (key, last)));
            }
        }
        self.add_ranges(ended)?;
        for gaps in self.gaps.values_mut() {
            (GAPS_MAX..gaps.len()).for_each(|_| _ = gaps.pop_first());
        }
        self.add_definitions(portion.definitions)
    }

    fn add_ranges(&mut self, ranges: Vec<(String, Unbroken)>) -> Result<(), StoreError> {
        let mut by_day = BTreeMap::new();
        let rows = ranges.iter().flat_map(|(key, range)| {
            let gap = self.gaps.get(key).and_then(|gaps| gaps.range(range.first.checked_sub(1)?..).next());
            let cause = gap.filter(|(_, (begin, _))| *begin < range.first).map(|(_, (_, cause))| *cause);
            self.edges.rows(key, *range, cause).into_iter().map(move |(row, cause)| (key, row, cause))
        });
        for (key, Unbroken { day, first, last, first_ns, last_ns }, cause) in rows {
            let cells = &mut by_day.entry(day).or_insert_with(|| Rows::new(&self.layout.tables[RANGES])).cells;
            let (name, run) = name_and_run(key);
            cells[0].push_bytes(self.names.get(key).map_or(name, String::as_str).as_bytes());
            cells[1].push_bytes(self.capture.as_bytes());
            let numbers = [(run as i32).into(), first.into(), last.into(), first_ns.into(), last_ns.into()];
            cells[2..].iter_mut().zip(numbers).for_each(|(cells, number)| cells.push_number(number));
            match cause.map(|cause| serde_json::json!(cause)) {
                Some(serde_json::Value::String(cause)) => cells[7].push_bytes(cause.as_bytes()),
                _ => cells[7].push_null(),
            }
            cells[8].push_number(FORMAT.into());
        }
        self.add_rows(RANGES, by_day)
    }

    fn add_definitions(&mut self, definitions: Vec<Definition>) -> Result<(), StoreError> {
        let mut by_day = BTreeMap::new();
        for Definition { scope, run, day, ns, number, symbol } in definitions {
            if self.defined.len() == DEFINED_MAX {
                self.defined.clear();
            }
            let own = (symbol.clone(), run, day);
            if self.defined.insert((scope.clone(), number), own.clone()) != Some(own) {
                let cells = &mut by_day.entry(day).or_insert_with(|| Rows::new(&self.layout.tables[SYMBOLS])).cells;
                cells[0].push_bytes(scope.as_bytes());
                cells[1].push_number(ns.into());
                cells[2].push_number(number);
                cells[3].push_text(&symbol);
            }
        }
        self.add_rows(SYMBOLS, by_day)
    }

    fn add_rows(&mut self, table: usize, by_day: BTreeMap<i64, Rows>) -> Result<(), StoreError> {
        by_day.into_iter().try_for_each(|(day, rows)| {
            self.add_piece(Piece { table, day, rows: rows.len(), content: Content::Few(vec![rows]) })
        })
    }

    fn add_piece(&mut self, piece: Piece) -> Result<(), StoreError> {
        if self.files.len() >= FILES_MAX && !self.files.contains_key(&(piece.table, piece.day)) {
            let what = format!(
                "a segment would give more than {FILES_MAX} files, because its send times are of too many days"
            );
            return Err(StoreError::Unsupported(format!("{what}: check the setting \"time\" of its protocol")));
        }
        self.write(piece).map_err(|source| self.spool.failed(source))
    }

    fn write(&mut self, Piece { table, day, rows, content }: Piece) -> io::Result<()> {
        let file = match self.files.entry((table, day)) {
            Entry::Occupied(file) => file.into_mut(),
            Entry::Vacant(place) => {
                let writer = ParquetFile::new(&self.layout.tables[table], Spooled::new(&self.spool))?;
                place.insert(OpenFile { writer, rows: 0, waiting: Vec::new(), waiting_rows: 0, waiting_bytes: 0 })
            }
        };
        file.rows += rows as u64;
        match content {
            Content::Encoded(group) => {
                self.waiting_bytes -= file.write_waiting(self.layout, table)?;
                file.writer.add(group)?;
            }
            Content::Few(batches) => {
                let bytes =
                    batches.iter().map(|rows| 2 * rows.bytes() + COLUMN_BYTES * rows.cells.len()).sum::<usize>();
                (file.waiting_rows, file.waiting_bytes) = (file.waiting_rows + rows, file.waiting_bytes + bytes);
                self.waiting_bytes += bytes;
                file.waiting.extend(batches);
                if file.waiting_rows >= WAITING_ROWS {
                    self.waiting_bytes -= file.write_waiting(self.layout, table)?;
                }
            }
        }
        while self.waiting_bytes > WAITING_BYTES {
            let ((table, _), file) = self.files.iter_mut().max_by_key(|(_, file)| file.waiting_bytes).expect("a file");
            self.waiting_bytes -= file.write_waiting(self.layout, *table)?;
        }
        Ok(())
    }

    /// The files. Those of `ranges` are last: an engine that sees a range also sees its rows.
    pub fn finish(mut self) -> Result<Vec<Finished>, StoreError> {
        let ranges = std::mem::take(&mut self.ranges).into_iter().collect();
        self.add_ranges(ranges)?;
        let finish = |((table, day), mut file): ((usize, i64), OpenFile)| {
            file.write_waiting(self.layout, table)?;
            Ok(Finished { table, date: date_of(day), rows: file.rows, content: file.writer.finish()? })
        };
        let files = self.files.into_iter().map(finish).collect::<io::Result<Vec<Finished>>>();
        let mut files = files.map_err(|source| self.spool.failed(source))?;
        files.sort_by_key(|file| file.table == RANGES);
        Ok(files)
    }
}

impl OpenFile {
    /// Returns the bytes that waited.
    fn write_waiting(&mut self, layout: &Layout, table: usize) -> io::Result<usize> {
        if std::mem::take(&mut self.waiting_rows) > 0 {
            self.writer.add(OpenGroup::new(&layout.tables[table], std::mem::take(&mut self.waiting))?.close()?)?;
        }
        Ok(std::mem::take(&mut self.waiting_bytes))
    }
}
