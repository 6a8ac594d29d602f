//! `sluice FILE`: a path in the place of the command chooses the command that judges it.

use std::ffi::OsString;
use std::path::Path;

use clap::CommandFactory;
use sluice_runtime::values::is_archive_url;

use super::Program;
use crate::offline::folder::{has_capture_name, has_captures};
use crate::offline::own_files::is_segment;

/// Puts the command before a path: `store coverage` for a store, `check` for a configuration, and `feed gaps` for all else.
/// The name of a command is always that command, also if a file has this name.
pub(super) fn with_command(mut given: Vec<OsString>) -> Vec<OsString> {
    let Some(first) = given.get(1) else { return given };
    let is_flag = |word: &OsString| word.as_encoded_bytes().starts_with(b"-") && word != "-";
    // Flags can come before the path.
    let candidates = if is_flag(first) { &given[1..] } else { &given[1..2] };
    // The value of a flag can look like a path too.
    let store = candidates.iter().find(|word| is_store(Path::new(word)));
    let Some(path) = store.or_else(|| candidates.iter().find(|word| is_path(word))) else { return given };
    let program = Program::command();
    let is_command = |word: &OsString| word == "help" || program.find_subcommand(word).is_some();
    if given[1..].iter().find(|word| !is_flag(word)).is_some_and(is_command) {
        return given;
    }
    let command: &[&str] = match Path::new(path) {
        _ if store.is_some() => &["store", "coverage"],
        path if path.extension().is_some_and(|ending| ending == "toml") && !is_flag(first) => &["check"],
        _ => &["feed", "gaps"],
    };
    given.splice(1..1, command.iter().map(OsString::from));
    given
}

/// Whether `sluice PATH` reads this path as captures. It does not if the path is named like a command, for example.
pub(super) fn is_read_as_captures(path: &str) -> bool {
    with_command(vec!["sluice".into(), path.into()]) == ["sluice", "feed", "gaps", path]
}

fn is_store(path: &Path) -> bool {
    if is_archive_url(path) {
        return path.extension().is_none() || !(has_capture_name(path) || is_segment(path));
    }
    is_segment(path) || (path.is_dir() && !has_captures(path))
}

/// A word with a dot or a slash is a path even if it does not exist: the command then reports the missing file.
fn is_path(word: &OsString) -> bool {
    match word.as_encoded_bytes() {
        b"-" => true,
        [b'-', ..] => false,
        bytes => bytes.contains(&b'.') || bytes.contains(&b'/') || Path::new(word).exists(),
    }
}
