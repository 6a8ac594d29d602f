//! The columns of a store's records, for Parquet and Arrow: one row for each record, in batches.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow_array::builder::{BinaryBuilder, Int32Builder, Int64Builder, StringBuilder, TimestampNanosecondBuilder};
use arrow_array::{RecordBatch, RecordBatchWriter};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef, TimeUnit};

use super::{Rows, send_unix_ns};
use crate::store::StoreError;
use crate::store::query::FoundRecord;
use crate::wire::tri::NO_TIME;

/// Rows of a batch.
const BATCH_ROWS: usize = 64 * 1024;
/// A batch with this many bytes in its bodies is written earlier, because raw frames are large.
const BATCH_BODY_BYTES: usize = 16 * 1024 * 1024;

/// The names and types of the columns.
pub(super) fn schema() -> SchemaRef {
    let time = || DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into()));
    Arc::new(Schema::new(vec![
        Field::new("arrival", DataType::Int64, false),
        Field::new("stream", DataType::Utf8, false),
        Field::new("kind", DataType::Utf8, false),
        Field::new("side", DataType::Utf8, false),
        Field::new("flags", DataType::Int32, false),
        Field::new("sequence", DataType::Int64, false),
        Field::new("capture_ns", time(), false),
        Field::new("send_ns", time(), true),
        Field::new("body", DataType::Binary, false),
        Field::new("last", DataType::Int64, false),
        // DuckDB 1.x cuts a timestamp with a zone to microseconds (duckdb/duckdb#13325).
        Field::new("capture_unix_ns", DataType::Int64, false),
        Field::new("send_unix_ns", DataType::Int64, false),
    ]))
}

/// Writes records as batches of rows with [`schema`].
pub(super) struct ColumnRows<W> {
    writer: W,
    path: PathBuf,
    schema: SchemaRef,
    arrival: Int64Builder,
    stream: StringBuilder,
    kind: StringBuilder,
    side: StringBuilder,
    flags: Int32Builder,
    sequence: Int64Builder,
    capture: TimestampNanosecondBuilder,
    send: TimestampNanosecondBuilder,
    body: BinaryBuilder,
    last: Int64Builder,
    capture_unix: Int64Builder,
    send_unix: Int64Builder,
    rows: usize,
    body_bytes: usize,
}

impl<W: RecordBatchWriter> ColumnRows<W> {
    /// `open` makes the format's writer, which gets the schema.
    pub(super) fn new(
        path: &Path,
        open: impl FnOnce(SchemaRef) -> Result<W, ArrowError>,
    ) -> Result<ColumnRows<W>, StoreError> {
        let schema = schema();
        let time = || TimestampNanosecondBuilder::new().with_timezone("UTC");
        Ok(ColumnRows {
            writer: open(schema.clone()).map_err(|error| failed("write", path, error))?,
            path: path.into(),
            schema,
            arrival: Int64Builder::new(),
            stream: StringBuilder::new(),
            kind: StringBuilder::new(),
            side: StringBuilder::new(),
            flags: Int32Builder::new(),
            sequence: Int64Builder::new(),
            capture: time(),
            send: time(),
            body: BinaryBuilder::new(),
            last: Int64Builder::new(),
            capture_unix: Int64Builder::new(),
            send_unix: Int64Builder::new(),
            rows: 0,
            body_bytes: 0,
        })
    }

    fn write_batch(&mut self) -> Result<(), StoreError> {
        if self.rows == 0 {
            return Ok(());
        }
        (self.rows, self.body_bytes) = (0, 0);
        let batch = RecordBatch::try_new(
            self.schema.clone(),
            vec![
                Arc::new(self.arrival.finish()),
                Arc::new(self.stream.finish()),
                Arc::new(self.kind.finish()),
                Arc::new(self.side.finish()),
                Arc::new(self.flags.finish()),
                Arc::new(self.sequence.finish()),
                Arc::new(self.capture.finish()),
                Arc::new(self.send.finish()),
                Arc::new(self.body.finish()),
                Arc::new(self.last.finish()),
                Arc::new(self.capture_unix.finish()),
                Arc::new(self.send_unix.finish()),
            ],
        );
        batch.and_then(|batch| self.writer.write(&batch)).map_err(|error| failed("write", &self.path, error))
    }
}

impl<W: RecordBatchWriter> Rows for ColumnRows<W> {
    fn put(&mut self, key: &str, found: &FoundRecord<'_>) -> Result<bool, StoreError> {
        let header = &found.header;
        self.arrival.append_value(found.arrival as i64);
        self.stream.append_value(key);
        self.kind.append_value(header.kind.name());
        self.side.append_value(header.side.letter().encode_utf8(&mut [0; 4]));
        self.flags.append_value(header.flags.into());
        self.sequence.append_value(header.sequence as i64);
        self.capture.append_value(header.capture_ns);
        self.send.append_option((header.send_ns != NO_TIME).then_some(header.send_ns));
        self.body.append_value(found.body);
        self.last.append_value(header.sequence_last(found.body) as i64);
        self.capture_unix.append_value(header.capture_ns);
        self.send_unix.append_value(send_unix_ns(header));
        self.rows += 1;
        self.body_bytes += found.body.len();
        if self.rows >= BATCH_ROWS || self.body_bytes >= BATCH_BODY_BYTES {
            self.write_batch()?;
        }
        Ok(true)
    }

    fn finish(mut self: Box<Self>) -> Result<(), StoreError> {
        self.write_batch()?;
        let ColumnRows { writer, path, .. } = *self;
        writer.close().map_err(|error| failed("write", &path, error))
    }
}

/// Keeps the system's own error, so that a command sees when the reader of its pipe has gone.
pub(super) fn failed(what: &'static str, path: &Path, error: ArrowError) -> StoreError {
    let source = match error {
        ArrowError::IoError(_, source) => source,
        ArrowError::ExternalError(source) => source.downcast().map_or_else(std::io::Error::other, |source| *source),
        error => std::io::Error::other(error),
    };
    StoreError::io(what, path, source)
}
