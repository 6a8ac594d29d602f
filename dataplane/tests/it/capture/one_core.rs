//! The queues of two ports, turn by turn: their frames come in the order of their times, and the usual ones take lanes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sluice::internal::capture::conservation::residue;
use sluice::internal::feed::generate::{Product, Settings};
use sluice::internal::feed::split::SideSplit;
use sluice::internal::feed::truth::compare;

use crate::support::memory_queue::{Facts, Faults, MemoryQueue, Pace};
use crate::support::pipeline::{
    ByHand, HOLDING, Lines, SMALL_STORE, Sides, Stored, live_config, reread, sides, with_layout,
};

fn start(sides: &Sides, directory: &Path, record: &str, layout: &str) -> (ByHand, [Arc<Facts>; 2]) {
    let feed = format!("{HOLDING}start = \"session\"\nrecord = \"{record}\"\n");
    let lines = Lines { protocol: "iex-tp", feed: &feed, store: SMALL_STORE };
    let config = with_layout(live_config(directory, &lines, 512, "239.192.0.1:10378"), layout);
    let queues =
        sides.packets.clone().map(|packets| MemoryQueue::new(packets, 512, 256, Pace::Free, Faults::default()));
    let facts = queues.each_ref().map(MemoryQueue::facts);
    (ByHand::start(&config, queues.into(), |_| None), facts)
}

/// The stored streams, the frames that lanes have taken, and the messages that side A delivered first.
fn capture(sides: &Sides, record: &str, links_only: bool) -> (Vec<Stored>, u64, u64) {
    let directory = tempfile::tempdir().expect("a directory");
    let (mut hand, facts) = start(sides, directory.path(), record, "aaaa");
    hand.has_lanes = !links_only;
    hand.until_released(&facts, 1);
    hand.stop();
    let in_lanes = hand.in_lanes();
    let status = hand.into_status();
    assert_eq!(residue(&status.conservation()), 0);
    let report = status.reports().remove(0).1.expect("a last report");
    let comparison = compare(&sides.truth, &report);
    assert!(comparison.equal(), "{comparison:?}");
    (reread(directory.path()).into_values().collect(), in_lanes, report.streams[0].sides[0].wins)
}

/// Both sides have all packets, and the times of side A are so much later.
fn with_late_a(messages: u64, late_ns: i64) -> Sides {
    let settings = Settings { restarts: 0, ..Settings::new(Product::Deep, messages, 5) };
    let mut sides = sides(&settings, 5, &[0; 2].map(|_| SideSplit::default()));
    sides.packets[0].iter_mut().for_each(|packet| packet.capture_ns += late_ns);
    sides
}

#[test]
fn the_earlier_side_also_wins_behind_a_packet_out_of_order() {
    let mut sides = with_late_a(8_000, 1);
    sides.packets[0].swap(1_030, 1_031);
    let (_, in_lanes, wins_of_a) = capture(&sides, "merged", false);
    assert!(in_lanes > 100, "{in_lanes} frames in lanes");
    assert_eq!(wins_of_a, 0);
}

#[test]
fn a_port_whose_clock_is_a_day_ahead_is_read_while_the_other_is_never_empty() {
    let sides = with_late_a(16_000, 86_400_000_000_000);
    for layout in ["aaaa", "aabb", "abcc"] {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut hand, [a, b]) = start(&sides, directory.path(), "merged", layout);
        // More than its pool has, so the arbiter has returned frames.
        while a.get(|f| &f.redirected) <= 600 {
            assert!(b.get(|f| &f.left) > 0, "{layout}: side A has waited for all of side B");
            hand.round();
        }
        [a, b].iter().for_each(|facts| facts.released.store(0, Ordering::Relaxed));
        hand.stop();
    }
}

#[test]
#[ignore = "slow"]
fn lanes_store_the_same_as_links() {
    for (seed, loss, record) in [(1, 0.0, "merged"), (2, 0.001, "both"), (3, 0.001, "raw")] {
        let split = [0; 2].map(|_| SideSplit { loss, duplicate: loss, ..SideSplit::default() });
        let sides = sides(&Settings { restarts: 0, ..Settings::new(Product::Deep, 8_000, seed) }, seed, &split);
        let ((direct, in_lanes, _), (linked, none, _)) =
            (capture(&sides, record, false), capture(&sides, record, true));
        assert!(in_lanes > 100 && none == 0, "seed {seed}: {in_lanes} and {none} frames in lanes");
        assert_eq!(direct.len(), linked.len());
        for (direct, linked) in direct.iter().zip(&linked) {
            assert!(direct.messages == linked.messages && direct.raw == linked.raw, "seed {seed}");
            assert_eq!(direct.gaps, linked.gaps, "seed {seed}");
            assert!(direct.messages.iter().all(|(sequence, _, body)| sides.bodies[&(0, *sequence)] == *body));
        }
    }
}
