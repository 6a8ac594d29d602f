//! Reads stored ledgers for replays: from the page cache on the core between two live ledgers, otherwise on the disk's threads.
//!
//! A read has complete, checked frames of one ledger. Subscribers that replay the same ledgers share the reads.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::sync::{Arc, Weak};

use super::damage::Loss;
use super::directory::segment_name;
use super::disk::{Disk, DiskResult};
use super::frames::{Pool, READ_BYTES, ReadPosition, ReadResult, StoredFrames, read, read_cached};
use super::index::Index;
use crate::buffer::{LedgerBuffer, LedgerLocation, StoredLedger};
use crate::ranges::Ranges;

/// Most reads that the threads have at once. It bounds their memory.
const READS_IN_FLIGHT_MAX: usize = 8;
/// Reads that are cached for other subscribers. With [`READ_BYTES`] it bounds their memory.
const CACHED_READS_MAX: usize = 32;
/// If more bytes than this are being sent, each read is one frame. A subscriber then gets the next frame after it has taken the one
/// before. So slow subscribers do not keep two large reads each.
const OUTSIDE_SHRINK_BYTES: u64 = 128 << 20;
/// If more bytes than this are being sent, no read begins. This limits the memory for any number of subscribers.
pub const OUTSIDE_BYTES_MAX: u64 = 1 << 30;
/// Requests of subscribers that still send something, checked in one turn: some µs.
const HOLDING_PER_TURN: usize = 64;
/// How often to check whether memory is free again, ns: no event reports it.
const CHECK_AGAIN_NS: i64 = 1_000_000;

/// A stored ledger that cannot be read. A real one becomes a gap. A generated one is deleted, with all older ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LostLedger {
    /// The ledger.
    pub sequence: u32,
}

/// Counters of reads.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ReadCounters {
    /// Reads that subscribers got, from the disk or from the cache.
    pub given: u64,
    /// Reads from the disk.
    pub done: u64,
    /// Bytes of them.
    pub bytes: u64,
    /// Reads that failed and were made again.
    pub again: u64,
    /// Ledgers that were lost because they could not be read.
    pub lost: u64,
}

/// The last read of each waiter. The pointer is empty after the frames are sent.
#[derive(Default)]
struct HeldFrames(HashMap<u64, Weak<StoredFrames>>);

impl HeldFrames {
    fn give(&mut self, waiter: u64, frames: &StoredFrames) -> Arc<StoredFrames> {
        let given = Arc::new(frames.clone());
        self.0.insert(waiter, Arc::downgrade(&given));
        given
    }

    fn holds(&self, waiter: u64) -> bool {
        self.0.get(&waiter).is_some_and(|given| given.strong_count() > 0)
    }
}

/// The result of a request.
enum ReadAttempt {
    Answer(Result<Arc<StoredFrames>, LostLedger>),
    Pending,
    /// Too many reads are in progress.
    Full,
    /// Memory is short, and the waiter still sends something.
    Holds,
}

pub(super) struct Reads {
    /// The reads of the threads, with their waiters.
    in_flight: Vec<(ReadPosition, Vec<u64>)>,
    /// Requests for which there was no room, in order.
    waiting: VecDeque<(ReadPosition, u64)>,
    /// Requests of waiters that still send something, while memory is short. They delay no other request.
    holding: VecDeque<(ReadPosition, u64)>,
    holders: HeldFrames,
    /// See [`OUTSIDE_SHRINK_BYTES`].
    shrink_bytes: u64,
    /// The oldest first.
    cached: VecDeque<StoredFrames>,
    done: VecDeque<(u64, Result<Arc<StoredFrames>, LostLedger>)>,
    /// When to check again whether there is room.
    check_ns: i64,
    /// The core has made its one read of this turn.
    core_has_read: bool,
    /// Real ledgers that became a gap. The writer does not know it yet.
    pub damaged: Vec<u32>,
    pool: Arc<Pool>,
    counters: ReadCounters,
}

impl Default for Reads {
    fn default() -> Reads {
        Reads {
            in_flight: Vec::new(),
            waiting: VecDeque::new(),
            holding: VecDeque::new(),
            holders: HeldFrames::default(),
            shrink_bytes: OUTSIDE_SHRINK_BYTES,
            cached: VecDeque::new(),
            done: VecDeque::new(),
            check_ns: i64::MIN,
            core_has_read: false,
            damaged: Vec::new(),
            pool: Arc::new(Pool::new(CACHED_READS_MAX)),
            counters: ReadCounters::default(),
        }
    }
}

impl Reads {
    /// See [`super::Archive::read`].
    pub fn read(
        &mut self,
        disk: &mut Disk,
        ledgers: &mut LedgerBuffer,
        stored: StoredLedger,
        frame: u32,
        waiter: u64,
    ) -> Option<Result<Arc<StoredFrames>, LostLedger>> {
        assert!(frame < stored.frames, "a ledger's frames are counted");
        let place = ReadPosition { stored, frame };
        match self.attempt(disk, ledgers, place, waiter, self.waiting.is_empty()) {
            ReadAttempt::Answer(answer) => return Some(answer),
            ReadAttempt::Pending => {}
            ReadAttempt::Full => self.waiting.push_back((place, waiter)),
            ReadAttempt::Holds => self.holding.push_back((place, waiter)),
        }
        None
    }

    /// Begins reads that waited for room. Returns their number.
    pub fn turn(&mut self, disk: &mut Disk, ledgers: &mut LedgerBuffer, now: i64) -> usize {
        self.core_has_read = false;
        let mut count = 0;
        for _ in 0..self.holding.len().min(HOLDING_PER_TURN) {
            let request = self.holding.pop_front().expect("counted");
            let queue = if self.must_send_first(request.1) { &mut self.holding } else { &mut self.waiting };
            queue.push_back(request);
        }
        while let Some(&(place, waiter)) = self.waiting.front() {
            match self.attempt(disk, ledgers, place, waiter, true) {
                ReadAttempt::Full => break,
                ReadAttempt::Pending => {}
                ReadAttempt::Holds => self.holding.push_back((place, waiter)),
                ReadAttempt::Answer(answer) => self.done.push_back((waiter, answer)),
            }
            self.waiting.pop_front();
            count += 1;
        }
        self.check_ns = now.saturating_add(CHECK_AGAIN_NS);
        count
    }

    pub fn next_done(&mut self) -> Option<(u64, Result<Arc<StoredFrames>, LostLedger>)> {
        self.done.pop_front()
    }

    pub fn counters(&self) -> ReadCounters {
        self.counters
    }

    pub fn deadline(&self) -> Option<i64> {
        (!self.waiting.is_empty() || !self.holding.is_empty()).then_some(self.check_ns)
    }

    /// Whether memory is short, and a waiter has some of it.
    fn must_send_first(&self, waiter: u64) -> bool {
        self.outside() >= self.shrink_bytes && self.holders.holds(waiter)
    }

    /// Bytes of frames that are being sent.
    pub fn outside(&self) -> u64 {
        self.pool.outside()
    }

    /// The stored ledgers were deleted.
    pub fn forget(&mut self) {
        self.cached.clear();
    }

    fn attempt(
        &mut self,
        disk: &mut Disk,
        ledgers: &mut LedgerBuffer,
        place: ReadPosition,
        waiter: u64,
        may_begin: bool,
    ) -> ReadAttempt {
        if let Some(frames) = self.cached.iter().find(|frames| frames.place == place) {
            self.counters.given += 1;
            return ReadAttempt::Answer(Ok(self.holders.give(waiter, frames)));
        }
        if let Some((_, waiters)) = self.in_flight.iter_mut().find(|(of, _)| *of == place) {
            waiters.push(waiter);
            return ReadAttempt::Pending;
        }
        let outside = self.outside();
        if !may_begin
            || self.core_has_read
            || self.in_flight.len() >= READS_IN_FLIGHT_MAX
            || outside >= OUTSIDE_BYTES_MAX
        {
            return ReadAttempt::Full;
        }
        if self.must_send_first(waiter) {
            return ReadAttempt::Holds;
        }
        let file = disk.files.get(&place.stored.segment).cloned();
        let bytes_max = if outside < self.shrink_bytes { READ_BYTES } else { 1 };
        // Without a live ledger the core has time, and the threads may have to wait for a CPU.
        if ledgers.open_sequence().is_none()
            && let Some(file) = &file
            && let Some(frames) = read_cached(file, place, bytes_max, &self.pool)
        {
            self.core_has_read = true;
            self.counters.given += 1;
            let given = self.holders.give(waiter, &frames);
            self.keep(frames);
            return ReadAttempt::Answer(Ok(given));
        }
        let (pool, path) = (self.pool.clone(), disk.directory().join(segment_name(place.stored.segment)));
        disk.threads.run(move || {
            let file = file.map_or_else(|| File::open(path).map(Arc::new), Ok);
            let result = match &file {
                Ok(file) => read(file, place, bytes_max, &pool),
                Err(error) => ReadResult { place, frames: Err(error.to_string()), again: false },
            };
            DiskResult::Read(result, file)
        });
        self.in_flight.push((place, vec![waiter]));
        ReadAttempt::Pending
    }

    /// A thread has done a read.
    pub fn on_read(
        &mut self,
        disk: &mut Disk,
        ledgers: &mut LedgerBuffer,
        records: &Index,
        ReadResult { place, frames, again }: ReadResult,
        file: io::Result<Arc<File>>,
    ) {
        let unopened = file.as_ref().err().map(io::Error::kind);
        // A segment that was deleted meanwhile must free its space.
        if let (Ok(file), true) = (file, is_served(ledgers, place.stored)) {
            disk.hold(place.stored.segment, file);
        }
        let at = self.in_flight.iter().position(|(of, _)| *of == place).expect("a read is in progress");
        let (_, waiters) = self.in_flight.swap_remove(at);
        self.counters.again += u64::from(again);
        match frames {
            Ok(frames) => {
                self.counters.given += waiters.len() as u64;
                let holders = &mut self.holders;
                self.done.extend(waiters.into_iter().map(|waiter| (waiter, Ok(holders.give(waiter, &frames)))));
                self.keep(frames);
            }
            Err(what) => {
                match unopened {
                    None => self.lose(ledgers, records, place.stored, &Loss::Damaged(what)),
                    Some(io::ErrorKind::NotFound) => self.lose(ledgers, records, place.stored, &Loss::Missing),
                    // A lack of descriptors or rights is no damage.
                    Some(_) => {
                        sluice_base::log::warn!("{}: cannot be opened: {what}", segment_name(place.stored.segment))
                    }
                }
                let lost = LostLedger { sequence: place.stored.sequence };
                self.done.extend(waiters.into_iter().map(|waiter| (waiter, Err(lost))));
            }
        }
    }

    /// Counts a read, and keeps it for other subscribers.
    fn keep(&mut self, frames: StoredFrames) {
        self.counters.done += 1;
        self.counters.bytes += frames.len() as u64;
        if self.cached.len() >= CACHED_READS_MAX {
            self.cached.pop_front();
        }
        self.cached.push_back(frames);
    }

    /// Stops serving the lost ledgers, unless another ledger has this place now.
    pub fn lose(&mut self, ledgers: &mut LedgerBuffer, records: &Index, stored: StoredLedger, loss: &Loss) {
        if !is_served(ledgers, stored) {
            return;
        }

        let StoredLedger { sequence, segment, offset, .. } = stored;
        let mut lost = Ranges::from_iter([(sequence, sequence)]);
        if matches!(loss, Loss::Missing) {
            lost.extend(records.in_segment(segment).iter());
        }
        self.counters.lost += lost.count();
        if ledgers.is_real() {
            lost.sequences().for_each(|sequence| ledgers.remove(sequence));
            self.damaged.extend(lost.sequences());
        } else {
            ledgers.prune(lost.newest().1 + 1);
        }

        let name = segment_name(segment);
        match loss {
            Loss::Damaged(what) => {
                let result = if ledgers.is_real() { "it is a gap now" } else { "deleted it and all older ledgers" };
                sluice_base::log::warn!(
                    "a stored ledger is damaged: {name}: ledger {sequence} at {offset} cannot be read ({what}): {result}"
                );
            }
            Loss::Missing => {
                let result = if ledgers.is_real() { "they are a gap now" } else { "deleted all older ledgers too" };
                sluice_base::log::warn!("a segment is missing: {name} had ledgers {lost}: {result}");
            }
        }
    }
}

fn is_served(ledgers: &LedgerBuffer, stored: StoredLedger) -> bool {
    matches!(ledgers.kept(stored.sequence), Some(LedgerLocation::Stored(served)) if *served == stored)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sluice_base::wire::ledger::{Begin, End};

    use super::*;
    use crate::archive::format::LedgerFacts;
    use crate::archive::writer::{SyncPolicy, WriterSettings};
    use crate::archive::{Archive, ArchiveSettings};
    use crate::encode::message::{HEADROOM, RawChunk};

    /// An archive with some ledgers of several frames each.
    struct Kit {
        ledgers: LedgerBuffer,
        archive: Archive,
        _directory: tempfile::TempDir,
    }

    impl Kit {
        fn new(count: u32) -> Kit {
            let directory = tempfile::tempdir().expect("a directory");
            let keeper = WriterSettings { sync: SyncPolicy::Seal, ..WriterSettings::default() };
            let (source, network) = ("test".into(), [0; 8]);
            let directory_path = directory.path().into();
            let settings =
                ArchiveSettings { directory: directory_path, keeper, source, network, start: 1, reset: false };
            let (archive, _) = Archive::open(&settings, crate::archive::Purpose::Record, 0).expect("opens");
            let mut kit = Kit { ledgers: LedgerBuffer::default(), archive, _directory: directory };
            for sequence in 1..=count {
                kit.ledgers.begin(&Begin { sequence, emit_start_ns: 0 });
                for index in 0..4 {
                    let chunk = RawChunk::new(vec![7; HEADROOM + 1000], 1000, sequence, index);
                    kit.ledgers.chunk(chunk.into_message());
                }
                let frames = kit.ledgers.end(&End { sequence, chunks: 4, bytes: 4000, emit_end_ns: 0, xxh64: 0 });
                kit.archive.offer(LedgerFacts { sequence, raw_bytes: 4000, xxh64: 0, completed_ns: 0 }, frames);
            }
            kit.until(|kit| kit.ledgers.memory_bytes() == 0);
            kit
        }

        fn ask(&mut self, sequence: u32, frame: u32, waiter: u64) {
            let Some(LedgerLocation::Stored(stored)) = self.ledgers.kept(sequence) else {
                panic!("{sequence} is stored")
            };
            let (stored, Archive { reads, disk, .. }) = (*stored, &mut self.archive);
            if let Some(answer) = reads.read(disk, &mut self.ledgers, stored, frame, waiter) {
                reads.done.push_back((waiter, answer));
            }
        }

        fn turn(&mut self) {
            self.archive.advance(&mut self.ledgers, Duration::from_millis(1), 0, 0);
        }

        /// At most some ten seconds.
        fn until(&mut self, mut done: impl FnMut(&mut Kit) -> bool) {
            for _ in 0..10_000 {
                if done(self) {
                    return;
                }
                self.turn();
            }
            panic!("not done in time");
        }

        fn next(&mut self) -> (u64, Arc<StoredFrames>) {
            self.until(|kit| !kit.archive.reads.done.is_empty());
            let (waiter, answer) = self.archive.next_read().expect("looked at");
            (waiter, answer.expect("whole"))
        }
    }

    #[test]
    fn with_little_memory_waiters_that_still_send_wait_and_delay_no_other() {
        let mut kit = Kit::new(12);
        // Short from the first byte on.
        kit.archive.reads.shrink_bytes = 1;
        kit.ask(1, 0, 1);
        let (_, first) = kit.next();
        for waiter in 1..=10 {
            kit.ask(waiter as u32 + 1, 0, waiter);
        }
        let mut others: Vec<u64> = (0..9).map(|_| kit.next().0).collect();
        others.sort_unstable();
        assert_eq!(others, (2..=10).collect::<Vec<u64>>(), "all except the one that still sends");
        (0..10).for_each(|_| kit.turn());
        assert!(kit.archive.next_read().is_none() && kit.archive.deadline().is_some());
        drop(first);
        assert_eq!(kit.next().0, 1, "after it has sent the last read");
        assert_eq!(kit.archive.deadline(), None);
    }

    #[test]
    fn the_core_reads_once_in_a_turn_and_never_during_a_live_ledger() {
        let mut kit = Kit::new(3);
        (1..=2).for_each(|sequence| kit.ask(sequence, 0, sequence.into()));
        // Some file systems cannot read without waiting.
        let can = kit.archive.disk.files.values().all(|file| sluice_base::sys::file::read_cached(file, &mut [0], 0));
        assert_eq!(kit.archive.reads.done.len(), usize::from(can));
        assert_eq!(kit.next().0 + kit.next().0, 1 + 2);
        kit.turn();
        kit.ledgers.begin(&Begin { sequence: 4, emit_start_ns: 0 });
        kit.ask(3, 0, 3);
        assert_eq!(kit.archive.reads.in_flight.len(), 1);
        assert_eq!(kit.next().0, 3);
    }

    #[test]
    fn subscribers_that_replay_the_same_ledger_share_one_read() {
        let mut kit = Kit::new(3);
        (1..=5).for_each(|waiter| kit.ask(2, 0, waiter));
        let given: Vec<_> = (0..5).map(|_| kit.next().1).collect();
        kit.ask(2, 0, 6);
        assert!(Arc::ptr_eq(&kit.next().1.buffer, &given[0].buffer), "later as well");
        let counters = kit.archive.read_counters();
        assert_eq!((counters.given, counters.done), (6, 1));
    }
}
