//! Time while a store is written from files: steps of the capture's clock, and a slow disk.

use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};

use super::*;

/// Each clock epoch of the messages, with its first sequence.
fn epochs(folder: &Folder) -> Vec<(u8, u64)> {
    let mut reader = Reader::open(&folder.path("s")).unwrap();
    let (mut query, mut epochs) = (reader.query(Select::All), Vec::new());
    while let Some(QueryResult::Record(found)) = query.step().unwrap() {
        epochs.extend((found.header.kind == RecordKind::Message).then_some((found.clock_epoch, found.header.sequence)));
    }
    epochs.dedup_by_key(|(epoch, _)| *epoch);
    epochs
}

fn shifted(sequences: impl Iterator<Item = u64>, by_ns: i64) -> Vec<(i64, Vec<u8>)> {
    messages(sequences).into_iter().map(|(at_ns, frame)| (at_ns + by_ns, frame)).collect()
}

#[test]
fn a_step_back_in_a_file_begins_a_clock_epoch() {
    for writer in WRITERS {
        let folder = Folder::new();
        let parts = [shifted(1..100, 0), shifted(100..200, -SECOND / 100), shifted(200..300, -SECOND)];
        folder.store_frames(writer, "moldudp64", parts.concat());
        assert_eq!(epochs(&folder), [(0, 1), (1, 200)], "{writer}");
    }
}

#[test]
fn a_late_side_begins_no_clock_epoch() {
    for writer in WRITERS {
        let folder = Folder::new();
        folder.capture("a.pcap", messages((1..900).filter(|sequence| sequence % 50 != 0)));
        folder.capture("b.pcap", shifted(1..900, SECOND / 2));
        assert!(folder.store(writer, "moldudp64", ["a.pcap", "b.pcap"]).status.success());
        assert_eq!(epochs(&folder), [(0, 1)], "{writer}");
    }
}

#[test]
#[ignore = "slow"]
fn a_run_over_files_waits_for_a_slow_first_segment() {
    let strace = ["-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fallocate"];
    if !Command::new("strace").args(strace).arg("true").output().is_ok_and(|output| output.status.success()) {
        crate::support::skip("strace cannot run", false);
        return;
    }
    let folder = Folder::new();
    folder.capture("a.pcap", messages(1..101));
    folder.configure("moldudp64", ["a.pcap"; 2], "segment = \"16MiB\"");
    let slow = ["-e", "inject=fallocate:delay_enter=4s:when=1", SLUICE, "run", "run.toml"];
    let output =
        Process::run(Command::new("strace").args(strace).args(slow).current_dir(folder.0.path()).stdin(Stdio::null()));
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(folder.runs(), [(0, 100)]);
}
