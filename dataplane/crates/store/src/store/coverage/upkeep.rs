//! Work on the manifest and the spans outside a writer: repair, pruning, and the copy for a destination.

use std::path::Path;

use super::keeper::Keeper;
use super::manifest::{self, Edge, Found, Manifest};
use super::spans::{self, Spans, Subject};
use crate::store::StoreError;
use crate::store::parts;
use crate::store::segments::file_list::list;
use crate::store::segments::lock::lock_directory;
use crate::sys::file;

/// Makes the manifests and spans of a store whole again. It changes no segment, and forgets no loss that it can still read.
/// Returns lines for the user.
pub fn repair(path: &Path, forget_imports: bool) -> Result<Vec<String>, StoreError> {
    let mut lines = Vec::new();
    for part in parts::list(path)?.0 {
        let _lock = lock_directory(&part)?;
        let (files, name) = (list(&part)?, part.display());
        let is_absent = matches!(Found::read(&part)?, Found::Nothing);
        if files.is_empty() && is_absent && part == path {
            continue;
        }
        let mut first = Keeper::open(&part, &files)?;
        first.must_rewrite = true;
        first.rewrite_if_due()?;
        first.save(forget_imports)?;
        // The damaged entries are gone now, so their segments are read again.
        let mut keeper = Keeper::open(&part, &files)?;
        while keeper.read_one()? {}
        keeper.state.is_open |= files.iter().any(|file| !file.sealed);
        keeper.save(false)?;
        lines.push(match &first.was_broken {
            Some(why) => format!("{name}: the manifest {why}: made it again; repeat each import that did not end"),
            None if is_absent => format!("{name}: made a manifest from the segments"),
            None => format!("{name}: the manifest is whole; made the spans again"),
        });
        let forgotten = first.state.imports.iter().filter(|_| forget_imports);
        lines.extend(forgotten.map(|import| format!("{name}: forgot the import of {}", import.name)));
    }
    if lines.is_empty() { Err(StoreError::NoStore(path.into())) } else { Ok(lines) }
}

/// Notes that the segments up to this number were pruned. A running writer sees that by itself.
pub(crate) fn note_pruned(part: &Path, number: u64) -> Result<(), StoreError> {
    if Found::read(part)?.whole().is_none() || file::is_locked(part).unwrap_or(false) {
        return Ok(());
    }
    let _lock = lock_directory(part)?;
    let mut keeper = Keeper::open(part, &list(part)?)?;
    keeper.forget_below(number.saturating_add(1));
    if keeper.was_broken.is_some() { Ok(()) } else { keeper.save(false) }
}

/// The names and bytes of the spans and the manifest for a destination, in the order of their upload. They end before the first
/// segment that still waits. Empty if the part has no manifest.
pub fn copy_for(
    directory: &Path,
    is_delivered: impl Fn(&str) -> bool,
) -> Result<Vec<(&'static str, Vec<u8>)>, StoreError> {
    let Found::Whole(own) = Found::read(directory)? else { return Ok(Vec::new()) };
    let io = |source| StoreError::io("read", &directory.join(spans::NAME), source);
    let spans = Spans::open(directory).map_err(io)?;
    let segments = spans.heads.all.iter().filter(|head| head.subject.is_segment()).map(|head| head.subject.edge);
    let (done, rest): (Vec<Edge>, Vec<Edge>) = segments.partition(|edge| is_delivered(&edge.file_name()));
    let waiting = rest.iter().filter(|edge| directory.join(edge.file_name()).exists()).map(|edge| edge.number).min();
    let done = done.into_iter().filter(|edge| waiting.is_none_or(|waiting| edge.number < waiting));
    let Some(newest) = done.max_by_key(|edge| edge.number) else { return Ok(Vec::new()) };
    let has_all = !own.is_open && newest == own.newest;
    let mut bytes = spans::start(own.id);
    let is_copied = |subject: &Subject| match subject.is_segment() {
        true => subject.edge.number <= newest.number && is_delivered(&subject.edge.file_name()),
        false => has_all || subject.edge.number <= newest.number,
    };
    spans.copy(&mut bytes, is_copied).map_err(io)?;
    let mut copy =
        Manifest { is_open: false, newest, pruned: Edge::default(), durable_next: newest.arrival_next, ..*own };
    if !has_all {
        copy.facts.retain(|fact| fact.times.0 <= newest.to_ns);
        copy.facts.iter_mut().for_each(|fact| fact.times.1 = fact.times.1.min(newest.to_ns));
    }
    Ok(vec![(spans::NAME, bytes), (manifest::NAME, copy.file())])
}
