//! Finds the folder of a store at its destination. The first store has the top, and each other one gets `store-N` in it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use super::remote::Visit;
use crate::store::coverage::days::{Folder, Identity, Owner, Updater};
use crate::store::parts;
use crate::store::streams::channels;
use crate::sys::file::{self, SmallFileError};

/// The store that creates this object gets an empty folder.
const CLAIM_NAME: &str = "store.owner";
/// Folders that one try claims. It needs a second one only if another store starts at the same moment.
const CLAIMS_MAX: usize = 8;

/// The parts of a store share it, so that all use the same folder.
#[doc(hidden)]
pub struct Home {
    store: PathBuf,
    /// The parts that have a writer. Their uploads can begin before the file `parts` exists.
    writers: usize,
    chosen: Mutex<Chosen>,
}

#[derive(Default)]
struct Chosen {
    prefix: Option<String>,
    /// For the files that belong to all parts.
    updater: Updater,
}

fn prefix_of(number: u32) -> String {
    if number == 1 { String::new() } else { parts::other_store_name(number) + "/" }
}

impl Home {
    pub fn new(store: &Path, writers: usize) -> Home {
        Home { store: store.into(), writers, chosen: Mutex::default() }
    }

    fn chosen(&self) -> MutexGuard<'_, Chosen> {
        self.chosen.lock().expect("no thread panics while it holds this lock")
    }

    /// The beginning of the keys of a part. Until a folder is chosen, they lead to the top.
    pub fn prefix(&self, part: &Path) -> String {
        let own = part.file_name().filter(|_| part != self.store).map(|name| format!("{}/", name.display()));
        self.chosen().prefix.clone().unwrap_or_default() + &own.unwrap_or_default()
    }

    /// Chooses the folder, at the first call or after a conflict.
    pub(super) fn choose(&self, top: &Visit<'_>, has_conflict: bool) -> Result<(), String> {
        let mut chosen = self.chosen();
        if chosen.prefix.is_none() || has_conflict {
            let prefix = prefix_of(self.find(top)?);
            if !prefix.is_empty() {
                let (path, own) = (self.store.display(), top.remote.name(&prefix));
                crate::log::warn!(
                    "{} has the files of another store: {path} is uploaded to {own}",
                    top.remote.name("")
                );
            }
            *chosen = Chosen { prefix: Some(prefix), ..Chosen::default() };
        }
        Ok(())
    }

    fn find(&self, top: &Visit<'_>) -> Result<u32, String> {
        let mut claims = Vec::new();
        for part in parts::list(&self.store).map_err(|error| error.to_string())?.0 {
            claims.extend(Identity::read(&part).map_err(|error| error.to_string())?.claims());
        }
        let mut numbers = Vec::from_iter(top.entries("")?.1.iter().filter_map(|name| parts::other_store(name)));
        numbers.push(1);
        numbers.sort_unstable();
        let mut next = numbers[numbers.len() - 1].saturating_add(1);
        // The top comes last: after a rollback, it can have files of this store among those of its owner.
        for &number in numbers.iter().rev() {
            match self.owner(&top.below(&prefix_of(number)), &claims)? {
                Owner::This => return Ok(number),
                Owner::Nobody => next = number,
                Owner::Unknown | Owner::Other => {}
            }
        }
        let claim = claims.first().ok_or("the store has no manifest yet")?;
        for number in (next..=u32::MAX).filter(|number| *number == next || !numbers.contains(number)).take(CLAIMS_MAX) {
            let folder = top.below(&prefix_of(number));
            folder.create(CLAIM_NAME, claim.clone().into_bytes())?;
            if folder.get(CLAIM_NAME)?.ok_or("the destination does not return a new object")? == claim.as_bytes() {
                return Ok(number);
            }
        }
        Err(format!("other stores have taken each new folder of {}", top.remote.name("")))
    }

    fn owner(&self, folder: &Visit<'_>, claims: &[String]) -> Result<Owner, String> {
        let mut owner = match folder.get(CLAIM_NAME)? {
            None => Owner::Nobody,
            Some(found) if claims.iter().any(|claim| claim.as_bytes() == found) => Owner::This,
            Some(_) => Owner::Unknown,
        };
        let names = folder.entries("")?.1.into_iter().filter(|name| parts::number_of(Path::new(name)).is_some());
        for prefix in names.take(parts::PARTS_MAX).map(|name| name + "/").chain([String::new()]) {
            let part = folder.below(&prefix);
            let uploaded = part.uploaded()?;
            let identity = Identity::read(&self.store.join(prefix)).map_err(|error| error.to_string())?;
            owner = owner.max(identity.owner_by_manifest(&uploaded));
            if owner < Owner::This {
                owner = owner.max(identity.owner_by_names(&part.list("")?));
            }
        }
        Ok(owner)
    }

    /// Sends the number of parts and the channels.
    pub(super) fn send_common(&self, top: &Visit<'_>) -> Result<(), String> {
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
