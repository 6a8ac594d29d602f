//! One feed of 48 groups on 16 cores stores the same messages as on one core. The packets are from a real day of IEX TOPS.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

use rand::{RngExt, SeedableRng};
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::config;
use sluice::internal::store::{Answer, QueryResult, RecordKind};
use sluice::internal::wire::packet::{self, LinkType};

use crate::support;
use crate::support::frames::Udp;
use crate::support::memory_queue::{Faults, MemoryQueue, Pace, Scripted};
use crate::support::pipeline::{HOLDING, Tampering, start};

const GROUPS: usize = 48;
const QUEUES: usize = 16;
const PACKETS_OF_A_GROUP: usize = 120;
/// Places in the header of IEX-TP 1.25: channel, number of messages, first sequence, and the first message.
const CHANNEL_AT: usize = 4;
const COUNT_AT: usize = 14;
const SEQUENCE_AT: usize = 24;
const MESSAGES_AT: usize = 40;

/// By channel and sequence.
type Messages = BTreeMap<(u32, u64), Vec<u8>>;

fn group(side: usize, channel: usize) -> Ipv4Addr {
    Ipv4Addr::new(239, 1, side as u8, channel as u8)
}

/// The sequences and bodies of a packet, read without sluice.
fn messages(payload: &[u8]) -> Vec<(u64, Vec<u8>)> {
    let first = u64::from_le_bytes(payload[SEQUENCE_AT..][..8].try_into().unwrap());
    let mut rest = &payload[MESSAGES_AT..];
    let next = |sequence| {
        let (body, behind) = rest[2..].split_at(u16::from_le_bytes([rest[0], rest[1]]).into());
        rest = behind;
        (sequence, body.to_vec())
    };
    (first..).take(u16::from_le_bytes([payload[COUNT_AT], payload[COUNT_AT + 1]]).into()).map(next).collect()
}

/// Capture times and payloads of packets that follow each other.
fn real_packets(data: &Path) -> Vec<(i64, Vec<u8>)> {
    let mut source = FileSource::open(data.join("iex/20180127_IEXTP1_TOPS1.6.pcap.gz").to_str().unwrap()).unwrap();
    let (mut packets, mut next) = (Vec::new(), 0);
    while packets.len() < GROUPS * PACKETS_OF_A_GROUP {
        let packet = source.next().unwrap().expect("the day has enough packets");
        let payload = packet::udp(packet.data, LinkType::Ethernet).unwrap().payload;
        let all = messages(payload);
        let (Some((first, _)), Some((last, _))) = (all.first(), all.last()) else { continue };
        if *first != next {
            packets.clear();
        }
        next = last + 1;
        packets.push((packet.capture_ns, payload.to_vec()));
    }
    packets
}

/// The frames of each side and queue, and the messages that at least one side has. Each side loses a tenth of the packets.
fn traffic(data: &Path) -> ([Vec<Vec<Scripted>>; 2], Messages) {
    let (packets, mut random) = (real_packets(data), rand_pcg::Pcg64::seed_from_u64(30));
    let (mut sides, mut sent) = ([(); 2].map(|()| vec![Vec::new(); QUEUES]), Messages::new());
    for (place, channel) in (0..PACKETS_OF_A_GROUP).flat_map(|place| (0..GROUPS).map(move |channel| (place, channel))) {
        let (capture_ns, mut payload) = packets[channel * PACKETS_OF_A_GROUP + place].clone();
        payload[CHANNEL_AT..][..4].copy_from_slice(&(channel as u32).to_le_bytes());
        for side in (0..2).filter(|_| place == 0 || !random.random_bool(0.1)) {
            // The card of side B sends every fifth group to the wrong core.
            let queue = (channel + usize::from(side == 1 && channel % 5 == 0)) % QUEUES;
            let frame = Udp::to(group(side, channel), 10_378, &payload).frame().into();
            sides[side][queue].push(Scripted { capture_ns, frame });
            sent.extend(messages(&payload).into_iter().map(|(sequence, body)| ((channel as u32, sequence), body)));
        }
    }
    (sides, sent)
}

fn configuration(store: &Path, cores: usize) -> config::Config {
    // The harness expects a core with this name.
    let names: Vec<String> =
        (0..cores).map(|core| if core == 0 { "arbiter".into() } else { format!("c{core}") }).collect();
    let mut text: String =
        (0..).zip(&names).map(|(cpu, name)| format!("[[core]]\nname = {name:?}\ncpu = {cpu}\n")).collect();
    let (of_feed, of_store) = if cores == 1 {
        ("core = \"arbiter\"".into(), "core = \"arbiter\"")
    } else {
        (format!("cores = {names:?}"), "")
    };
    text += &format!(
        "[[store]]\nname = \"main\"\npath = {store:?}\n{of_store}\nsegment = \"8MiB\"\nblock = \"128KiB\"\n\
         [[feed]]\nname = \"tops\"\nprotocol = \"iex-tp\"\nstore = \"main\"\n{of_feed}\n{HOLDING}fingerprints = 131072\n"
    );
    for (side, name) in ["a", "b"].iter().enumerate() {
        let groups: Vec<String> = (0..GROUPS).map(|channel| format!("{}:10378", group(side, channel))).collect();
        text += &format!("[[feed.side]]\nname = {name:?}\ninterface = {name:?}\ngroups = {groups:?}\n");
    }
    text.extend(["a", "b"].map(|name| format!("[[interface]]\nname = {name:?}\ncores = {names:?}\n")));
    let config = config::parse(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    assert_eq!(config::check(&config), []);
    config
}

/// The stored messages, the gaps of each stream, and the packets that came from another core.
fn capture(sides: &[Vec<Vec<Scripted>>; 2], cores: usize) -> (Messages, BTreeMap<String, u64>, u64) {
    let directory = tempfile::tempdir().unwrap();
    let queue = |packets: &Vec<Scripted>| MemoryQueue::new(packets.clone(), 256, 128, Pace::Free, Faults::default());
    let [a, b] = sides.each_ref().map(|queues| queues.iter().map(queue).collect::<Vec<_>>());
    let facts: Vec<_> = a.iter().chain(&b).map(MemoryQueue::facts).collect();
    let config = configuration(directory.path(), cores);
    let running = start(&config, BTreeMap::from([("a", a), ("b", b)]), &Tampering::default());
    running.wait_for(&facts);
    let finished = running.stop();
    finished.balanced();
    let mut answer = Answer::as_stored(directory.path(), &Default::default()).unwrap();
    let channel = |key: &str| key.split('/').nth(2).unwrap().parse().unwrap();
    let channels: Vec<u32> = answer.streams().iter().map(|stream| channel(&stream.key)).collect();
    let (mut stored, mut last) = (Messages::new(), BTreeMap::new());
    while let Some(result) = answer.step().unwrap() {
        let QueryResult::Record(found) = result else { panic!("{result:?}") };
        if found.header.kind == RecordKind::Message {
            let (channel, sequence) = (channels[found.stream], found.header.sequence);
            assert!(last.insert(channel, sequence) < Some(sequence), "channel {channel} is out of order at {sequence}");
            stored.insert((channel, sequence), found.body.to_vec());
        }
    }
    let gaps = finished.report.streams.iter().map(|stream| (stream.stream.clone(), stream.counts.gap)).collect();
    (stored, gaps, finished.capture["feeds"][0]["handed_over"].as_u64().unwrap())
}

#[test]
#[ignore = "slow"]
fn sixteen_cores_store_the_same_messages_as_one() {
    let Some(data) = support::data() else { return };
    let (sides, sent) = traffic(&data);
    let ((one, gaps_of_one, none), (many, gaps, handed_over)) = (capture(&sides, 1), capture(&sides, QUEUES));
    assert!(one == sent && many == sent, "{} and {} of {} messages", one.len(), many.len(), sent.len());
    assert_eq!(gaps, gaps_of_one);
    assert!(gaps.len() == GROUPS && gaps.values().sum::<u64>() > 0, "{gaps:?}");
    let is_astray = |frame: &&Scripted| frame.frame[33].is_multiple_of(5);
    assert_eq!((none, handed_over), (0, sides[1].iter().flatten().filter(is_astray).count() as u64));
}
