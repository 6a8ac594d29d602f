//! A seeded simulation of a history's life: a node, a server and a relay, each killed at any byte.
//!
//! It runs the gate, the validator, the intake, the buffer, the cursor, the archive's writer and the opening of segments. The workers,
//! sockets and files around them are replaced. Two things must always hold:
//!
//! - Only retention deletes a real ledger.
//! - The served ledgers are of one chain, and a subscriber learns of each gap.
//!
//! `SLUICE_SEED=n` replays a run, and `SLUICE_SEEDS=n` runs more.

mod host;
mod node;
mod relay;
mod server;

use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;

use self::node::{Network, Node};
use self::relay::Relay;
use self::server::Server;

/// A seed takes about 40 ms in a debug build.
const SEEDS: u64 = if cfg!(debug_assertions) { 100 } else { 2_000 };
/// Most seeds until a planted bug must show.
const SEEDS_TO_CATCH: u64 = 2_000;
const TURNS: u32 = 260;

/// A fault that is put into the simulation's own parts, to show that the checks find it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// A start keeps only the ledgers after the last gap.
    StartKeepsOneRange,
    /// Damage ends a segment.
    DamageCutsSegment,
    /// A stop drops what the node still writes.
    StopDropsPipe,
    /// Only numbers are compared.
    NoHashes,
    /// A relay deletes its ledgers at a gap.
    RelayResets,
}

/// How often the rare events happened.
#[derive(Default, Debug)]
struct Tally {
    skipped: u64,
    refused: u64,
    filled: u64,
    gaps_reported: u64,
    damaged: u64,
    retired: u64,
    relayed: u64,
    stops: u64,
}

struct Tools<'a> {
    random: Pcg64Mcg,
    bug: Bug,
    network: Network,
    tally: &'a mut Tally,
}

impl Tools<'_> {
    fn one_in(&mut self, times: u32) -> bool {
        self.random.random_range(0..times) == 0
    }
}

fn run(seed: u64, bug: Bug, tally: &mut Tally) {
    let mut random = Pcg64Mcg::seed_from_u64(seed);
    let tools = &mut Tools { network: Network::new(&mut random), random, bug, tally };
    let (mut node, mut server, mut relay) = (Node::new(), Server::new(tools), Relay::new(tools));
    for _ in 0..TURNS {
        node.turn(tools);
        let is_over = !server.turn(&mut node, tools);
        let is_stopped = !is_over && tools.one_in(70);
        if is_stopped {
            server.stop(&mut node, tools);
        }
        if is_over || is_stopped || tools.one_in(60) {
            server.restart(tools);
            node.restart(server.host.latest(), tools);
            relay.disconnect();
        }
        if tools.one_in(90) {
            relay.restart(tools);
        }
        relay.turn(&mut server.host, tools);
    }
    server.restart(tools);
    relay.restart(tools);
    server.host.check_contents(tools);
    relay.host.check_contents(tools);
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[test]
#[ignore = "slow"]
fn only_retention_deletes_and_one_chain_is_served() {
    let (seeds, mut tally) = (number("SLUICE_SEEDS").unwrap_or(SEEDS), Tally::default());
    for seed in number("SLUICE_SEED").map_or(0..seeds, |seed| seed..seed + 1) {
        let outcome = catch_unwind(AssertUnwindSafe(|| run(seed, Bug::None, &mut tally)));
        assert!(outcome.is_ok(), "SLUICE_SEED={seed} replays it");
    }
    println!("{tally:?}");
    let Tally { skipped, refused, filled, gaps_reported, damaged, retired, relayed, stops } = tally;
    let is_all_met = [skipped, refused, filled, gaps_reported, damaged, retired, relayed, stops].iter().all(|&n| n > 0);
    assert!(is_all_met || seeds < SEEDS || number("SLUICE_SEED").is_some(), "an event never happened");
}

#[test]
fn planted_bugs_are_caught() {
    for bug in [Bug::StartKeepsOneRange, Bug::DamageCutsSegment, Bug::StopDropsPipe, Bug::NoHashes, Bug::RelayResets] {
        let is_caught = |seed| catch_unwind(AssertUnwindSafe(|| run(seed, bug, &mut Tally::default()))).is_err();
        assert!((0..SEEDS_TO_CATCH).any(is_caught), "{bug:?}");
    }
}
