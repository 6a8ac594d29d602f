//! Frames that have no messages of a stream: those of the feed are stored whole, and the others are named.

use serde_json::json;
use sluice::internal::store::{QueryResult, Reader, RecordKind, Select, Wanted};
use sluice::internal::wire::packet::LinkType;

use super::{Folder, START_NS, Timed, cme_packet, frame, mold_packets, without, write};
use crate::support::frames::{Udp, ethernet};

/// A DNS query, the same as mDNS, and an ARP request.
fn other_traffic() -> Vec<Timed> {
    let query = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x07example\x03com\x00\x00\x01\x00\x01";
    let (dns, mdns) = (Udp::to([10, 0, 0, 53].into(), 53, query), Udp::to([224, 0, 0, 251].into(), 5353, query));
    vec![(0, dns.frame()), (1, mdns.frame()), (2, ethernet([255; 6], &[], 0x0806, &[0; 28]))]
}

fn raw_frames(folder: &Folder, store: &str) -> Vec<Vec<u8>> {
    let mut reader = Reader::open_part(
        &folder.path(store),
        sluice::internal::store::scan::ScanMode::Index,
        Some(Wanted { stream: Some("unplaced/".into()), ..Wanted::default() }),
    )
    .expect("a store");
    let (mut query, mut frames) = (reader.query(Select::All), Vec::new());
    while let Some(QueryResult::Record(found)) = query.step().expect("readable") {
        frames.extend((found.header.kind == RecordKind::Raw).then(|| found.body.to_vec()));
    }
    frames
}

#[test]
fn other_traffic_is_named_and_changes_no_exit_code() {
    let folder = Folder::new();
    folder.capture("a", (1..=30).map(|number| cme_packet(1, number, 1000 * i64::from(number))).chain(other_traffic()));
    // CME has no end mark, so its verdict is "not proved".
    for (command, code) in [("gaps a", 3), ("gaps a --protocol cme-mdp3", 3), ("arbitrate a a --out merged", 0)] {
        let ran = folder.ends(code, &format!("feed {command}"));
        for line in
            ["to 10.0.0.53:53 in no stream: DNS", "to 224.0.0.251:5353 in no stream: mDNS", "1 frame in no stream: ARP"]
        {
            assert!(ran.err.contains(line), "{command}: {line}: {ran:?}");
        }
    }
    let run = folder.run("cme-mdp3", &["a"]);
    assert!(run.code == 0 && run.err.contains("224.0.0.251:5353"), "{run:?}");
    assert_eq!([folder.stored("merged"), folder.stored("s")], [["cme-mdp3/r0 30"]; 2]);
}

#[test]
fn a_group_that_the_detection_leaves_out_is_named_and_kept() {
    let folder = Folder::new();
    let text = (0..5).map(|at| (at, frame(9, b"a line of text that is no packet of this feed")));
    folder.capture("a", (1..=30).map(|number| cme_packet(1, number, 1000 * i64::from(number))).chain(text));
    folder.capture("b", (1..=30).map(|number| cme_packet(2, number, 1000 * i64::from(number))));
    let gaps = folder.ends(3, "feed gaps a --json");
    assert_eq!(gaps.json()["left_out"][0]["group"], "239.0.0.9:30000");
    assert!(
        gaps.err.contains("5 frames to 239.0.0.9:30000 in no stream: the group does not match cme-mdp3"),
        "{gaps:?}"
    );
    folder.ends(0, "feed arbitrate a b --out s");
    assert_eq!(folder.stored("s"), ["cme-mdp3/r0 30", "unplaced/cme-mdp3/A/other 5"]);
}

#[test]
fn a_packet_of_a_router_is_no_fault_but_a_second_feed_is() {
    let folder = Folder::new();
    let auto_rp = Udp::to([224, 0, 1, 40].into(), 496, b"\x12\x01\0\xb5\0\0\0\0\x0a\0\0\x01\x03\x01\0\x04\xe0\0\0\0");
    folder.capture("a", mold_packets(1, 1, 1..=20).into_iter().chain([(5, auto_rp.frame())]));
    folder.ends(0, "feed arbitrate a --out s");
    let cme = (1..=30).map(|number| cme_packet(9, number, 1000 * i64::from(number)));
    folder.capture("b", mold_packets(1, 1, 1..=20).into_iter().chain(cme));
    let two = folder.ends(3, "feed arbitrate b --out t");
    assert!(two.err.contains("239.0.0.9:30000 has a feed that is not merged"), "{two:?}");
}

#[test]
fn a_channel_that_a_wrong_protocol_does_not_fit_is_kept() {
    let folder = Folder::new();
    let cme: Vec<Timed> = (1..=5).map(|number| cme_packet(9, number, 1000 * i64::from(number))).collect();
    folder.capture("a", mold_packets(1, 1, 1..=20).into_iter().chain(cme.clone()).chain(other_traffic()));
    folder.capture("b", mold_packets(2, 1, 1..=20));
    let merged = folder.ends(0, "feed arbitrate a b --protocol moldudp64 --out merged");
    assert!(merged.err.contains("5 packets unplaced (other)") && merged.err.contains("239.0.0.9:30000"), "{merged:?}");
    let run = folder.run("moldudp64", &["a", "b"]);
    assert!(run.code == 0 && run.err.contains("239.0.0.9:30000"), "{run:?}");
    for store in ["merged", "s"] {
        assert!(raw_frames(&folder, store).iter().eq(cme.iter().map(|(_, frame)| frame)), "{store}");
    }
}

/// The steps of docs/reference/capture.md#recover-unplaced-messages.
#[test]
fn a_store_with_a_wrong_protocol_is_made_again_with_the_right_one() {
    let folder = Folder::new();
    for (name, group, lost) in [("a", 1, 7), ("b", 2, 11)] {
        let numbers = (1..=30).filter(|&number| number != lost);
        folder.capture(name, numbers.map(|number| cme_packet(group, number, 1000 * i64::from(number))));
    }
    assert_eq!(folder.run("moldudp64", &["a", "b"]).code, 6);
    folder.ends(0, "store export s --unplaced --format pcap --out unplaced.pcap");
    folder.ends(0, "feed arbitrate unplaced.pcap --protocol cme-mdp3 --out again");
    assert_eq!(folder.stored("again"), ["cme-mdp3/r0 30"]);
}

#[test]
fn misfits_cut_frames_and_fragments_of_the_feed_are_kept() {
    let folder = Folder::new();
    let good = mold_packets(1, 1, 1..=21);
    let (misfit, mut fragment) = (frame(1, b"no packet"), frame(1, b"the end of a long datagram"));
    fragment[21] = 185;
    let whole = |(at_us, frame): Timed| (START_NS + 1000 * at_us, frame.len(), frame);
    let before = [(0, misfit.clone()), (0, fragment.clone())].into_iter().chain(other_traffic());
    let cut = (START_NS + 21_001_000, good[20].1.len(), good[20].1[..66].to_vec());
    write(&folder.path("a"), LinkType::Ethernet, before.chain(good[..20].to_vec()).map(whole).chain([cut.clone()]));
    folder.capture("b", mold_packets(2, 1, 1..=20));
    let merged = folder.ends(3, "feed arbitrate a b --out merged --json").json();
    assert_eq!((&merged["unplaced"]["misfit"], &merged["unplaced"]["cut"]), (&json!(1), &json!(2)));
    assert!(merged["findings"][0]["text"].as_str().is_some_and(|line| line.starts_with("1 packet unplaced (misfit)")));
    let run = folder.run("moldudp64", &["a", "b"]);
    assert_eq!(run.code, 3, "{run:?}");
    for store in ["merged", "s"] {
        assert_eq!(raw_frames(&folder, store), [misfit.clone(), fragment.clone(), cut.2.clone()], "{store}");
    }
}

#[test]
fn a_frame_of_another_link_is_kept_with_an_ethernet_header() {
    // The headers of tcpdump.org/linktypes.html, for a multicast packet of IPv4 on Ethernet.
    let cooked = [0, 2, 0, 1, 0, 6, 2, 0, 0, 0, 0, 7, 0, 0, 8, 0];
    for (link, header) in [(LinkType::LinuxSll, &cooked[..]), (LinkType::Raw, &[])] {
        let (folder, misfit) = (Folder::new(), frame(1, b"a datagram that is no packet"));
        let frames = mold_packets(1, 1, 1..=5).into_iter().chain([(9000, misfit.clone())]);
        let frames = frames.map(|(at_us, frame)| (START_NS + 1000 * at_us, [header, &frame[14..]].concat()));
        write(&folder.path("a"), link, frames.map(|(capture_ns, frame)| (capture_ns, frame.len(), frame)));
        folder.capture("b", mold_packets(2, 1, 1..=5));
        folder.ends(3, "feed arbitrate a b --out merged");
        assert_eq!(folder.run("moldudp64", &["a"]).code, 3);
        for kept in ["merged", "s"].map(|store| raw_frames(&folder, store).concat()) {
            assert_eq!((&kept[..6], &kept[12..]), (&[1, 0, 0x5e, 0, 0, 1][..], &misfit[12..]), "{link:?}");
        }
    }
}

#[test]
fn packets_without_a_number_are_stored() {
    let Some(folder) = Folder::with_cases() else { return };
    let file = "day/../unnumbered.pcap";
    let merged =
        folder.ends(0, &format!("feed arbitrate {file} {file} --protocol cboe-pitch --out s --fingerprints 1000"));
    assert!(merged.err.contains("20 packets unplaced (unnumbered)"), "{merged:?}");
    assert_eq!(folder.stored("s")[1..], ["unplaced/cboe-pitch/A/unnumbered 10", "unplaced/cboe-pitch/B/unnumbered 10"]);
}

#[test]
fn one_file_with_a_wrong_protocol_is_kept() {
    let folder = Folder::new();
    folder.capture("a", mold_packets(1, 1, 1..=20));
    folder.ends(6, "feed arbitrate a --protocol opra --out s");
    assert_eq!(folder.stored("s"), ["unplaced/opra/A/misfit 20"]);
}

#[test]
fn a_protocol_that_finds_no_message_is_a_fault() {
    let Some(folder) = Folder::with_cases() else { return };
    let ran = folder.ends(6, "feed arbitrate day/data/miax-three-sessions.pcap.xz --protocol ice-impact --out s");
    assert!(ran.err.contains("its packets match miax-mach"), "{ran:?}");
}

/// Sets the UDP checksum of a frame with IPv4 (RFC 768).
fn with_checksum((at_us, mut frame): Timed) -> Timed {
    frame[40..42].fill(0);
    let words = frame[26..].chunks(2).map(|pair| usize::from(pair[0]) << 8 | usize::from(*pair.get(1).unwrap_or(&0)));
    let sum = words.sum::<usize>() + 17 + frame.len() - 34;
    frame[40..42].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    (at_us, frame)
}

#[test]
fn a_copy_with_a_wrong_checksum_gives_way_to_the_other_side() {
    let folder = Folder::new();
    let [mut a, mut b] =
        [1, 2].map(|group| Vec::from_iter(mold_packets(group, 1, 1..=20).into_iter().map(with_checksum)));
    *a[9].1.last_mut().expect("a message") ^= 1;
    // All of B's checksums are wrong, as after a change of addresses.
    b.iter_mut().for_each(|(_, frame)| frame[41] ^= 1);
    folder.capture("a", a.clone());
    folder.capture("b", b);
    let ran = folder.ends(0, "feed arbitrate a b --out s");
    assert!(format!("{ran:?}").contains("(checksum 1)") && !ran.err.contains("cut, without a number"), "{ran:?}");
    assert!(folder.stored("s")[0].ends_with("/r0 20"));
    assert_eq!(raw_frames(&folder, "s"), [a[9].1.clone()]);
}

/// The captures `a` and `b`. A's packet 300 has one damaged byte, so lanes are open when it comes. B lacks the numbers `lost`.
fn damaged_on_a(payload_byte: usize, lost: &[u64]) -> Folder {
    let folder = Folder::new();
    let mut a = Vec::from_iter(mold_packets(1, 1, 1..=400).into_iter().map(with_checksum));
    a[299].1[42 + payload_byte] ^= 1;
    folder.capture("a", a);
    folder.capture("b", mold_packets(2, 1, without(1..=400, lost)).into_iter().map(with_checksum));
    folder
}

#[test]
fn each_merge_refuses_a_damaged_packet_also_if_it_is_the_only_copy() {
    // In the message, its length, the count, the sequence number and the session.
    for (byte, lost) in [(30, &[][..]), (30, &[300]), (21, &[]), (19, &[]), (16, &[]), (0, &[])] {
        let folder = damaged_on_a(byte, lost);
        for flags in ["--json", "--json --out merged"] {
            let ran = folder.ends(0, &format!("feed arbitrate a b {flags}"));
            assert_eq!((&ran.json()["unplaced"]["checksum"], ran.each("gap")), (&json!(1), json!([lost.len()])));
        }
        let run = folder.run("moldudp64", &["a", "b"]);
        assert_eq!(run.code, 0, "byte {byte}: {run:?}");

        let sent = mold_packets(1, 1, without(1..=400, lost));
        for store in ["merged", "s"] {
            let messages = folder.records(store).into_iter().filter(|record| record.1.kind == RecordKind::Message);
            assert!(messages.map(|record| record.2).eq(sent.iter().map(|(_, frame)| &frame[64..])), "{store}, {byte}");
            assert_eq!(raw_frames(&folder, store).len(), 1, "{store}, {byte}");
        }
    }
}

#[test]
fn without_udp_checksums_a_run_stores_the_damaged_packet_and_says_so() {
    let folder = damaged_on_a(30, &[300]);
    let side = |name| format!("[[feed.side]]\nname = '{name}'\nsource = 'file'\nfile = '{name}'\ncore = 'all'\n");
    folder.configure("moldudp64", &format!("udp_checksums = false\n{}{}", side("a"), side("b")));
    folder.ends(0, "run run.toml");
    assert_eq!(folder.stored("s"), ["moldudp64/SESSION001/r0 400"]);
    assert!(folder.ends(1, "s").out.contains("a checksum shows damage in 1 kept packet"));
    let doubt = json!({"packets": 1, "unplaced": false});
    assert_eq!(folder.ends(1, "store coverage s --json").json()["spans"][0]["doubt"], doubt);
}
