//! `sluice ledger export`: Write retained ledgers to plain files or into a data lake.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde_json::json;
use sluice_base::units::counted;
use sluice_base::wire::url_secrets::without_secrets;
use sluice_ledger::archive::{ReadError, Reader, Watch, directory_of};
use sluice_ledger::transfer::export::{
    ExportError, Exported, Form, Replace, Report, Selection, Settings, export, follow, stream,
};
use sluice_ledger::transfer::galexie::{Layout, Manifest};
use sluice_ledger::transfer::names;
use sluice_runtime::disk::location::{Location, LocationError, is_same};
use sluice_runtime::disk::output::Writer;
use sluice_runtime::values;

use super::{check_directory_name, gaps, progress_bar};
use crate::appliance::output::remove_when_interrupted;
use crate::cli::{Exit, Failure, Outcome};

/// The name of the command in messages, and in the marks of its files.
const COMMAND: &str = "ledger export";

/// Arguments of `sluice ledger export`.
///
/// The directory is only read, also while a server writes to it. Each ledger is verified. A data lake gets only the objects that it
/// lacks, and only if they fit its network, layout and history. If ledgers are missing in the result, the exit code is 1.
/// If a ledger or a segment is damaged, it is 3.
#[derive(clap::Args, Debug)]
#[command(allow_negative_numbers = true)]
pub struct Args {
    /// The data directory of a server or an import.
    #[arg(value_parser = values::path_argument())]
    pub directory: PathBuf,
    /// The destination: a directory; s3://, gs://, az:// (with the usual credentials in the environment); or a new file for one meta
    /// stream, whose name ends in .xdr, .xdr.gz or .xdr.zst. `-` is standard output.
    #[arg(long, value_name = "PLACE")]
    pub out: String,
    /// The first ledger. Without it, the oldest stored one.
    #[arg(long, value_name = "N")]
    pub start: Option<u32>,
    /// The last ledger. Without it, the latest stored one.
    #[arg(long, value_name = "M")]
    pub end: Option<u32>,
    /// Write a Galexie data lake (SEP-54) instead of ledger-<sequence>.xdr files. Only complete batches are written.
    #[arg(long, requires = "network_passphrase")]
    pub galexie: bool,
    /// The network's passphrase, for the data lake's manifest.
    #[arg(long, value_name = "TEXT")]
    pub network_passphrase: Option<String>,
    /// Number of ledgers in an object.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "galexie")]
    pub ledgers_per_file: u32,
    /// Number of objects in a partition; 1: no partitions.
    #[arg(long, value_name = "N", default_value_t = 64_000, requires = "galexie")]
    pub files_per_partition: u32,
    /// Keep the data lake current until Ctrl-C or --end. After a restart it writes what is missing.
    #[arg(long, requires = "galexie", conflicts_with = "force")]
    pub(crate) follow: bool,
    /// The version of stellar-core that wrote the ledgers, for the metadata of objects in a bucket.
    #[arg(long, value_name = "TEXT", requires = "galexie")]
    pub(crate) core_version: Option<String>,
    /// Replace the objects of a data lake, and files that contain different ledgers with the same sequence numbers.
    #[arg(long)]
    pub force: bool,
    /// One JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

pub fn run(args: Args) -> Outcome {
    let streams = args.out == "-";
    if streams && (args.galexie || args.json) {
        return Err(Failure::usage(
            "--out -: standard output has the ledgers themselves: leave --galexie and --json out",
        ));
    }
    let out = match args.out.contains("://") {
        true => args.out.clone(),
        false => values::path_or_url(&args.out).map_err(Failure::usage)?.display().to_string(),
    };
    let place = Location::parse(&out).map_err(|error| Failure::usage(error.to_string()))?;
    let one_file = stream_file(&args, &place);
    if let (None, Some(path)) = (one_file, place.directory().filter(|_| !streams)) {
        check_directory_name(&args.out, path)?;
    }
    let form = form(&args)?;
    let mut directory = directory_of(&args.directory);
    if !directory.exists() && names::has_only_segments(&args.directory) {
        directory.clone_from(&args.directory);
    }
    if place.directory().is_some_and(|path| is_same(path, &directory)) {
        return Err(Failure::usage(format!(
            "--out {out}: is the directory of the stored ledgers: write to another directory"
        )));
    }
    // An open segment would keep the server from making room on a full disk.
    let mut reader = Reader::on_demand(&directory).map_err(|error| Failure::host(error.to_string()))?;
    for bad in reader.unreadable() {
        tracing::warn!("{}: {}", bad.path.display(), bad.what);
    }
    // Before the first thread starts. An export to a directory stops after a complete ledger. A pipe or a remote destination could let it
    // wait. But a signal is the usual end of a follower.
    match args.follow || place.directory().is_some() && !streams && one_file.is_none() {
        true => crate::offline::listen_for_stop()?,
        false => remove_when_interrupted(COMMAND)?,
    }
    let bar = progress_bar(1);
    let selection = Selection { start: args.start, end: args.end };
    let report = |_, all| {
        bar.set_length(all);
        bar.inc(1);
    };
    if streams {
        let written = stream(&mut reader, selection, &mut std::io::stdout().lock(), report);
        bar.finish_and_clear();
        return match written {
            // The reader has closed the pipe.
            Err(ExportError::Io(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(Exit::Done),
            written => written.map(|()| Exit::Done).map_err(failure),
        };
    }
    let replace = if args.force { Replace::Any } else { Replace::Same };
    let settings = Settings { replace, core_version: args.core_version.clone() };
    let done = match (one_file, &form) {
        (Some(path), _) => to_file(&mut reader, path, selection, args.force, report),
        (None, Form::Galexie(manifest)) if args.follow => {
            follow(&mut reader, Watch::new(&directory), &place, selection, manifest, &settings).map_err(failure)
        }
        (None, _) => export(&mut reader, &place, selection, &form, &settings, report).map_err(failure),
    };
    bar.finish_and_clear();
    let done = done?;
    print(&args, &done);
    let missing = format!("{}: {}: export the gap from another directory", args.out, done.gaps.as_missing());
    match (done.damage, done.gaps.is_empty()) {
        (Some(damage), true) => Err(Failure { message: damage.to_string(), exit: Exit::Damage }),
        (Some(damage), false) => Err(Failure { message: format!("{damage}; {missing}"), exit: Exit::Damage }),
        (None, false) => Err(Failure { message: missing, exit: Exit::Difference }),
        (None, true) => Ok(Exit::Done),
    }
}

fn print(args: &Args, Report { exported, present, gaps, .. }: &Report) {
    let Exported { first, last, ledgers, objects, bytes, left_out } = *exported;
    if args.json {
        return println!(
            "{}",
            json!({
                "out": without_secrets(&args.out),
                "first": first, "last": last, "ledgers": ledgers, "objects": objects, "bytes": bytes,
                "left_out": left_out, "present": present, "gaps": gaps::as_json(gaps),
            })
        );
    }
    match objects {
        0 => println!("{}: nothing new", without_secrets(&args.out)),
        _ => {
            let objects = counted(objects, "object");
            println!(
                "{}: ledgers {first} to {last} written: {objects}, {bytes} bytes of ledgers",
                without_secrets(&args.out)
            );
        }
    }
    if *present > 0 {
        let place = if args.galexie { "data lake" } else { "directory" };
        println!("  the {place} had {} already: only --force replaces objects", counted(*present, "ledger"));
    }
    if left_out > 0 {
        println!("  {left_out} ledgers at the ends fill no batch and are not exported");
    }
}

/// The output, if it is one file: by its suffix, or because it is a pipe. An existing directory stays a directory.
fn stream_file<'a>(args: &Args, place: &'a Location) -> Option<&'a Path> {
    let path = place.directory().filter(|path| !args.galexie && !path.is_dir())?;
    let is_pipe = path.exists() && !path.is_file();
    (is_pipe || names::is_xdr(&path.file_name()?.to_str()?.to_ascii_lowercase())).then_some(path)
}

/// Writes a meta stream into a file, with the compression of its suffix.
fn to_file(
    reader: &mut Reader,
    path: &Path,
    selection: Selection,
    force: bool,
    mut report: impl FnMut(u32, u64),
) -> Result<Report, Failure> {
    let mut exported = Exported { objects: 1, ..Exported::default() };
    let mut output = Writer::new(COMMAND).force(force).open(path)?;
    let written = stream(reader, selection, &mut output, |sequence, all| {
        (exported.last, exported.ledgers) = (sequence, all);
        report(sequence, all);
    });
    match written {
        Err(ExportError::Io(error)) => return Err(output.failed(error).into()),
        written => written.map_err(failure)?,
    }
    output.finish()?;
    exported.first = exported.last + 1 - exported.ledgers as u32;
    let records = (exported.first..=exported.last).filter_map(|sequence| reader.find(sequence));
    exported.bytes = records.map(|record| record.raw_bytes).sum();
    Ok(Report { exported, present: 0, gaps: Default::default(), damage: None })
}

fn form(args: &Args) -> Result<Form, Failure> {
    let Some(passphrase) = args.network_passphrase.as_deref().filter(|_| args.galexie) else { return Ok(Form::Plain) };
    let layout = Layout { ledgers_per_file: args.ledgers_per_file, files_per_partition: args.files_per_partition };
    layout.check().map_err(|error| Failure::usage(error.to_string()))?;
    Ok(Form::Galexie(Manifest::new(layout, passphrase)))
}

fn failure(error: ExportError) -> Failure {
    Failure { message: error.to_string(), exit: exit_of(&error) }
}

fn exit_of(error: &ExportError) -> Exit {
    match error {
        ExportError::Read(ReadError::NotKept { .. }) => Exit::Usage,
        ExportError::Read(_)
        | ExportError::Interrupted { .. }
        | ExportError::Damaged { .. }
        | ExportError::Unreadable { .. }
        | ExportError::Newer { .. } => Exit::Damage,
        // The file belongs to another program.
        ExportError::Place(LocationError::Io { source, .. }) if source.kind() == ErrorKind::AlreadyExists => {
            Exit::Usage
        }
        ExportError::Place(_) | ExportError::Io(_) => Exit::Host,
        ExportError::NoMeta { .. }
        | ExportError::Broken(_)
        | ExportError::Another { .. }
        | ExportError::StreamWithGaps(_) => Exit::Difference,
        _ => Exit::Usage,
    }
}
