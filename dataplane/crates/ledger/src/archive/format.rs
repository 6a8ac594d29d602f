//! The bytes of a segment file: one record for each ledger, with its frames as a replay sends them.
//!
//! The frames of a ledger are in one piece, with timestamps of zero, so that a replay encodes nothing. The record's index has a
//! checksum for each frame, and one for itself. A sealed segment ends with a table of its records. docs/formats/ledger.md has the
//! layout.

use std::io;

use sluice_base::wire::ledger::{LEDGER_BYTES_MAX, SEQUENCE_MAX};
use sluice_runtime::config::LedgerServe;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

pub use super::run::{Run, SOURCE_BYTES_MAX, network_of, run_parts};
use crate::buffer::StoredLedger;

/// Bytes of a segment's header.
pub const SEGMENT_HEADER_BYTES: u64 = 512;
/// Bytes of a record before its index.
pub const RECORD_HEADER_BYTES: usize = 80;
/// Bytes of an index entry: the frame's length, its XXH3-64.
pub const INDEX_ENTRY_BYTES: usize = 12;
/// Bytes of an entry of a sealed segment's table.
const TABLE_ENTRY_BYTES: usize = 48;
/// Entries of a table in one read. A table can have millions.
const TABLE_READ_ENTRIES: u64 = 1024;
/// Bytes before the table's entries.
const TABLE_HEADER_BYTES: usize = 40;
/// Bytes after the table: where it begins, and a magic.
const TRAILER_BYTES: usize = 16;
/// Most frames of a record: the largest ledger in the smallest chunks, with a fine tail. So a damaged header cannot make a reader
/// allocate too much.
const FRAMES_MAX: u32 = 1 << 18;
/// Most bytes of a record's frames: the largest ledger, raw, and a header for each frame.
const WIRE_BYTES_MAX: u64 = LEDGER_BYTES_MAX + FRAMES_MAX as u64 * 32;

const SEGMENT_MAGIC: &[u8; 8] = b"SLUILEDG";
pub(super) const RECORD_MAGIC: &[u8; 8] = b"SLUIRECO";
const TABLE_MAGIC: &[u8; 8] = b"SLUITABL";
const TRAILER_MAGIC: &[u8; 8] = b"SLUISEAL";
const VERSION: u16 = 1;
/// The same layout, for a segment that does not continue the one before. Earlier releases would delete the ledgers on one side of
/// it. They refuse this version instead.
const VERSION_APART: u16 = 2;
/// Where the checksum of a header begins and ends. It covers the bytes after it.
const CHECKSUM_AT: usize = 8;
const COVERED_AT: usize = 24;

/// The first bytes of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    /// The segment's number. Each new segment of a directory has a higher one.
    pub number: u64,
    /// The run of all its ledgers.
    pub run: Run,
}

/// A ledger's record without its index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    /// Its place.
    pub stored: StoredLedger,
    /// Bytes of the ledger.
    pub raw_bytes: u64,
    /// Its XXH64.
    pub xxh64: u64,
    /// When it was complete, ns since the Unix epoch.
    pub completed_ns: i64,
}

impl Record {
    /// Its bytes in the segment.
    pub fn bytes(&self) -> u64 {
        self.frames_at() + self.stored.wire_bytes
    }

    /// Where its frames begin, relative to its own beginning.
    pub fn frames_at(&self) -> u64 {
        (RECORD_HEADER_BYTES + self.stored.frames as usize * INDEX_ENTRY_BYTES) as u64
    }
}

/// A frame's length and checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameCheck {
    /// Its length.
    pub bytes: u32,
    /// XXH3-64 of it.
    pub xxh3: u64,
}

impl FrameCheck {
    /// Of a frame.
    pub fn of(frame: &[u8]) -> FrameCheck {
        FrameCheck { bytes: frame.len() as u32, xxh3: xxh3_64(frame) }
    }
}

/// Bytes of a segment's file.
#[allow(clippy::len_without_is_empty)]
pub trait SegmentBytes {
    /// How many there are.
    fn len(&self) -> u64;

    /// Reads all of `out` from `at`.
    ///
    /// # Errors
    /// The file's; `UnexpectedEof` for a range beyond the end.
    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()>;
}

impl SegmentBytes for [u8] {
    fn len(&self) -> u64 {
        <[u8]>::len(self) as u64
    }

    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        let from = usize::try_from(at).ok().and_then(|at| self.get(at..)?.get(..out.len()));
        out.copy_from_slice(from.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// Why a segment cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The header is missing or damaged.
    #[error("not a segment of stored ledgers, or its header is damaged")]
    Header,
    /// Another version of the format.
    #[error("a segment of version {0}; this sluice reads versions {VERSION} and {VERSION_APART}")]
    Version(u16),
}

/// Damage in a segment. Nothing after it is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Damage {
    /// Where it begins.
    pub at: u64,
    /// Bytes from there to the file's end.
    pub bytes: u64,
    /// A text about the damage.
    pub what: &'static str,
}

/// The contents of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    /// Its header.
    pub header: SegmentHeader,
    /// Its complete records, in order. Only damage leaves a gap between them.
    pub records: Vec<Record>,
    /// The end of its last complete record.
    pub end: u64,
    /// Whether it was sealed.
    pub sealed: bool,
    /// Damage after `end`, if there is any.
    pub damage: Option<Damage>,
}

fn checksum(parts: &[&[u8]]) -> [u8; 16] {
    let mut hash = Xxh3::new();
    parts.iter().for_each(|part| hash.update(part));
    hash.digest128().to_le_bytes()
}

/// Little-endian fields of a header, in order.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> [u8; N] {
        let (field, rest) = self.0.split_first_chunk().expect("the header's layout is constant");
        self.0 = rest;
        *field
    }

    fn u32(&mut self) -> u32 {
        u32::from_le_bytes(self.take())
    }

    fn u64(&mut self) -> u64 {
        u64::from_le_bytes(self.take())
    }
}

impl SegmentHeader {
    /// The header's bytes.
    ///
    /// # Panics
    /// If the source has more than [`SOURCE_BYTES_MAX`] bytes.
    ///
    /// `is_apart`: see [`VERSION_APART`].
    pub fn encode(&self, is_apart: bool) -> Vec<u8> {
        let version = if is_apart { VERSION_APART } else { VERSION };
        let run = &self.run;
        assert!(run.source.len() <= SOURCE_BYTES_MAX, "a source's description is short");
        let mut bytes = Vec::with_capacity(SEGMENT_HEADER_BYTES as usize);
        bytes.extend_from_slice(SEGMENT_MAGIC);
        bytes.extend_from_slice(&[0; 16]);
        bytes.extend_from_slice(&version.to_le_bytes());
        bytes.extend_from_slice(&(run.source.len() as u16).to_le_bytes());
        bytes.extend_from_slice(&run.start.to_le_bytes());
        bytes.extend_from_slice(&self.number.to_le_bytes());
        bytes.extend_from_slice(&run.epoch.to_le_bytes());
        bytes.extend_from_slice(&run.id);
        bytes.extend_from_slice(&run.network);
        bytes.extend_from_slice(run.source.as_bytes());
        bytes.resize(SEGMENT_HEADER_BYTES as usize, 0);
        let sum = checksum(&[&bytes[COVERED_AT..]]);
        bytes[CHECKSUM_AT..COVERED_AT].copy_from_slice(&sum);
        bytes
    }

    /// Reads a header.
    ///
    /// # Errors
    /// [`SegmentError::Header`], [`SegmentError::Version`].
    pub fn decode(bytes: &[u8]) -> Result<SegmentHeader, SegmentError> {
        let whole = bytes.len() == SEGMENT_HEADER_BYTES as usize && bytes.starts_with(SEGMENT_MAGIC);
        if !whole || checksum(&[&bytes[COVERED_AT..]]) != bytes[CHECKSUM_AT..COVERED_AT] {
            return Err(SegmentError::Header);
        }
        let mut fields = Fields(&bytes[COVERED_AT..]);
        let version = u16::from_le_bytes(fields.take());
        if version != VERSION && version != VERSION_APART {
            return Err(SegmentError::Version(version));
        }
        let source_bytes = usize::from(u16::from_le_bytes(fields.take()));
        let (start, number, epoch) = (fields.u32(), fields.u64(), fields.u64());
        let (id, network) = (fields.take(), fields.take());
        let source = fields.0.get(..source_bytes).and_then(|source| std::str::from_utf8(source).ok());
        let source = source.ok_or(SegmentError::Header)?.into();
        Ok(SegmentHeader { number, run: Run { id, network, epoch, start, source } })
    }
}

/// Facts about a ledger that its frames do not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LedgerFacts {
    /// Its sequence.
    pub sequence: u32,
    /// Its bytes.
    pub raw_bytes: u64,
    /// Its XXH64.
    pub xxh64: u64,
    /// When it was complete, ns since the Unix epoch.
    pub completed_ns: i64,
}

/// The record of a ledger at `offset` of a segment, and its header with the index. The frames of `checks` follow them unchanged.
pub fn record(facts: LedgerFacts, checks: &[FrameCheck], segment: u64, offset: u64) -> (Record, Vec<u8>) {
    let wire_bytes = checks.iter().map(|check| u64::from(check.bytes)).sum();
    let LedgerFacts { sequence, raw_bytes, xxh64, completed_ns } = facts;
    let stored = StoredLedger { sequence, frames: checks.len() as u32, wire_bytes, segment, offset };
    let record = Record { stored, raw_bytes, xxh64, completed_ns };
    let mut head = Vec::with_capacity(record.frames_at() as usize);
    head.extend_from_slice(RECORD_MAGIC);
    head.extend_from_slice(&[0; 16]);
    head.extend_from_slice(&sequence.to_le_bytes());
    head.extend_from_slice(&stored.frames.to_le_bytes());
    for value in [wire_bytes, raw_bytes, xxh64, completed_ns as u64, segment, offset] {
        head.extend_from_slice(&value.to_le_bytes());
    }
    for check in checks {
        head.extend_from_slice(&check.bytes.to_le_bytes());
        head.extend_from_slice(&check.xxh3.to_le_bytes());
    }
    let sum = checksum(&[&head[COVERED_AT..]]);
    head[CHECKSUM_AT..COVERED_AT].copy_from_slice(&sum);
    (record, head)
}

/// Reads the record at `offset` of segment `number`, and the checks of its frames.
///
/// # Errors
/// The file's. The inner error describes the damage of the record.
pub fn read_record(
    bytes: &(impl SegmentBytes + ?Sized),
    number: u64,
    offset: u64,
) -> io::Result<Result<(Record, Vec<FrameCheck>), &'static str>> {
    let left = bytes.len().saturating_sub(offset);
    if left < RECORD_HEADER_BYTES as u64 {
        return Ok(Err("the file ends inside a record's header"));
    }
    let mut head = vec![0; RECORD_HEADER_BYTES];
    bytes.read(offset, &mut head)?;
    if !head.starts_with(RECORD_MAGIC) {
        return Ok(Err("no record begins here"));
    }
    let (record, _) = head_fields(&head);
    // Before the checksum: a damaged count must not make a reader allocate.
    if record.stored.frames > FRAMES_MAX || record.stored.wire_bytes > WIRE_BYTES_MAX || record.bytes() > left {
        return Ok(Err("the file ends inside a record"));
    }
    head.resize(record.frames_at() as usize, 0);
    bytes.read(offset + RECORD_HEADER_BYTES as u64, &mut head[RECORD_HEADER_BYTES..])?;
    Ok(parse_record(&head, number, offset))
}

/// The unchecked fields of a record's header, and the bytes after them.
fn head_fields(head: &[u8]) -> (Record, &[u8]) {
    let mut fields = Fields(&head[COVERED_AT..]);
    let (sequence, frames) = (fields.u32(), fields.u32());
    let [wire_bytes, raw_bytes, xxh64, completed_ns, segment, offset] = [(); 6].map(|()| fields.u64());
    let stored = StoredLedger { sequence, frames, wire_bytes, segment, offset };
    (Record { stored, raw_bytes, xxh64, completed_ns: completed_ns as i64 }, fields.0)
}

/// Reads `head`, the header and the index of the record at `offset` of segment `number`.
///
/// # Errors
/// A text about the damage.
pub fn parse_record(head: &[u8], number: u64, offset: u64) -> Result<(Record, Vec<FrameCheck>), &'static str> {
    if head.len() < RECORD_HEADER_BYTES || !head.starts_with(RECORD_MAGIC) {
        return Err("no record begins here");
    }
    let (record, index) = head_fields(head);
    let StoredLedger { sequence, frames, wire_bytes, .. } = record.stored;
    let whole = u64::from(frames) * INDEX_ENTRY_BYTES as u64 == index.len() as u64;
    if !whole || checksum(&[&head[COVERED_AT..]]) != head[CHECKSUM_AT..COVERED_AT] {
        return Err("a record's checksum does not match");
    }
    if (record.stored.segment, record.stored.offset) != (number, offset) || !(1..=SEQUENCE_MAX).contains(&sequence) {
        return Err("a record of another place");
    }
    let mut index = Fields(index);
    let checks: Vec<FrameCheck> = (0..frames).map(|_| FrameCheck { bytes: index.u32(), xxh3: index.u64() }).collect();
    // Each ledger has BEGIN and END.
    if frames < 2 || checks.iter().map(|check| u64::from(check.bytes)).sum::<u64>() != wire_bytes {
        return Err("a record's frames have another length than its header states");
    }
    Ok((record, checks))
}

/// Whether the frames in `bytes` match these checksums.
pub fn frames_hold(checks: &[FrameCheck], mut bytes: &[u8]) -> bool {
    checks.iter().all(|check| match bytes.split_at_checked(check.bytes as usize) {
        Some((frame, rest)) => {
            bytes = rest;
            xxh3_64(frame) == check.xxh3
        }
        None => false,
    })
}

/// The table that seals a segment whose records end at `end`.
pub fn seal(records: &[Record], end: u64) -> Vec<u8> {
    let mut table = Vec::with_capacity(TABLE_HEADER_BYTES + records.len() * TABLE_ENTRY_BYTES + TRAILER_BYTES);
    table.extend_from_slice(TABLE_MAGIC);
    table.extend_from_slice(&[0; 16]);
    table.extend_from_slice(&(records.len() as u64).to_le_bytes());
    table.extend_from_slice(&end.to_le_bytes());
    for record in records {
        table.extend_from_slice(&record.stored.sequence.to_le_bytes());
        table.extend_from_slice(&record.stored.frames.to_le_bytes());
        let stored = &record.stored;
        for value in [stored.wire_bytes, stored.offset, record.raw_bytes, record.xxh64, record.completed_ns as u64] {
            table.extend_from_slice(&value.to_le_bytes());
        }
    }
    let sum = checksum(&[&table[COVERED_AT..]]);
    table[CHECKSUM_AT..COVERED_AT].copy_from_slice(&sum);
    table.extend_from_slice(&end.to_le_bytes());
    table.extend_from_slice(TRAILER_MAGIC);
    table
}

/// The place of a sealed segment's table.
#[derive(Clone, Copy)]
pub(super) struct Table {
    /// Where it begins, and the records end.
    pub at: u64,
    pub entries: u64,
}

impl Table {
    /// Gives `take` the entries' bytes, some entries at a time.
    fn read(self, bytes: &(impl SegmentBytes + ?Sized), mut take: impl FnMut(&[u8])) -> io::Result<()> {
        let mut block = Vec::new();
        for first in (0..self.entries).step_by(TABLE_READ_ENTRIES as usize) {
            block.resize((self.entries - first).min(TABLE_READ_ENTRIES) as usize * TABLE_ENTRY_BYTES, 0);
            bytes.read(self.at + TABLE_HEADER_BYTES as u64 + first * TABLE_ENTRY_BYTES as u64, &mut block)?;
            take(&block);
        }
        Ok(())
    }

    /// Gives `take` the records of segment `number`.
    pub fn records(
        self,
        bytes: &(impl SegmentBytes + ?Sized),
        number: u64,
        mut take: impl FnMut(Record),
    ) -> io::Result<()> {
        self.read(bytes, |block| {
            let mut fields = Fields(block);
            while !fields.0.is_empty() {
                let sequence = fields.u32();
                let frames = fields.u32();
                let [wire_bytes, offset, raw_bytes, xxh64, completed_ns] = [(); 5].map(|()| fields.u64());
                let stored = StoredLedger { sequence, frames, wire_bytes, segment: number, offset };
                take(Record { stored, raw_bytes, xxh64, completed_ns: completed_ns as i64 });
            }
        })
    }
}

/// The table that a segment's last bytes name. It is not checked.
pub(super) fn stated_table(bytes: &(impl SegmentBytes + ?Sized)) -> io::Result<Option<Table>> {
    let Some(trailer_at) = bytes.len().checked_sub(TRAILER_BYTES as u64) else { return Ok(None) };
    let mut trailer = [0; TRAILER_BYTES];
    bytes.read(trailer_at, &mut trailer)?;
    let table_at = Fields(&trailer).u64();
    let room = trailer_at.checked_sub(table_at).filter(|&room| room >= TABLE_HEADER_BYTES as u64);
    // Records are longer than their entries in the table, so the table is less than half of the file.
    let Some(room) = room.filter(|&room| trailer.ends_with(TRAILER_MAGIC) && room <= bytes.len() / 2 + 4096) else {
        return Ok(None);
    };
    let entry_bytes = room - TABLE_HEADER_BYTES as u64;
    let table = Table { at: table_at, entries: entry_bytes / TABLE_ENTRY_BYTES as u64 };
    Ok(entry_bytes.is_multiple_of(TABLE_ENTRY_BYTES as u64).then_some(table))
}

/// A segment's table, if it has an intact one.
pub(super) fn intact_table(bytes: &(impl SegmentBytes + ?Sized)) -> io::Result<Option<Table>> {
    let Some(table) = stated_table(bytes)? else { return Ok(None) };
    let mut head = [0; TABLE_HEADER_BYTES];
    bytes.read(table.at, &mut head)?;
    let mut hash = Xxh3::new();
    hash.update(&head[COVERED_AT..]);
    table.read(bytes, |block| hash.update(block))?;
    let mut fields = Fields(&head[COVERED_AT..]);
    let is_intact = head.starts_with(TABLE_MAGIC)
        && hash.digest128().to_le_bytes() == head[CHECKSUM_AT..COVERED_AT]
        && [fields.u64(), fields.u64()] == [table.entries, table.at];
    Ok(is_intact.then_some(table))
}

pub(super) fn read_header(bytes: &(impl SegmentBytes + ?Sized)) -> Result<SegmentHeader, SegmentError> {
    if bytes.len() < SEGMENT_HEADER_BYTES {
        return Err(SegmentError::Header);
    }
    let mut header = [0; SEGMENT_HEADER_BYTES as usize];
    bytes.read(0, &mut header)?;
    SegmentHeader::decode(&header)
}

/// Reads a segment's header, and its records: from the table of a sealed segment, or else up to the first damage.
///
/// # Errors
/// See [`SegmentError`].
pub fn open(bytes: &(impl SegmentBytes + ?Sized)) -> Result<Segment, SegmentError> {
    let header = read_header(bytes)?;
    match intact_table(bytes)? {
        Some(table) => {
            let mut records = Vec::with_capacity(table.entries as usize);
            table.records(bytes, header.number, |record| records.push(record))?;
            Ok(Segment { header, records, end: table.at, sealed: true, damage: None })
        }
        None => scan(bytes, header),
    }
}

/// Reads the records of an unsealed segment, and checks every frame: a crash may have damaged any of them.
fn scan(bytes: &(impl SegmentBytes + ?Sized), header: SegmentHeader) -> Result<Segment, SegmentError> {
    let mut segment = Segment { header, records: Vec::new(), end: SEGMENT_HEADER_BYTES, sealed: false, damage: None };
    let limit = bytes.len();
    let mut frames = Vec::new();
    while segment.end < limit {
        let at = segment.end;
        let what = match read_record(bytes, segment.header.number, at)? {
            Err(what) => what,
            Ok((record, checks)) => {
                let next = segment.records.last().and_then(|last| last.stored.sequence.checked_add(1));
                let follows = segment.records.is_empty() || next == Some(record.stored.sequence);
                if follows && check_frames(bytes, &record, &checks, &mut frames)? {
                    segment.end += record.bytes();
                    segment.records.push(record);
                    continue;
                }
                if follows {
                    "a frame's checksum does not match"
                } else {
                    "a ledger that does not follow the one before"
                }
            }
        };
        segment.damage = Some(Damage { at, bytes: bytes.len() - at, what });
        break;
    }
    Ok(segment)
}

/// Most bytes of frames in one read, unless one frame is longer.
pub const READ_BYTES: u64 = 1 << 20;

pub(super) fn check_frames(
    bytes: &(impl SegmentBytes + ?Sized),
    record: &Record,
    checks: &[FrameCheck],
    buffer: &mut Vec<u8>,
) -> io::Result<bool> {
    let mut first = 0;
    while first < checks.len() {
        let Some(frames) = read_frames(bytes, record, checks, first, READ_BYTES, buffer)? else { return Ok(false) };
        first += frames;
    }
    Ok(true)
}

/// Reads frames of a record into `out`, from number `first` on: at least one, and at most `bytes_max` bytes if there are more.
/// Returns how many; `None` if a checksum does not match.
///
/// # Errors
/// The file's.
pub fn read_frames(
    bytes: &(impl SegmentBytes + ?Sized),
    record: &Record,
    checks: &[FrameCheck],
    first: usize,
    bytes_max: u64,
    out: &mut Vec<u8>,
) -> io::Result<Option<usize>> {
    let (before, checks) = checks.split_at(first);
    let skipped: u64 = before.iter().map(|check| u64::from(check.bytes)).sum();
    let (frames, run_bytes) = run(checks, bytes_max);
    out.resize(run_bytes as usize, 0);
    bytes.read(record.stored.offset + record.frames_at() + skipped, out)?;
    Ok(frames_hold(&checks[..frames], out).then_some(frames))
}

/// How many of the first frames have together at most `bytes_max` bytes, but at least one; and their bytes.
pub fn run(checks: &[FrameCheck], bytes_max: u64) -> (usize, u64) {
    let (mut frames, mut bytes) = (0, 0);
    for check in checks {
        let more = bytes + u64::from(check.bytes);
        if frames > 0 && more > bytes_max {
            break;
        }
        (frames, bytes) = (frames + 1, more);
    }
    (frames, bytes)
}

/// How many ledgers are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// Most ledgers; at least 1. For `None`, see [`Bounds::for_ledgers`].
    pub ledgers_max: Option<u32>,
    /// Most bytes of records.
    pub bytes_max: Option<u64>,
    /// Longest time since a ledger was complete, ns.
    pub age_ns_max: Option<i64>,
}

impl Bounds {
    /// The bounds that apply. Without a given number only generated ledgers have one: real ones may be the only copy.
    ///
    /// The ledgers decide, and not their source: a relay or a pipe can bring either kind.
    pub(crate) fn for_ledgers(self, are_real: bool) -> Bounds {
        let default = (!are_real).then_some(LedgerServe::GENERATED_RETENTION);
        Bounds { ledgers_max: self.ledgers_max.or(default), ..self }
    }
}

/// The oldest ledger within the bounds; `None` without ledgers. The latest is always within them.
pub fn oldest_within(
    records: impl DoubleEndedIterator<Item = Record>,
    bounds: &Bounds,
    now_utc_ns: i64,
) -> Option<u32> {
    assert!(bounds.ledgers_max != Some(0), "at least one ledger is stored");
    let mut bytes = 0_u64;
    let stays = |(index, record): &(usize, Record)| {
        bytes = bytes.saturating_add(record.bytes());
        let age_ns = now_utc_ns.saturating_sub(record.completed_ns);
        *index == 0
            || (bounds.ledgers_max.is_none_or(|most| *index < most as usize)
                && bounds.bytes_max.is_none_or(|most| bytes <= most)
                && bounds.age_ns_max.is_none_or(|most| age_ns <= most))
    };
    records.rev().enumerate().take_while(stays).last().map(|(_, record)| record.stored.sequence)
}

#[cfg(test)]
mod tests;
