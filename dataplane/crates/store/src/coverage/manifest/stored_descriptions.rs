//! The descriptions of users' own protocols in a manifest.
//!
//! Retention shortens the spans, so the manifest keeps them. The spans have a copy, for the case that the manifest is lost,
//! or that an earlier release has written it.

use std::path::Path;

use sluice_base::sys::clock;
use sluice_base::wire::framing::segment::Protocol;

use super::evidence::Evidence;
use super::fact::Fact;
use super::file::{Manifest, ManifestState};
use super::spans::Spans;
use crate::streams::descriptions::{self, Description};
use crate::{StoreError, parts};

impl ManifestState {
    /// Read it before the segments: then they have all that it names. Fails only if the host lacks descriptors or memory.
    ///
    /// Each reader and writer of a store begins here. So this also makes the store's own protocols known to the process.
    pub(crate) fn read(directory: &Path) -> Result<ManifestState, StoreError> {
        let found = ManifestState::read_files(directory)?;
        found.whole().inspect(|manifest| adopt(directory, manifest));
        Ok(found)
    }
}

impl Description {
    pub(crate) fn of_fact(fact: &Fact<'_>) -> Option<Description> {
        let (key, Evidence::Description { id, since_ns }) = Evidence::parse(fact)? else { return None };
        let (name, toml) = key.split_once('\t')?;
        Some(Description { name: name.into(), toml: toml.into(), id, since_ns })
    }

    pub(super) fn fact(&self) -> Fact<'static> {
        Evidence::Description { id: self.id, since_ns: self.since_ns }.fact(&format!("{}\t{}", self.name, self.toml))
    }
}

/// Adds the description of a protocol to those of a manifest. Returns its fact, unless nothing has changed.
pub(super) fn add(kept: &mut Vec<Description>, protocol: Protocol) -> Option<Fact<'static>> {
    let mut new = Description::of(protocol, clock::utc_ns())?;
    let is_same = |other: &Description, new: &Description| (other.id, &other.toml) == (new.id, &new.toml);

    if let Some(newest) = kept.iter().filter(|other| other.name == new.name).max_by_key(|other| other.since_ns) {
        // Only the user changes what a name means, and no clock or other store.
        if descriptions::becomes_newest(protocol) && !is_same(newest, &new) {
            new.since_ns = new.since_ns.max(newest.since_ns.saturating_add(1));
        } else if kept.iter().any(|other| is_same(other, &new)) {
            return None;
        } else {
            new.since_ns = new.since_ns.min(newest.since_ns.saturating_sub(1));
        }
    }

    kept.retain(|other| other.id != new.id);
    kept.push(new);
    kept.last().map(Description::fact)
}

/// Those in the manifests of all parts of a store.
pub fn stored_descriptions(store: &Path) -> Vec<Description> {
    let (parts, _) = parts::list(store).unwrap_or_default();
    let manifests = parts.iter().filter_map(|part| ManifestState::read_files(part).ok());
    let mut all = Vec::from_iter(manifests.filter_map(|found| found.whole().map(of_manifest)).flatten());

    all.sort_by_key(|description| (description.id, std::cmp::Reverse(description.since_ns)));
    all.dedup_by(|older, newest| older.toml == newest.toml);
    all
}

pub(super) fn of_manifest(manifest: &Manifest) -> Vec<Description> {
    manifest.facts.iter().filter_map(Description::of_fact).collect()
}

/// Makes the descriptions of a part known to this process. Another part can have a newer one, so all parts count.
fn adopt(part: &Path, manifest: &Manifest) {
    let mut all = of_manifest(manifest);
    if all.iter().any(Description::is_new) {
        all.extend(stored_descriptions(parts::number_of(part).and(part.parent()).unwrap_or(part)));
        descriptions::adopt(all);
    }
}

/// The same for the copies in the spans, which take longer to read.
pub(crate) fn adopt_copies(part: &Path, found: &ManifestState) {
    let Ok(spans) = found.whole().map_or_else(|| Spans::open(part), |manifest| Spans::of(part, manifest)) else {
        return;
    };

    let mut all = Vec::new();
    let mut bytes = Vec::new();
    for head in spans.heads.all.iter().filter(|head| !head.subject.is_segment()) {
        all.extend(spans.facts(head, &mut bytes).iter().flatten().filter_map(Description::of_fact));
    }
    descriptions::adopt(all);
}
