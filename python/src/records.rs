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
    /// The last record of the consumer. If it is not in a batch yet, `held` has its sequence and its flags.
    record: Vec<u8>,
    held: Option<(u64, u32)>,
    held_error: Option<PyErr>,
    /// The consumer's lapped and skipped records that are counted, and the loss that is not in `lapped` yet.
    counted: (u64, u64),
    new_lapped: u64,
    /// It has no record of this ring yet, which is a copy that may begin anywhere.
    is_before_first: bool,
    has_ended: bool,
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
    /// Records that this reader did not get, because it was too slow or its mirror has missed them.
    #[pyo3(get)]
    lapped: u64,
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
            record: Vec::new(),
            held: None,
            held_error: None,
            counted: (0, 0),
            new_lapped: 0,
            is_before_first: false,
            has_ended: false,
            new_restarts: 0,
            restarts: 0,
            record_bytes: bytes,
            has_bodies: blobs,
            signature,
            next,
            lapped: 0,
        })
    }

    /// Whether the producer has stopped, and all its records were read or counted.
    #[getter]
    fn stopped(&self) -> bool {
        self.has_ended && self.new_lapped == 0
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

        // A loss behind a batch belongs to the next call.
        if last_flags.is_none() {
            self.lapped += std::mem::take(&mut self.new_lapped);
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
        let Some(consumer) = self.consumer.as_mut().filter(|_| self.held.is_none() && !self.has_ended) else {
            return Ok(self.held.take());
        };
        let record = &mut self.record;
        let mut recv = || consumer.recv(Wait::default(), timeout, record);
        match if timeout.is_zero() { recv() } else { py.detach(recv) }? {
            Received::Record { sequence, record } => return Ok(Some((sequence, record))),
            Received::Replaced { followed: true, .. } => {
                let start = consumer.change().map(|change| change.start(consumer.geometry()));
                self.count_losses();
                self.is_before_first = start == Some(StartAt::Oldest);
                self.new_restarts += 1;
            }
            Received::Died if consumer.follows() => {}
            Received::Replaced { .. } | Received::Died => {
                self.new_lapped += consumer.unproved_ends();
                self.count_losses();
                self.has_ended = true;
            }
            Received::TimedOut | Received::Stalled | Received::Resumed => {}
        }
        Ok(None)
    }

    fn count_losses(&mut self) {
        let Some((lapped, skipped)) = self.consumer.as_ref().map(BytesConsumer::losses) else { return };
        let before = std::mem::replace(&mut self.counted, (lapped, skipped));
        let never_there = if self.is_before_first { skipped - before.1 } else { 0 };
        self.new_lapped += lapped - before.0 - never_there;
    }

    /// Counts the records that are missing before this one.
    fn pass(&mut self, sequence: u64) {
        if sequence != self.next || self.new_restarts > 0 {
            self.count_losses();
            self.lapped += std::mem::take(&mut self.new_lapped);
            self.restarts += std::mem::take(&mut self.new_restarts);
            self.is_before_first = false;
        }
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
