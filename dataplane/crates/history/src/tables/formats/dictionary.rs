//! A Parquet column with a dictionary.
//!
//! The library's writer hashes and compares the bytes of each row. Here a short value is its own key, and a run is looked up once.

use bytes::Bytes;
use foldhash::HashMap;
use parquet::basic::{Compression, Encoding, Type};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::ParquetError;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::statistics::{Statistics, ValueStatistics};
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;

use super::hybrid::{push_bits, push_run, push_values};
use super::places::Places;
use crate::tables::cells::{Cells, Values, label_number};

/// So many numbers are loaded from the dictionary's table at the same time.
const LOADED: usize = 64;

/// One top-level column of one row group: text, or numbers of 32 or 64 bits.
pub(super) struct DictionaryColumn {
    column: ColumnDescPtr,
    dictionary: Dictionary,
    rows: u32,
    /// A bit for each row up to the last null. It is set for a null.
    nulls: Vec<u8>,
    /// The place in the dictionary for each value. A column of labels has `runs` instead: a place, and its rows.
    places: Vec<u32>,
    runs: Vec<(u32, u32)>,
}

#[derive(Default)]
struct Dictionary {
    /// A number; or up to seven bytes of text, with their length in the eighth.
    short: Places,
    long: HashMap<Box<[u8]>, u32>,
    /// The values in the encoding PLAIN, in the order of their first rows.
    page: Vec<u8>,
}

impl Dictionary {
    fn len(&self) -> u32 {
        (self.short.len() + self.long.len()) as u32
    }

    /// `width` is 4 or 8 bytes.
    #[inline(always)]
    fn number(&mut self, number: i64, width: usize) -> u32 {
        match self.short.get(number as u64) {
            Some(place) => place,
            None => self.add_short(number as u64, &[&number.to_le_bytes()[..width]]),
        }
    }

    /// The text is the first `length` bytes.
    #[inline(always)]
    fn text(&mut self, bytes: &[u8], length: usize) -> u32 {
        let text = &bytes[..length];
        if length >= 8 {
            return self.long.get(text).copied().unwrap_or_else(|| self.add_long(text));
        }
        let word =
            bytes.first_chunk().copied().unwrap_or_else(|| std::array::from_fn(|at| *text.get(at).unwrap_or(&0)));
        let key = u64::from_le_bytes(word) & ((1 << (8 * length)) - 1) | (length as u64) << 56;
        match self.short.get(key) {
            Some(place) => place,
            None => self.add_short(key, &[&(length as u32).to_le_bytes(), text]),
        }
    }

    #[inline(never)]
    fn add_short(&mut self, key: u64, plain: &[&[u8]]) -> u32 {
        plain.iter().for_each(|bytes| self.page.extend_from_slice(bytes));
        self.short.insert(key, self.len());
        self.len() - 1
    }

    #[inline(never)]
    fn add_long(&mut self, text: &[u8]) -> u32 {
        self.page.extend((text.len() as u32).to_le_bytes());
        self.page.extend_from_slice(text);
        self.long.insert(text.into(), self.len());
        self.len() - 1
    }
}

impl DictionaryColumn {
    pub fn new(column: ColumnDescPtr) -> DictionaryColumn {
        let dictionary = Dictionary::default();
        DictionaryColumn { column, dictionary, rows: 0, nulls: Vec::new(), places: Vec::new(), runs: Vec::new() }
    }

    pub fn add(&mut self, cells: &Cells) {
        let (dictionary, kind) = (&mut self.dictionary, self.column.physical_type());
        let width = if kind == Type::INT32 { 4 } else { 8 };
        if matches!(cells.values, Values::Runs { .. }) {
            let mut row = 0;
            for (label, rows) in cells.runs() {
                let is_null = cells.nulls.binary_search(&row).is_ok();
                row += rows;
                let place = match kind {
                    _ if is_null => continue,
                    Type::INT32 => dictionary.number(label_number(label).into(), width),
                    _ => dictionary.text(label, label.len()),
                };
                match self.runs.last_mut().filter(|(last, _)| *last == place) {
                    Some((_, before)) => *before += rows,
                    None => self.runs.push((place, rows)),
                }
            }
        }

        let first = self.rows as usize;
        self.rows += cells.len() as u32;
        if !cells.nulls.is_empty() {
            self.nulls.resize(self.rows.div_ceil(8) as usize, 0);
            cells.nulls.iter().map(|row| first + *row as usize).for_each(|row| self.nulls[row / 8] |= 1 << (row % 8));
        }
        let is_null =
            |row: usize| self.nulls.get((first + row) / 8).is_some_and(|bits| bits >> ((first + row) % 8) & 1 > 0);

        match &cells.values {
            _ if cells.nulls.len() == cells.len() => {}
            Values::Short(values) => {
                for (begin, values) in (0..).step_by(LOADED).zip(values.chunks(LOADED)) {
                    // Nulls come at random in a book, so they are left out without a branch.
                    let (mut kept, mut count) = ([0; LOADED], 0);
                    for (row, number) in (begin..).zip(values).filter(|_| !cells.nulls.is_empty()) {
                        kept[count % LOADED] = *number;
                        count += usize::from(!is_null(row));
                    }
                    let values = if cells.nulls.is_empty() { values } else { &kept[..count] };
                    dictionary.short.prefetch(values);
                    self.places.extend(values.iter().map(|number| dictionary.number(*number, width)));
                }
            }
            Values::Bytes { ends, bytes } => {
                let kept = ends.windows(2).enumerate().filter(|(row, _)| !is_null(*row));
                self.places.extend(
                    kept.map(|(_, ends)| dictionary.text(&bytes[ends[0] as usize..], (ends[1] - ends[0]) as usize)),
                );
            }
            _ => {}
        }
    }

    fn null_count(&self) -> u32 {
        self.nulls.iter().map(|bits| bits.count_ones()).sum()
    }

    /// The definition levels: 1 for a value, 0 for a null.
    fn levels(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self.null_count() {
            0 => push_run(&mut out, 1, self.rows, 1),
            nulls if nulls == self.rows => push_run(&mut out, 0, self.rows, 1),
            _ => {
                let mut levels = Vec::from_iter(self.nulls.iter().map(|bits| !bits));
                levels.resize(self.rows.div_ceil(8) as usize, u8::MAX);
                push_bits(&mut out, &levels);
            }
        }
        out
    }

    /// Text has none: each row group has nearly all values, so their limits would exclude no group.
    fn statistics(&self) -> Option<Statistics> {
        fn of<T>(least: Option<T>, most: Option<T>, nulls: u32) -> ValueStatistics<T> {
            ValueStatistics::new(least, most, None, Some(nulls.into()), false).with_backwards_compatible_min_max(true)
        }
        let numbers = || self.dictionary.short.keys().map(|key| key as i64);
        let (least, most, nulls) = (numbers().min(), numbers().max(), self.null_count());
        match self.column.physical_type() {
            Type::INT32 => Some(Statistics::Int32(of(least.map(|it| it as i32), most.map(|it| it as i32), nulls))),
            Type::INT64 => Some(Statistics::Int64(of(least, most, nulls))),
            _ => None,
        }
    }

    /// The bytes of the column, and their description. The pages are those of Parquet's "README.md", "Data Pages".
    pub fn close(
        self,
        compression: Compression,
        zstd: &mut zstd::bulk::Compressor<'_>,
    ) -> Result<(Bytes, ColumnCloseResult), ParquetError> {
        let (levels, bits) = (self.levels(), self.dictionary.len().saturating_sub(1).max(1).ilog2() + 1);
        let mut data = [&(levels.len() as u32).to_le_bytes()[..], &levels, &[bits as u8]].concat();
        self.runs.iter().for_each(|(place, rows)| push_run(&mut data, *place, *rows, bits));
        push_values(&mut data, &self.places, bits);

        let first = Page::DictionaryPage {
            buf: zstd.compress(&self.dictionary.page)?.into(),
            num_values: self.dictionary.len(),
            encoding: Encoding::PLAIN,
            is_sorted: false,
        };
        let second = Page::DataPage {
            buf: zstd.compress(&data)?.into(),
            num_values: self.rows,
            encoding: Encoding::RLE_DICTIONARY,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        let mut out = TrackedWrite::new(Vec::new());
        let mut pages = SerializedPageWriter::new(&mut out);
        let first = pages.write_page(CompressedPage::new(first, self.dictionary.page.len()))?;
        let second = pages.write_page(CompressedPage::new(second, data.len()))?;
        let out = out.into_inner()?;
        let mut metadata = ColumnChunkMetaData::builder(self.column.clone())
            .set_compression(compression)
            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
            .set_num_values(self.rows.into())
            .set_total_compressed_size(out.len() as i64)
            .set_total_uncompressed_size((first.uncompressed_size + second.uncompressed_size) as i64)
            .set_dictionary_page_offset(Some(0))
            .set_data_page_offset(second.offset as i64);
        if let Some(statistics) = self.statistics() {
            metadata = metadata.set_statistics(statistics);
        }
        let description = ColumnCloseResult {
            bytes_written: out.len() as u64,
            rows_written: self.rows.into(),
            metadata: metadata.build()?,
            bloom_filter: None,
            column_index: None,
            offset_index: None,
        };
        Ok((out.into(), description))
    }
}
