//! Both lines carry the same datagrams, so a lane compares bytes. A copy that is only nearly a twin must not pass as one.

use super::*;

/// Enough for several blocks. Line B is some packets late, so its twins are also sought across the end of a block.
const DATAGRAMS: i64 = 2_400;
const PACE_NS: i64 = 20_000;
const CHECKSUM_AT: usize = 40;

fn frame_of(side: u8, payload: &[u8]) -> Vec<u8> {
    let dst = group(0, side, 0);
    let header = UdpHeader {
        src_mac: [2; 6],
        vlan: VLAN_NONE,
        src: SENDER,
        dst,
        src_port: 1,
        dst_port: 5000,
        identification: 0,
    };
    let mut frame = Vec::new();
    header.write_frame(payload, &mut frame);
    frame
}

/// Line B's frame. Four of each 200 differ from a twin.
fn copy_of(number: i64, mut payload: Vec<u8>) -> Vec<u8> {
    let mut frame = frame_of(1, &payload);
    match number % 200 {
        40 => frame[CHECKSUM_AT] ^= 1,
        80 => *frame.last_mut().expect("a message") ^= 1,
        120 => frame[CHECKSUM_AT..][..2].fill(0),
        160 => {
            // The sum of the payload stays the same (RFC 1071, section 2), so only the bytes show this.
            let last = payload.len() - 1;
            payload.swap(last, last - 2);
            frame = frame_of(1, &payload);
        }
        _ => {}
    }
    frame
}

fn world(name: &'static str) -> World {
    let mut source = Source::new(name, 0, 0, 1);
    let mut frames = Vec::new();
    for number in 0..DATAGRAMS {
        let send_ns = EPOCH_NS + number * PACE_NS;
        let bodies = vec![write::message_of(source.key.protocol, format!("message {number:20} xyz").as_bytes()); 3];
        let per_packet = if name == "miax-mach" { 1 } else { bodies.len() };
        let payload: Vec<u8> = bodies.chunks(per_packet).flat_map(|own| source.payload(own, send_ns)).collect();

        frames.push((0, Scripted { capture_ns: send_ns + 1, frame: frame_of(0, &payload).into() }));
        frames.push((1, Scripted { capture_ns: send_ns + 5 * PACE_NS, frame: copy_of(number, payload).into() }));
    }

    frames.sort_by_key(|(_, frame)| frame.capture_ns);
    World {
        protocols: [name; 2],
        record: "merged",
        window: 1024,
        hold: "1ms",
        clocks: [CaptureClock::Recorder; 2],
        frames,
    }
}

#[test]
#[ignore = "slow"]
fn a_copy_with_a_wrong_checksum_or_other_bytes_is_no_twin() {
    for name in ["moldudp64", "cboe-pitch", "nyse-pillar", "opra", "miax-mach"] {
        let world = world(name);
        let (mut known, _) = capture(&world, 0, "aaaa", WITHOUT_LANES);
        let (found, taken) = capture(&world, 0, "aaaa", WITH_LANES);

        assert!(4 * taken > 3 * world.frames.len() as u64, "{name}: lanes took {taken} frames");
        compare(&mut known, found, name);
    }
}
