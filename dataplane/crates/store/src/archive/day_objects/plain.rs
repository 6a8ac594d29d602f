//! The facts for a destination that sluice cannot read: those that the store still has, as version 0.3.0 sent them.

use std::path::Path;

use super::update::entry_of_copy;
use crate::StoreError;
use crate::coverage::manifest::file::{self, Manifest, ManifestState, SegmentEnd};
use crate::coverage::manifest::spans::{self, Spans, Subject};

/// A name in the part's folder, and its content.
type Object = (&'static str, Vec<u8>);

/// A manifest that has only the part's id.
pub(crate) fn empty_manifest(directory: &Path) -> Result<Option<Object>, StoreError> {
    let id = ManifestState::read(directory)?.whole().map(|own| own.id);
    Ok(id.map(|id| (file::NAME, Manifest { id, ..Manifest::default() }.file())))
}

/// The spans and the manifest, in the order of their upload. They end before the first segment that waits.
pub(crate) fn plain_copy(directory: &Path, is_delivered: &dyn Fn(&str) -> bool) -> Result<Vec<Object>, StoreError> {
    let ManifestState::Whole(own) = ManifestState::read(directory)? else { return Ok(Vec::new()) };
    let io = |source| StoreError::io("read", &directory.join(spans::NAME), source);
    let spans = Spans::open(directory).map_err(io)?;
    let segments = spans.heads.all.iter().filter(|head| head.subject.is_segment()).map(|head| head.subject.edge);
    let (done, rest): (Vec<SegmentEnd>, Vec<SegmentEnd>) = segments.partition(|edge| is_delivered(&edge.file_name()));
    let waiting = rest.iter().filter(|edge| directory.join(edge.file_name()).exists()).map(|edge| edge.number).min();
    let done = done.into_iter().filter(|edge| waiting.is_none_or(|waiting| edge.number < waiting));
    let of_empty_part = Some(own.newest).filter(|edge| edge.number == 0);
    let Some(newest) = done.max_by_key(|edge| edge.number).or(of_empty_part) else { return Ok(Vec::new()) };
    let has_all = !own.is_open && newest == own.newest;
    let mut bytes = spans::start(own.id);
    let is_copied = |subject: &Subject| match subject.is_segment() {
        true => subject.edge.number <= newest.number && is_delivered(&subject.edge.file_name()),
        false => has_all || subject.edge.number <= newest.number,
    };
    spans.copy(&mut bytes, is_copied).map_err(io)?;
    for subject in
        spans.heads.all.iter().map(|head| &head.subject).filter(|subject| subject.is_segment() && is_copied(subject))
    {
        bytes.extend(entry_of_copy(directory, subject).into_iter().flat_map(|copy| copy.subject.entry(&copy.facts)));
    }
    let durable_next = newest.arrival_next;
    let mut copy =
        Manifest { is_open: false, newest, pruned: SegmentEnd::default(), durable_next, archive: None, ..*own };
    if !has_all {
        copy.facts.retain(|fact| fact.times.0 <= newest.to_ns);
        copy.facts.iter_mut().for_each(|fact| fact.times.1 = fact.times.1.min(newest.to_ns));
    }
    Ok(vec![(spans::NAME, bytes), (file::NAME, copy.file())])
}
