//! `feed arbitrate`, a stop and `stat --from` print the answer first, and all counters only with `--details`.

use serde_json::{Value, json};

use super::{Folder, mold_packets, without};

/// Line A lacks the messages 5 to 7, and line B those of `lost_on_b`.
fn captures(lost_on_b: &[u64]) -> Folder {
    let folder = Folder::new();
    folder.capture("a", mold_packets(1, 1, without(1..=20, &[5, 6, 7])));
    folder.capture("b", mold_packets(2, 1, without(1..=20, lost_on_b)));
    folder
}

/// Runs `run.toml` again, into a new store.
fn run_again(folder: &Folder, flags: &str) -> super::Ran {
    std::fs::remove_dir_all(folder.path("s")).expect("it exists");
    folder.ends(0, &format!("run run.toml {flags}"))
}

#[test]
fn a_merge_prints_its_loss_first_and_a_next_step_that_works() {
    let folder = captures(&[7, 8]);
    let expected = "\
1 message lost on every side. Merged 19 messages of 1 stream.
  gaps in moldudp64/SESSION001/r0: 7
  side A missed 3 messages, and side B supplied 2 of them
  side B missed 2 messages, and side A supplied 1 of them
19 messages stored in store

next: sluice ./store  # check whether the store is complete
Add --details to print all counters, or --csv to list each gap.
";
    assert_eq!(folder.ends(0, "feed arbitrate a b --out store").out, expected);
    assert!(folder.output("./store").out.starts_with("Incomplete"));
    assert!(folder.ends(0, "feed arbitrate a b --details").out.contains("heartbeats"));
    folder.ends(2, "feed arbitrate a b --details --json");
}

#[test]
fn the_gaps_of_one_line_are_not_lost_on_every_side() {
    let text = captures(&[]).ends(0, "feed arbitrate a --out alone").out;
    assert!(text.starts_with("The input lacks 3 messages. Merged 17 messages"), "{text}");
}

#[test]
fn a_stop_says_that_it_omits_older_gaps() {
    let folder = Folder::new();
    folder.capture("a", mold_packets(1, 1, without(1..=20, &[3, 6, 9, 12])));
    let text = folder.run("moldudp64", &["a"]).out;
    assert!(text.matches("gap at ").count() == 3 && text.contains("and older gaps with 1 message "), "{text}");
}

#[test]
fn a_damaged_capture_does_not_look_good() {
    let folder = captures(&[]);
    let good = folder.ends(0, "feed arbitrate a b").out;
    assert!(good.starts_with("Merged 20 messages of 1 stream, with no gap between them. The start and"), "{good}");
    let alone = folder.ends(0, "feed arbitrate b --out alone").out;
    assert!(!alone.contains("side"), "{alone}");
    let bytes = std::fs::read(folder.path("b")).expect("readable");
    std::fs::write(folder.path("b"), &bytes[..bytes.len() - 9]).expect("writable");
    let cut = folder.ends(3, "feed arbitrate a b").out;
    assert!(cut.starts_with("The merge has a problem"), "{cut}");
    let stop = folder.run("moldudp64", &["a", "b"]);
    assert!(stop.code == 3 && stop.out.starts_with("Data was lost:") && stop.out.contains("\ndamage: "), "{stop:?}");
}

#[test]
fn a_stop_prints_its_loss_first_and_the_counters_on_request() {
    let folder = captures(&[7, 8]);
    let short = folder.run("moldudp64", &["a", "b"]).out;
    assert!(short.starts_with("Data was lost:\n  ! feed feed: 1 message lost on every side"), "{short}");
    assert!(short.contains("\nnext: sluice ") && short.contains("--details") && !short.contains("balance"), "{short}");
    let full = run_again(&folder, "--details --report last.json").out;
    assert!(full.contains("difference in total: 0"), "{full}");
    assert_eq!(folder.ends(0, "stat --from last.json --details").out, full);
    assert!(folder.ends(0, "stat --from last.json").out.starts_with("Data was lost:\n"));
}

#[test]
fn a_saved_status_shows_each_trouble_without_the_flag() {
    let folder = captures(&[]);
    let good = folder.run("moldudp64", &["a", "b"]).out;
    assert!(good.starts_with("The process counted no loss.\n") && good.lines().count() <= 8, "{good}");
    let status = run_again(&folder, "--json").json();
    let stat = |changes: &[(&str, Value)]| {
        let mut status = status.clone();
        for (place, value) in changes {
            *status.pointer_mut(place).expect(place) = value.clone();
        }
        std::fs::write(folder.path("changed.json"), status.to_string()).expect("writable");
        folder.ends(0, "stat --from changed.json").out
    };
    let waiting = json!([{"destination": "upload", "target": "far", "waiting_segments": 2}]);
    for (place, value, line) in [
        ("/stores/0/destinations", waiting, "upload (far): 0 delivered, 2 waiting"),
        ("/stores/0/in_flight", json!(4), "had not yet written 4 records"),
        ("/capture/queues/0/ended", json!(false), "were not read to their end"),
        ("/capture/feeds/0/segments", json!(0), "No packet of feed feed"),
        // As from a release without an overview.
        ("/overview", Value::Null, "message balance"),
    ] {
        let text = stat(&[(place, value)]);
        assert!(text.contains(line) && !text.contains("no loss"), "{text}");
    }
    assert!(stat(&[("/capture/queues/0/raw_only/bad_header", json!(5))]).contains("bad_header 5"));

    let mut changes = vec![("/capture/residue", json!(3)), ("/capture/conservation/0/residue", json!(3))];
    let off = stat(&changes);
    assert!(off.starts_with("The counters do not match"), "{off}");
    assert!(off.contains("| difference 3") && !off.contains("| difference 0"), "{off}");
    // In a running process, the difference is a fault only if the health check says so.
    changes.push(("/health/stage", json!("running")));
    assert!(!stat(&changes).contains("| difference"));
    changes.push(("/health/reasons", json!([{"reason": "residue", "what": "report it", "for_seconds": 600}])));
    let off = stat(&changes);
    assert!(off.contains("| difference 3") && off.contains("  residue (for 10 min): report it\n"), "{off}");
}
