//! The requests to an archive. Each one takes a round trip, so independent ones run side by side.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use sluice_base::wire::url_secrets::without_secrets;
use sluice_runtime::disk::location::{Location, LocationError};

use crate::StoreError;
use crate::archive::limits::{BEHIND_SEGMENTS, object_bytes_max};
use crate::coverage::manifest::dates::{self, Archive};
use crate::coverage::manifest::notes::lock;
use crate::coverage::manifest::part::{Name, name_of};
use crate::segments::file_list::{SEALED_SUFFIX, has_writer_name};

/// Requests of one kind that run at once.
const REQUESTS_MAX: usize = 16;
/// The most keys in an answer of S3's ListObjectsV2.
const PAGE_KEYS: u64 = 1_000;
/// Up to this number, the names of segments have the order of their numbers.
const NUMBER_MAX: u64 = 9_999_999_999;

pub(crate) struct Remote {
    location: Location,
    /// A URL, or an absolute path.
    pub name: String,
}

fn failed(error: LocationError) -> StoreError {
    match error {
        LocationError::Io { path, source } => StoreError::io("read", &path, source),
        LocationError::Store { key, message, .. } => StoreError::io("read", Path::new(&key), io::Error::other(message)),
        LocationError::NoBuckets(_) | LocationError::Url(_) => StoreError::Unsupported(error.to_string()),
    }
}

impl Remote {
    pub(crate) fn open(url: &str) -> Result<Remote, StoreError> {
        let location = Location::parse(url).map_err(|error| StoreError::Unsupported(error.to_string()))?;
        Ok(Remote { name: without_secrets(&location.identity().0), location })
    }

    /// The name of an object or a folder, for the user.
    pub(super) fn name_of(&self, key: &str) -> String {
        format!("{}/{key}", self.name).trim_end_matches('/').into()
    }

    pub(crate) fn get(&self, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.location.get_within(key, object_bytes_max(key)).map_err(failed)
    }

    /// `None` if the object is in cold storage.
    pub(super) fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, StoreError> {
        match self.location.get_range(key, range) {
            Err(error) if error.is_cold() => Ok(None),
            bytes => bytes.map(Some).map_err(failed),
        }
    }

    /// The names at the top, without the segments.
    pub(crate) fn top(&self) -> Result<Vec<String>, StoreError> {
        let entries = self.location.list_between("", BEHIND_SEGMENTS, "z").map_err(failed)?;
        Ok(entries.into_iter().map(|(name, _)| name).collect())
    }

    /// Whether a part has the object of any date.
    pub(crate) fn has_days(&self, folder: &str) -> Result<bool, StoreError> {
        let entries = self.location.list_between(&format!("{folder}{}/", dates::FOLDER), "0", "a").map_err(failed)?;
        Ok(!Archive::of_names(entries.into_iter().map(|(name, _)| name)).dates.0.is_empty())
    }

    /// The sizes of at least the segments with these numbers.
    pub(crate) fn segments(
        &self,
        folder: &str,
        mut numbers: Vec<(u64, u64)>,
    ) -> Result<BTreeMap<Name, u64>, StoreError> {
        numbers.sort_unstable();
        numbers.dedup_by(|next, range| {
            let is_near = next.0 <= range.1.saturating_add(PAGE_KEYS);
            if is_near {
                range.1 = range.1.max(next.1);
            }
            is_near
        });
        let listings = side_by_side(&numbers, &|&(first, last)| {
            let before = if last < NUMBER_MAX { format!("{:010}", last + 1) } else { BEHIND_SEGMENTS.into() };
            self.location.list_between(folder, &format!("{first:010}"), &before).map_err(failed)
        })?;
        let is_segment = |name: &str| name.ends_with(SEALED_SUFFIX) && has_writer_name(Path::new(name));
        let entries = listings.into_iter().flatten().filter(|(name, _)| is_segment(name));
        Ok(entries.filter_map(|(name, bytes)| name_of(Path::new(&name)).zip(bytes)).collect())
    }
}

/// The results in the order of the items. After an error, no further item begins.
pub(crate) fn side_by_side<I: Sync, T: Send>(
    items: &[I],
    work: &(dyn Fn(&I) -> Result<T, StoreError> + Sync),
) -> Result<Vec<T>, StoreError> {
    let results = Mutex::new(Vec::from_iter(items.iter().map(|_| None)));
    in_threads(items.len(), &|index| {
        let result = work(&items[index]);
        let is_ok = result.is_ok();
        lock(&results)[index] = Some(result);
        is_ok
    });
    lock(&results).drain(..).flatten().collect()
}

/// Begins the indexes in order, until `work` returns false.
fn in_threads(count: usize, work: &(dyn Fn(usize) -> bool + Sync)) {
    let next = AtomicUsize::new(0);
    let take_turns = || {
        while let Some(index) = Some(next.fetch_add(1, Relaxed)).filter(|&index| index < count) {
            if !work(index) {
                next.store(count, Relaxed);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..count.min(REQUESTS_MAX) {
            // With fewer threads, the work only takes longer.
            let _ = std::thread::Builder::new().name("archive".into()).spawn_scoped(scope, take_turns);
        }
        take_turns();
    });
}
