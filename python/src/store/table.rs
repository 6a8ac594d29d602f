//! The rows of one table, as an Arrow stream.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use arrow_array::RecordBatchIterator;
use arrow_array::ffi_stream::FFI_ArrowArrayStream;
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use sluice::internal::history::TableAnswer;

use super::arrow::Batches;
use super::parts::{DamageList, Failure, Part, Parts};
use super::{Asked, Damaged, damaged};
use crate::fields::Schemas;
use crate::wait::in_thread;
use crate::{failed, wrong};

/// The answer to `Store.table`. It can be read once.
#[pyclass(frozen, module = "sluice._native")]
pub struct TableReading {
    answer: Mutex<Option<TableAnswer>>,
    /// The names of all tables of the store.
    #[pyo3(get)]
    tables: Vec<String>,
    damage: DamageList,
    lost: Arc<AtomicU64>,
    doubts: Arc<Mutex<Doubts>>,
}

/// The warnings of a table so far. Python has a category for each field.
#[derive(Default)]
struct Doubts {
    losses: Vec<String>,
    symbol_warning: Option<String>,
    symbol_refusal: Option<String>,
}

impl TableReading {
    fn take_answer(&self) -> PyResult<TableAnswer> {
        let answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner).take();
        answer.ok_or_else(|| wrong("the table was read before: select it again"))
    }
}

#[pymethods]
impl TableReading {
    #[new]
    #[pyo3(signature = (path, asked, schemas, table, symbols, levels = None))]
    fn new(
        py: Python<'_>,
        path: PathBuf,
        asked: Asked,
        schemas: &Schemas,
        table: String,
        symbols: Vec<String>,
        levels: Option<usize>,
    ) -> PyResult<TableReading> {
        let (selection, schemas) = (asked.selection()?, schemas.all.clone());
        let notes = Default::default();
        let open = move || TableAnswer::open_with_levels(&path, &notes, &selection, &schemas, &table, &symbols, levels);
        let answer = in_thread(py, open)?;
        let answer = answer.map_err(|error| asked.refused(error))?;
        let tables = answer.tables();
        let doubts = Arc::new(Mutex::new(Doubts { losses: answer.schema_warnings(false), ..Doubts::default() }));
        let answer = Mutex::new(Some(answer));
        let (damage, lost) = Default::default();
        Ok(TableReading { answer, tables, damage, lost, doubts })
    }

    /// Losses, unproved times and silent channels. Empty once the reading has begun.
    #[getter]
    fn warnings(&self, py: Python<'_>) -> Vec<String> {
        py.detach(|| {
            let answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner);
            answer.as_ref().map(TableAnswer::warnings).unwrap_or_default()
        })
    }

    /// The damaged parts that the program has reached so far.
    #[getter]
    fn damage(&self) -> Vec<Damaged> {
        damaged(&self.damage)
    }

    /// The sequences in the gaps that meet the selection.
    #[getter]
    fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// The messages that have no table, or whose schema may be the wrong one. Complete at the end.
    #[getter]
    fn schema_warnings(&self) -> Vec<String> {
        self.doubts.lock().unwrap_or_else(PoisonError::into_inner).losses.clone()
    }

    /// The warning about the symbols without a row, and the refusal of unknown ones. They are known at the end.
    #[getter]
    fn absent_symbols(&self) -> (Option<String>, Option<String>) {
        let doubts = self.doubts.lock().unwrap_or_else(PoisonError::into_inner);
        (doubts.symbol_warning.clone(), doubts.symbol_refusal.clone())
    }

    /// As `absent_symbols`, in place of the reading. It reads only until each symbol has a row.
    fn foresee_absent_symbols(&self, py: Python<'_>) -> PyResult<(Option<String>, Option<String>)> {
        let answer = self.take_answer()?;
        let absent = in_thread(py, move || answer.foresee_absent_symbols())?.map_err(failed)?;
        Ok((absent.warning, absent.refusal))
    }

    /// The result as a capsule of Arrow's PyCapsule interface.
    fn arrow<'py>(&self, py: Python<'py>, partial: bool, is_main_thread: bool) -> PyResult<Bound<'py, PyCapsule>> {
        let mut answer = self.take_answer()?;
        let (schema, lost, doubts) = (answer.arrow_schema(), Arc::clone(&self.lost), Arc::clone(&self.doubts));
        let next = move || {
            let step = answer.step();
            lost.store(answer.lost(), Ordering::Relaxed);
            doubts.lock().unwrap_or_else(PoisonError::into_inner).losses = answer.schema_warnings(false);
            match step {
                // An empty batch is sent too: so the thread sees that the program has stopped reading.
                Ok(Some(Ok(_))) => Part::Rows(Ok(answer.take_batch())),
                Ok(Some(Err(damage))) => Part::Skipped(damage),
                Ok(None) => match answer.absent_symbols() {
                    Ok(absent) => {
                        let mut doubts = doubts.lock().unwrap_or_else(PoisonError::into_inner);
                        doubts.symbol_warning = absent.warning;
                        doubts.symbol_refusal = absent.refusal;
                        Part::End
                    }
                    Err(error) => Part::Failed(Failure::Host(error.to_string())),
                },
                Err(error) => Part::Failed(Failure::Host(error.to_string())),
            }
        };
        let parts = Parts::of(next, partial, self.damage.clone())?;
        let batches = Batches { parts, main_thread: is_main_thread.then(|| std::thread::current().id()) };
        let stream = FFI_ArrowArrayStream::new(Box::new(RecordBatchIterator::new(batches, schema)));
        PyCapsule::new_with_value(py, stream, c"arrow_array_stream")
    }
}
