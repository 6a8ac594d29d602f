//! What is sent is stored.

use std::net::Ipv4Addr;

use super::*;
use crate::appliance::{GROUP, PORT, Player, unhex};
use crate::support::frames::{SERVICE, Udp, VLAN, ethernet, ipv4};

/// A session split into a.pcap and b.pcap with loss on both sides.
fn session(directory: &Path, messages: &str) {
    let generate = ["feed", "generate", "--protocol", "deep", "--messages", messages, "--restarts", "1"];
    done(directory, &[&generate[..], &["--seed", "5", "--out", "session.pcapng"]].concat());
    let split = ["feed", "split", "session.pcapng", "--out-dir", ".", "--loss-a", "0.02", "--loss-b", "0.02"];
    done(directory, &[&split[..], &["--seed", "5"]].concat());
}

#[test]
fn at_a_hundred_thousand_packets_a_second_on_two_interfaces_everything_is_accounted_for() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let (a, b) = (Veth::new("a", 2, 1500), Veth::new("b", 2, 1500));
        session(directory, "60k");
        let run = Run::start(directory, &Config { sides: sides([&a, &b]), ..Config::default() });
        let pace = ["--rate", "100k"];
        let started = Instant::now();
        let players =
            [("a.pcap", &a), ("b.pcap", &b)].map(|(file, veth)| Player::start(directory, file, &veth.outside, &pace));
        let sent = players.map(Player::sent);
        let seconds = started.elapsed().as_secs_f64();
        let report = run.stop();
        let lost: u64 = [&a, &b].map(|veth| queues(&report, &veth.inside, "rx_ring_full")).iter().sum();
        eprintln!("{} packets in {seconds:.2} s, {lost} lost, because the receive ring was full", sent[0] + sent[1]);
        check_sent(&report, &a, sent[0]);
        check_sent(&report, &b, sent[1]);
        check_store(&report, directory);
        assert!(emitted(&report) > 0, "something was captured: {report}");
        assert!(sent.iter().all(|&sent| sent > 20_000), "{sent:?}");
        for side in [&a, &b] {
            assert!(queues(&report, &side.inside, "received") > 0, "{}", side.inside);
            assert_eq!(queues(&report, &side.inside, "unstamped"), 0, "{}", side.inside);
        }
        done(directory, &["store", "verify", "store"]);
    });
}

#[test]
fn at_one_packet_a_second_each_is_stored_without_further_traffic() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 2, 1500);
        let run = Run::start(folder.path(), &Config { sides: sides([&veth]), ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 50));
        for count in 1..=3_u64 {
            sender.send(&publisher.frame(1));
            // The default flush bound is a second. What a reader of the live store finds is what is on disk.
            until("the message is in the store", || {
                let told = output(folder.path(), &["store", "query", "store", "--format", "jsonl"]);
                let found = read_rows(&String::from_utf8_lossy(&told.stdout));
                (found.values().next()?.len() as u64 == count).then_some(())
            });
        }
        let report = run.stop();
        check_sent(&report, &veth, 3);
        check_store(&report, folder.path());
    });
}

#[test]
fn tagged_frames_and_frames_with_options_are_captured() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let run = Run::start(folder.path(), &Config { sides: sides([&veth]), ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        let tags: [&[(u16, u16)]; 4] = [&[], &[(VLAN, 7)], &[(SERVICE, 7), (VLAN, 8)], &[(VLAN, 7), (VLAN, 8)]];
        let options: [&[u8]; 3] = [&[], &[0x94, 4, 0, 0], &[1; 40]];
        for tags in tags {
            for options in options {
                let payload = publisher.segment(2);
                let udp = Udp { tags: tags.to_vec(), options: options.to_vec(), ..Udp::to(GROUP, PORT, &payload) };
                sender.send(&udp.frame());
            }
        }
        run.until("all came", |status| emitted(status) == 24);
        let report = run.stop();
        check_sent(&report, &veth, 12);
        check_store(&report, folder.path());
        let found = stored(folder.path(), "store");
        let bodies = found.values().next().expect("one stream");
        assert_eq!(bodies.len(), 24);
        assert!(bodies.iter().all(|(&sequence, body)| *body == Publisher::body(sequence, 60)));
    });
}

/// The addresses of a version 3 report's records that answer a query (mode is exclude).
fn answered(frame: &[u8]) -> Vec<Ipv4Addr> {
    let header = usize::from(frame[14] & 15) * 4;
    if frame[12..14] != [8, 0] || frame[23] != 2 || frame[14 + header] != 0x22 {
        return Vec::new();
    }
    let igmp = &frame[14 + header..];
    let (mut at, mut groups) = (8, Vec::new());
    for _ in 0..u16::from_be_bytes([igmp[6], igmp[7]]) {
        let sources = usize::from(u16::from_be_bytes([igmp[at + 2], igmp[at + 3]]));
        if igmp[at] == 2 {
            groups.push(Ipv4Addr::new(igmp[at + 4], igmp[at + 5], igmp[at + 6], igmp[at + 7]));
        }
        at += 8 + 4 * sources;
    }
    groups
}

#[test]
fn thirty_memberships_are_held_and_a_query_is_answered_while_capturing() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        veth.address("10.9.0.2/24");
        // More than one socket may join (igmp_max_memberships is 20).
        let groups: Vec<Ipv4Addr> = (1..=30).map(|last| Ipv4Addr::new(239, 192, 0, last)).collect();
        let named = groups.iter().map(|group| format!("{group}:{PORT}")).collect();
        let hears = Raw::listening(&veth.outside);
        let run = Run::start(folder.path(), &Config { sides: sides([&veth]), groups: named, ..Config::default() });
        let joined = std::fs::read_to_string("/proc/thread-self/net/igmp").expect("readable");
        for group in &groups {
            let shown = format!("{:08X}", u32::from_le_bytes(group.octets()));
            assert!(joined.contains(&shown), "{group} is not in\n{joined}");
        }
        // A general query of version 3, answers within 0.1 s.
        let mut igmp = vec![0x11, 1, 0, 0, 0, 0, 0, 0, 2, 125, 0, 0];
        let sum = crate::support::frames::checksum(&igmp).to_be_bytes();
        igmp[2..4].copy_from_slice(&sum);
        let (querier, all) = (Ipv4Addr::new(10, 9, 0, 1), Ipv4Addr::new(224, 0, 0, 1));
        let query = ethernet([1, 0, 0x5e, 0, 0, 1], &[], 0x0800, &ipv4_ttl_1(&igmp, querier, all));
        let mut publisher = Publisher::new(7, 50);
        hears.send(&publisher.frame(1));
        hears.send(&query);
        let mut answers = BTreeSet::new();
        until("every group is reported", || {
            while let Some(frame) = hears.heard() {
                answers.extend(answered(&frame));
            }
            groups.iter().all(|group| answers.contains(group)).then_some(())
        });
        hears.send(&publisher.frame(1));
        run.until("the feed continues", |status| emitted(status) == 2);
        let report = run.stop();
        check_sent(&report, &veth, 3);
        assert_eq!(report["capture"]["xdp"][0]["frames"]["passed"], 1, "the query");
        let after = std::fs::read_to_string("/proc/thread-self/net/igmp").expect("readable");
        assert!(!after.contains("1E00C0EF"), "left at the end:\n{after}");
    });
}

fn ipv4_ttl_1(body: &[u8], source: Ipv4Addr, destination: Ipv4Addr) -> Vec<u8> {
    let mut packet = ipv4(2, source, destination, &[0x94, 4, 0, 0], 0, body);
    packet[8] = 1;
    packet[10..12].fill(0);
    let sum = crate::support::frames::checksum(&packet[..24]).to_be_bytes();
    packet[10..12].copy_from_slice(&sum);
    packet
}

#[test]
fn frames_of_several_buffers_are_captured_and_raw_frames_are_stored_unchanged() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 9000);
        let config = Config { sides: sides([&veth]), feed: "link = 1024\nrecord = \"both\"", ..Config::default() };
        let run = Run::start(directory, &config);
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 1000));
        let mut frames: Vec<Vec<u8>> = (0..20).map(|index| publisher.frame(1 + index % 8)).collect();
        // No segment: kept raw all the same.
        frames.push(Udp::to(GROUP, PORT, b"this is no segment").frame());
        frames.iter().for_each(|frame| sender.send(frame));
        let end = publisher.next;
        run.until("captured", |status| emitted(status) == end - 1);
        let report = run.stop();
        check_sent(&report, &veth, 21);
        assert_eq!(report["capture"]["interfaces"][0]["multi_buffer"], true);
        let rows = done(directory, &["store", "query", "store", "--format", "jsonl"]);
        let bodies = read_rows(&rows).into_values().next().expect("one stream");
        assert!(bodies.keys().copied().eq(1..end));
        assert!(bodies.iter().all(|(&sequence, body)| *body == Publisher::body(sequence, 1000)));
        let rows = done(directory, &["store", "query", "store", "--raw", "--format", "jsonl"]);
        let rows = rows.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let raw: Vec<Vec<u8>> =
            rows.filter(|row| row["kind"] == "raw").map(|row| unhex(row["body"].as_str().expect("a body"))).collect();
        assert_eq!(raw.len(), frames.len());
        assert!(raw == frames, "the raw frames are the sent ones, in order");
    });
}

#[test]
fn an_interface_is_captured_through_libpcap_in_builds_that_have_it() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 1500);
        let interface = "ring = 1024\nframes = 8192\nthrough = \"libpcap\"";
        let config = Config { sides: sides([&veth]), interface, ..Config::default() };
        if !cfg!(feature = "libpcap") {
            let refused = output(directory, &["run", config.write(directory)]);
            let told = String::from_utf8_lossy(&refused.stderr).into_owned();
            assert!(refused.status.code() == Some(2) && told.contains("--features libpcap"), "{told}");
            return;
        }
        let run = Run::start(directory, &config);
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(9, 40));
        let frames: Vec<Vec<u8>> = (0..200).map(|index| publisher.frame(1 + index % 3)).collect();
        frames.iter().for_each(|frame| sender.send(frame));
        let end = publisher.next;
        run.until("captured", |status| emitted(status) == end - 1);
        let report = run.stop();
        assert_eq!(report["capture"]["interfaces"][0]["xdp"], "none (libpcap)");
        let rows = done(directory, &["store", "query", "store", "--format", "jsonl"]);
        let bodies = read_rows(&rows).into_values().next().expect("one stream");
        assert!(bodies.keys().copied().eq(1..end));
    });
}

/// UDP payloads of a capture as tshark reads them.
fn payloads(directory: &Path, file: &str) -> Vec<Vec<u8>> {
    let told = std::process::Command::new("tshark")
        .current_dir(directory)
        .args(["-n", "-r", file, "-T", "fields", "-e", "udp.payload"])
        .output()
        .expect("tshark runs");
    assert!(told.status.success(), "{}", String::from_utf8_lossy(&told.stderr));
    let text = String::from_utf8(told.stdout).expect("text");
    text.lines().map(|line| unhex(&line.trim().replace(':', ""))).collect()
}

/// (session, sequence, body) of every message in IEX-TP payloads.
fn messages(payloads: &[Vec<u8>]) -> Vec<(u32, u64, Vec<u8>)> {
    let mut messages = Vec::new();
    for payload in payloads {
        let session = u32::from_le_bytes(payload[8..12].try_into().expect("4 bytes"));
        let count = u16::from_le_bytes([payload[14], payload[15]]);
        let first = u64::from_le_bytes(payload[24..32].try_into().expect("8 bytes"));
        let mut at = 40;
        for sequence in first..first + u64::from(count) {
            let bytes = usize::from(u16::from_le_bytes([payload[at], payload[at + 1]]));
            messages.push((session, sequence, payload[at + 2..at + 2 + bytes].to_vec()));
            at += 2 + bytes;
        }
        assert_eq!(at, payload.len(), "the messages fill the payload");
    }
    messages
}

#[test]
fn another_reader_finds_all_sent_messages_in_an_export() {
    netns::run(|| {
        if std::process::Command::new("tshark").arg("-v").output().is_err() {
            return crate::support::skip("no tshark", false);
        }
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 1500);
        let generate = ["feed", "generate", "--protocol", "deep", "--messages", "3000", "--out", "session.pcapng"];
        done(directory, &generate);
        let run = Run::start(directory, &Config { sides: sides([&veth]), ..Config::default() });
        let sent = Player::start(directory, "session.pcapng", &veth.outside, &["--rate", "2k"]).sent();
        let report = run.stop();
        check_sent(&report, &veth, sent);
        check_store(&report, directory);
        done(directory, &["store", "export", "store", "--format", "pcapng", "--out", "export.pcapng"]);
        let wanted = messages(&payloads(directory, "session.pcapng"));
        let found = messages(&payloads(directory, "export.pcapng"));
        assert_eq!(wanted.len(), 3000);
        let lost = queues(&report, &veth.inside, "rx_ring_full") + queues(&report, &veth.inside, "rx_dropped");
        if lost == 0 && Interface::find(&veth.outside).expect("there").statistics().expect("told").tx_dropped == 0 {
            assert_eq!(found, wanted);
        } else {
            let wanted: BTreeSet<_> = wanted.into_iter().collect();
            assert!(!found.is_empty() && found.iter().all(|message| wanted.contains(message)));
        }
    });
}
