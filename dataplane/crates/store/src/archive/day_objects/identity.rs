//! Decides whether an uploaded part is that of a local one.

use std::collections::BTreeSet;
use std::path::Path;

use super::uploaded::Uploaded;
use crate::StoreError;
use crate::coverage::manifest::file::ManifestState;
use crate::coverage::manifest::part::{Name, name_of};
use crate::segments::file_list::{has_writer_name, segment_paths};

/// For a store with parts, the highest value counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Owner {
    /// No store uses the folder.
    Unused,
    /// The folder is in use, and nothing shows by which store.
    Unknown,
    This,
    Other,
}

/// The id of a local part, and the segments that it knows. Read it after the upload, which must not be newer.
#[derive(Default)]
pub(crate) struct Identity {
    id: Option<u64>,
    names: BTreeSet<Name>,
    /// The number of the newest segment that retention has taken.
    pruned: u64,
}

fn segment_name(path: &Path) -> Option<Name> {
    name_of(path).filter(|_| has_writer_name(path))
}

impl Identity {
    pub(crate) fn read(directory: &Path) -> Result<Identity, StoreError> {
        let paths = match segment_paths(directory) {
            Err(error) if error.is_not_found() => return Ok(Identity::default()),
            paths => paths?,
        };
        let found = ManifestState::read(directory)?;
        let edges = found.whole().into_iter().flat_map(|manifest| [manifest.pruned.name(), manifest.newest.name()]);
        let names = paths.iter().filter_map(|path| segment_name(path)).chain(edges.filter(|name| name.1 != 0));
        let pruned = found.whole().map_or(0, |manifest| manifest.pruned.number);
        Ok(Identity { id: found.whole().map(|manifest| manifest.id), names: names.collect(), pruned })
    }

    /// Lines that no other store has. A store on a full disk can lack its manifest, so its segments count too.
    pub(crate) fn claims(&self) -> impl Iterator<Item = String> {
        let of_segments = self.names.iter().map(|(number, tag)| format!("{number:010}-{tag:08x}\n"));
        self.id.map(|id| format!("{id}\n")).into_iter().chain(of_segments)
    }

    /// `has_delivered` tells whether the part's own deliveries to this destination have reached a segment number.
    pub(crate) fn owner_by_manifest(&self, uploaded: &Uploaded, has_delivered: impl Fn(u64) -> bool) -> Owner {
        let theirs = match &uploaded.found {
            ManifestState::Nothing => return Owner::Unused,
            ManifestState::Broken(_) => return Owner::Unknown,
            ManifestState::Whole(manifest) => manifest,
        };
        // A disk from a backup has the same id. But it has not reached the upload's newest number, or has used it again.
        let next = self.names.range((theirs.newest.number, 0)..).next();
        let is_behind = next.is_none_or(|name| name.0 == theirs.newest.number);
        // So has the copy of another host's store. It can be far ahead, but then it has not delivered that number.
        let follows = self.pruned < theirs.newest.number && next.is_some_and(|name| name.0 - theirs.newest.number == 1);
        let has_forked = || theirs.newest.tag != 0 && (is_behind || !(follows || has_delivered(theirs.newest.number)));
        match self.id {
            _ if self.names.contains(&theirs.newest.name()) => Owner::This,
            None => Owner::Unknown,
            Some(id) if id == theirs.id && !has_forked() => Owner::This,
            Some(_) => Owner::Other,
        }
    }

    pub(crate) fn owner_by_names(&self, listed: &[String]) -> Owner {
        let names = listed.iter().filter_map(|name| segment_name(Path::new(name)));
        let owners = names.map(|name| if self.names.contains(&name) { Owner::This } else { Owner::Unknown });
        owners.max().unwrap_or(Owner::Unused)
    }
}
