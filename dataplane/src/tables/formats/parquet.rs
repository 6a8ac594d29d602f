//! Tables as Parquet. Any thread can encode a row group, and one thread then adds it to the file.

use std::io::{self, Write};

use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::{
    ArrowColumnChunk, ArrowColumnWriter, ArrowRowGroupWriterFactory, ArrowWriterOptions, compute_leaves,
};
use parquet::basic::{Compression, Encoding, ZstdLevel};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{ColumnDescPtr, ColumnPath};

use super::arrow::Form;
use super::labels::Labels;
use crate::tables::cells::{Cells, Rows, Values};
use crate::tables::columns::{Column, Role, Table, Type};

/// Rows of a page. Engines skip row groups, not pages, and large pages compress better.
const PAGE_ROWS: usize = 64 * 1024;

fn compression() -> Compression {
    Compression::ZSTD(ZstdLevel::try_new(1).expect("1 is a zstd level"))
}

/// A row group that takes more rows.
pub(crate) struct OpenGroup {
    schema: arrow_schema::SchemaRef,
    /// For each column of the file. A struct has several.
    leaves: Vec<Leaf>,
}

enum Leaf {
    Library(Box<ArrowColumnWriter>),
    Labels(Labels),
}

impl OpenGroup {
    /// The first rows decide how symbols are stored.
    pub fn new(table: &Table, first: Vec<Rows>) -> io::Result<OpenGroup> {
        let is_list = |place: usize| first.first().is_some_and(|rows| is_sorted_list(&rows.cells[place]));
        let list = table.columns.iter().position(|column| column.role == Role::Symbol).filter(|place| is_list(*place));
        let (file, factory) = open(table, io::sink(), list)?;
        let is_label =
            |name: &str| table.columns.iter().any(|column| column.role == Role::Label && column.name == name);
        let leaf = |(writer, column): (ArrowColumnWriter, &ColumnDescPtr)| match is_label(column.name()) {
            true => Leaf::Labels(Labels::new(column.clone())),
            false => Leaf::Library(Box::new(writer)),
        };
        let writers = factory.create_column_writers(0).map_err(io_error)?;
        let leaves = writers.into_iter().zip(file.schema_descr().columns()).map(leaf).collect();
        let mut group = OpenGroup { schema: Form::Parquet.schema(table), leaves };
        first.into_iter().try_for_each(|rows| group.add(table, rows))?;
        Ok(group)
    }

    pub fn add(&mut self, table: &Table, rows: Rows) -> io::Result<()> {
        let mut leaves = self.leaves.iter_mut().peekable();
        for ((column, field), cells) in table.columns.iter().zip(self.schema.fields()).zip(rows.cells) {
            if let Some(Leaf::Labels(labels)) = leaves.next_if(|leaf| matches!(leaf, Leaf::Labels(..))) {
                cells.runs().for_each(|(label, rows)| labels.add(label, rows));
                continue;
            }
            for values in compute_leaves(field, &Form::Parquet.array(column, cells)).map_err(io_error)? {
                let Some(Leaf::Library(writer)) = leaves.next() else { unreachable!("a writer for each column") };
                writer.write(&values).map_err(io_error)?;
            }
        }
        Ok(())
    }

    pub fn close(self) -> io::Result<Group> {
        let close = |leaf| match leaf {
            Leaf::Library(writer) => writer.close().map(Chunk::Library),
            Leaf::Labels(labels) => labels.close(compression()).map(Chunk::Labels),
        };
        self.leaves.into_iter().map(close).collect::<Result<_, _>>().map(Group).map_err(io_error)
    }
}

/// Whether nearly all texts rise, as in the directory of a morning. Their common beginnings then save more than a dictionary.
fn is_sorted_list(cells: &Cells) -> bool {
    let Values::Bytes { ends, bytes } = &cells.values else { return false };
    let text = |from: i32, to: i32| &bytes[from as usize..to as usize];
    let rising = ends.windows(3).filter(|ends| text(ends[0], ends[1]) < text(ends[1], ends[2])).count();
    4 * rising > 3 * cells.len()
}

/// An encoded row group.
pub(crate) struct Group(Vec<Chunk>);

enum Chunk {
    Library(ArrowColumnChunk),
    Labels((Bytes, ColumnCloseResult)),
}

pub(crate) struct ParquetFile<W: Write + Send>(SerializedFileWriter<W>);

impl<W: Write + Send> ParquetFile<W> {
    pub fn new(table: &Table, out: W) -> io::Result<ParquetFile<W>> {
        open(table, out, None).map(|(file, _)| ParquetFile(file))
    }

    pub fn add(&mut self, group: Group) -> io::Result<()> {
        let mut writer = self.0.next_row_group().map_err(io_error)?;
        let append = |chunk| match chunk {
            Chunk::Library(chunk) => chunk.append_to_row_group(&mut writer),
            Chunk::Labels((bytes, description)) => writer.append_column(&bytes, description),
        };
        group.0.into_iter().try_for_each(append).map_err(io_error)?;
        writer.close().map(drop).map_err(io_error)
    }

    pub fn finish(self) -> io::Result<W> {
        self.0.into_inner().map_err(io_error)
    }
}

/// `sorted` is the place of a column for [`is_sorted_list`].
fn open<W: Write + Send>(
    table: &Table,
    out: W,
    sorted: Option<usize>,
) -> io::Result<(SerializedFileWriter<W>, ArrowRowGroupWriterFactory)> {
    let common = WriterProperties::builder()
        .set_compression(compression())
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_offset_index_disabled(true)
        .set_write_batch_size(8 * 1024)
        .set_data_page_row_count_limit(PAGE_ROWS);
    let mut properties = with_encodings(common, &table.columns, &[]);
    if let Some(path) = sorted.map(|place| ColumnPath::from(table.columns[place].name.as_str())) {
        properties = properties
            .set_column_dictionary_enabled(path.clone(), false)
            .set_column_encoding(path, Encoding::DELTA_BYTE_ARRAY);
    }
    let options = ArrowWriterOptions::new()
        .with_properties(properties.build())
        .with_schema_root(table.name.clone())
        .with_skip_arrow_metadata(true);
    let writer = ArrowWriter::try_new_with_options(out, Form::Parquet.schema(table), options);
    writer.and_then(ArrowWriter::into_serialized_writer).map_err(io_error)
}

/// Rising numbers are stored as differences. Other values repeat, so they have a dictionary.
fn with_encodings(
    mut properties: WriterPropertiesBuilder,
    columns: &[Column],
    above: &[String],
) -> WriterPropertiesBuilder {
    for column in columns {
        let mut names = [above, std::slice::from_ref(&column.name)].concat();
        let path = ColumnPath::new(names.clone());
        properties = match (&column.kind, column.role) {
            (Type::Struct(members), _) => with_encodings(properties, members, &names),
            (Type::List(members), _) => {
                names.extend(["list".into(), "element".into()]);
                with_encodings(properties, members, &names)
            }
            (Type::Int32 | Type::Int64 | Type::Time, Role::Rising) => properties
                .set_column_dictionary_enabled(path.clone(), false)
                .set_column_encoding(path, Encoding::DELTA_BINARY_PACKED),
            (Type::Bytes, _) => properties
                .set_column_dictionary_enabled(path.clone(), false)
                .set_column_statistics_enabled(path, EnabledStatistics::None),
            // Each row group has nearly all values, so their limits would exclude none.
            (Type::Text, _) => properties.set_column_statistics_enabled(path, EnabledStatistics::None),
            _ => properties,
        };
    }
    properties
}

/// Keeps the system's own errors, which the library would turn into text.
fn io_error(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(source) => source.downcast().map_or_else(io::Error::other, |source| *source),
        error => io::Error::other(error),
    }
}
