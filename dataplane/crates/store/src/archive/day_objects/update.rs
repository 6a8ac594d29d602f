//! Brings the facts of an uploaded part up to date: first the days, then the manifest that names them.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_128;

use super::object::DayObject;
use super::sorting::Sorting;
use super::uploaded::Uploaded;
use crate::coverage::manifest::dates::{self, Archive, date_of, key_of};
use crate::coverage::manifest::evidence::Evidence;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::file::{Manifest, ManifestState, SegmentEnd};
use crate::coverage::manifest::segment_facts;
use crate::coverage::manifest::spans::{self, Entry, Spans, Subject};
use crate::retention::delivered::name;
use crate::segments::file_list::{MANIFEST_KEY, SEALED_SUFFIX, has_writer_name, number_in, segment_paths};
use crate::segments::originals::is_salvaged;
use crate::streams::groups;

/// The entries of so many uploaded segments are compared again. A crash can leave a segment that is sealed after newer ones.
const LOOK_BACK: u64 = 16;
/// Most channels in [`Archive::first_dates`]: one for each number that a stream's key can have.
const CHANNELS_MAX: usize = 1 << 16;

/// The folder of one part at a destination.
pub(crate) trait Folder {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String>;
    fn put(&self, key: &str, bytes: Vec<u8>) -> Result<(), String>;
    /// The names of the objects in a folder of it. Its top is `""`.
    fn list(&self, folder: &str) -> Result<Vec<String>, String>;
}

/// Whether a store has nothing to upload yet. If it closes so, it gives up its id.
pub(crate) fn is_unused(directory: &Path) -> bool {
    let is_empty = |own: &Manifest| own.newest.number == 0 && own.facts.is_empty() && !spans::has_entries(directory);
    let is_part = crate::parts::number_of(directory).is_some();
    ManifestState::read(directory).is_ok_and(|found| found.whole().is_none_or(|own| !is_part && is_empty(own)))
}

/// Remembers what one process has sent to one folder.
#[derive(Default)]
pub(crate) struct Updater {
    /// The hash of the last content for each key.
    sent: HashMap<String, u128>,
    /// The upload's newest segment number before the first update.
    began: Option<u64>,
    /// As in [`Uploaded`]: what the folder has, unless it has changed behind this process.
    manifest_hash: Option<u128>,
}

/// The entries that an update considers.
struct Entries {
    /// By segment number.
    segments: BTreeMap<u64, Entry>,
    /// Those of the salvaged copies that have just been sent.
    copies: BTreeMap<u64, Entry>,
    of_writers: Vec<Entry>,
    /// The newest segment before the first one that waits.
    newest: SegmentEnd,
    /// The lowest number of a local segment.
    oldest: Option<u64>,
}

impl Updater {
    pub(crate) fn update(
        &mut self,
        directory: &Path,
        uploaded: &Uploaded,
        folder: &dyn Folder,
        is_delivered: &dyn Fn(&str) -> bool,
    ) -> Result<(), String> {
        let ManifestState::Whole(own) = ManifestState::read(directory).map_err(|error| error.to_string())? else {
            return Err(format!("{} has no valid manifest", directory.display()));
        };
        let old = uploaded.found.whole().cloned().unwrap_or(Manifest { id: own.id, ..Manifest::default() });
        let mut plain = Vec::new();
        if uploaded.is_ahead_of_days || self.began.is_none() {
            self.sent.clear();
            plain = spans::parse(&folder.get(spans::NAME)?.unwrap_or_default(), old.id).0;
        }
        let began = self.began.unwrap_or(old.newest.number);
        let from = match &old.archive {
            Some(_) if uploaded.is_ahead_of_days => 0,
            // The rules of an import's streams can come at its end.
            Some(_) if old.imports != own.imports => began.saturating_sub(LOOK_BACK),
            Some(_) => old.newest.number.saturating_sub(LOOK_BACK),
            None => 0,
        };
        let mut entries = Entries::read(directory, &own, from, old.newest)?;
        plain.into_iter().filter(|entry| entry.subject.edge.number >= from).for_each(|entry| entries.add(entry));
        entries.compare_with_files(directory, is_delivered)?;
        // The list of dates in `segments.manifest` can be out of date, because no update replaces that object.
        let (mut archive, pruned) = match old.archive.filter(|_| uploaded.lists_days) {
            Some(archive) => (archive, old.pruned),
            None => {
                (Archive::of_names(folder.list(dates::FOLDER)?.into_iter()), entries.start(&own, &folder.list("")?))
            }
        };
        let newest = if entries.newest.number < pruned.number { pruned } else { entries.newest };
        let has_all = !own.is_open && newest == own.newest;
        let reached = if has_all { u64::MAX } else { newest.number };

        let mut sorting = Sorting::new(archive.noted_ns);
        for (key, groups) in groups::read_file(directory) {
            sorting.learn(&[Evidence::Groups.fact(&format!("{key}\t{groups}"))]);
        }
        entries.sort_into(&mut sorting, from.max(pruned.number.saturating_add(1)), reached);
        sorting.learn(&old.facts);
        sorting.learn(&own.facts);
        own.facts.iter().filter(|fact| !fact.is_loss()).for_each(|fact| sorting.add_open(fact));
        if uploaded.is_ahead_of_days {
            // The writer of `segments.manifest` has closed these facts, and its retention can have deleted them.
            old.facts.iter().filter(|fact| !fact.is_loss()).for_each(|fact| sorting.add_note(fact));
        }
        let mut notes = entries.of_writers.iter().flat_map(|entry| &entry.facts).chain(&own.facts);
        let is_live = own.imports.is_empty() && notes.any(|fact| fact.kind == Kind::Watched);
        for (date, day) in sorting.finish() {
            if !is_live {
                note_first_dates(&mut archive, &day);
            }
            let next_number = own.newest.number.max(newest.number).saturating_add(1);
            self.send_day(folder, &mut archive, old.id, date, day, next_number)?;
        }
        archive.noted_ns = own.written_ns;

        let archive = Some(archive);
        let durable_next = newest.arrival_next;
        let mut new = Manifest { id: old.id, is_open: false, newest, pruned, durable_next, archive, ..*own };
        new.facts.retain(|fact| has_all || !is_loss_of_stream(fact) || fact.times.0 <= newest.to_ns);
        self.send(folder, MANIFEST_KEY, new.file())?;
        self.manifest_hash = self.sent.get(MANIFEST_KEY).copied();
        self.began = Some(began);
        Ok(())
    }

    /// Whether the folder has another manifest than the one that was sent or seen last. All objects then travel again.
    pub(crate) fn notice_change(&mut self, uploaded: &Uploaded) -> bool {
        let has_changed = std::mem::replace(&mut self.manifest_hash, uploaded.hash) != uploaded.hash;
        if has_changed {
            self.forget_sent();
        }
        has_changed
    }

    pub(crate) fn forget_sent(&mut self) {
        self.sent.clear();
    }

    /// Replaces an object, unless it has this content already.
    pub(crate) fn send(&mut self, folder: &dyn Folder, key: &str, bytes: Vec<u8>) -> Result<(), String> {
        let hash = xxh3_128(&bytes);
        if self.sent.get(key) != Some(&hash) {
            folder.put(key, bytes)?;
            self.sent.insert(key.into(), hash);
        }
        Ok(())
    }

    /// Adds facts to the object of their date.
    fn send_day(
        &mut self,
        folder: &dyn Folder,
        archive: &mut Archive,
        id: u64,
        date: i64,
        day: DayObject,
        next_number: u64,
    ) -> Result<(), String> {
        let key = key_of(date);
        let hash = xxh3_128(&day.file(id));
        let is_new = archive.dates.0.insert(date);
        archive.recorded.0.extend(day.entries.iter().any(|entry| entry.subject.is_segment()).then_some(date));
        if is_new || self.sent.get(&key) != Some(&hash) {
            let mut object = match folder.get(&key)? {
                None if is_new => DayObject::default(),
                bytes => DayObject::parse(&bytes.unwrap_or_default(), id, date),
            };
            if object.merge(day) {
                object.number = object.number.max(next_number);
                folder.put(&key, object.file(id))?;
            }
            self.sent.insert(key, hash);
        }
        Ok(())
    }
}

/// The facts of a segment that was salvaged after its seal. The verdict of an archive reads no segment, so it needs them.
pub(super) fn entry_of_copy(directory: &Path, original: &Subject) -> Option<Entry> {
    let path = Some(directory.join(original.edge.file_name())).filter(|path| is_salvaged(path))?;
    let content = segment_facts::read(&File::open(&path).ok()?, &path, true, false).ok()?;

    let subject = Subject { file_bytes: content.subject.file_bytes, ..*original };
    (content.damage.is_none() && subject.file_bytes != original.file_bytes)
        .then_some(Entry { subject, facts: content.facts })
}

/// Such a loss waits for the segments before it. Otherwise their messages would count as lost too.
fn is_loss_of_stream(fact: &Fact<'_>) -> bool {
    fact.is_loss() && !fact.key.is_empty()
}

fn note_first_dates(archive: &mut Archive, day: &DayObject) {
    for fact in day.facts().filter(|fact| fact.kind == Kind::Groups) {
        if let Some((_, groups)) = fact.key.rsplit_once('\t').filter(|_| archive.first_dates.len() < CHANNELS_MAX) {
            let first = archive.first_dates.entry(groups.into()).or_insert(i64::MAX);
            *first = date_of(fact.times.0).min(*first);
        }
    }
}

impl Entries {
    /// Reads the writer's entries, and those of the segments from a number on.
    fn read(directory: &Path, own: &Manifest, from: u64, newest: SegmentEnd) -> Result<Entries, String> {
        let spans = Spans::of(directory, own);
        let spans = spans.map_err(|error| format!("{}: {error}", directory.join(spans::NAME).display()))?;
        let mut entries = Entries {
            segments: BTreeMap::new(),
            copies: BTreeMap::new(),
            of_writers: Vec::new(),
            newest,
            oldest: None,
        };
        let mut bytes = Vec::new();
        for head in spans.heads.all.iter().filter(|head| !head.subject.is_segment() || head.subject.edge.number >= from)
        {
            if let Some(facts) = spans.facts(head, &mut bytes) {
                entries.add(Entry { subject: head.subject, facts: facts.iter().map(Fact::owned).collect() });
            }
        }
        Ok(entries)
    }

    fn add(&mut self, entry: Entry) {
        if entry.subject.is_segment() {
            self.segments.insert(entry.subject.edge.number, entry);
        } else {
            self.of_writers.push(entry);
        }
    }

    /// Drops the segments from the first one that waits. Reads the delivered ones that the spans do not have yet.
    fn compare_with_files(&mut self, directory: &Path, is_delivered: &dyn Fn(&str) -> bool) -> Result<(), String> {
        for path in segment_paths(directory).map_err(|error| error.to_string())? {
            let is_sealed = has_writer_name(&path) && name(&path).ends_with(SEALED_SUFFIX);
            let Some(number) = number_in(name(&path)).filter(|_| is_sealed) else { continue };
            self.oldest.get_or_insert(number);
            if number <= self.newest.number {
                continue;
            }
            if !is_delivered(name(&path)) {
                self.segments.split_off(&number);
                break;
            }
            if let Some(copy) = self.segments.get(&number).and_then(|entry| entry_of_copy(directory, &entry.subject)) {
                self.copies.insert(number, copy);
            }
            let read = || segment_facts::read(&File::open(&path).ok()?, &path, true, false).ok();
            if !self.segments.contains_key(&number)
                && let Some(content) = read().filter(|content| content.subject.edge.arrival_next > 0)
            {
                self.newest = content.subject.edge;
                // A damaged one stays out, so that each reader checks it.
                if content.damage.is_none() {
                    self.add(Entry { subject: content.subject, facts: content.facts });
                }
            }
        }
        let last = self.segments.values().map(|entry| entry.subject.edge).rfind(|edge| edge.arrival_next > 0);
        self.newest = last.filter(|last| last.number > self.newest.number).unwrap_or(self.newest);
        Ok(())
    }

    /// The end of the segments that a new upload will never get. `listed` has the names in its folder.
    fn start(&self, own: &Manifest, listed: &[String]) -> SegmentEnd {
        let listed = listed.iter().filter(|name| has_writer_name(Path::new(name))).filter_map(|name| number_in(name));
        let before = |(&number, entry): (&u64, &Entry)| {
            let records = entry.facts.first()?;
            let to_ns = records.times.0.saturating_sub(1);
            let edge = SegmentEnd { number: number - 1, tag: 0, arrival_next: records.numbers.0, to_ns };
            Some(if edge.arrival_next == 0 { SegmentEnd::default() } else { edge })
        };
        match listed.chain(self.oldest).min() {
            Some(..=1) => SegmentEnd::default(),
            Some(first) if first - 1 != own.pruned.number => {
                self.segments.range(first..).next().and_then(before).unwrap_or(own.pruned)
            }
            _ => own.pruned,
        }
    }

    /// Gives the facts from a segment number on. The losses of streams end with the number `reached`.
    fn sort_into(&self, sorting: &mut Sorting, from: u64, reached: u64) {
        self.segments.range(from..).for_each(|(number, entry)| sorting.add_entry(entry, self.copies.get(number)));
        self.of_writers.iter().for_each(|entry| sorting.learn(&entry.facts));
        for Entry { subject, facts } in self.of_writers.iter().filter(|entry| entry.subject.edge.number >= from) {
            facts.iter().filter(|fact| !fact.is_loss()).for_each(|fact| sorting.add_note(fact));
            let is_due =
                |fact: &&Fact<'_>| fact.is_loss() && (subject.edge.number <= reached || !is_loss_of_stream(fact));
            sorting
                .add_entry(&Entry { subject: *subject, facts: facts.iter().filter(is_due).cloned().collect() }, None);
        }
    }
}
