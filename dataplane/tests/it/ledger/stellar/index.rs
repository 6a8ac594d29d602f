//! The index of stored ledgers, which the writer and JSON-RPC share.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use serde_json::json;
use sluice::internal::ledger::archive::format::{Record, SEGMENT_HEADER_BYTES, SegmentHeader, seal};
use sluice::internal::ledger::archive::segment_name;
use sluice::internal::ledger::buffer::StoredLedger;

use super::super::history::site::{PUBNET, Site};
use super::{Client, RPC};
use crate::support::ledger::command::{import_of, run_command};

const LATEST: u32 = 46_154_623;

/// A site with one real ledger.
fn site() -> Option<Site> {
    let site = Site::new()?;
    let network = "Public Global Stellar Network ; September 2015";
    import_of(network, 0, &site.stellar.join(PUBNET), &site.path("data"), &[]);
    Some(site)
}

/// Adds segment 2, with a table of these ledgers and zeros for their records.
fn add_table(site: &Site, sequences: std::ops::Range<u32>) {
    let mut end = SEGMENT_HEADER_BYTES;
    let mut records = Vec::new();
    for sequence in sequences {
        let stored = StoredLedger { sequence, frames: 3, wire_bytes: 100, segment: 2, offset: end };
        let record = Record { stored, raw_bytes: 100, xxh64: 0, completed_ns: 0 };
        end += record.bytes();
        records.push(record);
    }
    let header = SegmentHeader { number: 2, run: site.reader("data").run().expect("a run").clone() };
    let file = File::create(site.path("data/ledgers").join(segment_name(2))).expect("made");
    file.write_all_at(&header.encode(false), 0).expect("written");
    file.write_all_at(&seal(&records, end), end).expect("written");
}

#[test]
#[ignore = "slow"]
fn a_ledger_takes_at_most_96_bytes_at_the_peak() {
    const LEDGERS: u32 = 200_000;
    /// Four huge pages: the allocator takes memory in such steps.
    const STEP_BYTES: u64 = 8 << 20;
    let Some(site) = site() else { return };
    let peak_bytes = || {
        let server = site.serve(&RPC);
        Client::of(&server).reach(LATEST, LATEST);
        let status = fs::read_to_string(format!("/proc/{}/status", server.id())).expect("a process");
        let kib = status.split_once("VmHWM:").and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok());
        kib.expect("a number") << 10
    };
    let before = peak_bytes();
    add_table(&site, 2..2 + LEDGERS);
    let grown = peak_bytes().saturating_sub(before);
    assert!(grown <= 96 * u64::from(LEDGERS) + STEP_BYTES, "{grown} bytes");
}

#[test]
fn the_memory_budget_has_the_retained_or_the_stored_ledgers() {
    let Some(site) = site() else { return };
    add_table(&site, 2..2 + 32_767);
    for (retention, memory) in [(1 << 26, " 6 GiB"), (10, " 3 MiB")] {
        let serve =
            "core = \"c\"\ndata_dir = \"data\"\nsource = \"pipe\"\npipe_cmd = \"true\"\nlisten = \"127.0.0.1:0\"";
        let config = format!("[[core]]\nname = \"c\"\ncpu = 0\n[ledger.serve]\n{serve}\nretention = {retention}\n");
        fs::write(site.path("site.toml"), config).expect("written");
        let text = run_command(0, &mut site.command(&["run", "site.toml", "--explain"]));
        assert!(text.lines().any(|line| line.contains("index of stored ledgers") && line.contains(memory)), "{text}");
    }
}

#[test]
fn json_rpc_passes_a_segment_that_a_user_has_deleted() {
    let Some(site) = site() else { return };
    add_table(&site, LATEST - 500..LATEST);
    let server = site.serve(&RPC).reach(LATEST);
    fs::remove_file(site.path("data/ledgers").join(segment_name(2))).expect("removed");
    assert_eq!(Client::of(&server).call("getHealth", json!(null))["oldestLedger"], LATEST);
}
