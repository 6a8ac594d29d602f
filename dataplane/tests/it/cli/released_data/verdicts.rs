//! Stores and uploads of the releases that have marks, hours or fills: their rows, and their verdicts.
//!
//! Only a live capture reads an inbox, so the test of the released one is in `net/run/inbox.rs`.

use serde_json::{Value, json};

use super::{EIGHTH, FIFTH, NINTH, Released, Rows, SEVENTH, SIXTH, copy};
use crate::feed::gap_truth::payloads;
use crate::support::command::sluice_in;

/// The first of these times ends before the only loss of `store-repaired`, and the second includes it.
const BEFORE_THE_LOSS: &str = "2026-12-30T18:53:33..18:53:42";
const UNTIL_THE_NIGHT: &str = "..2026-12-30T23:00";
const WITH_THE_LOSS: &str = "2026-12-30T18:53:33..18:53:45";

/// The exit code of a verdict, and the stream and the numbers of each span that is not complete.
fn verdict(released: &Released, subject: &str, flags: &[&str]) -> (Option<i32>, Value) {
    let output = sluice_in(released.folder.path(), &[&[subject, "--json"], flags].concat());
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let channels = report["channels"].as_array().expect("a list");
    let spans = channels.iter().chain([&report]).flat_map(|owner| owner["spans"].as_array().expect("a list"));
    let missing = spans.filter(|span| span["cause"] != "complete");
    (output.status.code(), missing.map(|span| json!([span["stream"], span["first"], span["last"]])).collect())
}

fn complete() -> (Option<i32>, Value) {
    (Some(0), json!([]))
}

fn only_loss_of_the_repaired_store() -> (Option<i32>, Value) {
    (Some(1), json!([["cboe-pitch/2/g2/r1", 22, 24]]))
}

fn has_the_verdicts_of_the_upload(released: &Released, subject: &str) {
    assert_eq!(verdict(released, subject, &["--time", BEFORE_THE_LOSS]), complete(), "{subject}");
    assert_eq!(verdict(released, subject, &["--time", WITH_THE_LOSS]), only_loss_of_the_repaired_store(), "{subject}");
}

/// The rows of a query that must end with `code`.
fn rows(released: &Released, code: i32, store: &str) -> Rows {
    Rows::read(&released.ends(code, &["store", "query", store]))
}

#[test]
fn released_marks_give_each_day_its_verdict() {
    let Some(released) = Released::copy(FIFTH) else { return };
    rows(&released, 3, "store-days").equal(&released.printed("store-days.csv.gz"), 1_764);
    let day = |date| verdict(&released, "store-days", &["--time", date]);
    assert_eq!(day("2026-03-02"), complete());
    assert_eq!(day("2026-03-03"), (Some(1), json!([["moldudp64/0002051502/r0", 50, 59]])));
    assert_eq!(day("2026-03-04"), complete());
}

#[test]
fn a_released_store_that_was_repaired_lacks_only_its_lost_messages() {
    let Some(released) = Released::copy(FIFTH) else { return };
    rows(&released, 3, "store-repaired").equal(&released.printed("store-repaired.csv.gz"), 237);
    assert_eq!(verdict(&released, "store-repaired", &["--time", UNTIL_THE_NIGHT]), only_loss_of_the_repaired_store());
    released.output(&["store", "verify", "store-repaired"]);
}

/// The store has trading hours on each day, and its capture has ended on the first one.
#[test]
fn a_live_store_lacks_the_days_since_its_capture_stopped_but_its_upload_does_not() {
    let Some(released) = Released::copy(FIFTH) else { return };
    let after_the_loss = ["store-repaired", "--time", "2026-12-30T18:53:45.."];
    let dead = released.ends(1, &after_the_loss);
    assert!(
        dead.contains("sluice was not running") && dead.contains("2026-12-31T17:53:00.000..19:53:00.000"),
        "{dead}"
    );

    std::fs::write(released.path("store-repaired/store.owner"), "").expect("written");
    released.ends(0, &after_the_loss);
}

#[test]
fn a_run_continues_a_released_upload_in_its_top_folder() {
    let Some(released) = Released::copy(FIFTH) else { return };
    if !released.has_own_srv() {
        return;
    }
    let archive = "srv/archive-t6";
    std::fs::create_dir_all(released.path(archive)).expect("a folder");
    copy(&released.path("upload"), &released.path(archive));
    // A second delivery would bring these back.
    let old = released.names("store-repaired", ".tri");
    old.iter().for_each(|name| std::fs::remove_file(released.path(archive).join(name)).expect("uploaded"));
    released.prepare_run("store-repaired", "upload = \"/srv/archive-t6\"\nupload_manifest = true\n");
    released.run_with_own_srv();
    let mut new = released.names("store-repaired", ".tri");
    new.retain(|name| !old.contains(name));
    assert_eq!((old.len(), new.len()), (2, 1));
    assert_eq!(released.names(archive, ".tri"), new);
    let mut folders = released.names(archive, "");
    folders.retain(|name| released.path(archive).join(name).is_dir());
    assert_eq!(folders, ["days"]);
}

#[test]
fn a_released_upload_is_judged_and_restored() {
    let Some(released) = Released::copy(FIFTH) else { return };
    let url = format!("file://{}", released.path("upload").display());
    has_the_verdicts_of_the_upload(&released, &url);
    released.output(&["store", "restore", &url, "--out", "restored"]);
    rows(&released, 3, "restored").equal(&released.printed("store-restored.csv.gz"), 237);
    has_the_verdicts_of_the_upload(&released, "restored");
}

#[test]
fn a_released_restore_has_the_rows_and_verdicts_of_its_upload() {
    let Some(released) = Released::copy(FIFTH) else { return };
    rows(&released, 3, "store-restored").equal(&released.printed("store-restored.csv.gz"), 237);
    has_the_verdicts_of_the_upload(&released, "store-restored");
}

#[test]
fn a_released_heartbeat_proves_the_time_before_its_gap() {
    let Some(released) = Released::copy(SIXTH) else { return };
    rows(&released, 3, "store-heartbeats").equal(&released.printed("store-heartbeats.csv.gz"), 43);
    let until = |end| verdict(&released, "store-heartbeats", &["--time", &format!("2026-03-02T14:00:00..{end}")]);
    assert_eq!(until("14:00:58"), complete());
    assert_eq!(until("14:01:05"), (Some(1), json!([["moldudp64/0000000301/r0", 21, 25]])));
}

#[test]
fn a_released_repair_of_a_morning_or_a_lap_is_complete() {
    let Some(released) = Released::copy(SEVENTH) else { return };
    for (store, count) in [("store-morning", 604), ("store-lapped-repaired", 606)] {
        rows(&released, 0, store).equal(&released.printed(&format!("{store}.csv.gz")), count);
        assert_eq!(verdict(&released, store, &[]), complete(), "{store}");
    }
}

#[test]
fn a_released_lap_is_a_loss_of_this_host_until_its_repair() {
    let Some(released) = Released::copy(SEVENTH) else { return };
    let output = sluice_in(released.folder.path(), &["store-lapped", "--json"]);
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let spans = report["channels"][0]["spans"].as_array().expect("a list").iter();
    let lost =
        spans.filter(|span| span["cause"] == "lost_on_this_host").map(|span| json!([span["first"], span["last"]]));
    assert_eq!((output.status.code(), Value::from_iter(lost)), (Some(1), json!([[151, 290], [292, 292]])), "{report}");

    let repaired = released.output(&["store", "repair", "store-lapped", "whole.pcap.gz"]);
    assert!(repaired.contains("\n141 messages stored"), "{repaired}");
    assert_eq!(verdict(&released, "store-lapped", &[]), complete());
}

#[test]
fn a_released_salvage_is_complete_and_has_each_message_once() {
    let Some(released) = Released::copy(EIGHTH) else { return };
    let original = released.path("store-salvaged/0000000001-c8ee2943.tri.damaged");
    let damaged = std::fs::read(&original).expect("the original segment");

    let rows = rows(&released, 0, "store-salvaged");
    rows.equal(&released.printed("store-salvaged.csv.gz"), 3_004);
    let mut sequences = rows.message_sequences();
    sequences.sort_unstable();
    assert_eq!(sequences, Vec::from_iter(1..=3_000));

    assert_eq!(verdict(&released, "store-salvaged", &[]), complete());
    released.output(&["store", "verify", "store-salvaged"]);
    assert!(std::fs::read(&original).is_ok_and(|bytes| bytes == damaged), "the original segment stays as it is");
}

#[test]
fn released_late_fills_in_their_own_segment_are_complete_and_exported_in_order() {
    let Some(released) = Released::copy(NINTH) else { return };
    let (mut rows, mut printed) = (rows(&released, 0, "store-repaired"), released.printed("store-repaired.csv.gz"));
    for table in [&mut rows, &mut printed] {
        let arrival = table.columns["arrival"];
        table.rows.sort_by(|one, other| one[arrival].cmp(&other[arrival]));
    }
    rows.equal(&printed, 1_519);
    assert_eq!(verdict(&released, "store-repaired", &[]), complete());

    released.output(&["store", "export", "store-repaired", "--out", "exported.pcap"]);
    let sent = mold_messages(&released, "whole.pcap.gz");
    assert_eq!(sent.len(), 1_500);
    assert_eq!(mold_messages(&released, "exported.pcap"), sent);
}

/// The sequence number and the bytes of each message in a capture of MoldUDP64.
fn mold_messages(released: &Released, capture: &str) -> Vec<(u64, Vec<u8>)> {
    let mut messages = Vec::new();
    for (_, _, payload) in payloads(&released.path(capture)) {
        // The header has 10 bytes of the session, 8 of the first sequence number, and 2 of the count.
        let mut sequence = u64::from_be_bytes(*payload[10..].first_chunk().expect("a header"));
        let mut rest = &payload[20..];
        while let Some((length, after)) = rest.split_first_chunk() {
            let (message, next) = after.split_at(u16::from_be_bytes(*length).into());
            messages.push((sequence, message.to_vec()));
            sequence += 1;
            rest = next;
        }
    }
    messages
}
