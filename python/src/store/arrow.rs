//! A query as an Arrow stream. Arrow's C interface has only an error number and a text for a failure.

use std::io;
use std::thread::ThreadId;

use arrow_array::RecordBatch;
use arrow_schema::ArrowError;
use pyo3::exceptions::PyKeyboardInterrupt;
use pyo3::prelude::*;

use super::parts::{Failure, Part, Parts};

/// The batches of a query, for the program that takes the stream.
pub struct Batches {
    pub parts: Parts<Result<RecordBatch, ArrowError>>,
    /// Python's main thread, if it made the stream. Only it handles signals, and threads of a library must not wait for the GIL.
    pub main_thread: Option<ThreadId>,
}

impl Iterator for Batches {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if self.main_thread == Some(std::thread::current().id())
                && let Some(Err(text)) = Python::try_attach(check_signals)
            {
                self.parts.fail(Failure::Host(text));
            }
            match self.parts.poll() {
                None | Some(Part::Skipped(_)) => {}
                Some(Part::Rows(batch)) => return Some(batch),
                Some(Part::End) => return None,
                Some(Part::Failed(Failure::Damage(text))) => return Some(Err(ArrowError::ExternalError(text.into()))),
                Some(Part::Failed(Failure::Host(text))) => {
                    return Some(Err(ArrowError::IoError(text, io::ErrorKind::Other.into())));
                }
            }
        }
    }
}

/// Runs Python's signal handlers. No exception passes the C interface, so Ctrl-C is raised again when Python code continues.
fn check_signals(py: Python<'_>) -> Result<(), String> {
    py.check_signals().map_err(|error| {
        let text = format!("the query was interrupted: {error}");
        if error.is_instance_of::<PyKeyboardInterrupt>(py) {
            // Without it the query still ends with an error.
            _ = py.import("_thread").and_then(|threads| threads.call_method0("interrupt_main"));
        }
        text
    })
}
