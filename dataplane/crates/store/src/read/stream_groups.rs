//! Finds the multicast groups of a store's streams, in the records that begin them and in the store's file of groups.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;

use sluice_base::wire::tri::{RangeClass, RecordHeader};

use crate::streams::groups::{SideGroups, read_file, write_file};
use crate::{QueryResult, Reader, RecordKind, Select, StoreError, StreamTotals};

/// The groups of each of the reader's streams. A query reports the parts that cannot be read.
pub fn of_streams(reader: &mut Reader) -> Vec<SideGroups> {
    let kept: HashMap<String, SideGroups> = read_file(reader.path()).into_iter().collect();
    let mut groups = vec![SideGroups::default(); reader.streams().len()];
    each_beginning(reader, |stream, _, found| groups[stream].complete(found));
    for (stream, groups) in reader.streams().iter().zip(&mut groups) {
        groups.complete(kept.get(&stream.key).copied().unwrap_or_default());
        groups.complete(reader.lost_streams.get(&stream.key).map(|lost| lost.groups).unwrap_or_default());
    }
    groups
}

/// The capture time, the key and the groups of each beginning of a stream. The lines of the file come first, with the lowest time.
pub(crate) fn beginnings(reader: &mut Reader) -> Vec<(i64, String, SideGroups)> {
    let mut found = Vec::new();
    each_beginning(reader, |stream, header, groups| found.push((header.capture_ns, stream, groups)));
    let found = found
        .into_iter()
        .map(|(capture_ns, stream, groups)| (capture_ns, reader.streams()[stream].key.clone(), groups));
    let found: Vec<_> = found.collect();
    // A line can have the sides of two channels that an earlier release has put under one key.
    let keys: HashSet<&String> = found.iter().map(|(_, key, _)| key).collect();
    let lines = read_file(reader.path()).into_iter().filter(|(key, _)| !keys.contains(key));
    let mut all: Vec<_> = lines.map(|(key, groups)| (i64::MIN, key, groups)).collect();
    all.extend(found);
    all
}

/// The groups of each stream of an answer.
pub fn of_answer(answer: &mut crate::Answer) -> Vec<SideGroups> {
    let mut groups = vec![SideGroups::default(); answer.streams().len()];
    answer.each_part(|reader, places| {
        places.iter().zip(of_streams(reader)).for_each(|(&place, found)| groups[place].complete(found));
    });
    groups
}

/// Calls `take` with the stream, the header and the groups of each record that begins a stream.
fn each_beginning(reader: &mut Reader, mut take: impl FnMut(usize, &RecordHeader, SideGroups)) {
    for segment in 0..reader.segments().len() {
        for (first, last) in first_chunks(reader, segment).unwrap_or_default() {
            let mut query = reader.query(Select::Arrival { first, last });
            while let Ok(Some(result)) = query.step() {
                if let QueryResult::Record(found) = result
                    && found.header.kind == RecordKind::StreamBegin
                    && let Some(groups) = str::from_utf8(found.body).ok().and_then(SideGroups::parse)
                {
                    take(found.stream, &found.header, groups);
                }
            }
        }
    }
}

/// Whether a stream has a mark that is not above its first message in the segment.
fn may_begin(totals: &StreamTotals) -> bool {
    let (marks, data) = (totals.class(RangeClass::Mark).span(), totals.class(RangeClass::Data).span());
    marks.is_some_and(|marks| data.is_none_or(|data| marks.0 <= data.0))
}

/// The arrival indexes of the chunks in which a stream of the segment has a mark as its first record.
fn first_chunks(reader: &mut Reader, segment: usize) -> Result<Vec<(u64, u64)>, StoreError> {
    if !reader.segments()[segment].summary.streams.iter().any(may_begin) {
        return Ok(Vec::new());
    }
    let mut seen = HashSet::new();
    let firsts = reader.index(segment)?.index.ranges.iter().filter(|range| seen.insert(range.stream));
    let blocks: BTreeSet<u32> =
        firsts.filter(|range| range.class == RangeClass::Mark).map(|range| range.block).collect();
    let mut arrivals = Vec::new();
    for block in blocks {
        let Ok(block) = reader.block(segment, block)? else { continue };
        let ((header, index), mut seen) = (&*block, HashSet::new());
        let firsts = index.ranges.iter().filter(|range| seen.insert(range.local) && range.class == RangeClass::Mark);
        let chunks: HashSet<usize> = firsts.map(|range| range.chunk.into()).collect();
        let mut next = header.arrival_first;
        for (place, chunk) in index.chunks.iter().enumerate() {
            let first = next;
            next = first.saturating_add(chunk.records.into());
            match arrivals.last_mut() {
                _ if !chunks.contains(&place) => {}
                Some((_, last)) if first.checked_sub(1) == Some(*last) => *last = next.saturating_sub(1),
                _ => arrivals.push((first, next.saturating_sub(1))),
            }
        }
    }
    Ok(arrivals)
}

/// Adds the streams to the store's file that begin in a sealed segment, and do not end there.
pub(crate) fn keep_open(directory: &Path, segment: &Path) -> Result<(), StoreError> {
    let mut reader = Reader::open(segment)?;
    let mut begun = Vec::new();
    each_beginning(&mut reader, |stream, header, groups| begun.push((stream, (header.sequence, groups))));
    // An end is a mark with the sequence 0. A key can have several entries, also one of a repair after the live one.
    let totals = reader.segments().iter().flat_map(|segment| &segment.summary.streams);
    let mut lowest_marks: HashMap<&str, Vec<u64>> = HashMap::new();
    for totals in totals {
        lowest_marks.entry(&totals.key).or_default().push(totals.class(RangeClass::Mark).min);
    }
    let open = |(stream, (base, groups)): (usize, (u64, SideGroups))| {
        let key = &reader.streams()[stream].key;
        lowest_marks.get(key.as_str())?.contains(&base).then(|| (key.clone(), groups))
    };
    let mut open: HashMap<String, SideGroups> = begun.into_iter().filter_map(open).collect();
    if open.is_empty() {
        return Ok(());
    }
    let mut lines = read_file(directory);
    lines.retain(|(key, kept)| open.get_mut(key).map(|groups| groups.complete(*kept)).is_none());
    // Streams that still get records leave the file last.
    lines.sort_by_key(|(key, _)| lowest_marks.contains_key(key.as_str()));
    lines.extend(open);
    write_file(directory, &lines)
}
