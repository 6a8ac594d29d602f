//! `sluice ledger events` and the iterator. The expected events were made with the Python SDK.

use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::process::Stdio;

use serde_json::Value;
use sluice::internal::ledger::client::follow::{FollowSettings, Follower};
use sluice::internal::ledger::client::query::Range;
use sluice::internal::ledger::{Event, EventFilter, Events};

use super::super::history::site::{NETWORK, OTHER, Site};
use super::{RPC, STANDALONE, loaded};
use crate::support::Process;
use crate::support::command::text;
use crate::support::ledger::command::{import_of, path_text, printed, run_command};
use crate::support::wait::{until, wait};

const PUBNET: &str = "ledgers/pubnet-63092990.xdr.zstd";

fn case(site: &Site, name: &str) -> PathBuf {
    site.stellar.join("../../cases/ledger/data").join(name)
}

/// The output and the messages of a command that must end with `code`.
#[track_caller]
fn events(site: &Site, code: i32, args: &[&str]) -> (String, String) {
    let output = Process::run(&mut site.command(&[&["ledger", "events"], args].concat()));
    assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
    (text(&output.stdout), text(&output.stderr))
}

fn objects(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn each_field_is_that_of_get_events() {
    let Some(site) = Site::new() else { return };
    for (ledger, expected) in [
        (PUBNET, "events/pubnet-63092990.jsonl.zst"),
        ("ledgers/pubnet-57500008.xdr.zstd", "events/pubnet-57500008.jsonl.zst"),
        ("ledgers/made-up-edges.xdr", "events/made-up-edges.jsonl"),
    ] {
        let bytes = fs::read(case(&site, expected)).expect("real data");
        let expected = objects(&text(&zstd::decode_all(&bytes[..]).unwrap_or_else(|_| bytes.clone())));
        assert_eq!(objects(&events(&site, 0, &[path_text(&case(&site, ledger))]).0), expected, "{ledger}");
    }
}

/// The counts are from `filters.jsonl`, which has the same filters in base64.
#[test]
#[ignore = "slow"]
fn flags_take_words_and_addresses() {
    let Some(site) = Site::new() else { return };
    let file = case(&site, PUBNET);
    let run = |code, flags: &[&str]| events(&site, code, &[&[path_text(&file)], flags].concat());
    let native = "CAS3J7GYLGXMF6TDJBBYYSE3HQ6BBSMLNUQ34T6TZMYMW2EVH34XOWMA";
    let first = &objects(&run(0, &["--readable", "--topic", "fee,*"]).0)[0];
    let payer = first["topicJson"][1]["address"].as_str().expect("an address");
    let list = format!(r#"[{{"contractIds":["{native}"],"topics":null,"type":""}}]"#);
    fs::write(site.path("filters.json"), format!("\u{feff}{list}\r\n")).expect("written");
    for (flags, count) in [
        (&["--contract", native][..], 307),
        (&["--filters", "filters.json"], 307),
        (&["--topic", "transfer"], 0),
        (&["--topic", "transfer, *, *, *", "--type", "contract"], 368),
        (&["--topic", &format!("fee,{payer}")], 1),
        (&["--topic", "*,*", "--topic", "*,*,*"], 263 + 5),
        (&["--type", "system"], 0),
        (&["--after", "0270982332951818240-0000000021"], 3),
    ] {
        assert_eq!(run(0, flags).0.lines().count(), count, "{flags:?}");
    }
    let count = |flags: &[&str]| run(0, flags).0.lines().count();
    assert_eq!(count(&["--topic", "transfer,*,*,native"]), count(&["--topic", "transfer,**", "--contract", native]));
    for (flags, part) in [
        (["--contract", payer], "is not the address of a contract"),
        (["--topic", &payer[1..]], "its length or its checksum is wrong"),
        (["--topic", "**,fee"], "** must be the last segment"),
        (["--topic", "AAAADwAAAANmZW"], "is not an ScVal in base64"),
        (["--topic", "trans*"], "is not a segment"),
        (["--type", "diagnostic"], "write contract or system"),
        (["--filters", r#"[{"contractId":[]}]"#], "filter 1: \"contractId\" is unknown"),
        (["--after", "63092990"], "is not the id of an event"),
    ] {
        let (output, message) = run(2, &flags);
        assert!(output.is_empty() && message.contains(part), "{message}");
    }
}

#[test]
#[ignore = "slow"]
fn a_stream_a_directory_a_lake_and_the_iterator_give_the_same_events() {
    let Some(site) = loaded("10051") else { return };
    let server = site.serve(&RPC);
    let url = format!("ws://{}", server.address());
    let expected = events(&site, 0, &[&url, "--start", "10049", "--end", "10050"]).0;
    assert_eq!(expected.lines().count(), 2 * 1_240);
    let lake = ["lake", "--galexie", "--network-passphrase", STANDALONE, "--ledgers-per-file", "2"];
    for out in [&lake[..], &["files"], &["one.xdr.zst"]] {
        run_command(0, &mut site.command(&[&["ledger", "export", "data", "--out"], out].concat()));
    }
    for from in ["data", "lake", "files", "one.xdr.zst"] {
        assert!(events(&site, 0, &[from, "--start", "10049", "--end", "10050"]).0 == expected, "{from}");
        assert!(
            events(&site, 3, &[from, "--start", "10051", "--end", "10053"])
                .1
                .contains("ledgers 10052 to 10053 are missing")
        );
        let (after_gap, message) = events(&site, 3, &[from, "--start", "10000", "--end", "10048"]);
        assert!(
            message.contains("ledgers 10000 to 10047 are missing") && after_gap.lines().count() == 1_240,
            "{message}"
        );
    }
    fs::remove_file(site.path("lake/.config.json")).expect("a manifest");
    assert_eq!(events(&site, 0, &["lake", "--end", "10048"]).0.lines().count(), 1_240);
    let ids: Vec<Value> = objects(&expected).iter().map(|event| event["id"].clone()).collect();
    let after = ids[99].as_str().expect("an id").parse().expect("valid");
    let follower = Follower::new(&url, Range::new(10_049, Some(10_050)).expect("a range"), FollowSettings::default());
    let filters = vec![EventFilter::default().kind("contract").expect("valid")];
    // The node of the load test had no classic events. A process warns once, and no other test reads events in it.
    let log = std::sync::Arc::new(File::create(site.path("log")).expect("made"));
    let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log).finish());
    let found: Result<Vec<Event>, _> = Events::new(follower.expect("a URL"), filters).after(after).collect();
    assert!(found.expect("no error").iter().map(Event::to_json).eq(expected.lines().skip(100)));
    let log = fs::read_to_string(site.path("log")).expect("a log");
    assert_eq!(log.matches("has no classic events").count(), 1, "{log}");
}

#[test]
fn a_cursor_stops_at_a_gap_and_refuses_another_history() {
    let Some(site) = Site::with_ledgers() else { return };
    let next = || {
        serde_json::from_slice::<Value>(&fs::read(site.path("at")).expect("a cursor")).expect("JSON")["next"].clone()
    };
    for _ in 0..2 {
        events(&site, 0, &["data", "--start", "5", "--cursor", "at"]);
        assert_eq!(next(), 21);
    }
    import_of(NETWORK, 0, &site.stellar.join(OTHER), &site.path("other"), &[]);
    assert!(events(&site, 1, &["other", "--cursor", "at"]).1.contains("ledger 20 is of another history"));
    site.set(&[("lcl", "23"), ("tip", "27")]);
    let server = site.pipe(&[]).reach(27);
    wait("the ledgers are on the disk", || site.reader("data").bounds().1 == 27);
    let url = format!("ws://{}", server.address());
    assert!(events(&site, 3, &["data", "--cursor", "at"]).1.contains("ledgers 21 to 23 are missing; --start 24"));
    assert!(events(&site, 1, &[&url, "--cursor", "at"]).1.contains("21 to 23 are missing"));
    assert_eq!(next(), 21);
    let running = site.start(&["ledger", "events", &url, "--cursor", "at", "--start", "24"]);
    until("it is connected", || (next() != 21).then_some(()));
    site.set(&[("tip", "29")]);
    until("a live ledger moves the cursor", || (next() == 30).then_some(()));
    assert!(events(&site, 4, &["data", "--cursor", "at"]).1.contains("another command uses it"));
    assert!(running.stop(0).contains("the events before ledger 24 are skipped"));
    let before = fs::read(site.path("core.cfg")).expect("another file");
    assert!(events(&site, 2, &["data", "--cursor", "core.cfg"]).1.contains("it is no cursor of this command"));
    assert_eq!(fs::read(site.path("core.cfg")).expect("it stays"), before);
}

#[test]
fn a_cursor_passes_only_what_the_output_has() {
    let Some(site) = Site::new() else { return };
    let file = case(&site, PUBNET);
    let (all, _) = events(&site, 0, &[path_text(&file), "--topic", "*,*,*"]);
    let command = || site.command(&["ledger", "events", path_text(&file), "--topic", "*,*,*", "--cursor", "at"]);
    // The five events fit into the pipe. The reader takes one byte of them, and ends.
    let mut piped = Process::start_to(&mut command(), Stdio::piped());
    piped.output().read_exact(&mut [0]).expect("a byte");
    assert_eq!(piped.wait().code(), Some(3));
    let open = |path: PathBuf| File::options().append(true).create(true).open(path).expect("opens");
    let append = |path: PathBuf| Process::start_to(&mut command(), open(path)).finish();
    printed(4, &append("/dev/full".into()));
    printed(0, &append(site.path("out")));
    assert_eq!(fs::read_to_string(site.path("out")).expect("written"), all);
    // As after a kill inside a write: the cursor is before the ledger, and its last line is cut.
    let mut cursor: Value = serde_json::from_slice(&fs::read(site.path("at")).expect("a cursor")).expect("JSON");
    (cursor["next"], cursor["previous"], cursor["output"]["bytes"]) = (63_092_990.into(), Value::Null, 0.into());
    for (left, expected) in [(&all[..all.len() / 2], all.clone()), ("other", format!("other\n{all}"))] {
        fs::write(site.path("at"), cursor.to_string()).expect("written");
        fs::write(site.path("out"), left).expect("written");
        printed(0, &append(site.path("out")));
        assert_eq!(fs::read_to_string(site.path("out")).expect("written"), expected);
    }
}

#[test]
fn ledgers_without_real_numbers_are_refused() {
    let Some(site) = Site::new() else { return };
    let file = site.stellar.join(OTHER);
    let renumbered =
        site.serve(&["--source", "file", "--file-dir", path_text(&file), "--start-ledger", "100", "--cadence", "50ms"]);
    assert!(events(&site, 3, &[&format!("ws://{}", renumbered.address())]).1.contains("--renumber=false"));
    let generated = site.serve(&["--data-dir", "generated", "--synthetic-interval", "50ms"]);
    assert!(events(&site, 3, &[&format!("ws://{}", generated.address())]).1.contains("only real ledgers have events"));
    fs::create_dir(site.path("empty")).expect("made");
    assert!(events(&site, 6, &["empty"]).1.contains("it has no ledgers"));
}

#[test]
fn a_place_that_may_have_more_events_does_not_end_with_0() {
    let Some(site) = Site::new() else { return };
    let sluice = |args: &[&str]| run_command(0, &mut site.command(&[&["ledger"], args].concat()));
    // Each import begins a segment. A node sends ledger 4 again.
    for (file, sequences) in [("early.xdr", vec![2, 3, 4, 4, 5]), ("late.xdr", vec![6, 7])] {
        fs::write(site.path(file), site.stream(sequences)).expect("written");
        sluice(&["import", file, "--data-dir", "data", "--network-passphrase", NETWORK]);
        events(&site, 0, &[file]);
    }
    events(&site, 0, &["data", "--cursor", "at"]);
    assert!(events(&site, 6, &["early.xdr", "--cursor", "at"]).1.contains("it is behind, or of another network"));
    sluice(&["export", "data", "--out", "lake", "--galexie", "--network-passphrase", NETWORK]);
    let oldest = site.path("lake/FFFFFFFF--0-63999/FFFFFFFD--2.xdr.zst");
    fs::rename(&oldest, oldest.with_extension("zstd")).expect("an object");
    assert!(events(&site, 3, &["lake"]).1.contains("FFFFFFFD--2.xdr.zstd"));
    events(&site, 0, &["lake", "--start", "2", "--end", "7"]);
    fs::write(site.path("data/ledgers").join(sluice::internal::ledger::archive::segment_name(1)), [b'X'; 8_192])
        .expect("written");
    assert!(events(&site, 3, &["data", "--end", "7"]).1.contains("it may have more ledgers"));
    // The output is deleted, as after a rotation.
    let output = File::create(site.path("out")).expect("made");
    fs::remove_file(site.path("out")).expect("deleted");
    let deleted = Process::start_to(&mut site.command(&["ledger", "events", "late.xdr", "--cursor", "new"]), output);
    assert!(printed(4, &deleted.finish()).contains("the file was deleted"));
}

#[test]
fn a_cursor_of_a_network_that_was_reset_is_an_error() {
    let Some(site) = super::imported() else { return };
    events(&site, 0, &["data", "--cursor", "at"]);
    // The server's ledger has a lower number than the cursor's, and closed later.
    let cursor = fs::read_to_string(site.path("at")).expect("a cursor").replace(":30,", ":70000000,");
    import_of("Public Global Stellar Network ; September 2015", 0, &case(&site, PUBNET), &site.path("new"), &[]);
    let server = site.serve(&[&RPC[..], &["--data-dir", "new"]].concat());
    let url = format!("ws://{}", server.address());
    // An older cursor has only the time of its file: here February 2026.
    for cursor in [cursor.replace("closed", "other"), cursor] {
        fs::write(site.path("at"), &cursor).expect("written");
        if !cursor.contains("closed") {
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_770_000_000);
            File::open(site.path("at")).and_then(|file| file.set_modified(time)).expect("set");
        }
        let log = site.start(&["ledger", "events", &url, "--cursor", "at"]).end(1);
        assert!(log.contains("another history") && log.contains("delete the file of --cursor"), "{log}");
    }
}
