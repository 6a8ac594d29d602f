//! One directory of a store: its segment files beside its manifest and its spans.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use sluice_base::sys::{clock, file};
use sluice_base::wire::tri::SegmentInfo;

use super::fact::{Fact, Kind};
use super::file::{Manifest, ManifestState, SegmentEnd};
use super::restored_times::RestoredTimes;
use super::segment_facts::{self, Content, tag_of};
use super::spans::{self, Head, Spans, Subject};
use crate::StoreError;
use crate::retention::delivered;
use crate::segments::file_list::{self, PARTIAL_SUFFIX, SegmentFile, has_writer_name, number_in};
use crate::segments::recover::holds_nothing;
use crate::segments::scan::{read_footer, read_info};
use crate::segments::segment::{open, retry_on_shortage};

/// The number and the tag of a segment.
pub(crate) type Name = (u64, u32);

impl SegmentEnd {
    /// The end of all these pruned segments together.
    pub(super) fn of_pruned(edges: &[SegmentEnd]) -> SegmentEnd {
        let last = edges.iter().copied().max_by_key(|edge| edge.number).unwrap_or_default();

        // The old times of a repair must not move the end of the pruned time back. A future time was a wrong clock.
        let past = edges.iter().map(|edge| edge.to_ns).filter(|&to_ns| to_ns <= clock::utc_ns());
        SegmentEnd { to_ns: past.fold(last.to_ns, i64::max), ..last }
    }

    pub(crate) fn name(&self) -> Name {
        (self.number, self.tag)
    }

    pub(crate) fn file_name(&self) -> String {
        file_list::segment_name(self.number, &(u128::from(self.tag) << 96).to_be_bytes())
    }
}

/// Where some facts are from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    Segment {
        number: u64,
        is_sealed: bool,
    },
    /// A segment had them, and is deleted or damaged now.
    Gone,
    /// Its losses lie before this arrival index.
    Writer {
        arrival_next: u64,
    },
}

/// What a reading of the facts has found wrong.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// Segments by number, each with its damage.
    pub(crate) segments: BTreeMap<u64, String>,
    pub(crate) has_bad_spans: bool,
}

pub(crate) struct Part {
    pub(crate) path: PathBuf,
    pub(crate) is_live: bool,
    pub(crate) found: ManifestState,
    /// A file without a writer's name and without a readable header has the number `u64::MAX`.
    pub(crate) files: BTreeMap<Name, SegmentFile>,
    /// Retention has taken the segments below this number.
    pub(crate) floor: u64,
    /// It has only some time of an archive.
    pub(crate) restored: Option<RestoredTimes>,
    /// The spans of an archive. Its `files` are then only a listing.
    pub(crate) fetched_spans: Option<Vec<u8>>,
}

pub(crate) fn name_of(path: &Path) -> Option<Name> {
    let (number, rest) = delivered::name(path).split_once('-')?;
    Some((number.parse().ok()?, u32::from_str_radix(rest.get(..8)?, 16).ok()?))
}

pub(crate) fn info_of(path: &Path) -> Option<SegmentInfo> {
    read_info(&open_listed(path).ok()?, path).ok()
}

/// Opens a segment of a listing. Its writer can have sealed it since then, which removes the last ending of its name.
pub(crate) fn open_listed(path: &Path) -> Result<File, StoreError> {
    open(path).or_else(|error| open(&path.with_extension("")).map_err(|_| error))
}

impl Part {
    /// Reads a directory, or takes one file.
    pub(crate) fn open(path: &Path) -> Result<Part, StoreError> {
        let is_live =
            retry_on_shortage(|| file::is_locked(path).map_err(|source| StoreError::io("open", path, source)))?;
        let found = ManifestState::read(path)?;
        let sealed = !delivered::name(path).ends_with(PARTIAL_SUFFIX);
        let files = match file_list::read_metadata(path) {
            Some(file) => vec![SegmentFile { sealed, ..file }],
            None => retry_on_shortage(|| file_list::list(path))?,
        };
        Ok(Part::new(path, is_live, found, &files))
    }

    pub(crate) fn new(path: &Path, is_live: bool, found: ManifestState, listed: &[SegmentFile]) -> Part {
        let mut files = BTreeMap::<Name, SegmentFile>::new();
        for file in listed {
            let name = name_of(&file.path).filter(|_| has_writer_name(&file.path));
            let name = name.or_else(|| info_of(&file.path).map(|info| (info.number, tag_of(&info.uuid))));
            let name = name.unwrap_or((u64::MAX, files.len() as u32));
            // Of two copies, one can be cut.
            if files.get(&name).is_none_or(|known| (known.sealed, known.bytes) < (file.sealed, file.bytes)) {
                files.insert(name, file.clone());
            }
        }
        let oldest = files.keys().next().map_or(u64::MAX, |name| name.0);
        for (number, path) in file_list::remains(path, oldest).unwrap_or_default() {
            let name = name_of(&path).unwrap_or((number, 0));
            let file =
                SegmentFile { path, number: Some(number), sealed: true, bytes: 0, disk_bytes: 0, modified_ns: 0 };
            files.entry(name).or_insert(file);
        }
        let mut part = Part {
            path: path.into(),
            is_live,
            found,
            files,
            floor: 0,
            restored: RestoredTimes::read(path),
            fetched_spans: None,
        };
        let is_foreign = |manifest: &Manifest| {
            let has_other_spans = spans::id_in(path).is_some_and(|id| id != manifest.id);
            !part.files.contains_key(&manifest.newest.name()) && (has_other_spans || part.contradicts(manifest))
        };
        if part.found.whole().is_some_and(is_foreign) {
            part.found = ManifestState::Broken("is of another store".into());
        }
        let pruned = part.found.whole().map_or(0, |manifest| manifest.pruned.number);
        let oldest = part.files.keys().next().map(|name| name.0).filter(|&number| number != u64::MAX);
        part.floor = oldest.unwrap_or_else(|| pruned.max(part.delivered()).saturating_add(1));
        let is_uploaded = |manifest: &Manifest| part.restored.is_some() || (!is_live && manifest.archive.is_some());
        if part.found.whole().is_some_and(is_uploaded) {
            // No retention works on an upload, so its oldest segments must be there too.
            part.floor = part.floor.min(pruned.saturating_add(1));
        }
        part.widen_losses();
        part
    }

    /// Whether a restore has left out the segments with these numbers, because they are of other times.
    pub(crate) fn leaves_out(&self, numbers: (u64, u64)) -> bool {
        self.restored.as_ref().is_some_and(|restored| restored.leaves_out(numbers))
    }

    /// A writer drops records only when all its blocks wait for the disk. If it was killed then, these blocks are lost too.
    fn widen_losses(&mut self) {
        let Some(manifest) = self.found.whole().filter(|manifest| manifest.is_open && !self.is_live) else { return };
        // For each stream: its first lost sequence, and the last written one before it with its time.
        let mut streams = BTreeMap::<String, (u64, Option<(u64, i64)>)>::new();
        for loss in manifest.losses().filter(|loss| !loss.key.is_empty()) {
            let (first, _) = streams.entry(loss.key.to_string()).or_insert((u64::MAX, None));
            *first = loss.numbers.0.min(*first);
        }
        if streams.is_empty() {
            return;
        }
        let take = |_, facts: &[Fact<'_>]| {
            for fact in facts.iter().filter(|fact| fact.kind != Kind::Filled) {
                if let Some((_, top)) = streams.get_mut(&*fact.key).filter(|(first, _)| fact.numbers.1 < *first) {
                    *top = (*top).max(Some((fact.numbers.1, fact.times.1)));
                }
            }
        };
        let (Ok(_), ManifestState::Whole(manifest)) = (self.each(|_| true, take), &mut self.found) else { return };
        for loss in manifest.facts.iter_mut().filter(|fact| fact.is_loss()) {
            if let Some(&(first, Some((top, time)))) = streams.get(&*loss.key)
                && first == loss.numbers.0
                && top + 1 < first
            {
                (loss.numbers.0, loss.times.0) = (top + 1, time.min(loss.times.0));
            }
        }
    }

    /// Whether other segments have the numbers of a manifest whose newest segment is absent.
    fn contradicts(&self, manifest: &Manifest) -> bool {
        let Some((name, file)) = self.files.range(..=(manifest.newest.number, u32::MAX)).next_back() else {
            return false;
        };
        let spans = Spans::open(&self.path).ok().and_then(|spans| self.owns(&spans));
        let is_younger = || info_of(&file.path).is_some_and(|info| info.created_ns > manifest.written_ns);
        name.0 == manifest.newest.number || spans.map_or_else(is_younger, |is_own| !is_own)
    }

    /// Whether the spans are of these segments; `None` if they have none of their numbers.
    pub(super) fn owns(&self, spans: &Spans) -> Option<bool> {
        let names =
            spans.heads.all.iter().filter(|head| head.subject.is_segment()).map(|head| head.subject.edge.name());
        names.filter(|name| self.has_number(name.0)).map(|name| self.files.contains_key(&name)).max()
    }

    pub(crate) fn has_number(&self, number: u64) -> bool {
        self.files.range((number, 0)..=(number, u32::MAX)).next().is_some()
    }

    /// The highest number of a segment that a destination has.
    pub(crate) fn delivered(&self) -> u64 {
        let destinations = delivered::read(&self.path).unwrap_or_default();
        destinations.iter().filter_map(|entry| number_in(entry.done.last()?)).max().unwrap_or(0)
    }

    /// The end of the last segment that retention has taken, if it is known.
    pub(crate) fn start(&self) -> Option<SegmentEnd> {
        let known = self.found.whole().into_iter().flat_map(|manifest| [manifest.pruned, manifest.newest]);
        let noted = known.chain([SegmentEnd::default()]).find(|edge| edge.number.checked_add(1) == Some(self.floor));
        noted.or_else(|| {
            let spans = self.spans()?;
            self.start_in_spans(&spans).or_else(|| self.start_at_seal(&spans))
        })
    }

    /// What the next writer will note, if the manifest is behind and the spans still have the last pruned segment.
    fn start_in_spans(&self, spans: &Spans) -> Option<SegmentEnd> {
        let segments = spans.heads.all.iter().map(|head| head.subject).filter(Subject::is_segment);
        let edges = segments.map(|subject| subject.edge).chain(self.found.whole().map(|manifest| manifest.pruned));
        let end = SegmentEnd::of_pruned(&Vec::from_iter(edges.filter(|edge| edge.number < self.floor)));
        // A segment without a readable block has no end.
        (end.number + 1 == self.floor && end.arrival_next > 0).then_some(end)
    }

    /// Where the oldest segment began at its seal. If a salvage has taken its first records, they must not count as pruned.
    fn start_at_seal(&self, spans: &Spans) -> Option<SegmentEnd> {
        let mut bytes = Vec::new();
        let is_oldest = |head: &&Head| {
            let (number, _) = head.subject.edge.name();
            head.subject.is_segment() && number == self.floor && self.files.contains_key(&head.subject.edge.name())
        };
        let first_record = |head| {
            let facts = spans.facts(head, &mut bytes)?;
            facts.iter().find(|fact| fact.kind == Kind::Records).map(|fact| (fact.numbers.0, fact.times.0))
        };
        let (arrival, time_ns) = spans.heads.all.iter().filter(is_oldest).filter_map(first_record).min()?;

        let number = if arrival == 0 { 0 } else { self.floor.saturating_sub(1) };
        Some(SegmentEnd { number, arrival_next: arrival, to_ns: time_ns.saturating_sub(1), ..SegmentEnd::default() })
    }

    /// The spans, unless they are of another store.
    pub(crate) fn spans(&self) -> Option<Spans> {
        if let Some(bytes) = &self.fetched_spans {
            return Spans::of_bytes(bytes.clone()).ok();
        }
        match self.found.whole() {
            Some(manifest) => Spans::of(&self.path, manifest).ok(),
            None => Spans::open(&self.path).ok().filter(|spans| self.owns(spans).unwrap_or(self.files.is_empty())),
        }
    }

    /// Gives the facts in the order of the store. A segment that the spans do not describe is read if `is_needed` accepts its number.
    pub(crate) fn each(
        &self,
        is_needed: impl Fn(u64) -> bool,
        mut take: impl FnMut(Source, &[Fact<'_>]),
    ) -> Result<Faults, StoreError> {
        self.each_with_end(is_needed, |source, _, facts| take(source, facts))
    }

    /// As [`Part::each`], and gives the arrival index behind the records of these facts.
    pub(crate) fn each_with_end(
        &self,
        is_needed: impl Fn(u64) -> bool,
        mut take: impl FnMut(Source, u64, &[Fact<'_>]),
    ) -> Result<Faults, StoreError> {
        let (spans, mut bytes) = (self.spans(), Vec::new());
        let has_bad_spans = spans.as_ref().map_or(self.found.whole().is_some(), |spans| spans.heads.is_damaged);
        let mut faults = Faults { has_bad_spans, ..Faults::default() };
        let mut entries = BTreeMap::<Name, Vec<&Head>>::new();
        for head in spans.iter().flat_map(|spans| &spans.heads.all) {
            entries.entry(head.subject.edge.name()).or_default().push(head);
        }
        // An archive can describe a salvaged copy and its original. The original's facts must come first, to name the loss.
        for (name, heads) in entries.iter_mut().filter(|(_, heads)| heads.len() > 1) {
            heads.sort_by_key(|head| self.files.get(name).is_some_and(|file| file.bytes == head.subject.file_bytes));
        }
        // A writer can have added entries since the directory was read.
        let newest = self.files.keys().next_back().copied().max(self.found.whole().map(|known| known.newest.name()));
        let names: BTreeSet<&Name> = entries.keys().chain(self.files.keys()).collect();
        for name in names.into_iter().filter(|name| name.0 >= self.floor) {
            let (file, mut is_described) = (self.files.get(name), false);
            let present = Source::Segment { number: name.0, is_sealed: file.is_none_or(|file| file.sealed) };
            for head in entries.get(name).into_iter().flatten() {
                let source = match file {
                    _ if !head.subject.is_segment() => Source::Writer { arrival_next: head.subject.edge.arrival_next },
                    _ if is_described || Some(*name) > newest => continue,
                    Some(file) if !file.sealed => continue,
                    Some(file) if is_unchanged(file, head) => present,
                    None if self.leaves_out((name.0, name.0)) => present,
                    _ => Source::Gone,
                };
                let facts = spans.as_ref().and_then(|spans| spans.facts(head, &mut bytes));
                facts.iter().for_each(|facts| take(source, head.subject.edge.arrival_next, facts));
                is_described |= facts.is_some() && source == present;
                faults.has_bad_spans |= facts.is_none();
            }
            let Some(file) = file.filter(|_| !is_described) else { continue };
            if is_needed(name.0) || entries.contains_key(name) {
                let damage = match self.read(*name, file) {
                    Ok(content) => content
                        .inspect(|read| take(present, read.subject.edge.arrival_next, &read.facts))
                        .and_then(|read| read.damage),
                    Err(error) if error.is_shortage() => return Err(error),
                    Err(error) => Some(error.to_string()),
                };
                faults.segments.extend(damage.map(|damage| (name.0, damage)));
            }
        }
        if let Some(manifest) = self.found.whole() {
            take(Source::Writer { arrival_next: manifest.arrival_next }, manifest.arrival_next, &manifest.facts);
        }
        Ok(faults)
    }

    /// `None` for a file that a writer has only begun, or has deleted meanwhile.
    pub(crate) fn read(&self, name: Name, listed: &SegmentFile) -> Result<Option<Content>, StoreError> {
        let path = &listed.path;
        if self.fetched_spans.is_some() {
            return Err(StoreError::Unsupported(format!("{} has another size than at its seal", path.display())));
        }
        let file = match open_listed(path) {
            Err(error) if error.is_not_found() && self.is_live && listed.bytes > 0 => return Ok(None),
            file => file?,
        };
        match segment_facts::read(&file, path, listed.sealed, self.is_live && !listed.sealed) {
            Err(StoreError::Format { .. }) if !listed.sealed && (self.is_live || holds_nothing(&file, path)?) => {
                Ok(None)
            }
            Ok(content) if content.subject.edge.tag != name.1 => {
                Err(StoreError::Unsupported(format!("{} has the content of another segment", path.display())))
            }
            content => content.map(Some),
        }
    }
}

/// A copy has another date. Its footer then decides.
fn is_unchanged(listed: &SegmentFile, head: &Head) -> bool {
    let has_footer = || {
        let file = open(&listed.path).ok()?;
        let info = read_info(&file, &listed.path).ok().filter(|info| tag_of(&info.uuid) == head.subject.edge.tag)?;
        read_footer(&file, &listed.path, &info).ok()?
    };
    listed.bytes == head.subject.file_bytes
        && (listed.modified_ns == head.subject.modified_ns || has_footer().is_some())
}
