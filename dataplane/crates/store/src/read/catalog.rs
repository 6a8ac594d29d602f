//! The list of a store's segments, kept for many small queries. Listing a large store takes much longer than such a query.
//!
//! Each query still sees all that was written before it: a part is listed again when it has changed.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_SECOND;

use crate::read::reader::listed::ListedPart;
use crate::segments::scan::Damage;
use crate::{Reader, StoreError, Wanted, parts};

/// The list is dropped at this age. That frees an idle server's memory, and finds a change that no time of a file shows.
const AGE_NS_MAX: i64 = 60 * NANOS_PER_SECOND;

/// Its clones share the list. It keeps no file open, so a deleted segment frees its space.
#[derive(Clone)]
pub struct Catalog {
    store: PathBuf,
    /// `None` for all parts.
    only_parts: Option<Vec<PathBuf>>,
    listed: Arc<Mutex<Listed>>,
}

#[derive(Default)]
struct Listed {
    parts: HashMap<PathBuf, ListedPart>,
    /// Monotonic.
    since_ns: i64,
}

impl Catalog {
    /// Reads nothing before the first query.
    pub fn new(store: &Path) -> Catalog {
        Catalog { store: store.into(), only_parts: None, listed: Arc::default() }
    }

    /// For a caller who knows that no other part has its streams.
    pub fn of_parts(store: &Path, parts: Vec<PathBuf>) -> Catalog {
        Catalog { only_parts: Some(parts), ..Catalog::new(store) }
    }

    pub fn store(&self) -> &Path {
        &self.store
    }

    /// Frees the list if it is too old. It does not wait for a query.
    pub fn forget_old(&self) {
        if let Ok(mut listed) = self.listed.try_lock() {
            listed.forget_old();
        }
    }

    fn listed(&self) -> MutexGuard<'_, Listed> {
        self.listed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`parts::list`].
    pub(super) fn parts(&self) -> Result<(Vec<PathBuf>, Vec<Damage>), StoreError> {
        self.only_parts.clone().map_or_else(|| parts::list(&self.store), |paths| Ok((paths, Vec::new())))
    }

    /// As [`ListedPart::reader`], with what a part has now.
    pub(super) fn reader(&self, path: &Path, wanted: &Wanted, keys: &BTreeSet<String>) -> Result<Reader, StoreError> {
        let mut listed = self.listed();
        listed.forget_old();
        if let Some(part) = listed.parts.get_mut(path) {
            let reader = part.catch_up()?.then(|| part.reader(wanted, keys));
            if let Some(reader) = reader.filter(|reader| part.has_unchanged_files(reader)) {
                return Ok(reader);
            }
            listed.parts.remove(path);
        }

        let part = ListedPart::open(path)?;
        let reader = part.reader(wanted, keys);
        listed.parts.insert(path.into(), part);
        Ok(reader)
    }
}

impl Listed {
    fn forget_old(&mut self) {
        let now_ns = clock::monotonic_ns();
        if self.parts.is_empty() || now_ns - self.since_ns > AGE_NS_MAX {
            *self = Listed { since_ns: now_ns, ..Listed::default() };
        }
    }
}
