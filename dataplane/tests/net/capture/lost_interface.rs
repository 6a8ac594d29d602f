//! Interfaces that are missing, disappear and return.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;

use serde_json::Value;

use crate::appliance::{Config, GROUP, PORT, Publisher, Run, emitted, get, output, stored, workspace};
use crate::support::command::tied_in;
use crate::support::frames::{Udp, VLAN};
use crate::support::netns::{self, Raw, Veth, command, ip};
use crate::support::wait::{together, wait};

/// The exit code, and both outputs.
pub fn answer(directory: &Path, args: &[&str]) -> (Option<i32>, String) {
    let done = output(directory, args);
    (done.status.code(), String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned())
}

fn start(directory: &Path, text: &str) -> Run {
    std::fs::write(directory.join("config.toml"), text).expect("writable");
    Run::spawn(directory, tied_in(directory, &["run", "config.toml", "--report", "report.json"]))
}

pub fn has(status: &Value, reason: &str, subject: &str) -> bool {
    let reasons = status["health"]["reasons"].as_array().expect("a list");
    reasons.iter().any(|one| one["reason"] == reason && one["subject"] == subject)
}

fn is_lost(interface: &str) -> bool {
    get("/metrics").expect("it answers").contains(&format!("interface_lost{{interface=\"{interface}\"}} 1"))
}

fn is_joined(interface: &str) -> bool {
    command("ip", &format!("maddress show dev {interface}")).contains(&GROUP.to_string())
}

#[test]
fn one_side_is_enough_to_run_and_to_start() {
    let cases = [(0, "queues = 2"), (1, if cfg!(feature = "libpcap") { "through = \"libpcap\"" } else { "" })];
    together(cases, |(lost, keys)| {
        netns::run(move || {
            let (folder, names) = (workspace(), ["a", "b"]);
            let veths = names.map(|name| Veth::new(name, 2, 1500));
            let (gone, left) = (veths[lost].inside.as_str(), &veths[1 - lost]);
            let interface = &format!("{}\n{keys}", Config::default().interface);
            let feed = "link = 1024\nhold = \"10ms\"\nside_timeout = \"5m\"";
            let config = Config { sides: vec!["ai", "bi"], interface, feed, ..Config::default() };
            let (sender, mut publisher) = (Raw::sender(&left.outside), Publisher::new(7, 60));
            let mut captures_and_names_it = |run: &Run| {
                run.until("the health names it", |status| has(status, "interface_missing", gone));
                (0..10).for_each(|_| sender.send(&publisher.frame(1)));
                let line = format!(
                    "interface \"{gone}\" is gone: feed \"deep\" side \"{}\" gets no packets",
                    ["A", "B"][lost]
                );
                run.until("the verdict names it", |status| {
                    emitted(status) == 10 && status["overview"]["verdict"] == format!("{line}.")
                });
                wait("the log names it", || {
                    run.log().lines().any(|one| one.contains("WARN") && one.contains("is gone"))
                });
                assert!(is_lost(gone) && !is_lost(&left.inside));
            };
            let run = Run::start(folder.path(), &config);
            ip(&format!("link del {gone}"));
            captures_and_names_it(&run);
            run.stop();

            let (code, text) = answer(folder.path(), &["check", "--here", "config.toml"]);
            assert!(code == Some(2) && text.contains(gone) && text.contains("run would start without"), "{text}");
            let mut run = Run::start(folder.path(), &config);
            captures_and_names_it(&run);
            Veth::new(names[lost], 2, 1500);
            let status = run.until("it asks for a restart", |status| has(status, "restart_needed", gone));
            assert!(!has(&status, "interface_missing", gone) && is_lost(gone), "{status:#}");

            ip(&format!("link del {}", left.inside));
            assert_eq!(run.wait().code(), Some(4), "it ends without any side");
            let counts: Vec<usize> = stored(folder.path(), "store").values().map(|stream| stream.len()).collect();
            assert_eq!(counts, [20], "the channel has one stream");
        });
    });
}

/// Starts a capture of two sides, and lets the interface of side A vanish and return while side B is live.
fn with_returned_interface(
    directory: &Path,
    variables: &[(&str, &str)],
    before_return: impl FnOnce(),
) -> (Run, Veth, Publisher) {
    let [_, b] = ["a", "b"].map(|name| Veth::new(name, 1, 1500));
    let run = Run::start_in(directory, &Config { sides: vec!["ai", "bi"], ..Config::default() }, variables);
    let (sender, mut publisher) = (Raw::sender(&b.outside), Publisher::new(7, 60));
    let mut send_until = |reason| {
        wait(reason, || {
            sender.send(&publisher.frame(1));
            has(&run.status(), reason, "ai")
        });
    };

    ip("link del ai");
    send_until("interface_missing");
    before_return();
    let a = Veth::new("a", 1, 1500);
    send_until("restart_needed");
    (run, a, publisher)
}

#[test]
fn a_returned_interface_ends_the_process_when_it_alone_has_the_feed() {
    netns::run(|| {
        let folder = workspace();
        let (mut run, a, mut publisher) = with_returned_interface(folder.path(), &[], || ());
        // Without a service manager, a pause of the feed is no reason to end.
        run.until("the feed pauses", |status| {
            let mut reasons = status["health"]["reasons"].as_array().expect("a list").iter();
            reasons.any(|one| one["reason"] == "sides_silent" && one["for_seconds"].as_f64() > Some(3.0))
        });

        let sender = Raw::sender(&a.outside);
        wait("it ends", || {
            (0..20).for_each(|_| sender.send(&publisher.frame(1)));
            run.ended().is_some()
        });
        assert_eq!(run.wait().code(), Some(4));
        run.logs("has no live side: start again");
    });
}

#[test]
fn a_service_restarts_for_a_returned_interface_unless_the_start_would_fail() {
    netns::run(|| {
        let folder = workspace();
        let notify = folder.path().join("notify");
        let variables = [("NOTIFY_SOCKET", notify.to_str().expect("text"))];
        let (file, moved) = (folder.path().join("config.toml"), folder.path().join("moved.toml"));
        let move_file = || std::fs::rename(&file, &moved).expect("it is there");
        let (mut run, a, _) = with_returned_interface(folder.path(), &variables, move_file);
        run.logs("stays closed because a restart would fail");

        a.address("10.9.0.2/24");
        let handler = UdpSocket::bind((GROUP, PORT)).expect("a free port");
        handler.join_multicast_v4(&GROUP, &Ipv4Addr::new(10, 9, 0, 2)).expect("it joins");
        std::fs::rename(&moved, &file).expect("it is there");
        run.logs("a capture would take the packets");

        drop(handler);
        assert_eq!(run.wait().code(), Some(4));
        run.logs("has no live side: start again");
    });
}

#[test]
fn a_feed_without_a_side_does_not_stop_another_feed() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        let other = "[[interface]]\nname = \"bi\"\ncores = [\"rx\"]\nring = 1024\n\
            [[feed]]\nname = \"other\"\nprotocol = \"moldudp64\"\ncore = \"rx\"\nstore = \"main\"\nlink = 1024\n\
            [[feed.side]]\nname = \"A\"\ninterface = \"bi\"\ngroups = [\"239.1.1.1:1\"]";
        let run = Run::start(folder.path(), &Config { sides: vec!["ai"], control: other, ..Config::default() });
        Raw::sender(&veth.outside).send(&Publisher::new(7, 60).frame(3));
        let status = run.until("one feed runs", |status| emitted(status) == 3 && has(status, "no_interface", "other"));
        assert_eq!(status["overview"]["verdict"], "feed \"other\" has no side left: interface \"bi\" is gone.");
        assert_eq!(status["health"]["healthy"], false);
        run.stop();
        let (code, text) = answer(folder.path(), &["run", "config.toml", "--for", "1ms"]);
        assert!(code == Some(4) && text.contains("\"bi\" is gone: bring it back"), "{text}");
        let (code, text) = answer(folder.path(), &["steer", "config.toml"]);
        assert!(code == Some(3) && text.contains("# ai: 1 group") && text.contains("# bi: not possible"), "{text}");
    });
}

#[test]
fn groups_are_joined_whenever_their_interface_appears() {
    netns::run(|| {
        let (folder, _veths) = (workspace(), ["a", "b"].map(|name| Veth::new(name, 1, 1500)));
        let text = Config { sides: vec!["ai", "bi"], ..Config::default() }.text();
        let run = start(folder.path(), &text.replace("name = \"B\"", "name = \"B\"\njoin = \"vi\""));
        for _ in 0..2 {
            run.until("the health names it", |status| has(status, "interface_missing", "vi"));
            // Not every kernel has VLANs.
            Veth::new("v", 1, 1500);
            let status = run.until("the reason ends", |status| !has(status, "interface_missing", "vi"));
            assert!(is_joined("vi") && !is_lost("vi") && !has(&status, "restart_needed", "vi"));
            ip("link del vi");
        }
        run.stop();
    });
}

#[test]
fn a_side_with_an_unknown_vlan_takes_no_frame_of_the_other() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        let side = &format!(
            "join = \"vi\"\n[[feed.side]]\nname = \"B\"\ninterface = \"ai\"\ngroups = [\"{GROUP}:{PORT}\"]\nvlan = 200"
        );
        let run = Run::start(folder.path(), &Config { sides: vec!["ai"], side, ..Config::default() });
        let datagram = Udp::to(GROUP, PORT, &Publisher::new(7, 60).segment(3));
        Raw::sender(&veth.outside).send(&Udp { tags: vec![(VLAN, 200)], ..datagram }.frame());
        Veth::new("v", 1, 1500);
        run.until("only a start reads the number", |status| {
            emitted(status) == 3 && has(status, "restart_needed", "vi")
        });
        assert_eq!(crate::appliance::streams(&run.stop())[0]["sides"][1]["wins"], 3);
    });
}

#[test]
fn a_port_joins_on_its_bridge_while_it_has_one() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("a", 1, 1500));
        veth.address("10.9.0.2/24");
        ip("link add br0 up type bridge");
        ip("link set ai master br0");
        let run = Run::start(folder.path(), &Config { sides: vec!["ai"], ..Config::default() });
        assert!(is_joined("br0") && !is_joined("ai"));
        let (_, text) = answer(folder.path(), &["doctor", "config.toml"]);
        assert!(text.contains("ip address add ADDRESS/LENGTH dev br0"), "{text}");
        ip("link set ai nomaster");
        wait("it joins on the port", || is_joined("ai") && !is_joined("br0"));
        Raw::sender(&veth.outside).send(&Publisher::new(7, 60).frame(3));
        run.until("it still captures", |status| emitted(status) == 3);
        run.stop();
    });
}
