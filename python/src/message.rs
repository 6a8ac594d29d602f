//! One record of a feed or of a query, as a Python object.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString, PyTuple};
use sluice::wire::feed_record::FeedMeta;

use crate::wrong;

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

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        (py.get_type::<Message>(), (self.fields(py)?, self.ticket)).into_pyobject(py)
    }

    fn __eq__(&self, py: Python<'_>, other: PyRef<'_, Message>) -> PyResult<bool> {
        self.fields(py)?.as_any().eq(other.fields(py)?)
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        self.fields(py)?.as_any().hash()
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

    fn fields<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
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
    const { assert!(FeedMeta::NO_SEND_TIME == sluice::store::NO_TIME) };
    (send_ns != FeedMeta::NO_SEND_TIME).then_some(send_ns)
}
