//! Reads stored ledgers for an export, or for a source that repeats them. A server may write to the directory at the same time.
//! [`Reader::open`] keeps the oldest segments open, so their ledgers stay readable here when it deletes them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::directory::{DirectoryError, FileBytes, OpenMode, SegmentFile, Survey, UnreadableFile};
use super::index::Index;
use super::inventory::{self, Inventory};
use crate::archive::format;
use crate::archive::format::{FrameCheck, Record, Run};
use crate::client::assemble::{Assembler, Ledger, Limits, StreamError};
use crate::client::query::Range;
use crate::meta_stream::chain::Link;
use crate::ranges::Ranges;

pub(super) mod watch;

/// Segments that a reader keeps open. Several readers fit into the usual limit of 1,024 descriptors.
const HELD_MAX: usize = 128;

/// Why a stored ledger cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// It is not stored.
    #[error("ledger {sequence} is not stored: only ledgers {oldest} to {latest} are")]
    NotKept {
        /// The ledger.
        sequence: u32,
        /// The oldest stored one; 0 without any.
        oldest: u32,
        /// The latest.
        latest: u32,
    },
    /// It is damaged, or the disk has an error.
    #[error("{path}: ledger {sequence} at {at}: {what}", path = .path.display())]
    Damaged {
        /// The segment's file.
        path: PathBuf,
        /// The ledger.
        sequence: u32,
        /// Where its record begins.
        at: u64,
        /// The damage.
        what: String,
    },
    /// No memory for zstd, or a segment cannot be opened.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// A directory's ledgers. Real ledgers may have gaps between them.
pub struct Reader {
    segments: BTreeMap<u64, SegmentFile>,
    damaged: Ranges,
    records: Index,
    latest: Option<Link>,
    run: Option<Run>,
    unreadable: Vec<UnreadableFile>,
    assembler: Option<Assembler>,
    frames: Vec<u8>,
}

impl Reader {
    /// Opens a directory of segments. A record that is being written looks like an incomplete one.
    ///
    /// # Errors
    /// See [`DirectoryError`].
    pub fn open(directory: &Path) -> Result<Reader, DirectoryError> {
        Reader::holding(directory, HELD_MAX)
    }

    /// As [`Reader::open`], but each read opens its segment. So a server can delete any segment of a full disk, and a later read
    /// fails with [`std::io::ErrorKind::NotFound`].
    ///
    /// # Errors
    /// See [`DirectoryError`].
    pub fn on_demand(directory: &Path) -> Result<Reader, DirectoryError> {
        Reader::holding(directory, 0)
    }

    fn holding(directory: &Path, held_max: usize) -> Result<Reader, DirectoryError> {
        let Survey { files, inventory, unserved, .. } = Survey::of(directory, OpenMode::Read, held_max)?;
        let Inventory { mut records, run, latest, damaged, lost, .. } = inventory;
        let damaged = damaged.minus(records.ranges());
        // A read of a damaged ledger names the damage. Without its record, an export could end early and report nothing.
        lost.into_iter().rev().for_each(|record| records.insert(record));
        Ok(Reader { damaged, run, unreadable: unserved, ..Reader::new(files, records, latest) })
    }

    /// A reader of records that the directory's writer knows. Each read opens its segment.
    pub(super) fn of_index(directory: &Path, records: Index, latest: Option<Link>) -> Reader {
        let mut segments = BTreeMap::new();
        for number in records.iter().map(|record| record.stored.segment) {
            segments.entry(number).or_insert_with(|| SegmentFile::named(directory, number));
        }
        Reader::new(segments, records, latest)
    }

    fn new(segments: BTreeMap<u64, SegmentFile>, records: Index, latest: Option<Link>) -> Reader {
        Reader {
            segments,
            damaged: Ranges::default(),
            records,
            latest,
            run: None,
            unreadable: Vec::new(),
            assembler: None,
            frames: Vec::new(),
        }
    }

    /// The ledgers that are known to be damaged.
    pub fn damaged(&self) -> &Ranges {
        &self.damaged
    }

    /// The records of all ledgers.
    pub(crate) fn records(&self) -> &Index {
        &self.records
    }

    /// The first and the last ledger of the newest unbroken range; 0 and 0 without any.
    pub fn bounds(&self) -> (u32, u32) {
        self.ranges().newest()
    }

    /// All ledgers. [`Reader::find`] and [`Reader::read`] take any of them.
    pub fn ranges(&self) -> &Ranges {
        self.records.ranges()
    }

    /// The header of the latest ledger, if the ledgers are real.
    pub(crate) fn latest(&self) -> Option<Link> {
        self.latest
    }

    /// A ledger's header, without reading all of the ledger. `None`: it is not stored, not real, or damaged.
    pub(crate) fn link(&self, sequence: u32) -> Option<Link> {
        let record = self.find(sequence)?;
        let open = self.segments.get(&record.stored.segment)?;
        inventory::read_link(&FileBytes { file: &*open.file().ok()?, bytes: open.bytes }, &record).ok()?
    }

    /// The run of the ledgers.
    pub fn run(&self) -> Option<&Run> {
        self.run.as_ref()
    }

    /// Files with a segment's name that cannot be read as one, or that contradict the other ledgers.
    pub fn unreadable(&self) -> &[UnreadableFile] {
        &self.unreadable
    }

    /// A ledger's record, without reading the ledger.
    pub fn find(&self, sequence: u32) -> Option<Record> {
        self.records.get(sequence)
    }

    /// Reads a ledger, and checks every frame and the complete ledger. Reading in order is fastest.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read(&mut self, sequence: u32) -> Result<Ledger<'_>, ReadError> {
        let (oldest, latest) = self.bounds();
        let record = self.find(sequence).ok_or(ReadError::NotKept { sequence, oldest, latest })?;
        if let Err(what) = self.assemble(&record)? {
            self.assembler = None;
            let stored = record.stored;
            let path = self.segments.get(&stored.segment).map(|open| open.path.clone()).unwrap_or_default();
            return Err(ReadError::Damaged { path, sequence, at: stored.offset, what });
        }
        let verified = self.assembler.as_ref().and_then(Assembler::verified);
        Ok(verified.expect("assembled just now"))
    }

    /// Reads the ledger into the assembler. The inner error describes the damage.
    fn assemble(&mut self, record: &Record) -> std::io::Result<Result<(), String>> {
        let sequence = record.stored.sequence;
        let next = self.assembler.as_ref().and_then(Assembler::last).and_then(|last| last.checked_add(1));
        if next != Some(sequence) {
            let range = Range::new(sequence, None).map_err(std::io::Error::other)?;
            self.assembler = Some(Assembler::new(range, Limits::default())?);
        }
        let Some(open) = self.segments.get(&record.stored.segment) else { return Ok(Err("no segment".into())) };
        let file = open.file()?;
        let bytes = FileBytes { file: &file, bytes: open.bytes };
        let found = match format::read_record(&bytes, record.stored.segment, record.stored.offset) {
            Ok(Ok(found)) => found,
            Ok(Err(what)) => return Ok(Err(what.into())),
            Err(error) => return Ok(Err(error.to_string())),
        };
        if found.0 != *record {
            return Ok(Err("another record is there".into()));
        }
        let assembler = self.assembler.as_mut().expect("made above");
        Ok(feed(&bytes, record, &found.1, &mut self.frames, assembler))
    }
}

/// Feeds a record's frames to an assembler.
fn feed(
    bytes: &FileBytes<'_>,
    record: &Record,
    checks: &[FrameCheck],
    buffer: &mut Vec<u8>,
    assembler: &mut Assembler,
) -> Result<(), String> {
    let mut first = 0;
    while first < checks.len() {
        let read = format::read_frames(bytes, record, checks, first, format::READ_BYTES, buffer);
        let frames = read.map_err(|error| error.to_string())?.ok_or("a frame's checksum does not match")?;
        let mut rest = buffer.as_slice();
        for check in &checks[first..first + frames] {
            let (frame, behind) = rest.split_at(check.bytes as usize);
            let message = inventory::message_of(frame).ok_or("a frame that is not a message")?;
            assembler.push(message).map_err(|error: StreamError| error.to_string())?;
            rest = behind;
        }
        first += frames;
    }
    match assembler.verified() {
        Some(ledger) if ledger.sequence == record.stored.sequence => Ok(()),
        _ => Err("its frames are no complete ledger".into()),
    }
}
