//! Files with only the first copy of each packet split no channel, and join no two channels.

use super::super::mold_packets;
use super::*;

/// Two channels of CME in files of four packets. Each letter is the side that wins a packet of the second channel.
fn deliver(winners: &str) -> (Folder, Vec<String>) {
    let folder = Folder::new();
    let packet = |(index, side): (u32, char)| {
        let at_us = TUESDAY_US + i64::from(index) * 15 * SECOND_US;
        [
            cme_packet(1, 5_000 + index, at_us),
            cme_packet(if side == 'A' { 2 } else { 102 }, 70_000 + index, at_us + 900),
        ]
    };
    let frames = (0..).zip(winners.chars().filter(char::is_ascii_alphabetic)).flat_map(packet);
    let files = folder.deliver(frames, |(at_us, _)| format!("glbx/{}.pcap", (at_us - TUESDAY_US) / MINUTE_US));
    (folder, files)
}

#[test]
#[ignore = "slow"]
fn each_file_and_their_store_have_each_channel_once() {
    for winners in ["AAAB AAAA ABAA", "BAAA BAAA AAAB", "AAAA BAAA AAAB BBBB ABAB", "AAAA BBBB ABBA AAAA"] {
        let (folder, files) = deliver(winners);
        for (minute, file) in files.iter().enumerate() {
            let asked = format!("--time 2026-09-22T00:0{minute}:01..00:0{minute}:44 --protocol cme-mdp3");
            let verdict = folder.ends(0, &format!("{file} {asked}")).out;
            assert!(verdict.starts_with("Complete: cme-mdp3, 2 channels,"), "{winners}: {verdict}");
            folder.ends(0, &format!("feed arbitrate {file} --out own --protocol cme-mdp3"));
        }

        let asked = format!("--time 2026-09-22T00:00:01..00:0{}:44", files.len() - 1);
        let repaired = folder.ends(0, &format!("store repair own glbx {asked}"));
        assert!(repaired.out.contains("Complete: 2 channels,"), "{winners}: {repaired:?}");
        assert_eq!(folder.ends(0, "store query own").messages(), 8 * files.len(), "{winners}");
    }
}

#[test]
fn quiet_channels_at_almost_the_same_number_stay_apart() {
    let folder = Folder::new();
    let packet = |group: u8, number, second: i64| cme_packet(group, number, TUESDAY_US + second * SECOND_US);
    let channels = |line: &str| folder.ends(1, line).json()["coverage"]["channels"].as_array().expect("a list").len();

    // Two groups could continue the first one.
    folder.capture("rivals.pcap", [packet(1, 5_000, 0), packet(2, 5_001, 1), packet(3, 5_001, 2)]);
    assert_eq!(channels("rivals.pcap --protocol cme-mdp3 --json"), 3);

    // The store knows both as channels of their own.
    folder.capture("first.pcap", [packet(1, 4_999, 0), packet(2, 4_999, 1), packet(2, 5_000, 2)]);
    folder.capture("second.pcap", [packet(1, 5_000, 30), packet(2, 5_001, 31)]);
    // A file with nothing but a new group is another channel.
    folder.capture("third.pcap", [packet(3, 5_002, 60), packet(3, 5_003, 90)]);
    for file in ["first", "second", "third"] {
        folder.ends(0, &format!("feed arbitrate {file}.pcap --out own --protocol cme-mdp3"));
    }
    assert_eq!(folder.stored("own"), ["cme-mdp3/g2/r0 3", "cme-mdp3/g3/r0 2", "cme-mdp3/r0 2"]);
}

#[test]
fn a_channel_with_both_sides_is_no_rival_for_a_handover() {
    let folder = Folder::new();
    let winners = [[1, 2], [1, 102], [1, 2], [1, 102], [1, 2], [101, 102]];
    let packets = |(number, groups): (u32, [u8; 2])| {
        groups
            .map(|group| cme_packet(group, number, TUESDAY_US + i64::from(number) * SECOND_US + i64::from(group % 100)))
    };
    folder.capture("short.pcap", (5_000..).zip(winners).flat_map(packets));

    folder.ends(0, "feed arbitrate short.pcap --out own --protocol cme-mdp3");
    assert_eq!(folder.stored("own"), ["cme-mdp3/g2/r0 6", "cme-mdp3/r0 6"]);
}

#[test]
fn a_repair_of_a_split_channel_stores_each_message_once() {
    let folder = Folder::new();
    let packet = |number: u32| {
        let is_side_b = (20..30).contains(&number) || (number > 30 && number % 2 == 1);
        cme_packet(if is_side_b { 101 } else { 1 }, 5_000 + number, TUESDAY_US + i64::from(number) * SECOND_US)
    };
    folder.capture("whole.pcap", (0..60).map(packet));

    for (store, asked, code) in [("all", "", 1), ("timed", " --time 2026-09-22T00:00:01..00:00:58", 0)] {
        for numbers in [0..20, 20..30, 30..60] {
            folder.capture("part.pcap", numbers.filter(|number| ![7, 19, 25, 50].contains(number)).map(packet));
            folder.ends(0, &format!("feed arbitrate part.pcap --out {store} --protocol cme-mdp3"));
        }
        assert_eq!(folder.stored(store).len(), 3);

        for _ in 0..2 {
            folder.ends(code, &format!("store repair {store} whole.pcap{asked}"));
            assert_eq!(folder.ends(0, &format!("store query {store}")).messages(), 60, "{store}");
        }
    }
}

#[test]
fn two_channels_that_each_lack_a_file_are_not_one_whole_channel() {
    let folder = Folder::new();
    let half = |group, numbers: std::ops::Range<u32>| {
        numbers.map(move |number| cme_packet(group, number, TUESDAY_US + i64::from(number) * SECOND_US))
    };
    folder.deliver(half(1, 10..30).chain(half(2, 30..50)), |frame| format!("day/{}.pcap", group_of(frame)));

    let ran = folder.ends(1, "day --protocol cme-mdp3 --time 2026-09-22T00:00:11..00:00:48");
    assert!(ran.out.starts_with("Incomplete: cme-mdp3, 2 channels,"), "{ran:?}");
    folder.ends(0, "feed arbitrate day --protocol cme-mdp3 --out own");
    assert_eq!(folder.stored("own"), ["cme-mdp3/g2/r0 20", "cme-mdp3/r0 20"]);
}

#[test]
fn an_equal_first_message_of_two_channels_is_no_copy() {
    let folder = Folder::new();
    let opening = |group: u8| cme_packet(group, 1, TUESDAY_US);
    let later = |group: u8| {
        (2..9)
            .map(move |number| cme_packet(group, number, TUESDAY_US + i64::from(number) * SECOND_US + i64::from(group)))
    };

    for winners in [[101, 2, 3], [101, 102, 3]] {
        folder.capture("day.pcap", winners.into_iter().map(opening).chain([1, 2, 3].into_iter().flat_map(later)));
        let store = format!("own{}", winners[1]);
        folder.ends(0, &format!("feed arbitrate day.pcap --protocol cme-mdp3 --out {store}"));
        assert_eq!(folder.ends(0, &format!("store query {store}")).messages(), 3 * 8, "{winners:?}");
    }
}

#[test]
fn a_named_session_continues_on_the_other_group() {
    let folder = Folder::new();
    let other_channel = |number| {
        (1000 * number as i64, frame(2, &[&b"OTHER00001"[..], &mold::packet(number, 1, mold::body)[10..]].concat()))
    };
    folder.capture(
        "1.pcap",
        [mold_packets(101, 1, 1..3), mold_packets(1, 1, 3..20)].concat().into_iter().chain((1..20).map(other_channel)),
    );
    folder.capture("2.pcap", mold_packets(1, 1, 20..40).into_iter().chain((20..40).map(other_channel)));
    for file in ["1.pcap", "2.pcap"] {
        folder.ends(0, &format!("feed arbitrate {file} --out own"));
    }
    assert_eq!(folder.stored("own"), ["moldudp64/OTHER00001/r0 39", "moldudp64/SESSION001/r0 39"]);
}

#[test]
fn a_repair_from_the_other_side_keeps_the_stored_group() {
    let folder = Folder::new();
    let side =
        |group| (100..140).map(move |number| cme_packet(group, number, TUESDAY_US + i64::from(number) * SECOND_US));
    folder
        .capture("a.pcap", side(1).enumerate().filter(|(index, _)| !(20..25).contains(index)).map(|(_, frame)| frame));
    folder.capture("b.pcap", side(101));
    folder.ends(0, "feed arbitrate a.pcap --out own --protocol cme-mdp3");

    let repaired = folder.ends(0, "store repair own b.pcap --time 2026-09-22T00:01:41..00:02:18");
    assert!(repaired.out.contains("A=239.0.0.1:30000"), "{repaired:?}");
    assert_eq!(folder.ends(0, "store query own --stream 239.0.0.1:30000").messages(), 40);
}
