//! Writes a ring. No call waits: `sluice/_writer.py` waits for the readers of a lossless ring, so that Ctrl-C ends the wait.

use std::path::PathBuf;

use pyo3::prelude::*;
use sluice::internal::ring::{BytesProducer, RecordType, RingError, RingSettings};

use crate::{failed, wrong};

/// The arguments of `sluice.writer`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Options {
    record_bytes: usize,
    align: usize,
    name: Option<String>,
    capacity: u64,
    body_bytes: Option<u64>,
    lossless: bool,
    keep: bool,
}

/// The only writer of a ring.
#[pyclass(module = "sluice._native")]
pub struct Writer {
    /// `None` after `close`.
    producer: Option<BytesProducer>,
    /// The sequence of the last published record.
    #[pyo3(get)]
    sequence: u64,
}

#[pymethods]
impl Writer {
    #[new]
    fn new(py: Python<'_>, path: PathBuf, options: Options) -> PyResult<Writer> {
        let Options { record_bytes, align, name, capacity, body_bytes, lossless, keep } = options;
        let settings = RingSettings { capacity, lossless, keep, ..RingSettings::default() };
        let record = RecordType { bytes: record_bytes, align, name: name.as_deref() };
        match py.detach(|| BytesProducer::create(&path, &settings, &record, body_bytes)) {
            Ok(producer) => Ok(Writer { producer: Some(producer), sequence: 0 }),
            Err(error @ RingError::Layout { .. }) => Err(wrong(error.to_string().replace("arena =", "body_bytes ="))),
            Err(error) => Err(failed(error)),
        }
    }

    /// Publishes records without bodies, as many as the ring has room for. Returns their number.
    fn write(&mut self, records: &[u8]) -> PyResult<usize> {
        let producer = self.open()?;
        let mut count = 0;
        for record in records.chunks_exact(producer.record_bytes().max(1)) {
            if !producer.has_room(0) {
                break;
            }
            producer.write_next(record, 0, &[]).map_err(wrong)?;
            count += 1;
        }
        self.sequence = producer.publish();
        Ok(count)
    }

    /// Publishes one record with a body, if the ring has room. Returns whether it has.
    fn write_body(&mut self, record: &[u8], body: &[u8], flags: u32) -> PyResult<bool> {
        let producer = self.open()?;
        if record.len() != producer.record_bytes() {
            return Err(wrong("a body belongs to exactly one record"));
        }
        if !producer.has_room(body.len()) {
            return Ok(false);
        }
        producer.write_next(record, flags, body).map_err(|error| match error {
            RingError::BlobTooLong { bytes, max } => wrong(format!(
                "the body has {bytes} bytes, but the ring takes at most {max}: give more body_bytes to sluice.writer()"
            )),
            error => wrong(error),
        })?;
        self.sequence = producer.publish();
        Ok(true)
    }

    /// The readers that a lossless ring waits for, and the most that it can have. Other rings give zeros.
    fn readers(&mut self) -> PyResult<(usize, u32)> {
        let producer = self.open()?;
        let room = if producer.geometry().is_lossless() { producer.geometry().registry_count } else { 0 };
        Ok((producer.readers(), room))
    }

    fn close(&mut self) {
        self.producer = None;
    }
}

impl Writer {
    fn open(&mut self) -> PyResult<&mut BytesProducer> {
        self.producer.as_mut().ok_or_else(|| wrong("the writer is closed"))
    }
}
