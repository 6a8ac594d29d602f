//! Rows in memory, column by column, and their values.

use std::ops::Range;

use super::columns::{Column, Role, Table, Type};

/// The values of one column. A null has a place in `values` too.
#[derive(Debug)]
pub(crate) struct Cells {
    /// The rows that are null, in order.
    pub nulls: Vec<u32>,
    pub values: Values,
}

#[derive(Debug)]
pub(crate) enum Values {
    Short(Vec<i64>),
    Wide(Vec<i128>),
    Floats(Vec<f64>),
    /// `ends` begins with 0.
    Bytes {
        ends: Vec<i32>,
        bytes: Vec<u8>,
    },
    /// For each run of rows with one label: the row behind it, and the label's place in `bytes`. A number has four, little-endian.
    /// A null has the empty label. Only text can be null.
    Runs {
        runs: Vec<(u32, Range<usize>)>,
        bytes: Vec<u8>,
    },
    Struct {
        rows: usize,
        members: Vec<Cells>,
    },
    List {
        ends: Vec<i32>,
        members: Vec<Cells>,
    },
}

impl Cells {
    /// With memory for this many rows.
    fn new(column: &Column, rows: usize) -> Cells {
        let members = || column.members().iter().map(|member| Cells::new(member, rows)).collect();
        let ends = || {
            let mut ends = Vec::with_capacity(rows + 1);
            ends.push(0);
            ends
        };
        let values = match column.kind {
            _ if column.role == Role::Label => Values::Runs { runs: Vec::new(), bytes: Vec::new() },
            _ if column.kind.is_short() => Values::Short(Vec::with_capacity(rows)),
            Type::Int32 | Type::Int64 | Type::Time | Type::Date | Type::Decimal { .. } => {
                Values::Wide(Vec::with_capacity(rows))
            }
            Type::Float => Values::Floats(Vec::with_capacity(rows)),
            Type::Text | Type::Bytes => Values::Bytes { ends: ends(), bytes: Vec::with_capacity(8 * rows) },
            Type::Struct(_) => Values::Struct { rows: 0, members: members() },
            Type::List(_) => Values::List { ends: ends(), members: members() },
        };
        Cells { nulls: Vec::new(), values }
    }

    #[inline(always)]
    pub fn len(&self) -> usize {
        match &self.values {
            Values::Short(values) => values.len(),
            Values::Wide(values) => values.len(),
            Values::Floats(values) => values.len(),
            Values::Bytes { ends, .. } | Values::List { ends, .. } => ends.len() - 1,
            Values::Runs { runs, .. } => runs.last().map_or(0, |(end, _)| *end as usize),
            Values::Struct { rows, .. } => *rows,
        }
    }

    /// About the memory of its values.
    fn bytes(&self) -> usize {
        let inner = match &self.values {
            Values::Bytes { bytes, .. } => bytes.len(),
            Values::Struct { members, .. } | Values::List { members, .. } => members.iter().map(Cells::bytes).sum(),
            // Arrow has the text in each row.
            Values::Runs { runs, .. } => runs.first().map_or(0, |(_, label)| label.len()) * self.len(),
            Values::Wide(values) => 8 * values.len(),
            Values::Short(_) | Values::Floats(_) => 0,
        };
        inner + 8 * self.len() + 4 * self.nulls.len()
    }

    /// Removes the rows, and keeps the memory.
    fn clear(&mut self) {
        self.nulls.clear();
        match &mut self.values {
            Values::Short(values) => values.clear(),
            Values::Wide(values) => values.clear(),
            Values::Floats(values) => values.clear(),
            Values::Bytes { ends, bytes } => _ = (ends.truncate(1), bytes.clear()),
            Values::Runs { runs, bytes } => _ = (runs.clear(), bytes.clear()),
            Values::Struct { rows, members } => _ = (*rows = 0, members.iter_mut().for_each(Cells::clear)),
            Values::List { ends, members } => _ = (ends.truncate(1), members.iter_mut().for_each(Cells::clear)),
        }
    }

    #[inline(always)]
    pub fn push_null(&mut self) {
        let Values::Short(values) = &mut self.values else { return self.push_nulls(1) };
        self.nulls.push(values.len() as u32);
        values.push(0);
    }

    /// The column's type holds the number.
    #[inline(always)]
    pub fn push_number(&mut self, number: i128) {
        match &mut self.values {
            Values::Short(values) => values.push(number as i64),
            Values::Wide(values) => values.push(number),
            _ => unreachable!("a column of numbers"),
        }
    }

    #[inline(always)]
    pub fn push_option(&mut self, number: Option<impl Into<i128>>) {
        match number {
            Some(number) => self.push_number(number.into()),
            None => self.push_null(),
        }
    }

    #[inline(always)]
    pub fn push_bytes(&mut self, value: &[u8]) {
        let Values::Bytes { ends, bytes } = &mut self.values else { unreachable!("a column of text or bytes") };
        bytes.extend_from_slice(value);
        ends.push(bytes.len() as i32);
    }

    /// Adds to a column of 64-bit numbers.
    #[inline(always)]
    pub(crate) fn extend(&mut self, numbers: impl Iterator<Item = i64>) {
        let Values::Short(values) = &mut self.values else { unreachable!("a column of 64-bit numbers") };
        values.extend(numbers);
    }

    /// Adds to a column of numbers. Each comes with whether its row has a value. No branch depends on that.
    #[inline(always)]
    pub(crate) fn extend_where(&mut self, numbers: impl ExactSizeIterator<Item = (i64, bool)>) {
        let Cells { nulls, values: Values::Short(values) } = self else {
            return numbers.for_each(|(number, has_value)| self.push_option(has_value.then_some(number)));
        };
        let (first, known) = (values.len(), nulls.len());
        nulls.resize(known + numbers.len(), 0);
        values.resize(first + numbers.len(), 0);

        let (free, mut count) = (&mut nulls[known..], 0);
        for ((value, row), (number, has_value)) in values[first..].iter_mut().zip(first as u32..).zip(numbers) {
            *value = number & -i64::from(has_value);
            free[count] = row;
            count += usize::from(!has_value);
        }
        nulls.truncate(known + count);
    }

    /// Adds so many nulls.
    pub(crate) fn push_nulls(&mut self, rows: usize) {
        let first = self.len() as u32;
        self.nulls.extend(first..first + rows as u32);
        match &mut self.values {
            Values::Short(values) => values.resize(values.len() + rows, 0),
            Values::Wide(values) => values.resize(values.len() + rows, 0),
            Values::Floats(values) => values.resize(values.len() + rows, 0.0),
            Values::Bytes { ends, .. } | Values::List { ends, .. } => {
                ends.resize(ends.len() + rows, ends[ends.len() - 1])
            }
            Values::Runs { .. } => self.push_label(&[], rows),
            Values::Struct { rows: all, members } => {
                *all += rows;
                members.iter_mut().for_each(|member| member.push_nulls(rows));
            }
        }
    }

    /// Adds so many rows with one label.
    pub(crate) fn push_label(&mut self, label: &[u8], rows: usize) {
        let Values::Runs { runs, bytes } = &mut self.values else { unreachable!("a column of labels") };
        match runs.last_mut() {
            Some((end, last)) if bytes[last.clone()] == *label => *end += rows as u32,
            last => {
                let end = last.map_or(0, |(end, _)| *end) + rows as u32;
                runs.push((end, bytes.len()..bytes.len() + label.len()));
                bytes.extend_from_slice(label);
            }
        }
    }

    /// The labels of a column, each with its number of rows.
    #[cfg(feature = "arrow")]
    pub fn runs(&self) -> impl Iterator<Item = (&[u8], u32)> {
        let Values::Runs { runs, bytes } = &self.values else { unreachable!("a column of labels") };
        runs.iter().scan(0, |begin, (end, label)| Some((&bytes[label.clone()], end - std::mem::replace(begin, *end))))
    }

    /// Adds the first `length` of eight bytes. A copy of a fixed length needs no call.
    #[inline(always)]
    pub fn push_word(&mut self, word: [u8; 8], length: usize) {
        let Values::Bytes { ends, bytes } = &mut self.values else { unreachable!("a column of text") };
        let end = bytes.len() + length;
        bytes.extend_from_slice(&word);
        bytes.truncate(end);
        ends.push(end as i32);
    }

    /// Text that is not UTF-8 is read as Latin-1, so no byte is lost.
    #[inline(always)]
    pub fn push_text(&mut self, text: &[u8]) {
        if text.is_ascii() || str::from_utf8(text).is_ok() {
            return self.push_bytes(text);
        }
        self.push_bytes(text.iter().map(|byte| char::from(*byte)).collect::<String>().as_bytes());
    }

    pub fn value<'a>(&'a self, column: &'a Column, row: usize) -> Value<'a> {
        let range = |ends: &[i32]| ends[row] as usize..ends[row + 1] as usize;
        let columns = column.members();
        match (&self.values, &column.kind) {
            _ if self.nulls.binary_search(&(row as u32)).is_ok() => Value::Null,
            (Values::Short(values), Type::Time) => Value::Time(values[row]),
            (Values::Short(values), Type::Date) => Value::Date(values[row] as i32),
            (Values::Short(values), Type::Decimal { scale, .. }) => Value::Decimal(values[row].into(), *scale),
            (Values::Short(values), _) => Value::Integer(values[row]),
            (Values::Wide(values), kind) => Value::Decimal(values[row], kind.scale()),
            (Values::Floats(values), _) => Value::Float(values[row]),
            (Values::Bytes { ends, bytes }, Type::Text) => {
                Value::Text(str::from_utf8(&bytes[range(ends)]).expect("text is checked before it is added"))
            }
            (Values::Bytes { ends, bytes }, _) => Value::Bytes(&bytes[range(ends)]),
            (Values::Runs { runs, bytes }, kind) => {
                let (_, label) = &runs[runs.partition_point(|(end, _)| *end as usize <= row)];
                match kind {
                    Type::Int32 => Value::Integer(label_number(&bytes[label.clone()]).into()),
                    _ => Value::Text(str::from_utf8(&bytes[label.clone()]).expect("a label is text")),
                }
            }
            (Values::Struct { members, .. }, _) => Value::Struct(Fields { columns, cells: members, row }),
            (Values::List { ends, members }, _) => Value::List(Entries { columns, cells: members, rows: range(ends) }),
        }
    }
}

pub(super) fn label_number(label: &[u8]) -> i32 {
    i32::from_le_bytes(label.try_into().expect("four bytes"))
}

/// Some rows of one table.
#[derive(Debug)]
pub struct Rows {
    pub(super) cells: Vec<Cells>,
}

impl Rows {
    pub(super) fn new(table: &Table) -> Rows {
        Rows::with_room(table, 0)
    }

    pub(super) fn with_room(table: &Table, rows: usize) -> Rows {
        Rows { cells: table.columns.iter().map(|column| Cells::new(column, rows)).collect() }
    }

    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.cells[0].len()
    }

    /// About their memory.
    pub(super) fn bytes(&self) -> usize {
        self.cells.iter().map(Cells::bytes).sum()
    }

    pub(super) fn clear(&mut self) {
        self.cells.iter_mut().for_each(Cells::clear);
    }

    /// The values of a row, from the column `first` on.
    pub(super) fn fields<'a>(&'a self, table: &'a Table, row: usize, first: usize) -> Fields<'a> {
        Fields { columns: &table.columns[first..], cells: &self.cells[first..], row }
    }
}

/// The value of a field.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Value<'a> {
    /// The field has its null value, or this version of the message lacks it.
    Null,
    /// A whole number, or the bits of a set.
    Integer(i64),
    /// Microseconds since 1970, UTC.
    Time(i64),
    /// Days since 1970.
    Date(i32),
    /// A floating-point number.
    Float(f64),
    /// All digits, and how many of them are after the point: `Decimal(66400, 4)` is 6.64.
    Decimal(i128, u8),
    /// Text without its padding, or the name of an enum's value.
    Text(&'a str),
    /// Data that the schema does not call text.
    Bytes(&'a [u8]),
    /// A composite.
    Struct(Fields<'a>),
    /// A group.
    List(Entries<'a>),
}

/// The names and values of a message, a composite, or one entry of a group.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    pub(super) columns: &'a [Column],
    cells: &'a [Cells],
    row: usize,
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a str, Value<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (column, cells) = (self.columns.split_off_first()?, self.cells.split_off_first()?);
        Some((&column.name, cells.value(column, self.row)))
    }
}

/// The entries of a group.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    columns: &'a [Column],
    cells: &'a [Cells],
    rows: Range<usize>,
}

impl<'a> Iterator for Entries<'a> {
    type Item = Fields<'a>;

    fn next(&mut self) -> Option<Fields<'a>> {
        Some(Fields { columns: self.columns, cells: self.cells, row: self.rows.next()? })
    }
}
