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
use super::dictionary::DictionaryColumn;
use crate::tables::cells::{Cells, Rows, Values};
use crate::tables::columns::{Column, Role, Table, Type};

/// Rows of a page. Engines skip row groups, not pages, and large pages compress better.
const PAGE_ROWS: usize = 64 * 1024;

const ZSTD_LEVEL: i32 = 1;

fn compression() -> Compression {
    Compression::ZSTD(ZstdLevel::try_new(ZSTD_LEVEL).expect("a zstd level"))
}

/// A row group that takes more rows.
pub(crate) struct OpenGroup {
    schema: arrow_schema::SchemaRef,
    /// For each column of the file. A struct has several.
    leaves: Vec<Leaf>,
}

enum Leaf {
    Library(Box<ArrowColumnWriter>),
    Dictionary(Box<DictionaryColumn>),
}

impl OpenGroup {
    /// The first rows decide how symbols are stored.
    pub fn new(table: &Table, first: Vec<Rows>) -> io::Result<OpenGroup> {
        let is_list = |place: usize| first.first().is_some_and(|rows| is_sorted_list(&rows.cells[place]));
        let list = table.columns.iter().position(|column| column.role == Role::Symbol).filter(|place| is_list(*place));
        let (file, factory) = open(table, io::sink(), list)?;
        let own: Vec<&str> = own_columns(table, list).map(|column| column.name.as_str()).collect();
        let leaf = |(writer, column): (ArrowColumnWriter, &ColumnDescPtr)| match column.path().parts() {
            [name] if own.contains(&name.as_str()) => Leaf::Dictionary(Box::new(DictionaryColumn::new(column.clone()))),
            _ => Leaf::Library(Box::new(writer)),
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
            if let Some(Leaf::Dictionary(own)) = leaves.next_if(|leaf| matches!(leaf, Leaf::Dictionary(..))) {
                own.add(&cells);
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
        let mut zstd = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
        let close = |leaf| match leaf {
            Leaf::Library(writer) => writer.close().map(Chunk::Library),
            Leaf::Dictionary(own) => own.close(compression(), &mut zstd).map(Chunk::Dictionary),
        };
        self.leaves.into_iter().map(close).collect::<Result<_, _>>().map(Group).map_err(io_error)
    }
}

/// The columns that [`DictionaryColumn`] writes. `sorted` is the place of a column for [`is_sorted_list`].
fn own_columns(table: &Table, sorted: Option<usize>) -> impl Iterator<Item = &Column> {
    let is_own = |column: &Column| {
        !matches!(column.role, Role::Rising | Role::Hash) && (column.kind.is_short() || column.kind == Type::Text)
    };
    let others = table.columns.iter().enumerate().filter(move |(place, _)| Some(*place) != sorted);
    others.map(|(_, column)| column).filter(move |column| is_own(column))
}

/// Whether nearly all texts rise, as in the directory of a morning. Their common beginnings then save more than a dictionary.
fn is_sorted_list(cells: &Cells) -> bool {
    let Values::Bytes { ends, bytes } = &cells.values else { return false };
    let text = |from: i32, to: i32| &bytes[from as usize..to as usize];
    let rising = ends.windows(3).filter(|ends| text(ends[0], ends[1]) < text(ends[1], ends[2])).count();
    4 * rising > 3 * cells.len()
}

/// An encoded row group.
pub struct Group(Vec<Chunk>);

enum Chunk {
    Library(ArrowColumnChunk),
    Dictionary((Bytes, ColumnCloseResult)),
}

pub struct ParquetFile<W: Write + Send>(SerializedFileWriter<W>);

impl<W: Write + Send> ParquetFile<W> {
    pub fn new(table: &Table, out: W) -> io::Result<ParquetFile<W>> {
        open(table, out, None).map(|(file, _)| ParquetFile(file))
    }

    pub fn add(&mut self, group: Group) -> io::Result<()> {
        let mut writer = self.0.next_row_group().map_err(io_error)?;
        let append = |chunk| match chunk {
            Chunk::Library(chunk) => chunk.append_to_row_group(&mut writer),
            Chunk::Dictionary((bytes, description)) => writer.append_column(&bytes, description),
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
    // The library's writers of these columns are never used, and each would prepare zstd.
    for column in own_columns(table, sorted) {
        properties = properties.set_column_compression(column.name.as_str().into(), Compression::UNCOMPRESSED);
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
            (_, Role::Hash) => properties
                .set_column_dictionary_enabled(path.clone(), false)
                .set_column_compression(path.clone(), Compression::UNCOMPRESSED)
                .set_column_statistics_enabled(path, EnabledStatistics::None),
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

#[cfg(test)]
mod tests {
    use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
    use parquet::file::statistics::Statistics;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Batches with up to `kinds` values, in runs of any length. One of `kinds` is a null.
    fn batches(table: &Table, kinds: u32, sizes: &[usize]) -> Vec<Rows> {
        let (mut random, mut kind) = (rand_pcg::Pcg64Mcg::seed_from_u64(kinds.into()), 0);
        let batch = |size: &usize| {
            let (mut rows, change) = (Rows::new(table), random.random_range(1..=20));
            for _ in 0..*size {
                if random.random_range(0..20) < change {
                    kind = random.random_range(0..kinds);
                }
                let (text, number) = (format!("{:\0<1$}", kind / 11, kind as usize % 11), i64::from(kind) - 40);
                let [label, short, long, price, texts] = &mut rows.cells[..] else { unreachable!("five columns") };
                label.push_label(text.as_bytes(), 1);
                for (cells, number) in [(short, number), (long, number << 40), (price, number * 25)] {
                    cells.push_option((kind > 0).then_some(number));
                }
                match kind {
                    0 => texts.push_null(),
                    1 => texts.push_bytes(b""),
                    _ => texts.push_bytes(text.as_bytes()),
                }
            }
            rows
        };
        sizes.iter().map(batch).collect()
    }

    #[test]
    #[ignore = "slow"]
    fn the_library_reads_the_values_and_the_limits_of_own_columns() {
        let columns = vec![
            Column::new("label", Type::Text, Role::Label),
            Column::new("short", Type::Int32, Role::None),
            Column::new("long", Type::Int64, Role::None),
            Column::new("price", Type::Decimal { digits: 18, scale: 4 }, Role::None),
            Column::new("text", Type::Text, Role::None),
        ];
        let table = Table { name: "t".into(), columns };
        let small = [1, 2, 3, 9, 300].into_iter().flat_map(|kinds| [(kinds, vec![1]), (kinds, vec![7, 9, 505, 2_048])]);
        for (kinds, sizes) in small.chain([(1 << 20, vec![8_000; 20])]) {
            let mut file = ParquetFile::new(&table, Vec::new()).expect("a file");
            let group = OpenGroup::new(&table, batches(&table, kinds, &sizes)).and_then(OpenGroup::close);
            file.add(group.expect("encoded")).expect("added");
            let reader = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(file.finish().expect("written")));
            let reader = reader.expect("Parquet").with_batch_size(sizes.iter().sum());
            let limits = reader.metadata().row_group(0).column(2).statistics().cloned();
            let all = reader.build().expect("a reader").next().expect("a batch").expect("rows");
            let mut at = 0;
            for rows in batches(&table, kinds, &sizes) {
                let wanted = Form::Common.batch(&table, rows);
                assert!(all.slice(at, wanted.num_rows()).columns() == wanted.columns(), "{kinds} kinds, from row {at}");
                at += wanted.num_rows();
            }
            let longs: &arrow_array::Int64Array = all["long"].as_any().downcast_ref().expect("numbers");
            let Some(Statistics::Int64(limits)) = limits else { panic!("no limits") };
            let nulls = longs.iter().filter(Option::is_none).count() as u64;
            assert_eq!(
                (limits.min_opt().copied(), limits.max_opt().copied(), limits.null_count_opt()),
                (longs.iter().flatten().min(), longs.iter().flatten().max(), Some(nulls))
            );
        }
    }
}
