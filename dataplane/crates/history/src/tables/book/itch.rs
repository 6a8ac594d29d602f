//! The rules of Nasdaq TotalView-ITCH 5.0, §1.3 "Add Order Message" and §1.4 "Modify Order Messages".
//!
//! The trades of §1.5 change no book. The offsets are those of the specification; the schema has checked each length.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use foldhash::HashMap;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::levels::{ASK, BID, Books, OPEN_MAX, check_room, symbol_text};
use super::rows::State;
use crate::store::StoreError;
use crate::units::NANOS_PER_SECOND;

/// The rule of New York since 2007.
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";
const HALF_DAY_NS: i64 = 43_200 * NANOS_PER_SECOND;

#[derive(Clone, Copy)]
struct Order {
    price: u32,
    size: u32,
    locate: u16,
    is_buy: bool,
}

#[derive(Clone, Default)]
struct Stock {
    /// That of its first order.
    symbol: Option<[u8; 8]>,
    /// The index of its book, if the symbol is wanted.
    book: Option<u32>,
    /// Why this stock is stale, although the session may have no loss.
    doubt: Option<Arc<str>>,
}

#[derive(Default)]
pub(super) struct Itch {
    /// The open orders of the wanted symbols.
    orders: HashMap<u64, Order>,
    /// By stock locate.
    stocks: Vec<Stock>,
    midnight_ns: i64,
}

/// The number of levels above the best changed one, or what contradicts the book.
type Applied = Result<usize, &'static str>;

#[inline(always)]
fn field<const N: usize>(message: &[u8], at: usize) -> [u8; N] {
    *message[at..].first_chunk().expect("the schema has checked the length")
}

impl Itch {
    #[inline]
    pub fn apply(&mut self, message: &[u8], books: &mut Books) -> Result<(), StoreError> {
        let time_of_day_ns = i64::from_be_bytes(field(message, 3)) & 0xffff_ffff_ffff;
        let midnight_ns = self.midnight_near(books.now.capture_ns.saturating_sub(time_of_day_ns));
        books.now.time_ns = midnight_ns.saturating_add(time_of_day_ns);
        let is_add = match message[0] {
            b'A' | b'F' => true,
            b'E' | b'C' | b'X' | b'D' | b'U' => false,
            _ => return Ok(()),
        };
        let locate = u16::from_be_bytes(field(message, 1));
        if self.stocks.len() <= locate.into() {
            self.stocks.resize(usize::from(locate) + 1, Stock::default());
        }
        let stock = &mut self.stocks[usize::from(locate)];
        if is_add && stock.symbol.is_none() {
            let symbol = symbol_text(stock.symbol.insert(field(message, 24)));
            stock.book = books.wants(Some(&symbol)).then(|| books.add(Some(locate.into()), Some(symbol)) as u32);
        }
        if stock.symbol.is_some() && stock.book.is_none() {
            return Ok(());
        }
        let id = u64::from_be_bytes(field(message, 11));
        let number = |at| u32::from_be_bytes(field(message, at));
        let applied = match message[0] {
            b'A' | b'F' if stock.symbol != Some(field(message, 24)) => Err("has the stock locate of another symbol"),
            b'A' | b'F' if !matches!(message[19], b'B' | b'S') => Err("has no side"),
            b'A' | b'F' => {
                check_room(self.orders.len(), OPEN_MAX, "open orders")?;
                self.add(id, Order { price: number(32), size: number(20), locate, is_buy: message[19] == b'B' }, books)
            }
            b'U' => self.subtract(id, locate, None, books).and_then(|(old, depth)| {
                let new = Order { price: number(31), size: number(27), ..old };
                Ok(self.add(u64::from_be_bytes(field(message, 19)), new, books)?.min(depth))
            }),
            // `C` has a price of its own, but the shares leave the order's level.
            kind => self.subtract(id, locate, (kind != b'D').then(|| number(19)), books).map(|(_, depth)| depth),
        };
        if !applied.is_ok_and(|depth| depth >= books.shown_levels) {
            self.publish(locate, applied.err(), books);
        }
        Ok(())
    }

    fn add(&mut self, id: u64, order: Order, books: &mut Books) -> Applied {
        let Entry::Vacant(entry) = self.orders.entry(id) else { return Err("adds an order that is already open") };
        if order.size == 0 {
            return Ok(usize::MAX);
        }
        entry.insert(order);
        Ok(self.change_level(order, order.size.into(), 1, books))
    }

    /// Takes some shares of an order, or all. Returns the order, and the number of levels above it.
    fn subtract(
        &mut self,
        id: u64,
        locate: u16,
        shares: Option<u32>,
        books: &mut Books,
    ) -> Result<(Order, usize), &'static str> {
        let mut entry = match self.orders.entry(id) {
            Entry::Occupied(entry) if entry.get().locate == locate => entry,
            _ => return Err("names an unknown order"),
        };
        let order = *entry.get();
        let shares = shares.unwrap_or(order.size);
        let is_ended = shares >= order.size;
        if is_ended {
            entry.remove();
        } else {
            entry.get_mut().size -= shares;
        }
        let depth = self.change_level(order, -i64::from(shares.min(order.size)), -i32::from(is_ended), books);
        if shares > order.size { Err("takes more shares than its order has") } else { Ok((order, depth)) }
    }

    #[inline]
    fn change_level(&self, order: Order, shares: i64, orders: i32, books: &mut Books) -> usize {
        let book = self.stocks[usize::from(order.locate)].book.expect("an open order has a book");
        books.all[book as usize].change(if order.is_buy { BID } else { ASK }, order.price.into(), |level| {
            level.size += shares;
            *level.orders.get_or_insert(0) += orders;
        })
    }

    fn publish(&mut self, locate: u16, contradiction: Option<&str>, books: &mut Books) {
        let stock = &mut self.stocks[usize::from(locate)];
        let state = books.lasting_state();
        if let (Some(what), State::Complete) = (contradiction, &state) {
            stock.doubt.get_or_insert_with(|| format!("message {} {what}", books.now.sequence).into());
        }
        if let Some(book) = stock.book {
            books.publish(book as usize, stock.doubt.clone().map_or(state, State::Stale));
        }
    }

    /// The nearest midnight in New York. So a message gets the day that puts it nearest to its capture.
    #[inline]
    fn midnight_near(&mut self, ns: i64) -> i64 {
        if ns.abs_diff(self.midnight_ns) > HALF_DAY_NS as u64 {
            let zone = TimeZone::posix(NEW_YORK).expect("a valid rule");
            let noon = Timestamp::from_nanosecond(ns.saturating_add(HALF_DAY_NS).into());
            let midnight = noon.and_then(|noon| zone.to_timestamp(zone.to_datetime(noon).date().into()));
            self.midnight_ns = midnight.expect("a year from 1677 to 2262").as_second().saturating_mul(NANOS_PER_SECOND);
        }
        self.midnight_ns
    }
}
