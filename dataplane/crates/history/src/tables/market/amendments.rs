//! The breaks and corrections of trades. They can come hours after their trade, so they are applied when all is read.
//!
//! The SQL view `trades` has the same rules, in `lake/trades.rs`.

use foldhash::HashMap;
use sluice_store::StoreError;

use super::levels::{OPEN_MAX, check_room};

/// Ids repeat. Trades are the same only if all of this is equal.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// The numbering of a channel. At NYSE it is the channel, because a failover begins the numbers again.
    pub scope: u32,
    pub date: i32,
    pub instrument: i64,
    pub id: i64,
    /// NYSE's auctions have ids of their own.
    pub is_auction: bool,
}

/// The values that a correction can change.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub price: Option<i64>,
    pub size: i64,
    /// CME's `RptSeq`, or else 0.
    pub turn: i64,
}

#[derive(Clone, Copy)]
pub(super) enum Amendment {
    /// It removes each trade with its key among so many earlier ones. A later trade can have the id again.
    Break(u64),
    /// CME's cancellation names one of the entries that share an id, by size and price.
    Cancel(Terms),
    Correct(Terms),
}

#[derive(Default)]
struct Amended {
    broken_before: u64,
    /// The lowest and the highest cancelled price.
    cancelled: Option<(Option<i64>, Option<i64>)>,
    last_correction: Option<Terms>,
    /// The trades that it can mean, and the turn of the last one.
    trades: u32,
    last_turn: Option<i64>,
}

/// By the key alone, and by the key and a size.
#[derive(Default)]
pub(super) struct Amendments(HashMap<(Key, Option<i64>), Amended>);

impl Amendments {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, key: Key, amendment: Amendment) -> Result<(), StoreError> {
        check_room(self.0.len(), OPEN_MAX, "breaks and corrections")?;
        let terms = match amendment {
            Amendment::Cancel(terms) | Amendment::Correct(terms) => terms,
            Amendment::Break(earlier) => {
                self.0.entry((key, None)).or_default().broken_before = earlier;
                return Ok(());
            }
        };

        for size in [None, Some(terms.size)] {
            let amended = self.0.entry((key, size)).or_default();
            if matches!(amendment, Amendment::Cancel(_)) {
                let (low, high) = amended.cancelled.unwrap_or((terms.price, terms.price));
                amended.cancelled = Some((low.min(terms.price), high.max(terms.price)));
            } else if amended.last_correction.is_none_or(|last| last.turn <= terms.turn) {
                amended.last_correction = Some(terms);
            }
        }
        Ok(())
    }

    /// Counts a new trade. [`Amendments::apply`] needs all of them.
    pub fn count(&mut self, key: Key, terms: Terms) {
        for size in [None, Some(terms.size)] {
            if let Some(amended) = self.0.get_mut(&(key, size)) {
                amended.trades += u32::from(amended.last_turn.replace(terms.turn) != Some(terms.turn));
            }
        }
    }

    /// What is left of the trade at a place. A correction is a trade only if it is the last one of a trade that the source lacks.
    #[inline]
    pub fn apply(&self, key: Option<Key>, place: u64, terms: Terms, is_correction: bool) -> Option<Terms> {
        let Some((key, of_id)) = key.and_then(|key| Some((key, self.0.get(&(key, None))?))) else {
            return (!is_correction).then_some(terms);
        };
        let stands_in = of_id.trades == 0 && of_id.last_correction.is_some_and(|last| last.turn == terms.turn);
        if place < of_id.broken_before || (is_correction && !stands_in) {
            return None;
        }

        // If several trades share the id, the size shows which one is meant.
        let own = if of_id.trades > 1 { self.0.get(&(key, Some(terms.size))) } else { Some(of_id) };
        let Some(own) = own else { return Some(terms) };
        if own.cancelled.is_some_and(|(low, high)| own.trades <= 1 || [low, high].contains(&terms.price)) {
            return None;
        }
        let correction = own.last_correction.filter(|_| own.trades <= 1);
        Some(correction.map_or(terms, |new| Terms { price: new.price.or(terms.price), size: new.size, ..terms }))
    }
}
