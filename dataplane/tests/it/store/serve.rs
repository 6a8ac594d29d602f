//! A store over HTTP: `curl` gets the output of the commands, and the writer loses nothing.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::Command;

use arrow_array::{RecordBatch, cast::AsArray, types::Int64Type};
use arrow_ipc::reader::{FileReader, StreamReader};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;
use sluice::internal::feed::generate::{Product, Settings};
use sluice::internal::feed::split::SideSplit;
use sluice::internal::store::{Reader, RecordMeta, Select, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use crate::support::Process;
use crate::support::command::{command_in, sluice};
use crate::support::feed::session;
use crate::support::memory_queue::{Faults, MemoryQueue, Pace};
use crate::support::pipeline::{Lines, PATIENT, SMALL_STORE, Tampering, live_config, number, sides, start};
use crate::support::wait::BOUND;

/// A running `store serve`.
pub(crate) struct Server {
    pub(super) process: Process,
    pub(crate) url: String,
}

impl Server {
    pub(crate) fn start(store: &Path, arguments: &[&str]) -> Server {
        Server::start_with(command_in(Path::new("."), &[]), store, arguments)
    }

    /// `command` runs the program.
    pub(super) fn start_with(mut command: Command, store: &Path, arguments: &[&str]) -> Server {
        command.args(["store", "serve"]).arg(store).args(["--listen", "127.0.0.1:0"]).args(arguments);
        let mut process = Process::start(&mut command);
        let line = process.until("it listens", |server| Some(server.printed().split_once('\n')?.0.to_owned()));
        let url = line.trim().rsplit(' ').next().expect("a URL").to_owned();
        assert!(url.starts_with("http"), "{line}");
        Server { process, url }
    }

    pub(super) fn address(&self) -> &str {
        self.url.split('/').nth(2).expect("a URL")
    }

    /// The exit code of curl, the status, and the body.
    pub(crate) fn curl(&self, query: &str, arguments: &[&str]) -> (Option<i32>, u16, Vec<u8>) {
        let mut command = Command::new("curl");
        command.args(["--silent", "--max-time", &BOUND.as_secs().to_string()]);
        command.args(["--write-out", "%{stderr}%{http_code}"]).args(arguments);
        let done = command.arg(format!("{}{query}", self.url)).output().expect("curl runs");
        let status = String::from_utf8_lossy(&done.stderr).trim().parse().unwrap_or(0);
        (done.status.code(), status, done.stdout)
    }
}

fn store(path: &Path, messages: u64) {
    let mut store = SyncStore::create(path, SyncSettings::default()).expect("a store");
    store.stream_begin(StreamId(0), &session(7), 0);
    for sequence in 1..=messages {
        let meta = RecordMeta::message(StreamId(0), Side::A, sequence, 1_000 * sequence as i64);
        store.append(&meta, &sequence.to_le_bytes()).expect("stored");
    }
    store.close().expect("closed");
}

#[test]
fn store_serve_answers_as_the_commands_print() {
    let directory = tempfile::tempdir().expect("a directory");
    store(directory.path(), 10_000);
    let server = Server::start(directory.path(), &[]);
    let command = |arguments: &[&str]| sluice(&[&["store"], arguments].concat()).stdout;
    let path = directory.path().to_str().expect("text");
    for (query, flags) in [
        ("", vec![]),
        (
            "?sequence=5..900&format=jsonl&numbers=text",
            vec!["--sequence", "5..900", "--format", "jsonl", "--numbers", "text"],
        ),
        ("?time=1970-01-01T00:00:00.002Z..&limit=7", vec!["--time", "1970-01-01T00:00:00.002Z..", "--limit", "7"]),
    ] {
        let (code, status, body) = server.curl(query, &[]);
        assert_eq!((code, status), (Some(0), 200), "{query}");
        assert!(body == command(&[&["query", path], &flags[..]].concat()), "{query}");
    }
    let (_, status, capture) = server.curl("?format=pcapng&sequence=..100", &[]);
    assert_eq!(status, 200);
    assert!(capture == command(&["export", path, "--format", "pcapng", "--out", "-", "--sequence", "..100"]));
    // What is wrong is one line, and begins no answer.
    for (query, wanted, text) in [
        ("?sequence=x", 400, "sequence"),
        ("?nothing=1", 400, "nothing"),
        ("?format=pcap&limit=1", 400, "limit works only with"),
        ("/more", 404, "use /records"),
    ] {
        let (_, status, body) = server.curl(query, &[]);
        let body = String::from_utf8(body).expect("text");
        assert!(status == wanted && body.contains(text) && body.lines().count() == 1, "{query}: {status} {body}");
    }
    assert_eq!(server.curl("", &["--header", "Host: elsewhere.example"]).1, 421);
    assert_eq!(server.curl("", &["--request", "POST"]).1, 405);
}

/// The only batch of a small output.
fn only<E: std::fmt::Debug>(mut batches: impl Iterator<Item = Result<RecordBatch, E>>) -> RecordBatch {
    let batch = batches.next().expect("a batch").expect("readable");
    assert!(batches.next().is_none());
    batch
}

#[test]
fn arrow_has_the_rows_and_types_of_parquet_over_http_and_in_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("store");
    store(&data, 10_000);
    let exported = |name: &str| {
        let out = directory.path().join(name);
        let done = Process::run(
            command_in(Path::new("."), &["store", "export", "--sequence", "101..", "--out"]).args([&out, &data]),
        );
        assert!(done.status.success() && String::from_utf8_lossy(&done.stdout).contains("9900 read back"), "{done:?}");
        File::open(out).expect("written")
    };
    let parquet = ParquetRecordBatchReaderBuilder::try_new(exported("a.parquet")).expect("Parquet");
    let wanted = only(parquet.with_batch_size(20_000).build().expect("Parquet"));
    assert_eq!(wanted.num_rows(), 9_900);
    let sequences = wanted.column_by_name("sequence").expect("a column").as_primitive::<Int64Type>();
    assert!(sequences.values().iter().copied().eq(101..=10_000));
    let bodies = wanted.column_by_name("body").expect("a column").as_binary::<i32>();
    assert!(bodies.iter().zip(101_u64..).all(|(body, sequence)| body == Some(&sequence.to_le_bytes()[..])));

    let (code, status, body) = Server::start(&data, &[]).curl("?format=arrow&sequence=101..", &[]);
    assert_eq!((code, status), (Some(0), 200));
    assert_eq!(only(StreamReader::try_new(&body[..], None).expect("a stream")), wanted);
    let mut file = Vec::new();
    exported("a.arrows").read_to_end(&mut file).expect("readable");
    assert!(file == body);
    assert_eq!(only(FileReader::try_new(exported("a.feather"), None).expect("a file")), wanted);
    exported("a.arrows.zst");
    let refused = sluice(&["store", "export", "--out", "a.arrow.gz", data.to_str().expect("text")]);
    assert!(refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains(".arrows.zst"));
}

#[test]
fn store_serve_asks_for_a_token_over_tls() {
    let directory = tempfile::tempdir().expect("a directory");
    let [data, cert, key, tokens] = ["store", "cert.pem", "key.pem", "tokens"].map(|name| directory.path().join(name));
    store(&data, 100);
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_string()]).expect("a certificate");
    std::fs::write(&cert, made.cert.pem()).expect("written");
    std::fs::write(&key, made.signing_key.serialize_pem()).expect("written");
    std::fs::write(&tokens, "0123456789abcdef0123456789abcdef\n").expect("written");
    let [cert, key, tokens] = [&cert, &key, &tokens].map(|path| path.to_str().expect("text"));
    let server = Server::start(&data, &["--cert", cert, "--key", key, "--tokens", tokens]);
    assert!(server.url.starts_with("https://"));
    let trust = ["--cacert", cert];
    assert_eq!(server.curl("?limit=3", &trust).1, 401);
    let token = "Authorization: Bearer 0123456789abcdef0123456789abcdef";
    let (code, status, body) = server.curl("?limit=3", &[&trust[..], &["--header", token]].concat());
    assert_eq!((code, status, body.iter().filter(|&&byte| byte == b'\n').count()), (Some(0), 200, 4));
    let refused = sluice(&["store", "serve", data.to_str().expect("text"), "--listen", "0.0.0.0:0"]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("without TLS"), "{refused:?}");
}

#[test]
#[ignore = "slow"]
fn store_serve_loses_no_message_of_a_running_feed() {
    let seed = 5;
    let directory = tempfile::tempdir().expect("a directory");
    let session = Settings { restarts: 0, idle_every: 0, ..Settings::new(Product::Deep, 60_000, seed) };
    let side = |delay_ns| SideSplit { delay_ns, ..SideSplit::default() };
    let sides = sides(&session, seed, &[side(0), side(15_000)]);
    let frames = 4 * 4_096;
    let queue = |packets: &Vec<_>| {
        MemoryQueue::new(packets.clone(), frames, frames as usize / 2, Pace::PerSecond(10_000), Faults::default())
    };
    let [a, b] = [queue(&sides.packets[0]), queue(&sides.packets[1])];
    let facts = [a.facts(), b.facts()];
    let lines = Lines { protocol: "iex-tp", feed: PATIENT, store: SMALL_STORE };
    let config = live_config(directory.path(), &lines, frames, GROUP);
    let running = start(&config, BTreeMap::from([("a", vec![a]), ("b", vec![b])]), &Tampering::default());
    let server = Server::start(directory.path(), &[]);
    // Continues after the last record of each answer, like a client whose connection broke.
    let next_of = |next: u64| {
        let (_, status, body) = server.curl(&format!("?format=jsonl&limit=5000&arrival={next}.."), &[]);
        let text = if status == 200 { String::from_utf8(body).expect("text") } else { String::new() };
        let arrivals = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")["arrival"].as_u64());
        arrivals.map(|arrival| arrival.expect("a number")).collect::<Vec<_>>()
    };
    let mut arrivals: Vec<u64> = Vec::new();
    running.wait("the feed's end, read over HTTP meanwhile", |_| {
        arrivals.extend(next_of(arrivals.last().map_or(0, |last| last + 1)));
        facts.iter().all(|facts| facts.get(|facts| &facts.left) == 0)
    });
    let finished = running.stop();
    finished.balanced();
    assert_eq!(number(&finished.store["lost"]), 0);
    loop {
        let more = next_of(arrivals.last().map_or(0, |last| last + 1));
        if more.is_empty() {
            break;
        }
        arrivals.extend(more);
    }
    let mut reader = Reader::open(directory.path()).expect("opens");
    let mut query = reader.query(Select::All);
    let mut stored = 0;
    while query.step().expect("readable").is_some() {
        stored += 1;
    }
    assert_eq!(arrivals.len(), stored);
    assert!(arrivals.is_sorted_by(|a, b| a < b));
}

const GROUP: &str = "239.192.0.1:10378";
