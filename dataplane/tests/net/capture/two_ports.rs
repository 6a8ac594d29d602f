//! Sides A and B on two ports: the earlier copy is stored in each layout, although both copies wait in the rings.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::appliance::{Config, Publisher, Run, done, emitted, number, streams, workspace};
use crate::support::command::tied_in;
use crate::support::netns::{self, Raw, Veth};

const PACKETS: u64 = 600;

/// The side that sends a message first.
fn leader(sequence: u64) -> usize {
    usize::from(sequence % 7 < 5)
}

/// `is_one_core` moves all workers to the core of the queues.
fn stores_the_earlier_copy(config: Config<'static>, record: &'static str, is_one_core: bool) {
    netns::run(move || {
        let folder = workspace();
        let directory = folder.path();
        let veths = ["a", "b"].map(|name| Veth::new(name, 1, 1500));
        let sides = veths.iter().map(|veth| veth.inside.as_str()).collect();
        let mut text =
            Config { sides, feed: &format!("link = 1024\nrecord = \"{record}\"\nside_timeout = \"1h\""), ..config }
                .text();
        if is_one_core {
            text = text.replace("core = \"work\"", "core = \"rx\"");
        }
        fs::write(directory.join("config.toml"), text).expect("writable");
        let run = Run::spawn(directory, tied_in(directory, &["run", "config.toml", "--report", "report.json"]));
        let senders = veths.each_ref().map(|veth| Raw::sender(&veth.outside));
        let mut publisher = Publisher::new(7, 200);
        // A new stream holds its first messages, so only the second part can take lanes.
        for last in [20, PACKETS] {
            run.halt();
            for sequence in publisher.next..=last {
                let frame = publisher.frame(1);
                senders[leader(sequence)].send(&frame);
                if !sequence.is_multiple_of(97) {
                    senders[1 - leader(sequence)].send(&frame);
                }
            }
            run.signal(Signal::SIGCONT);
            run.until("all messages have come", |status| emitted(status) == last);
        }
        let status = run.status();
        let cores = status["appliance"]["cores"].as_array().expect("cores");
        let workers: Vec<&Value> = cores.iter().flat_map(|core| core["workers"].as_array().expect("names")).collect();
        let [a, b] = veths.each_ref().map(|veth| format!("rx {} queue 0", veth.inside));
        assert_eq!(json!(workers), json!([a, b, "arbiter deep", "store main"]));

        let report = run.stop();
        let wins_of_b = (1..=PACKETS).map(leader).sum::<usize>() as u64;
        assert_eq!(number(&streams(&report)[0]["sides"][1], "wins"), wins_of_b);
        let mut rows = done(directory, &["store", "query", "store", "--format", "jsonl"]);
        if record == "both" {
            rows += &done(directory, &["store", "query", "store", "--raw", "--format", "jsonl"]);
        }
        let rows: Vec<Value> = rows.lines().map(|row| serde_json::from_str(row).expect("JSON")).collect();
        let of_kind = |kind: &'static str| rows.iter().filter(move |row| row["kind"] == kind);
        assert_eq!(of_kind("message").count() as u64, if record == "raw" { 0 } else { PACKETS });
        assert_eq!(of_kind("raw").count() as u64, if record == "merged" { 0 } else { 2 * PACKETS - PACKETS / 97 });
        for row in of_kind("message") {
            assert_eq!(row["side"], ["A", "B"][leader(number(row, "sequence"))], "{row}");
        }
        for kind in ["message", "raw"] {
            assert!(of_kind(kind).is_sorted_by_key(|row| number(row, "capture_ns")), "the time of a {kind} goes back");
        }
    });
}

#[test]
fn on_one_core() {
    stores_the_earlier_copy(Config::default(), "merged", true);
    stores_the_earlier_copy(Config::default(), "raw", true);
}

#[test]
fn behind_a_link() {
    stores_the_earlier_copy(Config::default(), "both", false);
}

#[test]
fn with_a_core_that_compresses() {
    if sluice::internal::sys::process::cpu::allowed().len() < 2 {
        crate::support::skip("it needs two CPUs", true);
        return;
    }
    let store = "segment = \"8MiB\"\nblock = \"128KiB\"\nzstd = 1";
    stores_the_earlier_copy(Config { store, store_alone: true, ..Config::default() }, "both", false);
}
