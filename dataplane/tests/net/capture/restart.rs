//! The exchange continues to count while the capture is stopped or killed. Store and ring report the numbers between as a gap.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::appliance::{Config, GROUP, PORT, Run, done, output, partial_rows, workspace};
use crate::support::Process;
use crate::support::command::{text, tied_in};
use crate::support::frames::Udp;
use crate::support::mold::{body, packet};
use crate::support::netns::{self, Raw, Veth};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::until;

/// The first and the last sequence of each record of a kind. All records must be of the first run.
fn records(lines: &str, kind: &str) -> Vec<(u64, u64)> {
    let rows = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let range = |row: Value| {
        assert_eq!(row["stream"], "moldudp64/SESSION001/r0");
        let first = row["sequence"].as_u64().expect("a number");
        (first, row["last"].as_u64().unwrap_or(first))
    };
    rows.filter(|row| row["kind"] == kind).map(range).collect()
}

/// Starts the capture, sends 20 messages, and waits until the store has them.
fn capture(directory: &Path, side: &Veth, first: u64) -> Run {
    let run = Run::spawn(directory, tied_in(directory, &["run", "config.toml", "--report", "report.json"]));
    let sender = Raw::sender(&side.outside);
    [first, first + 10].iter().for_each(|&at| sender.send(&Udp::to(GROUP, PORT, &packet(at, 10, body)).frame()));
    until("the store has the messages", || {
        let info = output(directory, &["store", "info", "store", "--json"]);
        let info: Value = serde_json::from_slice(&info.stdout).ok()?;
        (info["streams"][0]["last_sequence"] == first + 19).then_some(())
    });
    run
}

#[test]
fn the_messages_during_a_stop_and_after_a_kill_are_gaps() {
    netns::run(|| {
        let (folder, side, ring) = (workspace(), Veth::new("a", 1, 1500), Shm::new("restart"));
        let (directory, path) = (folder.path(), ring.to_str().expect("ASCII"));
        let feed = format!("link = 1024\npublish = \"{path}\"");
        let config = Config { sides: vec![&side.inside], feed: &feed, ..Config::default() };
        fs::write(directory.join("config.toml"), config.text().replace("\"iex-tp\"", "\"moldudp64\""))
            .expect("writable");
        let run = capture(directory, &side, 5_703);
        let tail = ["ring", "tail", path, "--store", "store", "--from", "oldest", "--follow", "--json"];
        let mut reader = Process::start(&mut tied_in(directory, &tail));
        let mut has = |messages| {
            reader.until("the reader has them", |reader| {
                (records(&reader.printed(), "message").len() >= messages).then_some(())
            });
        };
        has(20);
        run.stop();
        let run = capture(directory, &side, 7_544);
        has(40);
        run.process.kill();
        let run = capture(directory, &side, 9_000);
        has(60);
        run.stop();
        let printed = text(&reader.stop(Signal::SIGKILL).stdout);
        for lines in [partial_rows(directory, "sluice was not running"), printed] {
            assert_eq!(records(&lines, "gap"), [(5_723, 7_543), (7_564, 8_999)]);
            assert_eq!(records(&lines, "message").len(), 60);
        }
        assert!(
            done(directory, &["store", "verify", "store"]).contains("the streams are missing 3257 sequence numbers")
        );
    });
}
