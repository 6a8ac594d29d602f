//! Without parts, the reader takes from the store only the records that the ring no longer has.

use sluice::internal::ring::StartAt;

use super::*;

#[test]
fn the_ring_gives_all_that_it_has_and_its_end_is_the_end() {
    // The store is ahead of the ring, as with `ring play`.
    let (site, ring) = (Site::with_segments(5), Shm::new("past-order"));
    let publisher = FIRST_DAY.publish(&ring, 1..=400);
    let mut reader = site.open(&ring, Begin::Oldest, Save::OnRequest).expect("opens");
    assert_eq!((Ranges::read(&mut reader, 100).as_str(), reader.is_in_store()), ("1..100", true));
    assert_eq!((Ranges::read(&mut reader, 200).as_str(), reader.is_in_store()), ("101..200", false));
    let mut files = std::fs::read_dir("/proc/self/fd").expect("listed").flatten().flat_map(|fd| fd.path().read_link());
    assert_eq!(files.find(|file| file.starts_with(&site.store)), None, "retention can free each segment");
    drop(publisher);
    assert_eq!(Ranges::read(&mut reader, 0), "201..400");
}

#[test]
fn a_reader_begins_at_a_sequence_of_the_ring_and_needs_no_store_there() {
    let (site, ring) = (Site::with_segments(1), Shm::new("past-exact"));
    let publisher = FIRST_DAY.publish(&ring, 1..=50);
    let mut reader = site.open(&ring, Begin::Ring(StartAt::Sequence(11)), Save::OnRequest).expect("opens");
    std::fs::remove_dir_all(&site.store).expect("deleted");
    drop(publisher);
    assert_eq!(Ranges::read(&mut reader, 0), "10..50");
}

#[test]
fn a_gap_for_a_damaged_beginning_has_the_last_known_time() {
    let site = Site::with_segments(2);
    site.zero(0);
    let mut reader = site.open(Path::new(""), Begin::Time(START_NS), Save::OnRequest).expect("opens");
    let Ok(Received::Record { record, .. }) = reader.recv(Wait::default(), BOUND) else { panic!("no record") };
    assert_eq!((record.gap_last, record.meta.capture_ns), (Some(100), START_NS));
}

#[test]
fn an_earlier_stream_of_the_ring_does_not_come_after_a_later_beginning() {
    let (site, ring) = (Site::with_segments(1), Shm::new("past-time"));
    site.segment(SECOND_DAY).messages(1..=20).close();
    let (mut publisher, (session, run)) = (FIRST_DAY.publish(&ring, 1..=100), parse_key(TUESDAY).expect("a key"));
    publisher.stream_end(StreamId(0), FIRST_DAY.time(100));
    publisher.stream_begin(StreamId(0), &session, run, 1, SECOND_DAY.time(1));
    SECOND_DAY.publish_more(&mut publisher, 1..=30);
    let mut reader = site.open(&ring, Begin::Time(SECOND_DAY.time(5)), Save::OnRequest).expect("opens");
    drop(publisher);
    assert_eq!(Ranges::read(&mut reader, 0), "5..30");
}

#[test]
fn a_lap_is_a_loss_until_a_repair_covers_its_time() {
    let (site, ring) = (Site::new(), Shm::new("past-lap"));
    let lap = (FIRST_DAY.time(10), FIRST_DAY.time(11));
    let mut recorder = site.segment(FIRST_DAY).messages(1..=400);
    recorder.store.notes().lapped(lap);
    recorder.close();
    let _publisher = FIRST_DAY.publish(&ring, 1..=400);

    for (repaired, code) in [((lap.0, lap.1 - 1), 3), (lap, 0)] {
        let mut repair = site.segment(FIRST_DAY);
        repair.store.notes().lap_repaired(repaired);
        repair.close();
        let (found, _, errors) = site.tail(ring.text(), &["--from", "oldest"]);
        assert_eq!(found, code, "{errors}");
    }
}
