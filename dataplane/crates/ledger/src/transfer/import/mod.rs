//! Imports ledgers from dumps, data lakes in Galexie's layout, meta streams and other data directories.
//!
//! An import adds the ledgers that link to the stored ones: after the latest, in a gap, or before the oldest. It checks each ledger,
//! and can be interrupted and run again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use sluice_base::sys::process::stop;
use sluice_base::sys::process::stop::Stoppable;
use sluice_base::wire::ledger::LEDGER_BYTES_MAX;
use sluice_runtime::disk::location::{Location, LocationError};

use super::galexie::{self, MANIFEST, Manifest};
use super::input::{self, InputError, LedgerFile};
use super::names::Names;
use crate::archive::Reader;
use crate::client::files;
use crate::meta_stream::packed;
use crate::transfer::recorder::{RecordError, Recorder};

mod importer;
mod known;
mod lake;

use importer::Importer;
use lake::{from_batches, from_known_keys};

/// Which ledgers to import.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ImportSettings {
    /// The first ledger. After the latest stored one, the import leaves none out.
    pub start: Option<u32>,
    /// The last one.
    pub end: Option<u32>,
    /// Does not check the ledgers' contents. Their files' names give the sequences.
    pub opaque: bool,
}

/// Result of an import.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Imported {
    /// The first ledger; 0 without any.
    pub first: u32,
    /// The last one.
    pub last: u32,
    /// How many.
    pub ledgers: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Ledgers that were stored already.
    pub present: u64,
}

/// Why an import ended early. The ledgers before are stored.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The location cannot be read.
    #[error(transparent)]
    Place(#[from] LocationError),
    /// A stream cannot be read.
    #[error("{name}: {source}")]
    Io {
        /// Its name.
        name: String,
        /// The cause.
        source: io::Error,
    },
    /// The archive cannot be written.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// There are no ledgers to import.
    #[error("{0}")]
    Nothing(String),
    /// Ledgers are missing.
    #[error("{name}: ledger {next} is missing: {found} comes next")]
    Gap {
        /// The file.
        name: String,
        /// The expected ledger.
        next: u32,
        /// The next one in the source.
        found: u32,
    },
    /// An object is damaged, or does not match its name.
    #[error("{name}: {what}")]
    Object {
        /// The object.
        name: String,
        /// The cause.
        what: String,
    },
    /// The data directory has another ledger of this sequence.
    #[error("{name}: ledger {sequence} differs from the stored ledger {sequence}")]
    Differs {
        /// The source.
        name: String,
        /// The first different ledger.
        sequence: u32,
    },
    /// The disk is full.
    #[error("no space left on the disk: ledgers up to {} are missing", .0.last)]
    Full(UnreadRest),
    /// SIGINT or SIGTERM, where [`stop::listen`] was called.
    #[error("interrupted: the same command continues after the imported ledgers")]
    Interrupted,
}

/// Ledgers of a source that a full disk did not take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnreadRest {
    /// The last one in the source.
    pub last: u32,
    /// Bytes of those that the recorder did not get.
    pub bytes: u64,
    /// All of the source was read.
    pub is_all: bool,
}

/// Imports a dump or a data lake from a location. `report` gets each ledger's sequence and the bytes so far. Also after an error the
/// recorder has the ledgers before it.
///
/// The first ledger with a transaction must prove the passphrase.
pub fn place(
    recorder: &mut Recorder,
    place: &Location,
    settings: ImportSettings,
    manifest: Option<&Manifest>,
    passphrase: Option<&str>,
    report: impl FnMut(u32, u64),
) -> (Imported, Result<(), ImportError>) {
    let mut intake = Importer::new(recorder, settings, passphrase, report);
    intake.counts_rest = place.directory().is_some();
    let result = from_place(&mut intake, place, manifest).and_then(|()| intake.check_range(&place.name("")));
    intake.outcome(result)
}

/// Imports one file of any form (see [`LedgerFile`]); `-` is standard input.
///
/// The first ledger with a transaction must prove the passphrase.
pub fn stream(
    recorder: &mut Recorder,
    path: &Path,
    settings: ImportSettings,
    passphrase: Option<&str>,
    report: impl FnMut(u32, u64),
) -> (Imported, Result<(), ImportError>) {
    let mut intake = Importer::new(recorder, settings, passphrase, report);
    let name = path.display().to_string();
    let result = match open(path, &mut intake.reads_pipe) {
        Ok(input) => {
            intake.counts_rest = !intake.reads_pipe;
            from_file(&mut intake, &name, input).and_then(|()| intake.check_range(&name))
        }
        Err(source) => Err(ImportError::Io { name, source }),
    };
    let interrupted = intake.reads_pipe && stop::asked();
    intake.outcome(if interrupted { Err(ImportError::Interrupted) } else { result })
}

/// Opens a file. A signal ends the reading of a pipe.
fn open(path: &Path, is_pipe: &mut bool) -> io::Result<Box<dyn Read + Send>> {
    if path.as_os_str() == "-" {
        *is_pipe = true;
        return Ok(Box::new(Stoppable::stdin()?));
    }
    let file = stop::open(path)?;
    let kind = file.metadata()?.file_type();
    *is_pipe = kind.is_fifo() || kind.is_char_device();
    Ok(if *is_pipe { Box::new(Stoppable::new(file)) } else { Box::new(file) })
}

/// The manifest of a location, if it has one.
///
/// # Errors
/// The location's, or a damaged manifest.
pub fn manifest(place: &Location) -> Result<Option<Manifest>, ImportError> {
    let Some(bytes) = place.get(MANIFEST)? else { return Ok(None) };
    let manifest = Manifest::parse(&bytes);
    manifest.map(Some).map_err(|what| ImportError::Object { name: place.name(MANIFEST), what })
}

fn from_place<T: FnMut(u32, u64)>(
    intake: &mut Importer<'_, T>,
    place: &Location,
    manifest: Option<&Manifest>,
) -> Result<(), ImportError> {
    // The manifest and the first ledger give all keys: no need to list millions of objects.
    if let Some(manifest) = manifest
        && from_known_keys(intake, place, manifest.layout())?
    {
        return Ok(());
    }
    let names = Names::of(place.list()?);
    match (names.plain.is_empty(), names.batches.is_empty()) {
        (false, true) => return from_dump(intake, place, &names.plain),
        (true, false) => return from_batches(intake, place, names.batches),
        (false, false) => {
            let what = "has both ledger-<sequence>.xdr files and batches: move one kind to another directory";
            return Err(ImportError::Nothing(format!("{} {what}", place.name(""))));
        }
        (true, true) => {}
    }
    if let Some(directory) = place.directory().filter(|_| names.has_segments) {
        return from_kept(intake, directory);
    }
    if !names.others.is_empty() {
        return from_streams(intake, place, names.others);
    }
    let hint = match manifest.and_then(|manifest| manifest.ledgers_path.as_deref()) {
        Some(path) => format!("; its manifest names the directory {path}"),
        None => String::new(),
    };
    let what = "it has no ledger-<sequence>.xdr and no batch (XXXXXXXX--<sequence>.xdr.zst)";
    Err(ImportError::Nothing(format!("{}: {what}{hint}", place.name(""))))
}

fn from_dump<T: FnMut(u32, u64)>(
    intake: &mut Importer<'_, T>,
    place: &Location,
    ledgers: &BTreeMap<u32, String>,
) -> Result<(), ImportError> {
    let (oldest, latest) = intake.known.bounds();
    let present = || ledgers.range(oldest..latest.saturating_add(1)).filter(|_| latest > 0);
    let read = |(&sequence, key): (&u32, &String)| {
        plain_ledger(place, key).map(|(name, bytes)| (name, vec![(sequence, bytes)]))
    };
    intake.known.compare(present().next_back(), present(), read)?;
    intake.check_upper_ends(|sequence| ledgers.get_key_value(&sequence).map(read).transpose())?;
    for (&sequence, key) in ledgers {
        if intake.ends_before(sequence) {
            break;
        }
        if !intake.needs(sequence, sequence) {
            intake.imported.present += 1;
            continue;
        }
        let next = ledgers.range(sequence..).take(lake::AHEAD).filter(|(next, _)| intake.needs(**next, **next));
        place.fetch_ahead(&next.map(|(_, key)| key.clone()).collect::<Vec<_>>());
        let (name, bytes) = plain_ledger(place, key)?;
        if bytes.len() as u64 > LEDGER_BYTES_MAX {
            let what = format!("{} bytes: a ledger has at most {LEDGER_BYTES_MAX}", bytes.len());
            return Err(ImportError::Object { name, what });
        }
        intake.take(&name, sequence, &bytes)?;
    }
    Ok(())
}

/// Reads a ledger that has a file of its own.
pub(super) fn plain_ledger(place: &Location, key: &str) -> Result<(String, Vec<u8>), ImportError> {
    let (name, bytes) = (place.name(key), gotten(place, key)?);
    if files::sequence_of(key).is_some() {
        return Ok((name, bytes));
    }
    match unpacked(&bytes) {
        Ok(bytes) => Ok((name, bytes)),
        Err(what) => Err(ImportError::Object { name, what }),
    }
}

/// A ledger's file that was compressed.
fn unpacked(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let mut ledger = Vec::new();
    let input = packed::unpacked(bytes);
    match input.and_then(|input| input.take(LEDGER_BYTES_MAX + 1).read_to_end(&mut ledger)) {
        Ok(_) => Ok(ledger),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err("it is cut off: its compressed data ends early".into())
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Imports the ledgers of another data directory. A server may be using it.
fn from_kept<T: FnMut(u32, u64)>(intake: &mut Importer<'_, T>, directory: &Path) -> Result<(), ImportError> {
    let name = directory.display().to_string();
    let failed = |what: String| ImportError::Object { name: name.clone(), what };
    let mut reader = Reader::open(directory).map_err(|error| failed(error.to_string()))?;
    for bad in reader.unreadable() {
        sluice_base::log::warn!("{}: {}", bad.path.display(), bad.what);
    }
    let ranges = reader.ranges().clone();
    if ranges.is_empty() {
        return Err(ImportError::Nothing(format!("{name}: its segments have no complete ledger")));
    }
    let found = reader.run().map_or([0; 8], |run| run.network);
    if found != [0; 8] && found != intake.network {
        let what = "has ledgers of another network than --network-passphrase";
        return Err(ImportError::Nothing(format!("{name}: {what}")));
    }
    let mut read = |sequence: u32| {
        let ledger = reader.read(sequence).map_err(|error| failed(error.to_string()))?;
        Ok::<_, ImportError>((name.clone(), vec![(sequence, ledger.bytes.to_vec())]))
    };
    let (oldest, latest) = intake.known.bounds();
    let present = ranges.within(oldest, latest);
    intake.known.compare(present.sequences().next_back(), present.sequences(), &mut read)?;
    intake.check_upper_ends(|last| ranges.within(last, last).sequences().next().map(&mut read).transpose())?;
    for sequence in ranges.sequences() {
        if intake.ends_before(sequence) {
            break;
        }
        if !intake.needs(sequence, sequence) {
            intake.imported.present += 1;
            continue;
        }
        let ledger = reader.read(sequence).map_err(|error| failed(error.to_string()))?;
        intake.take(&name, sequence, ledger.bytes)?;
    }
    Ok(())
}

/// Imports several meta streams, by the first ledger of each.
fn from_streams<T: FnMut(u32, u64)>(
    intake: &mut Importer<'_, T>,
    place: &Location,
    keys: Vec<String>,
) -> Result<(), ImportError> {
    let open = |key: &String| -> io::Result<Box<dyn Read + Send>> {
        match place.directory() {
            Some(directory) => Ok(Box::new(File::open(directory.join(key))?)),
            None => Ok(Box::new(Cursor::new(gotten(place, key).map_err(|error| io::Error::other(error.to_string()))?))),
        }
    };
    let opaque = intake.settings.opaque;
    let read = |input| if opaque { LedgerFile::opaque(input) } else { LedgerFile::read(input, None) };
    let ordered = input::in_order_of(keys, open, read).map_err(|(key, error)| of_input(&place.name(&key), error))?;
    for key in ordered {
        let name = place.name(&key);
        let input = open(&key).map_err(|source| ImportError::Io { name: name.clone(), source })?;
        from_file(intake, &name, input)?;
    }
    Ok(())
}

fn gotten(place: &Location, key: &str) -> Result<Vec<u8>, ImportError> {
    let gone = || ImportError::Object { name: place.name(key), what: "it was deleted during the import".into() };
    place.get(key)?.ok_or_else(gone)
}

fn of_input(name: &str, error: InputError) -> ImportError {
    let name = name.to_string();
    match error {
        InputError::Io(source) => ImportError::Io { name, source },
        error => ImportError::Object { name, what: error.to_string() },
    }
}

fn from_file<T: FnMut(u32, u64)>(
    intake: &mut Importer<'_, T>,
    name: &str,
    input: Box<dyn Read + Send>,
) -> Result<(), ImportError> {
    let base = name.rsplit('/').next().unwrap_or(name);
    // The name of an object or a plain file gives its ledgers.
    let of_batch = galexie::parse_key(base).map(|batch| (batch.first, batch.last));
    let of_plain = files::sequence_of_packed(base);
    let stated = of_batch.or(of_plain.map(|sequence| (sequence, sequence)));
    let failed = |error| of_input(name, error);
    let file = match of_plain.filter(|_| intake.settings.opaque) {
        Some(sequence) if files::sequence_of(base).is_some() => LedgerFile::made_up(input, sequence),
        Some(sequence) => packed::unpacked(input)
            .map_err(InputError::from)
            .and_then(|unpacked| LedgerFile::made_up(unpacked, sequence)),
        None if intake.settings.opaque => LedgerFile::opaque(input),
        None => LedgerFile::read(input, None),
    };
    let mut file = file.map_err(failed)?;
    let mut ledger = Vec::new();
    while let Some(sequence) = file.next(&mut ledger).map_err(failed)? {
        if let Some((first, last)) = stated.filter(|(first, last)| !(first..=last).contains(&&sequence)) {
            let stated = if first == last { format!("{first}") } else { format!("{first} to {last}") };
            let what = format!("it has ledger {sequence}, but its name has {stated}");
            return Err(ImportError::Object { name: name.into(), what });
        }
        if intake.ends_before(sequence) {
            break;
        }
        intake.take(name, sequence, &ledger)?;
    }
    Ok(())
}
