//! A store or a cursor of another feed is refused. Those of another day are not.

use super::*;

/// Other feeds at the same time: another protocol, another session, and other messages under the same key.
const OTHERS: [Stream; 3] =
    [Stream { key: IEX, ..FIRST_DAY }, Stream { key: TUESDAY, ..FIRST_DAY }, Stream { content: 1, ..FIRST_DAY }];

#[test]
fn a_store_of_another_feed_is_refused() {
    let ring = Shm::new("past-foreign");
    let _ring = FIRST_DAY.publish(&ring, 1..=1_000);
    for other in OTHERS {
        let site = Site::new();
        site.segment(other).messages(1..=1_000).close();
        for from in ["oldest", "latest"] {
            let errors = site.expect(ring.text(), &["--from", from], 2, "");
            assert!(errors.contains("is of another feed"), "{errors}");
        }
    }
}

#[test]
fn a_store_with_another_channel_under_one_key_is_refused() {
    let (site, ring) = (Site::with_segments(1), Shm::new("past-other-keys"));
    let second = Stream { key: "moldudp64/SESSION001/g2/r0", ..FIRST_DAY };
    site.segment(Stream { content: 1, ..second }).messages(1..=100).close();
    let (mut publisher, (session, run)) = (FIRST_DAY.publish(&ring, 1..=50), parse_key(second.key).expect("a key"));
    let (stream, side, clock, capture_ns) = (StreamId(1), Side::A, CaptureClock::Recorder, second.time(50));
    publisher.stream_begin(stream, &session, run, 50, capture_ns);
    let body = &second.body(50);
    publisher.message(&PublishedMessage { stream, side, sequence: 50, capture_ns, clock, send_ns: None, body });
    publisher.turn(51);
    let errors = site.expect(ring.text(), &["--from", "oldest"], 2, "");
    assert!(errors.contains("has another message 50 in moldudp64/SESSION001/g2/r0"), "{errors}");
}

#[test]
fn a_store_that_several_feeds_write_gets_time_for_the_first_flush() {
    let (site, ring) = (Site::new(), Shm::new("past-shared"));
    let _ring = FIRST_DAY.publish(&ring, 1..=1_000);
    let mut writer = site.segment(OTHERS[0]).messages(1..=5).flush();
    let mut reader = site.open(&ring, Begin::Oldest, Save::OnRequest).expect("opens");
    is_waiting(&mut reader);
    assert!(reader.reader().is_behind());
    writer.store.stream_begin_key(StreamId(0), MONDAY);
    let _writer = Segment { stream: FIRST_DAY, ..writer }.messages(1..=1_000).flush();
    assert_eq!(Ranges::read(&mut reader, 1_000), "1..1000");
}

#[test]
#[ignore = "slow"]
fn a_growing_store_is_refused_when_it_has_passed_the_ring_without_its_stream() {
    let (site, ring) = (Site::new(), Shm::new("past-growing"));
    let _ring = FIRST_DAY.publish(&ring, 1..=1_000);
    let writer = site.segment(OTHERS[1]).messages(1..=5).flush();
    let mut reader = site.open(&ring, Begin::Oldest, Save::OnRequest).expect("it can be an earlier session");
    assert_eq!(Ranges::read(&mut reader, 5), "1..5");
    let _writer = writer.gap(6, 20_000).flush();
    let error = (0..3).find_map(|_| reader.recv(Wait::default(), BOUND).err()).expect("an error");
    assert!(error.to_string().contains("is of another feed"), "{error}");
}

#[test]
fn a_cursor_of_another_feed_is_refused() {
    let (site, ring) = (Site::with_segments(3), Shm::new("past-cursor"));
    let _ring = FIRST_DAY.publish(&ring, 1..=300);
    for other in OTHERS {
        let theirs = Site::new();
        theirs.segment(other).messages(1..=50).close();
        theirs.expect(NO_RING, &["--from", "oldest", "--cursor", &theirs.cursor], 0, "1..50");
        let saved = std::fs::read(&theirs.cursor).expect("a cursor");
        for ring in [ring.text(), NO_RING] {
            let errors = site.expect(ring, &["--cursor", &theirs.cursor], 2, "");
            assert!(errors.contains("the cursor is of another feed"), "{errors}");
        }
        assert_eq!(std::fs::read(&theirs.cursor).expect("a cursor"), saved);
    }
}

#[test]
fn a_cursor_of_an_earlier_numbering_is_refused() {
    let (yesterday, today) = (Site::with_segments(3), Site::new());
    yesterday.expect(NO_RING, &["--from", "oldest", "--cursor", &today.cursor], 0, "1..300");
    today.segment(Stream { key: MONDAY, ..SECOND_DAY }).messages(1..=50).close();
    today.expect(NO_RING, &["--cursor", &today.cursor], 2, "");
}

#[test]
fn the_second_day_is_no_other_feed() {
    let (site, ring) = (Site::with_segments(1), Shm::new("past-second-day"));
    site.expect(NO_RING, &["--from", "oldest", "--count", "60", "--cursor", &site.cursor], 0, "1..60");
    let mut publisher = SECOND_DAY.publish(&ring, 1..=20);
    let next_day = Site::new();
    std::fs::copy(&site.cursor, &next_day.cursor).expect("copied");
    next_day.segment(SECOND_DAY).messages(1..=10).close();
    next_day.expect(ring.text(), &["--cursor", &next_day.cursor], 0, "1..20");
    site.expect(ring.text(), &["--cursor", &site.cursor], 0, "61..100 1..20");
    // This store cannot give the beginning of the second day.
    SECOND_DAY.publish_more(&mut publisher, 21..=1_000);
    let (code, printed, _) = site.tail(ring.text(), &["--from", "oldest"]);
    assert!(code == 3 && printed.starts_with("1..100 lost 1..") && printed.ends_with("..1000"), "{printed}");
}
