//! A repair stores older messages behind newer ones. The history reader and a replay return them in their place.

use sluice::internal::store::StampSource;

use super::*;
use crate::support::Process;
use crate::support::command::tied_in;

pub(super) const SECOND_RUN: Stream = Stream { key: "moldudp64/SESSION001/r1", ..FIRST_DAY };
pub(super) const THIRD_DAY: Stream =
    Stream { key: "moldudp64/SESSION003/r0", start_ns: START_NS + 2 * DAY_NS, content: 0 };

/// A whole run that a running store takes.
const FILLED_DAY: Stream = Stream { key: "moldudp64/SESSION001/r3", ..SECOND_DAY };

/// Messages of one stream, from its beginning to its end.
type Piece = (Stream, RangeInclusive<u64>);

/// What a capture has stored, and then what a repair has added. In their place, the messages count from 1 to 9.
const STORIES: [(&str, &[Piece], &[Piece]); 7] = [
    (
        "day as late fills",
        &[(FIRST_DAY, 1..=3), (Stream { key: SECOND_RUN.key, ..THIRD_DAY }, 7..=9)],
        &[(FILLED_DAY, 4..=6)],
    ),
    ("morning of an open run", &[(FIRST_DAY, 4..=9)], &[(FIRST_DAY, 1..=3)]),
    ("morning", &[(FIRST_DAY, 4..=9)], &[(SECOND_RUN, 1..=3)]),
    ("stop", &[(FIRST_DAY, 1..=3), (SECOND_RUN, 7..=9)], &[(FIRST_DAY, 4..=6)]),
    ("evening", &[(FIRST_DAY, 1..=3), (SECOND_DAY, 7..=9)], &[(FIRST_DAY, 4..=6)]),
    ("day", &[(FIRST_DAY, 1..=3), (THIRD_DAY, 7..=9)], &[(SECOND_DAY, 4..=6)]),
    ("all", &[(FIRST_DAY, 3..=3), (THIRD_DAY, 8..=9)], &[(SECOND_DAY, 6..=7), (FIRST_DAY, 4..=5), (SECOND_RUN, 1..=2)]),
];

pub(super) fn add(mut segment: Segment, pieces: &[Piece], source: StampSource) -> Segment {
    segment.store.set_clock(source, 0);
    for (stream, sequences) in pieces {
        let (first, last) = sequences.clone().into_inner();
        segment.stream = *stream;
        segment.store.stream_begin_key(StreamId(0), stream.key);
        segment = segment.record(RecordKind::StreamBegin, 0, (first, first), &[]);

        // Below the messages of its run, a repair stores a gap and its late fills.
        let is_below = source == StampSource::File && stream.key == FIRST_DAY.key && first == 1;
        segment = if is_below || stream.key == FILLED_DAY.key {
            let gap = segment.record(RecordKind::Gap, 0, (first, first), &last.to_le_bytes());
            (first..=last).fold(gap, |segment, sequence| segment.late(sequence, sequence))
        } else {
            segment.messages(first..=last).end(last)
        };
    }
    segment
}

/// A running store takes the repair into the capture's segment.
pub(super) fn repaired(captured: &[Piece], repair: &[Piece], is_running: bool, part: &str) -> Site {
    let mut site = Site::new();
    let store = site.store.clone();
    site.store.push(part);

    let mut segment = add(site.segment(FIRST_DAY), captured, StampSource::Software);
    if !is_running {
        segment.close();
        segment = site.segment(FIRST_DAY);
    }
    add(segment, repair, StampSource::File).close();
    Site { store, ..site }
}

impl Site {
    pub(super) fn repair(&self, part: &str, pieces: &[Piece]) {
        let of_part = Site { store: self.store.join(part), ..Site::new() };
        add(of_part.segment(FIRST_DAY), pieces, StampSource::File).close();
    }
}

fn replayed(site: &Site) -> String {
    let (code, ranges) = replay(site, &[]);
    assert_eq!(code, Some(0));
    ranges
}

/// The exit code of the player, and what a reader of its ring gets.
pub(super) fn replay(site: &Site, selection: &[&str]) -> (Option<i32>, String) {
    let ring = Shm::new("past-replay");
    let play = ["ring", "play", site.path(), ring.text(), "--flat-out", "--arena", "1MiB"];
    let mut player = Process::start(&mut tied_in(site.folder.path(), &[&play, selection].concat()));
    crate::support::wait::wait("the ring is there", || sluice::internal::ring::inspect::inspect(ring.path()).is_ok());

    let printed = sluice(&["ring", "tail", ring.text(), "--json", "--from", "oldest"]);
    let (code, ranges) = (player.wait().code(), Ranges::of_lines(&text(&printed.stdout)));
    (code_without_late_starts(code, &player.log(), &ranges, &["damage", "left out"]), ranges)
}

#[test]
fn a_repair_comes_in_its_place() {
    for (name, captured, repair) in STORIES {
        for (is_running, part) in [(false, ""), (true, ""), (true, "part-0")] {
            let site = repaired(captured, repair, is_running, part);
            let (code, ranges, errors) = site.tail(NO_RING, &["--from", "oldest"]);
            assert_eq!((code, ranges.as_str()), (0, "1..9"), "{name}: {errors}");
            assert!(!errors.contains("after newer ones"), "{name}: {errors}");
            assert_eq!(replayed(&site), "1..9", "{name}");
        }
    }
}

#[test]
fn a_cursor_continues_after_each_message_of_a_repaired_store() {
    for (name, captured, repair) in STORIES {
        for (reads_ahead, part) in [(false, ""), (true, ""), (false, "part-0"), (true, "part-0")] {
            let site = repaired(captured, repair, reads_ahead, part);
            for sequence in 1..=10 {
                let mut reader = site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
                let expected = if sequence < 10 { format!("{sequence}..{sequence}") } else { String::new() };
                assert_eq!(Ranges::read(&mut reader, sequence), expected, "{name}, {reads_ahead}, {part}");

                let ticket = reader.returned();
                if reads_ahead && sequence < 10 {
                    Ranges::read(&mut reader, 0);
                }
                reader.save_through(ticket).expect("saved");
                assert!(reader.reader().warnings().is_empty(), "{name}: {:?}", reader.reader().warnings());
            }
        }
    }
}

#[test]
fn a_reader_begins_at_each_time_of_a_repaired_store() {
    for (name, captured, repair) in STORIES {
        let site = repaired(captured, repair, false, "");
        for (stream, sequences) in captured.iter().chain(repair) {
            for sequence in sequences.clone() {
                _ = std::fs::remove_file(&site.cursor);
                let begin = Begin::Time(stream.time(sequence));
                let mut reader = site.open(Path::new(""), begin, Save::OnRequest).expect("opens");
                assert_eq!(Ranges::read(&mut reader, 0), format!("{sequence}..9"), "{name}");
            }
        }
    }
}

#[test]
fn a_repair_comes_before_the_ring() {
    for (_, captured, repair) in STORIES {
        let (site, ring) = (repaired(captured, repair, true, ""), Shm::new("past-repaired"));
        let (newest, sequences) = captured.last().expect("a piece");
        let _publisher = newest.publish(&ring, *sequences.start()..=20);
        site.expect(ring.text(), &["--from", "oldest"], 0, "1..20");
    }
}

#[test]
fn a_reader_that_has_passed_the_place_of_a_repair_warns() {
    let (_, captured, repair) = STORIES[4];
    let site = repaired(captured, &[], true, "");
    let mut reader = site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
    assert_eq!(Ranges::read(&mut reader, 8), "1..3 7..8");
    reader.save().expect("saved");
    add(site.segment(FIRST_DAY), repair, StampSource::File).close();

    assert_eq!(Ranges::read(&mut reader, 0), "9..9 4..6");
    assert!(reader.reader().warnings()[0].contains("come after newer ones"));
    drop(reader);

    let errors = site.expect(NO_RING, &["--cursor", &site.cursor], 0, "4..6 9..9");
    assert!(errors.contains("come after newer ones"), "{errors}");
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");
}

/// The warning for the repaired messages `range` of Monday.
fn missed(range: &str) -> String {
    format!("such as {range} of {MONDAY}: to get them, open a new reader")
}

#[test]
fn a_cursor_that_has_passed_a_repaired_morning_warns_once() {
    let (_, captured, repair) = STORIES[1];
    for part in ["", "part-0"] {
        let site = repaired(captured, &[], true, part);
        site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--count", "3"], 0, "4..5");
        site.repair(part, repair);

        let errors = site.expect(NO_RING, &["--cursor", &site.cursor], 3, "6..9");
        assert!(errors.contains(&missed("1 to 3")), "{errors}");
        site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");
    }
}

#[test]
fn a_cursor_does_not_go_back_to_the_morning_of_an_ended_stream() {
    let site = repaired(&[(FIRST_DAY, 4..=6), (SECOND_DAY, 7..=9)], &[], true, "");
    site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor], 0, "4..9");
    site.repair("", STORIES[1].2);

    let (_, ranges, errors) = site.tail(NO_RING, &["--cursor", &site.cursor]);
    assert!(ranges.is_empty() && errors.contains(&missed("1 to 3")), "{ranges}: {errors}");
    assert_eq!(site.tail(NO_RING, &["--cursor", &site.cursor]).1, "");
}

#[test]
fn a_reader_that_began_later_gets_no_warning_of_a_morning() {
    for repair in [STORIES[1].2, STORIES[2].2] {
        let site = Site::new();
        site.segment(FIRST_DAY).messages(4..=6).gap(7, 7).messages(8..=9).close();
        let mut reader = site.open(Path::new(""), Begin::Time(FIRST_DAY.time(5)), Save::OnRequest).expect("opens");
        assert_eq!(Ranges::read(&mut reader, 9), "5..6 gap 7..7 8..9");

        // The repair's block also has a later message.
        let mut segment = add(site.segment(FIRST_DAY), repair, StampSource::File);
        segment.store.stream_begin_key(StreamId(0), MONDAY);
        segment.late(7, 7).close();
        Ranges::read(&mut reader, 0);
        assert!(!reader.reader().store_warnings().concat().contains("has missed"));
    }
}

#[test]
#[ignore = "slow"]
fn a_live_reader_gets_the_repair_of_a_stopped_store() {
    let (_, captured, repair) = STORIES[2];
    let (site, ring) = (Site::new(), Shm::new("past-stopped-repair"));
    site.segment(FIRST_DAY).messages(4..=20).close();
    let (publisher, mut reader) = live(&site, &ring, captured);
    drop(publisher);
    assert_eq!(Ranges::read(&mut reader, 0), "");
    site.repair("", repair);

    assert_eq!(Ranges::read(&mut reader, 3), "1..3");
    assert!(!reader.reader().store_warnings().concat().contains("has missed"));
}

#[test]
fn a_cursor_before_a_repaired_morning_gets_it() {
    let (_, captured, repair) = STORIES[1];
    let site = repaired(captured, &[], true, "");
    drop(site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens"));
    site.repair("", repair);

    site.expect(NO_RING, &["--cursor", &site.cursor, "--count", "3"], 0, "1..2");
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "3..9");
}

#[test]
fn an_open_reader_warns_of_a_morning_that_it_did_not_know() {
    let (_, captured, repair) = STORIES[1];
    let site = repaired(captured, &[], true, "");
    let mut reader = site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
    site.repair("", repair);

    assert_eq!(Ranges::read(&mut reader, 0), "4..9");
    assert!(reader.reader().store_warnings().concat().contains(&missed("1 to 3")));
}

/// Opens a reader at the oldest record, and reads until it is live. The ring continues the newest stream up to 20.
fn live(site: &Site, ring: &Shm, captured: &[Piece]) -> (FeedPublisher, CursorReader) {
    let (newest, sequences) = captured.last().expect("a piece");
    let publisher = newest.publish(ring, *sequences.start()..=20);
    let mut reader = site.open(ring.path(), Begin::Oldest, Save::OnRequest).expect("opens");
    Ranges::read(&mut reader, 20);
    assert!(!reader.is_in_store());
    (publisher, reader)
}

#[test]
#[ignore = "slow"]
fn a_live_reader_warns_of_a_repair() {
    for (story, range) in [(1, "1 to 3"), (4, "4 to 6")] {
        let (name, captured, repair) = STORIES[story];
        let (site, ring) = (repaired(captured, &[], true, ""), Shm::new("past-live-repair"));
        let (_publisher, mut reader) = live(&site, &ring, captured);
        site.repair("", repair);

        crate::support::wait::wait(name, || {
            let got = reader.recv(Wait::default(), Duration::from_millis(20)).expect("readable");
            assert!(!matches!(got, Received::Record { .. }), "{name}: {got:?}");
            reader.reader().store_warnings().concat().contains(&missed(range))
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_live_reader_warns_of_a_repair_in_a_damaged_segment() {
    let (_, captured, repair) = STORIES[1];
    let cut_footer: fn(&mut Vec<u8>) = |bytes| bytes.truncate(bytes.len() - 1);
    let clear_header: fn(&mut Vec<u8>) = |bytes| bytes[..64].fill(0);

    for (damage, warning) in [(cut_footer, missed("1 to 3")), (clear_header, "cannot search the store".into())] {
        let (site, ring) = (repaired(captured, &[], true, ""), Shm::new("past-damaged-repair"));
        let (_publisher, mut reader) = live(&site, &ring, captured);

        // The reader searches only during its calls, so it never sees the segment whole.
        site.repair("", repair);
        let paths = std::fs::read_dir(&site.store).expect("a store").map(|entry| entry.expect("listed").path());
        let newest = paths.filter(|path| path.extension().is_some_and(|end| end == "tri")).max().expect("a segment");
        let mut bytes = std::fs::read(&newest).expect("readable");
        damage(&mut bytes);
        std::fs::write(&newest, bytes).expect("written");

        crate::support::wait::wait(&warning, || {
            reader.recv(Wait::default(), Duration::from_millis(20)).expect("readable");
            reader.reader().store_warnings().concat().contains(&warning)
        });
        assert!(reader.reader().has_missed_repair(), "ring tail ends with 3 after {warning}");
    }
}

#[test]
#[ignore = "slow"]
fn a_reader_of_a_replay_warns_of_a_repair_that_also_has_later_messages() {
    let (site, ring, imported) = (Site::new(), Shm::new("past-replay-repair"), STORIES[2].1);
    add(site.segment(FIRST_DAY), imported, StampSource::File).close();
    let (_publisher, mut reader) = live(&site, &ring, imported);
    site.repair("", &[(SECOND_RUN, 1..=30)]);

    crate::support::wait::wait("the warning comes", || {
        reader.recv(Wait::default(), Duration::from_millis(20)).expect("readable");
        reader.reader().store_warnings().concat().contains(&format!("1 to 30 of {}", SECOND_RUN.key))
    });
}

#[test]
fn the_next_reader_warns_if_a_live_one_stops_just_after_a_repair() {
    let (_, captured, repair) = STORIES[1];
    let (site, ring) = (repaired(captured, &[], true, ""), Shm::new("past-stops-repair"));
    let (_publisher, mut reader) = live(&site, &ring, captured);
    reader.save().expect("saved");
    drop(reader);

    // The cursor's place is behind the repair.
    site.repair("", repair);
    site.segment(FIRST_DAY).messages(10..=22).close();
    let errors = site.expect(NO_RING, &["--cursor", &site.cursor], 3, "21..22");
    assert!(errors.contains(&missed("1 to 3")), "{errors}");
}

#[test]
fn a_cursor_gets_no_warning_for_a_repair_before_its_beginning_or_of_a_gap() {
    let (_, captured, repair) = STORIES[1];
    let site = repaired(captured, repair, true, "");
    site.segment(FIRST_DAY).gap(10, 11).messages(12..=13).close();
    site.expect(NO_RING, &["--from", "6", "--cursor", &site.cursor, "--count", "2"], 0, "6..7");

    let mut fills = site.segment(FIRST_DAY);
    fills.store.set_clock(StampSource::File, 0);
    fills.late(10, 10).late(11, 11).close();
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "8..13");
}

#[test]
fn a_capture_whose_clock_was_set_back_keeps_its_order() {
    let site = repaired(&[(SECOND_DAY, 1..=3), (FIRST_DAY, 4..=9)], &[], true, "");
    site.expect(NO_RING, &["--from", "oldest"], 0, "1..9");
}

#[test]
fn a_day_without_a_session_id_comes_in_its_place() {
    let third = Stream { key: SECOND_RUN.key, ..THIRD_DAY };
    let second = Stream { key: "moldudp64/SESSION001/r2", ..SECOND_DAY };
    let site = repaired(&[(FIRST_DAY, 1..=3), (third, 1..=5)], &[(second, 1..=4)], false, "");
    site.expect(NO_RING, &["--from", "oldest"], 0, "1..3 1..4 1..5");
    assert_eq!(replayed(&site), "1..3 1..4 1..5");
}
