//! The ledger archive: stores the latest ledgers in segment files, and reads them for replays.
//!
//! The [`ArchiveWriter`] decides what is written and deleted, one operation at a time. Threads do all disk work: a core never waits
//! for a disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sluice_base::sync::latest::Latest;
use sluice_base::sys::file::{self, Lock};
use sluice_base::sys::io_uring::{CoreRing, SharedBytes};
use sluice_base::sys::modes;

use super::archive::format::{Bounds, LedgerFacts, Run, SOURCE_BYTES_MAX};
use super::archive::writer::{ArchiveWriter, DiskError, WriterCounters, WriterSettings};
use super::buffer::{LedgerBuffer, Replay, StoredLedger};
use super::encode::message::Encoded;
use super::ranges::Ranges;

mod aside;
mod damage;
mod directory;
mod disk;
pub(crate) mod fill;
pub mod format;
mod frames;
mod full_disk;
pub(crate) mod history;
pub(crate) mod index;
pub(crate) mod inventory;
mod operation;
mod reader;
mod reads;
pub(crate) mod room;
mod run;
mod sample;
mod take_back;
mod wall_clock;
pub mod writer;

use damage::DamageList;
use directory::Survey;
pub use directory::{
    DirectoryError, IncompleteRecord, OpenMode, UnreadableFile, directory_of, number_of, sealed_ledgers, segment_name,
};
use disk::{Disk, DiskResult};
pub use frames::StoredFrames;
use history::History;
pub use index::INDEX_BYTES_PER_LEDGER;
use inventory::Inventory;
pub use reader::watch::Watch;
pub use reader::{ReadError, Reader};
use reads::Reads;
pub use reads::{LostLedger, OUTSIDE_BYTES_MAX, ReadCounters};
use room::Refusal;
use run::are_different;
use sample::{Sampled, Sampler};
pub use take_back::{TakeBackError, take_back};

/// How many tags of completions an archive uses, from [`ArchivePort::tag`] on.
pub const ARCHIVE_TAGS: u64 = 1;

/// Bytes of a ledger that are hashed in one turn before it is written: a chunk, some 15 µs.
const HASH_BYTES: u64 = 256 << 10;

/// Longest wait for each result of the disk while the last loss is recorded.
const LAST_WAIT: Duration = Duration::from_secs(1);

/// The source of imported ledgers. Any source of the same network can continue after them, because a network has one history.
pub const IMPORTED: &str = "import";

impl SharedBytes for Encoded {
    fn bytes(&self) -> &[u8] {
        self.frame()
    }
}

/// How a directory is opened.
#[derive(Clone, Debug)]
pub struct ArchiveSettings {
    /// The directory of the segments, see [`directory_of`]. It is made if it does not exist.
    pub directory: PathBuf,
    /// How ledgers are stored.
    pub keeper: WriterSettings,
    /// Description of the source, at most [`SOURCE_BYTES_MAX`] bytes.
    pub source: String,
    /// The network; zeros if the source does not know it.
    pub network: [u8; 8],
    /// The first ledger of the source; 0 if it is not known yet.
    pub start: u32,
    /// Delete ledgers of another source or network. Otherwise they are an error.
    pub reset: bool,
}

/// Why an archive cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// It cannot be read.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// Another process has it.
    #[error("{directory} is in use by another sluice process: stop that process, or set another data_dir", directory = .0.display())]
    Locked(PathBuf),
    /// It belongs to another source or network.
    #[error(
        "{directory}: has ledgers {oldest} to {latest} of {found}, but the configuration has {asked}: set another data_dir, or delete \
         these ledgers with reset = true (--reset) or `sluice ledger reset`",
        directory = .directory.display()
    )]
    Another {
        /// The directory.
        directory: PathBuf,
        /// The oldest ledger there.
        oldest: u32,
        /// The latest.
        latest: u32,
        /// Source and network found.
        found: String,
        /// The configured source and network.
        asked: String,
    },
    /// The source's description is too long.
    #[error("a source's description has {0} bytes: at most {SOURCE_BYTES_MAX}")]
    SourceBytes(usize),
}

/// How an archive began.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ArchiveStart {
    /// Without ledgers.
    New,
    /// The source continues after the stored ledgers.
    GoesOn,
    /// The source does not continue after the stored ledgers: they are deleted. Real ledgers only with [`ArchiveSettings::reset`].
    Reset {
        /// Their run.
        found: Run,
        /// The latest of them.
        latest: u32,
    },
}

/// Result of [`Archive::open`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Opened {
    /// How the archive began.
    pub began: ArchiveStart,
    /// Complete ledgers that are not served: others are missing between them and the latest.
    pub left_out: u64,
    /// Incomplete last records, which were cut.
    pub torn: Vec<IncompleteRecord>,
    /// Files with a segment's name that cannot be read as one, or that contradict the other ledgers.
    pub unreadable: Vec<UnreadableFile>,
}

/// The core's resources for a call of the archive.
pub struct ArchivePort<'a> {
    /// The core's ring.
    pub ring: &'a mut CoreRing,
    /// The ledgers that are served.
    pub hub: &'a mut LedgerBuffer,
    /// The `user_data` of the first of [`ARCHIVE_TAGS`] tags.
    pub tag: u64,
    /// Monotonic ns.
    pub now: i64,
    /// UTC, ns.
    pub utc_ns: i64,
}

/// See the module's documentation.
pub struct Archive {
    run: Run,
    /// With `reset`: the configured source and network. The next run has them.
    configured: Option<(String, [u8; 8])>,
    damage: DamageList,
    history: History,
    writer: ArchiveWriter,
    bounds: Latest<Bounds>,
    disk: Disk,
    /// A thread does an operation of the writer.
    writing: bool,
    has_node: bool,
    reads: Reads,
    /// Only a server has one, until it has warned.
    sampler: Option<Sampler>,
    /// After [`Archive::give_up`]: the open segment, and the end of its records.
    given_up: Option<(u64, u64)>,
    /// Below `disk`, so that its threads have ended before another process can write here.
    _lock: Lock,
}

impl Archive {
    /// Opens or makes a directory, and decides whether the source continues its run. Blocks.
    ///
    /// # Errors
    /// See [`ArchiveError`].
    pub fn open(settings: &ArchiveSettings, purpose: Purpose, utc_ns: i64) -> Result<(Archive, Opened), ArchiveError> {
        let directory = settings.directory.as_path();
        if settings.source.len() > SOURCE_BYTES_MAX {
            return Err(ArchiveError::SourceBytes(settings.source.len()));
        }
        modes::create_top_folder(directory).map_err(directory::at(directory))?;
        let lock = file::lock_exclusive(directory).map_err(directory::at(directory))?;
        let lock = lock.ok_or_else(|| ArchiveError::Locked(directory.into()))?;
        let mode = if purpose == Purpose::OnlyRead { OpenMode::Read } else { OpenMode::Write };
        let Survey { mut segments, inventory, suspects, torn, unserved, next_number, .. } =
            Survey::of(directory, mode, 0)?;
        let epoch = segments.iter().map(|segment| segment.header.run.epoch).max().unwrap_or(0);
        let decision = decide(settings, purpose, &inventory, epoch)?;
        if purpose == Purpose::OnlyRead {
            // The writer neither seals nor deletes a segment that it does not know.
            segments.clear();
        }
        let bounds = settings.keeper.bounds.for_ledgers(inventory.latest.is_some());
        if decision.began == ArchiveStart::GoesOn
            && let Some(warning) = writer::retention_warning(&inventory.records, &bounds, utc_ns)
        {
            sluice_base::log::warn!("retention {warning}");
        }
        let (mut latest, mut damaged) = (inventory.latest, inventory.damaged.clone());
        let (mut writer, kept) =
            ArchiveWriter::open(segments, inventory, decision.run.clone(), settings.keeper, utc_ns);
        writer.allow_batches();
        writer.numbers_from(next_number);
        let mut unreadable = unserved;
        if matches!(decision.began, ArchiveStart::Reset { .. }) {
            unreadable.retain(|file| survives_reset(file, &writer));
            writer.reset(decision.run.clone());
            latest = None;
            damaged = Ranges::default();
        }
        let history = History::new(directory, writer.records().ranges().clone(), latest);
        history.show_opened(
            unreadable.clone(),
            decision.run.network,
            are_different(&decision.run.network, &settings.network),
        );
        if latest.is_some() && settings.reset && purpose == Purpose::Serve(Numbering::Generated) {
            history.request_reset();
        }
        let samples =
            cfg!(feature = "check-xdr") && matches!(purpose, Purpose::Serve(Numbering::Own) | Purpose::OnlyRead);
        let sampler =
            samples.then(|| Sampler::new(if latest.is_some() { history.ranges() } else { Ranges::default() }));
        let opened = Opened { began: decision.began, left_out: kept.left_out, torn, unreadable };
        let mut archive = Archive {
            run: decision.run,
            configured: settings.reset.then(|| (settings.source.clone(), settings.network)),
            damage: DamageList::new(suspects),
            history,
            writer,
            bounds: Latest::new(settings.keeper.bounds),
            disk: Disk::new(directory).map_err(directory::at(directory))?,
            writing: false,
            has_node: false,
            reads: Reads::default(),
            sampler,
            given_up: None,
            _lock: lock,
        };
        archive.set_damaged(&damaged);
        archive.show_written();
        Ok((archive, opened))
    }

    /// The places of the stored ledgers, ascending.
    pub fn stored(&self) -> impl Iterator<Item = StoredLedger> + '_ {
        self.writer.stored()
    }

    /// Shows other threads the changes of the index. Returns false if a later turn must do it.
    fn show_written(&mut self) -> bool {
        self.writer.show_changes(|records, changed| self.history.try_show_written(records, changed, self.run.network))
    }

    /// The directory.
    pub fn directory(&self) -> &Path {
        self.disk.directory()
    }

    /// The stored history for other threads. The owner of the [`LedgerBuffer`] keeps it current.
    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The source is a node: its live ledgers are synced at once. It syncs its own state within ms, and never writes that ledger again.
    pub(crate) fn follow_node(&mut self) {
        self.has_node = true;
    }

    /// Whether every offered ledger is written.
    pub(crate) fn is_idle(&self) -> bool {
        self.writer.is_idle()
    }

    /// Takes back ledgers that were just added in ascending order. The archive must be idle.
    pub(crate) fn withdraw(&mut self, ledgers: &mut LedgerBuffer, first: u32, last: u32) {
        self.writer.withdraw(first, last);
        (first..=last).for_each(|sequence| ledgers.remove(sequence));
        self.history.forget(first, last);
        self.show_written();
    }

    /// The bounds. A change takes effect with the next turn.
    pub fn bounds(&self) -> Latest<Bounds> {
        self.bounds.clone()
    }

    /// The run of new ledgers.
    pub fn run(&self) -> &Run {
        &self.run
    }

    /// Takes a completed ledger; [`LedgerBuffer::end`] returned its frames.
    pub fn offer(&mut self, facts: LedgerFacts, replay: Replay) {
        self.writer.offer(facts, replay);
    }

    /// The source does not continue after the stored ledgers: deletes them, and begins another run with ledger `start`. A relay
    /// gives the `id` of its upstream's run. To be called before [`LedgerBuffer::begin`].
    pub fn reset(&mut self, id: Option<[u8; 16]>, network: Option<[u8; 8]>, start: u32) {
        if let Some(configured) = self.configured.take() {
            (self.run.source, self.run.network) = configured;
        }
        let mut unserved = self.history.unserved();
        unserved.retain(|file| survives_reset(file, &self.writer));
        self.history.show_opened(unserved, [0; 8], false);
        self.set_damaged(&Ranges::default());
        self.run.id = id.unwrap_or_else(|| uuid::Uuid::new_v4().into_bytes());
        self.run.network = network.unwrap_or(self.run.network);
        self.run.epoch += 1;
        self.run.start = start;
        self.writer.reset(self.run.clone());
        self.reads.forget();
    }

    /// Takes the threads' results, and gives them work. Returns how many of both.
    pub fn turn(&mut self, port: &mut ArchivePort<'_>) -> usize {
        let count = self.advance(port.hub, Duration::ZERO, port.now, port.utc_ns);
        self.disk.threads.wake(port.ring, port.tag);
        count
    }

    /// As [`Archive::turn`], but begins no write.
    pub fn turn_reads(&mut self, port: &mut ArchivePort<'_>) -> usize {
        let count = self.settle(port.hub, Duration::ZERO, port.now, port.utc_ns);
        let count = count + self.reads.turn(&mut self.disk, port.hub, port.now);
        self.disk.threads.wake(port.ring, port.tag);
        count
    }

    /// Takes a completion with the archive's tag: a thread has a result for the next turn.
    pub fn complete(&mut self, _port: &mut ArchivePort<'_>, _tag: u64, _result: i32) {
        self.disk.threads.woken();
    }

    /// A turn without a ring. If there is nothing to do, it waits for a result, at most `wait`.
    pub(crate) fn advance(&mut self, ledgers: &mut LedgerBuffer, wait: Duration, now: i64, utc_ns: i64) -> usize {
        let mut count = self.settle(ledgers, Duration::ZERO, now, utc_ns);
        self.writer.set_bounds(**self.bounds.look(), ledgers, now, utc_ns);
        self.writer.set_syncs_at_once(self.has_node && self.history.backlog().is_live());
        // Also during an operation: the writer then returns none, but releases the memory of deleted ledgers.
        if !self.writing && self.writer.prepare(ledgers, HASH_BYTES) {
            count += 1;
        } else if let Some(op) = self.writer.poll(ledgers, now) {
            self.disk.begin(op, self.writer.oldest_segment());
            self.writing = true;
            count += 1;
        }
        if self.damage.ledgers().bounds().is_some_and(|(oldest, _)| oldest < self.writer.kept_from()) {
            self.set_damaged(&self.damage.ledgers().clone());
        }
        if let Some(damaged) = self.damage.begin_save() {
            let directory = self.directory().to_path_buf();
            self.disk.threads.run(move || DiskResult::Saved(damage::save(&directory, &damaged)));
        }
        count += self.reads.turn(&mut self.disk, ledgers, now);
        // A writer without an open segment has ended, or has not begun.
        if self.show_written()
            && let Some(unseen) = self.sampler.as_mut().and_then(|sampler| sampler.begin(now, self.writer.is_drained()))
        {
            let history = self.history.clone();
            self.disk.threads.run(move || DiskResult::Sampled(sample::take(&history, &unseen)));
        }
        if count == 0 && !wait.is_zero() { self.settle(ledgers, wait, now, utc_ns) } else { count }
    }

    /// Takes the threads' results; waits for the first one at most `wait`.
    fn settle(&mut self, ledgers: &mut LedgerBuffer, mut wait: Duration, now: i64, utc_ns: i64) -> usize {
        let mut count = 0;
        for (stored, loss) in self.history.take_reported() {
            self.reads.lose(ledgers, self.writer.records(), stored, &loss);
            count += 1;
        }
        self.list_damage();
        if let Some(reply) = self.history.room().take_request() {
            match self.deletable() {
                Ok(segment) => self.disk.measure(segment, reply),
                Err(refusal) => _ = reply.try_send(Err(refusal)),
            }
        }
        while let Some(done) = self.disk.threads.next(std::mem::take(&mut wait)) {
            match done {
                DiskResult::Read(read, file) => {
                    self.reads.on_read(&mut self.disk, ledgers, self.writer.records(), read, file);
                    self.list_damage();
                }
                DiskResult::Operation { result, may_delete } => {
                    let result =
                        result.map(|open| open.into_iter().for_each(|(n, file)| self.disk.hold_writable(n, file)));
                    let may_delete = may_delete && self.deletable() != Err(Refusal::Floor);
                    self.written(result, may_delete, ledgers, now, utc_ns);
                }
                DiskResult::Saved(result) => self.damage.on_saved(result),
                DiskResult::Measured { segment, freed, reply } => {
                    // Retention may have deleted it meanwhile.
                    if freed.is_ok() && self.deletable() == Ok(segment) {
                        self.writer.make_room(ledgers);
                    }
                    let _ = reply.try_send(freed.map_err(Refusal::Other));
                }
                DiskResult::Sampled(Sampled::Lacking) => self.sampler = None,
                DiskResult::Sampled(Sampled::NothingFound { bytes }) => {
                    self.sampler.iter_mut().for_each(|sampler| sampler.pause(now, bytes));
                }
            }
            count += 1;
        }
        self.show_written();
        count
    }

    /// The segment that a request for room would delete.
    fn deletable(&self) -> Result<u64, Refusal> {
        match self.writer.oldest_closed() {
            Some((_, last)) if !self.history.room().allows(self.writer.kept_from(), last) => Err(Refusal::Floor),
            Some((segment, _)) if self.writer.oldest_segment() == Some(segment) => Ok(segment),
            _ => Err(Refusal::Other("the oldest segment is still being written")),
        }
    }

    /// Adds the ledgers that could not be read to the list of damage.
    fn list_damage(&mut self) {
        if self.reads.damaged.is_empty() {
            return;
        }
        let mut damaged = self.damage.ledgers().clone();
        for sequence in self.reads.damaged.drain(..) {
            self.writer.forget(sequence);
            damaged.insert(sequence, sequence);
        }
        self.set_damaged(&damaged);
    }

    /// Replaces the list of damage. Ledgers that retention has passed leave it.
    fn set_damaged(&mut self, damaged: &Ranges) {
        self.damage.set(damaged.within(self.writer.kept_from(), u32::MAX));
        self.history.show_damaged(self.damage.ledgers());
    }

    /// Gives the writer the result of its operation.
    fn written(
        &mut self,
        result: Result<(), DiskError>,
        may_delete: bool,
        ledgers: &mut LedgerBuffer,
        now: i64,
        utc_ns: i64,
    ) {
        self.writing = false;
        if let (Err(_), Some((segment, end))) = (result, self.given_up) {
            // The disk had no room for the segment's table either: it can be read without one.
            self.disk.cut(segment, end);
        }
        let records = self.writer.on_done(result, may_delete, ledgers, now, utc_ns);
        if records.is_empty() {
            return;
        }
        let written = || records.iter().map(|record| record.stored.sequence);
        if let Some(sampler) = self.sampler.as_mut().filter(|_| ledgers.is_real()) {
            written().for_each(|sequence| sampler.note_written(sequence));
        }
        self.damage.retry();
        if written().any(|sequence| self.damage.ledgers().contains(sequence)) {
            self.set_damaged(&self.damage.ledgers().minus(&written().collect()));
        }
    }

    /// Frames of a stored ledger from number `frame` on, as many as one read holds. `None`: a thread reads them, and
    /// [`Archive::next_read`] returns them with `waiter`. A waiter has one read at a time.
    pub fn read(
        &mut self,
        port: &mut ArchivePort<'_>,
        stored: StoredLedger,
        frame: u32,
        waiter: u64,
    ) -> Option<Result<Arc<StoredFrames>, LostLedger>> {
        let answer = self.reads.read(&mut self.disk, port.hub, stored, frame, waiter);
        self.disk.threads.wake(port.ring, port.tag);
        answer
    }

    /// The next result of a read, and its waiter, which may have left.
    pub fn next_read(&mut self) -> Option<(u64, Result<Arc<StoredFrames>, LostLedger>)> {
        self.reads.next_done()
    }

    /// When the next turn is due without a new ledger or completion (monotonic ns).
    pub fn deadline(&self) -> Option<i64> {
        [self.writer.deadline(), self.reads.deadline()].into_iter().flatten().min()
    }

    /// See [`ArchiveWriter::keep_when_full`].
    pub fn keep_when_full(&mut self) {
        self.writer.keep_when_full();
    }

    /// Drops the unwritten ledgers, and cuts the part of the first one that a full disk took. Returns their number and their bytes.
    /// Blocks.
    pub fn give_up(&mut self) -> (u64, u64) {
        let dropped = self.writer.give_up();
        // A thread may be writing.
        if let Some((segment, end)) = self.writer.open_end().filter(|_| !self.writing) {
            self.given_up = Some((segment, end));
            self.disk.cut(segment, end);
        }
        dropped
    }

    /// No more ledgers come: the unwritten ones are written, made durable and sealed.
    pub fn drain(&mut self) {
        self.damage.retry();
        self.writer.drain();
    }

    /// The server ends: records the real ledgers after the last written one. No gap would show them. Blocks.
    pub(crate) fn record_loss(&mut self, ledgers: &LedgerBuffer) {
        let (oldest, last) = ledgers.bounds();
        let first = self.writer.latest().map_or(oldest, |written| written.saturating_add(1));
        if !ledgers.is_real() || self.writer.waiting() == 0 || !(1..=last).contains(&first) {
            return;
        }
        let directory = self.directory().to_path_buf();
        self.disk.threads.run(move || DiskResult::Saved(damage::save_lost(&directory, (first, last))));
        while self.disk.threads.unfinished() > 0
            && let Some(done) = self.disk.threads.next(LAST_WAIT)
        {
            if let DiskResult::Saved(Err(error)) = done {
                sluice_base::log::warn!("the loss of ledgers {first} to {last} is not recorded: {error}");
            }
        }
    }

    /// Whether that is done, and the threads have nothing to do.
    pub fn is_drained(&self) -> bool {
        let is_sampled = !self.sampler.as_ref().is_some_and(Sampler::has_unseen);
        self.writer.is_drained() && is_sampled && !self.damage.is_due() && self.disk.threads.unfinished() == 0
    }

    /// The latest ledger that is durable; see [`ArchiveWriter::durable`].
    pub fn durable(&self) -> Option<u32> {
        self.writer.durable()
    }

    /// Counters of writes.
    pub fn counters(&self) -> WriterCounters {
        self.writer.counters()
    }

    /// Counters of reads.
    pub fn read_counters(&self) -> ReadCounters {
        self.reads.counters()
    }

    /// Whether subscribers hold so many read frames that other replays may soon have to wait.
    pub(crate) fn lacks_read_memory(&self) -> bool {
        self.reads.outside() >= reads::OUTSIDE_BYTES_MAX / 4 * 3
    }
}

/// Deletes all ledgers of a directory that no process writes, and marks its node for a rebuild. Returns the number of segments. Blocks.
///
/// # Errors
/// One line for the user.
pub fn delete_all(directory: &Path) -> Result<u64, String> {
    let bounds = Bounds { ledgers_max: Some(u32::MAX), bytes_max: None, age_ns_max: None };
    let keeper = WriterSettings { bounds, ..WriterSettings::default() };
    let settings = ArchiveSettings {
        directory: directory.into(),
        keeper,
        source: String::new(),
        network: [0; 8],
        start: 0,
        reset: true,
    };
    let (mut archive, _) = Archive::open(&settings, Purpose::Record, 0).map_err(|error| match error {
        ArchiveError::Locked(_) => {
            format!("{} is in use by another sluice process: stop it first", directory.display())
        }
        error => error.to_string(),
    })?;
    archive.reset(None, None, 0);
    let mut ledgers = LedgerBuffer::default();
    while !archive.is_drained() {
        archive.advance(&mut ledgers, Duration::from_millis(100), 0, 0);
    }
    for UnreadableFile { path, what } in archive.history.unserved() {
        sluice_base::log::warn!("{}: {what}; the file stays", path.display());
    }
    super::node::marks::reset(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    match archive.counters() {
        WriterCounters { failed: 0, no_space: 0, deleted, .. } => Ok(deleted),
        _ => Err(format!("{}: some segments are not deleted: the log names them", directory.display())),
    }
}

/// A reset deletes the segments that are set aside, but no file with unknown contents.
fn survives_reset(file: &UnreadableFile, writer: &ArchiveWriter) -> bool {
    let number = file.path.file_name().and_then(|name| number_of(name.to_str()?));
    !number.is_some_and(|number| writer.is_set_aside(number))
}

/// Why an archive is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// The caller adds ledgers itself. A reset happens at once.
    Record,
    /// A server with a source. Only a ledger of that source can reset real ledgers.
    Serve(Numbering),
    /// A server without a source. It changes no segment.
    OnlyRead,
}

/// Who gives a source's ledgers their sequences.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Numbering {
    /// The source: its ledgers may be real.
    Own,
    /// The server: its ledgers count as generated.
    Generated,
}

struct Decision {
    run: Run,
    began: ArchiveStart,
}

/// Decides whether the source continues the run of the stored ledgers. `epoch` is the highest of the directory.
fn decide(
    settings: &ArchiveSettings,
    purpose: Purpose,
    inventory: &Inventory,
    epoch: u64,
) -> Result<Decision, ArchiveError> {
    let next_run = || Run {
        id: uuid::Uuid::new_v4().into_bytes(),
        network: settings.network,
        epoch: epoch.saturating_add(1),
        start: settings.start,
        source: settings.source.clone(),
    };
    let (Some(run), Some(oldest), Some(latest)) =
        (inventory.run.clone(), inventory.records.first(), inventory.records.last())
    else {
        return Ok(Decision { run: next_run(), began: ArchiveStart::New });
    };
    let (oldest, latest, is_real) = (oldest.stored.sequence, latest.stored.sequence, inventory.latest.is_some());
    let continues = settings.start == 0 || latest.checked_add(1) == Some(settings.start);
    let numbering = if let Purpose::Serve(numbering) = purpose { numbering } else { Numbering::Own };
    let refusal = refusal(&run, is_real, &settings.source, &settings.network, numbering);
    let keeps = match (refusal, settings.reset) {
        (Some((found, asked)), false) => {
            return Err(ArchiveError::Another { directory: settings.directory.clone(), oldest, latest, found, asked });
        }
        (_, true) if is_real && purpose != Purpose::Record => true,
        (Some(_), true) => false,
        (None, true) => continues && is_of(&run, &settings.source, &settings.network),
        // The hashes of the source's ledgers decide.
        (None, false) => continues || is_real,
    };
    Ok(match keeps {
        true => Decision { run, began: ArchiveStart::GoesOn },
        false => Decision { run: next_run(), began: ArchiveStart::Reset { found: run, latest } },
    })
}

/// Why a source cannot add to the ledgers of a run: descriptions of both. Real ledgers take any source that may be real.
fn refusal(
    run: &Run,
    is_real: bool,
    source: &str,
    network: &[u8; 8],
    numbering: Numbering,
) -> Option<(String, String)> {
    let (found, asked) = (described(&run.source, &run.network), described(source, network));
    let fits = match (is_real, numbering) {
        (false, _) => is_of(run, source, network),
        (true, Numbering::Own) => !are_different(&run.network, network),
        (true, Numbering::Generated) => {
            return Some((format!("{found}, which are real"), format!("generated or renumbered ledgers of {asked}")));
        }
    };
    (!fits).then_some((found, asked))
}

/// Whether [`Archive::open`] would accept a source. Changes nothing. A directory that does not exist or cannot be read is no error.
pub(crate) fn would_accept(
    directory: &Path,
    source: &str,
    network: &[u8; 8],
    numbering: Numbering,
) -> Result<(), String> {
    let Ok(reader) = Reader::on_demand(directory) else { return Ok(()) };
    let refusal = reader.run().and_then(|run| refusal(run, reader.latest().is_some(), source, network, numbering));
    let Some((found, asked)) = refusal else { return Ok(()) };
    Err(format!(
        "\"{}\" has ledgers of {found}, but the configuration has {asked}: set another data_dir, or delete these ledgers with reset = true (--reset) or `sluice ledger reset`",
        directory.display(),
    ))
}

/// Whether a source can continue a run by its name: the same source, or an import, and the same network.
fn is_of(run: &Run, source: &str, network: &[u8; 8]) -> bool {
    let has_network = *network != [0; 8];
    let same_network = run.network == *network;
    let imported = run.source == IMPORTED && has_network;
    same_network && (run.source == source || imported) || !has_network && run.source == source
}

fn described(source: &str, network: &[u8; 8]) -> String {
    let hex: String = network.iter().map(|byte| format!("{byte:02x}")).collect();
    match network {
        [0, 0, 0, 0, 0, 0, 0, 0] => format!("source \"{source}\" without a network"),
        _ => format!("source \"{source}\" of network {hex}"),
    }
}
