//! The columns of a store's records, for Parquet and Arrow: one row for each record, in batches.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow_array::builder::{ArrayBuilder, BinaryBuilder, StringBuilder};
use arrow_array::types::TimestampNanosecondType;
use arrow_array::{ArrayRef, BooleanArray, Int32Array, Int64Array, RecordBatch, RecordBatchWriter, StringArray};
use arrow_array::{TimestampNanosecondArray, UInt32DictionaryArray};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef, TimeUnit};
use sluice_base::wire::tri::NO_TIME;

use super::{Rows, send_unix_ns};
use crate::StoreError;
use crate::read::query::FoundRecord;

/// Rows of a batch.
const BATCH_ROWS: usize = 64 * 1024;
/// A batch with this many bytes in its bodies is written earlier, because raw frames are large.
const BATCH_BODY_BYTES: usize = 16 * 1024 * 1024;

/// How a writer takes the columns that have few different texts.
#[derive(Clone, Copy)]
pub(super) enum Texts {
    Plain,
    Dictionary,
}

/// The names and types of the columns.
fn schema(texts: Texts) -> SchemaRef {
    let text = || match texts {
        Texts::Plain => DataType::Utf8,
        Texts::Dictionary => DataType::Dictionary(DataType::UInt32.into(), DataType::Utf8.into()),
    };
    let time = || DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into()));
    Arc::new(Schema::new(vec![
        Field::new("arrival", DataType::Int64, false),
        Field::new("stream", text(), false),
        Field::new("kind", text(), false),
        Field::new("side", text(), false),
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

/// A column with few different texts. A row copies no text.
#[derive(Default)]
struct Labels {
    /// For each row, an index of `texts`.
    rows: Vec<u32>,
    texts: StringBuilder,
    /// For each of the caller's numbers, its index in `texts`.
    indexes: Vec<Option<u32>>,
}

impl Labels {
    /// Adds a row. Equal numbers have equal texts.
    #[inline(always)]
    fn push<T: AsRef<str>>(&mut self, number: usize, text: impl FnOnce() -> T) {
        let index = self.indexes.get(number).copied().flatten().unwrap_or_else(|| self.add(number, text().as_ref()));
        self.rows.push(index);
    }

    #[cold]
    fn add(&mut self, number: usize, text: &str) -> u32 {
        self.indexes.resize(self.indexes.len().max(number + 1), None);
        self.texts.append_value(text);
        *self.indexes[number].insert(self.texts.len() as u32 - 1)
    }

    fn finish(&mut self, form: Texts) -> ArrayRef {
        self.indexes.clear();
        let texts = self.texts.finish();
        let rows = renew(&mut self.rows);
        match form {
            Texts::Plain => Arc::new(StringArray::from_iter_values(rows.iter().map(|at| texts.value(*at as usize)))),
            Texts::Dictionary => Arc::new(UInt32DictionaryArray::new(rows.into(), Arc::new(texts))),
        }
    }
}

/// Takes the values, and leaves room for as many. So the next batch is not copied while it grows.
fn renew<T>(values: &mut Vec<T>) -> Vec<T> {
    let next = Vec::with_capacity(values.len());
    std::mem::replace(values, next)
}

/// The rows of a batch. The two columns of a time share their numbers.
#[derive(Default)]
struct Columns {
    arrival: Vec<i64>,
    stream: Labels,
    kind: Labels,
    side: Labels,
    flags: Vec<i32>,
    sequence: Vec<i64>,
    capture: Vec<i64>,
    send: Vec<i64>,
    has_send: Vec<bool>,
    body: BinaryBuilder,
    last: Vec<i64>,
}

impl Columns {
    /// In the order of [`schema`].
    fn finish(&mut self, texts: Texts) -> Vec<ArrayRef> {
        let capture = Int64Array::from(renew(&mut self.capture));
        let send = Int64Array::from(renew(&mut self.send));
        let has_send = renew(&mut self.has_send);
        let valid = has_send.contains(&false).then(|| BooleanArray::from(has_send).into_parts().0.into());
        let body = self.body.finish();
        self.body =
            BinaryBuilder::with_capacity(capture.len(), body.values().len().next_power_of_two().min(BATCH_BODY_BYTES));
        vec![
            Arc::new(Int64Array::from(renew(&mut self.arrival))),
            self.stream.finish(texts),
            self.kind.finish(texts),
            self.side.finish(texts),
            Arc::new(Int32Array::from(renew(&mut self.flags))),
            Arc::new(Int64Array::from(renew(&mut self.sequence))),
            Arc::new(capture.reinterpret_cast::<TimestampNanosecondType>().with_timezone("UTC")),
            Arc::new(TimestampNanosecondArray::new(send.values().clone(), valid).with_timezone("UTC")),
            Arc::new(body),
            Arc::new(Int64Array::from(renew(&mut self.last))),
            Arc::new(capture),
            Arc::new(send),
        ]
    }
}

/// Writes records as batches of rows with [`schema`].
pub(super) struct ColumnRows<W> {
    writer: W,
    path: PathBuf,
    texts: Texts,
    columns: Columns,
}

impl<W: RecordBatchWriter> ColumnRows<W> {
    /// `open` makes the format's writer, which gets the schema.
    pub(super) fn new(
        path: &Path,
        texts: Texts,
        open: impl FnOnce(SchemaRef) -> Result<W, ArrowError>,
    ) -> Result<ColumnRows<W>, StoreError> {
        let writer = open(schema(texts)).map_err(|error| failed("write", path, error))?;
        Ok(ColumnRows { writer, path: path.into(), texts, columns: Columns::default() })
    }

    #[inline(never)]
    fn write_batch(&mut self) -> Result<(), StoreError> {
        if self.columns.arrival.is_empty() {
            return Ok(());
        }
        let batch = RecordBatch::try_new(schema(self.texts), self.columns.finish(self.texts));
        batch.and_then(|batch| self.writer.write(&batch)).map_err(|error| failed("write", &self.path, error))
    }
}

impl<W: RecordBatchWriter> Rows for ColumnRows<W> {
    #[inline(always)]
    fn put(&mut self, key: &str, found: &FoundRecord<'_>) -> Result<bool, StoreError> {
        let header = &found.header;
        let columns = &mut self.columns;
        columns.arrival.push(found.arrival as i64);
        columns.stream.push(found.stream, || key);
        columns.kind.push(header.kind as usize, || header.kind.name());
        columns.side.push(usize::from(header.side.0), || header.side.letter().to_string());
        columns.flags.push(header.shown_flags().into());
        columns.sequence.push(header.sequence as i64);
        columns.capture.push(header.capture_ns);
        columns.send.push(send_unix_ns(header));
        columns.has_send.push(header.send_ns != NO_TIME);
        columns.body.append_value(found.body);
        columns.last.push(header.sequence_last(found.body) as i64);
        if columns.arrival.len() >= BATCH_ROWS || columns.body.values_slice().len() >= BATCH_BODY_BYTES {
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
