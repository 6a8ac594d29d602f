//! Trading hours change the verdicts of a running capture, and nothing that it stores.

use std::path::Path;

use serde_json::Value;
use sluice::sys::clock;

use crate::appliance::{Config, Publisher, Run, emitted, workspace};
use crate::support::netns::{self, Raw, Veth};

/// The keys of a feed that starts quickly.
pub(super) const SMALL: &str = "link = 256\nwindow = 1024\nfingerprints = 65536\ncopy_frames = 64";

fn hours_since_1970() -> i64 {
    clock::utc_ns() / 3_600_000_000_000
}

/// The key of a feed that opens only in three days.
pub(super) fn closed() -> String {
    let day = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"][(hours_since_1970() / 24 + 3) as usize % 7];
    format!("hours = {{ zone = 'UTC', open = ['{day} 09:00-10:00'] }}")
}

/// Stops the capture. Returns whether its report calls the day complete, and the lines that say why.
fn coverage(folder: &Path, run: Run) -> (bool, String) {
    let name = format!("reports/quality-{}.json", run.stop()["report"]["day"].as_str().expect("a day"));
    let report: Value = serde_json::from_slice(&std::fs::read(folder.join(name)).expect("a report")).expect("JSON");
    (report["coverage"][0]["complete"] == true, report["coverage"][0]["lines"].to_string())
}

#[test]
fn a_stop_outside_the_hours_leaves_the_day_complete_but_a_loss_does_not() {
    netns::run(|| {
        let (folder, veth, now) = (workspace(), Veth::new("a", 1, 1500), hours_since_1970());
        let hour = |ahead: i64| format!("{:02}:00", (now + ahead) % 24);
        let control = format!("[report]\ndir = 'reports'\nday_begins = '{}'", hour(12));
        let sender = Raw::sender(&veth.outside);
        let day_after = |hours: &str, frames: &[Vec<u8>]| {
            let feed = &format!("{SMALL}\n{hours}");
            let config = Config { sides: vec![&veth.inside], feed, control: &control, ..Config::default() };
            let run = Run::start(folder.path(), &config);
            frames.iter().for_each(|frame| sender.send(frame));
            run.until("all messages", |status| emitted(status) == frames.len() as u64);
            coverage(folder.path(), run)
        };
        let expect = |(complete, lines): (bool, String), expected: bool, part: &str| {
            assert!(complete == expected && lines.contains(part), "{complete}, {part}: {lines}");
        };
        expect(day_after(&closed(), &[]), true, "Closed: ");
        let mut publisher = Publisher::new(7, 10);
        expect(day_after(&closed(), &[publisher.frame(1)]), true, "Complete: 1 channel");
        let open =
            |from: i64| format!("hours = {{ zone = 'UTC', open = ['Mon-Sun {}-{}'] }}", hour(from), hour(from + 1));
        // New hours do not change the past.
        expect(day_after(&open(-3), &[]), true, "Complete: 1 channel");
        let missed = day_after(&open(3), &[]);
        expect(missed.clone(), false, "sluice was not running: 1 range in 1 channel");
        expect(missed, false, &format!("{}:00.000  ", hour(4)));
        expect(day_after("", &[]), false, "sluice was not running");
        publisher.frame(500);
        expect(day_after(&closed(), &[publisher.frame(1)]), false, "1 range in 1 channel, 500 messages");
    });
}
