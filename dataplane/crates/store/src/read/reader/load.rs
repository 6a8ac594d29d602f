//! Reads the segments of a store's files, and finds what is damaged, missing or doubled among them.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use sluice_base::wire::tri::{BlockError, HEADER_BYTES};

use super::Reader;
use super::missing::Present;
use crate::StoreError;
use crate::segments::copies::{Originals, Overlaps};
use crate::segments::file_list::{SEALED_SUFFIX, SegmentFile, has_writer_name, remains, segment_name};
use crate::segments::holes::{Extent, Hole};
use crate::segments::missing::MissingFinder;
use crate::segments::recover::holds_nothing;
use crate::segments::scan::{Damage, read_footer, read_info, scan, whole_file};
use crate::segments::segment::{Segment, missing_footer, open, retry_on_shortage};
use crate::segments::stream_totals::SkippedTotals;
use crate::segments::summary::SegmentSummary;

const ACCEPTED: &str = "give a store's directory or a .tri file; \
    \"sluice feed arbitrate FILE --out STORE\" makes a store from a capture, or from a day file of ITCH 5.0; \
    a day file must begin with a system event, and have the length before each message";

/// The files that were read so far.
#[derive(Default)]
struct FilesRead {
    originals: Originals,
    overlaps: Overlaps,
    missing: MissingFinder,
    present: Present,
    /// Holes that do not lie between two segments.
    holes: Vec<Hole>,
}

impl Reader {
    /// Reads the segments of the files. Returns false if a file disappeared meanwhile.
    pub(super) fn load(&mut self, files: &[SegmentFile]) -> Result<bool, StoreError> {
        let mut remains = self.remains(files)?.into_iter().peekable();
        let mut old: HashMap<PathBuf, Segment> =
            self.segments.drain(..).map(|segment| (segment.path.clone(), segment)).collect();
        let (mut whole, mut refused) = (true, None);
        self.damage.clear();
        self.empty.clear();
        self.copies.clear();
        self.passed = SkippedTotals::default();
        let mut seen = FilesRead::default();
        // A copy has another name than the writer's. The originals come first.
        let (originals, others): (Vec<_>, Vec<_>) = files.iter().partition(|listed| has_writer_name(&listed.path));
        for listed in originals.into_iter().chain(others) {
            let place = listed.number.filter(|_| has_writer_name(&listed.path)).unwrap_or(u64::MAX);
            while let Some((number, damage)) = remains.next_if(|(number, _)| *number <= place) {
                self.add_lost(number, damage, &mut seen);
            }
            let loaded = match self.read_segment(listed, old.remove(&listed.path)) {
                Err(StoreError::Format { offset, source, .. }) => self.add_headless(listed, offset, source, &mut seen),
                read => read.map(|segment| match segment {
                    Some(segment) if is_overwritten(listed, &segment, &seen) => {
                        let what =
                            format!("the segment was overwritten with a copy of segment {}", segment.info.number);
                        self.add_unreadable(listed, whole_file(&listed.path, 0, what), &mut seen);
                    }
                    Some(segment) => self.add_segment(segment, &mut seen),
                    None => self.add_empty(listed, &mut seen),
                }),
            };
            match loaded {
                Ok(()) => {}
                Err(error) if self.single || error.is_shortage() => return Err(error),
                Err(error) if error.is_not_found() => whole = false,
                // The other files are still read.
                Err(error) => {
                    self.add_unreadable(
                        listed,
                        whole_file(&listed.path, listed.disk_bytes, error.to_string()),
                        &mut seen,
                    );
                    refused.get_or_insert(error);
                }
            }
        }
        remains.for_each(|(number, damage)| self.add_lost(number, damage, &mut seen));
        if let Some(error) = refused.filter(|_| self.segments.is_empty() && self.passed.segments == 0) {
            return Err(error);
        }
        self.segments.sort_by_key(|segment| segment.info.number);
        self.find_holes(files, seen)?;
        Ok(whole)
    }

    /// The segments of which only a name remains, with their numbers.
    fn remains(&self, files: &[SegmentFile]) -> Result<Vec<(u64, Damage)>, StoreError> {
        let oldest = files.iter().find_map(|file| file.number).unwrap_or(u64::MAX);
        let names = if self.single { Vec::new() } else { retry_on_shortage(|| remains(&self.path, oldest))? };
        let damage = |(number, path): (u64, PathBuf)| {
            let what = match path.is_file() {
                true => "the segment has lost all its records; repair the store from a copy, and delete this file",
                false => "the name of the segment leads to no file",
            };
            (number, whole_file(&path, 0, what.into()))
        };
        Ok(names.into_iter().map(damage).collect())
    }

    fn add_lost(&mut self, number: u64, damage: Damage, seen: &mut FilesRead) {
        seen.missing.note(number);
        self.damage.push(damage.clone());
        seen.missing.add_damage(damage);
    }

    fn find_holes(&mut self, files: &[SegmentFile], mut seen: FilesRead) -> Result<(), StoreError> {
        let copies: HashSet<&PathBuf> = self.copies.iter().map(|copy| &copy.path).collect();
        let counts = |damage: &Damage| !copies.contains(&damage.file);
        self.damage.retain(counts);
        seen.holes.retain(|hole| hole.damage.iter().all(counts));
        (self.missing, self.holes) = seen.missing.finish(&self.path, counts);
        self.holes.extend(seen.holes);
        self.add_missing_records(files, seen.present, &seen.overlaps)?;
        self.holes.extend(seen.overlaps.finish());
        self.holes.sort_by_key(|hole| hole.at);
        Ok(())
    }

    /// Reads the structure of a file; `None` for a sealed one that has only a header.
    fn read_segment(&mut self, listed: &SegmentFile, known: Option<Segment>) -> Result<Option<Segment>, StoreError> {
        let path = &listed.path;
        if let Some(mut segment) = known
            && (self.single || segment.index.sealed_bytes.is_none_or(|bytes| bytes == listed.bytes))
        {
            segment.go_on(self.depth, self.live)?;
            return Ok(Some(segment));
        }

        // The file can be the salvaged copy of a known segment, with other blocks at the same offsets.
        self.blocks.clear();
        if let Some(entry) = self.index.take(listed) {
            return Ok(Some(Segment::new(path, entry.info, entry.summary, Some(listed.bytes))));
        }
        let file = open(path)?;
        let info = read_info(&file, path)?;
        let metadata = file.metadata().map_err(|source| StoreError::io("stat", path, source))?;
        let sealed_bytes = listed.sealed.then_some(metadata.len());
        let footer = if listed.sealed { read_footer(&file, path, &info)? } else { None };
        if let Some(index) = footer {
            let mut segment = Segment::new(path, info, SegmentSummary::of(&index), sealed_bytes);
            if self.segments.len() < self.indexes_max() && self.may_need(&segment) {
                segment.index.set(index);
            }
            return Ok(Some(segment));
        }
        let mut scanned = scan(&file, path, self.depth, self.live && !listed.sealed)?;
        if listed.sealed && scanned.index.blocks.is_empty() && scanned.damage.is_empty() {
            return Ok(None);
        }
        if listed.sealed {
            let damage = missing_footer(&file, path, &mut scanned);
            scanned.damage.push(damage);
        }
        let mut segment = Segment::new(path, info, SegmentSummary::of(&scanned.index), sealed_bytes);
        segment.index.set(std::mem::take(&mut scanned.index));
        segment.scan = Some(scanned);
        Ok(Some(segment))
    }

    /// False for a sealed segment with a footer that cannot hold the answer.
    fn may_need(&self, segment: &Segment) -> bool {
        segment.scan.is_some() || self.wanted.as_ref().is_none_or(|wanted| wanted.may_be_in(&segment.summary))
    }

    /// Adds a segment, unless it is a copy of one that was read before. If that one is cut and has fewer records, it is left out instead.
    fn add_segment(&mut self, segment: Segment, seen: &mut FilesRead) {
        let Segment { path, info, summary, .. } = &segment;
        match (summary.blocks > 0).then(|| seen.originals.add(info.uuid, path, summary.records)).flatten() {
            Some(copy) if copy.path == *path => return self.copies.push(copy),
            Some(shorter) => {
                self.segments.retain(|segment| segment.path != shorter.path);
                self.copies.push(shorter);
            }
            None => seen.overlaps.add(info.number, path, summary),
        }
        let mut behind = Vec::new();
        for damage in segment.scan.iter().flat_map(|scan| &scan.damage).cloned() {
            self.damage.push(damage.clone());
            let blocks = &segment.index.blocks;
            match blocks.partition_point(|block| block.offset < damage.offset) {
                after if after > 0 && after < blocks.len() => {
                    seen.holes.push(Hole::between_blocks(info.number, &segment.index, after, damage));
                }
                _ if damage.records == Some(0) => {
                    seen.holes.push(Hole {
                        at: (info.number, u64::MAX),
                        extent: Extent::of(summary),
                        damage: vec![damage],
                    });
                }
                0 => self.place_damage(path, damage, seen),
                _ => behind.push(damage),
            }
        }
        seen.present.add(&segment, &mut seen.missing);
        behind.into_iter().for_each(|damage| self.place_damage(path, damage, seen));
        if self.may_need(&segment) { self.segments.push(segment) } else { self.passed.add(summary) }
    }

    /// Places damage behind the records so far. Only a writer's name shows that a file belongs there.
    fn place_damage(&self, path: &Path, damage: Damage, seen: &mut FilesRead) {
        match self.single || has_writer_name(path) {
            true => seen.missing.add_damage(damage),
            false => seen.holes.push(Hole::anywhere(damage)),
        }
    }

    /// Handles a file without a readable header. It is empty if its writer stopped while it made the file.
    fn add_headless(
        &mut self,
        listed: &SegmentFile,
        offset: u64,
        error: BlockError,
        seen: &mut FilesRead,
    ) -> Result<(), StoreError> {
        let path = &listed.path;
        if self.live && !listed.sealed {
            return Ok(());
        }
        if holds_nothing(&open(path)?, path)? {
            self.add_empty(listed, seen);
            return Ok(());
        }
        let has_segment_name = path.file_name().is_some_and(|name| name.to_string_lossy().contains(SEALED_SUFFIX));
        let bytes = std::fs::metadata(path).map_or(0, |metadata| metadata.len());
        let lacks_header = matches!(error, BlockError::Magic) || bytes < HEADER_BYTES as u64;
        if self.single && !has_segment_name && lacks_header {
            return Err(StoreError::Unsupported(format!("{} is not a store: {ACCEPTED}", path.display())));
        }
        self.add_unreadable(
            listed,
            Damage { offset, ..whole_file(path, bytes, format!("not a segment: {error}")) },
            seen,
        );
        Ok(())
    }

    /// Notes a file without a record. A writer seals only segments with records, so a sealed one has lost them.
    fn add_empty(&mut self, listed: &SegmentFile, seen: &mut FilesRead) {
        self.empty.push(listed.path.clone());
        if listed.sealed {
            listed.number.into_iter().for_each(|number| seen.missing.note(number));
            let what = "the segment has lost all its records: it is empty, or has only zeros".into();
            self.place_damage(&listed.path, whole_file(&listed.path, 0, what), seen);
        }
    }

    /// A damaged segment is reported as damage, not as missing.
    fn add_unreadable(&mut self, listed: &SegmentFile, damage: Damage, seen: &mut FilesRead) {
        listed.number.into_iter().for_each(|number| seen.missing.note(number));
        self.damage.push(damage.clone());
        self.place_damage(&listed.path, damage, seen);
    }
}

/// Whether a file has the content of a segment that was read before, under the name that a writer gave to another one.
fn is_overwritten(listed: &SegmentFile, segment: &Segment, seen: &FilesRead) -> bool {
    let has_own_name = |number| listed.path.ends_with(segment_name(number, &segment.info.uuid));
    let is_named_for_another = || has_writer_name(&listed.path) && !listed.number.is_some_and(has_own_name);
    listed.sealed && seen.originals.has(&segment.info.uuid) && is_named_for_another()
}
