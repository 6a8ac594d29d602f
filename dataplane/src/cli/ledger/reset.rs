//! `sluice ledger reset`: Delete all ledgers of a stopped server.

use std::path::PathBuf;

use serde_json::json;
use sluice_base::units::counted;
use sluice_ledger::archive;
use sluice_runtime::values;

use crate::cli::{Exit, Failure, Outcome};

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Args {
    /// The server's data directory.
    data_dir: String,
    /// Print the result as one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// The directory of the segments in a server's data directory.
pub(super) fn segments_directory(data_dir: &str) -> Result<PathBuf, Failure> {
    let given = values::path(data_dir).map_err(Failure::usage)?;
    match archive::directory_of(&given) {
        inner if inner.is_dir() => Ok(inner),
        _ if given.is_dir() && given.ends_with("ledgers") => Ok(given),
        _ => {
            let what = "it has no directory \"ledgers\": name the data_dir of a ledger server";
            Err(Failure::usage(format!("{}: {what}", given.display())))
        }
    }
}

pub(super) fn run(args: &Args) -> Outcome {
    let directory = segments_directory(&args.data_dir)?;
    let segments = archive::delete_all(&directory).map_err(Failure::host)?;
    match args.json {
        true => println!("{}", json!({"directory": directory.to_string_lossy(), "deleted_segments": segments})),
        false => println!("{}: deleted {}", directory.display(), counted(segments, "segment")),
    }
    Ok(Exit::Done)
}
