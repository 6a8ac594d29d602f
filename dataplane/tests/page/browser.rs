//! The status page in Debian's Chromium, driven through playwright-core (`drive.cjs` has the assertions).

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use sluice::internal::metrics::client::get;
use sluice::internal::ring::{ConsumerSettings, RingConsumer, RingProducer, RingSettings, StartAt};
use sluice::internal::store::{Reader, RecordKind, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};
use sluice::internal::wire::framing::marks::{Marks, Point};

use super::appliance::{Appliance, NAME};
use crate::support::ring::mirrors::{Shm, Tick, serve, tcp_address, tick};
use crate::support::wait::until;
use crate::support::{self, Process, skip};

/// Where `cargo xtask setup` puts the script's packages.
fn modules() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("../page")
}

/// The browser and node, or a skip that says what is missing.
pub fn browser() -> Option<PathBuf> {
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
            skip("no node: install Node.js 26", true);
            None
        }
        (.., false) => {
            skip("no playwright-core: run \"cargo xtask setup\"", true);
            None
        }
    }
}

/// Runs a part of the script on the page of a process, and calls `passed` with the name of each step. Returns their number.
pub fn drive(chromium: PathBuf, part: &str, (url, process): (&str, u32), mut passed: impl FnMut(&str)) -> usize {
    let mut command = Command::new("node");
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/page/drive.cjs")).args([modules(), chromium]);
    command.args([part, url, &process.to_string(), NAME, env!("CARGO_TARGET_TMPDIR"), env!("CARGO_BIN_EXE_sluice")]);
    let mut node = Process::start(command.stdin(Stdio::null()));

    let mut steps = 0;
    while let Some(name) = next_step(&mut node, steps) {
        passed(&name);
        steps += 1;
    }
    assert!(node.wait().success(), "the script failed after {steps} steps");
    steps
}

/// Waits for the name of the step that follows `done` others. `None` if the script ends first.
fn next_step(node: &mut Process, done: usize) -> Option<String> {
    until("the next step of the script", || {
        let has_ended = node.ended().is_some();
        let printed = node.printed();
        let mut names = printed.split_inclusive('\n').filter_map(|line| line.strip_circumfix("ok ", '\n'));
        let name = names.nth(done).map(String::from);
        (name.is_some() || has_ended).then_some(name)
    })
}

#[test]
fn the_page_shows_the_status_on_a_desk_and_on_a_phone() {
    let Some(chromium) = browser() else { return };
    let appliance = Appliance::start();
    assert_eq!(drive(chromium, "appliance", (&appliance.url(), appliance.sluice.id()), |_| ()), 13);
}

#[test]
fn the_page_marks_a_reader_that_loses_records() {
    const CAPACITY: u64 = 1_024;
    let Some(chromium) = browser() else { return };
    let (ring, copy, source, control) = (Shm::new("page-source"), Shm::new("page-read"), tcp_address(), tcp_address());
    let settings = RingSettings { capacity: CAPACITY, readers_max: Some(4), ..RingSettings::default() };
    let mut producer = RingProducer::<Tick>::create(&ring, &settings).expect("makes the ring");
    let _server = serve(&ring, &source, &[]);
    let (folder, cpu) = (tempfile::tempdir().expect("a directory"), sluice::internal::sys::process::cpu::allowed()[0]);
    let section = support::control(&format!("listen = \"{control}\""));
    let text = format!(
        "core = [{{ name = \"one\", cpu = {cpu} }}]\n\
         [[ring.mirror]]\nname = \"book\"\ncore = \"one\"\nsource = \"{source}\"\nring = \"{}\"\nfrom = \"oldest\"\nreconnect = \"10ms\"\n\
         {section}",
        copy.text()
    );
    let config = folder.path().join("mirror.toml");
    std::fs::write(&config, text).expect("writable");
    let mirror = Process::sluice(&["run", config.to_str().expect("text")]);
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
    let steps = drive(chromium, "reader", (&format!("http://{control}/"), mirror.id()), |step| {
        if step == "keeps up" {
            (0..4).for_each(|_| push_quarter());
        }
    });
    assert_eq!(steps, 2);
}

/// Writes a trading day of five channels, with gaps in two of them.
fn write_day(path: &Path) {
    const OPEN_NS: i64 = 1_710_509_400_000_000_000;
    let settings = SyncSettings { block_bytes: 8192, segment_bytes: 64 << 10, ..SyncSettings::default() };
    let mut store = SyncStore::create(path, settings).expect("a store");
    (0..5).for_each(|id| store.stream_begin_key(StreamId(id), &format!("moldudp64/CHANNEL-0{id}/r0")));
    for (minute, id) in (0..=390).flat_map(|minute| (0..5).map(move |id| (minute, id))) {
        let meta = RecordMeta::message(StreamId(id), Side::A, minute + 1, OPEN_NS + minute as i64 * 60_000_000_000);
        let stored = match (id, minute) {
            (1, 45) | (3, 45 | 130) => {
                store.append(&RecordMeta { kind: RecordKind::Gap, ..meta }, &meta.sequence.to_le_bytes())
            }
            _ => store.append(&meta, &[0; 400]),
        };
        stored.expect("stored");
    }
    let end = Some(Point { next: 392, at_ns: OPEN_NS + 390 * 60_000_000_000 });
    (0..5).for_each(|id| store.notes().mark(&format!("moldudp64/CHANNEL-0{id}/r0"), Marks { end, ..Marks::default() }));
    store.close().expect("closed");
}

#[test]
fn the_page_of_a_store_draws_a_bar_for_each_channel() {
    let Some(chromium) = browser() else { return };
    let (folder, address) = (tempfile::tempdir().expect("a directory"), tcp_address());
    write_day(folder.path());
    std::fs::remove_file(&Reader::open(folder.path()).expect("a store").segments()[10].path).expect("there");
    let server = Process::sluice(&["store", "serve", folder.path().to_str().expect("text"), "--listen", &address]);
    until("the server answers", || get(address.parse().ok()?, "/").ok());
    assert_eq!(drive(chromium, "store", (&format!("http://{address}/"), server.id()), |_| ()), 3);
}
