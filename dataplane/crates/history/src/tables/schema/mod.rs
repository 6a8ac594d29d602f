//! One schema: where each field of each message is. The rules are those of FIX Simple Binary Encoding (SBE) 1.0.

mod messages;
mod types;
mod xml;

use std::sync::Arc;

use super::columns::{Role, Type};

/// The built-in schemas.
pub(super) const IEX: &str = include_str!("iex.xml");
pub(super) const ITCH: &str = include_str!("itch.xml");

/// Why a schema cannot be used.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Refusal {
    pub line: usize,
    pub what: String,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Schema {
    pub id: i64,
    pub version: i64,
    pub header: Header,
    pub templates: Vec<Template>,
}

/// The rules for the types of columns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rules {
    Current,
    /// Those of release 0.2.0, for the columns of its files. It knew fewer decimals, and no `length` in a field.
    Released,
}

impl Schema {
    pub fn parse(text: &str) -> Result<Schema, Refusal> {
        Schema::read(text, Rules::Current).map(|(schema, _)| schema)
    }

    /// Also returns warnings, each with its line.
    pub fn read(text: &str, rules: Rules) -> Result<(Schema, Vec<String>), Refusal> {
        let (root, mut warnings) = (xml::parse(text)?, Vec::new());
        root.warn(&mut warnings);
        Ok((messages::schema(&root, rules)?, warnings))
    }
}

/// The bytes before the fields of a message. A fixed layout has only `template`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub bytes: usize,
    pub template: Number,
    pub block_length: Option<Number>,
    pub schema: Option<Number>,
    pub version: Option<Number>,
    /// A longer message belongs to another feed.
    pub has_exact_lengths: bool,
    pub outline: Option<Outline>,
}

/// Shows the end of a message without its template (SBE 2.0, "Message header schema"). Deribit's packets have no other lengths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Outline {
    pub message: Counts,
    /// The header of each group: its bytes, its number of entries, and what each entry has.
    pub group: Option<(usize, Number, Counts)>,
    /// The length before data.
    pub data: Option<Number>,
}

/// The length of a block, and the numbers of groups and of data after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Counts {
    pub block_length: Number,
    pub groups: Number,
    pub data: Number,
}

/// One message type.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Template {
    pub id: usize,
    pub name: String,
    /// That of its schema.
    pub version: i64,
    pub block: Block,
    /// It, or one of its groups, has both a symbol and the number of an instrument.
    pub defines: bool,
    /// It names an order or a trade, but no instrument.
    pub is_anonymous: bool,
    /// Its place among the tables of a layout.
    pub table: usize,
}

/// The fields of a message, or of one entry of a group.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Block {
    pub fields: Vec<Field>,
    /// What follows the fields, in order.
    pub tail: Vec<Tail>,
    /// The length in the schema.
    pub bytes: usize,
    /// The end of the last field that a message must have.
    pub least: usize,
    /// The numbers that can be too large for their columns, with their null value and their limits.
    pub limits: Vec<(Number, Option<i64>, i128, i128)>,
    /// The fields that name an instrument. Their positions count from the start of the block.
    pub symbol: Option<Field>,
    pub class: Option<Field>,
    pub instrument: Option<Field>,
    /// The columns of its table that it does not have.
    pub absent: Vec<usize>,
    /// The first fields again, as words of eight bytes. This short path is for a block that has all its `bytes`.
    pub words: Vec<Word>,
}

/// A number that fits 64 bits, or a text of eight bytes, in each version of its message.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Word {
    pub column: u32,
    /// The place of eight bytes of the block that contain the field.
    pub at: u32,
    pub is_big: bool,
    /// The shifts that leave only the field's bits, and the mask that removes the sign from an unsigned number.
    pub left: u8,
    pub right: u8,
    pub mask: i64,
    pub null: Option<i64>,
    pub factor: i64,
}

impl Word {
    /// `None` if the field needs the general path. `is_short`: its column has 64-bit numbers.
    pub fn of(field: &Field, block_bytes: usize, is_short: bool) -> Option<Word> {
        let (column, last) = (field.column as u32, block_bytes.checked_sub(8).filter(|_| field.since == 0)? as u32);
        let text =
            Word { column, at: field.at as u32, is_big: false, left: 0, right: 0, mask: -1, null: None, factor: 1 };
        match field.encoding {
            Encoding::Text if field.end - field.at == 8 && !field.is_optional => Some(text),
            Encoding::Number { number: Number { at, bytes, is_signed, is_big }, null, factor, .. } if is_short => {
                let (before, right) = (8 * (at - at.min(last)) as u8, 64 - 8 * bytes);
                let (left, mask) = (
                    if is_big { before } else { right - before },
                    if is_signed { -1 } else { (u64::MAX >> right) as i64 },
                );
                Some(Word { column, at: at.min(last), is_big, left, right, mask, null, factor: factor as i64 })
            }
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Field {
    pub name: String,
    /// Its bytes in the block.
    pub at: usize,
    pub end: usize,
    /// The first version that has it.
    pub since: i64,
    pub is_optional: bool,
    pub encoding: Encoding,
    /// The smallest type that holds its values.
    pub kind: Type,
    pub role: Role,
    /// Its place among the columns of its table, group or composite.
    pub column: usize,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Encoding {
    /// An integer, or the mantissa of a decimal. The column has the value times `factor`.
    Number {
        number: Number,
        null: Option<i64>,
        factor: i128,
        limits: Option<(i128, i128)>,
    },
    /// The bits of a float of 4 or 8 bytes, and its null value.
    Float(Number, Option<f64>),
    /// `names` is in the order of the values.
    Enum {
        number: Number,
        null: Option<i64>,
        is_character: bool,
        names: Arc<[(i64, String)]>,
    },
    Text,
    Bytes,
    /// A text that is not in the message.
    Constant(String),
    Composite {
        fields: Vec<Field>,
        absent: Vec<usize>,
    },
}

/// A group, or data of variable length.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Tail {
    pub name: String,
    pub since: i64,
    /// Bytes before the entries or the data.
    pub header: usize,
    /// The number of entries, or of bytes.
    pub count: Number,
    pub content: Content,
    pub column: usize,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Content {
    Entries { block_length: Option<Number>, block: Box<Block> },
    Text,
    Bytes,
}

/// A whole number in a header or a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Number {
    pub at: u32,
    /// 1 to 8.
    pub bytes: u8,
    pub is_signed: bool,
    pub is_big: bool,
}

impl Number {
    /// Its 64 bits; `None` if it ends behind `bytes`.
    #[inline(always)]
    pub fn read(self, bytes: &[u8]) -> Option<i64> {
        let (at, unused) = (self.at as usize, 64 - 8 * u32::from(self.bytes));
        let end = at + usize::from(self.bytes);
        let before_end = bytes.get(..end)?;
        // Eight bytes are read at once, so the width needs no branch.
        let little = match (bytes[at..].first_chunk(), before_end.last_chunk()) {
            (Some(word), _) => u64::from_le_bytes(*word) & u64::MAX >> unused,
            (None, Some(word)) => u64::from_le_bytes(*word) >> unused,
            (None, None) => before_end[at..].iter().rev().fold(0, |high, byte| high << 8 | u64::from(*byte)),
        };
        let high = if self.is_big { little.swap_bytes() } else { little << unused };
        Some(if self.is_signed { high as i64 >> unused } else { (high >> unused) as i64 })
    }

    /// The value of the bits from [`Number::read`].
    #[inline(always)]
    pub fn value(self, bits: i64) -> i128 {
        if self.is_signed { bits.into() } else { (bits as u64).into() }
    }

    /// Its lowest and its highest value.
    pub fn range(self) -> (i128, i128) {
        let values = 1i128 << (8 * self.bytes);
        if self.is_signed { (-values / 2, values / 2 - 1) } else { (0, values - 1) }
    }
}
