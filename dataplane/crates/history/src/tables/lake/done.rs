//! The note that a segment is converted. It is written after the segment's files.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use super::{Lake, LakeError};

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

/// The notes and the files of one box.
pub(super) struct Notes<'a> {
    lake: &'a Lake,
    box_name: &'a str,
    /// The names in the folders that were listed.
    listed: HashMap<String, HashSet<String>>,
}

impl<'a> Notes<'a> {
    pub fn new(lake: &'a Lake, box_name: &'a str) -> Notes<'a> {
        Notes { lake, box_name, listed: HashMap::new() }
    }

    fn key(&self, segment: &str) -> String {
        self.lake.own(&format!("done/{}/{segment}.json", self.box_name))
    }

    /// `None` also for a note that cannot be understood: then the segment is converted again.
    pub fn read(&self, segment: &str) -> Result<Option<Done>, LakeError> {
        let done =
            self.lake.place.get(&self.key(segment))?.and_then(|bytes| serde_json::from_slice::<Done>(&bytes).ok());
        // Its folders can lead to a deletion.
        Ok(done.filter(|done| done.files.keys().all(|folder| !folder.starts_with('/') && !folder.contains(".."))))
    }

    pub fn write(&self, segment: &str, done: &Done) -> Result<(), LakeError> {
        let bytes = serde_json::to_vec_pretty(done).expect("a note is plain data");
        Ok(self.lake.place.put(&self.key(segment), bytes)?)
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
