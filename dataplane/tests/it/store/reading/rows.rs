//! JSON lines and CSV of awkward values, against `serde_json` and the standard library's formatting.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use sluice::internal::store::{NO_TIME, RecordKind};
use sluice::internal::wire::tri::{FLAG_DEVICE_TIME, FLAG_NIC_TIME};

use super::*;
use crate::support::command::{sluice_in, text};

const KEYS: [&str; 5] = ["plain/r0", "a,b", "quote\"and\\", "tab\tand\u{7f}", "größe €"];
const TIMES: [i64; 9] =
    [0, 1, -1, 999_999_999, 1_000_000_000, BEGIN_NS + 10, BEGIN_NS + 123_456_789, i64::MAX, i64::MIN + 1];
const SEQUENCES: [u64; 7] = [0, 9, 10, 99_999_999, 100_000_000, 10_000_000_000_000_001, i64::MAX as u64 - 9];

/// Records with each key, time and sequence, and with bodies of each small length.
fn records() -> Vec<(RecordMeta, Vec<u8>)> {
    let record = |at: usize| {
        let (stream, side) = (StreamId((at % KEYS.len()) as u32), Side((at % 2) as u8));
        let message = RecordMeta::message(stream, side, SEQUENCES[at % SEQUENCES.len()], TIMES[at % TIMES.len()]);
        let send_ns = TIMES.get(at % 11).copied().unwrap_or(NO_TIME);
        let meta = RecordMeta { send_ns, flags: [0, FLAG_DEVICE_TIME, FLAG_NIC_TIME, 0][at % 4], ..message };
        match at % 13 {
            0 => (RecordMeta { kind: RecordKind::Gap, ..meta }, (meta.sequence + 1).to_le_bytes().to_vec()),
            bytes => (meta, (1..bytes).map(|byte| (at * 7 + byte * 29) as u8).collect()),
        }
    };
    (0..400).map(record).collect()
}

/// The lines of a query of these records.
fn lines(args: &[&str]) -> Vec<String> {
    let folder = tempfile::tempdir().unwrap();
    let settings = SyncSettings { segment_bytes: 16 << 20, ..SyncSettings::default() };
    let mut store = SyncStore::create(&folder.path().join("s"), settings).unwrap();
    KEYS.iter().zip(0..).for_each(|(key, stream)| store.stream_begin_key(StreamId(stream), key));
    records().iter().for_each(|(meta, body)| store.append(meta, body).unwrap());
    store.close().unwrap();
    let output = sluice_in(folder.path(), &[&["store", "query", "s", "--partial"], args].concat());
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).lines().map(String::from).collect()
}

fn hex(body: &[u8]) -> String {
    body.iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
}

fn time(ns: i64) -> String {
    let utc = |ns| humantime::format_rfc3339_nanos(UNIX_EPOCH + Duration::from_nanos(ns)).to_string();
    u64::try_from(ns).map_or(ns.to_string(), utc)
}

#[test]
fn json_lines_are_those_of_serde_json() {
    for numbers in ["plain", "text"] {
        let number =
            |value: Value| if numbers == "text" && value.is_number() { json!(value.to_string()) } else { value };
        let found = lines(&["--format", "jsonl", "--numbers", numbers]);
        assert_eq!(found.len(), records().len());
        for (arrival, ((meta, body), line)) in records().iter().zip(found).enumerate() {
            let send = Some(meta.send_ns).filter(|ns| *ns != NO_TIME);
            let mut row = json!({
                "arrival": number(json!(arrival)), "stream": KEYS[meta.stream.0 as usize], "kind": meta.kind.name(),
                "side": meta.side.to_string(), "flags": meta.flags, "sequence": number(json!(meta.sequence)),
                "capture_ns": number(json!(meta.capture_ns)), "capture_time": time(meta.capture_ns),
                "send_ns": number(json!(send)), "send_time": send.map(time),
                "capture_unix_ns": number(json!(meta.capture_ns)), "send_unix_ns": number(json!(send.unwrap_or(0))),
                "bytes": body.len(), "body": hex(body),
            });
            if meta.kind == RecordKind::Gap {
                row["last"] = number(json!(meta.sequence + 1));
            }
            if meta.flags != 0 {
                row["clock"] = json!(if meta.flags == FLAG_NIC_TIME { "nic" } else { "device" });
            }
            assert_eq!(line, row.to_string());
        }
    }
}

#[test]
fn csv_rows_have_all_digits_and_quotes() {
    let found = lines(&[]);
    assert_eq!(found.len(), 1 + records().len());
    for (arrival, ((meta, body), line)) in records().iter().zip(&found[1..]).enumerate() {
        let RecordMeta { side, flags, sequence, capture_ns, .. } = meta;
        let key = [KEYS[0], "\"a,b\"", "\"quote\"\"and\\\"", KEYS[3], KEYS[4]][meta.stream.0 as usize];
        let (kind, last) = (meta.kind.name(), sequence + u64::from(meta.kind == RecordKind::Gap));
        let (send, unix) =
            if meta.send_ns == NO_TIME { (String::new(), 0) } else { (meta.send_ns.to_string(), meta.send_ns) };
        let (bytes, body) = (body.len(), hex(body));
        let head = format!("{arrival},{key},{kind},{side},{flags},{sequence},{capture_ns},{send}");
        assert_eq!(*line, format!("{head},{bytes},{body},{last},{capture_ns},{unix}"));
    }
}
