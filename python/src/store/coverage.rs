//! The judge's answers about a store. `sluice/_coverage.py` has the types.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use pyo3::prelude::*;
use sluice::internal::store::StoreError;
use sluice::internal::store::coverage::{Cause, Question, answer};
use sluice::internal::values;

use super::Asked;
use crate::wait::in_thread;
use crate::{failed, wrong};

/// The report of a store as JSON, which is the form in which the program gives that of a capture.
#[pyfunction]
pub fn judge(
    py: Python<'_>,
    path: PathBuf,
    asked: Asked,
    without: Vec<String>,
    quiet: Vec<String>,
) -> PyResult<String> {
    let selection = asked.selection()?;
    let quiet: Result<Vec<_>, _> =
        quiet.iter().map(|text| values::socket(text).map(|group| group.to_string())).collect();
    let question = Question {
        times: selection.time,
        day: selection.day,
        hours: selection.hours,
        without,
        quiet: quiet.map_err(|why| wrong(format!("quiet_group: {why}")))?,
        ..Question::default()
    };
    let report = in_thread(py, move || answer(&path, &question))?.map_err(|error| asked.refused(error))?;
    serde_json::to_string(&report).map_err(failed)
}

/// The sequences that a store holds, by the key of their stream. The ranges are in order, and do not touch.
pub struct Held(HashMap<String, Vec<(u64, u64)>>);

impl Held {
    pub fn read(store: &Path) -> Result<Held, StoreError> {
        let report = answer(store, &Question::default())?;
        let complete = report.all_spans().filter(|span| span.cause == Cause::Complete);
        let mut spans: Vec<_> =
            complete.filter_map(|span| Some((span.stream.as_ref()?, span.first?, span.last?))).collect();
        spans.sort_unstable();
        let mut streams = HashMap::<String, Vec<(u64, u64)>>::new();
        for (key, first, last) in spans {
            let ranges = streams.entry(key.clone()).or_default();
            match ranges.last_mut() {
                Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
                _ => ranges.push((first, last)),
            }
        }
        Ok(Held(streams))
    }

    pub fn contains(&self, key: &str, first: u64, last: u64) -> bool {
        let Some(ranges) = self.0.get(key) else { return false };
        ranges.get(ranges.partition_point(|range| range.1 < last)).is_some_and(|range| range.0 <= first)
    }
}
