//! `sluice ledger import`: Read plain files, a data lake or a meta stream into a data directory.

use std::fs::File;
use std::path::{Path, PathBuf};

use serde_json::json;
use sluice_base::units::size_text;
use sluice_base::wire::url_secrets::without_secrets;
use sluice_ledger::archive::format::Bounds;
use sluice_ledger::archive::writer::WriterSettings;
use sluice_ledger::archive::{ArchiveError, ArchiveSettings, IMPORTED, Opened, Reader, directory_of};
use sluice_ledger::ranges::Ranges;
use sluice_ledger::source::network_of;
use sluice_ledger::transfer::import::{ImportError, ImportSettings, Imported, UnreadRest};
use sluice_ledger::transfer::recorder::{RecordError, Recorder, Unwritten};
use sluice_ledger::transfer::{galexie, import, names};
use sluice_runtime::disk::location::{Location, is_same};
use sluice_runtime::values;

use super::{gaps, progress_bar};
use crate::cli::{Exit, Failure, Outcome};

/// Arguments of `sluice ledger import`.
///
/// Each ledger must be a LedgerCloseMeta with the right sequence and hash. The import adds those that link to the stored ones: after the
/// latest, in a gap, or before the oldest. It also replaces damaged ones. The directory can be that of a stopped server. A full disk ends
/// the import. No stored ledger is deleted for a new one, except by --retention.
#[derive(clap::Args, Debug)]
#[command(allow_negative_numbers = true)]
pub struct Args {
    /// The source: a directory, a file, s3://, gs://, az:// (credentials from the environment), or `-` for standard input.
    ///
    /// A directory can have ledger-<sequence>.xdr files, a Galexie data lake, meta streams, or the ledgers of another server or import. A
    /// file can be a meta stream, a single LedgerCloseMeta, or an object of a data lake. Files can be compressed with gzip, zstd, xz, bzip2 or lz4.
    pub source: String,
    /// The data directory for the ledgers.
    #[arg(long, value_name = "DIR", value_parser = values::path_argument())]
    pub data_dir: PathBuf,
    /// The network's passphrase.
    #[arg(long, value_name = "TEXT")]
    pub network_passphrase: String,
    /// The first ledger. Without it, the first one of the source. Ledgers that follow the latest stored one are never skipped.
    #[arg(long, value_name = "N")]
    pub start: Option<u32>,
    /// The last ledger. Without it, the last one of the source. If the source ends before it, the exit code is 1.
    #[arg(long, value_name = "M")]
    pub end: Option<u32>,
    /// Store at most this many ledgers, the latest ones. Without it, all.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub retention: Option<u32>,
    /// Do not check the content of the ledgers. Use this for generated ledgers.
    #[arg(long)]
    pub opaque: bool,
    /// One JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

pub fn run(args: Args) -> Outcome {
    let mut place = Location::parse(&args.source).map_err(|error| Failure::usage(error.to_string()))?;
    if let Some(path) = place.directory().filter(|path| path.is_dir()) {
        let directory = names::directory_of_ledgers(path);
        if is_same(&directory, &directory_of(&args.data_dir)) && names::has_only_segments(&directory) {
            let what = "is also --data-dir: name the source of the ledgers";
            return Err(Failure::usage(format!("{}: {what}", args.source)));
        }
        place = Location::Directory(directory);
    }
    let streamed = place.directory().filter(|path| !path.is_dir()).map(Path::to_path_buf);
    if let Some(path) = streamed.as_deref().filter(|path| path.as_os_str() != "-") {
        // Before the directory is made, because the source may be unreadable. A pipe is opened only once.
        let metadata = std::fs::metadata(path);
        let opened = metadata.and_then(|there| if there.is_file() { File::open(path).map(drop) } else { Ok(()) });
        opened.map_err(|error| Failure::host(format!("{}: {error}", args.source)))?;
    }
    let manifest = match streamed {
        Some(_) => None,
        None => import::manifest(&place).map_err(|error| failure(&error))?,
    };
    if let Some(manifest) = &manifest
        && manifest.network_passphrase != args.network_passphrase
    {
        return Err(Failure::usage(format!(
            "{}: it is of network \"{}\", but --network-passphrase is \"{}\"",
            args.source, manifest.network_passphrase, args.network_passphrase
        )));
    }
    // Before the first thread starts.
    crate::offline::listen_for_stop()?;
    let (mut recorder, opened) = open(&args)?;
    warn(&opened);
    let settings = ImportSettings { start: start(&args, recorder.bounds()), end: args.end, opaque: args.opaque };
    let bar = progress_bar(0);
    let report = |_, bytes: u64| {
        bar.inc(1);
        bar.set_message(size_text(bytes));
    };
    let passphrase = Some(args.network_passphrase.as_str());
    let (imported, result) = match &streamed {
        Some(path) => import::stream(&mut recorder, path, settings, passphrase, report),
        None => import::place(&mut recorder, &place, settings, manifest.as_ref(), passphrase, report),
    };
    bar.finish_and_clear();
    let suspect = recorder.suspect;
    // Complete ledgers are stored, even if the rest is damaged.
    let (unwritten, written) = recorder.close();
    let taken = imported;
    let imported = without(taken, unwritten);
    let reader = Reader::open(&directory_of(&args.data_dir)).map_err(|error| Failure::host(error.to_string()))?;
    let (bounds, stored) = (reader.bounds(), reader.ranges().clone());
    drop(reader);
    // If nothing was imported, the error is enough.
    if args.json || imported.ledgers > 0 || (result.is_ok() && written.is_ok()) {
        print(&args, &imported, bounds, &stored);
    }
    if let Some(rest) = rest(&result, &written, &taken) {
        return Err(full(&args, bounds, taken.last, unwritten, rest));
    }
    if matches!(result, Err(ImportError::Interrupted)) && imported.ledgers == 0 {
        let message = "interrupted before a ledger was imported".into();
        return Err(Failure { message, exit: Exit::Damage });
    }
    result.map_err(|error| match suspect {
        Some(suspect) => Failure { message: format!("{error}; {}", suspect.advice(&args.data_dir)), ..failure(&error) },
        None => failure(&error),
    })?;
    written.map_err(|error| failure(&error.into()))?;
    if imported.ledgers == 0 && bounds.1 == 0 {
        let message = format!("{}: it has no ledgers: check whether the command that wrote it has failed", args.source);
        return Err(Failure { message, exit: Exit::NothingFound });
    }
    match unreached(&args, &imported, &stored) {
        missing if missing.is_empty() => Ok(Exit::Done),
        missing => {
            let message =
                format!("{}: {}: the source does not have the whole range", args.source, missing.as_missing());
            Err(Failure { message, exit: Exit::Difference })
        }
    }
}

/// The ledgers from --start to --end that are not stored.
fn unreached(args: &Args, imported: &Imported, stored: &Ranges) -> Ranges {
    let taken = (imported.ledgers > 0).then_some((imported.first, imported.last));
    let Some(given) = args.start.or(args.end) else { return Ranges::default() };
    let first = args.start.unwrap_or(taken.map_or(given, |taken| taken.0));
    let last = args.end.unwrap_or(taken.map_or(given, |taken| taken.1));
    // Retention may have deleted the oldest ones.
    let oldest = args.retention.and(stored.bounds()).map_or(galexie::FIRST, |bounds| bounds.0);
    stored.missing(first.max(oldest), last)
}

/// The first ledger to import. Older ledgers that --retention would delete at once are left out.
fn start(args: &Args, (oldest, latest): (u32, u32)) -> Option<u32> {
    let kept = args.retention.filter(|_| latest > 0).map(|count| latest.saturating_sub(count - 1).min(oldest));
    args.start.max(kept)
}

/// The result of an import.
fn without(taken: Imported, unwritten: Unwritten) -> Imported {
    let ledgers = taken.ledgers.saturating_sub(unwritten.ledgers);
    if ledgers == 0 {
        return Imported { present: taken.present, ..Imported::default() };
    }
    let last = taken.last - unwritten.ledgers as u32;
    Imported { last, ledgers, bytes: taken.bytes.saturating_sub(unwritten.bytes), ..taken }
}

/// Bytes on the disk for a ledger, in addition to its content: its headers, and its place in the segment's table.
const LEDGER_EXTRA_BYTES: u64 = 512;
/// Bytes on the disk for a new segment, without its ledgers.
const SEGMENT_EXTRA_BYTES: u64 = 16 << 10;

/// The rest of the source, after the disk became full.
fn rest(
    result: &Result<(), ImportError>,
    written: &Result<Option<u32>, RecordError>,
    taken: &Imported,
) -> Option<UnreadRest> {
    match (result, written) {
        (Err(ImportError::Full(rest)), _) => Some(*rest),
        // The last ledgers of the source, or those before the place where it ended.
        (_, Err(RecordError::NoSpace { .. })) => {
            Some(UnreadRest { last: taken.last, bytes: 0, is_all: result.is_ok() })
        }
        _ => None,
    }
}

/// Reports how much is stored, how much is missing, and the space that it needs.
fn full(args: &Args, (oldest, latest): (u32, u32), taken: u32, unwritten: Unwritten, rest: UnreadRest) -> Failure {
    let stored = match latest {
        0 => "no ledger is stored".to_string(),
        _ if oldest == latest => format!("ledger {latest} is stored"),
        _ => format!("ledgers {oldest} to {latest} are stored"),
    };
    let first = (taken + 1).saturating_sub(unwritten.ledgers as u32);
    let extra = u64::from((rest.last + 1).saturating_sub(first)) * LEDGER_EXTRA_BYTES + SEGMENT_EXTRA_BYTES;
    let room = size_text(unwritten.bytes + rest.bytes + extra);
    let missing = match rest.is_all {
        true => format!("ledgers {first} to {} are missing and need about {room} more", rest.last),
        false => format!("ledger {first} and all after it are missing and need more than {room}"),
    };
    let (directory, next) = (args.data_dir.display(), "free this space, then run the same command again");
    Failure::host(format!("{directory}: the disk is full: {stored}; {missing}: {next}"))
}

fn open(args: &Args) -> Result<(Recorder, Opened), Failure> {
    // An import keeps generated ledgers too.
    let ledgers_max = args.retention.or(Some(u32::MAX));
    let bounds = Bounds { ledgers_max, bytes_max: None, age_ns_max: None };
    let settings = ArchiveSettings {
        directory: directory_of(&args.data_dir),
        keeper: WriterSettings { bounds, ..WriterSettings::default() },
        source: IMPORTED.into(),
        network: network_of(Some(&args.network_passphrase)),
        start: 0,
        reset: false,
    };
    Recorder::open(&settings).map_err(|error| failure(&error.into()))
}

/// Logs damage that was found in the data directory.
fn warn(opened: &Opened) {
    for torn in &opened.torn {
        tracing::warn!(
            "{}: deleted an incomplete last record: {} bytes at {}: {}",
            torn.path.display(),
            torn.bytes,
            torn.at,
            torn.what
        );
    }
    for bad in &opened.unreadable {
        tracing::warn!("{}: {}", bad.path.display(), bad.what);
    }
}

fn print(args: &Args, imported: &Imported, (oldest, latest): (u32, u32), stored: &Ranges) {
    let gaps: Ranges = stored.gaps().collect();
    if args.json {
        println!(
            "{}",
            json!({
                "source": without_secrets(&args.source),
                "first": imported.first, "last": imported.last, "ledgers": imported.ledgers,
                "bytes": imported.bytes, "present": imported.present, "oldest": oldest, "latest": latest,
                "gaps": gaps::as_json(&gaps),
            })
        );
        return;
    }
    match imported.ledgers {
        0 => println!("{}: nothing new", without_secrets(&args.source)),
        1 => {
            println!("{}: ledger {} imported: {} bytes", without_secrets(&args.source), imported.first, imported.bytes)
        }
        ledgers => println!(
            "{}: ledgers {} to {} imported: {ledgers}, {} bytes",
            without_secrets(&args.source),
            imported.first,
            imported.last,
            imported.bytes
        ),
    }
    match latest {
        0 => println!("  {}: no ledger is stored", args.data_dir.display()),
        _ => println!("  {}: {}", args.data_dir.display(), stored.in_state("stored")),
    }
    if !gaps.is_empty() {
        println!("  {} between them", gaps.as_missing());
    }
}

fn failure(error: &ImportError) -> Failure {
    let exit = match error {
        ImportError::Object { .. } | ImportError::Interrupted => Exit::Damage,
        ImportError::Gap { .. } | ImportError::Differs { .. } => Exit::Difference,
        ImportError::Nothing(_) => Exit::Usage,
        ImportError::Record(RecordError::Archive(ArchiveError::Another { .. })) => Exit::Usage,
        ImportError::Record(RecordError::Order(_) | RecordError::Chunker(_)) => Exit::Difference,
        ImportError::Full(_) | ImportError::Place(_) | ImportError::Io { .. } | ImportError::Record(_) => Exit::Host,
    };
    // The library's message has the key of the configuration.
    let message = match error {
        ImportError::Record(RecordError::Archive(ArchiveError::Another {
            directory,
            oldest,
            latest,
            found,
            asked,
        })) => {
            let directory = directory.display();
            format!(
                "{directory}: has ledgers {oldest} to {latest} of {found}, but the import is of {asked}: give another --data-dir"
            )
        }
        ImportError::Record(RecordError::Archive(ArchiveError::Locked(directory))) => {
            let directory = directory.display();
            format!("{directory} is in use by another sluice process: stop that process, or give another --data-dir")
        }
        ImportError::Differs { sequence, .. } => format!(
            "{error}: these ledgers are of another chain: give another --data-dir. If only the source's last ledger differs, a damaged node may have written it: add --end {}",
            sequence.saturating_sub(1)
        ),
        _ => error.to_string(),
    };
    Failure { message, exit }
}
