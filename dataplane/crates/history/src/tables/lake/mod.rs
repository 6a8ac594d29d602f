//! The tables of a feed in a directory or a bucket: `DEST/FEED/TABLE/date=DAY/box=BOX/SEGMENT.parquet`.
//!
//! Never does: take a lock; show an engine a file that is not complete.

#[cfg(feature = "parquet")]
#[doc(hidden)]
pub mod convert;
#[cfg(feature = "parquet")]
mod done;
#[cfg(feature = "parquet")]
mod files;
#[doc(hidden)]
pub mod groups;
#[cfg(feature = "parquet")]
mod slice;
#[cfg(feature = "parquet")]
mod spool;
#[doc(hidden)]
pub mod sql;
mod views;

use std::collections::BTreeSet;

use super::schemas::{BuiltIn, Schemas};
use crate::disk::location::{Location, LocationError};
use crate::store::StoreError;

/// The folder beside the tables with sluice's own files. Engines skip a name that begins with a dot.
const OWN: &str = ".sluice";

#[derive(thiserror::Error, Debug)]
#[doc(hidden)]
pub enum LakeError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Location(#[from] LocationError),
    #[cfg(feature = "parquet")]
    #[error("interrupted: the same command converts the other segments")]
    Interrupted,
}

#[doc(hidden)]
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

    /// Adds the schemas of earlier conversions to `given`. So all machines, and all later days, have the same columns.
    fn with_stored(&self, given: &Schemas) -> Result<Schemas, LakeError> {
        let mut schemas = given.clone();
        let (mut names, _) = self.place.list_folder(&self.own("schemas"))?;
        names.sort_unstable();
        for name in names.iter().filter(|name| name.ends_with(".xml")) {
            let key = self.own(&format!("schemas/{name}"));
            if let Some(bytes) = self.place.get(&key)? {
                schemas.add(&self.place.name(&key), &bytes, true)?;
            }
        }
        Ok(schemas)
    }

    /// The built-in schemas of earlier conversions.
    fn built_in(&self) -> Result<Vec<BuiltIn>, LakeError> {
        let (names, _) = self.place.list_folder(&self.own("built-in"))?;
        Ok(BuiltIn::ALL.into_iter().filter(|built_in| names.contains(&marker(*built_in))).collect())
    }

    /// The named fields of the headers in earlier conversions. A file that is still being written has a dot in its name.
    fn header_fields(&self) -> Result<BTreeSet<String>, LakeError> {
        Ok(self.place.list_folder(&self.own("header"))?.0.into_iter().filter(|name| !name.contains('.')).collect())
    }

    #[cfg(feature = "parquet")]
    fn keep_header_fields(&self, names: &BTreeSet<String>) -> Result<(), LakeError> {
        if names.is_empty() {
            return Ok(());
        }
        for name in names.difference(&self.header_fields()?) {
            let note = "The tables of this feed have a column for this field of the header.\n";
            self.place.put(&self.own(&format!("header/{name}")), note.into())?;
        }
        Ok(())
    }

    /// Stores what declares the tables. A changed schema needs `force`, because the earlier files have the old one.
    #[cfg(feature = "parquet")]
    fn keep(&self, given: &Schemas, built_in: &[BuiltIn], force: bool) -> Result<(), LakeError> {
        for (name, text) in given.files() {
            let key = self.own(&format!("schemas/{name}"));
            match self.place.get(&key)? {
                Some(stored) if stored == text.as_bytes() => {}
                Some(stored) if !force && !super::schemas::decode_alike(&stored, text) => {
                    let next = "give yours a higher version; or give --force, and convert all earlier segments again";
                    let what =
                        format!("{} has the same id and version, but other messages: {next}", self.place.name(&key));
                    return Err(StoreError::Unsupported(what).into());
                }
                _ => self.place.put(&key, text.into())?,
            }
        }
        let stored = self.built_in()?;
        for built_in in built_in.iter().filter(|built_in| !stored.contains(built_in)) {
            let note = "The tables of this feed have messages of this built-in schema.\n";
            self.place.put(&self.own(&format!("built-in/{}", marker(*built_in))), note.into())?;
        }
        Ok(())
    }
}

fn marker(built_in: BuiltIn) -> String {
    match built_in {
        BuiltIn::Iex => "iex".into(),
        BuiltIn::Itch => "itch".into(),
    }
}
