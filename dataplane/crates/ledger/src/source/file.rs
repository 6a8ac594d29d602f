//! Plays ledgers from a disk: a dump, an archive of this server, or a framed meta stream.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use sluice_runtime::disk::location::{Location, is_same};

use super::paced::PacedSource;
use super::read_ahead::{ChunkedLedger, LedgerMaker, ReadAhead};
use super::{Source, SourceError, described, network_of};
use crate::archive::Reader;
use crate::client::files as dump;
use crate::encode::chunker::ChunkLayout;
use crate::transfer::input::{InputError, LedgerFile};
use crate::transfer::names::Names;
use crate::transfer::{input, names};

/// The ledgers to play, and their speed.
#[derive(Clone, Debug)]
pub struct FileSettings {
    /// A directory of `ledger-<sequence>.xdr`, of segments or of a data lake's objects; or one file, as [`LedgerFile`]
    /// reads it.
    pub path: PathBuf,
    /// This server's own archive: it cannot be played.
    pub kept: Option<PathBuf>,
    /// The first ledger to play, by its own sequence; `None`: the first one there.
    pub first: Option<u32>,
    /// How many ledgers to play; 0: all, or without end with `cycle`.
    pub count: u32,
    /// Begin again after the last ledger. The sequences begin again too, so the caller must renumber them.
    pub cycle: bool,
    /// How long each ledger is written, ns.
    pub window_ns: i64,
    /// Time from the beginning of one ledger to that of the next, ns.
    pub interval_ns: i64,
    /// The network's passphrase, if it is known.
    pub passphrase: Option<String>,
}

/// A source that plays ledgers from a disk. Checks them, and begins to read on a thread.
///
/// # Errors
/// No ledgers, a gap, a ledger that is too long, the server's own archive, or no thread.
pub fn open(settings: &FileSettings, layout: ChunkLayout) -> Result<Box<dyn Source>, SourceError> {
    let path = &settings.path;
    let ledgers = names::directory_of_ledgers(path);
    if settings.kept.as_ref().is_some_and(|kept| is_same(path, kept) || is_same(&ledgers, kept)) {
        let what = "is where this server stores its own ledgers: play another directory, or set another data_dir";
        return Err(SourceError(format!("file source: {} {what}", path.display())));
    }
    let stored =
        StoredLedgers::open(path, settings.first).map_err(|what| SourceError(format!("file source: {what}")))?;
    let player = LedgerPlayer {
        stored,
        path: path.clone(),
        given: 0,
        pass: 0,
        count: settings.count,
        cycle: settings.cycle,
        cut_logged: false,
        ledger: Vec::new(),
    };
    let network = network_of(settings.passphrase.as_deref());
    let ahead = ReadAhead::start("file", player, layout)?;
    Ok(Box::new(PacedSource::new(description(path), network, ahead, settings.window_ns, settings.interval_ns)))
}

/// The source's description.
pub fn description(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    described("file", &absolute.to_string_lossy())
}

/// Why [`open`] would refuse a path. Changes nothing and starts nothing.
///
/// # Errors
/// As [`open`], except for threads.
pub fn check(path: &Path, first: Option<u32>) -> Result<(), String> {
    StoredLedgers::open(path, first).map(drop)
}

/// Whether the first ledger at `path` is the real ledger `sequence`.
pub(crate) fn begins_with(path: &Path, sequence: u32) -> bool {
    let mut ledger = Vec::new();
    StoredLedgers::open(path, None).is_ok_and(|mut stored| stored.next(&mut ledger).is_ok())
        && crate::meta_stream::chain::Link::of(sequence, &ledger).is_some()
}

/// Reads ledgers as long as they are needed.
struct LedgerPlayer {
    stored: StoredLedgers,
    path: PathBuf,
    given: u32,
    /// Ledgers since the last beginning.
    pass: u32,
    count: u32,
    cycle: bool,
    /// The warning about an incomplete last ledger is logged.
    cut_logged: bool,
    /// The last ledger; its memory is used again.
    ledger: Vec<u8>,
}

impl LedgerPlayer {
    /// Reads the next ledger into `ledger`; returns its sequence.
    fn read(&mut self, ledger: &mut Vec<u8>) -> Result<Option<u32>, String> {
        let failed = |what: String| format!("file source: {what}");
        if self.count > 0 && self.given == self.count {
            return Ok(None);
        }
        loop {
            match self.stored.next(ledger) {
                Ok(Some(sequence)) => {
                    self.given = self.given.saturating_add(1);
                    self.pass = self.pass.saturating_add(1);
                    return Ok(Some(sequence));
                }
                Ok(None) => {}
                Err(PlayError::Failed(what)) => return Err(failed(what)),
                Err(PlayError::Cut(what)) if !self.cycle || self.pass == 0 => {
                    let before = if self.given > 0 { "; the ledgers before it were streamed" } else { "" };
                    return Err(failed(format!("{what}{before}")));
                }
                Err(PlayError::Cut(what)) => {
                    if !std::mem::replace(&mut self.cut_logged, true) {
                        sluice_base::log::warn!(
                            "{what}; only the {} ledgers before it are streamed, in a loop",
                            self.pass
                        );
                    }
                }
            }
            let path = self.path.display();
            if !self.cycle && self.count == 0 {
                return Ok(None);
            }
            if !self.cycle {
                let (given, count) = (self.given, self.count);
                let what = "set renumber = true to play them again";
                return Err(failed(format!("{path} has {given} ledgers, but file_count is {count}: {what}")));
            }
            if self.pass == 0 {
                return Err(failed(format!("{path} has no ledgers now")));
            }
            self.pass = 0;
            self.stored.rewind().map_err(failed)?;
        }
    }
}

impl LedgerMaker for LedgerPlayer {
    fn next(&mut self, layout: &ChunkLayout) -> Result<Option<ChunkedLedger>, String> {
        let mut ledger = std::mem::take(&mut self.ledger);
        let read = self.read(&mut ledger);
        self.ledger = ledger;
        let ledger =
            |sequence| ChunkedLedger { sequence, bytes: self.ledger.len(), chunks: layout.lay_out(&self.ledger) };
        read.map(|sequence| sequence.map(ledger))
    }
}

/// Why the next ledger cannot be played. All before it are complete.
enum PlayError {
    /// The next one is incomplete.
    Cut(String),
    Failed(String),
}

/// Ledgers on a disk, in order.
enum StoredLedgers {
    Dump { directory: PathBuf, first: u32, last: u32, next: Option<u32>, judged: u32 },
    Archive { reader: Box<Reader>, first: u32, last: u32, next: Option<u32> },
    Files(Files),
}

impl StoredLedgers {
    fn open(path: &Path, first: Option<u32>) -> Result<StoredLedgers, String> {
        let metadata = fs::metadata(path).map_err(|error| format!("{}: {error}", path.display()))?;
        if !metadata.is_dir() {
            return Files::open(path, vec![path.into()], first).map(StoredLedgers::Files);
        }
        let path = &names::directory_of_ledgers(path);
        let keys = Location::Directory(path.clone()).list().map_err(|error| error.to_string())?;
        let Names { plain, batches, has_segments, others } = Names::of(keys);
        let paths = |keys: Vec<String>| keys.into_iter().map(|key| path.join(key)).collect::<Vec<_>>();
        let kinds = [
            (!plain.is_empty(), "ledger-<sequence>.xdr"),
            (!batches.is_empty(), "batches"),
            (has_segments, "segments"),
        ];
        let kinds: Vec<&str> = kinds.into_iter().filter_map(|(there, name)| there.then_some(name)).collect();
        match kinds[..] {
            [_, _, ..] => {
                Err(format!("{} has both {}: move one kind to another directory", path.display(), kinds.join(" and ")))
            }
            [_] if has_segments => StoredLedgers::archive(path, first),
            [_] if plain.values().any(|key| dump::sequence_of(key).is_none()) => {
                dense(path, plain.keys().map(|sequence| (*sequence, *sequence)))?;
                let wanted = plain.into_iter().filter(|(sequence, _)| first.is_none_or(|first| *sequence >= first));
                Files::open(path, paths(wanted.map(|(_, key)| key).collect()), first).map(StoredLedgers::Files)
            }
            [_] if !plain.is_empty() => StoredLedgers::dump(path, first),
            [_] => {
                dense(path, batches.keys().map(|batch| (batch.begins(), batch.last)))?;
                let wanted = batches.into_iter().filter(|(batch, _)| first.is_none_or(|first| batch.last >= first));
                Files::open(path, paths(wanted.map(|(_, key)| key).collect()), first).map(StoredLedgers::Files)
            }
            [] if !others.is_empty() => {
                let open = |path: &PathBuf| File::open(path).map(|file| Box::new(file) as _);
                let ordered = input::in_order(paths(others), open);
                let ordered = ordered.map_err(|(path, error)| format!("{}: {error}", path.display()))?;
                Files::open(path, ordered, first).map(StoredLedgers::Files)
            }
            [] => Err(format!("{}: no file is named ledger-<sequence>.xdr, and none is a segment", path.display())),
        }
    }

    fn dump(path: &Path, wanted: Option<u32>) -> Result<StoredLedgers, String> {
        let (first, last) = dump::bounds(path).map_err(|error| error.to_string())?;
        let first = from(path, wanted, first, last)?;
        // Check them now, not in the middle of a run.
        for sequence in first..=last {
            dump::length(path, sequence).map_err(|error| error.to_string())?;
        }
        Ok(StoredLedgers::Dump { directory: path.into(), first, last, next: Some(first), judged: 0 })
    }

    fn archive(path: &Path, wanted: Option<u32>) -> Result<StoredLedgers, String> {
        let reader = Reader::open(path).map_err(|error| error.to_string())?;
        let (first, last) = reader.ranges().bounds().unwrap_or_default();
        if last == 0 {
            return Err(format!("{}: its segments have no complete ledger", path.display()));
        }
        let first = from(path, wanted, first, last)?;
        // The wanted ledger may be in a gap.
        let first = reader.ranges().up_from(first).next().unwrap_or(last);
        Ok(StoredLedgers::Archive { reader: Box::new(reader), first, last, next: Some(first) })
    }

    /// Reads the next ledger into `ledger`; returns its sequence. `None` at the end.
    fn next(&mut self, ledger: &mut Vec<u8>) -> Result<Option<u32>, PlayError> {
        match self {
            StoredLedgers::Dump { directory, last, next, judged, .. } => {
                let Some(sequence) = *next else { return Ok(None) };
                dump::read_into(directory, sequence, ledger).map_err(|error| PlayError::Failed(error.to_string()))?;
                // Check each ledger only once, also if it is played again.
                if sequence > *judged && (ledger.is_empty() || input::is_cut(ledger)) {
                    let path = directory.join(dump::file_name(sequence));
                    let (path, bytes) = (path.display(), ledger.len());
                    return Err(PlayError::Cut(format!("{path}: ledger {sequence}: it is cut off at byte {bytes}")));
                }
                *judged = sequence.max(*judged);
                *next = (sequence < *last).then(|| sequence + 1);
                Ok(Some(sequence))
            }
            StoredLedgers::Archive { reader, last, next, .. } => {
                let Some(sequence) = *next else { return Ok(None) };
                let kept = reader.read(sequence).map_err(|error| PlayError::Failed(error.to_string()))?;
                ledger.clear();
                ledger.extend_from_slice(kept.bytes);
                *next = reader.ranges().up_from(sequence + 1).next().filter(|next| *next <= *last);
                Ok(Some(sequence))
            }
            StoredLedgers::Files(files) => files.next(ledger),
        }
    }

    fn rewind(&mut self) -> Result<(), String> {
        match self {
            StoredLedgers::Dump { first, next, .. } | StoredLedgers::Archive { first, next, .. } => {
                *next = Some(*first);
                Ok(())
            }
            StoredLedgers::Files(files) => files.rewind(),
        }
    }
}

/// Files that have ledgers in their names must follow one another.
fn dense(path: &Path, files: impl Iterator<Item = (u32, u32)>) -> Result<(), String> {
    let mut before = None;
    for (first, last) in files {
        if let Some(before) = before.filter(|before: &u32| before.checked_add(1) != Some(first)) {
            return Err(format!("{}: non-contiguous: ledger {first} follows {before}", path.display()));
        }
        before = Some(last);
    }
    Ok(())
}

/// The first ledger to play.
fn from(path: &Path, wanted: Option<u32>, first: u32, last: u32) -> Result<u32, String> {
    match wanted {
        None => Ok(first),
        Some(wanted) if (first..=last).contains(&wanted) => Ok(wanted),
        Some(wanted) => Err(format!("{}: ledger {wanted} is not there: {first} to {last} are", path.display())),
    }
}

/// Files of ledgers, one after the other.
struct Files {
    /// The directory, or the only file.
    path: PathBuf,
    files: Vec<PathBuf>,
    /// The next one to open.
    at: usize,
    open: Option<(PathBuf, LedgerFile)>,
    first: Option<u32>,
    /// The first ledger, which was read to find its sequence.
    begun: Option<(u32, Vec<u8>)>,
}

impl Files {
    /// Goes to the first ledger to play. Refuses files without it.
    fn open(path: &Path, files: Vec<PathBuf>, first: Option<u32>) -> Result<Files, String> {
        let mut files = Files { path: path.into(), files, at: 0, open: None, first, begun: None };
        files.rewind()?;
        Ok(files)
    }

    fn rewind(&mut self) -> Result<(), String> {
        (self.at, self.open) = (0, None);
        let mut ledger = Vec::new();
        loop {
            let read = self.read(&mut ledger).map_err(|(PlayError::Cut(what) | PlayError::Failed(what))| what)?;
            match (read, self.first) {
                (None, None) => return Err(format!("{}: it has no ledger", self.path.display())),
                (None, Some(first)) => return Err(format!("{}: it does not have ledger {first}", self.path.display())),
                (Some(found), Some(first)) if found != first => {}
                (Some(found), _) => {
                    self.begun = Some((found, ledger));
                    return Ok(());
                }
            }
        }
    }

    fn next(&mut self, ledger: &mut Vec<u8>) -> Result<Option<u32>, PlayError> {
        if let Some((sequence, begun)) = self.begun.take() {
            *ledger = begun;
            return Ok(Some(sequence));
        }
        self.read(ledger)
    }

    fn read(&mut self, ledger: &mut Vec<u8>) -> Result<Option<u32>, PlayError> {
        let stop = |path: &Path, error: InputError| {
            let what = format!("{}: {error}", path.display());
            if matches!(error, InputError::Cut(_)) { PlayError::Cut(what) } else { PlayError::Failed(what) }
        };
        loop {
            if let Some((path, open)) = &mut self.open
                && let Some(sequence) = open.next(ledger).map_err(|error| stop(path, error))?
            {
                return Ok(Some(sequence));
            }
            let Some(path) = self.files.get(self.at) else { return Ok(None) };
            let open = LedgerFile::open(path).map_err(|error| stop(path, error))?;
            self.open = Some((path.clone(), open));
            self.at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ledger::LEDGER_BYTES_MAX;

    use super::*;
    use crate::client::files::DumpWriter;
    use crate::encode::chunker::ChunkSizes;
    use crate::pool::Pool;

    fn settings(path: &Path) -> FileSettings {
        FileSettings {
            path: path.into(),
            kept: None,
            first: None,
            count: 0,
            cycle: false,
            window_ns: 0,
            interval_ns: 0,
            passphrase: None,
        }
    }

    fn open_it(settings: &FileSettings) -> Result<Box<dyn Source>, SourceError> {
        let cut = ChunkSizes::new(65_536, None).expect("a cut");
        open(settings, ChunkLayout { cut, pool: Pool::new(cut.buffer_bytes(), 1) })
    }

    fn refusal(settings: &FileSettings) -> String {
        match open_it(settings) {
            Ok(_) => panic!("{} was taken", settings.path.display()),
            Err(error) => error.to_string(),
        }
    }

    fn player(settings: &FileSettings) -> LedgerPlayer {
        let stored = StoredLedgers::open(&settings.path, settings.first).expect("playable");
        let (path, count, cycle) = (settings.path.clone(), settings.count, settings.cycle);
        LedgerPlayer { stored, path, given: 0, pass: 0, count, cycle, cut_logged: false, ledger: Vec::new() }
    }

    /// The played ledgers, and the result if the source has ended.
    type Played = (Vec<(u32, Vec<u8>)>, Option<Result<(), String>>);

    fn played(settings: &FileSettings, most: usize) -> Played {
        let (mut player, mut ledgers, mut ledger) = (player(settings), Vec::new(), Vec::new());
        while ledgers.len() < most {
            match player.read(&mut ledger) {
                Ok(Some(sequence)) => ledgers.push((sequence, ledger.clone())),
                Ok(None) => return (ledgers, Some(Ok(()))),
                Err(error) => return (ledgers, Some(Err(error))),
            }
        }
        (ledgers, None)
    }

    fn dump_of(path: &Path, sequences: std::ops::RangeInclusive<u32>) {
        let writer = DumpWriter::open(path).expect("a directory");
        sequences.for_each(|sequence| writer.put(sequence, format!("ledger {sequence}").as_bytes()).expect("written"));
    }

    #[test]
    fn a_dump_is_played_once_or_repeatedly() {
        let directory = tempfile::tempdir().expect("a directory");
        // In the order of numbers, not of names.
        dump_of(directory.path(), 8..=11);
        fs::write(directory.path().join("README"), b"foreign").expect("written");
        let settings = settings(directory.path());
        let sequences = |settings: &FileSettings, most| {
            let (ledgers, end) = played(settings, most);
            assert!(ledgers.iter().all(|(sequence, bytes)| *bytes == format!("ledger {sequence}").as_bytes()));
            (ledgers.iter().map(|(sequence, _)| *sequence).collect::<Vec<_>>(), end)
        };
        assert_eq!(sequences(&settings, 9), (vec![8, 9, 10, 11], Some(Ok(()))));
        assert_eq!(sequences(&FileSettings { count: 2, ..settings.clone() }, 9), (vec![8, 9], Some(Ok(()))));
        assert_eq!(sequences(&FileSettings { first: Some(10), ..settings.clone() }, 9).0, [10, 11]);
        let cycle = FileSettings { cycle: true, ..settings.clone() };
        assert_eq!(sequences(&cycle, 9), (vec![8, 9, 10, 11, 8, 9, 10, 11, 8], None), "without end");
        assert_eq!(sequences(&FileSettings { count: 6, ..cycle }, 9), (vec![8, 9, 10, 11, 8, 9], Some(Ok(()))));
        let (given, end) = sequences(&FileSettings { count: 6, ..settings }, 9);
        let error = end.expect("it ended").expect_err("too few");
        assert!(given.len() == 4 && error.contains("has 4 ledgers, but file_count is 6"), "{error}");
    }

    #[test]
    fn a_framed_file_is_played_from_any_ledger() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("stream.xdr");
        let metas: Vec<Vec<u8>> = (5..8).map(meta).collect();
        let stream: Vec<u8> =
            metas.iter().flat_map(|meta| [&crate::meta_stream::mark(meta.len())[..], meta].concat()).collect();
        fs::write(&path, &stream).expect("written");
        let settings = settings(&path);
        let expected: Vec<(u32, Vec<u8>)> = (5..8).zip(metas).collect();
        assert_eq!(played(&settings, 9), (expected.clone(), Some(Ok(()))));
        assert_eq!(played(&FileSettings { first: Some(7), ..settings.clone() }, 9).0, expected[2..]);
        let (ledgers, end) = played(&FileSettings { cycle: true, ..settings.clone() }, 7);
        assert_eq!((&ledgers[3..6], end), (&expected[..], None));
        assert!(refusal(&FileSettings { first: Some(9), ..settings.clone() }).contains("it does not have ledger 9"));
        fs::write(&path, &stream[..stream.len() - 1]).expect("written");
        let (ledgers, end) = played(&settings, 9);
        assert_eq!(ledgers, expected[..2], "the complete ledgers before the damage");
        let failed = end.expect("it ended").expect_err("cut");
        let at = 2 * (stream.len() / 3);
        assert!(failed.contains(&format!("ledger 7 at byte {at}: it is cut off, 1 bytes are missing")), "{failed}");
        // In a loop the complete ones are played again.
        let (ledgers, end) = played(&FileSettings { cycle: true, ..settings.clone() }, 5);
        assert_eq!((ledgers.iter().map(|ledger| ledger.0).collect::<Vec<_>>(), end), (vec![5, 6, 5, 6, 5], None));
        fs::write(&path, b"").expect("written");
        assert!(refusal(&settings).contains("it has no ledger"));
        fs::write(&path, b"hello").expect("written");
        assert!(refusal(&settings).contains("it is text, not ledgers"));
    }

    /// The beginning of a LedgerCloseMeta of version 0, and some bytes.
    fn meta(sequence: u32) -> Vec<u8> {
        let mut bytes = vec![0; 4 + 32 + 4 + 32 + 32 + 8 + 4 + 4 + 64];
        bytes.extend(sequence.to_be_bytes());
        bytes.extend(vec![sequence as u8; 400_000]);
        bytes
    }

    #[test]
    fn wrong_files_are_refused_by_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("dump");
        assert!(refusal(&settings(&path)).contains("No such file"));
        fs::create_dir(&path).expect("made");
        assert!(refusal(&settings(&path)).contains("no file is named ledger-<sequence>.xdr"), "empty");
        fs::create_dir(path.join("ledgers")).expect("made");
        assert!(refusal(&settings(&path)).contains("dump/ledgers: no file"), "a data directory");
        dump_of(&path, 3..=4);
        dump_of(&path, 6..=6);
        assert!(refusal(&settings(&path)).contains("non-contiguous"));
        dump_of(&path, 5..=5);
        assert!(open_it(&settings(&path)).is_ok());
        let long = File::create(path.join("ledger-7.xdr")).expect("made");
        long.set_len(LEDGER_BYTES_MAX + 1).expect("as long");
        assert!(refusal(&settings(&path)).contains("at most 268435456"));
        fs::write(path.join("segment-0000000001.ledgers"), b"x").expect("written");
        assert!(refusal(&settings(&path)).contains("has both"));
    }

    #[test]
    fn the_servers_own_archive_is_refused_under_any_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("ledgers");
        dump_of(&path, 1..=2);
        let link = directory.path().join("link");
        std::os::unix::fs::symlink(&path, &link).expect("a link");
        let relative = std::env::current_dir().expect("somewhere").join("..").join(&path);
        for other in [&path, &link, &path.join("."), &path.join("../ledgers"), &relative] {
            let settings = FileSettings { kept: Some(other.clone()), ..settings(&path) };
            assert!(refusal(&settings).contains("stores its own ledgers"), "{}", other.display());
        }
        let settings = FileSettings { kept: Some(directory.path().join("elsewhere")), ..settings(&path) };
        assert!(open_it(&settings).is_ok(), "a directory that is not there yet is another one");
    }
}
