//! Parquet: one row for each record.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread;

use arrow_array::{RecordBatch, RecordBatchWriter};
use arrow_schema::{ArrowError, DataType, Field, Schema};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::arrow::arrow_writer::{ArrowColumnWriter, ArrowRowGroupWriterFactory, ArrowWriterOptions, compute_leaves};
use parquet::basic::{Compression, Encoding, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use sluice_base::sys::process::signal;

use super::columns::{ColumnRows, Texts};
use crate::StoreError;

/// Rows of a row group: about 16 MiB of feed messages, small enough to hold in memory.
const GROUP_ROWS: usize = 256 * 1024;
/// A row group with this many bytes is written earlier, because raw frames are large.
const GROUP_BYTES: usize = 64 * 1024 * 1024;
/// Columns whose numbers rise in small steps. Their differences take less space and time than a dictionary.
const RISING: [&str; 7] = ["arrival", "sequence", "capture_ns", "send_ns", "last", "capture_unix_ns", "send_unix_ns"];
/// Rows that are read back at once. Raw frames are large.
const READ_ROWS: usize = 1024;

/// Encodes the columns of each batch on two threads.
pub(super) struct ParquetWriter<W: Write> {
    file: SerializedFileWriter<W>,
    groups: ArrowRowGroupWriterFactory,
    /// The open row group; empty if there is none.
    columns: Vec<ArrowColumnWriter>,
    rows: usize,
}

impl<W: Write + Send> ParquetWriter<W> {
    fn add(&mut self, batch: &RecordBatch) -> Result<(), ParquetError> {
        if self.columns.is_empty() {
            self.columns = self.groups.create_column_writers(self.file.flushed_row_groups().len())?;
        }
        let columns = self.columns.iter_mut().zip(batch.schema_ref().fields()).zip(batch.columns());
        // The bodies take longest, and are near the end.
        on_two_threads(columns.rev(), |((column, field), values)| {
            compute_leaves(field, values)?.iter().try_for_each(|leaf| column.write(leaf))
        })?;
        self.rows += batch.num_rows();
        let bytes: usize = self.columns.iter().map(ArrowColumnWriter::get_estimated_total_bytes).sum();
        if self.rows >= GROUP_ROWS || bytes >= GROUP_BYTES { self.end_group() } else { Ok(()) }
    }

    fn end_group(&mut self) -> Result<(), ParquetError> {
        if std::mem::take(&mut self.rows) == 0 {
            return Ok(());
        }
        let mut group = self.file.next_row_group()?;
        self.columns.drain(..).try_for_each(|column| column.close()?.append_to_row_group(&mut group))?;
        group.close().map(drop)
    }
}

impl<W: Write + Send> RecordBatchWriter for ParquetWriter<W> {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        self.add(batch).map_err(arrow_error)
    }

    fn close(mut self) -> Result<(), ArrowError> {
        self.end_group().and_then(|()| self.file.close()).map(drop).map_err(arrow_error)
    }
}

/// Does `work` for each job, and returns the results in any order. If the host refuses a second thread, the caller does all.
fn on_two_threads<J, R: Send>(
    jobs: impl Iterator<Item = J> + Send,
    work: impl Fn(J) -> Result<R, ParquetError> + Sync,
) -> Result<Vec<R>, ParquetError> {
    let jobs = Mutex::new(jobs);
    let next = || jobs.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run = || std::iter::from_fn(next).map(&work).collect::<Result<Vec<R>, ParquetError>>();
    thread::scope(|scope| {
        let second = signal::shielded(|| thread::Builder::new().name("sluice-parquet".into()).spawn_scoped(scope, run));
        let mut results = run()?;
        if let Ok(second) = second {
            results.extend(second.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(results)
    })
}

/// Keeps the system's own errors, which the library would turn into text.
fn arrow_error(error: ParquetError) -> ArrowError {
    match error {
        ParquetError::External(source) => ArrowError::ExternalError(source),
        error => error.into(),
    }
}

pub(super) fn rows<W: Write + Send>(writer: W, path: &Path) -> Result<ColumnRows<ParquetWriter<W>>, StoreError> {
    let level = ZstdLevel::try_new(1).expect("1 is a zstd level");
    // Bodies hardly repeat, and no query compares them.
    let common = WriterProperties::builder()
        .set_compression(Compression::ZSTD(level))
        .set_column_dictionary_enabled("body".into(), false)
        .set_column_statistics_enabled("body".into(), EnabledStatistics::None);
    let properties = RISING.into_iter().fold(common, |properties, name| {
        properties
            .set_column_dictionary_enabled(name.into(), false)
            .set_column_encoding(name.into(), Encoding::DELTA_BINARY_PACKED)
    });
    let options = ArrowWriterOptions::new()
        .with_properties(properties.build())
        .with_schema_root("store".into())
        .with_skip_arrow_metadata(true);
    ColumnRows::new(path, Texts::Dictionary, |schema| {
        let opened =
            ArrowWriter::try_new_with_options(writer, schema, options).and_then(ArrowWriter::into_serialized_writer);
        opened.map(|(file, groups)| ParquetWriter { file, groups, columns: Vec::new(), rows: 0 }).map_err(arrow_error)
    })
}

/// Lets a reader leave texts and bytes in their pages. It checks them as it would check copies.
fn with_views(metadata: ArrowReaderMetadata) -> Result<ArrowReaderMetadata, ParquetError> {
    let schema = metadata.schema();
    let fields = schema.fields().iter().map(|field| {
        Field::clone(field).with_data_type(match field.data_type() {
            DataType::Utf8 => DataType::Utf8View,
            DataType::Binary => DataType::BinaryView,
            other => other.clone(),
        })
    });
    let schema = Schema::new_with_metadata(fields.collect::<Vec<_>>(), schema.metadata().clone());
    ArrowReaderMetadata::try_new(metadata.metadata().clone(), ArrowReaderOptions::new().with_schema(schema.into()))
}

/// Reads a Parquet export back, every column of every row.
pub(super) fn count(path: &Path) -> Result<u64, StoreError> {
    let failed = |error| super::columns::failed("read back", path, arrow_error(error));
    let file = File::open(path).map_err(|source| StoreError::io("read back", path, source))?;
    let metadata = ArrowReaderMetadata::load(&file, ArrowReaderOptions::new()).and_then(with_views).map_err(failed)?;
    let rows = on_two_threads(0..metadata.metadata().num_row_groups(), |group| {
        // Each thread needs its own position in the file.
        let reader = ParquetRecordBatchReaderBuilder::new_with_metadata(File::open(path)?, metadata.clone());
        let batches = reader.with_row_groups(vec![group]).with_batch_size(READ_ROWS).build()?;
        batches.map(|batch| Ok(batch?.num_rows() as u64)).sum::<Result<u64, ParquetError>>()
    });
    Ok(rows.map_err(failed)?.into_iter().sum())
}
