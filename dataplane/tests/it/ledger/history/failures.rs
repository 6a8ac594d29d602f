//! A node in trouble: the health has its reason, and the server recovers where it can. `cargo xtask promise` has the full disk.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use sha2::{Digest, Sha256};

use super::gaps::configure;
use super::site::{NETWORK, OTHER, Server, Site, framed};
use crate::support::ledger::command::run_command;
use crate::support::ledger::stand_in::QUORUM;
use crate::support::wait::wait;

pub(super) const RESTART: &str = "[supervise]\nnode_restart = true";

/// Writes a file like Stellar's own: only its validator names an archive. That is the folder `archive`.
pub(super) fn configure_node(site: &Site, passphrase: &str, keys: &str) {
    let get = format!("curl -sf file://{}/{{0}} -o {{1}}", site.path("archive").display());
    let validator = format!("[[VALIDATORS]]\nNAME = \"one\"\nHISTORY = \"{get}\"");
    let text = format!("NETWORK_PASSPHRASE = \"{passphrase}\"\n{keys}\n{QUORUM}{validator}\n");
    fs::write(site.path("core.cfg"), text).expect("written");
}

/// Replaces the node's program with a line of shell, and then the stand-in.
pub(super) fn install(site: &Site, line: &str) {
    fs::write(site.path("text"), format!("#!/bin/sh\n{line}\nexec '{}' \"$@\"\n", site.node.display()))
        .expect("written");
    // A file that this process has open for writing cannot be run while another test forks.
    assert!(Command::new("install").args([site.path("text"), site.path("new")]).status().expect("runs").success());
    fs::rename(site.path("new"), site.path("program")).expect("renamed");
}

pub(super) fn site() -> Option<Site> {
    let site = Site::new()?;
    if Command::new("curl").arg("--version").output().is_err() {
        crate::support::skip("no curl", false);
        return None;
    }
    configure_node(&site, NETWORK, "");
    symlink(&site.node, site.path("program")).expect("a link");
    Some(site)
}

pub(super) fn configure_server(site: &Site, more: &str) {
    let node = "source = \"captive\"\ncore_binary = \"./program\"\ncore_config = \"core.cfg\"\nstorage_dir = \"core\"";
    configure(site, &format!("{node}\n{more}\n"));
}

pub(super) fn run(site: &Site, more: &str) -> Server {
    configure_server(site, more);
    site.set(&[("calls", "")]);
    site.start(&["run", "sluice.toml"])
}

pub(super) fn calls(site: &Site, command: &str) -> usize {
    fs::read_to_string(site.path("node/calls")).expect("written").matches(command).count()
}

#[track_caller]
pub(super) fn sluice(site: &Site, code: i32, words: &[&str]) -> String {
    run_command(code, &mut site.command(words))
}

#[track_caller]
pub(super) fn stop_at(server: Server, latest: u32) -> String {
    server.control("/metrics", &format!("sluice_ledger_latest_sequence {latest}"));
    server.stop(0)
}

/// Waits until the health, the page and the alert's metric have a failure.
#[track_caller]
pub(super) fn await_failure(server: &Server, reason: &str, words: &str) {
    assert!(server.control("/healthz", words).starts_with("HTTP/1.1 503"));
    assert!(server.control("/status", "the node has failed").contains(words));
    server.control("/metrics", &format!("sluice_ledger_node_failed{{reason=\"{reason}\"}} 1"));
}

#[test]
#[ignore = "slow"]
fn the_stand_in_answers_the_recorded_calls_as_the_real_node() {
    let Some(site) = Site::new() else { return };
    let mut compare = Command::new("python3");
    compare.arg("-B").arg(site.node.with_file_name("recorded.py")).arg(site.stellar.join("../../cases/node/recorded"));
    compare.arg(site.stellar.join("../../cases/captive/damaged-calls.json"));
    run_command(0, compare.stdin(Stdio::null()));
}

#[test]
#[ignore = "slow"]
fn a_restart_takes_the_program_for_the_new_protocol() {
    let Some(site) = site() else { return };
    install(&site, "export NODE_PROTOCOL=27");
    let server = run(&site, &format!("start_ledger = 2\n{RESTART}"));
    await_failure(&server, "old_program", "Upgrade this stellar-core installation");
    install(&site, "");
    let log = stop_at(server, 20);
    assert!(log.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()), "{log}");
    assert!(log.lines().any(|line| line.contains("node: Catchup failed") && line.contains("ERROR")), "{log}");
    assert!(!site.path("data/ledgers/node-failed-old_program").exists());
}

#[test]
#[ignore = "slow"]
fn a_reset_network_stays_unhealthy_after_a_restart_and_is_served() {
    let Some(site) = site() else { return };
    stop_at(run(&site, "start_ledger = 2"), 20);
    site.follow_history(OTHER);
    site.set(&[("tip", "24")]);
    for line in ["", "exec sleep 600"] {
        install(&site, line);
        let server = run(&site, "");
        await_failure(&server, "other_history", "does not agree with LCL");
        assert!(!stop_at(server, 20).contains("starts again"));
    }
    site.assert_stored("data", &[(2, 20)]);
}

#[test]
fn ledger_reset_rebuilds_a_node_of_a_stale_archive() {
    let Some(site) = site() else { return };
    symlink(site.stellar.join(OTHER), site.path("node/archive")).expect("a link");
    let server = run(&site, "start_ledger = 12");
    await_failure(&server, "other_history", "ledger reset");
    server.stop(0);
    fs::remove_file(site.path("node/archive")).expect("removed");
    sluice(&site, 0, &["ledger", "reset", "data"]);
    assert!(!stop_at(run(&site, "start_ledger = 12"), 20).contains("unhealthy"));
    assert!(!site.path("data/ledgers/node-reset").exists());
    site.assert_stored("data", &[(12, 20)]);
}

#[test]
#[ignore = "slow"]
fn an_empty_history_begins_at_the_checkpoint_and_continues_after_corrupt_buckets() {
    let Some(site) = site() else { return };
    stop_at(run(&site, ""), 20);
    fs::remove_file(site.path("core/buckets/bucket-0.xdr")).expect("removed");
    site.set(&[("tip", "29")]);
    assert!(stop_at(run(&site, ""), 29).contains("its database or buckets are damaged"));
    site.assert_stored("data", &[(16, 29)]);
    assert!(run(&site, "reset = true").end(2).contains("needs the first ledger"));
}

#[test]
#[ignore = "slow"]
fn buckets_outside_the_storage_are_named_and_not_rebuilt() {
    let Some(site) = site() else { return };
    configure_node(&site, NETWORK, "BUCKET_DIR_PATH = \"../other\"");
    stop_at(run(&site, ""), 20);
    assert!(sluice(&site, 0, &["check", "sluice.toml"]).contains("has BUCKET_DIR_PATH outside storage_dir"));
    fs::remove_file(site.path("other/bucket-0.xdr")).expect("removed");
    let log = run(&site, "").end(4);
    assert!(log.contains("exit code 1: 1 buckets are missing") && calls(&site, "new-db") == 0, "{log}");
}

#[test]
#[ignore = "slow"]
fn another_passphrase_needs_a_reset_and_a_lock_or_a_wrong_key_never_rebuilds() {
    let Some(site) = site() else { return };
    let refused = |words: &str| {
        let log = run(&site, "").end(4);
        assert!(
            log.contains(&format!("exit code 1: Got an exception: {words}")) && calls(&site, "new-db") == 0,
            "{log}"
        );
    };
    configure_node(&site, "An earlier network", "");
    fs::create_dir(site.path("core")).expect("made");
    let mut build = Command::new(&site.node);
    run_command(0, build.args(["new-db", "--conf", "../core.cfg"]).current_dir(site.path("core")).stdin(Stdio::null()));
    configure_node(&site, NETWORK, "");
    refused("NETWORK_PASSPHRASE");
    sluice(&site, 0, &["ledger", "reset", "data"]);
    configure_node(&site, NETWORK, "NO_SUCH_KEY = 1");
    refused("Failed to parse");
    configure_node(&site, NETWORK, "");
    let lock = File::open(site.path("core/buckets/stellar-core.lock")).expect("opens");
    lock.lock().expect("locked");
    refused("unable to flock");
    lock.unlock().expect("unlocked");
    stop_at(run(&site, ""), 20);
}

#[test]
#[ignore = "slow"]
fn only_a_start_far_beyond_the_archive_is_a_failure() {
    let Some(site) = site() else { return };
    fs::create_dir_all(site.path("archive/.well-known")).expect("made");
    fs::write(site.path("archive/.well-known/stellar-history.json"), r#"{"currentLedger": 15}"#).expect("written");
    install(&site, "export NODE_SECOND=0.05");
    let server = run(&site, "start_ledger = 1200000");
    await_failure(
        &server,
        "archive",
        "needs ledger 1199999 from a history archive, but the history archives end at ledger 15",
    );
    server.stop(0);
    let server = run(&site, "start_ledger = 20");
    wait("the try after the question", || server.log().matches("node: Missing HAS").count() > 3);
    assert!(server.control("/healthz", "HTTP").starts_with("HTTP/1.1 200"));
    assert!(!server.stop(0).contains("from a history archive"));
}

#[test]
fn each_curl_of_the_node_has_a_limit_for_stalls_and_keeps_the_users_settings() {
    let Some(site) = site() else { return };
    fs::write(site.path(".curlrc"), "user-agent = own").expect("written");
    install(&site, "curl -sf file:///dev/null --libcurl ../options.c; exit 1");
    configure_server(&site, "");
    run_command(4, site.command(&["run", "sluice.toml"]).env("CURL_HOME", site.path("")));
    let options = fs::read_to_string(site.path("options.c")).expect("written");
    for option in ["LOW_SPEED_TIME, 30L", "LOW_SPEED_LIMIT, 1L", "USERAGENT, \"own\""] {
        assert!(options.contains(option), "{options}");
    }
}

#[test]
fn check_here_asks_the_node_and_looks_for_curl() {
    let Some(site) = site() else { return };
    let here = ["check", "--here", "sluice.toml"];
    configure_server(&site, "subscribers_max = 10\nsubscribers_per_address_max = 10");
    configure_node(&site, NETWORK, &format!("BUCKET_DIR_PATH = {:?}", site.path("core/buckets")));
    sluice(&site, 0, &here);
    assert!(!site.path("core").exists(), "a check changes nothing");
    assert!(run_command(2, site.command(&here).env("PATH", site.path(""))).contains("needs curl"));
    assert!(run_command(4, site.command(&["run", "sluice.toml"]).env("PATH", site.path(""))).contains("needs curl"));
    configure_node(&site, NETWORK, "EXPERIMENTAL_BUCKETLIST_DB = true");
    assert!(sluice(&site, 2, &here).contains("Unknown configuration entry: 'EXPERIMENTAL_BUCKETLIST_DB'"));
    sluice(&site, 0, &["check", "sluice.toml"]);
    assert_eq!(calls(&site, "new-db"), 2, "a plain check runs no program");
}

#[test]
fn a_pipes_live_ledger_is_synced_at_once_and_its_start_ledger_is_named() {
    let Some(site) = Site::new() else { return };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_secs();
    // A LedgerHeader with only a close time and a sequence, in an empty meta of version 0.
    let header = [&[0; 68][..], &now.to_be_bytes(), &[0; 72], &9_u32.to_be_bytes(), &[0; 172]].concat();
    let meta = [&[0; 4][..], &Sha256::digest(&header)[..], &header, &[0; 52]].concat();
    fs::write(site.path("stream"), framed(&meta)).expect("written");
    let source = "source = \"pipe\"\npipe_cmd = \"cat stream >&3; exec sleep 600\"\nstart_ledger = 5";
    configure(&site, &format!("{source}\nsync = \"10m\"\n"));
    let server = site.start(&["run", "sluice.toml"]);
    server.control("/metrics", "sluice_ledger_durable_sequence 9");
    assert!(server.stop(0).contains("start_ledger: has no effect"));
}

#[test]
fn check_here_tries_the_defaults_for_events_that_a_start_writes() {
    let Some(site) = site() else { return };
    let here = ["check", "--here", "sluice.toml"];
    configure_server(&site, "subscribers_max = 10\nsubscribers_per_address_max = 10");
    configure_node(&site, NETWORK, "BACKFILL_STELLAR_ASSET_EVENTS = true\nEMIT_LEDGER_CLOSE_META_EXT_V1 = true");
    sluice(&site, 0, &here);
    install(&site, "export NODE_PROTOCOL=22");
    assert!(sluice(&site, 2, &here).contains("requires EMIT_CLASSIC_EVENTS"));
}

/// The log of a first start. The node writes two messages of several lines, and is killed.
fn log_of_killed_node() -> Option<String> {
    let site = site()?;
    let lines =
        r#"T G [Herder WARNING] Out of sync context: {\n   "slot" : 5\n}\nT G [Ledger INFO] Metrics\ncount: 0\n"#;
    install(&site, &format!("[ $1 = run ] || exit 0; printf '{lines}' >&2; kill -9 $$"));
    Some(run(&site, "").end(4))
}

#[test]
fn a_first_start_and_further_lines_of_a_message_are_no_warnings() {
    let Some(log) = log_of_killed_node() else { return };
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("WARN") && line.contains("\"node: ")).collect();
    assert!(warnings.len() == 1 && warnings[0].contains("Out of sync context"), "{log}");
}

#[test]
fn a_killed_node_has_no_last_words() {
    let Some(log) = log_of_killed_node() else { return };
    assert!(log.contains("signal 9") && !log.contains("signal 9:"), "{log}");
}
