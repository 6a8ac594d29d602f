//! Reads stored ledgers one after the other: from a data directory, a data lake, a directory of ledger files, or one file.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::path::Path;

use sluice_runtime::disk::location::Location;

use super::galexie::{self, Layout};
use super::input::{InputError, LedgerFile};
use super::listing::Listing;
use super::{import, names};
use crate::archive::{ReadError, Reader};
use crate::client::files;

/// Objects of a data lake that are fetched ahead.
const AHEAD: usize = 16;

/// Why the next ledger cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Unread {
    /// An error of the host or of the object storage.
    #[error("{0}")]
    Host(String),
    #[error("{0}")]
    Damaged(String),
}

fn host(error: impl Display) -> Unread {
    Unread::Host(error.to_string())
}

fn of_file(name: &str, error: InputError) -> Unread {
    let what = format!("{name}: {error}");
    if matches!(error, InputError::Io(_)) { Unread::Host(what) } else { Unread::Damaged(what) }
}

pub enum InOrder {
    Segments(Box<Reader>),
    Lake(Lake),
    /// The key of each `ledger-<sequence>.xdr`.
    Files(Location, BTreeMap<u32, String>),
    File(String, LedgerFile),
}

pub struct Lake {
    place: Location,
    layout: Layout,
    /// The last object had the suffix of older writers.
    has_older_suffix: bool,
    /// The rest of that object.
    waiting: VecDeque<(u32, Vec<u8>)>,
    /// The first key that did not fit the lake, and why. It may have ledgers that readers do not find.
    misfit: Option<String>,
}

impl InOrder {
    /// Finds out what a place is.
    pub fn open(place: Location) -> Result<InOrder, Unread> {
        if let Some(path) = place.directory() {
            let name = path.display().to_string();
            if !std::fs::metadata(path).map_err(|error| host(format!("{name}: {error}")))?.is_dir() {
                return LedgerFile::open(path)
                    .map(|file| InOrder::File(name.clone(), file))
                    .map_err(|error| of_file(&name, error));
            }
        }
        let manifest = import::manifest(&place).map_err(host)?;
        let layout = match manifest {
            Some(manifest) => Some(manifest.layout()),
            None => Listing::read(&place, None, (0, 0)).map_err(host)?.layout,
        };
        if let Some(layout) = layout {
            return Ok(InOrder::Lake(Lake {
                place,
                layout,
                has_older_suffix: false,
                waiting: VecDeque::new(),
                misfit: None,
            }));
        }
        if let Some(directory) =
            place.directory().map(names::directory_of_ledgers).filter(|path| names::has_only_segments(path))
        {
            return InOrder::segments(&directory);
        }
        let (keys, _) = place.list_folder("").map_err(host)?;
        let names = names::Names::of(keys);
        match names.others.first().filter(|_| names.plain.is_empty()) {
            Some(key) => Err(host(format!("{}: name one such file, or import the directory first", place.name(key)))),
            None => Ok(InOrder::Files(place, names.plain)),
        }
    }

    fn segments(directory: &Path) -> Result<InOrder, Unread> {
        let reader = Reader::open(directory).map_err(host)?;
        for bad in reader.unreadable() {
            sluice_base::log::warn!("{}: {}", bad.path.display(), bad.what);
        }
        Ok(InOrder::Segments(Box::new(reader)))
    }

    /// A part of the place that cannot be read. It may have ledgers before the first one, or after the last one.
    pub fn unreadable(&self) -> Option<String> {
        match self {
            InOrder::Segments(reader) => {
                reader.unreadable().first().map(|bad| format!("{}: {}", bad.path.display(), bad.what))
            }
            InOrder::Lake(lake) => lake.misfit.clone(),
            InOrder::Files(..) | InOrder::File(..) => None,
        }
    }

    /// Reads the next ledger over `ledger`, and returns its sequence: `wanted`, or the first one after a gap. `None` at the end.
    /// A file returns its ledgers as they come, also earlier ones.
    pub fn next(&mut self, wanted: u32, ledger: &mut Vec<u8>) -> Result<Option<u32>, Unread> {
        ledger.clear();
        match self {
            InOrder::Segments(reader) => {
                let Some((sequence, _)) = reader.ranges().within(wanted, u32::MAX).bounds() else {
                    return Ok(None);
                };
                let read = reader.read(sequence).map_err(|error| match error {
                    ReadError::Io(error) => host(error),
                    error => Unread::Damaged(error.to_string()),
                });
                ledger.extend_from_slice(read?.bytes);
                Ok(Some(sequence))
            }
            InOrder::Lake(lake) => Ok(lake.next(wanted)?.map(|(sequence, bytes)| {
                *ledger = bytes;
                sequence
            })),
            InOrder::Files(place, keys) => {
                let Some((&sequence, key)) = keys.range(wanted..).next() else { return Ok(None) };
                let name = place.name(key);
                let bytes = place.get(key).map_err(host)?.ok_or_else(|| host(format!("{name}: it was deleted")))?;
                let file = LedgerFile::read(std::io::Cursor::new(bytes), files::sequence_of_packed(key));
                file.and_then(|mut file| file.next(ledger)).map_err(|error| of_file(&name, error))?;
                Ok(Some(sequence))
            }
            InOrder::File(name, file) => file.next(ledger).map_err(|error| of_file(name, error)),
        }
    }
}

impl Lake {
    fn next(&mut self, wanted: u32) -> Result<Option<(u32, Vec<u8>)>, Unread> {
        if self.waiting.is_empty() && (wanted == 0 || !self.fetch(wanted)?) {
            // Only a missing object needs a listing, and only of the partitions around it.
            let Listing { held, misfits, .. } =
                Listing::read(&self.place, Some(self.layout), (wanted, wanted)).map_err(host)?;
            self.misfit = self.misfit.take().or_else(|| misfits.first().map(|(key, what)| format!("{key}: {what}")));
            let last = if wanted == 0 { 0 } else { self.layout.batch(wanted).last };
            // An export may have written the object meanwhile.
            let Some(found) = held.within(wanted.max(1), last).bounds().map(|(first, _)| first).or(held.above(last))
            else {
                return Ok(None);
            };
            if !self.fetch(found)? {
                return Err(host(format!(
                    "{}: the object of ledger {found} is listed, but missing",
                    self.place.name("")
                )));
            }
        }
        Ok(self.waiting.pop_front())
    }

    /// Reads the object of a ledger, and keeps the ledgers from this one on. False: the lake does not have the object.
    fn fetch(&mut self, wanted: u32) -> Result<bool, Unread> {
        let (layout, batch) = (self.layout, self.layout.batch(wanted));
        let key = |batch, is_older| if is_older { galexie::older_key(&layout.key(batch)) } else { layout.key(batch) };
        let batches = std::iter::successors(Some(batch), |batch| Some(layout.batch(batch.last.checked_add(1)?)));
        self.place.fetch_ahead(&batches.take(AHEAD).map(|batch| key(batch, self.has_older_suffix)).collect::<Vec<_>>());
        for is_older in [self.has_older_suffix, !self.has_older_suffix] {
            let key = key(batch, is_older);
            let Some(object) = self.place.get(&key).map_err(host)? else { continue };
            self.has_older_suffix = is_older;
            let damaged = |what: &dyn Display| Unread::Damaged(format!("{}: {what}", self.place.name(&key)));
            let bytes = galexie::unpack(&object).map_err(|error| damaged(&error))?;
            let ledgers = galexie::split(&bytes).map_err(|error| damaged(&error))?;
            let ledgers = ledgers.into_iter().filter(|(sequence, _)| (wanted..=batch.last).contains(sequence));
            self.waiting = ledgers.map(|(sequence, bytes)| (sequence, bytes.to_vec())).collect();
            return if self.waiting.is_empty() {
                Err(damaged(&format!("it is missing ledger {wanted}")))
            } else {
                Ok(true)
            };
        }
        Ok(false)
    }
}
