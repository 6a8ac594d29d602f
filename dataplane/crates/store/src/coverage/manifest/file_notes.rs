//! The notes of a single file, for the process that wrote it. Such a file has no manifest.
//!
//! A command that reads a capture first stores it in a file without a name. Its warnings need the marks,
//! so the command takes them from the writer and gives them to the reader.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sluice_base::wire::framing::marks::Marks;

use super::evidence::{Evidence, add_mark};
use super::fact::Fact;
use super::notes::{Notes, lock};
use crate::MessageFile;

/// The facts that a manifest would have. The default has none, as for a store in a directory.
#[derive(Clone, Debug, Default)]
pub struct FileNotes {
    facts: Arc<[Fact<'static>]>,
    capture: Option<PathBuf>,
    /// The messages, if the file is no store.
    messages: Option<Arc<dyn MessageFile>>,
    /// The store has only the beginning of the capture. A loss after this time can come from the cut.
    pub(crate) judged_until_ns: Option<i64>,
}

impl FileNotes {
    /// `None` for a directory.
    pub fn of(notes: &Notes) -> Option<FileNotes> {
        let pending = lock(&notes.pending);
        notes.file.is_none().then(|| FileNotes {
            facts: pending.closed.iter().cloned().chain(pending.evidence()).collect(),
            ..FileNotes::default()
        })
    }

    /// Adds the path of the capture, which warnings name in place of the file without a name.
    pub fn with_capture(self, path: &Path) -> FileNotes {
        FileNotes { capture: Some(path.into()), ..self }
    }

    /// For a store with only the beginning of a capture. Its verdict leaves out the losses after this time.
    pub fn judged_until(self, time_ns: i64) -> FileNotes {
        FileNotes { judged_until_ns: Some(time_ns), ..self }
    }

    /// With these notes, an answer reads this file in place of a store.
    pub fn of_messages(file: Arc<dyn MessageFile>) -> FileNotes {
        FileNotes { messages: Some(file), ..FileNotes::default() }
    }

    pub fn message_file(&self) -> Option<&dyn MessageFile> {
        self.messages.as_deref()
    }

    pub(crate) fn capture(&self) -> Option<&Path> {
        self.capture.as_deref()
    }

    /// By the keys of their streams.
    pub fn marks(&self) -> HashMap<String, Marks> {
        let mut all = HashMap::new();
        self.facts.iter().for_each(|fact| add_mark(&mut all, fact));
        all
    }

    /// The calls of [`Notes::kept_damaged`].
    pub fn kept_damaged(&self) -> impl Iterator<Item = (u64, (i64, i64))> {
        self.facts.iter().filter_map(|fact| match Evidence::parse(fact)? {
            (_, Evidence::Damaged(packets, times)) => Some((packets, times)),
            _ => None,
        })
    }

    /// The calls of [`Notes::lap_repaired`].
    pub(crate) fn repaired_laps(&self) -> impl Iterator<Item = (i64, i64)> {
        self.facts.iter().filter_map(|fact| match Evidence::parse(fact)? {
            (_, Evidence::LapRepaired(times)) => Some(times),
            _ => None,
        })
    }

    pub(crate) fn facts(&self) -> &[Fact<'static>] {
        &self.facts
    }
}
