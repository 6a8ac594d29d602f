//! An archive on the real S3 server: the verdict of a day, a restore with a kill, and a lost segment that is sent again.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::link::Link;
use crate::appliance::workspace;
use crate::ledger::s3::curl;
use crate::support::Process;
use crate::support::archive::{configure, generate, import};
use crate::support::command::{command_in, text};

const SERVER: &str = "127.0.0.1:8333";
const JUDGE: &str = "s3://lake/feed --time 2024-03-03";
const RESTORE: &str = "store restore s3://lake/feed --time 2024-03-06 --out copy";

/// With these variables the client requests no other credentials.
fn client(folder: &Path, link: &Link, line: &str) -> Command {
    let mut command = command_in(folder, &Vec::from_iter(line.split(' ')));
    command.env_clear().env("AWS_ACCESS_KEY_ID", "dummy").env("AWS_SECRET_ACCESS_KEY", "dummy");
    command.env("AWS_REGION", "us-east-1").env("AWS_ENDPOINT", &link.url).env("AWS_ALLOW_HTTP", "true");
    command
}

fn segment_reads(link: &Link) -> usize {
    link.reads.lock().expect("no panic").iter().filter(|line| line.contains(".tri ")).count()
}

fn segment_name(store: &Path, number: u32) -> String {
    let names = fs::read_dir(store).expect("a store").map(|entry| entry.expect("an entry").file_name());
    let name =
        names.filter_map(|name| name.into_string().ok()).find(|name| name.starts_with(&format!("{number:010}-")));
    name.expect("the segment")
}

pub(super) fn judge_and_restore_a_day() {
    let folder = workspace();
    let folder = folder.path();
    let link = Link::to(SERVER, 10_000_000_000);
    let run = |code: i32, line: &str| {
        let output = Process::run(&mut client(folder, &link, line));
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        text(&output.stdout)
    };
    (1..=5).for_each(|day| import(folder, day));
    // Its segment is fetched in two pieces.
    generate(folder, 6, "--messages 145000");
    configure(folder, 6, "segment = \"16MiB\"\nupload = \"s3://lake/feed\"");
    run(0, "run run.toml");

    link.reads.lock().expect("no panic").clear();
    assert!(run(0, JUDGE).contains("next: sluice store restore s3://lake/feed --time 2024-03-03 "));
    let reads = link.reads.lock().expect("no panic").clone();
    assert!((1..=20).contains(&reads.len()) && segment_reads(&link) == 0, "{reads:#?}");

    // The first piece would take a minute, and the second one does not wait for it.
    let slow = Link::to(SERVER, 1_000_000);
    let mut killed = Process::start(&mut client(folder, &slow, RESTORE));
    killed.until("both pieces are under way", |_| (segment_reads(&slow) == 2).then_some(()));
    killed.kill();
    assert!(run(1, "copy").contains("the restore has not ended"));
    assert!(run(0, RESTORE).contains("\nComplete"));
    let large = segment_name(&folder.join("store"), 6);
    let [stored, restored] = ["store", "copy"].map(|store| fs::read(folder.join(store).join(&large)).expect("there"));
    assert!(stored == restored);
    assert!(run(0, RESTORE).contains("had 1 already") && segment_reads(&link) == 2);

    curl(&["--request", "DELETE"], &format!("lake/feed/{}", segment_name(&folder.join("store"), 3))).expect("deleted");
    assert!(run(1, JUDGE).contains("segment 3 is missing"));

    generate(folder, 7, "--messages 200");
    configure(folder, 7, "upload = \"s3://lake/feed\"");
    let status: serde_json::Value = serde_json::from_str(&run(0, "run run.toml --json")).expect("JSON");
    let upload = super::destination(&status);
    assert_eq!((&upload["lost_segments"], &upload["delivered_segments"]), (&1.into(), &2.into()));
    run(0, JUDGE);
}
