//! What a writer tells the manifest: all that its segments do not show.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sluice_base::sys::clock;
use sluice_base::units::quoted_path;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::Protocol;
use xxhash_rust::xxh3::xxh3_64;

use super::capture_period::{Expected, OpenPeriod, Watched};
use super::evidence::{Evidence, OpenMarks};
use super::fact::{Fact, Kind, LAPPED};
use super::file::{Import, ManifestFile, SegmentEnd};
use crate::block::progress::Progress;
use crate::coverage::judge::ChannelConfig;
use crate::streams::descriptions::Description;
use crate::{StoreError, parse_key};

/// Tries to note the last progress, 1 ms apart. The manifest's thread needs only the time of a copy.
const END_TRIES_MAX: u32 = 5000;
/// Most imports that have begun and not ended.
const IMPORTS_MAX: usize = 1_000;
/// A longer name of an import is cut.
const NAME_BYTES_MAX: usize = 400;

/// How far the files of a capture are. The control loop sets it.
#[derive(Debug, Default)]
pub struct FileProgress {
    /// The stop came after their end.
    pub is_read: AtomicBool,
    /// All their messages are stored, and the process still runs other jobs.
    pub is_stored: AtomicBool,
    /// The faults that the comparison with the store has found. The store's workers add them at their end.
    faults: Mutex<Vec<String>>,
}

impl FileProgress {
    pub fn faults(&self) -> MutexGuard<'_, Vec<String>> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The notes that the manifest does not have yet.
#[derive(Debug, Default)]
pub(super) struct PendingNotes {
    pub(crate) channels: BTreeMap<String, OpenPeriod>,
    /// By groups.
    configs: BTreeMap<String, ChannelConfig>,
    /// As JSON, by their ids.
    hours: BTreeMap<u64, String>,
    /// By groups: the name of their protocol, and the id of its description.
    channel_protocols: BTreeMap<String, (&'static str, u64)>,
    /// Those whose descriptions the manifest must have.
    pub(super) protocols: BTreeSet<Protocol>,
    raw_feeds: Vec<Fact<'static>>,
    pub(crate) marks: OpenMarks,
    pub(crate) closed: Vec<Fact<'static>>,
    pub(crate) sealed: Vec<(PathBuf, Option<SegmentEnd>)>,
    pub(crate) ended: Vec<Import>,
    /// They end before the store closes, once the records before this arrival index are synced.
    pub(super) ended_at: Option<u64>,
    arrival_first: u64,
}

impl PendingNotes {
    /// The evidence that the spans do not have yet.
    pub(crate) fn evidence(&self) -> impl Iterator<Item = Fact<'static>> {
        let configs = self.channels.iter().filter_map(|(groups, period)| {
            Some(Evidence::ChannelConfig(*self.configs.get(groups)?, period.begin_ns()).fact(groups))
        });
        let hours = self.hours.iter().map(|(&id, text)| Evidence::Hours(id).fact(text));
        let protocols = self.channels.iter().filter_map(|(groups, period)| {
            let &(name, description_id) = self.channel_protocols.get(groups)?;
            Some(
                Evidence::ChannelProtocol { description_id, from_ns: period.begin_ns() }
                    .fact(&format!("{groups}\t{name}")),
            )
        });
        configs.chain(hours).chain(self.raw_feeds.iter().cloned()).chain(self.marks.open()).chain(protocols)
    }
}

/// The way from a writer to the manifest of its store or part.
#[derive(Debug, Default)]
pub struct Notes {
    pub(crate) progress: Mutex<Progress>,
    pub(super) pending: Mutex<PendingNotes>,
    /// The marks that a core has offered, by stream key.
    pub(super) offered: Mutex<HashMap<Arc<str>, Marks>>,
    /// Counts the calls of [`Notes::ask_to_save`], and those whose notes are durable.
    pub(super) saves_asked: AtomicU64,
    pub(super) saves_done: AtomicU64,
    /// A single file has no manifest.
    pub(crate) file: Option<Mutex<ManifestFile>>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Notes {
    /// Changes the progress. Never waits: returns false if another thread is copying it. A core may call it.
    pub fn progress(&self, update: impl FnOnce(&mut Progress)) -> bool {
        self.progress.try_lock().map(|mut progress| update(&mut progress)).is_ok()
    }

    /// As [`Notes::progress`], but tries again until it succeeds. For the end of a writer.
    pub(crate) fn final_progress(&self, mut update: impl FnMut(&mut Progress)) {
        // A poisoned lock never opens.
        for _ in 0..END_TRIES_MAX {
            if self.progress(&mut update) {
                return;
            }
            clock::sleep(std::time::Duration::from_millis(1));
        }
    }

    /// Tells the state of the channel with these groups. It is watched from the first call until the store closes.
    pub fn watch(&self, groups: &str, watched: Watched) {
        let (PendingNotes { channels, closed, .. }, now) = (&mut *lock(&self.pending), clock::utc_ns());
        channels
            .entry(groups.into())
            .or_insert_with(|| OpenPeriod::new(now, watched))
            .look(groups, now, watched, closed);
    }

    /// Tells the configuration of the channel with these groups.
    pub fn expect(&self, groups: &str, Expected { hours, timeout_ns, is_quiet }: Expected<'_>) {
        let mut pending = lock(&self.pending);
        let text = hours.map(|hours| serde_json::to_string(hours).expect("lists of texts"));
        let hours_id = text.as_ref().map_or(0, |text| xxh3_64(text.as_bytes()).max(1));
        pending.hours.extend(text.map(|text| (hours_id, text)));
        pending.configs.insert(groups.into(), ChannelConfig { hours_id, timeout_ns, is_quiet });
    }

    /// Tells the protocol of the channel with these groups.
    pub fn expect_protocol(&self, groups: &str, protocol: Protocol) {
        let description_id = Description::of(protocol, 0).map_or(0, |description| description.id);

        let mut pending = lock(&self.pending);
        pending.channel_protocols.insert(groups.into(), (protocol.name(), description_id));
        pending.protocols.insert(protocol);
    }

    /// Tells that the store has a stream, so that it keeps the description of its protocol.
    pub(crate) fn has_stream(&self, key: &str) {
        lock(&self.pending).protocols.extend(parse_key(key).map(|(session, _)| session.protocol));
    }

    /// Tells that a live feed stores its raw frames, with or without its messages.
    pub fn stores_raw_frames(&self, feed: &str, has_messages: bool) {
        lock(&self.pending).raw_feeds.push(Evidence::RawFrames { has_messages, from_ns: clock::utc_ns() }.fact(feed));
    }

    /// Adds marks of a stream. Without a call, the stream counts as one of a release that has kept no marks.
    pub fn mark(&self, stream_key: &str, mut marks: Marks) {
        self.has_stream(stream_key);

        let mut pending = lock(&self.pending);
        pending.closed.extend(marks.gap_edges.drain(..).map(|point| Evidence::GapEdge(point).fact(stream_key)));
        pending.closed.extend(marks.lags.drain(..).map(|lag| Evidence::Lag(lag).fact(stream_key)));
        pending.marks.add(stream_key, &marks, clock::monotonic_ns());
    }

    /// As [`Notes::mark`], for a core: exchanges `marks` for an empty table. It never waits, so it can also change nothing.
    pub(crate) fn offer_marks(&self, marks: &mut HashMap<Arc<str>, Marks>) {
        if let Ok(mut offered) = self.offered.try_lock()
            && offered.is_empty()
        {
            std::mem::swap(&mut *offered, marks);
        }
    }

    /// Tells that packets with a wrong checksum were kept after right ones, between two capture times.
    pub fn kept_damaged(&self, packets: u64, times: (i64, i64)) {
        lock(&self.pending).closed.push(Evidence::Damaged(packets, times).fact(""));
    }

    /// Tells that the NIC or the kernel dropped frames between two times, UTC ns.
    pub fn nic_dropped(&self, frames: u64, times: (i64, i64)) {
        lock(&self.pending).closed.push(Fact::new(Kind::NicDrops, "", (frames, 0), times));
    }

    /// Tells that a recorder missed records of its ring between two capture times. They can be of each stream.
    pub fn lapped(&self, times: (i64, i64)) {
        lock(&self.pending).closed.push(Fact { reason: LAPPED, ..Fact::new(Kind::Lost, "", (0, 0), times) });
    }

    /// Ends the notes of [`Notes::lapped`] that lie within these times, both included, or one of a report's `unnamed` losses.
    ///
    /// Flush the repaired records first: the manifest's thread can write this fact at any moment.
    pub fn lap_repaired(&self, times: (i64, i64)) {
        lock(&self.pending).closed.push(Evidence::LapRepaired(times).fact(""));
    }

    /// Asks the manifest's thread to write all notes so far.
    pub(crate) fn ask_to_save(&self) {
        self.saves_asked.fetch_add(1, Ordering::Release);
    }

    /// Whether it has done so.
    pub(crate) fn is_saved(&self) -> bool {
        self.saves_done.load(Ordering::Acquire) == self.saves_asked.load(Ordering::Relaxed)
    }

    /// The imports that have not ended.
    pub fn imports(&self) -> Vec<Import> {
        self.file.as_ref().map(|file| lock(file).manifest.imports.clone()).unwrap_or_default()
    }

    /// The directory of the manifest.
    pub fn directory(&self) -> Option<PathBuf> {
        self.file.as_ref().map(|file| lock(file).directory.clone())
    }

    /// The records from this arrival index on belong to no earlier import.
    pub(super) fn writer_begins(&self, arrival: u64) {
        lock(&self.pending).arrival_first = arrival;
        let Some(mut file) = self.file.as_ref().map(lock) else { return };
        file.manifest.imports.iter_mut().for_each(|import| import.arrivals.1 = import.arrivals.1.min(arrival));
        file.manifest.imports.dedup();
    }

    /// Writes an import into the manifest, and waits for the disk.
    pub fn import_begins(&self, id: String, name: String, times: (i64, i64)) -> Result<Import, StoreError> {
        let mut import = Import { id, name, times, arrivals: (lock(&self.pending).arrival_first, u64::MAX) };
        let Some(mut file) = self.file.as_ref().map(lock) else { return Ok(import) };
        if file.manifest.imports.len() >= IMPORTS_MAX {
            let command = format!("sluice store repair {} --forget-imports", quoted_path(&file.directory));
            return Err(StoreError::Unsupported(format!(
                "{IMPORTS_MAX} imports did not end: run `{command}`, then repeat them"
            )));
        }
        import.name.truncate(import.name.floor_char_boundary(NAME_BYTES_MAX));
        file.manifest.imports.push(import.clone());
        file.write().map(|()| import)
    }

    /// Ends an import when the store has closed.
    pub fn import_ends(&self, import: &Import) {
        lock(&self.pending).ended.push(import.clone());
    }

    /// Lets these imports end as soon as the records before an arrival index are synced.
    pub(crate) fn imports_end_at(&self, arrival_next: u64) {
        lock(&self.pending).ended_at = Some(arrival_next);
    }
}
