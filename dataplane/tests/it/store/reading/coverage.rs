//! `store coverage` and `store repair`, and the same verdict in the other readers.

use serde_json::Value;
use sluice::internal::store::RecordKind;

use super::*;
use crate::store::serve::Server;
use crate::support::command::{sluice_line, text};

/// Both outputs of a command that must end with `code`.
#[track_caller]
fn ended(folder: &Path, line: &str, code: i32) -> String {
    let output = sluice_line(folder, line);
    assert_eq!(output.status.code(), Some(code), "{line}: {}", text(&output.stderr));
    text(&output.stdout) + &text(&output.stderr)
}

/// The status and the text of another path than `/records`.
fn get(server: &Server, path: &str) -> (u16, String) {
    let (_, status, body) = server.curl(&format!("/../{path}"), &[]);
    (status, text(&body))
}

#[test]
fn the_verdict_comes_first_and_the_text_is_short_for_100_channels() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let mut store = SyncStore::create(&folder.join("s"), SyncSettings::default()).unwrap();
    (0..100).for_each(|id| store.stream_begin_key(StreamId(id), &format!("moldudp64/C{id}/r0")));
    for (sequence, id) in (1..=9).flat_map(|sequence| (0..100).map(move |id| (sequence, id))) {
        let meta = RecordMeta::message(StreamId(id), Side::A, sequence, BEGIN_NS + sequence as i64 * 1_000_000_000);
        let kind = if sequence == 7 && id < 40 { RecordKind::Gap } else { RecordKind::Message };
        store.append(&RecordMeta { kind, ..meta }, &sequence.to_le_bytes()).unwrap();
    }
    store.close().unwrap();
    let good = ended(folder, "store coverage s --time 2024-03-15T13:30:02.000..13:30:04.000", 0);
    assert_eq!(
        good,
        "Complete: 100 channels, 2024-03-15T13:30:02.000..13:30:04.000 UTC.\nnext: sluice store info s  # show the streams\n"
    );
    let bad = ended(folder, "store coverage s --time 2024-03-15T13:30:01..13:30:09", 1);
    assert!(bad.starts_with("Incomplete: 40 of 100 channels") && bad.lines().count() <= 10, "{bad}");
    for part in ["lost on every side: 40 ranges in 40 channels, 40 messages", "/r0  7..7", "next: ", "complete: 60"] {
        assert!(bad.contains(part), "{part}: {bad}");
    }
    assert!(ended(folder, "store coverage s --time 2023", 1).contains("sluice was not running"));

    let server = Server::start(&folder.join("s"), &[]);
    let json = ended(folder, "store coverage s --json --time 2024-03-15", 1);
    let (status, served) = get(&server, "coverage?time=2024-03-15");
    assert_eq!((status, served.replace(r#","marks":{}"#, "").replace(r#","takes_runs":true"#, "")), (200, json));
    assert_eq!(["coverage?time=noon", "coverage?tme=2024"].map(|path| get(&server, path).0), [400; 2]);
}

#[test]
fn a_broken_manifest_names_the_command_that_repairs_it() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    write_store(&folder.join("s"), SESSION, 120);
    rot(&folder.join("s/segments.manifest"), |bytes| bytes.fill(0));
    for line in ["store coverage s", "store verify s", "store info s"] {
        let code = if line.contains("coverage") { 1 } else { 3 };
        assert!(ended(folder, line, code).contains("sluice store repair"), "{line}");
    }
    assert_eq!(ended(folder, "store query s --partial", 0).matches(",message,").count(), 120);
    ended(folder, "store repair s", 3);
    ended(folder, "store verify s", 0);
    assert!(ended(folder, "store coverage s", 3).starts_with("No loss found"));
}

#[test]
fn each_reader_reports_a_deleted_end() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    write_store(&folder.join("s"), SESSION, 150);
    fs::remove_file(sealed(&folder.join("s")).last().unwrap()).unwrap();
    for line in [
        "store coverage s",
        "store info s",
        "store verify s",
        "store query s --sequence 149..150",
        "store export s --sequence 149..150 --out a.pcap",
        "store tables s --out lake --feed f --box b",
        "ring tail ring --store s --from oldest",
        "ring play s ring --flat-out --readers=0 --capacity=4096 --arena=1MiB",
    ] {
        ended(folder, line, if line.contains("coverage") { 1 } else { 3 });
    }
    let streams: Value = serde_json::from_str(&get(&Server::start(&folder.join("s"), &[]), "streams").1).unwrap();
    assert!(streams["damage"][0].is_object(), "{streams}");

    // The next start writes a gap over the deleted messages.
    let next = sequences(sealed(&folder.join("s")).last().unwrap()).1 + 1;
    let mut store = SyncStore::create(&folder.join("s"), SyncSettings::default()).unwrap();
    store.stream_begin_key(StreamId(0), "moldudp64/2024031501/r0");
    let meta = RecordMeta::message(StreamId(0), Side::A, 160, BEGIN_NS + 160_000_000);
    store.append(&RecordMeta { kind: RecordKind::Gap, sequence: next, ..meta }, &159_u64.to_le_bytes()).unwrap();
    store.append(&meta, b"later").unwrap();
    store.close().unwrap();
    assert!(ended(folder, "ring tail ring --store s --from oldest", 3).contains(&format!("{next}..=150")));
}

#[test]
fn a_time_that_only_some_parts_still_have_is_incomplete() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    write_store(&folder.join("s/part-0"), b"CHANNEL-00", 200);
    write_with(&folder.join("s/part-1"), b"CHANNEL-01", 200, SyncSettings::default());
    ended(folder, "store prune s/part-0 --max-bytes 150KiB", 0);
    let (early, late) = ("2024-03-15T13:30:00.010Z", "2024-03-15T13:30:00.190Z");
    for reader in [
        "store query s",
        "store export s --force --out a.csv",
        "ring play s ring --force --flat-out --readers=0 --capacity=4096 --arena=1MiB",
    ] {
        assert!(ended(folder, reader, 0).contains("warning"), "{reader}");
        ended(folder, &format!("{reader} --time {early}.."), 3);
        assert!(!ended(folder, &format!("{reader} --time {late}.."), 0).contains("warning"), "{reader}");
    }
    for (from, code, is_named) in [("oldest", 0, true), (early, 3, true), (late, 0, false)] {
        let said = ended(folder, &format!("ring tail none --store s --from {from}"), code);
        assert_eq!(said.contains("pruned"), is_named, "{from}");
    }
    assert!(ended(folder, &format!("store coverage s --time {early}.."), 1).contains("pruned"));
    ended(folder, "store verify s", 0);
    let server = Server::start(&folder.join("s"), &[]);
    assert_eq!([early, late].map(|from| server.curl(&format!("?time={from}.."), &[]).1), [500, 200]);
    assert!(text(&server.curl("?limit=1", &["--include"]).2).contains("Sluice-Note: "));
    assert!(get(&server, "streams").1.contains("some parts"));
}
