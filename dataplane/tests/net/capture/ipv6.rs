//! Feeds whose groups are IPv6 addresses.

use std::net::Ipv6Addr;
use std::time::{Duration, Instant};

use sluice::internal::sys::clock;
use sluice::internal::sys::net::interface::Interface;

use crate::appliance::{Config, PORT, Publisher, Run, check_sent, check_store, done, emitted, stored, workspace};
use crate::support::frames::{SERVICE, UdpV6, VLAN};
use crate::support::netns::{self, Raw, Veth, ip};
use crate::support::wait::{together, until};

const GROUP: Ipv6Addr = Ipv6Addr::new(0xff3e, 0, 0, 0, 0, 0, 0, 0x1234);
const SOURCE: &str = "2001:db8::1";

/// A pair whose captured end has an IPv6 address. The kernel sends all its own reports of a membership at once.
fn veth() -> Veth {
    let veth = Veth::new("v", 1, 1500);
    let own = |key: &str| format!("/proc/sys/net/ipv6/conf/{}/{key}", veth.inside);
    for (key, value) in [("disable_ipv6", "0"), ("mldv2_unsolicited_report_interval", "1")] {
        std::fs::write(own(key), value).unwrap_or_else(|error| panic!("{key}: {error}"));
    }
    ip(&format!("address add fe80::2/64 dev {} nodad", veth.inside));
    veth
}

fn groups() -> Vec<String> {
    vec![format!("[{GROUP}]:{PORT}")]
}

#[test]
fn an_ipv6_feed_is_joined_and_stored_whole() {
    netns::run(|| {
        let (folder, veth) = (workspace(), veth());
        let config = Config { sides: vec![&veth.inside], groups: groups(), ..Config::default() };
        let run = Run::start(folder.path(), &config);
        let joined = || std::fs::read_to_string("/proc/thread-self/net/igmp6").expect("readable");
        let shown = GROUP.octets().map(|byte| format!("{byte:02x}")).concat();
        assert!(joined().contains(&shown), "{}", joined());
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        let tags: [&[(u16, u16)]; 3] = [&[], &[(VLAN, 7)], &[(SERVICE, 7), (VLAN, 8)]];
        for tags in tags.iter().cycle().take(30) {
            let datagram = UdpV6::to(GROUP, PORT, &publisher.segment(2));
            sender.send(&UdpV6 { tags: tags.to_vec(), ..datagram }.frame());
        }
        run.until("all came", |status| emitted(status) == 60);
        let report = run.stop();
        check_sent(&report, &veth, 30);
        check_store(&report, folder.path());
        let found = stored(folder.path(), "store");
        let bodies = found.values().next().expect("one stream");
        assert!(bodies.len() == 60 && bodies.iter().all(|(&at, body)| *body == Publisher::body(at, 60)));
        assert!(!joined().contains(&shown), "left at the end: {}", joined());
    });
}

#[test]
fn a_generated_ipv6_session_is_played_and_captured() {
    netns::run(|| {
        let (folder, veth) = (workspace(), veth());
        let group = GROUP.to_string();
        done(
            folder.path(),
            &["feed", "generate", "--protocol", "deep", "--messages", "2k", "--group", &group, "--out", "a.pcap"],
        );
        let config = Config { sides: vec![&veth.inside], groups: groups(), ..Config::default() };
        let run = Run::start(folder.path(), &config);
        done(folder.path(), &["feed", "play", "a.pcap", "--interface", &veth.outside, "--rate", "2k"]);
        run.until("every message is there", |status| emitted(status) == 2_000);
        run.stop();
    });
}

/// When MLDv2 reports of the group came within `time`, and the type of its record.
fn reports(switch: &Raw, time: Duration) -> Vec<(Duration, u8)> {
    let (started, mut came) = (Instant::now(), Vec::new());
    while started.elapsed() < time {
        let Some(frame) = switch.heard() else {
            clock::sleep(Duration::from_millis(5));
            continue;
        };
        // Ethernet 14, IPv6 40, options 8, the message's head 8; the record's type is 4 bytes before its group.
        let report = frame.len() > 70 && frame[12..14] == [0x86, 0xdd] && frame[20] == 0 && frame[62] == 143;
        let record = frame.windows(16).skip(74).position(|part| part == GROUP.octets());
        if let (true, Some(record)) = (report, record) {
            came.push((started.elapsed(), frame[70 + record]));
        }
    }
    came
}

#[test]
fn ipv6_groups_are_announced_again_when_a_lost_link_is_back() {
    let from_one = format!("join_from = [\"{SOURCE}\", \"10.0.0.1\"]");
    together([(String::new(), 4), (from_one, 5)], |(side, kind)| {
        netns::run(move || {
            let (folder, veth) = (workspace(), veth());
            let switch = Raw::listening(&veth.outside);
            let config = Config { sides: vec![&veth.inside], groups: groups(), side: &side, ..Config::default() };
            let run = Run::start(folder.path(), &config);
            let sources = std::fs::read_to_string("/proc/thread-self/net/mcfilter6").expect("readable");
            assert_eq!(sources.contains("20010db8000000000000000000000001"), kind == 5, "{sources}");
            let came = reports(&switch, Duration::from_secs(4));
            assert!(came.iter().any(|(at, _)| *at > Duration::from_millis(1_500)), "2 s after the attach: {came:?}");
            ip(&format!("link set {} down", veth.outside));
            until("the link is lost", || (!Interface::find(&veth.inside).expect("there").carrier).then_some(()));
            while switch.heard().is_some() {}
            ip(&format!("link set {} up", veth.outside));
            let came = reports(&switch, Duration::from_secs(4));
            let late = came.iter().filter(|(at, _)| *at > Duration::from_millis(1_500));
            assert_eq!(late.map(|(_, kind)| *kind).collect::<Vec<_>>(), [kind], "2 s after the link came up: {came:?}");
            run.stop();
        });
    });
}
