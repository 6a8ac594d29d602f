//! Trading hours change the verdicts of a running capture, and nothing that it stores.

use std::path::Path;

use sluice::internal::sys::clock;

use crate::appliance::{Config, Publisher, Run, done, emitted, output, workspace};
use crate::support::Process;
use crate::support::command::{text, tied_in};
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

/// Returns whether the 24 hours around this one are complete, and the lines that say why.
fn coverage(folder: &Path, hour: i64) -> (bool, String) {
    let time = format!("{}..{}", (hour - 12) * 3_600, (hour + 12) * 3_600 - 1);
    let judged = output(folder, &["store", "coverage", "store", "--time", &time]);
    (judged.status.success(), text(&judged.stdout))
}

#[test]
fn a_stop_outside_the_hours_leaves_the_day_complete_but_a_loss_does_not() {
    netns::run(|| {
        let (folder, veth, now) = (workspace(), Veth::new("a", 1, 1500), hours_since_1970());
        let hour = |ahead: i64| format!("{:02}:00", (now + ahead) % 24);
        let sender = Raw::sender(&veth.outside);
        let day_after = |hours: &str, frames: &[Vec<u8>]| {
            let feed = &format!("{SMALL}\n{hours}");
            let config = Config { sides: vec![&veth.inside], feed, ..Config::default() };
            let run = Run::start(folder.path(), &config);
            frames.iter().for_each(|frame| sender.send(frame));
            run.until("all messages", |status| emitted(status) == frames.len() as u64);
            run.stop();
            coverage(folder.path(), now)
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

#[test]
fn without_hours_stat_says_how_to_get_the_verdict_of_a_day() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        let run = Run::start(folder.path(), &Config { sides: vec![&veth.inside], feed: SMALL, ..Config::default() });

        let said = done(folder.path(), &["stat"]);
        assert!(said.contains("no verdict (to get one, add [feed.hours]"), "{said}");
        assert_eq!(run.stop()["last_days"][0]["verdict"], "no_hours");
    });
}

#[test]
fn a_host_without_the_zone_of_a_store_says_so_for_the_last_day() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        let feed = &format!("{SMALL}\n{}", closed().replace("UTC", "America/Chicago"));
        let run = Run::start(folder.path(), &Config { sides: vec![&veth.inside], feed, ..Config::default() });
        run.until("the store has its hours", |status| status["last_days"][0]["verdict"] == "before_store");
        run.stop();

        let mut command = tied_in(folder.path(), &["./store", "--day", "last"]);
        let said = text(&Process::run(command.env("TZDIR", "/usr/share/zoneinfo/Europe")).stderr);
        assert!(said.contains("does not know the time zone \"America/Chicago\""), "{said}");
    });
}
