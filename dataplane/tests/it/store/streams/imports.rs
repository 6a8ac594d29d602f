//! An import can be killed, repeated or overlapped. Each message is in the store once.

use std::collections::BTreeSet;
use std::io::Write;

use rand::{RngExt, SeedableRng};
use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};

use super::*;

type Frames = Vec<(i64, Vec<u8>)>;

/// A packet of Cboe PITCH ("Sequenced Unit Header": length, count, unit, sequence), with no message or one.
fn pitch(sequence: u32, count: u8, at_ns: i64) -> (i64, Vec<u8>) {
    let message = [&[6, 0x20][..], &sequence.to_le_bytes()].concat().repeat(count.into());
    (at_ns, frame(1, &[&[8 + 6 * count, 0, count, 1][..], &sequence.to_le_bytes(), &message].concat()))
}

fn later(frames: Frames, by_ns: i64) -> Frames {
    frames.into_iter().map(|(at_ns, frame)| (at_ns + by_ns, frame)).collect()
}

/// The sorted numbers of all messages in the store, and those in gaps that no message has.
fn numbers(folder: &Folder) -> (Vec<u64>, BTreeSet<u64>) {
    let (mut reader, mut all, mut gaps) = (Reader::open(&folder.path("s")).unwrap(), Vec::new(), BTreeSet::new());
    let mut query = reader.query(Select::All);
    while let Some(result) = query.step().unwrap() {
        let QueryResult::Record(found) = result else { continue };
        let (stream, first) = (found.stream, found.header.sequence);
        match found.header.kind {
            RecordKind::Gap => gaps.extend((first..=found.header.sequence_last(found.body)).map(|at| (stream, at))),
            RecordKind::Message => {
                gaps.remove(&(stream, first));
                all.push(first);
            }
            _ => {}
        }
    }
    all.sort_unstable();
    (all, gaps.into_iter().map(|(_, number)| number).collect())
}

#[test]
#[ignore = "slow"]
fn a_repeat_adds_only_what_is_missing() {
    for writer in WRITERS {
        let folder = Folder::new();
        folder.store_frames(writer, "moldudp64", messages((1..10).chain(20..1490).chain(1495..1500)));
        let said = folder.store_frames(writer, "moldudp64", messages((1..15).chain(16..2000).chain(2001..2100)));
        assert!(said.contains("filled with 14 messages"), "{said}");
        assert_eq!((folder.runs(), numbers(&folder).1), (vec![(0, 2097)], [15, 2000].into()), "{writer}");
        // The clock of this capture has TAI.
        folder.store_frames(writer, "moldudp64", later(messages(1..2100), 37 * SECOND));
        assert_eq!(numbers(&folder), ((1..2100).collect(), [].into()), "{writer}");
        let segments = folder.segments();
        folder.store_frames(writer, "moldudp64", messages(1..2100));
        assert_eq!(folder.segments(), segments, "{writer}");
        assert!(folder.printed("store verify s").contains(": whole"));
    }
}

#[test]
#[ignore = "slow"]
fn parts_in_any_order_give_each_message_once() {
    for protocol in ["moldudp64", "cme-mdp3", "cboe-pitch"] {
        let (folder, mut sent) = (Folder::new(), BTreeSet::new());
        let packet = |at: u64| match protocol {
            "moldudp64" => messages(at..at + 1).remove(0),
            "cme-mdp3" => cme(at as u32, at as i64 * 1_000_000),
            _ => pitch(at as u32, 1, at as i64 * 1_000_000),
        };
        for part in [300..400, 500..600, 420..450, 200..250, 600..650, 100..700, 620..750] {
            let said = folder.store_frames("arbitrate", protocol, part.clone().map(packet));
            assert_eq!(said.contains("feed arbitrate STORE FILE --out NEW"), part.start < 300, "{part:?}: {said}");
            sent.extend(part.clone());
            let (stored, lost) = numbers(&folder);
            assert!(stored.iter().eq(&sent) && lost.is_disjoint(&sent), "{protocol} {part:?}: {:?}", folder.runs());
        }
        assert_eq!(folder.runs(), [(0, 450), (1, 100), (2, 100)], "{protocol}");
    }
}

#[test]
fn equal_loops_are_told_apart_by_their_times() {
    let folder = Folder::new();
    let packet = |at: u32| {
        let (number, at_ns) = (at % 20 + 1, i64::from(at / 20) * SECOND + i64::from(at % 20) * 1_000_000);
        let (header, message) = (cme(number, at_ns).1, cme(number, number.into()).1);
        (at_ns, frame(1, &[&header[42..54], &message[54..]].concat()))
    };
    folder.store_frames("arbitrate", "cme-mdp3", (0..405).filter(|at| *at != 66).map(packet));
    folder.store_frames("arbitrate", "cme-mdp3", later((30..600).map(packet).collect(), 5 * SECOND));
    folder.store_frames("arbitrate", "cme-mdp3", (600..640).map(packet));
    assert_eq!(json(&folder.output("store export s --out e.pcap --json"))["rebuilt_headers"], 0);
    assert_eq!(folder.runs(), (0..32).map(|run| (run, 20)).collect::<Vec<_>>());
}

#[test]
fn files_that_are_cut_inside_equal_loops_without_send_times_lose_nothing() {
    let packet = |at: u32| pitch(at % 10 + 1, 1, i64::from(at / 10) * 3 * SECOND + i64::from(at % 10) * SECOND / 10);
    for files in [[0..25, 25..60], [25..60, 0..25], [45..70, 15..45], [0..20, 25..60]] {
        let folder = Folder::new();
        for packets in files.clone() {
            folder.store_frames("arbitrate", "cboe-pitch", packets.map(packet));
        }
        assert_eq!(numbers(&folder).0.len(), files.iter().map(|packets| packets.len()).sum::<usize>(), "{files:?}");
    }
}

#[test]
fn other_bytes_with_a_stored_number_are_kept() {
    let folder = Folder::new();
    let changed = |numbers: std::ops::Range<usize>| {
        let mut frames = messages(1..100);
        numbers.for_each(|at| frames[at - 1].1 = frame(1, &mold::packet(at as u64, 1, |at| mold::body(at + 7))));
        frames
    };
    folder.store_frames("arbitrate", "moldudp64", messages(1..100));
    folder.capture("a", changed(50..52));
    let output = folder.store("arbitrate", "moldudp64", ["a"; 2]);
    assert!(output.status.code() == Some(3) && text(&output.stderr).contains("message 50 differs"), "{output:?}");
    folder.store("arbitrate", "moldudp64", ["a"; 2]);
    // A restart of the sender, with the same first messages.
    for _ in 0..2 {
        folder.store_frames("arbitrate", "moldudp64", later(changed(80..100), 60 * SECOND));
    }
    assert_eq!(folder.runs(), [(0, 99), (1, 2), (2, 99)]);
}

#[test]
fn a_repeat_brings_back_a_deleted_segment() {
    let folder = Folder::new();
    for part in [1..100, 100..200, 200..300] {
        folder.store_frames("arbitrate", "moldudp64", messages(part));
    }
    std::fs::remove_file(&folder.segments()[1]).unwrap();
    folder.store_frames("arbitrate", "moldudp64", messages(1..300));
    assert_eq!(numbers(&folder).0, (1..300).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow"]
fn a_killed_import_ends_with_its_repeat() {
    let folder = Folder::new();
    let day = |packets| (0..packets).map(|at| (at * 1000, frame(1, &mold::packet(1 + 30 * at as u64, 30, mold::body))));
    folder.capture("day", day(8000));
    folder.capture("b", day(1));
    let mut command =
        command_in(&folder.path(""), &Vec::from_iter("feed arbitrate - b --protocol moldudp64 --out s".split(' ')));
    let mut child = Process::start(command.stdin(Stdio::piped()));
    let mut input = child.input();
    let bytes = std::fs::read(folder.path("day")).unwrap();
    input.write_all(&bytes[..bytes.len() * 3 / 4]).unwrap();
    wait("a block", || Reader::open(&folder.path("s")).is_ok_and(|reader| reader.times().is_some()));
    child.kill();
    assert_eq!(folder.output("store verify s").status.code(), Some(3));
    folder.capture("short", day(10));
    assert!(text(&folder.output("feed arbitrate short --out s").stderr).contains("came further"));
    let mut child = Process::start(&mut command);
    child.input().write_all(&std::fs::read(folder.path("short")).unwrap()).unwrap();
    child.wait();
    assert_eq!(folder.output("store verify s").status.code(), Some(3));
    // The repeat need not reach the records of another import.
    folder.store_frames("arbitrate", "moldudp64", messages(240_001..240_011));
    // `day` begins with all of `b`.
    folder.printed("feed arbitrate day --out s");
    assert_eq!(folder.runs(), [(0, 240_010)]);
    folder.printed("store verify s");
}

#[test]
fn a_short_failed_import_ends_with_its_repeat() {
    for writer in WRITERS {
        let folder = Folder::new();
        folder.capture("a", messages(100..200));
        folder.output("feed arbitrate --side-a a absent --side-b a --protocol moldudp64 --out s");
        assert_eq!(folder.output("store verify s").status.code(), Some(3));
        folder.store_frames(writer, "moldudp64", messages(100..200));
        folder.printed("store verify s");
        assert_eq!(folder.runs(), [(0, 100)], "{writer}");
    }
}

#[test]
fn the_run_that_was_sent_last_continues() {
    for writer in WRITERS {
        let folder = Folder::new();
        for part in [300..400, 200..250, 400..450, 250..300, 100..500] {
            // The report shows the choice of the arbiter. In a live start, no comparison corrects it.
            folder.capture("a", messages(part));
            let report = folder.printed("feed arbitrate a a --protocol moldudp64 --out s --details");
            assert!(report.contains("lost 0 in 0 gaps"), "{report}");
        }
        let restart =
            (1..50).map(|at| (60 * SECOND + at as i64, frame(1, &mold::packet(at, 1, |at| mold::body(at + 7)))));
        folder.store_frames(writer, "moldudp64", messages(500..550).into_iter().chain(restart));
        assert_eq!((folder.runs(), folder.gaps()), (vec![(0, 250), (1, 100), (2, 100), (3, 49)], vec![]), "{writer}");
    }
}

/// Imports parts of a day whose numbering restarts after each 300 packets, then the whole day twice.
fn import_day_with_restarts(protocol: &str, parts: &[std::ops::Range<u32>]) {
    let (folder, mut sent) = (Folder::new(), BTreeSet::new());
    let packet = |at: u32| {
        let (number, at_ns) = (at % 300 + 1, i64::from(at / 300) * SECOND + i64::from(at) * 1_000_000);
        match protocol {
            "cme-mdp3" => cme(number, at_ns),
            _ => (at_ns, frame(1, &mold::packet(number.into(), 1, |_| mold::body(at.into())))),
        }
    };
    for part in parts.iter().cloned().chain([0..900, 0..900]) {
        folder.store_frames("arbitrate", protocol, part.clone().map(packet));
        sent.extend(part.clone());
        let mut expected: Vec<u64> = sent.iter().map(|at| u64::from(at % 300 + 1)).collect();
        expected.sort_unstable();
        assert!(numbers(&folder).0 == expected, "{protocol}, {part:?} of {parts:?}: {:?}", folder.runs());
    }
}

#[test]
fn a_hidden_restart_doubles_no_message() {
    import_day_with_restarts("cme-mdp3", &[0..100, 450..556]);
    import_day_with_restarts("moldudp64", &[20..150, 500..550]);
}

#[test]
#[ignore = "slow"]
fn random_overlapping_parts_give_each_message_once() {
    for seed in 0..6 {
        let mut random = rand_pcg::Pcg64Mcg::seed_from_u64(seed);
        let parts = [(); 5].map(|()| {
            let first = random.random_range(0..750_u32);
            first..first + random.random_range(20..150_u32)
        });
        import_day_with_restarts(["cme-mdp3", "moldudp64"][seed as usize % 2], &parts);
    }
}

#[test]
fn unplaced_packets_are_stored_once() {
    let day: Frames = (1..=20).map(|at| pitch(if at % 2 == 0 { 0 } else { at / 2 + 1 }, 1, at.into())).collect();
    let records = |folder: &Folder, store: &str| {
        Reader::open(&folder.path(store)).unwrap().streams().iter().map(|stream| stream.data_records).sum::<u64>()
    };
    for writer in WRITERS {
        let folder = Folder::new();
        for packets in [10, 20] {
            folder.store_frames(writer, "cboe-pitch", day[..packets].to_vec());
        }
        assert_eq!(records(&folder, "s"), 10 + 20, "{writer}");
        folder.capture("other", later(day.clone(), 5000));
        for words in ["other other --protocol cboe-pitch --out box", "s box --out both", "box s --out both"] {
            folder.printed(&format!("feed arbitrate {words}"));
        }
        assert_eq!(records(&folder, "both"), 10 + 20, "{writer}");
    }
}

#[test]
fn heartbeats_keep_a_run_open_for_the_next_part() {
    let folder = Folder::new();
    let beats = |seconds: std::ops::Range<i64>| seconds.map(|second| pitch(101, 0, second * SECOND));
    let first: Frames = (1..=100).map(|at| pitch(at, 1, at.into())).chain(beats(1..1200)).collect();
    let last = (101..=200).map(|at| pitch(at, 1, 2400 * SECOND + i64::from(at))).collect();
    for part in [first, beats(1200..2400).collect(), last, beats(1200..2400).collect()] {
        assert_eq!(folder.store_frames("arbitrate", "cboe-pitch", part), "");
    }
    assert_eq!(folder.runs(), [(0, 200)]);
}

#[test]
fn a_later_part_shows_a_step_of_its_clock() {
    for writer in WRITERS {
        let folder = Folder::new();
        folder.store_frames(writer, "moldudp64", messages(1..10));
        folder.store_frames(writer, "moldudp64", [messages(10..20), later(messages(20..30), -SECOND)].concat());
        let reader = Reader::open(&folder.path("s")).unwrap();
        assert_eq!(reader.segments()[1].summary.clock_epoch, 1, "{writer}");
    }
}
