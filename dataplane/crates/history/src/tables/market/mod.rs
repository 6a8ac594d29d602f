//! The tables `book` and `trades`, which have the same columns at each venue.
//!
//! [`sessions`] chooses what to read, and [`replay`] finds the place of each loss. One of the [`venues`] turns each message into
//! [`events`]. They change the open [`orders`], and become the [`levels`] and [`rows`] of a book, or [`trades`].

mod ahead;
mod amendments;
mod answer;
mod calendar;
mod definitions;
mod doubts;
mod events;
mod levels;
mod orders;
mod prices;
mod replay;
mod rows;
mod sessions;
mod tags;
mod trades;
mod venues;

pub(super) use answer::{MarketAnswer, MarketTable};
pub(super) use {prices::RAW_PRICE, trades::COLUMNS as TRADES_COLUMNS};
