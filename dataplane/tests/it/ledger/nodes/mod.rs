//! Several nodes behind one stream. The real program runs with a stand-in for stellar-core, which writes real ledgers.

mod access;
mod balancer;
mod follow;
mod links;
mod newer;
mod relay;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use nix::sys::signal::Signal;
use serde_json::Value;
use sha2::{Digest, Sha256};
use stellar_xdr::{LedgerCloseMeta, Limits, ReadXdr, WriteXdr};

use crate::support::ledger::command::{LONG_DRAIN, command, path_text};
use crate::support::ledger::stand_in;
use crate::support::wait::{BOUND, wait};
use crate::support::{self, Process};

/// The network of stellar-core's own tests.
const PASSPHRASE: &str = "(V) (;,,;) (V)";

/// The ledgers of a node.
#[derive(Clone, Copy)]
enum History {
    /// Ledgers 2 to 29.
    First,
    /// The same ledgers in other bytes, from a node with `EMIT_LEDGER_CLOSE_META_EXT_V1`.
    FirstExtended,
    /// Ledgers 2 to 25 of another history.
    Other,
}

/// A folder with the stand-in node and its histories.
struct Site {
    home: tempfile::TempDir,
    node: PathBuf,
    framed: PathBuf,
}

impl Site {
    fn new() -> Option<Site> {
        let data = support::data()?;
        let node = stand_in::program()?;
        Some(Site { home: tempfile::tempdir().expect("a directory"), node, framed: data.join("stellar/framed") })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn stream(&self, history: History) -> Vec<u8> {
        let read = |name: &str| fs::read(self.framed.join(format!("core-test-lcm-next-{name}.xdr"))).expect("readable");
        match history {
            History::First => read("FrozenLedgerKeysTests-968502a58dcf1de3"),
            History::Other => read("PathPaymentTests-a89a28b26308d91a"),
            History::FirstExtended => {
                let extended = |meta: &[u8]| {
                    assert!(meta[3] > 0 && meta[4..8] == [0; 4], "a version with an empty extension");
                    let mark = ((meta.len() as u32 + 12) | 1 << 31).to_be_bytes();
                    [&mark[..], &meta[..4], &[0, 0, 0, 1, 0, 0, 0, 0], &7_i64.to_be_bytes(), &meta[8..]].concat()
                };
                records(&self.stream(History::First)).into_iter().flat_map(extended).collect()
            }
        }
    }

    /// The sequences and header hashes of a part of a history.
    fn expected(&self, history: History, first: u32, last: u32) -> Vec<(u32, String)> {
        let all: BTreeMap<u32, String> = hashes(&self.stream(history)).into_iter().collect();
        (first..=last).map(|sequence| (sequence, all[&sequence].clone())).collect()
    }

    fn hash(&self, history: History, sequence: u32) -> String {
        self.expected(history, sequence, sequence).remove(0).1
    }

    /// Starts a server on the data directory `name`. Its node writes the ledgers `first` to `tip`, and waits there.
    fn start(&self, name: &str, address: SocketAddr, history: History, (first, tip): (u32, u32)) -> Server {
        let node = tempfile::tempdir_in(self.home.path()).expect("a directory").keep();
        fs::write(node.join("meta"), self.stream(history)).expect("written");
        let pipe = format!("exec '{}' run", self.node.display());
        let mut serve = self.serve(name, address);
        serve
            .args(["--source", "pipe", "--pipe-cmd", &pipe, "--network-passphrase", PASSPHRASE])
            .envs(stand_in::variables())
            .env("NODE_DIR", &node);
        for (order, value) in [("lcl", first - 1), ("tip", tip), ("apply", 0)] {
            fs::write(node.join(order), value.to_string()).expect("written");
        }
        Server { process: Program::start(serve), address, node }
    }

    /// As [`Site::start`], and waits for the ledgers.
    fn server(&self, name: &str, address: SocketAddr, history: History, ledgers: (u32, u32)) -> Server {
        let server = self.start(name, address, history, ledgers);
        server.reaches(ledgers.1);
        server
    }

    /// Starts a server whose node passes on what the test writes, and ends when the test drops the file.
    fn fed(&self, name: &str, address: SocketAddr, more: &[&str]) -> (Server, File) {
        let node = tempfile::tempdir_in(self.home.path()).expect("a directory").keep().join("pipe");
        assert!(Command::new("mkfifo").arg(&node).status().expect("mkfifo").success());
        let mut serve = self.serve(name, address);
        serve.args(["--source", "pipe", "--pipe-cmd", &format!("exec cat '{}' >&3", node.display())]).args(more);

        let process = Program::start(serve);
        let pipe = File::create(&node).expect("the node reads");
        (Server { process, address, node }, pipe)
    }

    /// Starts a relay on the data directory `relay`.
    fn relay(&self, upstreams: &[SocketAddr], more: &[&str]) -> Server {
        let address = address();
        let mut serve = self.serve("relay", address);
        serve.args(["--source", "follow"]).args(more);
        upstreams.iter().for_each(|upstream| _ = serve.args(["--upstream", &url(*upstream)]));
        Server { process: Program::start(serve), address, node: PathBuf::new() }
    }

    fn serve(&self, name: &str, address: SocketAddr) -> Command {
        let (listen, data_dir) = (address.to_string(), self.path(name));
        let mut serve = command(&["serve", "--listen", &listen, "--data-dir", path_text(&data_dir)]);
        serve.args(["--spin=never", "--compress=never", LONG_DRAIN]);
        serve
    }

    /// Starts a client.
    fn follow(&self, servers: &[SocketAddr], more: &[&str]) -> Program {
        let mut follow = command(&["follow"]);
        follow.args(servers.iter().map(|server| url(*server))).args(more);
        Program::start(follow)
    }

    /// The ledgers that a server sends for a range.
    fn fetch(&self, server: &Server, first: u32, last: u32) -> Vec<(u32, String)> {
        let range = ["--start", &first.to_string(), "--end", &last.to_string(), "--stdout-framed", "--check-xdr"];
        self.follow(&[server.address], &range).ends(0).ledgers()
    }
}

/// A loopback address that no other test has. So a server can start on it again.
fn address() -> SocketAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    (Ipv4Addr::new(127, middle, low, NEXT.fetch_add(1, Ordering::Relaxed)), 28_000 + u16::from(high)).into()
}

fn url(address: SocketAddr) -> String {
    format!("ws://{address}")
}

/// The body of an answer; `None` if there is none.
fn get(address: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(BOUND)).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer.split_once("\r\n\r\n")?.1.into())
}

/// The complete records of a meta stream.
fn records(mut stream: &[u8]) -> Vec<&[u8]> {
    let mut records = Vec::new();
    while let Some((mark, rest)) = stream.split_first_chunk()
        && let Some((record, rest)) = rest.split_at_checked((u32::from_be_bytes(*mark) & !(1 << 31)) as usize)
    {
        records.push(record);
        stream = rest;
    }
    records
}

/// The meta stream of these ledgers.
fn framed(ledgers: &[&[u8]]) -> Vec<u8> {
    ledgers.iter().flat_map(|meta| [&(meta.len() as u32 | 1 << 31).to_be_bytes(), *meta].concat()).collect()
}

/// The sequence and the header hash of a ledger, computed with Stellar's own decoder.
fn hash(meta: &[u8]) -> (u32, String) {
    let header = match LedgerCloseMeta::from_xdr(meta, Limits::none()).expect("a meta") {
        LedgerCloseMeta::V0(meta) => meta.ledger_header.header,
        LedgerCloseMeta::V1(meta) => meta.ledger_header.header,
        LedgerCloseMeta::V2(meta) => meta.ledger_header.header,
    };
    let digest = Sha256::digest(header.to_xdr(Limits::none()).expect("encodes"));
    (header.ledger_seq, digest.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn hashes(stream: &[u8]) -> Vec<(u32, String)> {
    records(stream).into_iter().map(hash).collect()
}

/// The ledgers of a folder of files.
fn files(folder: &Path) -> Vec<(u32, String)> {
    let paths = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let ledgers = paths.filter(|path| path.extension().is_some_and(|extension| extension == "xdr"));
    let mut found: Vec<_> = ledgers.map(|path| hash(&fs::read(path).expect("readable"))).collect();
    found.sort();
    found
}

/// A command whose standard output can have ledgers. They are no text, so they go to a file.
struct Program {
    process: Process,
    out: tempfile::NamedTempFile,
}

impl Program {
    fn start(mut command: Command) -> Program {
        let out = tempfile::NamedTempFile::new().expect("a file");
        Program { process: Process::start_to(&mut command, out.reopen().expect("opens")), out }
    }

    /// The ledgers on its standard output.
    fn ledgers(&self) -> Vec<(u32, String)> {
        hashes(&fs::read(&self.out).expect("an output"))
    }

    /// Waits until it has printed this many ledgers.
    fn prints(&self, count: usize) {
        wait("ledgers", || records(&fs::read(&self.out).expect("an output")).len() >= count);
    }

    /// Waits for a line with all these parts.
    fn logs(&self, parts: &[&str]) {
        wait(&parts.join(" "), || self.log().lines().any(|line| parts.iter().all(|part| line.contains(part))));
    }

    #[track_caller]
    fn ends(mut self, code: i32) -> Program {
        assert_eq!(self.process.wait().code(), Some(code));
        self
    }
}

impl Deref for Program {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

/// A server or a relay.
struct Server {
    process: Program,
    address: SocketAddr,
    /// The folder with the orders of its node.
    node: PathBuf,
}

impl Server {
    /// Gives the node an order: `tip` is its last ledger, and `apply` the seconds that it needs for each.
    fn order(&self, name: &str, value: impl ToString) {
        let unfinished = self.node.join("order");
        fs::write(&unfinished, value.to_string())
            .and_then(|()| fs::rename(unfinished, self.node.join(name)))
            .expect("written");
    }

    fn health(&self) -> Value {
        get(self.address, "/healthz").and_then(|body| serde_json::from_str(&body).ok()).unwrap_or_default()
    }

    fn reaches(&self, latest: u32) {
        wait(&format!("{} has ledger {latest}", self.address), || self.health()["latest"] == latest);
    }

    /// Waits until its newest range is this one.
    fn has(&self, oldest: u32, latest: u32) {
        wait(&format!("{} has {oldest} to {latest}", self.address), || {
            let health = self.health();
            health["oldest"] == oldest && health["latest"] == latest
        });
    }

    /// Stops it as an operator does. Returns its log.
    fn stop(self) -> String {
        self.process.signal(Signal::SIGTERM);
        self.process.ends(0).log()
    }
}
