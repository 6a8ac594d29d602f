//! The past of a feed with parts, and its cursor.

use super::*;

const OLDEST: [&str; 2] = ["--from", "oldest"];

/// One core, then three, then one again. Each start has 100 messages of each channel.
fn three_starts() -> Site {
    let site = Site::new();
    for (start, cores) in (0..).zip([Cores::One, Cores::Parts(3), Cores::One]) {
        Capture::start(&site, None, cores).send_all(100 * start + 1..=100 * start + 100).stop();
    }
    site
}

#[test]
fn each_beginning_works_over_moves_between_parts() {
    let site = three_starts();
    expect(&site, NO_RING, &OLDEST, 0, ["1..300"; 4]);
    expect(&site, NO_RING, &["--from", "2024-03-15T13:30:00.150Z"], 0, ["150..300"; 4]);
    expect(&site, NO_RING, &["--from", "95", "--stream", "L-02"], 0, ["", "", "95..300", ""]);
    expect(&site, NO_RING, &["--from", "195", "--stream", "L-02"], 0, ["", "", "195..300", ""]);
    expect(&site, NO_RING, &["--from", "latest"], 0, ["", "", "", "300..300"]);
    assert!(expect(&site, NO_RING, &["--from", "95"], 2, [""; 4]).contains("--stream is missing"));
}

#[test]
fn a_clock_that_was_set_back_between_two_starts_changes_no_order() {
    let site = Site::new();
    for (start, cores) in (0..).zip([Cores::Parts(2), Cores::One, Cores::Parts(3)]) {
        let capture = Capture { clock_ns: -DAY_NS * start as i64, ..Capture::start(&site, None, cores) };
        capture.send_all(100 * start + 1..=100 * start + 100).stop();
    }
    expect(&site, NO_RING, &OLDEST, 0, ["1..300"; 4]);
}

#[test]
fn a_hole_across_a_move_and_a_missing_or_doubled_part_are_reported() {
    let site = three_starts();
    fs::remove_file(&segments(&site, "part-1")[0]).expect("deleted");
    expect(&site, NO_RING, &OLDEST, 3, ["1..300", "1..100 lost 101..200 201..300", "1..300", "1..300"]);
    let inside = ["--from", "2024-03-15T13:30:00.050Z", "--stream", "L-01"];
    expect(&site, NO_RING, &inside, 3, ["", "50..100 lost 101..200 201..300", "", ""]);

    let site = Site::new();
    Capture::start(&site, None, Cores::Parts(2)).send_all(1..=10).stop();
    fs::rename(site.store.join("part-1"), site.store.join("away")).expect("moved");
    let errors = expect(&site, NO_RING, &OLDEST, 3, ["1..10", "", "1..10", ""]);
    assert!(errors.contains("part-1: this part of the store is missing"), "{errors}");
    fs::create_dir(site.store.join("part-1")).expect("a folder");
    fs::copy(&segments(&site, "part-0")[0], site.store.join("part-1/0000000001-00000000.tri")).expect("copied");
    let errors = expect(&site, NO_RING, &OLDEST, 3, ["1..10", "", "1..10", ""]);
    assert!(errors.contains("several parts have messages of"), "{errors}");
}

#[test]
fn damage_in_one_part_is_a_gap_unless_the_ring_has_the_messages() {
    let (site, ring) = (Site::new(), Shm::new("parts"));
    let mut capture = Capture::start(&site, Some(&ring), Cores::Parts(4));
    let stores = ["part-0", "part-1", "part-2", "part-3"].map(|part| site.store.join(part));
    for first in [1, 11, 21] {
        capture = capture.send_all(first..=first + 9);
        capture.stores.drain(..).for_each(|store| drop(store.close().expect("closed")));
        capture.stores = Capture::of(stores.to_vec(), None, None).stores;
        (0..CHANNELS).for_each(|at| capture.stores[at].stream_begin_key(StreamId(at as u32), &key(at)));
    }
    capture.stores.drain(..).for_each(|store| drop(store.close().expect("closed")));
    fs::remove_file(&segments(&site, "part-2")[1]).expect("deleted");
    expect(&site, ring.text(), &OLDEST, 0, ["1..30"; 4]);
    expect(&site, NO_RING, &OLDEST, 3, ["1..30", "1..30", "1..10 lost 11..20 21..30", "1..30"]);
}

#[test]
fn a_cursor_of_one_core_continues_in_parts_and_notices_retention() {
    let site = Site::new();
    let cursor = ["--from", "oldest", "--cursor", &site.cursor];
    Capture::start(&site, None, Cores::One).send_all(1..=100).stop();
    expect(&site, NO_RING, &[&cursor[..], &["--count", "44"]].concat(), 0, ["1..10"; 4]);
    Capture::start(&site, None, Cores::Parts(2)).send_all(101..=200).stop();
    let mut saved: Value = serde_json::from_slice(&fs::read(&site.cursor).expect("a cursor")).expect("JSON");
    assert_eq!(saved["version"], 1);
    // As ab1974bc writes it.
    saved.as_object_mut().expect("an object").retain(|key, _| !["digest", "arrival"].contains(&key.as_str()));
    fs::write(&site.cursor, saved.to_string()).expect("written");
    expect(&site, NO_RING, &cursor, 0, ["11..200"; 4]);
    let saved: Value = serde_json::from_slice(&fs::read(&site.cursor).expect("a cursor")).expect("JSON");
    assert_eq!((&saved["version"], saved["parts"].as_array().map(Vec::len)), (&2.into(), Some(3)), "{saved}");
    expect(&site, NO_RING, &cursor, 0, [""; 4]);

    // Retention deletes what was read, and then what was not.
    Capture::start(&site, None, Cores::Parts(2)).send_all(201..=300).stop();
    let delete_oldest = |part| fs::remove_file(&segments(&site, part)[0]).expect("deleted");
    ["", "part-0", "part-1"].into_iter().for_each(delete_oldest);
    expect(&site, NO_RING, &cursor, 0, ["201..300"; 4]);
    [301..=400, 401..=500]
        .into_iter()
        .for_each(|sent| Capture::start(&site, None, Cores::Parts(2)).send_all(sent).stop());
    ["part-1", "part-1"].into_iter().for_each(delete_oldest);
    let errors = expect(
        &site,
        NO_RING,
        &cursor,
        3,
        ["301..500", "lost 301..400 401..500", "301..500", "lost 301..400 401..500"],
    );
    assert!(errors.contains("200 messages neither in the ring nor in the store"), "{errors}");
}

#[test]
fn the_position_of_an_earlier_record_is_saved_for_all_parts() {
    let (site, mut got) = (three_starts(), Got::default());
    // Each reader takes 90 records more than it saves.
    loop {
        let mut reader = site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
        while let Received::Record { record, .. } = reader.recv(Wait::default(), BOUND).expect("readable") {
            got.add(&record);
            if reader.returned() == 300 {
                break;
            }
        }
        if reader.returned() < 300 {
            break;
        }
        (0..90).for_each(|_| _ = reader.recv(Wait::default(), Duration::ZERO).expect("readable"));
        reader.save_through(300).expect("written");
    }
    assert_eq!(got.texts(), ["1..300"; 4]);
}

#[test]
fn a_lapped_reader_waits_for_the_store_of_a_quiet_stream() {
    for (cores, begin) in
        [(Cores::Parts(2), Begin::Oldest), (Cores::OneRing(2), Begin::Ring(sluice::internal::ring::StartAt::Head))]
    {
        let (site, ring, mut got) = (Site::new(), Shm::new("parts"), Got::default());
        let capture = Capture::start(&site, Some(&ring), cores);
        let mut reader = follow(&site, &ring, begin, Save::EachSecond);
        let mut capture = capture.send_all(1..=10);
        got.read(&mut reader, |got| got.all_at(10));
        assert!(!reader.is_in_store(), "the store has none of them yet");
        // Channel 1 is overwritten by channel 3, and sends no more.
        capture.send(1, 11..=20);
        capture.send(3, 11..=900);
        let _capture = capture.flush();
        got.read(&mut reader, |got| got.texts() == ["1..10", "1..20", "1..10", "1..900"]);
        assert!(got.errors.is_empty(), "{:?}", got.errors);
    }
}

#[test]
fn a_store_or_cursor_of_another_feed_is_refused() {
    let (site, other, ring) = (three_starts(), Site::new(), Shm::new("other"));
    let iex = Stream { key: IEX, ..FIRST_DAY };
    let _ring = iex.publish(&ring, 1..=10);
    assert!(expect(&site, ring.text(), &OLDEST, 2, [""; 4]).contains("is of another feed"));
    other.segment(iex).messages(1..=10).close();
    other.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor], 0, "1..10");
    assert!(expect(&site, NO_RING, &["--cursor", &site.cursor], 2, [""; 4]).contains("the cursor is of another feed"));
}

#[test]
fn a_lapped_reader_follows_real_rings_through_restarts_with_other_cores() {
    let (site, ring, mut got) = (Site::new(), Shm::new("parts"), Got::default());
    let mut capture = Capture::start(&site, Some(&ring), Cores::One).send_all(1..=200).flush();
    let mut reader = follow(&site, &ring, Begin::Oldest, Save::OnRequest);
    for (start, cores) in (1..).zip([Cores::One, Cores::Parts(2), Cores::OneRing(3), Cores::Parts(4), Cores::One]) {
        got.read(&mut reader, |got| got.all_at(200 * start - 10));
        capture.stop();
        capture = Capture::start(&site, Some(&ring), cores).send_all(200 * start + 1..=200 * start + 200).flush();
        if start == 3 {
            reader.save().expect("written");
            drop(reader);
            reader = follow(&site, &ring, Begin::Oldest, Save::OnRequest);
        }
    }
    got.read(&mut reader, |got| got.all_at(1_200));
    assert_eq!((got.texts(), got.errors), (vec!["1..1200".to_owned(); CHANNELS], Vec::new()));
}
