//! The verdict of an archive, and its restore. `file://` takes the same way as a bucket.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::support::archive::{configure, generate, import};
use crate::support::command::{sluice_line, text};

struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Site {
        Site(tempfile::tempdir().expect("a folder"))
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Both outputs of a command. `URL` is the archive.
    #[track_caller]
    fn run(&self, code: i32, line: &str) -> String {
        let output = sluice_line(self.0.path(), &line.replace("URL", &format!("file://{}", self.at("up").display())));
        let all = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}: {all}");
        all
    }

    /// Adds a day to the store, and uploads all.
    fn upload(&self, day: u32, flags: &str, keys: &str) {
        generate(self.0.path(), day, flags);
        configure(self.0.path(), day, &format!("segment = \"512KiB\"\n{keys}"));
        self.run(0, "run run.toml");
    }

    fn segments(&self, folder: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.at(folder)).expect("a folder").map(|entry| entry.expect("an entry").path());
        let mut paths = Vec::from_iter(entries.filter(|path| path.extension().is_some_and(|ending| ending == "tri")));
        paths.sort();
        paths
    }
}

const WHOLE: &str = "upload = \"up\"";
const SHORT: &str = "--messages 200";

#[test]
#[ignore = "slow"]
fn a_day_has_one_verdict_in_the_store_the_archive_and_the_copy() {
    let site = Site::new();
    generate(site.0.path(), 1, SHORT);
    site.run(0, "feed split 1.pcapng --out sides --loss-a 20%");
    site.run(0, "feed arbitrate sides/a.pcap --out store");
    [2, 3, 5, 6].into_iter().for_each(|day| import(site.0.path(), day));
    site.upload(7, SHORT, WHOLE);
    for (day, code) in [(1, 1), (4, 1), (6, 0)] {
        let verdict = |path: &str| site.run(code, &format!("{path} --time 2024-03-0{day} --json"));
        assert_eq!(verdict("URL"), verdict("./store"));
        site.run(if day == 4 { 6 } else { 0 }, &format!("store restore URL --time 2024-03-0{day} --out copy{day}"));
        assert!(day == 4 || verdict(&format!("copy{day}")) == verdict("./store"));
    }
    assert!(site.segments("copy6").len() == 1 && !site.at("copy4").exists());

    // The copy has the facts of the day before, but not its messages.
    site.run(0, "copy6");
    assert!(site.run(1, "copy6 --time 2024-03-05").contains("has only 2024-03-06"));
    assert!(site.run(3, "store query copy6 --time 2024-03-06..2024-03-07").contains("sluice store restore"));
    assert!(site.run(0, "store query copy6").contains("warning: this copy of"));
    assert!(site.run(4, "feed arbitrate 5.pcapng --out copy6").contains("is a restored copy"));
    assert!(site.run(2, "store restore URL --out store").contains("choose a new directory"));
    assert!(site.run(2, "store query s3://firm/feed").contains("sluice store restore"));

    // The repair's segment lies far behind those of its day.
    site.run(0, "feed arbitrate 1.pcapng --out store");
    site.upload(8, SHORT, WHOLE);
    site.run(0, "URL --time 2024-03-01");
    assert!(site.run(0, "store restore URL --time 2024-03-01 --out copy6").contains("had 1 already\nComplete"));
    site.run(0, "store verify copy6");
    assert_eq!(site.run(3, "store query copy6").matches(",message,").count(), 400);
    fs::remove_file(&site.segments("up")[6]).expect("there");
    assert!(site.run(1, "URL --time 2024-03-01").contains("segment 7 is missing"));
    site.run(0, "URL --time 2024-03-02");
}

#[test]
fn a_trading_day_is_judged_in_the_archive_and_restored() {
    let site = Site::new();
    [5, 6].into_iter().for_each(|day| import(site.0.path(), day));
    site.upload(7, SHORT, WHOLE);
    fs::write(site.at("site.toml"), "[feed.hours]\nzone = 'America/New_York'\nopen = ['Mon-Fri 09:00-16:00']")
        .expect("written");
    for (copy, day) in [("with", "--day 2024-03-06 --hours site.toml"), ("without", "--day 2024-03-06")] {
        let verdict = |path: &str| site.run(0, &format!("{path} {day} --json"));
        assert_eq!(verdict("URL"), verdict("./store"));
        assert!(site.run(0, &format!("store restore URL {day} --out {copy}")).contains("Complete"));
        assert_eq!(verdict(copy), verdict("./store"));
        assert_eq!(site.run(0, &format!("store query {copy} {day}")).matches(",message,").count(), 200);
    }
    assert!(site.run(1, "URL --day 2024-03-08 --hours site.toml").contains("may not be uploaded yet"));
    site.run(6, "store restore URL --day 2024-03-09 --hours site.toml --out saturday");
    assert!(site.run(2, "store repair up store").contains("is an archive"));
}

#[test]
fn the_middle_of_a_session_has_its_groups_and_damage_is_named() {
    let site = Site::new();
    site.upload(1, "--messages 20000 --rate 100 --idle-every 0", WHOLE);
    let middle = &site.segments("up")[1];
    let report: Value = serde_json::from_str(&site.run(1, &format!("{} --json", middle.display()))).expect("JSON");
    let second = report["times_ns"][0].as_i64().expect("a time") / 1_000_000_000 + 2;
    let time = format!("--time {second}..{}", second + 1);
    let restore = format!("store restore URL {time} --out copy");

    let whole = fs::read(middle).expect("there");
    fs::write(middle, &whole[..whole.len() / 2]).expect("written");
    assert!(site.run(1, &format!("URL {time}")).contains("another size"));
    let mut flipped = whole.clone();
    flipped[10_000] ^= 1;
    fs::write(middle, flipped).expect("written");
    assert!(site.run(3, &restore).contains("is damaged"));
    fs::write(middle, whole).expect("written");
    assert!(site.run(0, &restore).contains("fetched 1 segment "));

    site.run(0, "store export copy --out copy.pcap");
    assert!(site.run(1, "copy.pcap").contains("233.1.2.3"));
    fs::remove_file(&site.segments("copy")[0]).expect("there");
    assert!(site.run(1, "copy").contains("segment 2 is missing"));
}

#[test]
fn a_missing_part_is_missing_in_the_copy_too() {
    let site = Site::new();
    site.upload(1, SHORT, &WHOLE.replace("\"up\"", "\"part\""));
    fs::create_dir(site.at("up")).expect("made");
    fs::rename(site.at("part"), site.at("up/part-0")).expect("moved");
    for (parts, verdict, restore) in [("1\n", 0, 0), ("2\n", 1, 3)] {
        fs::write(site.at("up/parts"), parts).expect("written");
        site.run(verdict, "URL --time 2024-03-01");
        site.run(restore, "store restore URL --time 2024-03-01 --out copy");
        site.run(verdict, "copy");
    }
    assert!(site.run(2, "store restore up/part-0 --out copy").contains("is not a copy of"));
}

#[test]
fn segments_without_facts_are_not_judged_but_restored() {
    let site = Site::new();
    (1..=2).for_each(|day| import(site.0.path(), day));
    site.upload(3, SHORT, "upload = \"up\"\nupload_manifest = false");
    assert!(site.run(3, "URL --time 2024-03-01").contains("3 segments without a manifest"));
    assert!(site.run(0, "store restore URL --time 2024-03-01 --out copy").contains("fetched 2 segments"));
    assert_eq!(site.run(0, "store query copy --time 2024-03-01").matches(",message,").count(), 200);
}
