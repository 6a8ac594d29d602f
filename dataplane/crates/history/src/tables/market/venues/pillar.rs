//! NYSE Pillar Integrated Feed 2.5g, with the Common Client Specification 2.4p. The offsets are those of the specifications.
//!
//! NYSE appends fields and adds types without notice. So a message can be longer, and an unknown type is skipped.

use std::sync::Arc;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_store::StoreError;

use super::class::Class;
use super::field;
use crate::tables::definition_files::nyse_factor;
use crate::tables::market::ahead::Peeked;
use crate::tables::market::calendar::nearest_second;
use crate::tables::market::definitions::Definitions;
use crate::tables::market::events::{Change, Hint, Market};
use crate::tables::market::levels::{Side, symbol_text};
use crate::tables::market::trades::{Kind, Trade};

const TIME_REFERENCE: u16 = 2;
const MAPPING: u16 = 3;
const SYMBOL_CLEAR: u16 = 32;
const STATUS: u16 = 34;
const ADD: u16 = 100;
const MODIFY: u16 = 101;
const DELETE: u16 = 102;
const EXECUTION: u16 = 103;
const REPLACE: u16 = 104;
const ADD_REFRESH: u16 = 106;
const HIDDEN_TRADE: u16 = 110;
const CROSS_TRADE: u16 = 111;
const TRADE_CANCEL: u16 = 112;
const CROSS_CORRECTION: u16 = 113;
/// This status removes the symbol's orders without a Delete.
const CLOSED: u8 = b'X';

#[derive(Clone, Default)]
struct Partition {
    /// The time of its last Source Time Reference, unless a loss has followed it.
    second_ns: Option<i64>,
    /// The instruments whose refresh ends at the next one.
    refreshing: Vec<usize>,
}

#[derive(Default)]
struct Stock {
    /// From its mapping.
    partition: Option<u8>,
    is_refreshing: bool,
    /// It has had an order since it was last closed.
    is_open: bool,
}

pub(in super::super) struct Pillar {
    pub definitions: Arc<Definitions>,
    partitions: Vec<Partition>,
    /// By the index of their instrument.
    stocks: Vec<Stock>,
    open_stocks: usize,
}

#[inline(always)]
fn kind(message: &[u8]) -> Option<u16> {
    Some(u16::from_le_bytes(*message.get(2..)?.first_chunk()?))
}

/// The class of a known type, and whether the message has its layout. Arca's feed before Pillar has shorter messages.
#[inline(always)]
pub(super) fn check(message: &[u8]) -> Option<(Class, bool)> {
    let (class, bytes, nanos_at) = match kind(message)? {
        TIME_REFERENCE => return Some((Class::Frame, message.len() >= 16)),
        MAPPING => return Some((Class::Frame, message.len() >= 44 && nyse_factor(message[24]).is_some())),
        SYMBOL_CLEAR => (Class::Frame, 20, 8),
        STATUS => (Class::Frame, 46, 8),
        ADD => (Class::Add, 39, 4),
        ADD_REFRESH => (Class::Add, 43, 8),
        MODIFY => (Class::Change, 35, 4),
        DELETE => (Class::Change, 25, 4),
        EXECUTION | REPLACE => (Class::Change, 42, 4),
        HIDDEN_TRADE => (Class::Change, 33, 4),
        CROSS_TRADE => (Class::Change, 29, 4),
        TRADE_CANCEL => (Class::Change, 20, 4),
        CROSS_CORRECTION => (Class::Change, 24, 4),
        // The feeds of quotes, of trades, and of options.
        140 | 220..=222 | 300..400 => return Some((Class::Foreign, false)),
        _ => return None,
    };
    // OpenBook has the types 110 and 111 too, with seconds in the place of the nanoseconds.
    Some((class, message.len() >= bytes && i64::from(u32::from_le_bytes(field(message, nanos_at))) < NANOS_PER_SECOND))
}

pub(super) fn symbol(message: &[u8]) -> Option<&[u8]> {
    message.get(8..19).filter(|_| kind(message) == Some(MAPPING))
}

pub(super) fn amends(message: &[u8]) -> bool {
    matches!(kind(message), Some(TRADE_CANCEL | CROSS_CORRECTION))
}

#[inline(always)]
pub(super) fn hint(message: &Peeked, market: &Market) -> Option<Hint> {
    let [id, new_id] = [16, 24].map(|at| u64::from_le_bytes(field(message, at)));
    let instrument = Some(market.find(u32::from_le_bytes(field(message, 8)).into())?);
    Some(Hint {
        instrument,
        id,
        new_id: (kind(message) == Some(REPLACE)).then_some(new_id),
        is_buy: message[32] == b'B',
    })
}

impl Pillar {
    pub fn new(definitions: Arc<Definitions>) -> Pillar {
        Pillar { definitions, partitions: vec![Partition::default(); 256], stocks: Vec::new(), open_stocks: 0 }
    }

    pub fn is_closed(&self) -> bool {
        self.open_stocks == 0
    }

    pub fn lose(&mut self) {
        self.partitions.iter_mut().for_each(|partition| partition.second_ns = None);
    }

    /// False if the message does not have the layout of its type.
    #[inline(never)]
    pub fn apply(&mut self, message: &[u8], market: &mut Market) -> Result<bool, StoreError> {
        match check(message) {
            Some((_, true)) => self.apply_checked(message, market).map(|()| true),
            Some((Class::Foreign, _)) | None => Ok(true),
            Some((_, false)) => Ok(false),
        }
    }

    #[inline(always)]
    fn apply_checked(&mut self, message: &[u8], market: &mut Market) -> Result<(), StoreError> {
        let number = |at| u32::from_le_bytes(field(message, at));
        let price = |at| i64::from(number(at).cast_signed());
        let long = |at| u64::from_le_bytes(field(message, at));
        let trade = |at, kind| {
            let (id, size) = (Some(number(at).into()), number(at + 8).into());
            Trade { id, price: Some(price(at + 4)), size, kind, ..Trade::default() }
        };
        let kind = u16::from_le_bytes(field(message, 2));
        if matches!(kind, TIME_REFERENCE | MAPPING | SYMBOL_CLEAR | STATUS | ADD_REFRESH) {
            return self.apply_rare(kind, message, market);
        }

        let index = self.instrument(number(8), market)?;
        if self.stocks[index].is_refreshing {
            self.set_refreshing(index, false, market);
        }
        let second_ns = self.stocks[index].partition.and_then(|it| self.partitions[usize::from(it)].second_ns);
        let offset = i64::from(number(4));
        market.now.time_ns = second_ns.map_or_else(|| nearest_second(offset, market.now.sent_ns), |ns| ns + offset);

        // An auction is one cross. Its executions and hidden trades are not printable.
        let (change, trade) = match kind {
            ADD => {
                self.set_open(index, true);
                return market.add(index, long(16), Side::of(message[32]), price(24), number(28));
            }
            MODIFY => (Change::Replace { id: long(16), price: price(24), size: number(28) }, None),
            REPLACE => (Change::Replace { id: long(24), price: price(32), size: number(36) }, None),
            DELETE => (Change::Delete, None),
            EXECUTION => (Change::Reduce(number(32)), (message[36] != 0).then(|| trade(24, Kind::New))),
            HIDDEN_TRADE if message[28] == 0 => return Ok(()),
            HIDDEN_TRADE => return market.trade(Some(index), trade(16, Kind::New)),
            CROSS_TRADE => return market.trade(Some(index), trade(16, Kind::Auction)),
            _ => {
                return market.amend(
                    number(8).into(),
                    number(16).into(),
                    (kind == CROSS_CORRECTION).then(|| number(20)),
                );
            }
        };
        market.execute(Some(index), long(16), change, trade)
    }

    /// A refresh of a symbol has its mapping, Symbol Clear, its status, each open order, and a Source Time Reference.
    #[inline(never)]
    fn apply_rare(&mut self, kind: u16, message: &[u8], market: &mut Market) -> Result<(), StoreError> {
        let number = |at| u32::from_le_bytes(field(message, at));
        if kind == TIME_REFERENCE {
            let Some(partition) = self.partitions.get_mut(number(4) as usize) else { return Ok(()) };
            partition.second_ns = Some(i64::from(number(12)) * NANOS_PER_SECOND);
            std::mem::take(&mut partition.refreshing).into_iter().for_each(|it| self.set_refreshing(it, false, market));
            return Ok(());
        }
        if kind == MAPPING {
            let index = market.find(number(4).into()).map_or_else(|| self.add_stock(number(4), market), Ok)?;
            self.stocks[index].partition = Some(message[22]);
            return market.redefine(
                index,
                symbol_text(&message[8..19]),
                nyse_factor(message[24]).expect("a checked scale"),
            );
        }

        let index = self.instrument(number(12), market)?;
        market.now.time_ns = i64::from(number(4)) * NANOS_PER_SECOND + i64::from(number(8));
        match kind {
            SYMBOL_CLEAR => {
                self.set_refreshing(index, true, market);
                market.clear(index)
            }
            ADD_REFRESH => {
                self.set_refreshing(index, true, market);
                self.set_open(index, true);
                let (id, price) = (u64::from_le_bytes(field(message, 20)), number(28).cast_signed().into());
                market.add(index, id, Side::of(message[36]), price, number(32))
            }
            _ if message[20] == CLOSED => {
                market.clear(index)?;
                self.set_open(index, false);
                self.set_refreshing(index, false, market);
                market.publish(index);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The index of a symbol index's instrument.
    #[inline(always)]
    fn instrument(&mut self, number: u32, market: &mut Market) -> Result<usize, StoreError> {
        if let Some(index) = market.find(number.into()) {
            return Ok(index);
        }

        let index = self.add_stock(number, market)?;
        if let Some(definition) = self.definitions.files.nyse.get(&number.into()) {
            market.define(index, Some(definition.symbol.clone()), definition.factor);
        }
        // After a failover, the numbers begin again although orders are open.
        market.contradict(index, "comes before the mapping of its symbol");
        Ok(index)
    }

    #[cold]
    fn add_stock(&mut self, number: u32, market: &mut Market) -> Result<usize, StoreError> {
        self.stocks.push(Stock::default());
        market.add_instrument(number.into(), true)
    }

    #[inline(always)]
    fn set_open(&mut self, index: usize, is_open: bool) {
        let was_open = std::mem::replace(&mut self.stocks[index].is_open, is_open);
        self.open_stocks = self.open_stocks + usize::from(is_open) - usize::from(was_open);
    }

    fn set_refreshing(&mut self, index: usize, is_refreshing: bool, market: &mut Market) {
        let stock = &mut self.stocks[index];
        if std::mem::replace(&mut stock.is_refreshing, is_refreshing) == is_refreshing {
            return;
        }
        if let Some(partition) = stock.partition.filter(|_| is_refreshing) {
            self.partitions[usize::from(partition)].refreshing.push(index);
        }
        market.set_refreshing(index, is_refreshing);
    }
}
