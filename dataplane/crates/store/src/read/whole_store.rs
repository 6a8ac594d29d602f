//! A reader for each part of a store, and the totals of all.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;

use crate::read::moved_streams;
use crate::segments::scan::{Damage, ScanMode};
use crate::segments::stream_totals::{merge, stream_place};
use crate::{Reader, StoreError, StreamInfo, parts};

/// An open store, with or without parts.
pub struct WholeStore {
    path: PathBuf,
    /// For parts without a writer.
    depth: ScanMode,
    /// Those that have a segment or a writer.
    pub readers: Vec<Reader>,
    /// Their `segments` are places in the lists of several readers: only their number has a meaning.
    pub streams: Vec<StreamInfo>,
    pub missing: Vec<Damage>,
}

impl WholeStore {
    /// As [`Reader::open_with`]. Unsealed segments of a running writer are never checked completely: they can have gigabytes, and
    /// their last records are no damage yet.
    pub fn open(path: &Path, depth: ScanMode) -> Result<WholeStore, StoreError> {
        let mut store =
            WholeStore { path: path.into(), depth, readers: Vec::new(), streams: Vec::new(), missing: Vec::new() };
        store.refresh()?;
        if store.readers.is_empty() { Err(parts::nothing_in(path, &store.missing)) } else { Ok(store) }
    }

    /// Adds new parts, segments and blocks, and removes deleted ones.
    pub fn refresh(&mut self) -> Result<(), StoreError> {
        let paths;
        (paths, self.missing) = parts::list(&self.path)?;
        self.readers.retain(|reader| paths.iter().any(|path| path == reader.path()));
        self.readers.iter_mut().try_for_each(Reader::refresh)?;
        for path in paths {
            if self.readers.iter().all(|reader| reader.path() != path) {
                let is_live = self.depth != ScanMode::Index && file::is_locked(&path).unwrap_or(false);
                match Reader::open_part(&path, if is_live { ScanMode::Index } else { self.depth }, None) {
                    Ok(reader) => self.readers.push(reader),
                    Err(StoreError::NoStore(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let mut by_key = HashMap::new();
        self.streams.clear();
        for stream in self.readers.iter().flat_map(Reader::streams) {
            let place = stream_place(&mut self.streams, &mut by_key, &stream.key).expect("a stream has a key");
            merge(&mut self.streams[place], stream);
            self.streams[place].segments.extend(&stream.segments);
        }
        Ok(())
    }

    /// Whether a process was writing to a part at the last refresh.
    pub fn is_live(&self) -> bool {
        self.readers.iter().any(Reader::is_live)
    }

    /// The streams of which two parts have the same messages, each with its damage.
    pub fn doubled(&self) -> Vec<(String, Damage)> {
        let keys = moved_streams::doubled(self.readers.iter());
        keys.into_iter().map(|key| (key.into(), moved_streams::doubled_damage(&self.path, key))).collect()
    }
}
