//! Cboe US Equities Multicast PITCH 2.41.66. The offsets are those of the specification.
//!
//! Cboe appends fields and adds types without notice. So a message can be longer, and an unknown type is skipped.

use sluice_base::units::NANOS_PER_SECOND;
use sluice_store::StoreError;

use super::class::Class;
use super::field;
use crate::tables::market::ahead::Peeked;
use crate::tables::market::calendar::{Calendar, nearest_second};
use crate::tables::market::events::{Change, Hint, Market};
use crate::tables::market::levels::Side;
use crate::tables::market::trades::Trade;

const TIME: u8 = 0x20;
const ADD_LONG: u8 = 0x21;
const ADD_SHORT: u8 = 0x22;
const ADD_EXPANDED: u8 = 0x2f;
const EXECUTED: u8 = 0x23;
const EXECUTED_AT_PRICE: u8 = 0x24;
const REDUCE_LONG: u8 = 0x25;
const REDUCE_SHORT: u8 = 0x26;
const MODIFY_LONG: u8 = 0x27;
const MODIFY_SHORT: u8 = 0x28;
const DELETE: u8 = 0x29;
const TRADE_LONG: u8 = 0x2a;
const TRADE_SHORT: u8 = 0x2b;
const TRADE_EXPANDED: u8 = 0x30;
pub(super) const TRADE_BREAK: u8 = 0x2c;
pub(super) const END_OF_SESSION: u8 = 0x2d;
const TRADING_STATUS: u8 = 0x31;
const UNIT_CLEAR: u8 = 0x97;
/// A short price has two digits after the point, and a long one four.
const SHORT_UNIT: i64 = 100;
/// The columns of a book hold no higher price.
const PRICE_LIMIT: u64 = 10u64.pow(18);
const DAY_SECONDS: u32 = 86_400;

pub(in super::super) struct Pitch {
    calendar: Calendar,
    /// The time of the last message "Time", unless a loss has followed it.
    second_ns: Option<i64>,
}

/// The class of a known type, and whether the message has its layout.
#[inline(always)]
pub(super) fn check(message: &[u8]) -> Option<(Class, bool)> {
    let (class, bytes) = match *message.get(1)? {
        // The feeds of Direct Edge counted from 1970.
        TIME => return Some((Class::Frame, message.len() >= 6 && u32::from_le_bytes(field(message, 2)) < DAY_SECONDS)),
        UNIT_CLEAR => (Class::Frame, 6),
        ADD_SHORT => (Class::Add, 26),
        ADD_LONG => (Class::Add, 34),
        // Real messages of 2014 lack the later fields.
        ADD_EXPANDED => (Class::Add, 40),
        EXECUTED => (Class::Change, 26),
        EXECUTED_AT_PRICE => (Class::Change, 38),
        REDUCE_SHORT => (Class::Change, 16),
        REDUCE_LONG => (Class::Change, 18),
        MODIFY_SHORT => (Class::Change, 19),
        MODIFY_LONG => (Class::Change, 27),
        DELETE | TRADE_BREAK => (Class::Change, 14),
        TRADE_SHORT => (Class::Change, 33),
        TRADE_LONG => (Class::Change, 41),
        TRADE_EXPANDED => (Class::Change, 43),
        _ => return None,
    };
    let price_at = match message[1] {
        ADD_LONG => 25,
        ADD_EXPANDED => 27,
        MODIFY_LONG => 18,
        _ => return Some((class, message.len() >= bytes)),
    };
    Some((class, message.len() >= bytes && u64::from_le_bytes(field(message, price_at)) < PRICE_LIMIT))
}

#[inline(always)]
pub(super) fn symbol(message: &[u8]) -> Option<&[u8]> {
    match *message.get(1)? {
        ADD_SHORT | TRADE_SHORT => message.get(17..23),
        ADD_LONG | TRADE_LONG => message.get(19..25),
        ADD_EXPANDED | TRADE_EXPANDED => message.get(19..27),
        TRADING_STATUS => message.get(6..14),
        _ => None,
    }
}

/// The short and the long form of a symbol name the same instrument.
#[inline(always)]
fn padded(symbol: &[u8]) -> [u8; 8] {
    match *symbol {
        [a, b, c, d, e, f] => [a, b, c, d, e, f, b' ', b' '],
        _ => field(symbol, 0),
    }
}

#[inline(always)]
pub(super) fn hint(message: &Peeked, market: &Market) -> Hint {
    let id = u64::from_le_bytes(field(message, 6));
    let instrument = symbol(message).and_then(|symbol| market.find(i64::from_le_bytes(padded(symbol))));
    Hint { instrument, id, new_id: None, is_buy: message[14] == b'B' }
}

/// The first of an execution id's nine digits in base 36 tells a match from a routed trade or an auction.
fn trade(id: u64, price: Option<i64>, size: u32) -> Trade {
    let digit = char::from_digit((id / 36u64.pow(8)) as u32, 36);
    let flags = digit.map(|digit| digit.to_ascii_uppercase() as u8);
    Trade { id: Some(id as i64), price, size: size.into(), flags, ..Trade::default() }
}

impl Pitch {
    pub fn new() -> Pitch {
        Pitch { calendar: Calendar::new(false), second_ns: None }
    }

    /// An execution has the price of the order's last Modify, which can be lost.
    pub fn lose(&mut self, market: &mut Market) {
        self.second_ns = None;
        market.doubt_prices();
    }

    /// False if the message does not have the layout of its type.
    #[inline(never)]
    pub fn apply(&mut self, message: &[u8], market: &mut Market) -> Result<bool, StoreError> {
        match check(message) {
            Some((_, true)) => self.apply_checked(message, market).map(|()| true),
            Some((_, false)) => Ok(false),
            None => {
                let status = symbol(message).map(|symbol| market.of_symbol(padded(symbol)));
                status.transpose().map(|_| true)
            }
        }
    }

    #[inline(always)]
    fn apply_checked(&mut self, message: &[u8], market: &mut Market) -> Result<(), StoreError> {
        let short = |at| u32::from(u16::from_le_bytes(field(message, at)));
        let number = |at| u32::from_le_bytes(field(message, at));
        let long = |at| u64::from_le_bytes(field(message, at));
        let (kind, offset) = (message[1], i64::from(number(2)));
        if kind == TIME {
            self.second_ns = Some(self.calendar.near(offset * NANOS_PER_SECOND, market.now.capture_ns));
            return Ok(());
        }
        market.now.time_ns = self
            .second_ns
            .map_or_else(|| nearest_second(offset, market.now.capture_ns), |ns| ns.saturating_add(offset));

        if let Some(symbol) = symbol(message) {
            let index = market.of_symbol(padded(symbol))?;
            let (size, price, end) = match kind {
                ADD_SHORT | TRADE_SHORT => (short(15), i64::from(short(23)) * SHORT_UNIT, 25),
                ADD_LONG | TRADE_LONG => (number(15), long(25) as i64, 33),
                _ => (number(15), long(27) as i64, 35),
            };
            return match kind {
                ADD_SHORT | ADD_LONG | ADD_EXPANDED if !market.is_followed(index) => market.keep(index, long(6), size),
                ADD_SHORT | ADD_LONG | ADD_EXPANDED => market.add(index, long(6), Side::of(message[14]), price, size),
                // Its side is always `B`.
                _ => market.trade(Some(index), trade(long(end), Some(price), size)),
            };
        }

        let (change, trade) = match kind {
            UNIT_CLEAR => return market.clear_all(),
            TRADE_BREAK => return market.amend(0, long(6) as i64, None),
            EXECUTED => (Change::Reduce(number(14)), Some(trade(long(18), None, number(14)))),
            // The executed size can exceed the shown one.
            EXECUTED_AT_PRICE => (Change::Leave(number(18)), Some(trade(long(22), Some(long(30) as i64), number(14)))),
            REDUCE_SHORT => (Change::Reduce(short(14)), None),
            REDUCE_LONG => (Change::Reduce(number(14)), None),
            MODIFY_SHORT => {
                (Change::Replace { id: long(6), price: i64::from(short(16)) * SHORT_UNIT, size: short(14) }, None)
            }
            MODIFY_LONG => (Change::Replace { id: long(6), price: long(18) as i64, size: number(14) }, None),
            _ => (Change::Delete, None),
        };
        market.execute(None, long(6), change, trade)
    }
}
