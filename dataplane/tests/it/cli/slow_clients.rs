//! The verdict of a server whose real clients are stopped with SIGSTOP.

use nix::sys::signal::Signal;
use serde_json::Value;
use sluice::internal::metrics::client::get;

use crate::support::ring::mirrors::{Checker, Shm, Source, mirror, tcp_address};
use crate::support::wait::until;
use crate::support::{self, Process, status_keys};

struct Server {
    control: String,
    _process: Process,
    _folder: tempfile::TempDir,
}

impl Server {
    fn start(job: &str) -> Server {
        let (folder, control) = (tempfile::tempdir().expect("a directory"), tcp_address());
        let cpu = sluice::internal::sys::process::cpu::allowed()[0];
        let section = support::control(&format!("listen = '{control}'"));
        let text = format!("core = [{{ name = \"one\", cpu = {cpu} }}]\n{section}{job}\ncore = \"one\"\n");
        std::fs::write(folder.path().join("sluice.toml"), text).expect("writable");
        Server { control, _process: Process::sluice_in(folder.path(), &["run", "sluice.toml"]), _folder: folder }
    }

    /// The status, if the answer on readers and mirrors has these words.
    fn says(&self, words: &str) -> Option<Value> {
        let status: Value = serde_json::from_str(&get(self.control.parse().ok()?, "/status").ok()?).ok()?;
        let answer = status["overview"]["answers"].as_array()?.iter().find(|answer| answer["topic"] == "followers")?;
        answer.to_string().contains(words).then_some(status)
    }
}

#[test]
#[ignore = "slow"]
fn a_stopped_mirror_is_shown_until_it_is_back() {
    let (ring, copy, bind) = (Shm::new("slow-source"), Shm::new("slow-copy"), tcp_address());
    let mut source = Source::create(ring.path(), 1 << 20, 1);
    let server = Server::start(&format!("[[ring.serve]]\nname = \"out\"\nring = {:?}\nbind = \"{bind}\"", ring.text()));
    let client = mirror(&bind, copy.path(), "oldest", &[]);
    until("the mirror is served", || server.says("serves 1 mirror").filter(|_| copy.path().exists()));
    client.halt();
    // More than a new receive buffer takes, and much less than the ring.
    source.push(200_000, 0);
    let status = until("the mirror is disconnected", || {
        // The kernel can let that buffer grow to 32 MiB.
        source.push(500.min(1_000_000 - source.head()), 0);
        server.says("took no data, and is disconnected")
    });
    assert_eq!(status["overview"]["level"], "warn");
    status_keys::assert_has(&status, status_keys::OF_SLOW_CLIENTS);
    client.signal(Signal::SIGCONT);
    until("the mirror is back", || server.says("None is known to be behind"));
}

#[test]
#[ignore = "slow"]
fn a_stopped_subscriber_is_shown_until_it_reads_again() {
    let listen = tcp_address();
    let source = "synthetic_interval = \"50ms\"\nsynthetic_size = \"100KiB\"\ndata_dir = \"ledgers\"";
    let server = Server::start(&format!("[ledger.serve]\nlisten = \"{listen}\"\n{source}"));
    let client = Process::sluice(&["ledger", "follow", &format!("ws://{listen}"), "--flows", "2"]);
    until("the subscriber is served", || server.says("1 connected"));
    client.halt();
    let status = until("the subscriber is shown", || server.says("subscriber at 127.0.0.1:"));
    assert_ne!(status["overview"]["level"], "good");
    assert_eq!(status["ledger"]["slow_clients"].as_array().map(Vec::len), Some(1));
    client.signal(Signal::SIGCONT);
    until("the subscriber reads again", || server.says("None is known to be behind"));
}

#[test]
fn both_ends_report_the_gap_of_a_mirror_that_comes_back_too_late() {
    let (ring, copy, bind) = (Shm::new("late-source"), Shm::new("late-copy"), tcp_address());
    let mut source = Source::create(ring.path(), 1_024, 1);
    source.push(10, 0);
    let server = Server::start(&format!("[[ring.serve]]\nname = \"out\"\nring = {:?}\nbind = \"{bind}\"", ring.text()));
    let client = mirror(&bind, copy.path(), "oldest", &[]);
    until("the mirror has a ring", || copy.path().exists().then_some(()));
    Checker::attach(copy.path(), 1).whole_until(10);
    // The list of sessions is up to 200 ms old. Records for the dead connection would count as a gap too.
    until("the mirror is listed", || server.says("serves 1 mirror"));
    client.kill();
    until("the mirror has left", || server.says("serves 0 mirrors"));
    source.push(5_000, 0);
    let mut client = mirror(&bind, copy.path(), "resume", &[]);
    let status = until("the server has seen the gap", || server.says("mirrors had"));
    assert_eq!(status["overview"]["verdict"], "Losing data: ring server out: 1 gap in its mirrors.");
    client.logs("records are missing");
}
