//! The file of spans: the facts of each sealed segment, and the writer's closed facts. It only grows at its end.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::fact::{Fact, put, words};
use super::manifest::Edge;
use crate::sys::durable::{AtomicFile, Durability, with_suffix};
use crate::sys::file;

pub(super) const NAME: &str = "segments.spans";
const MAGIC: u64 = u64::from_le_bytes(*b"TRISPANS");
const VERSION: u64 = 1;
const START_BYTES: usize = 24;
const HEAD_BYTES: usize = 72;

/// What an entry describes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subject {
    /// For the writer's facts: the segment that came next, and the arrival index behind their losses.
    pub(super) edge: Edge,
    /// Of the segment's file; 0 for the writer's facts.
    pub(super) file_bytes: u64,
    pub(super) modified_ns: i64,
}

impl Subject {
    pub(super) fn is_segment(&self) -> bool {
        self.file_bytes > 0
    }

    pub(super) fn entry(&self, facts: &[Fact<'_>]) -> Vec<u8> {
        let (mut entry, mut body) = (Vec::new(), Vec::new());
        facts.iter().for_each(|fact| fact.encode(&mut body));
        let Edge { number, tag, arrival_next, to_ns } = self.edge;
        put(&mut entry, &[number, tag.into(), arrival_next, to_ns as u64, self.file_bytes, self.modified_ns as u64]);
        put(&mut entry, &[body.len() as u64, xxh3_64(&body)]);
        entry.extend(xxh3_64(&entry).to_le_bytes());
        entry.extend(body);
        entry
    }
}

/// An entry without its facts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) subject: Subject,
    offset: u64,
    body_bytes: u64,
    checksum: u64,
}

/// The entries of a file, as far as they are valid.
#[derive(Debug, Default)]
pub(super) struct Heads {
    pub(super) id: u64,
    pub(super) all: Vec<Head>,
    /// The byte behind the last one.
    end: u64,
    /// Something follows that is not the beginning of an entry.
    pub(super) is_damaged: bool,
}

pub(super) fn start(id: u64) -> Vec<u8> {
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
    read_id(&mut open(directory).ok()?).ok()
}

/// Opening a pipe would wait for ever.
fn open(directory: &Path) -> io::Result<File> {
    let path = directory.join(NAME);
    if path.is_file() { File::open(path) } else { Err(ErrorKind::NotFound.into()) }
}

pub(super) fn read_heads(file: &mut (impl Read + Seek), bytes: u64) -> io::Result<Heads> {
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
        let edge = Edge { number, tag: tag as u32, arrival_next, to_ns: to_ns as i64 };
        let subject = Subject { edge, file_bytes, modified_ns: modified_ns as i64 };
        heads.all.push(Head { subject, offset: heads.end, body_bytes, checksum });
        heads.end += HEAD_BYTES as u64 + body_bytes;
    }
    Ok(heads)
}

/// An open file of spans.
#[derive(Debug)]
pub(super) struct Spans {
    file: File,
    pub(super) heads: Heads,
}

impl Spans {
    pub(super) fn open(directory: &Path) -> io::Result<Spans> {
        let mut file = open(directory)?;
        let bytes = file.metadata()?.len();
        Ok(Spans { heads: read_heads(&mut file, bytes)?, file })
    }

    /// Reads a whole entry into `bytes`. `None` if it is damaged.
    pub(super) fn facts<'a>(&self, head: &Head, bytes: &'a mut Vec<u8>) -> Option<Vec<Fact<'a>>> {
        bytes.resize(HEAD_BYTES + head.body_bytes as usize, 0);
        self.file.read_exact_at(bytes, head.offset).ok()?;
        Some(&bytes[HEAD_BYTES..]).filter(|body| xxh3_64(body) == head.checksum).and_then(Fact::parse_all)
    }

    /// Copies the valid entries that `keeps` selects.
    pub(super) fn copy(&self, out: &mut impl Write, keeps: impl Fn(&Subject) -> bool) -> io::Result<()> {
        let mut bytes = Vec::new();
        for head in self.heads.all.iter().filter(|head| keeps(&head.subject)) {
            if self.facts(head, &mut bytes).is_some() {
                out.write_all(&bytes)?;
            }
        }
        Ok(())
    }

    /// Whether entries can be added to it as it is.
    pub(super) fn can_grow(&self, directory: &Path) -> bool {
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
pub(super) fn append(directory: &Path, entry: &[u8]) -> io::Result<()> {
    let file = file::open_existing(&directory.join(NAME))?;
    let end = file.metadata()?.len();
    file.write_all_at(entry, end).and_then(|()| file.sync_data()).inspect_err(|_| _ = file.set_len(end))
}

pub(super) fn has_entries(directory: &Path) -> bool {
    directory.join(NAME).metadata().is_ok_and(|metadata| metadata.len() > START_BYTES as u64)
}
