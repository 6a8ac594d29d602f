//! An answer is partial exactly if the verdict for its selection is "Incomplete".

use std::collections::BTreeSet;

use sluice::internal::history::{Begin, HistoryError, HistoryReader, HistorySettings};
use sluice::internal::ring::{Received, Wait};
use sluice::internal::store::{Answer, QueryResult, Selection};

use super::*;
use crate::store::serve::Server;
use crate::support::command::{sluice_in, text};

const PLAY: &str = "ring play s ring --flat-out --readers=0 --capacity=65536 --arena=16MiB";

/// Standard output and standard error of a command that must end with `code`.
#[track_caller]
fn ended(folder: &Path, line: &str, code: i32) -> (String, String) {
    let output = sluice_in(folder, &Vec::from_iter(line.split_whitespace()));
    assert_eq!(output.status.code(), Some(code), "{line}: {}", text(&output.stderr));
    (text(&output.stdout), text(&output.stderr))
}

/// The store `s` with a session of IEX from 13:29:50 to 13:30:47. It lacks the packets of `silence`, in seconds from the first one.
fn day(silence: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    ended(folder.path(), "feed generate --protocol tops --messages 20k --out day.pcapng", 0);
    ended(folder.path(), &format!("feed split day.pcapng --out . --silence-a {silence}"), 0);
    ended(folder.path(), "feed arbitrate a.pcap --out s", 0);
    folder
}

/// Each reader of a selection of `s` must fail and name `cause`, or succeed if that is `None`.
#[track_caller]
fn assert_readers(folder: &Path, selection: &str, cause: Option<&str>) {
    let code = if cause.is_some() { 3 } else { 0 };
    for command in
        ["store query s", "store export s --force --out out.pcap", "store export s --force --out out.csv", PLAY]
    {
        let (out, said) = ended(folder, &format!("{command} {selection}"), code);
        assert!(cause.is_none_or(|cause| said.contains(cause) && said.contains("--partial")), "{command}: {said}");
        assert_eq!(ended(folder, &format!("{command} {selection} --partial"), 0).0, out, "{command}");
    }

    let server = Server::start(&folder.join("s"), &[]);
    let query = format!("?{}", selection.trim_start_matches("--").replace(" --", "&").replace(' ', "="));
    for headers in [&[][..], &["--header", "Prefer: return=minimal"]] {
        let (_, status, body) = server.curl(&query, headers);
        assert_eq!(status, if cause.is_some() { 500 } else { 200 }, "{query}");
        assert!(cause.is_none_or(|cause| text(&body).contains(cause)), "{}", text(&body));
    }
    assert_eq!(server.curl(&format!("{query}&partial=1"), &[]).1, 200);
}

/// The first sequence of each gap, and the outages, that a backtest meets.
fn backtest(store: &Path, begin: &Begin) -> (Vec<u64>, Vec<String>) {
    let mut reader = HistoryReader::open(Path::new(""), store, begin, HistorySettings::default()).unwrap();
    let (mut gaps, mut outages) = (Vec::new(), Vec::new());
    loop {
        match reader.recv(Wait::Spin, std::time::Duration::from_secs(10)) {
            Ok(Received::Record { record, .. }) => gaps.extend(record.gap_last.map(|_| record.meta.sequence)),
            Ok(Received::Died) => return (gaps, outages),
            Ok(_) => {}
            Err(HistoryError::Outage { what, .. }) => outages.push(what),
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn a_gap_fails_each_selection_that_overlaps_it_and_no_other() {
    let folder = day("12s..18s");
    let folder = folder.path();
    for selection in
        ["", "--day 2024-03-15", "--time 2024-03-15T13:29:58..13:30:04", "--stream 239.192.0.1:10378", "--sequence 1.."]
    {
        assert_readers(folder, selection, Some("lost on every side"));
    }
    for selection in ["--time 2024-03-15T13:30:20..13:30:30", "--time 2024-03-15T13:30:20..", "--sequence 1..50"] {
        assert_readers(folder, selection, None);
    }
    for command in ["store query s --table trade", "store query a.pcap", "ring tail ring --store s --from oldest"] {
        assert_eq!(ended(folder, command, 3).0, ended(folder, &format!("{command} --partial"), 0).0);
    }
    assert!(ended(folder, "store tables s --out lake --feed f --box b", 3).0.contains("1 segment converted"));

    // The reader does not meet the gap's record.
    let inside = "--time 2024-03-15T13:30:04..13:30:05";
    assert!(ended(folder, &format!("store query s {inside}"), 3).1.contains("lost on every side"));
    ended(folder, &format!("store query s {inside} --partial"), 6);
    assert_eq!(backtest(&folder.join("s"), &Begin::Time(BEGIN_NS + 4_000_000_000)).0.len(), 1);
}

#[test]
fn a_limit_fails_only_for_a_loss_before_its_last_row() {
    let folder = day("12s..18s");
    let all = ended(folder.path(), "store query s", 3).0;
    let records_before = all.lines().skip(1).position(|line| line.contains(",gap,")).unwrap();
    ended(folder.path(), &format!("store query s --limit {}", records_before - 1), 0);
    ended(folder.path(), &format!("store query s --limit {}", records_before + 2), 3);
    ended(folder.path(), "store query s --table trade --limit 1", 0);
}

#[test]
fn a_missing_end_counts_only_if_the_selection_reaches_beyond_the_data() {
    let folder = day("20s..999s");
    let folder = folder.path();
    assert_readers(folder, "--time 2024-03-15T13:30:00..13:30:40", Some("sluice was not running"));
    assert_readers(folder, "--day 2024-03-15", Some("end missing"));
    assert_readers(folder, "--sequence 1..19000", Some("end missing"));
    for selection in ["", "--time 2024-03-15T13:30:00..", "--sequence 1.."] {
        assert_readers(folder, selection, None);
    }

    ended(folder, "store repair s day.pcapng", 0);
    assert_readers(folder, "--sequence 1..999999", None);
}

#[test]
fn a_late_start_counts_only_if_the_selection_begins_before_the_data() {
    let folder = day("0s..15s");
    let folder = folder.path();
    for selection in ["--time 2024-03-15T13:30:00..13:30:20", "--day 2024-03-15", "--sequence 1..19000"] {
        assert_readers(folder, selection, Some("late start"));
    }
    for selection in ["", "--time ..2024-03-15T13:30:20", "--time 2024-03-15T13:30:10..13:30:20"] {
        assert_readers(folder, selection, None);
    }

    assert_eq!(backtest(&folder.join("s"), &Begin::Oldest), (vec![], vec![]));
    assert_eq!(backtest(&folder.join("s"), &Begin::Time(BEGIN_NS)), (vec![1], vec![]));
}

#[test]
fn retention_counts_only_if_the_selection_names_what_it_has_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    write_store(&folder.join("s"), SESSION, 300);
    ended(folder, "store prune s --max-bytes 200KiB", 0);
    for selection in ["--time 2024-03-15T13:30:00.002..13:30:00.290", "--sequence 2..290", "--arrival 2.."] {
        assert_readers(folder, selection, Some("pruned"));
    }
    for selection in ["", "--time ..2024-03-15T13:30:00.290", "--sequence 280..290", "--arrival 0.."] {
        assert_readers(folder, selection, None);
    }

    assert_eq!(backtest(&folder.join("s"), &Begin::Oldest), (vec![], vec![]));
    assert_eq!(backtest(&folder.join("s"), &Begin::Time(BEGIN_NS)), (vec![1], vec![]));
    ended(folder, "ring tail ring --store s --from 2024-03-15T13:30:00.002", 3);
}

#[test]
fn a_channel_that_begins_long_after_the_others_fails_only_its_own_readers() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = SyncStore::create(&folder.path().join("s"), SyncSettings::default()).unwrap();
    (0..3).for_each(|id| store.stream_begin_key(StreamId(id), &format!("moldudp64/CHANNEL-0{id}/r0")));
    for second in 0..600 {
        for (id, _) in (0..).zip([0, 1, 300]).filter(|(_, begin)| *begin <= second) {
            let meta =
                RecordMeta::message(StreamId(id), Side::A, 5_000 + second, BEGIN_NS + second as i64 * 1_000_000_000);
            store.append(&meta, b"tick").unwrap();
        }
    }
    store.close().unwrap();

    assert!(ended(folder.path(), "store query s", 3).1.contains("late start: messages 1 to 5299"));
    ended(folder.path(), "store query s --stream CHANNEL-01", 0);
    assert_eq!(backtest(&folder.path().join("s"), &Begin::Oldest), (vec![1], vec![]));
}

#[test]
fn an_answer_gives_each_cause_once_and_reads_on() {
    let folder = day("12s..18s");
    let mut answer = Answer::open(&folder.path().join("s"), &Selection::default()).unwrap();
    let known = answer.known_damage();
    let (mut before, mut after, mut damage) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    while let Some(result) = answer.step().unwrap() {
        match result {
            QueryResult::Record(found) if !found.header.kind.is_data() => {}
            QueryResult::Record(found) if damage.is_empty() => _ = before.insert(found.header.sequence),
            QueryResult::Record(found) => _ = after.insert(found.header.sequence),
            QueryResult::Damage(found) => damage.push(*found),
        }
    }

    assert_eq!(damage, known);
    let lost = &damage[0].lost[0];
    assert_eq!((before.last(), after.first()), (Some(&(lost.first - 1)), Some(&(lost.last.unwrap() + 1))));
}
