//! A store as a side of `feed arbitrate`.

use serde_json::json;
use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};

use super::{Folder, START_NS, Timed, cme_packet, frame, mold_packets, without};
use crate::support::mold;

/// Stores what one box has captured.
fn store(folder: &Folder, name: &str, frames: Vec<Timed>, flags: &str) {
    folder.capture(&format!("{name}.pcap"), frames);
    let stored = folder.output(&format!("feed arbitrate {name}.pcap {name}.pcap --out {name}{flags}"));
    assert!([0, 3].contains(&stored.code), "{stored:?}");
}

/// The sequence, the capture time in µs and the body of each message.
fn messages(folder: &Folder, store: &str) -> Vec<(u64, i64, Vec<u8>)> {
    let mut reader = Reader::open(&folder.path(store)).expect("a store");
    let (mut query, mut messages) = (reader.query(Select::All), Vec::new());
    while let Some(QueryResult::Record(found)) = query.step().expect("readable") {
        let at_us = (found.header.capture_ns - START_NS) / 1000;
        messages.extend(
            (found.header.kind == RecordKind::Message).then(|| (found.header.sequence, at_us, found.body.to_vec())),
        );
    }
    messages
}

#[test]
fn one_store_repairs_another() {
    let folder = Folder::new();
    // Message 12 came late on the first box. Both lack message 20.
    let late = mold_packets(1, 1, [12]).into_iter().map(|(_, frame)| (25_500, frame));
    let first = mold_packets(1, 1, without(1..=30, &[5, 6, 12, 20])).into_iter().chain(late);
    store(&folder, "one", first.chain([(500, frame(1, b"no packet"))]).collect(), "");
    store(&folder, "two", mold_packets(2, 1, without(1..=32, &[9, 12, 20])), "");
    let merged = folder.ends(0, "feed arbitrate one two --out s --json");
    assert_eq!((merged.each("gaps"), merged.each("late_fill")), (json!([[[20, 20]]]), json!([0])));
    assert_eq!(merged.each("groups"), json!([[["239.0.0.1:30000"], ["239.0.0.2:30000"]]]));
    let expected = without(1..=32, &[20]).into_iter().map(|number| {
        let at_us =
            if number == 12 { 25_500 } else { 1000 * number as i64 + 1 + i64::from([5, 6, 31, 32].contains(&number)) };
        (number, at_us, [&[1][..], &number.to_be_bytes()].concat())
    });
    assert_eq!(messages(&folder, "s"), expected.collect::<Vec<_>>());
    assert_eq!(folder.stored("s")[1..], ["unplaced/files/A/misfit 2"]);
    let mixed = folder.ends(0, "feed arbitrate one two.pcap --json");
    assert_eq!((mixed.each("gaps"), mixed.each("unique")), (json!([[[20, 20]]]), json!([31])));
    folder.ends(2, "feed arbitrate one two --out one");
}

#[test]
fn a_merge_of_stores_invents_no_delay_of_the_publisher() {
    let folder = Folder::new();
    folder.ends(0, "feed generate --protocol tops --messages 1k --out day.pcapng");
    let samples = |command: &str| folder.ends(0, command).each("send_minus_message")[0]["samples"].as_u64();
    assert!(samples("feed arbitrate day.pcapng --out one --json") > Some(0));
    folder.ends(0, "feed arbitrate day.pcapng --out two");
    assert_eq!(samples("feed arbitrate one two --json"), Some(0));
}

#[test]
fn the_export_of_a_repaired_store_is_that_of_a_store_without_a_loss() {
    let folder = Folder::new();
    let day = |lost: &[u64]| {
        let numbers = without(0..=9, lost).into_iter().map(|packet| 1 + 3 * packet);
        let packets = numbers.map(|first| (1000 * first as i64, frame(1, &mold::packet(first, 3, mold::body))));
        // MoldUDP64, "End of Session": the count is 0xFFFF.
        let end = mold::header(b"SESSION001", 31, 0xffff);
        packets.chain([(40_000, frame(1, &end))]).collect()
    };
    store(&folder, "all", day(&[]), "");
    store(&folder, "repaired", day(&[2, 3, 7]), "");
    folder.ends(0, "feed arbitrate all.pcap --out repaired");
    let [all, repaired] = ["all", "repaired"].map(|store| {
        folder.ends(0, &format!("store export {store} --out {store}.out.pcap"));
        std::fs::read(folder.path(&format!("{store}.out.pcap"))).expect("written")
    });
    assert!(all == repaired);
    assert_eq!(messages(&folder, "repaired").last().map(|last| last.0), Some(24), "a query keeps its order");
}

#[test]
fn runs_and_channels_are_matched_by_their_contents() {
    let folder = Folder::new();
    let run = |group: u8, run: i64, lost: u32| -> Vec<Timed> {
        let numbers = (1..=20).filter(move |number| *number != lost);
        numbers.map(|number| cme_packet(group, number, 100_000 * run + 1000 * i64::from(number))).collect()
    };
    // The second box began later, and lacks the first channel: its r0 is g2/r1 of the first box.
    let other_channel = (700..=720).map(|number| cme_packet(1, number, i64::from(number))).collect();
    store(&folder, "one", [other_channel, run(2, 0, 0), run(2, 1, 7), run(2, 2, 8)].concat(), " --protocol cme-mdp3");
    store(&folder, "two", [run(2, 1, 3), run(2, 2, 1)].concat(), " --protocol cme-mdp3");
    folder.ends(0, "feed arbitrate one two --out s");
    assert_eq!(folder.stored("s"), ["cme-mdp3/g2/r0 20", "cme-mdp3/g2/r1 20", "cme-mdp3/g2/r2 20", "cme-mdp3/r0 21"]);
}

#[test]
fn stores_of_different_channels_do_not_fill_each_other() {
    let folder = Folder::new();
    store(&folder, "one", mold_packets(1, 1, without(1..=20, &[9])), "");
    store(&folder, "two", mold_packets(2, 2, 1..=20), "");
    let merged = folder.ends(3, "feed arbitrate one two --out s");
    assert!(merged.err.contains("239.0.0.1:30000 (side A) and 239.0.0.2:30000 (side B) differ"), "{merged:?}");
    assert_eq!(folder.stored("s"), ["moldudp64/SESSION001/r0 19", "unplaced/moldudp64/B/differs 20"]);
    folder.ends(0, "store export s --unplaced --format pcap --out unplaced.pcap");
    assert_eq!(folder.ends(1, "feed gaps unplaced.pcap --json").each("messages"), json!([20]));
}

#[test]
fn the_three_runs_of_a_real_capture_survive_a_merge_of_stores() {
    let Some(folder) = Folder::with_cases() else { return };
    let file = "day/data/miax-three-sessions.pcap.xz";
    folder.ends(0, &format!("feed arbitrate {file} {file} --out one"));
    let merged = folder.ends(0, "feed arbitrate one one --json");
    assert_eq!(merged.each("unique"), json!([7451, 1455, 1455]));
}

#[test]
fn a_channel_keeps_its_key_when_the_next_part_lacks_another_one() {
    let folder = Folder::new();
    let part = |group: u8, first: u32, at_us: i64| -> Vec<Timed> {
        (0..10).map(|at| cme_packet(group, first + at, at_us + 1000 * i64::from(at))).collect()
    };
    folder.capture("first", [part(2, 100, 0), part(3, 5000, 0)].concat());
    folder.capture("second", [part(1, 900, 10_000), part(3, 5010, 10_000)].concat());
    for file in ["first", "second"] {
        folder.ends(0, &format!("feed arbitrate {file} {file} --protocol cme-mdp3 --out s"));
    }
    assert_eq!(folder.stored("s"), ["cme-mdp3/g2/r0 20", "cme-mdp3/g3/r0 10", "cme-mdp3/r0 10"]);
}

#[test]
fn a_reset_to_a_higher_number_is_no_gap_if_one_store_has_seen_its_mark() {
    let Some(folder) = Folder::with_cases() else { return };
    for side in ["a", "b"] {
        let file = format!("day/opra-reset-{side}.pcap.xz");
        folder.ends(0, &format!("feed arbitrate {file} {file} --out {side}"));
    }
    for stores in ["a b", "b a"] {
        let merged = folder.ends(0, &format!("feed arbitrate {stores} --json"));
        assert_eq!((merged.each("unique"), merged.each("gap")), (json!([100, 100]), json!([0, 0])), "{stores}");
    }
}
