//! The live readers of Rust, C and the command line on a directory of rings.

use sluice::internal::ring::StartAt;
use sluice::internal::ring::feed::follow::FeedFollower;

use super::*;
use crate::ring::c_readers::{C, compile, finish, start, wait_for_readers};
use crate::support::Process;
use crate::support::wait::until;

fn open(ring: &Shm, follow: bool) -> FeedFollower {
    FeedFollower::open(ring, StartAt::Oldest, &ConsumerSettings { follow, ..Default::default() }).expect("opens")
}

/// Reads until an event other than a stall, an error, or until all channels have this sequence.
fn read(follower: &mut FeedFollower, got: &mut Got, sequence: u64) -> String {
    while !got.all_at(sequence) {
        match follower.recv(Wait::default(), BOUND) {
            Ok(Received::Record { record, .. }) => got.add(&record),
            Ok(Received::Stalled | Received::Resumed) => {}
            Ok(Received::Replaced { followed, .. }) => return format!("Replaced {followed}"),
            Ok(event) => return format!("{event:?}"),
            Err(error) => return format!("{} {error}", error.is_of_part()),
        }
    }
    String::new()
}

#[test]
fn parts_take_turns_have_common_numbers_and_end_together() {
    let (site, ring) = (Site::new(), Shm::new("parts"));
    let mut capture = Capture::start(&site, Some(&ring), Cores::Parts(2));
    let mut follower = open(&ring, false);
    capture.send(0, 1..=200);
    (1..CHANNELS).for_each(|channel| capture.send(channel, 1..=5));
    let (mut numbers, mut order) = (BTreeMap::new(), Vec::new());
    while follower.lag() > 0 {
        let Ok(Received::Record { record, .. }) = follower.recv(Wait::default(), BOUND) else { continue };
        let key = record.stream.expect("a key").to_owned();
        assert_eq!(*numbers.entry(record.meta.stream_index).or_insert(key.clone()), key);
        order.push(key);
    }
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter((0..CHANNELS).map(|channel| (channel as u32, key(channel)))));
    assert!(order.iter().position(|own| *own == key(1)) <= Some(64), "the busy part 0 gives way");

    // Part 0 laps the reader. Part 1 has ended before, which alone is not the end.
    capture.rings[1] = None;
    capture.send(0, 201..=1_000);
    capture.stop();
    let mut got = Got::default();
    assert_eq!(read(&mut follower, &mut got, 1), "Died");
    assert!(got.texts()[0].ends_with("..1000") && follower.lapped() > 500, "{:?}", got.texts());
}

#[test]
fn a_sleeping_reader_is_counted_in_each_ring_and_wakes_for_any() {
    let (site, ring) = (Site::new(), Shm::new("parts"));
    let mut capture = Capture::start(&site, Some(&ring), Cores::Parts(CHANNELS));
    let mut follower = open(&ring, false);
    let reader = std::thread::spawn(move || read(&mut follower, &mut Got::default(), 1));
    for channel in 0..CHANNELS {
        let file = ring.join(format!("part-{channel}-of-{CHANNELS}"));
        until("it sleeps", || {
            (sluice::internal::ring::inspect::inspect(&file).expect("a ring").sleepers == 1).then_some(())
        });
        capture.send(channel, 1..=1);
    }
    assert_eq!(reader.join().expect("no panic"), "");
}

/// The C example as a program of a user: plain, and with sanitizers.
fn printers(site: &Site) -> Vec<PathBuf> {
    compile(site.folder.path(), C, "examples/c/print_feed.c").unwrap_or_default()
}

#[test]
#[ignore = "slow"]
fn a_part_that_ends_alone_or_is_missing_or_doubled_is_reported() {
    let (site, ring, doubled) = (Site::new(), Shm::new("parts"), Shm::new("doubled"));
    let mut capture = Capture::start(&site, Some(&ring), Cores::Parts(2)).send_all(1..=5);
    let mut follower = open(&ring, false);
    // It would wait for the next capture, so it ends with the last record.
    let mut command = Process::sluice(&["ring", "tail", ring.text(), "--from", "oldest", "--limit", "30"]);
    command.until("it reads", |tail| tail.printed().find("CHANNEL-03"));
    let printers = printers(&site);
    let in_c = printers.first().map(|program| start(program, &[ring.text()]));
    wait_for_readers(&ring.join("part-1-of-2"), &in_c);
    capture.rings[1] = None;
    let mut got = Got::default();
    let fault = read(&mut follower, &mut got, 6);
    assert!(
        fault.starts_with("true ") && fault.contains("part-1-of-2: read: the producer of this part has"),
        "{fault}"
    );
    command.until("it reports", |tail| tail.printed().find("-- a part has failed"));
    if let Some(output) = in_c.map(Process::finish) {
        assert!(!output.status.success() && text(&output.stderr).contains("part-1-of-2: the producer"), "{output:?}");
    }

    let _ = fs::remove_file(ring.join("part-1-of-2"));
    let (code, printed, errors) = tail(ring.text(), &["--from", "oldest"]);
    assert!(code == 4 && printed == [""; CHANNELS] && errors.contains("part-1-of-2"), "{errors}");
    let stat = sluice(&["ring", "stat", ring.text()]);
    assert!(stat.status.code() == Some(3) && text(&stat.stderr).contains("part-1-of-2: this part is missing"));
    capture.send(0, 6..=9);
    capture.stop();
    assert_eq!(read(&mut follower, &mut got, 6), "Died");
    assert_eq!((got.texts()[0].as_str(), command.wait().code()), ("1..9", Some(3)));

    let _rings = ["part-0-of-2", "part-1-of-2"].map(|name| {
        fs::create_dir_all(doubled.path()).expect("a folder");
        let file = Shm(doubled.join(name));
        (FIRST_DAY.publish(&file, 1..=3), file)
    });
    let output = sluice(&["ring", "tail", doubled.text(), "--from", "oldest", "--json", "--idle", "100ms"]);
    assert_eq!((output.status.code(), Ranges::of_lines(&text(&output.stdout)).as_str()), (Some(3), "1..3 1..3"));
    assert!(text(&output.stderr).contains("can come twice"), "{output:?}");
    if let Some(output) = printers.first().map(|program| start(program, &[doubled.text()]).finish()) {
        assert!(!output.status.success() && text(&output.stderr).contains("can come twice"), "{output:?}");
    }

    // The same readers in C, with sanitizers.
    let capture = Capture::start(&site, Some(&ring), Cores::Parts(3)).send_all(10..=20);
    let running: Vec<_> = printers.iter().map(|program| start(program, &[ring.text()])).collect();
    wait_for_readers(&ring.join("part-2-of-3"), &running);
    capture.send_all(21..=60).stop();
    for printed in running.into_iter().filter_map(finish) {
        for channel in 0..CHANNELS {
            let start = format!("message {} ", key(channel));
            let numbers = printed.lines().filter_map(|line| line.strip_prefix(&start)?.split(' ').next()?.parse().ok());
            assert_eq!(numbers.collect::<Vec<u64>>(), Vec::from_iter(10..=60));
        }
    }
}

#[test]
#[ignore = "slow"]
fn readers_follow_a_restart_with_other_cores() {
    let (site, ring) = (Site::new(), Shm::new("parts"));
    let program = compile(site.folder.path(), C, "dataplane/tests/c/follow_feed.c").unwrap_or_default();
    let mut capture = Capture::start(&site, Some(&ring), Cores::One).send_all(1..=10);
    let (mut follower, mut got) = (open(&ring, true), Got::default());
    let running: Vec<_> = program.iter().map(|program| start(program, &[ring.text(), "200"])).collect();
    let last_ring = |cores| match cores {
        Cores::Parts(count) => ring.join(format!("part-{}-of-{count}", count - 1)),
        _ => ring.to_path_buf(),
    };
    wait_for_readers(&ring, &running);
    for (round, cores) in (1..).zip([Cores::Parts(2), Cores::Parts(2), Cores::Parts(3), Cores::One]) {
        // The reader still has old records when the new rings are there.
        capture.stop();
        capture = Capture::start(&site, Some(&ring), cores).send_all(10 * round + 1..=10 * round + 10);
        let mut events: Vec<String> = Vec::new();
        while events.last().is_none_or(|event| event != "Replaced true") {
            events.push(read(&mut follower, &mut got, u64::MAX));
            assert!(["Died", "Replaced true"].contains(&events[events.len() - 1].as_str()), "{events:?}");
        }
        assert_eq!(got.texts(), vec![format!("1..{}", 10 * round); CHANNELS]);
        wait_for_readers(&last_ring(cores), &running);
    }
    assert_eq!((read(&mut follower, &mut got, 50), follower.lapped()), (String::new(), 0));
    assert_eq!(got.texts(), ["1..50"; CHANNELS]);
    running.into_iter().filter_map(finish).for_each(|printed| assert_eq!(printed, "200 messages in order\n"));
}

/// A mirror host keeps its two names after the capture has got a third core.
#[test]
#[ignore = "slow"]
fn a_host_that_lacks_a_part_is_reported_once() {
    let (site, ring, copy) = (Site::new(), Shm::new("parts"), Shm::new("copy"));
    let capture = Capture::start(&site, Some(&ring), Cores::Parts(3));
    fs::create_dir(copy.path()).expect("a folder");
    for part in 0..2 {
        fs::hard_link(ring.join(format!("part-{part}-of-3")), copy.join(format!("part-{part}-of-2"))).expect("linked");
    }
    let mut follower = open(&copy, false);
    let capture = capture.send_all(1..=5).flush();

    let expected = "part 0 of 3, but the directory has 2, so a part is missing";
    for more in [&[][..], &["--store", site.store.to_str().expect("text")]] {
        let (code, printed, errors) = tail(copy.text(), &[&["--from", "oldest"], more].concat());
        assert_eq!((code, printed[3].as_str(), errors.matches(expected).count()), (3, "1..5", 1), "{errors}");
    }
    assert_eq!(tail(&format!("{}/part-0-of-2", copy.text()), &["--from", "oldest"]).0, 0);
    let stat = sluice(&["ring", "stat", copy.text()]);
    assert!(stat.status.code() == Some(3) && text(&stat.stderr).contains(expected), "{stat:?}");
    for program in printers(&site).iter().take(1) {
        let output = start(program, &[copy.text()]).finish();
        assert!(!output.status.success() && text(&output.stderr).contains(expected), "{output:?}");
    }

    capture.stop();
    let mut got = Got::default();
    let fault = read(&mut follower, &mut got, 6);
    assert!(fault.starts_with("true ") && fault.contains(expected), "{fault}");
    assert_eq!(read(&mut follower, &mut got, 6), "Died");
    assert_eq!(got.texts(), ["1..5"; CHANNELS - 1]);
}
