//! Attaching and detaching, refused settings, and what the interface reports.

use sluice::internal::sys::net::multicast::{ReceiveFilter, ReceiveMode};
use sluice::internal::sys::xdp::socket::{XskError, ZeroCopy};

use super::*;
use crate::support::netns::command;

#[test]
fn dropping_the_program_detaches_it() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let mut rig = Rig::new(&veth);
        assert_eq!(rig.program.attached(), Some(XdpAttached::Native));
        let id = rig.program.program_id().expect("loaded");
        assert_eq!(rig.program.interface().xdp, Some((XdpAttached::Native, id)));
        drop(rig);
        assert_eq!(Interface::find(&veth.inside).expect("still there").xdp, None);
        // And the queue can be had again.
        let mut rig = Rig::new(&veth);
        rig.sender.send(&numbered(1, 100));
        assert_eq!(rig.receive(1).len(), 1);
    });
}

#[test]
fn a_foreign_program_is_named_and_left_alone_unless_replaced() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let mut first = Rig::new(&veth);
        let id = first.program.program_id().expect("loaded");
        let inside = Interface::find(&veth.inside).expect("just made");
        let mut second = XdpProgram::load(&inside, program_settings()).expect("loads");
        let error = second.attach().expect_err("the first holds it");
        assert!(
            matches!(&error, BpfError::Foreign { id: told, name, .. } if *told == id && name == "sluice"),
            "{error}"
        );
        assert!(error.to_string().contains("replace = true"), "{error}");
        first.sender.send(&numbered(1, 100));
        assert_eq!(first.receive(1).len(), 1, "the first still receives");
        let settings = XdpSettings { replace: true, uncovered_queues: true, ..program_settings() };
        let mut third = XdpProgram::load(&inside, &settings).expect("loads");
        assert_eq!(third.attach().expect("replaces"), XdpAttached::Native);
        let now = Interface::find(&veth.inside).expect("there").xdp;
        assert_eq!(now, Some((XdpAttached::Native, third.program_id().expect("loaded"))));
    });
}

#[test]
fn a_program_attached_by_netlink_is_seen_and_replaced_too() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        let mut foreign = XdpProgram::load(&inside, program_settings()).expect("loads");
        let id = foreign.program_id().expect("loaded");
        if Command::new("bpftool").arg("version").stdout(Stdio::null()).status().is_err() {
            return crate::support::skip("no bpftool to attach a program by netlink", false);
        }
        for mode in ["xdp", "xdpgeneric"] {
            command("bpftool", &format!("net attach {mode} id {id} dev {}", veth.inside));
            let mut ours = XdpProgram::load(&inside, program_settings()).expect("loads");
            let error = ours.attach().expect_err("the foreign one holds it");
            assert!(matches!(error, BpfError::Foreign { id: told, .. } if told == id), "{error}");
            let settings = XdpSettings { replace: true, uncovered_queues: true, ..program_settings() };
            let mut ours = XdpProgram::load(&inside, &settings).expect("loads");
            ours.attach().expect("replaces");
            drop(ours);
            assert_eq!(Interface::find(&veth.inside).expect("there").xdp, None);
        }
    });
}

#[test]
fn a_queue_without_a_socket_or_that_is_not_there_is_refused() {
    netns::run(|| {
        let veth = Veth::new("v", 4, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        let frames = default_frames(&inside);
        let error = XskQueue::open(&inside, &queue_settings(4, frames)).expect_err("4 queues: 0 to 3");
        assert!(matches!(error, XskError::NoSuchQueue { queue: 4, queues: 4, .. }), "{error}");
        assert!(error.to_string().contains("ethtool -L vi combined 5"), "{error}");
        let mut program = XdpProgram::load(&inside, program_settings()).expect("loads");
        let queues: Vec<XskQueue> = [0, 1, 3]
            .map(|queue| XskQueue::open(&inside, &queue_settings(queue, frames)).expect("a free queue"))
            .into();
        for queue in &queues {
            program.insert_socket(queue.queue(), queue.fd()).expect("a queue of the interface");
        }
        let error = program.attach().expect_err("queue 2 has none");
        assert!(matches!(error, BpfError::UncoveredQueue { queue: 2, queues: 4, .. }), "{error}");
        assert_eq!(Interface::find(&veth.inside).expect("there").xdp, None, "and nothing stays attached");
        assert!(matches!(program.insert_socket(4, queues[0].fd()), Err(BpfError::NoSuchQueue { queue: 4, .. })));
        let error = XskQueue::open(&inside, &queue_settings(0, frames)).expect_err("bound already");
        assert!(matches!(error, XskError::Busy { queue: 0, .. }), "{error}");
    });
}

#[test]
fn missing_zero_copy_is_an_error_if_required_and_reported_if_preferred() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        let frames = default_frames(&inside);
        let with = |zero_copy| XskSettings { zero_copy, ..queue_settings(0, frames) };
        let error = XskQueue::open(&inside, &with(ZeroCopy::Require)).expect_err("veth has none");
        assert!(matches!(&error, XskError::NoZeroCopy { driver, .. } if driver == "veth"), "{error}");
        assert!(error.to_string().contains("zero_copy = \"prefer\""), "{error}");
        for zero_copy in [ZeroCopy::Prefer, ZeroCopy::Off] {
            assert!(!XskQueue::open(&inside, &with(zero_copy)).expect("copies").zero_copy());
        }
    });
}

#[test]
fn impossible_settings_are_refused_before_the_kernel_is_asked() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        let good = queue_settings(0, default_frames(&inside));
        let frames = |frame_bytes, packet_bytes_max| FrameChoice { frame_bytes, packet_bytes_max, ..good.frames };
        for (what, settings) in [
            ("fill_ring = 1000", XskSettings { fill_ring: 1000, ..good.clone() }),
            ("receive_ring = 0", XskSettings { receive_ring: 0, ..good.clone() }),
            ("frame_bytes = 3000", XskSettings { frames: frames(3000, 1522), ..good.clone() }),
            ("packets of 3022 bytes", XskSettings { frames: frames(2048, 3022), ..good.clone() }),
            ("frames = 10", XskSettings { frame_count: 10, ..good.clone() }),
            ("the limit is 4 GiB", XskSettings { frame_count: 1 << 21, ..good.clone() }),
        ] {
            let error = XskQueue::open(&inside, &settings).expect_err(what);
            assert!(matches!(&error, XskError::Settings { .. }) && error.to_string().contains(what), "{error}");
        }
    });
}

#[test]
fn names_queues_driver_and_statistics_are_those_of_the_interface() {
    netns::run(|| {
        let veth = Veth::new("v", 3, 1500);
        let alternative = "a-name-longer-than-fifteen-bytes";
        ip(&format!("link property add dev {} altname {alternative}", veth.inside));
        let found = Interface::find(alternative).expect("an alternative name");
        assert_eq!(found, Interface::find(&veth.inside).expect("the name"));
        assert_eq!((found.name.as_str(), found.mtu, found.up, found.carrier), ("vi", 1500, true, true));
        assert_eq!(found.alternative_names, [alternative]);
        assert_eq!((found.rx_queues().expect("readable"), found.rx_queues_max), (3, 3));
        assert_eq!(found.driver(), "veth");
        assert!(!found.carries_default_route());
        veth.address("10.9.0.2/24");
        ip("route add default via 10.9.0.1");
        assert!(found.carries_default_route());
        assert!(matches!(found.check_not_default_route(false), Err(NicError::DefaultRoute { .. })));
        found.check_not_default_route(true).expect("forced");
        // Everything that is opened by name takes the alternative one too.
        let mut rig = Rig::new(&Veth { outside: veth.outside.clone(), inside: alternative.into() });
        rig.sender.send(&numbered(0, 100));
        assert_eq!(rig.receive(1).len(), 1);
        let outside = Interface::find(&veth.outside).expect("the other end");
        assert!(outside.statistics().expect("readable").tx_packets >= 1);
        let named = found.driver_statistics().expect("readable");
        let packets: u64 = named.iter().filter(|(name, _)| name.ends_with("xdp_packets")).map(|(_, value)| value).sum();
        assert!(packets >= 1, "{named:?}");
    });
}

#[test]
fn memberships_beyond_the_limit_of_a_socket_take_further_sockets() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        veth.address("10.9.0.2/24");
        let index = Interface::find(&veth.inside).expect("just made").index;
        let mut memberships = Memberships::default();
        let groups: Vec<Ipv4Addr> = (0..50).map(|last| Ipv4Addr::new(239, 7, 7, last)).collect();
        for group in &groups {
            memberships.join(*group, index, None).expect("joins");
            memberships.join(*group, index, None).expect("joining again does nothing");
        }
        let (group, source) = (Ipv4Addr::new(232, 1, 1, 1), Ipv4Addr::new(10, 9, 0, 77));
        memberships.join(group, index, Some(source)).expect("one source");
        assert_eq!((memberships.count(), memberships.socket_count()), (51, 3), "20 a socket");
        assert_eq!(joined().len(), 51);
        assert!(groups.iter().all(|group| joined().contains(group)));
        drop(memberships);
        assert_eq!(joined().len(), 0);
    });
}

/// Groups joined in this namespace besides all-hosts (`/proc/net/igmp` writes them in host order).
fn joined() -> Vec<Ipv4Addr> {
    let text = std::fs::read_to_string("/proc/thread-self/net/igmp").expect("readable");
    let groups = text.lines().filter(|line| line.starts_with('\t')).filter_map(|line| line.split_whitespace().next());
    let groups = groups.map(|hex| Ipv4Addr::from(u32::from_str_radix(hex, 16).expect("hex").to_ne_bytes()));
    groups.filter(|group| *group != Ipv4Addr::new(224, 0, 0, 1)).collect()
}

#[test]
fn receive_filters_last_as_long_as_they_are_held() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let index = Interface::find(&veth.inside).expect("just made").index;
        let details = || command("ip", &format!("-details link show {}", veth.inside));
        for (admit, word) in [(ReceiveMode::Promiscuous, "promiscuity"), (ReceiveMode::AllMulticast, "allmulti")] {
            let filter = ReceiveFilter::set(index, admit).expect("as root");
            assert!(details().contains(&format!("{word} 1")), "{}", details());
            drop(filter);
            assert!(details().contains(&format!("{word} 0")), "{}", details());
        }
    });
}
