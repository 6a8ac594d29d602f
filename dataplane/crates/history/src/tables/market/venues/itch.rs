//! Nasdaq TotalView-ITCH 5.0: §1.3 "Add Order Message", §1.4 "Modify Order Messages" and §1.5 "Trade Messages".
//!
//! The offsets are those of the specification; the schema has checked each length. A stock locate is the index of its instrument.

use sluice_store::StoreError;

use super::field;
use crate::tables::definition_files::AS_SENT;
use crate::tables::market::ahead::Peeked;
use crate::tables::market::calendar::Calendar;
use crate::tables::market::events::{Change, Hint, Market};
use crate::tables::market::levels::{Side, symbol_text};
use crate::tables::market::trades::Trade;

pub(in super::super) struct Itch {
    calendar: Calendar,
    /// By stock locate.
    symbols: Vec<Option<[u8; 8]>>,
}

#[inline(always)]
pub(super) fn hint(message: &Peeked) -> Hint {
    let [id, new_id] = [11, 19].map(|at| u64::from_be_bytes(field(message, at)));
    let instrument = Some(u16::from_be_bytes(field(message, 1)).into());
    Hint { instrument, id, new_id: (message[0] == b'U').then_some(new_id), is_buy: message[19] == b'B' }
}

impl Itch {
    pub fn new() -> Itch {
        Itch { calendar: Calendar::new(false), symbols: Vec::new() }
    }

    #[inline(always)]
    pub fn apply(&mut self, message: &[u8], market: &mut Market) -> Result<(), StoreError> {
        let time_of_day_ns = i64::from_be_bytes(field(message, 3)) & 0xffff_ffff_ffff;
        market.now.time_ns = self.calendar.near(time_of_day_ns, market.now.capture_ns);
        let stock = usize::from(u16::from_be_bytes(field(message, 1)));
        if self.symbols.len() <= stock {
            self.add_stocks(stock, market)?;
        }
        if !market.is_followed(stock) && !matches!(message[0], b'P' | b'Q') {
            return Ok(());
        }

        let long = |at| u64::from_be_bytes(field(message, at));
        let number = |at| u32::from_be_bytes(field(message, at));
        let trade = |id_at, price_at: Option<usize>, size: i64| {
            let price = price_at.map(|at| number(at).into());
            Trade { id: Some(long(id_at) as i64), price, size, ..Trade::default() }
        };
        let (change, trade) = match message[0] {
            b'A' | b'F' => {
                self.name(stock, field(message, 24), market)?;
                return market.add(stock, long(11), Side::of(message[19]), number(32).into(), number(20));
            }
            b'D' => (Change::Delete, None),
            b'X' => (Change::Reduce(number(19)), None),
            b'U' => (Change::Replace { id: long(19), price: number(31).into(), size: number(27) }, None),
            b'E' => (Change::Reduce(number(19)), Some(trade(23, None, number(19).into()))),
            // A cross reports the shares of its executions again, so these are not printable.
            b'C' => (Change::Reduce(number(19)), (message[31] == b'Y').then(|| trade(23, Some(32), number(19).into()))),
            // The side of a hidden order is always `B`.
            b'P' => {
                self.name(stock, field(message, 24), market)?;
                return market.trade(Some(stock), trade(36, Some(32), number(20).into()));
            }
            b'Q' => {
                self.name(stock, field(message, 19), market)?;
                let cross = trade(31, Some(27), long(11) as i64);
                return if cross.size > 0 { market.trade(Some(stock), cross) } else { Ok(()) };
            }
            b'B' => return market.amend(stock as i64, long(11) as i64, None),
            _ => return self.note_symbol(stock, message, market),
        };
        market.execute(Some(stock), long(11), change, trade)
    }

    #[cold]
    fn add_stocks(&mut self, last: usize, market: &mut Market) -> Result<(), StoreError> {
        for locate in self.symbols.len()..=last {
            let index = market.add_instrument(locate as i64, true)?;
            market.define(index, None, Some(AS_SENT));
            self.symbols.push(None);
        }
        Ok(())
    }

    #[inline(always)]
    fn name(&mut self, stock: usize, symbol: [u8; 8], market: &mut Market) -> Result<(), StoreError> {
        if self.symbols[stock] == Some(symbol) {
            return Ok(());
        }
        self.symbols[stock] = Some(symbol);
        market.redefine(stock, symbol_text(&symbol), AS_SENT)
    }

    /// The field "Stock" of the other messages. Those without a stock locate have 0 in its place.
    #[inline(never)]
    fn note_symbol(&mut self, stock: usize, message: &[u8], market: &mut Market) -> Result<(), StoreError> {
        let at = match message[0] {
            b'R' | b'H' | b'Y' | b'K' | b'J' | b'h' | b'N' | b'O' => 11,
            b'L' => 15,
            b'I' => 28,
            _ => return Ok(()),
        };
        if stock != 0 && self.symbols[stock].is_none() {
            return self.name(stock, field(message, at), market);
        }
        if !market.unseen.is_empty() {
            market.unseen.remove(&symbol_text(&field::<8>(message, at)));
        }
        Ok(())
    }
}
