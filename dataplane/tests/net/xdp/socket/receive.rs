//! What the socket receives and counts.

use std::collections::BTreeMap;

use sluice::internal::sys::net::multicast::{LinkEvent, LinkWatcher};
use sluice::internal::sys::xdp::socket::BusyPoll;

use super::*;
use crate::support::frames::{SERVICE, VLAN, ethernet, ipv4};
use crate::support::uninterrupted;
use crate::support::wait::{BOUND, wait};

/// The index in a frame of [`numbered`] without tags.
fn index_of(packet: &Packet) -> u32 {
    u32::from_be_bytes(packet.bytes[42..46].try_into().expect("4 bytes"))
}

#[test]
fn every_sent_frame_arrives_once_complete_and_with_a_timestamp() {
    netns::run(|| {
        let mut rig = Rig::new(&Veth::new("v", 4, 1500));
        let before = clock::utc_ns();
        let mut packets = Vec::new();
        for index in 0..2000 {
            rig.sender.send(&numbered(index, 100));
            if index % 100 == 99 {
                packets.extend(rig.receive(0));
            }
        }
        packets.extend(rig.receive(2000 - packets.len()));
        let after = clock::utc_ns();
        let by_index: BTreeMap<u32, &Packet> = packets.iter().map(|packet| (index_of(packet), packet)).collect();
        assert_eq!((packets.len(), by_index.len()), (2000, 2000), "each once");
        for (index, packet) in by_index {
            assert_eq!(packet.bytes, numbered(index, 100), "frame {index}");
            assert!((before..=after).contains(&packet.capture_ns), "{before} <= {} <= {after}", packet.capture_ns);
        }
        for queue in 0..4 {
            let stamps: Vec<i64> = packets.iter().filter(|p| p.queue == queue).map(|p| p.capture_ns).collect();
            assert!(!stamps.is_empty(), "64 flows reach every queue");
            assert!(stamps.is_sorted(), "queue {queue}: stamps in order of arrival");
        }
        assert!(rig.queues.iter().all(|queue| queue.counters().unstamped == 0));
        rig.check_identity();
        rig.check_sent(2000);
    });
}

#[test]
fn a_frame_that_had_a_stamp_is_whole_when_it_comes_without_one() {
    netns::run(|| {
        let few = |settings| XskSettings { frame_count: 64, fill_ring: 64, receive_ring: 64, ..settings };
        let veth = Veth::new("v", 1, 1500);
        let mut rig = Rig::with(&veth, program_settings(), few);
        (0..64).for_each(|index| rig.sender.send(&numbered(index, 100)));
        assert_eq!(rig.receive(64).len(), 64);
        rig.program.detach();
        let inside = Interface::find(&veth.inside).expect("just made");
        rig.program = XdpProgram::load(&inside, XdpSettings { stamp: false, ..program_settings() }).expect("loads");
        rig.program.insert_socket(0, rig.queues[0].fd()).expect("a queue of the interface");
        rig.program.attach().expect("attaches on veth");
        (0..64).for_each(|index| rig.sender.send(&numbered(index, 100)));
        assert!(rig.receive(64).into_iter().map(|packet| packet.bytes).eq((0..64).map(|index| numbered(index, 100))));
        assert_eq!(rig.queues[0].counters().unstamped, 64);
    });
}

#[test]
fn without_stamps_the_clock_stamps_and_where_they_fail_it_is_counted() {
    netns::run(|| {
        let cases = [("a", false, false, 0), ("b", false, true, 10), ("c", true, false, 0)];
        for (name, program_stamps, queue_expects, unstamped) in cases {
            let settings = XdpSettings { stamp: program_stamps, ..program_settings() };
            let change = |settings| XskSettings { stamped: queue_expects, ..settings };
            let mut rig = Rig::with(&Veth::new(name, 1, 1500), settings, change);
            let before = clock::utc_ns();
            (0..10).for_each(|index| rig.sender.send(&numbered(index, 100)));
            let packets = rig.receive(10);
            let frames: Vec<Vec<u8>> = (0..10).map(|index| numbered(index, 100)).collect();
            assert_eq!(
                packets.iter().map(|packet| &packet.bytes).collect::<Vec<_>>(),
                frames.iter().collect::<Vec<_>>()
            );
            assert!(packets.iter().all(|packet| (before..=clock::utc_ns()).contains(&packet.capture_ns)));
            assert_eq!(rig.queues[0].counters().unstamped, unstamped);
        }
    });
}

#[test]
fn tagged_frames_arrive_with_their_tags() {
    netns::run(|| {
        let mut rig = Rig::new(&Veth::new("v", 1, 1500));
        let shapes: [&[(u16, u16)]; 3] = [&[], &[(VLAN, 100)], &[(SERVICE, 200), (VLAN, 100)]];
        let frames = shapes.map(|tags| Udp { tags: tags.to_vec(), ..Udp::to(GROUP, PORT, b"tagged") }.frame());
        frames.iter().for_each(|frame| rig.sender.send(frame));
        let packets = rig.receive(3);
        assert_eq!(packets.iter().map(|packet| &packet.bytes).collect::<Vec<_>>(), frames.iter().collect::<Vec<_>>());
        rig.check_identity();
    });
}

#[test]
fn generic_mode_gives_the_same_packets() {
    netns::run(|| {
        let settings = XdpSettings { mode: XdpMode::Generic, ..program_settings() };
        let mut rig = Rig::with(&Veth::new("v", 2, 1500), settings, |settings| settings);
        assert_eq!(rig.program.attached(), Some(XdpAttached::Generic));
        (0..200).for_each(|index| rig.sender.send(&numbered(index, 60)));
        let packets = rig.receive(200);
        let by_index: BTreeMap<u32, &Packet> = packets.iter().map(|packet| (index_of(packet), packet)).collect();
        assert_eq!(by_index.len(), 200);
        assert!(by_index.iter().all(|(index, packet)| packet.bytes == numbered(*index, 60)));
        rig.check_identity();
    });
}

#[test]
fn two_interfaces_each_steer_to_their_own_sockets() {
    netns::run(|| {
        let mut rigs = [Rig::new(&Veth::new("a", 2, 1500)), Rig::new(&Veth::new("b", 2, 1500))];
        for index in 0..100 {
            rigs[0].sender.send(&numbered(index, 50));
            rigs[1].sender.send(&numbered(1000 + index, 50));
        }
        for (base, rig) in [0, 1000].into_iter().zip(&mut rigs) {
            let mut indexes: Vec<u32> = rig.receive(100).iter().map(index_of).collect();
            indexes.sort_unstable();
            assert_eq!(indexes, (base..base + 100).collect::<Vec<u32>>());
            rig.check_identity();
            rig.check_sent(100);
        }
    });
}

/// Paced in bursts; exact accounting whatever the machine's load, at the rate that CI asks for.
#[test]
fn at_a_hundred_thousand_packets_a_second_every_frame_is_accounted_for() {
    netns::run(|| {
        let mut rig = Rig::new(&Veth::new("v", 2, 1500));
        let frames: Vec<Vec<u8>> = (0..64).map(|index| numbered(index, 86)).collect();
        let started = Instant::now();
        let mut sent = 0_u64;
        let mut received = 0_u64;
        while started.elapsed() < Duration::from_secs(1) {
            if u128::from(sent) < started.elapsed().as_micros() / 10 {
                for frame in frames.iter().cycle().take(32) {
                    rig.sender.send(frame);
                }
                sent += 32;
            }
            received += count_and_recycle(&mut rig);
        }
        let deadline = Instant::now() + SILENCE;
        while Instant::now() < deadline {
            received += count_and_recycle(&mut rig);
        }
        assert!(received > 0);
        rig.check_identity();
        rig.check_sent(sent);
    });
}

#[test]
fn at_one_packet_a_second_each_arrives_by_itself() {
    netns::run(|| {
        let mut rig = Rig::new(&Veth::new("v", 2, 1500));
        for index in 0..2 {
            rig.sender.send(&numbered(index, 100));
            assert_eq!(rig.receive(1).iter().map(index_of).collect::<Vec<_>>(), [index]);
            clock::sleep(Duration::from_millis(800));
        }
        rig.check_sent(2);
    });
}

#[test]
fn polling_wakes_when_a_packet_comes() {
    netns::run(|| {
        let mut rig = Rig::new(&Veth::new("v", 1, 1500));
        assert!(!rig.queues[0].wait(0).expect("poll"), "nothing sent yet");
        rig.sender.send(&numbered(0, 100));
        assert!(rig.queues[0].wait(BOUND.as_millis() as i32).expect("poll"));
        assert_eq!(rig.queues[0].available(), 1);
        assert_eq!(rig.receive(1).len(), 1);
        assert_eq!(rig.queues[0].available(), 0);
    });
}

#[test]
fn busy_polling_is_accepted_and_receives() {
    netns::run(|| {
        let busy_poll = Some(BusyPoll { microseconds: 20, budget: 64 });
        let change = |settings| XskSettings { busy_poll, ..settings };
        let mut rig = Rig::with(&Veth::new("v", 1, 1500), program_settings(), change);
        (0..100).for_each(|index| rig.sender.send(&numbered(index, 100)));
        assert_eq!(rig.receive(100).len(), 100);
        rig.check_identity();
    });
}

#[test]
fn an_empty_fill_ring_counts_its_losses_and_recovers() {
    netns::run(|| {
        let change = |settings| XskSettings { frame_count: 64, fill_ring: 64, receive_ring: 64, ..settings };
        let mut rig = Rig::with(&Veth::new("v", 1, 1500), program_settings(), change);
        let mut held = Vec::new();
        for index in 0..200 {
            rig.sender.send(&numbered(index, 100));
            held.extend(rig.tokens());
        }
        clock::sleep(SILENCE);
        held.extend(rig.tokens());
        assert_eq!(held.len(), 64, "every frame is out");
        rig.check_identity();
        let lost = rig.queues[0].statistics().expect("readable");
        assert_eq!(lost.rx_dropped + lost.rx_ring_full, 200 - 64);
        assert!(lost.rx_fill_ring_empty_descs > 0);
        let packets = rig.copy_out(held);
        assert_eq!(packets.iter().map(index_of).collect::<Vec<_>>(), (0..64).collect::<Vec<_>>(), "the first 64");
        rig.tokens();
        for index in 200..500 {
            rig.sender.send(&numbered(index, 100));
            let packets = rig.receive(1);
            assert_eq!(packets.iter().map(index_of).collect::<Vec<_>>(), [index], "recovered");
            if index == 210 {
                break;
            }
        }
        rig.check_identity();
        rig.check_sent(200 + 11);
    });
}

#[test]
fn a_link_that_goes_down_and_comes_back_receives_again() {
    netns::run(|| {
        let veth = Veth::new("v", 2, 1500);
        let mut rig = Rig::new(&veth);
        let mut watcher = LinkWatcher::open().expect("netlink");
        rig.sender.send(&numbered(0, 100));
        assert_eq!(rig.receive(1).len(), 1);
        ip(&format!("link set {} down", veth.inside));
        let index = Interface::find(&veth.inside).expect("still there").index;
        watch(
            &mut watcher,
            |event| matches!(event, LinkEvent::State { interface, up: false, .. } if interface == index),
        );
        rig.sender.try_send(&numbered(1, 100));
        assert_eq!(rig.receive(0).len(), 0);
        veth.plug_in();
        let up = |event| matches!(event, LinkEvent::State { interface, up: true, carrier: true } if interface == index);
        watch(&mut watcher, up);
        for index in 2..66 {
            rig.sender.send(&numbered(index, 100));
        }
        assert_eq!(rig.receive(64).len(), 64);
        rig.check_identity();
        let up = Interface::find(&veth.inside).expect("still there");
        assert!(up.up && up.carrier && up.xdp.is_some());
        ip(&format!("link delete {}", veth.inside));
        watch(&mut watcher, |event| event == LinkEvent::Removed { interface: index });
        assert!(matches!(up.refresh(), Err(NicError::Unknown { .. })));
    });
}

#[track_caller]
fn watch(watcher: &mut LinkWatcher, wanted: impl Fn(LinkEvent) -> bool) {
    wait("the link's event", || std::iter::from_fn(|| watcher.change().expect("readable")).any(&wanted));
}

#[test]
fn igmp_reaches_the_kernel_which_answers_for_the_held_groups() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        veth.address("10.9.0.2/24");
        let rig = Rig::new(&veth);
        let mut memberships = Memberships::default();
        memberships.join(GROUP, rig.program.interface().index, None).expect("joins");
        let router = Raw::listening(&veth.outside);
        clock::sleep(SILENCE);
        while router.heard().is_some() {}
        // A general IGMPv2 query that wants its answer within 0.1 s.
        let query = [0x11, 1, 0xee, 0xfe, 0, 0, 0, 0];
        let all_hosts = Ipv4Addr::new(224, 0, 0, 1);
        let packet = ipv4(2, Ipv4Addr::new(10, 9, 0, 254), all_hosts, &[0x94, 4, 0, 0], 0, &query);
        router.send(&ethernet([1, 0, 0x5e, 0, 0, 1], &[], 0x0800, &packet));
        wait("the kernel reports the group", || {
            std::iter::from_fn(|| router.heard()).any(|frame| is_igmp_report(&frame, GROUP))
        });
        assert!(rig.program.queue_counters(0).expect("readable").get(Reason::Passed) >= 1);
        assert_eq!(rig.queues[0].counters().received, 0);
    });
}

fn is_igmp_report(frame: &[u8], group: Ipv4Addr) -> bool {
    frame.len() > 34 && frame[12..14] == [8, 0] && frame[23] == 2 && frame[34..].windows(4).any(|w| w == group.octets())
}

#[test]
fn other_packets_reach_the_kernel() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        veth.address("10.9.0.2/24");
        let rig = Rig::new(&veth);
        let kernel = std::net::UdpSocket::bind(("10.9.0.2", 5000)).expect("free");
        kernel.set_read_timeout(Some(BOUND)).expect("a timeout");
        let mac: [u8; 6] = rig.program.interface().address.clone().try_into().expect("Ethernet");
        let mut frame = Udp::to(Ipv4Addr::new(10, 9, 0, 2), 5000, b"for the kernel").frame();
        frame[..6].copy_from_slice(&mac);
        rig.sender.send(&frame);
        let mut buffer = [0; 64];
        let bytes = uninterrupted(|| kernel.recv(&mut buffer)).expect("the kernel has it");
        assert_eq!(&buffer[..bytes], b"for the kernel");
    });
}
