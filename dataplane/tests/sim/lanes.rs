//! The same frames through the whole capture, in each layout, and without lanes. Stores, rings, reports and counters must be equal.

mod every_protocol;
mod late_line;
mod twins;
mod witness;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::config::capture::protocols;
use sluice::internal::config::{self, Config};
use sluice::internal::feed::arbiter::publish::Publisher;
use sluice::internal::metrics::table::Source as _;
use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};
use sluice::internal::sys::clock;
use sluice::internal::units::{CaptureClock, NANOS_PER_MILLI};
use sluice::internal::wire::framing::segment::{Protocol, SessionKey};
use sluice::internal::wire::framing::{iextp, write};
use sluice::internal::wire::packet::{UdpHeader, VLAN_NONE};

use self::witness::Witness;
use crate::support::feed::{EPOCH_NS, session};
use crate::support::memory_queue::{Faults, MemoryQueue, Pace, Scripted};
use crate::support::pipeline::{ByHand, with_layout};
use crate::support::store::verify;

const PROTOCOLS: [&str; 5] = ["iex-tp", "moldudp64", "cme-mdp3", "sola", "t7-fast"];
/// The cores of one or two ports, of the arbiters and of the store. Each seed runs two ports on one core, and one of these.
const LAYOUTS: [&str; 6] = ["aabb", "aaab", "abcc", "aabc", "abcd", "aaa"];
const WITH_LANES: bool = true;
const WITHOUT_LANES: bool = false;
const GROUPS: u8 = 3;
const PACKETS: usize = 2_500;
/// The clock stands still during a batch of frames, so a batch ends at a long pause.
const BATCH_NS_MAX: i64 = 50 * NANOS_PER_MILLI;
const SENDER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

/// One session of a group.
#[derive(Clone)]
struct Source {
    key: SessionKey,
    feed: u8,
    group: u8,
    next: u64,
    offset: u64,
}

impl Source {
    fn new(protocol: &str, feed: u8, group: u8, id: u32) -> Source {
        let protocol = protocols::find(protocol).unwrap_or_else(every_protocol::own_protocol);
        let key = if protocol == Protocol::IexTp { session(id) } else { write::key_of(protocol, id, id) };
        Source { key, feed, group, next: protocol.first_number(), offset: 0 }
    }

    /// The messages of the next packet. Some packets are heartbeats or end marks, and some have long or very many messages.
    fn bodies(&self, random: &mut Pcg64Mcg) -> Vec<Vec<u8>> {
        let protocol = self.key.protocol;
        let (count, longest) = match random.random_range(0..40) {
            0 if write::has_heartbeats(protocol) => (0, 0),
            1 => (random.random_range(1..3), 300),
            2 if protocol != Protocol::Sola => (random.random_range(30..70), 12),
            _ => (random.random_range(1..4), 50),
        };
        let mut body = |_| (0..random.random_range(0..=longest)).map(|_| random.random()).collect::<Vec<u8>>();
        let mut bodies: Vec<Vec<u8>> = (0..count).map(|at| write::message_of(protocol, &body(at))).collect();
        match (protocol, bodies.last_mut().filter(|_| self.next.is_multiple_of(97))) {
            (Protocol::IexTp, Some(last)) => *last = b"SC12345678".into(),
            (Protocol::MoldUdp64, Some(last)) => *last = b"S1234567890C".into(),
            _ => {}
        }
        bodies
    }

    /// The next packet, with these messages.
    fn payload(&mut self, bodies: &[Vec<u8>], send_ns: i64) -> Vec<u8> {
        let (protocol, count) = (self.key.protocol, bodies.len() as u32);
        let (count, mut payload) = (if write::numbers_messages(protocol) { count } else { count.min(1) }, Vec::new());
        if protocol == Protocol::IexTp {
            bodies.iter().for_each(|body| iextp::write_message(body, &mut payload));
            let (first, offset, payload_length, count) = (self.next, self.offset, payload.len() as u16, count as u16);
            let header =
                iextp::Header { first, offset, payload_length, count, send_ns, ..iextp::Header::of(&self.key) };
            self.offset += u64::from(payload_length);
            payload.splice(..0, header.encode());
        } else {
            let messages: Vec<&[u8]> = bodies.iter().map(Vec::as_slice).collect();
            let packet = write::Packet { first: self.next, count, send_ns: Some(send_ns), messages: &messages };
            assert!(write::write(&self.key, &packet, &mut payload), "{packet:?}");
        }
        self.next += u64::from(count);
        payload
    }
}

/// Two feeds in one store.
struct World {
    protocols: [&'static str; 2],
    record: &'static str,
    /// The keys `window` and `hold`.
    window: u32,
    hold: &'static str,
    /// For each side.
    clocks: [CaptureClock; 2],
    /// Each with its side.
    frames: Vec<(usize, Scripted)>,
}

fn group(feed: u8, side: u8, group: u8) -> Ipv4Addr {
    Ipv4Addr::new(239, 1 + feed, side, 1 + group)
}

/// The frame of a side, with one of the faults that networks and senders have in `faults` of 10,000 frames.
fn frame(random: &mut Pcg64Mcg, mut header: UdpHeader, mut payload: Vec<u8>, faults: u32) -> Vec<u8> {
    let fault = random.random_ratio(faults, 10_000).then(|| random.random_range(0..10));
    let (at, bit) = (random.random_range(0..payload.len()), 1 << random.random_range(0..8));
    match fault {
        Some(0 | 1) => payload[at] ^= bit,
        Some(2) => payload.truncate(at),
        Some(3) => payload.extend([0, 0]),
        Some(4) => payload.extend([1, 0, 7]),
        Some(5) => header.src = Ipv4Addr::new(10, 0, 0, 2),
        Some(6) => header.vlan = 9,
        _ => {}
    }
    let mut frame = Vec::new();
    header.write_frame(&payload, &mut frame);
    let at = random.random_range(12..frame.len());
    match fault {
        Some(7 | 8) => frame[at] ^= bit,
        Some(9) => frame.truncate(at),
        _ => {}
    }
    frame
}

fn world(seed: u64) -> World {
    let random = &mut Pcg64Mcg::seed_from_u64(seed);
    let names = [seed, seed + 1 + seed / 5 % 4].map(|at| PROTOCOLS[at as usize % PROTOCOLS.len()]);
    let (faults, lag_ns) = ([5, 20, 60][random.random_range(0..3)], [0, 30_000, 2_000_000][random.random_range(0..3)]);
    let mut sources: Vec<Source> = Vec::new();
    for (feed, name) in (0..).zip(names) {
        // The last two sessions share a group.
        for (id, group) in (0..=GROUPS).map(|id| (u32::from(10 * feed + id), id.min(GROUPS - 1))) {
            let source = Source::new(name, feed, group, id);
            if sources.last().is_none_or(|last| (last.key, last.group) != (source.key, group)) {
                sources.push(source);
            }
        }
    }
    // Each side has right checksums or none, and up to two VLAN tags.
    let ways = [0; 2].map(|_| (random.random_ratio(3, 4), random.random_range(0..3)));
    let (mut frames, mut now_ns, mut at) = (Vec::new(), EPOCH_NS, 0);
    for _ in 0..PACKETS {
        at = if random.random_ratio(1, 3) { random.random_range(0..sources.len()) } else { at };
        let (source, is_silent) = (&mut sources[at], random.random_ratio(1, 800));
        now_ns += if is_silent { 2_000 * NANOS_PER_MILLI } else { random.random_range(0..40_000) };
        if is_silent && random.random() {
            (source.next, source.offset) = (source.key.protocol.first_number(), 0);
        }
        let payload = source.payload(&source.bodies(random), now_ns);
        for (side, (has_checksums, tags)) in (0..).zip(ways) {
            let (dst, vlan) = (group(source.feed, side, source.group), if tags > 0 { 7 } else { VLAN_NONE });
            let header =
                UdpHeader { src_mac: [2; 6], vlan, src: SENDER, dst, src_port: 1, dst_port: 5000, identification: 0 };
            let mut frame = frame(random, header, payload.clone(), faults);
            let checksum_at = if tags > 0 { 44 } else { 40 };
            frame.iter_mut().skip(checksum_at).take(if has_checksums { 0 } else { 2 }).for_each(|byte| *byte = 0);
            frame.splice(12..12, [0x88, 0xa8, 0, 5].into_iter().filter(|_| tags == 2));
            let [is_lost, is_double, is_late] = [0; 3].map(|_| random.random_ratio(faults, 10_000));
            let delay_ns = i64::from(side) * lag_ns + if is_late { random.random_range(0..3_000_000) } else { 0 };
            let packet = Scripted { capture_ns: now_ns + 1_000 + delay_ns, frame: frame.into() };
            frames.extend(std::iter::repeat_n(
                (usize::from(side), packet),
                usize::from(!is_lost) + usize::from(is_double),
            ));
        }
    }
    frames.sort_by_key(|(side, frame)| (frame.capture_ns, *side));
    let record = ["merged", "merged", "both", "both", "raw"][random.random_range(0..5)];
    World { protocols: names, record, window: 512, hold: "5ms", clocks: [CaptureClock::Recorder; 2], frames }
}

fn configuration(world: &World, store: &Path, ports: usize) -> Config {
    let mut text = format!(
        "[[core]]\nname = \"one\"\ncpu = 0\n\
         [[store]]\nname = \"s\"\npath = {store:?}\ncore = \"one\"\nsegment = \"16MiB\"\nblock = \"128KiB\"\n\
         blocks_in_flight = 64\nflush = \"1h\"\n"
    );
    text.extend(
        (0..ports).map(|port| format!("[[interface]]\nname = \"i{port}\"\nframes = 1024\nring = 256\ncores = []\n")),
    );
    for (feed, protocol) in (0..).zip(world.protocols) {
        text += &format!(
            "[[feed]]\nname = \"f{feed}\"\nprotocol = \"{protocol}\"\ncore = \"one\"\nstore = \"s\"\nrecord = \"{}\"\n\
             window = {}\nfingerprints = 0\nhold = \"{}\"\n",
            world.record, world.window, world.hold
        );
        for side in 0..2 {
            let port = usize::from(side) % ports;
            let groups: Vec<String> = (0..GROUPS).map(|at| format!("{}:5000", group(feed, side, at))).collect();
            text += &format!("[[feed.side]]\nname = \"s{side}\"\ninterface = \"i{port}\"\ngroups = {groups:?}\n");
            text += &format!("join_from = [\"{SENDER}\"]\n");
        }
    }
    text += &format!("[[protocol]]\n{}", every_protocol::OWN_FORM);
    config::parse(&text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Lines that must be equal, by what they describe.
type Lines = BTreeMap<String, Vec<String>>;

/// Each record of a verified store, with its envelope. Marks have the time of the host, which is left out.
fn add_records(store: &Path, lines: &mut Lines) {
    let damage = verify(store).expect("a readable store").damage;
    assert!(damage.is_empty(), "{damage:?}");
    let mut reader = Reader::open(store).expect("opens");
    let keys: Vec<String> = reader.streams().iter().map(|stream| stream.key.clone()).collect();
    let mut query = reader.query(Select::All);
    while let Some((step, envelope)) = query.step_with_envelope(true).expect("readable") {
        let QueryResult::Record(mut found) = step else { panic!("{step:?}") };
        found.header.local = 0;
        found.header.capture_ns *= i64::from(matches!(found.header.kind, RecordKind::Message | RecordKind::Raw));
        let line = format!("{:?} {:?} {envelope:?}", found.header, found.body);
        lines.entry(keys[found.stream].clone()).or_default().push(line);
    }
}

/// Returns all results, and the frames that lanes have taken.
fn capture(world: &World, seed: u64, layout: &str, has_lanes: bool) -> (Lines, u64) {
    let (folder, published) = (tempfile::tempdir().expect("a directory"), Arc::<Mutex<Lines>>::default());
    let ports = layout.len() - 2;
    let queue = |port| {
        let frames = world.frames.iter().filter(|(side, _)| side % ports == port);
        let (frames, clocks) = frames.map(|(side, frame)| (frame.clone(), world.clocks[*side])).unzip();
        MemoryQueue::new(frames, 1024, 256, Pace::Released, Faults::default()).with_clocks(clocks)
    };
    let queues: Vec<MemoryQueue> = (0..ports).map(queue).collect();
    let witness = |feed: &config::Feed| {
        Some(Box::new(Witness::new(&feed.name, published.clone(), has_lanes)) as Box<dyn Publisher>)
    };
    let facts: Vec<_> = queues.iter().map(MemoryQueue::facts).collect();
    let mut config = with_layout(configuration(world, folder.path(), ports), layout);
    config.stores[0].zstd = config.filling_core(&config.stores[0]).is_some().into();
    let mut hand = ByHand::start(&config, queues, witness);
    let (mut random, mut released, start_ns) = (Pcg64Mcg::seed_from_u64(seed), 0, clock::monotonic_ns());
    hand.has_lanes = has_lanes;
    while released < world.frames.len() {
        // Timers are due at the same frames in both runs: they have a turn before the frames come.
        hand.now = Some(start_ns + world.frames[released].1.capture_ns - world.frames[0].1.capture_ns);
        hand.until_released(&facts, 1);
        let until_ns = world.frames[released].1.capture_ns + BATCH_NS_MAX;
        let batch = world.frames[released..].iter().take(random.random_range(1..150));
        for (side, _) in batch.take_while(|(_, frame)| frame.capture_ns < until_ns) {
            facts[side % ports].released.fetch_add(1, Ordering::Relaxed);
            released += 1;
        }
        hand.until_released(&facts, 1);
    }
    hand.stop();
    let in_lanes = hand.in_lanes();
    let status = hand.into_status();
    let mut lines = std::mem::take(&mut *published.lock().expect("no panic"));
    let of = |text: String| text.lines().filter(|line| !line.contains("\"core\":")).map(String::from).collect();
    let mut reports = status.reports();
    // These times are of the host's clock, so they differ between runs.
    reports.iter_mut().flat_map(|(_, report)| report).for_each(|report| Arc::make_mut(report).heard_ns.clear());
    lines.insert("reports".into(), of(format!("{reports:#?}")));
    let counters = status.status().1;
    for part in ["queues", "sides", "conservation"] {
        lines.insert(format!("{part} with ports: {ports}"), of(format!("{:#}", counters[part])));
    }
    add_records(folder.path(), &mut lines);
    let marks = BTreeMap::from_iter(sluice::internal::store::coverage::marks(folder.path()).expect("a store"));
    lines.insert("marks".into(), of(format!("{marks:#?}")));
    (lines, in_lanes)
}

fn layouts(seed: u64) -> [&'static str; 2] {
    ["aaaa", LAYOUTS[seed as usize % LAYOUTS.len()]]
}

/// Compares each result with that of the first run that had it. Only the counters of queues depend on the number of ports.
fn compare(known: &mut Lines, found: Lines, run: &str) {
    let shared = |lines: &Lines| Vec::from_iter(lines.keys().filter(|what| !what.contains(" with ports: ")).cloned());
    assert_eq!(shared(&found), shared(known), "{run}");
    for (what, found) in found {
        let known = known.entry(what.clone()).or_insert_with(|| found.clone());
        if let Some(at) = (0..found.len().max(known.len())).find(|at| found.get(*at) != known.get(*at)) {
            let around = |lines: &[String]| lines[at.saturating_sub(3)..lines.len().min(at + 1)].join("\n");
            panic!("{run}: {what}, line {at}:\n{}\nexpected:\n{}", around(&found), around(known));
        }
    }
}

#[test]
fn lanes_store_publish_and_count_the_same_as_the_other_paths() {
    let mut frames = 0;
    let mut in_lanes = 0;
    // In world 53, a new session appears beside one that has gone on behind its end mark.
    for seed in crate::seeds(10).chain([53]) {
        let world = world(seed);
        // One queue has all frames in the order of their times, so this run merges no queues.
        let (mut known, none) = capture(&world, seed, "aaa", WITHOUT_LANES);
        assert_eq!(none, 0);
        for layout in layouts(seed) {
            let (found, taken) = capture(&world, seed, layout, WITH_LANES);
            let run = format!("SLUICE_SEED={seed}, layout {layout}");
            compare(&mut known, found, &run);
            assert!(taken > 0, "{run}: no frame in a lane");
            eprintln!("{run}: {:?}, {taken} of {} frames in lanes", world.protocols, world.frames.len());
            frames += world.frames.len() as u64;
            in_lanes += taken;
        }
    }
    assert!(4 * in_lanes > frames, "lanes took {in_lanes} of {frames} frames");
}
