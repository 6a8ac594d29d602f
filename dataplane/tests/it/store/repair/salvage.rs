//! The nightly job finds a damaged segment, and swaps it for a copy while readers and retention go on.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use sluice::internal::store::repair::inbox::Inbox;
use sluice::internal::store::salvage::{Salvage, salvage};
use sluice::internal::store::{QueryResult, Reader, RecordKind, RecordMeta, Select, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use super::night::{append, segments, shell, write};
use super::sources::{exported, mitch};
use super::{HOUR_MS, MONDAY_S, Server, bodies, expect, import_cboe, import_payloads, messages};
use crate::support::wait::wait;

const TIME: &str = "--time 2024-01-08T01:00:01..01:02:29";
/// A byte of the second chunk.
const INSIDE: u64 = 25_000;

/// `own` and `other` have the same three segments. Returns the middle one of `own` too.
fn stores(flags: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    import_segments(folder.path(), "own", flags, &[0..100, 100..1_400, 1_400..1_500]);
    shell(folder.path(), "cp -a own other");
    let middle = segments(&folder.path().join("own")).remove(1);
    (folder, middle)
}

/// As on a disk, the file keeps its date.
fn flip_bit(segment: &Path, offset: u64) {
    let file = fs::File::options().write(true).open(segment).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[fs::read(segment).unwrap()[offset as usize] ^ 4], offset).unwrap();
    file.set_modified(modified).unwrap();
}

/// The arrival index and the body of each record, and the number of damaged places.
fn read(reader: &mut Reader) -> (Vec<(u64, Vec<u8>)>, usize) {
    let (mut records, mut damaged) = (Vec::new(), 0);
    let mut query = reader.query(Select::All);
    while let Some(result) = query.step().unwrap() {
        match result {
            QueryResult::Record(found) => records.push((found.arrival, found.body.to_vec())),
            QueryResult::Damage(_) => damaged += 1,
        }
    }
    (records, damaged)
}

#[track_caller]
fn assert_whole(folder: &Path) {
    assert!(
        messages(folder, "own") == messages(folder, "other") && exported(folder, "own") == exported(folder, "other")
    );
    expect(folder, "store verify own", 0);
}

#[test]
fn damage_costs_one_chunk_also_for_open_readers_and_without_the_other_host() {
    let (folder, segment) = stores("");
    let (folder, store) = (folder.path(), folder.path().join("own"));
    flip_bit(&segment, INSIDE);
    let damaged = fs::read(&segment).unwrap();
    let [mut early, mut unread] = [(); 2].map(|()| Reader::open(&store).unwrap());
    let readable = read(&mut early);
    let server = Server::start(&store, &[]);
    let served = || bodies(&server.curl("?format=jsonl&partial=1", &[]).2);
    let before = served();

    expect(folder, &format!("store repair own other {TIME} --no-verify"), 0);
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    assert!(expect(folder, &format!("store repair own http://{closed} {TIME}"), 4).contains("Incomplete"));

    assert!(expect(folder, "store verify own", 3).contains("next: sluice store repair own SOURCE"));

    let copy = fs::read(&segment).unwrap();
    assert!(copy[..4_096] == damaged[..4_096] && copy.len() != damaged.len());
    assert!(fs::read(segment.with_extension("tri.damaged")).unwrap() == damaged);
    assert!(read(&mut unread) == readable && served() == before);
    early.refresh().unwrap();
    assert!(read(&mut early) == readable);

    expect(folder, &format!("store repair own other {TIME}"), 0);
    assert_whole(folder);
    assert!(served() == messages(folder, "other"));
    unread.refresh().unwrap();
    assert_eq!(read(&mut unread).1, 0);
}

#[test]
fn a_repair_without_a_time_salvages_the_whole_store() {
    for source in ["other", "other.pcap"] {
        let (folder, segment) = stores("");
        let folder = folder.path();
        expect(folder, "store export other --out other.pcap", 0);
        flip_bit(&segment, INSIDE);

        // MITCH has no end mark, so only a time can be complete.
        assert!(expect(folder, &format!("store repair own {source}"), 3).contains("salvaged"));
        expect(folder, &format!("store coverage own {TIME}"), 0);
        expect(folder, "store query own", 0);
        assert_whole(folder);
    }
}

#[test]
fn a_repair_of_the_last_day_salvages_an_earlier_day_that_it_fills() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let today = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() / 86_400;
    let midnight_ms = ((today - 3) * 86_400 - u64::from(MONDAY_S)) * 1_000;
    for (store, lost) in [("own", 700..710), ("other", 0..0)] {
        let packets = (0..1_500).filter(|nth| !lost.contains(nth));
        import_payloads(
            folder,
            store,
            "mitch",
            packets.map(|nth| (1, midnight_ms + HOUR_MS + nth * 100, mitch(nth, 1))),
        );
    }
    flip_bit(&segments(&folder.join("own"))[0], INSIDE);
    fs::write(folder.join("site.toml"), "[feed.hours]\nzone = 'UTC'\nopen = ['Mon-Sun 01:01-01:02']").unwrap();

    // Neither host has the last day.
    assert!(expect(folder, "store repair own other --day last --hours site.toml", 1).contains("salvaged"));
    assert_whole(folder);
}

/// Imports each range of packets into a segment of its own.
fn import_segments(folder: &Path, store: &str, flags: &str, segments: &[Range<u64>]) {
    for packets in segments {
        let timed = packets.clone().map(|nth| (1, HOUR_MS + nth * 100, mitch(nth, 1)));
        import_payloads(folder, store, format!("mitch {flags}").trim_end(), timed);
    }
}

#[test]
fn one_job_mends_a_late_start_whose_first_block_is_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import_segments(folder, "other", "", &[0..700, 700..1_500]);
    import_segments(folder, "own", "--zstd 1", &[300..400, 400..1_500]);
    flip_bit(&segments(&folder.join("own"))[0], 4_300);

    expect(folder, "store repair own other --time 2024-01-08T01:00:00..01:02:29", 0);
    assert_whole(folder);
}

#[test]
fn a_salvage_of_the_oldest_segment_is_no_retention() {
    let (folder, segment) = stores("");
    let folder = folder.path();
    fs::remove_file(&segments(&folder.join("own"))[0]).unwrap();
    let kept = messages(folder, "own");
    flip_bit(&segment, 4_300);

    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    expect(folder, &format!("store repair own http://{closed} {TIME}"), 4);
    expect(folder, "store query own", 3);

    expect(folder, &format!("store repair own other {TIME}"), 1);
    assert!(messages(folder, "own") == kept);
}

#[test]
fn a_repair_of_imports_stores_no_pruned_message_again() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, store) = (folder.path(), folder.path().join("own"));
    import_segments(folder, "other", "", &[0..100, 100..300]);
    expect(folder, "store export other --out whole.pcap", 0);
    import_segments(folder, "own", "", &[0..100, 101..300]);
    fs::remove_file(&segments(&store)[0]).unwrap();
    let kept = messages(folder, "own").len();

    // The lost packet has five messages. An archive or a backup still has the pruned ones.
    expect(folder, "store repair own whole.pcap --time 2024-01-08T01:00:00..01:00:29", 1);
    assert_eq!(messages(folder, "own").len(), kept + 5);
}

#[test]
fn a_run_that_began_with_a_gap_gets_its_lost_beginning_back() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, store) = (folder.path(), folder.path().join("own"));
    write(&folder.join("other"), 1..3_000);

    let mut writer = SyncStore::create(&store, SyncSettings::default()).unwrap();
    writer.stream_begin_key(StreamId(0), "cme-mdp3/r0");
    let first = RecordMeta::message(StreamId(0), Side::A, 1, i64::from(MONDAY_S) * 1_000_000_000);
    writer.append(&RecordMeta { kind: RecordKind::Gap, ..first }, &39_u64.to_le_bytes()).unwrap();
    append(&mut writer, 40..1_000);
    writer.close().unwrap();
    write(&store, 1_000..3_000);
    fs::write(&segments(&store)[0], b"").unwrap();

    expect(folder, "store repair own other --time 2024-01-08T00:00:00.001..00:00:02", 0);
    assert!(messages(folder, "own --stream cme-mdp3/r0") == messages(folder, "other"));
}

#[test]
fn one_job_mends_the_damaged_segment_of_a_crash_that_its_repair_seals() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, store) = (folder.path(), folder.path().join("own"));
    write(&folder.join("other"), 1..6_000);

    // The lost packet makes the repair write. Dropping a writer is like a kill.
    let mut writer = SyncStore::create(&store, SyncSettings { block_bytes: 8_192, ..SyncSettings::default() }).unwrap();
    append(&mut writer, (1..100).chain(110..6_000));
    drop(writer);
    let open = segments(&store).remove(0);
    assert_eq!(open.extension().unwrap(), "partial");
    flip_bit(&open, INSIDE);

    let printed = expect(folder, "store repair own other --time 2024-01-08T00:00:00.050..00:00:05", 0);
    assert!(printed.contains("salvaged"), "{printed}");
    assert!(messages(folder, "own") == messages(folder, "other"));
    expect(folder, "store verify own", 0);
}

#[test]
fn one_repair_gives_a_running_store_the_end_of_a_run_that_has_lost_each_record() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, store) = (folder.path(), folder.path().join("own"));
    import_cboe(folder, "other", &[]);
    import_cboe(folder, "own", &[(24.0, 48.0)]);
    import_cboe(folder, "own", &[(0.0, 24.0), (36.0, 48.0)]);
    fs::remove_file(segments(&store).remove(1)).unwrap();

    let mut writer = SyncStore::create(&store, SyncSettings::default()).unwrap();
    let mut inbox = Inbox::of(&mut writer, 1).unwrap().unwrap();
    std::thread::scope(|scope| {
        let repair = scope.spawn(|| expect(folder, "store repair own other --time 2024-01-09", 0));
        wait("the repair ends", || {
            while inbox.serve(&mut writer).unwrap() {
                sluice::internal::sys::clock::sleep(Duration::from_millis(1));
            }
            repair.is_finished()
        });
    });
    drop(inbox);
    writer.close().unwrap();

    assert!(messages(folder, "own") == messages(folder, "other"));
}

#[test]
fn a_segment_that_returns_after_a_repair_doubles_nothing() {
    // The messages of the middle segment come back as late fills, and those of the last one continue the run.
    for place in [1, 2] {
        let (folder, _) = stores("");
        let folder = folder.path();
        let (segment, away) = (segments(&folder.join("own")).remove(place), folder.join("away.tri"));
        fs::rename(&segment, &away).unwrap();
        expect(folder, "store repair own other", 3);
        assert_whole(folder);

        fs::rename(&away, &segment).unwrap();
        expect(folder, "store verify own", 0);
        assert_whole(folder);
    }
}

#[test]
fn a_backup_that_is_copied_over_a_repaired_store_needs_no_work() {
    for (part, place) in [("own", 1), ("own/part-0", 0), ("own/part-0", 2)] {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        import_segments(folder, "own", "", &[0..500, 500..1_000, 1_000..1_500]);
        if part != "own" {
            import_payloads(
                folder,
                "second",
                "cboe-pitch",
                (0..1_500).map(|nth| (2, HOUR_MS + nth * 100 + 50, pitch(nth))),
            );
            shell(folder, "mv own first; mkdir own; mv first own/part-0; mv second own/part-1; echo 2 > own/parts");
        }
        shell(folder, "cp -a own other; cp -a own backup");

        let segment = segments(&folder.join(part)).remove(place);
        let job = format!("store repair own other {TIME}");
        flip_bit(&segment, INSIDE);
        expect(folder, &job, 0);
        shell(folder, "cp -a backup/. own");

        assert_whole(folder);
        let verdict = format!("store coverage own {TIME}");
        for command in ["store query own", "store export own --out once.pcap", "store verify own", &verdict, &job] {
            expect(folder, command, 0);
        }
    }
}

#[test]
fn two_empty_oldest_segments_are_repaired_and_do_not_count_as_pruned() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import_segments(folder, "own", "", &[0..500, 500..1_000, 1_000..1_500]);
    shell(folder, "cp -a own other");
    segments(&folder.join("own"))[..2].iter().for_each(|segment| fs::write(segment, b"").unwrap());

    for _ in 0..2 {
        expect(folder, &format!("store repair own other {TIME}"), 0);
        assert_whole(folder);
    }
}

#[test]
fn two_backups_that_were_both_repaired_are_reported_in_one_folder() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import_segments(folder, "own", "", &[0..500, 1_000..1_500]);
    import_segments(folder, "other", "", &[0..700, 700..1_500]);
    shell(folder, "cp -a own backup");

    let job = format!("store repair own other {TIME}");
    expect(folder, &job, 0);
    expect(folder, "store repair backup other", 3);
    shell(folder, "cp -a backup/. own");

    for command in
        ["store query own", "store export own --out doubled.csv", &format!("store coverage own {TIME}"), &job]
    {
        let printed = expect(folder, command, 3);
        assert!(printed.contains("0000000003-") && printed.contains("move away"), "{command}: {printed}");
    }
}

/// A packet of Cboe Multicast PITCH, "Sequenced Unit Header", with one Delete Order.
fn pitch(nth: u64) -> Vec<u8> {
    let head = [22, 0, 1, 1].into_iter().chain((nth as u32 + 1).to_le_bytes());
    head.chain([14, 0x29, 0, 0, 0, 0]).chain(nth.to_le_bytes()).collect()
}

#[test]
fn verify_names_and_counts_only_the_messages_of_damaged_chunks() {
    let (folder, segment) = stores("");
    let folder = folder.path();
    flip_bit(&segment, INSIDE);
    flip_bit(&segment, 4 * INSIDE);

    // The last eight bytes of a message are its number.
    let number = |body: &String| u64::from_str_radix(&body[body.len() - 16..], 16).unwrap().swap_bytes();
    let readable = BTreeSet::from_iter(messages(folder, "own").iter().map(number));
    let unreadable = Vec::from_iter((1..=7_500).filter(|sent| !readable.contains(sent)));

    let verified: Value = serde_json::from_str(&expect(folder, "store verify own --json", 3)).unwrap();
    let damage = verified["damage"].as_array().unwrap();
    let named =
        |damage: &Value| damage["lost"][0]["first"].as_u64().unwrap()..=damage["lost"][0]["last"].as_u64().unwrap();
    assert_eq!(damage.len(), 2);
    assert_eq!(Vec::from_iter(damage.iter().flat_map(named)), unreadable);
    assert_eq!(verified["data_records"], readable.len());
}

#[test]
fn the_job_deletes_an_empty_file_only_when_its_messages_are_stored_again() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import_segments(folder, "own", "", &[0..100, 100..200, 200..300, 300..1_500]);
    import_segments(folder, "short", "", &[0..150, 200..1_500]);
    shell(folder, "cp -a own other");

    // Empty one segment, and delete the next one. Readers report the two as one loss.
    // A repair without a salvage renames the empty file to `.tri.empty`.
    let lost = segments(&folder.join("own"));
    let empty = lost[1].with_extension("tri.empty");
    fs::write(&lost[1], b"").unwrap();
    fs::remove_file(&lost[2]).unwrap();
    expect(folder, "store repair own short --no-verify", 1);
    expect(folder, &format!("store repair own short {TIME}"), 1);
    assert!(empty.exists());

    expect(folder, &format!("store repair own other {TIME}"), 0);
    expect(folder, "store query own", 0);
    assert!(!empty.exists());
    assert_whole(folder);
}

#[test]
fn a_day_that_has_lost_a_segment_and_its_spans_stays_incomplete_and_says_why() {
    let (folder, segment) = stores("");
    let folder = folder.path();
    fs::remove_file(segment).unwrap();
    fs::remove_file(folder.join("own/segments.spans")).unwrap();

    assert!(expect(folder, &format!("store repair own other {TIME}"), 1).contains("no repair can prove"));
    assert!(messages(folder, "own") == messages(folder, "other"));
}

#[test]
fn the_command_that_verify_prints_mends_each_place_and_a_copy_again() {
    for (flags, places) in [("", &[24, 100_000, 4_300, 4_100][..]), ("--zstd 1", &[4_300])] {
        let (folder, segment) = stores(flags);
        let folder = folder.path();
        for &offset in places {
            flip_bit(&segment, offset);
            let printed = expect(folder, "store verify own", 3);
            let command = printed.split_once("next: sluice ").unwrap().1.split_once('#').unwrap().0;
            assert!(expect(folder, &command.replace("SOURCE", "other"), 0).contains("salvaged"), "{offset}");
            assert_whole(folder);
        }

        assert_eq!(shell(folder, "ls own").matches(".damaged").count(), places.len());
        expect(folder, "store prune own --max-bytes 1 --force", 0);
        assert!(!shell(folder, "ls own").contains(".damaged"));
    }
}

#[test]
fn a_salvage_brings_back_no_message_that_a_repair_has_replaced() {
    let (folder, segment) = stores("");
    let folder = folder.path();
    flip_bit(&segment, 0);
    shell(folder, &format!("touch {}", segment.display()));

    expect(folder, &format!("store repair own other {TIME} --no-verify"), 0);
    expect(folder, "store query own", 0);
    assert!(expect(folder, &format!("store repair own other {TIME}"), 0).contains("salvaged"));
    assert_whole(folder);
}

#[test]
fn the_job_finishes_a_swap_that_a_power_cut_has_interrupted() {
    let (folder, segment) = stores("");
    let folder = folder.path();
    flip_bit(&segment, INSIDE);
    let before = messages(folder, "own");
    shell(
        folder,
        &format!("x={}; head -c 9000 $x > $x.salvage; ln $x $x.damaged; touch own/.sluice.salvage", segment.display()),
    );
    assert!(messages(folder, "own") == before);

    expect(folder, &format!("store repair own other {TIME}"), 0);
    assert_whole(folder);
    assert_eq!(shell(folder, "ls -a own | grep -c 'damaged\\|salvage'"), "1\n");
}

#[test]
fn a_segment_that_retention_deletes_during_its_salvage_stays_deleted() {
    for step in 0.. {
        let (folder, segment) = stores("");
        flip_bit(&segment, INSIDE);
        let steps = Cell::new(0);
        let result = salvage(&segment, &|| {
            if steps.replace(steps.get() + 1) == step {
                expect(folder.path(), "store prune own --max-bytes 1 --force", 0);
            }
            false
        });

        if steps.get() <= step {
            return assert!(step >= 3 && matches!(result, Ok(Salvage::Done(_))));
        }
        assert!(result.is_err_and(|error| error.is_not_found()));
        assert!(!shell(folder.path(), "ls own").contains("0000000002-"));
    }
}

#[test]
fn the_job_fails_on_a_file_that_is_another_segment_and_leaves_it() {
    let (folder, segment) = stores("");
    let folder = folder.path();
    let (_folder, of_other_store) = stores("");
    let other = fs::read(of_other_store).unwrap();
    fs::write(&segment, &other).unwrap();
    flip_bit(&segment, INSIDE);

    assert!(expect(folder, &format!("store repair own other {TIME}"), 3).contains("it is another segment"));
    assert!(fs::read(&segment).unwrap().len() == other.len() && !shell(folder, "ls own").contains(".damaged"));
}

/// Gives the first chunk a wrong time and a right checksum, as faulty memory can. The offsets are those of docs/formats/tri.md.
fn misdate_first_chunk(segment: &Path) {
    let mut bytes = fs::read(segment).unwrap();
    let block = &mut bytes[4_096..];
    let length = |at: usize| u32::from_le_bytes(block[at..at + 4].try_into().unwrap()) as usize;
    let index = 128 + length(72)..128 + length(72) + length(80);

    block[index.start + 8] ^= 1;
    let checksum = xxhash_rust::xxh3::xxh3_128(&[&block[24..128], &block[index]].concat());
    block[8..24].copy_from_slice(&checksum.to_le_bytes());
    fs::write(segment, bytes).unwrap();
}

#[test]
fn an_earlier_salvage_hides_no_damage_that_stays() {
    let (folder, segment) = stores("");
    let folder = folder.path();
    flip_bit(&segment, INSIDE);
    expect(folder, &format!("store repair own other {TIME}"), 0);

    misdate_first_chunk(&segment);
    expect(folder, "store verify own", 3);
    assert!(expect(folder, &format!("store repair own other {TIME}"), 3).contains("stays damaged"));
}

#[test]
fn a_repaired_morning_that_outlives_its_day_is_no_loss_and_brings_no_pruned_time_back() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let end_of_session = [[14, 0, 1, 1].as_slice(), &1_500_u32.to_le_bytes(), &[6, 0x2d, 0, 0, 0, 0]].concat();
    let payload = |nth| if nth == 1_499 { end_of_session.clone() } else { pitch(nth) };
    let day =
        |day: u64, packets: Range<u64>| packets.map(move |nth| (1, (1 + 24 * day) * HOUR_MS + nth * 100, payload(nth)));
    import_payloads(folder, "other", "cboe-pitch", day(0, 0..1_500));
    import_payloads(folder, "own", "cboe-pitch", day(0, 500..1_500));
    expect(folder, "store repair own other", 0);
    import_payloads(folder, "own", "cboe-pitch", day(1, 0..1_500));

    shell(folder, &format!("touch -d 2000-01-01 {}", segments(&folder.join("own"))[0].display()));
    expect(folder, "store prune own --max-age 30days", 0);
    let kept = messages(folder, "own");
    expect(folder, "store query own", 0);

    expect(folder, "store repair own other", 0);
    assert_eq!(messages(folder, "own").len(), kept.len());
}
