//! The checks that XDP bypasses: packets of foreign senders and damaged ones are unplaced, and change no stream.

use std::net::Ipv6Addr;

use nix::sys::signal::Signal;
use serde_json::Value;

use super::unplaced::{feed, stored_frames};
use crate::appliance::{Config, GROUP, PORT, Publisher, Run, emitted, number, queues, stored, streams, workspace};
use crate::support::frames::{SERVICE, Udp, UdpV6, VLAN, checksum, tapped};
use crate::support::netns::{self, Raw, Veth};

const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff3e, 0, 0, 0, 0, 0, 0, 1);
const VXLAN_PORT: u16 = 4789;
const JOIN_FROM: &str = "join_from = [\"10.9.0.7\", \"2001:db8::1\", \"10.9.0.1\"]";
/// The places of the UDP checksum in a plain frame.
const FIELD: std::ops::Range<usize> = 40..42;

/// Makes a frame from the last byte of its sender's address, and its payload.
type Shape = fn(u8, &[u8]) -> Vec<u8>;

fn v4(sender: u8, payload: &[u8]) -> Udp {
    Udp { source: [10, 9, 0, sender].into(), ..Udp::to(GROUP, PORT, payload) }
}

fn v6(sender: u8, payload: &[u8]) -> UdpV6 {
    UdpV6 { source: [0x2001, 0xdb8, 0, 0, 0, 0, 0, sender.into()].into(), ..UdpV6::to(GROUP_V6, PORT, payload) }
}

/// Each with the bytes of its message.
const SHAPES: [(Shape, usize); 8] = [
    (|from, payload| v4(from, payload).frame(), 21),
    (|from, payload| v4(from, payload).frame(), 8001),
    (|from, payload| [v4(from, payload).frame(), vec![0xa5; 13]].concat(), 23),
    (|from, payload| Udp { tags: vec![(SERVICE, 5), (VLAN, 6)], ..v4(from, payload) }.frame(), 20),
    (|from, payload| Udp { options: vec![1; 4], ..v4(from, payload) }.frame(), 22),
    (|from, payload| v6(from, payload).frame(), 25),
    (|from, payload| UdpV6 { tags: vec![(VLAN, 6)], ..v6(from, payload) }.frame(), 300),
    (|from, payload| in_vxlan(&v4(from, payload).frame()), 27),
];

/// RFC 7348, section 5.
fn in_vxlan(frame: &[u8]) -> Vec<u8> {
    Udp::to(GROUP, VXLAN_PORT, &[&[8, 0, 0, 0, 0, 0, 1, 0], frame].concat()).frame()
}

/// Sends frames, and waits until the arbiter has them.
fn bring(run: &Run, veth: &Veth, frames: &[Vec<u8>]) {
    let (cable, before) = (Raw::sender(&veth.outside), queues(&run.status(), &veth.inside, "received"));
    frames.iter().for_each(|frame| cable.send(frame));
    run.until("the frames have arrived", |status| {
        let balance = status["capture"]["conservation"].as_array().expect("a table");
        queues(status, &veth.inside, "received") == before + frames.len() as u64
            && balance.iter().all(|row| row["residue"] == 0)
    });
}

/// Side A has 20 good packets, one of a foreign sender, and 5 damaged ones. Side B has all 25.
fn copies(session: u32, (shape, bytes): (Shape, usize)) -> [Vec<Vec<u8>>; 2] {
    let mut publisher = Publisher::new(session, bytes);
    let payloads = [(); 25].map(|()| segment(&mut publisher));
    let good: Vec<_> = payloads.iter().map(|payload| shape(1, payload)).collect();
    let payload_at = good[0].windows(40).position(|header| *header == payloads[0][..40]).expect("it is there");
    let mut bad = good.clone();
    // The version, the session, the sequence number, the send time, and the last byte.
    for (frame, at) in bad[20..].iter_mut().zip([0, 9, 25, 36, 41 + bytes]) {
        frame[payload_at + at] ^= 1;
    }
    bad.insert(20, shape(66, &Publisher::new(99, bytes).segment(1)));
    [bad, good]
}

fn side_b_wins(config: Config<'static>) {
    netns::run(move || {
        let (folder, veths) = (workspace(), ["a", "b"].map(|name| Veth::new(name, 1, 9000)));
        let groups = vec![format!("{GROUP}:{PORT}"), format!("[{GROUP_V6}]:{PORT}"), format!("{GROUP}:{VXLAN_PORT}")];
        let sides = veths.iter().map(|veth| veth.inside.as_str()).collect();
        let run = Run::start(folder.path(), &Config { sides, groups, side: JOIN_FROM, ..config });
        let (a, b): (Vec<_>, Vec<_>) = (1..).zip(SHAPES).map(|(session, shape)| copies(session, shape).into()).unzip();
        bring(&run, &veths[0], &a.concat());
        bring(&run, &veths[1], &b.concat());
        let (report, log) = run.stop_by(Signal::SIGTERM);

        let bodies = |bytes| (1..=25).map(|sequence| (sequence, Publisher::body(sequence, bytes))).collect();
        let found = stored(folder.path(), "store");
        assert_eq!(found.len(), SHAPES.len(), "{:?}", found.keys());
        for (_, bytes) in SHAPES {
            assert!(found.values().any(|stream| *stream == bodies(bytes)), "messages of {bytes} bytes");
        }
        for stream in streams(&report) {
            assert_eq!(["frontier", "gap", "offered"].map(|key| number(&stream, key)), [26, 0, 45]);
        }
        assert_eq!(["sender", "checksum"].map(|reason| number(&feed(&report)["unplaced"], reason)), [8, 40]);
        let kept = stored_frames(folder.path());
        assert!(kept.len() == 48 && a.iter().flat_map(|frames| &frames[20..]).all(|frame| kept.contains(frame)));
        let lines = ["of 10.9.0.66 ", "of 2001:db8::42 ", "(side A): a packet with a wrong UDP checksum"];
        assert_eq!(lines.map(|line| log.matches(line).count()), [1, 1, 2], "{log}");
    });
}

#[test]
fn the_good_copy_wins_on_the_core_of_the_queue() {
    side_b_wins(Config { store_alone: true, ..Config::default() });
}

#[test]
fn the_good_copy_wins_on_another_core() {
    side_b_wins(Config::default());
}

#[test]
#[cfg(feature = "libpcap")]
fn the_good_copy_wins_through_libpcap() {
    side_b_wins(Config { interface: "ring = 1024\nframes = 8192\nthrough = \"libpcap\"", ..Config::default() });
}

#[test]
fn a_frame_that_reached_the_tap_damaged_loses_without_a_udp_checksum() {
    for store_alone in [true, false] {
        netns::run(move || {
            let folder = workspace();
            let veths = ["a", "b"].map(|name| Veth::new(name, 1, 1500));
            let sides = veths.iter().map(|veth| veth.inside.as_str()).collect();
            let interface = "ring = 1024\nframes = 8192\nzero_copy = \"off\"\ntrailer = \"metamako\"";
            let run = Run::start(folder.path(), &Config { sides, interface, store_alone, ..Config::default() });
            let mut publisher = Publisher::new(7, 20);
            let mut refused = Vec::new();
            // The second damaged frame also has a degraded time, so it is held and not lent.
            for flags in [0x00, 0x10] {
                let plain = [(); 200].map(|()| {
                    let mut frame = v4(1, &segment(&mut publisher)).frame();
                    ZERO(&mut frame);
                    frame
                });
                let tap =
                    |frame: &Vec<u8>, flags| tapped(frame.clone(), sluice::internal::sys::clock::utc_ns(), flags, 2);
                let mut a = Vec::from_iter(plain[..199].iter().map(|frame| tap(frame, 1)));
                a[100] = tap(&plain[100], 0);
                let mut damaged = tap(&plain[199], flags);
                damaged[plain[199].len() - 1] ^= 1;
                refused.push(damaged.clone());
                a.push(damaged);
                bring(&run, &veths[0], &a);
                bring(&run, &veths[1], &plain.each_ref().map(|frame| tap(frame, 0)));
            }
            let (report, log) = run.stop_by(Signal::SIGTERM);
            let bodies = (1..=400).map(|sequence| (sequence, Publisher::body(sequence, 20))).collect();
            assert!(stored(folder.path(), "store").into_values().next() == Some(bodies), "a damaged copy has won");
            assert_eq!(stored_frames(folder.path()), refused);
            assert_eq!(feed(&report)["unplaced"]["checksum"], 2);
            assert_eq!(queues(&report, &veths[0].inside, "trailer_missing"), 1);
            assert_eq!(log.matches("reached the tap damaged").count(), 1, "{log}");
        });
    }
}

#[test]
fn foreign_senders_keep_no_group_live_and_do_not_fill_the_log() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        let run =
            Run::start(folder.path(), &Config { sides: vec![&veth.inside], side: JOIN_FROM, ..Config::default() });
        let mut publisher = Publisher::new(7, 20);
        let mut frames: Vec<_> = (100..200).map(|sender| v4(sender, &publisher.segment(1)).frame()).collect();
        frames.push(v4(100, b"no packet of the protocol").frame());
        bring(&run, &veth, &frames);
        let (report, log) = run.stop_by(Signal::SIGTERM);
        assert_eq!([number(feed(&report), "segments"), number(&feed(&report)["unplaced"], "sender")], [0, 101]);
        assert_eq!(feed(&report)["groups"][0].get("age_seconds"), Some(&Value::Null), "{report:#}");
        assert_eq!(["add it to join_from", "No more lines"].map(|line| log.matches(line).count()), [16, 1], "{log}");
    });
}

type Edit = fn(&mut [u8]);
const RIGHT: Edit = |_| {};
const ZERO: Edit = |frame| frame[FIELD].fill(0);
const UNFILLED: Edit = |frame| {
    let sum = !checksum(&[&frame[26..34], &[0, 17], &frame[38..40]].concat());
    frame[FIELD].copy_from_slice(&sum.to_be_bytes());
};
/// Another source port.
const WRONG: Edit = |frame| frame[35] ^= 1;

/// Packets in their order: the checksum, how many, and whether they are unplaced.
const ROWS: [(Edit, usize, bool); 17] = [
    (WRONG, 20, false),
    (ZERO, 16, false),
    (WRONG, 1, false),
    (UNFILLED, 16, false),
    (WRONG, 1, false),
    (RIGHT, 15, false),
    (WRONG, 1, false),
    (RIGHT, 16, false),
    (ZERO, 16, false),
    (UNFILLED, 16, false),
    (WRONG, 15, true),
    (RIGHT, 1, false),
    (WRONG, 16, true),
    (WRONG, 5, false),
    (RIGHT, 16, false),
    (WRONG, 1, true),
    (RIGHT, 1, false),
];

#[test]
fn the_test_begins_after_16_right_checksums_and_ends_after_16_wrong_ones() {
    for is_on in [true, false] {
        netns::run(move || {
            let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
            let feed = if is_on { "link = 1024" } else { "link = 1024\nudp_checksums = false" };
            let run = Run::start(folder.path(), &Config { sides: vec![&veth.inside], feed, ..Config::default() });
            let (mut publisher, mut frames, mut refused) = (Publisher::new(7, 20), Vec::new(), Vec::new());
            for (edit, _, is_refused) in ROWS.into_iter().flat_map(|row| std::iter::repeat_n(row, row.1)) {
                let mut frame = v4(1, &segment(&mut publisher)).frame();
                edit(&mut frame);
                refused.extend((is_on && is_refused).then(|| frame.clone()));
                frames.push(frame);
            }
            bring(&run, &veth, &frames);
            let (report, log) = run.stop_by(Signal::SIGTERM);
            assert_eq!(emitted(&report) as usize, frames.len() - refused.len());
            assert!(!is_on || stored_frames(folder.path()) == refused);
            assert_eq!(log.matches("so the test stops").count(), usize::from(is_on), "{log}");
            assert_eq!(report["overview"].to_string().contains("\"5 packets kept with a wrong checksum"), is_on);
        });
    }
}

#[test]
fn a_long_fault_ends_the_test_only_if_no_other_side_is_right() {
    netns::run(|| {
        let folder = workspace();
        let veths = ["a", "b"].map(|name| Veth::new(name, 1, 1500));
        let sides = veths.iter().map(|veth| veth.inside.as_str()).collect();
        let run = Run::start(folder.path(), &Config { sides, ..Config::default() });
        let senders = veths.each_ref().map(|veth| Raw::sender(&veth.outside));
        let mut publisher = Publisher::new(7, 20);
        let mut sent = 0;
        let mut send = |shapes: [Shape; 2]| {
            for _ in 0..50 {
                let payload = segment(&mut publisher);
                senders.iter().zip(shapes).for_each(|(sender, shape)| sender.send(&shape(1, &payload)));
            }
            sent += 100;
            run.until("each packet is judged", |status| {
                number(feed(status), "segments") + number(&feed(status)["unplaced"], "checksum") == sent
            })
        };
        send([GOOD, GOOD]);
        assert_eq!(feed(&send([DAMAGED, GOOD]))["unplaced"]["checksum"], 50);
        assert!(send([DAMAGED, DAMAGED])["overview"].to_string().contains("kept with a wrong checksum"));
    });
}

/// Each side gets `good` packets, and then one in its own shape. `named`: the cause of a possible loss.
fn ends_with(good: usize, last: &'static [Shape], named: Option<&'static str>) {
    netns::run(move || {
        let folder = workspace();
        let veths = Vec::from_iter(["a", "b"][..last.len()].iter().map(|name| Veth::new(name, 1, 1500)));
        let sides = veths.iter().map(|veth| veth.inside.as_str()).collect();
        let config =
            Config { sides, side: JOIN_FROM, feed: "link = 1024\ngroup_timeout = \"1s\"", ..Config::default() };
        let run = Run::start(folder.path(), &config);
        for (veth, shape) in veths.iter().zip(last) {
            let mut publisher = Publisher::new(7, 20);
            let mut frames = Vec::from_iter((0..good).map(|_| v4(1, &segment(&mut publisher)).frame()));
            frames.push(shape(1, &segment(&mut publisher)));
            bring(&run, veth, &frames);
        }
        if let Some(cause) = named {
            run.until("the verdict and the health name the cause", |status| {
                let [verdict, health] = [&status["overview"]["verdict"], &status["health"]].map(Value::to_string);
                verdict.contains("may be missing") && verdict.contains(cause) && health.contains(cause)
            });
        }
        let report = run.stop();
        assert_eq!(feed(&report)["refused"][0].is_object(), named.is_some());
        let warnings =
            sluice::internal::store::coverage::read(&folder.path().join("store"), None).expect("a store").warnings;
        assert_eq!(warnings.concat().contains(named.unwrap_or("latest packets")), named.is_some(), "{warnings:?}");
    });
}

const DAMAGED: Shape = |from, payload| {
    let mut frame = v4(from, payload).frame();
    WRONG(&mut frame);
    frame
};
const GOOD: Shape = |from, payload| v4(from, payload).frame();
const FOREIGN: Shape = |_, payload| v4(66, payload).frame();

#[test]
fn an_end_that_all_sides_damage_may_be_a_loss() {
    ends_with(20, &[DAMAGED, DAMAGED], Some("unplaced (checksum)"));
}

#[test]
fn a_channel_with_only_a_foreign_sender_may_lack_messages() {
    ends_with(0, &[FOREIGN], Some("unplaced (sender)"));
}

#[test]
fn a_refused_end_with_a_good_copy_is_no_loss() {
    ends_with(20, &[DAMAGED, GOOD], None);
    ends_with(20, &[FOREIGN, GOOD], None);
}

/// The next packet, with a fixed send time. By the clock, one right checksum of 65,535 would look unfilled.
fn segment(publisher: &mut Publisher) -> Vec<u8> {
    let mut payload = publisher.segment(1);
    payload[32..40].copy_from_slice(&(1_700_000_000_000_000_000 + publisher.next).to_le_bytes());
    payload
}
