//! The store of a command. Captures or a day file in its place go into a temporary store first.
//! Only the whole book of a day file needs none.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::messages::Messages;
use super::select::{Records, refused};
use crate::cli::feed::arbitrate::ending;
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::arbitrate::settings::Settings;
use crate::offline::day_file::Unstored;
use crate::offline::folder::CaptureList;
use crate::offline::path_kind::Kind;
use crate::offline::protocol::{self, Transport};
use crate::offline::{arbitrate, day_file};
use crate::store::StoreError;
use crate::store::coverage::FileNotes;
use crate::store::scan::Damage;
use crate::sys::process::stop;
use crate::tables::{Schemas, TableAnswer};
use crate::values::path_argument;

/// How messages are decoded.
#[derive(clap::Args, Debug)]
pub(crate) struct Decoding {
    /// An SBE schema of the feed (XML). Give it once for each version. IEX and ITCH 5.0 need none.
    ///
    /// If the input has several protocols, write PROTOCOL=FILE or STREAM=FILE.
    #[arg(long, value_name = "FILE", value_parser = path_argument())]
    pub(super) schema: Vec<PathBuf>,
    /// The protocol: a name, or FILE.toml. It applies to a capture file, or replaces the description that a store keeps.
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    pub(super) protocol: Transport,
}

impl Decoding {
    pub(super) fn schemas(&self) -> Result<Schemas, Failure> {
        let mut schemas = Schemas::default();
        self.schema.iter().try_for_each(|path| schemas.add_file(path)).map_err(super::failure)?;
        super::warn(schemas.warnings());
        Ok(schemas)
    }
}

pub(super) struct Source {
    /// The path to read.
    pub path: PathBuf,
    /// The marks of a capture. Its temporary store cannot keep them, so each reader of `path` needs these.
    pub notes: FileNotes,
    capture: Option<Capture>,
}

struct Capture {
    path: PathBuf,
    /// The path itself, or the captures of a folder.
    files: CaptureList,
    content: Content,
    is_whole: Cell<bool>,
}

enum Content {
    /// The temporary store. It has no name, so it ends with the process.
    Store { _file: File },
    /// The table's thread reads it.
    Day(Arc<Mutex<Unstored>>),
}

/// The table that a command asks for.
pub(super) struct Asked<'a> {
    pub messages: &'a Messages,
    pub records: &'a Records,
    pub schemas: &'a Schemas,
    pub limit: Option<u64>,
    /// The rows go to standard output. On a terminal, a progress bar would stand between them.
    pub prints_rows: bool,
}

impl Source {
    /// `rows` is `None` for an output that has only records. `Err` inside: the capture has no feed, and this is reported.
    pub fn open(path: &Path, decoding: &Decoding, rows: Option<&Asked<'_>>) -> Result<Result<Source, Exit>, Failure> {
        let needs_no_store = |asked: &Asked<'_>| {
            let table = asked.messages.table.as_deref();
            table.is_some_and(|table| TableAnswer::reads_day_file(table, &asked.records.selection(), asked.schemas))
        };
        if !rows.is_some_and(needs_no_store) || Kind::of(path) != Some(Kind::DayFile) {
            return Source::open_in(path, decoding, None);
        }
        let mut sample = Unstored::open(path)?;
        if !TableAnswer::fits_day_file(&sample.key(), &mut sample) {
            return Source::open_in(path, decoding, None);
        }
        let content = Content::Day(Arc::new(Mutex::new(Unstored::open(path)?)));
        let files = CaptureList::of_path(&path.to_string_lossy())?;
        let capture = Capture { path: path.into(), files, content, is_whole: true.into() };
        Ok(Ok(Source { path: path.into(), notes: FileNotes::default(), capture: Some(capture) }))
    }

    /// The temporary store is in `beside`, or else in `TMPDIR`.
    pub fn open_in(path: &Path, decoding: &Decoding, beside: Option<&Path>) -> Result<Result<Source, Exit>, Failure> {
        let kind = Kind::of(path);
        if !matches!(kind, Some(Kind::Capture | Kind::DayFile)) {
            return Ok(Ok(Source { path: path.into(), notes: FileNotes::default(), capture: None }));
        }
        let files = CaptureList::of_path(&path.to_string_lossy())?;
        let folder = beside.filter(|folder| folder.is_dir()).map_or_else(std::env::temp_dir, Path::to_path_buf);
        let named = folder.join(format!(".sluice-{}.tri", uuid::Uuid::new_v4().simple()));
        let merged = match kind {
            // A whole day would take 25 GB without compression.
            Some(Kind::DayFile) => day_file::store(path, &named, 1).map(|stored| (stored.exit, FileNotes::default())),
            _ => store_captures(files.clone(), &named, decoding.protocol),
        };
        let store = File::open(&named);
        for left in [named.with_extension("tri.partial"), named.clone()] {
            let _ = fs::remove_file(left);
        }
        let (exit, notes) = merged?;
        let is_whole = match exit {
            Exit::Done => true,
            Exit::Damage => false,
            exit => return Ok(Err(exit)),
        };
        let store = store.map_err(|source| super::failure(StoreError::io("open", &named, source)))?;
        let own = PathBuf::from(format!("/proc/self/fd/{}", store.as_raw_fd()));
        let capture =
            Capture { path: path.into(), files, content: Content::Store { _file: store }, is_whole: is_whole.into() };
        Ok(Ok(Source { path: own, notes: notes.with_capture(path), capture: Some(capture) }))
    }

    /// The rows of the table, if one is named.
    pub fn open_table(&self, asked: &Asked<'_>) -> Result<Option<TableAnswer>, Failure> {
        let Asked { messages, records, schemas, prints_rows, .. } = asked;
        let Some(Capture { path, content: Content::Day(day), .. }) = &self.capture else {
            return messages.open_table(&self.path, &self.notes, records, schemas).map_err(refused);
        };
        let mut unstored = day.lock().expect("no reader has panicked");
        if !(*prints_rows && io::stdout().is_terminal()) {
            unstored.show_progress();
        }
        let key = unstored.key();
        drop(unstored);
        let levels = messages.levels.map(usize::from);
        TableAnswer::of_day_file(path, &key, day.clone(), &messages.symbol, levels).map(Some).map_err(refused)
    }

    /// Whether it is a day file without a store, which has its own progress bar.
    pub fn is_unstored(&self) -> bool {
        matches!(&self.capture, Some(Capture { content: Content::Day(_), .. }))
    }

    /// After the last row of a table: finds whether a day file without a store is complete.
    pub fn finish_table(&self) -> Result<(), Failure> {
        if let Some(Capture { path, content: Content::Day(day), is_whole, .. }) = &self.capture {
            is_whole.set(day.lock().expect("no reader has panicked").finish(path)? == Exit::Done);
        }
        Ok(())
    }

    /// The name for the files of a capture, with a hash of its bytes; `None` for a store.
    #[cfg_attr(not(feature = "parquet"), expect(dead_code))]
    pub fn capture_name(&self) -> Result<Option<String>, Failure> {
        let Some(Capture { files, .. }) = &self.capture else { return Ok(None) };

        // A file that cannot be read is reported as such, and has no rows.
        let hashes = files.iter().map(|file| hash_of(Path::new(file)));
        let mut hashes =
            if files.len() > 1 { hashes.flatten().collect() } else { hashes.collect::<Result<Vec<_>, _>>()? };

        // The names of a folder's files do not matter.
        hashes.sort_unstable();
        let hash = match hashes[..] {
            [only] => only,
            _ => xxh3_64(&Vec::from_iter(hashes.iter().flat_map(|hash| hash.to_le_bytes()))),
        };
        Ok(Some(format!("capture-{hash:016x}")))
    }

    /// Damage with the path that the user gave, in place of the temporary one.
    pub fn shown(&self, damage: Damage) -> Damage {
        match self.capture.as_ref().filter(|_| damage.file == self.path) {
            Some(capture) => Damage { file: capture.path.clone(), ..damage },
            None => damage,
        }
    }

    /// The result of the command, if a part of the capture could not be read.
    pub fn judge(&self, outcome: Outcome, partial: bool) -> Outcome {
        let is_incomplete = !partial && self.capture.as_ref().is_some_and(|capture| !capture.is_whole.get());
        match outcome {
            Ok(Exit::Done) if is_incomplete => {
                eprintln!(
                    "sluice: a part of the capture was not read, so the result is incomplete; --partial accepts this"
                );
                Ok(Exit::Damage)
            }
            Err(failure) if is_incomplete && failure.exit == Exit::NothingFound => {
                Err(Failure { exit: Exit::Damage, ..failure })
            }
            outcome => outcome,
        }
    }
}

#[cfg_attr(not(feature = "parquet"), allow(dead_code))]
fn hash_of(path: &Path) -> Result<u64, Failure> {
    let mut hash = Xxh3::new();
    let read = File::open(path).and_then(|file| {
        let mut file = io::BufReader::with_capacity(1 << 20, file);
        while let bytes @ [_, ..] = io::BufRead::fill_buf(&mut file)? {
            let length = bytes.len();
            hash.update(bytes);
            io::BufRead::consume(&mut file, length);
        }
        Ok(())
    });
    read.map_err(|source| super::failure(StoreError::io("read", path, source)))?;
    Ok(hash.digest())
}

/// Stores the messages of captures in the file `out`. It reports only on standard error.
fn store_captures(files: CaptureList, out: &Path, protocol: Transport) -> Result<(Exit, FileNotes), Failure> {
    let settings = Settings { out: Some(out.into()), ..Settings::of(files, protocol) };
    let stored = match arbitrate::run(&settings) {
        Ok(merged) => ending::of_merge(&merged, &settings, false).map(|exit| (exit, merged.file_notes)),
        Err(error) => ending::of_error(error).map(|exit| (exit, FileNotes::default())),
    };
    if stop::asked() { Err(Failure { message: "interrupted".into(), exit: Exit::Damage }) } else { stored }
}
