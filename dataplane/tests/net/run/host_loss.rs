//! Each way to lose a frame of a feed on this host shows in the health, the log, the metrics and all reports.

use std::net::Ipv4Addr;
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::Value;
use sluice::internal::capture::source::file::FileSource;

use crate::appliance::{
    CONTROL, Config, GROUP, PORT, Publisher, Run, done, emitted, get, output, queues, streams, workspace,
};
use crate::support::command::tied_in;
use crate::support::frames::{Udp, VLAN};
use crate::support::netns::{self, Raw, Veth, command, ip};
use crate::support::status_keys;
use crate::support::wait::{together, until};

const REPORTS: &str = "[report]\ndir = \"reports\"";
const LIBPCAP: &str = "ring = 1024\nframes = 8192\nthrough = \"libpcap\"";
/// With zero-copy and buffers of 2 KiB, igb gave each frame in pieces of this size.
const PIECE_BYTES: usize = 1_024;
/// In the flags of an IPv4 header.
const MORE_FRAGMENTS: u16 = 0x2000;

fn config(interface: &str) -> Config<'_> {
    Config { sides: vec![interface], control: REPORTS, ..Config::default() }
}

/// The settings of an interface for each way to capture that this build has.
fn ways() -> Vec<&'static str> {
    let libpcap = cfg!(feature = "libpcap").then_some(LIBPCAP);
    [Config::default().interface].into_iter().chain(libpcap).collect()
}

fn lost_here(status: &Value) -> &[Value] {
    status["capture"]["lost_here"].as_array().expect("a list")
}

fn lost(status: &Value, reason: &str) -> u64 {
    let rows = lost_here(status).iter().filter(|loss| loss["reason"] == reason);
    rows.filter_map(|loss| loss["frames"].as_u64()).sum()
}

/// The text that `stat` prints, whatever the health is.
fn stat(directory: &Path) -> String {
    String::from_utf8(output(directory, &["stat", "--control", CONTROL]).stdout).expect("text")
}

#[track_caller]
fn has_line(what: &str, text: &str, parts: &[&str]) {
    let found = text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
    assert!(found, "{what} has no line with {parts:?}:\n{text}");
}

/// Waits for the health reason and the log line, then stops the process and reads every report. Returns the last status.
#[track_caller]
fn reported_everywhere(run: Run, directory: &Path, health: &str, [reason, cause]: [&str; 2]) -> Value {
    run.until("the health names the cause", |status| {
        let mut reasons = status["health"]["reasons"].as_array().expect("a list").iter();
        let named = |told: &Value| told["reason"] == health && told["what"].as_str().expect("text").contains(cause);
        status["health"]["healthy"] == false && reasons.any(named)
    });
    let unquoted = |log: String| log.replace("\\\"", "\"");
    until("the log names the cause", || {
        unquoted(run.log()).lines().any(|line| line.contains(health) && line.contains(cause)).then_some(())
    });
    let label = &format!("({reason})");
    let line = ["lost on this host: ", label, cause];
    has_line("stat", &stat(directory), &line);
    has_line("stat", &stat(directory), &["that can explain the losses of the same time"]);
    let today = done(directory, &["report", "config.toml"]);
    has_line("the report", &today, &line);
    has_line("the report", &today, &["lost on every side; this host lost frames"]);
    let metrics = get("/metrics").expect("it answers");
    let (status, log) = run.stop_by(Signal::SIGTERM);
    status_keys::assert_has(&status, status_keys::OF_HOST_LOSS);
    assert!(status["overview"]["answers"][0]["rows"].to_string().contains("dropped by this host"), "{status}");
    let frames = lost(&status, reason);
    if health == "frames_lost" {
        let sample = format!("reason=\"{reason}\"}} {frames}");
        has_line("/metrics", &metrics, &["sluice_capture_host_lost_frames_total{", &sample]);
    }
    has_line("the end of run", &unquoted(log), &["lost since the start: ", "this host lost ", label, cause]);
    let day = status["report"]["day"].as_str().expect("a day");
    has_line("the day's file", &done(directory, &["report", "config.toml", "--day", day]), &line);
    status
}

#[test]
fn a_real_feed_that_arrives_cut_is_a_loss_of_this_host() {
    let Some(data) = crate::support::data() else { return };
    let mut file = FileSource::open(&data.join("iex/TOPS16.pcapng.gz").to_string_lossy()).expect("a capture");
    let frames: Vec<Vec<u8>> = std::iter::from_fn(|| Some(file.next().expect("readable")?.data.to_vec())).collect();
    let longest = frames.iter().map(Vec::len).max().expect("frames");
    netns::run(move || {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let groups = vec!["224.67.0.199:16642".into()];
        let run = Run::start(folder.path(), &Config { groups, ..config(&veth.inside) });
        let (sender, mut sent) = (Raw::sender(&veth.outside), 0);
        // No more at once than veth's ring holds, so nothing else is lost.
        for batch in frames.chunks(120) {
            for piece in batch.iter().flat_map(|frame| frame.chunks(PIECE_BYTES)) {
                // The kernel sends nothing shorter than an Ethernet header.
                sender.send(&[piece, &[0; 14][piece.len().min(14)..]].concat());
            }
            sent += batch.len() as u64;
            run.until("the batch has arrived", |status| queues(status, &veth.inside, "received") == sent);
        }
        let cause = format!("one has {PIECE_BYTES} bytes, but {longest} by its IP header");
        let status = run.status();
        assert!(lost_here(&status)[0]["cause"].as_str().expect("text").ends_with(&cause), "{status:#}");
        let status =
            reported_everywhere(run, folder.path(), "frames_lost", ["cut", "frames arrive cut: one has 1024 bytes"]);
        assert_eq!((lost_here(&status).len(), lost(&status, "cut")), (1, 786));
        assert_eq!((emitted(&status), streams(&status)[0]["gap"].as_u64()), (57_674 - 36_887, Some(36_887)));
    });
}

#[test]
fn a_single_cut_frame_is_enough_and_a_second_process_adds_to_the_day() {
    together(ways(), |interface| {
        netns::run(move || {
            let folder = workspace();
            let veth = Veth::new("v", 1, 1500);
            let config = Config { interface, feed: "link = 1024\nrecord = \"both\"", ..config(&veth.inside) };
            let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 1_400));
            for frames in ["1 frame on", "2 frames on"] {
                let run = Run::start(folder.path(), &config);
                let foreign = Udp::to(Ipv4Addr::new(239, 9, 9, 9), PORT, &[0; 1_400]).frame();
                sender.send(&foreign[..PIECE_BYTES]);
                sender.send(&publisher.frame(1));
                let status = run.until("a complete frame", |status| emitted(status) == 1);
                assert_eq!(lost_here(&status), [Value::Null; 0], "the frame of another group does not count");
                sender.send(&publisher.frame(1)[..PIECE_BYTES]);
                let cause = "frames arrive cut: one has 1024 bytes, but 1484 by its IP header: check the tap";
                assert_eq!(lost(&reported_everywhere(run, folder.path(), "frames_lost", ["cut", cause]), "cut"), 1);
                let text = std::fs::read_dir(folder.path().join("reports"))
                    .expect("there")
                    .map(|file| file.expect("a file").path());
                let text = text.filter(|path| path.extension().is_some_and(|kind| kind == "txt"));
                let text: String = text.map(|path| std::fs::read_to_string(path).expect("text")).collect();
                has_line("the day's text", &text, &[&format!("lost on this host: {frames} vi (cut)")]);
            }
        });
    });
}

#[test]
fn a_run_for_a_set_time_fails_if_this_host_lost_a_frame() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let name = config(&veth.inside).write(folder.path());
        let mut run = Run::spawn(folder.path(), tied_in(folder.path(), &["run", name, "--for", "3s"]));
        Raw::sender(&veth.outside).send(&Publisher::new(7, 1_400).frame(1)[..PIECE_BYTES]);
        assert_eq!(run.wait().code(), Some(4));
        has_line("the end", &run.log(), &["incomplete: this host lost 1 frame on vi queue 0 (cut)", "check the tap"]);
    });
}

#[test]
fn fragments_of_a_feed_are_a_loss_of_this_host() {
    together(ways(), |interface| {
        netns::run(move || {
            let folder = workspace();
            let veth = Veth::new("v", 1, 1500);
            let run = Run::start(folder.path(), &Config { interface, ..config(&veth.inside) });
            let sender = Raw::sender(&veth.outside);
            for (group, fragment) in
                [(Ipv4Addr::new(239, 9, 9, 9), MORE_FRAGMENTS), (GROUP, MORE_FRAGMENTS), (GROUP, 100)]
            {
                sender.send(&Udp { fragment, ..Udp::to(group, PORT, &[0; 792]) }.frame());
            }
            run.until("both fragments", |status| lost(status, "fragment") >= 2);
            let status =
                reported_everywhere(run, folder.path(), "frames_lost", ["fragment", "does not capture fragments"]);
            assert_eq!(lost(&status, "fragment"), 2);
        });
    });
}

#[test]
fn frames_above_the_mtu_of_the_start_are_a_loss_of_this_host() {
    together(ways(), |interface| {
        netns::run(move || {
            let folder = workspace();
            let veth = Veth::new("v", 1, 1500);
            let run = Run::start(folder.path(), &Config { interface, ..config(&veth.inside) });
            [&veth.inside, &veth.outside].iter().for_each(|link| ip(&format!("link set {link} mtu 3000")));
            Raw::sender(&veth.outside).send(&Publisher::new(7, 2_500).frame(1));
            let cause = "frames are longer than their buffer, whose size follows the MTU at the start";
            assert_eq!(
                lost(&reported_everywhere(run, folder.path(), "frames_lost", ["rx_dropped", cause]), "rx_dropped"),
                1
            );
        });
    });
}

#[test]
fn a_full_receive_ring_is_a_loss_of_this_host() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        // The link has room for the complete ring.
        let config = Config { feed: "link = 2048", interface: "ring = 1024\nframes = 16384", ..config(&veth.inside) };
        let run = Run::start(folder.path(), &config);
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 120));
        run.halt();
        (0..4_096).for_each(|_| sender.send(&publisher.frame(1)));
        run.signal(Signal::SIGCONT);
        // The kernel takes a buffer and a place in the ring for each frame. Its version decides which it misses first.
        let status = run.until("a loss", |status| lost(status, "rx_dropped") + lost(status, "rx_ring_full") > 0);
        let told = match lost(&status, "rx_ring_full") {
            0 => ["rx_dropped", "no buffer was free"],
            _ => ["rx_ring_full", "the receive ring was full"],
        };
        reported_everywhere(run, folder.path(), "frames_lost", told);
    });
}

/// veth never removes a tag, so the frames are sent as a NIC would pass them on.
#[test]
fn a_frame_without_its_tag_is_a_loss_if_the_nic_removes_tags() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let config = Config { side: "vlan = 100", ..config(&veth.inside) };
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 120));
        let run = Run::start(folder.path(), &config);
        sender.send(&publisher.frame(1));
        let cause = "the NIC removes the VLAN tag, so the frames fit no side: run \"ethtool -K vi rxvlan off rx-vlan-stag-hw-parse off\"";
        let status = reported_everywhere(run, folder.path(), "frames_lost", ["vlan_removed", cause]);
        assert_eq!(lost(&status, "vlan_removed"), 1);

        command("ethtool", "-K vi rxvlan off rx-vlan-stag-hw-parse off");
        let run = Run::start(folder.path(), &config);
        sender.send(&publisher.frame(1));
        sender.send(&Udp { tags: vec![(VLAN, 100)], ..Udp::to(GROUP, PORT, &publisher.segment(1)) }.frame());
        run.until("the frame with the tag", |status| emitted(status) == 1);
        assert_eq!(lost_here(&run.stop()), [Value::Null; 0], "the other frame was sent without a tag");
    });
}

#[test]
fn a_side_whose_frames_come_on_another_vlan_is_told_why_it_is_silent() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let run = Run::start(folder.path(), &Config { side: "vlan = 100", ..config(&veth.inside) });
        run.until("the silence begins without a cause", |status| status["health"]["healthy"] == false);
        let datagram = Udp::to(GROUP, PORT, &Publisher::new(7, 120).segment(1));
        Raw::sender(&veth.outside).send(&Udp { tags: vec![(VLAN, 300)], ..datagram }.frame());
        reported_everywhere(
            run,
            folder.path(),
            "sides_silent",
            ["other_vlan", "frames for its groups arrive on VLAN 300"],
        );
    });
}

#[test]
fn a_side_that_moves_to_another_vlan_gets_the_cause_of_its_silence() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let run = Run::start(folder.path(), &Config { side: "vlan = 100", ..config(&veth.inside) });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 120));
        let mut send = |vlan| {
            sender.send(&Udp { tags: vec![(VLAN, vlan)], ..Udp::to(GROUP, PORT, &publisher.segment(1)) }.frame());
        };
        send(100);
        run.until("the first message", |status| emitted(status) == 1);
        until("the log names the cause", || {
            send(300);
            run.log().contains("frames for its groups arrive on VLAN 300").then_some(())
        });
        run.stop();
    });
}

/// Adds the interface `nic` to `veth`, with a filter that drops [`GROUP`].
///
/// macvlan filters groups as a NIC does (`macvlan_broadcast`); veth does not. Its filter has 256 bits, and the hash depends on
/// the device's address in memory (`mc_hash`). So some devices pass the group, because it has the bit of a group that each host joins.
fn add_filtering_nic(veth: &Veth) {
    let to_group = Udp::to(GROUP, PORT, b"probe").frame();
    let to_all = [&[0xFF; 6], &to_group[6..]].concat();
    let sender = Raw::sender(&veth.outside);

    for number in 0..10 {
        ip(&format!("link add link {} name nic type macvlan", veth.inside));
        ip("link set nic addrgenmode none up");

        // The broadcast passes each filter, and cannot overtake the first frame.
        let listener = Raw::listening("nic");
        sender.send(&to_group);
        sender.send(&to_all);
        if until("a probe", || listener.heard().filter(|frame| [&to_group, &to_all].contains(&frame))) == to_all {
            return;
        }

        // It keeps its memory, so that the next device gets another address.
        ip("link set nic down");
        ip(&format!("link set nic name passing{number}"));
    }
    panic!("macvlan does not filter groups");
}

#[test]
fn a_group_that_is_not_joined_is_named_as_filtered() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 1500);
        add_filtering_nic(&veth);
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 120));
        let filtered = Config { side: "join = \"off\"", ..config("nic") };
        let cause = "the NIC's filter drops the group 239.192.0.1, because join = \"off\"";
        let remedy = "set promiscuous = \"all_multicast\" in [[interface]] \"nic\"";
        let checks = |config: &Config| {
            [&["check", "--here"][..], &["doctor"]].map(|command| {
                let told = output(directory, &[command, &[config.write(directory)]].concat());
                String::from_utf8_lossy(&[told.stdout, told.stderr].concat()).into_owned()
            })
        };
        for told in checks(&filtered) {
            assert!(told.contains(cause) && told.contains(remedy), "{told}");
        }
        let run = Run::start(directory, &filtered);
        has_line("the start", &run.log().replace("\\\"", "\""), &["WARN", cause, remedy]);
        sender.send(&publisher.frame(1));
        assert_eq!(emitted(&reported_everywhere(run, directory, "sides_silent", ["nic_filter", cause])), 0);

        let interface = format!("{}\npromiscuous = \"all_multicast\"", filtered.interface);
        let open = Config { interface: &interface, ..filtered.clone() };
        assert!(checks(&open).iter().all(|told| !told.contains(cause)));
        let run = Run::start(directory, &open);
        sender.send(&publisher.frame(1));
        run.until("the remedy works", |status| emitted(status) == 1);
        assert_eq!(lost_here(&run.stop()), [Value::Null; 0]);

        ip("link set nic allmulticast on");
        assert!(checks(&filtered).iter().all(|told| !told.contains(cause)), "the host has opened the filter");
    });
}

#[cfg(feature = "libpcap")]
#[test]
fn libpcap_takes_frames_with_two_tags() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let run = Run::start(folder.path(), &Config { interface: LIBPCAP, ..config(&veth.inside) });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 120));
        for tags in [vec![], vec![(VLAN, 100)], vec![(VLAN, 100), (VLAN, 7)]] {
            sender.send(&Udp { tags, ..Udp::to(GROUP, PORT, &publisher.segment(1)) }.frame());
        }
        run.until("all three", |status| emitted(status) == 3);
        run.stop();
    });
}
