//! The stored history as other threads see it: its ranges and hashes, and a way to add older ledgers.
//!
//! The archive's owner keeps it current. A source or a relay gets it from [`Archive::history`](super::Archive::history):
//!
//! - It continues after [`History::latest`], and judges each new ledger with [`Link::after`] before it sends END.
//! - It sends ledgers after a gap like any others. The older real ledgers stay, and so does their run.
//! - It fills [`History::missing`] with a [`Filler`](super::fill::Filler), on a thread of its own.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use super::damage::Loss;
use super::directory::UnreadableFile;
use super::format::LedgerFacts;
use super::index::Index;
use super::reader::{ReadError, Reader};
use super::room::{Refusal, Room};
use crate::backlog::Backlog;
use crate::buffer::{Replay, StoredLedger};
use crate::meta_stream::chain::{Link, OtherHistory, Suspect, Verdict};
use crate::ranges::Ranges;

/// Headers of the last new ledgers that stay in memory: these ledgers may not be on the disk yet.
const RECENT_MAX: usize = 1024;
/// Older ledgers that wait for the archive's owner.
const ADDED_MAX: usize = 4;
/// Damaged neighbours of a ledger that a search passes.
const DAMAGED_MAX: usize = 16;
/// Longest wait for the owner. It does not answer after its stop.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// See the module's description. Clones share the state. Only a deletion waits for a disk.
#[derive(Clone)]
pub(crate) struct History(Arc<Shared>);

struct Shared {
    directory: PathBuf,
    state: Mutex<State>,
    /// The owner never waits for this lock.
    written: Mutex<Written>,
    /// The flags carry no data, or the mutex or a link orders it. So they are relaxed.
    has_added: AtomicBool,
    has_reported: AtomicBool,
    wants_reset: AtomicBool,
    source_stopped: AtomicBool,
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
    backlog: Backlog,
    room: Room,
}

/// The ledgers in the segments.
#[derive(Default)]
struct Written {
    /// It shares the pages of the writer's index.
    records: Index,
    /// The ledgers whose file a reader did not find, until they are removed or written again.
    hidden: Ranges,
    network: [u8; 8],
}

#[derive(Default)]
struct State {
    ranges: Ranges,
    damaged: Ranges,
    /// Damage that other threads have found, until the owner takes it. Each ledger is here at most once.
    reported: Vec<(StoredLedger, Loss)>,
    unserved: Vec<UnreadableFile>,
    /// The configuration names another network than the stored run.
    is_of_other_network: bool,
    /// The network of the run that the start found; zeros if it is not known.
    network: [u8; 8],
    /// With `reset`: the source's ledgers so far, if they neither fit nor contradict the stored ones.
    undecided: Ranges,
    /// Times that more ledgers were missing than before.
    new_gaps: u64,
    latest: Option<Link>,
    /// A ledger that an upstream has proved wrong.
    wrong: Option<Suspect>,
    recent: VecDeque<Link>,
    added: VecDeque<(LedgerFacts, Replay)>,
}

impl State {
    fn remember(&mut self, link: Link) {
        if self.latest.is_none_or(|latest| latest.sequence < link.sequence) {
            self.latest = Some(link);
        }
        if self.recent.back() != Some(&link) {
            if self.recent.len() == RECENT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(link);
        }
    }
}

impl History {
    pub fn new(directory: &Path, ranges: Ranges, latest: Option<Link>) -> History {
        let mut state = State { ranges, recent: VecDeque::with_capacity(RECENT_MAX), ..State::default() };
        latest.into_iter().for_each(|latest| state.remember(latest));
        History(Arc::new(Shared {
            directory: directory.into(),
            state: Mutex::new(state),
            written: Mutex::default(),
            has_added: AtomicBool::new(false),
            has_reported: AtomicBool::new(false),
            wants_reset: AtomicBool::new(false),
            source_stopped: AtomicBool::new(false),
            wake: OnceLock::new(),
            backlog: Backlog::default(),
            room: Room::default(),
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The latest real ledger. `None`: no ledger is stored, or only generated ones. It is exact at the start. Later it follows the
    /// stream with some ms of delay.
    pub fn latest(&self) -> Option<Link> {
        self.state().latest
    }

    /// The data directory, which contains the directory of the segments.
    pub(crate) fn data_dir(&self) -> &Path {
        self.0.directory.parent().unwrap_or(&self.0.directory)
    }

    pub fn note_wrong(&self, wrong: Suspect) {
        self.state().wrong = Some(wrong);
    }

    /// The ledger of [`History::note_wrong`], while no other follows it.
    pub fn wrong(&self) -> Option<Suspect> {
        let state = self.state();
        state.wrong.filter(|wrong| state.latest.is_some_and(|latest| latest.sequence == wrong.sequence))
    }

    /// The header of a ledger, if it is in memory.
    pub fn recent(&self, sequence: u32) -> Option<Link> {
        let state = self.state();
        state.latest.iter().chain(&state.recent).find(|link| link.sequence == sequence).copied()
    }

    /// The ledgers that are served.
    pub fn ranges(&self) -> Ranges {
        let state = self.state();
        let mut ranges = state.ranges.clone();
        state.reported.iter().for_each(|(stored, _)| ranges.remove(stored.sequence));
        ranges
    }

    /// The list of gaps and damage.
    pub fn missing(&self) -> Ranges {
        let state = self.state();
        state.ranges.gaps_with(&state.damaged)
    }

    /// Files that cannot be read as segments, and segments that are set aside.
    pub fn unserved(&self) -> Vec<UnreadableFile> {
        self.state().unserved.clone()
    }

    /// Whether the configuration names another network than the stored run.
    pub fn is_of_other_network(&self) -> bool {
        self.state().is_of_other_network
    }

    /// The network of the run that the start found, if it is known.
    pub fn network(&self) -> Option<[u8; 8]> {
        Some(self.state().network).filter(|network| *network != [0; 8])
    }

    /// With `reset`: this ledger of the source is skipped, and proves nothing.
    pub fn note_undecided(&self, sequence: u32) {
        self.state().undecided.insert(sequence, sequence);
    }

    /// Returns and forgets the ledgers of [`History::note_undecided`].
    pub fn take_undecided(&self) -> Ranges {
        std::mem::take(&mut self.state().undecided)
    }

    /// For the owner: the findings of the start.
    pub(super) fn show_opened(&self, unserved: Vec<UnreadableFile>, network: [u8; 8], is_of_other_network: bool) {
        let mut state = self.state();
        (state.unserved, state.network, state.is_of_other_network) = (unserved, network, is_of_other_network);
    }

    /// For the owner: these ledgers are damaged.
    pub(super) fn show_damaged(&self, damaged: &Ranges) {
        self.state().damaged.copy_from(damaged);
    }

    /// Reports a stored ledger that is damaged.
    pub fn report_damage(&self, stored: StoredLedger, what: String) {
        self.report(stored, Loss::Damaged(what));
    }

    /// Reports that the file of this ledger is missing. From now on, no ledger of that file counts as written.
    pub fn report_missing(&self, stored: StoredLedger) {
        let mut written = self.lock_written();
        let inside = written.records.in_segment(stored.segment);
        written.hidden.extend(inside.iter());
        drop(written);

        self.report(stored, Loss::Missing);
    }

    /// The owner ignores a copy that it no longer serves.
    fn report(&self, stored: StoredLedger, loss: Loss) {
        let mut state = self.state();
        if state.reported.iter().all(|(known, _)| *known != stored) {
            state.reported.push((stored, loss));
        }
        self.0.has_reported.store(true, Ordering::Relaxed);
        drop(state);
        self.0.wake.get().into_iter().for_each(|wake| wake());
    }

    /// For the owner: the damage that was reported since the last call.
    pub(super) fn take_reported(&self) -> Vec<(StoredLedger, Loss)> {
        if !self.0.has_reported.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let mut state = self.state();
        self.0.has_reported.store(false, Ordering::Relaxed);
        std::mem::take(&mut state.reported)
    }

    fn lock_written(&self) -> MutexGuard<'_, Written> {
        self.0.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For the owner: the `changed` ledgers of its index were written or removed. Returns false while another thread has the index.
    pub(super) fn try_show_written(&self, records: &Index, changed: &Ranges, network: [u8; 8]) -> bool {
        let Ok(mut written) = self.0.written.try_lock() else { return false };
        written.records.catch_up(records, changed);
        written.hidden = written.hidden.minus(changed);
        written.network = network;
        true
    }

    /// The ledgers that are complete in a segment.
    pub fn written(&self) -> Ranges {
        let written = self.lock_written();
        written.records.ranges().minus(&written.hidden)
    }

    /// The network of their run; zeros if it is not known.
    #[cfg_attr(not(feature = "appliance"), allow(dead_code))]
    pub fn written_network(&self) -> [u8; 8] {
        self.lock_written().network
    }

    /// A reader of the ledgers from `first` to `last` that are written now. Its reads block.
    pub fn reader(&self, first: u32, last: u32) -> Reader {
        let records = self.lock_written().records.within(first, last);
        Reader::of_index(&self.0.directory, records, self.latest())
    }

    /// Reads stored ledgers, on a thread that may wait for the disk.
    pub fn lookup(&self) -> Lookup {
        Lookup { history: self.clone(), reader: None }
    }

    /// Notes a real ledger that is being stored.
    pub fn remember(&self, link: Link) {
        self.state().remember(link);
    }

    /// As [`History::remember`], for a core: it does nothing while another thread has the state. Returns whether it noted the ledger.
    pub fn try_remember(&self, link: Link) -> bool {
        self.0.state.try_lock().map(|mut state| state.remember(link)).is_ok()
    }

    /// For the owner: these ledgers are served now. Returns false while another thread has the state.
    pub fn try_show(&self, ranges: &Ranges) -> bool {
        let Ok(mut state) = self.0.state.try_lock() else { return false };
        state.new_gaps += ranges.gaps_since(&state.ranges).count() as u64;
        state.ranges.copy_from(ranges);
        true
    }

    /// How often a gap began or grew since the start.
    pub fn new_gaps(&self) -> u64 {
        self.state().new_gaps
    }

    /// For the owner: all ledgers are deleted.
    pub fn clear(&self) {
        let mut state = self.state();
        (state.ranges, state.latest) = (Ranges::default(), None);
        state.recent.clear();
        state.added.clear();
        self.0.room.set_floor(0);
    }

    /// The next BEGIN or run deletes all stored ledgers, also real ones, and begins another run. Only for `reset = true`, and only before
    /// the first BEGIN of this process.
    pub fn request_reset(&self) {
        self.0.wants_reset.store(true, Ordering::Relaxed);
    }

    /// For the owner: whether a reset was requested since the last call.
    pub fn take_reset(&self) -> bool {
        self.0.wants_reset.load(Ordering::Relaxed) && self.0.wants_reset.swap(false, Ordering::Relaxed)
    }

    /// The source has sent its last item. An open ledger will never be complete.
    pub fn note_source_stopped(&self) {
        self.0.source_stopped.store(true, Ordering::Relaxed);
    }

    pub fn has_source_stopped(&self) -> bool {
        self.0.source_stopped.load(Ordering::Relaxed)
    }

    /// Decides whether the source waits for the disk.
    pub fn backlog(&self) -> &Backlog {
        &self.0.backlog
    }

    /// Limits what a full disk deletes.
    pub fn room(&self) -> &Room {
        &self.0.room
    }

    /// Lets the owner delete a segment for a full disk. Returns its bytes. Blocks.
    pub fn delete_oldest_segment(&self) -> Result<u64, Refusal> {
        let (reply, answer) = crossbeam_channel::bounded(1);
        self.0.room.ask(reply);
        self.0.wake.get().into_iter().for_each(|wake| wake());
        answer.recv_timeout(ANSWER_MAX).unwrap_or(Err(Refusal::Other("the disk does not answer")))
    }

    /// `wake` wakes the owner when an older ledger, a report of damage or a request for room waits.
    pub fn wake_with(&self, wake: impl Fn() + Send + Sync + 'static) {
        let _ = self.0.wake.set(Box::new(wake));
    }

    /// Gives the owner an older ledger that fits the history. Returns false if too many wait.
    pub(super) fn offer(&self, link: Link, facts: LedgerFacts, frames: &Replay) -> bool {
        let mut state = self.state();
        let has_room = state.added.len() < ADDED_MAX;
        if has_room {
            state.added.push_back((facts, frames.clone()));
            state.remember(link);
            self.0.has_added.store(true, Ordering::Relaxed);
        }
        drop(state);
        self.0.wake.get().into_iter().for_each(|wake| wake());
        has_room
    }

    /// Whether an older ledger waits for the owner.
    pub fn has_added(&self) -> bool {
        self.0.has_added.load(Ordering::Relaxed)
    }

    /// For the owner: the next older ledger.
    pub fn next_added(&self) -> Option<(LedgerFacts, Replay)> {
        let mut state = self.has_added().then(|| self.0.state.try_lock().ok()).flatten()?;
        // The ledger may replace a damaged copy, which must go first.
        if !state.reported.is_empty() {
            return None;
        }
        let added = state.added.pop_front();
        self.0.has_added.store(!state.added.is_empty(), Ordering::Relaxed);
        added
    }

    /// Forgets the headers of ledgers that were taken back.
    pub(super) fn forget(&self, first: u32, last: u32) {
        self.state().recent.retain(|link| !(first..=last).contains(&link.sequence));
    }

    /// Judges a real ledger against its nearest neighbours. `read` gives the header of a stored ledger, unless that is damaged.
    ///
    /// # Errors
    /// The ledger is of another history.
    #[allow(clippy::result_large_err)] // Two headers, and only once for a ledger.
    pub fn judge(&self, link: &Link, mut read: impl FnMut(u32) -> Option<Link>) -> Result<Verdict, OtherHistory> {
        let sequence = link.sequence;
        let (ranges, below, above) = {
            let state = self.state();
            if let Some(latest) = state.latest.filter(|latest| latest.sequence < sequence) {
                return link.after(&latest);
            }
            let known = || state.recent.iter().chain(&state.latest).copied();
            let below = known().filter(|known| known.sequence <= sequence).max_by_key(|known| known.sequence);
            let above = known().filter(|known| known.sequence > sequence).min_by_key(|known| known.sequence);
            (state.ranges.clone(), below, above)
        };
        // The disk is read only for a ledger that is nearer than those in memory.
        let nearer = ranges.down_from(sequence).take_while(|&stored| below.is_none_or(|link| link.sequence < stored));
        let below = nearer.take(DAMAGED_MAX).find_map(&mut read).or(below);
        let nearer = ranges.up_from(sequence.saturating_add(1));
        let nearer = nearer.take_while(|&stored| above.is_none_or(|link| stored < link.sequence));
        let above = nearer.take(DAMAGED_MAX).find_map(&mut read).or(above);
        Ok(match link.between(below.as_ref(), above.as_ref())? {
            // Its header is known, but the ledger is lost.
            Verdict::Stored if !ranges.contains(sequence) => Verdict::Older { linked: true },
            verdict => verdict,
        })
    }
}

/// Reads the ledgers of a [`History`] from the disk. Its calls block.
pub(crate) struct Lookup {
    history: History,
    reader: Option<Reader>,
}

impl Lookup {
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Judges a real ledger against the stored ones on both sides of it.
    ///
    /// # Errors
    /// The ledger is of another history.
    #[allow(clippy::result_large_err)] // Two headers, and only once for a ledger.
    pub fn judge(&mut self, link: &Link) -> Result<Verdict, OtherHistory> {
        self.history.clone().judge(link, |sequence| self.read_link(sequence))
    }

    fn read_link(&mut self, sequence: u32) -> Option<Link> {
        // The complete read reports the damage.
        self.history.reader(sequence, sequence).link(sequence).or_else(|| Link::of(sequence, self.ledger(sequence)?))
    }

    /// The header of a stored ledger; `None` if it is damaged, or not stored.
    pub fn link(&mut self, sequence: u32) -> Option<Link> {
        let is_stored = self.history.ranges().contains(sequence);
        self.history.recent(sequence).or_else(|| if is_stored { self.read_link(sequence) } else { None })
    }

    /// The bytes of a stored ledger; `None` if it is damaged, or not on the disk.
    pub fn ledger(&mut self, sequence: u32) -> Option<&[u8]> {
        let reader = self.reader.insert(self.history.reader(sequence, sequence));
        let stored = reader.find(sequence)?.stored;
        let read = reader.read(sequence);
        match &read {
            Err(ReadError::Damaged { what, .. }) => self.history.report_damage(stored, what.clone()),
            Err(ReadError::Io(error)) if error.kind() == ErrorKind::NotFound => self.history.report_missing(stored),
            _ => {}
        }
        Some(read.ok()?.bytes)
    }

    /// Frees the memory of the last ledger.
    pub fn rest(&mut self) {
        self.reader = None;
    }
}
