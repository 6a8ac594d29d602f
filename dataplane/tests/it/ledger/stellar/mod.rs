//! JSON-RPC and events, with real ledgers. `cargo xtask stellar` adds the real SDKs.

mod copies;
mod events;
mod health;
mod index;
mod proxies;
mod rpc;
mod transport;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::history::site::{HISTORY, NETWORK, Server, Site};
use crate::support::command::SLUICE;
use crate::support::ledger::command::{import_of, run_command};
use crate::support::wait::{BOUND, until};

/// Ledgers 10048 to 10077 of a load test. Each has 1,240 events and more than a megabyte.
const LOAD: &str = "framed/rpc-load-test-ledgers-v25-80c982d.xdr.zstd";
const STANDALONE: &str = "Standalone Network ; February 2017";
/// JSON-RPC for ledgers that closed long ago.
const RPC: [&str; 4] = ["--rpc", "127.0.0.1:0", "--rpc-latency-max", "0s"];

/// A site whose data directory has the imported ledgers 2 to 29.
fn imported() -> Option<Site> {
    let site = Site::new()?;
    import_of(NETWORK, 0, &site.stellar.join(HISTORY), &site.path("data"), &[]);
    Some(site)
}

/// A site whose data directory has the first ledgers of the load test.
fn loaded(last: &str) -> Option<Site> {
    let site = Site::new()?;
    import_of(STANDALONE, 0, &site.stellar.join(LOAD), &site.path("data"), &["--end", last]);
    Some(site)
}

/// The address for JSON-RPC in the log of a server.
fn address(server: &Server) -> String {
    until("JSON-RPC listens", || {
        let log = server.log();
        let (_, rest) = log.lines().find(|line| line.contains("serving JSON-RPC"))?.split_once("://")?;
        Some(rest.split_once('/')?.0.to_string())
    })
}

/// The whole answer to a load balancer's check.
fn healthz(server: &Server) -> String {
    let (mut client, mut answer) = (Client::of(server), String::new());
    client.send("GET /healthz HTTP/1.0\r\n\r\n");
    client.0.read_to_string(&mut answer).expect("it ends");
    answer
}

/// A connection for JSON-RPC.
struct Client(BufReader<TcpStream>);

impl Client {
    fn of(server: &Server) -> Client {
        Client::at(&address(server))
    }

    fn at(address: &str) -> Client {
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(BOUND)).expect("set");
        Client(BufReader::new(stream))
    }

    fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).expect("sent");
    }

    fn ask(&mut self, body: &str) {
        self.send(&format!(
            "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ));
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.0.read_line(&mut line).expect("a line") > 0, "the connection has ended");
        line
    }

    fn head(&mut self) -> String {
        std::iter::repeat_with(|| self.line()).take_while(|line| line != "\r\n").collect()
    }

    fn bytes(&mut self, count: usize) -> String {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).expect("all bytes");
        String::from_utf8(bytes).expect("text")
    }

    /// The head and the body of the next answer.
    fn answer(&mut self) -> (String, String) {
        let (head, mut body) = (self.head(), String::new());
        let fields = head.to_ascii_lowercase();
        if let Some((_, rest)) = fields.split_once("content-length: ") {
            body = self.bytes(rest.lines().next().expect("a value").parse().expect("a number"));
        }
        while fields.contains("transfer-encoding: chunked") {
            let count = usize::from_str_radix(self.line().trim(), 16).expect("a length");
            body += &self.bytes(count);
            assert_eq!(self.line(), "\r\n");
            if count == 0 {
                break;
            }
        }
        (head, body)
    }

    /// The `result` or the `error` of a call.
    fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.ask(&json!({ "jsonrpc": "2.0", "id": 7, "method": method, "params": parameters }).to_string());
        let (head, body) = self.answer();
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}{body}");
        let mut answer: serde_json::Map<String, Value> = serde_json::from_str(&body).expect("an object");
        assert_eq!(
            (answer.remove("jsonrpc"), answer.remove("id"), answer.len()),
            (Some(json!("2.0")), Some(json!(7)), 1)
        );
        answer.remove("result").or_else(|| answer.remove("error")).expect("one of both")
    }

    /// The first and the last ledger of a page.
    fn page(&mut self, start: u32) -> (u64, u64) {
        let page = self.call("getLedgers", json!({ "startLedger": start }));
        let found: Vec<u64> = page["ledgers"]
            .as_array()
            .unwrap_or_else(|| panic!("{page}"))
            .iter()
            .filter_map(|ledger| ledger["sequence"].as_u64())
            .collect();
        let (first, last) = (found[0], found[found.len() - 1]);
        assert_eq!((found, &page["cursor"]), ((first..=last).collect(), &json!(last.to_string())));
        (first, last)
    }

    /// Waits until `getHealth` names this range.
    #[track_caller]
    fn reach(&mut self, oldest: u32, latest: u32) -> Value {
        until("getHealth names the range", || {
            Some(self.call("getHealth", Value::Null))
                .filter(|health| health["oldestLedger"] == oldest && health["latestLedger"] == latest)
        })
    }
}

#[test]
#[ignore = "slow"]
fn the_benchmark_runs() {
    let Some(site) = Site::new() else { return };
    let mut python = Command::new("python3");
    python.args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/programs/stellar.py"), SLUICE, "--small", "."]);
    python.env("SLUICE_DATA", site.stellar.join("..")).stdin(Stdio::null());
    assert_eq!(run_command(0, &mut python).matches("figure {\"name\": \"stellar/").count(), 9);
}
