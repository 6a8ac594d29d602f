//! Reads the facts of one segment. The indexes prove most of them: it reads only the chunks in which a span begins or ends.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sluice_base::sys::file::read_at;
use sluice_base::wire::framing::lags;
use sluice_base::wire::tri::{
    BlockEntry, BlockError, Codec, FLAG_LATE_FILL, FLAG_NOT_RUNNING, HEADER_BYTES, RangeClass, RecordHeader,
    RecordKind, Records, SegmentIndex, SegmentInfo, SegmentRange,
};

use super::evidence::Evidence;
use super::fact::{DIFFERS, Fact, Kind, LAPPED, MISFIT};
use super::file::SegmentEnd;
use super::spans::Subject;
use crate::coverage::ranges::{around, count};
use crate::segments::scan::{ScanMode, read_block, read_footer, read_info, scan, unpack};
use crate::segments::segment::missing_footer;
use crate::segments::summary::SegmentSummary;
use crate::{FLAG_LAPPED, StoreError};

/// Packets that differ from their copies share one fact if they are so close.
const DIFFERS_APART_NS: u64 = 60_000_000_000;

/// The facts of a segment.
pub(crate) struct Content {
    pub(crate) subject: Subject,
    pub(crate) facts: Vec<Fact<'static>>,
    /// The first damage that has cost records.
    pub(crate) damage: Option<String>,
}

/// The part of a UUID that is in the name of its segment.
pub(crate) fn tag_of(uuid: &[u8; 16]) -> u32 {
    u32::from_be_bytes([uuid[0], uuid[1], uuid[2], uuid[3]])
}

pub(crate) fn follows(before: &BlockEntry, block: &BlockEntry) -> bool {
    block.arrival_first <= before.arrival_last.saturating_add(1)
}

/// Cuts an index between the blocks that are not `joined`. Each piece has its blocks and their ranges.
pub(crate) fn pieces(
    index: &SegmentIndex,
    joined: impl FnMut(&BlockEntry, &BlockEntry) -> bool,
) -> impl Iterator<Item = (&[BlockEntry], &[SegmentRange])> {
    let (mut end, mut rest) = (0, &index.ranges[..]);
    index.blocks.chunk_by(joined).map(move |blocks| {
        end += blocks.len();
        let ranges;
        (ranges, rest) = rest.split_at(rest.partition_point(|range| (range.block as usize) < end));
        (blocks, ranges)
    })
}

/// `is_growing`: a writer may still add to it.
pub(crate) fn read(file: &File, path: &Path, is_sealed: bool, is_growing: bool) -> Result<Content, StoreError> {
    let info = read_info(file, path)?;
    let (index, mut damage) = match if is_sealed { read_footer(file, path, &info)? } else { None } {
        Some(index) => (index, None),
        None => {
            let mut scanned = scan(file, path, ScanMode::Index, is_growing)?;
            let footer = is_sealed.then(|| missing_footer(file, path, &mut scanned));
            let damage = scanned.damage.iter().chain(&footer).find(|damage| damage.records != Some(0));
            (scanned.index, damage.map(ToString::to_string))
        }
    };
    let mut reading = Reading { file, path, uuid: info.uuid, index: &index, facts: Vec::new(), open: HashMap::new() };
    for (blocks, ranges) in pieces(&index, |a, b| follows(a, b) && a.clock_epoch == b.clock_epoch) {
        let times = blocks.iter().map(|block| (block.time_min, block.time_max)).reduce(around).unwrap_or_default();
        let arrivals = (blocks[0].arrival_first, blocks[blocks.len() - 1].arrival_last);
        reading.facts.push(Fact::new(Kind::Records, "", arrivals, times));
        reading.facts.extend(misfits(&index, ranges));
        reading.open.clear();
        let ranges = reading.useful(ranges.iter().copied());
        let edges = edges(&ranges);
        for ranges in ranges.chunk_by(|a, b| a.block == b.block) {
            if !edges.contains(&ranges[0].block) {
                reading.pass(ranges);
            } else if let Err(error) = reading.block(&index.blocks[ranges[0].block as usize]) {
                // The index of a running write can be in the file before its records.
                damage = damage.or((!is_growing).then(|| error.to_string()));
            }
        }
    }
    let metadata = file.metadata().map_err(|source| StoreError::io("stat", path, source))?;
    let edge = edge_of(&info, &index);
    let modified_ns = metadata.mtime().saturating_mul(1_000_000_000).saturating_add(metadata.mtime_nsec());
    Ok(Content { subject: Subject { edge, file_bytes: metadata.len(), modified_ns }, facts: reading.facts, damage })
}

/// Whether a stream has the packets that differed from their copies.
pub(crate) fn has_differing(key: &str) -> bool {
    crate::is_unplaced(key) && key.ends_with("/differs")
}

/// The packets that did not fit their protocol.
fn misfits(index: &SegmentIndex, ranges: &[SegmentRange]) -> Option<Fact<'static>> {
    let is_doubtful = |key: &str| crate::is_unplaced(key) && key.ends_with("/misfit");
    let own = ranges.iter().filter(|range| is_doubtful(&index.streams[range.stream as usize]));
    let blocks = own.clone().map(|range| &index.blocks[range.block as usize]);
    let times = blocks.map(|block| (block.time_min, block.time_max)).reduce(around)?;
    let packets = own.map(|range| u64::from(range.count)).sum();
    Some(Fact { reason: MISFIT, ..Fact::new(Kind::Unplaced, "", (packets, 0), times) })
}

fn edge_of(info: &SegmentInfo, index: &SegmentIndex) -> SegmentEnd {
    let summary = SegmentSummary::of(index);
    let arrival_next = if summary.blocks == 0 { 0 } else { summary.arrivals.1.saturating_add(1) };
    SegmentEnd { number: info.number, tag: tag_of(&info.uuid), arrival_next, to_ns: summary.time_span.1 }
}

/// The end of a sealed segment, from its footer.
pub(super) fn read_edge(file: &File, path: &Path) -> Option<SegmentEnd> {
    let info = read_info(file, path).ok()?;
    Some(edge_of(&info, &read_footer(file, path, &info).ok()??))
}

/// Whether a stream has numbers that a user expects without gaps.
pub(crate) fn is_numbered(key: &str) -> bool {
    !key.is_empty() && !crate::is_header(key) && !crate::is_unplaced(key)
}

/// The blocks, or chunks, that do more than continue the spans of their streams.
fn edges(ranges: &[SegmentRange]) -> BTreeSet<u32> {
    let (mut edges, mut last) = (BTreeSet::new(), HashMap::<u32, &SegmentRange>::new());
    for range in ranges {
        if range.class != RangeClass::Data {
            edges.insert(range.block);
            continue;
        }
        let before = last.insert(range.stream, range);
        let is_full = u64::from(range.count) == count((range.min, range.max));
        if !is_full || before.is_none_or(|before| before.max.checked_add(1) != Some(range.min)) {
            edges.extend(before.into_iter().chain([range]).map(|range| range.block));
        }
    }
    edges.extend(last.values().map(|range| range.block));
    edges
}

struct Reading<'a> {
    file: &'a File,
    path: &'a Path,
    uuid: [u8; 16],
    index: &'a SegmentIndex,
    facts: Vec<Fact<'static>>,
    /// The newest fact of each stream and kind.
    open: HashMap<(u32, u8), usize>,
}

impl Reading<'_> {
    /// The ranges that can make a fact.
    fn useful(&self, ranges: impl Iterator<Item = SegmentRange>) -> Vec<SegmentRange> {
        // The time of each differing packet counts, as that of a mark does.
        let ranges = ranges.map(|range| match has_differing(self.key(range.stream)) {
            true => SegmentRange { class: RangeClass::Mark, ..range },
            false => range,
        });
        ranges.filter(|range| range.class == RangeClass::Mark || is_numbered(self.key(range.stream))).collect()
    }

    fn key(&self, stream: u32) -> &str {
        self.index.streams.get(stream as usize).map_or("", String::as_str)
    }

    /// Takes ranges that continue their spans.
    fn pass(&mut self, ranges: &[SegmentRange]) {
        // Only after damage does a span begin here. It then has the time of the newest fact.
        let time = self.facts.last().map_or(0, |fact| fact.times.1);
        for range in ranges {
            self.extend(Kind::Stored, range.stream, (range.min, range.max), time);
        }
    }

    fn extend(&mut self, kind: Kind, stream: u32, numbers: (u64, u64), time: i64) -> &mut Fact<'static> {
        let open = self.open.get(&(stream, kind as u8)).copied();
        let at = open.filter(|&at| self.facts[at].numbers.1.checked_add(1) == Some(numbers.0)).unwrap_or_else(|| {
            self.facts.push(Fact::new(kind, self.key(stream), numbers, (time, time)));
            self.open.insert((stream, kind as u8), self.facts.len() - 1);
            self.facts.len() - 1
        });
        self.facts[at].numbers.1 = numbers.1;
        &mut self.facts[at]
    }

    fn differs(&mut self, stream: u32, time: i64) {
        let open = self.open.get(&(stream, Kind::Unplaced as u8)).map(|&at| &mut self.facts[at]);
        if let Some(fact) = open.filter(|fact| fact.times.1.abs_diff(time) <= DIFFERS_APART_NS) {
            fact.numbers.0 += 1;
            fact.times = around(fact.times, (time, time));
        } else {
            self.open.insert((stream, Kind::Unplaced as u8), self.facts.len());
            self.facts.push(Fact { reason: DIFFERS, ..Fact::new(Kind::Unplaced, "", (1, 0), (time, time)) });
        }
    }

    fn block(&mut self, entry: &BlockEntry) -> Result<(), StoreError> {
        let (file, path) = (self.file, self.path);
        let io = |source| StoreError::io("read", path, source);
        let damaged = |error: BlockError| StoreError::format(path, entry.offset, error);
        let read = |span: std::ops::Range<usize>| {
            let mut bytes = vec![0; span.len()];
            read_at(file, &mut bytes, entry.offset + (HEADER_BYTES + span.start) as u64).map(|_| bytes).map_err(io)
        };
        let (header, index) = read_block(file, entry, &self.uuid).map_err(io)?.map_err(damaged)?;
        let id = |local: u16| index.streams.get(usize::from(local)).map_or(u32::MAX, |stream| stream.0);
        let ranges = self.useful(index.ranges.iter().map(|range| SegmentRange {
            stream: id(range.local),
            block: range.chunk.into(),
            class: range.class,
            count: range.count,
            min: range.min,
            max: range.max,
        }));
        let (edges, mut unpacked) = (edges(&ranges), Vec::new());
        if header.codec != Codec::None {
            unpack(&header, &read(0..header.records_bytes as usize)?, &mut unpacked).map_err(damaged)?;
        }
        for ranges in ranges.chunk_by(|a, b| a.block == b.block) {
            let chunk = ranges[0].block;
            if !edges.contains(&chunk) {
                self.pass(ranges);
                continue;
            }
            let span = index.chunk_span(&header, chunk as usize);
            let bytes = if header.codec == Codec::None { read(span)? } else { unpacked[span].to_vec() };
            index.check_chunk(chunk as usize, &bytes).map_err(damaged)?;
            for record in Records::new(&bytes) {
                let (record, body) = record.map_err(damaged)?;
                self.record(id(record.local), &record, body);
            }
        }
        Ok(())
    }

    fn record(&mut self, stream: u32, record: &RecordHeader, body: &[u8]) {
        let (key, numbers, time) = (self.key(stream), (record.sequence, record.sequence_last(body)), record.capture_ns);
        let kind = match record.kind {
            RecordKind::Lost => {
                let fact = Fact::new(Kind::Lost, key, numbers, (time, record.send_ns.max(time)));
                return self.facts.push(Fact { reason: body.get(8).copied().unwrap_or(u8::MAX), ..fact });
            }
            RecordKind::StreamBegin if !body.is_empty() => {
                let key = format!("{key}\t{}", String::from_utf8_lossy(body));
                return self.facts.push(Fact::new(Kind::Groups, &key, numbers, (time, time)));
            }
            RecordKind::Raw if has_differing(key) => return self.differs(stream, time),
            _ if !is_numbered(key) => return,
            RecordKind::StreamEnd => {
                let lags = Vec::from_iter(lags::decode(body).map(|lag| Evidence::Lag(lag).fact(key)));
                return self.facts.extend(lags);
            }
            RecordKind::StreamBegin | RecordKind::SideState => return,
            RecordKind::Gap if record.flags & FLAG_NOT_RUNNING != 0 => Kind::RestartGap,
            RecordKind::Gap if record.flags & FLAG_LAPPED != 0 => {
                return self.facts.push(Fact { reason: LAPPED, ..Fact::new(Kind::Gap, key, numbers, (time, time)) });
            }
            RecordKind::Gap => Kind::Gap,
            RecordKind::Message | RecordKind::Raw if record.flags & FLAG_LATE_FILL != 0 => Kind::Filled,
            RecordKind::Message | RecordKind::Raw => Kind::Stored,
        };
        let fact = self.extend(kind, stream, numbers, time);
        fact.times = around(fact.times, (time, time));
    }
}
