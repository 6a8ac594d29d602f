//! Runs `sluice` like a user, and reads its output.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use super::Process;

/// The program of this build.
pub const SLUICE: &str = env!("CARGO_BIN_EXE_sluice");

/// Its command line, to run in `folder` with the default log filter.
pub fn command_in(folder: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(SLUICE);
    command.args(args).current_dir(folder).env_remove("SLUICE_LOG").stdin(Stdio::null());
    command
}

/// The same for a process that is killed when the thread that starts it ends.
pub fn tied_in(folder: &Path, args: &[&str]) -> Command {
    tied_program(SLUICE.as_ref(), folder, args)
}

/// As [`tied_in`], for another build of the program.
pub fn tied_program(program: &Path, folder: &Path, args: &[&str]) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program).args(args);
    command.current_dir(folder).stdin(Stdio::null());
    command
}

/// The same command with `UMask=` of sluice.service.
pub fn with_service_umask(inner: &Command) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", "umask 007 && exec \"$@\"", "sh"]).arg(inner.get_program()).args(inner.get_args());
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.current_dir(inner.get_current_dir().unwrap_or(Path::new("."))).stdin(Stdio::null());
    command
}

/// The modes and paths that `find` selects with the words of `line`.
#[track_caller]
pub fn found(folder: &Path, line: &str) -> String {
    let mut find = Command::new("find");
    let output =
        find.args(line.split(' ')).args(["-printf", "%m %p\n"]).current_dir(folder).output().expect("find starts");
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout)
}

/// Runs it to its end.
pub fn sluice(args: &[&str]) -> Output {
    sluice_in(Path::new("."), args)
}

/// Runs it to its end in `folder`.
pub fn sluice_in(folder: &Path, args: &[&str]) -> Output {
    Process::run(&mut command_in(folder, args))
}

/// The same with the words of `line`.
pub fn sluice_line(folder: &Path, line: &str) -> Output {
    sluice_in(folder, &line.split(' ').collect::<Vec<_>>())
}

/// Runs it to its end with this standard output.
pub fn sluice_to(args: &[&str], out: impl Into<Stdio>) -> Output {
    Process::start_to(&mut command_in(Path::new("."), args), out).finish()
}

/// One of its outputs.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The standard output of a command with `--json`.
#[track_caller]
pub fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}
