//! Writes the rows of an answer in one of the formats.

use std::io::{self, Write};

#[cfg(feature = "parquet")]
use arrow_ipc::writer::{FileWriter, StreamWriter};

use super::lines::{self, LineFormat};
#[cfg(feature = "parquet")]
use super::{encoder::Encoder, parquet::ParquetFile};
use crate::tables::TableAnswer;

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
    #[cfg(feature = "parquet")]
    Parquet(Box<ParquetFile<W>>, Encoder),
    #[cfg(feature = "parquet")]
    Arrow(Box<StreamWriter<W>>),
    #[cfg(feature = "parquet")]
    ArrowFile(Box<FileWriter<W>>),
}

impl<W: Write + Send> TableOutput<W> {
    pub fn new(format: TableFormat, answer: &mut TableAnswer, out: W) -> io::Result<TableOutput<W>> {
        if !matches!(format, TableFormat::Arrow | TableFormat::ArrowFile) {
            answer.use_small_batches();
        }

        Ok(match format {
            TableFormat::Csv => {
                let names: Vec<&str> = answer.table().columns.iter().map(|column| column.name.as_str()).collect();
                TableOutput::Text(out, format!("{}\n", names.join(",")).into(), LineFormat::Csv)
            }
            TableFormat::Jsonl { as_text } => TableOutput::Text(out, Vec::new(), LineFormat::Json { as_text }),
            #[cfg(feature = "parquet")]
            TableFormat::Parquet => TableOutput::Parquet(
                Box::new(ParquetFile::new(answer.table(), out)?),
                Encoder::start(answer.table().clone())?,
            ),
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
            TableOutput::Parquet(file, encoder) => {
                encoder.add(answer.take_rows()).try_for_each(|group| file.add(group?))
            }
            #[cfg(feature = "parquet")]
            TableOutput::Arrow(writer) => writer.write(&answer.take_batch()).map_err(io_error),
            #[cfg(feature = "parquet")]
            TableOutput::ArrowFile(writer) => writer.write(&answer.take_batch()).map_err(io_error),
        }
    }

    pub fn finish(self) -> io::Result<()> {
        let mut out = match self {
            TableOutput::Text(mut out, lines, _) => out.write_all(&lines).map(|()| out)?,
            #[cfg(feature = "parquet")]
            TableOutput::Parquet(mut file, encoder) => {
                encoder.finish().try_for_each(|group| file.add(group?))?;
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
fn io_error(error: arrow_schema::ArrowError) -> io::Error {
    match error {
        arrow_schema::ArrowError::IoError(_, source) => source,
        error => io::Error::other(error),
    }
}
