//! Gaps: the ledgers on both sides stay and are served, and everybody learns of the gap.

use std::fs;
use std::path::Path;

use super::site::{HISTORY, NETWORK, Site};
use crate::support::control;
use crate::support::ledger::command::run_command;
use crate::support::wait::until;

/// A configuration with a ledger server on `data`.
pub(super) fn configure(site: &Site, more: &str) {
    let cpu = sluice::internal::sys::process::cpu::allowed()[0];
    let control = control("listen = \"127.0.0.1:0\"");
    let serve = "[ledger.serve]\ncore = \"one\"\nspin = \"never\"\ndata_dir = \"data\"\ndrain = \"1h\"";
    let text =
        format!("core = [{{ name = \"one\", cpu = {cpu} }}]\n{control}{serve}\nlisten = \"127.0.0.1:0\"\n{more}");
    fs::write(site.path("sluice.toml"), text).expect("written");
}

#[test]
fn a_late_start_ledger_deletes_nothing_and_is_named() {
    let Some(site) = Site::with_ledgers() else { return };
    let gap = "ledgers 21 to 54999999 will be missing";
    let log = site.captive(Path::new("/bin/false"), "55000000").end(4);
    assert!(log.contains(gap), "{log}");
    site.assert_stored("data", &[(2, 20)]);
    let node =
        "source = \"captive\"\ncore_binary = \"/bin/false\"\ncore_config = \"core.cfg\"\nstart_ledger = 55000000";
    configure(&site, &format!("{node}\nhistory_archive_urls = [\"http://127.0.0.1:1/\"]\n"));
    let said = run_command(0, &mut site.command(&["check", "sluice.toml"]));
    assert!(said.contains(gap), "{said}");
}

#[test]
fn both_sides_of_a_gap_are_served_after_a_restart() {
    let Some(site) = Site::with_ledgers() else { return };
    site.set(&[("lcl", "24"), ("tip", "27")]);
    let log = site.pipe(&[]).reach(27).stop(0);
    assert!(log.contains("gap: ledgers 21 to 24 are missing"), "{log}");
    let server = site.pipe(&[]).show("{\"oldest\":25,\"latest\":27,");
    server.follow(0, 2, 20);
    let said = server.follow(1, 19, 27);
    assert!(
        said.contains("ledger 20") && !said.contains("ledger 25:") && said.contains("25") && said.contains("27"),
        "{said}"
    );
    // The node comes back to the gap, and fills it.
    site.set(&[("lcl", "20")]);
    let server = server.show("{\"oldest\":2,\"latest\":27,");
    server.follow(0, 19, 27);
    let log = server.stop(0);
    assert!(log.contains("gap: ledgers 21 to 24 are missing") && log.contains("is filled"), "{log}");
    site.assert_stored("data", &[(2, 27)]);
}

#[test]
fn retention_counts_ledgers_and_not_sequences() {
    let Some(site) = Site::new() else { return };
    site.cat(&site.stream((2..=6).chain(25..=27)), &["--retention", "8"]).end(0);
    site.assert_stored("data", &[(2, 6), (25, 27)]);
    site.cat(&site.stream(28..=29), &["--retention", "8"]).end(0);
    site.assert_stored("data", &[(4, 6), (25, 29)]);
}

#[test]
fn half_a_ledger_decides_nothing() {
    let Some(site) = Site::with_ledgers() else { return };
    let (half, command) = (&site.stream([25])[..1_000], site.pipe_command());
    assert!(!site.cat(half, &[]).end(4).contains("gap"));
    site.assert_stored("data", &[(2, 20)]);
    site.set(&[("tip", "21")]);
    site.serve(&["--source", "pipe", "--pipe-cmd", &command]).reach(21).stop(0);
    site.assert_stored("data", &[(2, 21)]);
}

/// Changes a bit in the stored frames of a ledger. Returns the segment's file.
pub(super) fn damage(site: &Site, sequence: u32) -> std::path::PathBuf {
    let record = site.reader("data").find(sequence).expect("stored");
    let path = site.path("data/ledgers").join(sluice::internal::ledger::archive::segment_name(record.stored.segment));
    let mut bytes = fs::read(&path).expect("a segment");
    bytes[(record.stored.offset + record.frames_at() + 100) as usize] ^= 1;
    fs::write(&path, bytes).expect("written");
    path
}

#[test]
fn a_damaged_ledger_is_a_gap_of_one() {
    let Some(site) = Site::with_ledgers() else { return };
    damage(&site, 10);
    let server = site.pipe(&[]);
    server.follow(1, 2, 20);
    let server = server.show("{\"oldest\":11,\"latest\":20,");
    server.follow(0, 2, 9);
    server.follow(0, 11, 20);
    site.set(&[("lcl", "8")]);
    let log = server.show("{\"oldest\":2,\"latest\":20,").stop(0);
    assert!(log.contains("gap: ledger 10 is missing"), "{log}");
    site.assert_stored("data", &[(2, 20)]);
}

#[test]
fn a_missing_segment_is_one_gap_of_all_its_ledgers() {
    let Some(site) = Site::new() else { return };
    for ledgers in [2..=5, 6..=12, 13..=20] {
        site.cat(&site.stream(ledgers), &[]).end(0);
    }
    site.set(&[("lcl", "20")]);
    let server = site.pipe(&[]).reach(20);
    let name = sluice::internal::ledger::archive::segment_name(2);
    fs::remove_file(site.path("data/ledgers").join(&name)).expect("removed");

    let said = server.follow(1, 2, 20);
    assert!(said.contains("--start 13"), "{said}");
    server.follow(0, 13, 20);

    // The node fills the gap like any other.
    site.set(&[("lcl", "5")]);
    let log = server.show("{\"oldest\":2,\"latest\":20,").stop(0);
    assert!(log.contains(&format!("{name} had ledgers 6 to 12")), "{log}");
    site.assert_stored("data", &[(2, 20)]);
}

#[test]
fn damage_in_an_unsealed_segment_or_in_the_latest_ledger_costs_no_other() {
    let Some(site) = Site::with_ledgers() else { return };
    damage(&site, 20);
    let segment = fs::File::options().write(true).open(damage(&site, 10)).expect("a segment");
    // As after a crash: without its table.
    segment.set_len(segment.metadata().expect("a file").len() - 16).expect("cut");
    site.set(&[("tip", "22")]);
    site.pipe(&[]).reach(22).stop(0);
    site.assert_stored("data", &[(2, 9), (11, 19), (21, 22)]);
}

#[test]
fn a_relay_keeps_its_real_ledgers_under_an_upstream_that_generates() {
    let Some(site) = Site::with_ledgers() else { return };
    let upstream = site.serve(&["--data-dir", "generated", "--start-ledger", "21", "--synthetic-interval", "50ms"]);
    let url = format!("ws://{}", upstream.address());
    let relay = site.serve(&["--source", "follow", "--upstream", &url]);
    let is_refused = || ["generated", "not real", "not a real"].iter().any(|word| relay.log().contains(word));
    until("the relay refuses", || is_refused().then_some(()));
    drop(relay);
    site.assert_stored("data", &[(2, 20)]);
}

#[test]
fn a_gap_and_the_close_time_are_metrics_and_health_reasons() {
    let Some(site) = Site::with_ledgers() else { return };
    site.set(&[("lcl", "26"), ("tip", "29")]);
    let command = site.pipe_command();
    let source = format!("source = \"pipe\"\npipe_cmd = \"{command}\"\nnetwork_passphrase = \"{NETWORK}\"");
    configure(&site, &format!("{source}\n[ready]\nledger_age_max = \"30s\"\n"));
    let appliance = site.start(&["run", "sluice.toml"]);
    // LedgerHeader.scpValue.closeTime of ledger 29.
    let meta = site.meta(HISTORY, 29);
    let at = if meta[7] == 0 { 8 } else { 20 } + 32 + 4 + 32 + 32;
    assert_eq!(meta[at..at + 8], 1_451_692_802_u64.to_be_bytes());
    // Earlier ledgers have the same close time.
    appliance.control("/metrics", "\nsluice_ledger_gaps 1");
    let metrics = appliance.control("/metrics", "\nsluice_ledger_latest_close_time_seconds 1451692802");
    assert!(
        metrics.contains("\nsluice_ledger_gaps 1") && metrics.contains("\nsluice_ledger_missing_ledgers 6"),
        "{metrics}"
    );
    assert!(
        appliance
            .control("/readyz", "ledger_old: ledger.serve: the latest ledger closed more than 30 s ago")
            .contains(" 503 ")
    );
    assert!(appliance.control("/healthz", "a new gap").contains(" 503 "));
    appliance.control("/status", "ledgers 21 to 26 are missing");
    appliance.stop(0);
    // The same ledger is young enough for a limit of a hundred years.
    configure(&site, &format!("{source}\n[ready]\nledger_age_max = \"36500d\"\n"));
    let appliance = site.start(&["run", "sluice.toml"]);
    appliance.control("/status", "ledger_gap");
    let answer = appliance.control("/readyz", "ledger_not_begun");
    assert!(!answer.contains("ledger_old"), "{answer}");
    appliance.stop(0);
}
