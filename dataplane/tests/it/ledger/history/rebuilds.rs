//! When a captive node is rebuilt, and when its state must stay. The names of damages are those of `tests/node/damage.py`.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::time::{Duration, SystemTime};

use super::failures::{
    RESTART, await_failure, calls, configure_node, configure_server, install, run, site, sluice, stop_at,
};
use super::kept::{chain, has, stream};
use super::site::{NETWORK, Site};
use crate::support::ledger::command::run_command;
use crate::support::wait::wait;

/// A stopped node at ledger 20, with these keys. The network is at 23.
fn built(keys: &str) -> Option<Site> {
    let site = site()?;
    configure_node(&site, NETWORK, keys);
    stop_at(run(&site, ""), 20);
    site.set(&[("tip", "23")]);
    Some(site)
}

#[track_caller]
fn assert_refused(site: &Site, words: &str) {
    let log = run(site, "").end(4);
    assert!(log.lines().last().is_some_and(|last| last.contains(words)) && calls(site, "new-db") == 0, "{log}");
}

#[test]
#[ignore = "slow"]
fn a_damaged_node_is_rebuilt_once_until_it_gives_a_ledger() {
    let Some(site) = built("") else { return };
    fs::write(site.path("core/stellar.db"), "db_cut_half").expect("written");
    stop_at(run(&site, ""), 23);
    fs::write(site.path("core/stellar-misc.db"), "misc_header_overwritten").expect("written");
    let server = run(&site, "");
    wait("the rebuilt node runs", || server.log().contains("Joining the network"));
    server.stop(0);
    fs::write(site.path("core/stellar.db"), "bucket_empty").expect("written");
    assert_refused(&site, "lsle | its database or buckets are damaged again");
}

#[test]
#[ignore = "slow"]
fn a_damaged_node_with_its_own_log_file_is_rebuilt() {
    let Some(site) = built("LOG_FILE_PATH = \"own.log\"") else { return };
    fs::write(site.path("core/stellar.db"), "db_cut_half").expect("written");

    stop_at(run(&site, ""), 23);
    assert_eq!(calls(&site, "new-db"), 1);
    has(&fs::read_to_string(site.path("core/own.log")).expect("a log"), "database disk image is malformed");
}

#[test]
#[ignore = "slow"]
fn errors_of_the_host_and_a_newer_schema_forbid_a_rebuild() {
    let Some(site) = built("") else { return };
    for (answer, words) in [
        ("kill -9 $$", "signal 9"),
        ("exit 127", "exit code 127"),
        ("echo disk I/O error >&2; exit 1", "disk I/O error"),
    ] {
        install(&site, &format!("[ $1 = new-db ] || {{ {answer}; }}"));
        assert_refused(&site, words);
    }
    install(&site, "");
    sluice(&site, 0, &["ledger", "reset", "data"]);
    for (damage, words) in [
        ("schema_new", "is newer than"),
        ("perm_db_unreadable", "unable to open"),
        ("perm_db_readonly", "readonly database"),
        ("perm_bucket_unreadable", "reason: 13"),
        ("perm_bucket_dir", "Permission denied"),
    ] {
        fs::write(site.path("core/stellar.db"), damage).expect("written");
        assert_refused(&site, words);
    }
}

/// Settings that stellar-core 27.1 refuses after it has parsed the file, each with its words.
const REFUSED: [(&str, &str); 5] = [
    ("LOG_FILE_PATH = \"/no/such/folder/log\"", "Could not open log file /no/such/folder/log, check access rights"),
    ("INVARIANT_CHECKS = [\".*\"]", "EventsAreConsistentWithEntryDiffs invariant requires METADATA_OUTPUT_STREAM"),
    ("INVARIANT_CHECKS = [\"Lumens\"]", "Invariant pattern 'Lumens' did not match any invariants"),
    // The file is beside the configuration, but the node runs in its storage directory.
    ("PATH_TO_PROTOCOL_23_CORRUPTION_FILE = \"core.cfg\"", "Failed to load Protocol 23 corruption file"),
    ("BUCKETLIST_DB_INDEX_PAGE_SIZE_EXPONENT = 32", "BUCKETLIST_DB_INDEX_PAGE_SIZE_EXPONENT must be less than 32"),
];
const CHECK_HERE: [&str; 3] = ["check", "--here", "sluice.toml"];
const FEW_SUBSCRIBERS: &str = "subscribers_max = 10\nsubscribers_per_address_max = 10";

#[test]
#[ignore = "slow"]
fn a_refused_setting_an_older_program_or_an_unknown_error_keeps_the_state() {
    let Some(site) = built("") else { return };
    let database = fs::read(site.path("core/stellar.db")).expect("built");
    let fails = |reason: &str, words: &str| {
        let server = run(&site, RESTART);
        await_failure(&server, reason, words);
        server.stop(0);
        assert_eq!(calls(&site, "new-db"), 0, "{words}");
        assert_eq!(fs::read(site.path("core/stellar.db")).expect("it stays"), database);
    };

    for (setting, words) in REFUSED {
        configure_node(&site, NETWORK, setting);
        fails("configuration", words);
    }

    configure_node(&site, NETWORK, "");
    install(&site, "export NODE_PROTOCOL=26");
    fails("old_program", "protocol exceeds configured max");
    install(&site, "echo '[default FATAL] Got an exception: a text of a later version' >&2; exit 1");
    fails("ended", "a text of a later version");

    install(&site, "");
    stop_at(run(&site, ""), 23);
    assert_eq!(calls(&site, "new-db"), 0);
}

#[test]
#[ignore = "slow"]
fn check_here_refuses_each_setting_that_the_node_refuses() {
    let Some(site) = site() else { return };
    configure_server(&site, FEW_SUBSCRIBERS);
    for (setting, words) in REFUSED {
        configure_node(&site, NETWORK, setting);
        has(&sluice(&site, 2, &CHECK_HERE), words);
    }

    let log = format!("LOG_FILE_PATH = {:?}", site.path("node.log"));
    configure_node(&site, NETWORK, &format!("{log}\nINVARIANT_CHECKS = [\"ConservationOfLumens\"]"));
    sluice(&site, 0, &CHECK_HERE);
    assert!(!site.path("node.log").exists(), "a check changes nothing");

    // Both paths are relative to the storage directory.
    fs::create_dir_all(site.path("core/own")).and_then(|()| fs::write(site.path("core/own/23.csv"), "")).expect("made");
    configure_node(&site, NETWORK, "LOG_FILE_PATH = \"own/log\"\nPATH_TO_PROTOCOL_23_CORRUPTION_FILE = \"own/23.csv\"");
    sluice(&site, 0, &CHECK_HERE);
}

#[test]
#[ignore = "slow"]
fn each_recorded_damage_and_no_other_recorded_error_rebuilds() {
    let Some(site) = built("") else { return };
    let recorded = fs::read(site.stellar.join("../../cases/captive/damaged-calls.json")).expect("real data");
    let recorded: Vec<serde_json::Value> = serde_json::from_slice(&recorded).expect("JSON");
    install(&site, "echo $1 >>../node/calls; [ $1 != offline-info ] || cat ../answer >&2; exit 1");

    // The tries need no pauses here.
    fs::create_dir(site.path("bin")).and_then(|()| symlink("/bin/true", site.path("bin/sleep"))).expect("made");
    let path = format!("{}:{}", site.path("bin").display(), std::env::var("PATH").expect("set"));

    let mut rebuilds = 0;
    for call in recorded.iter().filter(|call| call["arguments"][0] == "offline-info" && call["exit"] == 1) {
        let lines = call["stderr_errors"].as_array().expect("lines").iter().filter_map(|line| line.as_str());
        fs::write(site.path("answer"), Vec::from_iter(lines).join("\n")).expect("written");
        fs::write(site.path("core/stellar.db"), "").expect("written");
        for mark in ["core/captive-core.unbuilt", "core/captive-core.repaired"] {
            let _ = fs::remove_file(site.path(mark));
        }
        site.set(&[("calls", "")]);
        run_command(4, site.command(&["run", "sluice.toml"]).env("PATH", &path));

        let name = call["situation"].as_str().expect("a name");
        let is_damage = !name.starts_with("perm_") && !name.ends_with("schema_new");
        assert_eq!(calls(&site, "new-db"), usize::from(is_damage), "{name}");
        assert_eq!(site.path("core/stellar.db").exists(), !is_damage, "{name}");
        rebuilds += usize::from(is_damage);
    }
    assert_eq!(rebuilds, 14);
}

#[test]
#[ignore = "slow"]
fn a_database_outside_the_storage_stays_without_its_schema() {
    let Some(site) = built("DATABASE = \"sqlite3://../own.db\"") else { return };
    fs::write(site.path("own.db"), "db_storestate_page").expect("written");
    install(&site, "[ $1 = run ] && exit 1");
    assert_refused(&site, "not all inside storage_dir");
    assert_eq!(fs::read(site.path("own.db")).expect("it stays"), b"db_storestate_page");
}

#[test]
#[ignore = "slow"]
fn a_long_import_saves_the_node_its_replay_inside_the_storage() {
    let Some(site) = site() else { return };
    fs::write(site.path("stream"), stream(&chain(&site, 0, 2999..=3000))).expect("written");
    sluice(&site, 0, &["ledger", "import", "stream", "--data-dir", "data", "--network-passphrase", NETWORK]);
    for (have, keys, catchups) in [(951, "", 1), (952, "", 0), (951, "BUCKET_DIR_PATH = \"../other\"", 0)] {
        configure_node(&site, NETWORK, keys);
        install(&site, &format!("echo $1 $2 >>../node/calls; echo '\"num\" : {have}'; exec test $1 != run"));
        run(&site, "").end(4);
        assert_eq!(calls(&site, "catchup 3000/0"), catchups, "{have} {keys}");
    }
}

#[test]
fn files_about_the_node_end_when_another_version_has_stored_its_ledgers() {
    let Some(site) = built("") else { return };
    for name in ["node-reset", "node-failed-old_program"] {
        let file = File::create(site.path("data/ledgers").join(name)).expect("made");
        file.set_modified(SystemTime::now() - Duration::from_secs(3600)).expect("set");
    }
    site.set(&[("tip", "20")]);
    let server = run(&site, "");
    has(&server.control("/healthz", "HTTP"), "HTTP/1.1 200");
    site.set(&[("tip", "23")]);
    stop_at(server, 23);
    assert_eq!(calls(&site, "new-db"), 0);
}

#[test]
fn an_import_after_a_reset_does_not_cancel_the_rebuild() {
    let Some(site) = built("") else { return };
    sluice(&site, 0, &["ledger", "reset", "data"]);
    fs::write(site.path("stream"), site.stream(2..=21)).expect("written");
    sluice(&site, 0, &["ledger", "import", "stream", "--data-dir", "data", "--network-passphrase", NETWORK]);
    stop_at(run(&site, ""), 23);
    assert_eq!(calls(&site, "new-db"), 1);
}
