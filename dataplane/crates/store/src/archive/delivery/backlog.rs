//! The segments that wait, and for which destination. The threads of the destinations, retention and the status share it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_SECOND;

use super::manifest_upload::ArchiveStatus;
use super::retry::Retry;
use super::{Destination, HandedOver, Patience, Settings, Stop};
use crate::StoreError;
use crate::retention::delivered::{Entry, Label, name};
use crate::retention::waiting::{Deliveries, Urgency};
use crate::segments::file_list::{SEALED_SUFFIX, read_metadata, segment_paths};

/// How often the directory is read, because users copy and delete segments.
const SCAN_NS: i64 = 60 * NANOS_PER_SECOND;
/// The first scan of an upload with facts, and the next one after their failure.
const FACTS_SCAN_NS: i64 = 3 * NANOS_PER_SECOND;
/// Time for the remaining segments at a stop. The service manager allows 90 s for everything.
const STOP_NS: i64 = 30 * NANOS_PER_SECOND;
/// After a seal, retention waits at most so long for the upload's look at the archive. That look takes a few requests.
const LOOK_NS_MAX: i64 = 10 * NANOS_PER_SECOND;
/// It then has so long for itself, even if more segments are sealed. It tries again ten times in that time.
const UNHINDERED_NS: i64 = NANOS_PER_SECOND;
/// Failures in a row that end [`Stop::WhenDone`].
const LAST_TRIES: u32 = 3;

/// The next job of a destination's thread.
pub(super) enum Next {
    Segment(String),
    Scan,
    End { waiting: usize },
}

/// The result of one try.
pub(super) enum Outcome {
    Delivered,
    Failed(String),
    /// Only this segment has failed. It is tried again after the next scan, and the later ones go first.
    SetAside(String),
    /// The destination has only what could be read. That is a loss, but the later segments must not wait for it.
    Damaged,
    /// The segment was deleted.
    Gone,
}

/// The state of one destination.
#[derive(Clone, Debug)]
pub(crate) struct DestinationStatus {
    pub(crate) label: Label,
    /// Segments that wait, and their bytes.
    pub(crate) waiting: u64,
    pub(crate) waiting_bytes: u64,
    /// The names of the first and the last of them.
    pub(crate) range: Option<(String, String)>,
    /// How long ago the first one was sealed; 0 if none waits.
    pub(crate) oldest_ns: i64,
    /// That is longer than the limit.
    pub(crate) is_late: bool,
    /// Retention waits for this destination.
    pub(crate) blocks_retention: bool,
    /// How long the present try has taken.
    pub(crate) running_ns: Option<i64>,
    /// Two more segments were sealed during the present try of a command.
    pub(crate) is_overtaken: bool,
    /// Why the last try failed, until the destination accepts data again.
    pub(crate) error: Option<String>,
    pub(crate) delivered: u64,
    pub(crate) failed: u64,
    pub(crate) missed: u64,
    pub(crate) archive: ArchiveStatus,
}

/// The upload of a new segment shows whether the archive has gone back. The same seal lets retention delete the oldest segment.
#[derive(Clone, Copy, Debug)]
enum Look {
    /// The destination has no manifest, or the input is files.
    Never,
    /// Retention need not wait. A seal from this time on makes it wait.
    Done {
        again_ns: i64,
    },
    Awaited {
        until_ns: i64,
    },
}

#[derive(Debug)]
struct Waiting {
    /// When it was sealed, or found to be lost, monotonic ns.
    since_ns: i64,
    bytes: u64,
}

#[derive(Debug)]
struct SetAside {
    error: String,
    is_due: bool,
}

/// One destination.
#[derive(Debug)]
struct DestinationQueue {
    label: Label,
    is_command: bool,
    has_time_limit: bool,
    patience: Arc<Patience>,
    todo: BTreeSet<String>,
    todo_bytes: u64,
    /// Those of them that later ones pass, by name.
    set_aside: BTreeMap<String, SetAside>,
    /// The start of the present try, and [`State::added`] at that time.
    running: Option<(i64, u64)>,
    error: Option<String>,
    /// Only an upload with a manifest changes it.
    archive: ArchiveStatus,
    look: Look,
    retry: Retry,
    /// Failures in a row since the stop began.
    failures: u32,
    scan_at: i64,
    delivered: u64,
    failed: u64,
    missed: u64,
}

impl DestinationQueue {
    fn error(&self) -> Option<&String> {
        let of_destination =
            self.error.as_ref().filter(|_| !self.todo.is_empty() && !self.patience.has_progress.load(Relaxed));
        of_destination.or(self.set_aside.values().next().map(|segment| &segment.error))
    }

    /// Whether a delivered segment stays for the comparison. A destination that fails can delay that for long.
    fn keeps_delivered(&self, need: Urgency, from_files: bool) -> bool {
        let is_working = self.error().is_none() && self.archive.error.is_none();
        self.archive.is_in_doubt
            && match need {
                Urgency::Limit => true,
                Urgency::FreeMin => is_working,
                Urgency::Room => is_working && from_files,
            }
    }

    fn awaits_look(&self, now_ns: i64) -> bool {
        let is_working = self.error().is_none() && self.archive.error.is_none();
        is_working && matches!(self.look, Look::Awaited { until_ns } if now_ns < until_ns)
    }

    fn next_segment(&self) -> Option<String> {
        let is_due = |name: &&String| self.set_aside[*name].is_due;
        let ordinary = self.todo.iter().find(|name| !self.set_aside.contains_key(*name));
        ordinary.or_else(|| self.set_aside.keys().find(is_due)).cloned()
    }

    /// Sets the end of the present try.
    fn limit(&self, stop: Option<Stopping>, now: i64) {
        let own = if self.has_time_limit { i64::MAX } else { now + STOP_NS };
        self.patience.end_at(stop.map_or(i64::MAX, |stop| stop.until_ns.min(own)));
    }
}

#[derive(Clone, Copy, Debug)]
struct Stopping {
    until_ns: i64,
    tries: u32,
}

#[derive(Debug, Default)]
struct State {
    /// The segments that some destination lacks, by name.
    waiting: BTreeMap<String, Waiting>,
    /// The segments that every destination has.
    delivered: HashSet<String>,
    queues: Vec<DestinationQueue>,
    /// Segments that were added to `waiting`.
    added: u64,
    blocked: Option<Urgency>,
    /// The last segment that retention has asked for waits only for a [`Look`]. That is no fault.
    is_short_wait: bool,
    stop: Option<Stopping>,
    /// The input must not wait any more.
    is_released: bool,
}

impl State {
    fn knows(&self, name: &str) -> bool {
        self.waiting.contains_key(name) || self.delivered.contains(name)
    }

    /// Adds a sealed segment, unless it is known or deleted. `has`: whether a destination has it already.
    fn add(&mut self, path: &Path, has: impl Fn(usize) -> bool) {
        let name = name(path);
        if self.knows(name) || !name.ends_with(SEALED_SUFFIX) {
            return;
        }
        if (0..self.queues.len()).all(&has) {
            self.delivered.insert(name.into());
            return;
        }
        let Some(file) = read_metadata(path) else { return };
        for (_, queue) in self.queues.iter_mut().enumerate().filter(|(index, _)| !has(*index)) {
            queue.todo.insert(name.into());
            queue.todo_bytes += file.bytes;
        }
        let age_ns = clock::utc_ns().saturating_sub(file.modified_ns).max(0);
        self.waiting.insert(name.into(), Waiting { since_ns: clock::monotonic_ns() - age_ns, bytes: file.bytes });
        self.added += 1;
    }

    /// Takes a segment from one destination's list. False if it was not there.
    fn take(&mut self, index: usize, name: &str) -> bool {
        let queue = &mut self.queues[index];
        queue.set_aside.remove(name);
        let was_there = queue.todo.remove(name);
        if was_there {
            queue.todo_bytes -= self.waiting[name].bytes;
        }
        was_there
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Backlog {
    pub(super) store: String,
    pub(crate) directory: PathBuf,
    pub(super) counts: Arc<HandedOver>,
    pub(crate) settings: Settings,
    started_ns: i64,
    state: Mutex<State>,
    changed: Condvar,
    pauses_input: AtomicBool,
}

impl Backlog {
    /// Reads the directory. The first `entries` belong to `destinations`.
    pub(super) fn new(
        store: &str,
        directory: &Path,
        destinations: &[Destination],
        entries: &[Entry],
        settings: Settings,
    ) -> Result<Backlog, StoreError> {
        let queue = |(destination, entry): (&Destination, &Entry)| DestinationQueue {
            label: destination.label.clone(),
            is_command: destination.is_command,
            has_time_limit: destination.has_time_limit,
            patience: Arc::default(),
            todo: BTreeSet::new(),
            todo_bytes: 0,
            set_aside: BTreeMap::new(),
            running: None,
            error: None,
            archive: ArchiveStatus {
                is_in_doubt: destination.manifest.is_some() && !entry.done.is_empty(),
                ..ArchiveStatus::default()
            },
            look: match destination.manifest.is_some() && !settings.from_files {
                true => Look::Done { again_ns: i64::MIN },
                false => Look::Never,
            },
            retry: Retry::AT_ONCE,
            failures: 0,
            scan_at: clock::monotonic_ns() + if destination.manifest.is_some() { FACTS_SCAN_NS } else { SCAN_NS },
            delivered: 0,
            failed: 0,
            missed: 0,
        };
        let mut state = State { queues: destinations.iter().zip(entries).map(queue).collect(), ..State::default() };
        for path in segment_paths(directory)? {
            state.add(&path, |index| entries[index].done.contains(name(&path)));
        }
        let backlog = Backlog {
            store: store.into(),
            directory: directory.into(),
            counts: Arc::default(),
            settings,
            started_ns: clock::monotonic_ns(),
            state: Mutex::new(state),
            changed: Condvar::new(),
            pauses_input: AtomicBool::new(false),
        };
        backlog.change(|_| ());
        Ok(backlog)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics while it holds this lock")
    }

    /// Changes the state, then everything that follows from it.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        self.counts.waiting.store(state.waiting.len() as u64, Relaxed);
        let needs_space = self.settings.from_files && state.blocked.is_some_and(|need| need != Urgency::Limit);
        let pauses = needs_space && !state.is_released && state.queues.iter().all(|queue| queue.error().is_none());
        self.pauses_input.store(pauses, Relaxed);
        self.changed.notify_all();
        result
    }

    /// Whether input from files should wait: the disk is nearly full, and the next delivery frees some space. Takes no lock.
    pub(crate) fn pauses_input(&self) -> bool {
        self.pauses_input.load(Relaxed)
    }

    /// Lets the input continue, because the workers must finish their data.
    pub fn release_input(&self) {
        self.change(|state| state.is_released = true);
    }

    pub(super) fn patience(&self, index: usize) -> Arc<Patience> {
        self.state().queues[index].patience.clone()
    }

    /// Waits for the next job of a destination.
    pub(super) fn next(&self, index: usize) -> Next {
        let mut state = self.state();
        loop {
            let (now, stop, added) = (clock::monotonic_ns(), state.stop, state.added);
            let queue = &mut state.queues[index];
            let is_over = stop.is_some_and(|stop| now >= stop.until_ns || queue.failures >= stop.tries);
            if now >= queue.scan_at && !is_over {
                queue.scan_at = now + SCAN_NS;
                queue.set_aside.values_mut().for_each(|segment| segment.is_due = true);
                return Next::Scan;
            }
            let until = match queue.next_segment() {
                first if is_over || (first.is_none() && stop.is_some()) => {
                    return Next::End { waiting: queue.todo.len() };
                }
                Some(first) if now >= queue.retry.at_ns => {
                    queue.running = Some((now, added));
                    queue.limit(stop, now);
                    return Next::Segment(first);
                }
                Some(_) => queue.retry.at_ns.min(queue.scan_at),
                None => queue.scan_at,
            };
            let waited = self.changed.wait_timeout(state, Duration::from_nanos((until - now) as u64));
            state = waited.expect("no thread panics while it holds this lock").0;
        }
    }

    /// Takes the result of a try.
    pub(super) fn tried(&self, index: usize, name: &str, outcome: Outcome) {
        self.change(|state| {
            let queue = &mut state.queues[index];
            queue.running = None;
            if queue.patience.has_progress.swap(false, Relaxed) {
                queue.retry.has_worked();
            }
            match outcome {
                Outcome::Delivered => self.delivered(state, index, name, true),
                Outcome::Damaged => self.delivered(state, index, name, false),
                Outcome::Failed(error) => self.failed(state, index, name, error),
                Outcome::SetAside(error) => self.set_aside(queue, name, error),
                Outcome::Gone => self.forget(state, name),
            }
        });
    }

    /// Lets a delivered segment wait again for one destination, if the store still has it.
    pub(super) fn take_back(&self, index: usize, name: &str) {
        self.change(|state| {
            if state.delivered.contains(name)
                && let Some(file) = read_metadata(&self.directory.join(name))
            {
                state.delivered.remove(name);
                state.waiting.insert(name.into(), Waiting { since_ns: clock::monotonic_ns(), bytes: file.bytes });
            }

            let queue = &mut state.queues[index];
            if let Some(waiting) = state.waiting.get(name)
                && queue.todo.insert(name.into())
            {
                queue.todo_bytes += waiting.bytes;
            }
        });
    }

    /// Takes the state of an upload's facts. Logs the first failure of a row.
    pub(super) fn tried_facts(&self, index: usize, archive: ArchiveStatus) {
        self.change(|state| {
            let queue = &mut state.queues[index];
            if let (Some(error), None) = (&archive.error, &queue.archive.error) {
                sluice_base::log::error!(
                    store = self.store,
                    "the manifest is not uploaded, so the copy's end is not proved: {error}"
                );
                queue.scan_at = queue.scan_at.min(clock::monotonic_ns() + FACTS_SCAN_NS);
            }
            queue.archive = archive;

            if matches!(queue.look, Look::Awaited { .. }) {
                queue.look = Look::Done { again_ns: clock::monotonic_ns() + UNHINDERED_NS };
            }
        });
    }

    fn delivered(&self, state: &mut State, index: usize, name: &str, is_whole: bool) {
        let queue = &mut state.queues[index];
        queue.error = None;
        queue.failures = 0;
        queue.retry.has_worked();
        *if is_whole { &mut queue.delivered } else { &mut queue.missed } += 1;
        self.counts.missed.fetch_add(u64::from(!is_whole), Relaxed);
        if state.take(index, name) && state.queues.iter().all(|queue| !queue.todo.contains(name)) {
            state.waiting.remove(name);
            state.delivered.insert(name.into());
            self.counts.segments.fetch_add(u64::from(is_whole), Relaxed);
        }
    }

    fn failed(&self, state: &mut State, index: usize, name: &str, error: String) {
        let queue = &mut state.queues[index];
        if queue.error.as_ref() != Some(&error) {
            let (store, destination, path) =
                (self.store.as_str(), queue.label.kind.as_str(), self.directory.join(name));
            sluice_base::log::error!(store, destination, "{}: not delivered: {error}", path.display());
        }
        queue.error = Some(error);
        queue.failed += 1;
        self.counts.failed.fetch_add(1, Relaxed);
        queue.retry.failed(clock::monotonic_ns());
        if state.stop.is_some() {
            queue.failures = if queue.patience.is_over() { u32::MAX } else { queue.failures + 1 };
        }
    }

    fn set_aside(&self, queue: &mut DestinationQueue, name: &str, error: String) {
        if queue.set_aside.get(name).is_none_or(|known| known.error != error) {
            let (store, destination) = (self.store.as_str(), queue.label.kind.as_str());
            sluice_base::log::error!(
                store,
                destination,
                segment = name,
                "not delivered, and later segments go first: {error}"
            );
        }
        queue.failed += 1;
        self.counts.failed.fetch_add(1, Relaxed);

        // Retention can have deleted it during the try.
        if queue.todo.contains(name) {
            queue.set_aside.insert(name.into(), SetAside { error, is_due: false });
        }
    }

    /// Removes a deleted segment. It is a loss for each destination that lacks it.
    fn forget(&self, state: &mut State, name: &str) {
        state.delivered.remove(name);
        for index in 0..state.queues.len() {
            if state.take(index, name) {
                let queue = &mut state.queues[index];
                queue.missed += 1;
                let (store, destination) = (self.store.as_str(), queue.label.kind.as_str());
                sluice_base::log::error!(
                    store,
                    destination,
                    segment = name,
                    "the segment was deleted before it was delivered"
                );
            }
        }
        if state.waiting.remove(name).is_some() {
            self.counts.missed.fetch_add(1, Relaxed);
        }
    }

    /// Compares the lists with the directory.
    pub(super) fn scan(&self) {
        let paths = match segment_paths(&self.directory) {
            Ok(paths) => paths,
            Err(error) => return sluice_base::log::error!(store = self.store, "{error}"),
        };
        let listed: HashSet<&str> = paths.iter().map(|path| name(path)).collect();
        self.change(|state| {
            paths.iter().for_each(|path| state.add(path, |_| false));
            // A segment can be newer than the listing.
            let is_gone = |name: &&String| {
                !listed.contains(name.as_str()) && matches!(self.directory.join(name).try_exists(), Ok(false))
            };
            let gone: Vec<String> = state.waiting.keys().chain(&state.delivered).filter(is_gone).cloned().collect();
            gone.iter().for_each(|name| self.forget(state, name));
        });
    }

    pub(super) fn stop(&self, how: Stop) {
        let now = clock::monotonic_ns();
        let (until_ns, tries) = match how {
            Stop::Now => (now, 0),
            Stop::Soon => (now + STOP_NS, 1),
            Stop::WhenDone => (i64::MAX, LAST_TRIES),
        };
        self.change(|state| {
            let before = state.stop.unwrap_or(Stopping { until_ns, tries });
            state.stop = Some(Stopping { until_ns: until_ns.min(before.until_ns), tries: tries.min(before.tries) });
            for queue in &mut state.queues {
                queue.retry = Retry::AT_ONCE;
                queue.scan_at = 0;
                queue.limit(state.stop, now);
            }
        });
    }

    pub(super) fn status(&self) -> Vec<DestinationStatus> {
        let (state, now) = (self.state(), clock::monotonic_ns());
        let oldest = state.waiting.keys().next();
        let status = |queue: &DestinationQueue| {
            let oldest_ns = queue.todo.first().map_or(0, |first| now - state.waiting[first].since_ns).max(0);
            DestinationStatus {
                label: queue.label.clone(),
                waiting: queue.todo.len() as u64,
                waiting_bytes: queue.todo_bytes,
                range: queue.todo.first().cloned().zip(queue.todo.last().cloned()),
                oldest_ns,
                is_late: oldest_ns > self.settings.late_ns,
                blocks_retention: state.blocked.is_some() && oldest.is_some() && queue.todo.first() == oldest,
                running_ns: queue.running.map(|(since, _)| now - since),
                is_overtaken: queue.is_command && queue.running.is_some_and(|(_, added)| state.added >= added + 2),
                error: queue.error().or(queue.archive.error.as_ref()).cloned(),
                delivered: queue.delivered,
                failed: queue.failed,
                missed: queue.missed,
                archive: queue.archive.clone(),
            }
        };
        state.queues.iter().map(status).collect()
    }
}

impl Deliveries for Backlog {
    fn sealed(&self, path: &Path) {
        let now_ns = clock::monotonic_ns();
        self.change(|state| {
            state.add(path, |_| false);
            for queue in &mut state.queues {
                if matches!(queue.look, Look::Done { again_ns } if now_ns >= again_ns) {
                    queue.look = Look::Awaited { until_ns: now_ns + LOOK_NS_MAX };
                }
            }
        });
    }

    /// Files can be read again, so they never displace a waiting segment. Live data cannot. For `free_min` a late segment
    /// stays for as long again, so that the health shows it before the loss.
    fn keeps(&self, path: &Path, need: Urgency) -> bool {
        self.change(|state| {
            state.add(path, |_| false);
            state.is_short_wait = false;
            let Some(waiting) = state.waiting.get(name(path)) else {
                let is_in_doubt =
                    state.queues.iter().any(|queue| queue.keeps_delivered(need, self.settings.from_files));
                let may_wait = need == Urgency::Limit && state.stop.is_none() && !is_in_doubt;
                let now_ns = clock::monotonic_ns();
                state.is_short_wait = may_wait && state.queues.iter().any(|queue| queue.awaits_look(now_ns));
                return is_in_doubt || state.is_short_wait;
            };
            match need {
                _ if self.settings.from_files || state.stop.is_some() => true,
                Urgency::Limit => true,
                Urgency::FreeMin => {
                    clock::monotonic_ns() - waiting.since_ns.max(self.started_ns)
                        <= self.settings.late_ns.saturating_mul(2)
                }
                Urgency::Room => false,
            }
        })
    }

    fn deleted(&self, path: &Path) {
        self.change(|state| self.forget(state, name(path)));
    }

    fn blocks(&self, need: Option<Urgency>) {
        self.change(|state| state.blocked = need.filter(|_| !state.is_short_wait));
    }
}
