//! Published feeds: one message at a time, or batches for NumPy. Any thread can call each method.
//!
//! Signal handlers and warnings run without the lock, because they can call `close` or `save`.

mod names;
mod state;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use numpy::PyArray1;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use sluice::internal::history::HistoryError;
use sluice::internal::sys::clock;

use self::state::{State, Step};
use crate::message::{Message, Ticket};
use crate::reports::Reports;
use crate::source::{Opening, Past, Source, exception, start_at};
use crate::turns::Turns;
use crate::wait::{RETRY_AFTER, Wait, in_thread};
use crate::wrong;

/// Records of a batch, the bytes of their bodies, and the place of the last one.
type Batch<'py> = (Bound<'py, PyArray1<u8>>, Bound<'py, PyArray1<u8>>, Ticket);

/// Reads a published feed.
#[pyclass(frozen, module = "sluice._native", subclass)]
pub struct Feed {
    state: Turns<State>,
    reports: Reports,
    /// The program has ended the loop.
    is_ended: AtomicBool,
    /// A newer reader of this process has the cursor.
    is_replaced: AtomicBool,
}

#[pymethods]
impl Feed {
    /// `number` differs between all readers: a ticket is valid only for its own. With `defers`, the reads wait for a feed that
    /// does not exist yet, and this call does not.
    #[new]
    fn new(
        path: PathBuf,
        start: &Bound<'_, PyAny>,
        follow: Option<bool>,
        past: Option<Past>,
        reports: Reports,
        number: u64,
        defers: bool,
    ) -> PyResult<Feed> {
        let (py, start) = (start.py(), start_at(start)?);
        let mut opening = Opening { path, start, follow, past, lacked_ring: false, lacked_store: false };
        let source = loop {
            // Only a store can take long.
            let is_slow = opening.past.is_some();
            let attempt = move || opening.attempt().map(|source| (source, opening));
            let (source, tried) = if is_slow { in_thread(py, attempt)? } else { py.detach(attempt) }?;
            opening = tried;
            if source.is_some() || defers {
                break source;
            }
            py.check_signals()?;
            py.detach(|| clock::sleep(RETRY_AFTER));
        };
        let mut state = State::new(opening, reports.events, number);
        if let Some(source) = source {
            state.begin(source);
        }
        let state = Turns::new(state);
        Ok(Feed { state, reports, is_ended: AtomicBool::new(false), is_replaced: AtomicBool::new(false) })
    }

    /// Records that this reader did not get, because it was too slow. With a store: messages that neither the ring nor the store has.
    #[getter]
    fn lapped(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(self.state.lock(py)?.losses.lapped)
    }

    /// Whether the past is over: the reader has left the store, and has caught up with the ring. Always true without a store.
    #[getter]
    fn is_live(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(self.state.lock(py)?.source.as_ref().is_some_and(Source::is_live))
    }

    /// Published records that the reader has not read yet. In the store, this is an estimate.
    #[getter]
    fn lag(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(self.state.lock(py)?.source.as_ref().map_or(0, Source::lag))
    }

    /// The number of gaps so far.
    #[getter]
    fn gaps(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(self.state.lock(py)?.losses.gaps)
    }

    /// The messages in these gaps.
    #[getter]
    fn missing(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(self.state.lock(py)?.losses.missing)
    }

    /// Whether no more records come: the producer has stopped and all its records were read, or the program has ended the loop.
    #[getter]
    fn stopped(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(self.is_ended.load(Ordering::Relaxed) || self.state.lock(py)?.is_read())
    }

    /// Names of the streams by `stream_index`: those of the last batch, and earlier ones.
    #[getter]
    fn streams(&self, py: Python<'_>) -> PyResult<BTreeMap<u32, Py<PyString>>> {
        Ok(self.state.lock(py)?.names.all(py))
    }

    fn __iter__(this: Bound<'_, Self>) -> Bound<'_, Self> {
        this
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Message>> {
        self.read(py, None)
    }

    /// Waits for the next record, at most `timeout` seconds. None: nothing came, or no more will come.
    #[pyo3(name = "_read")]
    fn read(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Option<Message>> {
        self.wait_for(py, timeout, |state, part| state.message(py, part))
    }

    /// Waits for a record, at most `timeout` seconds, then reads all that are there, at most `size`. Each record has 64 bytes: those
    /// of the ring, then the last sequence of a gap, and where its body begins and ends.
    #[pyo3(name = "_read_batch")]
    fn read_batch<'py>(&self, py: Python<'py>, size: usize, timeout: Option<f64>) -> PyResult<Option<Batch<'py>>> {
        let batch = self.wait_for(py, timeout, |state, part| state.batch(py, size, part))?;
        Ok(batch
            .map(|batch| (PyArray1::from_vec(py, batch.records), PyArray1::from_vec(py, batch.bodies), batch.ticket)))
    }

    /// Writes the position after the record with this ticket, or after the last record.
    #[pyo3(name = "_save")]
    fn save(&self, py: Python<'_>, ticket: Option<Ticket>) -> PyResult<()> {
        if self.state.is_inherited() {
            return Err(PyRuntimeError::new_err(
                "the cursor belongs to the parent process: a forked child cannot save",
            ));
        }
        self.check_owner()?;
        self.state.lock(py)?.save(py, ticket)
    }

    /// Whether the reader has work although the ring is quiet.
    #[pyo3(name = "_is_behind")]
    fn is_behind(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(self.state.lock(py)?.source.as_ref().is_some_and(Source::is_behind))
    }

    /// Arguments that are probably mistakes: one text for each.
    #[pyo3(name = "_doubts")]
    fn doubts(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        Ok(self.state.lock(py)?.new_doubts().unwrap_or_default())
    }

    /// Ends each loop. With `is_replaced` they raise an error.
    #[pyo3(name = "_end")]
    fn end(&self, is_replaced: bool) {
        self.is_replaced.fetch_or(is_replaced, Ordering::Relaxed);
        self.is_ended.store(true, Ordering::Relaxed);
    }

    /// Writes the position of the processed records, unless the program decides when. Then closes all files.
    #[pyo3(name = "_release")]
    fn release(&self, py: Python<'_>) -> PyResult<()> {
        if self.state.is_inherited() { Ok(()) } else { self.state.lock(py)?.close(py) }
    }
}

impl Feed {
    /// Repeats `step` until it has a result, the time is over, or no more records come.
    fn wait_for<T>(
        &self,
        py: Python<'_>,
        timeout: Option<f64>,
        step: impl Fn(&mut State, Duration) -> PyResult<Step<T>>,
    ) -> PyResult<Option<T>> {
        let mut wait = Wait::new(timeout)?;
        loop {
            // Also while records are there: `list(feed)` runs no Python code that would handle Ctrl-C.
            py.check_signals()?;
            if self.is_ended.load(Ordering::Relaxed) {
                if !self.state.is_inherited() {
                    self.state.lock(py)?.finish(py)?;
                }
                return self.check_owner().map(|()| None);
            }
            let done = {
                let (mut state, part) = self.state.lock_for_loop(py, wait.part())?;
                step(&mut state, part)?
            };
            match done {
                Step::Got(result) => return Ok(Some(result)),
                Step::Loss(text) => self.reports.loss(py, text)?,
                Step::Failed(HistoryError::Ring(error)) if error.is_of_part() => {
                    self.reports.loss(py, error.to_string())?;
                }
                Step::Failed(error @ HistoryError::Outage { .. }) => self.reports.loss(py, error.to_string())?,
                Step::Failed(error) if error.is_loss() => return Err(self.reports.damage(py, error.to_string())),
                Step::Failed(error) => return Err(exception(error)),
                Step::Doubts(doubts) => {
                    for text in doubts {
                        py.import("sluice._reports")?.call_method1("ambiguous", (text,))?;
                    }
                }
                Step::Again => {}
                Step::Nothing if wait.has_time() => {}
                Step::Nothing | Step::End => return self.check_owner().map(|()| None),
            }
        }
    }

    fn check_owner(&self) -> PyResult<()> {
        match self.is_replaced.load(Ordering::Relaxed) {
            true => Err(wrong("the feed is closed: a newer sluice.feed() of this process has taken its cursor")),
            false => Ok(()),
        }
    }
}
