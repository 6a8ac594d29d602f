//! `sluice completions SHELL`: prints the script that completes commands and flags.

use clap_complete::Shell;

use super::reference::pages::visible;
use super::{Exit, Outcome};
use crate::appliance::output;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The shell that reads the script.
    shell: Shell,
}

pub(super) fn run(args: &Args) -> Outcome {
    // The generator panics if a write fails, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut visible(), "sluice", &mut script);
    output::print(&String::from_utf8_lossy(&script)).map(|()| Exit::Done)
}
