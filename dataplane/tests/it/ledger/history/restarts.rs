//! Restarts, repeated ledgers, and sources of the same or another history.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::site::{HISTORY, NETWORK, OTHER, PUBNET, Server, Site, framed, hashes};
use crate::support::ledger::command::path_text;
use crate::support::wait::until;

#[test]
fn a_ledger_that_the_node_repeats_after_a_crash_is_skipped() {
    let Some(site) = Site::new() else { return };
    site.set(&[("crash", "20")]);
    site.pipe(&[]).end(4);
    let run = site.run_id();
    site.set(&[("tip", "22")]);
    let log = site.pipe(&[]).reach(22).stop(0);
    assert!(log.contains("ledger 20 is not sent as a live ledger: it is stored already"), "{log}");
    site.assert_stored("data", &[(2, 22)]);
    assert_eq!(site.run_id(), run);
}

/// Stops a server while its node applies ledger 21.
fn stop_while_applying(site: &Site, server: Server) {
    until("the node has committed 20", || (!site.path("node/applying").exists()).then_some(()));
    site.set(&[("apply", "0.5"), ("tip", "21")]);
    let has_21 = |name| fs::read_to_string(site.path(name)).is_ok_and(|text| text == "21");
    until("the node applies 21", || (has_21("node/applying") || has_21("node/lcl")).then_some(()));
    server.stop(0);
    site.assert_stored("data", &[(2, 21)]);
    site.set(&[("apply", "0"), ("tip", "23")]);
}

#[test]
fn a_stop_stores_the_ledger_that_the_node_still_writes() {
    let Some(site) = Site::new() else { return };
    stop_while_applying(&site, site.pipe(&[]).reach(20));
    site.pipe(&[]).reach(23).stop(0);
    site.assert_stored("data", &[(2, 23)]);
}

#[test]
fn a_captive_node_is_not_rebuilt_after_a_stop() {
    let Some(site) = Site::new() else { return };
    stop_while_applying(&site, site.captive(&site.node, "2").reach(20));
    site.set(&[("calls", "")]);
    site.captive(&site.node, "2").reach(23).stop(0);
    let calls = fs::read_to_string(site.path("node/calls")).expect("written");
    assert!(calls.ends_with("run\n") && !calls.contains("new-db") && !calls.contains("catchup"), "{calls}");
    site.assert_stored("data", &[(2, 23)]);
}

#[test]
fn a_stop_keeps_complete_ledgers_and_drops_half_a_ledger() {
    let Some(site) = Site::new() else { return };
    let last = site.stream(6..=9);
    fs::write(site.path("first"), site.stream(2..=5)).expect("written");
    fs::write(site.path("last"), &last[..last.len() - 100]).expect("written");
    let command = "trap 'cat last >&3; exit 1' TERM; cat first >&3; while :; do sleep 0.05; done";
    site.serve(&["--source", "pipe", "--pipe-cmd", command]).reach(5).stop(0);
    site.assert_stored("data", &[(2, 8)]);
}

#[test]
fn repeated_ledgers_in_a_running_stream_are_skipped() {
    let Some(site) = Site::new() else { return };
    let server = site.pipe(&[]).reach(20);
    until("the node has committed 20", || (!site.path("node/applying").exists()).then_some(()));
    site.set(&[("lcl", "19"), ("tip", "23")]);
    server.reach(23).stop(0);
    // Older ones too: from the disk, and of this stream.
    let log = site.cat(&site.stream((5..=26).chain([25, 3, 26, 27])), &[]).end(0);
    assert!(!log.contains("renumber") && !log.contains("reset"), "{log}");
    site.assert_stored("data", &[(2, 27)]);
}

#[test]
fn a_file_that_keeps_its_own_numbers_starts_again() {
    let Some(site) = Site::new() else { return };
    let file = site.stellar.join(HISTORY);
    let play = |start, count| {
        let source = ["--source", "file", "--file-dir", path_text(&file), "--cadence", "0s", "--emit-window", "0s"];
        site.serve(&[&source[..], &["--start-ledger", start, "--file-count", count]].concat())
    };
    for (count, latest) in [("9", 10), ("3", 10), ("0", 29)] {
        play("2", count).end(0);
        site.assert_stored("data", &[(2, latest)]);
    }
    assert!(play("3", "9").end(4).contains("which are real"));
}

#[test]
fn generated_ledgers_never_replace_real_ones() {
    let Some(site) = Site::with_ledgers() else { return };
    for log in [site.pipe(&["--renumber"]).end(4), site.serve(&["--start-ledger", "21"]).end(4)] {
        assert!(log.contains("which are real") && log.contains("--reset"), "{log}");
    }
    let mut damaged = site.meta(HISTORY, 21);
    damaged[100] ^= 1;
    let log = site.cat(&framed(&damaged), &[]).end(4);
    assert!(log.contains("ledger 21 is generated or damaged"), "{log}");
    site.assert_stored("data", &[(2, 20)]);
}

#[test]
fn a_ledger_of_another_history_is_refused_with_both_hashes() {
    let Some(site) = Site::with_ledgers() else { return };
    site.follow_history(OTHER);
    site.set(&[("tip", "24")]);
    let log = site.pipe(&[]).end(4);
    let (stored, previous) = (hashes(&site.meta(HISTORY, 20)).0, hashes(&site.meta(OTHER, 21)).1);
    assert!(
        log.contains("ledger 21 is of another history") && log.contains(&stored) && log.contains(&previous),
        "{log}"
    );
    // The latest and an older one.
    for sequence in [20, 15] {
        let log = site.cat(&framed(&site.meta(OTHER, sequence)), &[]).end(4);
        let both = [HISTORY, OTHER].map(|name| hashes(&site.meta(name, sequence)).0);
        assert!(both.iter().all(|hash| log.contains(hash)), "{log}");
    }
    site.assert_stored("data", &[(2, 20)]);
}

#[test]
fn no_subscriber_gets_a_ledger_of_another_history() {
    let Some(site) = Site::new() else { return };
    fs::write(site.path("first"), site.stream(2..=20)).expect("written");
    fs::write(site.path("other"), framed(&site.meta(OTHER, 21))).expect("written");
    let command = "cat first >&3; until [ -e go ]; do sleep 0.05; done; cat other >&3";
    let server = site.serve(&["--source", "pipe", "--pipe-cmd", command]).reach(20);
    let url = format!("ws://{}", server.address());
    let client = site.start(&["ledger", "follow", &url, "--start", "20", "--end", "21", "--out", "files"]);
    until("the client has 20", || site.path("files/ledger-20.xdr").exists().then_some(()));
    fs::write(site.path("go"), "").expect("written");
    server.end(4);
    drop(client);
    assert!(!site.path("files/ledger-21.xdr").exists());
}

#[test]
fn reset_replaces_another_history_and_keeps_the_same() {
    let Some(site) = Site::with_ledgers() else { return };
    let run = site.run_id();
    site.set(&[("lcl", "18"), ("tip", "21")]);
    site.pipe(&["--reset"]).reach(21).stop(0);
    site.assert_stored("data", &[(2, 21)]);
    site.follow_history(OTHER);
    site.set(&[("tip", "24")]);
    // Ledger 22 contradicts only the last stored one.
    let log = site.pipe(&["--reset"]).end(4);
    assert!(log.contains("take-back data 21") && log.contains("needs `sluice ledger reset`"), "{log}");
    site.assert_stored("data", &[(2, 21)]);

    site.set(&[("lcl", "19")]);
    site.pipe(&["--reset"]).reach(24).stop(0);
    assert_eq!(site.reader("data").bounds(), (20, 24));
    assert!(site.run_id() != run && site.reader("data").find(19).is_none());
}

#[test]
fn reset_keeps_the_ledgers_before_a_gap() {
    let Some(site) = Site::with_ledgers() else { return };
    let log = site.cat(&site.stream(22..=23), &["--reset"]).end(0);
    assert!(log.contains("a gap proves no other history"), "{log}");

    fs::write(site.path("later"), site.stream(26..=27)).expect("written");
    site.serve(&["--source=file", "--file-dir=later", "--renumber=false", "--start-ledger=26", "--reset"]).end(0);
    site.assert_stored("data", &[(2, 20), (22, 23), (26, 27)]);
}

#[test]
fn a_ledger_of_another_network_is_refused() {
    let Some(site) = Site::with_ledgers() else { return };
    let pubnet = fs::read(site.stellar.join(PUBNET)).expect("real data");
    site.follow_one(&pubnet, 46_154_623);
    let log = site.pipe(&[]).end(4);
    assert!(log.contains("Public Global Stellar Network") && log.contains(&hashes(&site.meta(HISTORY, 20)).0), "{log}");
    // Without a passphrase, the stored transactions show it.
    let log = site.cat(&framed(&pubnet), &[]).end(4);
    assert!(log.contains("another network than the stored ledgers"), "{log}");
    site.assert_stored("data", &[(2, 20)]);
    // It is not stored under a wrong name either.
    site.cat(&framed(&pubnet), &["--network-passphrase", NETWORK, "--data-dir", "empty"]).end(4);
    assert_eq!(site.reader("empty").bounds(), (0, 0));
}

#[test]
#[ignore = "slow"]
fn any_source_continues_the_same_history() {
    let Some(site) = Site::new() else { return };
    site.captive(&site.node, "5").reach(20).stop(0);
    let (run, upgraded) = (site.run_id(), site.path("core-28"));
    fs::write(&upgraded, format!("#!/bin/sh\nexec {} \"$@\"\n", site.node.display())).expect("written");
    fs::set_permissions(&upgraded, fs::Permissions::from_mode(0o755)).expect("set");
    site.set(&[("tip", "22")]);
    site.captive(&upgraded, "5").reach(22).stop(0);
    site.set(&[("tip", "24")]);
    site.pipe(&[]).reach(24).stop(0);
    let file = site.stellar.join(HISTORY);
    let played = ["--source", "file", "--file-dir", path_text(&file), "--renumber=false"];
    site.serve(&[&played[..], &["--cadence", "2ms", "--emit-window", "0s"]].concat()).end(0);
    site.assert_stored("data", &[(5, 29)]);
    assert_eq!(site.run_id(), run);
}
