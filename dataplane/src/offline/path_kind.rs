//! Detects what a path is. A command that gets a file of another kind names the kind, and the right command.

use std::fs;
use std::path::{Path, PathBuf};

use sluice_base::units::quoted_path;
use sluice_capture::source::day_file::DayFile;
use sluice_capture::source::file::FileSource;
use sluice_ring::inspect::inspect;

use super::Failure;
use super::folder::has_captures;
use super::own_files::{has_ledgers, is_segment};

/// The kinds of paths that commands distinguish.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A capture file, or a folder of them.
    Capture,
    /// A day file of Nasdaq's ITCH.
    DayFile,
    /// A ring's file.
    Ring,
    /// A directory with segments, or one segment.
    Store,
    /// A directory of the ledger server.
    Ledgers,
    Stores(Vec<PathBuf>),
    Directory,
}

impl Kind {
    /// `None` for nothing, and for files that no command reads. Does not open a pipe, because it can be read only once.
    pub fn of(path: &Path) -> Option<Kind> {
        if path.is_dir() {
            return Some(if has_captures(path) { Kind::Capture } else { of_directory(path) });
        }
        if !path.is_file() {
            return None;
        }
        if is_segment(path) {
            return Some(Kind::Store);
        }
        if FileSource::open(path.to_str()?).is_ok() {
            return Some(Kind::Capture);
        }
        if DayFile::open(path).is_some() {
            return Some(Kind::DayFile);
        }
        inspect(path).is_ok().then_some(Kind::Ring)
    }

    /// The name of the kind, and the right command.
    fn message(&self, path: &Path) -> (&'static str, String) {
        let shown = quoted_path(path);
        match self {
            Kind::Capture => (
                if path.is_dir() { "a folder of captures" } else { "a capture" },
                format!(
                    "\"{}\" finds its gaps, \"sluice store query {shown}\" prints its messages",
                    // The short form takes such a name for a configuration.
                    if path.extension() == Some("toml".as_ref()) {
                        format!("sluice feed gaps {shown}")
                    } else {
                        sluice_store::coverage::verdict_command(path)
                    }
                ),
            ),
            Kind::DayFile => {
                ("a day file of ITCH", format!("\"sluice feed arbitrate {shown} --out day --zstd 1\" makes a store"))
            }
            Kind::Ring => ("a ring", format!("\"sluice ring stat {shown}\" shows it")),
            Kind::Store => ("a store", format!("\"sluice store info {shown}\" shows it")),
            Kind::Ledgers => ("a directory of ledgers", "\"sluice ledger export\" writes them as files".into()),
            Kind::Stores(stores) => {
                let names: Vec<String> = stores.iter().map(|store| store.display().to_string()).collect();
                ("a directory with stores", format!("give one of {}", names.join(", ")))
            }
            Kind::Directory => ("a directory", "give the file".into()),
        }
    }
}

/// Refuses a path of a known kind that is not in `right`.
pub(crate) fn refuse_others(path: &Path, wanted: &str, right: &[Kind]) -> Result<(), Failure> {
    let Some(kind) = Kind::of(path).filter(|kind| !right.contains(kind)) else { return Ok(()) };
    let (what, next) = kind.message(path);
    Err(Failure::usage(format!("{} is {what}, not {wanted}: {next}", path.display())))
}

fn of_directory(path: &Path) -> Kind {
    let mut directories = Vec::new();
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        let entry = entry.path();
        if is_segment(&entry) {
            return Kind::Store;
        }
        if has_ledgers(&entry) {
            return Kind::Ledgers;
        }
        if entry.is_dir() {
            directories.push(entry);
        }
    }
    let has_segment = |directory: &PathBuf| {
        fs::read_dir(directory).is_ok_and(|entries| entries.flatten().any(|entry| is_segment(&entry.path())))
    };
    let mut stores: Vec<PathBuf> = directories.into_iter().filter(has_segment).collect();
    stores.sort_unstable();
    if stores.is_empty() { Kind::Directory } else { Kind::Stores(stores) }
}
