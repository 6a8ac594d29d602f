//! The order of deliveries, their record, and what retention may delete.

use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;

use super::*;
use crate::retention::delivered::{LIST_NAME, RECORD_NAME};
use crate::retention::waiting::{Deliveries, Urgency};
use crate::segments::file_list::SEALED_SUFFIX;
use crate::test_wait::wait;

fn segment(directory: &Path, number: u64) -> PathBuf {
    let path = directory.join(format!("{number:010}-00000000{SEALED_SUFFIX}"));
    fs::write(&path, number.to_string()).expect("room");
    path
}

/// Delivers into a list; the first so many tries fail.
fn into(list: &Arc<Mutex<Vec<String>>>, mut failures: u32) -> Deliver {
    let list = list.clone();
    Box::new(move |segment, _| {
        if failures > 0 {
            failures -= 1;
            return Err("the other side is away".into());
        }
        list.lock().expect("no panic").push(fs::read_to_string(segment).expect("there"));
        Ok(())
    })
}

#[test]
fn each_segment_is_handed_over_once_in_order_and_at_the_stop() {
    let folder = tempfile::tempdir().expect("a folder");
    let got = Arc::new(Mutex::new(Vec::new()));
    let lines = || got.lock().expect("no panic").clone();
    segment(folder.path(), 2);
    segment(folder.path(), 1);
    fs::write(folder.path().join("0000000003-00000000.tri.partial"), "being written").expect("room");
    let delivery = start(folder.path(), vec![destination("upload", "/a", into(&got, 1))]);
    wait("two lines", || lines().len() == 2);
    delivery.backlog().sealed(&segment(folder.path(), 4));
    wait("three lines", || lines().len() == 3);
    segment(folder.path(), 5);
    let counts = delivery.counts();
    delivery.stop_and_wait(Stop::Soon);
    assert_eq!(lines(), ["1", "2", "4", "5"]);
    let count = |value: &AtomicU64| value.load(Ordering::Relaxed);
    assert_eq!((count(&counts.segments), count(&counts.failed), count(&counts.waiting)), (4, 1, 0));
    segment(folder.path(), 6);
    start(folder.path(), vec![destination("upload", "/a", into(&got, 0))]).stop_and_wait(Stop::Soon);
    assert_eq!(lines(), ["1", "2", "4", "5", "6"]);
}

#[test]
fn a_command_gets_the_path_and_its_failure_is_told() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = segment(folder.path(), 7);
    let copy = folder.path().join("copy");
    let words = |script: &str| ["sh", "-c", script, "sh"].map(String::from).to_vec();
    let command = |words| command::command_within(words, None, None);
    let mut copying = command(words(&format!("cp \"$1\" '{}'", copy.display())));
    copying(&path, &Patience::default()).expect("copied");
    assert_eq!(fs::read_to_string(copy).expect("copied"), "7");
    let message = |words, patience| command(words)(&path, &patience).expect_err("it fails");
    assert_eq!(message(words("exit 3"), Patience::default()), "sh ended with exit code 3");
    assert!(message(vec!["/nowhere/x".into()], Patience::default()).starts_with("cannot start /nowhere/x"));
    let over = Patience::default();
    over.end_at(0);
    assert!(message(words("exec sleep 1000"), over).contains("because sluice stops"));
}

fn destination(kind: &str, target: &str, deliver: Deliver) -> Destination {
    Destination {
        label: Label::new(kind, target, target),
        deliver,
        is_command: false,
        has_time_limit: true,
        manifest: None,
    }
}

fn start(directory: &Path, destinations: Vec<Destination>) -> Handover {
    let settings = Settings { late_ns: 60_000_000_000, from_files: false };
    Handover::start("s", directory, destinations, settings, None).expect("started")
}

/// Runs these destinations until all have every segment. Returns how many segments each one got.
fn deliver_all(directory: &Path, targets: &[(&str, &str)]) -> Vec<usize> {
    let lists: Vec<_> = targets.iter().map(|_| Arc::new(Mutex::new(Vec::new()))).collect();
    let each = targets.iter().zip(&lists).map(|((kind, target), list)| destination(kind, target, into(list, 0)));
    let delivery = start(directory, each.collect());
    delivery.stop_and_wait(Stop::Soon);
    assert_eq!(delivery.counts().waiting.load(Ordering::Relaxed), 0);
    lists.iter().map(|list| list.lock().expect("no panic").len()).collect()
}

#[test]
fn each_destination_has_its_own_record() {
    let folder = tempfile::tempdir().expect("a folder");
    let (directory, upload) = (folder.path(), ("upload", "/a"));
    segment(directory, 1);
    assert_eq!(deliver_all(directory, &[upload]), [1]);
    segment(directory, 2);
    assert_eq!(deliver_all(directory, &[upload, ("on_seal", "/bin/x")]), [1, 2]);
    assert_eq!(deliver_all(directory, &[("upload", "/b"), ("on_seal", "/bin/x")]), [2, 0]);
    retire("s", directory);
    assert_eq!(deliver_all(directory, &[upload]), [0], "an earlier destination still has its segments");
    // A kill in the middle of a line, and a record that is not one.
    let text = fs::read(directory.join(RECORD_NAME)).expect("the record");
    fs::write(directory.join(RECORD_NAME), [&text[..], b"[0,\"00000"].concat()).expect("room");
    segment(directory, 3);
    assert_eq!(deliver_all(directory, &[upload]), [1]);
    assert_eq!(deliver_all(directory, &[upload]), [0]);
    fs::write(directory.join(RECORD_NAME), [0; 100]).expect("room");
    assert_eq!(deliver_all(directory, &[upload]), [3]);
}

#[test]
fn the_list_of_a_release_counts_for_one_destination_only() {
    for (targets, expected) in
        [(&[("upload", "/a")][..], &[1][..]), (&[("upload", "/a"), ("on_seal", "/bin/x")][..], &[2, 2][..])]
    {
        let folder = tempfile::tempdir().expect("a folder");
        [1, 2].into_iter().for_each(|number| drop(segment(folder.path(), number)));
        fs::write(folder.path().join(LIST_NAME), "0000000001-00000000.tri\n").expect("room");
        assert_eq!(deliver_all(folder.path(), targets), expected);
        assert_eq!(deliver_all(folder.path(), &[("upload", "/b")]), [2]);
        assert_eq!(fs::read_to_string(folder.path().join(LIST_NAME)).expect("the list").lines().count(), 2);
    }
}

#[test]
fn a_waiting_segment_stays_until_a_live_capture_needs_its_space() {
    for (from_files, late_ns, expected) in
        [(false, 60_000_000_000, [true, true, false]), (false, -1, [true, false, false]), (true, -1, [true; 3])]
    {
        let folder = tempfile::tempdir().expect("a folder");
        let old = segment(folder.path(), 1);
        fs::File::open(&old).and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("dated");
        let failing = vec![destination("upload", "/a", into(&Arc::default(), u32::MAX))];
        let settings = Settings { late_ns, from_files };
        let delivery = Handover::start("s", folder.path(), failing, settings, None).expect("started");
        assert_eq!(
            [Urgency::Limit, Urgency::FreeMin, Urgency::Room].map(|need| delivery.backlog.keeps(&old, need)),
            expected
        );
    }
}

#[test]
fn a_delivery_that_never_returns_does_not_hold_the_stop() {
    let folder = tempfile::tempdir().expect("a folder");
    segment(folder.path(), 1);
    let (release, blocked) = crossbeam_channel::bounded::<()>(0);
    let stuck: Deliver = Box::new(move |_, _| blocked.recv().map_err(|error| error.to_string()));
    let delivery = start(folder.path(), vec![destination("upload", "/a", stuck)]);
    wait("a delivery runs", || delivery.destinations()[0].running_ns.is_some());
    delivery.stop(Stop::Now);
    wait("the delivery has stopped", || delivery.has_stopped());
    assert_eq!(delivery.destinations()[0].waiting, 1);
    drop(release);
}
