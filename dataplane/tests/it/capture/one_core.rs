//! Queues, arbiter and store on one core, where the usual frames take lanes.

use std::collections::BTreeMap;

use sluice::feed::generate::{Product, Settings};
use sluice::feed::split::SideSplit;
use sluice::feed::truth::compare;

use crate::support::memory_queue::{Faults, MemoryQueue, Pace};
use crate::support::pipeline::{
    HOLDING, Lines, SMALL_STORE, Sides, Stored, Tampering, live_config, reread, sides, start,
};

/// The stored streams, the frames that lanes have taken, and the messages that side B delivered first.
fn capture(sides: &Sides, record: &str, links_only: bool) -> (Vec<Stored>, u64, u64) {
    let directory = tempfile::tempdir().expect("a directory");
    let feed = format!("{HOLDING}start = \"session\"\nrecord = \"{record}\"\n");
    let lines = Lines { protocol: "iex-tp", feed: &feed, store: SMALL_STORE };
    let mut config = live_config(directory.path(), &lines, 512, "239.192.0.1:10378");
    config.interfaces.iter_mut().for_each(|interface| interface.cores = vec!["arbiter".into()]);
    config.stores[0].core = "arbiter".into();
    let [a, b] =
        sides.packets.clone().map(|packets| MemoryQueue::new(packets, 512, 256, Pace::Free, Faults::default()));
    let (facts, tampering) = ([a.facts(), b.facts()], Tampering { links_only, ..Tampering::default() });
    let running = start(&config, BTreeMap::from([("a", vec![a]), ("b", vec![b])]), &tampering);
    running.wait_for(&facts);
    let finished = running.stop();
    finished.balanced();
    let comparison = compare(&sides.truth, &finished.report);
    assert!(comparison.equal(), "{comparison:?}");
    let wins_of_b = finished.report.streams[0].sides[1].wins;
    (reread(directory.path()).into_values().collect(), facts.iter().map(|it| it.get(|f| &f.in_lanes)).sum(), wins_of_b)
}

#[test]
fn the_side_that_is_read_first_also_wins_behind_a_packet_out_of_order() {
    let settings = Settings { restarts: 0, ..Settings::new(Product::Deep, 8_000, 5) };
    let mut sides = sides(&settings, 5, &[0; 2].map(|_| SideSplit::default()));
    sides.packets[0].swap(1_030, 1_031);
    let (_, in_lanes, wins_of_b) = capture(&sides, "merged", false);
    assert!(in_lanes > 100, "{in_lanes} frames in lanes");
    assert_eq!(wins_of_b, 0);
}

#[test]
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
