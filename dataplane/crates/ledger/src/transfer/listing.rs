//! Finds out which ledgers a data lake has: from its keys, or from its objects.

use sluice_runtime::disk::location::{Location, LocationError};

use super::at_once;
use super::galexie::{self, Batch, Layout};
use super::verify::{Holder, Verified};
use crate::client::files;
use crate::meta_stream::chain::Link;
use crate::meta_stream::contents;
use crate::meta_stream::passphrase::PassphraseCheck;
use crate::ranges::Ranges;

/// Most keys that a listing keeps as examples of misfits.
const MISFITS_KEPT: usize = 20;

/// The keys of a data lake around a range of ledgers.
#[derive(Default, Debug)]
pub struct Listing {
    /// The given layout, or that of the newest object.
    pub layout: Option<Layout>,
    /// The ledgers that readers find. The lake has no others between the lowest and the highest one.
    pub held: Ranges,
    /// Whether the newest object has the suffix of older writers. Readers expect its suffix for all.
    has_older_suffix: Option<bool>,
    /// The first keys that do not fit the lake, each with the reason.
    pub misfits: Vec<(String, String)>,
    /// The number of all such keys.
    pub misfit_count: u64,
}

impl Listing {
    /// Lists the partitions of the ledgers `first` to `last`, and on each side the nearest one with an object.
    /// A lake of the public network has 60 million objects: an export cannot list all.
    pub fn read(place: &Location, layout: Option<Layout>, (first, last): (u32, u32)) -> Result<Listing, LocationError> {
        let mut listing = Listing { layout, ..Listing::default() };
        let (names, folders) = place.list_folder("")?;
        let named = |folder: String| Some((galexie::parse_key(&format!("{folder}.xdr.zst"))?, folder));
        let mut partitions: Vec<(Batch, String)> = folders.into_iter().filter_map(named).collect();
        partitions.sort_unstable();
        let (below, rest) = partitions.split_at(partitions.partition_point(|(range, _)| range.last < first));
        let (inside, above) = rest.split_at(rest.iter().take_while(|(range, _)| range.first <= last).count());
        // The newest object gives the suffix.
        for (_, folder) in above.iter().rev() {
            listing.take(folder, place.list_folder(folder)?.0);
            if !listing.held.is_empty() {
                break;
            }
        }
        listing = Listing { layout: listing.layout, has_older_suffix: listing.has_older_suffix, ..Listing::default() };
        for wave in inside.rchunks(at_once::width(1)) {
            let folders: Vec<&str> = wave.iter().rev().map(|(_, folder)| folder.as_str()).collect();
            let listed = at_once::run(folders, |folder| place.list_folder(folder).map(|(names, _)| (folder, names)));
            for listed in listed.map_err(|source| LocationError::Io { path: place.name("").into(), source })? {
                let (folder, names) = listed?;
                listing.take(folder, names);
            }
        }
        for (_, folder) in above {
            if listing.held.above(last).is_none() {
                listing.take(folder, place.list_folder(folder)?.0);
            }
        }
        for (_, folder) in below.iter().rev() {
            if listing.held.below(first).is_none() {
                listing.take(folder, place.list_folder(folder)?.0);
            }
        }
        listing.take("", names);
        Ok(listing)
    }

    fn take(&mut self, folder: &str, mut names: Vec<String>) {
        // The newest first.
        names.sort_unstable();
        for name in names {
            let key = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
            let misfit = match galexie::parse_key(&key) {
                Some(batch) => self.take_object(folder, &key, batch).err(),
                None if is_object(&name) => Some("its name has another form, or another compression than zstd".into()),
                None if files::sequence_of_packed(&key).is_some() => Some("it is a plain file of a ledger".into()),
                None => None,
            };
            if let Some(why) = misfit {
                self.misfit_count += 1;
                self.misfits.extend((self.misfits.len() < MISFITS_KEPT).then_some((key, why)));
            }
        }
    }

    fn take_object(&mut self, folder: &str, key: &str, batch: Batch) -> Result<(), String> {
        self.layout = self.layout.or_else(|| layout_of(folder, batch));
        let layout = self.layout.ok_or("its name fits no layout")?;
        let is_older = galexie::is_older_key(key);
        if key.trim_suffix('d') != layout.key(layout.batch(batch.first)) {
            let Layout { ledgers_per_file, files_per_partition } = layout;
            return Err(format!(
                "it does not fit {ledgers_per_file} ledgers a file, {files_per_partition} files a partition"
            ));
        }
        if *self.has_older_suffix.get_or_insert(is_older) != is_older {
            return Err("some objects end in .zst and some in .zstd, so no reader finds all of them".into());
        }
        self.held.insert(batch.begins(), batch.last);
        Ok(())
    }

    /// The key of a batch, with the lake's suffix.
    pub(crate) fn key(&self, layout: Layout, batch: Batch) -> String {
        let key = layout.key(batch);
        if self.has_older_suffix == Some(true) { galexie::older_key(&key) } else { key }
    }
}

/// Whether readers take this for the name of an object. An unfinished file is none.
fn is_object(name: &str) -> bool {
    let is_numbered =
        name.split_once("--").is_some_and(|(hex, _)| hex.len() == 8 && u32::from_str_radix(hex, 16).is_ok());
    is_numbered && name.contains(".xdr") && !name.ends_with(".tmp")
}

/// The layout that an object and its partition have.
fn layout_of(folder: &str, batch: Batch) -> Option<Layout> {
    let length = |range: Batch| range.last - range.first + 1;
    let partition = galexie::parse_key(&format!("{folder}.xdr.zst")).unwrap_or(batch);
    let layout = Layout { ledgers_per_file: length(batch), files_per_partition: length(partition) / length(batch) };
    layout.check().is_ok().then_some(layout)
}

/// The complete batches of some ledgers, in order.
pub(crate) fn batches(layout: Layout, ledgers: &Ranges) -> impl Iterator<Item = Batch> + '_ {
    ledgers.iter().flat_map(move |(first, last)| {
        let next = move |batch: &Batch| Some(layout.batch(batch.last.checked_add(1)?));
        let all = std::iter::successors(Some(layout.batch(first)), next).take_while(move |batch| batch.last <= last);
        all.filter(move |batch| (first..=batch.last).contains(&batch.begins()))
    })
}

/// The first and the last ledger of an object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ends {
    pub(crate) first: Link,
    pub(crate) last: Link,
    /// Bytes of all its ledgers.
    pub(crate) bytes: u64,
}

/// Why an object is of no use to readers.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    Newer(String),
    #[error("{0}")]
    Network(String),
}

/// Reads an object, and checks its headers. With a passphrase it also checks the network.
pub(crate) fn inspect(
    place: &Location,
    key: &str,
    batch: Batch,
    passphrase: Option<&str>,
) -> Result<Result<Ends, Fault>, LocationError> {
    inspect_each(place, key, batch, passphrase, |_, _| {})
}

/// As [`inspect`], and calls `each` with the ledgers of an object whose headers are right.
fn inspect_each(
    place: &Location,
    key: &str,
    batch: Batch,
    passphrase: Option<&str>,
    each: impl FnMut(u32, &[u8]),
) -> Result<Result<Ends, Fault>, LocationError> {
    let object = place.get(key)?.ok_or_else(|| Fault::Damaged("it was deleted meanwhile".into()));
    Ok(object.and_then(|object| ends_of(&object, batch, passphrase, each)))
}

fn ends_of(
    object: &[u8],
    batch: Batch,
    passphrase: Option<&str>,
    mut each: impl FnMut(u32, &[u8]),
) -> Result<Ends, Fault> {
    let damaged = |error: galexie::BatchError| Fault::Damaged(error.to_string());
    let bytes = galexie::unpack(object).map_err(damaged)?;
    let ledgers = galexie::split(&bytes).map_err(|error| match error {
        galexie::BatchError::Newer(why) => Fault::Newer(why),
        error => damaged(error),
    })?;
    let (first, last) = (ledgers[0], ledgers[ledgers.len() - 1]);
    let link = |expected: u32, (_, meta): (u32, &[u8])| {
        let other = || Fault::Damaged(format!("it has ledgers {} to {}, not those of its name", first.0, last.0));
        Link::of(expected, meta).ok_or_else(other)
    };
    let bytes = ledgers.iter().map(|(_, meta)| meta.len() as u64).sum();
    let ends = Ends { first: link(batch.begins(), first)?, last: link(batch.last, last)?, bytes };
    ledgers.iter().for_each(|(sequence, meta)| each(*sequence, meta));
    if let Some(mut check) = passphrase.map(PassphraseCheck::new) {
        for (sequence, meta) in &ledgers {
            check.check(*sequence, meta).map_err(|error| Fault::Network(error.to_string()))?;
        }
    }
    Ok(ends)
}

/// Reads the objects of some ledgers. The faults are objects that are damaged, wrong, of another network or of another history.
pub fn verify(
    place: &Location,
    listing: &Listing,
    ledgers: &Ranges,
    passphrase: Option<&str>,
    mut progress: impl FnMut(u64),
) -> Result<Verified, LocationError> {
    let Some(layout) = listing.layout else { return Ok(Verified::default()) };
    let (mut verified, mut before) = (Verified::default(), None::<Link>);
    let mut all = batches(layout, ledgers).map(|batch| (listing.key(layout, batch), batch)).peekable();
    while all.peek().is_some() {
        let wave: Vec<(String, Batch)> = all.by_ref().take(at_once::width(layout.ledgers_per_file)).collect();
        let found = at_once::run(wave.iter().collect(), |(key, batch)| {
            let mut checked = Vec::new();
            let check = |sequence, meta: &[u8]| checked.push((sequence, contents::check_stored(sequence, meta)));
            (inspect_each(place, key, *batch, passphrase, check), checked)
        });
        let found = found.map_err(|source| LocationError::Io { path: place.name("").into(), source })?;

        for ((key, batch), (ends, checked)) in wave.into_iter().zip(found) {
            for (sequence, contents) in checked {
                verified.note(&key, Holder::Object(batch.begins(), batch.last), sequence, contents);
            }

            let fault = match ends? {
                Ok(ends) => before
                    .replace(ends.last)
                    .and_then(|before| ends.first.after(&before).err())
                    .map(|other| other.to_string()),
                Err(fault) => Some(fault.to_string()),
            };
            verified.faults.extend(fault.map(|fault| (key, fault)));
            progress(u64::from(layout.ledgers_per_file));
        }
    }
    Ok(verified)
}
