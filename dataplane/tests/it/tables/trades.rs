//! An analyst's first questions for trades, and Nasdaq's day files. `cargo xtask engines` tests the view `trades`.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use super::lake::{batches, texts};
use super::{IEX, MIDNIGHT, SECOND, add_segment, numbers, rows, run, trade};

/// A message with its length. Each begins with type, stock, tracking number and time (TotalView-ITCH 5.0, §1).
fn message(kind: u8, minute: i64, rest: &[u8]) -> Vec<u8> {
    [&[0, 11 + rest.len() as u8, kind, 0, 1, 0, 0], &(minute * 60 * SECOND).to_be_bytes()[2..], rest].concat()
}

/// A day with a hidden trade (§1.5.1) in each of these minutes.
fn day(minutes: impl Iterator<Item = i64>) -> Vec<u8> {
    let hidden = [&[0; 8][..], b"B\0\0\0\x64ARL     ", &130_000_u32.to_be_bytes(), &[0; 8]].concat();
    let trades = minutes.flat_map(|minute| message(b'P', minute, &hidden)).collect();
    [message(b'S', 180, b"O"), trades, message(b'S', 1_205, b"C")].concat()
}

/// A day of 302 messages, its first 22 messages, and an extract.
fn inputs() -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let whole = day(600..900);
    for (name, bytes) in [("itch", &whole[..]), ("cut", &whole[..1_000]), ("extract", &day([600, 700].into_iter()))] {
        fs::write(folder.path().join(format!("2025-07-17.{name}")), bytes).expect("written");
    }
    folder
}

#[track_caller]
fn convert(folder: &Path, code: i32, file: &str, lake: &str) -> String {
    run(folder, code, &format!("store tables {file} --out {lake} --feed f --box a")).1
}

#[test]
fn hints_and_hidden_trades_name_the_table_of_all_trades() {
    let folder = inputs();
    for (code, command, want) in [
        (2, "2025-07-17.itch", "--table trades"),
        (0, "store query 2025-07-17.itch --table trade", "the table \"trades\" has all"),
        (0, "store export 2025-07-17.itch --table trade --out trades.csv", "the table \"trades\" has all"),
    ] {
        let (_, told) = run(folder.path(), code, command);
        assert!(told.contains(want), "{command}: {told}");
    }
    for (name, key, warns) in [("tops", IEX, false), ("plus", "iex-tp/0x8005/1/0x42870000/r0", true)] {
        add_segment(&folder.path().join(name), key, [(1, MIDNIGHT, trade("AWP", 1, 1))]);
        let (_, told) = run(folder.path(), 0, &format!("store query {name} --table trade"));
        assert_eq!(told.contains("hidden orders"), warns, "{told}");
    }
}

#[test]
fn day_files_with_one_stream_must_have_the_same_messages() {
    let folder = inputs();
    let folder = folder.path();
    for (first, second, trades) in [("extract", "itch", 2), ("itch", "extract", 300)] {
        convert(folder, 0, &format!("2025-07-17.{first}"), first);
        let told = convert(folder, 2, &format!("2025-07-17.{second}"), first);
        assert!(told.contains("another day file of moldudp64/20250717"), "{told}");
        assert_eq!(texts(&batches(&folder.join(first), "trade"), "symbol").len(), trades);
    }
    convert(folder, 3, "2025-07-17.cut", "itch");
    convert(folder, 3, "2025-07-17.cut", "cut");
    convert(folder, 0, "2025-07-17.itch", "cut");
}

#[test]
fn a_renamed_day_file_leaves_its_wrong_date() {
    let folder = inputs();
    let folder = folder.path();
    convert(folder, 0, "2025-07-17.extract", "lake");
    fs::rename(folder.join("2025-07-17.extract"), folder.join("2025-07-16.itch")).expect("renamed");
    convert(folder, 0, "2025-07-16.itch", "lake");
    assert_eq!(texts(&batches(&folder.join("lake"), "trade"), "_stream"), ["moldudp64/20250716"; 2]);
    convert(folder, 0, "2025-07-17.itch", "lake");
}

#[test]
fn a_store_has_each_message_of_a_day_file_once() {
    let folder = inputs();
    let folder = folder.path();
    run(folder, 3, "feed arbitrate 2025-07-17.cut --out day");
    run(folder, 1, "store coverage day");
    for stored in [280, 0] {
        let (out, _) = run(folder, 0, "feed arbitrate 2025-07-17.itch --out day --json");
        assert_eq!(out.trim(), format!("{{\"stored\":{stored}}}"));
    }
    let (_, told) = run(folder, 2, "feed arbitrate 2025-07-17.extract --out day");
    assert!(told.contains("differs at message 3"), "{told}");
    assert_eq!(numbers(&rows(folder, 0, "day --table trade"), "_sequence"), Vec::from_iter(2..302));
    fs::rename(folder.join("2025-07-17.extract"), folder.join("2025-07-16.itch")).expect("renamed");
    run(folder, 0, "feed arbitrate 2025-07-16.itch --out day --zstd 1");
    assert_eq!(rows(folder, 0, "day --table trade --day 2025-07-16").len(), 2);
    run(folder, 0, "store coverage day");
    run(folder, 0, "store verify day");
}

#[test]
fn a_wrong_file_is_refused_with_the_accepted_inputs() {
    let folder = inputs();
    let folder = folder.path();
    let (_, told) = run(folder, 2, "store info 2025-07-17.itch");
    assert!(told.contains("is a day file of ITCH, not a store: \"sluice feed arbitrate"), "{told}");
    for end in [603, 900] {
        fs::write(folder.join("2025-07-17.slice"), &day(600..end)[14..]).expect("written");
        let told = convert(folder, 2, "2025-07-17.slice", "lake");
        assert!(told.contains("from a capture, or from a day file of ITCH 5.0"), "{told}");
        assert_eq!(run(folder, 2, "store coverage 2025-07-17.slice").1, told);
    }
}

#[test]
fn a_bare_layout_leaves_other_protocols_alone() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    // The flag of an odd lot in IEX is the type of Cboe's message "Time".
    let mut odd_lot = trade("AWP", 1, 1);
    odd_lot[1] = 0x20;
    let time = vec![10, 0x20, 7, 0, 0, 0, 0, 0, 0, 0];
    for (key, body) in [(IEX, &odd_lot), ("moldudp64/OTHER/r0", &odd_lot), ("cboe-pitch/1/r0", &time)] {
        add_segment(&folder.join("mix"), key, [(1, MIDNIGHT, body.clone())]);
    }
    let input = concat!("mix --schema ", env!("CARGO_MANIFEST_DIR"), "/../examples/schemas/cboe-cfe-pitch.xml");
    assert_eq!(numbers(&rows(folder, 0, &format!("{input} --table time")), "seconds"), [7]);
    let records = rows(folder, 0, &format!("{input} --fields"));
    let tables: Vec<_> = records.iter().filter_map(|record| record["messages"][0]["table"].as_str()).collect();
    assert_eq!(tables, ["trade", "other", "time"]);
}
