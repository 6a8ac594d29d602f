//! A cursor file has one owner, and can stand behind the returned records.

use super::*;
use crate::support::Process;
use crate::support::wait::until;

#[test]
fn a_cursor_has_one_owner_until_it_ends() {
    let site = Site::with_segments(1);
    let owner = Process::sluice(&[
        "ring",
        "tail",
        NO_RING,
        "--store",
        site.path(),
        "--follow",
        "--from",
        "oldest",
        "--cursor",
        &site.cursor,
    ]);
    until("it has saved", || std::fs::read_to_string(&site.cursor).ok().filter(|saved| saved.contains(":100,")));
    let errors = site.expect(NO_RING, &["--cursor", &site.cursor], 2, "");
    assert!(errors.contains(&format!("is in use by process {}", owner.id())), "{errors}");
    owner.kill();
    let open = || site.open(Path::new(""), Begin::Oldest, Save::EachSecond);
    let reader = open().expect("a crash frees the lock");
    assert!(open().is_err_and(|error| error.to_string().contains("another reader of this process")));
    // The refused reader has not freed the lock.
    site.expect(NO_RING, &["--cursor", &site.cursor], 2, "");
    drop(reader);
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");
    assert_eq!(std::fs::read_dir(site.folder.path()).expect("a folder").count(), 2, "the lock file is deleted");
}

#[test]
fn the_position_of_an_earlier_record_is_saved() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=30).end(30).close();
    site.segment(SECOND_DAY).messages(1..=20).close();
    let open = || site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
    let mut reader = open();
    assert_eq!((Ranges::read(&mut reader, 0).as_str(), reader.returned()), ("1..30 1..20", 51));
    reader.save_through(12).expect("written");
    reader.save_through(5).expect("no effect");
    assert!(reader.save_through(52).is_err());
    drop(reader);
    let mut reader = open();
    assert_eq!(Ranges::read(&mut reader, 20), "13..20");
    reader.save().expect("written");
    assert_eq!(Ranges::read(&mut reader, 0), "21..30 1..20");
    reader.save_through(reader.returned() - 3).expect("written");
    drop(reader);
    assert_eq!(Ranges::read(&mut open(), 0), "18..20");
}

#[test]
fn a_cursor_whose_last_message_the_store_has_lost_repeats_no_ended_stream() {
    let (site, ring) = (Site::new(), Shm::new("past-lost-last"));
    let later = Stream { key: TUESDAY, ..FIRST_DAY };
    site.segment(FIRST_DAY).messages(1..=3).end(3).close();
    site.segment(later).messages(4..=5).close();

    let _publisher = later.publish(&ring, 4..=6);
    let mut reader = site.open(ring.path(), Begin::Oldest, Save::OnRequest).expect("opens");
    assert_eq!(Ranges::read(&mut reader, 6), "1..6");
    reader.save().expect("written");
    drop(reader);

    site.segment(later).messages(7..=9).close();
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "7..9");
}
