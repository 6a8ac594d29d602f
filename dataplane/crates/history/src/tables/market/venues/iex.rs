//! IEX TOPS 1.6, DEEP 1.08 and DEEP+ 1.0. The offsets are those of the specifications; the schema has checked each length.

use sluice_base::wire::framing::iextp::{DEEP_1_0, DEEP_PLUS_1_0};
use sluice_store::StoreError;

use super::field;
use crate::tables::market::ahead::Peeked;
use crate::tables::market::events::{Change, Hint, Market};
use crate::tables::market::levels::Side;
use crate::tables::market::trades::Trade;

/// Without this flag, the symbol's book is in transition (DEEP, "Consuming Price Level Update Messages").
const EVENT_COMPLETE: u8 = 1;

/// What the feed's book is made of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum Iex {
    Tops,
    Levels,
    Orders,
}

#[inline(always)]
pub(super) fn hint(message: &Peeked, market: &Market) -> Option<Hint> {
    let id = u64::from_le_bytes(field(message, 18));
    let instrument = Some(market.find(i64::from_le_bytes(field(message, 10)))?);
    Some(Hint { instrument, id, new_id: None, is_buy: message[1] == b'8' })
}

fn side(code: u8) -> Option<Side> {
    matches!(code, b'8' | b'5').then_some(if code == b'8' { Side::Bid } else { Side::Ask })
}

impl Iex {
    pub fn new(protocol_id: u16) -> Iex {
        match protocol_id {
            DEEP_1_0 => Iex::Levels,
            DEEP_PLUS_1_0 => Iex::Orders,
            _ => Iex::Tops,
        }
    }

    #[inline(never)]
    pub fn apply(self, message: &[u8], market: &mut Market) -> Result<(), StoreError> {
        let long = |at| i64::from_le_bytes(field(message, at));
        let size = |at| u32::from_le_bytes(field(message, at));
        let trade = |at| {
            let (id, price) = (Some(long(at + 12)), Some(long(at + 4)));
            Trade { id, price, size: size(at).into(), flags: Some(message[1]), ..Trade::default() }
        };
        market.now.time_ns = long(2);
        if message[0] == b'S' {
            return Ok(());
        }

        let index = market.of_symbol(field(message, 10))?;
        let (change, trade) = match (self, message[0]) {
            _ if !market.is_followed(index) => return Ok(()),
            (_, b'T') => return market.trade(Some(index), trade(18)),
            (_, b'B') => return market.amend(long(10), long(30), None),
            (Iex::Tops, b'Q') => {
                market.quote(index, [(long(22), size(18)), (long(30), size(38))]);
                return Ok(());
            }
            (Iex::Levels, kind) if let Some(side) = side(kind) => {
                market.level(index, side, long(22), size(18))?;
                if message[1] & EVENT_COMPLETE != 0 {
                    market.publish(index);
                }
                return Ok(());
            }
            (Iex::Orders, b'a') => return market.add(index, long(18) as u64, side(message[1]), long(30), size(26)),
            (Iex::Orders, b'M') => (Change::Replace { id: long(18) as u64, price: long(30), size: size(26) }, None),
            (Iex::Orders, b'R') => (Change::Delete, None),
            (Iex::Orders, b'L') => (Change::Reduce(size(26)), Some(trade(26))),
            (Iex::Orders, b'C') => return market.clear(index).map(|()| market.publish(index)),
            _ => return Ok(()),
        };
        market.execute(Some(index), long(18) as u64, change, trade)
    }
}
