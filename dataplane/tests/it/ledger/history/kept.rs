//! Stored ledgers stay through backups, copied segments, a full disk and `reset`. Damage has one list.

use std::fs;
use std::ops::RangeInclusive;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use sluice::internal::ledger::archive::writer::WriterSettings;
use sluice::internal::ledger::archive::{ArchiveSettings, segment_name};
use sluice::internal::ledger::transfer::recorder::Recorder;

use super::gaps::{configure, damage};
use super::site::{HISTORY, NETWORK, PUBNET, Site, framed};
use crate::support::command::SLUICE;
use crate::support::ledger::command::{printed, run_command};
use crate::support::wait::until;
use crate::support::{self, Process};

/// Ledgers of a history that began at this close time. Each is a real ledger with another header (Stellar-ledger.x).
pub fn chain(site: &Site, began: u64, sequences: RangeInclusive<u32>) -> Vec<(u32, Vec<u8>)> {
    let mut meta = site.meta(HISTORY, 3);
    let hash = if meta[7] == 0 { 8 } else { 20 };
    let header = hash + 32;
    let end = (header..).find(|&end| Sha256::digest(&meta[header..end])[..] == meta[hash..header]).expect("a header");
    let number = end - 176;
    assert_eq!(meta[number..number + 4], 3_u32.to_be_bytes());
    let all = (2..=*sequences.end()).map(|sequence| {
        meta.copy_within(hash..header, header + 4);
        meta[header + 68..header + 76].copy_from_slice(&(began + u64::from(sequence)).to_be_bytes());
        meta[number..number + 4].copy_from_slice(&sequence.to_be_bytes());
        let digest = Sha256::digest(&meta[header..end]);
        meta[hash..header].copy_from_slice(&digest);
        (sequence, meta.clone())
    });
    all.filter(|(sequence, _)| sequences.contains(sequence)).collect()
}

pub fn stream(ledgers: &[(u32, Vec<u8>)]) -> Vec<u8> {
    ledgers.iter().flat_map(|(_, meta)| framed(meta)).collect()
}

/// Adds a new run to `data`, as a copy from another host does. Each ledger has a segment, with numbers after `after`.
pub(super) fn copy_in(site: &Site, after: u64, ledgers: &[(u32, Vec<u8>)]) {
    let directory = site.path("elsewhere");
    let placeholder = directory.join(segment_name(after));
    fs::create_dir_all(&directory).and_then(|()| fs::write(&placeholder, "")).expect("written");
    let keeper = WriterSettings { segment_bytes: 1, ..WriterSettings::default() };
    let settings =
        ArchiveSettings { directory, keeper, source: "copy".into(), network: [0; 8], start: 0, reset: false };
    let (mut recorder, _) = Recorder::open(&settings).expect("opens");
    ledgers.iter().for_each(|(sequence, meta)| recorder.put(*sequence, meta).expect("stored"));
    recorder.close().1.expect("written");
    fs::remove_file(placeholder).expect("removed");
    shell(site, &[], "mkdir -p data/ledgers; mv elsewhere/* data/ledgers");
}

/// Runs a script that must succeed, under a command such as `unshare`. Returns its output.
#[track_caller]
pub(super) fn shell(site: &Site, under: &[&str], script: &str) -> String {
    let tools = r#"
        sluice() { "$SLUICE" "$@"; }
        serve() { "$SLUICE" ledger serve --listen 127.0.0.1:0 --spin never "$@" > log 2>&1 & server=$!; await 'grep -qs "serving ledgers" log'; }
        await() { until eval "$1"; do kill -0 $server; sleep 0.05; done; }
        follow() { sluice ledger follow "$(grep -o 'ws://[0-9.:]*' log | head -n 1)" --start $1 --end $2; }
        stop() { kill $server; wait $server; server=; }
        trap '[ -z "$server" ] || kill $server || :; [ ! -e log ] || cat log' EXIT
    "#;
    let mut command = Command::new("env");
    command.args(under).args(["sh", "-ec", &format!("{tools}{script}")]).current_dir(site.path(""));
    run_command(0, command.env("SLUICE", SLUICE).stdin(Stdio::null()))
}

/// As [`shell`], with mounts of its own.
pub(super) fn with_mounts(site: &Site, script: &str) -> Option<String> {
    let allowed = Command::new("unshare").args(["--mount", "true"]).stderr(Stdio::null()).status();
    if !allowed.is_ok_and(|status| status.success()) {
        support::skip("no mount namespace for this user (unshare --mount)", false);
        return None;
    }
    Some(shell(site, &["unshare", "--mount", "--propagation", "private"], script))
}

#[track_caller]
pub(super) fn sluice(site: &Site, code: i32, words: &str) -> String {
    run_command(code, &mut site.command(&Vec::from_iter(words.split(' '))))
}

#[track_caller]
pub(super) fn gaps(site: &Site, code: i32) -> Value {
    let output = Process::run(&mut site.command(&["ledger", "gaps", "data", "--json"]));
    printed(code, &output);
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[track_caller]
pub fn has(text: &str, part: &str) {
    assert!(text.contains(part), "no \"{part}\" in: {text}");
}

fn files(site: &Site) -> usize {
    let entries = fs::read_dir(site.path("data/ledgers")).expect("a directory").flatten();
    entries
        .filter(|entry| !entry.file_name().to_string_lossy().starts_with("aside-") && entry.file_name() != "node-reset")
        .filter(|entry| entry.file_name() != sluice::internal::sys::file::LOCK_NAME)
        .count()
}

pub(super) const SILENT: &str = "source = \"pipe\"\npipe_cmd = \"exec sleep 600\"\n";

#[test]
fn a_full_disk_deletes_only_while_that_frees_space() {
    let refused = "await 'grep -q \"deleting frees no space\" log'; rm disk/other";
    let reader = "exec 7< disk/ledgers/segment-0000000001.ledgers";
    for (holder, then, oldest) in [(reader, refused, 2), ("cp -al disk/ledgers disk/backup", refused, 2), (":", ":", 3)]
    {
        let Some(site) = Site::new() else { return };
        copy_in(&site, 0, &chain(&site, 0, 2..=9));
        fs::write(site.path("stream"), stream(&chain(&site, 0, 10..=10))).expect("written");
        let script = format!(
            "mkdir disk; mount -t tmpfs -o size=1m none disk; mv data/ledgers disk; {holder}
            cat /dev/zero > disk/other || :
            serve --data-dir disk --compress always --source pipe --pipe-cmd 'cat stream >&3; exec sleep 600'
            {then}; await 'grep -q \"has room again\" log'; stop; cp -r disk/ledgers data"
        );
        let Some(log) = with_mounts(&site, &script) else { return };
        assert_eq!(site.reader("data").bounds(), (oldest, 10), "{holder}: {log}");
        assert_eq!(log.contains("deleting ledgers 2: the disk is full"), oldest == 3, "{holder}: {log}");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_gets_no_more_room_after_another_writer_has_taken_the_last() {
    let Some(site) = Site::new() else { return };
    // A segment of over 1 MiB is enough for one failure.
    let mut ledgers = chain(&site, 0, 2..=9);
    let noise: Vec<u8> = (0..34_000_u32).flat_map(|block| Sha256::digest(block.to_be_bytes())).collect();
    ledgers.iter_mut().for_each(|(_, meta)| meta.extend(&noise));
    copy_in(&site, 0, &ledgers);
    let script = "mkdir disk; mount -t tmpfs -o size=12m none disk; mv data/ledgers disk
        serve --data-dir disk --node-restart --source pipe --pipe-cmd 'LC_ALL=C cat /dev/zero >> disk/other'
        await 'grep -qE \"another writer|half of the ledgers\" log'; stop; cp -r disk/ledgers data";
    let Some(log) = with_mounts(&site, script) else { return };
    assert_eq!(site.reader("data").bounds(), (3, 9), "{log}");
    has(&log, "another writer has the space");
}

#[test]
fn copied_segments_of_the_same_history_are_served() {
    let Some(site) = Site::new() else { return };
    copy_in(&site, 0, &chain(&site, 0, 10..=12));
    let run = site.run_id();
    copy_in(&site, 20, &chain(&site, 0, 7..=10));
    copy_in(&site, 40, &chain(&site, 0, 2..=4));
    assert_eq!(gaps(&site, 1)["gaps"], json!([{"first": 5, "last": 6}]));
    site.cat(&stream(&chain(&site, 0, 5..=13)), &[]).end(0);
    has(&sluice(&site, 0, "ledger gaps data --verify"), "12 ledgers from 2 to 13, no gap");
    assert_eq!(site.run_id(), run);
}

#[test]
fn contradicting_segments_stay_and_are_named_until_a_reset() {
    let Some(site) = Site::new() else { return };
    copy_in(&site, 0, &chain(&site, 1_000, 5..=8));
    // Only ledger 4 touches the served ones, and ledger 30 closed before them.
    copy_in(&site, 20, &chain(&site, 0, 2..=4));
    copy_in(&site, 40, &chain(&site, 0, 30..=30));
    let found = gaps(&site, 1);
    assert_eq!([&found["first"], &found["last"], &found["fault_count"]], [5, 8, 4], "{found}");
    configure(&site, &format!("retention = 2\n{SILENT}"));
    let checked = sluice(&site, 0, "check sluice.toml");
    has(&checked, "4 segments that cannot be served");
    let server = site.start(&["run", "sluice.toml"]);
    server.control("/metrics", "\nsluice_ledger_unserved_segments 4");
    server.control("/status", "is not served: set aside with ledgers 2:");
    has(&sluice(&site, 4, "ledger reset data"), "stop it first");
    let log = server.stop(0);
    has(&log, "set aside with ledgers 30:");
    has(&log, "deleting ledgers 5 to 6: they are outside the limits of retention");
    for text in [checked, log] {
        has(&text, "keeps only 2 of 4 stored ledgers: ledgers 5 to 6 will be deleted");
    }
    assert_eq!(files(&site), 6);
    assert_eq!(gaps(&site, 1)["first"], 7, "ledger 5 is gone, but 2 to 4 are still of another history");
    let log = sluice(&site, 0, "ledger reset data");
    has(&log, "30: they were set aside");
    has(&log, "7 to 8: another run begins");
    assert_eq!(files(&site), 0);
    has(&sluice(&site, 2, "ledger reset node"), "name the data_dir");
}

/// Other places in the program may log 256 lines in 10 s.
#[test]
fn each_of_many_fast_deletions_is_logged() {
    let folder = tempfile::tempdir_in(crate::support::memory_folder()).expect("a folder");
    let source = "--synthetic-count 400 --synthetic-interval 1ms --emit-window 0ms --synthetic-size 2KiB";
    let line = format!("ledger serve --listen 127.0.0.1:0 {source} --retention 10 --data-dir ledgers");
    let log = String::from_utf8(support::command::sluice_line(folder.path(), &line).stderr).expect("text");
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let ranges = lines.filter_map(|line| Some(line["fields"]["first"].as_u64()?..=line["fields"]["last"].as_u64()?));
    let deleted: Vec<u64> = ranges.flatten().collect();
    assert!(deleted.len() > 256 && !log.contains("left out log lines"), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_standing_reset_deletes_only_for_a_ledger_that_breaks_the_history() {
    let Some(site) = Site::new() else { return };
    copy_in(&site, 0, &chain(&site, 0, 10..=12));
    configure(&site, &format!("reset = true\n{SILENT}"));
    has(&sluice(&site, 0, "check sluice.toml"), "sluice ledger reset");
    let node =
        "--source captive --core-binary /bin/false --core-config core.cfg --history-archive-urls http://127.0.0.1:1/";
    site.serve(&Vec::from_iter(node.split(' ').chain(["--start-ledger", "5", "--reset"]))).end(4);
    has(
        &site.cat(&stream(&chain(&site, 0, 2..=4)), &["--reset"]).end(4),
        "ledgers 2 to 4 of the source are not stored",
    );
    let after = |stream: &[u8]| {
        site.cat(stream, &["--reset"]).end(0);
        site.reader("data").ranges().bounds().expect("ledgers")
    };
    assert_eq!(after(&stream(&chain(&site, 0, 5..=13))), (10, 13), "older ledgers of the same history");
    damage(&site, 13);
    assert_eq!(after(&stream(&chain(&site, 0, 14..=14))), (10, 14), "damage is no gap of the source");
    assert_eq!(after(&stream(&chain(&site, 1_000, 2..=3))), (2, 3), "a test network that begins again");
    assert_eq!(after(&stream(&chain(&site, 1_000, 6..=7))), (2, 7), "a gap proves nothing");
    let pubnet = framed(&fs::read(site.stellar.join(PUBNET)).expect("real data"));
    assert_eq!(after(&pubnet), (46_154_623, 46_154_623));
    site.cat(&site.stream(2..=5), &["--reset", "--network-passphrase", NETWORK]).end(0);
    site.assert_stored("data", &[(2, 5)]);
    let generated = ["--synthetic-count", "1", "--synthetic-size", "1000", "--start-ledger"];
    site.serve(&[&generated[..], &["6", "--reset"]].concat()).end(0);
    site.serve(&[&generated[..], &["7"]].concat()).end(0);
    assert_eq!(site.reader("data").bounds(), (6, 7));
}

#[test]
fn damage_is_listed_across_restarts_until_a_relay_replaces_it() {
    let Some(site) = Site::with_ledgers() else { return };
    shell(&site, &[], "cp -r data upstream");
    for sequence in [2, 10, 20] {
        damage(&site, sequence);
    }
    let server = site.serve(&["--rpc", "127.0.0.1:0"]);
    server.follow(1, 2, 2);
    server.follow(1, 10, 10);
    server.stop(0);
    let listed = json!([2, 10, 20].map(|sequence| json!({"first": sequence, "last": sequence})));
    assert_eq!(gaps(&site, 1)["gaps"], listed);
    configure(&site, SILENT);
    let server = site.start(&["run", "sluice.toml"]);
    server.control("/metrics", "\nsluice_ledger_gaps 3");
    server.control("/status", "ledgers 2, 10, 20 are missing");
    server.stop(0);
    // The list hides no good copy.
    shell(&site, &[], "cp data/ledgers/damaged upstream/ledgers");
    let upstream = site.serve(&["--rpc", "127.0.0.1:0", "--data-dir", "upstream"]);
    let relay = site.serve(&["--source", "follow", "--upstream", &format!("ws://{}", upstream.address())]);
    relay.show("{\"oldest\":2,\"latest\":20,").stop(0);
    site.assert_stored("data", &[(2, 20)]);
    assert!(!site.path("data/ledgers/damaged").exists());
}

#[test]
fn more_segments_than_descriptors_are_read_and_served() {
    let Some(site) = Site::new() else { return };
    copy_in(&site, 0, &chain(&site, 0, 2..=161));
    let script = "ulimit -n 150; sluice ledger gaps data --verify; sluice ledger events data > /dev/null
        serve --data-dir data --rpc 127.0.0.1:0; follow 2 161; stop";
    has(&shell(&site, &[], script), "160 ledgers from 2 to 161, no gap");
}

#[test]
fn a_read_only_copy_with_an_incomplete_record_is_served() {
    let Some(site) = Site::with_ledgers() else { return };
    let cut = site.reader("data").find(20).expect("stored").stored.offset + 100;
    configure(&site, "[rpc]\nlisten = \"127.0.0.1:0\"\n");
    let script = format!(
        "truncate -s {cut} data/ledgers/segment-*; mount --bind data data; mount -o remount,bind,ro data
        sluice check sluice.toml; serve --data-dir data --rpc 127.0.0.1:0; follow 2 19; stop"
    );
    let Some(log) = with_mounts(&site, &script) else { return };
    assert!(!log.to_lowercase().contains("read-only"), "{log}");
}

#[test]
fn a_server_overwrites_no_segment_that_was_copied_in_while_it_runs() {
    let Some(site) = Site::new() else { return };
    site.set(&[("lcl", "3"), ("tip", "3")]);
    let server = site.pipe(&[]).reach(0);
    copy_in(&site, 0, &[2, 3].map(|sequence| (sequence, site.meta(HISTORY, sequence))));
    site.set(&[("tip", "5")]);
    until("ledger 5 is written", || site.reader("data").find(5).map(drop));
    server.stop(0);
    site.assert_stored("data", &[(2, 5)]);
}

#[test]
fn the_manual_backs_up_a_live_server_and_restores_it() {
    let Some(site) = Site::new() else { return };
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/ledger-node.md");
    let manual = fs::read_to_string(manual).expect("the manual");
    let section = manual.split_once("## Backup and restore").expect("the section").1;
    let steps: Vec<&str> = section.split("```").nth(1).expect("commands").split("\n# ").skip(1).collect();
    let [backup, restore, merge] = steps[..] else { panic!("{steps:?}") };
    let run =
        |step| shell(&site, &["DATA=data", "BACKUP=backup", &format!("PASSPHRASE={NETWORK}")], &format!("# {step}"));
    let server = site.pipe(&["--retention", "64"]).reach(20);
    until("ledger 20 is written", || site.reader("data").find(20).map(drop));
    site.set(&[("apply", "0.01"), ("tip", "26")]);
    // A backup that copies such a file fails whenever the server renames it first.
    fs::write(site.path("data/ledgers/segment-0000009999.ledgers.tmp"), "").expect("written");
    run(backup);
    assert!(!shell(&site, &[], "ls backup/ledgers").contains(".tmp"));
    server.reach(26).stop(0);
    for has_begun_again in [false, true] {
        fs::remove_dir_all(site.path("data")).expect("removed");
        site.set(&[("lcl", "20"), ("tip", "29")]);
        if has_begun_again {
            site.pipe(&[]).reach(29).stop(0);
        }
        run(if has_begun_again { merge } else { restore });
        site.pipe(&[]).show("{\"oldest\":2,\"latest\":29,").stop(0);
        site.assert_stored("data", &[(2, 29)]);
    }
    let fails = |before: &str| shell(&site, &["DATA=data", "BACKUP=backup"], &format!("{before}; ! (\n# {restore}\n)"));
    has(&fails(":"), "mkdir");
    has(&fails("rm -r data; truncate -s 1000 backup/ledgers/segment-*[5-9].ledgers"), "missing");
}

#[test]
fn a_source_that_repeats_ledgers_replaces_the_damaged_ones() {
    let Some(site) = Site::with_ledgers() else { return };
    for sequence in [2, 10, 11] {
        damage(&site, sequence);
    }
    site.cat(&site.stream(2..=22), &[]).end(0);
    has(&sluice(&site, 0, "ledger gaps data --verify"), "21 ledgers from 2 to 22, no gap");
}

#[test]
#[ignore = "slow"]
fn ledgers_that_a_full_disk_lost_at_the_end_stay_listed_until_they_come_again() {
    let Some(site) = Site::new() else { return };
    copy_in(&site, 0, &chain(&site, 0, 2..=3));
    fs::write(site.path("stream"), stream(&chain(&site, 0, 4..=6))).expect("written");
    let script = "mkdir disk; mount -t tmpfs -o size=1m none disk; mv data/ledgers disk; cp -al disk/ledgers disk/backup
        cat /dev/zero > disk/other || :
        sluice ledger serve --listen 127.0.0.1:0 --spin never --drain 1s --data-dir disk --source pipe --pipe-cmd 'cat stream >&3' || :
        cp -r disk/ledgers data";
    let Some(log) = with_mounts(&site, script) else { return };
    has(&log, "the last 3 ledgers (4 to 6) are lost, ledgers 2 to 3 are stored");
    assert_eq!(gaps(&site, 1)["gaps"], json!([{"first": 4, "last": 6}]));
    site.cat(&stream(&chain(&site, 0, 4..=4)), &[]).end(0);
    configure(&site, SILENT);
    let server = site.start(&["run", "sluice.toml"]);
    server.control("/status", "ledgers 5 to 6 are missing");
    server.stop(0);
    site.cat(&stream(&chain(&site, 0, 5..=6)), &[]).end(0);
    gaps(&site, 0);
    assert!(!shell(&site, &[], "ls data/ledgers").contains("lost"));
}

#[test]
fn a_relay_resets_only_for_a_complete_ledger() {
    let Some(site) = Site::new() else { return };
    copy_in(&site, 0, &chain(&site, 1_000, 2..=4));
    shell(&site, &[], "mv data upstream");
    copy_in(&site, 0, &chain(&site, 0, 8..=9));
    let upstream = site.serve(&["--rpc", "127.0.0.1:0", "--data-dir", "upstream"]);
    let flags = format!("--data-dir data --source follow --reset --upstream ws://{}", upstream.address());
    shell(&site, &[], &format!("serve {flags}; await 'grep -A9 \"reset is set\" log | grep -q connected'; stop"));
    assert_eq!(site.reader("data").bounds(), (8, 9));
    shell(
        &site,
        &[],
        &format!("rm log; serve {flags} --start-ledger 2; await 'sluice ledger gaps data | grep -q \"2 to 4\"'; stop"),
    );
    assert_eq!(site.reader("data").ranges().bounds(), Some((2, 4)));
}

#[test]
fn ledgers_that_do_not_close_a_gap_are_named_and_a_backup_keeps_its_gap() {
    let Some(site) = Site::new() else { return };
    let serve = |ledgers| site.cat(&site.stream(ledgers), &["--network-passphrase", NETWORK]).end(0);
    serve(2..=4);
    serve(9..=10);
    has(&serve(5..=6), "ledgers 5 to 6 are not added");
    shell(&site, &[], "mv data backup");
    serve(11..=12);
    let import = |words| shell(&site, &[], &format!("sluice ledger import --network-passphrase '{NETWORK}' {words}"));
    has(&import("backup --data-dir data || :"), "ledger 5 is missing: 9 comes next");
    shell(&site, &[], "mv data newer; cp -r backup data");
    import("newer --data-dir data");
    site.assert_stored("data", &[(2, 4), (9, 12)]);
}
