//! Writes imported ledgers to an archive.

use std::path::Path;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::io_uring::RingError;

use crate::archive::fill::{FillError, Packer};
use crate::archive::format::Run;
use crate::archive::history::Lookup;
use crate::archive::{Archive, ArchiveError, ArchiveSettings, Opened, Purpose, Reader};
use crate::buffer::{LedgerBuffer, LedgerLocation};
use crate::encode::chunker::ChunkerError;
use crate::meta_stream::chain::{Link, OtherHistory, Suspect, Verdict};
use crate::meta_stream::contents;
use crate::meta_stream::order::{OrderError, SequenceCheck};
use crate::ranges::Ranges;

/// More unwritten bytes than this make the caller wait: a slow disk writes them in a second.
const BACKLOG_BYTES: u64 = 256 << 20;
/// Longest single wait for the disk: the writer also has deadlines.
const WAIT: Duration = Duration::from_millis(100);

/// Why a recorder stopped. The ledgers that were written before stay.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The archive cannot be opened.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// No longer returned.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// A ledger does not follow the one before.
    #[error(transparent)]
    Order(#[from] OrderError),
    /// A ledger is too long.
    #[error(transparent)]
    Chunker(#[from] ChunkerError),
    /// The disk is full.
    #[error("{directory}: no space left on the disk{}", stored(*durable))]
    NoSpace {
        /// The directory.
        directory: String,
        /// The latest durable ledger; 0 without any.
        durable: u32,
    },
    /// The disk has an error.
    #[error("{directory}: the disk has an error (see the log){}", stored(*durable))]
    Failed {
        /// The directory.
        directory: String,
        /// The latest durable ledger; 0 without any.
        durable: u32,
    },
    /// No memory.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Why [`Recorder::add`] did not store a ledger.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddError {
    /// The ledger does not belong here: [`FillError::NotReal`] or [`FillError::OtherHistory`].
    #[error(transparent)]
    Refused(#[from] FillError),
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// For an error's text: which ledgers are durable.
fn stored(durable: u32) -> String {
    if durable == 0 { String::new() } else { format!(": ledgers up to {durable} are stored") }
}

/// The last ledgers of a recorder, if it could not write them.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Unwritten {
    /// How many.
    pub ledgers: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// Writes ledgers to an archive. A full disk is an error, and deletes nothing. Call [`Recorder::close`]: to drop a recorder
/// without it is like a crash.
pub struct Recorder {
    /// After a refused import: the last stored ledger, if it alone can be the cause.
    pub suspect: Option<Suspect>,
    archive: Archive,
    ledgers: LedgerBuffer,
    order: SequenceCheck,
    packer: Packer,
    lookup: Lookup,
    /// The first and the last of the older ledgers that were added in a row, until a stored ledger after them confirms them.
    unconfirmed: Option<(u32, u32)>,
}

impl Recorder {
    /// Opens or makes a directory; see [`Archive::open`].
    ///
    /// # Errors
    /// See [`RecordError`].
    pub fn open(settings: &ArchiveSettings) -> Result<(Recorder, Opened), RecordError> {
        let (mut archive, opened) = Archive::open(settings, Purpose::Record, clock::utc_ns())?;
        archive.keep_when_full();
        let mut ledgers = LedgerBuffer::of(archive.stored());
        if archive.history().latest().is_some() {
            ledgers.mark_real();
        }
        let mut order = SequenceCheck::default();
        if let (_, latest @ 1..) = ledgers.bounds() {
            order.check(latest)?;
        }
        let (packer, lookup) = (Packer::new()?, archive.history().lookup());
        Ok((Recorder { suspect: None, archive, ledgers, order, packer, lookup, unconfirmed: None }, opened))
    }

    /// The oldest and the latest ledger, stored or not written yet; 0 and 0 without any.
    pub fn bounds(&self) -> (u32, u32) {
        self.ledgers.bounds()
    }

    /// All ledgers, stored or not written yet.
    pub(crate) fn ranges(&self) -> &Ranges {
        self.ledgers.ranges()
    }

    /// A reader of the ledgers that are written now.
    pub(super) fn reader(&self) -> Reader {
        self.archive.history().reader(0, u32::MAX)
    }

    /// The directory.
    pub fn directory(&self) -> &Path {
        self.archive.directory()
    }

    /// The run of new ledgers.
    pub fn run(&self) -> &Run {
        self.archive.run()
    }

    /// The latest ledger that this recorder has made durable.
    pub fn durable(&self) -> Option<u32> {
        self.archive.durable()
    }

    /// Takes the next ledger. Waits for the disk only if many bytes are unwritten.
    ///
    /// # Errors
    /// See [`RecordError`].
    pub fn put(&mut self, sequence: u32, ledger: &[u8]) -> Result<(), RecordError> {
        if self.ledgers.is_real() && Link::of(sequence, ledger).is_none() {
            return Err(std::io::Error::other(FillError::NotReal(sequence)).into());
        }
        self.order.check(sequence)?;
        self.store(sequence, ledger)
    }

    /// Where a real ledger belongs among the stored ones. Changes nothing.
    ///
    /// # Errors
    /// It is of another history.
    #[allow(clippy::result_large_err)] // Two headers, and only once for a ledger.
    pub(crate) fn judge(&mut self, link: &Link) -> Result<Verdict, OtherHistory> {
        self.archive.history().try_show(self.ledgers.ranges());
        self.lookup.judge(link)
    }

    /// Takes a real ledger at any place: after the latest one, after a gap, in a gap, or before the oldest. It skips a ledger that
    /// is stored already, unless that copy is damaged. Use it instead of [`Recorder::put`], and give the ledgers in ascending order.
    ///
    /// The hashes must fit at both ends. If the last ledger of an older stretch does not fit the stored one after it, the complete
    /// stretch is taken back. To refuse [`Verdict::Gap`] or a stretch without any link, call [`Recorder::judge`] first.
    ///
    /// # Errors
    /// See [`AddError`].
    pub(crate) fn add(&mut self, sequence: u32, ledger: &[u8]) -> Result<Verdict, AddError> {
        SequenceCheck::default().check(sequence).map_err(RecordError::from)?;
        let link = Link::of(sequence, ledger).ok_or(FillError::NotReal(sequence))?;
        let stretch = self.unconfirmed.take().filter(|(_, last)| last + 1 == sequence);
        let verdict = match self.judge(&link) {
            Ok(verdict) => verdict,
            Err(other) => {
                if let Some((first, last)) = stretch.filter(|_| other.known.sequence > sequence) {
                    self.withdraw(first, last)?;
                }
                return Err(FillError::from(other).into());
            }
        };
        let is_on_disk = matches!(self.ledgers.kept(sequence), Some(LedgerLocation::Stored(_)));
        let is_good = |held: &[u8]| held == ledger || !contents::is_damaged(sequence, held);
        match verdict {
            Verdict::Stored if !is_on_disk || self.lookup.ledger(sequence).is_some_and(is_good) => return Ok(verdict),
            Verdict::Stored => {}
            // The stored ledgers are generated: they have no hashes.
            Verdict::First => self.order.check(sequence).map_err(RecordError::from)?,
            Verdict::Older { .. } if self.ledgers.kept(sequence + 1).is_none() => {
                self.unconfirmed = Some((stretch.map_or(sequence, |(first, _)| first), sequence));
            }
            Verdict::Older { .. } => {}
            Verdict::Continues | Verdict::Gap { .. } => self.lookup.rest(),
        }
        self.ledgers.mark_real();
        self.archive.history().remember(link);
        self.store(sequence, ledger)?;
        Ok(if verdict == Verdict::Stored { Verdict::Older { linked: true } } else { verdict })
    }

    /// Deletes the ledgers that this recorder has just added.
    pub(super) fn withdraw(&mut self, first: u32, last: u32) -> Result<(), RecordError> {
        while !self.archive.is_idle() {
            self.pump(WAIT)?;
        }
        self.archive.withdraw(&mut self.ledgers, first, last);
        Ok(())
    }

    fn store(&mut self, sequence: u32, ledger: &[u8]) -> Result<(), RecordError> {
        let (facts, replay) = self.packer.pack(sequence, ledger)?;
        self.ledgers.insert(sequence, replay.clone());
        self.archive.offer(facts, replay);
        self.pump(Duration::ZERO)?;
        while self.ledgers.memory_bytes() > BACKLOG_BYTES {
            self.pump(WAIT)?;
        }
        Ok(())
    }

    /// Waits for the disk, at most 100 ms.
    ///
    /// # Errors
    /// See [`RecordError`].
    pub fn work(&mut self) -> Result<(), RecordError> {
        self.pump(WAIT)
    }

    /// Writes the remaining ledgers and seals the segment, also after an error. Returns the ledgers that could not be written, and the
    /// last durable one or the error.
    pub fn close(mut self) -> (Unwritten, Result<Option<u32>, RecordError>) {
        let mut unwritten = Unwritten::default();
        let mut failed = self.check_disk().err();
        self.archive.drain();
        loop {
            if failed.is_some() {
                let (ledgers, bytes) = self.archive.give_up();
                (unwritten.ledgers, unwritten.bytes) = (unwritten.ledgers + ledgers, unwritten.bytes + bytes);
            }
            if self.archive.is_drained() {
                break;
            }
            match self.pump(WAIT) {
                Ok(()) => {}
                Err(error @ (RecordError::NoSpace { .. } | RecordError::Failed { .. })) => {
                    failed.get_or_insert(error);
                }
                Err(error) => return (unwritten, Err(error)),
            }
        }
        (unwritten, failed.map_or_else(|| Ok(self.archive.durable()), Err))
    }

    fn pump(&mut self, wait: Duration) -> Result<(), RecordError> {
        self.archive.advance(&mut self.ledgers, wait, clock::monotonic_ns(), clock::utc_ns());
        self.check_disk()
    }

    fn check_disk(&self) -> Result<(), RecordError> {
        let counters = self.archive.counters();
        let directory = || self.archive.directory().display().to_string();
        let durable = self.archive.durable().unwrap_or(0);
        if counters.no_space > 0 {
            return Err(RecordError::NoSpace { directory: directory(), durable });
        }
        if counters.failed > 0 {
            return Err(RecordError::Failed { directory: directory(), durable });
        }
        Ok(())
    }
}
