//! The records of a query in columns, and as a batch of Arrow.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use arrow_array::builder::BinaryBuilder;
use arrow_array::types::{Int8Type, Int32Type};
use arrow_array::{
    ArrayRef, BooleanArray, DictionaryArray, Int32Array, Int64Array, RecordBatch, StringArray,
    TimestampNanosecondArray, UInt16Array,
};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef, TimeUnit};
use sluice::internal::store::{FoundRecord, RecordKind, StoreError};
use sluice::internal::wire::tri::RecordHeader;

use super::coverage::Held;
use crate::message::{SIDES, send_time, side_name};

/// Rows of a batch, and bytes of their bodies after which it ends earlier.
const BATCH_ROWS: usize = 65_536;
const BATCH_BODY_BYTES: usize = 16 << 20;
/// Names of the record kinds, by their number.
pub const KINDS: [&str; 8] = ["", "message", "gap", "stream_begin", "stream_end", "side_state", "raw", "lost"];

/// A record without its body.
pub struct Row {
    arrival: u64,
    /// The place of its stream among those of the query.
    pub stream: usize,
    pub header: RecordHeader,
    /// The last sequence of a gap.
    pub last: u64,
    body_begin: usize,
    body_end: usize,
}

impl Row {
    /// Whether its body is a message or a frame.
    pub fn is_data(&self) -> bool {
        matches!(self.header.kind, RecordKind::Message | RecordKind::Raw)
    }
}

/// Records that follow each other.
#[derive(Default)]
pub struct Rows {
    pub rows: Vec<Row>,
    bodies: Vec<u8>,
}

impl Rows {
    pub fn push(&mut self, found: &FoundRecord<'_>) {
        let FoundRecord { arrival, stream, header, body, .. } = *found;
        let (body_begin, last) = (self.bodies.len(), header.sequence_last(body));
        self.bodies.extend_from_slice(body);
        self.rows.push(Row { arrival, stream, header, last, body_begin, body_end: self.bodies.len() });
    }

    /// The rows that it still takes.
    pub fn room(&self) -> usize {
        if self.bodies.len() < BATCH_BODY_BYTES { BATCH_ROWS - self.rows.len() } else { 0 }
    }

    pub fn body(&self, row: &Row) -> &[u8] {
        &self.bodies[row.body_begin..row.body_end]
    }
}

/// The columns of a table.
pub struct Table {
    pub schema: SchemaRef,
    keys: Arc<StringArray>,
    /// Order, types and bodies are those of `sluice store export`.
    as_export: bool,
    store: PathBuf,
    /// Read at the first gap. It covers the whole store, because a fill can lie outside the selection.
    held: OnceLock<Result<Held, StoreError>>,
}

impl Table {
    pub fn new(store: PathBuf, keys: &[String], as_export: bool) -> Table {
        let time = || DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into()));
        let names = |key| match as_export {
            true => DataType::Utf8,
            false => DataType::Dictionary(Box::new(key), Box::new(DataType::Utf8)),
        };
        let mut fields = vec![
            Field::new("arrival", DataType::Int64, false),
            Field::new("stream", names(DataType::Int32), false),
            Field::new("kind", names(DataType::Int8), false),
            Field::new("side", names(DataType::Int8), false),
            Field::new("flags", if as_export { DataType::Int32 } else { DataType::UInt16 }, false),
            Field::new("sequence", DataType::Int64, false),
            Field::new("capture_ns", time(), false),
            Field::new("send_ns", time(), true),
            Field::new("body", DataType::Binary, false),
            Field::new("capture_unix_ns", DataType::Int64, false),
            Field::new("send_unix_ns", DataType::Int64, false),
        ];
        fields.insert(last_column(as_export), Field::new("last", DataType::Int64, false));
        fields.extend((!as_export).then(|| Field::new("filled", DataType::Boolean, false)));
        let keys = Arc::new(StringArray::from_iter_values(keys));
        Table { schema: Arc::new(Schema::new(fields)), keys, as_export, store, held: OnceLock::new() }
    }

    pub fn batch(&self, part: &Rows) -> Result<RecordBatch, ArrowError> {
        let rows = || part.rows.iter();
        let numbers = |of: fn(&Row) -> i64| -> ArrayRef { Arc::new(Int64Array::from_iter_values(rows().map(of))) };
        let capture = TimestampNanosecondArray::from_iter_values(rows().map(|row| row.header.capture_ns));
        let send: TimestampNanosecondArray = rows().map(|row| send_time(row.header.send_ns)).collect();
        let mut bodies = BinaryBuilder::with_capacity(part.rows.len(), part.bodies.len());
        for row in rows() {
            bodies.append_value(if self.as_export || row.is_data() { part.body(row) } else { &[] });
        }
        let mut columns = vec![numbers(|row| row.arrival as i64)];
        columns.extend(if self.as_export { self.as_texts(&part.rows) } else { self.as_dictionaries(&part.rows)? });
        columns.extend([
            numbers(|row| row.header.sequence as i64),
            Arc::new(capture.with_timezone("UTC")),
            Arc::new(send.with_timezone("UTC")),
            Arc::new(bodies.finish()),
            numbers(|row| row.header.capture_ns),
            numbers(|row| send_time(row.header.send_ns).unwrap_or(0)),
        ]);
        columns.insert(last_column(self.as_export), numbers(|row| row.last as i64));
        if !self.as_export {
            let filled = rows().map(|row| self.is_filled(row)).collect::<Result<Vec<bool>, _>>()?;
            columns.push(Arc::new(BooleanArray::from(filled)));
        }
        RecordBatch::try_new(self.schema.clone(), columns)
    }

    /// Whether the row records a loss, and the store has all of its messages by now.
    fn is_filled(&self, row: &Row) -> Result<bool, ArrowError> {
        if !matches!(row.header.kind, RecordKind::Gap | RecordKind::Lost) {
            return Ok(false);
        }
        match self.held.get_or_init(|| Held::read(&self.store)) {
            Ok(held) => Ok(held.contains(self.keys.value(row.stream), row.header.sequence, row.last)),
            Err(error) => Err(ArrowError::ExternalError(error.to_string().into())),
        }
    }

    /// `stream`, `kind`, `side` and `flags` of an export.
    fn as_texts(&self, rows: &[Row]) -> [ArrayRef; 4] {
        [
            Arc::new(StringArray::from_iter_values(rows.iter().map(|row| self.keys.value(row.stream)))),
            Arc::new(StringArray::from_iter_values(rows.iter().map(|row| KINDS[row.header.kind as usize]))),
            Arc::new(StringArray::from_iter_values(rows.iter().map(|row| side_name(row.header.side.0)))),
            Arc::new(Int32Array::from_iter_values(rows.iter().map(|row| i32::from(row.header.shown_flags())))),
        ]
    }

    /// `stream`, `kind`, `side` and `flags` with their small types.
    fn as_dictionaries(&self, rows: &[Row]) -> Result<[ArrayRef; 4], ArrowError> {
        let small = |of: fn(&Row) -> i8, names: &[&str]| {
            let numbers = arrow_array::Int8Array::from_iter_values(rows.iter().map(of));
            DictionaryArray::<Int8Type>::try_new(numbers, Arc::new(StringArray::from_iter_values(names)))
        };
        let streams = Int32Array::from_iter_values(rows.iter().map(|row| row.stream as i32));
        Ok([
            Arc::new(DictionaryArray::<Int32Type>::try_new(streams, self.keys.clone())?),
            Arc::new(small(|row| row.header.kind as i8, &KINDS)?),
            Arc::new(small(|row| row.header.side.0 as i8, &SIDES)?),
            Arc::new(UInt16Array::from_iter_values(rows.iter().map(|row| row.header.shown_flags()))),
        ])
    }
}

/// The place of the column `last`. An export got it later, so it is behind `body` there.
fn last_column(as_export: bool) -> usize {
    if as_export { 9 } else { 6 }
}
