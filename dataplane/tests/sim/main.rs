//! Seeded simulations: the arbiter and the store under stalls, skew, dead sides, torn and failed writes; the ring and its
//! mirrors over a bad network; the ledger stream under stalls, cuts, restarts and overrun; the history reader.
#[path = "../support/mod.rs"]
mod support;

mod arbiter;
mod arbiter_runs;
mod day;
mod history;
mod lanes;
mod ledger;
mod ledger_restart;
mod ledger_slow;
mod ledger_world;
mod many_cores;
mod ring;
mod ring_links;
mod ring_paths;
mod ring_world;
mod store;
mod trading_day;

/// The seed in `SLUICE_SEED`, or else as many seeds as `SLUICE_SEEDS` gives.
///
/// Without both, CI and `cargo xtask test --all` play `all` seeds, and a quick run plays a tenth of them.
fn seeds(all: u64) -> std::ops::Range<u64> {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect("a number"));
    let plays_all = std::env::var_os("SLUICE_ALL_SEEDS").is_some();
    let count = number("SLUICE_SEEDS").unwrap_or(if plays_all { all } else { all.div_ceil(10) });
    number("SLUICE_SEED").map_or(0..count, |seed| seed..seed + 1)
}
