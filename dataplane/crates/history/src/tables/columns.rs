//! The columns of a table. All types are those that DuckDB, ClickHouse, Spark and Trino read alike.

use serde::{Deserialize, Serialize};

/// Most digits of a decimal in the engines.
pub(super) const DIGITS_MAX: u8 = 38;
/// Most digits of a decimal that Parquet stores as a 64-bit number.
pub(super) const SHORT_DIGITS: u8 = 18;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Type {
    Int32,
    Int64,
    /// Microseconds since 1970, UTC.
    Time,
    /// Days since 1970.
    Date,
    Float,
    /// `digits` are those that its values need: see [`precision`].
    Decimal {
        digits: u8,
        scale: u8,
    },
    Text,
    Bytes,
    Struct(Vec<Column>),
    /// A list of structs.
    List(Vec<Column>),
}

/// The digits in the type of a decimal column.
pub(super) fn precision(digits: u8) -> u8 {
    digits.max(SHORT_DIGITS)
}

impl Type {
    /// Digits before and after the point.
    fn digits(&self) -> Option<(u8, u8)> {
        match *self {
            Type::Int32 => Some((10, 0)),
            Type::Int64 => Some((19, 0)),
            Type::Decimal { digits, scale } => Some((digits - scale, scale)),
            _ => None,
        }
    }

    /// Whether its values are numbers of 64 bits.
    pub(super) fn is_short(&self) -> bool {
        matches!(
            self,
            Type::Int32 | Type::Int64 | Type::Time | Type::Date | Type::Decimal { digits: ..=SHORT_DIGITS, .. }
        )
    }

    /// Digits after the point.
    pub(super) fn scale(&self) -> u8 {
        self.digits().map_or(0, |(_, scale)| scale)
    }

    /// Makes it hold the values of `other` too. False if no type holds both.
    pub(super) fn widen(&mut self, other: &Type) -> bool {
        match (&*self, other) {
            (Type::Struct(_), Type::Struct(_)) | (Type::List(_), Type::List(_)) | (Type::Int64, Type::Int32) => {}
            (Type::Int32, Type::Int64) => *self = Type::Int64,
            (own, other) if own == other => {}
            // A whole number without an exponent can be a price with any scale.
            (Type::Decimal { scale: 1.., .. }, Type::Int32 | Type::Int64)
            | (Type::Int32 | Type::Int64, Type::Decimal { scale: 1.., .. }) => return false,
            (own, other) => {
                let (Some(own), Some(other)) = (own.digits(), other.digits()) else { return false };
                let (whole, scale) = (own.0.max(other.0), own.1.max(other.1));
                if whole + scale > DIGITS_MAX {
                    return false;
                }
                *self = Type::Decimal { digits: whole + scale, scale };
            }
        }
        true
    }
}

/// What the values of a column mean to sluice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    #[default]
    None,
    /// Each value is near the one before it.
    Rising,
    /// A value of sluice that many rows in a row have. It is never null.
    Label,
    /// A value of sluice that cannot be compressed.
    Hash,
    Symbol,
    /// The share class of the symbol in the same row, such as the B of BRK B.
    Class,
    /// The number of an instrument. With `by_stream`, it holds only in the stream that has defined it.
    Instrument {
        by_stream: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub kind: Type,
    #[serde(skip)]
    pub role: Role,
}

impl Column {
    pub(super) fn new(name: &str, kind: Type, role: Role) -> Column {
        Column { name: name.into(), kind, role }
    }

    /// The columns in a struct or a list.
    pub(super) fn members(&self) -> &[Column] {
        match &self.kind {
            Type::Struct(members) | Type::List(members) => members,
            _ => &[],
        }
    }

    /// Whether it, or a column in it, names an instrument.
    pub(super) fn names_instrument(&self) -> bool {
        matches!(self.role, Role::Symbol | Role::Instrument { .. })
            || self.members().iter().any(Column::names_instrument)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table {
    pub name: String,
    pub columns: Vec<Column>,
}

/// In SQL, the rows of all boxes have the name of their table, and this.
pub(super) const ALL: &str = "_boxes";

/// The tables of price levels and of all trades, unless a schema has a message of this name.
pub(super) const BOOK: &str = "book";
pub(super) const TRADES: &str = "trades";

/// The column of a file with the hash of each message.
pub(super) const CONTENT: &str = "_content";

/// The number of columns before the fields of a message.
pub(super) const OWN: usize = 9;

/// The places of the tables of [`Table::fixed`].
pub(super) const OTHER: usize = 0;
pub(super) const UNPLACED: usize = 1;
pub(super) const RANGES: usize = 2;
pub(super) const SYMBOLS: usize = 3;

impl Table {
    /// A table of messages without fields.
    pub(super) fn of_messages(name: &str) -> Table {
        let columns: [Column; OWN] = [
            Column::new("_stream", Type::Text, Role::Label),
            Column::new("_run", Type::Int32, Role::Label),
            Column::new("_sequence", Type::Int64, Role::Rising),
            Column::new("_part", Type::Int32, Role::Label),
            Column::new("_side", Type::Text, Role::Label),
            Column::new("_capture_ns", Type::Int64, Role::Rising),
            Column::new("_send_ns", Type::Int64, Role::Rising),
            Column::new("_time", Type::Time, Role::Rising),
            Column::new("_hash", Type::Int32, Role::Rising),
        ];
        Table { name: name.into(), columns: columns.into() }
    }

    /// Whether its messages have a symbol and the number of an instrument.
    pub(super) fn has_definitions(&self) -> bool {
        fn has_both(columns: &[Column]) -> bool {
            let has_number = columns.iter().any(|column| matches!(column.role, Role::Instrument { .. }));
            columns.iter().any(|column| has_number && column.role == Role::Symbol || has_both(column.members()))
        }
        has_both(&self.columns)
    }

    /// The tables that each layout begins with.
    pub(super) fn fixed() -> Vec<Table> {
        let text = |name| Column::new(name, Type::Text, Role::None);
        let long = |name| Column::new(name, Type::Int64, Role::Rising);
        let with_body = |name, more: &[Column]| {
            let mut table = Table::of_messages(name);
            table.columns.extend([text("reason"), Column::new("body", Type::Bytes, Role::None)]);
            table.columns.extend_from_slice(more);
            table
        };
        let run = Column::new("_run", Type::Int32, Role::Rising);
        let ranges = vec![
            text("_stream"),
            text("_capture"),
            run,
            long("_first"),
            long("_last"),
            long("_first_ns"),
            long("_last_ns"),
            text("_cause"),
            Column::new("_format", Type::Int32, Role::None),
        ];
        let instrument = Column::new("instrument", Type::Decimal { digits: 20, scale: 0 }, Role::None);
        vec![
            with_body("other", &[]),
            with_body("unplaced", &[long("wire_bytes")]),
            Table { name: "ranges".into(), columns: ranges },
            Table { name: "symbols".into(), columns: vec![text("_scope"), long("_ns"), instrument, text("symbol")] },
        ]
    }
}
