//! The list of damaged ledgers, and its file beside the segments.
//!
//! The file only names ledgers to check when the directory is opened. So a stale or foreign file never hides a good ledger.
//!
//! Ledgers that a server could not write before its end have an empty file, `lost-FIRST-LAST`. It needs no block of a full disk.

use std::path::{Path, PathBuf};
use std::{fs, io};

use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::{file, modes};

use crate::ranges::Ranges;

const NAME: &str = "damaged";
/// Most ranges in the file. The server finds older damage again when it reads those ledgers.
const RANGES_MAX: usize = 65_536;
/// Two numbers of ten digits, a space and the line's end.
const LINE_BYTES_MAX: usize = 22;

/// Why a stored ledger cannot be read.
pub(super) enum Loss {
    /// Its record or its frames have this damage.
    Damaged(String),
    /// Its segment's file is missing. So all ledgers of that segment are lost.
    Missing,
}

/// The ledgers in a directory's file; none if it cannot be read.
pub(super) fn load(directory: &Path) -> Ranges {
    let bytes = file::read_small(&directory.join(NAME), (RANGES_MAX * LINE_BYTES_MAX) as u64).unwrap_or_default();
    let range = |line: &str| -> Option<(u32, u32)> {
        let mut numbers = line.split_whitespace().map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    String::from_utf8_lossy(&bytes).lines().filter_map(range).collect()
}

fn lost_path(directory: &Path, (first, last): (u32, u32)) -> PathBuf {
    directory.join(format!("lost-{first}-{last}"))
}

/// The range of each file of lost ledgers.
pub(super) fn load_lost(directory: &Path) -> Vec<(u32, u32)> {
    let range = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let (first, last) = name.to_str()?.strip_prefix("lost-")?.split_once('-')?;
        let range = (first.parse().ok()?, last.parse().ok()?);
        (range.0 <= range.1 && lost_path(directory, range) == entry.path()).then_some(range)
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(range).take(RANGES_MAX).collect()
}

pub(super) fn save_lost(directory: &Path, range: (u32, u32)) -> io::Result<()> {
    modes::create_file(&lost_path(directory, range))?;
    file::sync_directory(directory)
}

/// Replaces the file, and forgets lost ledgers that have left the list. A directory without damage has no file.
pub(super) fn save(directory: &Path, ledgers: &Ranges) -> io::Result<()> {
    for lost in load_lost(directory) {
        match ledgers.within(lost.0, lost.1).bounds() {
            Some(rest) => fs::rename(lost_path(directory, lost), lost_path(directory, rest))?,
            None => fs::remove_file(lost_path(directory, lost))?,
        }
    }
    let path = directory.join(NAME);
    if ledgers.is_empty() {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }
    let newest = ledgers.iter().skip(ledgers.iter().len().saturating_sub(RANGES_MAX));
    let lines: Vec<String> = newest.map(|(first, last)| format!("{first} {last}\n")).collect();
    durable::write(&path, ".tmp", lines.concat().as_bytes(), Durability::DataAndName)
}

/// Decides when the file is written: after each change, and one write at a time.
#[derive(Default)]
pub(super) struct DamageList {
    ledgers: Ranges,
    is_due: bool,
    is_saving: bool,
    has_failed: bool,
}

impl DamageList {
    /// A list that equals its file.
    pub fn new(ledgers: Ranges) -> DamageList {
        DamageList { ledgers, ..DamageList::default() }
    }

    pub fn ledgers(&self) -> &Ranges {
        &self.ledgers
    }

    pub fn set(&mut self, ledgers: Ranges) {
        self.is_due |= ledgers != self.ledgers;
        self.ledgers = ledgers;
    }

    /// The disk works: a failed write of the file is due again.
    pub fn retry(&mut self) {
        self.is_due |= self.has_failed;
    }

    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// The ledgers to write now.
    pub fn begin_save(&mut self) -> Option<Ranges> {
        (self.is_due && !self.is_saving).then(|| {
            (self.is_due, self.is_saving) = (false, true);
            self.ledgers.clone()
        })
    }

    pub fn on_saved(&mut self, result: io::Result<()>) {
        if let (Err(error), false) = (&result, self.has_failed) {
            sluice_base::log::warn!("the list of damaged ledgers is not saved: {error}");
        }
        (self.is_saving, self.has_failed) = (false, result.is_err());
    }
}
