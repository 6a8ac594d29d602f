//! The host stays in its multicast groups while no process runs.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

use nix::sys::signal::Signal;

use super::Manager;
use crate::appliance::{Config, PORT, workspace};
use crate::support::Process;
use crate::support::netns::{self, Raw, Veth, command, ip};
use crate::support::wait::wait;

fn group(number: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(239, 1, 0, 0)) + number)
}

fn config(port: &Veth, numbers: std::ops::Range<u32>) -> Config<'_> {
    let groups = numbers.map(|number| format!("{}:{PORT}", group(number))).collect();
    Config { sides: vec![&port.inside], groups, ..Config::default() }
}

/// How many groups of the test the kernel has on an interface.
fn joined(interface: &str) -> usize {
    command("ip", &format!("-4 maddress show dev {interface}")).matches(" 239.1.").count()
}

/// The far end of a port, with the groups that the host has left.
struct Switch {
    socket: Raw,
    left: BTreeSet<Ipv4Addr>,
}

impl Switch {
    /// Reads the reports of IGMPv3. A leave is a record CHANGE_TO_INCLUDE_MODE without sources (RFC 3376, 4.2.12).
    fn listen(&mut self) -> &BTreeSet<Ipv4Addr> {
        while let Some(frame) = self.socket.heard() {
            let is_igmp = frame[12..14] == [8, 0] && frame[23] == 2;
            let Some(report) = is_igmp.then(|| &frame[14 + usize::from(frame[14] & 15) * 4..]) else { continue };
            assert_eq!(report[0], 0x22, "a report of version 3");

            let leaves = report[8..].as_chunks::<8>().0.iter().filter(|record| record[0] == 3);
            self.left.extend(leaves.map(|record| Ipv4Addr::new(record[4], record[5], record[6], record[7])));
        }
        &self.left
    }
}

#[test]
fn only_a_stop_or_the_file_makes_the_host_leave_a_group() {
    netns::run(|| {
        let (folder, port) = (workspace(), Veth::new("a", 1, 1500));
        port.address("10.9.0.2/24");
        let manager = Manager::new(folder.path());
        let mut switch = Switch { socket: Raw::listening(&port.outside), left: BTreeSet::new() };

        manager.start(&config(&port, 0..2_000)).stop_by(Signal::SIGINT);
        assert_eq!(joined(&port.inside), 2_000, "during a restart");
        switch.listen();
        manager.start(&config(&port, 0..2_000)).process.kill();
        assert_eq!(joined(&port.inside), 2_000, "after a crash");
        switch.listen();

        let run = manager.start(&config(&port, 1..2_001));
        wait("the host leaves a group", || !switch.listen().is_empty());
        let (_, log) = run.stop_by(Signal::SIGTERM);
        assert_eq!(*switch.listen(), BTreeSet::from([group(0)]));
        assert!(!log.contains("another socket"), "{log}");

        let names = manager.names();
        assert_eq!(names.len(), 101, "{names:?}");
        manager.release();
        wait("a stop ends all memberships", || joined(&port.inside) == 0);
    });
}

#[test]
fn a_restart_tells_its_own_memberships_from_those_of_another_program() {
    netns::run(|| {
        let (folder, port) = (workspace(), Veth::new("a", 1, 1500));
        port.address("10.9.0.2/24");
        let manager = Manager::new(folder.path());
        let with_ipv6 = |numbers| {
            let mut config = config(&port, numbers);
            config.groups.push(format!("[ff05::1:1]:{PORT}"));
            config
        };

        // The other program uses the same port, for a group that sluice does not capture yet.
        let other = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, PORT)).expect("a free port");
        other.join_multicast_v4(&group(30), &Ipv4Addr::new(10, 9, 0, 2)).expect("it joins");
        manager.start(&with_ipv6(0..30)).stop_by(Signal::SIGINT);
        manager.start(&with_ipv6(0..30)).process.kill();

        // The file gains that group, and the other program joins one of the kept groups.
        other.join_multicast_v4(&group(25), &Ipv4Addr::new(10, 9, 0, 2)).expect("it joins");
        let refused = Process::run(&mut manager.command(&with_ipv6(0..31)));
        let text = String::from_utf8_lossy(&refused.stderr);
        let groups = format!("the packets of {}:{PORT}, {}:{PORT} from", group(25), group(30));
        assert!(refused.status.code() == Some(4) && text.contains(&groups), "{text}");
        assert_eq!(joined(&port.inside), 31, "the refused start leaves no group");

        drop(other);
        manager.start(&with_ipv6(0..31)).stop();
    });
}

#[test]
fn the_kept_groups_follow_their_port() {
    netns::run(|| {
        let (folder, [old, new]) = (workspace(), ["a", "b"].map(|name| Veth::new(name, 1, 1500)));
        let manager = Manager::new(folder.path());
        manager.start(&config(&old, 0..30)).stop_by(Signal::SIGINT);

        let run = manager.start(&config(&new, 0..30));
        wait("the old port leaves", || joined(&old.inside) == 0);
        assert_eq!(joined(&new.inside), 30);

        // A bridge answers the queries for its ports, so the groups move there.
        ip("link add bridge up type bridge");
        ip(&format!("link set {} master bridge", new.inside));
        wait("the bridge joins", || joined("bridge") == 30);
        run.stop_by(Signal::SIGINT);
        assert_eq!((joined(&new.inside), joined("bridge")), (0, 30));
    });
}
