//! Ledgers, commands and flags as operators of a ledger node use them, each with its right result.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use sluice::internal::ledger::archive::Reader;
use sluice::internal::ledger::client::files;
use sluice::internal::ledger::client::files::DumpWriter;
use sluice::internal::ledger::client::files::resume::RUN_FILE;
use sluice::internal::ledger::client::follow::{FollowSettings, Follower, Notice};
use sluice::internal::ledger::client::query::Range;

use crate::support::ledger::command::{PASSPHRASE, command, import, path_text, real_ledgers, run, stored};
use crate::support::ledger::server::LedgerServer;
use crate::support::{self, Process};

/// The sequences of a directory of plain ledgers.
fn spans(directory: &Path) -> Vec<(u32, u32)> {
    files::spans(directory).expect("a directory")
}

#[test]
fn ledgers_of_protocol_30_are_imported_and_served() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    for name in ["p28-signed", "p30-signed-ms", "p30-empty-ms"] {
        let stream = inputs.join(format!("{name}.xdr"));
        for (at, source) in [stream.clone(), inputs.join(format!("lake-{name}"))].iter().enumerate() {
            let data_dir = home.path().join(format!("{name}-{at}"));
            let said = import(0, source, &data_dir, &[]);
            assert!(said.contains("ledgers 100 to 104 imported: 5"), "{said}");
            assert_eq!(stored(&data_dir), (100, 104));
        }
        let data_dir = home.path().join(format!("{name}-served"));
        let command = format!("cat {} >&3", stream.display());
        let served = ["serve", "--listen", "127.0.0.1:0", "--source", "pipe", "--data-dir", path_text(&data_dir)];
        run(0, &[&served[..], &["--pipe-cmd", &command]].concat());
        assert_eq!(stored(&data_dir), (100, 104));
    }
}

const CORE_CONFIG: &str = r#"
NETWORK_PASSPHRASE = "Test SDF Network ; September 2015"
UNSAFE_QUORUM = true
[QUORUM_SET]
VALIDATORS = ["GDKXE2OZMJIPOSLNA6N6F2BVCI3O777I2OOC4BV7VOYUEHYX7RTRYA7Y"]
"#;

#[test]
fn a_captive_core_begins_with_ledger_2_and_has_a_port_of_its_own() {
    let Some(inputs) = real_ledgers() else { return };
    if Command::new("python3").arg("--version").output().is_err() {
        return support::skip("no python3", false);
    }
    let home = tempfile::tempdir().expect("a directory");
    let config = home.path().join("core.cfg");
    fs::write(&config, CORE_CONFIG).expect("written");
    let core = inputs.join("fake-core.sh");
    let mut ports = Vec::new();
    for (name, start, code) in [("a", "2", 0), ("b", "2", 0), ("c", "1", 2)] {
        let data_dir = home.path().join(name);
        let mut command =
            command(&["serve", "--listen", "127.0.0.1:0", "--source", "captive", "--start-ledger", start]);
        command.args([
            "--core-binary",
            path_text(&core),
            "--core-config",
            path_text(&config),
            "--data-dir",
            path_text(&data_dir),
        ]);
        command.args(["--history-archive-urls", "https://history.example.org/1"]).env("FAKE_DIR", &inputs);
        let output = Process::run(&mut command);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{said}");
        if code != 0 {
            assert!(said.contains("begin with 2"), "{said}");
            continue;
        }
        assert_eq!(stored(&data_dir), (2, 6));
        let written = fs::read_to_string(data_dir.join("captive-core/captive-core.cfg")).expect("written");
        ports.push(written.lines().find_map(|line| line.strip_prefix("PEER_PORT = ")).expect("a port").to_string());
    }
    assert!(ports.iter().all(|port| port != "11625" && port != "0"), "{ports:?}");
}

#[test]
fn a_ledger_may_nest_as_deep_as_the_network_lets_it() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    import(0, &inputs.join("deep-130.xdr"), home.path(), &[]);
    let (mut reader, server) =
        (Reader::open(&home.path().join("ledgers")).expect("a directory"), LedgerServer::start());
    let (first, last) = reader.bounds();
    for sequence in first..=last {
        let bytes = reader.read(sequence).expect("kept").bytes.to_vec();
        server.publisher().ledger(sequence, &bytes);
    }
    let (start, end) = (first.to_string(), last.to_string());
    let said = run(0, &["follow", &server.url(), "--start", &start, "--end", &end, "--check-xdr"]);
    assert_eq!(said.lines().filter(|line| line.starts_with("ledger 1")).count(), (last - first + 1) as usize, "{said}");
}

#[test]
fn a_lake_keeps_the_suffix_that_it_has() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let (data_dir, lake) = (home.path().join("kept"), home.path().join("lake"));
    import(0, &inputs.join("p28-signed.xdr"), &data_dir, &[]);
    let partition = lake.join("FFFFFFFF--0-63999");
    fs::create_dir_all(&partition).expect("made");
    fs::copy(inputs.join("lake-p28-signed/.config.json"), lake.join(".config.json")).expect("copied");
    let old = inputs.join("lake-p28-signed/FFFFFFFF--0-63999/FFFFFF9B--100.xdr.zst");
    fs::copy(old, partition.join("FFFFFF9B--100.xdr.zstd")).expect("copied");
    run(
        0,
        &["export", path_text(&data_dir), "--out", path_text(&lake), "--galexie", "--network-passphrase", PASSPHRASE],
    );
    let names = fs::read_dir(&partition).expect("there").map(|entry| entry.expect("an entry").file_name());
    let names: Vec<String> = names.map(|name| name.into_string().expect("text")).collect();
    assert_eq!(names.len(), 5, "{names:?}");
    assert!(names.iter().all(|name| name.ends_with(".xdr.zstd")), "{names:?}");
    let again = home.path().join("again");
    import(0, &lake, &again, &[]);
    assert_eq!(stored(&again), (100, 104));
}

#[test]
fn what_is_cut_is_refused_as_damaged() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    for name in ["cut-dump", "cut.zstd"] {
        let data_dir = home.path().join(name);
        let said = import(3, &inputs.join(name), &data_dir, &[]);
        assert!(said.contains("it is cut"), "{said}");
        assert_eq!(stored(&data_dir), (0, 0));
    }
}

#[test]
fn a_gzip_file_of_a_nodes_own_is_unpacked() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    import(0, &inputs.join("meta-debug-0000003f.xdr.gz"), home.path(), &[]);
    assert_eq!(stored(home.path()), (100, 104));
}

#[test]
fn an_input_without_a_ledger_is_an_error() {
    let home = tempfile::tempdir().expect("a directory");
    let empty = home.path().join("empty.xdr");
    std::fs::write(&empty, "").expect("written");
    import(6, &empty, &home.path().join("data"), &[]);
}

/// A server that has ledgers 1 to `last`, each with other bytes in another `world`.
fn server(run: &str, world: u8, last: u32) -> LedgerServer {
    let server = LedgerServer::start();
    server.publisher().run = run.into();
    (1..=last).for_each(|sequence| server.publisher().ledger(sequence, &[world; 3000]));
    server
}

#[test]
fn following_into_a_directory_continues_after_its_last_ledger() {
    let home = tempfile::tempdir().expect("a directory");
    let out = home.path().join("out");
    let one = server("one; net=1", 1, 3);
    let follow = |code: i32, server: &LedgerServer, more: &[&str]| {
        run(code, &[&["follow", &server.url(), "--out", path_text(&out)], more].concat())
    };
    follow(0, &one, &["--start", "2", "--end", "3"]);
    assert_eq!(fs::read_to_string(out.join(RUN_FILE)).expect("named"), "one; net=1\n");
    (4..=8).for_each(|sequence| one.publisher().ledger(sequence, &[1; 3000]));
    // The tip is ledger 9: what came meanwhile is not left out.
    follow(0, &one, &["--end", "7"]);
    assert_eq!(spans(&out), [(2, 7)]);
    // The flags that a service is started with each time.
    follow(0, &one, &["--start", "2", "--end", "8"]);
    assert_eq!(spans(&out), [(2, 8)]);
    assert_eq!(follow(0, &one, &["--start", "2", "--end", "8"]).matches("bytes").count(), 0, "nothing comes twice");

    let other = server("two; net=1", 2, 12);
    let said = follow(1, &other, &["--end", "12"]);
    assert!(said.contains("another network or run"), "{said}");
    assert_eq!(spans(&out), [(2, 8)]);

    (9..=14).for_each(|sequence| one.publisher().ledger(sequence, &[1; 3000]));
    one.publisher().hub.prune(12);
    let said = follow(1, &one, &["--end", "14"]);
    assert!(said.contains("9 to 11 are missing") && said.contains("--start 12"), "{said}");
    follow(0, &one, &["--start", "12", "--end", "14"]);
    assert_eq!(spans(&out), [(2, 8), (12, 14)]);
}

#[test]
fn a_directory_without_a_run_continues_after_its_last_ledger() {
    let home = tempfile::tempdir().expect("a directory");
    let writer = DumpWriter::open(home.path()).expect("made");
    (1..=3).for_each(|sequence| writer.put(sequence, &[1; 3000]).expect("written"));
    let follow = |code: i32, server: &LedgerServer| {
        run(code, &["follow", &server.url(), "--out", path_text(home.path()), "--end", "5"])
    };
    let said = follow(1, &server("two", 2, 5));
    assert!(said.contains("another network or run"), "{said}");
    assert_eq!(spans(home.path()), [(1, 3)]);
    follow(0, &server("one", 1, 5));
    assert_eq!(spans(home.path()), [(1, 5)]);
}

#[test]
fn a_connection_lost_before_the_first_ledger_loses_no_ledger() {
    let server = server("one", 1, 1);
    let shared = server.shared();
    let connections = Arc::new(Mutex::new(0));
    let count = connections.clone();
    let notice = move |notice: Notice<'_>| {
        if matches!(notice, Notice::Connected { .. }) {
            let mut count = count.lock().expect("alone");
            *count += 1;
            if *count == 1 {
                // All connections are cut before anything of this is sent.
                let mut publisher = shared.lock().expect("the server is well");
                (2..=4).for_each(|sequence| publisher.ledger(sequence, &[1; 3000]));
                publisher.cuts += 1;
            }
        }
    };
    let mut follower =
        Follower::with_notice(&server.url(), Range::TIP, FollowSettings::default(), notice).expect("a URL");
    for sequence in 2..=4 {
        assert_eq!(follower.next().expect("verified").expect("a ledger").ledger.sequence, sequence);
    }
    assert_eq!(*connections.lock().expect("alone"), 2);
}

#[test]
fn a_client_that_waits_for_a_future_ledger_gets_a_notice() {
    let server = server("one", 1, 3);
    let mut follower = Process::start(&mut command(&["follow", &server.url(), "--start", "100000"]));
    let is_notice = |line: &&str| line.contains("waiting for ledger") && line.ends_with('\n');
    let line =
        follower.until("a notice", |follower| follower.log().split_inclusive('\n').find(is_notice).map(String::from));
    assert!(line.contains("waiting for ledger 100000: the server's next one is 4"), "{line}");
}

#[test]
fn a_command_that_writes_nothing_to_its_descriptor_3_is_an_error() {
    let Some(_) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let serve = ["serve", "--listen", "127.0.0.1:0", "--data-dir", path_text(home.path()), "--source", "pipe"];
    let said = run(4, &[&serve[..], &["--pipe-cmd", "echo hello"]].concat());
    assert!(said.contains("ended without writing to its descriptor 3"), "{said}");
}

#[test]
fn flags_with_one_dash_are_accepted() {
    let Some(_) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let data_dir = home.path().join("data");
    let flags = "serve -listen 127.0.0.1:0 -source synthetic -synthetic-count 3 -synthetic-size 1024 -synthetic-interval 1ms \
                 -emit-window 0 -compress=false -chunk-size 4096 -log-level info -data-dir";
    let flags: Vec<&str> = flags.split_whitespace().chain([path_text(&data_dir)]).collect();
    run(0, &flags);
    assert_eq!(stored(&data_dir), (1, 3));
    let said = run(0, &["bench", "-mode", "loopback", "-count", "3", "-synthetic-size", "100000", "-verify"]);
    assert!(said.contains('3'), "{said}");
}

#[test]
fn a_data_directory_of_the_other_product_is_recognised_and_can_be_imported() {
    let Some(inputs) = real_ledgers() else { return };
    let home = tempfile::tempdir().expect("a directory");
    let (first, old) = (home.path().join("first"), home.path().join("corestreamd-data"));
    import(0, &inputs.join("p28-signed.xdr"), &first, &[]);
    run(0, &["export", path_text(&first), "--out", path_text(&old.join("ledgers"))]);
    let command = format!("cat {} >&3", inputs.join("p28-signed.xdr").display());
    let serve =
        ["serve", "--listen", "127.0.0.1:0", "--source", "pipe", "--data-dir", path_text(&old), "--pipe-cmd", &command];
    let said = run(2, &serve);
    assert!(said.contains("sluice ledger import") && said.contains("up to 104"), "{said}");
    import(0, &old.join("ledgers"), &old, &[]);
    assert_eq!(stored(&old), (100, 104));
}

/// The crate that `ledger::arms_tests` walks is numbered by the network's protocol. A newer one belongs into Cargo.toml: then that test
/// says which arms are new.
#[test]
fn the_newest_xdr_of_the_network_is_the_one_that_is_walked() {
    let lock = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.lock")).expect("a lock file");
    let locked = lock.split("name = \"stellar-xdr\"\nversion = \"").nth(1).expect("a dependency");
    let major =
        |version: &str| version.split('.').next().and_then(|major| major.parse::<u32>().ok()).expect("a version");
    let outside = tempfile::tempdir().expect("a directory");
    let asked = match crate::ring::outside::cargo(outside.path()).args(["info", "--quiet", "stellar-xdr"]).output() {
        Ok(asked) => asked,
        Err(error) => return support::skip(&format!("cargo does not run for this user: {error}"), true),
    };
    let said = String::from_utf8_lossy(&asked.stdout);
    let Some(newest) = said.lines().find_map(|line| line.strip_prefix("version: ")) else {
        return support::skip("the registry does not answer", false);
    };
    assert!(
        major(newest) <= major(locked),
        "stellar-xdr {newest} is out: raise it in Cargo.toml, and read its new arms"
    );
}
