//! Finds the folder of a store at its destination. The first store has the top, and each other one gets `store-N` in it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, Once};

use sluice_base::sys::file::{self, SmallFileError};

use super::comparison::Earlier;
use super::folder_record::{self, NO_FOLDER};
use super::remote::{Remote, RemoteFolder};
use crate::archive::day_objects::{self, Folder, Identity, Owner, Updater};
use crate::parts;
use crate::retention::delivered::{self, Entry};
use crate::segments::file_list::CLAIM_NAME;
use crate::streams::channels;

/// Folders that one try claims. It needs a second one only if another store starts at the same moment.
const CLAIMS_MAX: usize = 8;
/// Folders that a store tries if it cannot list them.
const UNLISTED_MAX: u32 = 1000;

/// The parts of a store share it, so that all use the same folder.
pub struct StoreFolder {
    store: PathBuf,
    /// The parts that have a writer. Their uploads can begin before the file `parts` exists.
    writers: usize,
    chosen: Mutex<Chosen>,
    warning: Once,
}

#[derive(Default)]
struct Chosen {
    prefix: Option<String>,
    /// Another store's manifest was found there.
    has_conflict: bool,
    earlier: Earlier,
    /// For the files that belong to all parts.
    updater: Updater,
}

fn prefix_of(number: u32) -> String {
    if number == 1 { String::new() } else { parts::other_store_name(number) + "/" }
}

impl StoreFolder {
    pub fn new(store: &Path, writers: usize) -> StoreFolder {
        StoreFolder { store: store.into(), writers, chosen: Mutex::default(), warning: Once::new() }
    }

    fn chosen(&self) -> MutexGuard<'_, Chosen> {
        self.chosen.lock().expect("no thread panics while it holds this lock")
    }

    /// The beginning of the keys of a part. Until a folder is chosen, they lead to the top.
    pub fn prefix(&self, part: &Path) -> String {
        self.chosen().prefix.clone().unwrap_or_default() + &self.folder_of(part)
    }

    fn folder_of(&self, part: &Path) -> String {
        part.file_name().filter(|_| part != self.store).map(|name| format!("{}/", name.display())).unwrap_or_default()
    }

    /// Chooses the folder, at the first call or after a conflict.
    pub(super) fn choose(&self, top: &RemoteFolder<'_>, has_conflict: bool) -> Result<Earlier, String> {
        let mut chosen = self.chosen();
        if has_conflict {
            chosen.has_conflict = true;
            _ = self.note(top, NO_FOLDER);
        }
        if chosen.prefix.is_none() || chosen.has_conflict {
            let noted = folder_record::noted(&self.store, &top.remote.label(""));
            let number = self.find(top)?;
            let earlier = match noted {
                _ if noted != Some(number) && number > 1 => Earlier::Elsewhere,
                None => Earlier::WithoutManifest,
                Some(_) => Earlier::Here,
            };
            *chosen = Chosen { earlier, ..self.take(top, number) };
        }
        Ok(chosen.earlier)
    }

    /// Chooses the folder without reading. Returns whether it lacks the earlier deliveries.
    pub(super) fn choose_unread(&self, top: &RemoteFolder<'_>) -> Result<bool, String> {
        let mut chosen = self.chosen();
        if chosen.prefix.is_none() || chosen.has_conflict {
            let known = if chosen.has_conflict { None } else { self.recall(top)? };
            let number = known.map_or_else(|| self.claim_unread(top), Ok)?;
            let earlier = if known.is_none() && number > 1 { Earlier::Elsewhere } else { Earlier::Here };
            *chosen = Chosen { earlier, ..self.take(top, number) };
        }
        Ok(chosen.earlier == Earlier::Elsewhere)
    }

    /// Logs once for all parts.
    pub(super) fn warn_unread(&self, top: &RemoteFolder<'_>) {
        self.warning.call_once(|| {
            sluice_base::log::warn!(
                "{} receives only the current manifest, not one for each day, so it cannot prove days that local retention has deleted: \
                 give sluice the rights to read and to list it",
                top.remote.name("")
            );
        });
    }

    fn take(&self, top: &RemoteFolder<'_>, number: u32) -> Chosen {
        let prefix = prefix_of(number);
        if !prefix.is_empty() {
            let (path, own) = (self.store.display(), top.remote.name(&prefix));
            sluice_base::log::warn!(
                "{} has the files of another store: {path} is uploaded to {own}",
                top.remote.name("")
            );
        }
        // A full disk must not stop the upload. Without the note, a store that cannot read takes a new folder.
        _ = self.note(top, number);
        Chosen { prefix: Some(prefix), ..Chosen::default() }
    }

    fn note(&self, top: &RemoteFolder<'_>, number: u32) -> Result<(), String> {
        folder_record::note(&self.store, &top.remote.label(""), number)
    }

    fn parts(&self) -> Result<Vec<PathBuf>, String> {
        Ok(parts::list(&self.store).map_err(|error| error.to_string())?.0)
    }

    fn claims(&self) -> Result<Vec<String>, String> {
        let mut claims = Vec::new();
        for part in self.parts()? {
            claims.extend(Identity::read(&part).map_err(|error| error.to_string())?.claims());
        }
        Ok(claims)
    }

    fn first_claim(&self) -> Result<Vec<u8>, String> {
        Ok(self.claims()?.into_iter().next().ok_or("the store has no manifest yet")?.into_bytes())
    }

    /// A part's record of its deliveries to a destination.
    fn deliveries(&self, remote: &dyn Remote, part: &Path) -> Option<Entry> {
        let label = remote.label(&self.folder_of(part));
        delivered::read(part).ok()?.into_iter().find(|entry| entry.label == label)
    }

    /// Whether a destination has received a segment of any part.
    pub fn has_delivered(&self, remote: &dyn Remote) -> Result<bool, String> {
        Ok(self.parts()?.iter().any(|part| self.deliveries(remote, part).is_some_and(|entry| entry.has_worked)))
    }

    /// Whether a part's deliveries have reached a segment number. The record of an earlier release may not tell, and is trusted.
    pub(super) fn has_reached(&self, remote: &dyn Remote, part: &Path, number: u64) -> bool {
        self.deliveries(remote, part).is_some_and(|entry| entry.highest.is_none_or(|highest| number <= highest))
    }

    /// The folder that the store's own records show. Version 0.3.0 notes only its deliveries, which go to the top.
    fn recall(&self, top: &RemoteFolder<'_>) -> Result<Option<u32>, String> {
        if let Some(number) = folder_record::noted(&self.store, &top.remote.label("")) {
            return Ok((number != NO_FOLDER).then_some(number));
        }
        if !self.has_delivered(top.remote)? {
            return Ok(None);
        }
        // The note comes first. Otherwise the next start could take this claim for that of another store.
        let claim = self.first_claim()?;
        let is_taken = self.note(top, 1).is_ok() && top.put_new(CLAIM_NAME, claim) == Ok(false);
        Ok((!is_taken).then_some(1))
    }

    /// Takes the first folder in which the claim and the manifests are new. An upload of version 0.3.0 has no claim.
    fn claim_unread(&self, top: &RemoteFolder<'_>) -> Result<u32, String> {
        self.note(top, NO_FOLDER)?;
        let claim = self.first_claim()?;
        'folders: for number in 1..=UNLISTED_MAX {
            let folder = top.below(&prefix_of(number));
            if !folder.put_new(CLAIM_NAME, claim.clone())? {
                continue;
            }
            if folder.put_new(CLAIM_NAME, claim.clone())? {
                return Err("the server ignores If-None-Match".into());
            }
            for part in self.parts()? {
                if let Some((name, bytes)) = day_objects::empty_manifest(&part).map_err(|error| error.to_string())?
                    && !folder.below(&self.folder_of(&part)).put_new(name, bytes)?
                {
                    continue 'folders;
                }
            }
            return Ok(number);
        }
        Err(format!("other stores have taken each folder of {}", top.remote.name("")))
    }

    fn find(&self, top: &RemoteFolder<'_>) -> Result<u32, String> {
        let claims = self.claims()?;
        let mut numbers = Vec::from_iter(top.other_names()?.iter().filter_map(|name| parts::other_store(name)));
        numbers.push(1);
        numbers.sort_unstable();
        let mut next = numbers[numbers.len() - 1].saturating_add(1);
        // The top comes last: after a rollback, it can have files of this store among those of its owner.
        for &number in numbers.iter().rev() {
            let folder = top.below(&prefix_of(number));
            match self.owner(&folder, &claims)? {
                Owner::This => {
                    // Segments can have arrived without a claim. A store that cannot read sees only the claim.
                    if let Some(claim) = claims.first()
                        && folder.get(CLAIM_NAME)?.is_none()
                    {
                        folder.create(CLAIM_NAME, claim.clone().into_bytes())?;
                    }
                    return Ok(number);
                }
                Owner::Unused => next = number,
                Owner::Unknown | Owner::Other => {}
            }
        }
        let claim = claims.first().ok_or("the store has no manifest yet")?;
        for number in (next..=u32::MAX).filter(|number| *number == next || !numbers.contains(number)).take(CLAIMS_MAX) {
            let folder = top.below(&prefix_of(number));
            if folder.create(CLAIM_NAME, claim.clone().into_bytes())? {
                // A key that may list but not read is denied only now.
                _ = self.note(top, number);
            }
            if folder.get(CLAIM_NAME)?.ok_or("the destination does not return a new object")? == claim.as_bytes() {
                return Ok(number);
            }
        }
        Err(format!("other stores have taken each new folder of {}", top.remote.name("")))
    }

    fn owner(&self, folder: &RemoteFolder<'_>, claims: &[String]) -> Result<Owner, String> {
        let mut owner = match folder.get(CLAIM_NAME)? {
            None => Owner::Unused,
            Some(found) if claims.iter().any(|claim| claim.as_bytes() == found) => Owner::This,
            Some(_) => Owner::Unknown,
        };
        let names = folder.other_names()?.into_iter().filter(|name| parts::number_of(Path::new(name)).is_some());
        for prefix in names.take(parts::PARTS_MAX).map(|name| name + "/").chain([String::new()]) {
            let part = folder.below(&prefix);
            let uploaded = part.uploaded()?;
            let directory = self.store.join(prefix);
            let identity = Identity::read(&directory).map_err(|error| error.to_string())?;
            let has_reached = |number| self.has_reached(folder.remote, &directory, number);
            owner = owner.max(identity.owner_by_manifest(&uploaded, has_reached));
            if owner < Owner::This {
                owner = owner.max(identity.owner_by_names(&part.list("")?));
            }
        }
        Ok(owner)
    }

    /// The destination can have lost the files of [`StoreFolder::send_common`].
    pub(super) fn forget_common(&self) {
        self.chosen().updater.forget_sent();
    }

    /// Sends the number of parts and the channels.
    pub(super) fn send_common(&self, top: &RemoteFolder<'_>) -> Result<(), String> {
        let mut chosen = self.chosen();
        let folder = top.below(chosen.prefix.as_deref().expect("a folder is chosen"));
        let count = parts::noted_count(&self.store).unwrap_or(0).max(self.writers);
        if count > 1 {
            chosen.updater.send(&folder, parts::COUNT_NAME, format!("{count}\n").into_bytes())?;
        }
        let bytes = read_optional(&self.store.join(channels::FILE_NAME), channels::FILE_BYTES_MAX)?;
        bytes.map_or(Ok(()), |bytes| chosen.updater.send(&folder, channels::FILE_NAME, bytes))
    }
}

pub(super) fn read_optional(path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>, String> {
    match file::read_small(path, bytes_max) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(SmallFileError::Read(error)) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}
