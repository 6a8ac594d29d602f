//! The order of a source's ledgers, and its end.

use sluice::internal::ledger::source::{Poll, SourceError};

use super::*;

/// A source that reports the events of the test.
struct Told {
    script: std::vec::IntoIter<Result<Poll, &'static str>>,
}

impl Told {
    fn saying(script: Vec<Result<Poll, &'static str>>) -> Box<dyn Source> {
        Box::new(Told { script: script.into_iter() })
    }

    fn ledgers(sequences: &[u32]) -> Box<dyn Source> {
        let ledger = |&sequence| [Ok(Poll::Begin { sequence, bytes: Some(10) }), Ok(Poll::Bytes(10)), Ok(Poll::End)];
        Told::saying(sequences.iter().flat_map(ledger).collect())
    }
}

impl Source for Told {
    fn description(&self) -> String {
        "told".into()
    }

    fn start(&mut self, _now: i64) -> Result<Vec<RawFd>, SourceError> {
        Ok(Vec::new())
    }

    fn poll(&mut self, room: &mut [u8], _now: i64) -> Result<Poll, SourceError> {
        let room_bytes = room.len().min(10);
        room[..room_bytes].fill(7);
        self.script.next().unwrap_or(Ok(Poll::Finished)).map_err(|what| SourceError(what.into()))
    }
}

#[test]
#[ignore = "slow"]
fn a_node_is_read_before_anything_is_packed_and_nothing_goes_raw() {
    let directory = tempfile::tempdir().expect("a directory");
    let bytes = 12 << 20;
    let path = file_of(directory.path(), "stream", &framed(&[meta(9, bytes)]));
    for policy in [Policy::Always, Policy::Auto] {
        // The encoder never has a turn before the node has written all: its ledger waits in memory.
        let encoders_held = Arc::new(AtomicBool::new(true));
        let setup = Setup { policy, encoders_held, ..Setup::default() };
        let running = Running::start(piped(&format!("cat {} >&3", quoted(&path))), &setup);
        wait("the node has written all", || running.counters.get(SourceCounter::Ledgers) == 1);
        setup.encoders_held.store(false, Ordering::Relaxed);
        let (ledgers, outcome, reason) = running.all();
        assert_eq!((ledgers.len(), outcome, reason), (1, Outcome::Ended, None), "{policy:?}");
        assert!(ledgers[0].bytes == meta(9, bytes), "{policy:?}");
        // The last few bytes do not get smaller by packing.
        let (last, full) = ledgers[0].chunks.split_last().expect("chunks");
        assert!(last.0 < 4096 && full.iter().all(|(_, codec)| *codec == Codec::Zstd), "{policy:?}: {full:?} {last:?}");
        assert_eq!(ledgers[0].fallbacks, 0, "{policy:?}");
    }
}

#[test]
fn a_source_that_rewinds_skips_or_repeats_ends_the_run_with_an_error() {
    let setup = Setup { policy: Policy::Never, encoders: 0, ..Setup::default() };
    let run = |source, setup: &Setup| {
        let (ledgers, outcome, reason) = Running::start(source, setup).all();
        (ledgers.iter().map(|played| played.begin.sequence).collect::<Vec<_>>(), outcome, reason)
    };
    assert_eq!(run(Told::ledgers(&[7, 8, 9]), &setup), (vec![7, 8, 9], Outcome::Ended, None));
    for (sequences, text) in [
        ([7, 6], "gave ledger 6 after 7"),
        ([7, 9], "gave ledger 9 after 7"),
        ([7, 7], "gave ledger 7 after 7"),
        ([7, 0], "gave ledger 0"),
    ] {
        let (seen, outcome, reason) = run(Told::ledgers(&sequences), &setup);
        let reason = reason.expect("a reason");
        assert_eq!((seen, outcome), (vec![7], Outcome::Failed), "{reason}");
        assert!(reason.contains(text) && reason.contains("renumber"), "{reason}");
    }
    let renumbered = Setup { renumber: Some(100), ..setup };
    assert_eq!(run(Told::ledgers(&[7, 7, 3, 900]), &renumbered), (vec![100, 101, 102, 103], Outcome::Ended, None));
    let last = Setup { renumber: Some(u32::MAX - 2), ..renumbered };
    let (seen, outcome, _) = run(Told::ledgers(&[1, 2, 3]), &last);
    assert_eq!((seen, outcome), (vec![u32::MAX - 2, u32::MAX - 1], Outcome::Ended), "no sequence is left");
}

#[test]
fn a_failure_of_the_source_is_not_reported_as_its_end() {
    let setup = Setup { policy: Policy::Never, encoders: 0, ..Setup::default() };
    let begin = |bytes| Ok(Poll::Begin { sequence: 3, bytes });
    for (script, text) in [
        (vec![begin(None), Ok(Poll::Bytes(10)), Err("the disk is gone")], "the disk is gone"),
        (vec![begin(Some(20)), Ok(Poll::Bytes(10)), Ok(Poll::End)], "10 bytes came, 20 were declared"),
        (vec![begin(Some(5)), Ok(Poll::Bytes(10))], "10 bytes came, 5 were declared"),
        (vec![begin(Some(300 << 20))], "ledger 3 has 314572800 bytes or more"),
    ] {
        let (ledgers, outcome, reason) = Running::start(Told::saying(script), &setup).all();
        let reason = reason.expect("a reason");
        assert_eq!((ledgers.len(), outcome), (0, Outcome::Failed), "{reason}");
        assert!(reason.contains(text), "{reason}");
    }
}
