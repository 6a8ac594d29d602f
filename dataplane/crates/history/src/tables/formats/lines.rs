//! Writes a batch of rows as lines of CSV or JSON. It chooses the writer of each column once.

use std::io::{self, Write};

use sluice_feed::rows::text::{is_bare, push_signed};

use super::text::{csv_value, decimal, json_value, push_fraction};
use crate::tables::cells::{Cells, Rows, Values};
use crate::tables::columns::{Column, Table, Type};

/// Lines are written in pieces of about this size.
const TEXT_BYTES: usize = 64 << 10;
const MICROS_PER_SECOND: i64 = 1_000_000;
/// A whole second, as `2018-01-27T13:00:15`.
const SECOND_BYTES: usize = 19;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LineFormat {
    Csv,
    /// With `as_text`, decimals and 64-bit integers are strings.
    Json {
        as_text: bool,
    },
}

/// Appends the lines of `rows` to `lines`, and moves them to `out`.
pub(super) fn write(
    out: &mut dyn Write,
    lines: &mut Vec<u8>,
    (table, rows): (&Table, &Rows),
    format: LineFormat,
) -> io::Result<()> {
    let columns = table.columns.iter().zip(&rows.cells).enumerate();
    let mut writers = Vec::from_iter(columns.map(|(place, (column, cells))| Writer::new(place, column, cells, format)));

    for row in 0..rows.len() {
        if format == LineFormat::Csv {
            for writer in &mut writers {
                writer.push(lines, row, LineFormat::Csv);
                lines.push(b',');
            }
            lines.pop();
        } else {
            for writer in &mut writers {
                lines.extend_from_slice(&writer.name);
                writer.push(lines, row, format);
            }
            lines.push(b'}');
        }
        lines.push(b'\n');

        if lines.len() >= TEXT_BYTES {
            out.write_all(lines)?;
            lines.clear();
        }
    }
    out.write_all(lines).map(|()| lines.clear())
}

/// Writes the cells of one column, from the first row to the last.
struct Writer<'a> {
    column: &'a Column,
    cells: &'a Cells,
    /// All that JSON has before the value.
    name: Vec<u8>,
    /// The rows ahead that are null.
    nulls: &'a [u32],
    kind: Kind<'a>,
}

enum Kind<'a> {
    Integer(&'a [i64]),
    Decimal(&'a [i64], usize),
    Wide(&'a [i128], usize),
    /// With the last second, and its text up to the point.
    Time(&'a [i64], i64, Vec<u8>),
    /// With the last date, and its text.
    Date(&'a [i64], Option<i64>, Vec<u8>),
    Text(&'a [i32], &'a [u8]),
    /// With the run after the current one, the row behind the current one, and its text.
    Label(usize, usize, Vec<u8>),
    Other,
}

impl<'a> Writer<'a> {
    fn new(place: usize, column: &'a Column, cells: &'a Cells, format: LineFormat) -> Writer<'a> {
        let is_quoted = format == LineFormat::Json { as_text: true } && column.kind != Type::Int32;
        let kind = match (&cells.values, &column.kind) {
            (Values::Short(values), Type::Time) => Kind::Time(values, -1, Vec::new()),
            (Values::Short(values), Type::Date) => Kind::Date(values, None, Vec::new()),
            (Values::Short(_) | Values::Wide(_), _) if is_quoted => Kind::Other,
            (Values::Wide(values), kind) => Kind::Wide(values, kind.scale().into()),
            (Values::Short(values), Type::Decimal { scale, .. }) => Kind::Decimal(values, (*scale).into()),
            (Values::Short(values), _) => Kind::Integer(values),
            (Values::Bytes { ends, bytes }, Type::Text) => Kind::Text(ends, bytes),
            (Values::Runs { .. }, _) => Kind::Label(0, 0, Vec::new()),
            _ => Kind::Other,
        };

        let name = format!("{}\"{}\":", if place == 0 { '{' } else { ',' }, column.name).into();
        Writer { column, cells, name, nulls: &cells.nulls, kind }
    }

    #[inline(always)]
    fn push(&mut self, out: &mut Vec<u8>, row: usize, format: LineFormat) {
        let is_json = format != LineFormat::Csv;
        if let [null, rest @ ..] = self.nulls
            && *null as usize == row
        {
            self.nulls = rest;
            if is_json {
                out.extend_from_slice(b"null");
            }
            return;
        }

        let (column, cells) = (self.column, self.cells);
        match &mut self.kind {
            Kind::Integer(values) => push_signed(out, values[row]),
            Kind::Decimal(values, scale) => decimal(out, values[row].into(), *scale),
            Kind::Wide(values, scale) => decimal(out, values[row], *scale),
            Kind::Time(values, second, text) if values[row] >= 0 => {
                if std::mem::replace(second, values[row] / MICROS_PER_SECOND) != *second {
                    text.clear();
                    push_any(text, column, cells, row, format);
                    text.truncate(SECOND_BYTES + usize::from(is_json));
                }
                out.extend_from_slice(text);
                push_fraction(out, (values[row] % MICROS_PER_SECOND) as u64, 6);
                out.extend_from_slice(if is_json { b"Z\"" } else { b"Z" });
            }
            Kind::Date(values, last, text) => {
                if last.replace(values[row]) != *last {
                    text.clear();
                    push_any(text, column, cells, row, format);
                }
                out.extend_from_slice(text);
            }
            Kind::Text(ends, bytes) => match &bytes[ends[row] as usize..ends[row + 1] as usize] {
                text if !is_json && text.iter().all(u8::is_ascii_alphanumeric) => out.extend_from_slice(text),
                text if is_json && is_bare(text) => {
                    out.push(b'"');
                    out.extend_from_slice(text);
                    out.push(b'"');
                }
                _ => push_any(out, column, cells, row, format),
            },
            Kind::Label(next_run, end, text) => {
                if row >= *end {
                    let Values::Runs { runs, .. } = &cells.values else { unreachable!("a column of labels") };
                    while row >= *end {
                        *end = runs[*next_run].0 as usize;
                        *next_run += 1;
                    }
                    text.clear();
                    push_any(text, column, cells, row, format);
                }
                out.extend_from_slice(text);
            }
            Kind::Time(..) | Kind::Other => push_any(out, column, cells, row, format),
        }
    }
}

/// Appends a cell of any column.
#[inline(never)]
fn push_any(out: &mut Vec<u8>, column: &Column, cells: &Cells, row: usize, format: LineFormat) {
    let value = cells.value(column, row);
    match format {
        LineFormat::Csv => csv_value(out, value),
        LineFormat::Json { as_text } => json_value(out, value, as_text, column.kind != Type::Int32),
    }
}
