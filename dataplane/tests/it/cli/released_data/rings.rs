//! Rings and cursors of the releases.

use super::{FIRST, NINTH, Released, SECOND, SEVENTH, SIXTH, THIRD};
use crate::support::Process;
use crate::support::command::sluice;
use crate::support::ring::mirrors::Shm;

#[test]
fn a_released_ring_is_read_after_its_producer_was_killed() {
    let Some(released) = Released::copy(FIRST) else { return };
    let lines = released.output(&["ring", "tail", "ring", "--from", "oldest", "--json"]);
    let records = lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let sequences: Vec<u64> = records.filter_map(|record| record["ring_sequence"].as_u64()).collect();
    assert_eq!(sequences, (564_395..=568_490).collect::<Vec<u64>>());
}

#[test]
fn a_released_ring_is_recorded_from_its_first_message() {
    let Some(released) = Released::copy(FIRST) else { return };
    let lines = released.output(&["ring", "tail", "ring", "--from", "oldest"]);
    assert!(lines.lines().filter(|line| line.contains(" message ")).all(|line| line.contains(" iex-tp/")));
    let recorded = released.output(&["ring", "record", "ring", "--out", "recorded"]);
    assert_eq!(recorded, "recorded: 4094 messages recorded\n");
}

/// The first `count` records that a reader gets with the release's cursor. The reader must end with `code`.
fn after_cursor(released: &Released, code: i32, store: &str, count: &str) -> Vec<serde_json::Value> {
    let (ring, store) = (Shm::new(&format!("released-{store}")), released.path(store));
    let store = store.to_str().expect("text");
    // The ring stays empty, because the player waits for more readers. So all messages come from the store.
    let mut player = Process::sluice(&["ring", "play", store, ring.text(), "--readers", "2"]);
    player.until("the ring exists", |_| sluice(&["ring", "stat", ring.text()]).status.success().then_some(()));
    let tail = ["ring", "tail", ring.text(), "--store", store, "--cursor", "cursor.json", "--json", "--count", count];
    let lines = released.ends(code, &tail);
    player.terminate();
    lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn a_released_cursor_continues_at_its_message() {
    let Some(released) = Released::copy(SECOND) else { return };
    let records = after_cursor(&released, 0, "store-zstd", "500");
    let sequences: Vec<u64> = records.iter().filter_map(|record| record["sequence"].as_u64()).collect();
    assert_eq!(sequences, (100..600).collect::<Vec<u64>>());
}

#[test]
fn a_released_cursor_of_two_parts_gives_the_other_records() {
    cursor_gives_the_rows(THIRD, "store-parts", 20..70);
}

#[test]
fn a_released_cursor_that_has_read_nothing_gives_all_records() {
    cursor_gives_the_rows(SIXTH, "store-heartbeats", 0..43);
}

#[test]
fn a_released_cursor_inside_a_repaired_morning_gives_the_rest_of_the_day() {
    cursor_gives_the_messages(SEVENTH, "store-morning", 41..=600);
}

#[test]
fn a_released_cursor_of_a_repaired_store_gives_each_later_message_once() {
    cursor_gives_the_messages(NINTH, "store-repaired", 700..=1_500);
}

fn cursor_gives_the_messages(commit: &str, store: &str, expected: std::ops::RangeInclusive<u64>) {
    let Some(released) = Released::copy(commit) else { return };
    let lines = released.output(&["ring", "tail", "none", "--store", store, "--cursor", "cursor.json", "--json"]);

    let records = lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let sequences =
        records.filter(|record| record["kind"] == "message").filter_map(|record| record["sequence"].as_u64());
    assert_eq!(Vec::from_iter(sequences), Vec::from_iter(expected));
}

fn cursor_gives_the_rows(commit: &str, store: &str, rows: std::ops::Range<usize>) {
    let Some(released) = Released::copy(commit) else { return };
    let printed = released.printed(&format!("{store}.csv.gz"));
    let has_gap = rows.clone().any(|row| printed.field(row, "kind") == "gap");
    let records = after_cursor(&released, if has_gap { 3 } else { 0 }, store, &rows.len().to_string());
    assert_eq!((records.len(), printed.rows.len()), (rows.len(), rows.end));
    for (row, record) in rows.zip(&records) {
        // A reader gets no body for the beginning of a stream.
        let body = (record["kind"] == "message").then_some("body");
        for name in ["stream", "kind", "side", "sequence", "capture_ns"].into_iter().chain(body) {
            assert_eq!(record[name].to_string().trim_matches('"'), printed.field(row, name), "row {row}, {name}");
        }
    }
}
