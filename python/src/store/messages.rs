//! A query as a loop over the same messages as a live feed has.

use std::collections::VecDeque;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString};
use sluice::internal::history::ring_key;
use sluice::internal::store::scan::Damage;
use sluice::internal::store::{FLAG_LATE_FILL, LateWatch, RecordKind};

use super::parts::{Failure, Part, Parts};
use super::rows::{KINDS, Row, Rows};
use crate::failed;
use crate::message::{Message, send_time, side_name};
use crate::reports::Reports;
use crate::turns::Turns;

/// The messages of a query, in the order of their arrival.
#[pyclass(frozen, module = "sluice._native")]
pub struct Messages {
    state: Turns<State>,
    reports: Reports,
}

struct State {
    /// `None` after `close`.
    parts: Option<Parts<Rows>>,
    /// The keys of the streams in the store, and as Python texts when they were needed.
    keys: Vec<(String, Option<Py<PyString>>)>,
    rows: Rows,
    at: usize,
    /// Gaps for a part that was skipped.
    skipped: VecDeque<Message>,
    late_watch: LateWatch,
}

/// The result of one attempt to read.
enum Step {
    Got(Message),
    Again,
    /// The next message is the first late one.
    Late(String),
    Failed(Failure),
    End,
}

#[pymethods]
impl Messages {
    fn __iter__(this: Bound<'_, Self>) -> Bound<'_, Self> {
        this
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Message>> {
        loop {
            py.check_signals()?;
            let step = self.state.lock(py)?.step(py, self.reports.events);
            match step {
                Step::Got(message) => return Ok(Some(message)),
                Step::Again => {}
                Step::Late(text) => {
                    let text = format!("{text}: for sequence order, use sluice.feed(store=...)");
                    py.import("sluice._reports")?.call_method1("ambiguous", (text,))?;
                }
                Step::Failed(Failure::Damage(text)) => return Err(self.reports.damage(py, text)),
                Step::Failed(Failure::Host(text)) => return Err(failed(text)),
                Step::End => return Ok(None),
            }
        }
    }

    /// Ends the loop and the thread that reads for it.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.state.lock(py)?.parts = None;
        Ok(())
    }
}

impl Messages {
    pub fn new(parts: Parts<Rows>, keys: Vec<String>, reports: Reports) -> Messages {
        let late_watch = LateWatch::new(keys.iter().map(String::as_str));
        let keys = keys.into_iter().map(|key| (key, None)).collect();
        let state =
            State { parts: Some(parts), keys, rows: Rows::default(), at: 0, skipped: VecDeque::new(), late_watch };
        Messages { state: Turns::new(state), reports }
    }
}

impl State {
    fn step(&mut self, py: Python<'_>, events: bool) -> Step {
        let Some(parts) = &mut self.parts else { return Step::End };
        if let Some(gap) = self.skipped.pop_front() {
            return Step::Got(gap);
        }
        if let Some(row) = self.rows.rows.get(self.at) {
            if let Some(text) = self.late_watch.note(row.stream, &row.header) {
                return Step::Late(text);
            }
            self.at += 1;
            let (key, name) = &mut self.keys[row.stream];
            return match row.header.kind {
                // The damage of the answer has these messages, unless late fills have brought them.
                RecordKind::Lost => Step::Again,
                _ if events || row.is_data() => {
                    let name = name.get_or_insert_with(|| stream_name(py, key)).clone_ref(py);
                    Step::Got(message_of(py, name, row, self.rows.body(row)))
                }
                _ => Step::Again,
            };
        }
        match py.detach(|| parts.poll()) {
            Some(Part::Rows(rows)) => (self.rows, self.at) = (rows, 0),
            // The gaps of the feed have records of their own.
            Some(Part::Skipped(damage)) if damage.is_of_verdict() && !damage.lost.is_empty() => {}
            Some(Part::Skipped(damage)) if events => self.skipped = gaps_of(py, &damage),
            Some(Part::Skipped(_)) | None => {}
            Some(Part::Failed(failure)) => return Step::Failed(failure),
            Some(Part::End) => return Step::End,
        }
        Step::Again
    }
}

/// The key that a live feed has for this stream.
fn stream_name(py: Python<'_>, key: &str) -> Py<PyString> {
    PyString::new(py, ring_key(key).as_deref().unwrap_or(key)).unbind()
}

fn message_of(py: Python<'_>, stream: Py<PyString>, row: &Row, body: &[u8]) -> Message {
    let header = &row.header;
    Message {
        kind: KINDS[header.kind as usize],
        stream: Some(stream),
        sequence: header.sequence,
        last: row.last,
        side: side_name(header.side.0),
        capture_ns: header.capture_ns,
        send_ns: send_time(header.send_ns),
        body: PyBytes::new(py, if row.is_data() { body } else { &[] }).unbind(),
        live: header.kind == RecordKind::SideState && body.first() == Some(&1),
        not_held: false,
        late: header.kind == RecordKind::Message && header.flags & FLAG_LATE_FILL != 0,
        ticket: (0, 0),
    }
}

/// A gap for each stream that lost messages in a damaged part. One without a stream if none is known.
fn gaps_of(py: Python<'_>, damage: &Damage) -> VecDeque<Message> {
    let gap = |stream, sequence, last| Message { stream, sequence, not_held: true, ..Message::event(py, "gap", last) };
    let known = damage.lost.iter();
    let known = known.map(|lost| gap(Some(stream_name(py, &lost.stream)), lost.first, lost.last.unwrap_or(lost.first)));
    known.chain(damage.lost.is_empty().then(|| gap(None, 0, 0))).collect()
}
