//! A part whose segments are listed once, and which gives a reader for each query. It keeps no file open.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::{clock, file};
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

use super::{Reader, Wanted};
use crate::coverage::manifest::file::ManifestState;
use crate::segments::file_list::read_metadata;
use crate::segments::scan::ScanMode;
use crate::segments::segment::Segment;
use crate::{StoreError, StreamInfo, selects};

/// Linux stamps files with a clock that steps at least each 10 ms (`current_time` in fs/inode.c).
const FINE_STEP_NS: i64 = 20 * NANOS_PER_MILLI;
/// The step of a file system that keeps only seconds. FAT has the longest.
const COARSE_STEP_NS: i64 = 2 * NANOS_PER_SECOND;

/// It changes when a directory gains, loses or renames a file (inode(7)).
#[derive(Clone, Copy, PartialEq, Eq)]
struct DirectoryStamp {
    inode: (u64, u64),
    changed_ns: i64,
}

impl DirectoryStamp {
    /// `None` if the last change is so recent that another one could get the same time.
    fn read(path: &Path) -> Option<DirectoryStamp> {
        let now_ns = clock::utc_ns();
        // NFS asks its server at an open, but not at a stat (nfs(5), "Close-to-open cache consistency").
        let metadata = File::open(path).ok()?.metadata().ok()?;
        let changed_ns = metadata.ctime().checked_mul(NANOS_PER_SECOND)?.checked_add(metadata.ctime_nsec())?;

        let step_ns = if metadata.ctime_nsec() == 0 { COARSE_STEP_NS } else { FINE_STEP_NS };
        let stamp = DirectoryStamp { inode: (metadata.dev(), metadata.ino()), changed_ns };
        (now_ns.saturating_sub(changed_ns) > step_ns).then_some(stamp)
    }
}

pub(crate) struct ListedPart {
    /// It has all segments, and runs no query.
    all: Reader,
    /// From before the listing.
    stamp: Option<DirectoryStamp>,
    /// The indexes in the reader's list of files.
    by_path: HashMap<PathBuf, usize>,
}

impl ListedPart {
    pub fn open(path: &Path) -> Result<ListedPart, StoreError> {
        let stamp = DirectoryStamp::read(path);
        let mut all = Reader::open_part(path, ScanMode::Index, None)?;
        all.free_all_indexes();

        let by_path = all.files.iter().map(|file| file.path.clone()).zip(0..).collect();
        Ok(ListedPart { all, stamp, by_path })
    }

    /// Adds the new blocks of a running writer. Returns false if anything else has changed; the part must then be opened again.
    pub fn catch_up(&mut self) -> Result<bool, StoreError> {
        let all = &mut self.all;
        let manifest = ManifestState::read(&all.path)?;
        // A mounted bucket has no times of directories, so the manifest is compared too.
        let ends = |state: &ManifestState| state.whole().map(|whole| (whole.id, whole.newest, whole.pruned));
        let is_same = file::is_locked(&all.path).is_ok_and(|is_live| is_live == all.live)
            && manifest.agrees_with(&all.manifest)
            && if all.live { ends(&manifest) == ends(&all.manifest) } else { manifest.whole() == all.manifest.whole() };

        let has_same_files = self.stamp.is_some() && DirectoryStamp::read(&all.path) == self.stamp;
        Ok(is_same && has_same_files && (!all.live || all.read_new_blocks()))
    }

    /// Whether the files that concern a reader are as they were listed. A write in place does not show in their directory.
    pub fn has_unchanged_files(&self, reader: &Reader) -> bool {
        let used = reader.segments.iter().map(|segment| &segment.path);
        let damaged = reader.damage.iter().map(|damage| &damage.file).chain(&reader.empty);
        let listed = used.chain(damaged).filter_map(|path| Some(&self.all.files[*self.by_path.get(path)?]));
        listed.filter(|file| file.sealed || !self.all.live).all(|file| read_metadata(&file.path).as_ref() == Some(file))
    }

    /// As [`Reader::open_part`], without I/O. If `keys` has any, only the segments of these streams are kept.
    pub fn reader(&self, wanted: &Wanted, keys: &BTreeSet<String>) -> Reader {
        let all = &self.all;
        let segments = self.selected(wanted, keys).into_iter().map(|index| all.segments[index].copy());
        let totals = |stream: &StreamInfo| StreamInfo { key: stream.key.clone(), segments: Vec::new(), ..*stream };
        let mut reader = Reader {
            live: all.live,
            segments: segments.collect(),
            streams: all.streams.iter().map(totals).collect(),
            by_key: all.by_key.clone(),
            damage: all.damage.clone(),
            empty: all.empty.clone(),
            copies: all.copies.clone(),
            missing: all.missing.clone(),
            coming: all.coming.clone(),
            holes: all.holes.clone(),
            duplicates: all.duplicates.clone(),
            lost_streams: all.lost_streams.clone(),
            wanted: Some(wanted.clone()),
            ..Reader::unread(&all.path, all.single, all.readers)
        };

        reader.passed.times = all.times();
        reader.list_segments_of_streams();
        reader
    }

    /// The indexes of the segments that can have the answer, in order.
    fn selected(&self, wanted: &Wanted, keys: &BTreeSet<String>) -> BTreeSet<usize> {
        let Reader { segments, streams, .. } = &self.all;
        // Until its seal, only the segment itself has the groups of a stream that begins in it.
        let is_needed = |segment: &Segment| segment.scan.is_some() || wanted.may_be_in(&segment.summary);
        if wanted.stream.is_none() && keys.is_empty() {
            return (0..segments.len()).filter(|&index| is_needed(&segments[index])).collect();
        }

        let is_named =
            |key: &String| wanted.stream.as_ref().map_or_else(|| keys.contains(key), |text| selects(key, text));
        let named = streams.iter().filter(|stream| is_named(&stream.key)).flat_map(|stream| &stream.segments);
        named.copied().filter(|&index| is_needed(&segments[index])).collect()
    }
}
