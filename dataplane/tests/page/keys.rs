//! Each key that a text reads from a status exists in a real one. A missing key is no error in Rust: it shows as 0 or as a dash.
//!
//! This compares names. `drive.cjs` checks the complete path of each key that the page reads.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;
use sluice::internal::metrics::client::get;

use super::appliance::Appliance;
use crate::support::ring::mirrors::tcp_address;
use crate::support::wait::until;
use crate::support::{self, Process, status_keys};

/// The files below `src` that read a status, except those of `metrics/overview`.
const READERS: [&str; 7] = [
    "crates/runtime/src/metrics/tables.rs",
    "crates/runtime/src/metrics/text.rs",
    "crates/runtime/src/metrics/rates.rs",
    "src/cli/stat.rs",
    "src/cli/run.rs",
    "src/cli/top/view.rs",
    "src/appliance/run_end.rs",
];

fn key_in(literal: &str) -> Option<&str> {
    let key = literal.trim().strip_circumfix('"', '"')?;
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    (!key.is_empty() && key.bytes().all(is_plain)).then_some(key)
}

/// The keys in `value["key"]`, in lists such as `["a", "b"]`, and in calls of closures such as `let get = |key: &str|`.
fn keys_read_by(source: &str) -> BTreeSet<String> {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code: String = code.lines().filter(|line| !line.trim_start().starts_with("#[")).collect();
    let mut keys = BTreeSet::new();
    for (list, _) in code.split('[').skip(1).filter_map(|rest| rest.split_once(']')) {
        let all: Option<Vec<&str>> = list.trim_end().trim_end_matches(',').split(',').map(key_in).collect();
        keys.extend(all.into_iter().flatten().map(String::from));
    }
    for parameter in [" = |key: &str", " = |name: &str", " = |what: &str"] {
        for (at, _) in code.match_indices(parameter) {
            let call = format!("{}(", code[..at].rsplit(' ').next().unwrap_or_default());
            let arguments = code.split(&call).skip(1).filter_map(|rest| rest.split([',', ')']).next());
            keys.extend(arguments.filter_map(key_in).map(String::from));
        }
    }
    keys
}

#[test]
fn keys_are_found_in_source_code() {
    let source =
        r#"let get = |key: &str| number(&of[key]); get("a"); of["b"][0]["c"]; sum(&["d", "e"]); ["", "k"]; f("x")"#;
    assert_eq!(Vec::from_iter(keys_read_by(source)), ["a", "b", "c", "d", "e"]);
}

/// The status of a relay with JSON-RPC, whose upstream does not answer.
fn status_of_a_relay() -> Value {
    let (folder, control) = (tempfile::tempdir().expect("a directory"), tcp_address());
    let [listen, upstream, rpc] = [(); 3].map(|()| tcp_address());
    let (cpu, data) = (sluice::internal::sys::process::cpu::allowed()[0], folder.path().join("relay"));
    let section = support::control(&format!("listen = \"{control}\""));
    let text = format!(
        "core = [{{ name = \"one\", cpu = {cpu} }}]\n\
         [ledger.serve]\ncore = \"one\"\nlisten = \"{listen}\"\nsource = \"follow\"\nupstream = \"ws://{upstream}\"\ndata_dir = {data:?}\n\
         [rpc]\nlisten = \"{rpc}\"\n{section}"
    );
    let config = folder.path().join("relay.toml");
    std::fs::write(&config, text).expect("writable");
    let _relay = Process::sluice(&["run", config.to_str().expect("text")]);
    let status = until("the relay runs", || {
        let status: Value = serde_json::from_str(&get(control.parse().ok()?, "/status").ok()?).ok()?;
        (status["health"]["stage"] == "running" && status["ledger"].is_object()).then_some(status)
    });
    let answers = status["overview"]["answers"].to_string();
    for words in ["#no-ledgers", "ledger source: not connected.", &format!("on {rpc}"), "0 calls, 0 errors, 0 refused"]
    {
        assert!(answers.contains(words), "{words}: {answers}");
    }
    status
}

#[test]
fn every_key_that_a_text_reads_is_in_a_real_status() {
    let appliance = Appliance::start();
    let ring = appliance.status().expect("it answers")["capture"]["feeds"][0]["publish"].clone();
    let _reader = Process::sluice(&["ring", "tail", ring.as_str().expect("a path"), "--follow"]);
    let status = until("the reader is listed", || appliance.status().filter(|it| it["ring"]["readers"][0].is_object()));
    let elsewhere = [
        status_keys::OF_HOST_LOSS,
        status_keys::OF_RECOVERY,
        status_keys::OF_FINDINGS,
        status_keys::OF_SLOW_CLIENTS,
        status_keys::OF_RESTART,
        status_keys::OF_GROUPS,
        status_keys::OF_NIC_CLOCKS,
    ]
    .concat();
    let mut real: BTreeSet<String> = elsewhere.into_iter().map(String::from).collect();
    status_keys::collect(&status, &mut real);
    status_keys::collect(&status_of_a_relay(), &mut real);

    let source = Path::new(env!("CARGO_MANIFEST_DIR"));
    let overview = std::fs::read_dir(source.join("crates/runtime/src/metrics/overview")).expect("a folder");
    let reads_status = |file: &PathBuf| !file.ends_with("tests.rs") && !file.ends_with("losses.rs");
    let overview = overview.map(|entry| entry.expect("a file").path()).filter(reads_status);
    let files: Vec<PathBuf> = READERS.iter().map(|file| source.join(file)).chain(overview).collect();
    let mut unknown = Vec::new();
    for file in files {
        let read = keys_read_by(&std::fs::read_to_string(&file).expect("a source file"));
        assert!(!read.is_empty(), "{} reads no key", file.display());
        unknown.extend(read.difference(&real).map(|key| format!("{}: {key}", file.display())));
    }
    assert!(unknown.is_empty(), "no status has these keys: {unknown:#?}");
}
