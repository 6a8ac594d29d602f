//! Other sockets of the host that have joined a captured group.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use sluice::internal::sys::net::interface::Interface;
use sluice::internal::sys::net::multicast::Memberships;

use super::lost_interface::answer;
use crate::appliance::{Config, GROUP, PORT, Publisher, Run, emitted, workspace};
use crate::support::netns::{self, Raw, Veth, command, ip};
use crate::support::wait::until;

fn join(group: &str, interface: &str) -> Memberships {
    let (mut socket, index) = (Memberships::default(), Interface::find(interface).expect("it exists").index);
    socket.join(group.parse::<IpAddr>().expect("a group"), index, None).expect("it joins");
    socket
}

/// Group and interface of each warning.
fn warned(text: &str) -> Vec<String> {
    let parts = text.split("another socket has joined ").skip(1);
    parts.map(|part| part.split(", but").next().expect("a first part").into()).collect()
}

#[test]
fn only_the_joins_of_other_sockets_are_warned_of() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        ip("link add br0 up type bridge");
        ip("link set ai master br0");
        ip("link add link br0 name upper up type macvlan");
        // With so many senders, sluice itself joins each IPv4 group twice.
        let senders: Vec<String> =
            (1..=11).map(|host| format!("10.9.0.{host}")).chain(["2001:db8::1".into()]).collect();
        let groups = (1..=25).map(|group| format!("232.1.1.{group}:1")).chain(["[ff3e::1]:1".into()]).collect();
        let config =
            Config { sides: vec!["ai"], side: &format!("join_from = {senders:?}"), groups, ..Config::default() };
        let file = config.write(folder.path());
        let of = |args: &[&str]| warned(&answer(folder.path(), args).1);
        let _sockets = [join("232.1.1.1", "br0"), join("232.1.1.2", &veth.outside), join("232.9.9.9", "br0")];
        let (first, later) = ("232.1.1.1 on br0", "ff3e::1 on upper");
        assert_eq!(of(&["check", "--here", file]), [first]);
        assert_eq!(
            of(&["feed", "gaps", "--interface", "ai", "--group", "232.1.1.1:1,232.1.1.2:1", "--for", "1ms"]),
            [first]
        );
        let run = Run::start(folder.path(), &config);
        let _socket = join("ff3e::1", "upper");
        assert_eq!(of(&["check", "--here", file]), [first, later]);
        assert_eq!(until("both are logged", || Some(warned(&run.log())).filter(|all| all.len() > 1)), [first, later]);
    });
}

#[test]
fn the_manual_captures_beside_another_program() {
    netns::run(|| {
        let manual = include_str!("../../../../docs/capture.md").replace("eth1", "ai");
        let section = manual.split_once("\n## Beside another program").expect("the section").1;
        let blocks: Vec<&str> = section.split("```").collect();
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        veth.address("10.9.0.2/24");
        let other = UdpSocket::bind((GROUP, PORT)).expect("a free port");
        other.join_multicast_v4(&GROUP, &Ipv4Addr::new(10, 9, 0, 2)).expect("it joins");
        other.set_nonblocking(true).expect("a socket");
        for (program, arguments) in blocks[1].lines().filter_map(|line| line.strip_prefix("sudo ")?.split_once(' ')) {
            command(program, arguments);
        }
        let side = "join = \"ai\"";
        assert!(blocks[2].contains("`interface = \"copy1\"`") && blocks[2].contains(side));
        let run = Run::start(folder.path(), &Config { sides: vec!["copy1"], side, ..Config::default() });
        let (sender, mut publisher, mut buffer) = (Raw::sender(&veth.outside), Publisher::new(7, 60), [0; 200]);
        for _ in 0..100 {
            let frame = publisher.frame(1);
            sender.send(&frame);
            let bytes = until("the other program gets it", || other.recv(&mut buffer).ok());
            assert!(frame.ends_with(&buffer[..bytes]));
        }
        run.until("sluice gets all", |status| emitted(status) == 100);
        assert_eq!(warned(&run.log()), [""; 0]);
        run.stop();
    });
}
