//! A repair of a running store takes what the capture has passed or can no longer get, and names the rest.

use std::ops::Range;
use std::path::Path;

use crate::appliance::{Config, GROUP, PORT, Run, done, emitted, output, stored, workspace};
use crate::support::command::{sluice_line, text, tied_in};
use crate::support::frames::Udp;
use crate::support::mold;
use crate::support::netns::{self, Raw, Veth};
use crate::support::wait::wait;

/// A MoldUDP64 session on one line, and a vendor who has all its packets.
struct Site {
    folder: tempfile::TempDir,
    veth: Veth,
    /// A pcap record for each number from 1 on.
    records: Vec<Vec<u8>>,
}

impl Site {
    fn new() -> Site {
        Site { folder: workspace(), veth: Veth::new("a", 1, 1500), records: Vec::new() }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn start(&self) -> Run {
        self.start_with("moldudp64")
    }

    fn start_with(&self, protocol: &str) -> Run {
        let store = "segment = \"8MiB\"\nflush = \"20ms\"";
        let config = Config { sides: vec![&self.veth.inside], store, ..Config::default() };
        std::fs::write(self.path().join("config.toml"), config.text().replace("iex-tp", protocol)).unwrap();
        Run::spawn(self.path(), tied_in(self.path(), &["run", "config.toml", "--report", "report.json"]))
    }

    fn publish(&mut self, payload: &[u8]) -> Vec<u8> {
        let frame = Udp::to(GROUP, PORT, payload).frame();
        let now = std::time::UNIX_EPOCH.elapsed().unwrap();
        let head = [now.as_secs() as u32, now.subsec_nanos(), frame.len() as u32, frame.len() as u32];
        self.records.push([&head.map(u32::to_le_bytes).concat()[..], &frame].concat());
        frame
    }

    fn lose(&mut self, numbers: Range<u64>) {
        numbers.for_each(|number| drop(self.publish(&mold::packet(number, 1, mold::body))));
    }

    fn send(&mut self, numbers: Range<u64>) {
        let (line, last) = (Raw::sender(&self.veth.outside), (numbers.end - 1).to_string());
        numbers.for_each(|number| line.send(&self.publish(&mold::packet(number, 1, mold::body))));
        let rows = || text(&output(self.path(), &["store", "query", "store", "--sequence", &last]).stdout);
        wait("the last message", || rows().contains(",message,"));
    }

    /// Repairs the store with some of the vendor's packets. Returns the standard error.
    #[track_caller]
    fn repair(&self, numbers: impl Iterator<Item = usize>) -> String {
        let mut file = [0xa1b2_3c4d, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat();
        numbers.for_each(|number| file.extend(&self.records[number - 1]));
        std::fs::write(self.path().join("vendor.pcap"), file).unwrap();
        let repair = sluice_line(self.path(), "feed arbitrate vendor.pcap --protocol moldudp64 --out store");
        assert!(repair.status.success(), "{}", text(&repair.stderr));
        text(&repair.stderr)
    }

    #[track_caller]
    fn assert_has(&self, numbers: impl Iterator<Item = u64>) {
        let messages = numbers.map(|number| (number, mold::body(number))).collect();
        assert_eq!(stored(self.path(), "store"), [("moldudp64/SESSION001/r0".to_owned(), messages)].into());
    }
}

#[test]
fn morning_gap_and_evening_join_the_live_run() {
    netns::run(|| {
        let mut site = Site::new();
        site.lose(1..40);
        let run = site.start();
        site.send(40..50);
        site.lose(50..60);
        site.send(60..70);
        site.lose(70..80);
        let said = site.repair((20..80).filter(|number| *number != 30));
        assert!(said.contains("left out 10 messages of moldudp64/SESSION001, 70..79"), "{said}");
        site.assert_has((20..70).filter(|number| *number != 30));
        // This file shares no message with the store.
        site.repair(1..20);
        let verdict = output(site.path(), &["store", "coverage", "store"]);
        assert!(verdict.status.code() == Some(1) && text(&verdict.stdout).contains("/r0  30"), "{verdict:?}");
        site.send(80..90);
        site.lose(90..100);
        site.publish(&mold::header(mold::SESSION, 100, 0xffff));
        for _ in 0..2 {
            assert!(!site.repair(1..101).contains("left out"));
            site.assert_has(1..100);
            done(site.path(), &["store", "coverage", "store"]);
        }
        assert_eq!(emitted(&run.stop()), 30);
        done(site.path(), &["store", "verify", "store"]);
    });
}

#[test]
fn a_missed_run_takes_no_number_of_the_capture() {
    netns::run(|| {
        let mut site = Site::new();
        for number in 1..30 {
            site.publish(&mold::packet(number, 1, |number| mold::body(number + 1000)));
        }
        let run = site.start();
        site.send(1..40);
        for _ in 0..2 {
            site.repair(1..69);
        }
        run.stop();
        let run = site.start();
        Raw::sender(&site.veth.outside).send(&site.publish(&mold::packet(40, 1, mold::body)));
        run.until("the next message", |status| emitted(status) == 1);
        run.stop();
        let runs = stored(site.path(), "store");
        let counts =
            Vec::from_iter(runs.iter().map(|(key, messages)| (key.rsplit_once('/').unwrap().1, messages.len())));
        assert_eq!(counts, [("r0", 40), ("r10000000", 29)]);
    });
}

#[test]
fn pruned_time_is_left_out() {
    netns::run(|| {
        let mut site = Site::new();
        site.lose(1..10);
        let run = site.start();
        site.send(10..20);
        run.stop();
        site.lose(20..30);
        let run = site.start();
        site.send(30..40);
        site.repair(1..12);
        run.stop();
        let paths = site.path().join("store").read_dir().unwrap().map(|entry| entry.unwrap().path());
        let segments = paths.filter(|path| path.extension() == Some("tri".as_ref()));
        std::fs::remove_file(segments.min().unwrap()).unwrap();
        assert_eq!(output(site.path(), &["store", "repair", "store"]).status.code(), Some(1), "it lacks its end");
        let said = site.repair(1..40);
        assert!(said.contains("left out 10 records of pruned time"), "{said}");
        site.assert_has((1..10).chain(20..40));
    });
}

/// Cboe has no session id. An outage from Monday's number 81 to Tuesday's number 200 looks like a gap in one run.
#[test]
fn one_day_does_not_fill_the_gap_of_another() {
    netns::run(|| {
        let site = Site::new();
        let monday_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() as u32 - 3 * 86_400;
        let write = |name: &str, monday: Range<u32>, tuesday: Range<u32>| {
            let mut file = [0xa1b2_3c4d, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat();
            let packets = monday.map(|number| (0, number, 600)).chain(tuesday.map(|number| (1, number, 60)));
            for (day, number, step_s) in packets {
                // Cboe Multicast PITCH, "Sequenced Unit Header"; then a Delete Order.
                let order = [&[14, 0x29, day, 0, 0, 0][..], &u64::from(number).to_le_bytes()].concat();
                let payload = [&[22, 0, 1, 1][..], &number.to_le_bytes(), &order].concat();
                let frame = Udp::to(GROUP, PORT, &payload).frame();
                let time_s = monday_s + u32::from(day) * 86_400 + number * step_s;
                file.extend([time_s, 0, frame.len() as u32, frame.len() as u32].map(u32::to_le_bytes).concat());
                file.extend(frame);
            }
            std::fs::write(site.path().join(name), file).unwrap();
        };
        write("own.pcap", 1..81, 201..401);
        write("vendor.pcap", 1..101, 1..401);
        let import =
            |name| sluice_line(site.path(), &format!("feed arbitrate {name} --protocol cboe-pitch --out store"));
        import("own.pcap");
        let run = site.start_with("cboe-pitch");
        let repair = import("vendor.pcap");
        let verdict = output(site.path(), &["store", "coverage", "store"]);
        run.stop();
        // Monday's evening, 81 to 100, belongs to the stored run. Tuesday's morning does not.
        assert!(verdict.status.code() == Some(1) && text(&verdict.stdout).contains("/r0  101..200"), "{verdict:?}");
        assert_eq!(repair.status.code(), Some(3), "{repair:?}");
        assert!(text(&repair.stderr).contains("the sequence numbers restarted during an outage"), "{repair:?}");
    });
}

#[test]
fn a_live_message_is_dropped_only_if_it_equals_the_repaired_one() {
    netns::run(|| {
        let mut site = Site::new();
        let run = site.start();
        site.send(1..10);
        site.lose(10..20);
        site.publish(&mold::header(mold::SESSION, 20, 0xffff));
        site.repair(1..21);
        site.assert_has(1..20);

        let line = Raw::sender(&site.veth.outside);
        line.send(&site.publish(&mold::packet(10, 5, mold::body)));
        line.send(&site.publish(&mold::packet(15, 5, |_| b"next day".into())));
        run.until("the live messages", |status| emitted(status) == 19);
        run.stop();

        let kept = text(&output(site.path(), &["store", "query", "store", "--unplaced"]).stdout);
        assert_eq!((kept.lines().count(), kept.matches("6e65787420646179").count()), (1 + 5, 5), "{kept}");
        assert_eq!(output(site.path(), &["store", "coverage", "store"]).status.code(), Some(3));
        done(site.path(), &["store", "verify", "store"]);
    });
}
