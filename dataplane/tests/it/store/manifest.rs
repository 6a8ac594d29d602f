//! The manifest and the spans: what readers say after each thing that can happen to a store's files.

use std::fs;
use std::path::{Path, PathBuf};

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::store::block::progress::Loss;
use sluice::internal::store::coverage::{self, Cause, State, Watched};
use sluice::internal::store::retention::list;
use sluice::internal::store::{Codec, FLAG_LATE_FILL, RecordKind, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};
use sluice::internal::wire::framing::marks::{Marks, Point};

use crate::support::command::{sluice_line, text};

const KEY: &str = "moldudp64/DAY/r0";
const SECOND: i64 = 1_000_000_000;

fn settings() -> SyncSettings {
    SyncSettings { block_bytes: 64 << 10, blocks_in_flight: 4, segment_bytes: 512 << 10, ..SyncSettings::default() }
}

/// Message n comes in second n.
fn message(sequence: u64) -> RecordMeta {
    RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64 * SECOND)
}

/// The store `s` in a folder.
struct Folder(tempfile::TempDir);

impl Folder {
    /// With so many segments of 100 messages.
    fn with(segments: u64) -> Folder {
        let folder = Folder(tempfile::tempdir().unwrap());
        (0..segments).for_each(|at| _ = folder.write(100 * at + 1..=100 * at + 100).close().unwrap());
        folder
    }

    fn store(&self) -> PathBuf {
        self.0.path().join("s")
    }

    fn write(&self, sequences: impl IntoIterator<Item = u64>) -> SyncStore {
        write(&self.store(), sequences)
    }

    fn segment(&self, number: u64) -> PathBuf {
        list(&self.store()).unwrap().into_iter().find(|file| file.number == Some(number)).unwrap().path
    }

    /// The exit code, the messages and the errors of a query.
    fn query(&self, flags: &str) -> (i32, usize, String) {
        let output = sluice_line(self.0.path(), format!("store query s {flags}").trim());
        (output.status.code().unwrap(), text(&output.stdout).matches(",message,").count(), text(&output.stderr))
    }

    fn is_whole(&self) -> bool {
        sluice_line(self.0.path(), "store verify s").status.success()
    }

    /// Without the end, which no mark proves.
    fn spans(&self) -> Vec<(Cause, u64, u64)> {
        let report = coverage::read(&self.store(), None).unwrap();
        let spans = report.channels.iter().flat_map(|channel| &channel.spans).chain(&report.spans);
        let spans = spans.filter(|span| span.cause != Cause::NotProved);
        spans.map(|span| (span.cause, span.first.unwrap_or(0), span.last.unwrap_or(0))).collect()
    }
}

fn write(path: &Path, sequences: impl IntoIterator<Item = u64>) -> SyncStore {
    let mut store = SyncStore::create(path, settings()).unwrap();
    store.stream_begin_key(StreamId(0), KEY);
    sequences.into_iter().for_each(|sequence| store.append(&message(sequence), b"tick").unwrap());
    store
}

#[test]
fn a_deleted_last_segment_is_a_loss_until_it_is_back() {
    let folder = Folder::with(3);
    let (last, away) = (folder.segment(3), folder.0.path().join("away"));
    fs::rename(&last, &away).unwrap();
    let (code, rows, errors) = folder.query("");
    assert!(
        (code, rows) == (3, 200) && errors.contains("segment 3 is missing") && errors.contains("201..=300"),
        "{errors}"
    );
    assert_eq!((folder.query("--sequence 1..200").0, folder.is_whole()), (0, false));
    assert_eq!(folder.spans(), [(Cause::Complete, 1, 200), (Cause::Damaged, 201, 300)]);
    // The next start takes these numbers for a gap of the feed.
    let mut store = folder.write([]);
    store.append(&RecordMeta { kind: RecordKind::Gap, ..message(201) }, &310u64.to_le_bytes()).unwrap();
    store.append(&message(311), b"tick").unwrap();
    store.close().unwrap();
    assert_eq!(folder.query("--sequence 250..260").0, 3);
    assert_eq!(folder.spans().iter().filter(|span| span.0.is_incomplete()).count(), 2);
    fs::rename(&away, &last).unwrap();
    assert!(folder.is_whole());
    assert_eq!(
        folder.spans(),
        [(Cause::Complete, 1, 300), (Cause::LostOnAllSides, 301, 310), (Cause::Complete, 311, 311)]
    );
}

#[test]
fn the_oldest_segments_may_go_but_not_all_of_them() {
    let folder = Folder::with(3);
    fs::remove_file(folder.segment(1)).unwrap();
    assert_eq!((folder.is_whole(), folder.spans()), (true, vec![(Cause::Complete, 101, 300)]));
    let early = coverage::read(&folder.store(), Some((SECOND, 150 * SECOND))).unwrap();
    assert_eq!(early.spans.iter().map(|span| span.cause).collect::<Vec<_>>(), [Cause::Pruned]);
    [2, 3].into_iter().for_each(|number| fs::remove_file(folder.segment(number)).unwrap());
    assert_eq!((folder.query("").0, folder.spans()), (3, vec![(Cause::Damaged, 1, 300)]));

    let pruned = Folder::with(2);
    let all = sluice::internal::store::retention::Retention { bytes_max: Some(1), ..Default::default() };
    assert_eq!(crate::support::store::prune(&pruned.store(), &all, i64::MAX).unwrap().len(), 2);
    assert_eq!(pruned.spans(), []);
    pruned.write(201..=300).close().unwrap();
    assert!(pruned.is_whole() && pruned.segment(3).exists());
}

#[test]
fn pruned_time_ends_at_the_same_moment_before_and_after_the_next_writer() {
    let folder = Folder::with(3);
    fs::remove_file(folder.segment(1)).unwrap();
    assert_eq!(coverage::kept_from(&folder.store()).unwrap(), Some(100 * SECOND + 1));

    folder.write(301..=400).close().unwrap();
    assert_eq!(coverage::kept_from(&folder.store()).unwrap(), Some(100 * SECOND + 1));
}

#[test]
fn a_broken_manifest_hides_no_record_and_is_repaired() {
    let others = [1, 3, 5].map(Folder::with);
    for case in 0..9 {
        let folder = Folder::with(3);
        let path = folder.store().join("segments.manifest");
        let bytes = fs::read(&path).unwrap();
        let take = |name| _ = fs::copy(others[case % 3].store().join(name), folder.store().join(name)).unwrap();
        match case {
            0 => fs::write(&path, []).unwrap(),
            1 => fs::write(&path, &bytes[..bytes.len() / 2]).unwrap(),
            2 => fs::write(&path, vec![0; bytes.len()]).unwrap(),
            3..6 => take("segments.manifest"),
            _ => ["segments.manifest", "segments.spans"].into_iter().for_each(take),
        }
        let (code, rows, errors) = folder.query("");
        assert!((code, rows) == (3, 300) && errors.contains("`sluice store repair s`"), "{case}: {errors}");
        coverage::repair(&folder.store(), false).unwrap();
        assert_eq!((folder.is_whole(), folder.spans()), (true, vec![(Cause::Complete, 1, 300)]), "{case}");
    }
}

#[test]
fn a_repair_forgets_no_deleted_segment() {
    let folder = Folder::with(2);
    fs::remove_file(folder.segment(2)).unwrap();
    fs::write(folder.store().join("segments.manifest"), "?").unwrap();
    coverage::repair(&folder.store(), false).unwrap();
    assert_eq!(folder.spans(), [(Cause::Complete, 1, 100), (Cause::Damaged, 101, 200)]);
}

#[test]
fn the_fuzzer_reaches_the_parser_of_the_channels() {
    for (number, accepted) in [(1, 1), (0, 0), (65_536, 0)] {
        let line = format!("moldudp64\t{number}\t239.1.1.1:30001\t\tday\n");
        assert_eq!(coverage::parse_any(line.as_bytes()), accepted);
    }
}

#[test]
fn no_changed_byte_of_manifest_or_spans_changes_the_answer() {
    let folder = Folder::with(2);
    for name in ["segments.manifest", "segments.spans"] {
        let path = folder.store().join(name);
        let whole = fs::read(&path).unwrap();
        assert_eq!(coverage::parse_any(&whole), 1);
        for at in (0..whole.len().min(400)).step_by(3) {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x80;
            fs::write(&path, bytes).unwrap();
            assert_eq!(folder.spans(), [(Cause::Complete, 1, 200)], "{name}, byte {at}");
        }
        fs::write(&path, whole).unwrap();
    }
}

#[test]
fn segments_behind_the_manifest_are_no_fault_and_no_manifest_proves_no_end() {
    let folder = Folder::with(1);
    let paths = ["segments.manifest", "segments.spans"].map(|name| folder.store().join(name));
    let before = paths.clone().map(|path| fs::read(path).unwrap());
    folder.write(101..=200).close().unwrap();
    // As if a release without manifests had written the second segment.
    paths.iter().zip(before).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    assert!(folder.is_whole());
    let mut store = folder.write(201..=300);
    store.notes().mark(KEY, Marks { end: Some(Point { next: 301, at_ns: 300 * SECOND }), ..Marks::default() });
    store.close().unwrap();
    let report = coverage::read(&folder.store(), None).unwrap();
    assert!(folder.is_whole() && report.complete && report.end_proved && report.warnings.is_empty(), "{report:?}");
    paths.iter().for_each(|path| fs::remove_file(path).unwrap());
    let scanned = coverage::read(&folder.store(), None).unwrap();
    assert!(folder.is_whole() && scanned.state == State::NotProved && !scanned.end_proved);
    assert_eq!(scanned.channels[0].spans[0], report.channels[0].spans[0]);
}

#[test]
fn a_loss_that_only_the_manifest_has_outlives_a_restart_and_can_be_filled() {
    use sluice::internal::store::segment_files::{Files, FilesSettings};
    let folder = Folder::with(1);
    let (directory, retention) = (folder.store(), Default::default());
    let files =
        FilesSettings { directory, single: None, preallocate_bytes: 0, block_bytes: 8192, direct: false, retention };
    let (files, next) = Files::start(files, Box::new(|| ()), |_| ()).unwrap();
    let loss = Loss { stream: KEY.into(), first: 101, last: 150, reason: 1, times: (101 * SECOND, 150 * SECOND) };
    while !files
        .notes()
        .progress(|progress| (progress.arrival_next, progress.unwritten) = (next + 50, vec![loss.clone()]))
    {}
    drop(files);
    for more in [151..151, 151..201] {
        folder.write(more).close().unwrap();
        let (code, _, errors) = folder.query("");
        assert!(
            code == 3 && errors.matches("this host: the disk was full").count() == 1 && errors.contains("101..=150"),
            "{errors}"
        );
        assert_eq!((folder.query("--sequence 1..100").0, folder.spans()[1]), (0, (Cause::LostOnThisHost, 101, 150)));
    }
    let mut store = folder.write([]);
    (101..=150).for_each(|at| store.append(&RecordMeta { flags: FLAG_LATE_FILL, ..message(at) }, b"tick").unwrap());
    store.close().unwrap();
    assert_eq!((folder.is_whole(), folder.spans()), (true, vec![(Cause::Complete, 1, 200)]));
}

#[test]
fn an_import_that_did_not_end_can_be_forgotten() {
    let folder = Folder::with(0);
    let mut store = folder.write(1..=100);
    store.notes().import_begins("1".into(), "day.pcap".into(), (SECOND, 200 * SECOND)).unwrap();
    store.flush().unwrap();
    assert!(
        sluice::internal::store::Reader::open(&folder.store()).unwrap().damage().is_empty(),
        "a follower only waits"
    );
    assert_eq!((folder.query("").0, folder.is_whole()), (3, false));
    store.close().unwrap();
    for (forgets, code) in [(false, 3), (true, 0)] {
        coverage::repair(&folder.store(), forgets).unwrap();
        assert_eq!(folder.query("").0, code);
    }
}

#[test]
fn a_silent_channel_is_a_warning_but_a_night_is_not() {
    let folder = Folder::with(0);
    let mut store = folder.write(1..=1);
    for second in (1..30).chain(50_000..50_005) {
        let late = if (25..50_003).contains(&second) { 25 } else { second };
        for (groups, last) in [("A=239.1.1.1:1", late), ("A=239.1.1.2:1", second.min(5))] {
            let (packets, feed_last_ns) = (Some((SECOND, last * SECOND)), Some(second * SECOND));
            store
                .notes()
                .watch(groups, Watched { packets, feed_last_ns, is_silent: last == 5 && second >= 15, refused: None });
        }
    }
    store.close().unwrap();
    let report = coverage::read(&folder.store(), None).unwrap();
    let silent: Vec<_> = report.warnings.iter().filter(|line| line.contains("silent")).collect();
    assert!(report.state == State::NotProved && silent.len() == 1 && silent[0].contains("239.1.1.2:1"), "{report:?}");
}

#[test]
fn each_number_is_in_the_span_of_its_fate_with_its_time() {
    for seed in 0..6 {
        let (mut random, folder) = (Pcg64Mcg::seed_from_u64(seed), Folder::with(0));
        let codec = if seed % 2 == 0 { Codec::None } else { Codec::Zstd };
        let mut store = SyncStore::create(&folder.store(), SyncSettings { codec, ..settings() }).unwrap();
        (0..3).for_each(|at| store.stream_begin_key(StreamId(at), &format!("moldudp64/S{at}/r0")));
        // For each stream: first and last sequence of each row of messages, and their times.
        let mut expected = [const { Vec::<(u64, u64, i64, i64)>::new() }; 3];
        for time in 0..20_000 {
            let stream = if random.random_ratio(1, 2_000) { 2 } else { random.random_range(0..2) };
            let rows = &mut expected[stream];
            let next = rows.last().map_or(1, |row| row.1 + 1);
            let meta = |sequence| RecordMeta::message(StreamId(stream as u32), Side::A, sequence, time);
            match rows.last_mut() {
                Some(_) if random.random_ratio(1, if stream == 2 { 3 } else { 3_000 }) => {
                    store
                        .append(&RecordMeta { kind: RecordKind::Gap, ..meta(next) }, &(next + 4).to_le_bytes())
                        .unwrap();
                    rows.push((next + 5, next + 5, time, time));
                }
                Some(row) => (row.1, row.3) = (next, time),
                None => rows.push((next, next, time, time)),
            }
            store.append(&meta(rows[rows.len() - 1].1), &[7; 60]).unwrap();
        }
        store.close().unwrap();
        let channels = coverage::read(&folder.store(), None).unwrap().channels;
        assert_eq!(channels.len(), 3);
        for (channel, rows) in channels.iter().zip(expected) {
            let of = |cause| -> Vec<_> {
                let spans = channel.spans.iter().filter(|span| span.cause == cause);
                spans.map(|span| (span.first.unwrap(), span.last.unwrap(), span.from_ns, span.to_ns)).collect()
            };
            let gaps: Vec<_> = rows.windows(2).map(|two| (two[0].1 + 1, two[1].0 - 1, two[0].3, two[1].2)).collect();
            assert_eq!((of(Cause::Complete), of(Cause::LostOnAllSides)), (rows, gaps), "seed {seed}");
        }
    }
}

#[test]
fn a_deleted_segment_is_whole_again_with_its_messages_but_not_with_those_of_another_day() {
    for (later_ns, is_whole) in [(0, true), (86_400 * SECOND, false)] {
        let folder = Folder::with(2);
        fs::remove_file(folder.segment(2)).unwrap();
        let mut store = folder.write([]);
        for meta in (101..=200).map(message) {
            store.append(&RecordMeta { capture_ns: meta.capture_ns + later_ns, ..meta }, b"tick").unwrap();
        }
        store.close().unwrap();
        let is_complete = coverage::read(&folder.store(), Some((SECOND, 200 * SECOND))).unwrap().complete;
        assert_eq!([folder.is_whole(), folder.query("").0 == 0, is_complete], [is_whole; 3]);
    }
}

#[test]
fn a_kill_during_a_loss_loses_the_waiting_blocks_too() {
    let (running, killed) = (Folder::with(1), Folder::with(0));
    let mut store = running.write([]);
    let loss = Loss { stream: KEY.into(), first: 131, last: 150, reason: 1, times: (131 * SECOND, 150 * SECOND) };
    while !store.notes().progress(|progress| (progress.arrival_next, progress.unwritten) = (150, vec![loss.clone()])) {}
    crate::support::wait::wait("the manifest has the loss", || running.spans().len() > 1);
    assert_eq!(running.spans(), [(Cause::Complete, 1, 100), (Cause::LostOnThisHost, 131, 150)]);
    fs::create_dir(killed.store()).unwrap();
    for file in [running.segment(1), running.store().join("segments.manifest"), running.store().join("segments.spans")]
    {
        fs::copy(&file, killed.store().join(file.file_name().unwrap())).unwrap();
    }
    for _start in 0..2 {
        assert_eq!((killed.query("--sequence 1..110").0, killed.spans()[1]), (3, (Cause::LostOnThisHost, 101, 150)));
        killed.write([]).close().unwrap();
    }
}

#[test]
fn a_second_session_that_begins_late_is_incomplete() {
    for base in [1, 1_001] {
        let folder = Folder::with(0);
        for (day, base) in [(0, 1), (1, base)] {
            let mut store = SyncStore::create(&folder.store(), settings()).unwrap();
            store.stream_begin_key(StreamId(0), &format!("moldudp64/DAY{day}/r0"));
            let meta = RecordMeta { capture_ns: day * 86_400 * SECOND, ..message(base) };
            store.append(&RecordMeta { kind: RecordKind::StreamBegin, ..meta }, b"A=239.1.1.1:1").unwrap();
            store.append(&meta, b"tick").unwrap();
            store.close().unwrap();
        }
        let report = coverage::read(&folder.store(), None).unwrap();
        assert_eq!(report.state, if base == 1 { State::NotProved } else { State::Incomplete }, "{report:?}");
    }
}

#[test]
fn an_emptied_part_is_missing_until_a_repair() {
    let folder = Folder::with(0);
    write(&folder.store().join("part-0"), 1..=100).close().unwrap();
    fs::create_dir(folder.store().join("part-1")).unwrap();
    fs::write(folder.store().join("parts"), "2\n").unwrap();
    assert!(folder.query("").0 == 3 && coverage::read(&folder.store(), None).unwrap().state == State::Incomplete);
    coverage::repair(&folder.store(), false).unwrap();
    assert!(folder.is_whole());
}

#[test]
fn a_daily_run_over_two_trading_days_proves_neither() {
    const HOUR_NS: i64 = 3_600_000_000_000;
    // CME numbers a whole week.
    for (key, code) in [("lseg-gtp/1/r0", 3), ("cme-mdp3/r0", 0)] {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::write(folder.join("site.toml"), "[feed.hours]\nzone = 'UTC'\nopen = ['Mon-Fri 02:00-22:00']").unwrap();
        let mut store = SyncStore::create(&folder.join("own"), SyncSettings::default()).unwrap();
        store.stream_begin_key(StreamId(0), key);
        for (sequence, hour) in (1..).zip((1..20).chain(34..48)) {
            store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, hour * HOUR_NS), b"body").unwrap();
        }
        store.close().unwrap();

        for day in ["1970-01-01", "1970-01-02"] {
            let verdict = sluice_line(folder, &format!("./own --day {day} --hours site.toml"));
            assert_eq!(verdict.status.code(), Some(code), "{verdict:?}");
        }
    }
}
