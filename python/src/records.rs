//! Rings that are not of a feed, read as bytes. `sluice/_ring.py` checks the type of the records, and lets one thread call at a time.

use std::path::{Path, PathBuf};
use std::time::Duration;

use numpy::PyArray1;
use pyo3::prelude::*;
use sluice::internal::ring::{
    BytesConsumer, ConsumerSettings, RawReader, Received, RecordLayout, RingError, StartAt, Wait,
};
use sluice::internal::wire::feed_record::FeedMeta;

use crate::source::{exception, start_at};
use crate::wait::seconds;

/// The bytes of a batch, and the flags of its last record's body.
type Batch<'py> = (Bound<'py, PyArray1<u8>>, u32);

/// Reads a ring of records of a fixed size, with bodies or without.
#[pyclass(module = "sluice._native")]
pub struct Records {
    /// `None` after `close`.
    consumer: Option<BytesConsumer>,
    follow: bool,
    /// The last record of the consumer. If it is not in a batch yet, `held` has its sequence and its flags.
    record: Vec<u8>,
    held: Option<(u64, u32)>,
    held_error: Option<PyErr>,
    /// Changes of the producer since the last record.
    new_restarts: u64,
    /// Changes of the producer before the last record.
    #[pyo3(get)]
    restarts: u64,
    /// Bytes of a record in the ring, with its padding.
    #[pyo3(get)]
    record_bytes: usize,
    #[pyo3(get)]
    has_bodies: bool,
    /// The signature of the record type; 0 if the producer gives none.
    #[pyo3(get)]
    signature: u64,
    /// Sequence that is read next.
    #[pyo3(get)]
    next: u64,
    /// Records that this reader did not get, because it was too slow.
    #[pyo3(get)]
    lapped: u64,
    /// Whether the producer has stopped, and all its records were read.
    #[pyo3(get)]
    stopped: bool,
}

#[pymethods]
impl Records {
    /// `was_first`: an earlier attempt has found no ring. Without `register`, no producer waits for this reader.
    #[new]
    fn new(
        path: PathBuf,
        start: &Bound<'_, PyAny>,
        follow: bool,
        was_first: bool,
        register: bool,
    ) -> PyResult<Records> {
        let (py, start) = (start.py(), start_at(start)?);
        let settings = ConsumerSettings { name: "python".into(), follow, register, ..ConsumerSettings::default() };
        let opened = py.detach(|| open(&path, start, &settings, was_first));
        let (consumer, next) = opened.map_err(|error| exception(error.into()))?;
        let RecordLayout { bytes, blobs, signature } = RecordLayout::of(consumer.geometry());
        Ok(Records {
            consumer: Some(consumer),
            follow,
            record: Vec::new(),
            held: None,
            held_error: None,
            new_restarts: 0,
            restarts: 0,
            record_bytes: bytes,
            has_bodies: blobs,
            signature,
            next,
            lapped: 0,
            stopped: false,
        })
    }

    /// Whether it is the ring of a feed.
    #[getter]
    fn is_feed(&self) -> bool {
        self.has_bodies && self.signature == sluice::internal::wire::ring::signature::<FeedMeta>()
    }

    /// Waits for a record, at most `timeout` seconds, then reads all that are there, at most `size`. Each is followed by its body.
    /// Ends a batch where records are lost. None: nothing came.
    fn read<'py>(&mut self, py: Python<'py>, size: usize, timeout: f64) -> PyResult<Option<Batch<'py>>> {
        self.held_error.take().map_or(Ok(()), Err)?;
        let (mut records, mut last_flags, timeout) = (Vec::new(), None, seconds(timeout)?);
        for count in 0..size {
            let (sequence, flags) = match self.take(py, if count == 0 { timeout } else { Duration::ZERO }) {
                Ok(Some(taken)) => taken,
                Ok(None) => break,
                Err(error) if count == 0 => return Err(exception(error.into())),
                Err(error) => {
                    self.held_error = Some(exception(error.into()));
                    break;
                }
            };
            if count > 0 && sequence != self.next {
                self.held = Some((sequence, flags));
                break;
            }
            self.pass(sequence);
            records.extend_from_slice(&self.record);
            last_flags = Some(flags);
        }
        Ok(last_flags.map(|flags| (PyArray1::from_vec(py, records), flags)))
    }

    fn close(&mut self) {
        self.consumer = None;
    }
}

impl Records {
    /// Reads the next record into `record`, and returns its sequence and its flags.
    fn take(&mut self, py: Python<'_>, timeout: Duration) -> Result<Option<(u64, u32)>, RingError> {
        let Some(consumer) = self.consumer.as_mut().filter(|_| self.held.is_none() && !self.stopped) else {
            return Ok(self.held.take());
        };
        let record = &mut self.record;
        let mut recv = || consumer.recv(Wait::default(), timeout, record);
        match if timeout.is_zero() { recv() } else { py.detach(recv) }? {
            Received::Record { sequence, record } => return Ok(Some((sequence, record))),
            Received::Replaced { followed: true, .. } => self.new_restarts += 1,
            Received::Replaced { .. } | Received::Died => self.stopped = !self.follow,
            Received::TimedOut | Received::Stalled | Received::Resumed => {}
        }
        Ok(None)
    }

    /// Counts the records that are missing before this one.
    fn pass(&mut self, sequence: u64) {
        if self.new_restarts > 0 {
            self.restarts += std::mem::take(&mut self.new_restarts);
            // A producer's ring begins with 1. A copy begins where its source was.
            let is_copy = self.consumer.as_ref().is_some_and(|consumer| consumer.geometry().is_sparse());
            self.next = if is_copy { sequence } else { 1 };
        }
        self.lapped += sequence.saturating_sub(self.next);
        self.next = sequence + 1;
    }
}

/// Attaches to a ring, and returns the sequence of the first record to read.
fn open(
    path: &Path,
    start: StartAt,
    settings: &ConsumerSettings,
    was_first: bool,
) -> Result<(BytesConsumer, u64), RingError> {
    loop {
        let ring = RawReader::open(path, false)?;
        let start = match start {
            start if was_first => start.after_wait(ring.geometry()),
            StartAt::Latest => StartAt::Sequence(ring.head()),
            StartAt::Head => StartAt::Sequence(ring.head() + 1),
            start => start,
        };
        let consumer = BytesConsumer::open(path, start, settings)?;
        // Otherwise a new producer has replaced the ring between the two calls.
        if consumer.incarnation() == ring.incarnation() {
            return Ok((consumer, if let StartAt::Sequence(next) = start { next.max(1) } else { ring.oldest() }));
        }
    }
}
