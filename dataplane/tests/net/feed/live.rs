//! `sluice feed gaps` and `feed decode` on an interface: the same report and rows as from a file, and nothing stays attached.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use sluice::internal::sys::clock;
use sluice::internal::sys::net::interface::Interface;

use crate::appliance::{GROUP, PORT, Player, detached, done, output, workspace};
use crate::capture::nic::{lose_link, reports};
use crate::support::Process;
use crate::support::command::{sluice, text, tied_in};
use crate::support::netns::{self, Raw, Veth, ip};
use crate::support::wait::wait;

/// The streams of a report. A capture that is played gets new capture times.
fn without_times(report: &Value) -> Value {
    let mut streams = report["streams"].clone();
    for stream in streams.as_array_mut().expect("a list") {
        stream.as_object_mut().expect("an object").retain(|key, _| !key.ends_with("_capture_ns"));
    }
    streams
}

/// Starts a command of `feed` on the inside end, and waits until it captures.
fn start_look(directory: &Path, veth: &Veth, args: &[&str]) -> Process {
    start_look_by(Process::start, directory, veth, args)
}

fn start_look_by(start: fn(&mut Command) -> Process, directory: &Path, veth: &Veth, args: &[&str]) -> Process {
    let group = format!("{GROUP}:{PORT}");
    let all = [&["feed"], args, &["--interface", &veth.inside, "--group", &group]].concat();
    let mut look = start(&mut tied_in(directory, &all));
    look.until("the program is attached", |_| Interface::find(&veth.inside).expect("there").xdp);
    look
}

/// Ctrl-C; what it wrote, what it said, and its exit code.
fn end(look: Process) -> (String, String, Option<i32>) {
    let ended = look.stop(Signal::SIGINT);
    assert!(ended.status.code().is_some(), "it does not end by itself: {}", ended.status);
    (text(&ended.stdout), text(&ended.stderr), ended.status.code())
}

/// A session with a restart, of which `a.pcap` lost some packets.
fn session(directory: &Path) {
    let generate = ["feed", "generate", "--protocol", "deep", "--messages", "4k", "--restarts", "1"];
    done(directory, &[&generate[..], &["--seed", "3", "--out", "session.pcapng"]].concat());
    let split = ["feed", "split", "session.pcapng", "--out-dir", ".", "--loss-a", "0.03", "--seed", "3"];
    done(directory, &split);
}

fn report_of_file(directory: &Path) -> Value {
    serde_json::from_slice(&output(directory, &["feed", "gaps", "a.pcap", "--json"]).stdout).expect("JSON")
}

/// Waits until the queue has had time to be emptied: the look takes what comes at once.
fn settle() {
    clock::sleep(Duration::from_millis(200));
}

#[test]
fn gaps_on_an_interface_are_those_of_the_file_that_is_played() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        session(directory);
        let veth = Veth::new("v", 2, 1500);
        let look = start_look(directory, &veth, &["gaps", "--json"]);
        let sent = Player::start(directory, "a.pcap", &veth.outside, &["--rate", "2k"]).sent();
        settle();
        let (out, told, exit) = end(look);
        let live: Value = serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}{told}"));
        let seen = live["live"]["received"].as_u64().expect("a count");
        let lost: u64 = live["live"]["lost"].as_object().expect("counts").values().filter_map(Value::as_u64).sum();
        assert_eq!(live["live"]["xdp"]["redirected"].as_u64(), Some(seen + lost), "{live}");
        assert_eq!(live["frames"]["read"].as_u64(), Some(seen));
        let dropped = Interface::find(&veth.outside).expect("there").statistics().expect("told").tx_dropped;
        assert_eq!(sent, seen + lost + dropped);
        detached(&veth.inside);
        if lost + dropped == 0 {
            let file = report_of_file(directory);
            assert_eq!(without_times(&live), without_times(&file));
            assert!(file["streams"].as_array().is_some_and(|streams| streams.len() == 2), "{file}");
        }
        assert_eq!(exit, Some(1), "{told}");
    });
}

#[test]
fn rows_of_an_interface_are_those_of_the_file_that_is_played() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        session(directory);
        let veth = Veth::new("v", 1, 1500);
        let look = start_look(directory, &veth, &["decode", "--promiscuous"]);
        let promiscuous = std::fs::read_to_string("/proc/thread-self/net/igmp").expect("readable");
        assert!(promiscuous.contains("0100C0EF"), "the group is joined:\n{promiscuous}");
        Player::start(directory, "session.pcapng", &veth.outside, &["--rate", "2k"]).sent();
        settle();
        let (live, told, exit) = end(look);
        let file = done(directory, &["feed", "decode", "session.pcapng"]);
        if exit == Some(0) {
            assert_eq!(live.lines().count(), 4001, "{told}");
            assert!(live == file, "other rows than from the file");
        } else {
            assert!(told.contains("frames lost"), "{told}");
        }
        let left = std::fs::read_to_string("/proc/thread-self/net/igmp").expect("readable");
        assert!(!left.contains("0100C0EF"), "the group is left:\n{left}");
    });
}

#[test]
fn a_look_announces_its_group_again_when_a_lost_link_is_back() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        veth.address("10.9.0.2/24");
        let switch = Raw::listening(&veth.outside);
        let look = start_look(folder.path(), &veth, &["gaps"]);
        lose_link(&veth, &switch);
        let came = reports(&switch, Duration::from_secs(4));
        assert!(came.len() >= 2, "at once, and 2 s later: {came:x?}");
        end(look);
    });
}

#[test]
fn a_live_command_ends_by_itself_prints_rows_at_once_and_handles_a_closed_pipe() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let group = format!("{GROUP}:{PORT}");
        let on = ["--interface", &veth.inside, "--group", &group];
        let quiet = sluice(&[&["feed", "gaps", "--for", "200ms"], &on[..]].concat());
        let text = String::from_utf8_lossy(&quiet.stderr);
        assert!(quiet.status.code() == Some(6) && text.contains("no frame at all"), "{quiet:?}");
        // One message, no further traffic: its row is there; then the reader goes away.
        let to_pipe = |command: &mut Command| Process::start_to(command, Stdio::piped());
        let mut look = start_look_by(to_pipe, folder.path(), &veth, &["decode", "--protocol", "moldudp64"]);
        let mold =
            [&b"SESSION001"[..], &1_u64.to_be_bytes(), &1_u16.to_be_bytes(), &3_u16.to_be_bytes(), b"abc"].concat();
        let sender = Raw::sender(&veth.outside);
        let frame = crate::support::frames::Udp::to(GROUP, PORT, &mold).frame();
        sender.send(&frame);
        let pipe = BufReader::new(look.output());
        let reader = std::thread::spawn(move || Vec::from_iter(pipe.lines().map_while(Result::ok).take(2)));
        wait("the head and the row", || reader.is_finished());
        let lines = reader.join().expect("no panic");
        assert!(lines.get(1).is_some_and(|row| row.contains("body=616263")), "{lines:?}");

        // A child that another test is just starting has a copy of the pipe until its exec. So one write can still succeed.
        wait("the command notices the closed pipe", || {
            sender.send(&frame);
            look.ended().is_some()
        });
        assert_eq!(look.wait().code(), Some(0));
        detached(&veth.inside);
    });
}

#[test]
fn a_live_command_reports_missing_arguments_and_rights() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let group = format!("{GROUP}:{PORT}");
        let refused = |args: &[&str], exit: i32, said: &str| {
            let done = output(folder.path(), &[&["feed"], args].concat());
            let told = String::from_utf8_lossy(&done.stderr).into_owned();
            assert_eq!(done.status.code(), Some(exit), "{args:?}: {told}");
            assert!(told.contains(said), "{args:?}: {told}");
        };
        for verb in ["gaps", "decode"] {
            refused(&[verb], 2, "FILE");
            refused(&[verb, "x.pcap", "--interface", "vi"], 2, "cannot be used with");
            refused(&[verb, "x.pcap", "--for", "1s"], 2, "cannot be used with");
            refused(&[verb, "--for", "1s"], 2, "--interface");
            refused(&[verb, "--interface", "vi"], 2, "--group");
            refused(&[verb, "--interface", "vi", "--group", "239.1.2.3"], 2, "--group");
            refused(&[verb, "--interface", "none0", "--group", &group], 4, "no such interface");
        }
        if !cfg!(feature = "libpcap") {
            refused(&["gaps", "--interface", "vi", "--source", "libpcap"], 2, "--features libpcap");
        }
        let _look = start_look(folder.path(), &veth, &["gaps"]);
        refused(&["gaps", "--interface", "vi", "--group", &group], 4, "");
        veth.address("10.9.0.2/24");
        ip("route add default via 10.9.0.1 dev vi");
        refused(&["gaps", "--interface", "vi", "--group", &group], 2, "--force");
    });
}

#[cfg(feature = "libpcap")]
#[test]
fn a_look_through_libpcap_finds_the_same_gaps_tagged_or_not() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        session(directory);
        let veth = Veth::new("v", 1, 1500);
        let group = format!("{GROUP}:{PORT}");
        let args = ["feed", "gaps", "--interface", "vi", "--source", "libpcap", "--group", &group, "--json"];
        let mut look = Process::start(&mut tied_in(directory, &args));
        look.until("it listens", |_| {
            let sockets = std::fs::read_to_string("/proc/thread-self/net/packet").expect("readable");
            (sockets.lines().count() > 1).then_some(())
        });
        settle();
        Player::start(directory, "a.pcap", &veth.outside, &["--rate", "2k"]).sent();
        let sender = Raw::sender(&veth.outside);
        use crate::support::frames::{SERVICE, Udp, VLAN};
        for tags in [vec![(VLAN, 7)], vec![(SERVICE, 7), (VLAN, 8)]] {
            sender.send(&Udp { tags, ..Udp::to(GROUP, PORT, b"no segment") }.frame());
        }
        sender.send(&Udp::to(GROUP, PORT + 1, b"another port").frame());
        settle();
        let (out, told, exit) = end(look);
        let live: Value = serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}{told}"));
        let file = report_of_file(directory);
        assert_eq!(exit, Some(1), "{told}");
        assert_eq!(without_times(&live), without_times(&file));
        assert_eq!(live["frames"]["read"].as_u64(), file["frames"]["read"].as_u64().map(|read| read + 2), "{live}");
    });
}
