//! Finds the ledgers of a directory's segments, and whether they are real. No I/O of its own.
//!
//! All real ledgers of one history count, with or without gaps, and of any run. Of generated ledgers only the latest unbroken range counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Read};

use sluice_base::wire::ledger::{Codec, Message, decode};
use sluice_base::wire::websocket;

use self::join::Joined;
use super::format::{self, RECORD_MAGIC, Record, Run, SEGMENT_HEADER_BYTES, Segment, SegmentBytes, SegmentError};
use super::index::{Index, IndexedSegment};
use crate::meta_stream::PREFIX_BYTES;
use crate::meta_stream::chain::Link;
use crate::ranges::Ranges;

mod join;

/// Bytes that one read searches for the next record after damage.
const SEARCH_BYTES: u64 = 1 << 20;

/// A stored ledger cannot be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Damaged;

/// The ledgers of a directory.
#[derive(Clone, Default, Debug)]
pub(crate) struct Inventory {
    /// The ledgers that can be served.
    pub records: Index,
    /// Their run. Of several, the one whose latest ledger closed last.
    pub run: Option<Run>,
    /// The latest ledger, if the ledgers are real.
    pub latest: Option<Link>,
    /// Real ledgers whose newest copy is damaged. `records` may have an older copy.
    pub damaged: Ranges,
    /// The records of damaged ledgers without another copy.
    pub lost: Vec<Record>,
    /// The segments that contradict the real ledgers, by their numbers, each with the reason. Only a reset deletes them.
    pub set_aside: BTreeMap<u64, String>,
}

impl Inventory {
    /// Takes the inventory of segments, which are in order of their numbers. `link` reads a ledger's header, see [`read_link`].
    /// For the `suspects` it must check the complete ledger.
    pub fn of(
        segments: &[&IndexedSegment],
        suspects: &Ranges,
        was_aside: impl Fn(&IndexedSegment) -> bool,
        mut link: impl FnMut(&Record) -> Result<Option<Link>, Damaged>,
    ) -> Inventory {
        let filled = || segments.iter().copied().filter(|segment| !segment.records.is_empty());
        let mut by_run: BTreeMap<_, Vec<&IndexedSegment>> = BTreeMap::new();
        for segment in filled() {
            let Run { id, network, epoch, start, source } = &segment.header.run;
            by_run.entry((id, network, epoch, start, source)).or_default().push(segment);
        }
        let mut runs: Vec<_> = by_run.into_values().map(|run| (recency(&run, &mut link), run)).collect();
        runs.sort_by_key(|(recency, _)| Reverse(*recency));
        let Some(((Some(_), leading), others)) = runs.split_first() else {
            let run = filled().next_back().map(|newest| newest.header.run.clone());
            return Inventory { records: latest_unbroken(filled()), run, ..Inventory::default() };
        };
        let mut inventory = Inventory { run: Some(leading[0].header.run.clone()), ..Inventory::default() };
        if !others.is_empty() {
            let mut joined = Joined::new(leading, |record| link(&record).ok().flatten());
            let not_real =
                |segment: &&IndexedSegment| (segment.header.number, "they are generated or damaged".to_string());
            for (recency, run) in others {
                let outside =
                    if recency.is_some() { joined.join(run, &was_aside) } else { run.iter().map(not_real).collect() };
                inventory.set_aside.extend(outside);
            }
        }
        let served: Vec<_> =
            filled().filter(|segment| !inventory.set_aside.contains_key(&segment.header.number)).collect();
        inventory.choose_copies(&served, suspects, link);
        inventory
    }

    /// Takes the newest copy of each ledger that is not known to be damaged.
    fn choose_copies(
        &mut self,
        segments: &[&IndexedSegment],
        suspects: &Ranges,
        mut link: impl FnMut(&Record) -> Result<Option<Link>, Damaged>,
    ) {
        segments.iter().for_each(|segment| self.records.add(&segment.records));
        for sequence in self.records.ranges().clone().sequences().rev() {
            if self.latest.is_some() && !suspects.contains(sequence) {
                continue;
            }
            let copies: Vec<Record> = copies(segments, sequence).collect();
            let good = copies.iter().position(|copy| link(copy).map(|link| self.latest = self.latest.or(link)).is_ok());
            match good {
                Some(0) => continue,
                Some(older) => self.records.insert(copies[older]),
                None => self.lost.extend(self.records.remove(sequence)),
            }
            self.damaged.insert(sequence, sequence);
        }
        // Damage before the oldest ledger of an unsealed segment leaves neither a record nor a gap.
        if let Some(oldest) = self.records.first().map(|oldest| oldest.stored)
            && oldest.offset > SEGMENT_HEADER_BYTES
        {
            self.damaged.insert(oldest.sequence - 1, oldest.sequence - 1);
        }
    }
}

/// The records of one ledger. The latest copy is first: it may have replaced a damaged one.
fn copies(segments: &[&IndexedSegment], sequence: u32) -> impl Iterator<Item = Record> {
    segments.iter().rev().filter_map(move |segment| segment.records.get(sequence))
}

/// The latest ledger, and those before it up to a gap or another run.
pub(crate) fn latest_unbroken<'a>(segments: impl IntoIterator<Item = &'a IndexedSegment>) -> Index {
    let mut kept = Index::default();
    let mut run = None;
    for segment in segments {
        for (first, last) in segment.records.ranges().iter() {
            if kept.ranges().newest().1.checked_add(1) != Some(first) || run != Some(&segment.header.run) {
                kept = Index::default();
            }
            kept.add(&segment.records.within(first, last));
            run = Some(&segment.header.run);
        }
    }
    kept
}

/// When the latest readable ledger of a run closed, and when it was stored. `None` if that ledger is not real.
fn recency(
    run: &[&IndexedSegment],
    mut link: impl FnMut(&Record) -> Result<Option<Link>, Damaged>,
) -> Option<(u64, i64)> {
    let ledgers: Ranges = run.iter().flat_map(|segment| segment.records.ranges().iter()).collect();
    let mut newest_first = ledgers.sequences().rev().flat_map(|sequence| copies(run, sequence));
    let (latest, record) = newest_first.find_map(|record| Some((link(&record).ok()?, record)))?;
    Some((latest?.close_time, record.completed_ns))
}

/// Whether all frames of a stored ledger can be read, and match their checksums.
pub(super) fn is_intact(bytes: &(impl SegmentBytes + ?Sized), record: &Record) -> bool {
    let Ok(Ok((found, checks))) = format::read_record(bytes, record.stored.segment, record.stored.offset) else {
        return false;
    };
    found == *record && format::check_frames(bytes, record, &checks, &mut Vec::new()).unwrap_or(false)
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

/// As [`open_segment`]. The table of a sealed segment is never in memory as a whole.
pub(super) fn index_segment(bytes: &(impl SegmentBytes + ?Sized)) -> Result<IndexedSegment, SegmentError> {
    let header = format::read_header(bytes)?;
    let Some(table) = format::intact_table(bytes)? else { return open_segment(bytes).map(IndexedSegment::of) };
    let mut records = Index::default();
    table.records(bytes, header.number, |record| records.insert(record))?;
    records.shrink();
    Ok(IndexedSegment { header, records, end: table.at, sealed: true, damage: None })
}

/// As [`format::open`]. But damage in an unsealed segment does not end it, if complete real ledgers follow.
///
/// # Errors
/// See [`SegmentError`].
pub(crate) fn open_segment(bytes: &(impl SegmentBytes + ?Sized)) -> Result<Segment, SegmentError> {
    let mut segment = format::open(bytes)?;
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
