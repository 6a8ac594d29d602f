//! The gap of a restart names its cause, and counts for no side.

use serde_json::{Value, json};

use crate::appliance::{CONTROL, Config, Publisher, Run, done, emitted, output, partial_rows, streams, workspace};
use crate::support::netns::{self, Raw, Veth};
use crate::support::status_keys;

#[test]
fn the_gap_of_a_restart_is_no_loss_of_the_network() {
    netns::run(|| {
        let (folder, veths) = (workspace(), ["a", "b"].map(|name| Veth::new(name, 1, 1500)));
        let sides = veths.iter().map(|veth| veth.inside.as_str()).collect();
        let config = Config { sides, control: "[report]\ndir = \"reports\"", ..Config::default() };
        let (senders, mut publisher) = (veths.each_ref().map(|veth| Raw::sender(&veth.outside)), Publisher::new(7, 10));
        let mut send = |count: u16, sides: usize| {
            let frame = publisher.frame(count);
            for sender in &senders[..sides] {
                sender.send(&frame);
            }
        };
        let run = Run::start(folder.path(), &config);
        send(10, 2);
        run.until("the first messages", |status| emitted(status) == 10);
        let first_day = run.stop()["report"]["day"].clone();
        send(500, 0);
        let run = Run::start(folder.path(), &config);
        for (count, sides) in [(10, 2), (3, 0), (10, 2)] {
            send(count, sides);
        }
        run.until("all messages", |status| emitted(status) == 20 && streams(status)[0]["duplicate"] == 20);
        let stat = String::from_utf8(output(folder.path(), &["stat", "--control", CONTROL, "--details"]).stdout)
            .expect("text");
        let report = done(folder.path(), &["report", "config.toml"]).split_whitespace().collect::<Vec<_>>().join(" ");
        let status = run.stop();
        status_keys::assert_has(&status, status_keys::OF_RESTART);
        let missed = "500 messages not captured while sluice was stopped, from ";
        for part in [missed, ": 3 messages lost on every side", "side A: 3 lost, 0 of", "side B: 3 lost, 0 of"] {
            assert!(stat.contains(part), "{part}: {stat}");
        }
        for part in [missed, "sessions 1 1 run ", "gaps 1 of 3 messages, lost on every side"] {
            assert!(report.contains(part) || status["report"]["day"] != first_day, "{part}: {report}");
        }
        let rows = partial_rows(folder.path(), "sluice was not running");
        let rows = rows.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let gap = |row: Value| json!([row["sequence"], row["last"], row["flags"], row["cause"]]);
        let gaps: Value = rows.filter(|row| row["kind"] == "gap").map(gap).collect();
        assert_eq!(gaps, json!([[11, 510, 16, "not_running"], [521, 523, 0, null]]));
    });
}
