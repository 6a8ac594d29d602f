//! One command repairs a stopped store with parts, from a capture or from another store.

use super::*;

/// Two MoldUDP64 channels. Each day has its own sessions, with the messages 1 to 99 and an end mark.
fn day(day: u8, has: impl Fn(u8, u64) -> bool) -> Vec<(i64, Vec<u8>)> {
    let packet = |(channel, number): (u8, u64)| {
        let mut payload = match number {
            100 => mold::header(mold::SESSION, number, 0xffff),
            _ => mold::packet(number, 1, |number| mold::body(number << channel)),
        };
        payload[8..10].copy_from_slice(&[b'0' + day, b'0' + channel]);
        (i64::from(day) * 86_400 * SECOND + number as i64 * 1_000_000, frame(channel, &payload))
    };
    let all = (1..=100).flat_map(|number| [(1, number), (2, number)]);
    all.filter(|&(channel, number)| has(channel, number)).map(packet).collect()
}

/// A store with a part for each channel.
fn store_in_parts(folder: &Folder, store: &str, has: impl Fn(u64) -> bool) {
    for part in 0..2 {
        folder.capture("part", day(0, |channel, number| channel == part + 1 && has(number)));
        folder.printed(&format!("feed arbitrate part --out {store}/part-{part}"));
    }
    std::fs::write(folder.path(store).join("parts"), "2\n").unwrap();
}

#[test]
#[ignore = "slow"]
fn each_channel_goes_to_its_part() {
    for source in ["vendor", "other"] {
        let folder = Folder::new();
        store_in_parts(&folder, "s", |number| (20..40).contains(&number) || (50..90).contains(&number));
        store_in_parts(&folder, "other", |number| number != 30);
        folder.capture("vendor", day(0, |_, _| true));
        let refused = folder.output(&format!("feed arbitrate {source} --out s/part-1"));
        assert!(refused.status.code() == Some(2) && text(&refused.stderr).contains("only one part"), "{refused:?}");
        for stored in [2 * 39, 0] {
            assert_eq!(json(&folder.output(&format!("feed arbitrate {source} --out s --json")))["stored"], stored);
            folder.printed("store coverage s");
        }
        folder.capture("next", day(1, |_, _| true));
        folder.printed("feed arbitrate next --out s");
        for part in 0..2 {
            let rows = folder.printed(&format!("store query s/part-{part}"));
            let messages = |day| {
                rows.lines()
                    .filter(|row| row.contains(&format!("N0{day}{}/", part + 1)) && row.contains(",message,"))
                    .count()
            };
            assert_eq!((messages(0), messages(1), rows.matches(",message,").count()), (99, 99, 2 * 99));
        }
        folder.printed("store coverage s");
        folder.printed("store verify s");
        assert_eq!(json(&folder.output("store export s --out e.pcap --json"))["rebuilt_headers"], 0);
    }
}

fn delete_oldest_segment(folder: &Folder) {
    let paths = folder.path("s").read_dir().unwrap().map(|entry| entry.unwrap().path());
    std::fs::remove_file(paths.filter(|path| path.extension() == Some("tri".as_ref())).min().unwrap()).unwrap();
}

#[test]
fn fills_that_outlive_their_day_prove_nothing_and_lack_nothing() {
    let folder = Folder::new();
    for packets in [day(0, |_, number| number % 30 != 0), day(1, |_, _| true), day(0, |_, _| true)] {
        folder.capture("day", packets);
        folder.printed("feed arbitrate day --out s");
    }
    let begin_ns = || json(&folder.output("store coverage s --json"))["times_ns"][0].as_i64().unwrap();
    let first_ns = begin_ns();
    delete_oldest_segment(&folder);
    folder.printed("store repair s");
    folder.printed("store coverage s");
    assert_eq!(begin_ns(), first_ns + 86_400 * SECOND);
    let pruned = folder.output(&format!("store coverage s --time ..{}", first_ns + SECOND / 20));
    assert!(pruned.status.code() == Some(1) && text(&pruned.stdout).contains("pruned"), "{pruned:?}");
}

#[test]
fn a_segment_that_is_pruned_during_the_comparison_is_not_stored_again() {
    use sluice::internal::store::repair::import::{Step, target::Target};
    use sluice::internal::store::{RecordKind, RecordMeta, SyncSettings, parse_key};
    use sluice::internal::units::{Side, StreamId};

    let folder = Folder::new();
    for last in [50, 90] {
        folder.capture("day", day(0, |channel, number| channel == 1 && number <= last && number != 70));
        folder.printed("feed arbitrate day --out s");
    }
    let report: serde_json::Value = json(&folder.output("store coverage s --json"));
    let span = &report["channels"][0]["spans"][0];
    let (session, run) = parse_key(span["stream"].as_str().unwrap()).unwrap();
    let time_ns = |number: u64| span["from_ns"].as_i64().unwrap() + (number as i64 - 1) * 1_000_000;
    let meta = |number| RecordMeta::message(StreamId(0), Side::A, number, time_ns(number));
    let mut importer = Target::open(
        &folder.path("s"),
        SyncSettings::default(),
        sluice::internal::store::repair::import::target::Mornings::OwnRun,
    )
    .unwrap()
    .importer
    .unwrap();
    delete_oldest_segment(&folder);
    importer.begin(0, &RecordMeta { kind: RecordKind::StreamBegin, ..meta(1) }, session, run);
    (1..=90).for_each(|number| importer.push(&meta(number), &mold::body(number << 1)));
    let mut left_out = 0;
    while importer.step(true, &mut |step| left_out += u64::from(matches!(step, Step::Known(_)))).unwrap() {}
    let lines = format!("{:?}", importer.lines());
    assert!(left_out == 89 && lines.contains("left out 50 records of pruned time"), "{left_out}: {lines}");
}

#[test]
fn a_live_store_proves_no_time_before_its_start_and_its_pruned_time_never_shrinks() {
    use sluice::internal::store::coverage::Watched;
    use sluice::internal::store::{SyncSettings, SyncStore};

    let folder = Folder::new();
    for packets in [day(0, |_, number| number != 30), day(1, |_, _| true), day(0, |_, _| true), day(2, |_, _| true)] {
        folder.capture("day", packets);
        folder.printed("feed arbitrate day --out s");
    }
    let report = json(&folder.output("store coverage s --json"));
    let first_ns = report["times_ns"][0].as_i64().unwrap();
    for (deleted, until_ns, words) in [(0, first_ns - SECOND, "not proved"), (3, first_ns + 86_400 * SECOND, "pruned")]
    {
        let mut store = SyncStore::create(&folder.path("s"), SyncSettings::default()).unwrap();
        let watched = Watched { packets: None, feed_last_ns: None, is_silent: false, refused: None };
        store.notes().watch(report["channels"][0]["groups"].as_str().unwrap(), watched);
        (0..deleted).for_each(|_| delete_oldest_segment(&folder));
        store.close().unwrap();
        let verdict = folder.output(&format!("store coverage s --time ..{until_ns}"));
        assert!(!verdict.status.success() && text(&verdict.stdout).contains(words), "{verdict:?}");
    }
}
