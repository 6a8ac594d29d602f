//! Writes the record of deliveries. Each delivery appends one line; the files are written again when they have doubled.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::file;

use super::comparison::LOOK_BACK;
use crate::retention::delivered::{self, Entry, Head, LIST_NAME, Label, RECORD_NAME, VERSION};
use crate::segments::file_list::number_in;

/// Most destinations that the record keeps although they are not in use. One that returns gets only its missing segments.
const FORMER_MAX: usize = 8;
/// Least lines that are appended before the names of deleted segments are removed.
const APPENDED_MIN: usize = 1024;

/// Why delivered segments wait again.
#[derive(Clone, Copy)]
pub(super) enum Return {
    /// The destination has lost them.
    Lost,
    /// The store has another folder there, which never had them.
    Moved,
}

/// The record of one store. A failed write never stops a delivery: a restart only repeats it.
pub(super) struct Journal {
    store: String,
    directory: PathBuf,
    /// The destinations in use come first, in the order of their threads.
    entries: Vec<Entry>,
    /// Lines that may be appended until the files are written again.
    room: usize,
    /// The last write has failed.
    is_behind: bool,
}

impl Journal {
    /// Reads the record, and writes it again with `labels` as the destinations in use.
    pub(super) fn open(store: &str, directory: &Path, labels: &[Label]) -> Journal {
        let before = delivered::read(directory).unwrap_or_else(|error| {
            sluice_base::log::error!(store, "{error}: no segment counts as delivered");
            Vec::new()
        });
        let was_in_use = before.iter().filter(|entry| entry.in_use && !labels.contains(&entry.label));
        for Entry { label, .. } in was_in_use {
            if *label != Label::unnamed() {
                sluice_base::log::warn!(store, "{label} is no longer a destination: no segment waits for it");
            } else if labels.len() > 1 {
                sluice_base::log::warn!(store, "{LIST_NAME} does not name its destination: both get every segment");
            }
        }
        let entries = adopt(before, labels);
        let mut journal =
            Journal { store: store.into(), directory: directory.into(), entries, room: 0, is_behind: false };
        journal.write(Journal::write_all);
        journal
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Notes a delivery.
    pub(super) fn note(&mut self, index: usize, name: &str) {
        let entry = &mut self.entries[index];
        entry.add(name.into());
        let is_first = !std::mem::replace(&mut entry.has_worked, true);
        if is_first || self.is_behind || self.room == 0 {
            return self.write(Journal::write_all);
        }
        self.room -= 1;
        self.write(|journal| journal.append(index, name));
    }

    /// Notes that a destination lacks segments that it had received.
    pub(super) fn take_back(&mut self, index: usize, names: &BTreeSet<String>, why: Return) {
        let entry = &mut self.entries[index];
        entry.done.retain(|name| !names.contains(name));
        match why {
            Return::Lost => entry.resent.extend(names.iter().cloned()),
            Return::Moved => entry.resent.clear(),
        }
        self.write(Journal::write_all);
    }

    /// Tries again after a failed write.
    pub(super) fn repair(&mut self) {
        if self.is_behind {
            self.write(Journal::write_all);
        }
    }

    fn write(&mut self, write: impl FnOnce(&mut Journal) -> io::Result<()>) {
        let written = write(self);
        if let (Err(error), false) = (&written, self.is_behind) {
            let path = self.directory.join(RECORD_NAME);
            let result = "a restart delivers segments again, and prune may not know which ones wait";
            sluice_base::log::error!(store = self.store, "cannot write {}: {error}: {result}", path.display());
        }
        self.is_behind = written.is_err();
    }

    fn all_have(&self, name: &str) -> bool {
        self.entries.iter().filter(|entry| entry.in_use).all(|entry| entry.done.contains(name))
    }

    fn append(&self, index: usize, name: &str) -> io::Result<()> {
        let open = |name| File::options().append(true).open(self.directory.join(name));
        let mut record = open(RECORD_NAME)?;
        record.write_all(line(index, name).as_bytes())?;
        file::sync_data(&record)?;
        if self.all_have(name) {
            open(LIST_NAME)?.write_all(format!("{name}\n").as_bytes())?;
        }
        Ok(())
    }

    /// Writes both files, without the segments that are deleted.
    fn write_all(&mut self) -> io::Result<()> {
        let is_stored = |name: &String| self.directory.join(name).try_exists().unwrap_or(true);
        for entry in &mut self.entries {
            entry.done.retain(is_stored);

            // A deleted segment counts as long as the listings of the archive reach back to it.
            let listed_from =
                entry.done.first().and_then(|name| number_in(name)).unwrap_or(0).saturating_sub(LOOK_BACK);
            entry.resent.retain(|name| number_in(name) >= Some(listed_from) || is_stored(name));
        }

        self.room = self.entries.iter().map(|entry| entry.done.len()).sum::<usize>().max(APPENDED_MIN);
        let head = Head { version: VERSION, destinations: self.entries.clone() };
        let mut record = serde_json::to_string(&head)? + "\n";
        for (index, entry) in self.entries.iter().enumerate() {
            record.extend(entry.done.iter().map(|name| line(index, name)));
        }
        self.replace(RECORD_NAME, &record)?;
        if let Some(first) = self.entries.first().filter(|entry| entry.in_use) {
            let common = first.done.iter().filter(|name| self.all_have(name));
            self.replace(LIST_NAME, &common.map(|name| format!("{name}\n")).collect::<String>())?;
        }
        file::sync_directory(&self.directory)
    }

    fn replace(&self, name: &str, text: &str) -> io::Result<()> {
        durable::write(&self.directory.join(name), ".partial", text.as_bytes(), Durability::Data)
    }
}

fn line(index: usize, name: &str) -> String {
    format!("{}\n", serde_json::json!([index, name]))
}

/// The entries for the destinations `labels`, then those of former ones.
///
/// A list without a destination belongs to the only one that there is. With two it belongs to neither, because that would be a guess.
fn adopt(mut former: Vec<Entry>, labels: &[Label]) -> Vec<Entry> {
    let mut entries = Vec::new();
    for label in labels {
        let is_heir = |entry: &Entry| labels.len() == 1 && entry.label == Label::unnamed();
        let at = former.iter().position(|entry| entry.label == *label).or_else(|| former.iter().position(is_heir));
        let old = at.map(|at| former.remove(at));
        // Of a destination that returns, only a known number counts: another store can have continued there.
        let highest = old.as_ref().map_or(Some(0), |old| old.highest.or((!old.in_use).then_some(0)));
        let (has_worked, resent, done) = old.map(|old| (old.has_worked, old.resent, old.done)).unwrap_or_default();
        entries.push(Entry { label: label.clone(), in_use: true, has_worked, highest, resent, done });
    }
    former.retain(|entry| entry.has_worked && (labels.is_empty() || entry.label != Label::unnamed()));
    entries.extend(former.into_iter().take(FORMER_MAX).map(|entry| Entry { in_use: false, ..entry }));
    entries
}

/// Notes that a store has no destination now, so that no segment waits.
pub(crate) fn retire(store: &str, directory: &Path) {
    if !delivered::read(directory).is_ok_and(|entries| entries.iter().all(|entry| !entry.in_use)) {
        Journal::open(store, directory, &[]);
    }
}

/// For each of `labels`, whether it has received a segment of this store at some time. True if that is not known.
pub fn has_worked(directory: &Path, labels: &[Label]) -> Vec<bool> {
    match delivered::read(directory) {
        Ok(entries) => adopt(entries, labels).iter().take(labels.len()).map(|entry| entry.has_worked).collect(),
        Err(_) => vec![true; labels.len()],
    }
}
