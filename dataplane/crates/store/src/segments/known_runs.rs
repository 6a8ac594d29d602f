//! Finds the run numbers and the numbers of raw frames that a store already uses. A new process continues after them.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use sluice_base::wire::framing::segment::SessionKey;
use sluice_base::wire::tri::RangeClass;

use crate::segments::file_list::{SegmentFile, list};
use crate::segments::index_file::{IndexedSegment, IndexedSegments};
use crate::segments::scan::{ScanMode, read_footer, read_info, scan};
use crate::segments::summary::SegmentSummary;
use crate::{RAW_PREFIX, StoreError, UNPLACED_PREFIX, session_key, split_run};

/// The numbers in use.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KnownRuns {
    /// By session (a stream's key without its run): the next run.
    pub runs: BTreeMap<String, u32>,
    /// By key of a side's raw frames: the next sequence.
    pub raw: BTreeMap<String, u64>,
    /// The next arrival index.
    pub arrival_next: u64,
}

impl KnownRuns {
    /// The first run of a session that the store does not have; 0 for a new session. Runs that retention has deleted completely do not
    /// count.
    pub fn next_run(&self, session: &SessionKey) -> u32 {
        self.runs.get(&session_key(session)).copied().unwrap_or(0)
    }

    /// The first sequence of a side's raw frames that the store does not have; 1 for a new key.
    pub fn next_raw(&self, key: &str) -> u64 {
        self.raw.get(key).copied().unwrap_or(1)
    }

    pub(crate) fn add(&mut self, summary: &SegmentSummary) {
        for stream in &summary.streams {
            if stream.key.starts_with(RAW_PREFIX) || stream.key.starts_with(UNPLACED_PREFIX) {
                // A loss record has the numbers of dropped frames.
                for (_, last) in [RangeClass::Data, RangeClass::Mark].iter().filter_map(|&of| stream.class(of).span()) {
                    let next = self.raw.entry(stream.key.to_string()).or_insert(1);
                    *next = (*next).max(last.saturating_add(1));
                }
                continue;
            }
            let Some((session, run)) = split_run(&stream.key) else { continue };
            let next = self.runs.entry(session.to_string()).or_default();
            *next = (*next).max(run.saturating_add(1));
        }
        if summary.blocks > 0 {
            self.arrival_next = self.arrival_next.max(summary.arrivals.1.saturating_add(1));
        }
    }
}

/// Everything that a writer must know about the files in its directory.
#[derive(Debug, Default)]
pub struct KnownFiles {
    pub(crate) runs: KnownRuns,
    /// Sealed files that cannot be read.
    pub(crate) unreadable: Vec<PathBuf>,
    /// Sealed files with records, for the store's index.
    pub(crate) indexed: Vec<IndexedSegment>,
    /// The other files with records: a crash left them, or their footer is damaged.
    pub(crate) others: Vec<(PathBuf, SegmentSummary)>,
    /// Another process writes to the directory.
    pub(crate) is_live: bool,
}

/// The numbers that the segments of a directory use. Reads the footer of sealed segments, and the blocks' indexes of the others. Ignores
/// files that cannot be read. Another process may write new numbers at any time, so a writer uses
/// [`crate::write::segment_files::Files::known_runs`], which was read under the directory's lock.
///
/// # Errors
/// When the directory cannot be listed.
pub fn known_runs(directory: &Path) -> Result<KnownRuns, StoreError> {
    Ok(of_files(&list(directory)?, IndexedSegments::read(directory)).runs)
}

/// The numbers that these files use. Files that the store's index describes are not read.
pub(crate) fn of_files(files: &[SegmentFile], mut index: IndexedSegments) -> KnownFiles {
    let mut known = KnownFiles::default();
    for segment in files {
        if let Some(entry) = index.take(segment) {
            known.runs.add(&entry.summary);
            known.indexed.push(entry);
            continue;
        }
        let Ok(file) = File::open(&segment.path) else { continue };
        let found = read_info(&file, &segment.path).and_then(|info| {
            Ok(match read_footer(&file, &segment.path, &info) {
                Ok(Some(index)) => (info, index, true),
                _ => (info, scan(&file, &segment.path, ScanMode::Index, false)?.index, false),
            })
        });
        match found {
            Ok((info, index, has_footer)) if !index.blocks.is_empty() => {
                let summary = SegmentSummary::of(&index);
                known.runs.add(&summary);
                // A segment without a footer is damaged, and readers report that.
                match IndexedSegment::new(segment, info, summary.clone()).filter(|_| has_footer) {
                    Some(entry) => known.indexed.push(entry),
                    None => known.others.push((segment.path.clone(), summary)),
                }
            }
            _ if segment.sealed => known.unreadable.push(segment.path.clone()),
            _ => {}
        }
    }
    known
}
