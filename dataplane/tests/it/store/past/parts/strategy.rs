//! What a strategy needs of a history reader: to know when it is live, and not to wait for the disk then.

use sluice::internal::history::Position;
use sluice::internal::ring::StartAt;

use super::*;
use crate::support::wait::{Deadline, wait};

/// The calls of the family `read` that this thread has made (proc_pid_io(5)). Sockets use others.
fn file_calls() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").expect("the kernel counts them");
    let calls = counters.lines().filter(|line| line.starts_with("syscr"));
    calls.map(|line| line[7..].parse::<u64>().expect("a number")).sum()
}

#[test]
fn a_live_reader_reads_no_file_and_its_cursor_keeps_up() {
    let (site, ring) = (Site::new(), Shm::new("strategy"));
    let mut capture = Capture::start(&site, Some(&ring), Cores::Parts(2));
    let mut reader = follow(&site, &ring, Begin::Ring(StartAt::Head), Save::EachSecond);
    let of_counting = file_calls().abs_diff(file_calls());
    let has_moved = || {
        let position = Position::read(site.cursor.as_ref()).expect("a cursor");
        let parts = &serde_json::to_value(position).expect("JSON")["parts"];
        [1, 2].iter().all(|&part| parts[part]["arrival"].as_u64() > Some(40))
    };

    let (mut got, deadline) = (Got::default(), Deadline::new());
    for sequence in (1..).take_while(|_| !has_moved()) {
        deadline.check("the cursor keeps up");
        capture = capture.send_all(sequence..=sequence).flush();
        std::thread::sleep(Duration::from_millis(20));

        let before = file_calls();
        got.read(&mut reader, |got| got.all_at(sequence));
        assert!(file_calls() - before <= of_counting + 1 && reader.reader().is_live(), "at message {sequence}");
    }
}

#[test]
fn a_reader_is_live_only_at_the_head_of_its_ring() {
    for cores in [Cores::One, Cores::Parts(2)] {
        let (site, ring) = (Site::new(), Shm::new("strategy"));
        let capture = Capture::start(&site, Some(&ring), cores).send_all(1..=500).flush();

        let mut blind = follow(&site, &Shm::new("unseen"), Begin::Oldest, Save::OnRequest);
        Got::default().read(&mut blind, |got| got.all_at(500));
        assert!(!blind.reader().is_live() && blind.reader().warnings()[0].contains("unseen"));
        drop(blind);

        let (mut reader, mut got) = (follow(&site, &ring, Begin::Oldest, Save::OnRequest), Got::default());
        got.read(&mut reader, |got| got.all_at(490));
        assert!(!reader.reader().is_live() && reader.reader().lag() >= 40);
        let _capture = capture.send_all(501..=501);
        got.read(&mut reader, |got| got.all_at(501));
        assert_eq!((reader.reader().is_live(), reader.reader().lag()), (true, 0), "{cores:?}");
    }
}

#[test]
fn a_reader_can_decide_to_follow_after_a_restart() {
    for cores in [Cores::One, Cores::Parts(2)] {
        let (site, ring) = (Site::new(), Shm::new("strategy"));
        let capture = Capture::start(&site, Some(&ring), cores).send_all(1..=5).flush();
        let staying = ConsumerSettings { follow_live: false, ..ConsumerSettings::default() };
        let settings = HistorySettings { ring: staying, ..HistorySettings::default() };
        let opened = CursorReader::open(&ring, &site.store, &Begin::Oldest, settings, None, Save::OnRequest);
        let (mut reader, mut got) = (opened.expect("opens"), Got::default());
        got.read(&mut reader, |got| got.all_at(5));
        capture.stop();

        let capture = Capture::start(&site, Some(&ring), cores);
        wait("the ring is replaced", || {
            matches!(reader.recv(Wait::default(), BOUND), Ok(Received::Replaced { followed: false, .. }))
        });
        let _capture = capture.send_all(6..=9).flush();
        reader.follow();
        got.read(&mut reader, |got| got.all_at(9));
        assert_eq!(got.texts(), ["1..9"; CHANNELS]);
    }
}
