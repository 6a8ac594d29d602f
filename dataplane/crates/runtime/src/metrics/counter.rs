//! Counters: one writer, any number of readers, no read-modify-write, whole cache lines per owner.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counters in one 128-byte line: two 64-byte lines, because adjacent-line prefetch makes neighbours share.
const COUNTERS_PER_LINE: usize = 16;

#[repr(align(128))]
struct CacheLine([AtomicU64; COUNTERS_PER_LINE]);

/// A closed set of counters: an enum whose numbers index the cells and whose names are labels.
pub trait CounterIndex: Copy + 'static {
    /// How many there are.
    const COUNT: usize;
    /// The cell's number, below [`CounterIndex::COUNT`].
    fn index(self) -> usize;
}

/// The writing end. One per owner; it is not `Clone`, so a cell has one writer.
pub struct CounterWriter<I> {
    lines: Arc<[CacheLine]>,
    _index: PhantomData<fn(I)>,
}

pub struct CounterReader<I> {
    /// The cells of each writer. Only a joined reader has several.
    sets: Vec<Arc<[CacheLine]>>,
    combine: fn(I, u64, u64) -> u64,
}

impl<I> CounterReader<I> {
    fn of(lines: Arc<[CacheLine]>) -> CounterReader<I> {
        CounterReader { sets: vec![lines], combine: |_, a, b| a.wrapping_add(b) }
    }

    /// One reader for the counters of several writers. `combine` makes one value of two.
    pub fn joined<'a>(readers: impl Iterator<Item = &'a Self>, combine: fn(I, u64, u64) -> u64) -> Self
    where
        I: 'a,
    {
        CounterReader { sets: readers.flat_map(|reader| &reader.sets).cloned().collect(), combine }
    }
}

impl<I> Clone for CounterReader<I> {
    fn clone(&self) -> Self {
        CounterReader { sets: self.sets.clone(), combine: self.combine }
    }
}

/// A fresh set of counters, all 0.
pub fn counters<I: CounterIndex>() -> (CounterWriter<I>, CounterReader<I>) {
    let lines: Arc<[CacheLine]> = (0..I::COUNT.div_ceil(COUNTERS_PER_LINE).max(1))
        .map(|_| CacheLine(std::array::from_fn(|_| AtomicU64::new(0))))
        .collect();
    (CounterWriter { lines: lines.clone(), _index: PhantomData }, CounterReader::of(lines))
}

#[inline]
fn cell(lines: &[CacheLine], index: usize) -> &AtomicU64 {
    &lines[index / COUNTERS_PER_LINE].0[index % COUNTERS_PER_LINE]
}

impl<I: CounterIndex> CounterWriter<I> {
    /// Adds `amount`. A plain load and store: `&mut self` makes this the only writer.
    #[inline]
    pub fn add(&mut self, index: I, amount: u64) {
        let cell = cell(&self.lines, index.index());
        cell.store(cell.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
    }

    /// As [`CounterWriter::add`], with one look-up of the table.
    #[inline(always)]
    pub fn add_both(&mut self, amounts: [(I, u64); 2]) {
        let lines = &self.lines[..];
        for (cell, amount) in amounts.map(|(index, amount)| (cell(lines, index.index()), amount)) {
            cell.store(cell.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
        }
    }

    #[inline]
    pub fn set(&mut self, index: I, value: u64) {
        cell(&self.lines, index.index()).store(value, Ordering::Relaxed);
    }

    /// Reads one's own counter.
    #[inline]
    pub fn get(&self, index: I) -> u64 {
        cell(&self.lines, index.index()).load(Ordering::Relaxed)
    }

    pub fn reader(&self) -> CounterReader<I> {
        CounterReader::of(self.lines.clone())
    }
}

impl<I: CounterIndex> CounterReader<I> {
    /// The counter's value; counters of one set are not read as one instant.
    pub fn get(&self, index: I) -> u64 {
        let values = self.sets.iter().map(|lines| cell(lines, index.index()).load(Ordering::Relaxed));
        values.reduce(|a, b| (self.combine)(index, a, b)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy)]
    struct Number(usize);
    impl CounterIndex for Number {
        const COUNT: usize = 40;
        fn index(self) -> usize {
            self.0
        }
    }

    #[test]
    fn each_index_is_its_own_cell() {
        let (mut writer, reader) = counters::<Number>();
        for index in 0..40 {
            writer.add(Number(index), index as u64);
            writer.add(Number(index), 1);
        }
        for index in 0..40 {
            assert_eq!(reader.get(Number(index)), index as u64 + 1);
        }
    }
}
