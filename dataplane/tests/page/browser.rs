//! The status page in Debian's Chromium, driven through playwright-core (`drive.cjs` has the assertions).

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use sluice::cli::stat::get;
use sluice::ring::{ConsumerSettings, RingConsumer, RingProducer, RingSettings, StartAt};

use super::appliance::{Appliance, NAME};
use crate::support::command::captured;
use crate::support::ring::mirrors::{Shm, Sluice, Tick, serve, tcp_address, tick};
use crate::support::skip;
use crate::support::wait::until;

/// Where `cargo xtask setup` puts the script's packages.
fn modules() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("../page")
}

/// The browser and node, or a skip that says what is missing.
fn browser() -> Option<PathBuf> {
    let find = |name: &str| {
        let path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.is_file())
    };
    let chromium = std::env::var_os("SLUICE_CHROMIUM").map(PathBuf::from).or_else(|| find("chromium"));
    let packages = modules().join("node_modules/playwright-core/package.json").is_file();
    match (chromium, find("node"), packages) {
        (Some(chromium), Some(_), true) => Some(chromium),
        (None, ..) => {
            skip("no chromium: run \"cargo xtask setup\"", true);
            None
        }
        (_, None, _) => {
            skip("no node: run \"cargo xtask setup\"", true);
            None
        }
        (.., false) => {
            skip("no playwright-core: run \"cargo xtask setup\"", true);
            None
        }
    }
}

/// Runs a part of the script on the page of a process, and calls `passed` with the name of each step. Returns their number.
fn drive(chromium: PathBuf, part: &str, (url, process): (&str, u32), mut passed: impl FnMut(&str)) -> usize {
    let mut node = Command::new("node")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/page/drive.cjs"))
        .args([modules(), chromium])
        .args([part, url, &process.to_string(), NAME, env!("CARGO_TARGET_TMPDIR"), env!("CARGO_BIN_EXE_sluice")])
        .stdout(Stdio::piped())
        .stderr(captured())
        .spawn()
        .expect("node runs");
    let lines = BufReader::new(node.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let steps = lines.filter(|line| line.strip_prefix("ok ").map(&mut passed).is_some()).count();
    assert!(node.wait().expect("node ends").success(), "the script failed after {steps} steps");
    steps
}

#[test]
fn the_page_shows_the_status_on_a_desk_and_on_a_phone() {
    let Some(chromium) = browser() else { return };
    let appliance = Appliance::start();
    assert_eq!(drive(chromium, "appliance", (&appliance.url(), appliance.sluice.pid()), |_| ()), 10);
}

#[test]
fn the_page_marks_a_reader_that_loses_records() {
    const CAPACITY: u64 = 1_024;
    let Some(chromium) = browser() else { return };
    let (ring, copy, source, control) = (Shm::new("page-source"), Shm::new("page-read"), tcp_address(), tcp_address());
    let settings = RingSettings { capacity: CAPACITY, readers_max: Some(4), ..RingSettings::default() };
    let mut producer = RingProducer::<Tick>::create(&ring, &settings).expect("makes the ring");
    let _server = serve(&ring, &source, &[]);
    let (folder, cpu) = (tempfile::tempdir().expect("a directory"), sluice::sys::process::cpu::allowed()[0]);
    let text = format!(
        "core = [{{ name = \"one\", cpu = {cpu} }}]\n\
         [[ring.mirror]]\nname = \"book\"\ncore = \"one\"\nsource = \"{source}\"\nring = \"{}\"\nfrom = \"oldest\"\nreconnect = \"10ms\"\n\
         [control]\nlisten = \"{control}\"\n",
        copy.text()
    );
    let config = folder.path().join("mirror.toml");
    std::fs::write(&config, text).expect("writable");
    let mirror = Sluice::start(&["run", config.to_str().expect("text")]);
    // A quarter of the ring at a time, so that the mirror itself loses nothing.
    let mut push_quarter = || {
        for _ in 0..CAPACITY / 4 {
            producer.push(&tick(1, producer.sequence() + 1));
        }
        until("the mirror has all records", || {
            let status: Value = serde_json::from_str(&get(control.parse().ok()?, "/status").ok()?).ok()?;
            (status["ring"]["mirror"][0]["next"] == producer.sequence() + 1).then_some(())
        });
    };
    push_quarter();
    let named = ConsumerSettings { name: "<b>risk</b>".into(), ..ConsumerSettings::default() };
    let _reader = RingConsumer::<Tick>::open(&copy, StartAt::Oldest, &named).expect("the mirror's ring");
    let steps = drive(chromium, "reader", (&format!("http://{control}/"), mirror.pid()), |step| {
        if step == "keeps up" {
            (0..4).for_each(|_| push_quarter());
        }
    });
    assert_eq!(steps, 2);
}
