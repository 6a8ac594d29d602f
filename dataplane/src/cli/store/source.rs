//! The records of a command. A day file needs no store, unless the command selects by time or by number.
//! Captures go into a temporary store first; for a query with a limit, only their beginning.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sluice_base::sys::process::stop;
use sluice_base::wire::framing::lags::LAG_NS_MAX;
use sluice_history::tables::{Schemas, TableAnswer};
use sluice_runtime::values::path_argument;
use sluice_store::coverage::{Cause, FileNotes};
use sluice_store::scan::{Damage, DamageKind};
use sluice_store::{Answer, QueryResult, Selection, StoreError};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::messages::Messages;
use super::select::Records;
use crate::cli::feed::arbitrate::ending;
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::arbitrate::settings::Settings;
use crate::offline::day_file::DaySource;
use crate::offline::folder::{CaptureList, Cut};
use crate::offline::inputs::is_pipe;
use crate::offline::path_kind::Kind;
use crate::offline::protocol::{self, Transport};
use crate::offline::{arbitrate, day_file};

/// A query with a limit first tries so many packets of its captures. Each further try has so many times more.
const FIRST_PACKETS: u64 = 1 << 14;
const GROWTH: u64 = 16;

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

/// The instruments of a capture that lacks their definitions.
#[derive(clap::Args, Debug)]
pub(crate) struct Definitions {
    /// CME's secdef.dat or NYSE's symbol mapping, for the tables `trades` and `book`.
    ///
    /// It gives symbols and quoted prices to a capture that began after the feed's own definitions. Take the file of the capture's day.
    /// It can be compressed with gzip, and you can give the flag several times.
    #[arg(long, value_name = "FILE", value_parser = path_argument())]
    definitions: Vec<PathBuf>,
}

impl Definitions {
    /// Refuses a table that would ignore the files.
    pub(super) fn check(&self, messages: &Messages) -> Result<(), Failure> {
        let reads_them = |table: &str| TableAnswer::is_trades(table) || TableAnswer::is_book(table);
        if self.definitions.is_empty() || messages.table.as_deref().is_some_and(reads_them) {
            return Ok(());
        }
        Err(Failure::usage("--definitions needs --table trades or --table book"))
    }

    pub(super) fn added_to(&self, mut schemas: Schemas) -> Result<Schemas, Failure> {
        self.definitions.iter().try_for_each(|path| schemas.add_definitions(path)).map_err(super::failure)?;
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
    /// The temporary store. It has no name, so it ends with the process.
    _store: Option<File>,
    is_whole: bool,
}

/// Whether the beginning of some captures answers a query with a limit.
enum Beginning {
    Enough,
    Short,
    /// Only all packets can show whether something is missing before the last row.
    InDoubt,
}

/// The table that a command asks for.
pub(super) struct Asked<'a> {
    pub messages: &'a Messages,
    pub records: &'a Records,
    pub schemas: &'a Schemas,
    pub limit: Option<u64>,
    /// The output has the columns of a table, if one is named. Otherwise it has records.
    pub has_rows: bool,
    /// The rows go to standard output. On a terminal, a progress bar would stand between them.
    pub prints_rows: bool,
}

impl Source {
    /// `Err` inside: the capture has no feed, and this is reported.
    pub fn open(path: &Path, decoding: &Decoding, asked: &Asked<'_>) -> Result<Result<Source, Exit>, Failure> {
        let kind = Kind::of(path);
        let is_all = asked.records.selection() == Selection::default();
        if kind == Some(Kind::DayFile) && is_all {
            return Source::of_day_file(path, !(asked.prints_rows && io::stdout().is_terminal())).map(Ok);
        }

        // A later packet can break a trade, and give a symbol to the book of CME.
        let table = asked.messages.table.as_deref().unwrap_or_default();
        let needs_all = TableAnswer::is_trades(table) || (TableAnswer::is_book(table) && !decoding.schema.is_empty());
        let is_limited = asked.limit.is_some() && is_all && !needs_all && !is_pipe(&path.to_string_lossy());
        Source::stored(kind, path, decoding, None, is_limited.then_some(asked))
    }

    /// All records. A temporary store is in `beside`, or else in `TMPDIR`.
    #[cfg(feature = "parquet")]
    pub fn whole(path: &Path, decoding: &Decoding, beside: Option<&Path>) -> Result<Result<Source, Exit>, Failure> {
        match Kind::of(path) {
            Some(Kind::DayFile) => Source::of_day_file(path, true).map(Ok),
            kind => Source::stored(kind, path, decoding, beside, None),
        }
    }

    fn of_day_file(path: &Path, shows_progress: bool) -> Result<Source, Failure> {
        let notes = FileNotes::of_messages(Arc::new(DaySource::new(path, shows_progress)?));
        let files = CaptureList::of_path(&path.to_string_lossy())?;
        let capture = Capture { path: path.into(), files, _store: None, is_whole: true };
        Ok(Source { path: path.into(), notes, capture: Some(capture) })
    }

    /// For a `limited` query, it stores longer and longer beginnings of the captures, until one has enough.
    fn stored(
        kind: Option<Kind>,
        path: &Path,
        decoding: &Decoding,
        beside: Option<&Path>,
        limited: Option<&Asked<'_>>,
    ) -> Result<Result<Source, Exit>, Failure> {
        if !matches!(kind, Some(Kind::Capture | Kind::DayFile)) {
            return Ok(Ok(Source { path: path.into(), notes: FileNotes::default(), capture: None }));
        }
        let files = CaptureList::of_path(&path.to_string_lossy())?;
        let folder = beside.filter(|folder| folder.is_dir()).map_or_else(std::env::temp_dir, Path::to_path_buf);
        let named = folder.join(format!(".sluice-{}.tri", uuid::Uuid::new_v4().simple()));
        let source = |store: io::Result<File>, notes: FileNotes, is_whole| {
            let store = store.map_err(|source| super::failure(StoreError::io("open", &named, source)))?;
            let own = PathBuf::from(format!("/proc/self/fd/{}", store.as_raw_fd()));
            let capture = Capture { path: path.into(), files: files.clone(), _store: Some(store), is_whole };
            Ok::<_, Failure>(Source { path: own, notes: notes.with_capture(path), capture: Some(capture) })
        };
        if kind == Some(Kind::DayFile) {
            // A whole day would take 25 GB without compression.
            let (stored, store) = (day_file::store(path, &named, 1), unlinked(&named));
            return source(store, FileNotes::default(), stored?.exit == Exit::Done).map(Ok);
        }

        let mut settings = Settings { out: Some(named.clone()), ..Settings::of(files.clone(), decoding.protocol) };
        settings.paths[0].cut = limited.map(|_| Cut::after(FIRST_PACKETS));
        loop {
            let (merged, store) = (arbitrate::run(&settings), unlinked(&named));
            if stop::asked() {
                return Err(Failure { message: "interrupted".into(), exit: Exit::Damage });
            }

            let cut = settings.paths[0].cut.take().filter(|cut| cut.is_reached.load(Ordering::Relaxed));
            let merged = match merged {
                Ok(merged) => merged,
                Err(_) if cut.is_some() => continue,
                Err(error) => return ending::of_error(error).map(Err),
            };

            let mut source = source(store, merged.file_notes.clone(), merged.is_whole());
            if let Some((asked, cut)) = limited.zip(cut) {
                let tried =
                    source.as_mut().ok().filter(|_| merged.is_whole()).map(|source| source.try_beginning(asked));
                match tried {
                    Some(Ok(Beginning::Enough)) => {}
                    Some(Ok(Beginning::Short)) => {
                        settings.paths[0].cut = cut.packets.checked_mul(GROWTH).map(Cut::after);
                        continue;
                    }
                    _ => continue,
                }
            }
            return ending::of_merge(&merged, &settings, false).and(source).map(Ok);
        }
    }

    /// Tries a query on the beginning of its captures. If that is enough, the losses behind the last row no longer count.
    fn try_beginning(&mut self, asked: &Asked<'_>) -> Result<Beginning, StoreError> {
        let mut answer = asked.records.open(&self.path, &self.notes)?;
        let (mut left, mut records) = (asked.limit.unwrap_or(u64::MAX), 0);
        let mut damage = Vec::new();
        if let Some(mut table) = self.table(asked)? {
            table.limit(asked.limit);
            while let Some(step) = table.step()? {
                match step {
                    Ok(rows) => left -= rows as u64,
                    Err(found) => damage.push(*found),
                }
            }
            records = table.records();
        } else {
            let mut kept = asked.messages.filter(&answer, asked.schemas)?;
            while left > 0
                && let Some(result) = answer.step()?
            {
                match result {
                    QueryResult::Record(found) => {
                        left -= u64::from(kept.keeps(&found)?);
                        records += 1;
                    }
                    QueryResult::Damage(found) => damage.push(*found),
                }
            }
            damage.extend(kept.doubts());
        }

        // The cut ends each stream, and each wait for a packet. So the last records are not those of the whole captures.
        let stored: u64 = answer.readers().flat_map(|reader| reader.segments()).map(|it| it.summary.records).sum();
        if left > 0 || records > stored / 2 {
            return Ok(Beginning::Short);
        }
        // A later packet can fill a gap, or define an instrument.
        if damage.iter().any(|damage| damage.kind != DamageKind::Verdict(Cause::LateStart)) {
            return Ok(Beginning::InDoubt);
        }

        let mut last = Selection::default();
        last.arrival = Some((records.saturating_sub(1), u64::MAX));
        let mut rest = Answer::as_stored(&self.path, &self.notes)?;
        rest.select(&last)?;
        let Some(QueryResult::Record(last)) = rest.step()? else { return Ok(Beginning::InDoubt) };
        let last_ns = last.header.capture_ns;

        // Two streams can be the sides of one channel, whose copies have not met yet.
        let has_waited = answer.times().is_some_and(|(_, end_ns)| end_ns.saturating_sub(last_ns) >= LAG_NS_MAX);
        if answer.streams().len() > 1 && !has_waited {
            return Ok(Beginning::Short);
        }
        self.notes = self.notes.clone().judged_until(last_ns);
        Ok(Beginning::Enough)
    }

    /// The rows of the table, if one is named and the output has rows.
    pub fn table(&self, asked: &Asked<'_>) -> Result<Option<TableAnswer>, StoreError> {
        let Asked { messages, records, schemas, has_rows, .. } = asked;
        if *has_rows { messages.open_table(&self.path, &self.notes, records, schemas) } else { Ok(None) }
    }

    /// After a closed pipe: the damage of a day file without a store. Only the end of a compressed file has its checksum.
    pub fn unread_damage(&self) -> Result<Option<Damage>, Failure> {
        let read = || {
            let mut answer = Answer::as_stored(&self.path, &self.notes)?;
            loop {
                match answer.next_batch(usize::MAX)? {
                    Some(Ok(_)) if !stop::asked() => {}
                    step => return Ok(step.and_then(Result::err).map(|damage| *damage)),
                }
            }
        };
        if self.is_unstored() { read().map_err(super::failure) } else { Ok(None) }
    }

    /// Whether it is a day file without a store, which has its own progress bar.
    pub fn is_unstored(&self) -> bool {
        self.notes.message_file().is_some()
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
        let is_incomplete = !partial && self.capture.as_ref().is_some_and(|capture| !capture.is_whole);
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

/// Opens a temporary store, and removes its name.
fn unlinked(store: &Path) -> io::Result<File> {
    let file = File::open(store);
    for left in [&store.with_extension("tri.partial"), store] {
        let _ = fs::remove_file(left);
    }
    file
}
