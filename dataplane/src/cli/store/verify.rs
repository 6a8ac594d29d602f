//! `sluice store verify`: checks every checksum and the order of a store.

use std::path::PathBuf;

use serde_json::json;

use super::{Interrupt, failure, judge_store, missing_text, progress_bar, totals};
use crate::cli::{Exit, Failure, Outcome};
use crate::metrics::fields::counted;
use crate::store::coverage::Cause;
use crate::store::scan::{Damage, ScanMode};
use crate::store::{self, WholeStore};
use crate::values::path_argument;

/// Arguments of `sluice store verify`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, or one .tri file.
    #[arg(value_parser = path_argument())]
    pub path: PathBuf,
    /// One JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Whether the records were never in a file.
fn is_of_whole_files(damage: &Damage) -> bool {
    Cause::LostOnThisHost.explains(damage) || Cause::ImportNotEnded.explains(damage)
}

pub fn run(args: Args) -> Outcome {
    let interrupt = Interrupt::watch()?;
    let bar = progress_bar(true);
    let verified = store::verify_while(&args.path, |done, total| {
        bar.set_length(total.max(done));
        bar.set_position(done);
        !interrupt.came()
    });
    bar.finish_and_clear();
    let found = verified.map_err(failure)?;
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
                "  the streams are missing {}: \"sluice store info\" names them",
                counted(absent, "sequence number")
            );
        }
        totals::print_unplaced(&streams);
    }
    for missing in found.missing.iter().filter(|_| !args.json) {
        eprintln!("sluice: {}", missing_text(missing));
    }
    let exit = judge_store(&found.damage, &found.missing, !args.json);
    if found.unread_segments > 0 {
        let message = format!("interrupted: {} not read to the end", counted(found.unread_segments, "segment"));
        return Err(Failure { message, exit: Exit::Damage });
    }
    Ok(exit)
}
