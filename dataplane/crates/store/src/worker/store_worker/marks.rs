//! Takes the heartbeats and end marks of the runs to the manifest. It never waits, and allocates only for a new run.

use std::collections::HashMap;
use std::sync::Arc;

use sluice_base::units::StreamId;
use sluice_base::wire::framing::marks::Marks;

use crate::coverage::Notes;

/// Most runs whose marks wait while the disk stalls the manifest's thread. Further runs lose theirs, and so prove less.
const WAITING_MAX: usize = 1 << 16;

pub(super) struct RunMarks {
    /// For each stream number, the key of its run.
    keys: Vec<Option<Arc<str>>>,
    waiting: HashMap<Arc<str>, Marks>,
}

impl RunMarks {
    pub fn new(streams: usize, notes: &Notes) -> RunMarks {
        // The two tables change places, so both get their memory now.
        notes.offer_marks(&mut HashMap::with_capacity(streams));
        RunMarks { keys: vec![None; streams], waiting: HashMap::with_capacity(streams) }
    }

    /// The manifest learns of each run, so that it can tell a missing end mark from an unknown one.
    pub fn begin(&mut self, stream: StreamId, key: &str) {
        self.keys[stream.0 as usize] = Some(key.into());
        self.add_to_stream(stream, &Marks::default());
    }

    pub fn add_to_stream(&mut self, stream: StreamId, marks: &Marks) {
        let key = self.keys[stream.0 as usize].clone().expect("a stream begins before its marks");
        self.add(key, marks);
    }

    pub fn add(&mut self, key: Arc<str>, marks: &Marks) {
        if self.waiting.len() < WAITING_MAX || self.waiting.contains_key(&key) {
            self.waiting.entry(key).or_default().add(marks);
        }
    }

    pub fn offer(&mut self, notes: &Notes) {
        if !self.waiting.is_empty() {
            notes.offer_marks(&mut self.waiting);
        }
    }

    /// Passes on the rest, after the worker's last turn.
    pub fn finish(&mut self, notes: &Notes) {
        self.waiting.drain().for_each(|(key, marks)| notes.mark(&key, marks));
    }
}
