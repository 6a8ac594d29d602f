//! Recordings of real nodes: two copies of one history, and ledgers without classic events.

use std::fs;
use std::path::PathBuf;

use super::super::history::site::Site;
use super::RPC;
use crate::support::Process;
use crate::support::ledger::command::{import_of, path_text, run_command};
use crate::support::wait::until;

const PRIVATE: &str = "Private Test Network ; 2026";
/// Ledgers 5 to 200. Protocol 23 begins at 163.
const RICH: &str = "upgrades";
/// Its ledgers 164 to 180, from a node without the key.
const POOR: &str = "upgrades-without-events";
const KEY: &str = "EMIT_CLASSIC_EVENTS";
const FIRST_LACKING: &str = "ledger 164 has no classic events";

fn recorded(site: &Site, name: &str) -> PathBuf {
    site.stellar.join(format!("../../cases/node/recorded/{name}.xdr.gz"))
}

#[track_caller]
fn ledger(site: &Site, code: i32, args: &[&str]) -> String {
    run_command(code, &mut site.command(&[&["ledger"], args].concat()))
}

#[track_caller]
fn import(site: &Site, name: &str, data_dir: &str, more: &[&str]) -> String {
    import_of(PRIVATE, 0, &recorded(site, name), &site.path(data_dir), more)
}

#[track_caller]
fn assert_warns_once(text: &str, warning: &str) {
    assert!(text.contains(warning) && text.matches(KEY).count() == 1, "{text}");
}

#[test]
fn ledgers_without_classic_events_are_named() {
    let Some(site) = Site::new() else { return };
    let outputs = |name: &str| {
        let file = recorded(&site, name);
        let events = ledger(&site, 0, &["events", path_text(&file), "--topic", "nothing"]);
        let imported = import(&site, name, name, &[]);
        let command = format!("gzip -dc {} >&3", file.display());
        let piped = site.serve(&["--data-dir", &format!("{name}-piped"), "--source", "pipe", "--pipe-cmd", &command]);
        [events, imported, piped.end(0)]
    };
    outputs(RICH).iter().for_each(|text| assert!(!text.contains(KEY), "{text}"));
    outputs(POOR).iter().for_each(|text| assert_warns_once(text, FIRST_LACKING));
    let stored = site.serve(&[&["--data-dir", POOR], &RPC[..]].concat());
    let upstream = format!("ws://{}", stored.address());
    let relay = site.serve(&["--source", "follow", "--upstream", &upstream, "--start-ledger", "164"]);
    for server in [relay, stored] {
        until("a running server warns", || server.log().contains(KEY).then_some(()));
        assert_warns_once(&server.stop(0), FIRST_LACKING);
    }
}

#[test]
fn two_nodes_have_the_same_ledgers_in_each_command() {
    let Some(site) = Site::new() else { return };
    let part = ["--start", "118", "--end", "125"];
    let mut text = String::new();
    for node in ["node-a", "node-b"] {
        text += &import(&site, node, node, &part);
        text += &import(&site, node, "both", &part);
        text += &ledger(&site, 0, &["export", node, "--out", &format!("{node}-files")]);
        text += &ledger(&site, 0, &["export", node, "--out", "files"]);
        text += &ledger(&site, 0, &["export", node, "--out", "lake", "--galexie", "--network-passphrase", PRIVATE]);
    }
    let server = site.serve(&[&["--data-dir", "node-b"], &RPC[..]].concat());
    fs::remove_file(site.path("files/ledger-118.xdr")).expect("removed");
    text +=
        &ledger(&site, 0, &[&["follow", &format!("ws://{}", server.address()), "--out", "files"], &part[..]].concat());
    assert!(!text.contains("other copy"), "{text}");
    let read = |folder: &str| fs::read(site.path(folder).join("ledger-123.xdr")).expect("a file");
    assert!(read("files") == read("node-a-files") && read("files") != read("node-b-files"));

    fs::write(site.path("files/ledger-123.xdr"), read("files").split_last_chunk::<8>().expect("long").0).expect("cut");
    assert!(ledger(&site, 0, &["export", "node-b", "--out", "files"]).contains("cut off or damaged"));
    assert!(read("files") == read("node-b-files"));

    import(&site, RICH, "other", &part);
    let refused = Process::run(&mut site.command(&["ledger", "export", "other", "--out", "files"]));
    assert!(!refused.status.success() && read("files") == read("node-b-files"));
}

#[test]
fn the_copy_with_more_events_is_not_lost_in_silence() {
    let Some(site) = Site::new() else { return };
    let part = ["--start", "164", "--end", "180"];
    import(&site, RICH, RICH, &part);
    import(&site, POOR, POOR, &[]);
    assert_warns_once(&import(&site, RICH, POOR, &part), "stays, but has 0 of");
    let events = |place| ledger(&site, 0, &["events", place]).matches("\"txHash\"").count();
    for (place, form) in [("files", &[][..]), ("lake", &["--galexie", "--network-passphrase", PRIVATE][..])] {
        let export = |from, more: &[&str]| ledger(&site, 0, &[&["export", from, "--out", place], form, more].concat());
        export(RICH, &[]);
        assert!(!export(POOR, &[]).contains(KEY));
        assert_eq!(events(place), 18);
        assert_warns_once(&export(POOR, &["--force"]), "with a copy that has 0 of");
        assert_warns_once(&export(RICH, &[]), "stays, but has 0 of");
        assert_eq!(events(place), 0);
    }
    let server = site.serve(&[&["--data-dir", RICH], &RPC[..]].concat());
    fs::remove_file(site.path("files/ledger-164.xdr")).expect("removed");
    let url = format!("ws://{}", server.address());
    assert_warns_once(
        &ledger(&site, 0, &[&["follow", &url, "--out", "files"], &part[..]].concat()),
        "stays, but has 0 of",
    );
}
