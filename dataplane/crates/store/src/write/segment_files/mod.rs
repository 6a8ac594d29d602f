//! The thread for a store's files. It makes the next segment ahead of time, seals full ones, repairs incomplete ones after a crash, and
//! runs retention. The worker only sends it messages.
//!
//! Requests come first. Between two requests the thread deletes files and reads the directory in turns of a few milliseconds.

mod log_lines;
mod retention_turns;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use sluice_base::sync::latest::Latest;
use sluice_base::sys::process::privilege;
use sluice_base::sys::{clock, file, modes};
use sluice_base::wire::tri::{Format, SECTOR_BYTES, SegmentInfo, UuidText};

use crate::coverage::Notes;
use crate::coverage::manifest::manifest_writer::{self, ManifestWriter};
use crate::parts::later_format::refuse_segment;
use crate::read::stream_groups;
pub use crate::retention::Room;
use crate::retention::shared::Share;
use crate::retention::waiting::{Deliveries, Guard};
use crate::retention::{self, Removed, RetainedTime, Retention, RetentionTask};
use crate::segments::file_list;
use crate::segments::index_file::{IndexWriter, IndexedSegments};
use crate::segments::inventory::Inventory;
use crate::segments::known_runs;
use crate::segments::known_runs::KnownFiles;
use crate::segments::lock::lock_directory;
pub use crate::segments::recover::recover;
use crate::segments::recover::{holds_bytes, set_aside};
use crate::segments::scan::Damage;
pub use crate::segments::seal::partial_path;
use crate::segments::seal::{WRITE_FOOTER, forget_unwritten, seal, sync_parent, write_aligned};
use crate::{DiskError, KnownRuns, SegmentGrant, StampSource, StoreError};

/// Time between two tries to make a segment on a full disk. Writing must continue within a second after there is space, and this leaves
/// time to make the segment.
const RETRY: Duration = Duration::from_millis(200);
/// How long a writer may take from the opening of its store to its first request.
const FIRST_REQUEST: Duration = Duration::from_secs(5);
/// How often retention checks its limits.
const RETENTION_NS: i64 = retention::SWEEP_EVERY_NS;
/// Time limit for one turn of deletions or of reading the directory, so that requests wait no longer.
const TURN_NS: i64 = 5_000_000;
/// Free space, in segments, below which a waiting segment can be deleted: the next one, and one for a file system that frees space late.
const RESERVE_SEGMENTS: u64 = 2;

/// Settings for a store's files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FilesSettings {
    /// The directory; for a single file, its parent.
    pub directory: PathBuf,
    /// Write exactly this file instead of numbered segments.
    pub single: Option<PathBuf>,
    /// Bytes to preallocate for each segment; 0: none.
    pub preallocate_bytes: u64,
    /// Block size, for the segment header.
    pub block_bytes: u32,
    /// Write without the page cache, if the file system can do this.
    pub direct: bool,
    /// The retention limits.
    pub retention: Retention,
}

/// A request to the thread.
#[derive(Debug)]
pub enum FilesRequest {
    /// Make the next segment, and try again until this succeeds.
    Next(StampSource),
    /// Write the footer at `end`, cut, sync, rename.
    Seal {
        /// Number of the segment.
        segment: u64,
        /// The footer block.
        footer: Vec<u8>,
        /// Its place in the file.
        end: u64,
    },
    /// Close a segment whose sync has failed, and recover it as after a crash. The answer is a failed seal.
    Abandon(u64),
    /// Delete a segment without blocks.
    Discard(u64),
    /// Finish all requests, delete the unused segment, and end.
    Stop,
}

/// A report of the thread.
#[derive(Debug)]
pub enum FilesReport {
    /// There is a new segment.
    Ready {
        /// For [`crate::StoreWriter::segment_ready`].
        grant: SegmentGrant,
        /// The file to write to.
        file: Arc<File>,
        /// Whether writes bypass the page cache.
        direct: bool,
        /// Whether its space is reserved.
        preallocated: bool,
        /// Its path while it is being written.
        path: PathBuf,
    },
    /// A segment could not be made. The thread tries again in 200 ms.
    Failed {
        /// For [`crate::StoreWriter::segment_failed`].
        fault: DiskError,
        /// For the log.
        error: String,
    },
    /// A seal is finished.
    Sealed {
        /// Number of the segment.
        segment: u64,
        /// For [`crate::StoreWriter::on_sealed`].
        result: Result<(), DiskError>,
        /// Its final path, or the error.
        told: String,
    },
    /// Retention deleted segments.
    Removed(Vec<Removed>),
    /// A segment that a crash left was sealed. Without a record, it was deleted.
    Recovered {
        /// The file, with its new name.
        path: PathBuf,
        /// Records in it.
        records: u64,
        /// Damage in it.
        damage: Vec<Damage>,
    },
    /// A line for the log.
    Trouble(String),
}

/// Called after each report, to wake the worker.
pub type Notify = Box<dyn Fn() + Send>;

/// Controls the thread.
pub struct Files {
    requests: Sender<FilesRequest>,
    reports: Receiver<FilesReport>,
    thread: Option<JoinHandle<()>>,
    known: KnownRuns,
    notes: Arc<Notes>,
    retention: Latest<Retention>,
    room: Arc<Room>,
    pub(crate) coverage: Arc<RetainedTime>,
}

impl Files {
    /// Locks the directory, finds the last numbers in use, and starts the thread. The thread first seals segments of an earlier crash.
    /// Returns the arrival index of the first new record.
    /// `read` can read the segments before the thread renames or deletes any.
    pub fn start(
        settings: FilesSettings,
        notify: Notify,
        read: impl FnOnce(&KnownFiles),
    ) -> Result<(Files, u64), StoreError> {
        Files::start_guarded(settings, Some(notify), None, read, |_| Ok(None))
    }

    /// As [`Files::start`]. `deliveries` gets the directory's lock, and returns what retention must ask before a deletion.
    /// Without `notify` there is no worker, and the reports go to the log.
    pub(crate) fn start_guarded(
        settings: FilesSettings,
        notify: Option<Notify>,
        share: Option<Share>,
        read: impl FnOnce(&KnownFiles),
        deliveries: impl FnOnce(Option<Arc<file::Lock>>) -> Result<Option<Arc<dyn Deliveries>>, StoreError>,
    ) -> Result<(Files, u64), StoreError> {
        let mut start_lines = Vec::new();
        let mut manifest_writer = None;
        let (lock, next_number, known, files) = match &settings.single {
            Some(path) => {
                refuse_existing(path)?;
                (None, 1, KnownFiles::default(), Vec::new())
            }
            None => {
                let directory = &settings.directory;
                modes::create_folder(directory).map_err(|source| StoreError::io("create", directory, source))?;
                retention::reachable(directory, &settings.retention)?;
                let lock = lock_directory(directory)?;
                let mut files = file_list::list(directory)?;
                let next = files.iter().filter_map(|file| file.number).max().unwrap_or(0).saturating_add(1);
                let mut known = known_runs::of_files(&files, IndexedSegments::read(directory));
                let unsealed = files.iter().filter(|file| !file.sealed).chain(files.last()).map(|file| &file.path);
                known.unreadable.iter().chain(unsealed).try_for_each(|segment| refuse_segment(segment))?;
                start_lines = set_aside(&mut files, &known.unreadable)?;
                let manifest_writer = manifest_writer.insert(ManifestWriter::open(directory, &files)?);
                let (next, arrival_next) = manifest_writer.continue_behind(next, known.runs.arrival_next);
                known.runs.arrival_next = arrival_next;
                (Some(Arc::new(lock)), next, known, files)
            }
        };
        read(&known);
        let mut retention_task = RetentionTask::new(settings.retention);
        let reserve_bytes =
            settings.preallocate_bytes * RESERVE_SEGMENTS * share.as_ref().map_or(1, |share| share.writers);
        // No part deletes before all have shown their segments.
        let retention_at = clock::monotonic_ns() + if share.is_some() { 0 } else { RETENTION_NS };
        retention_task.share = share;
        retention_task.guard = deliveries(lock.clone())?.map(|deliveries| Guard::new(deliveries, reserve_bytes));
        let coverage = Arc::new(RetainedTime::default());
        let leftovers = files.iter().filter(|file| !file.sealed).map(|file| file.path.clone()).collect();
        let (requests, inbox) = unbounded();
        let (outbox, reports) = unbounded();
        let retention = Latest::new(settings.retention);
        let room = Arc::new(Room::default());
        let (manifest_writer, notes) = manifest_writer.map(ManifestWriter::start).transpose()?.unzip();
        let mut worker = Worker {
            manifest_writer,
            room: Arc::clone(&room),
            coverage: Arc::clone(&coverage),
            inventory: Inventory::new(&settings.directory, files, clock::monotonic_ns()),
            // A single file needs no index, and other files in its directory do not belong to the store.
            index: match settings.single {
                Some(_) => IndexWriter::default(),
                None => IndexWriter::new(&settings.directory, known.indexed),
            },
            trouble: None,
            retention_task,
            retention: retention.clone(),
            settings,
            next_number,
            open: Vec::new(),
            wanted: None,
            outbox,
            notify,
            leftovers,
            _lock: lock,
            retention_at,
            retry_at: 0,
            start_lines,
        };
        let thread = std::thread::Builder::new()
            .name("store-files".into())
            .spawn(move || match privilege::renounce() {
                Ok(()) => worker.run(&inbox),
                Err(error) => sluice_base::log::error!("store-files: giving up capabilities: {error}"),
            })
            .map_err(|source| StoreError::io("start a thread for", Path::new("store-files"), source))?;
        let known = known.runs;
        let arrival_next = known.arrival_next;
        let notes = notes.unwrap_or_default();
        Ok((Files { requests, reports, thread: Some(thread), known, notes, retention, room, coverage }, arrival_next))
    }

    /// The runs and raw frames that the store had when it was opened. New ones get the next numbers.
    pub fn known_runs(&self) -> &KnownRuns {
        &self.known
    }

    /// The way to the manifest.
    pub fn notes(&self) -> &Arc<Notes> {
        &self.notes
    }

    /// The retention limits. New values apply after at most 5 s.
    pub fn retention(&self) -> Latest<Retention> {
        self.retention.clone()
    }

    /// The disk space, as the thread last read it.
    pub fn room(&self) -> Arc<Room> {
        Arc::clone(&self.room)
    }

    /// Whether the thread is sealing a segment that a crash left.
    pub(crate) fn is_recovering(&self) -> bool {
        self.coverage.is_recovering.load(Ordering::Relaxed)
    }

    /// Sends a request. Never waits.
    pub fn ask(&self, request: FilesRequest) {
        // The thread ends only after `Stop`, which only `stop` sends. A closed channel means that it has panicked.
        let _ = self.requests.send(request);
    }

    /// The next report, if there is one. Never waits.
    pub fn try_report(&self) -> Option<FilesReport> {
        self.reports.try_recv().ok()
    }

    /// The next report; waits at most `timeout`.
    pub fn report(&self, timeout: Duration) -> Option<FilesReport> {
        self.reports.recv_timeout(timeout).ok()
    }

    /// Ends the thread and waits for it.
    pub fn stop(&mut self) {
        let _ = self.requests.send(FilesRequest::Stop);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        self.stop();
    }
}

fn refuse_existing(path: &Path) -> Result<(), StoreError> {
    for path in [path.to_path_buf(), partial_path(path)] {
        if path.exists() {
            return Err(StoreError::Exists(path));
        }
    }
    Ok(())
}

struct OpenSegment {
    info: SegmentInfo,
    file: Arc<File>,
    path: PathBuf,
    sealed_path: PathBuf,
    _lock: Option<file::Lock>,
}

impl OpenSegment {
    /// Writes to a deleted file still succeed. It has no links (unlink(2)).
    fn is_deleted(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0) && !self.path.exists()
    }
}

struct Worker {
    /// Dropped before the lock.
    manifest_writer: Option<manifest_writer::ManifestThread>,
    settings: FilesSettings,
    next_number: u64,
    open: Vec<OpenSegment>,
    wanted: Option<StampSource>,
    outbox: Sender<FilesReport>,
    notify: Option<Notify>,
    /// Segments that a crash or a failed sync left, newest last. They are sealed when there is no request.
    leftovers: Vec<PathBuf>,
    _lock: Option<Arc<file::Lock>>,
    inventory: Inventory,
    index: IndexWriter,
    retention_task: RetentionTask,
    retention: Latest<Retention>,
    /// When the limits are checked again.
    retention_at: i64,
    /// When the next try to make a segment is due.
    retry_at: i64,
    /// The last error of retention. It is logged once, although retention tries again every 5 s.
    trouble: Option<String>,
    /// Log lines from the start.
    start_lines: Vec<String>,
    room: Arc<Room>,
    coverage: Arc<RetainedTime>,
}

impl Worker {
    fn run(&mut self, inbox: &Receiver<FilesRequest>) {
        self.measure_room();
        std::mem::take(&mut self.start_lines).into_iter().for_each(|line| self.tell(FilesReport::Trouble(line)));
        // The first segment comes before recovery, because the capture waits for it.
        let mut wait = if self.notify.is_some() { FIRST_REQUEST } else { RETRY };
        loop {
            let asked = inbox.recv_timeout(wait);
            let idle = asked.is_err();
            match asked {
                Ok(FilesRequest::Next(source)) => {
                    self.wanted = Some(source);
                    self.make_wanted();
                }
                Ok(FilesRequest::Seal { segment, footer, end }) => self.seal(segment, &footer, end),
                Ok(FilesRequest::Abandon(segment)) => self.abandon(segment),
                Ok(FilesRequest::Discard(segment)) => self.discard(segment),
                Ok(FilesRequest::Stop) | Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {}
            }
            wait = self.turn(idle);
        }
        while !self.leftovers.is_empty() {
            self.recover_one();
        }
        self.index.make();
        self.drop_unused();
    }

    /// Does one turn of background work. `idle`: no request came before it. Returns how long to wait for a request.
    fn turn(&mut self, idle: bool) -> Duration {
        let now = clock::monotonic_ns();
        if self.wanted.is_some() && now >= self.retry_at {
            // Delete first: this can free the space that the segment needs.
            self.retain();
            self.make_wanted();
        } else if self.wanted.is_none() && self.index.is_due() {
            // The capture has its first segment by now.
            self.index.make();
        } else if now >= self.retention_at {
            if self.retain() {
                self.retry_at = 0;
            }
        } else if idle && self.wanted.is_none() && !self.leftovers.is_empty() {
            self.recover_one();
        }
        let due = match self.wanted {
            Some(_) => self.retry_at.min(self.retention_at),
            None if !self.leftovers.is_empty() || self.index.is_due() => 0,
            None => self.retention_at,
        };
        Duration::from_nanos((due - clock::monotonic_ns()).clamp(0, RETENTION_NS) as u64)
    }

    /// Deletes segments without blocks. A segment with a block stays, and the next start seals it.
    fn drop_unused(&mut self) {
        for segment in self.open.drain(..) {
            // With a second descriptor: the segment's own may be O_DIRECT, which refuses unaligned reads.
            let used = File::open(&segment.path)
                .map_err(|source| StoreError::io("open", &segment.path, source))
                .and_then(|file| holds_bytes(&file, &segment.path));
            if let Ok(false) = used {
                let _ = fs::remove_file(&segment.path);
            }
        }
    }

    fn tell(&self, report: FilesReport) {
        let Some(notify) = &self.notify else {
            return report.line().iter().for_each(|line| sluice_base::log::warn!("{line}"));
        };
        // At the very end there may be no receiver any more.
        let _ = self.outbox.send(report);
        notify();
    }

    fn make_wanted(&mut self) {
        let Some(source) = self.wanted else { return };
        let created = self.create(source);
        if let Some(guard) = &mut self.retention_task.guard {
            guard.is_starved =
                matches!(&created, Err(StoreError::Io { source, .. }) if fault_of(source) == DiskError::NoSpace);
        }
        match created {
            Ok(report) => {
                self.wanted = None;
                self.tell(report);
            }
            Err(error) => {
                let fault = match &error {
                    StoreError::Io { source, .. } => fault_of(source),
                    _ => DiskError::Io(libc::EIO),
                };
                self.retry_at = clock::monotonic_ns() + RETRY.as_nanos() as i64;
                self.tell(FilesReport::Failed { fault, error: error.to_string() });
            }
        }
    }

    fn create(&mut self, stamp_source: StampSource) -> Result<FilesReport, StoreError> {
        let info = SegmentInfo {
            uuid: uuid::Uuid::new_v4().into_bytes(),
            number: self.next_number,
            created_ns: clock::utc_ns(),
            block_bytes: self.settings.block_bytes,
            stamp_source,
        };
        let sealed_path = match &self.settings.single {
            Some(path) => path.clone(),
            None => self.settings.directory.join(file_list::segment_name(info.number, &info.uuid)),
        };
        let path = partial_path(&sealed_path);
        let mut made = file::create_block_file(&path, self.settings.direct)
            .map_err(|source| StoreError::io("create", &path, source))?;
        if let Err(error) = self.begin(&mut made, &path, &info) {
            // An incomplete segment must not use the space that it lacked.
            let _ = fs::remove_file(&path);
            return Err(error);
        }
        let lock = match self.settings.single {
            Some(_) => file::lock_exclusive(&path).map_err(|source| StoreError::io("lock", &path, source))?,
            None => None,
        };
        self.next_number += 1;
        self.inventory.update_file(&path, clock::monotonic_ns(), false);
        let file = Arc::new(made.file);
        let (direct, preallocated) = (made.direct, made.preallocated_bytes > 0);
        self.open.push(OpenSegment { info, file: file.clone(), path: path.clone(), sealed_path, _lock: lock });
        let grant = SegmentGrant { info, begin: SECTOR_BYTES as u64 };
        Ok(FilesReport::Ready { grant, file, direct, preallocated, path })
    }

    fn begin(&self, made: &mut file::BlockFile, path: &Path, info: &SegmentInfo) -> Result<(), StoreError> {
        let bytes = self.settings.preallocate_bytes;
        let reserve = |source| StoreError::io("reserve space for", path, source);
        if bytes > 0 && file::preallocate(&made.file, bytes).map_err(reserve)? {
            made.preallocated_bytes = bytes;
        }
        write_aligned(&made.file, &info.encode(Format::NEW), 0)
            .and_then(|()| file::sync_data(&made.file))
            .map_err(|source| StoreError::io("write", path, source))?;
        sync_parent(path)
    }

    fn seal(&mut self, number: u64, footer: &[u8], end: u64) {
        let Some(at) = self.open.iter().position(|segment| segment.info.number == number) else {
            return self.tell(FilesReport::Trouble(format!("segment {number} is not open")));
        };
        let segment = self.open.swap_remove(at);
        if end > SECTOR_BYTES as u64 && segment.is_deleted() {
            self.coverage.deleted_open.fetch_add(1, Ordering::Relaxed);
        }
        let sealed_path = segment.sealed_path.clone();
        let result = seal(&segment.file, &segment.path, &sealed_path, footer, end);
        let now = clock::monotonic_ns();
        self.inventory.update_file(&segment.path, now, false);
        self.inventory.update_file(&sealed_path, now, true);
        let (result, description) = match result {
            Ok(()) => (Ok(()), sealed_path.display().to_string()),
            // The writer asks again.
            Err(error) => {
                let fault = seal_fault(&error);
                if fault == DiskError::NoSpace {
                    self.open.push(segment);
                }
                (Err(fault), error.to_string())
            }
        };
        let sealed = result.is_ok();
        self.tell(FilesReport::Sealed { segment: number, result, told: description });
        if sealed {
            self.note_sealed(&sealed_path);
        }
        self.retention_at = now;
    }

    fn abandon(&mut self, number: u64) {
        let Some(at) = self.open.iter().position(|segment| segment.info.number == number) else {
            return self.tell(FilesReport::Trouble(format!("segment {number} is not open")));
        };
        let segment = self.open.swap_remove(at);
        forget_unwritten(&segment.file);

        let told = format!("{}: a sync has failed, so the disk can lack some of its blocks", segment.path.display());
        self.tell(FilesReport::Sealed { segment: number, result: Err(DiskError::Io(libc::EIO)), told });
        // A single file gets its final name only if it is complete.
        if self.settings.single.is_none() {
            self.leftovers.push(segment.path);
        }
    }

    /// Reports open segments that another program has deleted, so that the writer leaves them.
    fn check_open(&self) {
        for segment in self.open.iter().filter(|segment| segment.is_deleted()) {
            let number = segment.info.number;
            if self.coverage.deleted_below.fetch_max(number + 1, Ordering::Relaxed) <= number {
                let path = segment.path.display();
                self.tell(FilesReport::Trouble(format!("another program has deleted the open segment {path}")));
            }
        }
    }

    /// Adds a sealed segment to the files that describe the whole store.
    fn note_sealed(&mut self, path: &Path) {
        self.manifest_writer.iter().for_each(|manifest_writer| manifest_writer.sealed(path));
        self.index.add(path);
        if let Some(guard) = &mut self.retention_task.guard {
            guard.sealed(path);
        }
        if self.settings.single.is_none()
            && let Err(error) = stream_groups::keep_open(&self.settings.directory, path)
        {
            self.tell(FilesReport::Trouble(error.to_string()));
        }
    }

    fn discard(&mut self, number: u64) {
        if let Some(at) = self.open.iter().position(|segment| segment.info.number == number) {
            let segment = self.open.swap_remove(at);
            if let Err(error) = fs::remove_file(&segment.path) {
                self.tell(FilesReport::Trouble(format!("cannot delete {}: {error}", segment.path.display())));
            }
            self.inventory.update_file(&segment.path, clock::monotonic_ns(), false);
        }
    }

    fn recover_one(&mut self) {
        let partial = self.leftovers.remove(0);
        self.coverage.is_recovering.store(true, Ordering::Relaxed);
        let report = match recover(&partial) {
            Ok((path, records, damage)) => {
                self.inventory.update_file(&path, clock::monotonic_ns(), false);
                if records > 0 {
                    self.note_sealed(&path);
                }
                FilesReport::Recovered { path, records, damage }
            }
            Err(error) => FilesReport::Trouble(error.to_string()),
        };
        self.inventory.update_file(&partial, clock::monotonic_ns(), false);
        self.coverage.is_recovering.store(false, Ordering::Relaxed);
        self.tell(report);
    }
}

/// Only ENOSPC of the footer is worth another try. ENOSPC of a sync means that blocks never got their space.
fn seal_fault(error: &StoreError) -> DiskError {
    match error {
        StoreError::Io { what: WRITE_FOOTER, source, .. } => fault_of(source),
        StoreError::Io { source, .. } => DiskError::Io(source.raw_os_error().unwrap_or(libc::EIO)),
        _ => DiskError::Io(libc::EIO),
    }
}

fn fault_of(error: &io::Error) -> DiskError {
    DiskError::from_errno(error.raw_os_error().unwrap_or(libc::EIO))
}

/// The UUID of a segment as text.
pub fn uuid_text(uuid: &[u8; 16]) -> String {
    UuidText(*uuid).to_string()
}
