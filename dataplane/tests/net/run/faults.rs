//! Everything at once in one process (capture, store, ring, serve, ledgers), under load, with what can happen to it; afterwards every
//! residue is 0, what was durable is there, and memory and descriptors are what they were.
//!
//! The clock is not stepped here: `clock_step` does that, for its process alone.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use sluice::internal::sys::clock;

use crate::appliance::{
    Config, Publisher, Run, check_store, done, emitted, get, number, output, queues, stored, streams, workspace,
};
use crate::capture::job::SmallDisk;
use crate::support::Process;
use crate::support::command::tied_in;
use crate::support::netns::{self, Raw, Veth, ip};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{until, until_ok};

/// Segments a second on each side: every fault below lasts for hundreds of them.
const SEGMENTS_PER_SECOND: u64 = 2_000;
/// Bytes of each message's body.
const BODY_BYTES: usize = 120;
const MIRRORED: &str = "127.0.0.1:7400";
const LEDGERS: &str = "127.0.0.1:8462";
/// How much memory may come in the second half of a run that does the same as the first: a kept ledger's pages, a table that doubles.
const GROWTH_KIB_MAX: u64 = 24 << 10;

/// Descriptors that may differ between two looks: a segment more or less is open, a client of the control server is just there. What
/// each round closes is 72 connections.
const DESCRIPTORS_MORE_MAX: usize = 8;

/// What is in the process beside capture and store.
fn sections(ring: &Shm) -> String {
    format!(
        "[[ring.serve]]\nname = \"deep\"\ncore = \"work\"\nring = \"{}\"\nbind = \"{MIRRORED}\"\n\
         [ledger.serve]\ncore = \"work\"\nlisten = \"{LEDGERS}\"\nsource = \"synthetic\"\nsynthetic_size = \"64KiB\"\n\
         synthetic_interval = \"50ms\"\nemit_window = \"5ms\"\nretention = 40\ndata_dir = \"ledgers\"\nspin = \"never\"\n",
        ring.text()
    )
}

/// Ends the load, also when a test fails: its scope waits for it.
pub struct Load<'a>(pub &'a AtomicBool);

impl Drop for Load<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends the same segments, of one message of `body_bytes` each, into both sides until the test stops it.
pub fn load(session: u32, sides: [&Veth; 2], body_bytes: usize, stop: &AtomicBool, sent: &AtomicU64) {
    let senders = sides.map(|side| Raw::sender(&side.outside));
    let mut publisher = Publisher::new(session, body_bytes);
    let start = clock::monotonic_ns();
    while !stop.load(Ordering::Relaxed) {
        let due = (clock::monotonic_ns() - start) as u64 * SEGMENTS_PER_SECOND / 1_000_000_000;
        // After a pause of this program what is due comes bounded, not all at once.
        for _ in 0..(due.saturating_sub(sent.load(Ordering::Relaxed))).min(64) {
            let frame = publisher.frame(1);
            // A link that is down takes nothing: that is the fault.
            let _ = senders.each_ref().map(|sender| sender.try_send(&frame));
            sent.fetch_add(1, Ordering::Relaxed);
        }
        clock::sleep(Duration::from_micros(500));
    }
}

fn descriptors(process: u32) -> usize {
    std::fs::read_dir(format!("/proc/{process}/fd")).expect("it runs").count()
}

fn resident_kib(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the field");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

/// Readers come and are killed in the middle of what they get; some never say a word.
fn churn(directory: &Path, copy: &Shm) {
    let mirror = format!("ring mirror {MIRRORED} {} --from oldest", copy.text());
    let follow = format!("ledger follow ws://{LEDGERS} --start 1");
    for _ in 0..4 {
        let others = [&mirror, &follow]
            .map(|line| Process::start(&mut tied_in(directory, &Vec::from_iter(line.split_whitespace()))));
        let silent: Vec<TcpStream> =
            [MIRRORED, LEDGERS].iter().flat_map(|to| (0..8).filter_map(move |_| TcpStream::connect(to).ok())).collect();
        clock::sleep(Duration::from_millis(250));
        drop(others);
        drop(silent);
    }
}

/// Everything that may happen, once.
fn faults(run: &Run, directory: &Path, side: &Veth, copy: &Shm) {
    churn(directory, copy);
    run.halt();
    clock::sleep(Duration::from_millis(700));
    run.signal(Signal::SIGCONT);
    let before = emitted(&run.status());
    run.until("it continues after the stop", |status| emitted(status) > before);
    ip(&format!("link set {} down", side.inside));
    clock::sleep(Duration::from_millis(300));
    side.plug_in();
    let received = queues(&run.status(), &side.inside, "received");
    run.until("the side comes back", |status| queues(status, &side.inside, "received") > received);
}

/// Counts its descriptors after the closed connections are gone.
fn idle_descriptors(run: &Run) -> usize {
    until("descriptors are given back", || {
        let now = descriptors(run.id());
        clock::sleep(Duration::from_millis(200));
        (now == descriptors(run.id())).then_some(now)
    })
}

/// The table's rows that are not in balance and do not come into it while nothing is sent.
fn residue(status: &Value) -> u64 {
    status["capture"]["residue"].as_u64().expect("a number")
}

/// So many rounds of faults under load; resident KiB and descriptors after each.
fn rounds_of_faults(
    run: &Run,
    directory: &Path,
    sides: [&Veth; 2],
    copy: &Shm,
    rounds: usize,
) -> (Vec<u64>, Vec<usize>) {
    let (stop, sent) = (AtomicBool::new(false), AtomicU64::new(0));
    let (mut resident, mut open) = (Vec::new(), Vec::new());
    std::thread::scope(|scope| {
        // Frames leave through this namespace's interfaces: the thread is made in it.
        let _load = Load(&stop);
        scope.spawn(|| load(7, sides, BODY_BYTES, &stop, &sent));
        run.until("messages come", |status| emitted(status) > 1_000);
        for round in 0..rounds {
            faults(run, directory, sides[0], copy);
            open.push(idle_descriptors(run));
            resident.push(resident_kib(run.id()));
            eprintln!("round {round}: {} KiB resident, {} descriptors", resident[round], open[round]);
        }
    });
    eprintln!("{} segments a side", sent.load(Ordering::Relaxed));
    (resident, open)
}

/// Starts a mirror from the oldest record, and waits until `copy` has the head of `ring`.
///
/// That head moves without messages too: the feed repeats the keys of its streams, and marks silent sides as down. So each look
/// reads both heads.
fn complete_mirror(run: &Run, directory: &Path, ring: &Shm, copy: &Shm) -> Process {
    let mut command = tied_in(directory, &["ring", "mirror", MIRRORED, copy.text(), "--from", "oldest"]);
    let mut mirror = Process::start(command.env("SLUICE_LOG", "debug"));
    let stat = |ring: &Shm| -> Value {
        serde_json::from_slice(&output(directory, &["ring", "stat", ring.text(), "--json"]).stdout).unwrap_or_default()
    };
    until_ok("the last mirror has the head of the ring", || {
        // The copy comes first, so equal heads mean that it lacked nothing.
        let (copied, published) = (stat(copy), stat(ring));
        let head = published["head"].as_u64().expect("the ring is there");
        if copied["head"] == head {
            return Ok(());
        }
        let seen = format!("copy: {copied}\nring: {published}\nstatus of the server: {}", run.status());
        assert!(mirror.ended().is_none(), "the last mirror has ended\n{seen}");
        Err(seen)
    });
    mirror
}

#[test]
fn under_load_and_faults_nothing_is_lost_uncounted_and_nothing_leaks() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        let (ring, copy, last) = (Shm::new("faults"), Shm::new("faults-m"), Shm::new("faults-l"));
        let control = sections(&ring);
        let config = Config {
            sides: vec![&a.inside, &b.inside],
            feed: &format!("link = 1024\nhold = \"200ms\"\npublish = \"{}\"", ring.text()),
            store: "segment = \"4MiB\"\nretain = \"64MiB\"",
            control: &control,
            ..Config::default()
        };
        let run = Run::start(directory, &config);
        let (resident, open) = rounds_of_faults(&run, directory, [&a, &b], &copy, 3);
        assert!(open[2] <= open[1] + DESCRIPTORS_MORE_MAX, "descriptors after each round: {open:?}");
        assert!(resident[2] <= resident[1] + GROWTH_KIB_MAX, "KiB after each round: {resident:?}");
        // The balance also holds while messages wait behind a gap.
        let waits = |status: &Value| streams(status).iter().any(|stream| number(stream, "held") > 0);
        run.until("what is in flight arrives", |status| residue(status) == 0 && !waits(status));
        let mirror = complete_mirror(&run, directory, &ring, &last);
        let status = run.status();
        let latest = status["ledger"]["latest"].as_u64().expect("ledgers were served");
        let follow = format!("ledger follow ws://{LEDGERS} --start {latest} --end {}", latest + 20);
        done(directory, &follow.split_whitespace().collect::<Vec<_>>());
        drop(mirror);
        let report = run.stop();
        check_store(&report, directory);
        done(directory, &["store", "verify", "store"]);
        let lost: u64 = streams(&report).iter().map(|stream| number(stream, "gap")).sum();
        eprintln!("lost on both sides: {lost}");
        assert!(emitted(&report) > 5_000, "{}", emitted(&report));
    });
}

#[test]
fn durable_records_survive_a_kill_and_the_next_start_continues() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        let ring = Shm::new("kills");
        let control = sections(&ring);
        let feed = format!("link = 1024\nhold = \"200ms\"\npublish = \"{}\"", ring.text());
        let config = Config {
            sides: vec![&a.inside, &b.inside],
            feed: &feed,
            store: "segment = \"4MiB\"\nfsync = \"block\"\nflush = \"50ms\"",
            control: &control,
            ..Config::default()
        };
        let mut durable = 0;
        for round in 0..3 {
            let run = Run::start(directory, &config);
            let (stop, sent) = (AtomicBool::new(false), AtomicU64::new(0));
            let mut last = 0;
            std::thread::scope(|scope| {
                let _load = Load(&stop);
                scope.spawn(|| load(10 + round, [&a, &b], BODY_BYTES, &stop, &sent));
                let enough = |status: &Value| {
                    status["stores"][0]["stored"].as_u64().expect("a count") > 800
                        && status["ledger"]["durable"].as_u64().expect("a sequence") > 0
                };
                let status = run.until("messages and a ledger are on the disk", enough);
                // With fsync = "block" what is stored is durable.
                durable += status["stores"][0]["stored"].as_u64().expect("a count");
                last = status["ledger"]["durable"].as_u64().expect("a sequence");
                run.process.kill();
            });
            // The next start generates its ledgers again, and deletes these.
            let dump = format!("dump-{round}");
            done(directory, &["ledger", "export", "ledgers", "--out", &dump]);
            let kept = directory.join(&dump).join(format!("ledger-{last}.xdr"));
            assert!(kept.exists(), "round {round}: ledger {last} was durable");
            let verified = output(directory, &["store", "verify", "store"]);
            assert!(matches!(verified.status.code(), Some(0 | 3)), "{}", String::from_utf8_lossy(&verified.stderr));
        }
        // The last one seals what the kills left, and ends well.
        let run = Run::start(directory, &config);
        run.until("it captures", |status| status["capture"]["residue"] == 0);
        run.stop();
        done(directory, &["store", "verify", "store"]);
        let found: usize = stored(directory, "store").values().map(std::collections::BTreeMap::len).sum();
        assert!(found as u64 >= durable, "{found} messages by a re-read, {durable} were durable");
    });
}

/// Takes all the room that a disk has.
fn fill(filler: &Path) {
    let mut file = std::fs::File::create(filler).expect("a name");
    while file.write_all(&[1; 16 << 10]).is_ok() {}
}

/// One full disk under load: writes to it fail, everything else continues, and all writing resumes with free space.
fn full_and_free_again(run: &Run, disk: &Path) {
    let store = |status: &Value, name: &str| status["stores"][0][name].as_u64().expect("a count");
    let no_space = |status: &Value| status["stores"][0]["lost_by_cause"]["no_space"].as_u64().expect("a count");
    let ledger = |status: &Value, name: &str| status["ledger"][name].as_u64().expect("a count");
    let before = run.status();
    let filler = disk.join("filler");
    fill(&filler);
    let full = run.until("store and ledgers find no room", |status| {
        // What ledger retention gives up of its own is taken too.
        fill(&disk.join("more"));
        no_space(status) > no_space(&before) + 200 && ledger(status, "no_space") > ledger(&before, "no_space")
    });
    assert!(get("/readyz").is_ok(), "the rest continues");
    let given_out = emitted(&full);
    run.until("the feed continues without the disk", |status| emitted(status) > given_out + 500);
    std::fs::remove_file(&filler).expect("there");
    std::fs::remove_file(disk.join("more")).expect("there");
    run.until("writing continues", |status| {
        store(status, "stored") > store(&full, "stored") + 500
            && status["stores"][0]["full"] == false
            && ledger(status, "durable") > ledger(&full, "latest")
    });
}

#[test]
fn a_full_disk_under_load_loses_only_the_reported_messages_and_all_jobs_continue() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let [disk, store, ledgers] = ["disk", "store", "ledgers"].map(|name| directory.join(name));
        [&disk, &store, &ledgers].into_iter().for_each(|path| std::fs::create_dir(path).expect("writable"));
        let mut mounted = SmallDisk::new(&disk, 48);
        mounted.also_at("store", &store);
        mounted.also_at("ledgers", &ledgers);
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        let ring = Shm::new("full");
        let control = sections(&ring);
        let config = Config {
            sides: vec![&a.inside, &b.inside],
            feed: &format!("link = 1024\nhold = \"200ms\"\npublish = \"{}\"", ring.text()),
            store: "segment = \"512KiB\"\nblock = \"128KiB\"\nblocks_in_flight = 16\nflush = \"50ms\"\nfsync = \"block\"",
            control: &control,
            ..Config::default()
        };
        let run = Run::start(directory, &config);
        let (stop, sent) = (AtomicBool::new(false), AtomicU64::new(0));
        let (mut resident, mut open) = (Vec::new(), Vec::new());
        std::thread::scope(|scope| {
            let _load = Load(&stop);
            scope.spawn(|| load(7, [&a, &b], 1_000, &stop, &sent));
            run.until("everything is on the disk", |status| {
                status["stores"][0]["stored"].as_u64() > Some(1_000) && status["ledger"]["durable"].as_u64() > Some(0)
            });
            for _ in 0..2 {
                full_and_free_again(&run, &disk);
                open.push(idle_descriptors(&run));
                resident.push(resident_kib(run.id()));
            }
        });
        eprintln!("{} segments a side; resident KiB {resident:?}, descriptors {open:?}", sent.load(Ordering::Relaxed));
        assert!(open[1] <= open[0] + DESCRIPTORS_MORE_MAX, "descriptors after each full disk: {open:?}");
        assert!(resident[1] <= resident[0] + GROWTH_KIB_MAX, "KiB after each full disk: {resident:?}");
        // No ledger is durable while retention has passed the last sync.
        let has_durable = |status: &Value| status["ledger"]["durable"].as_u64() > Some(0);
        let status = run.until("what is in flight arrives", |status| residue(status) == 0 && has_durable(status));
        let durable = status["ledger"]["durable"].as_u64().expect("a sequence");
        let report = run.stop();
        check_store(&report, directory);
        let verified = crate::appliance::output(directory, &["store", "verify", "store"]);
        assert_eq!(verified.status.code(), Some(3), "the store lacks records");
        done(directory, &["ledger", "export", "ledgers", "--out", "dump"]);
        // Retention keeps two seconds of ledgers, so on a busy host it can pass that one before the stop.
        let durable = durable.max(report["ledger"]["oldest"].as_u64().expect("a sequence"));
        let kept = directory.join(format!("dump/ledger-{durable}.xdr"));
        assert!(kept.exists(), "ledger {durable} was durable");
    });
}

/// Rounds of the soak, and those before the line is fitted: caches, tables and the allocator's arenas fill in them.
const SOAK_ROUNDS: usize = 120;
const SOAK_WARM_UP: usize = 20;
/// Most that a round may add: 72 connections come and go in each, so that a kilobyte that stays of each would be above it. The
/// heap is in huge pages, and grows by 2 MiB whenever one is touched for the first time: that alone tilts the line through a
/// hundred rounds by at most 1.5 x 2 MiB / 100, 31 KiB. (Over 28 rounds one or two such pages made 40 and 61 KiB a round; over
/// a hundred without one it was below 1.)
const SOAK_KIB_A_ROUND_MAX: f64 = 64.0;

/// The slope of the line through these at 0, 1, 2, … by least squares.
fn slope(values: &[u64]) -> f64 {
    let mean = |numbers: &mut dyn Iterator<Item = f64>| numbers.sum::<f64>() / values.len() as f64;
    let (x, y) = (mean(&mut (0..values.len()).map(|at| at as f64)), mean(&mut values.iter().map(|&v| v as f64)));
    let from_means = || values.iter().enumerate().map(|(at, &value)| (at as f64 - x, value as f64 - y));
    from_means().map(|(x, y)| x * y).sum::<f64>() / from_means().map(|(x, _)| x * x).sum::<f64>()
}

#[test]
fn a_line_is_fitted() {
    assert_eq!(slope(&[5, 7, 9, 11]), 2.0);
    assert_eq!(slope(&[4, 1, 1, 4]), 0.0);
    assert!((slope(&[10, 9, 7, 6]) + 1.4).abs() < 1e-9);
}

#[test]
#[ignore = "six minutes: cargo xtask deep soak"]
fn soak_memory_and_descriptors_stay_flat_over_many_rounds() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        let (ring, copy) = (Shm::new("soak"), Shm::new("soak-m"));
        let control = sections(&ring);
        let config = Config {
            sides: vec![&a.inside, &b.inside],
            feed: &format!("link = 1024\nhold = \"200ms\"\npublish = \"{}\"", ring.text()),
            store: "segment = \"4MiB\"\nretain = \"64MiB\"",
            control: &control,
            ..Config::default()
        };
        let run = Run::start(directory, &config);
        let (resident, open) = rounds_of_faults(&run, directory, [&a, &b], &copy, SOAK_ROUNDS);
        let (grows, most) = (slope(&resident[SOAK_WARM_UP..]), open[SOAK_WARM_UP..].iter().max().expect("rounds"));
        eprintln!("{grows:.1} KiB a round over {} rounds", SOAK_ROUNDS - SOAK_WARM_UP);
        assert!(grows <= SOAK_KIB_A_ROUND_MAX, "{grows:.1} KiB a round: {resident:?}");
        assert!(*most <= open[SOAK_WARM_UP] + DESCRIPTORS_MORE_MAX, "descriptors after each round: {open:?}");
        run.until("what is in flight arrives", |status| residue(status) == 0);
        run.stop();
    });
}
