//! The multicast group and port of each side of a stream.
//!
//! They are the body of the record that begins the stream. Retention deletes this record first. So a file beside the segments
//! repeats them for streams that outlive a segment.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use crate::store::{QueryResult, Reader, RecordKind, Select, StoreError, StreamTotals};
use crate::sys::durable::{self, Durability};
use crate::sys::file;
use crate::units::{SIDES_MAX, Side};
use crate::wire::tri::{RangeClass, RecordHeader};

/// The name of the file in the store's directory.
pub(in crate::store) const FILE_NAME: &str = "streams.groups";
/// The most streams in the file: four times as many as a feed can have at once.
const LINES_MAX: usize = 16_384;
/// So many lines with the longest key and four IPv6 groups.
pub(in crate::store) const FILE_BYTES_MAX: u64 = 512 * LINES_MAX as u64;

/// The group of each side, as far as it is known. As text: `A=239.1.1.1:30001 B=239.1.1.2:30001`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[doc(hidden)]
pub struct SideGroups(pub [Option<SocketAddr>; SIDES_MAX]);

impl SideGroups {
    /// `None` if the text names no group.
    pub(in crate::store) fn parse(text: &str) -> Option<SideGroups> {
        let mut groups = SideGroups::default();
        for (side, group) in text.split(' ').filter_map(|part| part.split_once('=')) {
            if let Some(side) = (0..SIDES_MAX).find(|&at| side.chars().eq([Side(at as u8).letter()])) {
                groups.0[side] = group.parse().ok();
            }
        }
        groups.sides().next().map(|_| groups)
    }

    /// The sides that have a group.
    #[doc(hidden)]
    pub fn sides(self) -> impl Iterator<Item = (Side, SocketAddr)> {
        (0..).zip(self.0).filter_map(|(side, group)| Some((Side(side), group?)))
    }

    /// Adds the sides that only `other` knows.
    #[doc(hidden)]
    pub fn complete(&mut self, other: SideGroups) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own = own.or(other));
    }
}

impl fmt::Display for SideGroups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = |at| if at == 0 { "" } else { " " };
        self.sides().enumerate().try_for_each(|(at, (side, group))| write!(f, "{}{side}={group}", space(at)))
    }
}

/// The groups of each of the reader's streams. A query reports the parts that cannot be read.
#[cfg(feature = "capture")]
#[doc(hidden)]
pub fn of_streams(reader: &mut Reader) -> Vec<SideGroups> {
    let kept: HashMap<String, SideGroups> = read_file(reader.path()).into_iter().collect();
    let mut groups = vec![SideGroups::default(); reader.streams().len()];
    each_beginning(reader, |stream, _, found| groups[stream].complete(found));
    for (stream, groups) in reader.streams().iter().zip(&mut groups) {
        groups.complete(kept.get(&stream.key).copied().unwrap_or_default());
    }
    groups
}

/// The capture time, the key and the groups of each beginning of a stream. The lines of the file come first, with the lowest time.
#[cfg(feature = "capture")]
pub(in crate::store) fn beginnings(reader: &mut Reader) -> Vec<(i64, String, SideGroups)> {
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
#[cfg(feature = "cli")]
#[doc(hidden)]
pub fn of_answer(answer: &mut crate::store::Answer) -> Vec<SideGroups> {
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

/// The lines of a store's file, oldest first. Empty if there is none.
pub(in crate::store) fn read_file(directory: &Path) -> Vec<(String, SideGroups)> {
    let bytes = file::read_small(&directory.join(FILE_NAME), FILE_BYTES_MAX).unwrap_or_default();
    let line =
        |line: &str| line.split_once('\t').and_then(|(key, groups)| Some((key.into(), SideGroups::parse(groups)?)));
    String::from_utf8_lossy(&bytes).lines().filter_map(line).collect()
}

/// Adds the streams to the store's file that begin in a sealed segment, and do not end there.
pub(in crate::store) fn keep_open(directory: &Path, segment: &Path) -> Result<(), StoreError> {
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
    let path = directory.join(FILE_NAME);
    write_file(&path, &lines[lines.len().saturating_sub(LINES_MAX)..])
        .map_err(|source| StoreError::io("write", &path, source))
}

fn write_file(path: &Path, lines: &[(String, SideGroups)]) -> io::Result<()> {
    let text = lines.iter().fold(String::new(), |text, (key, groups)| text + &format!("{key}\t{groups}\n"));
    durable::write(path, ".partial", text.as_bytes(), Durability::Data)
}
