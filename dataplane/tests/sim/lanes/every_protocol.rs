//! Each built-in protocol and one of a user, in full packets. Where the protocol allows it, each line has its own packet borders, and a
//! datagram has several packets. Without faults, lanes must take nine of ten frames.

use sluice::internal::wire::framing::form::Form;
use sluice::internal::wire::framing::known;
use sluice::internal::wire::framing::plan::Plan;

use super::*;

/// No built-in protocol has several packets in a datagram that each have a time and several messages.
pub const OWN_FORM: &str = r#"
name = "own"
order = "big"
header = 18
length = "u16@0"
count = "u8@2"
channel = "u8@3[0..5]"
session = "a2@4"
sequence = "u32@6"
time = "u64@10 ns"
skip = "u8@3 & 0x80"
messages = "u8@0 +1"
repeat = true
"#;

/// A *burst* is some messages of one stream that are sent at once.
const BURSTS: i64 = 200;
const PACE_NS: i64 = 100_000;
const MESSAGE_NS: i64 = 1_000;
/// Lanes do not serve a new stream until `hold` is over. So the first burst of each stream comes so long before the others.
const OPENING_NS: i64 = 60 * NANOS_PER_MILLI;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Network {
    /// Either line can be first.
    Race,
    /// Line A loses packets, and line B is late.
    LateLine,
    /// The lines race, and both lose and damage packets. Some datagrams mix data with heartbeats or with another stream.
    Faults,
}

const NETWORKS: [Network; 3] = [Network::Race, Network::LateLine, Network::Faults];

/// A datagram, and how many messages of its burst have been sent with it.
struct Datagram {
    payload: Vec<u8>,
    sent: usize,
}

pub fn own_protocol() -> Protocol {
    Plan::new(&toml::from_str(OWN_FORM).expect("a form")).and_then(known::know).expect("a plan")
}

fn form(protocol: Protocol) -> Option<&'static Form> {
    let Protocol::Described(plan) = protocol else { return None };
    Some(plan.get().form())
}

/// The next messages of a source. Some protocols write the sequence into each, so they are read back from a packet.
fn burst(source: &Source, random: &mut Pcg64Mcg, count: usize) -> Vec<Vec<u8>> {
    let protocol = source.key.protocol;
    let mut source = source.clone();
    let message = |_| {
        let longest = if random.random_ratio(1, 20) && protocol != Protocol::Sola { 150 } else { 40 };
        let text: Vec<u8> = (0..random.random_range(9..longest)).map(|_| random.random_range(b'e'..=b'z')).collect();
        let payload = source.payload(&[write::message_of(protocol, &text)], EPOCH_NS);
        protocol.parse(&payload).expect("a packet").messages().next().expect("a message").to_vec()
    };
    (0..count).map(message).collect()
}

/// Adds a packet to a datagram, if the protocol allows that.
fn join(protocol: Protocol, datagram: &mut Vec<u8>, packet: &[u8]) -> bool {
    let Some(form) = form(protocol).filter(|form| form.repeat || form.by_message) else { return false };
    datagram.extend(&packet[if form.by_message { form.header.into() } else { 0 }..]);
    true
}

/// One line's datagrams for a burst. `borders` chooses the packets, and `random` which of them share a datagram.
fn cut(source: &mut Source, bodies: &[Vec<u8>], send_ns: i64, [borders, random]: [&mut Pcg64Mcg; 2]) -> Vec<Datagram> {
    let protocol = source.key.protocol;
    let has_count = form(protocol).map_or(protocol != Protocol::T7Fast, |form| form.count.is_some());
    let mut datagrams: Vec<Datagram> = Vec::new();
    let mut sent = 0;
    while sent < bodies.len() || datagrams.is_empty() {
        let count = borders.random_range(1..=if has_count { 7 } else { 1 }).min(bodies.len() - sent);
        let mut payload = source.payload(&bodies[sent..sent + count], send_ns);
        sent += count;

        // CTA fills each packet up to an even length.
        if protocol.name() == "cta" && payload.len() % 2 == 1 {
            payload.push(0);
            let length = payload.len() as u16;
            payload[1..3].copy_from_slice(&length.to_be_bytes());
        }
        if let Some(last) = datagrams.last_mut().filter(|_| random.random_ratio(3, 4))
            && join(protocol, &mut last.payload, &payload)
        {
            last.sent = sent;
        } else {
            datagrams.push(Datagram { payload, sent });
        }
    }
    datagrams
}

/// Whether each message is a record, so that the lines can have different packets. Lanes do not take those inside a longer datagram.
fn may_cut_differently(protocol: Protocol, network: Network) -> bool {
    form(protocol).is_none_or(|form| form.messages.is_some() && (!form.repeat || network == Network::Faults))
}

/// Whether the test's writer can make a heartbeat: it leaves out the message that marks one in some protocols.
fn has_heartbeat(source: &Source) -> bool {
    let packet = write::Packet { first: source.next, count: 0, send_ns: Some(EPOCH_NS), messages: &[] };
    write::has_heartbeats(source.key.protocol) && write::write(&source.key, &packet, &mut Vec::new())
}

fn world(seed: u64, name: &'static str, network: Network) -> World {
    let random = &mut Pcg64Mcg::seed_from_u64(seed);
    let mut sources = [0, 1].map(|group| Source::new(name, 0, group, 1 + u32::from(group)));
    let mut guests = [0, 1].map(|_| Source::new(name, 0, 0, 3));
    let protocol = sources[0].key.protocol;
    let mut frames = Vec::new();
    for number in 0..BURSTS {
        let is_opening = number < sources.len() as i64;
        let source = &mut sources[if is_opening { number as usize } else { random.random_range(0..2) }];
        let send_ns = EPOCH_NS + number * PACE_NS - if is_opening { OPENING_NS } else { 0 };
        let is_heartbeat = !is_opening && random.random_ratio(1, 20) && has_heartbeat(source);
        let count = if is_heartbeat { 0 } else { random.random_range(1..20) };
        let bodies = burst(source, random, count);

        let is_mixed = network == Network::Faults && source.group == 0 && random.random_ratio(1, 10);
        let guest_bodies = burst(&guests[0], random, 1);
        let (before, common_borders): (Source, u64) = (source.clone(), random.random());
        for (side, guest) in guests.iter_mut().enumerate() {
            *source = before.clone();
            let borders = if may_cut_differently(protocol, network) { random.random() } else { common_borders };
            let mut datagrams = cut(source, &bodies, send_ns, [&mut Pcg64Mcg::seed_from_u64(borders), random]);
            if is_mixed {
                let last = &mut datagrams.last_mut().expect("a datagram").payload;
                match number % 2 == 0 && has_heartbeat(source) {
                    true => join(protocol, last, &source.payload(&[], send_ns)),
                    false => join(protocol, last, &guest.payload(&guest_bodies, send_ns)),
                };
            }

            for datagram in datagrams {
                frames.extend(
                    deliver(random, network, (source.group, side), datagram, send_ns).map(|frame| (side, frame)),
                );
            }
        }
    }

    frames.sort_by_key(|(side, frame)| (frame.capture_ns, *side));
    let record = if random.random_ratio(1, 4) { "both" } else { "merged" };
    World { protocols: [name; 2], record, window: 1024, hold: "8ms", clocks: [CaptureClock::Recorder; 2], frames }
}

/// The frame of a datagram, unless the network loses it.
fn deliver(
    random: &mut Pcg64Mcg,
    network: Network,
    (channel, side): (u8, usize),
    datagram: Datagram,
    send_ns: i64,
) -> Option<Scripted> {
    let may_lose = network == Network::Faults || (network == Network::LateLine && side == 0);
    if may_lose && send_ns > EPOCH_NS && random.random_ratio(1, 40) {
        return None;
    }

    let lag_ns = if network == Network::LateLine && side == 1 { 20 * PACE_NS } else { 0 };
    let capture_ns = send_ns + lag_ns + datagram.sent as i64 * MESSAGE_NS + random.random_range(0..MESSAGE_NS);
    let dst = group(0, side as u8, channel);
    let header = UdpHeader {
        src_mac: [2; 6],
        vlan: VLAN_NONE,
        src: SENDER,
        dst,
        src_port: 1,
        dst_port: 5000,
        identification: 0,
    };
    let faults = if network == Network::Faults { 150 } else { 0 };
    Some(Scripted { capture_ns, frame: frame(random, header, datagram.payload, faults).into() })
}

#[test]
fn lanes_take_the_packets_of_each_protocol_with_the_same_results() {
    let names: Vec<&str> = protocols::ABOUT.iter().map(|about| about.name).chain(["own"]).collect();
    // The two counts have no common factor, so these seeds have each pair.
    assert_ne!(names.len() % NETWORKS.len(), 0);
    for seed in crate::seeds((names.len() * NETWORKS.len()) as u64) {
        let (name, network) = (names[seed as usize % names.len()], NETWORKS[seed as usize % NETWORKS.len()]);
        let run = format!("SLUICE_SEED={seed}, {name}, {network:?}");
        let world = world(seed, name, network);

        let (mut known, _) = capture(&world, seed, "aaaa", WITHOUT_LANES);
        assert!(known["f0"].len() > BURSTS as usize, "{run}: the ring has the messages");
        let (found, taken) = capture(&world, seed, "aaaa", WITH_LANES);
        compare(&mut known, found, &run);

        let frames = world.frames.len() as u64;
        eprintln!("{run}: {taken} of {frames} frames in lanes");
        assert!(10 * taken >= 9 * frames || network == Network::Faults, "{run}: lanes took {taken} of {frames} frames");
    }
}
