//! Queues, arbiter and store on one core, where they call each other.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use sluice::feed::generate::{Product, Settings};
use sluice::feed::split::SideSplit;
use sluice::feed::truth::compare;

use crate::support::memory_queue::{Faults, MemoryQueue, Pace};
use crate::support::pipeline::{
    HOLDING, Lines, SMALL_STORE, Sides, Stored, Tampering, live_config, reread, sides, start,
};

/// The stored streams, the number of direct calls of the store, and the messages that side B delivered first.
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
    (reread(directory.path()).into_values().collect(), tampering.direct_calls.load(Relaxed), wins_of_b)
}

#[test]
fn the_side_that_is_read_first_also_wins_behind_a_packet_out_of_order() {
    let settings = Settings { restarts: 0, ..Settings::new(Product::Deep, 8_000, 5) };
    let mut sides = sides(&settings, 5, &[0; 2].map(|_| SideSplit::default()));
    sides.packets[0].swap(1_030, 1_031);
    let (_, calls, wins_of_b) = capture(&sides, "merged", false);
    assert!(calls > 100, "{calls} direct calls");
    assert_eq!(wins_of_b, 0);
}

#[test]
fn direct_calls_store_the_same_as_links() {
    for (seed, loss, record) in [(1, 0.0, "merged"), (2, 0.005, "both"), (3, 0.005, "raw"), (4, 0.04, "both")] {
        let split = [0; 2].map(|_| SideSplit { loss, duplicate: loss, ..SideSplit::default() });
        let sides = sides(&Settings { restarts: 0, ..Settings::new(Product::Deep, 8_000, seed) }, seed, &split);
        let ((called, calls, _), (linked, none, _)) = (capture(&sides, record, false), capture(&sides, record, true));
        assert!(calls > 100 && none == 0, "seed {seed}: {calls} and {none} direct calls");
        assert_eq!(called.len(), linked.len());
        for (called, linked) in called.iter().zip(&linked) {
            assert!(called.messages == linked.messages && called.raw == linked.raw, "seed {seed}");
            assert_eq!(called.gaps, linked.gaps, "seed {seed}");
            assert!(called.messages.iter().all(|(sequence, _, body)| sides.bodies[&(0, *sequence)] == *body));
        }
    }
}
