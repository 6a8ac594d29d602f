//! Reads the messages at the ends of runs. The totals of a segment have their numbers, but not their times.

use std::collections::{BTreeMap, BTreeSet};

use sluice_base::wire::tri::{RangeClass, RecordKind, StampSource};

use crate::read::query::Search;
use crate::read::query::narrow::blocks_with;
use crate::{Batch, FoundRecord, Reader, Select, StoreError, StreamTotals};

/// Each step of the search for a readable message reaches so many times further.
const GROWTH: u64 = 16;

/// The lowest or the highest message of a stream, as the totals of a segment show it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Edge {
    pub sequence: u64,
    pub part: usize,
    pub segment: usize,
    /// The stream's index in the part's reader, and its id in the segment.
    pub stream: usize,
    pub id: u32,
}

#[derive(Clone, Copy)]
pub(crate) struct Edges {
    pub lowest: Edge,
    pub highest: Edge,
}

/// The record of an [`Edge`], or of a stream's end.
#[derive(Clone, Copy)]
pub(crate) struct Stored {
    pub part: usize,
    pub arrival: u64,
    pub capture_ns: i64,
    /// A repair or an import has stored it.
    pub is_imported: bool,
}

impl Stored {
    fn of(part: usize, found: &FoundRecord<'_>) -> Stored {
        let is_imported = found.stamp_source == StampSource::File;
        Stored { part, arrival: found.arrival, capture_ns: found.header.capture_ns, is_imported }
    }
}

impl Edges {
    /// The edges of one class of records, for each stream of each segment.
    pub fn in_segments(
        part: usize,
        reader: &Reader,
        class: RangeClass,
    ) -> impl Iterator<Item = (&StreamTotals, Edges)> {
        reader.segments().iter().enumerate().flat_map(move |(segment, file)| {
            (0..).zip(&file.summary.streams).filter_map(move |(id, totals)| {
                let (stream, (min, max)) = file.stream_of(id).zip(totals.class(class).span())?;
                let edge = |sequence| Edge { sequence, part, segment, stream, id };
                Some((totals, Edges { lowest: edge(min), highest: edge(max) }))
            })
        })
    }

    pub fn joined(self, other: Edges) -> Edges {
        Edges { lowest: self.lowest.min(other.lowest), highest: self.highest.max(other.highest) }
    }
}

impl Edge {
    /// Reads its message from the reader of its part. If that is damaged, the nearest readable one stands in.
    pub fn read(&self, reader: &mut Reader) -> Result<Option<Stored>, StoreError> {
        let Edge { sequence, part, stream, .. } = *self;
        let (lowest, highest) = reader.streams()[stream].sequences.unwrap_or((sequence, sequence));

        let mut reach = 0_u64;
        loop {
            let (first, last) = (sequence.saturating_sub(reach), sequence.saturating_add(reach));
            let mut nearest: Option<(u64, Stored)> = None;
            reader.find_record(Select::Sequence { stream, first, last }, |found| {
                let distance = found.header.sequence.abs_diff(sequence);
                if found.header.kind.is_data() && nearest.is_none_or(|(known, _)| distance < known) {
                    nearest = Some((distance, Stored::of(part, found)));
                }
                nearest.filter(|(distance, _)| *distance == 0)
            })?;

            if nearest.is_some() || (first <= lowest && highest <= last) {
                return Ok(nearest.map(|(_, stored)| stored));
            }
            reach = reach.max(1).saturating_mul(GROWTH);
        }
    }
}

/// Reads many edges, and each block once. A snapshot channel has thousands of runs in one block.
pub(crate) fn read_all(parts: &mut [&mut Reader], edges: &[Edge]) -> Result<Vec<Option<Stored>>, StoreError> {
    // A reader keeps only some indexes in memory, so the edges of a segment are read together.
    let segment_of = |at: &usize| (edges[*at].part, edges[*at].segment);
    let mut sorted = Vec::from_iter(0..edges.len());
    sorted.sort_unstable_by_key(|at| (segment_of(at), edges[*at].stream, edges[*at].sequence));

    let mut stored = vec![None; edges.len()];
    for of_segment in sorted.chunk_by(|a, b| segment_of(a) == segment_of(b)) {
        let (part, segment) = segment_of(&of_segment[0]);
        let reader = &mut *parts[part];
        let mut blocks: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        if let Ok(index) = reader.index(segment) {
            for &at in of_segment {
                let Edge { id, sequence, .. } = edges[at];
                let Some(ranges) = index.ranges.get(id as usize) else { continue };
                if let Some(&block) = blocks_with(index, ranges, sequence, sequence).first() {
                    blocks.entry(block).or_default().push(at);
                }
            }
        }

        for (block, wanted) in blocks.iter().filter(|(_, wanted)| wanted.len() > 1) {
            reader.at_all_times(|reader| read_block(reader, *block, wanted, edges, &mut stored))?;
        }

        // A single edge needs only its chunk. This also meets again what has failed above.
        for &at in of_segment {
            if stored[at].is_none() {
                stored[at] = edges[at].read(reader)?;
            }
        }
    }
    Ok(stored)
}

/// Reads the ends that a repair or an import has stored for some streams of one segment. `marks` has their lowest marks.
pub(crate) fn read_imported_ends(reader: &mut Reader, marks: &[Edge]) -> Result<Vec<Stored>, StoreError> {
    let Edge { part, segment, .. } = marks[0];
    let Ok(index) = reader.index(segment) else { return Ok(Vec::new()) };
    let ranges = marks.iter().filter_map(|mark| index.ranges.get(mark.id as usize));
    let mut blocks = BTreeSet::from_iter(ranges.flat_map(|ranges| blocks_with(index, ranges, 0, 0)));
    blocks.retain(|&block| index.index.blocks[block as usize].stamp_source == StampSource::File);

    let selects = Vec::from_iter(marks.iter().map(|mark| Select::Sequence { stream: mark.stream, first: 0, last: 0 }));
    reader.at_all_times(|reader| {
        let mut ends = Vec::new();
        for block in blocks {
            let mut search = Search::of_block(&selects, reader, segment, block);
            while let Some(step) = search.next(reader)? {
                let found = step.iter().flat_map(Batch::iter).filter(|own| own.header.kind == RecordKind::StreamEnd);
                ends.extend(found.map(|own| Stored::of(part, &own)));
            }
        }
        Ok(ends)
    })
}

/// `wanted` has the indexes of the block's edges, sorted by stream and sequence.
fn read_block(
    reader: &mut Reader,
    block: u32,
    wanted: &[usize],
    edges: &[Edge],
    stored: &mut [Option<Stored>],
) -> Result<(), StoreError> {
    let Edge { part, segment, .. } = edges[wanted[0]];
    let names = Vec::from_iter(wanted.iter().map(|&at| (edges[at].stream, edges[at].sequence)));

    let mut search = Search::of_block(&[Select::All], reader, segment, block);
    while let Some(step) = search.next(reader)? {
        for found in step.iter().flat_map(Batch::iter).filter(|found| found.header.kind.is_data()) {
            let name = (found.stream, found.header.sequence);
            let first = names.partition_point(|other| *other < name);
            let count = names[first..].iter().take_while(|other| **other == name).count();
            wanted[first..first + count].iter().for_each(|&at| stored[at] = Some(Stored::of(part, &found)));
        }
    }
    Ok(())
}
