//! Rings between processes: sleepers that must wake, and kill -9 of producers and readers at any moment.
//!
//! The other process is this test binary again, told by an environment variable to play a part.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::ring::raw::RawReader;
use sluice::internal::ring::{
    BlobConsumer, BlobProducer, ConsumerSettings, Received, RingConsumer, RingProducer, RingSettings, StartAt, Wait,
};
use sluice::internal::sync::wakeup::Barrier;
use sluice::internal::sys::futex;

use crate::support::Process;
use crate::support::ring::lines::{Line, line, sleeper, small, woken};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{BOUND, Deadline, until_ok, wait};

/// The part that a process plays, and its paths and numbers.
const PART: &str = "SLUICE_RING_PART";

/// Tells the test binary that `command` runs to play a part.
fn with_part<'a>(command: &'a mut Command, part: &str, words: &[&str]) -> &'a mut Command {
    command.args(["--exact", "ring::processes::plays_its_part", "--nocapture"]);
    command.env(PART, [&[part], words].concat().join(" ")).stdin(Stdio::null())
}

fn start(part: &str, words: &[&str]) -> Process {
    Process::start(with_part(&mut Command::new(std::env::current_exe().expect("a test binary")), part, words))
}

/// The same in a PID namespace of its own, where it is process 1; `None` where the host forbids it.
fn start_in_namespace(part: &str, words: &[&str]) -> Option<Process> {
    let unshare = ["--user", "--map-root-user", "--pid", "--fork", "--kill-child"];
    let allowed = Command::new("unshare").args(unshare).arg("true").stderr(Stdio::null()).status();
    if !allowed.is_ok_and(|status| status.success()) {
        crate::support::skip("no PID namespace for this user (unshare --user --pid)", false);
        return None;
    }

    let mut command = Command::new("unshare");
    command.args(unshare).arg(std::env::current_exe().expect("a test binary"));
    Some(Process::start(with_part(&mut command, part, words)))
}

/// Not a test by itself: the other process of the tests below.
#[test]
fn plays_its_part() {
    let Ok(words) = std::env::var(PART) else { return };
    let words: Vec<&str> = words.split(' ').collect();
    let number = |index: usize| words[index].parse::<u64>().expect("a number");
    let path = |index: usize| PathBuf::from(words[index]);
    match words[0] {
        "answer" => answer(&path(1), &path(2), number(3)),
        "produce" => produce(&path(1), &path(2), number(3)),
        "read" => read_for_ever(&path(1)),
        "sleep" => sleep_for_ever(&path(1)),
        "read-only" => read_without_leave(&path(1), &path(2)),
        other => panic!("no part {other}"),
    }
}

/// Whether the parent is still there.
fn orphaned(parent: u64) -> bool {
    std::os::unix::process::parent_id() != parent as u32
}

fn open(path: &Path, start: StartAt) -> RingConsumer<Line> {
    until_ok("a ring", || RingConsumer::open(path, start, &ConsumerSettings::default()))
}

/// Pushes one record for each that comes, after a moment of random length: it meets the sleeper at every step of its sleep.
fn answer(asks: &Path, answers: &Path, parent: u64) {
    let mut random = Pcg64Mcg::seed_from_u64(parent);
    let mut answers = RingProducer::<Line>::create(answers, &small(8)).expect("made");
    let mut asks = open(asks, StartAt::Oldest);
    while !orphaned(parent) {
        if asks
            .recv(Wait::Backoff, Duration::from_millis(100))
            .is_ok_and(|asked| matches!(asked, Received::Record { .. }))
        {
            for _ in 0..random.random_range(0..3_000) {
                std::hint::spin_loop();
            }
            answers.push(&line(answers.sequence() + 1));
        }
    }
}

#[test]
#[ignore = "slow"]
fn no_wake_is_lost_between_processes() {
    let (asks, answers) = (Shm::new("futex-asks"), Shm::new("futex-answers"));
    let mut asking = RingProducer::<Line>::create(&asks, &small(8)).expect("made");
    if asking.barrier() != Barrier::Sleeper {
        // Then the producer's own fence would be what is tested, and the model does that.
        crate::support::skip("membarrier(GLOBAL_EXPEDITED) is not to be had here", false);
        return;
    }
    let parent = std::process::id().to_string();
    let _answering = start("answer", &[asks.to_str().expect("text"), answers.to_str().expect("text"), &parent]);
    open(&answers, StartAt::Oldest);
    let reader = RawReader::open(&answers, true).expect("a ring");
    let word = reader.futex().expect("opened to sleep");
    let begun = Instant::now();
    let (mut sequence, mut slept) = (0, 0);
    while begun.elapsed() < Duration::from_secs(2) {
        sequence = asking.push(&line(sequence + 1));
        while reader.head() < sequence {
            if let Some(value) = reader.announce(sequence) {
                let asleep = Instant::now();
                futex::wait(word, value, BOUND);
                reader.withdraw();
                assert!(asleep.elapsed() < BOUND / 2, "the wake for record {sequence} was lost");
                slept += 1;
            }
        }
    }
    println!("{sequence} round trips, {slept} sleeps");
    assert!(slept > 0, "no reader slept in {sequence} round trips");
}

/// Writes a ring of records and one of blobs as fast as it can, for ever.
fn produce(records: &Path, blobs: &Path, parent: u64) {
    let heartbeat = RingSettings { heartbeat: true, ..small(16) };
    let mut records = RingProducer::<Line>::create(records, &heartbeat).expect("made");
    let mut blobs = BlobProducer::<u64>::create(blobs, &small(16), 2048).expect("made");
    while !orphaned(parent) {
        for _ in 0..1_000 {
            let sequence = records.push(&line(records.sequence() + 1));
            let words = [sequence; 40];
            let length = 8 * (1 + sequence as usize % 40);
            blobs.push(&sequence, 0, &zerocopy::IntoBytes::as_bytes(&words)[..length]).expect("short");
        }
        std::thread::sleep(Duration::from_micros(200));
    }
}

/// Reads whole records of one life after the other, until `lives` producers were killed.
#[test]
fn producers_are_killed_at_any_moment() {
    const LIVES: usize = 6;
    let seed = u64::from(std::process::id());
    println!("seed {seed}");
    let mut random = Pcg64Mcg::seed_from_u64(seed);
    let (records, blobs) = (Shm::new("kill-records"), Shm::new("kill-blobs"));
    let parent = std::process::id().to_string();
    let words = [records.to_str().expect("text"), blobs.to_str().expect("text"), parent.as_str()];
    let mut part = Some(start("produce", &words));
    open(&records, StartAt::Oldest);
    let follow = ConsumerSettings { follow: true, ..ConsumerSettings::default() };
    let mut reader = RingConsumer::<Line>::open(&records, StartAt::Oldest, &follow).expect("a ring");
    let mut blob_reader = until_ok("the blobs' ring", || BlobConsumer::<u64>::open(&blobs, StartAt::Oldest, &follow));
    let mut incarnations = vec![reader.incarnation()];
    for life in 0..LIVES {
        let kill_at = Instant::now() + Duration::from_millis(random.random_range(1..60));
        let (deadline, mut killed) = (Deadline::new(), false);
        let (mut last, mut died) = (0, false);
        loop {
            if !killed && Instant::now() >= kill_at {
                part.take().expect("it runs").kill();
                killed = true;
            }
            match reader.recv(Wait::Futex { spins: 16 }, Duration::from_millis(5)).expect("readable") {
                Received::Record { sequence, record } => {
                    assert_eq!(record, line(sequence), "record {sequence} of life {life} is torn");
                    assert!(sequence > last, "{sequence} after {last} in life {life}");
                    last = sequence;
                }
                Received::Died => {
                    assert!(killed, "it dies only when killed");
                    assert!(!std::mem::replace(&mut died, true), "said once");
                    part = Some(start("produce", &words));
                }
                Received::Replaced { followed, incarnation } => {
                    assert!(followed && died && !incarnations.contains(&incarnation));
                    incarnations.push(incarnation);
                    break;
                }
                // A producer on a busy machine may be late with its beats, a killed one is.
                Received::Stalled | Received::Resumed | Received::TimedOut => {}
            }
            let words = |view: &sluice::internal::ring::BlobView<'_>| {
                (0..view.len() / 8).map(|at| view.word(at)).collect::<Vec<_>>()
            };
            while let Some(seen) = blob_reader.view(words) {
                if let Ok((record, words)) = seen {
                    assert!(words.iter().all(|word| *word == Some(record.meta)), "blob {} is torn", record.sequence);
                    assert_eq!(record.meta, record.sequence);
                }
                if !killed {
                    break;
                }
            }
            deadline.check(format_args!("a successor in life {life}"));
        }
        let mut out = Vec::new();
        let mut next = || blob_reader.recv(Wait::Backoff, Duration::from_millis(5), &mut out).expect("readable");
        while !matches!(next(), Received::Replaced { followed: true, .. }) {
            deadline.check(format_args!("the blobs' reader follows in life {life}"));
        }
    }
}

/// Reads a lossless ring until it is killed.
fn read_for_ever(path: &Path) {
    let mut reader = open(path, StartAt::Head);
    loop {
        let _ = reader.recv(Wait::Backoff, Duration::from_millis(100));
    }
}

/// A lossless producer continues when one of its readers is killed, and the others lose nothing.
#[test]
fn readers_are_killed_at_any_moment() {
    let seed = u64::from(std::process::id());
    println!("seed {seed}");
    let mut random = Pcg64Mcg::seed_from_u64(seed);
    let path = Shm::new("kill-readers");
    let settings = RingSettings { lossless: true, readers_max: Some(4), ..small(64) };
    let mut producer = RingProducer::<Line>::create(&path, &settings).expect("made");
    let mut reader = open(&path, StartAt::Oldest);
    let (mut part, mut kills) = (start("read", &[path.to_str().expect("text")]), 0);
    let mut kill_at = Instant::now() + Duration::from_millis(100);
    let mut sequence = 0;
    let deadline = Deadline::new();
    while kills < 6 {
        for _ in 0..32 {
            sequence = producer.push(&line(sequence + 1));
        }
        while let Some(record) = reader.try_recv() {
            assert_eq!(record, line(reader.cursor() - 1));
        }
        if Instant::now() >= kill_at {
            part.kill();
            kills += 1;
            part = start("read", &[path.to_str().expect("text")]);
            kill_at = Instant::now() + Duration::from_millis(random.random_range(20..120));
        }
        deadline.check(format_args!("the producer is held up by the dead after {kills} kills"));
    }
    assert_eq!((reader.lapped(), reader.cursor()), (0, sequence + 1));
}

/// A ring that does not wait for readers also lists them, and frees the entries of stopped ones.
#[test]
fn a_ring_that_does_not_wait_frees_dead_readers() {
    let path = Shm::new("prune-lossy");
    let settings = RingSettings { readers_max: Some(3), ..small(64) };
    let mut producer = RingProducer::<Line>::create(&path, &settings).expect("made");
    let part = start("read", &[path.to_str().expect("text")]);
    let readers = || sluice::internal::ring::inspect::inspect(&path).expect("a ring").readers.len();
    wait("the reader comes", || readers() > 0);
    let reader = open(&path, StartAt::Oldest);
    assert!(reader.is_registered());
    assert_eq!((producer.prune_readers(), readers()), (0, 2), "both live");
    part.kill();
    assert_eq!((producer.prune_readers(), readers()), (1, 1));
}

/// A reader in another PID namespace is process 1 there: here that number always lives. Its lock tells when it is dead, and
/// that it is not while it reads.
#[test]
fn a_reader_s_death_in_another_pid_namespace_is_seen() {
    let path = Shm::new("namespace-reader");
    let settings = RingSettings { lossless: true, readers_max: Some(2), ..small(64) };
    let mut producer = RingProducer::<Line>::create(&path, &settings).expect("made");
    let registered = || std::fs::read(&*path).expect("there")[128] != 0;
    let Some(part) = start_in_namespace("read", &[path.to_str().expect("text")]) else { return };
    wait("the reader comes", registered);
    for sequence in 1..=10_000 {
        producer.push(&line(sequence));
    }
    assert_eq!(producer.prune_readers(), 0, "it lives");
    part.kill();
    for sequence in 10_001..=20_000 {
        producer.push(&line(sequence));
    }
    assert!(!registered());
}

/// A producer in another PID namespace: its death is seen here.
#[test]
fn a_producer_s_death_in_another_pid_namespace_is_seen() {
    let (records, blobs) = (Shm::new("namespace-records"), Shm::new("namespace-blobs"));
    // Process 1 of a namespace has no parent in it: number 0.
    let words = [records.to_str().expect("text"), blobs.to_str().expect("text"), "0"];
    let Some(part) = start_in_namespace("produce", &words) else { return };
    let mut reader = open(&records, StartAt::Oldest);
    for _ in 0..1_000 {
        let received = reader.recv(Wait::Futex { spins: 16 }, Duration::from_secs(1)).expect("readable");
        assert_ne!(received, Received::Died);
    }
    part.kill();
    let deadline = Deadline::new();
    while reader.recv(Wait::Futex { spins: 16 }, Duration::from_millis(5)).expect("readable") != Received::Died {
        deadline.check("its death is noticed");
    }
}

/// Sleeps on the ring for ever.
fn sleep_for_ever(path: &Path) {
    let reader = until_ok("a ring", || RawReader::open(path, true));
    while let Some(value) = reader.announce(u64::MAX - 2) {
        futex::wait(reader.futex().expect("opened to sleep"), value, BOUND);
        // Killed here at the latest: a wake for nothing.
        reader.withdraw();
    }
}

/// A reader that is killed in its sleep stays announced: the producer forgets it after a while, and not the living.
#[test]
fn a_sleeper_killed_in_its_sleep_is_forgotten() {
    let path = Shm::new("kill-sleeper");
    let mut producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    let waiting = || std::fs::read(&*path).expect("there")[56];
    let part = start("sleep", &[path.to_str().expect("text")]);
    wait("it sleeps", || waiting() > 0);
    part.kill();
    assert_eq!(waiting(), 1);
    let (deadline, killed) = (Deadline::new(), Instant::now());
    while waiting() > 0 {
        producer.push(&line(producer.sequence() + 1));
        deadline.check("it is forgotten");
        std::thread::sleep(Duration::from_micros(100));
    }
    assert!(killed.elapsed() >= Duration::from_millis(900), "not at once: it might live");
    // The living are woken as before.
    let sequence = producer.sequence() + 1;
    let asleep = sleeper(&path, sequence);
    producer.push(&line(sequence));
    woken(asleep);
}

/// The same while another reader lives and sleeps again and again: that one is woken each time, the dead one never.
#[test]
fn a_killed_sleeper_is_forgotten_and_a_running_one_is_woken() {
    let path = Shm::new("kill-beside");
    let mut producer = RingProducer::<Line>::create(&path, &small(1 << 16)).expect("made");
    let waiting = || std::fs::read(&*path).expect("there")[56];
    let part = start("sleep", &[path.to_str().expect("text")]);
    wait("it sleeps", || waiting() > 0);
    part.kill();
    let mut reader = open(&path, StartAt::Head);
    let living = std::thread::spawn(move || {
        while let Ok(Received::Record { record, .. }) = reader.recv(Wait::Futex { spins: 0 }, BOUND) {
            if record == [0; 7] {
                return true;
            }
        }
        false
    });
    let deadline = Deadline::new();
    // The dead one keeps the count above 0 for as long as it is in it.
    loop {
        producer.push(&line(producer.sequence() + 1));
        if waiting() == 0 {
            break;
        }
        deadline.check("the dead one is forgotten");
        std::thread::sleep(Duration::from_micros(200));
    }
    producer.push(&[0; 7]);
    assert!(living.join().expect("no panic"), "the living are woken");
}

/// Reads with the default settings, which would enter the registry and sleep, what it may not write.
fn read_without_leave(records: &Path, lossless: &Path) {
    let mut reader =
        RingConsumer::<Line>::open(records, StartAt::Oldest, &ConsumerSettings::default()).expect("readable");
    assert!(!reader.is_registered());
    assert_eq!(reader.try_recv(), Some(line(1)));
    let received = reader.recv(Wait::Futex { spins: 0 }, Duration::from_millis(5)).expect("no follower");
    assert_eq!(received, Received::TimedOut, "it backs off instead");
    RawReader::open(records, true).expect_err("it asked to sleep");
    let error = RingConsumer::<Line>::open(lossless, StartAt::Oldest, &ConsumerSettings::default())
        .expect_err("its producer would not wait for it");
    assert!(error.to_string().contains("change the mode"), "{error}");
}

/// By another user than the producer's, and than root, whom no mode stops.
#[test]
fn a_reader_without_write_access_can_read() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::os::unix::process::CommandExt;
    /// "nobody".
    const OTHER: u32 = 65_534;

    let (records, waiting) = (Shm::new("leave"), Shm::new("leave-lossless"));
    let settings = RingSettings { readers_max: Some(4), ..small(8) };
    let mut producer = RingProducer::<Line>::create(&records, &settings).expect("made");
    let _waiting = RingProducer::<Line>::create(&waiting, &RingSettings { lossless: true, ..settings }).expect("made");
    producer.push(&line(1));
    for path in [&records, &waiting] {
        std::fs::set_permissions(&**path, std::fs::Permissions::from_mode(0o444)).expect("ours");
    }
    let words = [records.to_str().expect("text"), waiting.to_str().expect("text")];
    if std::fs::metadata("/proc/self").expect("a /proc").uid() != 0 {
        return read_without_leave(&records, &waiting);
    }
    // By this path, the other user need not enter the target folder. That of CI is in root's cache.
    match with_part(&mut Command::new("/proc/self/exe"), "read-only", &words)
        .current_dir("/")
        .uid(OTHER)
        .gid(OTHER)
        .output()
    {
        Ok(output) => assert!(output.status.success(), "{output:?}"),
        Err(error) => crate::support::skip(&format!("user {OTHER} cannot run this test: {error}"), false),
    }
}
