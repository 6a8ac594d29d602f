//! An empty file for each segment that is set aside. Without it, the segment would join the history when retention has deleted the
//! ledger that contradicts it.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use sluice_base::sys::{file, modes};

use super::index::IndexedSegment;

const PREFIX: &str = "aside-";

/// The names of these files in one directory.
pub(super) struct Marks(BTreeSet<String>);

/// Another segment can get the same number, but not the time of the first ledger too.
fn name(segment: &IndexedSegment) -> String {
    let stored_ns = segment.records.first().map_or(0, |first| first.completed_ns);
    format!("{PREFIX}{}-{stored_ns}", segment.header.number)
}

fn is_mark(name: &str) -> bool {
    let numbers = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'));
    numbers.is_some_and(|(number, time)| number.parse::<u64>().is_ok() && time.parse::<i64>().is_ok())
}

impl Marks {
    pub fn load(directory: &Path) -> io::Result<Marks> {
        let mut names = BTreeSet::new();
        for entry in fs::read_dir(directory)? {
            names.extend(entry?.file_name().into_string().ok().filter(|name| is_mark(name)));
        }
        Ok(Marks(names))
    }

    pub fn has(&self, segment: &IndexedSegment) -> bool {
        self.0.contains(&name(segment))
    }

    /// Leaves a file for each of these segments, and for no other.
    pub fn replace<'a>(self, directory: &Path, segments: impl Iterator<Item = &'a IndexedSegment>) -> io::Result<()> {
        let wanted: BTreeSet<String> = segments.map(name).collect();
        if wanted == self.0 {
            return Ok(());
        }
        wanted.difference(&self.0).try_for_each(|new| modes::create_file(&directory.join(new)).map(drop))?;
        self.0.difference(&wanted).try_for_each(|old| fs::remove_file(directory.join(old)))?;
        file::sync_directory(directory)
    }
}
