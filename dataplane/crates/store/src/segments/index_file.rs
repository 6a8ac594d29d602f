//! The index of a store's sealed segments: one file with the totals of each, so that opening a store does not read every footer.
//!
//! The writer creates it at its start and adds each segment that it seals. It only saves time. An entry is valid only while name, length
//! and time of the last write match the segment's file. Segments without an entry are read themselves. `docs/formats/tri.md` describes the
//! format.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sluice_base::sys::durable::{self, AtomicFile, Durability};
use sluice_base::sys::file;
use sluice_base::wire::tri::{KEY_BYTES_MAX, SegmentInfo, StampSource};
use xxhash_rust::xxh3::xxh3_64;

use crate::segments::file_list::{SegmentFile, read_metadata};
use crate::segments::scan::{read_footer, read_info};
use crate::segments::summary::{ClassTotals, SegmentSummary, StreamTotals};

/// Its name in the store's directory. Segments have other names, so all versions of sluice skip this file in their lists.
pub const INDEX_NAME: &str = "segments.index";
/// The suffix of its name while it is being written.
const UNFINISHED_SUFFIX: &str = ".partial";
const MAGIC: [u8; 8] = *b"TRIINDEX";
const VERSION: u32 = 1;
/// Bytes before the first entry: the magic and the version.
const FILE_HEAD_BYTES: u64 = 16;
/// Bytes before an entry: its length and its checksum.
const ENTRY_HEAD_BYTES: usize = 16;
/// The largest index file. For larger stores, readers use the footers of the segments.
const BYTES_MAX: u64 = 256 << 20;
/// The file is written again when entries of deleted segments can use more than half of it, and at least this many bytes.
const SLACK_BYTES: u64 = 1 << 20;
const SOURCES: [StampSource; 4] =
    [StampSource::Unknown, StampSource::File, StampSource::Software, StampSource::Hardware];

/// The index's data about a sealed segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct IndexedSegment {
    /// File name, length and time of the last write.
    name: String,
    bytes: u64,
    modified_ns: i64,
    pub(crate) info: SegmentInfo,
    pub(crate) summary: SegmentSummary,
}

impl IndexedSegment {
    /// An entry for a file with this content; `None` for a file without a record, because a writer must check it.
    pub(crate) fn new(file: &SegmentFile, info: SegmentInfo, summary: SegmentSummary) -> Option<IndexedSegment> {
        let name = file.path.file_name()?.to_str().filter(|_| file.sealed && summary.blocks > 0)?;
        Some(IndexedSegment { name: name.into(), bytes: file.bytes, modified_ns: file.modified_ns, info, summary })
    }

    /// The name of its file.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The entry of a sealed segment, from its footer.
    fn read(path: &Path) -> Option<IndexedSegment> {
        let listed = read_metadata(path)?;
        let file = File::open(path).ok()?;
        let info = read_info(&file, path).ok()?;
        let index = read_footer(&file, path, &info).ok()??;
        IndexedSegment::new(&listed, info, SegmentSummary::of(&index))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        out.resize(begin + ENTRY_HEAD_BYTES, 0);
        let (info, summary) = (&self.info, &self.summary);
        put_text(out, &self.name);
        put(out, [self.bytes, self.modified_ns as u64, info.number, info.created_ns as u64, info.block_bytes.into()]);
        out.extend_from_slice(&info.uuid);
        put(out, [summary.blocks.into(), summary.records, summary.bytes, summary.arrivals.0, summary.arrivals.1]);
        put(out, [summary.time_span.0 as u64, summary.time_span.1 as u64, summary.streams.len() as u64]);
        out.extend_from_slice(&[info.stamp_source as u8, summary.stamp_source as u8, summary.clock_epoch, 0]);
        out.extend_from_slice(&summary.tai_offset_s.to_le_bytes());
        for stream in &summary.streams {
            put_text(out, &stream.key);
            stream.classes.iter().for_each(|class| put(out, [class.records, class.min, class.max]));
        }
        let bytes = out.len() - begin - ENTRY_HEAD_BYTES;
        let sum = xxh3_64(&out[begin + ENTRY_HEAD_BYTES..]);
        out[begin..begin + 8].copy_from_slice(&(bytes as u64).to_le_bytes());
        out[begin + 8..begin + 16].copy_from_slice(&sum.to_le_bytes());
    }

    fn parse(bytes: &[u8], keys: &mut HashSet<Arc<str>>) -> Option<IndexedSegment> {
        let mut get = Get(bytes);
        let name = get.text()?.to_string();
        let [bytes, modified_ns, number, created_ns, block_bytes] = get.numbers()?;
        let uuid = get.array()?;
        let [blocks, records, block_bytes_all, arrival_first, arrival_last] = get.numbers()?;
        let [time_min, time_max, streams] = get.numbers()?;
        let [source, last_source, clock_epoch, _] = get.array()?;
        let tai_offset_s = i16::from_le_bytes(get.array()?);
        let stream = |_| {
            let key = get.text()?;
            let key = match keys.get(key) {
                Some(known) => known.clone(),
                None => {
                    let key: Arc<str> = key.into();
                    keys.insert(key.clone());
                    key
                }
            };
            let mut classes = [ClassTotals::default(); 3];
            for class in &mut classes {
                let [records, min, max] = get.numbers()?;
                *class = ClassTotals { records, min, max };
            }
            Some(StreamTotals { key, classes })
        };
        let streams = (0..streams).map(stream).collect::<Option<Vec<StreamTotals>>>()?;
        let info = SegmentInfo {
            uuid,
            number,
            created_ns: created_ns as i64,
            block_bytes: u32::try_from(block_bytes).ok()?,
            stamp_source: *SOURCES.get(usize::from(source))?,
        };
        let summary = SegmentSummary {
            blocks: u32::try_from(blocks).ok()?,
            records,
            bytes: block_bytes_all,
            arrivals: (arrival_first, arrival_last),
            time_span: (time_min as i64, time_max as i64),
            stamp_source: *SOURCES.get(usize::from(last_source))?,
            clock_epoch,
            tai_offset_s,
            streams,
        };
        Some(IndexedSegment { name, bytes, modified_ns: modified_ns as i64, info, summary: summary.without_headers() })
    }
}

fn put<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&(text.len() as u16).to_le_bytes());
    out.extend_from_slice(text.as_bytes());
}

struct Get<'a>(&'a [u8]);

impl<'a> Get<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn numbers<const N: usize>(&mut self) -> Option<[u64; N]> {
        let mut out = [0; N];
        for number in &mut out {
            *number = u64::from_le_bytes(self.array()?);
        }
        Some(out)
    }

    fn text(&mut self) -> Option<&'a str> {
        let bytes = usize::from(u16::from_le_bytes(self.array()?));
        let (text, rest) = self.0.split_at_checked(bytes).filter(|_| bytes <= KEY_BYTES_MAX)?;
        self.0 = rest;
        std::str::from_utf8(text).ok()
    }
}

/// The entries of an index, by file name.
#[derive(Debug, Default)]
pub(crate) struct IndexedSegments(HashMap<String, IndexedSegment>);

impl IndexedSegments {
    /// Reads a directory's index. Empty if there is none, or if this version cannot read it. Leaves out entries after a damaged one.
    pub(crate) fn read(directory: &Path) -> IndexedSegments {
        file::read_small(&directory.join(INDEX_NAME), BYTES_MAX).map(|bytes| parse(&bytes)).unwrap_or_default()
    }

    /// Whether a file of this name has an entry.
    pub(crate) fn has(&self, path: &Path) -> bool {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|name| self.0.contains_key(name))
    }

    /// Removes and returns the entry of a file, if the file has not changed since.
    pub(crate) fn take(&mut self, file: &SegmentFile) -> Option<IndexedSegment> {
        let entry = self.0.remove(file.path.file_name()?.to_str()?)?;
        (entry.bytes == file.bytes && entry.modified_ns == file.modified_ns).then_some(entry)
    }
}

fn parse(bytes: &[u8]) -> IndexedSegments {
    let mut out = HashMap::new();
    let mut get = Get(bytes);
    let head = get.array::<8>().zip(get.array::<4>()).zip(get.array::<4>());
    if head.is_none_or(|((magic, version), _)| magic != MAGIC || version != VERSION.to_le_bytes()) {
        return IndexedSegments(out);
    }
    let mut keys = HashSet::new();
    while let Some([length, sum]) = get.numbers() {
        let Some((entry, rest)) = usize::try_from(length).ok().and_then(|length| get.0.split_at_checked(length)) else {
            break;
        };
        let Some(entry) = Some(entry).filter(|entry| xxh3_64(entry) == sum) else { break };
        let Some(entry) = IndexedSegment::parse(entry, &mut keys) else { break };
        out.insert(entry.name.clone(), entry);
        get.0 = rest;
    }
    IndexedSegments(out)
}

/// Writes the index of a store that is being written. A failure only costs readers time: the file is written again with the
/// next segment.
#[derive(Debug, Default)]
pub(crate) struct IndexWriter {
    /// `None`: there is no index.
    directory: Option<PathBuf>,
    /// The entries for a file that must be written.
    due: Option<Vec<IndexedSegment>>,
    /// Writing it failed. The next sealed segment starts a new try.
    failed: bool,
    file: Option<File>,
    /// Bytes of complete entries, and bytes of the file when it was created.
    length: u64,
    made: u64,
}

impl IndexWriter {
    /// An index with these entries. [`IndexWriter::make`] writes it.
    pub(crate) fn new(directory: &Path, entries: Vec<IndexedSegment>) -> IndexWriter {
        IndexWriter { directory: Some(directory.into()), due: Some(entries), ..IndexWriter::default() }
    }

    /// Whether the file must be written.
    pub(crate) fn is_due(&self) -> bool {
        self.due.is_some() && !self.failed
    }

    /// Writes the file. The old one stays until the new one is complete.
    pub(crate) fn make(&mut self) {
        let Some((directory, entries)) = self.directory.as_deref().zip(self.due.take()) else { return };
        let made = replace(directory, |out| {
            let mut bytes = Vec::new();
            entries.iter().try_for_each(|entry| {
                bytes.clear();
                entry.encode(&mut bytes);
                out.write_all(&bytes)
            })
        });
        self.failed = made.is_err();
        match made {
            Ok(made) => self.use_file(made),
            Err(_) => self.due = Some(entries),
        }
    }

    fn use_file(&mut self, (file, length): (File, u64)) {
        (self.file, self.length, self.made) = (Some(file), length, length);
    }

    /// Adds a segment that was sealed.
    pub(crate) fn add(&mut self, path: &Path) {
        let Some(directory) = &self.directory else { return };
        let Some(entry) = IndexedSegment::read(path) else { return };
        self.failed = false;
        if self.due.is_none()
            && (self.length > 2 * self.made + SLACK_BYTES || !self.is_there(directory))
            && let Ok(made) = replace(directory, |out| self.copy_kept(directory, out))
        {
            self.use_file(made);
        }
        if let Some(due) = &mut self.due {
            return due.push(entry);
        }
        let mut bytes = Vec::new();
        entry.encode(&mut bytes);
        // A failed write can leave an incomplete entry after `length`. The next entry overwrites it.
        if let Some(file) = &self.file
            && self.length + bytes.len() as u64 <= BYTES_MAX
            && file::write_all_at(file, &bytes, self.length).is_ok()
        {
            self.length += bytes.len() as u64;
        }
    }

    fn is_there(&self, directory: &Path) -> bool {
        let whole = |file: &File| file.metadata().is_ok_and(|metadata| metadata.len() >= self.length);
        self.file.as_ref().is_some_and(whole) && directory.join(INDEX_NAME).exists()
    }

    /// Copies the entries of existing segments. One entry at a time is in memory, however many streams the store has.
    fn copy_kept(&self, directory: &Path, out: &mut dyn Write) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let (mut at, mut head, mut entry) = (FILE_HEAD_BYTES, [0; ENTRY_HEAD_BYTES], Vec::new());
        while at < self.length && file::read_at(file, &mut head, at)? == head.len() {
            let Some([bytes, sum]) = Get(&head).numbers().filter(|[bytes, _]| *bytes < self.length - at) else { break };
            entry.resize(bytes as usize, 0);
            at += ENTRY_HEAD_BYTES as u64;
            if file::read_at(file, &mut entry, at)? < entry.len() || xxh3_64(&entry) != sum {
                break;
            }
            at += bytes;
            if Get(&entry).text().is_some_and(|name| directory.join(name).exists()) {
                out.write_all(&head)?;
                out.write_all(&entry)?;
            }
        }
        Ok(())
    }
}

/// Makes the index again, with the entries that `entries` writes. Returns the file and its length.
fn replace(directory: &Path, entries: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<(File, u64)> {
    let path = directory.join(INDEX_NAME);
    let mut new = AtomicFile::create(&durable::with_suffix(&path, UNFINISHED_SUFFIX))?;
    let mut out = BufWriter::new(new.file());
    out.write_all(&MAGIC)?;
    out.write_all(&u64::from(VERSION).to_le_bytes())?;
    entries(&mut out)?;
    let length = out.into_inner()?.metadata()?.len();
    // No sync is needed: after a power failure the checksums show which entries are complete.
    Ok((new.commit(&path, Durability::None)?, length))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(number: u64, streams: u64) -> IndexedSegment {
        let totals = |stream: u64| StreamTotals {
            key: format!("raw/feed/{stream}").into(),
            classes: [0, 1, 2].map(|class| ClassTotals { records: stream * class, min: class, max: u64::MAX - stream }),
        };
        let summary = SegmentSummary {
            blocks: 3,
            records: 1 << 40,
            bytes: 12_288,
            arrivals: (number, number + 9),
            time_span: (i64::MIN, -1),
            stamp_source: StampSource::Hardware,
            clock_epoch: 7,
            tai_offset_s: -37,
            streams: (0..streams).map(totals).collect(),
        };
        let info = SegmentInfo {
            uuid: [number as u8; 16],
            number,
            created_ns: -5,
            block_bytes: 8192,
            stamp_source: StampSource::File,
        };
        IndexedSegment { name: format!("{number:010}-00000000.tri"), bytes: 1 << 33, modified_ns: -1, info, summary }
    }

    #[test]
    fn entries_come_back_as_they_were_and_the_last_of_a_name_counts() {
        let folder = tempfile::tempdir().unwrap();
        let entries = vec![entry(1, 0), entry(2, 3), entry(2, 5), entry(3, 1)];
        let mut writer = IndexWriter::new(folder.path(), entries.clone());
        writer.make();
        assert!(!writer.is_due());
        let read = IndexedSegments::read(folder.path()).0;
        assert_eq!(read.len(), 3);
        for entry in [&entries[0], &entries[2], &entries[3]] {
            assert_eq!(&read[&entry.name], entry);
        }
    }

    proptest! {
        #[test]
        fn no_bytes_stop_the_parser(bytes in prop::collection::vec(any::<u8>(), 0..300), streams in 0..4_u64) {
            parse(&bytes);
            IndexedSegment::parse(&bytes, &mut HashSet::new());
            // A right checksum over wrong bytes.
            let mut encoded = Vec::new();
            entry(1, streams).encode(&mut encoded);
            let mut body = encoded[ENTRY_HEAD_BYTES..].to_vec();
            let at = bytes.len() % body.len();
            body.truncate(at);
            body.extend_from_slice(&bytes);
            IndexedSegment::parse(&body, &mut HashSet::new());
        }
    }
}
