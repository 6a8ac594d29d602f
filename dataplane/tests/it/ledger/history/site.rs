//! A host with a stand-in node and a ledger server.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use sha2::{Digest, Sha256};
use sluice::internal::ledger::archive::Reader;

use crate::support::command::command_in;
use crate::support::ledger::command::{LONG_DRAIN, path_text, run};
use crate::support::ledger::stand_in::{self, QUORUM};
use crate::support::wait::{BOUND, until};
use crate::support::{self, Process};

/// The passphrase of stellar-core's own tests, which wrote the two histories.
pub const NETWORK: &str = "(V) (;,,;) (V)";
/// Ledgers 2 to 29.
pub const HISTORY: &str = "framed/core-test-lcm-next-FrozenLedgerKeysTests-968502a58dcf1de3.xdr";
/// Ledgers 2 to 25 of another history.
pub const OTHER: &str = "framed/core-test-lcm-next-PathPaymentTests-a89a28b26308d91a.xdr";
pub const PUBNET: &str = "lcm/pubnet-46154623-v0.xdr";

/// The answer to a GET request.
fn get(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(BOUND)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// The hash that a meta of version 1 or 2 states for its header, and the previous hash in that header.
pub fn hashes(meta: &[u8]) -> (String, String) {
    let at = if meta[7] == 0 { 8 } else { 20 };
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    (hex(&meta[at..at + 32]), hex(&meta[at + 36..at + 68]))
}

pub struct Site {
    home: tempfile::TempDir,
    pub stellar: PathBuf,
    pub node: PathBuf,
}

impl Site {
    /// A node whose network is at ledger 20. `None` without the real data.
    pub fn new() -> Option<Site> {
        let data = support::data()?.canonicalize().expect("a folder");
        let node = stand_in::program()?;
        let site = Site { home: tempfile::tempdir().expect("a directory"), stellar: data.join("stellar"), node };
        fs::create_dir(site.path("node")).expect("made");
        site.follow_history(HISTORY);
        site.set(&[("lcl", "1"), ("tip", "20"), ("apply", "0")]);
        let config = format!("NETWORK_PASSPHRASE=\"{NETWORK}\"\n{QUORUM}[QUORUM_SET]\nVALIDATORS=[]\n");
        fs::write(site.path("core.cfg"), config).expect("written");
        Some(site)
    }

    /// As [`Site::new`], after a server has stored ledgers 2 to 20 from a pipe.
    pub fn with_ledgers() -> Option<Site> {
        let site = Site::new()?;
        site.pipe(&[]).reach(20).stop(0);
        Some(site)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Sets files of the node's state.
    pub fn set(&self, files: &[(&str, &str)]) {
        for (name, value) in files {
            fs::write(self.path("value"), value).expect("written");
            fs::rename(self.path("value"), self.path("node").join(name)).expect("renamed");
        }
    }

    pub fn follow_history(&self, name: &str) {
        fs::write(self.path("node/meta"), fs::read(self.stellar.join(name)).expect("real data")).expect("written");
    }

    /// The node's network now has only this meta, at this sequence.
    pub fn follow_one(&self, meta: &[u8], sequence: u32) {
        fs::write(self.path("node/meta"), framed(meta)).expect("written");
        self.set(&[("lcl", &(sequence - 1).to_string()), ("tip", &sequence.to_string())]);
    }

    /// A ledger of a file that begins with ledger 2.
    pub fn meta(&self, name: &str, sequence: u32) -> Vec<u8> {
        let file = fs::read(self.stellar.join(name)).expect("real data");
        let length = |rest: &[u8]| (u32::from_be_bytes(*rest.first_chunk().expect("a mark")) & 0x7fff_ffff) as usize;
        let rest = (2..sequence).fold(&file[..], |rest, _| &rest[4 + length(rest)..]);
        rest[4..4 + length(rest)].to_vec()
    }

    /// These ledgers of the history as a meta stream.
    pub fn stream(&self, sequences: impl IntoIterator<Item = u32>) -> Vec<u8> {
        sequences.into_iter().flat_map(|sequence| framed(&self.meta(HISTORY, sequence))).collect()
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = command_in(self.home.path(), args);
        command.env("NODE_DIR", self.path("node")).env("RUST_LOG", "info").envs(stand_in::variables());
        command
    }

    pub fn start(&self, args: &[&str]) -> Server {
        Server(Process::start(&mut self.command(args)))
    }

    pub fn serve(&self, args: &[&str]) -> Server {
        let data_dir: &[&str] = if args.contains(&"--data-dir") { &[] } else { &["--data-dir", "data"] };
        self.start(
            &[&["ledger", "serve", "--listen", "127.0.0.1:0", "--spin", "never", LONG_DRAIN], data_dir, args].concat(),
        )
    }

    pub fn pipe_command(&self) -> String {
        format!("exec {} run", self.node.display())
    }

    pub fn pipe(&self, more: &[&str]) -> Server {
        let command = self.pipe_command();
        self.serve(&[&["--source", "pipe", "--pipe-cmd", &command, "--network-passphrase", NETWORK], more].concat())
    }

    /// A server whose command writes these bytes, and ends.
    pub fn cat(&self, stream: &[u8], more: &[&str]) -> Server {
        fs::write(self.path("stream"), stream).expect("written");
        self.serve(&[&["--source", "pipe", "--pipe-cmd", "cat stream >&3"], more].concat())
    }

    pub fn captive(&self, binary: &Path, start: &str) -> Server {
        let node = ["--source", "captive", "--core-binary", path_text(binary), "--core-config", "core.cfg"];
        let more = ["--history-archive-urls", "http://127.0.0.1:1/", "--storage-dir", "core", "--start-ledger", start];
        self.serve(&[&node[..], &more].concat())
    }

    pub fn reader(&self, data_dir: &str) -> Reader {
        Reader::open(&self.path(data_dir).join("ledgers")).expect("a directory")
    }

    /// Exactly these ledgers are on the disk, with the bytes of the history's file.
    #[track_caller]
    pub fn assert_stored(&self, data_dir: &str, ranges: &[(u32, u32)]) {
        let mut reader = self.reader(data_dir);
        let found: Vec<u32> = (1..40).filter(|&sequence| reader.find(sequence).is_some()).collect();
        assert_eq!(found, ranges.iter().flat_map(|&(first, last)| first..=last).collect::<Vec<u32>>());
        assert_eq!(Some(&reader.bounds()), ranges.last());
        for sequence in found {
            let stored = Sha256::digest(reader.read(sequence).expect("readable").bytes);
            assert_eq!(stored, Sha256::digest(self.meta(HISTORY, sequence)), "ledger {sequence}");
        }
    }

    pub fn run_id(&self) -> String {
        self.reader("data").run().expect("a run").to_string()
    }
}

pub fn framed(meta: &[u8]) -> Vec<u8> {
    [&(meta.len() as u32 | 1 << 31).to_be_bytes(), meta].concat()
}

/// A running process of sluice.
pub struct Server(Process);

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.0
    }
}

impl Server {
    pub fn address(&self) -> String {
        until("the server listens", || {
            let log = self.log();
            let (_, rest) = log.lines().find(|line| line.contains("serving ledgers"))?.split_once("ws://")?;
            Some(rest.split_once("/stream")?.0.to_string())
        })
    }

    /// Waits until the control server's answer has this text.
    #[track_caller]
    pub fn control(&self, path: &str, text: &str) -> String {
        until(text, || {
            let log = self.log();
            let address = log.split_once("\"control\":\"")?.1.split_once('"')?.0;
            get(address, path).filter(|answer| answer.contains(text))
        })
    }

    /// Waits until the body of `/healthz` has this text.
    #[track_caller]
    pub fn show(mut self, text: &str) -> Server {
        let address = self.address();
        self.0.until(text, |_| get(&address, "/healthz").filter(|answer| answer.contains(text)));
        self
    }

    #[track_caller]
    pub fn reach(self, latest: u32) -> Server {
        self.show(&format!("\"latest\":{latest},"))
    }

    /// The output of a client that asks for these ledgers, and ends with `code`.
    #[track_caller]
    pub fn follow(&self, code: i32, first: u32, last: u32) -> String {
        let url = format!("ws://{}", self.address());
        run(code, &["follow", &url, "--start", &first.to_string(), "--end", &last.to_string()])
    }

    /// Waits for its end with `code`. Returns the log.
    #[track_caller]
    pub fn end(mut self, code: i32) -> String {
        assert_eq!(self.0.wait().code(), Some(code));
        self.log()
    }

    #[track_caller]
    pub fn stop(self, code: i32) -> String {
        self.signal(Signal::SIGTERM);
        self.end(code)
    }
}
