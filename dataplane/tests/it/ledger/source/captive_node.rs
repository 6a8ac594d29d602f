//! `sluice ledger serve --source captive` with a stand-in node: its configuration and its rebuilds.

use std::fs;
use std::process::Command;

use crate::support::Process;
use crate::support::command::{found, with_service_umask};
use crate::support::ledger::command::{LONG_DRAIN, stop};
use crate::support::ledger::stand_in::{NETWORK, QUORUM, Site};

const EVENT_KEYS: [&str; 4] = [
    "EMIT_CLASSIC_EVENTS",
    "BACKFILL_RESTORE_META",
    "ENABLE_SOROBAN_DIAGNOSTIC_EVENTS",
    "EMIT_SOROBAN_TRANSACTION_META_EXT_V1",
];

/// Writes a program that runs a line of shell, and then the stand-in.
fn program(site: &Site, name: &str, line: &str) {
    fs::write(site.at("text"), format!("#!/bin/sh\n{line}\nexec '{}' \"$@\"\n", site.node.display())).expect("written");
    // A file that this process has open for writing cannot be run while another test forks.
    let installed = Command::new("install").arg(site.at("text")).arg(site.at(name)).status();
    assert!(installed.expect("install runs").success());
}

/// Runs `./core` with these keys until ledger `tip` is stored.
fn serve(site: &Site, keys: &str, tip: u32) -> Process {
    let config = format!("NETWORK_PASSPHRASE=\"{NETWORK}\"\n{keys}\n{QUORUM}[QUORUM_SET]\nVALIDATORS=[]\n");
    fs::write(site.at("core.cfg"), config).expect("written");
    fs::write(site.at("node/calls"), "").expect("written");
    site.order("tip", tip);
    let words = "serve --listen 127.0.0.1:0 --spin never --data-dir data --source captive --core-binary ./core \
                 --core-config core.cfg --history-archive-urls http://127.0.0.1:1/ --storage-dir storage --start-ledger 5";
    let mut server = Process::start(&mut with_service_umask(site.command(words).arg(LONG_DRAIN)));
    server.until("the node's ledgers are stored", |_| (site.latest("data") == tip).then_some(()));
    server
}

#[test]
fn the_group_can_change_neither_the_ledgers_nor_the_nodes_files() {
    let Some(site) = Site::new() else { return };
    program(&site, "core", "mkdir -p own && touch own/file");
    stop(0, serve(&site, "", 7));
    assert_eq!(found(&site.at(""), "data storage -perm /027"), "");
    assert_eq!(found(&site.at(""), "storage/own"), "750 storage/own\n640 storage/own/file\n");
}

#[test]
fn the_node_gets_the_defaults_for_events_that_it_knows() {
    let Some(site) = Site::new() else { return };
    let (on, off) = (Some(true), Some(false));
    let cases = [
        ("", "", [on, on, on, on]),
        ("23", "EMIT_CLASSIC_EVENTS = false\nENABLE_SOROBAN_DIAGNOSTIC_EVENTS = false", [off, on, off, on]),
        ("22", "BACKFILL_RESTORE_META = true", [None, on, on, on]),
    ];
    for (tip, (protocol, keys, expected)) in (7..).zip(cases) {
        program(&site, "core", &format!("[ $1 = version ] && exec echo 'ledger protocol version: {protocol}'"));
        let log = stop(0, serve(&site, keys, tip));
        let written: toml::Table = site.read("storage/captive-core.cfg").parse().expect("TOML");
        assert_eq!(EVENT_KEYS.map(|key| written.get(key).and_then(toml::Value::as_bool)), expected, "{protocol}");
        assert_eq!(log.contains("it writes no classic events"), protocol == "22", "{log}");
    }
}

#[test]
#[ignore = "slow"]
fn the_node_is_rebuilt_only_for_a_reason_that_the_log_names() {
    let Some(site) = Site::new() else { return };
    let start = |tip: u32, offline_info: &str, is_rebuilt: bool, reason: &str| {
        program(&site, "core", &format!("case $1 in version) exit;; offline-info) {offline_info};; esac"));
        let log = stop(0, serve(&site, "", tip));
        assert_eq!(site.read("node/calls").contains("new-db"), is_rebuilt, "{offline_info}: {log}");
        assert_eq!(log.contains("(new-db, catchup)"), is_rebuilt, "{offline_info}: {log}");
        assert!(log.contains(reason), "{offline_info}: {log}");
    };
    let locked = "echo database is locked >&2; exit 1";
    start(7, "exit 1", true, "the node is built");
    start(
        8,
        &format!("[ -e once ] || {{ touch once; {locked}; }}"),
        false,
        "(try 1 of 3, exit code 1): database is locked",
    );
    start(9, "exit 127", false, "the node is not rebuilt");
    fs::remove_file(site.at("storage/stellar.db")).expect("removed");
    start(15, "echo No DB schema version found, try stellar-core new-db >&2; exit 1", true, "it has no database");
    start(16, "exec echo '\"num\" : 20'", true, "its database is at ledger 20, but ledger 16 is needed next");
}
