//! No rule can lose a packet. Random days go through the program into a store, once with the right description and once with a wrong one.
//!
//! `SLUICE_SEEDS` sets how many seeds run; `SLUICE_SEED` replays one.

mod publisher;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::store::{QueryResult, Reader, Select};

use self::publisher::{Family, Id, MARKER, day};
use crate::support::command::{sluice_in, text};
use crate::support::frames::Udp;

/// One batch for each mistake.
/// Without a number of seeds, one batch runs for each mistake, with only so many of its seeds.
const SEEDS_OF_A_MISTAKE: u32 = 4;
/// Seeds that share a process and a description. Each has its own port, and its own five minutes.
const BATCH: u32 = 50;
/// Batches at the same time. A process mostly waits for its start and its end.
const WORKERS: usize = 6;
const DAY_NS: i64 = 300_000_000_000;
const START_NS: i64 = 1_767_600_000_000_000_000;

/// Keys of a `[[protocol]]`, and values that are wrong. An empty value leaves the key out.
///
/// No header is longer than the real one: a store does not keep what a description calls the header.
const MISTAKES: [&[(&str, &str)]; 24] = [
    &[("order", "\"big\"")],
    &[("sequence", "\"u8@4\"")],
    &[("sequence", "\"u16@5\"")],
    &[("sequence", "\"u32@18\"")],
    &[("sequence", "\"u64@8\"")],
    &[("sequence", "\"u64@4\"")],
    &[("count", "")],
    &[("count", "\"u8@2\"")],
    &[("count", "\"u8@3[0..0]\""), ("length", "")],
    &[("count", "\"u8@4\""), ("messages", "")],
    &[("messages", "")],
    &[("messages", "\"u16@0 +2\"")],
    &[("header", "22"), ("messages", "")],
    &[("length", "\"u8@3 +40\""), ("messages", "")],
    &[("heartbeat", "\"u8@3 = 1\"")],
    &[("end", "\"u8@4 & 3\"")],
    &[("reset", "\"u8@4 & 8\"")],
    &[("reset", ""), ("time", ""), ("session", "")],
    &[("skip", "\"u8@3 = 2\"")],
    &[("time", "\"u32@4 s\"")],
    &[("time", "\"u16@0 ms\"")],
    &[("session", "\"u8@4\"")],
    &[("session", "\"u32@4\"")],
    &[("channel", "\"u8@3\"")],
];

fn family(batch: u32) -> Family {
    Family { timed: batch & 1 != 0, sessions: batch & 2 != 0, marks: batch & 4 != 0 }
}

fn description(family: Family, mistakes: &[(&str, &str)]) -> String {
    let right = [
        ("order", "\"little\"", true),
        ("header", "24", true),
        ("length", "\"u16@0\"", true),
        ("count", "\"u8@3\"", true),
        ("sequence", "\"u32@4\"", true),
        ("messages", "\"u16@0\"", true),
        ("time", "\"u64@8 ns\"", family.timed),
        ("session", "\"u16@16\"", family.sessions),
        ("end", "\"u8@2 & 2\"", family.sessions),
        ("reset", "\"u8@2 & 1\"", family.marks),
    ];
    let mut keys: BTreeMap<&str, &str> = right.iter().filter(|key| key.2).map(|key| (key.0, key.1)).collect();
    keys.extend(mistakes.iter().copied());
    keys.iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| format!("{key} = {value}\n")).collect()
}

/// Writes the captures of both sides. Returns the messages in them.
fn write_sides(folder: &Path, seeds: &[u32], family: Family) -> BTreeSet<Id> {
    let mut files = [0; 2].map(|_| [0xa1b2_3c4d, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat());
    let mut sent = BTreeSet::new();
    for &seed in seeds {
        let sides = day(seed, family, START_NS + i64::from(seed % BATCH) * DAY_NS);
        for ((side, file), deliveries) in (1..).zip(&mut files).zip(sides) {
            for delivery in deliveries {
                let frame = Udp::to(Ipv4Addr::new(239, 1, 1, side), port(seed), &delivery.payload).frame();
                let (at_ns, bytes) = (delivery.at_ns, frame.len() as u32);
                file.extend(
                    [(at_ns / 1_000_000_000) as u32, (at_ns % 1_000_000_000) as u32, bytes, bytes]
                        .map(u32::to_le_bytes)
                        .concat(),
                );
                file.extend(frame);
                sent.extend(delivery.ids);
            }
        }
    }
    for (name, file) in ["1.pcap", "2.pcap"].iter().zip(files) {
        std::fs::write(folder.join(name), file).expect("room");
    }
    sent
}

fn port(seed: u32) -> u16 {
    20_000 + (seed % BATCH) as u16
}

/// What a store has.
#[derive(Default)]
struct Stored {
    /// For each message, the keys of the streams that have all its bytes.
    messages: BTreeMap<Id, Vec<String>>,
    unplaced: u64,
    exit: Option<i32>,
}

/// Runs the program over the captures, and reads its store.
fn store(folder: &Path, seeds: &[u32], description: &str) -> Stored {
    let side = |side: u8| {
        let groups: Vec<String> = seeds.iter().map(|&seed| format!("239.1.1.{side}:{}", port(seed))).collect();
        format!(
            "[[feed.side]]\nname = \"{side}\"\nsource = \"file\"\nfile = \"{side}.pcap\"\ncore = \"all\"\ngroups = {groups:?}\n"
        )
    };
    let cpus = sluice::internal::sys::process::cpu::allowed();
    let cpu = cpus[(seeds[0] / BATCH) as usize % cpus.len()];
    let control = crate::support::control("listen = \"127.0.0.1:0\"");
    let config = format!(
        "{control}[[core]]\nname = \"all\"\ncpu = {cpu}\n[[protocol]]\nname = \"own\"\n{description}\
         [[store]]\nname = \"main\"\npath = \"store\"\ncore = \"all\"\nsegment = \"16MiB\"\n\
         [[feed]]\nname = \"day\"\nprotocol = \"own\"\ncore = \"all\"\nstore = \"main\"\nfingerprints = 0\n{}{}",
        side(1),
        side(2)
    );
    std::fs::write(folder.join("run.toml"), config).expect("room");
    let output = sluice_in(folder, &["run", "run.toml"]);
    let mut stored = Stored { exit: output.status.code(), ..Stored::default() };
    // 3: packets are unplaced for a fault. 6: no packet fits the description.
    assert!(matches!(stored.exit, Some(0 | 3 | 6)), "seeds from {}:\n{description}{}", seeds[0], text(&output.stderr));
    let mut reader = Reader::open(&folder.join("store")).expect("a store");
    for (stream, info) in reader.streams().to_vec().into_iter().enumerate() {
        stored.unplaced += if info.key.starts_with("unplaced/") { info.data_records } else { 0 };
        let mut query = reader.query(Select::Sequence { stream, first: 0, last: u64::MAX });
        while let Some(result) = query.step().expect("readable") {
            let QueryResult::Record(found) = result else { panic!("{}: {result:?}", info.key) };
            let marked = (0..found.body.len()).filter(|&at| found.body[at] == MARKER[0]);
            // The bytes of a seed can look like a marker.
            for id in marked.filter_map(|at| Id::read(&found.body[at..])).filter(|id| seeds.contains(&id.seed)) {
                stored.messages.entry(id).or_default().push(info.key.clone());
            }
        }
    }
    std::fs::remove_dir_all(folder.join("store")).expect("removable");
    stored
}

/// The seeds in which a message is unplaced, is stored twice, or shares its stream with those of another run.
fn untidy(stored: &Stored) -> BTreeSet<u32> {
    let (mut runs, mut seeds) = (BTreeMap::new(), BTreeSet::new());
    for (id, keys) in &stored.messages {
        let is_alone =
            id.run == Id::EVERY_RUN || (keys.len() == 1 && *runs.entry(&keys[0]).or_insert(id.run) == id.run);
        if !is_alone || keys.iter().any(|key| key.starts_with("unplaced/")) {
            if std::env::var("SLUICE_SEED").is_ok() {
                eprintln!("{id:?}: {keys:?}");
            }
            seeds.insert(id.seed);
        }
    }
    seeds
}

/// Runs one batch. Returns its messages, the packets that the wrong description has left unplaced, and the [`untidy`] seeds.
fn check(seeds: &[u32]) -> (usize, u64, BTreeSet<u32>) {
    let (batch, folder) = (seeds[0] / BATCH, tempfile::tempdir().expect("room"));
    let sent = write_sides(folder.path(), seeds, family(batch));
    // Each mistake comes alone first, then with a random second one.
    let mut mistakes = MISTAKES[batch as usize % MISTAKES.len()].to_vec();
    if batch as usize >= MISTAKES.len() {
        let second = MISTAKES[Pcg64Mcg::seed_from_u64(batch.into()).random_range(0..MISTAKES.len())];
        mistakes.splice(..0, second.iter().copied());
    }
    let [right, wrong] = [&[][..], &mistakes].map(|mistakes| {
        let description = description(family(batch), mistakes);
        let stored = store(folder.path(), seeds, &description);
        let lost = sent.iter().find(|id| !stored.messages.contains_key(id));
        assert_eq!(lost, None, "this message is not in the store; set SLUICE_SEED to its seed\n{description}");
        stored
    });
    let untidy = untidy(&right);
    assert!(!untidy.is_empty() || (right.unplaced, right.exit) == (0, Some(0)), "batch {batch}");
    (sent.len(), wrong.unplaced, untidy)
}

/// In these days one side loses the last packets before a restart, or the first one after it.
#[test]
#[ignore = "slow"]
fn rare_losses_at_a_restart_open_no_further_run() {
    for seed in [4387, 7774, 49_034] {
        assert_eq!(check(&[seed]).2, BTreeSet::new());
    }
}

#[test]
#[ignore = "slow"]
fn each_payload_can_be_read_back_whatever_the_description_says() {
    let mut seeds: Vec<u32> = crate::seeds(0).map(|seed| seed as u32).collect();
    if seeds.is_empty() {
        seeds.extend((0..BATCH * MISTAKES.len() as u32).filter(|seed| seed % BATCH < SEEDS_OF_A_MISTAKE));
    }
    let batches = || seeds.chunk_by(|a, b| a / BATCH == b / BATCH);
    let share = |worker| batches().skip(worker).step_by(WORKERS).map(check).collect::<Vec<_>>();
    let (mut messages, mut unplaced, mut untidy_seeds) = (0, 0, BTreeSet::new());
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|worker| scope.spawn(move || share(worker))).collect();
        for (sent, kept, untidy) in workers.into_iter().flat_map(|worker| worker.join().expect("no batch fails")) {
            (messages, unplaced) = (messages + sent, unplaced + kept);
            untidy_seeds.extend(untidy);
        }
    });
    eprintln!(
        "{} seeds, {messages} messages, none lost; {unplaced} packets unplaced by wrong descriptions",
        seeds.len()
    );
    eprintln!("with the right description, these seeds have an unplaced packet or a wrong run: {untidy_seeds:?}");
    assert!(untidy_seeds.is_empty(), "{untidy_seeds:?}");
}
