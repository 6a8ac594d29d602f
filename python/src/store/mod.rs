//! Stores: one reading of a query, as an Arrow stream or as messages. `sluice/_store.py` has the store and the query.

mod arrow;
mod coverage;
mod messages;
mod parts;
mod rows;
mod table;

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use arrow_array::RecordBatchIterator;
use arrow_array::ffi_stream::FFI_ArrowArrayStream;
use pyo3::exceptions::PyFileNotFoundError;
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use sluice::internal::config::capture::hours::SiteHours;
use sluice::internal::store::scan::Damage;
use sluice::internal::store::{Answer, Selection, StoreError, StreamInfo};

use self::arrow::Batches;
pub use self::coverage::judge;
pub use self::messages::Messages;
use self::parts::{DamageList, Parts};
use self::rows::Table;
pub use self::table::TableReading;
use crate::reports::Reports;
use crate::wait::in_thread;
use crate::{failed, wrong};

/// A stream: its key, its messages, and its lowest and highest sequence.
type Stream = (String, u64, Option<(u64, u64)>);
/// A damaged part: its text, its file, its records, and the sequences that each stream can have lost.
type Damaged = (String, PathBuf, Option<u64>, Vec<(String, u64, Option<u64>)>);

/// The records that a query asks for.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub struct Asked {
    stream: Option<String>,
    sequence: Option<(u64, u64)>,
    time: Option<(i64, i64)>,
    arrival: Option<(u64, u64)>,
    unplaced: bool,
    day: Option<String>,
    hours: Option<PathBuf>,
}

impl Asked {
    fn selection(&self) -> PyResult<Selection> {
        let mut selection = Selection::default();
        (selection.stream, selection.sequence, selection.time) = (self.stream.clone(), self.sequence, self.time);
        (selection.arrival, selection.unplaced) = (self.arrival, self.unplaced);
        selection.day = self.day.as_deref().map(str::parse).transpose().map_err(|why| wrong(format!("day: {why}")))?;
        let load = |path: &PathBuf| SiteHours::load(path).map_err(|why| wrong(format!("hours = {path:?}: {why}")));
        selection.hours = self.hours.as_ref().map(load).transpose()?;
        Ok(selection)
    }

    /// The exception for an answer that cannot be opened.
    fn refused(&self, error: StoreError) -> PyErr {
        match error {
            StoreError::Stream { candidates, .. } if self.sequence.is_some() && self.stream.is_none() => {
                wrong(format!("sequence numbers belong to a stream: give stream = one of {}", candidates.join(", ")))
            }
            StoreError::Stream { .. } | StoreError::Unsupported(_) => wrong(error),
            StoreError::NoStore(_) => PyFileNotFoundError::new_err(error.to_string()),
            error => failed(error),
        }
    }
}

fn damaged(list: &DamageList) -> Vec<Damaged> {
    let damaged = |damage: &Damage| {
        let lost = damage.lost.iter().map(|lost| (lost.stream.clone(), lost.first, lost.last));
        (damage.to_string(), damage.file.clone(), damage.records, lost.collect())
    };
    list.lock().unwrap_or_else(PoisonError::into_inner).iter().map(damaged).collect()
}

/// The answer to a query. It can be read once.
#[pyclass(frozen, module = "sluice._native")]
pub struct Reading {
    store: PathBuf,
    answer: Mutex<Option<Answer>>,
    #[pyo3(get)]
    streams: Vec<Stream>,
    /// The first and the last capture time of the store.
    #[pyo3(get)]
    times: Option<(i64, i64)>,
    /// The times of the selection, also if it names a trading day.
    #[pyo3(get)]
    selected_times: Option<(i64, i64)>,
    damage: DamageList,
}

#[pymethods]
impl Reading {
    #[new]
    fn new(py: Python<'_>, path: PathBuf, asked: Asked) -> PyResult<Reading> {
        let selection = asked.selection()?;
        let store = path.clone();
        let answer = match in_thread(py, move || Answer::open(&path, &selection))? {
            Err(error) if error.is_not_found() && !store.exists() => {
                return Err(PyFileNotFoundError::new_err(error.to_string()));
            }
            answer => answer.map_err(|error| asked.refused(error))?,
        };
        let stream = |info: &StreamInfo| (info.key.clone(), info.data_records, info.sequences);
        let (streams, times) = (answer.streams().iter().map(stream).collect(), answer.times());
        let selected_times = answer.selected_times();
        Ok(Reading {
            store,
            answer: Mutex::new(Some(answer)),
            streams,
            times,
            selected_times,
            damage: DamageList::default(),
        })
    }

    /// Losses, unproved times and silent channels. Empty once the reading has begun.
    #[getter]
    fn warnings(&self, py: Python<'_>) -> Vec<String> {
        py.detach(|| {
            let answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner);
            answer.as_ref().map(Answer::warnings).unwrap_or_default()
        })
    }

    /// The damaged parts that the program has reached so far.
    #[getter]
    fn damage(&self) -> Vec<Damaged> {
        damaged(&self.damage)
    }

    /// The result as a capsule of Arrow's PyCapsule interface.
    fn arrow<'py>(
        &self,
        py: Python<'py>,
        partial: bool,
        as_export: bool,
        is_main_thread: bool,
    ) -> PyResult<Bound<'py, PyCapsule>> {
        let table = Table::new(self.store.clone(), &self.keys(), as_export);
        let schema = table.schema.clone();
        let parts = Parts::start(self.take()?, partial, self.damage.clone(), move |rows| table.batch(&rows))?;
        let batches = Batches { parts, main_thread: is_main_thread.then(|| std::thread::current().id()) };
        let stream = FFI_ArrowArrayStream::new(Box::new(RecordBatchIterator::new(batches, schema)));
        PyCapsule::new_with_value(py, stream, c"arrow_array_stream")
    }

    /// The result as a loop over messages.
    fn messages(&self, partial: bool, reports: Reports) -> PyResult<Messages> {
        let parts = Parts::start(self.take()?, partial, self.damage.clone(), |rows| rows)?;
        Ok(Messages::new(parts, self.keys(), reports))
    }
}

impl Reading {
    fn take(&self) -> PyResult<Answer> {
        let answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner).take();
        answer.ok_or_else(|| wrong("the answer was read before: make the query again"))
    }

    fn keys(&self) -> Vec<String> {
        self.streams.iter().map(|(key, ..)| key.clone()).collect()
    }
}
