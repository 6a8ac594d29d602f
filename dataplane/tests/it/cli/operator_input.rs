//! Flags, values and paths as operators write them: each gives the right result, or an error with the cause.

use std::fs;
use std::path::Path;
use std::process::Output;

use sluice::internal::store::{RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use crate::support::command::sluice;

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("text")
}

/// The exit code and standard error.
fn refused(args: &[&str]) -> (Option<i32>, String) {
    let output = sluice(args);
    (output.status.code(), String::from_utf8(output.stderr).expect("text"))
}

#[track_caller]
fn is_refused(args: &[&str], parts: &[&str]) {
    let (code, error) = refused(args);
    assert_eq!(code, Some(2), "{args:?}: {error}");
    for part in parts {
        assert!(error.contains(part), "{args:?}: no {part:?} in: {error}");
    }
}

/// A store of 2,000 messages in some segments.
fn store(path: &Path) -> String {
    let settings = SyncSettings { block_bytes: 8192, segment_bytes: 64 << 10, ..SyncSettings::default() };
    let mut store = SyncStore::create(path, settings).expect("a store");
    store.stream_begin_key(StreamId(0), "raw/feed/A");
    for sequence in 1..=2_000 {
        let meta = RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64 * 1_000_000);
        store.append(&meta, &[5; 100]).expect("room");
    }
    store.close().expect("sealed");
    path.to_str().expect("text").to_string()
}

#[test]
fn a_count_may_have_a_k() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = store(folder.path());
    for (limit, records) in [("1k", 1_000), ("1_500", 1_500), ("7", 7), ("1e3", 1_000)] {
        for flag in [vec!["--limit", limit], vec![&*format!("--limit={limit}")]] {
            let output = sluice(&[&["store", "query", &store][..], &flag].concat());
            assert_eq!(stdout(&output).lines().count(), records + 1, "{flag:?}: {output:?}");
        }
    }
    is_refused(&["store", "query", &store, "--limit", "ten"], &["'ten'", "--limit", "such as 5 or 10k"]);
}

#[test]
fn a_mistyped_flag_is_named_with_the_nearest_one() {
    for (args, parts) in [
        (&["ledger", "serve", "-sorce", "pipe"][..], ["'--sorce'", "'--source'"]),
        (&["store", "query", "x", "-limt", "5"], ["'--limt'", "'--limit'"]),
        (&["check", "x", "-exlain"], ["'--exlain'", "'--explain'"]),
    ] {
        is_refused(args, &parts);
    }
    // One dash is enough where the flag is right.
    let version = sluice(&["-version"]);
    assert!(stdout(&version).starts_with("sluice "), "{version:?}");
}

#[test]
fn a_day_is_written_as_every_other_date() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = folder.path().to_str().expect("text");
    for day in ["20240315", "2024-03-15", "2024/03/15"] {
        is_refused(&["report", "--dir", directory, "--day", day], &["quality-2024-03-15.json"]);
    }
    is_refused(&["report", "--dir", directory, "--day", "yesterday"], &["is not a date; write for example 2024-03-15"]);
    is_refused(&["report", "--dir", directory, "--day", "2024-03"], &["it is more than one day"]);
}

#[test]
fn an_address_has_the_same_forms_on_the_command_line_and_in_the_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("sluice.toml");
    let path = file.to_str().expect("text");
    let cause = "(no interface has this name, and the name cannot be resolved: ";
    for (args, part) in [
        (&["ledger", "serve", "--listen", "no-such-host.invalid:8462"][..], cause),
        (&["ring", "serve", "x", "--bind", "no-such-host.invalid:7400"], cause),
        (&["stat", "--control", "no-such-host.invalid:9480"], cause),
        (&["top", "--control", "no-such-host.invalid:9480"], cause),
        (&["report", "--control", "no-such-host.invalid:9480"], cause),
        (&["stat", "--control", "http://127.0.0.1:9480/"], "it is a URL: write only its host and port"),
        (&["stat", "--control", "127.0.0.1"], "the port is missing"),
    ] {
        is_refused(args, &[part]);
    }
    fs::write(&file, "[control]\nlisten = \"no-such-host.invalid:9480\"\n").expect("writes");
    let output = sluice(&["check", path]);
    assert!(stdout(&output).contains(cause), "{output:?}");
    // A port alone is every address: the control server accepts that only from the configuration file.
    fs::write(&file, "[control]\nlisten = \":0\"\n").expect("writes");
    let output = sluice(&["check", path]);
    assert!(stdout(&output).contains("is \"0.0.0.0:0\", which other hosts reach"), "{output:?}");
    fs::write(&file, "[control]\nlisten = \":0\"\ninsecure = true\n").expect("writes");
    let output = sluice(&["check", path]);
    assert!(!stdout(&output).contains("config control"), "{output:?}");
}

#[test]
fn a_path_that_is_not_a_store_is_named_with_the_right_command() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = |name: &str| folder.path().join(name).to_str().expect("text").to_string();
    let capture = at("day.pcap");
    let made = sluice(&["feed", "generate", "--protocol", "deep", "--messages", "100", "--out", &capture]);
    assert!(made.status.success(), "{made:?}");
    for verb in ["info", "verify", "prune"] {
        let bound = if verb == "prune" { &["--max-bytes", "1G"][..] } else { &[] };
        let args = [&["store", verb, &capture][..], bound].concat();
        is_refused(&args, &["is a capture, not a store", &format!("\"sluice {capture}\"")]);
    }
    is_refused(&["ring", "stat", &capture], &["is a capture, not a ring"]);
    is_refused(&["ring", "tail", &at("")], &["is a folder of captures, not a ring"]);
    fs::create_dir(at("captures")).expect("a folder");
    fs::create_dir(at("captures/deep")).expect("a folder");
    store(&folder.path().join("captures/deep"));
    is_refused(
        &["store", "info", &at("captures")],
        &["is a directory with stores, not a store: give one of", "captures/deep"],
    );
}

#[test]
fn an_export_has_the_format_that_its_name_says() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = store(&folder.path().join("st"));
    let at = |name: &str| folder.path().join(name);
    let export = |name: &str, more: &[&str]| {
        let out = at(name);
        sluice(&[&["store", "export", &store, "--out", out.to_str().expect("text")][..], more].concat())
    };
    let output = export("x.csv", &["--format", "pcap"]);
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{error}");
    assert!(error.contains("x.csv is the name of a csv file, but --format is pcap"), "{error}");
    assert!(!at("x.csv").exists() && !at("x.csv.partial").exists());
    for (name, more) in
        [("a.csv", &[][..]), ("b.pcap.gz", &[]), ("c.dat", &["--format", "csv"]), ("d.cap", &["--format", "pcap"])]
    {
        let output = export(name, more);
        assert_eq!(output.status.code(), Some(0), "{name}: {output:?}");
        assert!(stdout(&output).contains("2000 records written, 2000 read back"), "{output:?}");
    }
    assert!(fs::read_to_string(at("a.csv")).expect("text").starts_with("arrival,"));
    let output = export("plain", &[]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("does not show the format"), "{output:?}");
}

#[test]
fn a_deletion_names_the_flag_that_caused_it() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = store(folder.path());
    let output = sluice(&["store", "prune", &store, "--max-bytes", "100kB", "--dry-run"]);
    let text = stdout(&output);
    let rows: Vec<&str> = text.lines().filter(|line| line.contains(".tri: ")).collect();
    assert!(!rows.is_empty() && rows.iter().all(|row| row.ends_with(" bytes, because of --max-bytes")), "{text}");
}
