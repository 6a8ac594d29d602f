//! The note that a segment is converted. It is written after the segment's files.

use std::collections::{BTreeMap, BTreeSet};
#[cfg(feature = "parquet")]
use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};

use super::{Lake, LakeError};

/// The ends of the names of notes. Those of release 0.2.0 have the first one, so a list shows the files that it wrote.
const RELEASED: &str = ".json";
const CURRENT: &str = ".2.json";
/// Most notes that are read for a warning.
const NAMED_MAX: usize = 2_000;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Done {
    /// The segment's UUID.
    pub segment: String,
    /// A hash of all that decides the columns and the rows.
    pub decoder: String,
    /// The records that were read, and the messages with typed rows.
    pub records: u64,
    pub decoded: u64,
    pub is_damaged: bool,
    /// By folder, such as `trade/date=2018-01-27/box=ny1`.
    pub files: BTreeMap<String, Written>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Written {
    pub rows: u64,
    pub bytes: u64,
}

impl Done {
    /// The dates of its files.
    pub fn dates(&self) -> BTreeSet<&str> {
        self.files.keys().filter_map(|folder| folder.split_once("/date=")?.1.get(..10)).collect()
    }
}

impl Lake {
    /// The dates with files of release 0.2.0, and whether there can be more.
    pub(super) fn released_dates(&self) -> Result<(BTreeSet<String>, bool), LakeError> {
        let mut keys = Vec::new();
        for box_name in self.place.list_folder(&self.own("done"))?.1 {
            let folder = self.own(&format!("done/{box_name}"));
            let names = self.place.list_folder(&folder)?.0.into_iter();
            let released = names.filter(|name| name.ends_with(RELEASED) && !name.ends_with(CURRENT));
            keys.extend(released.map(|name| format!("{folder}/{name}")));
        }
        keys.sort_unstable();
        let mut dates = BTreeSet::new();
        for key in keys.iter().take(NAMED_MAX) {
            let done: Done = serde_json::from_slice(&self.place.get(key)?.unwrap_or_default()).unwrap_or_default();
            dates.extend(done.dates().into_iter().map(String::from));
        }
        Ok((dates, keys.len() > NAMED_MAX))
    }
}

/// The notes and the files of one box.
#[cfg(feature = "parquet")]
pub(super) struct Notes<'a> {
    lake: &'a Lake,
    box_name: &'a str,
    /// The names in the folders that were listed.
    listed: HashMap<String, HashSet<String>>,
}

#[cfg(feature = "parquet")]
impl<'a> Notes<'a> {
    pub fn new(lake: &'a Lake, box_name: &'a str) -> Notes<'a> {
        Notes { lake, box_name, listed: HashMap::new() }
    }

    fn key(&self, segment: &str, end: &str) -> String {
        self.lake.own(&format!("done/{}/{segment}{end}", self.box_name))
    }

    /// `None` also for a note that cannot be understood: then the segment is converted again.
    pub fn read(&self, segment: &str) -> Result<Option<Done>, LakeError> {
        let get = |end| self.lake.place.get(&self.key(segment, end));
        // A new note replaces a released one. So beside both, the files are those of the release.
        let bytes = get(RELEASED)?.map_or_else(|| get(CURRENT), |bytes| Ok(Some(bytes)))?;
        let done = bytes.and_then(|bytes| serde_json::from_slice::<Done>(&bytes).ok());
        // Its folders can lead to a deletion.
        Ok(done.filter(|done| done.files.keys().all(|folder| !folder.starts_with('/') && !folder.contains(".."))))
    }

    pub fn write(&self, segment: &str, done: &Done) -> Result<(), LakeError> {
        let bytes = serde_json::to_vec_pretty(done).expect("a note is plain data");
        self.lake.place.put(&self.key(segment, CURRENT), bytes)?;
        let released = self.key(segment, RELEASED);
        if self.lake.place.get(&released)?.is_some() {
            self.lake.place.remove(&released)?;
        }
        Ok(())
    }

    /// Whether a folder had the file of a segment when it was first listed.
    pub fn has_file(&mut self, folder: &str, segment: &str) -> Result<bool, LakeError> {
        if !self.listed.contains_key(folder) {
            let (names, _) = self.lake.place.list_folder(&format!("{}/{folder}", self.lake.feed))?;
            self.listed.insert(folder.into(), names.into_iter().collect());
        }
        Ok(self.listed[folder].contains(&format!("{segment}.parquet")))
    }

    pub fn has_files(&mut self, segment: &str, done: &Done) -> Result<bool, LakeError> {
        for (folder, written) in &done.files {
            // A copy of a directory can be cut. An object of a bucket is complete, or not there.
            let path = self
                .lake
                .place
                .directory()
                .map(|top| top.join(format!("{}/{folder}/{segment}.parquet", self.lake.feed)));
            let is_cut = path.is_some_and(|path| path.metadata().is_ok_and(|file| file.len() != written.bytes));
            if is_cut || !self.has_file(folder, segment)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
