//! Narrows a query down to the segments, blocks and chunks that can have selected records.

use sluice_base::wire::tri::{BlockHeader, BlockIndex, RangeClass};

use super::Select;
use crate::is_of_feed;
use crate::read::reader::Reader;
use crate::segments::segment::{LoadedIndex, Segment, StreamRanges};

/// The first segment at `from` or later that can have selected records.
pub(super) fn next_segment(reader: &Reader, select: &Select, from: usize) -> Option<usize> {
    let segments = reader.segments();
    let holds = |place: &usize| may_hold(&segments[*place], select);
    match *select {
        Select::Sequence { stream, .. } | Select::Late { stream, .. } | Select::Time { stream: Some(stream), .. } => {
            let places = &reader.streams().get(stream)?.segments;
            places[places.partition_point(|&place| place < from)..].iter().copied().find(holds)
        }
        Select::Arrival { first, last } => {
            let ordered = &segments[..reader.ordered];
            let begin = ordered.partition_point(|segment| segment.summary.arrivals.1 < first);
            let end = ordered.partition_point(|segment| segment.summary.arrivals.0 <= last);
            (begin.max(from)..end).chain(ordered.len().max(from)..segments.len()).find(holds)
        }
        Select::All | Select::Time { .. } => (from..segments.len()).find(holds),
    }
}

/// Whether the segment can have selected records, by its totals. Otherwise its index is not read.
pub(crate) fn may_hold(segment: &Segment, select: &Select) -> bool {
    match *select {
        Select::All => segment.summary.blocks > 0,
        Select::Sequence { stream, first, last } => {
            let mut streams = segment.to_stream.iter().zip(&segment.summary.streams);
            streams.any(|(&known, totals)| known == stream && totals.meets(first, last))
        }
        Select::Late { stream, first, last, after } => {
            segment.summary.time_span.1 > after && may_hold(segment, &Select::Sequence { stream, first, last })
        }
        Select::Time { from, to, .. } => segment.summary.meets_time(from, to),
        Select::Arrival { first, last } => {
            let (begin, end) = segment.summary.arrivals;
            segment.summary.blocks > 0 && end >= first && begin <= last
        }
    }
}

/// The blocks of a segment that can have selected records, in the order of the file.
pub(crate) fn candidates(segment: &Segment, index: &LoadedIndex, select: &Select) -> Vec<u32> {
    match *select {
        Select::All => (0..index.index.blocks.len() as u32).collect(),
        Select::Sequence { stream, first, last } => by_sequence(segment, index, stream, first, last),
        Select::Late { stream, first, last, after } => {
            let mut blocks = by_sequence(segment, index, stream, first, last);
            blocks.retain(|&block| index.index.blocks[block as usize].time_max > after);
            blocks
        }
        Select::Time { from, to, .. } => {
            let begin = index.time_max_so_far.partition_point(|&max| max < from);
            let end = index.time_min_from_here.partition_point(|&min| min <= to);
            let blocks = index.index.blocks.iter().enumerate().take(end).skip(begin);
            let meets = blocks.filter(|(_, block)| block.time_max >= from && block.time_min <= to);
            meets.map(|(place, _)| place as u32).collect()
        }
        Select::Arrival { first, last } => {
            let blocks = &index.index.blocks;
            let begin = blocks.partition_point(|block| block.arrival_last < first);
            let end = blocks.partition_point(|block| block.arrival_first <= last);
            (begin as u32..end as u32).collect()
        }
    }
}

fn by_sequence(segment: &Segment, index: &LoadedIndex, stream: usize, first: u64, last: u64) -> Vec<u32> {
    // An earlier release can have given two feeds the same key, and then the segment has two ids for the stream.
    let of_stream = segment.to_stream.iter().zip(&index.ranges).filter(|(known, _)| **known == stream);
    let mut blocks: Vec<u32> = of_stream.flat_map(|(_, ranges)| blocks_with(index, ranges, first, last)).collect();
    blocks.sort_unstable();
    blocks.dedup();
    blocks
}

/// The blocks of the ranges that have a sequence in `first..=last`.
pub(crate) fn blocks_with(index: &LoadedIndex, ranges: &StreamRanges, first: u64, last: u64) -> Vec<u32> {
    let range = |place: &u32| &index.index.ranges[*place as usize];
    let meets = |place: &&u32| range(place).max >= first && range(place).min <= last;
    let data = &ranges.by_class[RangeClass::Data as usize];
    let mut blocks: Vec<u32> = if ranges.ordered {
        let begin = data.partition_point(|place| range(place).max < first);
        data[begin..].iter().take_while(|place| range(place).min <= last).map(|place| range(place).block).collect()
    } else {
        data.iter().filter(meets).map(|place| range(place).block).collect()
    };
    let others = [RangeClass::Late, RangeClass::Mark];
    let others = others.iter().flat_map(|&class| &ranges.by_class[class as usize]).filter(meets);
    blocks.extend(others.map(|place| range(place).block));
    blocks
}

/// The chunks of a block that can have selected records, in order.
pub(super) fn chunks(block: &(BlockHeader, BlockIndex), segment: &Segment, select: &Select) -> Vec<u16> {
    let (header, index) = block;
    match *select {
        Select::All => (0..index.chunks.len() as u16).collect(),
        Select::Sequence { stream, first, last } | Select::Late { stream, first, last, .. } => {
            let wanted = |local: u16| segment.stream_of(index.streams[usize::from(local)].0) == Some(stream);
            let meets = index.ranges.iter().filter(|r| r.max >= first && r.min <= last && wanted(r.local));
            let mut chunks: Vec<u16> = meets.map(|range| range.chunk).collect();
            chunks.sort_unstable();
            chunks.dedup();
            chunks
        }
        Select::Time { from, to, .. } => {
            let chunks = index.chunks.iter().enumerate();
            let meets = chunks.filter(|(_, chunk)| chunk.time_max >= from && chunk.time_min <= to);
            meets.map(|(place, _)| place as u16).collect()
        }
        Select::Arrival { first, last } => {
            let mut next = header.arrival_first;
            let meets = index.chunks.iter().enumerate().filter(|(_, chunk)| {
                let begin = next;
                next += u64::from(chunk.records);
                next > first && begin <= last
            });
            meets.map(|(place, _)| place as u16).collect()
        }
    }
}

/// Those of some chunks in which a query finds other records than a feed's late fills.
pub(super) fn without_fills(index: &BlockIndex, segment: &Segment, chunks: impl Iterator<Item = u16>) -> Vec<u16> {
    let mut has_others = vec![false; index.chunks.len()];
    for range in &index.ranges {
        let (id, key) = &index.streams[usize::from(range.local)];
        let is_fill = range.class == RangeClass::Late && is_of_feed(key);
        has_others[usize::from(range.chunk)] |= !is_fill && segment.stream_of(*id).is_some();
    }
    chunks.filter(|&chunk| has_others[usize::from(chunk)]).collect()
}
