//! The events that all venues share. One table of open orders gives each event its instrument, price and side.
//!
//! A venue calls these functions for each message. The result goes to the one table that the user has asked for.

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;
use sluice_base::sync::prefetch::prefetch_after;
use sluice_store::StoreError;

use super::levels::{Books, OPEN_MAX, Side, check_room, symbol_text};
use super::orders::{Order, Orders};
use super::rows::{Level, Moment, Name, State};
use super::trades::{Trade, Trades};
use crate::tables::definition_files::{AS_SENT, INSTRUMENTS_MAX};

/// The messages between a prefetch and its use. An order leads to its book, and the book to its levels.
const ORDER_AHEAD: usize = 16;
const BOOK_AHEAD: usize = 10;
const LEVELS_AHEAD: usize = 5;
/// In place of the instrument of a generation whose orders are cleared.
const CLEARED: u32 = u32::MAX;

pub(super) enum Consumer {
    Book(Books),
    Trades(Trades),
}

#[derive(Default)]
struct Instrument {
    /// That of its next order. See [`Market::generations`].
    generation: u32,
    /// The session's losses up to the last event that gave its whole book.
    healed_losses: u64,
    /// It has a wanted symbol, or none yet.
    is_followed: bool,
    /// The venue is sending its open orders again.
    is_refreshing: bool,
    /// Why its book is stale, although the session may have no loss.
    doubt: Option<Arc<str>>,
}

#[derive(Clone, Copy)]
pub(super) enum Change {
    /// It takes so many shares from the order.
    Reduce(u32),
    /// The order keeps so many shares.
    Leave(u32),
    Delete,
    /// The order keeps its side. The id can be its own.
    Replace {
        id: u64,
        price: i64,
        size: u32,
    },
}

/// What a later message will look up. Nothing has checked it, and a wrong one costs only time.
pub(super) struct Hint {
    pub instrument: Option<usize>,
    pub id: u64,
    pub new_id: Option<u64>,
    /// Of a new order.
    pub is_buy: bool,
}

/// The instruments and the open orders of one session.
pub(super) struct Market {
    pub consumer: Consumer,
    /// Empty for all symbols.
    pub wanted: BTreeSet<String>,
    /// The wanted symbols that no message has named so far.
    pub unseen: BTreeSet<String>,
    /// That of the newest message.
    pub now: Moment,
    /// These two have the same indexes.
    pub names: Vec<Name>,
    instruments: Vec<Instrument>,
    by_key: HashMap<i64, u32>,
    orders: Orders,
    /// The instrument of each generation of orders. A new generation tells the earlier orders apart, without a search for them.
    generations: Vec<u32>,
    /// The orders of earlier generations can have got another price in a lost message.
    first_sure_generation: u32,
    /// The cause of the session's first loss, and the number of its losses.
    first_loss: Option<Arc<str>>,
    losses: u64,
}

impl Market {
    pub fn new(consumer: Consumer, wanted: BTreeSet<String>) -> Market {
        Market {
            consumer,
            unseen: wanted.clone(),
            wanted,
            now: Moment::default(),
            names: Vec::new(),
            instruments: Vec::new(),
            by_key: HashMap::default(),
            orders: Orders::default(),
            generations: Vec::new(),
            first_sure_generation: 0,
            first_loss: None,
            losses: 0,
        }
    }

    pub fn end_session(&mut self) {
        match &mut self.consumer {
            Consumer::Book(books) => books.end_session(),
            Consumer::Trades(trades) => trades.end_session(),
        }
        self.now = Moment::default();
        self.names.clear();
        self.instruments.clear();
        self.by_key.clear();
        self.orders = Orders::default();
        self.generations.clear();
        self.first_sure_generation = 0;
        self.first_loss = None;
        self.losses = 0;
    }

    /// The source knows these symbols, also if no message names them.
    pub fn note_symbols<'a>(&mut self, symbols: impl Iterator<Item = &'a String>) {
        symbols.for_each(|symbol| _ = self.unseen.remove(symbol));
    }

    /// The index of an instrument that a message has named before.
    #[inline(always)]
    pub fn find(&self, key: i64) -> Option<usize> {
        self.by_key.get(&key).map(|index| *index as usize)
    }

    /// Adds an instrument without a symbol, and returns its index.
    #[cold]
    pub fn add_instrument(&mut self, key: i64, has_number: bool) -> Result<usize, StoreError> {
        let index = self.names.len();
        check_room(index, INSTRUMENTS_MAX, "instruments")?;
        self.by_key.insert(key, index as u32);
        self.names.push(Name { key, has_number, ..Name::default() });
        self.instruments.push(Instrument { is_followed: true, ..Instrument::default() });
        self.begin_generation(index)?;
        self.tell_name(index);
        Ok(index)
    }

    /// The index of the instrument with this padded symbol, at a venue without numbers.
    #[inline(always)]
    pub fn of_symbol(&mut self, symbol: [u8; 8]) -> Result<usize, StoreError> {
        let key = i64::from_le_bytes(symbol);
        if let Some(index) = self.find(key) {
            return Ok(index);
        }
        let index = self.add_instrument(key, false)?;
        self.define(index, Some(symbol_text(&symbol)), Some(AS_SENT));
        Ok(index)
    }

    #[cold]
    pub fn define(&mut self, index: usize, symbol: Option<String>, factor: Option<i64>) {
        symbol.as_ref().inspect(|symbol| _ = self.unseen.remove(*symbol));
        let name = &mut self.names[index];
        if (&name.symbol, name.factor) != (&symbol, factor) {
            self.instruments[index].is_followed =
                self.wanted.is_empty() || symbol.as_ref().is_none_or(|symbol| self.wanted.contains(symbol));
            name.symbol = symbol;
            name.factor = factor;
            self.tell_name(index);
        }
    }

    /// As [`Market::define`], at a venue with orders. Those of another symbol, or with another unit, would give a wrong book.
    #[cold]
    pub fn redefine(&mut self, index: usize, symbol: String, factor: i64) -> Result<(), StoreError> {
        let name = &self.names[index];
        if name.symbol.as_ref().is_some_and(|known| *known != symbol || name.factor != Some(factor)) {
            self.contradict(index, "gives a known instrument another symbol or price scale");
            self.drop_orders(index)?;
        }
        self.define(index, Some(symbol), Some(factor));
        Ok(())
    }

    fn tell_name(&mut self, index: usize) {
        let name = &self.names[index];
        let is_wanted = self.wanted.is_empty() || name.symbol.as_ref().is_some_and(|it| self.wanted.contains(it));
        match &mut self.consumer {
            Consumer::Book(books) => books.name(index, name, is_wanted),
            Consumer::Trades(trades) => trades.name(index, name, is_wanted),
        }
    }

    #[inline(always)]
    pub fn is_followed(&self, index: usize) -> bool {
        self.instruments[index].is_followed
    }

    /// Loads the memory that later messages will need. `ahead` describes the one that comes so many steps later.
    #[inline(always)]
    pub fn prefetch(&self, ahead: impl Fn(usize) -> Option<Hint>) {
        let is_followed = |index: usize| self.instruments.get(index).is_some_and(|it| it.is_followed);
        if let Some(hint) = ahead(ORDER_AHEAD).filter(|hint| hint.instrument.is_none_or(is_followed)) {
            self.orders.prefetch(hint.id);
            hint.new_id.inspect(|id| self.orders.prefetch(*id));
        }

        let Consumer::Book(books) = &self.consumer else { return };
        if let Some(hint) = ahead(BOOK_AHEAD)
            && let Some(index) = self.hinted(&hint)
        {
            books.all[index].sides.iter().for_each(|levels| prefetch_after(levels, 0));
        }
        if let Some(hint) = ahead(LEVELS_AHEAD)
            && let Some(index) = self.hinted(&hint)
        {
            let side = self.orders.get(hint.id).and_then(Order::side);
            books.all[index].prefetch_levels(side.unwrap_or(if hint.is_buy { Side::Bid } else { Side::Ask }));
        }
    }

    /// The instrument of a later message, if it is followed.
    #[inline(always)]
    fn hinted(&self, hint: &Hint) -> Option<usize> {
        let index = match hint.instrument {
            Some(index) => index,
            None => self.generations[self.orders.get(hint.id)?.generation()] as usize,
        };
        self.instruments.get(index)?.is_followed.then_some(index)
    }

    /// A new order.
    #[inline(always)]
    pub fn add(&mut self, index: usize, id: u64, side: Option<Side>, price: i64, size: u32) -> Result<(), StoreError> {
        if !self.is_followed(index) {
            return Ok(());
        }
        if side.is_none() {
            self.contradict(index, "has no side");
        }
        let depth = self.insert(index, id, side, price, size)?;
        self.publish_within(index, depth);
        Ok(())
    }

    /// A new order of an instrument that is not followed, at a venue whose later messages name only the order. It joins no level.
    #[inline(always)]
    pub fn keep(&mut self, index: usize, id: u64, size: u32) -> Result<(), StoreError> {
        self.insert(index, id, None, 0, size).map(drop)
    }

    /// Changes an order of the instrument that the message has `named`, if it names one. Returns its instrument and its last state.
    #[inline(always)]
    pub fn change(
        &mut self,
        named: Option<usize>,
        id: u64,
        change: Change,
    ) -> Result<Option<(usize, Order)>, StoreError> {
        if named.is_some_and(|index| !self.is_followed(index)) {
            return Ok(None);
        }
        let slot = self.orders.find(id);
        let Some((index, order)) = self.open_order(slot, named) else {
            return self.change_unknown(named, change).map(|()| None);
        };

        let left = match change {
            Change::Reduce(shares) => {
                if shares > order.size {
                    self.contradict(index, "takes more shares than its order has");
                }
                order.size.saturating_sub(shares)
            }
            Change::Leave(shares) => shares,
            Change::Delete | Change::Replace { .. } => 0,
        };
        self.orders.resize(slot, left);
        let mut depth = self.change_level(index, order, i64::from(left) - i64::from(order.size), -i32::from(left == 0));
        if let Change::Replace { id, price, size } = change {
            depth = depth.min(self.insert(index, id, order.side(), price, size)?);
        }
        self.publish_within(index, depth);
        Ok(Some((index, order)))
    }

    /// An order has traded. Without `trade`, a later message reports these shares.
    #[inline(always)]
    pub fn execute(
        &mut self,
        named: Option<usize>,
        id: u64,
        change: Change,
        trade: Option<Trade>,
    ) -> Result<(), StoreError> {
        let known = self.change(named, id, change)?;
        let Some(mut trade) = trade else { return Ok(()) };
        if let Some((_, order)) = known {
            let is_sure = order.generation() >= self.first_sure_generation as usize;
            trade.price = trade.price.or(is_sure.then_some(order.price));
            trade.aggressor = order.side().map(Side::opposite);
        }
        self.trade(named.or(known.map(|(index, _)| index)), trade)
    }

    /// Without an instrument, it is the execution of an unknown order.
    #[inline(always)]
    pub fn trade(&mut self, index: Option<usize>, trade: Trade) -> Result<(), StoreError> {
        let is_followed = index.is_none_or(|index| self.is_followed(index));
        match &mut self.consumer {
            Consumer::Trades(trades) if is_followed => trades.push(index, &trade, &self.now),
            _ => Ok(()),
        }
    }

    /// The venue breaks a trade. With `size`, it corrects an auction. `key` is that of the instrument.
    pub fn amend(&mut self, key: i64, id: i64, size: Option<u32>) -> Result<(), StoreError> {
        match &mut self.consumer {
            Consumer::Trades(trades) => trades.amend(key, id, size, &self.now),
            Consumer::Book(_) => Ok(()),
        }
    }

    /// The new size of a price level, at a venue without orders. The book shows it at [`Market::publish`].
    #[inline]
    pub fn level(&mut self, index: usize, side: Side, price: i64, size: u32) -> Result<(), StoreError> {
        match &mut self.consumer {
            Consumer::Book(books) if self.instruments[index].is_followed => books.set_level(index, side, price, size),
            _ => Ok(()),
        }
    }

    /// The whole book of a feed of the best prices: the price and the size of the bid, and of the ask.
    #[inline]
    pub fn quote(&mut self, index: usize, sides: [(i64, u32); 2]) {
        let Consumer::Book(books) = &mut self.consumer else { return };
        for (levels, (price, size)) in books.all[index].sides.iter_mut().zip(sides) {
            levels.clear();
            levels.extend((size > 0).then_some(Level { price, size: size.into(), orders: None }));
        }
        self.instruments[index].healed_losses = self.losses;
        self.publish(index);
    }

    /// The instrument has no order and no level. That is true also after a loss. The book shows it at [`Market::publish`].
    #[inline]
    pub fn clear(&mut self, index: usize) -> Result<(), StoreError> {
        self.instruments[index].healed_losses = self.losses;
        self.instruments[index].doubt = None;
        self.drop_orders(index)
    }

    /// No instrument has an order, not even one that no message has named yet.
    pub fn clear_all(&mut self) -> Result<(), StoreError> {
        self.orders = Orders::default();
        self.first_loss = None;
        for index in 0..self.instruments.len() {
            self.clear(index)?;
            self.publish(index);
        }
        Ok(())
    }

    /// While the venue sends an instrument's orders again, its last row is stale, and no further one comes.
    pub fn set_refreshing(&mut self, index: usize, is_refreshing: bool) {
        self.instruments[index].is_refreshing = is_refreshing;
        match &mut self.consumer {
            Consumer::Book(books) if is_refreshing => {
                let cause = format!("from message {} on, the venue sends a book again", self.now.sequence);
                books.publish(index, State::Stale(cause.into()), &self.now);
            }
            _ => self.publish(index),
        }
    }

    /// Ends an event of one book.
    pub fn publish(&mut self, index: usize) {
        let Consumer::Book(books) = &mut self.consumer else { return };
        let instrument = &self.instruments[index];
        if !instrument.is_refreshing {
            let loss = self.first_loss.as_ref().filter(|_| instrument.healed_losses != self.losses);
            let state = instrument.doubt.as_ref().or(loss).cloned().map_or(State::Complete, State::Stale);
            books.publish(index, state, &self.now);
        }
    }

    /// Messages are missing here. See [`Books::lose`].
    pub fn lose(&mut self, known_until_ns: Option<i64>, cause: Arc<str>) {
        if let Consumer::Book(books) = &mut self.consumer {
            books.lose(known_until_ns, &cause, &self.now);
        }
        self.losses += 1;
        self.first_loss.get_or_insert(cause);
    }

    /// A lost message can have changed the price of each open order.
    pub fn doubt_prices(&mut self) {
        self.first_sure_generation = self.generations.len() as u32;
    }

    /// The newest message does not fit an instrument's book.
    #[cold]
    pub fn contradict(&mut self, index: usize, what: &str) {
        let instrument = &mut self.instruments[index];
        let has_loss = self.first_loss.is_some() && instrument.healed_losses != self.losses;
        if !has_loss && instrument.doubt.is_none() {
            instrument.doubt = Some(format!("message {} {what}", self.now.sequence).into());
            self.publish(index);
        }
    }

    /// The order in a slot, and its instrument.
    #[inline(always)]
    fn open_order(&self, slot: usize, named: Option<usize>) -> Option<(usize, Order)> {
        let order = self.orders.at(slot)?;
        let index = match named {
            Some(index) if self.instruments[index].generation as usize == order.generation() => index,
            Some(_) => return None,
            None => Some(self.generations[order.generation()]).filter(|index| *index != CLEARED)? as usize,
        };
        Some((index, order))
    }

    #[cold]
    fn change_unknown(&mut self, named: Option<usize>, change: Change) -> Result<(), StoreError> {
        const UNKNOWN: &str = "names an unknown order";
        let Some(index) = named else {
            if self.first_loss.is_none() {
                self.lose(Some(self.now.time_ns), format!("message {} {UNKNOWN}", self.now.sequence).into());
            }
            return Ok(());
        };

        self.contradict(index, UNKNOWN);
        // Its executions then have a price. It is in no level, because its side is unknown.
        if let Change::Replace { id, price, size } = change {
            self.insert(index, id, None, price, size)?;
        }
        Ok(())
    }

    /// Returns the number of better levels. An order without shares is never open.
    #[inline(always)]
    fn insert(
        &mut self,
        index: usize,
        id: u64,
        side: Option<Side>,
        price: i64,
        size: u32,
    ) -> Result<usize, StoreError> {
        let mut slot = self.orders.find(id);
        if self.orders.at(slot).is_some() || self.orders.is_full() {
            self.make_room(index, id)?;
            slot = self.orders.find(id);
        }
        if size == 0 {
            return Ok(usize::MAX);
        }

        if self.instruments[index].generation < self.first_sure_generation {
            self.begin_generation(index)?;
        }
        let order = Order::new(id, self.instruments[index].generation, side, price, size);
        self.orders.put(slot, order);
        let depth = self.change_level(index, order, size.into(), 1);
        if let Consumer::Book(books) = &self.consumer {
            books.all[index].check_levels()?;
        }
        Ok(depth)
    }

    /// Removes an earlier order with this id, and lets the table grow.
    #[cold]
    fn make_room(&mut self, index: usize, id: u64) -> Result<(), StoreError> {
        let slot = self.orders.find(id);
        if let Some((owner, order)) = self.open_order(slot, None) {
            self.change_level(owner, order, -i64::from(order.size), -1);
            for index in [owner, index] {
                self.contradict(index, "adds an order that is already open");
                self.publish(index);
            }
        }
        if self.orders.at(slot).is_some() {
            self.orders.resize(slot, 0);
        }
        if self.orders.is_full() {
            self.orders.grow(|order| self.generations[order.generation()] != CLEARED, OPEN_MAX)?;
        }
        Ok(())
    }

    fn drop_orders(&mut self, index: usize) -> Result<(), StoreError> {
        if let Consumer::Book(books) = &mut self.consumer {
            books.all[index].clear();
        }
        self.generations[self.instruments[index].generation as usize] = CLEARED;
        self.begin_generation(index)
    }

    #[cold]
    fn begin_generation(&mut self, index: usize) -> Result<(), StoreError> {
        check_room(self.generations.len(), Order::GENERATIONS_MAX, "losses and resets of single books")?;
        self.instruments[index].generation = self.generations.len() as u32;
        self.generations.push(index as u32);
        Ok(())
    }

    /// Returns the number of better levels.
    #[inline(always)]
    fn change_level(&mut self, index: usize, order: Order, shares: i64, orders: i32) -> usize {
        let (Consumer::Book(books), Some(side)) = (&mut self.consumer, order.side()) else { return usize::MAX };
        books.all[index].change(side, order.price, |level| {
            level.size += shares;
            *level.orders.get_or_insert(0) += orders;
        })
    }

    /// Publishes a change behind so many better levels, if the rows show it.
    #[inline(always)]
    fn publish_within(&mut self, index: usize, depth: usize) {
        if matches!(&self.consumer, Consumer::Book(books) if depth < books.shown_levels) {
            self.publish(index);
        }
    }
}
