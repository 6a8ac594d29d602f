//! The table `trades` in a selection, the files of definitions, and other feeds in the same packets.
//!
//! `python/tests/test_trades.py` has the real captures, and compares the table with the SQL view.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;

use tempfile::TempDir;

use super::flows::{Event, OPEN, Order, SCALES, STEP_NS, Venue, mapping, of_pillar, of_pitch, pillar};
use super::*;
use crate::store::serve::Server;
use crate::support;

const ORDER: Order = Order { id: 1, stock: 0, is_buy: true, cents: 1_000, size: 9 };
/// Three trades, of which the first is broken at the end.
const EVENTS: [Event; 6] = [
    Event::Add(ORDER),
    Event::Execute(ORDER, 1, 11),
    Event::Execute(ORDER, 2, 13),
    Event::Hidden(Order { id: 15, stock: 1, ..ORDER }),
    Event::Delete(ORDER),
    Event::Break(0, 11),
];

fn stored(venue: Venue, lost: impl Fn(i64) -> bool) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let messages = venue.messages(&EVENTS);
    let lost = (1..).zip(&messages).filter(|(_, (ns, _))| lost(*ns)).map(|(sequence, _)| sequence);
    venue.store(folder.path(), "store", &messages, &lost.collect());
    folder
}

/// The capture times of these events.
fn during(first: i64, last: i64) -> String {
    format!("{}ns..{}ns", OPEN + first * STEP_NS, OPEN + last * STEP_NS + 1_000_000)
}

#[track_caller]
fn ids(folder: &Path, code: i32, flags: &str) -> Vec<i64> {
    numbers(&rows(folder, code, format!("store --table trades {flags}").trim()), "trade_id")
}

#[test]
fn a_break_after_the_selection_removes_its_trade() {
    for venue in [Venue::Itch, Venue::DeepPlus, Venue::Pitch, Venue::Pillar] {
        let folder = stored(venue, |_| false);
        let folder = folder.path();
        assert_eq!(ids(folder, 0, ""), [13, 15]);
        assert_eq!(ids(folder, 0, "--limit 1"), [13]);
        assert_eq!(ids(folder, 0, "--symbol BRK.A"), [15]);
        assert_eq!(ids(folder, 0, &format!("--time {}", during(1, 2))), [13]);
        assert!(ids(folder, 6, &format!("--time {}", during(1, 1))).is_empty());
        assert!(ids(folder, 6, "--symbol NONE").is_empty());

        let row = &rows(folder, 0, "store --table trades")[0];
        assert_eq!(json!([row["trading_date"], row["price"], row["aggressor"]]), json!(["2024-03-15", 10.0, "sell"]));
        assert_eq!(ids(folder, 0, &format!("--sequence {}", row["_sequence"])), [13]);

        run(folder, 0, "store export store --table trades --out trades.csv");
        let served = Server::start(&folder.join("store"), &[]).curl("?table=trades", &[]);
        assert!(served == (Some(0), 200, fs::read(folder.join("trades.csv")).expect("written")));
    }
}

#[test]
fn a_limit_does_not_end_the_reading_of_a_capture_before_a_break() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let orders = (20..20_000).map(|id| Event::Add(Order { id, ..ORDER }));
    let events = Vec::from_iter(EVENTS[..5].iter().copied().chain(orders).chain([EVENTS[5]]));
    Venue::Itch.store(folder, "store", &Venue::Itch.messages(&events), &BTreeSet::new());
    run(folder, 0, "store export store --out day.pcap");
    assert_eq!(numbers(&rows(folder, 0, "day.pcap --table trades --limit 1"), "trade_id"), [13]);
}

#[test]
fn a_loss_outside_the_selection_is_named() {
    let folder = stored(Venue::Pitch, |ns| ns == OPEN + 4 * STEP_NS);
    let (_, told) = run(folder.path(), 0, &format!("store query store --table trades --time {}", during(1, 2)));
    assert!(told.contains("a later loss can hide the break of a trade"), "{told}");

    let folder = stored(Venue::Pitch, |ns| ns == OPEN);
    let query = format!("store query store --table trades --time {}", during(2, 3));
    let (csv, told) = run(folder.path(), 0, &query);
    assert!(csv.contains(",2024-03-15,,,,2,,13,") && told.contains("the price is null in 1 trade"), "{csv}{told}");
    let (_, told) = run(folder.path(), 3, &format!("{query} --symbol BRK.A"));
    assert!(told.contains("1 execution may be trades of BRK.A"), "{told}");
}

/// Adds a run of NYSE's channel that begins with the number 1.
fn add_run(folder: &Path, run: u32, ns: i64, messages: Vec<Vec<u8>>) {
    let numbered = (1..).zip(messages).map(|(sequence, body)| (sequence, ns + sequence as i64, body));
    add_segment(&folder.join("store"), &format!("nyse-pillar/r{run}"), numbered);
}

fn of_events(events: &[Event]) -> impl Iterator<Item = Vec<u8>> {
    events.iter().flat_map(|event| pillar(*event, OPEN))
}

#[test]
fn a_break_of_nyse_holds_across_a_failover_but_not_on_the_next_day() {
    for (later_ns, want) in [(3_600 * SECOND, &[13][..]), (86_400 * SECOND, &[11, 13])] {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        let start = || [mapping(0, SCALES[0])].into_iter();
        add_run(folder, 0, OPEN, start().chain(of_events(&EVENTS[..3])).collect());
        add_run(folder, 1, OPEN + later_ns, start().chain(of_events(&EVENTS[5..])).collect());
        for flags in ["--partial".into(), "--partial --stream r0".into(), format!("--partial --time {}", during(0, 0))]
        {
            assert_eq!(ids(folder, 0, &flags), want, "{flags}");
        }
    }
}

#[test]
fn a_break_does_not_remove_a_later_trade_with_its_id() {
    let folder = tempfile::tempdir().expect("a folder");
    let events = [EVENTS[0], EVENTS[1], EVENTS[5], Event::Execute(ORDER, 5, 11)];
    Venue::Pillar.store(folder.path(), "store", &Venue::Pillar.messages(&events), &BTreeSet::new());
    assert_eq!(numbers(&rows(folder.path(), 0, "store --table trades"), "size"), [5]);
}

#[test]
fn orders_and_price_scales_do_not_outlive_a_gap_over_midnight() {
    for (venue, want) in [(Venue::Pitch, json!([null, null])), (Venue::Pillar, json!([null, 70_000]))] {
        let folder = tempfile::tempdir().expect("a folder");
        let messages = venue.messages(&EVENTS[..3]);
        let next_day = OPEN + 2 * STEP_NS;
        let numbered = (1..).zip(messages).filter(|(_, (ns, _))| *ns <= next_day).map(|(sequence, (ns, body))| {
            if ns == next_day { (sequence + 5_000, ns + 15 * 3_600 * SECOND, body) } else { (sequence, ns, body) }
        });
        add_segment(&folder.path().join("store"), venue.key(), numbered);

        let rows = rows(folder.path(), 3, "store --table trades");
        assert_eq!(json!([rows[0]["price"], rows[1]["price"]]), json!([10.0, null]));
        assert_eq!(json!([rows[1]["symbol"], rows[1]["instrument"]]), want);
        assert!(run(folder.path(), 3, "store query store --table book").0.contains("stale"));
    }
}

#[test]
fn a_mapping_of_nyse_holds_only_for_its_session() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let with_scale = |scale| [mapping(0, scale)].into_iter().chain(of_events(&EVENTS[..2]));
    add_run(folder, 0, OPEN, with_scale(6).collect());
    add_run(folder, 1, OPEN + 86_400 * SECOND, of_events(&EVENTS[..2]).collect());
    add_run(folder, 2, OPEN + 2 * 86_400 * SECOND, of_events(&EVENTS[..2]).chain([mapping(0, 4)]).collect());
    let prices = |flags: &str| {
        let rows = rows(folder, 0, &format!("store --table trades --partial{flags}"));
        json!(Vec::from_iter(rows.iter().map(|row| json!([row["symbol"], row["price"], row["raw_price"]]))))
    };
    assert_eq!(prices(""), json!([["AAA", 10.0, 1e7], [null, null, 1e7], ["AAA", null, 1e7]]));
    let (_, told) = run(folder, 3, "store query store --table trades --symbol AAA");
    assert!(told.contains("1 instrument may be AAA") && told.contains("--definitions"), "{told}");

    // The feed's own mapping comes first.
    fs::write(folder.join("map.txt"), "AAA|AAA|70000|N|N|A|100|3|7|C|\n").expect("written");
    assert_eq!(prices(" --definitions map.txt"), json!([["AAA", 10.0, 1e7], ["AAA", 1e4, 1e7], ["AAA", 1e4, 1e7]]));
}

#[test]
fn a_file_of_definitions_is_read_as_users_save_it_or_refused_with_its_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    add_run(folder, 0, OPEN, of_events(&EVENTS[..2]).collect());
    let line = "BRK B|BRK.B|70000|N|N|A|100|6|7|C|";
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(line.as_bytes(), flate2::Compression::fast())
        .read_to_end(&mut packed)
        .expect("packed");
    let wide = format!("\u{feff}{line}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let texts =
        [format!("\u{feff}{line}\r\n\r\n"), format!("A|A|1|N|N|A|100|4|7|\r {line} \r"), format!("{line}\n{line}")];
    for bytes in texts.map(Vec::from).into_iter().chain([packed.clone(), wide]) {
        fs::write(folder.join("map"), bytes).expect("written");
        let row = &rows(folder, 0, "store --table trades --definitions map")[0];
        assert_eq!(json!([row["symbol"], row["price"]]), json!(["BRK B", 10.0]));
    }

    for (bytes, want) in [
        ("".into(), "it has no instrument"),
        (packed[..packed.len() - 4].into(), "definitions map: "),
        (line.replace('|', ",").into_bytes(), "line 1: it is neither"),
        (format!("Symbol|CQS|Index|a|b|c|d|Scale|e\n{line}").into(), "line 1: NYSE's first field"),
        (line.replace("|6|", "|9|").into(), "line 1: NYSE's eighth field"),
        (format!("{line}\n{}", line.replace("|6|", "|4|")).into(), "line 2: an earlier line has other values"),
        ("35=d\u{1}48=1\u{1}55=X\u{1}9787=0.0".into(), "line 1: it is cut"),
        ("35=d|48=1|55=X|9787=0,01|".into(), "line 1: CME's definition lacks a valid tag 9787"),
    ] {
        fs::write(folder.join("map"), bytes).expect("written");
        let (_, told) = run(folder, 2, "store query store --table trades --definitions map");
        assert!(told.contains(want), "{want}: {told}");
    }
    let (_, told) = run(folder, 2, "store query store --table other --definitions map");
    assert!(told.contains("needs --table trades or --table book"), "{told}");
}

#[test]
fn another_feed_in_the_same_packets_is_refused() {
    let add = Venue::Pitch.messages(&EVENTS[..1]).swap_remove(2).1;
    let with_seconds = of_pillar(110, &[(OPEN / SECOND) as u32], &[1; 40]);
    for (key, messages, want) in [
        ("cboe-pitch/1/r0", vec![of_pitch(0x20, OPEN / SECOND, &[]), add], "Direct Edge"),
        ("cboe-pitch/1/r0", vec![of_pitch(0x37, 0, &[0; 36])], "no order and no trade"),
        ("nyse-pillar/r0", vec![mapping(0, 4), with_seconds], "another layout"),
        ("nyse-pillar/r0", vec![mapping(0, 4), of_pillar(220, &[0; 8], &[])], "another layout"),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        add_segment(&folder.path().join("store"), key, (1..).zip(messages).map(|(nth, body)| (nth, OPEN, body)));
        for table in ["trades", "book"] {
            let (csv, told) = run(folder.path(), 2, &format!("store query store --table {table}"));
            assert!(csv.is_empty() && told.contains(want) && told.contains(&format!("has no {table}")), "{told}");
        }
    }
}

#[test]
fn trades_are_incomplete_if_a_venue_in_the_selection_cannot_be_read() {
    for (key, message) in
        [("cme-mdp3/r0", vec![10, 0, 0, 0, 48, 0, 1, 0, 9, 0]), ("nyse-pillar/r0", of_pillar(220, &[0; 8], &[]))]
    {
        let folder = stored(Venue::Itch, |_| false);
        let folder = folder.path();
        add_segment(&folder.join("store"), key, [(1, OPEN, message)]);
        let (_, told) = run(folder, 3, "store query store --table trades");
        assert!(told.contains(&format!("cannot read the trades of {key}")), "{told}");
        assert_eq!(ids(folder, 0, "--stream moldudp64"), [13, 15]);
    }
}

#[test]
fn single_real_packets_of_nyse_and_cboe_have_their_values_or_are_refused() {
    let Some(data) = support::data() else { return };
    let folder = data.join("framings");
    let query = |code, file: &str, flags: &str| run(&folder, code, &format!("store query {file}.pcap --table {flags}"));
    let nyse = |code, file: &str, table: &str| {
        query(code, &format!("nyse-integrated/{file}"), &format!("{table} --protocol nyse-pillar"))
    };

    // The values are read from the bytes of each packet, by the specification.
    for (file, table, want) in [
        ("v2_5-OrderExecution", "trades", ",2022-02-23,,,10010000.000000000,100,,68747,"),
        ("v2_1-OrderExecution", "trades", ",2017-09-29,,,126400.000000000,100,,96403,"),
        ("v2_5-AddOrder", "book", ",4966,,stale,10010000.000000,1200,1,,,"),
        ("v2_1-AddOrder", "book", ",2511,,stale,488700.000000,61,1,,,"),
    ] {
        let (csv, told) = nyse(0, file, table);
        assert!(csv.contains(want) && told.contains("--definitions"), "{file}: {csv}{told}");
    }
    assert!(nyse(2, "v2_5-Quote", "book").1.contains("feeds of quotes"));
    for file in ["AddOrderShort", "ModifyOrderShort", "Time"] {
        let (_, told) = query(2, &format!("cboe-cfe-pitch/v1_1_6-{file}"), "trades --protocol cboe-pitch");
        assert!(told.contains("Cboe's futures"), "{told}");
    }
}
