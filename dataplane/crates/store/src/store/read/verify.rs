//! Verifies a store: all checksums, the indexes against the records, and the order of arrival.

use std::collections::HashSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use crate::store::RecordKind;
use crate::store::StoreError;
use crate::store::is_header;
use crate::store::parts;
use crate::store::read::moved_streams;
use crate::store::read::reader::Reader;
use crate::store::segments::copies::SegmentCopy;
use crate::store::segments::missing::MissingSegments;
use crate::store::segments::scan::{Damage, ScanMode, scan, unpack};
use crate::sys::file::read_at;
use crate::wire::tri::{
    BlockEntry, BlockError, BlockHeader, BlockIndex, HEADER_BYTES, IndexedRecord, RangeClass, RangeEntry, SegmentIndex,
    for_each_indexed,
};

/// The result of a verification.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verified {
    /// Segments read.
    pub segments: u64,
    /// Blocks without damage.
    pub blocks: u64,
    /// Records in them.
    pub records: u64,
    /// Messages and raw frames among them.
    pub data_records: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Missing arrival indexes: records that the writer lost, or that a crash destroyed.
    pub arrival_holes: u64,
    /// All damage.
    pub damage: Vec<Damage>,
    /// Files without a record, left by a power cut.
    pub empty: Vec<PathBuf>,
    /// Files that are copies of other segments. They were left out.
    pub copies: Vec<SegmentCopy>,
    /// Segments that are missing in the middle of the store.
    pub missing: Vec<MissingSegments>,
    /// Segments that were not read completely, because the caller stopped the check.
    pub unread_segments: u64,
}

/// Reads the complete store, with all its parts. Calls `progress` about once for each block, with the bytes read and the total.
pub fn verify(path: &Path, mut progress: impl FnMut(u64, u64)) -> Result<Verified, StoreError> {
    verify_while(path, |done, total| {
        progress(done, total);
        true
    })
}

/// Checks the store until `go_on` returns false. Calls it about once per block with the bytes read and the total.
///
/// # Errors
/// When there is no store, or the host lacks descriptors. A segment that cannot be read is damage, and the others are read.
pub fn verify_while(path: &Path, mut go_on: impl FnMut(u64, u64) -> bool) -> Result<Verified, StoreError> {
    let (paths, missing) = parts::list(path)?;
    let mut readers = Vec::new();
    for path in paths {
        match Reader::open_segments(&path) {
            Ok(reader) => readers.push(reader),
            Err(StoreError::NoStore(_)) => {}
            Err(error) => return Err(error),
        }
    }
    if readers.is_empty() && missing.is_empty() {
        return Err(StoreError::NoStore(path.into()));
    }
    let mut out = Verified { damage: missing, ..Verified::default() };
    out.damage
        .extend(moved_streams::doubled(readers.iter()).into_iter().map(|key| moved_streams::doubled_damage(path, key)));
    let total: u64 = readers.iter().flat_map(Reader::segments).map(|segment| segment.summary.bytes).sum();
    for reader in readers {
        verify_part(&mut out, reader, &mut |done| go_on(done, total))?;
    }
    Ok(out)
}

/// Adds the result of one part. After `go_on` has stopped an earlier part, it reads nothing.
fn verify_part(out: &mut Verified, mut reader: Reader, go_on: &mut impl FnMut(u64) -> bool) -> Result<(), StoreError> {
    out.damage.extend_from_slice(reader.damage());
    out.damage.extend(reader.coming.take().map(|(_, damage)| damage));
    out.empty.extend_from_slice(reader.empty());
    out.copies.extend_from_slice(reader.copies());
    out.missing.extend_from_slice(reader.missing());
    let of_holes = reader.holes.iter().flat_map(|hole| &hole.damage);
    let empty: HashSet<&PathBuf> = reader.empty().iter().collect();
    out.damage.extend(of_holes.filter(|damage| empty.contains(&damage.file)).cloned());
    if out.unread_segments > 0 {
        out.unread_segments += reader.segments().len() as u64;
        return Ok(());
    }
    let mut arrival_next = None;
    for place in 0..reader.segments().len() {
        match verify_segment(out, &mut reader, place, &mut arrival_next, go_on) {
            Ok(true) => out.segments += 1,
            Ok(false) => {
                out.unread_segments = (reader.segments().len() - place) as u64;
                break;
            }
            Err(error) if error.is_shortage() => return Err(error),
            // A writer that stops deletes the segment that it has made ahead.
            Err(error) if error.is_not_found() && reader.segments()[place].summary.blocks == 0 => {}
            Err(error) => {
                let segment = &reader.segments()[place];
                out.segments += 1;
                out.damage.push(Damage {
                    file: segment.path.clone(),
                    offset: 0,
                    bytes: segment.summary.bytes,
                    what: error.to_string(),
                    records: Some(segment.summary.records),
                    lost: Vec::new(),
                });
            }
        }
    }
    Ok(())
}

/// Returns false when `go_on` stopped it.
fn verify_segment(
    out: &mut Verified,
    reader: &mut Reader,
    place: usize,
    arrival_next: &mut Option<u64>,
    go_on: &mut impl FnMut(u64) -> bool,
) -> Result<bool, StoreError> {
    let live = reader.is_live();
    let (path, sealed) = (reader.segments()[place].path.clone(), reader.segments()[place].sealed);
    let stated = reader.index(place)?.index.clone();
    let file = reader.file(place)?;
    let scanned = scan(file, &path, ScanMode::Full, live && !sealed)?;
    out.damage.retain(|known| known.file != path || known.bytes == 0 || known.what.contains("footer"));
    out.damage.extend(scanned.damage.iter().cloned());
    if sealed {
        out.damage.extend(compare(&path, &stated, &scanned.index, &scanned.damage));
    }
    for entry in &scanned.index.blocks {
        check_order(out, &path, entry, arrival_next);
        check_block(out, file, &path, entry)?;
        out.bytes += entry.padded_bytes();
        if !go_on(out.bytes) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn damage(path: &Path, entry: &BlockEntry, what: String) -> Damage {
    Damage {
        file: path.into(),
        offset: entry.offset,
        bytes: entry.padded_bytes(),
        what,
        records: Some(entry.record_count.into()),
        lost: Vec::new(),
    }
}

/// Each block in the footer must be there, unless the scan has already reported its damage. A block that only the scan finds is no damage:
/// its write reached the disk after an error, and it counted as lost.
fn compare(path: &Path, stated: &SegmentIndex, found: &SegmentIndex, faults: &[Damage]) -> Option<Damage> {
    let missing = stated.blocks.iter().find(|block| {
        let end = block.offset + block.padded_bytes();
        let is_reported =
            faults.iter().any(|damage| damage.offset < end && damage.offset + damage.bytes > block.offset);
        !found.blocks.contains(block) && !is_reported
    });
    missing.map(|block| damage(path, block, "a block of the footer is missing".into()))
}

fn check_order(out: &mut Verified, path: &Path, entry: &BlockEntry, next: &mut Option<u64>) {
    match *next {
        Some(next) if entry.arrival_first < next => {
            let what = format!("arrival index {}, but at least {next} was expected", entry.arrival_first);
            out.damage.push(damage(path, entry, what));
        }
        Some(next) => out.arrival_holes += entry.arrival_first - next,
        None => {}
    }
    *next = Some((*next).unwrap_or(0).max(entry.arrival_last + 1));
}

/// The index area must match the records.
fn check_block(out: &mut Verified, file: &File, path: &Path, entry: &BlockEntry) -> Result<(), StoreError> {
    let io = |source| StoreError::io("read", path, source);
    let mut bytes = vec![0; HEADER_BYTES + entry.records_bytes as usize + entry.index_bytes as usize];
    let have = read_at(file, &mut bytes, entry.offset).map_err(io)?;
    match records_agree(&bytes[..have]) {
        Ok((records, data_records)) => {
            out.blocks += 1;
            out.records += records;
            out.data_records += data_records;
        }
        Err(error) => out.damage.push(damage(path, entry, error.to_string())),
    }
    Ok(())
}

fn records_agree(block: &[u8]) -> Result<(u64, u64), BlockError> {
    let header = BlockHeader::parse(block)?;
    let index_at = HEADER_BYTES + header.records_bytes as usize;
    let index_bytes = block.get(index_at..).ok_or(BlockError::Index("incomplete"))?;
    let index = BlockIndex::parse(&header, index_bytes)?;
    let mut records = Vec::new();
    unpack(&header, &block[HEADER_BYTES..index_at], &mut records)?;
    let (mut ranges, mut data, mut headers) = (Vec::<RangeEntry>::new(), 0, 0);
    let mut times = (i64::MAX, i64::MIN);
    for (number, chunk) in index.chunks.iter().enumerate() {
        let from = ranges.len();
        let mut chunk_times = (i64::MAX, i64::MIN);
        for_each_indexed(&records[index.chunk_span(&header, number)], |indexed| {
            let IndexedRecord { header: record, sequence_last: max, count } = indexed;
            let class = RangeClass::of(record.kind, record.flags);
            let min = record.sequence;
            data += if record.kind.is_data() { u64::from(count) } else { 0 };
            let has_header_key = || index.streams.get(usize::from(record.local)).is_some_and(|(_, key)| is_header(key));
            headers += u64::from(record.kind == RecordKind::Raw && has_header_key());
            chunk_times = (chunk_times.0.min(record.capture_ns), chunk_times.1.max(record.capture_ns));
            match ranges[from..].iter_mut().find(|range| range.local == record.local && range.class == class) {
                Some(range) => {
                    range.count += count;
                    (range.min, range.max) = (range.min.min(min), range.max.max(max));
                }
                None => {
                    ranges.push(RangeEntry { local: record.local, chunk: number as u16, class, count, min, max });
                }
            }
        })?;
        if chunk_times != (chunk.time_min, chunk.time_max) {
            return Err(BlockError::Index("a chunk's times differ from its records"));
        }
        times = (times.0.min(chunk.time_min), times.1.max(chunk.time_max));
    }
    if ranges != index.ranges {
        return Err(BlockError::Index("sequence ranges differ from the records"));
    }
    if times != (header.time_min, header.time_max) {
        return Err(BlockError::Index("the block's times differ from its records"));
    }
    Ok((u64::from(header.record_count).saturating_sub(headers), data - headers))
}
