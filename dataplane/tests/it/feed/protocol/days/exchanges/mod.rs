//! The days of each exchange and of each consolidated feed. A lost packet is one that a day does not send.

/// Joins byte arrays, slices and vectors.
macro_rules! bytes {
    ($($part:expr),* $(,)?) => { [$(&$part[..]),*].concat() };
}

mod aquis;
mod aspen;
mod b3;
mod cboe;
mod cme;
mod coinbase;
mod cta;
mod deribit;
mod eurex;
mod euronext;
mod hkex;
mod ice;
mod iex;
mod lseg;
mod memx;
mod miax;
mod moex;
mod nasdaq;
mod nse;
mod nyse;
mod opra;
mod otc;
mod sola;
mod tmx;
mod twse;

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{Day, Outcome, SECOND, play_files};
use crate::support;
use crate::support::command::{sluice, text};

/// A file of the shared cases; `None` without them.
fn case(name: &str) -> Option<PathBuf> {
    Some(support::data()?.join("../cases").join(name))
}

/// Plays a capture that was made from an exchange's rules, as both sides.
fn made(protocol: &str, name: &str) -> Option<Outcome> {
    let file = case(&format!("exchange-rules/inputs/{name}"))?;
    Some(play_files(protocol, &file, &file))
}

/// Plays two days as the sides A and B.
fn play_sides(protocol: &str, a: &Day, b: &Day) -> Outcome {
    let folder = tempfile::tempdir().expect("room");
    let [path_a, path_b] = ["a.pcap", "b.pcap"].map(|name| folder.path().join(name));
    a.write(&path_a, 0);
    b.write(&path_b, super::LAG_NS);
    play_files(protocol, &path_a, &path_b)
}

/// The result of `feed decode`.
#[derive(PartialEq, Debug)]
struct Decoded {
    /// Number and type of each message. A row without a type has an empty text.
    rows: Vec<(u64, String)>,
    /// The length and the bytes of each message.
    bodies: Vec<String>,
    exit: Option<i32>,
}

fn decode(protocol: &str, file: &Path) -> Decoded {
    let output =
        sluice(&["feed", "decode", "--format", "jsonl", "--protocol", protocol, file.to_str().expect("UTF-8")]);
    let rows: Vec<Value> = text(&output.stdout).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let column = |row: &Value, name: &str| row[name].as_str().unwrap_or_default().to_string();
    Decoded {
        rows: rows.iter().map(|row| (row["sequence"].as_u64().expect("a number"), column(row, "type"))).collect(),
        bodies: rows.iter().map(|row| column(row, "aux")).collect(),
        exit: output.status.code(),
    }
}

fn rows(rows: &[(u64, &str)]) -> Vec<(u64, String)> {
    rows.iter().map(|(number, kind)| (*number, kind.to_string())).collect()
}

impl Day {
    /// The rows of the day's capture.
    fn decoded(&self) -> Decoded {
        let folder = tempfile::tempdir().expect("room");
        let file = folder.path().join("a.pcap");
        self.write(&file, 0);
        decode(self.protocol, &file)
    }

    /// The rows of the capture that `store export` makes from the day's store.
    fn exported(&self) -> Decoded {
        let folder = tempfile::tempdir().expect("room");
        let paths = ["a.pcap", "store", "export.pcap"].map(|name| folder.path().join(name));
        self.write(&paths[0], 0);
        let [file, store, export] = paths.each_ref().map(|path| path.to_str().expect("UTF-8"));
        let stored = sluice(&["feed", "arbitrate", "--protocol", self.protocol, "--out", store, file, file]);
        assert!(stored.status.success(), "{stored:?}");
        let written = sluice(&["store", "export", store, "--format", "pcap", "--out", export]);
        assert_eq!(written.status.code(), Some(if self.skips_numbers { 3 } else { 0 }), "{written:?}");
        decode(self.protocol, &paths[2])
    }
}

/// Two minutes without a message, with a heartbeat at this interval.
fn quiet(day: &mut Day, every_s: i64, mut heartbeat: impl FnMut(&Day) -> Vec<u8>) {
    for _ in 0..120 / every_s {
        day.wait(every_s * SECOND);
        day.send(heartbeat(day));
    }
}
