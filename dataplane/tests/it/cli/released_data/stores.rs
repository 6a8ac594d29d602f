//! Stores of the releases, and their lists of deliveries.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use super::{EIGHTH, FIRST, FOURTH, Released, Rows, SECOND, SIXTH, THIRD};
use crate::feed::gap_truth::payloads;
use crate::support::command::sluice_in;

#[test]
fn a_released_store_is_read_record_by_record() {
    let Some(released) = Released::copy(FIRST) else { return };
    let printed = released.printed("store.csv.gz");
    assert_eq!(printed.rows.len(), 19_973);
    // The released version printed the stream's sequences: all but the record of its end, which has none.
    let rows = Rows::read(&released.ends(3, &["store", "query", "store", "--sequence", "1.."]));
    rows.begin_with(&printed);
    assert_eq!(rows.rows.len(), printed.rows.len());
    let all = Rows::read(&released.ends(3, &["store", "query", "store"]));
    all.begin_with(&printed);
    assert_eq!((all.rows.len(), all.field(19_973, "kind")), (19_974, "stream_end"));
    released.output(&["store", "verify", "store"]);
    let info: Value = serde_json::from_str(&released.output(&["store", "info", "store", "--json"])).expect("JSON");
    let stream = &info["streams"][0];
    assert_eq!((&stream["data_records"], &stream["mark_records"]), (&19_940.into(), &34.into()));
    assert_eq!((&stream["first_sequence"], &stream["last_sequence"]), (&1.into(), &20_000.into()));
    let exported = released.ends(3, &["store", "export", "store", "--out", "store.pcap"]);
    assert!(exported.contains("messages are rebuilt: the store does not have them"), "{exported}");
}

#[test]
#[ignore = "slow"]
fn a_released_store_whose_writer_was_killed_is_read_and_continued() {
    let Some(released) = Released::copy(FIRST) else { return };
    let printed = released.printed("store-killed.csv.gz");
    assert_eq!(printed.rows.len(), 99_801);
    let query = ["store", "query", "store-killed"];
    let before = Rows::read(&released.output(&query));
    before.begin_with(&printed);
    assert_eq!(before.rows.len(), printed.rows.len());
    released.capture_into("store-killed", "");
    let after = Rows::read(&released.output(&query));
    after.begin_with(&printed);
    let more = printed.rows.len()..after.rows.len();
    let messages = more.clone().filter(|&row| after.field(row, "kind") == "message").count();
    assert_eq!(messages, 2_000);
    let arrival = |row: usize| after.field(row, "arrival").parse::<u64>().expect("a number");
    assert_eq!(arrival(more.start), arrival(more.start - 1) + 1, "the new records come behind the old ones");
    released.output(&["store", "verify", "store-killed"]);
}

/// The stores that have an index and one segment, with their numbers of records.
const STORES: [(&str, &str, usize); 7] = [
    (SECOND, "store-zstd", 18_470),
    (SECOND, "store-groups", 61),
    (SECOND, "store-ring", 2_965),
    (THIRD, "store-unplaced", 2_002),
    (THIRD, "store-tables", 3_002),
    (FOURTH, "store-headers", 400),
    (FOURTH, "store-tables", 2_002),
];

/// Gives the only segment of a store the time that its index has for it: a copy has another time, so its entry does not count.
fn restore_time(released: &Released, store: &str) -> PathBuf {
    let name = released.names(store, ".tri").remove(0);
    let index = std::fs::read(released.path(store).join("segments.index")).expect("an index");
    // docs/formats/tri.md: header, length and checksum of the entry, the name with its length, length of the file.
    let at = 16 + 16 + 2 + name.len() + 8;
    let modified_ns = u64::from_le_bytes(*index[at..].first_chunk().expect("a time"));
    let segment = released.path(store).join(name);
    let file = std::fs::File::options().write(true).open(&segment).expect("a segment");
    file.set_modified(UNIX_EPOCH + Duration::from_nanos(modified_ns)).expect("our own file");
    segment
}

/// The rows of a store in the order of their arrival, with its raw frames if the release has `printed` some.
/// The query must end with 3 exactly if the printed rows have a gap.
fn rows_like(released: &Released, store: &str, printed: &Rows) -> Rows {
    let has = |kind: &str| (0..printed.rows.len()).any(|row| printed.field(row, "kind") == kind);
    let code = if has("gap") { 3 } else { 0 };
    let mut all = Rows::read(&released.ends(code, &["store", "query", store]));
    if has("raw") {
        all.rows.extend(Rows::read(&released.ends(code, &["store", "query", store, "--raw"])).rows);
        let arrival = all.columns["arrival"];
        all.rows.sort_by_key(|row| row[arrival].parse::<u64>().expect("a number"));
    }
    all
}

#[test]
#[ignore = "slow"]
fn released_stores_are_read_with_and_without_their_index() {
    for (commit, store, records) in STORES {
        let Some(released) = Released::copy(commit) else { return };
        let printed = released.printed(&format!("{store}.csv.gz"));
        let has_all_rows = || rows_like(&released, store, &printed).equal(&printed, records);
        let totals = || {
            let reader = sluice::internal::store::Reader::open(&released.path(store)).expect("a store");
            format!("{:?} {:?} {:?}", reader.segments()[0].summary, reader.streams(), reader.damage())
        };
        has_all_rows();
        let of_the_footer = totals();
        let segment = restore_time(&released, store);
        has_all_rows();
        released.output(&["store", "verify", store]);
        // Now only the index has the totals.
        let bytes = std::fs::metadata(&segment).expect("a segment").len();
        std::fs::write(&segment, vec![0; bytes as usize]).expect("writes");
        restore_time(&released, store);
        assert_eq!(totals(), of_the_footer, "{store}");
    }
}

#[test]
fn released_keys_of_groups_select_the_same_records() {
    let Some(released) = Released::copy(SECOND) else { return };
    let printed = released.printed("store-groups.csv.gz");
    let column = printed.columns["stream"];
    let keys: std::collections::BTreeSet<&str> = printed.rows.iter().map(|row| &row[column]).collect();
    assert_eq!(keys.len(), 9);
    for key in keys {
        let of_key = printed.rows.iter().filter(|row| &row[column] == key).cloned().collect();
        let expected = Rows { columns: printed.columns.clone(), rows: of_key };
        let rows = Rows::read(&released.output(&["store", "query", "store-groups", "--stream", key]));
        rows.begin_with(&expected);
        assert_eq!(rows.rows.len(), expected.rows.len(), "{key}");
    }
}

#[test]
fn a_segment_that_a_release_has_handed_over_is_not_uploaded_again() {
    let Some(released) = Released::copy(SECOND) else { return };
    let old = released.names("store-zstd", ".tri");
    released
        .capture_into("store-zstd", &format!("upload = {:?}\nupload_manifest = false\n", released.path("uploaded")));
    let mut new = released.names("store-zstd", ".tri");
    new.retain(|name| !old.contains(name));
    assert_eq!((old.len(), new.len()), (1, 1));
    assert_eq!(released.names("uploaded", ".tri"), new);
    let list = std::fs::read_to_string(released.path("store-zstd/segments.handed-over")).expect("the list");
    assert_eq!(list.lines().collect::<Vec<_>>(), [&old[0], &new[0]]);
    let printed = released.printed("store-zstd.csv.gz");
    rows_like(&released, "store-zstd", &printed).begin_with(&printed);
    released.output(&["store", "verify", "store-zstd"]);
}

#[test]
fn released_parts_are_read_as_one_store() {
    let Some(released) = Released::copy(THIRD) else { return };
    let printed = released.printed("store-parts.csv.gz");
    let has_all_rows = || Rows::read(&released.output(&["store", "query", "store-parts"])).equal(&printed, 70);
    has_all_rows();
    for part in ["store-parts/part-0", "store-parts/part-1"] {
        restore_time(&released, part);
        has_all_rows();
    }
    released.output(&["store", "verify", "store-parts"]);
}

#[test]
fn released_unplaced_packets_are_read() {
    let Some(released) = Released::copy(THIRD) else { return };
    let rows = Rows::read(&released.output(&["store", "query", "store-unplaced", "--unplaced"]));
    rows.equal(&released.printed("unplaced-rows.gz"), 931);
}

#[test]
fn a_released_store_with_losses_gives_its_rows_and_names_each_loss() {
    let Some(released) = Released::copy(FOURTH) else { return };
    let rows = Rows::read(&released.output(&["store", "query", "store-losses", "--partial"]));
    rows.equal(&released.printed("losses-rows.gz"), 5_905);
    let strict = sluice_in(released.folder.path(), &["store", "query", "store-losses"]);
    assert_eq!(strict.status.code(), Some(3));
    let losses = || -> Vec<Value> {
        let report = released.ends(1, &["store", "coverage", "store-losses", "--json"]);
        let report: Value = serde_json::from_str(&report).expect("JSON");
        assert_eq!(report["complete"], false);
        let spans = report["channels"][0]["spans"].as_array().expect("a list");
        let lost = spans.iter().filter(|span| span["cause"] != "complete" && span["cause"] != "not_proved");
        lost.map(|span| json!([span["first"], span["last"], span["cause"], span["detail"]])).collect()
    };
    let on_all_sides = json!([101, 103, "lost_on_all_sides", ""]);
    let on_this_host = json!([3_676, 9_771, "lost_on_this_host", "the disk was full"]);
    assert_eq!(losses(), [on_all_sides, on_this_host]);
    // Now only the released manifest and spans know the last messages.
    for name in &released.names("store-losses", ".tri")[3..] {
        std::fs::remove_file(released.path("store-losses").join(name)).expect("our own file");
    }
    assert_eq!(losses().pop(), Some(json!([10_384, 12_000, "damaged", "segments 4 to 5 are missing"])));
}

#[test]
fn a_new_run_continues_a_released_upload() {
    let Some(released) = Released::copy(FOURTH) else { return };
    // The release uploads these files of a closed store.
    let plain = ["segments.manifest", "segments.spans"];
    let upload = |name: &str| {
        std::fs::copy(released.path("store-losses").join(name), released.path("up").join(name)).expect("copied");
    };
    std::fs::create_dir(released.path("up")).expect("a folder");
    let old = released.names("store-losses", ".tri");
    old.iter().map(String::as_str).chain(plain).for_each(upload);
    let channels = || {
        let report: Value =
            serde_json::from_str(&released.ends(1, &["store", "coverage", "up", "--json"])).expect("JSON");
        report["channels"].as_array().expect("a list").clone()
    };
    let before = channels();
    assert!(before[0].to_string().contains("the disk was full"));
    // Only the upload has the old facts now.
    old.iter().for_each(|name| std::fs::remove_file(released.path("store-losses").join(name)).expect("there"));
    std::fs::remove_file(released.path("store-losses/segments.spans")).expect("there");
    released.capture_into("store-losses", "upload = \"up\"\nupload_manifest = true");
    let continued = channels();
    assert_eq!(released.names("up", ".tri").len(), old.len() + 1);
    assert!(continued.len() == before.len() + 1 && continued.contains(&before[0]), "{continued:?}");
    std::fs::remove_file(released.path("up").join(&old[0])).expect("there");
    assert!(json!(channels()).to_string().contains("segment 1 is missing"));
}

#[test]
fn released_header_records_give_the_same_udp_payloads() {
    let Some(released) = Released::copy(FOURTH) else { return };
    exports_the_payloads(&released, 3, "headers");
}

#[test]
fn released_stores_of_busy_feeds_keep_their_rows_and_packets() {
    let Some(released) = Released::copy(SIXTH) else { return };
    for feed in ["opra", "miax"] {
        exports_the_payloads(&released, 0, feed);
        let repaired = released.ends(1, &["store", "repair", &format!("store-{feed}"), &format!("{feed}.pcap.gz")]);
        assert!(repaired.contains("\n0 messages stored"), "{feed}: {repaired}");
    }

    for (store, count) in [("store-mixed", 12_010), ("store-opra", 1_764), ("store-miax", 1_884)] {
        let rows = Rows::read(&released.output(&["store", "query", store]));
        rows.equal(&released.printed(&format!("{store}.csv.gz")), count);
    }
}

#[test]
fn released_stores_of_format_2_keep_their_rows_and_packets() {
    let Some(released) = Released::copy(EIGHTH) else { return };
    for (store, count) in [("store-datagrams", 788), ("store-columns", 3_275)] {
        let printed = released.printed(&format!("{store}.csv.gz"));
        rows_like(&released, store, &printed).equal(&printed, count);
    }

    exports_the_payloads(&released, 0, "columns");
}

#[test]
fn a_released_store_with_a_description_is_read_and_exported_without_a_flag() {
    let Some(released) = Released::copy(EIGHTH) else { return };
    let rows = Rows::read(&released.output(&["store", "query", "store-described"]));
    rows.equal(&released.printed("store-described.csv.gz"), 202);

    exports_the_payloads(&released, 0, "described");
}

/// The first packet of the first channel has the messages 1 to 4.
#[test]
fn a_selection_inside_a_packet_of_opra_exports_that_packet_and_names_its_record() {
    let Some(released) = Released::copy(SIXTH) else { return };
    let run = |command: &str| {
        let output = sluice_in(released.folder.path(), &Vec::from_iter(command.split(' ')));
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let channel = "store-opra --stream 239.192.0.1:30001";

    for out in ["part.pcap", "part.csv"] {
        let (succeeded, said) = run(&format!("store export {channel} --sequence 3..4 --out {out}"));
        assert!(succeeded && !said.contains("inside a packet"), "{said}");
        assert!(
            said.contains(if out == "part.csv" { "5 records written, 5" } else { "4 records written, 4" }),
            "{said}"
        );
    }
    let exported: Vec<_> = payloads(&released.path("part.pcap")).into_iter().map(|packet| packet.2).collect();
    assert_eq!(exported, [payloads(&released.path("opra.pcap.gz")).remove(0).2]);

    let (succeeded, said) = run(&format!("store query {channel} --sequence 3..4"));
    assert!(succeeded && said.contains("the record with sequence 1 has all messages"), "{said}");
    let (_, said) = run("store query store-opra --arrival 3..4");
    assert!(said.contains("the record with sequence 1 has all messages"), "{said}");
    let (_, said) = run(&format!("store query {channel} --sequence 5..6"));
    assert!(!said.contains("inside a packet"), "{said}");

    let (succeeded, said) = run("store export store-opra --arrival 3..4 --out empty.pcap");
    assert!(!succeeded && said.contains("only empty records") && !released.path("empty.pcap").exists(), "{said}");
    let (succeeded, said) = run("store export store-opra --arrival 3..6 --out later.pcap");
    assert!(succeeded && said.contains("left out 2 empty records") && said.contains("1 record written"), "{said}");
}

/// Fails unless an export of `store-NAME` ends with `code` and has the UDP payloads of `NAME.pcap.gz`.
fn exports_the_payloads(released: &Released, code: i32, name: &str) {
    let exported = format!("exported-{name}.pcap");
    released.ends(code, &["store", "export", &format!("store-{name}"), "--out", &exported]);
    let read = |name: &str| -> Vec<Vec<u8>> {
        payloads(&released.path(name)).into_iter().map(|(_, _, payload)| payload).collect()
    };
    let expected = read(&format!("{name}.pcap.gz"));
    assert!(!expected.is_empty());
    assert_eq!(read(&exported), expected);
}

#[test]
fn segments_that_a_release_has_delivered_are_not_delivered_again() {
    let Some(released) = Released::copy(THIRD) else { return };
    if !released.has_own_srv() {
        return;
    }
    // With the manifest, the empty archive would get its lost segments again.
    released.prepare_run("store-parts", "upload = \"/srv/archive\"\nupload_manifest = false\n");
    let delivered_by_a_run = || {
        released.run_with_own_srv();
        let segments = |part: &str| if released.path(part).exists() { released.names(part, ".tri").len() } else { 0 };
        ["srv/archive/part-0", "srv/archive/part-1"].map(segments)
    };
    let remove = |name: &str| std::fs::remove_file(released.path("store-parts").join(name));
    // Without the older list, only `segments.delivered` can protect this part.
    remove("part-0/segments.handed-over").expect("a list");
    assert_eq!(delivered_by_a_run(), [0, 0]);
    assert_eq!(released.names("srv/archive", ".tri").len(), 1, "the new segment is delivered");
    // Without its lists, the same run delivers a part.
    remove("part-1/segments.handed-over").and(remove("part-1/segments.delivered")).expect("two lists");
    assert_eq!(delivered_by_a_run(), [0, 1]);
}

#[test]
fn a_morning_that_a_release_has_stored_as_its_own_run_is_selected_by_number() {
    let Some(released) = Released::copy(super::SEVENTH) else { return };
    let rows = Rows::read(&released.output(&["store", "query", "store-morning", "--sequence", "2..599"]));

    let mut sequences = rows.message_sequences();
    assert!(!sequences.is_sorted(), "a query keeps the order of arrival");
    sequences.sort_unstable();
    assert_eq!(sequences, Vec::from_iter(2..=599));
}
