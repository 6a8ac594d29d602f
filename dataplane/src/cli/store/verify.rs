//! `sluice store verify`: checks every checksum and the order of a store.

use std::path::{Path, PathBuf};

use serde_json::json;
use sluice_base::units::quoted;
use sluice_runtime::metrics::fields::counted;
use sluice_runtime::values::{TimeRange, path_argument, time_range};
use sluice_store::coverage::Cause;
use sluice_store::read::verify::Verification;
use sluice_store::repair::import::target::store_around;
use sluice_store::scan::{Damage, ScanMode};
use sluice_store::segments::file_list::RESTORED_NAME;
use sluice_store::{Selection, WholeStore, archive};

use super::{Interrupt, failure, judge_store, missing_text, progress_bar, threads, totals};
use crate::cli::question::DayArgs;
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::shown::time_text;

/// The default leaves CPUs of a large host free, and is the same as for `store tables`.
const THREADS_MAX: usize = 12;

/// Arguments of `sluice store verify`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, or one .tri file.
    #[arg(value_parser = path_argument())]
    pub path: PathBuf,
    /// One JSON object instead of text.
    #[arg(long)]
    pub json: bool,
    /// Check only the segments that reach into these capture times, written as in `store query`.
    #[arg(long, value_name = "A..B", value_parser = time_range, allow_hyphen_values = true)]
    time: Option<TimeRange>,
    #[command(flatten)]
    day: DayArgs,
    /// Threads that check segments [default: one for each CPU, at most 12].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
}

/// Whether the records were never in a file.
fn is_of_whole_files(damage: &Damage) -> bool {
    Cause::LostOnThisHost.explains(damage) || Cause::ImportNotEnded.explains(damage)
}

/// `None` for a single file, an archive and a restored copy, which take no repair.
fn repair_command(path: &Path, (from_ns, to_ns): (i64, i64)) -> Option<String> {
    let store = store_around(path).unwrap_or(path.into());
    let command = format!(
        "sluice store repair {} SOURCE --time {}..{}  # salvage the segments, and add the lost messages from another copy",
        quoted(&store.to_string_lossy()),
        time_text(from_ns),
        time_text(to_ns)
    );
    (store.is_dir() && !archive::is_upload(&store) && !store.join(RESTORED_NAME).exists()).then_some(command)
}

pub fn run(args: Args) -> Outcome {
    let interrupt = Interrupt::watch()?;
    let mut selection = Selection::default();
    selection.time = args.time.map(|time| (time.first, time.last));
    selection.day = args.day.day;
    selection.hours = args.day.hours;
    let times = selection.times_in(&args.path).map_err(failure)?;
    let verification = Verification::open(&args.path, times).map_err(failure)?;

    let bar = progress_bar(true);
    bar.set_length(verification.bytes());
    let verified = verification.run(threads(args.threads, THREADS_MAX), &|done| {
        bar.set_position(done);
        !interrupt.came()
    });
    bar.finish_and_clear();

    let found = verified.map_err(failure)?;
    if times.is_some()
        && found.segments + found.unread_segments == 0
        && found.damage.is_empty()
        && found.missing.is_empty()
    {
        let message =
            format!("{}: no segment has this time: \"sluice store info\" shows the stored times", args.path.display());
        return Err(Failure { message, exit: Exit::NothingFound });
    }
    if let Some(line) = super::empty_text(&found.empty) {
        if found.segments == 0 && found.damage.is_empty() && found.unread_segments == 0 {
            return Err(Failure { message: format!("{}: {line}", args.path.display()), exit: Exit::NothingFound });
        }
        eprintln!("sluice: {line}");
    }
    if let Some(line) = super::copies_text(&found.copies) {
        eprintln!("sluice: {line}");
    }
    let streams = match WholeStore::open(&args.path, ScanMode::Index) {
        // All parts are missing.
        Err(_) if found.segments == 0 && !found.damage.is_empty() => Vec::new(),
        store => store.map_err(failure)?.streams,
    };
    let absent = streams.iter().map(totals::absent).fold(0, u64::saturating_add);
    if args.json {
        let damage: Vec<_> = found.damage.iter().map(super::damage_json).collect();
        println!(
            "{}",
            json!({
                "segments": found.segments, "blocks": found.blocks, "records": found.records,
                "data_records": found.data_records, "bytes": found.bytes, "arrival_holes": found.arrival_holes,
                "damage": damage, "empty": found.empty, "unread_segments": found.unread_segments,
                "absent": absent, "unplaced": totals::unplaced(&streams),
                "copies": found.copies.iter().map(super::copy_json).collect::<Vec<_>>(),
                "missing": found.missing.iter().map(super::missing_json).collect::<Vec<_>>(),
            })
        );
    } else {
        println!(
            "{}: {}, {}, {}, {}: {}",
            args.path.display(),
            counted(found.segments, "segment"),
            counted(found.blocks, "block"),
            counted(found.records, "record"),
            counted(found.bytes, "byte"),
            match (
                found.damage.iter().all(is_of_whole_files),
                found.damage.is_empty() && found.missing.is_empty(),
                found.unread_segments
            ) {
                (false, ..) => "damaged",
                (true, false, _) => "incomplete",
                (true, true, 0) => "whole",
                (true, true, _) => "complete so far",
            }
        );
        if absent > 0 {
            println!(
                "  the streams are missing {}{}: \"sluice store info\" names them",
                counted(absent, "sequence number"),
                if times.is_some() { " in the whole store" } else { "" }
            );
        }
        totals::print_unplaced(&streams);
    }
    for missing in found.missing.iter().filter(|_| !args.json) {
        eprintln!("sluice: {}", missing_text(missing));
    }
    let exit = judge_store(&found.damage, &found.missing, !args.json);
    if let Some(times) = verification.times_of(&found.damage).filter(|_| !args.json) {
        repair_command(&args.path, times).inspect(|command| eprintln!("next: {command}"));
    }
    if found.unread_segments > 0 {
        let message = format!("interrupted: {} not read to the end", counted(found.unread_segments, "segment"));
        return Err(Failure { message, exit: Exit::Damage });
    }
    Ok(exit)
}
