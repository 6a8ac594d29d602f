//! The file of spans: the facts of each sealed segment, and the writer's closed facts. It only grows at its end.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::{AtomicFile, Durability, with_suffix};
use sluice_base::sys::file;
use xxhash_rust::xxh3::xxh3_64;

use super::dates::key_of;
use super::evidence::Evidence;
use super::fact::{Fact, put, words};
use super::file::{Manifest, SegmentEnd};

pub(crate) const NAME: &str = "segments.spans";
const MAGIC: u64 = u64::from_le_bytes(*b"TRISPANS");
const VERSION: u64 = 1;
const START_BYTES: usize = 24;
const HEAD_BYTES: usize = 72;
/// The tag of the entry that ends the object of a date.
const NOTES_TAG: u32 = 1;

/// What an entry describes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject {
    /// For the writer's facts: the segment that came next, and the arrival index behind their losses.
    pub(crate) edge: SegmentEnd,
    /// Of the segment's file; 0 for the writer's facts.
    pub(crate) file_bytes: u64,
    pub(crate) modified_ns: i64,
}

impl Subject {
    pub(crate) fn is_segment(&self) -> bool {
        self.file_bytes > 0
    }

    /// That of the writer's facts of a date, except its losses.
    pub(crate) fn of_notes(number: u64) -> Subject {
        Subject { edge: SegmentEnd { number, tag: NOTES_TAG, ..SegmentEnd::default() }, file_bytes: 0, modified_ns: 0 }
    }

    pub(crate) fn is_notes(&self) -> bool {
        !self.is_segment() && self.edge.tag == NOTES_TAG
    }

    pub(crate) fn entry(&self, facts: &[Fact<'_>]) -> Vec<u8> {
        let (mut entry, mut body) = (Vec::new(), Vec::new());
        facts.iter().for_each(|fact| fact.encode(&mut body));
        let SegmentEnd { number, tag, arrival_next, to_ns } = self.edge;
        put(&mut entry, &[number, tag.into(), arrival_next, to_ns as u64, self.file_bytes, self.modified_ns as u64]);
        put(&mut entry, &[body.len() as u64, xxh3_64(&body)]);
        entry.extend(xxh3_64(&entry).to_le_bytes());
        entry.extend(body);
        entry
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) subject: Subject,
    pub(crate) facts: Vec<Fact<'static>>,
}

/// Where the bytes of an entry are.
#[derive(Clone, Copy, Debug)]
enum Origin {
    File,
    /// In an upload's object of this date.
    Date(i64),
    /// In [`Spans::notes`].
    Memory,
}

/// An entry without its facts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) subject: Subject,
    offset: u64,
    body_bytes: u64,
    checksum: u64,
    origin: Origin,
}

impl Head {
    fn range(&self) -> std::ops::Range<usize> {
        self.offset as usize..(self.offset + self.body_bytes) as usize + HEAD_BYTES
    }

    fn facts<'a>(&self, entry: &'a [u8]) -> Option<Vec<Fact<'a>>> {
        Some(&entry[HEAD_BYTES..]).filter(|body| xxh3_64(body) == self.checksum).and_then(Fact::parse_all)
    }
}

/// The entries of a file, as far as they are valid.
#[derive(Debug, Default)]
pub(crate) struct Heads {
    pub(crate) id: u64,
    pub(crate) all: Vec<Head>,
    /// The byte behind the last one.
    end: u64,
    /// Something follows that is not the beginning of an entry.
    pub(super) is_damaged: bool,
}

pub(crate) fn start(id: u64) -> Vec<u8> {
    let mut start = Vec::new();
    put(&mut start, &[MAGIC, VERSION, id]);
    start
}

fn read_id(file: &mut impl Read) -> io::Result<u64> {
    let mut start = [0; START_BYTES];
    file.read_exact(&mut start)?;
    match words(&start) {
        Some(([MAGIC, VERSION, id], _)) => Ok(id),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

/// The id of the manifest that a directory's spans belong to.
pub(super) fn id_in(directory: &Path) -> Option<u64> {
    read_id(&mut open(&directory.join(NAME)).ok()?).ok()
}

/// Opening a pipe would wait for ever.
fn open(path: &Path) -> io::Result<File> {
    if path.is_file() { File::open(path) } else { Err(ErrorKind::NotFound.into()) }
}

pub(crate) fn read_heads(file: &mut (impl Read + Seek), bytes: u64) -> io::Result<Heads> {
    let mut heads = Heads { id: read_id(file)?, end: START_BYTES as u64, ..Heads::default() };
    let mut head = [0; HEAD_BYTES];
    while let Some(room) = bytes.checked_sub(heads.end + HEAD_BYTES as u64) {
        file.seek(SeekFrom::Start(heads.end))?;
        file.read_exact(&mut head)?;
        let ([number, tag, arrival_next, to_ns, file_bytes, modified_ns, body_bytes, checksum, own], _) =
            words(&head).expect("nine words");
        heads.is_damaged = own != xxh3_64(&head[..HEAD_BYTES - 8]);
        if heads.is_damaged || body_bytes > room {
            break;
        }
        let edge = SegmentEnd { number, tag: tag as u32, arrival_next, to_ns: to_ns as i64 };
        let subject = Subject { edge, file_bytes, modified_ns: modified_ns as i64 };
        heads.all.push(Head { subject, offset: heads.end, body_bytes, checksum, origin: Origin::File });
        heads.end += HEAD_BYTES as u64 + body_bytes;
    }
    Ok(heads)
}

/// The valid entries of a file with this id, and whether they are all of it.
pub(crate) fn parse(bytes: &[u8], id: u64) -> (Vec<Entry>, bool) {
    let heads = read_heads(&mut io::Cursor::new(bytes), bytes.len() as u64);
    let Some(heads) = heads.ok().filter(|heads| heads.id == id) else { return (Vec::new(), false) };
    let entry = |head: &Head| {
        Some(Entry {
            subject: head.subject,
            facts: head.facts(&bytes[head.range()])?.iter().map(Fact::owned).collect(),
        })
    };
    let entries = Vec::from_iter(heads.all.iter().filter_map(entry));
    let is_all = entries.len() == heads.all.len() && heads.end == bytes.len() as u64;
    (entries, is_all)
}

/// An open file of spans. In an upload, the entries of its days follow.
#[derive(Debug, Default)]
pub(crate) struct Spans {
    file: Option<File>,
    pub(crate) heads: Heads,
    directory: PathBuf,
    /// Entries in memory, such as the writer's of the days. A running upload can replace them, but it never moves the entry of a segment.
    notes: Vec<u8>,
}

impl Spans {
    /// Opens only `segments.spans`.
    pub(crate) fn open(directory: &Path) -> io::Result<Spans> {
        Spans::open_file(&directory.join(NAME))
    }

    fn open_file(path: &Path) -> io::Result<Spans> {
        let mut file = open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Spans { heads: read_heads(&mut file, bytes)?, file: Some(file), ..Spans::default() })
    }

    pub(crate) fn of_bytes(bytes: Vec<u8>) -> io::Result<Spans> {
        let mut heads = read_heads(&mut io::Cursor::new(&bytes[..]), bytes.len() as u64)?;
        heads.all.iter_mut().for_each(|head| head.origin = Origin::Memory);
        Ok(Spans { heads, notes: bytes, ..Spans::default() })
    }

    fn with_id(self, id: u64) -> io::Result<Spans> {
        if self.heads.id == id {
            Ok(self)
        } else {
            Err(io::Error::other("the manifest's list of ranges belongs to another store"))
        }
    }

    /// Opens all spans that belong to a manifest.
    pub(crate) fn of(directory: &Path, manifest: &Manifest) -> io::Result<Spans> {
        let plain = Spans::open(directory).and_then(|spans| spans.with_id(manifest.id));
        let Some(archive) = &manifest.archive else { return plain };
        let mut all = Spans { directory: directory.into(), ..plain.unwrap_or_default() };
        all.heads.id = manifest.id;
        for &date in &archive.dates.0 {
            let day = Spans::open_file(&directory.join(key_of(date))).and_then(|day| day.with_id(manifest.id));
            if !day.is_ok_and(|day| all.add_day(date, &day)) && !manifest.has_pruned(date) {
                let subject = Subject::of_notes(u64::MAX);
                all.keep(subject, &subject.entry(&[Evidence::Forgotten(date).fact("")]));
            }
        }
        let mut seen = HashSet::new();
        all.heads.all.retain(|head| seen.insert((head.subject.edge.name(), head.subject.file_bytes, head.checksum)));
        Ok(all)
    }

    /// Returns false if facts of the writer can be missing.
    fn add_day(&mut self, date: i64, day: &Spans) -> bool {
        let mut is_whole = day.heads.all.last().is_some_and(|head| head.subject.is_notes());
        let mut bytes = Vec::new();
        for head in &day.heads.all {
            if head.subject.is_segment() {
                self.heads.all.push(Head { origin: Origin::Date(date), ..*head });
            } else if day.facts(head, &mut bytes).is_some() {
                self.keep(head.subject, &bytes);
            } else {
                is_whole = false;
            }
        }
        is_whole
    }

    fn keep(&mut self, subject: Subject, entry: &[u8]) {
        let body = &entry[HEAD_BYTES..];
        let offset = self.notes.len() as u64;
        let head =
            Head { subject, offset, body_bytes: body.len() as u64, checksum: xxh3_64(body), origin: Origin::Memory };
        self.heads.all.push(head);
        self.notes.extend(entry);
    }

    /// Reads a whole entry into `bytes`. `None` if it is damaged.
    pub(crate) fn facts<'a>(&self, head: &Head, bytes: &'a mut Vec<u8>) -> Option<Vec<Fact<'a>>> {
        bytes.resize(head.range().len(), 0);
        match head.origin {
            Origin::File => self.file.as_ref()?.read_exact_at(bytes, head.offset).ok()?,
            Origin::Date(date) => {
                open(&self.directory.join(key_of(date))).ok()?.read_exact_at(bytes, head.offset).ok()?
            }
            Origin::Memory => bytes.copy_from_slice(&self.notes[head.range()]),
        }
        head.facts(bytes)
    }

    /// Copies the valid entries that `keeps` selects.
    pub(crate) fn copy(&self, out: &mut impl Write, keeps: impl Fn(&Subject) -> bool) -> io::Result<()> {
        let mut bytes = Vec::new();
        for head in self.heads.all.iter().filter(|head| keeps(&head.subject)) {
            if self.facts(head, &mut bytes).is_some() {
                out.write_all(&bytes)?;
            }
        }
        Ok(())
    }

    /// Whether entries can be added to it as it is.
    pub(crate) fn can_grow(&self, directory: &Path) -> bool {
        let writable = file::open_existing(&directory.join(NAME)).and_then(|file| file.metadata());
        writable.is_ok_and(|metadata| metadata.len() == self.heads.end)
    }
}

/// Makes the file again, with its valid entries behind segment `pruned`. Those of another id are left out.
pub(super) fn rewrite(directory: &Path, id: u64, pruned: u64) -> io::Result<()> {
    let path = directory.join(NAME);
    let mut new = AtomicFile::create(&with_suffix(&path, ".new"))?;
    let mut out = BufWriter::new(new.file());
    out.write_all(&start(id))?;
    match Spans::open(directory) {
        Ok(old) if old.heads.id == id => old.copy(&mut out, |subject| subject.edge.number > pruned)?,
        Err(error) if file::is_shortage(&error) => return Err(error),
        _ => {}
    }
    out.into_inner()?;
    new.commit(&path, Durability::Data).map(drop)
}

/// Adds an entry, and waits for the disk. After an error the file is as before.
pub(crate) fn append(directory: &Path, entry: &[u8]) -> io::Result<()> {
    let file = file::open_existing(&directory.join(NAME))?;
    let end = file.metadata()?.len();
    file.write_all_at(entry, end).and_then(|()| file.sync_data()).inspect_err(|_| _ = file.set_len(end))
}

pub(crate) fn has_entries(directory: &Path) -> bool {
    directory.join(NAME).metadata().is_ok_and(|metadata| metadata.len() > START_BYTES as u64)
}
