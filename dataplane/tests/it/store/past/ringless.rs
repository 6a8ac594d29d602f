//! The past without a ring, late fills in their place, and the arguments that select the beginning.

use sluice::internal::ring::ConsumerSettings;

use super::*;
use crate::support::Process;

#[test]
fn the_past_is_read_without_a_ring() {
    let site = Site::with_segments(3);
    let errors = site.expect(NO_RING, &["--from", "oldest"], 0, "1..300");
    assert!(errors.contains("reading only the store"), "{errors}");
    site.expect(NO_RING, &[], 0, "300..300");
    site.expect(NO_RING, &["--from", "2_50"], 0, "250..300");
    site.expect(NO_RING, &["--from", "2024-03-15T13:30:00.290Z"], 0, "290..300");
    site.expect(NO_RING, &["--from", "oldest", "--count", "120", "--cursor", &site.cursor], 0, "1..120");
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "121..300");
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");
    // A capture that publishes no ring.
    let _writer = site.segment(FIRST_DAY).messages(301..=310).flush();
    let mut reader = site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
    assert_eq!(Ranges::read(&mut reader, 0), "301..310");
    is_waiting(&mut reader);
}

#[test]
fn a_reader_that_follows_reads_the_store_and_waits_for_the_ring() {
    let (site, ring) = (Site::with_segments(2), Shm::new("past-later"));
    let follows = ConsumerSettings { follow: true, ..ConsumerSettings::default() };
    let settings = HistorySettings { ring: follows, ..HistorySettings::default() };
    let mut reader =
        CursorReader::open(&ring, &site.store, &Begin::Oldest, settings, None, Save::OnRequest).expect("opens");
    assert_eq!(Ranges::read(&mut reader, 200), "1..200");
    is_waiting(&mut reader);
    let _ring = SECOND_DAY.publish(&ring, 1..=50);
    assert_eq!(Ranges::read(&mut reader, 50), "1..50");
}

#[test]
fn tail_waits_for_its_store() {
    let site = Site::new();
    let mut tail =
        Process::sluice(&["ring", "tail", NO_RING, "--store", site.path(), "--follow", "--json", "--count", "5"]);
    tail.logs("to make the store");
    site.segment(FIRST_DAY).messages(1..=9).close();
    assert_eq!((tail.wait().code(), Ranges::of_lines(&tail.printed()).as_str()), (Some(0), "1..5"));
}

#[test]
fn a_protocol_of_the_configuration_is_read_too() {
    let site = Site::new();
    site.segment(Stream { key: "house-feed/7/r0", ..FIRST_DAY }).messages(1..=9).close();
    site.expect(NO_RING, &["--from", "oldest"], 0, "1..9");
}

#[test]
fn late_fills_take_the_place_of_their_gap() {
    let (site, ring) = (Site::new(), Shm::new("past-fills"));
    site.segment(FIRST_DAY)
        .messages(1..=10)
        .gap(11, 20)
        .messages(21..=30)
        .late(20, 30)
        .late(12, 30)
        .late(13, 30)
        .close();
    let all = "1..10 gap 11..11 12..13 gap 14..19 20..30";
    site.expect(NO_RING, &["--from", "oldest"], 3, all);
    site.expect(NO_RING, &["--from", "13"], 3, "13..13 gap 14..19 20..30");
    // A cursor can stand inside the gap.
    site.expect(
        NO_RING,
        &["--from", "oldest", "--count", "12", "--cursor", &site.cursor],
        3,
        "1..10 gap 11..11 12..12",
    );
    site.expect(NO_RING, &["--cursor", &site.cursor], 3, "13..13 gap 14..19 20..30");
    // These fills were sent before the time, although they came within it.
    site.expect(NO_RING, &["--from", "2024-03-15T13:30:00.025Z"], 0, "25..30");
    // The ring has only the gap.
    let mut publisher = FIRST_DAY.publish(&ring, 1..=10);
    publisher.gap(StreamId(0), 11, 20, FIRST_DAY.time(20));
    FIRST_DAY.publish_more(&mut publisher, 21..=30);
    site.expect(ring.text(), &["--from", "oldest"], 3, all);
}

#[test]
fn late_fills_that_come_after_their_gap_was_printed_are_counted() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=10).gap(11, 12).messages(13..=15).close();
    let args =
        ["ring", "tail", NO_RING, "--store", site.path(), "--follow", "--from", "oldest", "--json", "--count", "15"];
    let mut tail = Process::sluice(&args);
    tail.until("the gap is printed", |tail| Ranges::of_lines(&tail.printed()).ends_with("13..15").then_some(()));
    site.segment(FIRST_DAY).late(11, 15).messages(16..=16).close();
    assert_eq!(tail.wait().code(), Some(3));
    assert!(tail.log().contains("1 late fill stored after the gap was printed"));
}

#[test]
fn doubtful_arguments_get_a_warning_or_a_refusal() {
    let site = Site::with_segments(1);
    let warns = |more: &[&str], part: &str| {
        let (_, _, errors) = site.tail(NO_RING, more);
        assert!(errors.contains(part), "{more:?}: {errors}");
    };
    warns(&["--from", "oldest", "--stream", "nope"], &format!("contains \"nope\" yet: the feed has {MONDAY}"));
    warns(&["--from", "1710509400"], "is a sequence number: for the time, write 2024-03-15T13:30:00");
    warns(&["--from", "500"], "has no message 500 yet: the store has 1 to 100");
    warns(&["--from", "2024-03-15..2024-03-16"], "uses only the beginning");
    site.expect(NO_RING, &["--from", "1710509400s"], 0, "1..100");
    site.segment(Stream { key: "moldudp64/SESSION001/r1", ..SECOND_DAY }).messages(1..=5).close();
    site.segment(Stream { key: "moldudp64/SESSION001/r10", content: 1, ..SECOND_DAY }).messages(1..=7).close();
    site.expect(NO_RING, &["--from", "3"], 2, "");
    site.expect(NO_RING, &["--from", "3", "--stream", "moldudp64/SESSION001/r1"], 0, "3..5");
    site.segment(Stream { key: IEX, ..SECOND_DAY }).messages(1..=2).close();
    assert!(site.expect(NO_RING, &["--from", "oldest"], 2, "").contains("several feeds"));
    site.expect(NO_RING, &["--from", "oldest", "--stream", "iex-tp"], 0, "1..2");
}
