//! Names an import by the content of its inputs, for the manifest. Finds the unfinished imports that it covers.
//!
//! An id has a word for each input: `PACKET` for a pipe, `PACKET:BYTES:HASH` for a file, `store-HASH` for a store.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use sluice_base::units::NANOS_PER_SECOND;
use sluice_capture::source::file::{FilePacket, FileSource};
use sluice_runtime::config::Trailer;
use sluice_store::coverage::{Import, Notes};
use sluice_store::{Reader, StoreError};
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

/// A hash covers so many evenly spread pieces of a file. Each has timestamps, so the start need not read a whole day.
const PIECES: u64 = 64;
const PIECE_BYTES: u64 = 16 << 10;
/// The manifest's limit, which is enough for 90 files. A longer id is replaced by its hash.
const ID_BYTES_MAX: usize = 4096;
/// The inputs that a message names.
const NAMES_MAX: usize = 4;
/// The queues of a recorder can write a packet so much later than a newer one.
const DISORDER_NS: i64 = NANOS_PER_SECOND;

struct Input {
    path: PathBuf,
    /// The hash of its beginning.
    head: String,
    /// Its length, if it is a file.
    bytes: Option<u64>,
    times: (i64, i64),
}

/// The inputs of one import.
#[derive(Default)]
pub(crate) struct ImportInputs(Vec<Input>);

impl Input {
    /// The word for its first `bytes`.
    fn word(&self, bytes: Option<u64>) -> Option<String> {
        let Some(bytes) = bytes else { return Some(self.head.clone()) };
        self.bytes.filter(|own| *own >= bytes)?;
        let (file, mut hash) = (File::open(&self.path).ok()?, Xxh3::new());
        let mut piece = vec![0; bytes.min(PIECE_BYTES) as usize];
        let last = bytes - piece.len() as u64;
        for at in (0..last).step_by((last / PIECES).max(PIECE_BYTES) as usize).chain([last]) {
            file.read_exact_at(&mut piece, at).ok()?;
            hash.update(&piece);
        }
        Some(format!("{}:{bytes}:{:016x}", self.head, hash.digest()))
    }

    /// Whether it begins with all of the input that `word` names.
    fn covers(&self, word: &str) -> bool {
        let bytes = word.split(':').nth(1).and_then(|bytes| bytes.parse().ok());
        word.starts_with(&self.head) && self.word(bytes).is_some_and(|own| own == word)
    }
}

impl ImportInputs {
    /// Adds a capture that no reader has opened. A pipe can be read only once, so its path stands for it.
    pub fn add_path(&mut self, path: &Path, trailer: Option<Trailer>) {
        if !path.is_file() {
            let head = format!("{:016x}", xxh3_64(path.as_os_str().as_encoded_bytes()));
            self.0.push(Input { path: path.into(), head, bytes: None, times: (i64::MIN, i64::MAX) });
        } else if let Ok(mut source) = FileSource::open(&path.to_string_lossy()) {
            source.set_trailer(trailer.map(Trailer::format));
            source.next().into_iter().flatten().for_each(|first| self.add_capture(path, &first));
        }
    }

    /// Adds a capture that begins with this packet.
    pub fn add_capture(&mut self, path: &Path, first: &FilePacket<'_>) {
        let head = format!("{:016x}", xxh3_64_with_seed(first.data, first.capture_ns as u64));
        let bytes = path.metadata().ok().filter(|file| file.is_file()).map(|file| file.len());
        let times = (first.capture_ns.saturating_sub(DISORDER_NS), i64::MAX);
        self.0.push(Input { path: path.into(), head, bytes, times });
    }

    /// Adds a store. It grows only at its end, so its oldest segment stands for it.
    pub fn add_store(&mut self, reader: &Reader) {
        if let Some((oldest, times)) = reader.segments().first().zip(reader.times()) {
            let head = format!("store-{:016x}", xxh3_64(&oldest.info.uuid));
            self.0.push(Input { path: reader.path().into(), head, bytes: None, times });
        }
    }

    fn id(&self) -> String {
        let mut words: Vec<String> = self.0.iter().filter_map(|input| input.word(input.bytes)).collect();
        words.sort();
        words.dedup();
        match words.join(" ") {
            id if id.len() > ID_BYTES_MAX => format!("all-{:016x}", xxh3_64(id.as_bytes())),
            id => id,
        }
    }

    /// Whether it repeats all inputs of an unfinished import.
    pub fn covers(&self, other: &Import) -> bool {
        let has_all = other.id.split(' ').all(|word| self.0.iter().any(|input| input.covers(word)));
        has_all || (other.id.starts_with("all-") && other.id == self.id())
    }

    /// Writes the import into the manifest. Returns the imports that can end with it: itself, then those that it covers.
    pub fn begin(&self, notes: &Notes) -> Result<Vec<Import>, StoreError> {
        let times = self.0.iter().map(|input| input.times).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let Some(times) = times else { return Ok(Vec::new()) };
        let names: Vec<_> = self.0.iter().take(NAMES_MAX).map(|input| input.path.to_string_lossy()).collect();
        let name = names.join(", ") + if self.0.len() > NAMES_MAX { " and more" } else { "" };
        let mut imports = notes.imports();
        imports.retain(|other| self.covers(other));
        imports.insert(0, notes.import_begins(self.id(), name, times)?);
        Ok(imports)
    }
}
