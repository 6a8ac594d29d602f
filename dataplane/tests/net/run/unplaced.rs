//! Unplaced packets of a live feed show in the health, the log, the metrics and the reports. They never displace messages.

use serde_json::Value;

use crate::appliance::{CONTROL, Config, GROUP, PORT, Publisher, Run, done, emitted, get, output, workspace};
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth};
use crate::support::status_keys;

pub(super) fn feed(status: &Value) -> &Value {
    &status["capture"]["feeds"][0]
}

fn has_reason(status: &Value, reason: &str) -> bool {
    status["health"]["reasons"].as_array().expect("a list").iter().any(|told| told["reason"] == reason)
}

/// The frames of the store's unplaced packets.
pub(super) fn stored_frames(directory: &std::path::Path) -> Vec<Vec<u8>> {
    done(directory, &["store", "export", "store", "--unplaced", "--format", "pcap", "--out", "unplaced.pcap"]);
    let path = directory.join("unplaced.pcap");
    let mut file =
        sluice::internal::capture::source::file::FileSource::open(&path.to_string_lossy()).expect("a capture");
    std::iter::from_fn(|| Some(file.next().expect("readable")?.data.to_vec())).collect()
}

#[test]
fn sides_that_differ_are_named_everywhere_and_stored() {
    netns::run(|| {
        let folder = workspace();
        let veths = [Veth::new("a", 1, 1500), Veth::new("b", 1, 1500)];
        let sides = veths.iter().map(|veth| veth.inside.as_str()).collect();
        let mut run =
            Run::start(folder.path(), &Config { sides, control: "[report]\ndir = \"reports\"", ..Config::default() });
        let (mut a, mut b, mut refused) = (Publisher::new(7, 20), Publisher::new(7, 30), Vec::new());
        let senders = veths.each_ref().map(|veth| Raw::sender(&veth.outside));
        (0..10).for_each(|_| senders[0].send(&a.frame(1)));
        run.until("side A has arrived", |status| emitted(status) == 10);
        refused.extend((0..12).map(|_| b.frame(1)));
        refused.iter().for_each(|frame| senders[1].send(frame));
        let status = run.until("the health names it", |status| {
            has_reason(status, "copies_differ") && has_reason(status, "unplaced")
        });
        assert_eq!(status["health"]["healthy"], false);
        status_keys::assert_has(&status, status_keys::OF_FINDINGS);
        run.until("all are counted", |status| feed(status)["unplaced"]["differs"] == 12);
        let line = format!("{GROUP}:{PORT} (side A) and {GROUP}:{PORT} (side B) differ in message 1");
        run.logs(&line);
        let stat = String::from_utf8(output(folder.path(), &["stat", "--control", CONTROL]).stdout).expect("text");
        assert!(stat.contains(&line) && stat.contains("12 packets unplaced (differs)"), "{stat}");
        let metrics = get("/metrics").expect("it answers");
        assert!(
            metrics
                .lines()
                .any(|line| line.contains("unplaced_packets_total")
                    && line.ends_with("side=\"B\",reason=\"differs\"} 12.0")),
            "{metrics}"
        );
        let report = done(folder.path(), &["report", "config.toml"]);
        assert!(report.contains("12  packets: differs 12"), "{report}");
        assert_eq!(emitted(&run.stop()), 10, "side B has added no message");
        assert!(stored_frames(folder.path()) == refused);
    });
}

#[test]
fn packets_beyond_the_budget_are_counted_and_cost_no_message() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let config =
            Config { sides: vec![&veth.inside], feed: "link = 1024\nunplaced_rate = \"1KiB\"", ..Config::default() };
        let run = Run::start(folder.path(), &config);
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 20));
        for at in 0..100 {
            sender.send(&Udp::to(GROUP, PORT, &[at; 1_000][..]).frame());
            sender.send(&publisher.frame(1));
        }
        run.until("the health names the loss", |status| emitted(status) == 100 && has_reason(status, "messages_lost"));
        let status = run.stop();
        let (lost, stored) =
            (feed(&status)["lost_unplaced"].as_u64().expect("a count"), stored_frames(folder.path()).len());
        assert_eq!((&feed(&status)["unplaced"]["misfit"], lost + stored as u64), (&100.into(), 100));
        assert!((3..50).contains(&stored), "{stored} frames fit a budget of 4 KiB and 1 KiB a second");
    });
}
