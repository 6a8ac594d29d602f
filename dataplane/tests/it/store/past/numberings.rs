//! The order of runs and the place of a cursor, where clocks, damage or a crash mislead. `accounting --backtests` has the usual cases.

use serde_json::json;
use sluice::internal::history::answer::RequestServer;
use sluice::internal::store::{Answer, QueryResult, Selection, StampSource};

use super::repaired::{SECOND_RUN, add, repaired};
use super::*;

const HOUR_NS: i64 = DAY_NS / 24;

/// The order of an export, and the warnings.
fn exported(site: &Site, selection: &Selection) -> (String, String) {
    let mut answer = Answer::open(&site.store, selection).expect("opens");
    answer.order_by_numbers().expect("readable");

    let mut ranges = Ranges::default();
    while let Some(result) = answer.step().expect("readable") {
        match result {
            QueryResult::Record(found) if found.header.kind == RecordKind::Message => {
                ranges.add(found.header.sequence, None, 0)
            }
            QueryResult::Record(_) => {}
            QueryResult::Damage(damage) => assert!(damage.is_of_verdict(), "{damage}"),
        }
    }
    (ranges.text(), answer.warnings().concat())
}

fn numbers(stream: Option<&str>, first: u64, last: u64) -> Selection {
    let mut selection = Selection::default();
    selection.stream = stream.map(String::from);
    selection.sequence = Some((first, last));
    selection
}

#[test]
fn a_clock_that_was_set_back_reorders_no_live_runs() {
    let set_back = Stream { start_ns: START_NS - HOUR_NS, ..SECOND_RUN };
    let site = repaired(&[(FIRST_DAY, 50..=59), (set_back, 1..=9)], &[], true, "");

    assert_eq!(exported(&site, &Selection::default()).0, "50..59 1..9");
    // The verdict goes by the times, so it misses the numbers between the two runs.
    site.expect(NO_RING, &["--from", "oldest"], 3, "? 50..59 1..9");
    assert!(Answer::open(&site.store, &numbers(None, 1, 59)).is_err());
}

#[test]
fn numbers_select_all_runs_of_a_numbering_and_one_run_warns_of_the_others() {
    for part in ["", "part-0"] {
        let site = repaired(&[(FIRST_DAY, 4..=9)], &[(SECOND_RUN, 1..=3)], false, part);
        assert_eq!(exported(&site, &numbers(None, 2, 5)), ("2..5".into(), String::new()));
        assert_eq!(exported(&site, &Selection::of_stream("SESSION001")).0, "1..9");
        site.expect(NO_RING, &["--from", "2"], 0, "2..9");
        site.expect(NO_RING, &["--from", "5"], 0, "5..9");

        let (ranges, warnings) = exported(&site, &numbers(Some("/r0"), 2, 5));
        assert_eq!(ranges, "4..5");
        assert!(warnings.contains("SESSION001/r1 has messages 2 to 3"), "{warnings}");
    }
}

#[test]
fn missing_numbers_between_two_days_without_a_session_id_join_no_selection() {
    let monday = Stream { key: "cboe-pitch/1/r0", ..FIRST_DAY };
    let tuesday = Stream { key: "cboe-pitch/1/r1", ..SECOND_DAY };
    let site = repaired(&[(monday, 1..=3), (tuesday, 7..=9)], &[], true, "");

    assert!(Answer::open(&site.store, &numbers(None, 2, 8)).is_err());
}

#[test]
fn a_running_server_answers_from_today_after_yesterday_is_repaired() {
    let site = Site::new();
    let capture = add(site.segment(FIRST_DAY), &[(FIRST_DAY, 1..=9)], StampSource::Software).flush();
    let mut server = RequestServer::open(&site.store, "").expect("opens");
    let mut ask = |sequence: u64| {
        let mut packet = Vec::new();
        server.answer(&[&b"SESSION001"[..], &sequence.to_be_bytes(), &[0, 1]].concat(), &mut packet).expect("readable");
        packet
    };
    assert!(ask(5).ends_with(&FIRST_DAY.body(5)));

    let yesterday = Stream { start_ns: START_NS - DAY_NS, content: 1, ..SECOND_RUN };
    let capture = add(capture, &[(yesterday, 1..=20)], StampSource::File);
    let _capture = add(capture, &[(FIRST_DAY, 10..=12)], StampSource::Software).flush();
    crate::support::wait::wait("the server has read the store again", || !ask(12).is_empty());
    assert!(ask(5).ends_with(&FIRST_DAY.body(5)));
    assert!(ask(15).is_empty());
}

/// The reader has had 1 to 5 of its stream, and all of two others. The crash has taken 4 and 5, and the end of the second other one.
#[test]
fn a_cursor_that_is_ahead_of_the_store_skips_and_repeats_nothing() {
    let ended = Stream { key: "moldudp64/ENDED/r0", start_ns: START_NS - 101_000_000, content: 0 };
    let cut = Stream { key: "moldudp64/CUT/r0", start_ns: START_NS - 200_000_000, content: 0 };

    for (set_back_ns, source_ns) in [(0, Some(0)), (0, Some(700)), (HOUR_NS, Some(700)), (HOUR_NS, None)] {
        let site = repaired(&[(ended, 101..=102), (cut, 201..=202), (FIRST_DAY, 1..=3)], &[], true, "");
        let restarted = Stream { start_ns: START_NS - set_back_ns, ..SECOND_RUN };
        add(site.segment(FIRST_DAY), &[(restarted, 8..=9)], StampSource::Software).close();
        if let Some(source_ns) = source_ns {
            site.repair("", &[(cut, 203..=204), (Stream { start_ns: START_NS + source_ns, ..FIRST_DAY }, 4..=7)]);
        }

        let streams = json!([{ "key": MONDAY, "next": 6 }]);
        let ended = json!([{ "key": ended.key, "next": 103 }, { "key": cut.key, "next": 205 }]);
        let last_ns = FIRST_DAY.time(5);
        let cursor = json!({
            "version": 1, "stream": MONDAY, "sequence": 5, "capture_ns": last_ns, "streams": streams, "ended": ended,
        });
        std::fs::write(&site.cursor, cursor.to_string()).expect("written");

        site.expect(NO_RING, &["--cursor", &site.cursor], 0, if source_ns.is_some() { "6..9" } else { "8..9" });
        site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");
        let saved: Value = serde_json::from_slice(&std::fs::read(&site.cursor).expect("there")).expect("JSON");
        assert_eq!(saved["version"], 1);
    }
}

#[test]
fn an_open_reader_warns_if_the_feed_returns_in_a_new_run_without_its_beginning() {
    for (first, warns) in [(30, true), (21, false), (1, false)] {
        let (site, ring) = (repaired(&[(FIRST_DAY, 1..=9)], &[], true, ""), Shm::new("past-new-run"));
        let mut publisher = FIRST_DAY.publish(&ring, 1..=20);
        let mut reader = site.open(ring.path(), Begin::Oldest, Save::OnRequest).expect("opens");
        assert_eq!(Ranges::read(&mut reader, 20), "1..20");

        let later = Stream { start_ns: START_NS + HOUR_NS, ..SECOND_RUN };
        let (session, run) = parse_key(later.key).expect("a key");
        publisher.stream_end(StreamId(0), FIRST_DAY.time(20));
        publisher.stream_begin(StreamId(0), &session, run, first, later.time(first));
        later.publish_more(&mut publisher, first..=40);

        assert_eq!(Ranges::read(&mut reader, 40), format!("{first}..40"));
        let warnings = reader.reader().store_warnings().concat();
        assert_eq!(warnings.contains(&format!("r1 begins with message {first}")), warns, "{warnings}");
    }
}

#[test]
fn a_short_morning_from_a_fast_clock_comes_first() {
    let fast = Stream { start_ns: START_NS + 5_000_000, ..SECOND_RUN };
    let site = repaired(&[(FIRST_DAY, 4..=60)], &[(fast, 1..=3)], false, "");

    assert_eq!(exported(&site, &Selection::default()).0, "1..60");
    site.expect(NO_RING, &["--from", "2"], 0, "2..60");
}

#[test]
fn a_cursor_behind_a_repaired_morning_and_evening_gets_no_gap_between_them() {
    let tuesday = Stream { key: SECOND_RUN.key, ..SECOND_DAY };
    let site = repaired(&[(FIRST_DAY, 4..=6), (tuesday, 1..=5)], &[], true, "");
    site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--count", "8"], 0, "4..6 1..2");

    site.repair("", &[(FIRST_DAY, 1..=3), (FIRST_DAY, 7..=9)]);
    let errors = site.expect(NO_RING, &["--cursor", &site.cursor], 3, "7..9 3..5");
    assert!(errors.contains("has missed") && errors.contains("1 to 3"), "{errors}");
}

#[test]
#[ignore = "slow"]
fn an_open_reader_warns_of_a_lost_evening_when_the_next_day_begins() {
    let (site, ring) = (Site::new(), Shm::new("past-lost-evening"));
    let day = |stream: Stream| {
        let mut segment = site.segment(stream);
        segment.store.notes().mark(stream.key, Default::default());
        segment.record(RecordKind::StreamBegin, 0, (1, 1), b"A=239.1.1.1:30001").messages(1..=9).close();
    };
    day(FIRST_DAY);
    let mut publisher = FIRST_DAY.publish(&ring, 1..=9);
    let mut reader = site.open(ring.path(), Begin::Oldest, Save::OnRequest).expect("opens");
    assert_eq!(Ranges::read(&mut reader, 9), "1..9");
    assert_eq!(reader.reader().store_warnings(), [""; 0]);

    day(SECOND_DAY);
    let (session, run) = parse_key(TUESDAY).expect("a key");
    publisher.stream_end(StreamId(0), FIRST_DAY.time(9));
    publisher.stream_begin(StreamId(0), &session, run, 1, SECOND_DAY.time(1));
    SECOND_DAY.publish_more(&mut publisher, 1..=9);

    crate::support::wait::wait("the warning comes", || {
        reader.recv(Wait::default(), Duration::from_millis(20)).expect("readable");
        reader.reader().store_warnings().concat().contains(MONDAY)
    });
}

/// The capture has lost a whole run of the session, and the beginning of the next one. The first fits into the second's gap.
#[test]
#[ignore = "slow"]
fn a_lost_run_of_iex_is_not_stored_in_the_first_gap_of_the_next_one() {
    let Some(data) = crate::support::data() else { return };
    let whole = data.join("iex/DEEP10.first-7884.pcap.gz");
    let mut bytes = Vec::new();
    std::io::copy(&mut flate2::read::GzDecoder::new(std::fs::File::open(&whole).expect("there")), &mut bytes)
        .expect("read");
    let skip = |at: usize, _| at + 16 + u32::from_le_bytes(bytes[at + 8..at + 12].try_into().expect("4")) as usize;
    bytes.drain((0..5_244).fold(24, skip)..(0..6_500).fold(24, skip));

    let whole = whole.to_str().expect("text");
    let [expected, by_repair, by_import] = [(); 3].map(|()| Site::new());
    let lossy = format!("{}/lossy.pcap", expected.folder.path().display());
    std::fs::write(&lossy, bytes).expect("written");
    for (site, file) in [(&expected, whole), (&by_repair, &lossy), (&by_import, &lossy), (&by_import, whole)] {
        assert!(sluice(&["feed", "arbitrate", file, "--out", site.path()]).status.success());
    }
    assert_eq!(sluice(&["store", "repair", by_repair.path(), whole]).status.code(), Some(1), "it is a part of a day");

    let [expected, by_repair, by_import] =
        [expected, by_repair, by_import].map(|site| exported(&site, &Selection::default()).0);
    assert!(by_repair == expected && by_import == expected, "{expected}: {by_repair:.200}; {by_import:.200}");
}
