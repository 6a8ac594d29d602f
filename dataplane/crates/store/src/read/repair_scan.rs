//! Finds the messages that repairs add to a store's directory, for a reader that has it open.
//!
//! A repair ends with a seal, and its blocks have the clock of a capture file (docs/formats/tri.md). So the footers of the new
//! segments show it. A repair that was killed leaves its segment unsealed, and the blocks show it then.
//! Never does: read a segment that is still being written, or a record of one without a repair.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::wire::tri::{RangeClass, SegmentIndex, StampSource};

use crate::segments::file_list::{SEALED_SUFFIX, segment_paths};
use crate::segments::scan::{ScanMode, read_footer, read_info, scan};
use crate::segments::segment::{Segment, open};
use crate::{QueryResult, Reader, Select, StoreError};

/// The messages of one stream that repairs have put into one segment: either late fills, or usual ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairedRange {
    pub key: String,
    pub are_late_fills: bool,
    pub first: u64,
    pub last: u64,
    /// The capture times of the first and the last message.
    pub first_ns: i64,
    pub last_ns: i64,
}

/// How far a directory was searched for repairs.
#[derive(Clone, Debug)]
pub struct RepairScan {
    directory: PathBuf,
    /// The records before this arrival index were searched.
    arrival: u64,
    /// The last segment that was searched to its end. The names of segments rise with their numbers.
    last_segment: Option<PathBuf>,
    /// The searched segments that a writer has left unsealed. The next writer can give their numbers to other segments.
    abandoned: Vec<PathBuf>,
    /// The latest capture time of the searched records.
    latest_ns: i64,
    /// A live capture has written to the directory. Otherwise imports that follow each other in time are no repair.
    has_capture: bool,
}

impl RepairScan {
    /// Begins at an arrival index. `segments` are those of the directory, oldest first.
    pub fn new(directory: &Path, segments: &[Segment], arrival: u64) -> RepairScan {
        let with_records = segments.iter().filter(|segment| segment.summary.blocks > 0);
        let searched = with_records.take_while(|segment| segment.summary.arrivals.1 < arrival);
        RepairScan {
            directory: directory.into(),
            arrival,
            last_segment: searched.clone().filter(|segment| segment.sealed).last().map(|segment| segment.path.clone()),
            abandoned: Vec::new(),
            latest_ns: searched
                .clone()
                .filter_map(|segment| segment.summary.times())
                .fold(i64::MIN, |ns, (_, last)| ns.max(last)),
            has_capture: searched.into_iter().any(|segment| segment.summary.stamp_source != StampSource::File),
        }
    }

    /// The directory has had a record with this capture time. Damage can have taken it since.
    pub fn note_time(&mut self, capture_ns: i64) {
        self.latest_ns = self.latest_ns.max(capture_ns);
    }

    /// The records before this arrival index were searched.
    pub fn arrival(&self) -> u64 {
        self.arrival
    }

    /// Searches the segments that were sealed or abandoned since the last call.
    ///
    /// # Errors
    /// The directory or a segment cannot be read. The next call tries that segment again only after a shortage of the host.
    pub fn search(&mut self, found: &mut Vec<RepairedRange>) -> Result<(), StoreError> {
        let paths = segment_paths(&self.directory)?;
        // Retention has emptied the directory, and its next writer has begun again.
        if self.last_segment.is_some() && paths.last() < self.last_segment.as_ref() {
            *self = RepairScan::new(&self.directory, &[], 0);
        }

        let new = paths.partition_point(|path| Some(path) <= self.last_segment.as_ref());
        let is_sealed = |path: &Path| path.to_str().is_some_and(|path| path.ends_with(SEALED_SUFFIX));
        let mut result = Ok(());
        for path in &paths[new..] {
            if !is_sealed(path) {
                self.search_if_abandoned(path, found);
                continue;
            }
            match read_index(path) {
                Ok(index) => found.extend(with_exact_times(path, self.search_segment(&index))),
                Err(error) if error.is_shortage() => return result.and(Err(error)),
                // Retention has deleted it, so no reader can get its messages.
                Err(error) if error.is_not_found() => {}
                Err(error) => result = result.and(Err(error)),
            }
            self.last_segment = Some(path.clone());
        }
        result
    }

    /// An unreadable segment is no error here: its seal leaves out what is damaged, and is searched later.
    fn search_if_abandoned(&mut self, path: &Path, found: &mut Vec<RepairedRange>) {
        // The listing came first, so a writer that starts now has other files.
        if self.abandoned.iter().any(|known| known == path) || file::is_locked(&self.directory).unwrap_or(true) {
            return;
        }

        match read_index(path) {
            Ok(index) => found.extend(with_exact_times(path, self.search_segment(&index))),
            Err(error) if error.is_shortage() => return,
            Err(_) => {}
        }
        self.abandoned.push(path.into());
    }

    /// The ranges have the times of their blocks.
    fn search_segment(&mut self, index: &SegmentIndex) -> Vec<RepairedRange> {
        // The blocks of one import overlap in time, so only earlier segments count.
        let earlier_ns = self.latest_ns;
        let mut is_repair = Vec::with_capacity(index.blocks.len());
        for block in &index.blocks {
            let is_imported = block.stamp_source == StampSource::File;
            let is_behind = self.has_capture || block.time_min < earlier_ns;
            is_repair.push(is_imported && is_behind && block.arrival_last >= self.arrival);

            self.has_capture |= !is_imported;
            self.latest_ns = self.latest_ns.max(block.time_max);
            self.arrival = self.arrival.max(block.arrival_last.saturating_add(1));
        }

        let mut ranges = BTreeMap::new();
        for range in index.ranges.iter().filter(|range| range.class != RangeClass::Mark) {
            let (block, are_late_fills) = (range.block as usize, range.class == RangeClass::Late);
            if !is_repair[block] {
                continue;
            }
            let known = ranges.entry((range.stream, are_late_fills)).or_insert_with(|| RepairedRange {
                key: index.streams[range.stream as usize].clone(),
                are_late_fills,
                first: range.min,
                last: range.max,
                first_ns: i64::MIN,
                last_ns: i64::MIN,
            });
            known.first = known.first.min(range.min);
            known.last = known.last.max(range.max);
            known.last_ns = known.last_ns.max(index.blocks[block].time_max);
            known.first_ns = known.last_ns;
        }
        ranges.into_values().collect()
    }
}

/// A block also has the times of other streams and of marks. They stay for a message that cannot be read, so it counts as wanted.
fn with_exact_times(path: &Path, mut ranges: Vec<RepairedRange>) -> Vec<RepairedRange> {
    let opened = (!ranges.is_empty()).then(|| Reader::open_part(path, ScanMode::Index, None));
    let Some(Ok(mut reader)) = opened else { return ranges };

    for range in &mut ranges {
        range.first_ns = time_of(&mut reader, &range.key, range.first).unwrap_or(range.first_ns);
        range.last_ns = time_of(&mut reader, &range.key, range.last).unwrap_or(range.last_ns);
    }
    ranges
}

fn time_of(reader: &mut Reader, key: &str, sequence: u64) -> Option<i64> {
    let stream = reader.stream_with_key(key)?;
    let mut query = reader.query(Select::Sequence { stream, first: sequence, last: sequence });
    loop {
        if let QueryResult::Record(found) = query.step().ok()??
            && found.header.kind.is_data()
        {
            return Some(found.header.capture_ns);
        }
    }
}

/// The blocks have the same index as a footer that is damaged.
fn read_index(path: &Path) -> Result<SegmentIndex, StoreError> {
    let file = open(path)?;
    match read_footer(&file, path, &read_info(&file, path)?)? {
        Some(index) => Ok(index),
        None => Ok(scan(&file, path, ScanMode::Index, false)?.index),
    }
}
