//! Captures that are large enough for a second thread, compressed stores, and the script that measures the commands.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

use serde_json::json;

use super::*;
use crate::support::Process;
use crate::support::command::{SLUICE, command_in};

/// A pcap file with one message in each packet. Some packets are too large to be carried from one buffer to the next.
fn pcap(folder: &Folder, numbers: std::ops::Range<u64>) -> Vec<u8> {
    let packet = |number: u64| {
        let bytes = if number % 10 == 3 { 40_000 } else { 1_000 + number as usize % 7 };
        let payload = mold::packet(number, 1, |number| vec![1 + number as u8 % 9; bytes]);
        (number as i64, Udp::to([239, 0, 0, 1].into(), 30_000, &payload).frame())
    };
    folder.capture("part.pcap", numbers.map(packet));
    fs::read(folder.path("part.pcap")).unwrap()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// The report of `feed gaps` for a capture without an end mark. Standard input has no second thread, and must give the same one.
fn report(folder: &Folder, bytes: &[u8]) -> Value {
    fs::write(folder.path("f"), bytes).unwrap();
    let of_file = folder.ends(1, "feed gaps f --json");
    let mut command = command_in(folder.0.path(), &["feed", "gaps", "-", "--json"]);
    let piped = Process::run(command.stdin(File::open(folder.path("f")).unwrap()));
    assert_eq!(text(&piped.stdout).replace("\"standard input\"", "\"f\""), of_file.out);
    of_file.json()
}

#[test]
#[ignore = "slow"]
fn a_large_file_is_read_as_a_pipe_is() {
    let folder = Folder::new();
    let (first, second) = (pcap(&folder, 1..1501), pcap(&folder, 1501..1801));
    let counts = |report: &Value| json!([report["streams"][0]["messages"], report["damage"].as_array().map(Vec::len)]);
    assert_eq!(counts(&report(&folder, &first)), json!([1500, 0]));
    assert_eq!(counts(&report(&folder, &first[..first.len() - 1])), json!([1499, 1]));
    assert_eq!(counts(&report(&folder, &[&first[..], &gzip(&second)].concat())), json!([1800, 0]));
    let hole = report(&folder, &[&first[..], &vec![0; 600_000], &second[24..]].concat());
    assert_eq!((counts(&hole), &hole["damage"][0]["offset"]), (json!([1800, 1]), &json!(first.len())));
    let mut packed = gzip(&first);
    assert_eq!(counts(&report(&folder, &packed[..packed.len() - 4])), json!([1500, 1]));
    // The checksum comes before the length.
    let checksum_at = packed.len() - 8;
    packed[checksum_at] ^= 1;
    assert_eq!(counts(&report(&folder, &packed)), json!([1500, 1]));
}

#[test]
fn a_compressed_store_has_the_same_records() {
    let folder = Folder::new();
    // More blocks than the thread that compresses them has at one time.
    pcap(&folder, 1..1301);
    let stored = |name: &str, flag: &str| {
        folder.ends(0, &format!("feed arbitrate part.pcap part.pcap --out {name}{flag}"));
        (fs::metadata(folder.path(name)).unwrap().len(), folder.records(name))
    };
    let (plain, packed) = (stored("plain.tri", ""), stored("packed.tri", " --zstd 1"));
    assert!(packed.0 < plain.0 / 4 && packed.1 == plain.1, "{} and {} bytes", packed.0, plain.0);
    assert_eq!(plain.1.len(), 1300 + 2);
    folder.ends(2, "feed arbitrate part.pcap part.pcap --zstd 1");
    folder.ends(2, "feed arbitrate part.pcap part.pcap --out other --zstd 20");
}

#[test]
fn the_benchmark_of_the_commands_runs() {
    let Some(data) = data() else { return };
    let (folder, script) = (Folder::new(), concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/programs/commands.py"));
    let mut python = Command::new("python3");
    python.args([script, SLUICE, "--small"]).arg(folder.path("inputs")).env("SLUICE_DATA", data);
    let Ok(output) = python.output() else { return crate::support::skip("no python3", false) };
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(text(&output.stdout).matches("figure {\"name\": \"commands/").count(), 9);
    let day = folder.ends(0, "feed gaps inputs/day.pcapng --json");
    assert_eq!((day.each("gaps"), day.each("segments")), (json!([[]]), json!([2000])));
}
