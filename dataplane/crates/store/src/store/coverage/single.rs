//! The notes of a single file, for the process that wrote it. Such a file has no manifest.
//!
//! A command that reads a capture first stores it in a file without a name. Its warnings need the marks.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

use super::evidence::{Evidence, add_mark};
use super::fact::Fact;
use super::notes::{Notes, lock};
use crate::wire::framing::marks::Marks;

/// The device and the inode of the file, and its notes. A command has only one such file.
static KEPT: OnceLock<((u64, u64), SingleNotes)> = OnceLock::new();

/// The facts that a manifest would have.
pub struct SingleNotes(Vec<Fact<'static>>);

impl SingleNotes {
    /// `None` for a directory.
    pub fn of(notes: &Notes) -> Option<SingleNotes> {
        let inbox = lock(&notes.inbox);
        notes.file.is_none().then(|| SingleNotes(inbox.closed.iter().cloned().chain(inbox.evidence()).collect()))
    }

    /// By the keys of their streams.
    pub fn marks(&self) -> HashMap<String, Marks> {
        let mut all = HashMap::new();
        self.0.iter().for_each(|fact| add_mark(&mut all, fact));
        all
    }

    /// The calls of [`Notes::kept_damaged`].
    pub fn kept_damaged(&self) -> impl Iterator<Item = (u64, (i64, i64))> {
        self.0.iter().filter_map(|fact| match Evidence::parse(fact)? {
            (_, Evidence::Damaged(packets, times)) => Some((packets, times)),
            _ => None,
        })
    }

    /// Gives them to each later reader of this closed file.
    pub fn keep_for(self, file: &Path) {
        if let Some(identity) = identity(file) {
            KEPT.get_or_init(|| (identity, self));
        }
    }
}

fn identity(file: &Path) -> Option<(u64, u64)> {
    file.metadata().ok().map(|file| (file.dev(), file.ino()))
}

/// Empty unless this process has kept the notes of the file.
pub(super) fn facts_of(file: &Path) -> &'static [Fact<'static>] {
    match KEPT.get() {
        Some((kept, notes)) if Some(*kept) == identity(file) => &notes.0,
        _ => &[],
    }
}
