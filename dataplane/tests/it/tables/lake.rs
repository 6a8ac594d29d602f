//! `sluice store tables`: the files, a second run, and what it must not replace.

use std::collections::BTreeMap;
use std::fs::{self, File};

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value as Json, json};
use sluice::internal::store::{RecordKind, RecordMeta};

use super::layouts::{message, schema};
use super::*;
use crate::support::control;

/// The path and the bytes of each Parquet file below a folder.
fn files(top: &Path) -> BTreeMap<String, Vec<u8>> {
    let (mut open, mut files) = (vec![top.to_path_buf()], BTreeMap::new());
    while let Some(folder) = open.pop() {
        for path in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()) {
            let name = path.strip_prefix(top).expect("below").display().to_string();
            match path.is_dir() {
                true => open.push(path),
                false if name.contains(".sluice/") => {}
                false => drop(files.insert(name, fs::read(path).expect("readable"))),
            }
        }
    }
    files
}

/// The rows of a table in the lake of the feed `f`.
pub fn batches(lake: &Path, table: &str) -> Vec<RecordBatch> {
    let folder = lake.join("f").join(table);
    let open = |name: String| ParquetRecordBatchReaderBuilder::try_new(File::open(folder.join(name)).expect("there"));
    let readers = files(&folder).into_keys().map(|name| open(name).and_then(|file| file.build()).expect("Parquet"));
    readers.flatten().map(|batch| batch.expect("rows")).collect()
}

fn longs(batches: &[RecordBatch], column: &str) -> Vec<i64> {
    batches.iter().flat_map(|batch| batch[column].as_primitive::<Int64Type>().values().to_vec()).collect()
}

pub fn texts(batches: &[RecordBatch], column: &str) -> Vec<String> {
    batches
        .iter()
        .flat_map(|batch| batch[column].as_string::<i32>().iter().flatten().map(String::from).collect::<Vec<_>>())
        .collect()
}

#[track_caller]
fn convert(folder: &Path, code: i32, more: &str) -> Json {
    let (report, _) = run(folder, code, format!("store tables store --out lake --feed f --box b --json {more}").trim());
    serde_json::from_str(&report).expect("JSON")
}

#[test]
#[ignore = "slow"]
fn many_slices_keep_their_order_and_give_the_same_bytes_with_any_threads() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let mut store = SyncStore::create(&folder.join("store"), SyncSettings::default()).expect("a store");
    // More streams than one byte can number.
    let key = |stream: u64| format!("iex-tp/0x8003/{stream}/0x42870000");
    (0..300).for_each(|stream| store.stream_begin_key(StreamId(stream as u32), &format!("{}/r0", key(stream))));
    let (all, event, body) = (0..270_000u64, b"SO\0\0\0\0\0\0\0\0", trade("AWP", 1, 1));
    let (stream, is_trade) = (|index: u64| index / 900, |index: &u64| index.is_multiple_of(20));
    for index in all.clone() {
        let meta = RecordMeta::message(StreamId(stream(index) as u32), Side((index / 40 % 2) as u8), index, MIDNIGHT);
        store.append(&meta, if is_trade(&index) { &body } else { event }).expect("stored");
    }
    store.close().expect("closed");
    assert_eq!(
        convert(folder, 0, "--threads 3")["rows"],
        json!({"ranges": 300, "system_event": 256_500, "trade": 13_500})
    );
    let (lake, first) = (folder.join("lake"), files(&folder.join("lake")));
    let events = batches(&lake, "system_event");
    assert!(
        longs(&events, "_sequence")
            .into_iter()
            .eq(all.clone().filter(|index| !is_trade(index)).map(|index| index as i64))
    );
    let trades = batches(&lake, "trade");
    assert!(texts(&trades, "_stream").into_iter().eq(all.clone().filter(is_trade).map(|index| key(stream(index)))));
    assert!(
        texts(&trades, "_side").into_iter().eq(all.filter(is_trade).map(|index| ["A", "B"][index as usize / 40 % 2]))
    );
    assert_eq!(convert(folder, 0, "--threads 1 --force")["converted"], 1);
    assert!(files(&lake) == first);
}

#[test]
fn days_ranges_and_unplaced_packets_have_their_files() {
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, lake) = (folder.path(), folder.path().join("lake"));
    let mut store = SyncStore::create(&folder.join("store"), SyncSettings::default()).expect("a store");
    store.stream_begin_key(StreamId(0), IEX);
    store.stream_begin_key(StreamId(1), "unplaced/f/B/differs");
    // All are captured after midnight, but the first two were sent before.
    for sequence in [1, 2, 3, 4, 7, 8, 5] {
        let meta = RecordMeta::message(StreamId(0), Side::A, sequence, MIDNIGHT + 9);
        store
            .append(&RecordMeta { send_ns: MIDNIGHT - 3 + sequence as i64, ..meta }, &trade("AWP", 1, 1))
            .expect("stored");
    }
    let frame = RecordMeta { kind: RecordKind::Raw, ..RecordMeta::message(StreamId(1), Side::B, 1, MIDNIGHT) };
    store.append(&frame, b"a frame").expect("stored");
    store.close().expect("closed");
    convert(folder, 3, "");
    let folders: Vec<String> =
        files(&lake).into_keys().map(|name| name.split("/0000000001-").next().expect("a name").into()).collect();
    let want = [
        "ranges/date=2024-03-14",
        "ranges/date=2024-03-15",
        "trade/date=2024-03-14",
        "trade/date=2024-03-15",
        "unplaced/date=2024-03-15",
    ];
    let (breaks, folders): (Vec<_>, Vec<_>) = folders.into_iter().partition(|folder| folder.contains("trade_break"));
    assert_eq!(breaks, ["f/trade_break/date=2024-03-14/box=b/empty.parquet"]);
    assert_eq!(folders, want.map(|folder| format!("f/{folder}/box=b")));
    let ranges = batches(&lake, "ranges");
    assert_eq!((longs(&ranges, "_first"), longs(&ranges, "_last")), (vec![1, 3, 7, 5], vec![2, 4, 8, 5]));
    let unplaced = batches(&lake, "unplaced");
    assert_eq!(
        (texts(&unplaced, "reason"), unplaced[0]["body"].as_binary::<i32>().value(0)),
        (vec!["differs".into()], &b"a frame"[..])
    );
    assert_eq!(rows(folder, 0, "store --table unplaced")[0]["wire_bytes"], 7);
}

#[test]
fn a_second_run_does_only_what_is_missing() {
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, store, lake) = (folder.path(), folder.path().join("store"), folder.path().join("lake"));
    let add = |sequence: u64| add_segment(&store, "moldudp64/DAY/r0", [(sequence, MIDNIGHT, message(1, 0, &[5], &[]))]);
    let counts = |more: &str| {
        let report = convert(folder, 0, more);
        ["converted", "complete_before", "being_written"].map(|name| report[name].as_u64().expect("a count"))
    };
    add(1);
    assert_eq!(convert(folder, 0, "")["other"], json!({"no_schema": 1}));
    add(2);
    assert_eq!((counts(""), counts("")), ([1, 1, 0], [0, 2, 0]));

    // With the schema, the messages leave the table `other`. Later runs find the schema in the lake.
    fs::write(
        folder.join("s.xml"),
        schema(0, "", r#"<message id="1" name="m"><field name="f" type="uint8"/></message>"#),
    )
    .expect("written");
    assert_eq!(counts("--schema s.xml"), [2, 0, 0]);
    add(3);
    assert_eq!(counts(""), [1, 2, 0]);
    let whole = files(&lake);
    assert_eq!(longs(&batches(&lake, "m"), "_sequence"), [1, 2, 3]);
    assert!(whole.len() == 6 && !run(folder, 0, "store sql lake --feed f").0.contains("other"), "{:?}", whole.keys());

    fs::remove_file(lake.join(whole.keys().next().expect("a file"))).expect("removed");
    assert_eq!(counts(""), [1, 2, 0]);
    assert!(files(&lake) == whole);

    fs::write(lake.join(whole.keys().next().expect("a file")), b"PAR1").expect("cut");
    assert_eq!(counts(""), [1, 2, 0]);
    assert!(files(&lake) == whole);

    let mut writer = SyncStore::create(&store, SyncSettings::default()).expect("a store");
    writer.stream_begin_key(StreamId(0), "moldudp64/DAY/r0");
    writer.append(&RecordMeta::message(StreamId(0), Side::A, 4, MIDNIGHT), &message(1, 0, &[5], &[])).expect("stored");
    writer.flush().expect("written");
    assert_eq!(counts(""), [0, 3, 1]);
    writer.close().expect("closed");
    assert_eq!(counts(""), [1, 3, 0]);

    // The files of another segment would not fit a changed schema.
    fs::write(folder.join("s.xml"), schema(0, "", r#"<message id="1" name="n"/>"#)).expect("written");
    let segment = files(&store).into_keys().next().expect("a segment");
    let command = format!("store tables store/{segment} --out lake --feed f --box b --schema s.xml");
    assert!(run(folder, 2, &command).1.contains("has the same id and version, but other messages"));
    run(folder, 0, &format!("{command} --force"));
    assert!(run(folder, 3, "store sql lake --feed f").1.contains("the SQL is missing m,"));

    // DuckDB would find no file.
    fs::rename(&lake, folder.join("la\\ke")).expect("renamed");
    assert!(run(folder, 2, "store sql la\\ke --feed f").1.contains("give another path with --as"));
}

#[test]
fn damage_gives_exit_code_3_each_time_and_never_replaces_whole_tables() {
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, store, lake) = (folder.path(), folder.path().join("store"), folder.path().join("lake"));
    add_segment(&store, IEX, (1..=2_000).map(|sequence| (sequence, MIDNIGHT, trade("AWP", 1, 1))));
    convert(folder, 0, "");
    let whole = files(&lake);
    let segment = store.join(files(&store).into_keys().find(|name| name.ends_with(".tri")).expect("a segment"));
    let mut bytes = fs::read(&segment).expect("readable");
    bytes[60_000] ^= 1;
    fs::write(&segment, bytes).expect("written");

    fs::write(folder.join("s.xml"), schema(0, "", r#"<message id="1" name="m"/>"#)).expect("written");
    let report = convert(folder, 3, "--schema s.xml");
    assert!(report["damage"].to_string().contains("its earlier tables stay") && files(&lake) == whole, "{report}");

    fs::remove_dir_all(&lake).expect("removed");
    for _ in 0..2 {
        let report = convert(folder, 3, "");
        let (rows, lost) = (report["rows"]["trade"].as_u64(), report["damage"][0]["records"].as_u64());
        assert_eq!(
            (rows.zip(lost).map(|(rows, lost)| rows + lost), &report["rows"]["ranges"]),
            (Some(2_000), &2.into()),
            "{report}"
        );
    }
    convert(folder, 0, "--partial");
}

#[test]
fn a_capture_is_converted_once_and_wrong_names_are_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    run(folder, 0, "feed generate --protocol deep --messages 500 --out day.pcapng");
    let command = "store tables day.pcapng --out lake --feed f --box b";
    assert!(run(folder, 0, command).0.starts_with("lake/f: 1 segment converted into"));
    assert_eq!(run(folder, 0, command).0, "lake/f: 0 segments converted; 1 complete before\n");
    add_segment(&folder.join("store"), IEX, [(1, MIDNIGHT, trade("AWP", 1, 1))]);
    for (command, want) in [
        ("tables store --out lake --feed ../f --box b", "write 1 to 64 letters"),
        ("tables store --out lake --feed f --box a/b", "write 1 to 64 letters"),
        ("tables store --out store/lake --feed f --box b", "is in the store"),
        ("tables store --out ftp://lake --feed f --box b", "name a directory, or a URL"),
        ("sql lake --feed g", "lake/g has no tables: the folders are f"),
    ] {
        let (_, told) = run(folder, 2, &format!("store {command}"));
        assert!(told.contains(want), "{command}: {told}");
    }
}

#[test]
fn a_channel_keeps_its_name_in_each_capture_and_on_each_box() {
    let Some(data) = crate::support::data() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, whole) =
        (folder.path(), fs::read(data.join("../cases/trading-day/data/cme-nine-channels.pcap")).expect("there"));
    let after =
        |at: usize, _| at + 16 + u32::from_le_bytes(whole[at + 8..at + 12].try_into().expect("four bytes")) as usize;
    let middle = (0..50).fold(24, after);
    for (name, bytes) in [("whole", &whole[24..]), ("first", &whole[24..middle]), ("second", &whole[middle..])] {
        fs::write(folder.join(format!("{name}.pcap")), [&whole[..24], bytes].concat()).expect("written");
    }
    let has_nine_channels = |lake: &str| {
        // The numbers of the channels are far from each other.
        let ranges = batches(&folder.join(lake), "ranges");
        let mut streams: Vec<(String, i64)> =
            texts(&ranges, "_stream").into_iter().zip(longs(&ranges, "_first")).collect();
        streams.sort();
        assert!(streams.windows(2).all(|two| two[0].0 != two[1].0 || two[1].1 - two[0].1 < 100), "{lake}: {streams:?}");
        streams.dedup_by(|one, other| one.0 == other.0);
        assert_eq!(streams.len(), 9, "{lake}");
    };
    for (lake, captures) in
        [("rotated", [("first", "a"), ("second", "a")]), ("boxes", [("whole", "a"), ("first", "b")])]
    {
        for (name, host) in captures {
            run(folder, 0, &format!("store tables {name}.pcap --protocol cme-mdp3 --out {lake} --feed f --box {host}"));
        }
        has_nine_channels(lake);
    }
    // A store has its own positions, and each of these lacks other channels.
    for (name, host) in [("first", "a"), ("second", "b")] {
        run(folder, 0, &format!("feed arbitrate {name}.pcap --protocol cme-mdp3 --out {name}"));
        run(folder, 0, &format!("store tables {name} --out stores --feed f --box {host}"));
    }
    has_nine_channels("stores");
    // Without this file, the channels of the next capture could get other names.
    fs::write(folder.join("rotated/f/.sluice/groups/a.json"), "{").expect("cut");
    let (_, told) = run(folder, 2, "store tables second.pcap --protocol cme-mdp3 --out rotated --feed f --box a");
    assert!(told.contains("groups/a.json is damaged"), "{told}");
}

#[test]
fn the_benchmark_runs() {
    let Some(data) = crate::support::data() else { return };
    let (folder, script) =
        (tempfile::tempdir().expect("a folder"), concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/programs/tables.py"));
    let mut python = std::process::Command::new("python3");
    python
        .args(["-B", script, crate::support::command::SLUICE, "convert", "--small"])
        .arg(folder.path())
        .env("SLUICE_DATA", data);
    let Ok(output) = python.output() else { return crate::support::skip("no python3", false) };
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(text(&output.stdout).matches("figure {\"name\": \"tables/convert/").count(), 4);
}

#[test]
#[ignore = "slow"]
fn one_key_converts_each_sealed_segment_also_of_an_own_protocol() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    run(folder, 0, "feed generate --protocol deep --messages 12000 --out a.pcapng");
    let trades = rows(folder, 0, "a.pcapng --table trade").len();
    let cpu = sluice::internal::sys::process::cpu::allowed()[0];
    let configure = |protocol: &str, more: &str| {
        let control = control("listen = '127.0.0.1:0'");
        let text = format!(
            "{control}[[core]]\nname = \"c\"\ncpu = {cpu}\n\
             [[feed]]\nname = \"f\"\nprotocol = \"{protocol}\"\ncore = \"c\"\nstore = \"main\"\n\
             [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"a.pcapng\"\ncore = \"c\"\n\
             [[store]]\nname = \"main\"\npath = \"{protocol}\"\ncore = \"c\"\nsegment = \"512KiB\"\nblock = \"128KiB\"\n\
             blocks_in_flight = 8\ntables = \"{protocol}-lake\"\n{more}\n"
        );
        fs::write(folder.join("run.toml"), text).expect("written");
    };
    configure("iex-tp", "upload = \"copies\"");
    run(folder, 0, "run run.toml");
    assert!(files(&folder.join("copies")).len() > 1);
    assert_eq!(longs(&batches(&folder.join("iex-tp-lake"), "trade"), "size").len(), trades);

    let header =
        r#"<types><composite name="messageHeader"><type name="templateId" primitiveType="char"/></composite></types>"#;
    let size = r#"<message id="T" name="trade"><field name="size" type="uint32" offset="17"/></message>"#;
    fs::write(folder.join("own.xml"), format!("<messageSchema>{header}{size}</messageSchema>")).expect("written");
    let own = "[[protocol]]\nname = \"own\"\norder = \"little\"\nheader = 40\nsequence = \"u64@24\"\ncount = \"u16@14\"\nmessages = \"u16@0 +2\"";
    configure("own", &format!("schemas = [\"own.xml\"]\ntables_box = \"ny1\"\n{own}"));
    run(folder, 0, "run run.toml");
    let (of_own, of_iex) = (batches(&folder.join("own-lake"), "trade"), batches(&folder.join("iex-tp-lake"), "trade"));
    assert_eq!(longs(&of_own, "size"), longs(&of_iex, "size"));
    assert!(
        of_own[0]["_hash"].null_count() == 0
            && files(&folder.join("own-lake")).keys().all(|name| name.contains("/box=ny1/"))
    );

    // With another box, the segments are converted again. One is damaged now: that is a loss, but the others do not wait.
    let segments = || files(&folder.join("iex-tp")).into_iter().filter(|(name, _)| name.ends_with(".tri"));
    let (name, mut bytes) = segments().next().expect("a segment");
    bytes[60_000] ^= 1;
    fs::write(folder.join("iex-tp").join(name), bytes).expect("written");
    configure("iex-tp", "tables_box = \"ny2\"");
    let (_, told) = run(folder, 3, "run run.toml");
    assert!(told.contains("will never get all of 1 segment") && !told.contains("is still missing"), "{told}");
    let ranges = files(&folder.join("iex-tp-lake/f/ranges"));
    assert_eq!(ranges.keys().filter(|name| name.contains("/box=ny2/")).count(), segments().count());

    configure("iex-tp", "schemas = [\"run.toml\"]\ntables_box = \"a/b\"");
    let (out, told) = run(folder, 2, "check run.toml");
    assert!(
        [&out, &told].iter().any(|text| text.contains("schema run.toml: line 1") && text.contains("tables_box")),
        "{out}{told}"
    );
}

#[test]
fn only_a_repaired_row_has_no_side() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    run(folder, 0, "feed generate --protocol deep --messages 3000 --out all.pcapng");
    run(folder, 0, "feed split all.pcapng --out-dir . --loss-a 5% --seed 1");
    run(folder, 0, "feed arbitrate a.pcap --out store");
    let sides = |rows: &[Json]| {
        BTreeMap::from_iter(
            numbers(rows, "_sequence").into_iter().zip(rows.iter().map(|row| row["_side"].as_str().map(String::from))),
        )
    };
    let captured = sides(&rows(folder, 0, "store --table price_level --partial"));
    crate::support::command::sluice_in(folder, &["store", "repair", "store", "all.pcapng"]);

    let all = sides(&rows(folder, 0, "store --table price_level --partial"));
    assert!(all.len() > captured.len(), "the repair has added rows");
    assert!(all.iter().all(|(sequence, side)| side.as_deref() == captured.get(sequence).map(|_| "A")));
    let (csv, _) = run(folder, 0, "store query store --table price_level --partial");
    assert_eq!(csv.lines().filter(|line| line.split(',').nth(4) == Some("")).count(), all.len() - captured.len());
    assert!(numbers(&rows(folder, 0, "store --partial"), "flags").iter().all(|flags| *flags <= 1));

    let of_batches = |batches: &[RecordBatch]| {
        let sides = batches.iter().flat_map(|batch| batch["_side"].as_string::<i32>().iter());
        BTreeMap::from_iter(longs(batches, "_sequence").into_iter().zip(sides.map(|side| side.map(String::from))))
    };
    let export = |name: &str| {
        run(folder, 0, &format!("store export store --table price_level --partial --out {name}"));
        File::open(folder.join(name)).expect("written")
    };
    let parquet = ParquetRecordBatchReaderBuilder::try_new(export("rows.parquet")).and_then(|file| file.build());
    assert_eq!(of_batches(&Vec::from_iter(parquet.expect("Parquet").flatten())), all);
    let arrow = arrow_ipc::reader::StreamReader::try_new(export("rows.arrows"), None);
    assert_eq!(of_batches(&Vec::from_iter(arrow.expect("Arrow").flatten())), all);
    convert(folder, 0, "");
    assert_eq!(of_batches(&batches(&folder.join("lake"), "price_level")), all);

    // A late side, or a retransmission, has reached this host.
    let mut store = SyncStore::create(&folder.join("late"), SyncSettings::default()).expect("a store");
    store.stream_begin_key(StreamId(0), IEX);
    let fill = RecordMeta::message(StreamId(0), Side(2), 1, MIDNIGHT);
    store
        .append(&RecordMeta { flags: sluice::internal::store::FLAG_LATE_FILL, ..fill }, &trade("AWP", 1, 1))
        .expect("stored");
    store.close().expect("closed");
    assert_eq!(rows(folder, 0, "late --table trade --partial")[0]["_side"], "C");
}
