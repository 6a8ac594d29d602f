//! Worlds in which one line loses packets and the other is late, so that a hole is nearly always open. Lanes must take nine of ten frames.

use super::*;

/// Each world has about 2 × 2 × so many frames: two feeds, on two lines.
const PACKETS: usize = 3_000;
const PACE_NS: i64 = 40_000;
/// The late line is about 50 packets of each feed behind.
const LAG_NS: i64 = 2 * NANOS_PER_MILLI;
/// Lanes do not serve a new stream until `hold` is over. So the first packet of each feed comes so long before the others.
const OPENING_NS: i64 = 60 * NANOS_PER_MILLI;
/// The late line stalls from this time on, in some worlds.
const STALL_AT_NS: i64 = 60 * NANOS_PER_MILLI;

/// What a world has in addition to that, and to its end marks.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Trouble {
    None,
    BurstsOfLosses,
    OtherPacketBorders,
    /// The leading line has the clock of its NIC.
    TwoClocks,
    /// In these three, the late line stalls until a limit forces a gap.
    FullWindow,
    FullPool,
    HoldIsOver,
    /// The late line stops for good.
    DeadLine,
}

const TROUBLES: [Trouble; 8] = [
    Trouble::None,
    Trouble::BurstsOfLosses,
    Trouble::OtherPacketBorders,
    Trouble::TwoClocks,
    Trouble::FullWindow,
    Trouble::FullPool,
    Trouble::HoldIsOver,
    Trouble::DeadLine,
];

impl Trouble {
    /// The counter of the report that must show it.
    fn counter(self) -> Option<&'static str> {
        match self {
            Trouble::FullWindow => Some("forced_window"),
            Trouble::FullPool => Some("forced_slots"),
            Trouble::HoldIsOver | Trouble::DeadLine => Some("forced_hold"),
            _ => None,
        }
    }

    /// The time at which the late line delivers a packet, from the beginning of the world. `None`: never.
    fn late_ns(self, sent_ns: i64) -> Option<i64> {
        let stall_ns = match self {
            _ if sent_ns < STALL_AT_NS => 0,
            Trouble::FullWindow | Trouble::FullPool | Trouble::HoldIsOver => 16 * NANOS_PER_MILLI,
            Trouble::DeadLine => return None,
            _ => 0,
        };
        Some((sent_ns + LAG_NS).max(if stall_ns > 0 { STALL_AT_NS + stall_ns } else { i64::MIN }))
    }
}

/// The packets of both lines for the next messages of a source. One of the lines may cut them in two.
fn packets(source: &mut Source, random: &mut Pcg64Mcg, trouble: Trouble, sent_ns: i64) -> [Vec<Vec<u8>>; 2] {
    let protocol = source.key.protocol;
    let mut bodies = source.bodies(random);
    if trouble == Trouble::FullPool && (STALL_AT_NS..2 * STALL_AT_NS).contains(&sent_ns) {
        bodies = vec![write::message_of(protocol, &[random.random(); 600])];
    }
    let mut copy = source.clone();
    let whole = vec![source.payload(&bodies, EPOCH_NS + sent_ns)];
    let mut lines = [whole.clone(), whole];
    if trouble == Trouble::OtherPacketBorders && write::numbers_messages(protocol) && bodies.len() > 1 {
        let (first, second) = bodies.split_at(bodies.len() / 2);
        lines[random.random_range(0..2)] =
            vec![copy.payload(first, EPOCH_NS + sent_ns), copy.payload(second, EPOCH_NS + sent_ns)];
    }
    lines
}

fn world(seed: u64, trouble: Trouble) -> World {
    let random = &mut Pcg64Mcg::seed_from_u64(seed);
    // Only these two have end marks, and numbers for each message.
    let protocols = [PROTOCOLS[random.random_range(0..2)], PROTOCOLS[seed as usize % PROTOCOLS.len()]];
    let mut sources = [0, 1].map(|feed| Source::new(protocols[usize::from(feed)], feed, 0, feed.into()));
    let late_side = random.random_range(0..2);
    let mut frames = Vec::new();
    // For each feed and side, the packets that it still loses in a row.
    let mut losing = [[0; 2]; 2];
    for number in 0..2 * PACKETS {
        let source = &mut sources[number % 2];
        let sent_ns = if number < 2 { -OPENING_NS } else { number as i64 * PACE_NS / 2 };
        for (side, payloads) in packets(source, random, trouble, sent_ns).into_iter().enumerate() {
            let header = UdpHeader {
                src_mac: [2; 6],
                vlan: VLAN_NONE,
                src: SENDER,
                dst: group(source.feed, side as u8, 0),
                src_port: 1,
                dst_port: 5000,
                identification: 0,
            };
            let losing = &mut losing[number % 2][side];
            for payload in payloads {
                if random.random_ratio(1, if side == late_side { 1_000 } else { 50 }) {
                    *losing = if trouble == Trouble::BurstsOfLosses { random.random_range(1..20) } else { 1 };
                }
                let arrival_ns = if side == late_side { trouble.late_ns(sent_ns) } else { Some(sent_ns) };
                if let Some(arrival_ns) = arrival_ns.filter(|_| *losing == 0) {
                    let frame = frame(random, header, payload, 0).into();
                    frames.push((side, Scripted { capture_ns: EPOCH_NS + 1_000 + arrival_ns, frame }));
                }
                *losing = 0.max(*losing - 1);
            }
        }
    }
    frames.sort_by_key(|(side, frame)| (frame.capture_ns, *side));
    let mut clocks = [CaptureClock::Recorder; 2];
    if trouble == Trouble::TwoClocks {
        clocks[1 - late_side] = CaptureClock::Nic;
    }
    let (window, hold) = match trouble {
        Trouble::FullWindow => (768, "50ms"),
        Trouble::FullPool => (640, "50ms"),
        _ => (4096, "8ms"),
    };
    World { protocols, record: ["merged", "both"][random.random_range(0..2)], window, hold, clocks, frames }
}

#[test]
fn lanes_continue_behind_holes_with_the_same_results() {
    for seed in crate::seeds(TROUBLES.len() as u64) {
        let trouble = TROUBLES[seed as usize % TROUBLES.len()];
        let world = world(seed, trouble);
        let (mut known, _) = capture(&world, seed, "aaa", WITHOUT_LANES);
        if let Some(counter) = trouble.counter() {
            let has_counted = |line: &String| line.contains(counter) && !line.ends_with(": 0,");
            assert!(known["reports"].iter().any(has_counted), "SLUICE_SEED={seed}: {counter} is 0");
        }
        for layout in layouts(seed) {
            let (found, taken) = capture(&world, seed, layout, WITH_LANES);
            let run = format!("SLUICE_SEED={seed}, {trouble:?}, layout {layout}");
            compare(&mut known, found, &run);
            let frames = world.frames.len() as u64;
            eprintln!("{run}: {:?}, {taken} of {frames} frames in lanes", world.protocols);
            assert!(10 * taken >= 9 * frames, "{run}: lanes took {taken} of {frames} frames");
        }
    }
}
