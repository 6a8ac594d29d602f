//! Full disks, retention, and the metrics of a running capture.

use super::*;
use crate::appliance::CONTROL;
use crate::support::wait::Deadline;

#[test]
fn a_full_disk_loses_exactly_the_reported_messages_and_writing_resumes() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        std::fs::create_dir(directory.join("store")).expect("writable");
        // With the filler there is room for one segment. Without it there is room for that one, the next, and one made in advance.
        let _disk = SmallDisk::new(&directory.join("store"), 20);
        let filler = directory.join("store/filler");
        std::fs::write(&filler, vec![1; 15 << 20]).expect("room");
        let veth = Veth::new("v", 1, 1500);
        let store = "segment = \"4MiB\"\nblock = \"128KiB\"\nblocks_in_flight = 8\nflush = \"50ms\"";
        let mut run = Run::start(directory, &Config { sides: sides([&veth]), store, ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 1300));
        let mut send = |frames: u64| {
            for _ in 0..frames {
                sender.send(&publisher.frame(1));
                clock::sleep(Duration::from_micros(50));
            }
        };
        let lost = |status: &Value| status["stores"][0]["lost_by_cause"]["no_space"].as_u64().expect("a count");
        let deadline = Deadline::new();
        while lost(&run.status()) < 500 {
            send(500);
            deadline.check(format_args!("the disk fills: {:#}", run.status()["stores"]));
        }
        assert!(get("/readyz").is_ok(), "the capture continues");
        for _ in 0..20 {
            assert_eq!(run.status()["stores"][0]["full"], true, "steady while it is full");
            clock::sleep(Duration::from_millis(50));
        }
        std::fs::remove_file(&filler).expect("there");
        let (deadline, before) = (Deadline::new(), run.status()["stores"][0]["stored"].as_u64().expect("a count"));
        while run.status()["stores"][0]["stored"].as_u64().expect("a count") == before {
            send(20);
            deadline.check(format_args!("writing resumes: {:#}", run.status()["stores"]));
        }
        send(50);
        run.until("it is not full any more", |status| status["stores"][0]["full"] == false);
        run.logs("has space again");
        let told = |what: &str| run.log().lines().filter(|line| line.contains(what)).count();
        assert_eq!((told("no segment"), told("has space again")), (1, 1), "{}", run.log());
        let store = &run.status()["stores"][0];
        assert_eq!(number(store, "full_times"), 1);
        assert!(number(store, "failed_segments") > 3, "tried all the while: {store:#}");
        let report = run.stop();
        check_store(&report, directory);
        let losses = report["stores"][0]["losses"].as_array().expect("ranges");
        assert!(losses.iter().any(|loss| loss["cause"] == "no_space"), "{losses:?}");
        let ranges: u64 = losses.iter().map(|loss| number(loss, "last") - number(loss, "first") + 1).sum();
        assert_eq!(report["stores"][0]["lost"].as_u64(), Some(ranges), "the ranges hold every loss: {losses:?}");
        let streams = crate::support::pipeline::reread_torn(&directory.join("store")).0;
        let recorded: Vec<(u64, u64)> = streams.into_values().flat_map(|stream| stream.lost).collect();
        for (first, last) in losses.iter().map(|loss| (number(loss, "first"), number(loss, "last"))) {
            let is_recorded = |sequence| recorded.iter().any(|range| (range.0..=range.1).contains(&sequence));
            assert!((first..=last).all(is_recorded), "{first}..{last} is not in {recorded:?}");
        }
        // The holes that a re-read finds are these and the marks that were lost beside them.
        let verified = output(directory, &["store", "verify", "store", "--json"]);
        let verified: Value = serde_json::from_slice(&verified.stdout).expect("JSON");
        let store = &report["stores"][0];
        assert_eq!(number(&verified, "arrival_holes"), ranges + number(store, "lost_marks"), "{store:#}");
        assert_eq!(number(&verified, "records"), number(store, "stored") + number(store, "stored_marks"), "{store:#}");
    });
}

#[test]
fn retention_by_size_deletes_the_oldest_only() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 1500);
        let store = "segment = \"1MiB\"\nblock = \"128KiB\"\nflush = \"50ms\"\nretain = \"4MiB\"";
        let run = Run::start(directory, &Config { sides: sides([&veth]), store, ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 1300));
        for burst in 1..=8_u64 {
            for _ in 0..1000 {
                sender.send(&publisher.frame(1));
                clock::sleep(Duration::from_micros(50));
            }
            run.until("captured", |status| {
                streams(status).first().is_some_and(|s| number(s, "frontier") > burst * 900)
            });
        }
        run.until("removed", |status| status["stores"][0]["told"].to_string().contains("removed"));
        let report = run.stop();
        let stream = &streams(&report)[0];
        let found = stored(directory, "store");
        let kept: BTreeSet<u64> = found.values().flat_map(|bodies| bodies.keys().copied()).collect();
        let first = *kept.first().expect("something is kept");
        assert!(first > 1, "the oldest are gone");
        let mut expected: BTreeSet<u64> = (first..number(stream, "frontier")).collect();
        expected.retain(|sequence| !set(&stream["gaps"]).contains(sequence));
        assert_eq!(report["stores"][0]["lost"], 0);
        let missing: Vec<u64> = expected.symmetric_difference(&kept).copied().take(20).collect();
        assert!(missing.is_empty(), "everything after {first} is there, except {missing:?}");
        let size: u64 = std::fs::read_dir(directory.join("store"))
            .expect("readable")
            .map(|entry| entry.expect("entry").metadata().expect("readable").len())
            .sum();
        assert!((2 << 20..=6 << 20).contains(&size), "{size} bytes are kept of 4 MiB and what is being written");
    });
}

#[test]
fn stat_metrics_and_health_describe_a_running_process() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 2, 1500);
        let run = Run::start(directory, &Config { sides: sides([&veth]), ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        (0..100).for_each(|_| sender.send(&publisher.frame(2)));
        run.until("captured", |status| emitted(status) > 0 && status["capture"]["residue"] == 0);
        for how in [&["stat", "config.toml"][..], &["stat", "--control", CONTROL], &["stat"]] {
            let text = done(directory, &[how, &["--details"]].concat());
            assert!(text.contains(&veth.inside) && text.contains("iex-tp/0x8004/1"), "{how:?}: {text}");
            let json = done(directory, &[how, &["--json"]].concat());
            let json: Value = serde_json::from_str(&json).expect("JSON");
            assert!(emitted(&json) > 0 && json["stores"][0]["store"] == "main", "{json}");
        }
        assert_eq!(get("/readyz").expect("answers"), "ok\n");
        let metrics = get("/metrics").expect("answers");
        let mut names = BTreeSet::new();
        for line in metrics.lines().filter(|line| !line.starts_with('#')) {
            let (sample, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no value: {line}"));
            assert!(value.parse::<f64>().is_ok(), "the value of {line}");
            let (name, labels) = sample.split_once('{').unwrap_or((sample, "}"));
            assert!(name.starts_with("sluice_") && labels.ends_with('}'), "{line}");
            assert!(
                name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_'),
                "{line}"
            );
            names.insert(name.to_owned());
        }
        for name in ["capture_frames_total", "capture_xdp_frames_total", "store_stored_records_total"] {
            assert!(names.contains(&format!("sluice_{name}")), "{name} in {names:?}");
        }
        assert!(metrics.trim_end().ends_with("# EOF"));
        run.stop();
        let gone = output(directory, &["stat"]);
        assert_eq!(gone.status.code(), Some(4));
    });
}
