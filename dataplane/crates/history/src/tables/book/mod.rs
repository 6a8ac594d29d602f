//! The table `book`: the price levels of each instrument, and whether they can be trusted.
//!
//! [`sessions`] chooses what to read, and [`replay`] finds the place of each loss. A [`venue`] applies its rules to the
//! [`levels`], which become [`rows`].

mod ahead;
mod answer;
mod cme;
mod deep;
mod definitions;
mod itch;
mod levels;
mod orders;
mod replay;
mod rows;
mod sessions;
mod tags;
mod venue;

pub(super) use answer::BookAnswer;
