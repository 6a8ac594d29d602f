//! A Parquet column of a few values, written from its runs. The library would look up each row in its dictionary.
//!
//! The bytes are those of Parquet's "Encodings.md": a plain dictionary, and runs of the "RLE/Bit-Packing Hybrid".

use std::collections::HashMap;

use bytes::Bytes;
use parquet::basic::{Compression, Encoding, Type};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::ParquetError;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;

/// One column of one row group. It has no nulls.
pub(super) struct Labels {
    column: ColumnDescPtr,
    places: HashMap<Box<[u8]>, u32, foldhash::fast::FixedState>,
    dictionary: Vec<u8>,
    /// A place in the dictionary, and its rows.
    runs: Vec<(u32, u32)>,
}

impl Labels {
    pub fn new(column: ColumnDescPtr) -> Labels {
        Labels { column, places: HashMap::default(), dictionary: Vec::new(), runs: Vec::new() }
    }

    /// A number has its little-endian bytes.
    pub fn add(&mut self, label: &[u8], rows: u32) {
        let place = self.places.get(label).copied().unwrap_or_else(|| {
            if self.column.physical_type() == Type::BYTE_ARRAY {
                self.dictionary.extend((label.len() as u32).to_le_bytes());
            }
            self.dictionary.extend_from_slice(label);
            self.places.insert(label.into(), self.places.len() as u32);
            self.places.len() as u32 - 1
        });
        match self.runs.last_mut().filter(|(last, _)| *last == place) {
            Some((_, before)) => *before += rows,
            None => self.runs.push((place, rows)),
        }
    }

    /// The bytes of the column, and their description.
    pub fn close(self, compression: Compression) -> Result<(Bytes, ColumnCloseResult), ParquetError> {
        let (labels, rows) = (self.places.len() as u32, self.runs.iter().map(|(_, rows)| rows).sum::<u32>());
        // The definition levels, after their length: each row has a value.
        let mut levels = Vec::new();
        push_run(&mut levels, 1, rows, 1);
        let bits = labels.saturating_sub(1).max(1).ilog2() + 1;
        let mut data = [&(levels.len() as u32).to_le_bytes()[..], &levels, &[bits as u8]].concat();
        self.runs.iter().for_each(|(place, rows)| push_run(&mut data, *place, *rows, bits));

        let packed = |bytes: &[u8]| zstd::bulk::compress(bytes, 1).map(Bytes::from);
        let first = Page::DictionaryPage {
            buf: packed(&self.dictionary)?,
            num_values: labels,
            encoding: Encoding::PLAIN,
            is_sorted: false,
        };
        let second = Page::DataPage {
            buf: packed(&data)?,
            num_values: rows,
            encoding: Encoding::RLE_DICTIONARY,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        let mut out = TrackedWrite::new(Vec::new());
        let mut pages = SerializedPageWriter::new(&mut out);
        let first = pages.write_page(CompressedPage::new(first, self.dictionary.len()))?;
        let second = pages.write_page(CompressedPage::new(second, data.len()))?;
        let out = out.into_inner()?;
        let metadata = ColumnChunkMetaData::builder(self.column)
            .set_compression(compression)
            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
            .set_num_values(rows.into())
            .set_total_compressed_size(out.len() as i64)
            .set_total_uncompressed_size((first.uncompressed_size + second.uncompressed_size) as i64)
            .set_dictionary_page_offset(Some(0))
            .set_data_page_offset(second.offset as i64)
            .build()?;
        let (bytes_written, rows_written) = (out.len() as u64, rows.into());
        Ok((
            out.into(),
            ColumnCloseResult {
                bytes_written,
                rows_written,
                metadata,
                bloom_filter: None,
                column_index: None,
                offset_index: None,
            },
        ))
    }
}

/// Twice the length as a number in ULEB128, then the value in whole bytes.
fn push_run(out: &mut Vec<u8>, value: u32, rows: u32, bits: u32) {
    let mut head = u64::from(rows) << 1;
    while head >= 0x80 {
        out.push(head as u8 | 0x80);
        head >>= 7;
    }
    out.push(head as u8);
    out.extend_from_slice(&value.to_le_bytes()[..bits.div_ceil(8) as usize]);
}
