//! Passes each sealed segment to the store's destinations: an upload, a command, or both. Each destination has its own thread.
//!
//! A failed delivery is tried again until it succeeds. Retention, the status and the stop share one list of the segments that wait.
//! A record in the store's directory has the delivered ones, so a restart continues with the others, oldest first.
//! An upload with a manifest compares that record with the archive, and takes back the deliveries that it has lost.

mod backlog;
mod command;
mod comparison;
pub(super) mod folder_choice;
mod folder_record;
mod journal;
mod manifest_upload;
mod remote;
mod retry;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use sluice_base::sys::process::privilege;
use sluice_base::sys::{clock, file};
use sluice_base::units::NANOS_PER_SECOND;

pub(crate) use self::backlog::{Backlog, DestinationStatus};
use self::backlog::{Next, Outcome};
pub use self::command::command_within;
pub use self::folder_choice::StoreFolder;
use self::journal::Journal;
pub use self::journal::has_worked;
pub(crate) use self::journal::retire;
use self::manifest_upload::Attempt;
pub use self::manifest_upload::ManifestCopy;
pub use self::remote::{Remote, RemoteError};
use crate::StoreError;
pub use crate::retention::delivered::Label;

/// How long a stop waits for a delivery that should have ended. A write to a dead network file system never returns.
const ABANDON_NS: i64 = 800_000_000;
/// Time between two checks whether the threads have ended.
const LOOK: Duration = Duration::from_millis(2);

/// Delivers one segment. It must end when [`Patience::is_over`] returns true.
pub type Deliver = Box<dyn FnMut(&Path, &Patience) -> Result<(), String> + Send>;

/// How long a delivery may take: without limit, until the process stops.
#[derive(Debug)]
pub struct Patience {
    until_ns: AtomicI64,
    /// The destination has accepted a part of the segment in this try.
    has_progress: AtomicBool,
    /// This try has delivered all that it can, but the segment is damaged.
    met_damage: AtomicBool,
    /// This try has failed because of the segment, and not of the destination.
    is_segment_at_fault: AtomicBool,
}

impl Default for Patience {
    fn default() -> Patience {
        Patience {
            until_ns: AtomicI64::new(i64::MAX),
            has_progress: false.into(),
            met_damage: false.into(),
            is_segment_at_fault: false.into(),
        }
    }
}

impl Patience {
    /// Whether the delivery must end now.
    pub fn is_over(&self) -> bool {
        clock::monotonic_ns() >= self.until_ns.load(Ordering::Relaxed)
    }

    fn end_at(&self, until_ns: i64) {
        self.until_ns.store(until_ns, Ordering::Relaxed);
    }

    /// Reports that the destination has accepted a part. So it no longer counts as failing.
    pub fn progress(&self) {
        self.has_progress.store(true, Ordering::Relaxed);
    }

    /// Reports that the destination gets only the readable part of the segment.
    pub fn note_damage(&self) {
        self.met_damage.store(true, Ordering::Relaxed);
    }

    /// Lets the later segments pass this one, if the try fails.
    pub fn blame_segment(&self) {
        self.is_segment_at_fault.store(true, Ordering::Relaxed);
    }
}

/// Counters of the deliveries since the start.
#[derive(Debug, Default)]
pub struct HandedOver {
    /// Segments that every destination has received.
    pub segments: AtomicU64,
    /// Segments that wait for a destination.
    pub waiting: AtomicU64,
    /// Failed tries.
    pub failed: AtomicU64,
    /// Segments that were deleted or damaged before their delivery.
    pub missed: AtomicU64,
}

/// One destination of a store.
pub struct Destination {
    pub label: Label,
    pub deliver: Deliver,
    /// Nothing shows whether a command works or hangs.
    pub is_command: bool,
    /// A try that hangs ends by itself.
    pub has_time_limit: bool,
    /// Set if it also gets the manifest and the spans.
    pub manifest: Option<ManifestCopy>,
}

/// The rules for all destinations of a store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// A segment that has waited this long is late.
    pub(crate) late_ns: i64,
    /// The input is files, which can wait.
    pub(crate) from_files: bool,
}

/// How long the deliveries continue when the process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// They end at once.
    Now,
    /// For 30 s, or until a try fails.
    Soon,
    /// As long as they succeed: all input is read, so no data is lost meanwhile.
    WhenDone,
}

/// Controls the threads. They end when it is dropped.
pub struct Handover {
    backlog: Arc<Backlog>,
    threads: Vec<(JoinHandle<()>, Arc<Patience>)>,
}

impl Handover {
    /// Starts a thread for each destination. They hold the directory's `lock`, so that no second process writes the record.
    pub(crate) fn start(
        store: &str,
        directory: &Path,
        destinations: Vec<Destination>,
        settings: Settings,
        lock: Option<Arc<file::Lock>>,
    ) -> Result<Handover, StoreError> {
        let labels: Vec<Label> = destinations.iter().map(|destination| destination.label.clone()).collect();
        let journal = Journal::open(store, directory, &labels);
        let backlog = Arc::new(Backlog::new(store, directory, &destinations, journal.entries(), settings)?);
        let journal = Arc::new(Mutex::new(journal));
        let mut delivery = Handover { backlog, threads: Vec::new() };
        for (index, Destination { label, deliver, manifest, .. }) in destinations.into_iter().enumerate() {
            let (backlog, patience) = (delivery.backlog.clone(), delivery.backlog.patience(index));
            let journal = journal.clone();
            let mut delivery_thread =
                DeliveryThread { index, label, deliver, manifest, backlog, journal, _lock: lock.clone() };
            let thread = std::thread::Builder::new()
                .name("store-handover".into())
                .spawn(move || match privilege::renounce() {
                    Ok(()) => delivery_thread.run(),
                    Err(error) => sluice_base::log::error!("store-handover: giving up capabilities: {error}"),
                })
                .map_err(|source| StoreError::io("start a thread for", Path::new("store-handover"), source))?;
            delivery.threads.push((thread, patience));
        }
        Ok(delivery)
    }

    /// The counters, for the control thread.
    pub fn counts(&self) -> Arc<HandedOver> {
        self.backlog.counts.clone()
    }

    pub fn backlog(&self) -> Arc<Backlog> {
        self.backlog.clone()
    }

    /// The state of each destination.
    pub(crate) fn destinations(&self) -> Vec<DestinationStatus> {
        self.backlog.status()
    }

    /// Begins the stop. A later call can only shorten it.
    pub fn stop(&self, how: Stop) {
        self.backlog.stop(how);
    }

    /// Whether each thread has ended, or will not be waited for.
    pub fn has_stopped(&self) -> bool {
        let overdue = clock::monotonic_ns() - ABANDON_NS;
        let has_ended = |(thread, patience): &(JoinHandle<()>, Arc<Patience>)| {
            thread.is_finished() || patience.until_ns.load(Ordering::Relaxed) < overdue
        };
        self.threads.iter().all(has_ended)
    }

    fn stop_and_wait(&self, how: Stop) {
        self.stop(how);
        while !self.has_stopped() {
            clock::sleep(LOOK);
        }
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        self.stop_and_wait(Stop::Now);
    }
}

/// What one try does at a destination. One without a manifest gets only segments.
enum Job<'a> {
    FirstComparison,
    /// A segment with its facts.
    Segment(&'a str),
    Facts,
}

/// The thread of one destination.
struct DeliveryThread {
    index: usize,
    label: Label,
    deliver: Deliver,
    manifest: Option<ManifestCopy>,
    backlog: Arc<Backlog>,
    journal: Arc<Mutex<Journal>>,
    _lock: Option<Arc<file::Lock>>,
}

impl DeliveryThread {
    fn run(&mut self) {
        if self.backlog.status()[self.index].archive.is_in_doubt {
            _ = self.send(Job::FirstComparison);
        }

        loop {
            match self.backlog.next(self.index) {
                Next::Segment(name) => {
                    let outcome = self.deliver_segment(&name);
                    self.backlog.tried(self.index, &name, outcome);
                }
                Next::Scan => {
                    self.backlog.scan();
                    self.journal().repair();
                    // A stop begins with a scan, so the last state is sent too. A waiting segment takes the facts along.
                    if self.backlog.status()[self.index].waiting == 0 {
                        _ = self.send(Job::Facts);
                    }
                }
                Next::End { waiting: 0 } => return,
                Next::End { waiting } => {
                    let (store, destination) = (self.backlog.store.as_str(), self.label.kind.as_str());
                    let what = "these segments are not delivered yet: the next start delivers them";
                    return sluice_base::log::warn!(store, destination, segments = waiting, "{what}");
                }
            }
        }
    }

    fn journal(&self) -> std::sync::MutexGuard<'_, Journal> {
        self.journal.lock().expect("no thread panics while it holds this lock")
    }

    fn send(&mut self, job: Job<'_>) -> Result<(), String> {
        let DeliveryThread { index, deliver, manifest, backlog, journal, .. } = self;
        let patience = backlog.patience(*index);
        let mut send = |name: &str| deliver(&backlog.directory.join(name), &patience);
        let Some(manifest) = manifest else {
            return if let Job::Segment(name) = job { send(name) } else { Ok(()) };
        };

        let journal = || journal.lock().expect("no thread panics while it holds this lock");
        let delivered = || journal().entries()[*index].done.clone();
        let resent = || journal().entries()[*index].resent.clone();
        // The backlog comes first, because it keeps the segments from retention.
        let take_back = |names: &BTreeSet<String>, why| {
            names.iter().for_each(|name| backlog.take_back(*index, name));
            journal().take_back(*index, names, why);
        };
        let is_over = || patience.is_over();
        let mut means = Attempt {
            send: &mut send,
            delivered: &delivered,
            resent: &resent,
            take_back: &take_back,
            is_over: &is_over,
        };

        let mut result = Ok(());
        match job {
            Job::FirstComparison => manifest.begin(&means),
            Job::Segment(name) => result = manifest.deliver(name, backlog.status()[*index].waiting <= 1, &mut means),
            Job::Facts => manifest.update(&mut means),
        }
        backlog.tried_facts(*index, manifest.status());
        result
    }

    fn deliver_segment(&mut self, name: &str) -> Outcome {
        let (path, begun) = (self.backlog.directory.join(name), clock::monotonic_ns());
        if let Ok(false) = path.try_exists() {
            return Outcome::Gone;
        }
        let patience = self.backlog.patience(self.index);
        patience.is_segment_at_fault.store(false, Ordering::Relaxed);
        match self.send(Job::Segment(name)) {
            Err(error) if patience.is_segment_at_fault.load(Ordering::Relaxed) => return Outcome::SetAside(error),
            Err(error) => return Outcome::Failed(error),
            Ok(()) => {}
        }
        self.journal().note(self.index, name);
        let (store, destination) = (self.backlog.store.as_str(), self.label.kind.as_str());
        if patience.met_damage.swap(false, Ordering::Relaxed) {
            let what = "the segment is damaged: the destination may be missing some of its messages";
            sluice_base::log::error!(store, destination, segment = %path.display(), "{what}");
            return Outcome::Damaged;
        }
        let seconds = (clock::monotonic_ns() - begun) / NANOS_PER_SECOND;
        sluice_base::log::info!(store, destination, segment = %path.display(), seconds, "delivered the segment");
        Outcome::Delivered
    }
}
