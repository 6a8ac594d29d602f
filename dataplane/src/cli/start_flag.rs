//! The arguments that `check` and `doctor` share: the file, and with `--as` the start that they judge.

use std::path::{Path, PathBuf};

use clap::ValueEnum;

use super::Failure;
use crate::appliance::host_check::start::Start;

/// The help of `--as`.
pub(super) const HELP: &str = "Whether to check a start by sluice.service, or by you from this shell. The default is the service if it runs CONFIG";

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum As {
    /// sluice.service with its drop-ins: its user, capabilities, limits, CPUs, directory and sandbox.
    Service,
    /// `sluice run` from this shell.
    Caller,
}

/// `-` is standard input.
pub(super) fn from_stdin(path: PathBuf) -> PathBuf {
    if path.as_os_str() == "-" { "/dev/stdin".into() } else { path }
}

/// The start to judge for a configuration file.
pub(super) fn start(given: Option<As>, path: &Path) -> Result<Start, Failure> {
    match given {
        None => Ok(Start::usual(path)),
        Some(As::Caller) => Ok(Start::Caller),
        Some(As::Service) => Start::by_service().map_err(|why| Failure::usage(format!("--as service: {why}"))),
    }
}
