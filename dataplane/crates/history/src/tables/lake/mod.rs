//! The tables of a feed in a directory or a bucket: `DEST/FEED/TABLE/date=DAY/box=BOX/SEGMENT.parquet`.
//!
//! Never does: take a lock; show an engine a file that is not complete.

mod catalog;
mod channels;
#[cfg(feature = "parquet")]
pub mod convert;
mod copies;
mod done;
#[cfg(feature = "parquet")]
mod edges;
#[cfg(feature = "parquet")]
mod files;
#[cfg(feature = "parquet")]
mod slice;
#[cfg(feature = "parquet")]
mod spool;
pub mod sql;
mod trades;
pub mod views;

use sluice_runtime::disk::location::{Location, LocationError};
use sluice_store::StoreError;

/// The folder beside the tables with sluice's own files. Engines skip a name that begins with a dot.
const OWN: &str = ".sluice";

#[derive(thiserror::Error, Debug)]
pub enum LakeError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Location(#[from] LocationError),
    #[cfg(feature = "parquet")]
    #[error("interrupted: the same command converts the other segments")]
    Interrupted,
}

pub struct Lake {
    place: Location,
    feed: String,
}

impl Lake {
    pub fn new(place: Location, feed: &str) -> Lake {
        Lake { place, feed: feed.into() }
    }

    fn own(&self, name: &str) -> String {
        format!("{}/{OWN}/{name}", self.feed)
    }

    /// Its name, for messages.
    pub fn name(&self) -> String {
        self.place.name(&self.feed)
    }

    /// Whether a Parquet file is this many folders below a folder. An engine refuses a table without one.
    fn has_file(&self, folder: &str, depth: usize) -> Result<bool, LakeError> {
        let (files, folders) = self.place.list_folder(folder)?;
        for inner in folders.iter().filter(|_| depth > 0) {
            if self.has_file(&format!("{folder}/{inner}"), depth - 1)? {
                return Ok(true);
            }
        }
        Ok(depth == 0 && files.iter().any(|name| name.ends_with(".parquet")))
    }
}
