//! One record of a feed or of a query, as a Python object.

use pyo3::exceptions::PyAttributeError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyString, PyTuple};
use sluice::internal::wire::feed_record::FeedMeta;

use crate::fields::Schemas;
use crate::wrong;

const NO_FIELDS: &str =
    "it is not a known message of IEX or ITCH 5.0; sluice.Schemas(FILE).decode(message) reads other feeds";

/// Letters of the sides.
pub const SIDES: [&str; 4] = ["A", "B", "C", "D"];
const KINDS: [&str; 10] =
    ["message", "gap", "stream_begin", "stream_end", "side_state", "raw", "lapped", "stopped", "restarted", "unknown"];

/// The place of a record in its reader: the reader's number, and the records that it has returned. Zeros without a cursor.
pub type Ticket = (u64, u64);

/// The fields of a [`Message`] in their order, without the ticket.
type Fields<K> = (K, Option<Py<PyString>>, u64, u64, K, i64, Option<i64>, Py<PyBytes>, bool, bool, bool);

/// One record of a feed.
#[pyclass(frozen, module = "sluice")]
pub struct Message {
    /// "message", "gap", "stream_begin", "stream_end", "side_state"; "lapped", "stopped", "restarted" of the ring itself; "raw" in a query.
    #[pyo3(get)]
    pub kind: &'static str,
    /// Key of the stream, as in the store.
    #[pyo3(get)]
    pub stream: Option<Py<PyString>>,
    /// Sequence number in the feed.
    #[pyo3(get)]
    pub sequence: u64,
    /// Last sequence number of a gap; number of lost records of "lapped".
    #[pyo3(get)]
    pub last: u64,
    /// The side that was first.
    #[pyo3(get)]
    pub side: &'static str,
    /// Capture time, UTC, ns since 1970.
    #[pyo3(get)]
    pub capture_ns: i64,
    /// Send time of the publisher.
    #[pyo3(get)]
    pub send_ns: Option<i64>,
    /// The message.
    #[pyo3(get)]
    pub body: Py<PyBytes>,
    /// Whether the side of a "side_state" is up.
    #[pyo3(get)]
    pub live: bool,
    /// Whether the messages of a "gap" are missing for this reader alone: neither the ring nor the store has them.
    #[pyo3(get)]
    pub not_held: bool,
    /// In a query: whether the message came after its gap was recorded.
    #[pyo3(get)]
    pub late: bool,
    #[pyo3(get, name = "_ticket")]
    pub ticket: Ticket,
}

#[pymethods]
impl Message {
    /// For `pickle` and `copy`.
    #[new]
    fn new(fields: Fields<String>, ticket: Ticket) -> PyResult<Message> {
        let (kind, stream, sequence, last, side, capture_ns, send_ns, body, live, not_held, late) = fields;
        let kind =
            KINDS.into_iter().find(|known| *known == kind).ok_or_else(|| wrong(format!("{kind:?} is no kind")))?;
        let side = SIDES.into_iter().chain([""]).find(|known| *known == side).unwrap_or("?");
        Ok(Message { kind, stream, sequence, last, side, capture_ns, send_ns, body, live, not_held, late, ticket })
    }

    /// The name of its table, such as "trade". "other" if sluice cannot decode it without a schema; `None` for an event.
    #[getter]
    fn table<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyString>>> {
        let mut name = None;
        Schemas::built_in().each(py, self, |table, _, objects| name = Some(objects.name(py, table).clone()))?;
        Ok(name)
    }

    /// The fields of a message of IEX or ITCH 5.0, as in its table. An event has none.
    #[getter]
    fn fields<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let mut last = None;
        Schemas::built_in().each(py, self, |table, fields, objects| {
            last = Some(if table == "other" { Err(wrong(NO_FIELDS)) } else { objects.dict(py, fields) });
        })?;
        last.unwrap_or_else(|| Ok(PyDict::new(py)))
    }

    fn __getattr__<'py>(&self, py: Python<'py>, name: &str) -> PyResult<Bound<'py, PyAny>> {
        let (mut found, mut why) = (None, None);
        Schemas::built_in().each(py, self, |table, mut fields, objects| {
            match fields.find(|(own, _)| *own == name) {
                _ if table == "other" => why = Some(NO_FIELDS.into()),
                Some((_, field)) => found = Some(objects.value(py, field)),
                None => why = Some(format!("its table is {table}")),
            }
        })?;
        found.unwrap_or_else(|| {
            let why = why.unwrap_or_else(|| format!("it is a {}", self.kind));
            Err(PyAttributeError::new_err(format!("the message has no field {name:?}: {why}")))
        })
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        (py.get_type::<Message>(), (self.values(py)?, self.ticket)).into_pyobject(py)
    }

    fn __eq__(&self, py: Python<'_>, other: PyRef<'_, Message>) -> PyResult<bool> {
        self.values(py)?.as_any().eq(other.values(py)?)
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        self.values(py)?.as_any().hash()
    }

    fn __repr__(&self, py: Python<'_>) -> String {
        let stream = self.stream.as_ref().map_or("None".into(), |stream| format!("'{}'", stream.bind(py)));
        let Message { kind, sequence, last, side, capture_ns, .. } = self;
        let body = self.body.bind(py).as_bytes().len();
        format!(
            "<sluice.Message {kind} stream={stream} sequence={sequence} last={last} side={side} capture_ns={capture_ns} \
             body={body} bytes>"
        )
    }
}

impl Message {
    /// A record without stream, time or body.
    pub fn event(py: Python<'_>, kind: &'static str, last: u64) -> Message {
        Message {
            kind,
            stream: None,
            sequence: 0,
            last,
            side: "",
            capture_ns: 0,
            send_ns: None,
            body: PyBytes::new(py, &[]).unbind(),
            live: false,
            not_held: false,
            late: false,
            ticket: (0, 0),
        }
    }

    fn values<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let Message { kind, sequence, last, side, capture_ns, send_ns, live, not_held, late, .. } = *self;
        let (stream, body) = (self.stream.as_ref().map(|stream| stream.clone_ref(py)), self.body.clone_ref(py));
        let fields: Fields<&str> =
            (kind, stream, sequence, last, side, capture_ns, send_ns, body, live, not_held, late);
        fields.into_pyobject(py)
    }
}

/// The letter of a side.
pub fn side_name(side: u8) -> &'static str {
    SIDES.get(usize::from(side)).copied().unwrap_or("?")
}

/// The send time of a ring or a store, if the protocol has one.
pub fn send_time(send_ns: i64) -> Option<i64> {
    const { assert!(FeedMeta::NO_SEND_TIME == sluice::internal::store::NO_TIME) };
    (send_ns != FeedMeta::NO_SEND_TIME).then_some(send_ns)
}
