//! `sluice ledger take-back`: Take back the last ledger of a stopped server.

use sluice_ledger::archive::{self, ReadError, TakeBackError};

use super::reset::segments_directory;
use crate::cli::{Exit, Failure, Outcome};

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Args {
    /// The server's data directory.
    data_dir: String,
    /// The wrong ledger. It must be the last stored one, so that repeating the command cannot remove a second ledger.
    ledger: u32,
}

pub(super) fn run(args: &Args) -> Outcome {
    let saved = archive::take_back(&segments_directory(&args.data_dir)?, args.ledger).map_err(|error| match error {
        TakeBackError::NoLedger | TakeBackError::NotLast { .. } => {
            Failure::usage(format!("{}: {error}", args.data_dir))
        }
        TakeBackError::Read(ReadError::Damaged { .. }) => Failure { message: error.to_string(), exit: Exit::Damage },
        _ => Failure::host(error.to_string()),
    })?;
    println!("ledger {} is taken back, and saved as {}", args.ledger, saved.display());
    Ok(Exit::Done)
}
