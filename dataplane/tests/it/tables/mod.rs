//! Typed tables: the decoder, the selection by symbol, and the Parquet files.

mod book;
mod built_in;
mod cases;
mod first_rows;
mod flows;
pub mod lake;
mod layouts;
mod sbe;
mod select;
mod trades;
mod venues;

use std::path::{Path, PathBuf};

use serde_json::{Value as Json, json};
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::history::{Decoder, Fields, Schemas, Value};
use sluice::internal::store::{RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};
use sluice::internal::wire::packet::udp;

use crate::support::command::{sluice_in, text};

const TOPS: &str = "iex/20180127_IEXTP1_TOPS1.6.pcap.gz";
const IEX: &str = "iex-tp/0x8003/1/0x42870000/r0";
const SECOND: i64 = 1_000_000_000;
/// 2024-03-15T00:00:00Z.
const MIDNIGHT: i64 = 1_710_460_800 * SECOND;

/// A decimal has the form of the reference decoder of SBE.
fn json_of(value: Value<'_>) -> Json {
    match value {
        Value::Integer(number) => number.into(),
        Value::Float(number) => number.into(),
        Value::Decimal(digits, 0) => json!(digits),
        Value::Decimal(digits, scale) => json!({ "mantissa": digits, "exponent": -i32::from(scale) }),
        Value::Text(text) => text.into(),
        Value::Bytes(bytes) => bytes.into(),
        Value::Struct(fields) => object(fields),
        Value::List(entries) => entries.map(object).collect(),
        _ => Json::Null,
    }
}

fn object(fields: Fields<'_>) -> Json {
    fields.map(|(name, value)| (name, json_of(value))).collect()
}

/// The table and the fields of each message in a record.
pub fn decoded(decoder: &mut Decoder, key: &str, body: &[u8]) -> Vec<(String, Json)> {
    let mut all = Vec::new();
    decoder.decode(key, body, |table, fields| all.push((table.into(), object(fields))));
    all
}

fn decoder_of(files: &[PathBuf]) -> Decoder {
    let mut schemas = Schemas::default();
    files.iter().for_each(|file| schemas.add_file(file).unwrap_or_else(|error| panic!("{error}")));
    Decoder::new(schemas)
}

/// The UDP payload of each frame.
fn payloads(capture: &Path) -> Vec<Option<Vec<u8>>> {
    let mut source = FileSource::open(capture.to_str().expect("UTF-8")).expect("a capture");
    let mut all = Vec::new();
    while let Some(packet) = source.next().expect("readable") {
        all.push(udp(packet.data, packet.link).ok().map(|view| view.payload.to_vec()));
    }
    all
}

/// Standard output and standard error of a command that must end with `code`.
#[track_caller]
fn run(folder: &Path, code: i32, command: &str) -> (String, String) {
    let output = sluice_in(folder, &command.split(' ').collect::<Vec<_>>());
    let (out, told) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{command}: {out}{told}");
    (out, told)
}

/// The rows of `store query` with these arguments.
#[track_caller]
fn rows(folder: &Path, code: i32, arguments: &str) -> Vec<Json> {
    let (out, _) = run(folder, code, &format!("store query {arguments} --format jsonl"));
    out.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn numbers(rows: &[Json], column: &str) -> Vec<i64> {
    rows.iter().map(|row| row[column].as_i64().unwrap_or_else(|| panic!("{column}: {row}"))).collect()
}

/// Adds a segment with messages of one stream: sequence, capture time, body.
fn add_segment(store: &Path, key: &str, messages: impl IntoIterator<Item = (u64, i64, Vec<u8>)>) {
    let settings = SyncSettings { segment_bytes: 64 << 20, ..SyncSettings::default() };
    let mut store = SyncStore::create(store, settings).expect("a store");
    store.stream_begin_key(StreamId(0), key);
    for (sequence, capture_ns, body) in messages {
        store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, capture_ns), &body).expect("stored");
    }
    store.close().expect("closed");
}

/// A trade of IEX (TOPS 1.6, "Trade Report Message").
fn trade(symbol: &str, size: u32, price: i64) -> Vec<u8> {
    let symbol = format!("{symbol:8}");
    [b"T\0", &MIDNIGHT.to_le_bytes()[..], symbol.as_bytes(), &size.to_le_bytes(), &price.to_le_bytes(), &[0; 8]]
        .concat()
}
