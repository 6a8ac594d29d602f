//! A capture, a store and a server give the same repair: its limits, its clock, and long outages.

use std::net::TcpListener;
use std::ops::{Range, RangeInclusive};
use std::path::Path;

use serde_json::Value;
use sluice::internal::store::{RecordKind, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use super::from_a_server::cut_off_last;
use super::{HOUR_MS, MONDAY_S, Server, count_of, expect, import_payloads, messages};
use crate::support::command::{sluice_line, text};
use crate::support::mold;

const SECOND_MS: u64 = 1_000;
const NOON_MS: u64 = 12 * HOUR_MS;
const PER_PACKET: u64 = 5;

/// A packet of MITCH, which has neither a session id nor a send time. Packets count from 0, and `salt` tells days apart.
pub(super) fn mitch(nth: u64, salt: u8) -> Vec<u8> {
    let first = nth * PER_PACKET + 1;
    let bodies =
        (first..first + PER_PACKET).flat_map(|number| [11, b'D', salt].into_iter().chain(number.to_le_bytes()));
    let head = [8 + 11 * PER_PACKET as u8, 0, PER_PACKET as u8, 1];
    head.into_iter().chain((first as u32).to_le_bytes()).chain(bodies).collect()
}

/// Imports these packets of each channel. One comes each second from noon on, by a clock that is `ahead_ms(packet)` off.
fn import(
    folder: &Path,
    store: &str,
    channels: RangeInclusive<u8>,
    packets: &[Range<u64>],
    ahead_ms: impl Fn(u64) -> i64,
) {
    let all = packets.iter().cloned().flatten().flat_map(|nth| channels.clone().map(move |channel| (nth, channel)));
    let at_ms = |nth: u64| (NOON_MS + nth * SECOND_MS).saturating_add_signed(ahead_ms(nth));
    import_payloads(folder, store, "mitch", all.map(|(nth, channel)| (channel, at_ms(nth), mitch(nth, channel))));
}

/// Calls `test` with a new copy of the store `own`, for each way to name `other` as the source.
fn each_source(folder: &Path, test: impl Fn(&str, &str)) {
    let server = Server::start(&folder.join("other"), &[]);
    for (store, source) in [("a", "other.pcap"), ("b", "other"), ("c", &format!("http://{}", server.address()))] {
        assert!(
            std::process::Command::new("cp").args(["-r", "own", store]).current_dir(folder).status().unwrap().success()
        );
        test(store, source);
        std::fs::remove_dir_all(folder.join(store)).unwrap();
    }
}

/// The number and the capture time of each message, sorted.
fn timed(folder: &Path, store: &str) -> Vec<(u64, i64)> {
    let lines = text(&sluice_line(folder, &format!("store query {store} --format jsonl")).stdout);
    let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let messages = records.filter(|record| record["kind"] == "message");
    let mut timed =
        Vec::from_iter(messages.map(|it| (it["sequence"].as_u64().unwrap(), it["capture_ns"].as_i64().unwrap())));
    timed.sort_unstable();
    timed
}

pub(super) fn exported(folder: &Path, selection: &str) -> Vec<u8> {
    expect(folder, &format!("store export {selection} --out exported.pcap"), 0);
    let bytes = std::fs::read(folder.join("exported.pcap")).unwrap();
    std::fs::remove_file(folder.join("exported.pcap")).unwrap();
    bytes
}

/// Makes a store the only part of itself. Its repairs then wait in a temporary file, as those of a running store do.
fn into_part(folder: &Path, store: &str) {
    std::fs::rename(folder.join(store), folder.join("part-0")).unwrap();
    std::fs::create_dir(folder.join(store)).unwrap();
    std::fs::rename(folder.join("part-0"), folder.join(store).join("part-0")).unwrap();
}

#[test]
fn fills_get_the_clock_of_the_store() {
    // A drifted host, TAI, and New York's local time.
    for ahead_s in [5, 37, -5 * 3_600] {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        import(folder, "right", 1..=1, &[0..50, 50..100], |_| 0);
        import(folder, "own", 1..=1, &[10..40, 60..90], |_| 0);
        import(folder, "other", 1..=1, &[0..50, 50..100], |_| ahead_s * 1_000);
        each_source(folder, |store, source| {
            let printed = expect(folder, &format!("store repair {store} {source}"), 3);
            assert!(printed.contains(&format!("clock is {}.000 s", ahead_s.abs())), "{printed}");
            assert_eq!(timed(folder, store), timed(folder, "right"), "{printed}");
        });
    }
}

#[test]
fn fills_keep_their_times_unless_the_messages_around_them_agree_on_an_offset() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import(folder, "own", 1..=1, &[0..40, 60..100], |_| 0);
    import(folder, "other", 1..=1, &[0..50, 50..100], |nth| if nth < 50 { 2_000 } else { 4_000 });
    each_source(folder, |store, source| {
        let printed = expect(folder, &format!("store repair {store} {source}"), 3);
        assert!(printed.contains("disagree"), "{printed}");
        assert_eq!(timed(folder, store)[200..300], timed(folder, "other")[200..300]);
    });
}

#[test]
fn a_time_limits_the_repair_by_the_clock_of_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import(folder, "own", 1..=1, &[1_200..1_300, 1_310..1_400], |_| 0);
    import(folder, "other", 1..=1, &[0..1_500, 1_500..3_000], |_| 37_000);

    // Each time is proved by one packet beyond it. The gap lies in neither of them.
    import(folder, "morning", 1..=1, &[599..1_300, 1_310..1_400], |_| 0);
    import(folder, "evening", 1..=1, &[599..1_300, 1_310..1_802], |_| 0);
    each_source(folder, |store, source| {
        for (time, right) in [("12:10:00..12:21:00", "morning"), ("12:23:00..12:30:00", "evening")] {
            let repair = format!("store repair {store} {source} --time 2024-01-08T{time}");
            let printed = expect(folder, &repair, 0);
            assert!(timed(folder, store) == timed(folder, right), "{printed}");
            expect(folder, &repair, 0);
            assert!(timed(folder, store) == timed(folder, right), "a repeat adds nothing");
        }
    });
}

#[test]
fn a_weekly_run_is_repaired_from_the_first_day_of_the_store_on() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    std::fs::write(folder.join("site.toml"), "[feed.hours]\nzone = 'UTC'\nopen = ['Mon-Fri 02:00-22:00']").unwrap();
    let hourly =
        |hours: Range<u64>| hours.map(|hour| (1, hour * HOUR_MS + SECOND_MS, mold::packet(hour + 1, 1, mold::body)));
    import_payloads(folder, "own", "moldudp64", hourly(60..120));
    import_payloads(folder, "other", "moldudp64", hourly(0..120));

    each_source(folder, |store, source| {
        // The whole run lacks its first days.
        let (day, code) = if source.starts_with("http") { ("", 1) } else { ("--day 2024-01-10", 0) };
        for _ in 0..2 {
            let printed = expect(folder, &format!("store repair {store} {source} --hours site.toml {day}"), code);
            assert_eq!(timed(folder, store), timed(folder, "other")[45..], "{printed}");
            expect(folder, &format!("./{store} --hours site.toml --day 2024-01-10"), 0);
        }
    });
}

#[test]
fn the_other_line_repairs_each_of_its_days() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let line = |group: u8, packets: Range<u64>| {
        packets.map(move |nth| {
            (group, nth / 100 * 24 * HOUR_MS + nth % 100 * SECOND_MS, mitch(nth % 100, (nth / 100) as u8))
        })
    };
    import_payloads(folder, "other", "mitch", line(2, 0..300));
    for (store, source) in [("a", "other.pcap"), ("b", "other")] {
        import_payloads(folder, store, "mitch", line(1, 100..150).chain(line(1, 160..280)));
        expect(folder, &format!("store repair {store} {source}"), 3);
        assert_eq!(messages(folder, &format!("{store} --stream 239.1.1.1:30001")), messages(folder, "other"));
    }
}

#[test]
fn an_outage_of_all_channels_comes_in_one_answer_with_its_packets_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import(folder, "own", 1..=4, &[0..100, 1_100..1_200], |_| 0);
    import(folder, "other", 1..=5, &[0..600, 600..1_200], |_| 0);
    each_source(folder, |store, source| {
        let printed = expect(folder, &format!("store repair {store} {source} --time 2024-01-08"), 1);
        assert!(printed.contains("20000 messages stored"), "{printed}");
        for group in ["--stream 239.1.1.1:30001", "--stream 239.1.1.4:30001"] {
            assert!(exported(folder, &format!("{store} {group}")) == exported(folder, &format!("other {group}")));
        }
        // The coverage, two edges of each channel, and the outage.
        assert!(!source.starts_with("http") || count_of(&printed, "requests") == 1 + 8 + 1, "{printed}");
    });
}

#[test]
fn messages_that_a_step_of_the_clock_has_moved_come_by_number() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import(folder, "own", 1..=1, &[0..100, 1_100..1_200], |_| 0);
    import(folder, "other", 1..=1, &[0..600, 600..1_200], |nth| if (1_050..1_060).contains(&nth) { 70_000 } else { 0 });
    each_source(folder, |store, source| {
        expect(folder, &format!("store repair {store} {source} --time 2024-01-08"), 1);
        assert!(messages(folder, store) == messages(folder, "other"));
    });
}

#[test]
fn an_interrupted_repair_keeps_its_messages_and_the_next_one_continues_their_run() {
    for has_parts in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        import(folder, "own", 1..=1, &[0..100, 1_100..1_200], |_| 0);
        import(folder, "other", 1..=1, &[0..1_200, 1_200..2_400], |_| 0);
        if has_parts {
            into_part(folder, "own");
        }

        // The last of seven requests is for the lost evening.
        let server = Server::start(&folder.join("other"), &[]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let repair = |address: &str, code| expect(folder, &format!("store repair own http://{address}"), code);
        let proxy = listener.local_addr().unwrap().to_string();
        let address = server.address().to_owned();
        let passing = std::thread::spawn(move || cut_off_last(&listener, &address, 7));
        let printed = repair(&proxy, 4);
        passing.join().unwrap();
        assert!(printed.contains("The added messages stay") && printed.contains("Incomplete"), "{printed}");
        assert_eq!(timed(folder, "own")[..6_000], timed(folder, "other")[..6_000]);

        assert!(count_of(&repair(server.address(), 3), "messages of") < 6_000);
        assert!(exported(folder, "own --stream /r0") == exported(folder, "other"));
    }
}

#[test]
fn a_recorded_ring_is_repaired_and_its_lap_ends() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let packet = |number: u64| (1, number * SECOND_MS, mold::packet(number, 1, mold::body));
    import_payloads(folder, "other", "moldudp64", (1..=99).map(packet));
    import_payloads(folder, "lossy", "moldudp64", (1..=99).filter(|number| *number != 45).map(packet));

    // As `ring record` writes it: without groups, and with a gap and a note for the records that it has missed.
    let at_ns = |number: u64| (i64::from(MONDAY_S) + number as i64) * 1_000_000_000;
    let message = |number| RecordMeta::message(StreamId(0), Side::A, number, at_ns(number));
    let mut store = SyncStore::create(&folder.join("own"), SyncSettings::default()).unwrap();
    store.stream_begin_key(
        StreamId(0),
        &sluice::internal::store::Reader::open(&folder.join("other")).unwrap().streams()[0].key,
    );
    (1..40).for_each(|number| store.append(&message(number), &mold::body(number)).unwrap());
    store.append(&RecordMeta { kind: RecordKind::Gap, ..message(40) }, &49_u64.to_le_bytes()).unwrap();
    (50..=99).for_each(|number| store.append(&message(number), &mold::body(number)).unwrap());
    store.notes().lapped((at_ns(39), at_ns(50)));
    store.close().unwrap();

    each_source(folder, |store, source| {
        expect(folder, &format!("store repair {store} lossy --time 2024-01-08T00:00:10..00:01:30"), 1);
        expect(folder, &format!("store repair {store} {source} --time 2024-01-08T00:00:10..00:01:30"), 0);
        assert_eq!(messages(folder, store), messages(folder, "other"));
    });
}

#[test]
#[ignore = "slow"]
fn a_lost_morning_of_more_than_one_batch_becomes_one_run() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let mut body = vec![0; 60_000];
    for (name, first) in [("own", 15_001), ("other", 1_u64)] {
        let mut store = SyncStore::create(&folder.join(name), SyncSettings::default()).unwrap();
        store.stream_begin_key(StreamId(0), "cme-mdp3/r0");
        for number in first..=15_100 {
            body[..8].copy_from_slice(&number.to_le_bytes());
            let at_ns = (i64::from(MONDAY_S) + number as i64) * 1_000_000_000;
            store.append(&RecordMeta::message(StreamId(0), Side::A, number, at_ns), &body).unwrap();
        }
        store.close().unwrap();
    }
    into_part(folder, "own");

    let printed = expect(folder, "store repair own other --time 2024-01-08T00:00:01..04:11:00", 0);
    assert!(printed.contains("15000 messages stored"), "{printed}");
    let repaired = sluice::internal::store::Reader::open(&folder.join("own/part-0")).unwrap();
    assert_eq!(repaired.streams().len(), 1);
    // Only the second batch finds a gap.
    assert!(printed.contains("gaps of the store were filled"), "{printed}");
}

#[test]
fn a_capture_replaces_a_damaged_block_of_the_asked_time() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import(folder, "own", 1..=1, &[0..500, 500..1_000], |_| 0);
    let segment = sluice::internal::store::Reader::open(&folder.join("own")).unwrap().segments()[0].path.clone();
    let mut bytes = std::fs::read(&segment).unwrap();
    let body = &mitch(500, 1)[8..19];
    let at = bytes.windows(body.len()).position(|stored| stored == body).unwrap();
    bytes[at] ^= 1;
    std::fs::write(segment, bytes).unwrap();

    assert!(messages(folder, "own --partial").len() < 5_000);
    expect(folder, "store repair own own.pcap --time 2024-01-08", 1);
    assert_eq!(messages(folder, "own --partial").len(), 5_000);
}

#[test]
fn a_time_within_a_recorded_gap_is_proved_by_one_repair() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    // Tuesday's run begins with a gap from its first number.
    super::import_cboe(folder, "own", &[(24.0, 30.0)]);
    super::import_cboe(folder, "other", &[]);
    each_source(folder, |store, source| {
        expect(folder, &format!("store repair {store} {source} --time 2024-01-09T02:00..03:00"), 0);
    });
}

#[test]
fn the_loops_of_a_snapshot_group_are_not_fetched_again() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let loops = || (0..500).map(|nth| (1, NOON_MS + nth * SECOND_MS, mitch(nth % 10, (nth / 10) as u8)));
    import_payloads(folder, "own", "mitch", loops());
    import_payloads(folder, "other", "mitch", loops());
    let server = Server::start(&folder.join("other"), &[]);
    assert!(
        expect(folder, &format!("store repair own http://{}", server.address()), 3).contains("nothing was fetched")
    );
}
