//! The parsers of the commands, so that a text has the same meaning in Python.

use pyo3::prelude::*;
use sluice::internal::values;

use crate::wrong;

/// The first and the last ns of a text as `--time` takes it.
#[pyfunction]
pub fn time_range(text: &str) -> PyResult<(i64, i64)> {
    values::time_range(text).map(|range| (range.first, range.last)).map_err(wrong)
}

/// The first and the last number of a text as `--sequence` takes it.
#[pyfunction]
pub fn number_range(text: &str) -> PyResult<(u64, u64)> {
    values::range(text).map_err(wrong)
}

/// Refuses a URL in the place of a path.
#[pyfunction]
pub fn check_local(path: std::path::PathBuf) -> PyResult<()> {
    values::local(path).map(drop).map_err(wrong)
}

/// The signature of a record type in a ring's header.
#[pyfunction]
pub fn signature(name: &str, size: usize, align: usize) -> u64 {
    sluice::internal::wire::ring::signature_of(name, size, align)
}
