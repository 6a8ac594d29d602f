//! Other sockets of the host that have joined a captured group.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use sluice::internal::sys::net::interface::Interface;
use sluice::internal::sys::net::multicast::Memberships;

use super::lost_interface::{answer, has};
use crate::appliance::{Config, GROUP, PORT, Publisher, Run, emitted, get, workspace};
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

/// A feed handler on the interface with the address 10.9.0.2.
fn handler() -> UdpSocket {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).expect("a free port");
    socket.join_multicast_v4(&GROUP, &Ipv4Addr::new(10, 9, 0, 2)).expect("it joins");
    socket
}

/// The name that the messages give to the test's process.
fn this_process() -> String {
    format!("from process {} (", std::process::id())
}

#[test]
fn no_command_takes_the_packets_of_another_program_without_force() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        veth.address("10.9.0.2/24");
        let _handler = handler();
        let config = Config { sides: vec!["ai"], ..Config::default() };
        let (file, group) = (config.write(folder.path()), format!("{GROUP}:{PORT}"));
        let look = |command| vec!["feed", command, "--interface", "ai", "--group", &group, "--for", "1ms"];

        for (args, exit, force) in [
            (vec!["check", "--here", file], 2, "force = true"),
            (vec!["run", file, "--for", "1ms"], 4, "force = true"),
            (look("gaps"), 4, "--force"),
            (look("decode"), 4, "--force"),
        ] {
            let (code, text) = answer(folder.path(), &args);
            let parts = [&group, &this_process(), "capture.md#beside-another-program", force];
            assert!(code == Some(exit) && parts.iter().all(|part| text.contains(part)), "{args:?}: {code:?}: {text}");
        }

        let (code, text) = answer(folder.path(), &[look("gaps"), vec!["--force"]].concat());
        assert_eq!(code, Some(6), "{text}");
        let interface = &format!("{}\nforce = true", config.interface);
        let mut run = Run::start(folder.path(), &Config { interface, ..config });
        run.logs("another socket has joined");
        assert!(!has(&run.stop(), "other_program", "ai"));
    });
}

#[test]
fn only_a_socket_that_would_lose_packets_is_refused() {
    netns::run(|| {
        let (folder, [veth, _other]) = (workspace(), ["a", "b"].map(|name| Veth::new(name, 1, 1500)));
        veth.address("10.9.0.2/24");
        ip("link add link ai name upper up type macvlan");

        // The captured destination, the address of the other socket, the interface of another membership, and the result.
        for (captured, bound, joined_on, is_refused) in [
            ("239.1.1.1:5000", "239.1.1.1:5000", Some("ai"), true),
            ("239.1.1.1:5000", "0.0.0.0:5000", Some("upper"), true),
            ("239.1.1.1:5000", "[::]:5000", Some("ai"), true),
            ("[ff3e::1]:5000", "[ff3e::1]:5000", Some("ai"), true),
            ("10.9.0.2:5000", "0.0.0.0:5000", None, true),
            ("239.1.1.1:5000", "0.0.0.0:5000", None, false),
            ("239.1.1.1:5000", "239.1.1.1:5000", Some("bi"), false),
            ("239.1.1.1:5000", "0.0.0.0:5001", Some("ai"), false),
            ("239.1.1.1:5000", "239.1.1.2:5000", Some("ai"), false),
            ("239.1.1.1:5000", "10.9.0.2:5000", Some("ai"), false),
            ("[ff3e::1]:5000", "0.0.0.0:5000", Some("ai"), false),
            ("10.9.0.77:5000", "0.0.0.0:5000", None, false),
        ] {
            let group = captured.parse::<SocketAddr>().expect("an address").ip().to_string();
            let _membership = joined_on.map(|interface| join(&group, interface));
            // A program that another test starts can hold the last socket for a moment.
            let _socket = until("the port is free", || UdpSocket::bind(bound).ok());

            let look = ["feed", "gaps", "--interface", "ai", "--group", captured, "--for", "1ms"];
            let (code, text) = answer(folder.path(), &look);
            let found = (code, text.contains(&this_process()));
            assert_eq!(found, (Some(if is_refused { 4 } else { 6 }), is_refused), "{bound}, {joined_on:?}: {text}");
        }
    });
}

#[test]
fn a_program_that_joins_later_fails_the_health_and_the_capture_continues() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        veth.address("10.9.0.2/24");
        let feed = "link = 1024\nhold = \"10ms\"\nside_timeout = \"1h\"";
        let run = Run::start(folder.path(), &Config { sides: vec!["ai"], feed, ..Config::default() });

        let handler = handler();
        let status = run.until("the health names it", |status| has(status, "other_program", "ai"));
        let verdict = status["overview"]["verdict"].as_str().expect("a line");
        assert!(verdict.contains(&format!("takes the packets of {GROUP}:{PORT} from")), "{verdict}");
        assert!(get("/healthz").is_err());

        Raw::sender(&veth.outside).send(&Publisher::new(7, 60).frame(3));
        drop(handler);
        run.until("the reason ends", |status| emitted(status) == 3 && status["health"]["healthy"] == true);
        run.stop();
    });
}

#[test]
fn check_finds_the_program_of_a_group_that_the_next_start_adds() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        veth.address("10.9.0.2/24");
        let _handler = handler();
        let mut config = Config { sides: vec!["ai"], groups: vec![format!("239.1.1.1:{PORT}")], ..Config::default() };
        let _run = Run::start(folder.path(), &config);
        let check = |config: &Config| answer(folder.path(), &["check", "--here", config.write(folder.path())]).1;

        let text = check(&config);
        assert!(!text.contains("take the packets"), "{text}");
        config.groups.push(format!("{GROUP}:{PORT}"));
        let text = check(&config);
        assert!(text.contains(&format!("take the packets of {GROUP}:{PORT} {}", this_process())), "{text}");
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
