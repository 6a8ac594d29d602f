//! The rules of Nasdaq TotalView-ITCH 5.0, §1.3 "Add Order Message" and §1.4 "Modify Order Messages".
//!
//! The trades of §1.5 change no book. The offsets are those of the specification; the schema has checked each length.

use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::ahead::ReadAhead;
use super::levels::{ASK, BID, Book, Books, OPEN_MAX, check_room, symbol_text};
use super::orders::{Order, Orders};
use super::rows::State;
use crate::store::StoreError;
use crate::sync::prefetch::prefetch_after;
use crate::tables::message::unpadded;
use crate::units::NANOS_PER_SECOND;

/// The rule of New York since 2007.
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";
const HALF_DAY_NS: i64 = 43_200 * NANOS_PER_SECOND;
/// The messages between a prefetch and its use. The stock leads to the book, and the order has the side of its levels.
const STOCK_AHEAD: usize = 18;
const ORDER_AHEAD: usize = 12;
const LEVELS_AHEAD: usize = 5;
/// The bytes of `D`, the shortest message about an order.
const ORDER_BYTES_MIN: usize = 19;
const UNKNOWN: &str = "names an unknown order";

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
    orders: Orders,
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

fn side(is_buy: bool) -> usize {
    if is_buy { BID } else { ASK }
}

impl Itch {
    /// No schema has checked these messages. A wrong guess about one costs only time.
    #[inline(always)]
    pub fn prefetch(&self, run: &ReadAhead, books: &Books) {
        let stock = |steps| {
            let message = run.peek(steps).filter(|message| message.len() >= ORDER_BYTES_MIN)?;
            Some((message, self.stocks.get(usize::from(u16::from_be_bytes(field(message, 1))))?))
        };
        let wanted = |steps| {
            let (message, stock) = stock(steps)?;
            Some((message, u64::from_be_bytes(field(message, 11)), &books.all[stock.book? as usize]))
        };
        if let Some((_, stock)) = stock(STOCK_AHEAD) {
            prefetch_after(&stock.book, 0);
        }
        if let Some((message, id, book)) = wanted(ORDER_AHEAD) {
            book.sides.iter().for_each(|levels| prefetch_after(levels, 0));
            self.orders.prefetch(id);
            if let (b'U', Some(new_id)) = (message[0], message[19..].first_chunk()) {
                self.orders.prefetch(u64::from_be_bytes(*new_id));
            }
        }
        if let Some((message, id, book)) = wanted(LEVELS_AHEAD) {
            let is_buy = self.orders.get(id).map_or(message.get(19) == Some(&b'B'), |order| order.is_buy);
            book.prefetch_levels(side(is_buy));
        }
    }

    #[inline]
    pub fn apply(&mut self, message: &[u8], books: &mut Books) -> Result<(), StoreError> {
        let time_of_day_ns = i64::from_be_bytes(field(message, 3)) & 0xffff_ffff_ffff;
        let midnight_ns = self.midnight_near(books.now.capture_ns.saturating_sub(time_of_day_ns));
        books.now.time_ns = midnight_ns.saturating_add(time_of_day_ns);
        let is_add = match message[0] {
            b'A' | b'F' => true,
            b'E' | b'C' | b'X' | b'D' | b'U' => false,
            _ => {
                if !books.unseen.is_empty() {
                    note_symbol(message, books);
                }
                return Ok(());
            }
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
        let Some(book) = stock.book.map(|book| &mut books.all[book as usize]) else {
            if stock.symbol.is_none() {
                self.publish(locate, Some(UNKNOWN), books);
            }
            return Ok(());
        };
        let orders = &mut self.orders;
        let id = u64::from_be_bytes(field(message, 11));
        let number = |at| u32::from_be_bytes(field(message, at));
        let applied = match message[0] {
            b'A' | b'F' if stock.symbol != Some(field(message, 24)) => Err("has the stock locate of another symbol"),
            b'A' | b'F' if !matches!(message[19], b'B' | b'S') => Err("has no side"),
            b'A' | b'F' => {
                check_room(orders.len(), OPEN_MAX, "open orders")?;
                let is_buy = message[19] == b'B';
                add(Order { id, price: number(32), size: number(20), locate, is_buy }, orders, book)
            }
            b'U' => subtract(id, locate, None, orders, book).and_then(|(old, depth)| {
                let id = u64::from_be_bytes(field(message, 19));
                Ok(add(Order { id, price: number(31), size: number(27), ..old }, orders, book)?.min(depth))
            }),
            // `C` has a price of its own, but the shares leave the order's level.
            kind => subtract(id, locate, (kind != b'D').then(|| number(19)), orders, book).map(|(_, depth)| depth),
        };
        book.check_levels()?;
        if !applied.is_ok_and(|depth| depth >= books.shown_levels) {
            self.publish(locate, applied.err(), books);
        }
        Ok(())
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

#[inline(always)]
fn add(order: Order, orders: &mut Orders, book: &mut Book) -> Applied {
    if !orders.insert(order) {
        return Err("adds an order that is already open");
    }
    if order.size == 0 {
        return Ok(usize::MAX);
    }
    Ok(change_level(order, order.size.into(), 1, book))
}

/// Takes some shares of an order, or all. Returns the order, and the number of levels above it.
#[inline(always)]
fn subtract(
    id: u64,
    locate: u16,
    shares: Option<u32>,
    orders: &mut Orders,
    book: &mut Book,
) -> Result<(Order, usize), &'static str> {
    let order = orders.subtract(id, locate, shares.unwrap_or(u32::MAX)).ok_or(UNKNOWN)?;
    let shares = shares.unwrap_or(order.size);
    let depth = change_level(order, -i64::from(shares.min(order.size)), -i32::from(shares >= order.size), book);
    if shares > order.size { Err("takes more shares than its order has") } else { Ok((order, depth)) }
}

#[inline(always)]
fn change_level(order: Order, shares: i64, orders: i32, book: &mut Book) -> usize {
    book.change(side(order.is_buy), order.price.into(), |level| {
        level.size += shares;
        *level.orders.get_or_insert(0) += orders;
    })
}

/// Notes the symbol of a message that changes no book (TotalView-ITCH 5.0, the field "Stock").
#[inline(never)]
fn note_symbol(message: &[u8], books: &mut Books) {
    let at = match message[0] {
        b'R' | b'H' | b'Y' | b'K' | b'J' | b'h' | b'N' | b'O' => 11,
        b'L' => 15,
        b'Q' => 19,
        b'P' => 24,
        b'I' => 28,
        _ => return,
    };
    if let Some(Ok(symbol)) = message.get(at..at + 8).map(|symbol| str::from_utf8(unpadded(symbol))) {
        books.unseen.remove(symbol);
    }
}
