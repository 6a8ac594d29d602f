//! Keeps the manifest and the spans of one part current. It has its own thread, so that it never delays the next segment.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use sluice_base::sys::clock;
use sluice_base::sys::process::privilege;
use sluice_base::wire::framing::segment::Protocol;

use super::fact::{Fact, Kind};
use super::file::{self, Manifest, ManifestFile, ManifestState, SegmentEnd};
use super::notes::{Notes, lock};
use super::part::{Name, Part, name_of};
use super::segment_facts;
use super::spans::{self, Subject};
use super::stored_descriptions;
use crate::StoreError;
use crate::block::progress::Loss;
use crate::segments::file_list::{self, SegmentFile, has_writer_name};
use crate::streams::descriptions::Description;

/// A new loss reaches the manifest within this time.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Other changes reach it within this time.
const WRITE_EVERY_NS: i64 = 1_000_000_000;
/// Sealed segments that wait with a descriptor, because a destination may move them away. Further ones wait by name.
const OPEN_SEGMENTS_MAX: usize = 2;
/// Most closed facts that wait for disk space. Losses always stay.
const WAITING_MAX: usize = 10_000;

pub(crate) struct ManifestWriter {
    directory: PathBuf,
    notes: Arc<Notes>,
    /// The next manifest, without its imports, open facts and descriptions.
    pub(crate) state: Manifest,
    descriptions: Vec<Description>,
    /// Why the manifest was made again.
    pub(super) was_broken: Option<String>,
    /// The sealed segments that retention has not taken.
    known: BTreeMap<Name, SegmentEnd>,
    /// Sealed segments that the spans do not have yet.
    unread: BTreeSet<PathBuf>,
    /// Entries of the spans that retention has outdated.
    outdated: usize,
    pub(super) must_rewrite: bool,
    /// The part had a segment since this start.
    had_segment: bool,
    /// The number of this writer's first segment.
    first_number: u64,
    /// The last error. It is logged once.
    trouble: Option<String>,
}

impl ManifestWriter {
    /// Takes over a locked directory with these files. Writes nothing yet.
    pub(crate) fn open(directory: &Path, files: &[SegmentFile]) -> Result<ManifestWriter, StoreError> {
        let part = Part::new(directory, false, ManifestState::read(directory)?, files);
        let spans = part.spans();
        let id = spans.as_ref().map_or_else(|| uuid::Uuid::new_v4().as_u64_pair().1 >> 12, |spans| spans.heads.id);
        let mut state = part.found.whole().cloned().unwrap_or(Manifest { id, ..Manifest::default() });
        let file = ManifestFile { directory: directory.into(), manifest: state.clone() };
        let descriptions = stored_descriptions::of_manifest(&state);
        state.facts.retain(|fact| Description::of_fact(fact).is_none());
        let mut manifest_writer = ManifestWriter {
            descriptions,
            directory: directory.into(),
            notes: Arc::new(Notes { file: Some(file.into()), ..Notes::default() }),
            state,
            was_broken: if let ManifestState::Broken(why) = &part.found { Some(why.clone()) } else { None },
            known: BTreeMap::new(),
            unread: BTreeSet::new(),
            outdated: 0,
            must_rewrite: spans.as_ref().is_none_or(|spans| !spans.can_grow(directory)),
            had_segment: !files.is_empty(),
            first_number: 0,
            trouble: None,
        };
        for subject in spans.iter().flat_map(|spans| &spans.heads.all).map(|head| head.subject) {
            let is_replaced = !part.files.contains_key(&subject.edge.name()) && part.has_number(subject.edge.number);
            if subject.is_segment() && !is_replaced {
                manifest_writer.note(subject.edge);
            } else if part.found.whole().is_none() && !subject.is_segment() {
                manifest_writer.state.losses_to = manifest_writer.state.losses_to.max(subject.edge.number);
            }
        }
        let unread = part.files.iter().filter(|(name, file)| file.sealed && !manifest_writer.known.contains_key(name));
        manifest_writer.unread = unread.map(|(_, file)| file.path.clone()).collect();
        let delivered = part.found.whole().filter(|known| known.is_open).map_or(0, |_| part.delivered());
        if delivered > manifest_writer.state.newest.number && delivered < part.floor {
            // The writer was killed after a destination had taken a segment away, and before the manifest had it.
            manifest_writer.state.arrival_next =
                manifest_writer.state.arrival_next.max(manifest_writer.state.durable_next);
            manifest_writer.state.durable_next = manifest_writer.state.newest.arrival_next;
            manifest_writer.first_number = delivered.saturating_add(1);
        }
        manifest_writer.forget_below(part.floor);
        Ok(manifest_writer)
    }

    /// Takes the next segment number and arrival index by the files, and returns those that the store has never used.
    pub(crate) fn continue_behind(&mut self, number: u64, arrival: u64) -> (u64, u64) {
        let state = &mut self.state;
        let there = arrival.max(state.newest.arrival_next);
        state.arrival_next = state.arrival_next.max(state.durable_next).max(there);
        if there < state.durable_next {
            // No span has these records, and the new segments will hide that the end was here.
            let from = if state.newest.number == 0 { i64::MIN } else { state.newest.to_ns };
            let times = (from, state.written_ns.max(from));
            state.facts.push(Fact::new(Kind::Vanished, "", (there, state.durable_next - 1), times));
            state.durable_next = there;
        }
        self.first_number = number.max(state.newest.number.saturating_add(1)).max(self.first_number);
        self.notes.writer_begins(state.arrival_next);
        (self.first_number, state.arrival_next)
    }

    fn note(&mut self, mut edge: SegmentEnd) {
        if edge.arrival_next == 0 {
            // Each of its blocks is damaged.
            edge = SegmentEnd { number: edge.number, tag: edge.tag, ..self.state.newest };
        }
        self.known.insert(edge.name(), edge);
        if edge.number >= self.state.newest.number {
            self.state.newest = edge;
            self.state.durable_next = self.state.durable_next.max(edge.arrival_next);
        }
    }

    /// Notes that retention has taken the segments below a number.
    pub(super) fn forget_below(&mut self, number: u64) {
        let kept = self.known.split_off(&(number, 0));
        let taken = std::mem::replace(&mut self.known, kept);
        self.outdated += taken.len();
        let edges = taken.into_values().chain(Some(self.state.newest).filter(|edge| edge.number < number));
        self.state.pruned = SegmentEnd::of_pruned(&Vec::from_iter(edges.chain([self.state.pruned])));
    }

    /// Keeps the description of a user's own protocol. Returns whether it is new.
    pub(super) fn describe(&mut self, protocol: Protocol) -> bool {
        let added = stored_descriptions::add(&mut self.descriptions, protocol);
        added.map(|copy| self.state.facts.push(copy)).is_some()
    }

    /// The next manifest with its descriptions.
    fn next(&self) -> Manifest {
        let mut next = self.state.clone();
        next.facts.retain(|fact| Description::of_fact(fact).is_none());
        next.facts.extend(self.descriptions.iter().map(Description::fact));
        next
    }

    fn follow_retention(&mut self) {
        if self.known.values().next().is_some_and(|oldest| !self.directory.join(oldest.file_name()).exists())
            && let Ok(paths) = file_list::segment_paths(&self.directory)
        {
            let oldest = paths.iter().filter(|path| has_writer_name(path)).find_map(|path| Some(name_of(path)?.0));
            let all = (self.had_segment && paths.is_empty()).then_some(u64::MAX);
            self.forget_below(oldest.or(all).unwrap_or(0));
        }
        self.must_rewrite |= self.outdated > self.known.len().max(16);
    }

    fn spans_error(&self, source: io::Error) -> StoreError {
        StoreError::io("write", &self.directory.join(spans::NAME), source)
    }

    pub(super) fn rewrite_if_due(&mut self) -> Result<(), StoreError> {
        if self.must_rewrite || spans::id_in(&self.directory) != Some(self.state.id) {
            let written = spans::rewrite(&self.directory, self.state.id, self.state.pruned.number);
            written.map_err(|source| self.spans_error(source))?;
            (self.must_rewrite, self.outdated) = (false, 0);
        }
        Ok(())
    }

    fn append(&mut self, entry: &[u8]) -> Result<(), StoreError> {
        self.rewrite_if_due()?;
        spans::append(&self.directory, entry).map_err(|source| self.spans_error(source))
    }

    /// Adds a sealed segment to the spans. A damaged one stays out, so that each reader looks at it.
    fn add(&mut self, path: PathBuf, file: io::Result<File>) -> Result<(), StoreError> {
        let Some(content) = file.ok().and_then(|file| segment_facts::read(&file, &path, true, false).ok()) else {
            return Ok(());
        };
        self.had_segment = true;
        let data = content.facts.iter().filter(|fact| matches!(fact.kind, Kind::Stored | Kind::Filled));
        BTreeSet::from_iter(data.map(|fact| &*fact.key)).into_iter().for_each(|key| self.notes.has_stream(key));
        self.note(content.subject.edge);
        if content.damage.is_some() {
            return Ok(());
        }
        self.append(&content.subject.entry(&content.facts)).inspect_err(|_| _ = self.unread.insert(path))
    }

    /// Reads the newest segment that waits. Returns false if there is none.
    pub(super) fn read_one(&mut self) -> Result<bool, StoreError> {
        let Some(path) = self.unread.pop_last() else { return Ok(false) };
        let file = File::open(&path);
        self.add(path, file).map(|()| true)
    }

    /// Moves the closed facts from the manifest to the spans.
    fn close_facts(&mut self) -> Result<(), StoreError> {
        if self.state.facts.is_empty() {
            return self.rewrite_if_due();
        }
        let number = self.first_number.max(self.state.newest.number.saturating_add(1));
        let edge = SegmentEnd { number, arrival_next: self.state.arrival_next, ..SegmentEnd::default() };
        self.append(&Subject { edge, file_bytes: 0, modified_ns: 0 }.entry(&self.state.facts))?;
        if self.state.losses().next().is_some() {
            self.state.losses_to = number;
        }
        self.state.facts.clear();
        Ok(())
    }

    /// Writes the manifest if it has changed. Without `is_due`, only a loss, a segment or a description is such a change.
    fn update(&mut self, is_due: bool) -> Result<(), StoreError> {
        let notes = Arc::clone(&self.notes);
        lock(&notes.offered).drain().for_each(|(key, marks)| notes.mark(&key, marks));
        let progress = lock(&notes.progress).clone();
        self.state.durable_next = self.state.durable_next.max(progress.durable_next);
        if !progress.unwritten.is_empty() {
            self.state.arrival_next = self.state.arrival_next.max(progress.arrival_next);
        }
        let lost = |loss: &Loss| {
            let numbers = (loss.first, loss.last.max(loss.first));
            Fact { reason: loss.reason, ..Fact::new(Kind::Lost, &loss.stream, numbers, loss.times) }
        };
        let mut pending = lock(&notes.pending);
        let mut is_described = false;
        for protocol in std::mem::take(&mut pending.protocols) {
            is_described |= self.describe(protocol);
        }
        let periods = pending.channels.iter().flat_map(|(groups, period)| period.facts(groups));
        let mut open: Vec<Fact<'static>> = periods.chain(progress.unwritten.iter().map(lost)).collect();
        let room = WAITING_MAX.saturating_sub(self.state.facts.len());
        self.state.facts.extend(pending.closed.drain(..).take(room));
        if room > 0 {
            pending.marks.close(clock::monotonic_ns(), &mut self.state.facts);
        }
        // Behind the losses, because a full manifest keeps its first facts.
        open.extend(pending.evidence());
        let is_synced =
            pending.ended_at.is_some_and(|next| next <= self.state.durable_next.max(self.state.arrival_next));
        let ended = if (self.state.is_open && !is_synced) || !progress.unwritten.is_empty() {
            Vec::new()
        } else {
            std::mem::take(&mut pending.ended)
        };
        drop(pending);
        if !self.state.is_open {
            self.state.facts.append(&mut open);
        }
        self.follow_retention();
        let closed = if is_due { self.close_facts() } else { Ok(()) };
        let mut file = lock(notes.file.as_ref().expect("of a directory"));
        self.invariants(&file.manifest);
        let (old, mut new) = (&file.manifest, self.next());
        new.facts.append(&mut open);
        new.imports = old.imports.iter().filter(|import| !ended.contains(import)).cloned().collect();
        new.written_ns = old.written_ns;
        let is_urgent =
            (new.newest, new.pruned) != (old.newest, old.pruned) || !new.losses().eq(old.losses()) || !ended.is_empty();
        if is_urgent || is_described || is_due && (new != *old || self.trouble.is_some() || old.written_ns == 0) {
            file.manifest = new;
            file.write()?;
        }
        closed
    }

    /// Checks the next manifest against the one before it, in debug builds.
    ///
    /// A manifest from the disk can have any numbers. So only the changes of this writer are checked.
    fn invariants(&self, before: &Manifest) {
        if !cfg!(debug_assertions) {
            return;
        }
        let next = &self.state;
        assert_eq!(next.id, before.id, "the spans stay with their manifest");
        assert!(next.newest.number >= before.newest.number, "no segment number is used again");
        assert!(next.arrival_next >= before.arrival_next, "no arrival index is used again");
        assert!(next.pruned.number >= before.pruned.number, "a pruned segment stays pruned");
        let highest = self.known.last_key_value().map_or(0, |(_, edge)| edge.number);
        assert!(highest <= next.newest.number, "the manifest reaches each known segment");
    }

    /// Writes the manifest of a part without a writer.
    pub(super) fn save(&self, forget_imports: bool) -> Result<(), StoreError> {
        let mut manifest = self.next();
        manifest.imports.retain(|_| !forget_imports);
        ManifestFile { directory: self.directory.clone(), manifest }.write()
    }

    fn tell(&mut self, result: Result<(), StoreError>) {
        let trouble = result.err().map(|error| error.to_string());
        if let Some(error) = trouble.as_ref().filter(|_| self.trouble.is_none()) {
            sluice_base::log::warn!("{error}; sluice tries again");
        }
        self.trouble = trouble;
    }

    /// Writes the manifest, and starts the thread. A store on a full disk starts without a manifest, and gets it later.
    pub(crate) fn start(mut self) -> Result<(ManifestThread, Arc<Notes>), StoreError> {
        if let Some(why) = &self.was_broken {
            sluice_base::log::warn!("the manifest of {} {why}: made it again", self.directory.display());
        }
        self.state.is_open = true;
        let result = self.update(true);
        self.tell(result);
        let (notes, (sealed, pending)) = (Arc::clone(&self.notes), bounded(OPEN_SEGMENTS_MAX));
        let thread = std::thread::Builder::new()
            .name("store-manifest".into())
            .spawn(move || match privilege::renounce() {
                Ok(()) => self.run(&pending),
                Err(error) => sluice_base::log::error!("store-manifest: giving up capabilities: {error}"),
            })
            .map_err(|source| StoreError::io("start a thread for", Path::new("store-manifest"), source))?;
        Ok((ManifestThread { notes: Arc::clone(&notes), thread: Some((sealed, thread)) }, notes))
    }

    fn run(mut self, pending: &Receiver<(PathBuf, File)>) {
        let (mut due_at, mut look_at) = (0, 0);
        loop {
            let has_work = !self.unread.is_empty() && self.trouble.is_none();
            let sealed = pending.recv_timeout(if has_work { Duration::ZERO } else { LOOK_EVERY });
            let by_name = std::mem::take(&mut lock(&self.notes.pending).sealed);
            for (path, edge) in by_name {
                edge.into_iter().for_each(|edge| self.note(edge));
                self.unread.insert(path);
            }
            let now = clock::monotonic_ns();
            let saves = self.notes.saves_asked.load(Ordering::Acquire);
            let is_due = now >= due_at || !self.notes.is_saved();
            let mut result = match sealed {
                Ok((path, file)) => self.add(path, Ok(file)),
                Err(RecvTimeoutError::Timeout) if has_work || is_due => self.read_one().map(drop),
                Err(RecvTimeoutError::Timeout) => Ok(()),
                Err(RecvTimeoutError::Disconnected) => return self.close(),
            };
            if is_due || now >= look_at || pending.is_empty() && !has_work {
                result = self.update(is_due).and(result);
                look_at = now + LOOK_EVERY.as_nanos() as i64;
            }
            if is_due && result.is_ok() {
                self.notes.saves_done.store(saves, Ordering::Release);
            }
            if is_due || result.is_err() {
                due_at = now + WRITE_EVERY_NS;
                self.tell(result);
            }
        }
    }

    fn close(mut self) {
        // The next start reads the rest of a large store.
        let until = clock::monotonic_ns() + WRITE_EVERY_NS;
        while self.read_one().unwrap_or(false) && clock::monotonic_ns() < until {}
        self.state.is_open = false;
        let result = self.update(true);
        self.tell(result);
        let Manifest { newest, durable_next, arrival_next, .. } = self.state;
        let is_unused = (newest.number, durable_next, arrival_next) == (0, 0, 0) && self.notes.imports().is_empty();
        let is_part = crate::parts::number_of(&self.directory).is_some();
        if is_unused
            && !is_part
            && lock(&self.notes.pending).channels.is_empty()
            && !spans::has_entries(&self.directory)
        {
            [file::NAME, spans::NAME].iter().for_each(|name| _ = fs::remove_file(self.directory.join(name)));
        }
    }
}

type Sealed = Sender<(PathBuf, File)>;

/// The running thread. Dropping it closes the manifest.
pub(crate) struct ManifestThread {
    notes: Arc<Notes>,
    thread: Option<(Sealed, JoinHandle<()>)>,
}

impl ManifestThread {
    /// Tells that a segment has its final name. Never waits.
    pub(crate) fn sealed(&self, path: &Path) {
        let Some((sealed, _)) = &self.thread else { return };
        let edge = match File::open(path).map(|file| sealed.try_send((path.into(), file))) {
            Ok(Ok(())) => return,
            Ok(Err(full)) => segment_facts::read_edge(&full.into_inner().1, path),
            Err(_) => None,
        };
        lock(&self.notes.pending).sealed.push((path.into(), edge));
    }
}

impl Drop for ManifestThread {
    fn drop(&mut self) {
        if let Some((sealed, thread)) = self.thread.take() {
            drop(sealed);
            let _ = thread.join();
        }
    }
}
