//! Interfaces that go down or away, and silent sides.

use super::*;
use crate::support::netns::ip;

#[test]
fn an_interface_that_goes_away_ends_the_process_with_a_reason() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let mut run = Run::start(folder.path(), &Config { sides: sides([&veth]), ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        (0..10).for_each(|_| sender.send(&publisher.frame(1)));
        run.until("captured", |status| emitted(status) == 10);
        ip(&format!("link del {}", veth.outside));
        assert_eq!(run.wait().code(), Some(4));
        assert!(
            run.log().contains("interface \\\"vi\\\" is gone") || run.log().contains("\"vi\" is gone"),
            "{}",
            run.log()
        );
        // What came before is in the store, sealed.
        assert_eq!(stored(folder.path(), "store").values().next().map(|bodies| bodies.len()), Some(10));
    });
}

#[test]
fn an_interface_that_is_down_at_the_start_is_captured_once_it_is_up() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 2, 1500);
        ip(&format!("link set {} down", veth.inside));
        let run = Run::start(folder.path(), &Config { sides: sides([&veth]), ..Config::default() });
        veth.plug_in();
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        (0..10).for_each(|_| sender.send(&publisher.frame(1)));
        run.until("captured", |status| emitted(status) == 10);
        let report = run.stop();
        check_sent(&report, &veth, 10);
        check_store(&report, folder.path());
    });
}

#[test]
fn hardware_filters_are_opened_as_configured_and_closed_at_the_end() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let counts = || {
            let told: Value = serde_json::from_str(&command("ip", "-d -j link show vi")).expect("JSON");
            (told[0]["promiscuity"].as_u64().unwrap_or(0), told[0]["allmulti"].as_u64().unwrap_or(0))
        };
        for (setting, expected) in [("off", (0, 0)), ("all_multicast", (0, 1)), ("on", (1, 0))] {
            let folder = workspace();
            let interface = format!("ring = 1024\nframes = 8192\nzero_copy = \"off\"\npromiscuous = \"{setting}\"");
            let config = Config { sides: sides([&veth]), interface: &interface, ..Config::default() };
            let run = Run::start(folder.path(), &config);
            assert_eq!(counts(), expected, "{setting}");
            run.stop();
            assert_eq!(counts(), (0, 0), "after {setting}");
        }
    });
}

#[test]
fn a_link_that_goes_down_and_up_affects_only_its_side() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let (a, b) = (Veth::new("a", 2, 1500), Veth::new("b", 2, 1500));
        let config = Config { sides: sides([&a, &b]), feed: "link = 1024\nhold = \"5s\"", ..Config::default() };
        let run = Run::start(directory, &config);
        let senders = [&a, &b].map(|veth| Raw::sender(&veth.outside));
        let mut publisher = Publisher::new(7, 60);
        let mut send = |frames: u64| {
            for _ in 0..frames {
                let frame = publisher.frame(2);
                senders[0].try_send(&frame);
                senders[1].send(&frame);
                clock::sleep(Duration::from_micros(200));
            }
        };
        send(500);
        ip(&format!("link set {} down", a.inside));
        send(500);
        a.plug_in();
        let before = queues(&run.status(), &a.inside, "received");
        send(500);
        run.until("A receives again", |status| queues(status, &a.inside, "received") > before);
        let told = |what: &str| run.log().lines().filter(|line| line.contains(what)).count();
        until("down and up are logged", || (told("link is down") == 1 && told("link is up") == 1).then_some(()));
        let metrics = get("/metrics").expect("answers");
        let inside = &a.inside;
        for line in [
            format!("sluice_capture_link_up{{interface=\"{inside}\"}} 1.0"),
            format!("sluice_capture_link_changes_total{{interface=\"{inside}\"}} 2.0"),
        ] {
            assert!(metrics.lines().any(|other| other == line), "{line:?} is not in\n{metrics}");
        }
        let report = run.stop();
        check_store(&report, directory);
        let stream = &streams(&report)[0];
        assert!(number(&stream["sides"][0], "lost") > 0, "A missed some: {stream:#}");
        assert!(number(&stream["sides"][0], "recovered") > 0, "B supplied them: {stream:#}");
        // B's own loss (a full ring on a busy machine) is counted; without it nothing is missing.
        let b_lost = set(&stream["sides"][1]["gaps"]).len() as u64;
        assert!(number(stream, "unique") + number(stream, "late_fill") + b_lost >= 3000, "{stream:#}");
    });
}

#[test]
fn a_silent_side_times_out_and_returns() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        // The hold is so long that only the side timeout can end the wait.
        let feed = "link = 1024\nhold = \"10m\"\nside_timeout = \"300ms\"";
        let run = Run::start(directory, &Config { sides: sides([&a, &b]), feed, ..Config::default() });
        let senders = [&a, &b].map(|veth| Raw::sender(&veth.outside));
        let mut publisher = Publisher::new(7, 60);
        let mut send = |to: &[usize]| {
            let frame = publisher.frame(1);
            to.iter().for_each(|&side| senders[side].send(&frame));
        };
        (0..10).for_each(|_| send(&[0, 1]));
        run.until("both", |status| emitted(status) == 10);
        // 11 to A, 12 to no side, 13 to 15 to A: they wait until B is marked as down.
        send(&[0]);
        send(&[]);
        (0..3).for_each(|_| send(&[0]));
        let status = run.until("B's death ends the wait", |status| emitted(status) == 14);
        assert_eq!(streams(&status)[0]["gaps"], serde_json::json!([[12, 12]]));
        // B returns: 16 reaches B alone, 17 both.
        send(&[1]);
        send(&[0, 1]);
        run.until("B supplies what A lacks", |status| emitted(status) == 16);
        let report = run.stop();
        check_store(&report, directory);
        let stream = &streams(&report)[0];
        assert_eq!(stream["gaps"], serde_json::json!([[12, 12]]), "{stream:#}");
        assert_eq!(number(&stream["sides"][0], "recovered"), 1, "16 on A: {stream:#}");
        assert_eq!(number(&stream["sides"][1], "recovered"), 4, "11, 13 to 15 on B: {stream:#}");
    });
}
