//! Ledgers from files.

use sluice::internal::ledger::archive::ArchiveSettings;
use sluice::internal::ledger::client::files::DumpWriter;
use sluice::internal::ledger::meta_stream::order::SequenceCheck;
use sluice::internal::ledger::source::file;
use sluice::internal::ledger::source::file::FileSettings;
use sluice::internal::ledger::transfer::recorder::Recorder;

use super::*;

fn played_file(path: &Path) -> FileSettings {
    FileSettings {
        path: path.into(),
        kept: None,
        first: None,
        count: 0,
        cycle: false,
        window_ns: 0,
        interval_ns: 0,
        passphrase: None,
    }
}

/// What a run of these sequences must bring: all, or those before the first that does not follow.
fn in_order(sequences: &[u32]) -> (usize, Outcome) {
    let mut order = SequenceCheck::default();
    let dense = sequences.iter().take_while(|sequence| order.check(**sequence).is_ok()).count();
    (dense, if dense == sequences.len() { Outcome::Ended } else { Outcome::Failed })
}

#[test]
#[ignore = "slow"]
fn every_real_meta_comes_through_the_pipe_and_the_file_source_byte_for_byte() {
    let Some(data) = crate::support::data() else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let setup = Setup { policy: Policy::Auto, encoders: 2, own_core: true, ..Setup::default() };
    let renumbered = Setup { renumber: Some(1000), ..Setup { policy: Policy::Always, ..Setup::default() } };
    let (mut files, mut skipping) = (0, 0);
    for (path, _) in crate::ledger::client::follow::manifest(&data) {
        let metas = crate::ledger::client::follow::metas(&path);
        let sequences: Vec<u32> = metas.iter().map(|(sequence, _)| *sequence).collect();
        let bodies: Vec<Vec<u8>> = metas.into_iter().map(|(_, meta)| meta).collect();
        let stream = file_of(directory.path(), "stream.xdr", &framed(&bodies));
        let sources = || {
            [
                piped(&format!("cat {} >&3", quoted(&stream))),
                file::open(&played_file(&stream), renumbered.layout()).expect("opens"),
            ]
        };
        for source in sources() {
            let (ledgers, ended, reason) = Running::start(source, &renumbered).all();
            assert_eq!((ledgers.len(), ended), (bodies.len(), Outcome::Ended), "{}: {reason:?}", path.display());
            for (index, (played, body)) in ledgers.iter().zip(&bodies).enumerate() {
                assert_eq!(played.begin.sequence, 1000 + index as u32);
                assert!(played.bytes == *body, "{}: ledger {index}", path.display());
            }
        }
        let (dense, outcome) = in_order(&sequences);
        skipping += usize::from(outcome == Outcome::Failed);
        for source in sources() {
            let (ledgers, ended, reason) = Running::start(source, &setup).all();
            let seen: Vec<u32> = ledgers.iter().map(|played| played.begin.sequence).collect();
            assert_eq!((&seen[..], ended), (&sequences[..dense], outcome), "{}: {reason:?}", path.display());
            assert!(ledgers.iter().zip(&bodies).all(|(played, body)| played.bytes == *body), "{}", path.display());
        }
        files += 1;
    }
    assert!(files >= 35 && skipping > 0, "{files} files, of which {skipping} skip");
}

#[test]
fn a_dump_and_a_data_directory_are_replayed_in_a_loop_with_new_numbers() {
    let directory = tempfile::tempdir().expect("a directory");
    let dump = directory.path().join("dump");
    let writer = DumpWriter::open(&dump).expect("made");
    let settings = ArchiveSettings {
        directory: directory.path().join("kept"),
        keeper: Default::default(),
        source: "test".into(),
        network: [0; 8],
        start: 41,
        reset: false,
    };
    let (mut recorder, _) = Recorder::open(&settings).expect("opens");
    let ledgers: Vec<Vec<u8>> =
        (41..44).map(|sequence| made_up(sequence, 700_000, PayloadKind::Compressible)).collect();
    for (sequence, ledger) in (41..).zip(&ledgers) {
        writer.put(sequence, ledger).expect("written");
        recorder.put(sequence, ledger).expect("recorded");
    }
    recorder.close().1.expect("durable");
    for path in [&dump, &settings.directory] {
        let cycle = FileSettings { cycle: true, count: 8, ..played_file(path) };
        let setup = Setup { renumber: Some(1), ..Setup::default() };
        let (seen, ended, reason) = Running::start(file::open(&cycle, setup.layout()).expect("opens"), &setup).all();
        assert_eq!((seen.len(), ended), (8, Outcome::Ended), "{reason:?}");
        for (index, played) in seen.iter().enumerate() {
            assert_eq!(played.begin.sequence, 1 + index as u32);
            assert!(played.bytes == ledgers[index % 3], "{}: ledger {index}", path.display());
        }
        let own = FileSettings { first: Some(42), ..played_file(path) };
        let (seen, ..) =
            Running::start(file::open(&own, Setup::default().layout()).expect("opens"), &Setup::default()).all();
        assert_eq!(seen.iter().map(|played| played.begin.sequence).collect::<Vec<_>>(), [42, 43]);
        // A cycle without new numbers repeats its sequences: this breaks the contract, and the run reports it.
        let (seen, ended, _) =
            Running::start(file::open(&cycle, Setup::default().layout()).expect("opens"), &Setup::default()).all();
        assert_eq!((seen.len(), ended), (3, Outcome::Failed));
    }
}
