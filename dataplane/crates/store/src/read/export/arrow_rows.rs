//! Arrow IPC, as a stream and as a file: one row for each record.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;

use arrow_array::RecordBatch;
use arrow_ipc::reader::{FileReader, StreamReader};
use arrow_ipc::writer::{FileWriter, StreamWriter};
use arrow_schema::ArrowError;

use super::columns::{ColumnRows, Texts, failed};
use crate::StoreError;

pub(super) fn stream<W: Write>(writer: W, path: &Path) -> Result<ColumnRows<StreamWriter<W>>, StoreError> {
    ColumnRows::new(path, Texts::Plain, |schema| StreamWriter::try_new(writer, &schema))
}

pub(super) fn file<W: Write>(writer: W, path: &Path) -> Result<ColumnRows<FileWriter<W>>, StoreError> {
    ColumnRows::new(path, Texts::Plain, |schema| FileWriter::try_new(writer, &schema))
}

/// Reads a stream back, every batch.
pub(super) fn count_stream(content: impl BufRead, path: &Path) -> Result<u64, StoreError> {
    count(StreamReader::try_new(content, None).map_err(|error| failed("read back", path, error))?, path)
}

/// Reads a file back, every batch.
pub(super) fn count_file(path: &Path) -> Result<u64, StoreError> {
    let file = File::open(path).map_err(|source| StoreError::io("read back", path, source))?;
    count(FileReader::try_new(BufReader::new(file), None).map_err(|error| failed("read back", path, error))?, path)
}

fn count(batches: impl Iterator<Item = Result<RecordBatch, ArrowError>>, path: &Path) -> Result<u64, StoreError> {
    let mut rows = 0;
    for batch in batches {
        rows += batch.map_err(|error| failed("read back", path, error))?.num_rows() as u64;
    }
    Ok(rows)
}
