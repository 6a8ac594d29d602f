//! The engine for capture files: it judges them ([`gaps`]), merges them ([`arbitrate`]), and repairs stores ([`repair`]).
//!
//! Begin with one of these three. Each takes its own settings, and returns a report. The other files read and recognise their inputs.
//! Never does: read a flag of the command line.

pub mod arbitrate;
pub mod capture_file;
pub mod day_file;
mod file_clock;
pub mod finding;
pub mod folder;
pub mod gap_rows;
pub mod gaps;
#[cfg(feature = "object-store")]
pub mod http_client;
pub mod inputs;
pub mod known_paths;
pub mod marks;
pub(crate) mod own_files;
pub mod path_kind;
pub mod protocol;
pub mod repair;
pub mod segments;
pub mod shown;
pub mod sides;

use indicatif::{ProgressBar, ProgressStyle};

use crate::appliance::exit::{Exit, Failure};

/// From now on SIGINT and SIGTERM end the input of the command, which then reports what it has read.
pub fn listen_for_stop() -> Result<(), Failure> {
    sluice_base::sys::process::stop::listen().map_err(|error| Failure::host(format!("signalfd: {error}")))?;
    static WATCHED: std::sync::OnceLock<()> = std::sync::OnceLock::new();
    if WATCHED.set(()).is_ok() { crate::appliance::output::end_when_blocked() } else { Ok(()) }
}

/// A progress bar on standard error. It is visible only on a terminal.
pub fn styled_bar(length: u64, template: &str) -> ProgressBar {
    ProgressBar::new(length)
        .with_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()))
}
