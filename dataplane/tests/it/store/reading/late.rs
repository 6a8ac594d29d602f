//! A selected time has each message that was sent in it, also if `recover` or a slow side has brought it later.

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64;
use sluice::internal::store::read::catalog::Catalog;
use sluice::internal::store::{Answer, Codec, FLAG_LATE_FILL, QueryResult, RecordKind, Selection, StampSource};

use super::*;
use crate::support::command::{sluice_line, text};

const MILLISECOND: i64 = 1_000_000;
const CHANNELS: u16 = 3;
const MESSAGES: u64 = 400;

/// A message with the times between which it can have been sent, as far as the store shows.
struct Sent {
    channel: u16,
    sequence: u64,
    capture_ns: i64,
    /// `None` unless it came late.
    gap_ns: Option<(i64, i64)>,
}

/// Writes what the arbiter stores for channels with outages, and returns their messages. `recover` has side B in one channel.
fn write_outages(path: &Path, random: &mut Pcg64) -> Vec<Sent> {
    let (mut records, mut sent) = (Vec::new(), Vec::new());
    for channel in 0..CHANNELS {
        let time_of = |sequence: u64| BEGIN_NS + sequence as i64 * 100 * MILLISECOND + i64::from(channel);
        let message =
            |side, sequence, capture_ns| RecordMeta::message(StreamId(channel.into()), side, sequence, capture_ns);
        let (groups, recover) = match channel {
            0 => ("A=239.1.0.1:5000".to_string(), Side::B),
            _ => (format!("A=239.1.{channel}.1:5000 B=239.2.{channel}.1:5000"), Side(2)),
        };
        let begin = RecordMeta { kind: RecordKind::StreamBegin, ..message(Side::A, 1, time_of(1)) };
        records.push((time_of(1), begin, groups.into_bytes()));

        let mut next = 1;
        while next <= MESSAGES {
            let lost = if (2..MESSAGES - 30).contains(&next) && random.random_ratio(1, 25) {
                random.random_range(1..25)
            } else {
                0
            };
            let (after, after_ns) = (next + lost, time_of(next + lost));
            // Within `hold`, before the next message because a heartbeat has shown the gap, or as late fills.
            let (side, flags, came_ns) = match random.random_range(0..4) {
                0 if channel > 0 => (Side::B, 0, after_ns + 10 * MILLISECOND),
                0 | 1 => (recover, 0, after_ns + 10 * MILLISECOND),
                2 => (recover, 0, after_ns - 10 * MILLISECOND),
                _ => (recover, FLAG_LATE_FILL, after_ns + random.random_range(30..9_000) * MILLISECOND),
            };
            for sequence in next..after {
                records.push((came_ns, RecordMeta { flags, ..message(side, sequence, came_ns) }, vec![0; 200]));
                let gap_ns = Some((time_of(next - 1), after_ns));
                sent.push(Sent { channel, sequence, capture_ns: came_ns, gap_ns });
            }

            let held_until_ns = after_ns + if lost > 0 { 20 * MILLISECOND } else { 0 };
            if lost > 0 && flags == FLAG_LATE_FILL {
                let gap = RecordMeta { kind: RecordKind::Gap, ..message(Side::A, next, held_until_ns) };
                records.push((held_until_ns, gap, (after - 1).to_le_bytes().into()));
            }
            records.push((held_until_ns, message(Side::A, after, after_ns), vec![0; 200]));
            sent.push(Sent { channel, sequence: after, capture_ns: after_ns, gap_ns: None });
            next = after + 1;
        }
    }

    let codec = if random.random() { Codec::Zstd } else { Codec::None };
    let settings = SyncSettings { block_bytes: 8192, segment_bytes: 64 << 10, codec, ..SyncSettings::default() };
    let mut store = SyncStore::create(path, SyncSettings { stamp_source: StampSource::Software, ..settings }).unwrap();
    (0..CHANNELS).for_each(|id| store.stream_begin_key(StreamId(id.into()), &format!("moldudp64/CHANNEL-0{id}/r0")));
    records.sort_by_key(|(stored_ns, ..)| *stored_ns);
    records.iter().for_each(|(_, meta, body)| store.append(meta, body).unwrap());
    store.close().unwrap();
    sent
}

fn messages_of(answer: &mut Answer) -> Vec<(u16, u64)> {
    let keys = Vec::from_iter(answer.streams().iter().map(|stream| stream.key.clone()));
    let channel = |stream: usize| u16::from(keys[stream].as_bytes()["moldudp64/CHANNEL-0".len()] - b'0');
    let mut messages = Vec::new();
    while let Some(result) = answer.step().unwrap() {
        match result {
            QueryResult::Record(found) if found.header.kind.is_data() => {
                messages.push((channel(found.stream), found.header.sequence))
            }
            QueryResult::Record(_) => {}
            QueryResult::Damage(damage) => panic!("{damage}"),
        }
    }
    messages.sort_unstable();
    messages
}

#[test]
fn a_time_has_the_late_messages_of_each_gap_that_it_overlaps_and_no_others() {
    for seed in 0..6 {
        let (folder, mut random) = (tempfile::tempdir().unwrap(), Pcg64::seed_from_u64(seed));
        let store = folder.path().join("s");
        let sent = write_outages(&store, &mut random);
        let (catalog, mut kept) = (Catalog::new(&store), Answer::open(&store, &Selection::default()).unwrap());

        for nth in 0..60 {
            // The edges lie between the times of the packets.
            let from_ns = BEGIN_NS + random.random_range(2..340) * 100 * MILLISECOND + 50 * MILLISECOND;
            let to_ns = from_ns + random.random_range(0..50) * 100 * MILLISECOND + 1;
            let is_selected = |sent: &&Sent| {
                let overlaps = sent.gap_ns.is_some_and(|gap_ns| gap_ns.0 <= to_ns && from_ns <= gap_ns.1);
                overlaps || (from_ns..=to_ns).contains(&sent.capture_ns)
            };
            let expected =
                BTreeSet::from_iter(sent.iter().filter(is_selected).map(|sent| (sent.channel, sent.sequence)));
            let (expected, selection) = (Vec::from_iter(expected), Selection::between(from_ns, to_ns));
            let case = format!("seed {seed}, --time {from_ns}ns..{to_ns}ns");

            kept.select(&selection).unwrap();
            assert_eq!(messages_of(&mut kept), expected, "{case}");
            assert_eq!(messages_of(&mut Answer::open(&store, &selection).unwrap()), expected, "{case}");
            let mut ordered = Answer::open_in(&catalog, &selection, true).unwrap();
            ordered.order_by_numbers().unwrap();
            assert_eq!(messages_of(&mut ordered), expected, "{case}");

            if nth % 6 == 0 {
                let play = format!(
                    "ring play s ring --flat-out --readers=0 --capacity=4096 --arena=1MiB --time {from_ns}ns..{to_ns}ns"
                );
                let played = sluice_line(folder.path(), &play);
                let is_sent_within =
                    |sent: &&Sent| is_selected(sent) && sent.gap_ns.is_none_or(|gap_ns| from_ns <= gap_ns.1);
                let count = text(&played.stdout).split(' ').nth(1).and_then(|count| count.parse().ok()).unwrap_or(0);
                assert!(
                    count >= sent.iter().filter(is_sent_within).count(),
                    "{case}: {count}: {}",
                    text(&played.stderr)
                );
                assert!(played.status.success() || expected.is_empty(), "{case}: {}", text(&played.stderr));
            }
        }
    }
}

#[test]
fn a_slow_side_and_a_repair_leave_no_hole_in_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let run = |line: &str| {
        let output = sluice_line(folder.path(), line);
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    let sequences = |store: &str, time: &str| {
        let rows = run(&format!("store query {store} --time 2024-03-15T{time}"));
        let messages = rows.lines().filter(|row| row.contains(",message,"));
        BTreeSet::from_iter(messages.map(|row| row.split(',').nth(5).unwrap().parse::<u64>().unwrap()))
    };
    run("feed generate --protocol tops --messages 20k --out day.pcapng");
    run("feed split day.pcapng --out . --silence-a 12s..18s --delay-b 7s");
    run("feed arbitrate a.pcap b.pcap --out held");
    run("feed arbitrate a.pcap b.pcap --hold 50ms --out filled");
    run("feed arbitrate a.pcap --out repaired");
    run("store repair repaired day.pcapng");

    for time in ["13:29:59..13:30:05", "13:30:03..13:30:07", "13:29:59..13:30:09"] {
        let sent = sequences("day.pcapng", time);
        assert!(sequences("held", time).is_superset(&sent), "{time}");
        assert!(sequences("filled", time).is_superset(&sent), "{time}");
        assert_eq!(sequences("repaired", time), sent, "{time}");
    }
}

/// The sequences of the messages that a query prints, and its exit code.
fn queried(folder: &Path, selection: &str) -> (Vec<u64>, Option<i32>) {
    let output = sluice_line(folder, &format!("store query {selection}"));
    let rows = text(&output.stdout);
    let messages = rows.lines().filter(|row| row.contains(",message,"));
    let mut sequences = Vec::from_iter(messages.map(|row| row.split(',').nth(5).unwrap().parse::<u64>().unwrap()));
    sequences.sort_unstable();
    (sequences, output.status.code())
}

/// Message N is sent at second N. `recover` fetches 11 to 20 after 21 has come, and they begin a new segment.
fn write_recovered(path: &Path) {
    let capture_ns = |sequence| {
        BEGIN_NS + if (11..=20).contains(&sequence) { 21_010 } else { sequence as i64 * 1_000 } * MILLISECOND
    };
    for sequences in [1..=10, 11..=30] {
        let settings = SyncSettings { stamp_source: StampSource::Software, ..SyncSettings::default() };
        let mut store = SyncStore::create(path, settings).unwrap();
        store.stream_begin_key(StreamId(0), "moldudp64/2024031501/r0");
        for sequence in sequences {
            store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, capture_ns(sequence)), b"tick").unwrap();
        }
        store.close().unwrap();
    }
}

const IN_THE_OUTAGE: &str = "--time 2024-03-15T13:30:09..13:30:15";

#[test]
fn a_lost_segment_fails_the_time_in_which_its_late_messages_were_sent() {
    let folder = tempfile::tempdir().unwrap();
    write_recovered(&folder.path().join("s"));
    assert_eq!(queried(folder.path(), &format!("s {IN_THE_OUTAGE}")), (Vec::from_iter(9..=20), Some(0)));

    fs::remove_file(&sealed(&folder.path().join("s"))[1]).unwrap();
    assert_eq!(queried(folder.path(), &format!("s {IN_THE_OUTAGE}")), (vec![9, 10], Some(3)));
    assert_eq!(sluice_line(folder.path(), &format!("./s {IN_THE_OUTAGE}")).status.code(), Some(1));
}

#[test]
fn a_restore_of_a_time_fetches_its_late_messages() {
    let folder = tempfile::tempdir().unwrap();
    write_recovered(&folder.path().join("s"));
    let restored = sluice_line(folder.path(), &format!("store restore s {IN_THE_OUTAGE} --out copy"));
    assert!(restored.status.success(), "{restored:?}");
    assert_eq!(queried(folder.path(), &format!("copy {IN_THE_OUTAGE}")), (Vec::from_iter(9..=20), Some(0)));
}

#[test]
fn messages_stay_late_when_a_repair_copies_them() {
    for next in [21, 26] {
        let folder = tempfile::tempdir().unwrap();
        write_recovered(&folder.path().join("peer"));
        let mut store = SyncStore::create(&folder.path().join("s"), SyncSettings::default()).unwrap();
        store.stream_begin_key(StreamId(0), "moldudp64/2024031501/r0");
        let message = |sequence| {
            RecordMeta::message(StreamId(0), Side::A, sequence, BEGIN_NS + sequence as i64 * 1_000 * MILLISECOND)
        };
        (1..=5).for_each(|sequence| store.append(&message(sequence), b"tick").unwrap());
        let gap = RecordMeta { kind: RecordKind::Gap, sequence: 6, ..message(next) };
        store.append(&gap, &(next - 1).to_le_bytes()).unwrap();
        (next..=30).for_each(|sequence| store.append(&message(sequence), b"tick").unwrap());
        store.close().unwrap();

        sluice_line(folder.path(), "store repair s peer");
        assert_eq!(queried(folder.path(), &format!("s {IN_THE_OUTAGE}")), (Vec::from_iter(9..=20), Some(0)), "{next}");
        assert_eq!(
            queried(folder.path(), "s --time 2024-03-15T13:30:06..13:30:08"),
            (vec![6, 7, 8], Some(0)),
            "{next}"
        );
    }
}

/// A heartbeat has shown the gap, so the answer of `recover` comes before the next message, and only its side shows that it is late.
#[test]
fn a_repair_keeps_the_side_of_recover_also_over_http() {
    for is_over_http in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        for name in ["peer", "s"] {
            let settings = SyncSettings { stamp_source: StampSource::Software, ..SyncSettings::default() };
            let mut store = SyncStore::create(&folder.path().join(name), settings).unwrap();
            store.stream_begin_key(StreamId(0), "moldudp64/2024031501/r0");
            let record = |side, sequence, second: i64| {
                RecordMeta::message(StreamId(0), side, sequence, BEGIN_NS + second * 1_000 * MILLISECOND)
            };
            let begin = RecordMeta { kind: RecordKind::StreamBegin, ..record(Side::A, 1, 1) };
            store.append(&begin, b"A=239.1.0.1:5000").unwrap();
            for sequence in 1..=30 {
                match (sequence, name) {
                    (11..=20, "peer") => store.append(&record(Side::B, sequence, 20), b"tick").unwrap(),
                    (11, _) => store
                        .append(&RecordMeta { kind: RecordKind::Gap, ..record(Side::A, 11, 20) }, &20_u64.to_le_bytes())
                        .unwrap(),
                    (12..=20, _) => {}
                    _ => store.append(&record(Side::A, sequence, sequence as i64), b"tick").unwrap(),
                }
            }
            store.close().unwrap();
        }

        let server = crate::store::serve::Server::start(&folder.path().join("peer"), &[]);
        sluice_line(folder.path(), &format!("store repair s {}", if is_over_http { &server.url } else { "peer" }));
        assert_eq!(
            queried(folder.path(), &format!("s {IN_THE_OUTAGE}")),
            (Vec::from_iter(9..=20), Some(0)),
            "{is_over_http}"
        );
    }
}
