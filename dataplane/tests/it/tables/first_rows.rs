//! A query with a limit reads only the beginning of a capture.

use std::fs;
use std::io::Read;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use sluice::internal::sys::clock;

use super::run;
use crate::support::frames::Udp;
use crate::support::wait::until;
use crate::support::{Process, mold};

/// Each packet comes with its time in ms, its side and its sequence. It has one Order Delete of ITCH 5.0.
fn capture(packets: impl Iterator<Item = (u32, u8, u64)>) -> Vec<u8> {
    let mut packets = Vec::from_iter(packets);
    packets.sort_unstable();

    let mut file = [0xa1b2_3c4d_u32, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat();
    for (ms, side, sequence) in packets {
        let mut payload = mold::header(mold::SESSION, sequence, 1);
        payload.extend([&[0, 19, b'D', 0, 1][..], &[0; 8], &sequence.to_be_bytes()].concat());
        let frame = Udp::to(Ipv4Addr::new(239, 1, 1, side), 30_001, &payload).frame();
        let head = [1_710_500_000 + ms / 1_000, ms % 1_000 * 1_000_000, frame.len() as u32, frame.len() as u32];
        file.extend(head.map(u32::to_le_bytes).concat());
        file.extend(frame);
    }
    file
}

/// Side B is 4 s late, and fills the gaps of side A.
fn with_slow_side() -> Vec<u8> {
    let side_a = (1..=12_000).filter(|sequence| sequence % 50 != 7).map(|sequence| (sequence, 1, sequence.into()));
    let side_b = (1..=12_000).map(|sequence| (sequence + 4_000, 2, sequence.into()));
    capture(side_a.chain(side_b))
}

/// Checks that each limit gives the first rows of the whole answer, and its exit code.
#[track_caller]
fn check_limits(folder: &Path, whole_exit: i32, limits: &[(usize, i32)]) {
    for (flags, header_lines) in [("--table order_delete", 1), ("--json", 0)] {
        let words = format!("store query day.pcap --protocol moldudp64 {flags}");
        let (whole, _) = run(folder, whole_exit, &words);
        for &(limit, exit) in limits {
            let (first, told) = run(folder, exit, &format!("{words} --limit {limit}"));
            assert!(first.lines().eq(whole.lines().take(limit + header_lines)), "{flags} --limit {limit}: {told}");
            assert!(exit == 3 || !told.contains("lost"), "{told}");
        }
    }
}

#[test]
fn a_limit_is_partial_only_for_a_loss_before_its_last_row() {
    let folder = tempfile::tempdir().expect("a folder");
    let sequences = (1..=30_000).filter(|sequence| ![100, 16_380].contains(sequence));
    let file = capture(sequences.map(|sequence| (sequence, 1, sequence.into())));

    // Only a reading of the whole file meets its cut record.
    fs::write(folder.path().join("day.pcap"), &file[..file.len() - 1]).expect("written");
    check_limits(folder.path(), 3, &[(10, 0), (500, 3)]);
}

#[test]
fn a_limit_beyond_the_first_try_gets_its_rows_and_the_packets_of_a_slow_side() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = with_slow_side();

    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(&file[..], flate2::Compression::fast()).read_to_end(&mut packed).expect("packed");
    fs::write(folder.path().join("day.pcap"), packed).expect("written");
    check_limits(folder.path(), 0, &[(10, 0), (5_000, 0), (11_000, 0), (1_000_000, 0)]);
}

#[test]
#[ignore = "slow"]
fn pauses_do_not_change_the_arrival_indexes_of_a_capture() {
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("day.pcap"), with_slow_side()).expect("written");
    let words = "store query day.pcap --protocol moldudp64";
    let (unpaused, _) = run(folder.path(), 0, words);

    let query = Process::sluice_in(folder.path(), &Vec::from_iter(words.split(' ')));
    until("the import has begun, or the query has ended", || {
        let files = fs::read_dir(format!("/proc/{}/fd", query.id())).into_iter().flatten().flatten();
        let names = Vec::from_iter(files.filter_map(|file| fs::read_link(file.path()).ok()));
        (names.is_empty() || names.iter().any(|name| name.to_string_lossy().contains(".tri"))).then_some(())
    });

    // Each pause is longer than a live store keeps a block open. The times between them double, so one falls into a block.
    for running_ms in [2, 4, 8, 16, 32, 64] {
        clock::sleep(Duration::from_millis(running_ms));
        query.signal(Signal::SIGSTOP);
        clock::sleep(Duration::from_millis(1_100));
        query.signal(Signal::SIGCONT);
    }
    assert!(query.finish().stdout == unpaused.as_bytes());
}
