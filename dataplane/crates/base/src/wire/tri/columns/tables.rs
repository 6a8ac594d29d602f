//! Sorts the *pieces* of a block, which are mostly messages, into a table for each length. A table is written column by column.

use super::numbers::{put, take};
use crate::wire::tri::fill::copy_body;

/// Longer pieces are whole packets, whose fields have no fixed places. They share the table 0, which stays in rows.
const WIDTH_MAX: usize = 256;
/// A table with fewer rows stays in rows: its columns would be too short for a match of zstd.
const ROWS_MIN: usize = 32;
const TABLES: usize = WIDTH_MAX + 1;
/// Tables are transposed in squares of so many words.
const TILE: usize = 8;

#[inline(always)]
fn table_of(length: usize) -> usize {
    if length <= WIDTH_MAX { length } else { 0 }
}

/// The rows of a table with so many bytes, if it is written in columns.
fn transposed_rows(width: usize, bytes: usize) -> Option<usize> {
    bytes.checked_div(width).filter(|rows| *rows >= ROWS_MIN)
}

/// Cuts `bytes` into the tables for pieces with these lengths. `None` unless they fill it exactly.
fn tables<'a>(mut lengths: &[u8], mut bytes: &'a mut [u8]) -> Option<[&'a mut [u8]; TABLES]> {
    let mut sizes = [0; TABLES];
    let mut left = bytes.len();
    while !lengths.is_empty() {
        let length = take(&mut lengths)? as usize;
        left = left.checked_sub(length)?;
        sizes[table_of(length)] += length;
    }
    (left == 0).then(|| sizes.map(|size| bytes.split_off_mut(..size).expect("the sizes add up")))
}

#[derive(Default)]
pub(super) struct PieceWriter {
    lengths: Vec<u8>,
    /// The pieces in their order.
    pieces: Vec<u8>,
    tables: Vec<u8>,
}

impl PieceWriter {
    pub fn clear(&mut self) {
        self.lengths.clear();
        self.pieces.clear();
    }

    /// Adds a piece, and returns its copy.
    #[inline(always)]
    pub fn push(&mut self, piece: &[u8]) -> &mut [u8] {
        put(&mut self.lengths, piece.len() as u64);
        let at = self.pieces.len();
        self.pieces.extend_from_slice(piece);
        &mut self.pieces[at..]
    }

    /// The lengths, and the tables.
    pub fn finish(&mut self) -> [&[u8]; 2] {
        self.tables.resize(self.pieces.len(), 0);
        let tables = tables(&self.lengths, &mut self.tables).expect("each piece has its length");

        let mut filled = [0; TABLES];
        let mut lengths = &self.lengths[..];
        let mut pieces = &self.pieces[..];
        while let Some(piece) = take(&mut lengths).and_then(|length| pieces.split_off(..length as usize)) {
            let table = table_of(piece.len());
            copy_body(&mut tables[table][filled[table]..][..piece.len()], piece);
            filled[table] += piece.len();
        }

        for (width, table) in tables.into_iter().enumerate() {
            if transposed_rows(width, table.len()).is_some() {
                transpose(table, width, &mut self.pieces);
            }
        }
        [&self.lengths, &self.tables]
    }
}

pub(super) struct PieceReader<'a> {
    lengths: &'a [u8],
    /// The unread rows of each table.
    tables: [&'a [u8]; TABLES],
}

impl<'a> PieceReader<'a> {
    /// Turns the tables back into rows. `None` if they do not fit their lengths, or are longer than `scratch`.
    pub fn new(lengths: &'a [u8], bytes: &'a mut [u8], scratch: &mut [u8]) -> Option<PieceReader<'a>> {
        let scratch = scratch.get_mut(..bytes.len())?;
        let mut tables = tables(lengths, bytes)?;
        for (width, table) in tables.iter_mut().enumerate() {
            if let Some(rows) = transposed_rows(width, table.len()) {
                transpose(table, rows, scratch);
            }
        }
        Some(PieceReader { lengths, tables: tables.map(|table| &*table) })
    }

    #[inline(always)]
    pub fn next_piece(&mut self) -> Option<&'a [u8]> {
        let length = take(&mut self.lengths)? as usize;
        self.tables[table_of(length)].split_off(..length)
    }

    pub fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }
}

/// Exchanges the rows of a table, which have `width` bytes, with its columns.
fn transpose(table: &mut [u8], width: usize, scratch: &mut [u8]) {
    let rows = table.len() / width;
    let from = &mut scratch[..table.len()];
    from.copy_from_slice(table);

    if rows.min(width) < TILE {
        for (row, bytes) in from.chunks_exact(width).enumerate() {
            bytes.iter().enumerate().for_each(|(column, byte)| table[column * rows + row] = *byte);
        }
        return;
    }

    // The last tile of each direction overlaps the one before it.
    let starts = |length: usize| (0..length.div_ceil(TILE)).map(move |tile| (tile * TILE).min(length - TILE));
    // The inner loop takes the short direction, so that its cache lines stay loaded.
    for long in starts(rows.max(width)) {
        for short in starts(rows.min(width)) {
            let (row, column) = if rows > width { (long, short) } else { (short, long) };
            transpose_tile(&from[row * width + column..], width, &mut table[column * rows + row..], rows);
        }
    }
}

/// Transposes the tile at the start of `from`. Its rows, and those of `to`, are so many bytes apart.
#[inline(always)]
fn transpose_tile(from: &[u8], from_apart: usize, to: &mut [u8], to_apart: usize) {
    let mut words = [0; TILE];
    for (row, word) in words.iter_mut().enumerate() {
        *word = u64::from_le_bytes(*from[row * from_apart..].first_chunk().expect("a whole tile"));
    }

    // Each step exchanges two corners of each square: squares of 2, then of 4, then of 8 bytes.
    exchange_corners(&mut words, 1, [0, 2, 4, 6], 0x00ff_00ff_00ff_00ff);
    exchange_corners(&mut words, 2, [0, 1, 4, 5], 0x0000_ffff_0000_ffff);
    exchange_corners(&mut words, 4, [0, 1, 2, 3], 0x0000_0000_ffff_ffff);

    for (row, word) in words.iter().enumerate() {
        *to[row * to_apart..].first_chunk_mut().expect("a whole tile") = word.to_le_bytes();
    }
}

/// A corner is `side` bytes wide. `left` has the bits of the left corners.
#[inline(always)]
fn exchange_corners(words: &mut [u64; TILE], side: usize, upper_rows: [usize; TILE / 2], left: u64) {
    for upper in upper_rows {
        let difference = (words[upper] >> (8 * side) ^ words[upper + side]) & left;
        words[upper] ^= difference << (8 * side);
        words[upper + side] ^= difference;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_of_a_table_moves_to_its_column() {
        for (rows, width) in (1..35).flat_map(|rows| (1..35).map(move |width| (rows, width))) {
            let byte = |row: usize, column: usize| (row * 37 + column) as u8;
            let mut table: Vec<u8> = (0..rows * width).map(|at| byte(at / width, at % width)).collect();
            transpose(&mut table, width, &mut [0; 2000]);

            let expected: Vec<u8> = (0..rows * width).map(|at| byte(at % rows, at / rows)).collect();
            assert_eq!(table, expected, "{rows} rows of {width} bytes");
        }
    }
}
