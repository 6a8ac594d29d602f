//! Capture times that are better than the kernel's: from a tap in front of the interface, or from the NIC. A veth pair has no
//! clock, so `nic_clock` has the tests with a mock of one.

use std::net::Ipv4Addr;

use serde_json::{Value, json};
use sluice::internal::sys::clock;
use sluice::internal::sys::net::interface::{Interface, XdpAttached};
use sluice::internal::sys::xdp::frame::FrameToken;
use sluice::internal::sys::xdp::program::{Destination, OBJECT, XdpMode, XdpProgram, XdpSettings};
use sluice::internal::sys::xdp::socket::{XskQueue, XskSettings};
use sluice::internal::units::{AreaId, CaptureClock, NANOS_PER_SECOND};

use crate::appliance::{Config, PORT, Publisher, Run, check_sent, check_store, done, emitted, queues, workspace};
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth, default_frames};
use crate::support::wait::BOUND;

/// The end of a frame that MetaWatch has passed on.
fn trailer(time_ns: i64) -> Vec<u8> {
    let (seconds, nanoseconds) = ((time_ns / NANOS_PER_SECOND) as u32, (time_ns % NANOS_PER_SECOND) as u32);
    [&[7; 4][..], &seconds.to_be_bytes(), &nanoseconds.to_be_bytes(), &[1, 0, 5, 2]].concat()
}

#[test]
fn the_time_of_a_tap_is_stored_and_a_frame_without_one_has_the_kernels() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let interface = "ring = 1024\nframes = 8192\nzero_copy = \"off\"\ntrailer = \"metamako\"";
        let mut run = Run::start(folder.path(), &Config { sides: vec![&veth.inside], interface, ..Config::default() });
        // Short frames too, which are padded before the tap sees them.
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 10));
        let before = clock::utc_ns();
        let taps = [Some(before - 4_000_001), None, Some(before - 4_000_000), Some(before - 3_600 * NANOS_PER_SECOND)];
        for tap in taps {
            let mut frame = publisher.frame(1);
            frame.resize(frame.len().max(60), 0);
            frame.extend(tap.map(trailer).unwrap_or_default());
            sender.send(&frame);
        }
        run.until("captured", |status| emitted(status) == 4);
        run.logs("3600.0 s behind the capture time");
        let report = run.stop();
        assert_eq!(["trailer_missing", "trailer_far"].map(|term| queues(&report, &veth.inside, term)), [1, 1]);
        check_sent(&report, &veth, 4);
        check_store(&report, folder.path());
        let rows = done(folder.path(), &["store", "query", "store", "--format", "jsonl"]);
        let rows: Vec<Value> = rows.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let messages: Vec<&Value> = rows.iter().filter(|row| row["kind"] == "message").collect();
        assert_eq!(messages.len(), 4);
        for (row, tap) in messages.into_iter().zip([taps[0], None, taps[2], None]) {
            let captured = row["capture_ns"].as_i64().expect("a time");
            match tap {
                Some(time_ns) => assert_eq!((captured, &row["clock"]), (time_ns, &json!("device"))),
                None => assert!((before..clock::utc_ns()).contains(&captured) && row["clock"].is_null(), "{row}"),
            }
        }
    });
}

/// Sends ten frames through a program bound to the pair's inside end; their tokens.
fn bound(name: &str, mtu: u32) -> Vec<FrameToken> {
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
    let veth = Veth::new(name, 1, mtu);
    let inside = Interface::find(&veth.inside).expect("just made");
    let frames = default_frames(&inside);
    let settings = XdpSettings {
        destinations: vec![Destination { address: ADDRESS.into(), port: PORT }],
        mode: XdpMode::NativeThenGeneric,
        multi_buffer: frames.multi_buffer,
        stamp: true,
        nic_time: true,
        ..XdpSettings::default()
    };
    let mut program =
        XdpProgram::load_object(OBJECT, &inside, &settings).expect("this kernel binds programs to devices");
    let small = XskSettings {
        frame_count: 256,
        fill_ring: 64,
        receive_ring: 64,
        huge_pages: false,
        ..XskSettings::new(0, AreaId(0), frames)
    };
    let mut queue = XskQueue::open(&inside, &small).expect("a free queue");
    program.insert_socket(0, queue.fd()).expect("a queue of the interface");
    assert_eq!(program.attach().expect("attaches on veth"), XdpAttached::Native);
    let id = program.program_id().expect("loaded");
    assert_eq!(Interface::find(&veth.inside).expect("there").xdp, Some((XdpAttached::Native, id)));
    let sender = Raw::sender(&veth.outside);
    let sent: Vec<Vec<u8>> = (0..10).map(|index| Udp::to(ADDRESS, PORT, &[index; 40]).frame()).collect();
    sent.iter().for_each(|frame| sender.send(frame));
    let (area, mut tokens) = (queue.area(), Vec::new());
    while tokens.len() < sent.len() && queue.wait(BOUND.as_millis() as i32).expect("a working socket") {
        queue.receive(64, |token| tokens.push(token));
    }
    assert_eq!(tokens.iter().map(|token| area.packet(token).to_vec()).collect::<Vec<_>>(), sent);
    assert_eq!(queue.counters().unstamped, 0);
    tokens
}

#[test]
fn a_frame_without_a_time_of_the_nic_has_the_kernels() {
    netns::run(|| {
        for (name, mtu) in [("v", 1_500), ("w", 9_000)] {
            let before = clock::utc_ns();
            for token in bound(name, mtu) {
                assert_eq!(token.clock(), CaptureClock::Recorder, "veth answers 0");
                assert!((before..=clock::utc_ns()).contains(&token.capture_ns));
            }
        }
    });
}

#[test]
fn hardware_timestamps_that_a_link_has_not_are_refused_with_the_reason() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let interface = "ring = 1024\nframes = 8192\nstamp = \"hardware\"";
        let config = Config { sides: vec![&veth.inside], interface, ..Config::default() };
        let said = [&veth.inside, "veth", "hardware timestamps", "stamp = \"software\""];
        crate::run::refusals::refused(folder.path(), &config, 4, &said);
    });
}
