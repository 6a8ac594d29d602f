//! Tables and rows in the types of Arrow.

use std::sync::Arc;

use arrow_array::{
    ArrayRef, BinaryArray, Date32Array, Decimal64Array, Decimal128Array, Float64Array, Int32Array, Int64Array,
    ListArray, RecordBatch, StringArray, StructArray, TimestampMicrosecondArray,
};
use arrow_buffer::{BooleanBufferBuilder, NullBuffer, OffsetBuffer};
use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef, TimeUnit};

use crate::tables::cells::{Cells, Rows, Values, label_number};
use crate::tables::columns::{Column, SHORT_DIGITS, Table, Type, precision};

/// Who gets the arrays.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// Other programs. Many know only decimals of 128 bits.
    Common,
    /// The writer of Parquet, which stores short decimals in 64 bits.
    Parquet,
}

impl Form {
    pub fn schema(self, table: &Table) -> SchemaRef {
        Arc::new(Schema::new(self.fields(&table.columns)))
    }

    /// All can be null, because another version of the message can lack any field.
    fn fields(self, columns: &[Column]) -> Fields {
        columns.iter().map(|column| Field::new(&column.name, self.data_type(&column.kind), true)).collect()
    }

    fn data_type(self, kind: &Type) -> DataType {
        match kind {
            Type::Int32 => DataType::Int32,
            Type::Int64 => DataType::Int64,
            Type::Time => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            Type::Date => DataType::Date32,
            Type::Float => DataType::Float64,
            Type::Decimal { digits: ..=SHORT_DIGITS, scale } if self == Form::Parquet => {
                DataType::Decimal64(SHORT_DIGITS, *scale as i8)
            }
            Type::Decimal { digits, scale } => DataType::Decimal128(precision(*digits), *scale as i8),
            Type::Text => DataType::Utf8,
            Type::Bytes => DataType::Binary,
            Type::Struct(members) => DataType::Struct(self.fields(members)),
            Type::List(members) => DataType::List(Arc::new(self.entry(members))),
        }
    }

    /// The name is that of Parquet's "LogicalTypes.md", "Lists".
    fn entry(self, members: &[Column]) -> Field {
        Field::new("element", DataType::Struct(self.fields(members)), true)
    }

    pub fn batch(self, table: &Table, rows: Rows) -> RecordBatch {
        RecordBatch::try_new(self.schema(table), self.arrays(&table.columns, rows.cells))
            .expect("each row has all columns")
    }

    fn arrays(self, columns: &[Column], cells: Vec<Cells>) -> Vec<ArrayRef> {
        columns.iter().zip(cells).map(|(column, cells)| self.array(column, cells)).collect()
    }

    pub(super) fn array(self, column: &Column, cells: Cells) -> ArrayRef {
        let (rows, kind) = (cells.len(), self.data_type(&column.kind));
        let nulls = match cells.nulls.len() {
            0 => None,
            all if all == rows => Some(NullBuffer::new_null(rows)),
            _ => {
                let mut valid = BooleanBufferBuilder::new(rows);
                valid.append_n(rows, true);
                cells.nulls.iter().for_each(|row| valid.set_bit(*row as usize, false));
                Some(NullBuffer::new(valid.finish()))
            }
        };
        let members = column.members();
        let structs = |cells, nulls| StructArray::new(self.fields(members), self.arrays(members, cells), nulls);
        match (cells.values, &kind) {
            (Values::Short(values), DataType::Int32) => {
                Arc::new(Int32Array::new(values.iter().map(|value| *value as i32).collect(), nulls))
            }
            (Values::Short(values), DataType::Date32) => {
                Arc::new(Date32Array::new(values.iter().map(|value| *value as i32).collect(), nulls))
            }
            (Values::Short(values), DataType::Int64) => Arc::new(Int64Array::new(values.into(), nulls)),
            (Values::Short(values), DataType::Timestamp(..)) => {
                Arc::new(TimestampMicrosecondArray::new(values.into(), nulls).with_data_type(kind))
            }
            (Values::Short(values), DataType::Decimal64(..)) => {
                Arc::new(Decimal64Array::new(values.into(), nulls).with_data_type(kind))
            }
            (Values::Short(values), _) => {
                Arc::new(Decimal128Array::new(values.into_iter().map(i128::from).collect(), nulls).with_data_type(kind))
            }
            (Values::Wide(values), _) => Arc::new(Decimal128Array::new(values.into(), nulls).with_data_type(kind)),
            (Values::Floats(values), _) => Arc::new(Float64Array::new(values.into(), nulls)),
            (Values::Bytes { ends, bytes }, DataType::Utf8) => {
                Arc::new(StringArray::new(OffsetBuffer::new(ends.into()), bytes.into(), nulls))
            }
            (Values::Bytes { ends, bytes }, _) => {
                Arc::new(BinaryArray::new(OffsetBuffer::new(ends.into()), bytes.into(), nulls))
            }
            (values @ Values::Runs { .. }, DataType::Int32) => {
                let runs = Cells { nulls: Vec::new(), values };
                let numbers =
                    runs.runs().flat_map(|(label, rows)| std::iter::repeat_n(label_number(label), rows as usize));
                Arc::new(Int32Array::from_iter_values(numbers))
            }
            (values @ Values::Runs { .. }, _) => {
                let (runs, mut bytes) = (Cells { nulls: Vec::new(), values }, Vec::new());
                runs.runs().for_each(|(label, rows)| (0..rows).for_each(|_| bytes.extend_from_slice(label)));
                let lengths = runs.runs().flat_map(|(label, rows)| std::iter::repeat_n(label.len(), rows as usize));
                Arc::new(StringArray::new(OffsetBuffer::from_lengths(lengths), bytes.into(), nulls))
            }
            (Values::Struct { members, .. }, _) => Arc::new(structs(members, nulls)),
            (Values::List { ends, members: cells }, _) => {
                let (entry, entries) = (Arc::new(self.entry(members)), Arc::new(structs(cells, None)));
                Arc::new(ListArray::new(entry, OffsetBuffer::new(ends.into()), entries, nulls))
            }
        }
    }
}
