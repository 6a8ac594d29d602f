//! Names of streams as Python texts, made once.

use std::collections::BTreeMap;

use pyo3::prelude::*;
use pyo3::types::PyString;

/// Streams whose names are kept: the most that a feed has.
const STREAMS_MAX: usize = 4_096;

/// The names, by the index of their stream.
#[derive(Default)]
pub struct Names(BTreeMap<u32, (String, Py<PyString>)>);

impl Names {
    /// The name of a record's stream. An index can belong to another stream than before.
    pub fn of(&mut self, py: Python<'_>, index: u32, name: Option<&str>) -> Option<Py<PyString>> {
        let Some(name) = name else {
            self.0.remove(&index);
            return None;
        };
        if let Some((_, text)) = self.0.get(&index).filter(|(known, _)| known == name) {
            return Some(text.clone_ref(py));
        }
        let text = PyString::new(py, name).unbind();
        self.0.insert(index, (name.to_owned(), text.clone_ref(py)));
        Some(text)
    }

    pub fn all(&self, py: Python<'_>) -> BTreeMap<u32, Py<PyString>> {
        self.0.iter().map(|(index, (_, name))| (*index, name.clone_ref(py))).collect()
    }

    /// Whether there are so many streams that a new one can get the index of one that has ended.
    pub fn are_many(&self) -> bool {
        self.0.len() >= STREAMS_MAX / 4
    }

    /// A reader with a store counts its streams without end. The oldest names go.
    pub fn forget_old(&mut self) {
        while self.0.len() > STREAMS_MAX {
            self.0.pop_first();
        }
    }
}
