//! Seeded simulations: the arbiter and the store under stalls, skew, dead sides, torn and failed writes; the ring and its
//! mirrors over a bad network; the ledger stream under stalls, cuts, restarts and overrun.
#[path = "../support/mod.rs"]
mod support;

mod arbiter;
mod arbiter_runs;
mod day;
mod ledger;
mod ledger_restart;
mod ledger_slow;
mod ledger_world;
mod many_cores;
mod ring;
mod ring_paths;
mod ring_world;
mod store;
mod trading_day;
