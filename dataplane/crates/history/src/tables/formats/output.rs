//! Writes the rows of an answer in one of the formats.

use std::io::{self, Write};
#[cfg(feature = "parquet")]
use std::thread::JoinHandle;

#[cfg(feature = "parquet")]
use arrow_ipc::writer::{FileWriter, StreamWriter};

use super::lines::{self, LineFormat};
#[cfg(feature = "parquet")]
use super::parquet::{Group, OpenGroup, ParquetFile};
use crate::tables::TableAnswer;
#[cfg(feature = "parquet")]
use crate::tables::cells::Rows;

/// Rows are collected for a row group until they have this many bytes in memory.
#[cfg(feature = "parquet")]
const GROUP_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableFormat {
    Csv,
    /// With `as_text`, decimals and 64-bit integers are strings.
    Jsonl {
        as_text: bool,
    },
    Parquet,
    Arrow,
    ArrowFile,
}

/// Without [`TableOutput::finish`], the output has no end.
pub enum TableOutput<W: Write + Send> {
    /// With the lines that wait. The header waits for the first row.
    Text(W, Vec<u8>, LineFormat),
    /// With the rows that wait, and the thread that encodes the row group before them.
    #[cfg(feature = "parquet")]
    Parquet(Box<ParquetFile<W>>, Vec<Rows>, Option<JoinHandle<io::Result<Group>>>),
    #[cfg(feature = "parquet")]
    Arrow(Box<StreamWriter<W>>),
    #[cfg(feature = "parquet")]
    ArrowFile(Box<FileWriter<W>>),
}

impl<W: Write + Send> TableOutput<W> {
    pub fn new(format: TableFormat, answer: &TableAnswer, out: W) -> io::Result<TableOutput<W>> {
        Ok(match format {
            TableFormat::Csv => {
                let names: Vec<&str> = answer.table().columns.iter().map(|column| column.name.as_str()).collect();
                TableOutput::Text(out, format!("{}\n", names.join(",")).into(), LineFormat::Csv)
            }
            TableFormat::Jsonl { as_text } => TableOutput::Text(out, Vec::new(), LineFormat::Json { as_text }),
            #[cfg(feature = "parquet")]
            TableFormat::Parquet => {
                TableOutput::Parquet(Box::new(ParquetFile::new(answer.table(), out)?), Vec::new(), None)
            }
            #[cfg(feature = "parquet")]
            TableFormat::Arrow => {
                TableOutput::Arrow(Box::new(StreamWriter::try_new(out, &answer.arrow_schema()).map_err(io_error)?))
            }
            #[cfg(feature = "parquet")]
            TableFormat::ArrowFile => {
                TableOutput::ArrowFile(Box::new(FileWriter::try_new(out, &answer.arrow_schema()).map_err(io_error)?))
            }
            #[cfg(not(feature = "parquet"))]
            _ => return Err(io::Error::other("this build has no Parquet and no Arrow: build with --features parquet")),
        })
    }

    /// Writes the rows of the answer's last step.
    pub fn write(&mut self, answer: &mut TableAnswer) -> io::Result<()> {
        match self {
            TableOutput::Text(out, waiting, format) => lines::write(out, waiting, answer.batch(), *format),
            #[cfg(feature = "parquet")]
            TableOutput::Parquet(file, waiting, encoding) => {
                waiting.push(answer.take_rows());
                if waiting.iter().map(Rows::bytes).sum::<usize>() < GROUP_BYTES {
                    return Ok(());
                }
                add_encoded(file, encoding.take())?;
                let table = answer.table().clone();
                let rows = std::mem::take(waiting);
                let thread = std::thread::Builder::new().name("sluice-encode".into());
                *encoding = Some(thread.spawn(move || OpenGroup::new(&table, rows)?.close())?);
                Ok(())
            }
            #[cfg(feature = "parquet")]
            TableOutput::Arrow(writer) => writer.write(&answer.take_batch()).map_err(io_error),
            #[cfg(feature = "parquet")]
            TableOutput::ArrowFile(writer) => writer.write(&answer.take_batch()).map_err(io_error),
        }
    }

    pub fn finish(self, _answer: &TableAnswer) -> io::Result<()> {
        let mut out = match self {
            TableOutput::Text(mut out, lines, _) => out.write_all(&lines).map(|()| out)?,
            #[cfg(feature = "parquet")]
            TableOutput::Parquet(mut file, waiting, encoding) => {
                add_encoded(&mut file, encoding)?;
                if !waiting.is_empty() {
                    file.add(OpenGroup::new(_answer.table(), waiting)?.close()?)?;
                }
                file.finish()?
            }
            #[cfg(feature = "parquet")]
            TableOutput::Arrow(writer) => writer.into_inner().map_err(io_error)?,
            #[cfg(feature = "parquet")]
            TableOutput::ArrowFile(writer) => writer.into_inner().map_err(io_error)?,
        };
        out.flush()
    }
}

#[cfg(feature = "parquet")]
fn add_encoded<W: Write + Send>(
    file: &mut ParquetFile<W>,
    thread: Option<JoinHandle<io::Result<Group>>>,
) -> io::Result<()> {
    let Some(thread) = thread else { return Ok(()) };
    file.add(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
}

#[cfg(feature = "parquet")]
fn io_error(error: arrow_schema::ArrowError) -> io::Error {
    match error {
        arrow_schema::ArrowError::IoError(_, source) => source,
        error => io::Error::other(error),
    }
}
