//! Finds the ledgers of a directory's segments, and whether they are real. No I/O of its own.
//!
//! All real ledgers count, with or without gaps. Of generated ledgers only the latest unbroken range counts.

use std::collections::BTreeMap;
use std::io::{self, Read};

use super::format::{self, RECORD_MAGIC, Record, Run, ScanMode, Segment, SegmentBytes, SegmentError};
use crate::ledger::meta_stream::PREFIX_BYTES;
use crate::ledger::meta_stream::chain::Link;
use crate::wire::ledger::{Codec, Message, decode};
use crate::wire::websocket;

/// Bytes that one read searches for the next record after damage.
const SEARCH_BYTES: u64 = 1 << 20;

/// A stored ledger cannot be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Damaged;

/// The ledgers of a directory.
#[derive(Clone, Default, Debug)]
pub(crate) struct Inventory {
    /// The ledgers that can be served, ascending.
    pub records: Vec<Record>,
    /// Their run.
    pub run: Option<Run>,
    /// The latest ledger, if the ledgers are real.
    pub latest: Option<Link>,
}

impl Inventory {
    /// Takes the inventory of segments, which are in order of their numbers. `link` reads a ledger's header, see [`read_link`].
    pub fn of(segments: &[&Segment], mut link: impl FnMut(&Record) -> Result<Option<Link>, Damaged>) -> Inventory {
        let Some(newest) = segments.iter().rfind(|segment| !segment.records.is_empty()) else {
            return Inventory::default();
        };
        // Segments of other runs are the rest of a reset. A ledger that is there twice has replaced a damaged copy.
        let run = &newest.header.run;
        let records = segments.iter().filter(|segment| segment.header.run == *run).flat_map(|segment| &segment.records);
        let by_sequence: BTreeMap<u32, Record> = records.map(|record| (record.stored.sequence, *record)).collect();
        let latest = by_sequence.values().rev().find_map(|record| link(record).ok()).flatten();
        let records = match latest {
            Some(latest) => by_sequence.range(..=latest.sequence).map(|(_, record)| *record).collect(),
            None => format::serveable(segments.iter().copied()),
        };
        Inventory { records, run: Some(run.clone()), latest }
    }
}

/// The header of a stored ledger; `None` if the ledger is not real. Reads only its first frames.
///
/// # Errors
/// These frames cannot be read.
pub(crate) fn read_link(bytes: &(impl SegmentBytes + ?Sized), record: &Record) -> Result<Option<Link>, Damaged> {
    let stored = record.stored;
    let (found, checks) =
        format::read_record(bytes, stored.segment, stored.offset).or(Err(Damaged))?.or(Err(Damaged))?;
    if found != *record {
        return Err(Damaged);
    }
    let (mut prefix, mut frame) = (Vec::new(), Vec::new());
    for index in 1..checks.len() - 1 {
        format::read_frames(bytes, record, &checks, index, 0, &mut frame).or(Err(Damaged))?.ok_or(Damaged)?;
        if extend_prefix(&mut prefix, message_of(&frame).ok_or(Damaged)?) {
            break;
        }
    }
    Ok(Link::of(stored.sequence, &prefix))
}

/// The header of the ledger in these messages; `None` if the ledger is not real. Decompresses only its beginning.
pub(crate) fn link_in<'a>(sequence: u32, messages: impl IntoIterator<Item = &'a [u8]>) -> Option<Link> {
    let mut prefix = Vec::with_capacity(PREFIX_BYTES);
    messages.into_iter().any(|message| extend_prefix(&mut prefix, message));
    Link::of(sequence, &prefix)
}

/// Appends the bytes of a chunk to the beginning of its ledger. Returns whether no further chunk is of use.
fn extend_prefix(prefix: &mut Vec<u8>, message: &[u8]) -> bool {
    let Ok(Message::Chunk(header, payload)) = decode(message) else { return false };
    let room = (PREFIX_BYTES - prefix.len()) as u64;
    let read = match header.codec {
        Codec::Raw => payload.take(room).read_to_end(prefix),
        Codec::Zstd => zstd::Decoder::with_buffer(payload).and_then(|raw| raw.take(room).read_to_end(prefix)),
    };
    read.is_err() || prefix.len() == PREFIX_BYTES
}

/// The message in a server's frame.
pub(crate) fn message_of(frame: &[u8]) -> Option<&[u8]> {
    // The length of the frame's header follows from that of the frame: 2, 4 or 10 bytes (RFC 6455, 5.2).
    let header = [2, 4, 10].into_iter().find(|&header| {
        frame.len().checked_sub(header).is_some_and(|bytes| websocket::binary_header_bytes(bytes) == header)
    })?;
    Some(&frame[header..])
}

/// As [`format::open`]. But damage in an unsealed segment does not end it, if complete real ledgers follow.
///
/// # Errors
/// See [`SegmentError`].
pub(crate) fn open_segment(bytes: &(impl SegmentBytes + ?Sized)) -> Result<Segment, SegmentError> {
    let mut segment = format::open(bytes, ScanMode::Opening)?;
    let (mut from, mut frames) = (segment.end, Vec::new());
    while let Some(damage) = segment.damage
        && let Some(at) = find_record(bytes, from)?
    {
        from = at + 1;
        // A record's checksum covers its place, so the bytes of a ledger cannot look like one.
        let Ok((record, checks)) = format::read_record(bytes, segment.header.number, at)? else { continue };
        let ascends = segment.records.last().is_none_or(|last| last.stored.sequence < record.stored.sequence);
        if !ascends || !format::check_frames(bytes, &record, &checks, &mut frames)? {
            continue;
        }
        if !matches!(read_link(bytes, &record), Ok(Some(_))) {
            break;
        }
        segment.records.push(record);
        (segment.end, from) = (at + record.bytes(), at + record.bytes());
        segment.damage = (from < bytes.len()).then(|| format::Damage { at: from, bytes: bytes.len() - from, ..damage });
    }
    Ok(segment)
}

/// The next place from `from` on that begins like a record.
fn find_record(bytes: &(impl SegmentBytes + ?Sized), mut from: u64) -> io::Result<Option<u64>> {
    let magic = RECORD_MAGIC.len();
    // Mostly the next record is right here.
    let (mut block, mut most) = (Vec::new(), magic as u64);
    while bytes.len().saturating_sub(from) >= magic as u64 {
        block.resize((bytes.len() - from).min(most) as usize, 0);
        bytes.read(from, &mut block)?;
        if let Some(at) = block.windows(magic).position(|window| window == RECORD_MAGIC) {
            return Ok(Some(from + at as u64));
        }
        (from, most) = (from + (block.len() - magic + 1) as u64, SEARCH_BYTES);
    }
    Ok(None)
}
