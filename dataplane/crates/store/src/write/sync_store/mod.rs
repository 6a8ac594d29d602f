//! A store writer that waits for the disk instead of losing records.

mod compressor;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::file::AlignedBuffer;
use sluice_base::sys::io_uring::CoreRing;
use sluice_base::units::StreamId;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::segment::{Framing, Messages, SessionKey};
use sluice_base::wire::tri::RECORD_HEADER_BYTES;

use self::compressor::Compressor;
use crate::coverage::Notes;
use crate::retention::Retention;
use crate::segments::file_list::SEALED_SUFFIX;
use crate::segments::known_runs::KnownFiles;
use crate::segments::scan::Damage;
use crate::write::disk_io::{Disk, StoreIo};
use crate::write::segment_files::{Files, FilesReport, FilesSettings};
use crate::{
    ClockState, Codec, Counters, KnownRuns, LossRange, LostCause, RecordMeta, StampSource, StoreError, StoreWriter,
    SyncPolicy, WriterSettings, stream_key,
};

/// Appends between two readings of the clock: a reading takes about 30 ns, an append 20 ns.
const APPENDS_PER_TICK: u32 = 256;
/// Longest wait for the disk at a time. A result of the disk ends it earlier.
const WAIT: Duration = Duration::from_millis(10);
const FULL: &str = "the file system is full";

/// Settings of a [`SyncStore`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SyncSettings {
    /// Bytes of a block.
    pub block_bytes: usize,
    /// Number of blocks in memory.
    pub blocks_in_flight: usize,
    /// A segment ends before it would exceed this many bytes.
    pub segment_bytes: u64,
    /// Bytes to reserve for a single file; 0: none, because its size is unknown.
    pub single_bytes: u64,
    /// A segment ends this long after its first record, ns.
    pub segment_ns: Option<i64>,
    /// A block is written this long after its first record, ns. It is written in the next call.
    pub flush_ns: i64,
    /// When writes are made durable.
    pub sync: SyncPolicy,
    /// How records are stored.
    pub codec: Codec,
    /// zstd level.
    pub zstd_level: i32,
    /// Write without the page cache, if the file system can do this.
    pub direct: bool,
    /// Write in the background: with io_uring, or with threads if the kernel refuses it.
    pub uring: bool,
    /// The source of the capture times.
    pub stamp_source: StampSource,
    /// The retention limits.
    pub retention: Retention,
    /// How long a call waits for a disk without progress. Then the records count as lost.
    pub patience: Duration,
}

impl Default for SyncSettings {
    fn default() -> SyncSettings {
        let writer = WriterSettings::default();
        SyncSettings {
            block_bytes: writer.block_bytes,
            blocks_in_flight: 8,
            segment_bytes: writer.segment_bytes,
            single_bytes: 0,
            segment_ns: None,
            flush_ns: writer.flush_ns,
            sync: SyncPolicy::Never,
            codec: Codec::None,
            zstd_level: writer.zstd_level,
            direct: false,
            uring: true,
            stamp_source: StampSource::File,
            retention: Retention::default(),
            patience: Duration::from_secs(10),
        }
    }
}

/// The result of a closed store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Closed {
    /// Counters.
    pub counters: Counters,
    /// Lost records.
    pub losses: Vec<LossRange>,
    /// The sealed files.
    pub files: Vec<PathBuf>,
    /// Damage from an earlier crash.
    pub damage: Vec<Damage>,
}

/// A blocking store writer.
pub struct SyncStore {
    path: PathBuf,
    writer: StoreWriter<AlignedBuffer>,
    /// Dropped before `io`, whose files its requests use.
    ring: Option<CoreRing>,
    io: StoreIo,
    now: i64,
    until_tick: u32,
    patience_ns: i64,
    compressor: Option<Compressor>,
    sealed: Vec<PathBuf>,
    damage: Vec<Damage>,
    trouble: Vec<String>,
    closed: bool,
}

impl SyncStore {
    /// Opens a store for writing. `path` is a directory, or one file if it ends in `.tri`. Makes the directory if necessary, and seals
    /// segments that a crash left.
    pub fn create(path: &Path, settings: SyncSettings) -> Result<SyncStore, StoreError> {
        SyncStore::create_after(path, settings, |_| ())
    }

    /// As [`SyncStore::create`]. `read` sees the files of the directory under its lock, before the first write.
    pub(crate) fn create_after(
        path: &Path,
        settings: SyncSettings,
        read: impl FnOnce(&KnownFiles),
    ) -> Result<SyncStore, StoreError> {
        let single = path.to_str().is_some_and(|text| text.ends_with(SEALED_SUFFIX)) && !path.is_dir();
        let files_settings = FilesSettings {
            directory: if single { path.parent().unwrap_or(Path::new("")).into() } else { path.into() },
            single: single.then(|| path.into()),
            preallocate_bytes: if single { settings.single_bytes } else { settings.segment_bytes },
            block_bytes: settings.block_bytes as u32,
            direct: settings.direct,
            retention: settings.retention,
        };
        let buffers = AlignedBuffer::pool(settings.blocks_in_flight, settings.block_bytes)
            .map_err(|source| StoreError::io("reserve block memory for", path, source))?;
        let ring = if settings.uring { make_ring(&buffers) } else { None };
        let (files, arrival_first) = Files::start(files_settings, Box::new(|| ()), read)?;
        let writer_settings = WriterSettings {
            block_bytes: settings.block_bytes,
            flush_ns: settings.flush_ns,
            segment_bytes: if single { u64::MAX } else { settings.segment_bytes },
            segment_ns: settings.segment_ns,
            sync: settings.sync,
            codec: settings.codec,
            zstd_level: settings.zstd_level,
            arrival_first,
            single,
            ..WriterSettings::default()
        };
        let mut writer = StoreWriter::new(writer_settings, buffers).with_loss_records();
        let now = clock::monotonic_ns();
        let tai_offset_s = clock::tai_offset_seconds() as i16;
        writer.set_clock(ClockState { stamp_source: settings.stamp_source, epoch: 0, tai_offset_s }, now);
        let mut store = SyncStore {
            path: path.into(),
            writer,
            io: StoreIo::new(files),
            ring,
            now,
            until_tick: APPENDS_PER_TICK,
            patience_ns: settings.patience.as_nanos() as i64,
            compressor: None,
            sealed: Vec::new(),
            damage: Vec::new(),
            trouble: Vec::new(),
            closed: false,
        };
        store.first_segment()?;
        Ok(store)
    }

    /// Waits for the first segment, so that `create` can return an error for a wrong path or a full disk.
    fn first_segment(&mut self) -> Result<(), StoreError> {
        // One step only asks. A second one could take the answer, and the loop would then wait for nothing.
        let mut events = Vec::new();
        let step =
            self.io.step(&mut self.writer, &mut Disk::Plain, self.now, &mut |report| events.extend(file_event(report)));
        step.map_err(|source| StoreError::io("write", &self.path, source))?;
        events.into_iter().for_each(|event| self.keep(event));
        loop {
            match self.io.files().report(Duration::from_secs(60)) {
                Some(FilesReport::Failed { error, .. }) => {
                    return Err(StoreError::Unsupported(error));
                }
                Some(report) => {
                    let ready = matches!(report, FilesReport::Ready { .. });
                    self.take(report);
                    if ready {
                        return Ok(());
                    }
                }
                None => {
                    return Err(StoreError::Unsupported("the thread for the store's files does not respond".into()));
                }
            }
        }
    }

    /// Lets a second thread compress the blocks. A full block is then written in a later call, so the input must not pause.
    #[doc(hidden)]
    pub fn pack_on_thread(&mut self) {
        let settings = self.writer.settings();
        if settings.codec == Codec::Zstd && self.compressor.is_none() {
            self.compressor = self.writer.new_packer().ok().and_then(Compressor::start);
        }
    }

    /// Registers a stream under the key of its session and run.
    pub fn stream_begin(&mut self, stream: StreamId, session: &SessionKey, run: u32) {
        self.writer.stream_begin(stream, &stream_key(session, run));
    }

    /// Registers a stream under any key.
    pub fn stream_begin_key(&mut self, stream: StreamId, key: &str) {
        self.writer.stream_begin(stream, key);
    }

    /// Sets the source of the capture times of all later records. `epoch` grows when the wall clock is set.
    pub fn set_clock(&mut self, stamp_source: StampSource, epoch: u8) {
        let tai_offset_s = clock::tai_offset_seconds() as i16;
        self.writer.set_clock(ClockState { stamp_source, epoch, tai_offset_s }, self.now);
    }

    /// As [`StoreWriter::set_envelope`].
    #[inline(always)]
    #[doc(hidden)]
    pub fn set_envelope(&mut self, envelope: Option<&Envelope<'_>>) {
        self.writer.set_envelope(envelope);
    }

    /// Begins a new clock epoch if this packet shows a step back. [`SyncStore::append_run`] does so itself.
    #[doc(hidden)]
    pub fn watch_time(&mut self, meta: &RecordMeta) {
        self.writer.watch_time(meta, self.now);
    }

    /// Appends one record. Waits for a free block.
    pub fn append(&mut self, meta: &RecordMeta, body: &[u8]) -> Result<(), StoreError> {
        if !self.writer.has_room(body.len()) {
            self.wait_for(|writer| writer.has_room(body.len()))?;
        }
        let _counted = self.writer.append(meta, body, self.now);
        self.until_tick = self.until_tick.saturating_sub(1);
        if self.until_tick == 0 || self.writer.has_ops() {
            self.tick()?;
        }
        Ok(())
    }

    /// Appends the `count` messages of a packet, the first with `meta.sequence`. Waits for free blocks.
    #[inline]
    pub fn append_run(
        &mut self,
        meta: &RecordMeta,
        count: u32,
        framing: Framing,
        block: &[u8],
    ) -> Result<(), StoreError> {
        // With record headers, very short messages need seventeen times their size.
        let bytes = block.len() + count as usize * RECORD_HEADER_BYTES;
        let half_bytes = self.writer.settings().block_bytes / 2;
        let blocks = if bytes < half_bytes { 2 } else { 2 + bytes / half_bytes };
        if self.writer.free_blocks() < blocks {
            if blocks > self.writer.blocks() {
                return self.append_each(meta, framing, block);
            }
            self.wait_for(|writer| writer.free_blocks() >= blocks)?;
        }
        let free_blocks = self.writer.free_blocks();
        let _counted = self.writer.append_run(meta, count, framing, block, self.now);
        self.until_tick = self.until_tick.saturating_sub(1);
        // A block that waits for compression has no operation yet, and lanes do not count towards the tick.
        if self.until_tick == 0 || self.writer.has_ops() || self.writer.free_blocks() < free_blocks {
            self.tick()?;
        }
        Ok(())
    }

    /// The open block, for the lanes of an arbiter with these streams. The record after a full block needs [`SyncStore::append_run`].
    #[cfg(feature = "cli")]
    #[inline]
    #[doc(hidden)]
    pub fn lend(&mut self, streams: std::ops::Range<usize>) -> Option<sluice_base::wire::tri::fill::loan::Loan<'_>> {
        self.writer.lend(streams, sluice_base::units::CaptureClock::Recorder)
    }

    fn append_each(&mut self, meta: &RecordMeta, framing: Framing, block: &[u8]) -> Result<(), StoreError> {
        for (sequence, body) in (meta.sequence..).zip(Messages::new(block, framing)) {
            self.append(&RecordMeta { sequence, ..*meta }, body)?;
        }
        Ok(())
    }

    /// Longest body that a block can hold. A longer record would count as lost.
    pub fn body_bytes_max(&self) -> usize {
        self.writer.body_bytes_max()
    }

    /// For the inbox.
    pub(crate) fn writer_and_notes(&mut self) -> (&mut StoreWriter<AlignedBuffer>, &Arc<Notes>) {
        (&mut self.writer, self.io.files().notes())
    }

    pub(crate) fn tick(&mut self) -> Result<(), StoreError> {
        self.until_tick = APPENDS_PER_TICK;
        self.now = clock::monotonic_ns();
        self.writer.on_tick(self.now);
        self.drive()
    }

    /// Writes all records to the file, and waits for this. Does not wait for the disk.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        self.now = clock::monotonic_ns();
        self.writer.flush(self.now);
        self.wait_for(|writer| writer.in_flight_data() == 0 && !writer.has_ops() && !writer.wants_compress())
    }

    /// The counters so far.
    pub fn counters(&self) -> Counters {
        self.writer.counters()
    }

    /// The path of the store.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Damage from an earlier crash.
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    /// The runs and raw frames that the store had when it was opened.
    pub fn known_runs(&self) -> &KnownRuns {
        self.io.known_runs()
    }

    /// The way to the manifest.
    #[doc(hidden)]
    pub fn notes(&mut self) -> &Notes {
        self.io.files().notes()
    }

    /// Warnings of the file thread.
    pub fn trouble(&self) -> &[String] {
        &self.trouble
    }

    /// Writes the rest, seals the segment, and returns the result.
    pub fn close(mut self) -> Result<Closed, StoreError> {
        self.now = clock::monotonic_ns();
        self.closed = true;
        self.writer.close(self.now);
        if let Err(error) = self.wait_for(StoreWriter::is_closed) {
            self.now = clock::monotonic_ns();
            self.writer.give_up(self.now);
            self.trouble.push(error.to_string());
            self.wait_for(StoreWriter::is_closed)?;
        }
        self.io.files().notes().final_progress(|progress| self.writer.note_progress(progress));
        self.io.files().stop();
        while let Some(report) = self.io.files().try_report() {
            self.note(&report);
        }
        let losses = self.writer.losses();
        if losses.data_records() > 0 {
            let causes = LostCause::ALL.into_iter().filter(|&cause| losses.count(cause).data_records > 0);
            let message = |cause: LostCause| if cause == LostCause::NoSpace { FULL } else { cause.label() };
            return Err(StoreError::Lost {
                path: self.path.clone(),
                records: losses.data_records(),
                cause: causes.map(message).collect::<Vec<_>>().join(", "),
            });
        }
        if self.writer.counters().failed_seals > 0 {
            return Err(StoreError::Unsupported(self.trouble.join("; ")));
        }
        Ok(Closed {
            counters: self.writer.counters(),
            losses: losses.ranges().to_vec(),
            files: std::mem::take(&mut self.sealed),
            damage: std::mem::take(&mut self.damage),
        })
    }

    /// Runs the disk operations until `done`, or until there was no progress for the store's time limit.
    fn wait_for(&mut self, done: impl Fn(&StoreWriter<AlignedBuffer>) -> bool) -> Result<(), StoreError> {
        let mut seen = self.progress();
        let mut since = clock::monotonic_ns();
        loop {
            self.now = clock::monotonic_ns();
            self.writer.on_tick(self.now);
            self.drive()?;
            if done(&self.writer) {
                return Ok(());
            }
            if self.compressor.as_mut().is_some_and(|compressor| compressor.wait(&mut self.writer, self.now)) {
                since = clock::monotonic_ns();
                continue;
            }
            // A seal waits behind the recovery of a crash's segment, which reads that whole file.
            if self.progress() != seen || self.io.files().is_recovering() {
                seen = self.progress();
                since = self.now;
            } else if self.now - since > self.patience_ns {
                let cause = if self.writer.is_full() { FULL } else { "the disk does not respond" };
                let records = self.writer.in_flight_data();
                return Err(StoreError::Lost { path: self.path.clone(), records, cause: cause.into() });
            }
            self.sleep()?;
        }
    }

    fn progress(&self) -> (Counters, u64) {
        (
            Counters { retried_writes: 0, retried_seals: 0, ..self.writer.counters() },
            self.writer.active_segment().unwrap_or(0),
        )
    }

    /// Sleeps until an operation completes, a report arrives, or [`WAIT`] is over.
    fn sleep(&mut self) -> Result<(), StoreError> {
        if self.io.outstanding() > 0
            && let Some(ring) = &mut self.ring
        {
            return ring.submit_and_wait(Some(WAIT)).map_err(|source| StoreError::io("write", &self.path, source));
        }
        if let Some(report) = self.io.files().report(WAIT) {
            self.take(report);
        }
        Ok(())
    }

    fn drive(&mut self) -> Result<(), StoreError> {
        match &mut self.compressor {
            Some(compressor) => compressor.exchange(&mut self.writer, self.now),
            None => while self.writer.compress_step(self.now) {},
        }
        loop {
            let mut reports = Vec::new();
            let mut disk = match &mut self.ring {
                Some(ring) => Disk::Ring(ring),
                None => Disk::Plain,
            };
            let step = self.io.step(&mut self.writer, &mut disk, self.now, &mut |report| {
                reports.push(file_event(report));
            });
            let mut moved = step.map_err(|source| StoreError::io("write", &self.path, source))?;
            if let Some(ring) = &mut self.ring {
                ring.submit().map_err(|source| StoreError::io("write", &self.path, source))?;
                while let Some(completion) = ring.next_completion() {
                    self.io.complete(&mut self.writer, completion.user_data, completion.result, self.now);
                    moved += 1;
                }
            }
            reports.into_iter().flatten().for_each(|event| self.keep(event));
            if moved == 0 {
                self.io.files().notes().progress(|progress| self.writer.note_progress(progress));
                return Ok(());
            }
        }
    }

    fn take(&mut self, report: FilesReport) {
        let mut kept = None;
        self.io.take(&mut self.writer, report, self.now, &mut |report| kept = file_event(report));
        if let Some(event) = kept {
            self.keep(event);
        }
    }

    fn note(&mut self, report: &FilesReport) {
        if let Some(event) = file_event(report) {
            self.keep(event);
        }
    }

    fn keep(&mut self, event: FileEvent) {
        match event {
            FileEvent::Sealed(path) => self.sealed.push(path),
            FileEvent::Damage(damage) => self.damage.extend(damage),
            // A full disk causes the same message five times a second.
            FileEvent::Trouble(text) if self.trouble.last() == Some(&text) => {}
            FileEvent::Trouble(text) => self.trouble.push(text),
        }
    }
}

impl Drop for SyncStore {
    /// Without `close`, it waits for requests in the kernel, because their memory and files are freed next. It seals nothing.
    fn drop(&mut self) {
        if self.closed {
            return;
        }
        let until = clock::monotonic_ns() + self.patience_ns;
        while self.io.outstanding() > 0 && clock::monotonic_ns() < until {
            let Some(ring) = &mut self.ring else { break };
            if ring.submit_and_wait(Some(WAIT)).is_err() {
                break;
            }
            while let Some(completion) = ring.next_completion() {
                self.io.complete(&mut self.writer, completion.user_data, completion.result, self.now);
            }
        }
    }
}

enum FileEvent {
    Sealed(PathBuf),
    Damage(Vec<Damage>),
    Trouble(String),
}

fn file_event(report: &FilesReport) -> Option<FileEvent> {
    match report {
        FilesReport::Sealed { result: Ok(()), told: description, .. } => Some(FileEvent::Sealed(description.into())),
        FilesReport::Sealed { told: description, .. } => Some(FileEvent::Trouble(description.clone())),
        FilesReport::Recovered { damage, .. } => Some(FileEvent::Damage(damage.clone())),
        FilesReport::Failed { error, .. } => Some(FileEvent::Trouble(error.clone())),
        FilesReport::Trouble(text) => Some(FileEvent::Trouble(text.clone())),
        FilesReport::Ready { .. } | FilesReport::Removed(_) => None,
    }
}

/// A ring for the blocks. `None` if it gets no descriptor or no thread: then plain system calls are used.
fn make_ring(buffers: &[AlignedBuffer]) -> Option<CoreRing> {
    let mut ring = CoreRing::new((buffers.len() * 2).max(8) as u32).ok()?;
    ring.register_blocks(buffers).ok()?;
    ring.enable(&[], 0).ok()?;
    Some(ring)
}
