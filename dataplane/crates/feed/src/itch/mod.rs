//! Nasdaq TotalView-ITCH 5.0 messages (Nasdaq, BX, PSX): one table of layouts.
//!
//! All numbers are big-endian. Each type has one length, so a body of another length is another exchange's message.
//! Prices are in 10⁻⁴ USD; only the three levels of `V` are in 10⁻⁸ USD.

use std::fmt;

use super::messages::Symbol;

mod new_york;
mod session;

pub use new_york::NewYorkClock;
pub use session::{ItchSessions, SESSIONS_MAX};

/// Nanoseconds of a day: every message's time is below it.
pub const DAY_NS: u64 = 86_400_000_000_000;

/// Bytes of the fields that every message begins with: type, stock locate, tracking number, time.
const COMMON_BYTES: usize = 11;

/// The name of a field, and its column in a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Column {
    /// The stock's symbol.
    Symbol,
    /// The price of an order or a trade.
    Price,
    /// The shares of an order or a trade.
    Size,
    /// The match number of a trade.
    TradeId,
    /// A field that has no column of its own, by its name.
    Aux(&'static str),
}

/// A field's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Value<'a> {
    /// An unsigned number of 4 or 8 bytes.
    Number(u64),
    /// Text, its padding included.
    Text(&'a [u8]),
}

/// How a field's bytes are read, and which bytes it can have.
#[derive(Clone, Copy)]
enum Form {
    U32,
    U64,
    /// Text of this many bytes.
    Text(usize),
    /// `B` or `S`.
    Side,
    /// Eight bytes: a symbol, then spaces.
    Symbol,
}

impl Form {
    const fn bytes(self) -> usize {
        match self {
            Form::U32 => 4,
            Form::U64 | Form::Symbol => 8,
            Form::Text(bytes) => bytes,
            Form::Side => 1,
        }
    }
}

#[derive(Clone, Copy)]
struct Field {
    column: Column,
    at: usize,
    form: Form,
}

impl Field {
    #[inline]
    fn bytes<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        &body[self.at..self.at + self.form.bytes()]
    }

    #[inline]
    fn value<'a>(&self, body: &'a [u8]) -> Value<'a> {
        match self.form {
            Form::U32 => Value::Number(u64::from(u32::from_be_bytes(array(body, self.at)))),
            Form::U64 => Value::Number(u64::from_be_bytes(array(body, self.at))),
            Form::Text(_) | Form::Side | Form::Symbol => Value::Text(self.bytes(body)),
        }
    }

    #[inline]
    fn makes_sense(&self, body: &[u8]) -> bool {
        match self.form {
            Form::U32 | Form::U64 | Form::Text(_) => true,
            Form::Side => matches!(body[self.at], b'B' | b'S'),
            Form::Symbol => {
                let bytes = self.bytes(body);
                let length = bytes.iter().position(|byte| *byte == b' ').unwrap_or(bytes.len());
                bytes[0].is_ascii_alphanumeric()
                    && bytes[..length].iter().all(|byte| is_plain(*byte))
                    && bytes[length..].iter().all(|byte| *byte == b' ')
            }
        }
    }
}

/// A character that codes and symbols have: none that separates values, or has to be quoted.
#[inline]
fn is_plain(byte: u8) -> bool {
    byte.is_ascii_graphic() && !matches!(byte, b',' | b';' | b'"' | b'\\')
}

/// Whether no code or text of the message has an odd character.
#[inline]
fn has_plain_text(layout: &Layout, body: &[u8]) -> bool {
    let mut texts = layout.fields.iter().filter(|field| matches!(field.form, Form::Text(_)));
    texts.all(|field| field.bytes(body).iter().all(|byte| *byte == b' ' || is_plain(*byte)))
}

/// The `N` bytes at `at`. Every field lies inside its type's length, which [`Message::read`] has checked.
#[inline]
fn array<const N: usize>(body: &[u8], at: usize) -> [u8; N] {
    *body[at..].first_chunk().expect("fields lie inside the type's length")
}

/// One message type: its length, and its fields behind the common ones in the order that rows give them.
struct Layout {
    kind: u8,
    bytes: usize,
    fields: &'static [Field],
}

const fn price(at: usize) -> Field {
    Field { column: Column::Price, at, form: Form::U32 }
}

const fn size(at: usize, form: Form) -> Field {
    Field { column: Column::Size, at, form }
}

const fn trade_id(at: usize) -> Field {
    Field { column: Column::TradeId, at, form: Form::U64 }
}

const fn symbol(at: usize) -> Field {
    Field { column: Column::Symbol, at, form: Form::Symbol }
}

const fn aux(name: &'static str, at: usize, form: Form) -> Field {
    Field { column: Column::Aux(name), at, form }
}

const fn code(name: &'static str, at: usize) -> Field {
    aux(name, at, Form::Text(1))
}

const ORDER_ID: Field = aux("order_id", 11, Form::U64);
const SIDE: Field = aux("side", 19, Form::Side);

/// Every type of the specification.
const LAYOUTS: [Layout; 23] = [
    // System event.
    Layout { kind: b'S', bytes: 12, fields: &[code("event_code", 11)] },
    // Stock directory.
    Layout {
        kind: b'R',
        bytes: 39,
        fields: &[
            symbol(11),
            code("market_category", 19),
            code("financial_status", 20),
            aux("round_lot_size", 21, Form::U32),
            code("round_lots_only", 25),
            code("issue_classification", 26),
            aux("issue_sub_type", 27, Form::Text(2)),
            code("authenticity", 29),
            code("short_sale_threshold", 30),
            code("ipo_flag", 31),
            code("luld_tier", 32),
            code("etp_flag", 33),
            aux("etp_leverage_factor", 34, Form::U32),
            code("inverse_indicator", 38),
        ],
    },
    // Stock trading action. Byte 20 is reserved.
    Layout {
        kind: b'H',
        bytes: 25,
        fields: &[symbol(11), code("trading_state", 19), aux("reason", 21, Form::Text(4))],
    },
    // Short sale price test restriction (Reg SHO).
    Layout { kind: b'Y', bytes: 20, fields: &[symbol(11), code("reg_sho_action", 19)] },
    // Market participant position.
    Layout {
        kind: b'L',
        bytes: 26,
        fields: &[
            aux("mpid", 11, Form::Text(4)),
            symbol(15),
            code("primary_market_maker", 23),
            code("market_maker_mode", 24),
            code("participant_state", 25),
        ],
    },
    // Decline levels of the market-wide circuit breaker, 10⁻⁸ USD.
    Layout {
        kind: b'V',
        bytes: 35,
        fields: &[aux("level_1", 11, Form::U64), aux("level_2", 19, Form::U64), aux("level_3", 27, Form::U64)],
    },
    // Status of the market-wide circuit breaker.
    Layout { kind: b'W', bytes: 12, fields: &[code("breached_level", 11)] },
    // Quoting period of an initial public offering. The time is in seconds since midnight.
    Layout {
        kind: b'K',
        bytes: 28,
        fields: &[
            symbol(11),
            aux("ipo_release_time_s", 19, Form::U32),
            code("ipo_release_qualifier", 23),
            aux("ipo_price", 24, Form::U32),
        ],
    },
    // Auction collar after a limit-up limit-down pause.
    Layout {
        kind: b'J',
        bytes: 35,
        fields: &[
            symbol(11),
            aux("collar_reference_price", 19, Form::U32),
            aux("upper_auction_collar_price", 23, Form::U32),
            aux("lower_auction_collar_price", 27, Form::U32),
            aux("extension_number", 31, Form::U32),
        ],
    },
    // Operational halt.
    Layout { kind: b'h', bytes: 21, fields: &[symbol(11), code("market_code", 19), code("halt_action", 20)] },
    // Add order, without and with the participant's id.
    Layout { kind: b'A', bytes: 36, fields: &[price(32), size(20, Form::U32), ORDER_ID, SIDE, symbol(24)] },
    Layout {
        kind: b'F',
        bytes: 40,
        fields: &[price(32), size(20, Form::U32), ORDER_ID, SIDE, symbol(24), aux("mpid", 36, Form::Text(4))],
    },
    // Order executed, at its own price and at another one.
    Layout { kind: b'E', bytes: 31, fields: &[size(19, Form::U32), trade_id(23), ORDER_ID] },
    Layout {
        kind: b'C',
        bytes: 36,
        fields: &[price(32), size(19, Form::U32), trade_id(23), ORDER_ID, code("printable", 31)],
    },
    // Order cancelled in part; the size is what was taken away.
    Layout { kind: b'X', bytes: 23, fields: &[size(19, Form::U32), ORDER_ID] },
    // Order deleted.
    Layout { kind: b'D', bytes: 19, fields: &[ORDER_ID] },
    // Order replaced by another one.
    Layout {
        kind: b'U',
        bytes: 35,
        fields: &[price(31), size(27, Form::U32), ORDER_ID, aux("new_order_id", 19, Form::U64)],
    },
    // Trade against an order that was not displayed.
    Layout {
        kind: b'P',
        bytes: 44,
        fields: &[price(32), size(20, Form::U32), trade_id(36), ORDER_ID, SIDE, symbol(24)],
    },
    // Trade of a cross.
    Layout {
        kind: b'Q',
        bytes: 40,
        fields: &[price(27), size(11, Form::U64), trade_id(31), symbol(19), code("cross_type", 39)],
    },
    // Broken trade.
    Layout { kind: b'B', bytes: 19, fields: &[trade_id(11)] },
    // Net order imbalance.
    Layout {
        kind: b'I',
        bytes: 50,
        fields: &[
            aux("paired_shares", 11, Form::U64),
            aux("imbalance_shares", 19, Form::U64),
            code("imbalance_side", 27),
            symbol(28),
            aux("far_price", 36, Form::U32),
            aux("near_price", 40, Form::U32),
            aux("reference_price", 44, Form::U32),
            code("cross_type", 48),
            code("price_variation", 49),
        ],
    },
    // Retail interest.
    Layout { kind: b'N', bytes: 20, fields: &[symbol(11), code("interest_flag", 19)] },
    // Price discovery of a direct listing with a capital raise.
    Layout {
        kind: b'O',
        bytes: 48,
        fields: &[
            symbol(11),
            code("open_eligibility", 19),
            aux("minimum_price", 20, Form::U32),
            aux("maximum_price", 24, Form::U32),
            aux("near_execution_price", 28, Form::U32),
            aux("near_execution_time_ns", 32, Form::U64),
            aux("lower_collar_price", 40, Form::U32),
            aux("upper_collar_price", 44, Form::U32),
        ],
    },
];

/// The layouts by type byte.
static BY_KIND: [Option<&Layout>; 256] = {
    let mut table: [Option<&Layout>; 256] = [None; 256];
    let mut next = 0;
    while next < LAYOUTS.len() {
        table[LAYOUTS[next].kind as usize] = Some(&LAYOUTS[next]);
        next += 1;
    }
    table
};

/// Why a body is not a TotalView-ITCH message.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotItch {
    /// The specification has no such type. A later one may have it.
    #[error("unknown message type")]
    Unknown,
    /// The type's length or values are others: the message is of another exchange.
    #[error("the length or a value is wrong for this type")]
    Other,
}

/// One message, borrowed from its body.
#[derive(Clone, Copy)]
pub struct Message<'a> {
    layout: &'static Layout,
    body: &'a [u8],
    plain: bool,
}

impl<'a> Message<'a> {
    /// Reads `body` where its type, its length and its values are those of a TotalView-ITCH message.
    #[inline]
    pub fn read(body: &'a [u8]) -> Result<Message<'a>, NotItch> {
        let layout = body.first().and_then(|kind| BY_KIND[usize::from(*kind)]).ok_or(NotItch::Unknown)?;
        if body.len() != layout.bytes {
            return Err(NotItch::Other);
        }
        let message = Message { layout, body, plain: has_plain_text(layout, body) };
        let sense = message.time_of_day_ns() < DAY_NS && layout.fields.iter().all(|field| field.makes_sense(body));
        if sense { Ok(message) } else { Err(NotItch::Other) }
    }

    /// The type byte.
    #[inline]
    pub fn kind(&self) -> u8 {
        self.layout.kind
    }

    /// Whether all text is printable, and has no character that separates values or would have to be quoted.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.plain
    }

    /// The whole message.
    #[inline]
    pub fn body(&self) -> &'a [u8] {
        self.body
    }

    /// The number that stands for the stock on this day; 0 where the message is of no single stock.
    #[inline]
    pub fn stock_locate(&self) -> u16 {
        u16::from_be_bytes(array(self.body, 1))
    }

    /// Nasdaq's own number for following a message.
    #[inline]
    pub fn tracking_number(&self) -> u16 {
        u16::from_be_bytes(array(self.body, 3))
    }

    /// The message's time, ns since midnight in New York.
    #[inline]
    pub fn time_of_day_ns(&self) -> u64 {
        // Six bytes, read with the two before them.
        u64::from_be_bytes(array(self.body, COMMON_BYTES - 8)) & 0xffff_ffff_ffff
    }

    /// The symbol, where the message has one.
    #[inline]
    pub fn symbol(&self) -> Option<Symbol> {
        let field = self.layout.fields.iter().find(|field| field.column == Column::Symbol)?;
        Some(Symbol(array(self.body, field.at)))
    }

    /// Calls `each` with every field behind the common ones.
    #[inline]
    pub fn fields(&self, mut each: impl FnMut(Column, Value<'a>)) {
        for field in self.layout.fields {
            each(field.column, field.value(self.body));
        }
    }
}

impl fmt::Debug for Message<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Message({})", self.body.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each byte belongs to exactly one field, except the reserved one.
    #[test]
    fn the_fields_of_each_type_fill_its_length() {
        for layout in &LAYOUTS {
            let mut owners = vec![0; layout.bytes];
            owners[..COMMON_BYTES].fill(1);
            for field in layout.fields {
                owners[field.at..field.at + field.form.bytes()].iter_mut().for_each(|owners| *owners += 1);
            }
            if layout.kind == b'H' {
                owners[20] += 1;
            }
            assert!(owners.iter().all(|owners| *owners == 1), "{}: {owners:?}", char::from(layout.kind));
        }
        assert_eq!(BY_KIND.iter().flatten().count(), LAYOUTS.len());
    }
}
