//! A restarted mirror keeps its copied records, and does not replace the records of another source.

use sluice::internal::ring::raw::RawWriter;

use crate::support::Process;
use crate::support::ring::mirrors::{Checker, Shm, Source, Way, mirror, serve, tcp_address};
use crate::support::wait::until;

/// Starts `sluice ring mirror` with its defaults.
fn mirror_by_default(source: &str, ring: &Shm, more: &[&str]) -> Process {
    let mut args = vec!["ring", "mirror", source, ring.text(), "--reconnect-ms", "10"];
    args.extend(more);
    Process::sluice(&args)
}

/// Waits until the copy holds all records up to `last`.
fn copied(copy: &Shm, last: u64) {
    until("the copy", || RawWriter::resume_point(copy).filter(|point| point.next > last));
}

#[test]
fn a_restarted_mirror_keeps_its_copied_records() {
    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, 1 << 14, 1);
        source.push(5_000, 0);
        let bind = tcp_address();
        let _served = serve(&ring, &bind, &way.serve());
        let first = mirror(&bind, &copy, "oldest", way.mirror());
        copied(&copy, 5_000);
        assert_eq!(first.terminate(), Some(0));
        source.push(1_000, 16);
        for from in [&[][..], &["--from", "latest"], &["--from", "oldest"], &["--from", "5900"]] {
            let again = mirror_by_default(&bind, &copy, &[way.mirror(), from].concat());
            copied(&copy, source.head());
            assert_eq!(again.terminate(), Some(0), "{way:?} {from:?}");
            let mut reader = Checker::attach(&copy, 1);
            reader.whole_until(source.head());
            assert_eq!(reader.first, Some(1), "{way:?} {from:?}: the first copied record is still there");
            source.push(10, 0);
        }
    }
}

/// A new file would give attached readers nothing, and would cost the records that only the copy still has.
#[test]
fn a_copy_that_began_late_is_continued_although_the_source_has_older_records() {
    let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
    let mut source = Source::create(&ring, 1 << 12, 2);
    source.push(1_000, 0);
    let bind = tcp_address();
    let _served = serve(&ring, &bind, &[]);
    let late = mirror(&bind, &copy, "900", &[]);
    copied(&copy, 1_000);
    late.terminate();

    source.push(10, 0);
    let _again = mirror(&bind, &copy, "oldest", &[]);
    copied(&copy, 1_010);
    let mut reader = Checker::attach(&copy, 2);
    reader.whole_until(1_010);
    assert_eq!(reader.first, Some(900));
}

#[test]
fn another_sources_records_are_not_replaced() {
    let (one, two, copy) = (Shm::new("one"), Shm::new("two"), Shm::new("copy"));
    let (mut first, mut second) = (Source::create(&one, 1_024, 3), Source::create(&two, 1_024, 4));
    first.push(100, 0);
    second.push(70, 0);
    let (bind, other) = (tcp_address(), tcp_address());
    let (_one, _two) = (serve(&one, &bind, &[]), serve(&two, &other, &[]));
    let mirrored = mirror(&bind, &copy, "oldest", &[]);
    copied(&copy, 100);
    mirrored.terminate();
    for from in ["latest", "oldest", "resume"] {
        let mut refused = mirror(&other, &copy, from, &[]);
        assert_eq!(refused.wait().code(), Some(4), "{from}");
        let told = format!("ring {0} has records 1 to 100 copied from another source", copy.text());
        assert!(refused.log().contains(&told), "{from}: {}", refused.log());
        assert!(refused.log().contains(&format!("rm {}", copy.text())), "{from}: {}", refused.log());
        Checker::attach(&copy, 3).whole_until(100);
    }
    // A file that a producer of this host left is no copy at all.
    let left = Shm::new("left");
    Source::create_kept(&left, 1_024, 5, true).push(9, 0);
    let mut refused = mirror(&bind, &left, "oldest", &[]);
    assert_eq!(refused.wait().code(), Some(4));
    assert!(refused.log().contains("records 1 to 9 of a producer on this host"), "{}", refused.log());
}

/// The same source began again while the mirror was away: its new history replaces the old one, and a log line reports it.
#[test]
fn a_new_history_of_the_same_source_is_followed_after_a_restart() {
    let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
    let mut source = Source::create(&ring, 1_024, 6);
    source.push(100, 0);
    let bind = tcp_address();
    let mut served = serve(&ring, &bind, &[]);
    let mirrored = mirror(&bind, &copy, "oldest", &[]);
    copied(&copy, 100);
    mirrored.terminate();
    drop(source);
    let mut source = Source::create(&ring, 1_024, 7);
    source.push(5, 0);
    served.until("the new ring is served", |served| (served.log().matches("\"serving\"").count() == 2).then_some(()));
    let again = mirror_by_default(&bind, &copy, &["--from", "resume"]);
    Checker::attach_new(&copy, 7).whole_until(5);
    assert!(again.log().contains("the source began a new history"), "{}", again.log());
}
