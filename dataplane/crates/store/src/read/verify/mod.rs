//! Verifies a store: all checksums, the indexes against the records, and the order of arrival.

mod block;
mod segment;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use sluice_base::sys::process::threads::map_in_order;

use self::segment::{Checked, Job};
use crate::coverage::Cause;
use crate::coverage::manifest::spans::Spans;
use crate::coverage::ranges::{around, meet};
use crate::read::moved_streams;
use crate::read::reader::Reader;
use crate::segments::copies::SegmentCopy;
use crate::segments::file_list::read_metadata;
use crate::segments::missing::MissingSegments;
use crate::segments::scan::{Damage, ScanMode, whole_file};
use crate::{Segment, StoreError, Wanted, coverage, parts};

/// The result of a verification.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verified {
    /// Segments read.
    pub segments: u64,
    /// Blocks without damage.
    pub blocks: u64,
    /// Records in the chunks without damage.
    pub records: u64,
    /// Messages and raw frames among them.
    pub data_records: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Missing arrival indexes: records that the writer lost, or that a crash destroyed.
    pub arrival_holes: u64,
    /// All damage.
    pub damage: Vec<Damage>,
    /// Files without a record, left by a power cut.
    pub empty: Vec<PathBuf>,
    /// Files that are copies of other segments. They were left out.
    pub copies: Vec<SegmentCopy>,
    /// Segments that are missing in the middle of the store.
    pub missing: Vec<MissingSegments>,
    /// Segments that were not read completely, because the caller stopped the check.
    pub unread_segments: u64,
}

/// `None` for a segment whose check has not begun.
type JobResult = Option<Result<Checked, StoreError>>;

/// A store whose segments are listed, but not read yet.
pub struct Verification {
    readers: Vec<Reader>,
    /// `None` for the whole store.
    times: Option<(i64, i64)>,
    of_store: Vec<Damage>,
    /// See [`Verification::without`].
    left_out: HashSet<PathBuf>,
}

impl Verification {
    /// With `times`, it takes the segments that reach into these capture times, and the damage that can concern them.
    pub fn open(path: &Path, times: Option<(i64, i64)>) -> Result<Verification, StoreError> {
        let (paths, mut of_store) = parts::list(path)?;
        let mut readers = Vec::new();
        for path in paths {
            // The footers of all other days would take minutes, so the store's index selects the segments.
            let opened = match times {
                Some(_) => Reader::open_part(&path, ScanMode::Index, Some(Wanted { time: times, ..Wanted::default() })),
                None => Reader::open_segments(&path),
            };
            match opened {
                Err(StoreError::NoStore(_)) => {}
                reader => readers.push(reader?),
            }
        }
        if readers.is_empty() && of_store.is_empty() {
            return Err(StoreError::NoStore(path.into()));
        }

        for reader in &mut readers {
            of_store.extend(reader.differing_copies()?);
        }
        let doubled = moved_streams::doubled(readers.iter());
        of_store.extend(doubled.into_iter().map(|key| moved_streams::doubled_damage(path, key)));
        if let Some(times) = times {
            of_store.extend(coverage::pruned_start(path, times.0).or_else(|| coverage::not_restored(path, times)));
        }
        Ok(Verification { readers, times, of_store, left_out: HashSet::new() })
    }

    /// Leaves out these segments, which an earlier test has read.
    pub fn without(self, left_out: HashSet<PathBuf>) -> Verification {
        Verification { left_out, ..self }
    }

    /// Those that [`Verification::damaged_segments`] reads.
    pub fn sealed_segments(&self) -> impl Iterator<Item = &Path> {
        let selected = self.readers.iter().flat_map(|reader| self.selected(reader));
        selected.filter(|segment| segment.sealed).map(|segment| segment.path.as_path())
    }

    /// Whether a part without a writer has an open segment.
    pub fn has_segment_of_crash(&self) -> bool {
        let stopped = self.readers.iter().filter(|reader| !reader.is_live());
        stopped.flat_map(Reader::segments).any(|segment| !segment.sealed)
    }

    /// The size of the blocks to read.
    pub fn bytes(&self) -> u64 {
        self.readers.iter().flat_map(|reader| self.selected(reader)).map(|segment| segment.summary.bytes).sum()
    }

    /// Calls `go_on` after each block with the bytes so far, until it returns false. The threads do not change the result.
    pub fn run(&self, threads: usize, go_on: &(dyn Fn(u64) -> bool + Sync)) -> Result<Verified, StoreError> {
        let done = AtomicU64::new(0);
        let is_stopped = AtomicBool::new(false);
        let results = map_in_order(self.jobs(), threads, |checker, job| {
            if is_stopped.load(Ordering::Relaxed) {
                return None;
            }
            let result = job.run(checker, &mut |bytes| go_on(done.fetch_add(bytes, Ordering::Relaxed) + bytes));
            is_stopped.fetch_or(result.as_ref().is_ok_and(|checked| checked.is_stopped), Ordering::Relaxed);
            Some(result)
        });
        self.report(results)
    }

    /// Tests only the sealed segments, and on the disk itself. Returns the first damage of each one that fails twice.
    pub fn damaged_segments(
        &self,
        threads: usize,
        go_on: &(dyn Fn(u64) -> bool + Sync),
    ) -> Result<Vec<Damage>, StoreError> {
        let done = AtomicU64::new(0);
        let go_on = |bytes| go_on(done.fetch_add(bytes, Ordering::Relaxed) + bytes);
        let sealed = self.jobs().into_iter().filter(|job| job.segment.sealed).collect();
        let results =
            map_in_order(sealed, threads, |checker, job: Job<'_>| match job.damage_on_disk(checker, &go_on)? {
                Some(_) => job.damage_on_disk(checker, &|_| go_on(0)),
                None => Ok(None),
            });

        let mut known = Verified::default();
        self.readers.iter().for_each(|reader| self.add_known(reader, &mut known));
        let mut all: Vec<Damage> = results.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?;
        all.extend(known.damage);
        all.extend(self.of_store.iter().filter(|damage| damage.is_of_second_copies()).cloned());
        all.extend(known.empty.iter().map(|path| whole_file(path, 0, "the segment is empty".into())));

        let mut seen = self.left_out.clone();
        all.retain(|damage| is_sealed_file(&damage.file) && seen.insert(damage.file.clone()));
        Ok(all)
    }

    /// Around the capture times of the sealed segments with this damage, and of the records that are known to be absent.
    pub fn times_of(&self, damage: &[Damage]) -> Option<(i64, i64)> {
        let is_to_salvage = |damage: &&Damage| is_sealed_file(&damage.file) && !damage.is_of_second_copies();
        let files: HashSet<&PathBuf> = damage.iter().filter(is_to_salvage).map(|damage| &damage.file).collect();
        let segments = self.readers.iter().flat_map(Reader::segments).filter(|segment| files.contains(&segment.path));

        // The manifest also knows the times of the blocks that are gone.
        let sealed = self.readers.iter().flat_map(|reader| times_at_seal(reader.path(), &files));
        let holes =
            self.readers.iter().flat_map(|reader| &reader.holes).filter(|hole| self.is_asked(hole.extent.times));
        let absent =
            holes.filter(|hole| hole.damage.iter().any(|own| Cause::Damaged.explains(own) && own.records.is_some()));
        let absent = absent.map(|hole| hole.extent.times).filter(|times| times.0 != i64::MIN && times.1 != i64::MAX);
        segments.filter_map(|segment| segment.summary.times()).chain(sealed).chain(absent).reduce(around)
    }

    fn is_asked(&self, times: (i64, i64)) -> bool {
        self.times.is_none_or(|asked| meet(asked, times))
    }

    fn selected<'a>(&'a self, reader: &'a Reader) -> impl Iterator<Item = &'a Segment> {
        reader
            .segments()
            .iter()
            .filter(|segment| self.times.is_none_or(|(from, to)| segment.summary.meets_time(from, to)))
            .filter(|segment| !self.left_out.contains(&segment.path))
    }

    fn jobs(&self) -> Vec<Job<'_>> {
        let mut jobs = Vec::new();
        for reader in &self.readers {
            let mut arrival_min = 0;
            for segment in self.selected(reader) {
                jobs.push(Job { segment, is_growing: reader.is_live() && !segment.sealed, arrival_min });
                if segment.summary.blocks > 0 {
                    arrival_min = arrival_min.max(segment.summary.arrivals.1.saturating_add(1));
                }
            }
        }
        jobs
    }

    /// `results` are in the order of the jobs.
    fn report(&self, results: Vec<JobResult>) -> Result<Verified, StoreError> {
        let mut out = Verified { damage: self.of_store.clone(), ..Verified::default() };
        let mut results = results.into_iter();
        for reader in &self.readers {
            self.add_known(reader, &mut out);

            // The number of the last segment with a sound block, and the arrival index behind that.
            let mut before: Option<(u64, u64)> = None;
            for (segment, result) in self.selected(reader).zip(&mut results) {
                if let Some(Ok(Checked { arrivals: Some((first, next)), .. })) = result {
                    let is_next = |(number, _): &(u64, u64)| self.times.is_none() || number + 1 == segment.info.number;
                    out.arrival_holes += before.filter(is_next).map_or(0, |(_, next)| first.saturating_sub(next));
                    before = Some((segment.info.number, next));
                }
                out.add_segment(segment, result)?;
            }
        }
        Ok(out)
    }

    /// Adds what the opening of a part has found.
    fn add_known(&self, reader: &Reader, out: &mut Verified) {
        let of_holes = |is_asked| {
            let holes = reader.holes.iter().filter(move |hole| self.is_asked(hole.extent.times) == is_asked);
            holes.flat_map(|hole| &hole.damage)
        };
        let of_other_times: HashSet<_> = of_holes(false).map(|own| (&own.file, own.offset, &own.what)).collect();
        let damage = reader.damage().iter().filter(|own| !of_other_times.contains(&(&own.file, own.offset, &own.what)));
        let coming = reader.coming.iter().filter(|(times, _)| self.is_asked(*times)).map(|(_, damage)| damage);
        let empty: HashSet<&PathBuf> = reader.empty().iter().collect();
        out.damage.extend(damage.chain(coming).chain(of_holes(true).filter(|own| empty.contains(&own.file))).cloned());

        out.empty.extend_from_slice(reader.empty());
        out.copies.extend_from_slice(reader.copies());
        out.missing.extend(reader.missing().iter().filter(|missing| self.is_asked(missing.times)).cloned());
    }
}

fn is_sealed_file(path: &Path) -> bool {
    read_metadata(path).is_some_and(|file| file.sealed)
}

fn times_at_seal(part: &Path, files: &HashSet<&PathBuf>) -> Option<(i64, i64)> {
    let spans = files.iter().any(|file| file.parent() == Some(part)).then(|| Spans::open(part))?.ok()?;
    let mut bytes = Vec::new();
    let heads = spans.heads.all.iter().filter(|head| files.contains(&part.join(head.subject.edge.file_name())));
    heads.filter_map(|head| spans.facts(head, &mut bytes)?.iter().map(|fact| fact.times).reduce(around)).reduce(around)
}

impl Verified {
    fn add_segment(&mut self, Segment { path, summary, .. }: &Segment, result: JobResult) -> Result<(), StoreError> {
        match result {
            None => self.unread_segments += 1,
            Some(Ok(checked)) => {
                // The check has met the damage of the opening again, and knows more about it.
                self.damage.retain(|known| known.file != *path || known.bytes == 0);
                self.damage.extend(checked.damage);
                self.segments += u64::from(!checked.is_stopped);
                self.unread_segments += u64::from(checked.is_stopped);
                self.blocks += checked.blocks;
                self.records += checked.records;
                self.data_records += checked.data_records;
                self.bytes += checked.bytes;
                self.arrival_holes += checked.arrival_holes;
            }
            Some(Err(error)) if error.is_shortage() => return Err(error),
            // A writer that stops deletes the segment that it has made ahead.
            Some(Err(error)) if error.is_not_found() && summary.blocks == 0 => {}
            Some(Err(error)) => {
                self.segments += 1;
                self.damage.push(Damage {
                    records: Some(summary.records),
                    ..whole_file(path, summary.bytes, error.to_string())
                });
            }
        }
        Ok(())
    }
}
