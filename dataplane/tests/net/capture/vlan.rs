//! Feeds on a VLAN, and groups that are joined for one sender only.

use sluice::internal::config;

use crate::appliance::{
    Config, GROUP, PORT, Publisher, Run, check_store, done, emitted, output, set, streams, workspace,
};
use crate::support::frames::{Udp, VLAN};
use crate::support::netns::{self, Raw, Veth, command};

/// What the kernel has joined with a source, as (interface, group).
fn joined_from_a_sender() -> Vec<(String, String)> {
    let lists = std::fs::read_to_string("/proc/thread-self/net/mcfilter").expect("the kernel has multicast");
    let row = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        (words[1].to_owned(), words[2].trim_start_matches("0x").to_lowercase())
    };
    lists.lines().skip(1).map(row).collect()
}

#[test]
fn groups_are_joined_on_another_interface_and_from_their_sender() {
    netns::run(|| {
        let folder = workspace();
        // Not every kernel has VLANs. Any other interface serves as the one on which the groups are joined.
        let (veth, vlan) = (Veth::new("a", 1, 1500), Veth::new("v", 1, 1500));
        vlan.address("10.9.1.2/24");
        let side = format!("join = \"{}\"\njoin_from = [\"198.51.100.1\"]", vlan.inside);
        let run = Run::start(folder.path(), &Config { sides: vec![&veth.inside], side: &side, ..Config::default() });
        let group = GROUP.octets().map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(joined_from_a_sender(), [(vlan.inside.clone(), group)]);
        let session = ["feed", "generate", "--protocol", "deep", "--messages", "200", "--out", "session.pcap"];
        done(folder.path(), &session);
        done(folder.path(), &["feed", "play", "session.pcap", "--interface", &veth.outside, "--rate", "1k"]);
        run.until("every message is there", |status| emitted(status) == 200);
        assert_eq!(emitted(&run.stop()), 200);
    });
}

/// Side A's lines and a side B with the same group on the same interface.
fn two_sides(interface: &str, a: &str, b: &str) -> String {
    format!("{a}\n[[feed.side]]\nname = \"B\"\ninterface = \"{interface}\"\ngroups = [\"{GROUP}:{PORT}\"]\n{b}")
}

#[test]
fn one_group_on_two_vlans_of_a_port_is_two_sides() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let side = two_sides(&veth.inside, "vlan = 100", "vlan = 200");
        let run = Run::start(folder.path(), &Config { sides: vec![&veth.inside], side: &side, ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        for sequence in 1..=31 {
            let payload = publisher.segment(1);
            let on = |vlan: u16| {
                let datagram = Udp::to(GROUP, PORT, &payload);
                sender.send(&Udp { tags: vec![(VLAN, vlan)], ..datagram }.frame());
            };
            // A loses every third message, B every fifth. VLAN 300 belongs to no side.
            [(100, 3), (200, 5), (300, 32)]
                .iter()
                .filter(|(_, lost)| sequence % lost != 0)
                .for_each(|(vlan, _)| on(*vlan));
        }
        run.until("all but 15 and 30", |status| emitted(status) == 29);
        let report = run.stop();
        check_store(&report, folder.path());
        let stream = &streams(&report)[0];
        let lost = [0, 1].map(|side| set(&stream["sides"][side]["gaps"]).into_iter().collect::<Vec<_>>());
        assert_eq!(lost, [vec![3, 6, 9, 12, 15, 18, 21, 24, 27, 30], vec![5, 10, 15, 20, 25, 30]]);
        assert_eq!(report["capture"]["queues"][0]["raw_only"]["unmatched"], 31, "of VLAN 300");
    });
}

#[test]
fn vlan_tags_removed_by_the_nic_and_missing_vlan_numbers_are_reported() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let told = |a: &str, b: &str| {
            let side = two_sides(&veth.inside, a, b);
            let config = Config { sides: vec![&veth.inside], side: &side, ..Config::default() }.write(folder.path());
            let told = output(folder.path(), &["check", "--here", config]);
            String::from_utf8_lossy(&[told.stdout, told.stderr].concat()).into_owned()
        };
        let remedy = format!("run \"ethtool -K {} rxvlan off\"", veth.inside);
        let both = told("vlan = 100", "vlan = 200");
        assert!(both.contains(&remedy), "{both}");
        command("ethtool", &format!("-K {} rxvlan off", veth.inside));
        let both = told("vlan = 100", "vlan = 200");
        assert!(!both.contains(&remedy), "{both}");
        let missing = told(&format!("join = \"{}\"", veth.outside), "vlan = 200");
        assert!(missing.contains("side \"A\": vlan: is missing") && missing.contains(&veth.outside), "{missing}");
    });
}

#[test]
fn a_vlan_that_is_not_there_is_named_before_the_start() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("a", 1, 1500);
        let config = Config { sides: vec![&veth.inside], side: "join = \"feed.100\"", ..Config::default() };
        for command in [&["check", "--here"][..], &["run"]] {
            let refused = output(folder.path(), &[command, &[config.write(folder.path())]].concat());
            let told = [refused.stdout, refused.stderr].concat();
            let told = String::from_utf8_lossy(&told);
            assert!(!refused.status.success() && told.contains("feed.100"), "{command:?}: {told}");
        }
    });
}

#[test]
fn senders_are_checked_with_the_file() {
    let text = |side: &str| Config { sides: vec!["eth1"], side, ..Config::default() }.text();
    let told = |side: &str| {
        let config = config::parse(&text(side)).expect("parses");
        config::check(&config).iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    assert_eq!(told("join = \"off\""), "");
    assert!(told("join_from = [\"239.1.1.1\"]").contains("is not the address of a sender"));
    assert!(told("join = \"off\"\njoin_from = [\"10.0.0.1\"]").contains("joins nothing"));
}
