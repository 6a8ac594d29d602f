//! A folder with a stand-in for stellar-core, in which `sluice ledger` commands run.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use sluice::internal::ledger::archive::Reader;
use tempfile::TempDir;

use super::command::{LONG_DRAIN, command, printed, run_command, stop};
use crate::support::{self, Process};

/// The passphrase of stellar-core's own tests.
pub const NETWORK: &str = "(V) (;,,;) (V)";
/// Ledgers 2 to 29 of such a test.
pub const HISTORY: &str = "stellar/framed/core-test-lcm-next-FrozenLedgerKeysTests-968502a58dcf1de3.xdr";
/// Ledgers 2 to 25 of another one.
pub const OTHER_HISTORY: &str = "stellar/framed/core-test-lcm-next-PathPaymentTests-a89a28b26308d91a.xdr";

/// The keys of a node with few validators, and with checkpoints of 8 ledgers.
pub const QUORUM: &str = "UNSAFE_QUORUM=true\nARTIFICIALLY_ACCELERATE_TIME_FOR_TESTING=true\n";

/// The PATH, after the folder of Python itself: the wrapper of a version manager takes longer than the stand-in.
static PATH: LazyLock<Option<String>> = LazyLock::new(|| {
    let script = "import os, sys, tomllib; print(os.path.dirname(sys.executable), end='')";
    let output = Command::new("python3").args(["-c", script]).output().ok().filter(|output| output.status.success())?;
    Some(format!("{}:{}", String::from_utf8(output.stdout).ok()?, std::env::var("PATH").ok()?))
});

/// The stand-in's program. `None`, after a skip, without Python.
pub fn program() -> Option<PathBuf> {
    if PATH.is_none() {
        support::skip("no Python 3.11 for the stand-in for stellar-core", false);
        return None;
    }
    Some(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/node.py").into())
}

/// The environment of a stand-in that knows the protocol of both histories.
pub fn variables() -> [(&'static str, &'static str); 2] {
    [("PATH", PATH.as_deref().unwrap_or_default()), ("NODE_PROTOCOL", "28")]
}

pub struct Site {
    home: TempDir,
    pub data: PathBuf,
    /// The stand-in's program.
    pub node: PathBuf,
    /// The environment of each command.
    pub variables: Vec<(&'static str, &'static str)>,
}

impl Site {
    /// A node at ledger 1 of [`HISTORY`]. `None`, after a skip, if the data or Python is missing.
    pub fn new() -> Option<Site> {
        let data = support::data()?.canonicalize().expect("a folder");
        let node = program()?;
        let site = Site { home: tempfile::tempdir().expect("a directory"), data, node, variables: Vec::new() };
        fs::create_dir(site.at("node")).expect("made");
        site.order("apply", 0);
        site.play(HISTORY, 2, 1);
        Some(site)
    }

    pub fn at(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.at(name)).unwrap_or_default()
    }

    /// Sets a number of the node, such as `tip`.
    pub fn order(&self, name: &str, value: u32) {
        fs::write(self.at("order"), value.to_string()).expect("written");
        fs::rename(self.at("order"), self.at("node").join(name)).expect("renamed");
    }

    /// The node's next run writes these ledgers of a meta stream.
    pub fn play(&self, history: &str, first: u32, last: u32) {
        fs::write(self.at("node/meta"), fs::read(self.data.join(history)).expect("read")).expect("written");
        self.order("lcl", first - 1);
        self.order("tip", last);
    }

    /// A command of `sluice ledger`. The word `NETWORK` is the flag with that passphrase; `HISTORY` and `OTHER_HISTORY` are those files.
    pub fn command(&self, words: &str) -> Command {
        let mut command = command(&[]);
        for word in words.split_whitespace() {
            match word {
                "NETWORK" => command.args(["--network-passphrase", NETWORK]),
                "HISTORY" => command.arg(self.data.join(HISTORY)),
                "OTHER_HISTORY" => command.arg(self.data.join(OTHER_HISTORY)),
                word => command.arg(word),
            };
        }
        command.current_dir(self.home.path()).env_clear().envs(variables());
        command.env("NODE_DIR", self.at("node")).envs(self.variables.iter().copied());
        command
    }

    /// Runs a command that must end with `code`.
    #[track_caller]
    pub fn run(&self, code: i32, words: &str) -> String {
        run_command(code, &mut self.command(words))
    }

    /// The JSON output of a command that must end with `code`.
    #[track_caller]
    pub fn json(&self, code: i32, words: &str) -> serde_json::Value {
        let output = Process::run(self.command(words).arg("--json"));
        printed(code, &output);
        support::command::json(&output)
    }

    /// Starts a server that reads the node through a pipe.
    pub fn serve(&self, data_dir: &str, more: &str) -> Process {
        let words =
            format!("serve --listen 127.0.0.1:0 --spin never --data-dir {data_dir} --source pipe {more} --pipe-cmd");
        Process::start(self.command(&words).arg(format!("exec '{}' run", self.node.display())).arg(LONG_DRAIN))
    }

    /// Lets a server store ledgers of a history.
    #[track_caller]
    pub fn store(&self, data_dir: &str, history: &str, first: u32, last: u32) {
        self.play(history, first, last);
        let mut server = self.serve(data_dir, "NETWORK");
        server.until("the last ledger is stored", |_| (self.latest(data_dir) == last).then_some(()));
        stop(0, server);
    }

    /// The latest ledger of a data directory.
    pub fn latest(&self, data_dir: &str) -> u32 {
        Reader::open(&self.at(data_dir).join("ledgers")).map_or(0, |reader| reader.bounds().1)
    }
}
