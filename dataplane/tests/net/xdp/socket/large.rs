//! Large packets.

use sluice::internal::sys::xdp::drivers::DriverFacts;
use sluice::internal::sys::xdp::frame_size::FrameRequest;

use super::*;

#[test]
fn mtu_3000_takes_larger_chunks_and_loses_nothing() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 3000);
        let inside = Interface::find(&veth.inside).expect("just made");
        let small = FrameRequest { frame_bytes: Some(2048), ..FrameRequest::default() };
        let refusal = small.sizes(&DriverFacts::of(&inside), inside.mtu).expect_err("they would be lost");
        assert!(refusal.why.contains("but the MTU is 3000"), "{refusal:?}");
        let chosen = default_frames(&inside);
        assert_eq!((chosen.frame_bytes, chosen.multi_buffer), (4096, false));
        let mut rig = Rig::new(&veth);
        for (index, bytes) in [100, 2500, 2972].into_iter().enumerate() {
            rig.sender.send(&numbered(index as u32, bytes));
            let packets = rig.receive(1);
            assert_eq!(packets.len(), 1);
            assert_eq!(packets[0].bytes, numbered(index as u32, bytes));
        }
        assert_eq!(rig.queues[0].statistics().expect("readable").rx_dropped, 0);
        rig.check_identity();
    });
}

#[test]
fn the_longest_frame_of_an_mtu_just_fits_its_chunk_with_its_timestamp() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1754);
        let inside = Interface::find(&veth.inside).expect("just made");
        let longest = default_frames(&inside).packet_bytes_max as usize;
        let mut rig = Rig::new(&veth);
        // A packet socket sends one tag more than the MTU, and a feed may have two.
        for end in [&veth.outside, &veth.inside] {
            ip(&format!("link set {end} mtu 1800"));
        }
        for (bytes, arrived, dropped) in [(longest, 1, 0), (longest + 1, 0, 1)] {
            let frame = numbered(0, bytes - 42);
            assert_eq!(frame.len(), bytes);
            rig.sender.send(&frame);
            clock::sleep(SILENCE);
            let packets = rig.receive(arrived);
            assert_eq!(packets.iter().map(|packet| &packet.bytes).collect::<Vec<_>>(), vec![&frame; arrived]);
            assert_eq!(rig.queues[0].statistics().expect("readable").rx_dropped, dropped, "{bytes} bytes");
        }
    });
}

/// A payload whose every byte tells its place.
fn patterned(index: u32, bytes: usize) -> Vec<u8> {
    let payload: Vec<u8> = (0..bytes).map(|at| (at as u32 * 7 + index) as u8).collect();
    Udp::to(GROUP, PORT, &payload).frame()
}

#[test]
fn packets_of_several_buffers_arrive_linear_with_the_first_ones_stamp() {
    netns::run(|| {
        for (name, mtu, frame_bytes) in [("a", 3600, 4096), ("b", 9000, 4096), ("c", 9000, 2048)] {
            let veth = Veth::new(name, 1, mtu);
            let change = |settings: XskSettings| {
                let frames = FrameChoice { frame_bytes, ..settings.frames };
                XskSettings { frames, jumbo_slots: 8, ..settings }
            };
            let mut rig = Rig::with(&veth, program_settings(), change);
            let sizes = [100, 1500, 1792, 2048, 3470, 3500, 3572, 4096, 8000, 8192, 8972];
            let mut expected = Vec::new();
            let before = clock::utc_ns();
            for (index, bytes) in sizes.into_iter().filter(|bytes| *bytes as u32 + 28 <= mtu).enumerate() {
                expected.push(patterned(index as u32, bytes));
                rig.sender.send(expected.last().expect("pushed"));
            }
            let packets = rig.receive(expected.len());
            let told = format!("MTU {mtu}, chunks of {frame_bytes}");
            assert_eq!(
                packets.iter().map(|packet| packet.bytes.len()).collect::<Vec<_>>(),
                expected.iter().map(Vec::len).collect::<Vec<_>>(),
                "{told}"
            );
            assert!(packets.iter().zip(&expected).all(|(packet, frame)| packet.bytes == *frame), "{told}");
            assert!(packets.iter().all(|packet| (before..=clock::utc_ns()).contains(&packet.capture_ns)), "{told}");
            let counters = rig.queues[0].counters();
            let several = counters.multi_buffer > 0 || mtu == 3600;
            assert!(several && counters.oversize == 0 && counters.unstamped == 0, "{told}: {counters:?}");
            rig.check_identity();
        }
    });
}

#[test]
fn with_every_large_slot_in_use_packets_wait_and_stay_complete() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 9000);
        let mut rig = Rig::with(&veth, program_settings(), |settings| XskSettings { jumbo_slots: 2, ..settings });
        let frames: Vec<Vec<u8>> = (0..6).map(|index| patterned(index, if index == 3 { 64 } else { 8000 })).collect();
        frames.iter().for_each(|frame| rig.sender.send(frame));
        clock::sleep(SILENCE);
        let mut packets = Vec::new();
        let held = rig.tokens();
        assert_eq!(held.len(), 2, "two slots, two packets");
        assert!(rig.tokens().is_empty());
        assert!(rig.queues[0].available() > 0 && rig.queues[0].counters().jumbo_waits > 0);
        packets.extend(rig.copy_out(held));
        packets.extend(rig.receive(4));
        assert_eq!(packets.iter().map(|packet| &packet.bytes).collect::<Vec<_>>(), frames.iter().collect::<Vec<_>>());
        rig.check_identity();
    });
}

#[test]
fn a_packet_longer_than_a_slot_is_counted_and_its_frames_return_to_the_pool() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 9000);
        let change = |settings: XskSettings| {
            let frames = FrameChoice { packet_bytes_max: 4096, ..settings.frames };
            XskSettings { frames, frame_count: 64, fill_ring: 64, receive_ring: 64, jumbo_slots: 1, ..settings }
        };
        let mut rig = Rig::with(&veth, program_settings(), change);
        for index in 0..40 {
            rig.sender.send(&patterned(index, 8000));
            rig.sender.send(&patterned(index, 3900));
            let packets = rig.receive(1);
            assert_eq!(packets.len(), 1, "round {index}");
            assert_eq!(packets[0].bytes, patterned(index, 3900));
        }
        let counters = rig.queues[0].counters();
        assert_eq!((counters.received, counters.oversize), (80, 40));
        rig.check_identity();
    });
}

#[test]
fn a_single_buffer_program_is_refused_at_a_large_mtu() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 9000);
        let inside = Interface::find(&veth.inside).expect("just made");
        let settings = XdpSettings { uncovered_queues: true, mode: XdpMode::Native, ..program_settings() };
        let error = XdpProgram::load(&inside, &settings).expect("loads").attach().expect_err("MTU 9000");
        assert!(matches!(error, BpfError::Mtu { mtu: 9000, .. }), "{error}");
    });
}
