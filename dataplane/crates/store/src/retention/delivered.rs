//! The record of the segments that each destination of a store has received. docs/formats/tri.md describes its two files.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};
use sluice_base::sys::file::{self, SmallFileError};
use sluice_base::wire::url_secrets::without_secrets;

use crate::segments::file_list::number_in;

/// The record: a [`Head`] in JSON, then one line `[DESTINATION,"SEGMENT"]` for each delivery.
pub(crate) const RECORD_NAME: &str = "segments.delivered";
/// The segments that all destinations have, one name in each line. Release ab1974bc has only this file, and one destination.
pub(crate) const LIST_NAME: &str = "segments.handed-over";
/// The version in [`Head`].
pub(crate) const VERSION: u32 = 1;
/// Most bytes of each file: about 8 million deliveries.
const BYTES_MAX: u64 = 256 << 20;

/// The identity of a destination.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Label {
    /// Its key in the configuration.
    pub kind: String,
    /// Its URL, directory or program.
    pub(crate) target: String,
    /// A hash of all that decides where a segment arrives. The arguments of a command can have secrets, so they are not stored.
    id: String,
}

impl Label {
    /// `place` is all that decides where a segment arrives.
    pub fn new(kind: &str, target: &str, place: &str) -> Label {
        let id = format!("{:016x}", xxhash_rust::xxh3::xxh3_64(place.as_bytes()));
        Label { kind: kind.into(), target: target.into(), id }
    }

    /// The destination of [`LIST_NAME`] without a record, or of a program that uses the library.
    pub(crate) fn unnamed() -> Label {
        Label { kind: "delivery".into(), target: "upload or on_seal".into(), id: String::new() }
    }
}

impl std::fmt::Display for Label {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.kind, without_secrets(&self.target))
    }
}

/// A destination and its segments.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) label: Label,
    /// The last start had it in its configuration. No segment waits for another one.
    pub(crate) in_use: bool,
    /// It has received a segment at some time.
    pub(crate) has_worked: bool,
    /// The highest number of a segment that it has received, also after retention. Releases up to 0.7.0 do not keep it.
    #[serde(default)]
    pub(crate) highest: Option<u64>,
    /// The segments that it has lost and that were sent again, in that order. Releases up to 0.8.0 do not keep them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) resent: Vec<String>,
    /// The names of its segments.
    #[serde(skip)]
    pub(crate) done: BTreeSet<String>,
}

impl Entry {
    pub(crate) fn add(&mut self, name: String) {
        self.highest = self.highest.max(number_in(&name));
        self.done.insert(name);
    }
}

/// The first line of the record.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) version: u32,
    pub(crate) destinations: Vec<Entry>,
}

/// The destinations of a store; none if it never had one. A line that is cut off or damaged is no delivery.
///
/// # Errors
/// A file cannot be read, or the record's first line is damaged. Then no delivery is known.
pub(crate) fn read(directory: &Path) -> Result<Vec<Entry>, String> {
    let path = directory.join(RECORD_NAME);
    let Some(record) = text(&path)? else {
        let entry = |list: String| {
            let done = list.lines().map(String::from).collect();
            Entry { label: Label::unnamed(), in_use: true, has_worked: true, highest: None, resent: Vec::new(), done }
        };
        return Ok(text(&directory.join(LIST_NAME))?.map(entry).into_iter().collect());
    };
    let mut lines = record.lines();
    let head = lines.next().and_then(|line| serde_json::from_str::<Head>(line).ok());
    let Some(Head { version: VERSION, mut destinations }) = head else {
        return Err(format!("{} is damaged, or is from a newer version", path.display()));
    };
    for (index, name) in lines.filter_map(|line| serde_json::from_str::<(usize, String)>(line).ok()) {
        if let Some(entry) = destinations.get_mut(index) {
            entry.add(name);
        }
    }
    Ok(destinations)
}

fn text(path: &Path) -> Result<Option<String>, String> {
    match file::read_small(path, BYTES_MAX) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(SmallFileError::Read(error)) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

/// The name of a segment in the record.
pub(crate) fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
