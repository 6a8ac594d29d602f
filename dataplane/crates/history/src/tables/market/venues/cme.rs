//! The rules of CME MDP 3.0, "Multiple Depth Book", "Channel Reset", "Trade Summary" and "Trade Correction".
//!
//! An update names its level by position, so it is right without the earlier ones. `RptSeq` counts the entries of each
//! instrument. So it shows whether a lost packet had one of them.

use std::sync::Arc;

use sluice_store::StoreError;

use crate::tables::layout::CME_TRADES;
use crate::tables::market::definitions::Definitions;
use crate::tables::market::events::{Consumer, Market};
use crate::tables::market::levels::{Books, Side};
use crate::tables::market::rows::{LEVELS_MAX, Level, Moment, State};
use crate::tables::market::tags::{Tag, Tagged, Tags};
use crate::tables::market::trades::{Kind, Trade};
use crate::tables::message::Message;

/// Bit 7 of `MatchEventIndicator`.
const END_OF_EVENT: i64 = 0x80;
/// Values of `MDUpdateAction`.
const NEW: i64 = 0;
const CHANGE: i64 = 1;
const DELETE: i64 = 2;
/// Values of `AggressorSide`.
const BUY: i64 = 1;
const SELL: i64 = 2;
/// Values of `MDEntryType`.
const BID_ENTRY: i64 = b'0' as i64;
const OFFER_ENTRY: i64 = b'1' as i64;
const BOOK_RESET: i64 = b'J' as i64;

#[derive(Default)]
struct Instrument {
    /// Its last `RptSeq`, if that has counted its last update.
    counter: Option<i64>,
    /// The session's losses before its last entry.
    losses: u64,
    /// That of its definition, or the deepest level so far if that is more.
    /// CME does not delete a level that a new one pushes out of the book.
    depth: usize,
    is_in_event: bool,
    /// The capture time of its next definition.
    defined_until_ns: Option<i64>,
}

pub(in super::super) struct Cme {
    definitions: Arc<Definitions>,
    /// By the index of their instrument in the market.
    instruments: Vec<Instrument>,
    in_event: Vec<usize>,
    losses: u64,
    /// The number of the last loss that no counter can heal.
    last_doubt: u64,
}

impl Cme {
    pub fn new(definitions: Arc<Definitions>) -> Cme {
        Cme { definitions, instruments: Vec::new(), in_event: Vec::new(), losses: 0, last_doubt: 0 }
    }

    /// The messages before the last loss can be wrong, so no book stands.
    pub fn distrust_counters(&mut self) {
        self.last_doubt = self.losses;
    }

    pub fn lose(&mut self) {
        self.losses += 1;
        self.in_event.drain(..).for_each(|index| self.instruments[index].is_in_event = false);
    }

    pub fn apply(&mut self, message: &Message<'_>, tags: &mut Tags, market: &mut Market) -> Result<(), StoreError> {
        let is_book = matches!(market.consumer, Consumer::Book(_));
        if !is_book && !message.template.name.starts_with(CME_TRADES) {
            return Ok(());
        }

        let mut ends_event = false;
        let mut result = Ok(());
        tags.read(message, |fields| {
            if !fields.is_entry {
                market.now.time_ns = fields.number(Tag::Time).unwrap_or(market.now.time_ns);
                ends_event = fields.number(Tag::Event).is_some_and(|bits| bits & END_OF_EVENT != 0);
            } else if result.is_ok() {
                result = if is_book { self.apply_entry(fields, market) } else { self.apply_trade(fields, market) };
            }
        });

        let Consumer::Book(books) = &mut market.consumer else { return result };
        if message.template.name.starts_with("ChannelReset") {
            for (index, book) in books.all.iter_mut().enumerate() {
                book.clear();
                self.instruments[index].counter = None;
                self.join_event(index);
            }
        }
        if ends_event {
            self.end_event(books, &market.now);
        }
        result
    }

    /// The entries of a summary's second group are orders, and name no instrument.
    fn apply_trade(&mut self, entry: &Tagged<'_>, market: &mut Market) -> Result<(), StoreError> {
        let Some(id) = entry.number(Tag::Instrument) else { return Ok(()) };
        let kind = match entry.number(Tag::Action) {
            Some(NEW) => Kind::New,
            Some(CHANGE) => Kind::Correction,
            Some(DELETE) => Kind::Cancellation,
            _ => return Ok(()),
        };
        let aggressor = match entry.number(Tag::Aggressor) {
            Some(BUY) => Some(Side::Bid),
            Some(SELL) => Some(Side::Ask),
            _ => None,
        };

        let index = self.instrument(id, market)?;
        let [size, turn] = [Tag::Size, Tag::Counter].map(|tag| entry.number(tag).unwrap_or(0));
        let (id, price) = (entry.number(Tag::TradeId), entry.decimal(Tag::Price));
        market.trade(Some(index), Trade { id, price, size, aggressor, flags: None, turn, kind })
    }

    fn apply_entry(&mut self, entry: &Tagged<'_>, market: &mut Market) -> Result<(), StoreError> {
        // The entries of single orders and of snapshots have no counter.
        let (Some(id), Some(counter)) = (entry.number(Tag::Instrument), entry.number(Tag::Counter)) else {
            return Ok(());
        };
        let kind = entry.field(Tag::Level).and(entry.number(Tag::Kind));
        let counter = Some(counter).filter(|counter| *counter != 0);
        if counter.is_none() && !matches!(kind, Some(BID_ENTRY | OFFER_ENTRY | BOOK_RESET)) {
            return Ok(());
        }

        let index = self.instrument(id, market)?;
        self.join_event(index);
        let Consumer::Book(books) = &mut market.consumer else { unreachable!("only a book takes these entries") };
        let instrument = &mut self.instruments[index];
        let book = &mut books.all[index];
        let stands = match instrument.counter.zip(counter) {
            Some((last, next)) => last.checked_add(1) == Some(next) && instrument.losses >= self.last_doubt,
            None => instrument.losses == self.losses,
        };
        if !stands {
            book.clear();
        }
        instrument.counter = counter;
        instrument.losses = self.losses;

        let mut update = |side: Side| update(&mut book.sides[side as usize], &mut instrument.depth, entry).is_some();
        let stands = match kind {
            Some(BID_ENTRY) => update(Side::Bid),
            Some(OFFER_ENTRY) => update(Side::Ask),
            other => other != Some(BOOK_RESET),
        };
        if !stands {
            book.clear();
        }
        Ok(())
    }

    /// The index of a `SecurityID`'s instrument, which has its present definition.
    fn instrument(&mut self, id: i64, market: &mut Market) -> Result<usize, StoreError> {
        let index = market.find(id).map_or_else(|| market.add_instrument(id, true), Ok)?;
        self.instruments.resize_with(market.names.len(), Instrument::default);
        let instrument = &mut self.instruments[index];
        if instrument.defined_until_ns > Some(market.now.capture_ns) {
            return Ok(index);
        }

        let (definition, until_ns) = self.definitions.at(id, market.now.capture_ns);
        instrument.defined_until_ns = Some(until_ns);
        let Some(definition) = definition else { return Ok(index) };
        market.define(index, Some(definition.symbol.clone()), definition.factor);
        if let (Some(depth), Consumer::Book(books)) = (definition.depth, &mut market.consumer) {
            instrument.depth = depth.min(LEVELS_MAX);
            for levels in &mut books.all[index].sides {
                levels.drain(..levels.len().saturating_sub(depth));
            }
        }
        Ok(index)
    }

    fn join_event(&mut self, index: usize) {
        if !std::mem::replace(&mut self.instruments[index].is_in_event, true) {
            self.in_event.push(index);
        }
    }

    fn end_event(&mut self, books: &mut Books, now: &Moment) {
        for index in self.in_event.drain(..) {
            self.instruments[index].is_in_event = false;
            let sides = books.all[index].sides.iter();
            let shown = sides.flat_map(|levels| levels.iter().rev().take(books.shown_levels));
            let is_known = shown.filter(|level| level.size > 0).count() == 2 * books.shown_levels;
            books.publish(index, if is_known { State::Complete } else { State::Partial }, now);
        }
    }
}

/// `None` if the entry has another action, lacks a value, or contradicts the book.
fn update(levels: &mut Vec<Level>, depth: &mut usize, entry: &Tagged<'_>) -> Option<()> {
    let number = entry.number(Tag::Level).filter(|level| (1..=LEVELS_MAX as i64).contains(level))? as usize;
    let price = entry.decimal(Tag::Price)?;
    let orders = entry.number(Tag::Orders).and_then(|orders| orders.try_into().ok());
    let level = entry.number(Tag::Size).filter(|size| *size > 0).map(|size| Level { price, size, orders });
    *depth = (*depth).max(number);
    levels.splice(..0, std::iter::repeat_n(Level::default(), *depth - levels.len()));
    let at = *depth - number;
    let agrees = levels[at].size == 0 || levels[at].price == price;
    match entry.number(Tag::Action)? {
        NEW => {
            levels.insert(at + 1, level?);
            levels.remove(0);
        }
        CHANGE if agrees => levels[at] = level?,
        DELETE if agrees => _ = levels.remove(at),
        _ => return None,
    }
    Some(())
}
