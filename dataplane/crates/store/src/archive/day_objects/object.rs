//! The facts of one date, each once. No I/O.

use std::collections::{BTreeMap, HashSet};

use xxhash_rust::xxh3::xxh3_128;

use crate::coverage::manifest::evidence::Evidence;
use crate::coverage::manifest::fact::Fact;
use crate::coverage::manifest::spans::{self, Entry, Subject};

#[derive(Default)]
pub(crate) struct DayObject {
    /// Those of segments and of losses. New ones come last, so the offsets that a reader holds stay valid.
    pub(super) entries: Vec<Entry>,
    hashes: HashSet<u128>,
    /// The writer's other facts, by [`Fact::identity`].
    pub(super) notes: BTreeMap<Vec<u8>, Fact<'static>>,
    /// Pruning beyond this segment number outdates the notes.
    pub(super) number: u64,
}

impl DayObject {
    /// Keeps all that can be read. After damage, the result has a fact that reports it.
    pub(crate) fn parse(bytes: &[u8], id: u64, date: i64) -> DayObject {
        let (entries, is_valid) = spans::parse(bytes, id);
        let is_whole = is_valid && entries.last().is_some_and(|entry| entry.subject.is_notes());
        let mut object = DayObject::default();
        entries.into_iter().for_each(|entry| _ = object.add(entry));
        if !is_whole {
            object.number = u64::MAX;
            object.add_note(Evidence::Forgotten(date).fact(""));
        }
        object
    }

    /// Returns whether it has gained something, as the next two functions do.
    pub(super) fn add(&mut self, entry: Entry) -> bool {
        if entry.subject.is_notes() {
            self.number = self.number.max(entry.subject.edge.number);
            return entry.facts.into_iter().fold(false, |has_grown, fact| self.add_note(fact) | has_grown);
        }
        let is_new = self.hashes.insert(xxh3_128(&Subject { modified_ns: 0, ..entry.subject }.entry(&entry.facts)));
        self.entries.extend(is_new.then_some(entry));
        is_new
    }

    pub(super) fn add_note(&mut self, fact: Fact<'static>) -> bool {
        let identity = fact.identity();
        let is_new = self.notes.get(&identity).is_none_or(|known| known.times.1 < fact.times.1);
        if is_new {
            self.notes.insert(identity, fact);
        }
        is_new
    }

    pub(super) fn merge(&mut self, other: DayObject) -> bool {
        let notes = Entry { subject: Subject::of_notes(other.number), facts: other.notes.into_values().collect() };
        other.entries.into_iter().chain([notes]).fold(false, |has_grown, entry| self.add(entry) | has_grown)
    }

    pub(super) fn facts(&self) -> impl Iterator<Item = &Fact<'static>> {
        self.entries.iter().flat_map(|entry| &entry.facts).chain(self.notes.values())
    }

    pub(super) fn file(&self, id: u64) -> Vec<u8> {
        let mut bytes = spans::start(id);
        self.entries.iter().for_each(|entry| bytes.extend(entry.subject.entry(&entry.facts)));
        bytes.extend(Subject::of_notes(self.number).entry(&Vec::from_iter(self.notes.values().cloned())));
        bytes
    }
}
