//! Messages that both sides have lost are requested, and come from the store of another host.

mod servers;

use std::path::Path;
use std::time::Duration;

use sluice::internal::sys::clock;

use crate::appliance::{Config, Run, done, emitted, get, number, stored, streams, workspace};
use crate::support::Process;
use crate::support::command::tied_in;
use crate::support::netns::{self, Veth};

const MESSAGES: u64 = 2_000;

/// `sluice feed answer`, on a port of its own choice.
struct Server {
    _process: Process,
    address: String,
}

impl Server {
    fn start(directory: &Path, store: &str, listen: &str) -> Server {
        let args = ["feed", "answer", store, "--listen", listen, "--insecure"];
        let mut process = Process::start(&mut tied_in(directory, &args));
        let line = process.until("its address", |server| Some(server.printed()).filter(|line| line.ends_with('\n')));
        let address = line.trim().rsplit(' ').next().expect("an address").to_owned();
        Server { _process: process, address }
    }
}

/// A session in `session.pcap`, its two lossy copies, and a store `whole` with all of it. Messages that both copies lack.
fn lossy_session(directory: &Path) -> u64 {
    let count = MESSAGES.to_string();
    done(directory, &["feed", "generate", "--protocol", "moldudp64", "--messages", &count, "--out", "session.pcap"]);
    let split = ["feed", "split", "session.pcap", "--protocol", "moldudp64", "--out-dir", "."];
    done(directory, &[&split[..], &["--loss-a", "0.2", "--loss-b", "0.2"]].concat());
    done(
        directory,
        &["feed", "arbitrate", "session.pcap", "session.pcap", "--protocol", "moldudp64", "--out", "whole"],
    );
    let report = done(directory, &["feed", "arbitrate", "a.pcap", "b.pcap", "--protocol", "moldudp64", "--json"]);
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    report["streams"][0]["gap"].as_u64().expect("a count")
}

/// A capture box that asks `server`.
fn start(directory: &Path, sides: [&Veth; 2], server: &str, hold: &str) -> Run {
    let feed = format!("link = 1024\nhold = \"{hold}\"\nstart = \"session\"\nrecover = {{ server = \"{server}\" }}");
    let config = Config { sides: sides.map(|side| &*side.inside).to_vec(), feed: &feed, ..Config::default() };
    let text = config.text().replace("\"iex-tp\"", "\"moldudp64\"");
    std::fs::write(directory.join("config.toml"), text).expect("writable");
    Run::spawn(directory, tied_in(directory, &["run", "config.toml", "--report", "report.json"]))
}

fn play(directory: &Path, sides: [&Veth; 2]) {
    let [a, b] = sides.map(|side| &*side.outside);
    let pace = ["--silence-max", "50ms"];
    done(directory, &[&["feed", "play", "a.pcap", "b.pcap", "--interface", a, "--interface", b], &pace[..]].concat());
}

#[test]
fn losses_of_both_sides_come_from_the_store_of_another_box() {
    netns::run(|| {
        let folder = workspace();
        let lost = lossy_session(folder.path());
        assert!(lost > 10, "{lost} messages are lost on both sides");
        let server = Server::start(folder.path(), "whole", "127.0.0.1:0");
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        let run = start(folder.path(), [&a, &b], &server.address, "2s");
        play(folder.path(), [&a, &b]);
        run.until("every message is there", |status| emitted(status) == MESSAGES);
        let metrics = get("/metrics").expect("answers");
        let report = run.stop();
        let stream = &streams(&report)[0];
        assert_eq!((number(stream, "unique"), number(stream, "gap"), number(stream, "late_fill")), (MESSAGES, 0, 0));
        assert_eq!((number(&stream["sides"][2], "wins"), number(&stream["sides"][2], "lost")), (lost, 0));
        assert_eq!(stored(folder.path(), "store"), stored(folder.path(), "whole"));
        let of_requests = |line: &&str| line.starts_with("sluice_capture_recover_messages_total{");
        let recovered = format!("sluice_capture_recover_messages_total{{feed=\"deep\"}} {lost}.0");
        assert_eq!(metrics.lines().find(of_requests), Some(&*recovered));
    });
}

#[test]
fn a_gap_is_filled_when_the_server_has_its_messages_later() {
    netns::run(|| {
        let folder = workspace();
        let lost = lossy_session(folder.path());
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        // Nobody listens there yet.
        let run = start(folder.path(), [&a, &b], "127.0.0.1:17001", "20ms");
        play(folder.path(), [&a, &b]);
        run.until("all gaps are declared", |status| emitted(status) == MESSAGES - lost);
        clock::sleep(Duration::from_millis(100));
        let _server = Server::start(folder.path(), "whole", "127.0.0.1:17001");
        run.until("the gaps are filled", |status| emitted(status) == MESSAGES);
        let report = run.stop();
        let stream = &streams(&report)[0];
        // On a busy host, a side can be later than `hold`, and then brings late fills too.
        assert_eq!((number(stream, "gap"), number(&stream["sides"][2], "wins")), (0, lost));
        assert!(number(stream, "late_fill") >= lost, "{stream}");
        assert_eq!(stored(folder.path(), "store"), stored(folder.path(), "whole"));
    });
}
