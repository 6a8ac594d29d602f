//! Inputs that gave wrong or missing rows with exit code 0. `cargo xtask engines` has those that need SQL.

use std::fs;
use std::path::Path;

use serde_json::Value as Json;
use tempfile::TempDir;

use super::{SECOND, TOPS, numbers, rows, run};

const MEMX: &str = "data/sbe/schemas/memx-memoir-depth-1.3.xml";

/// A folder with the made-up inputs, and with links to the real data and to the examples.
fn inputs() -> Option<TempDir> {
    let (data, folder) = (crate::support::data()?, tempfile::tempdir().expect("a folder"));
    let script = data.join("../cases/tables/tables-inputs.py");
    assert!(std::process::Command::new("python3").arg(script).current_dir(&folder).status().expect("Python").success());
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/schemas");
    for (target, name) in [(data.to_path_buf(), "data"), (examples, "schemas")] {
        std::os::unix::fs::symlink(target, folder.path().join(name)).expect("a link");
    }
    Some(folder)
}

#[test]
#[ignore = "slow"]
fn a_schema_is_used_only_for_its_own_streams() {
    let Some(folder) = inputs() else { return };
    let folder = folder.path();
    run(folder, 0, &format!("feed arbitrate data/{TOPS} --out mix"));
    run(folder, 0, "feed arbitrate memx.pcap --protocol memoir --out mix");
    let pitch = "schemas/cboe-cfe-pitch.xml";
    for (schema, trades) in [(MEMX.into(), 21_676), (format!("memoir={MEMX}"), 21_676), (pitch.into(), 21_672)] {
        assert_eq!(rows(folder, 0, &format!("mix --schema {schema} --table trade")).len(), trades, "{schema}");
    }
    let (_, told) = run(folder, 6, &format!("store query mix --schema {pitch} --table time"));
    assert!(told.contains("8 messages with no schema"), "{told}");
    assert_eq!(rows(folder, 0, &format!("data/{TOPS} --schema {MEMX} --table quote")).len(), 41_959);
    // The tables remember the owner of a schema, and do not try a stored layout on another protocol.
    run(folder, 0, &format!("store tables pitch.pcap --protocol cboe-pitch --schema {pitch} --out l --feed f --box a"));
    run(
        folder,
        0,
        &format!("store tables memx.pcap --protocol memoir --schema memoir={MEMX} --out l --feed f --box a"),
    );
    let report: Json =
        serde_json::from_str(&run(folder, 0, "store tables mix --out l --feed f --box b --json").0).expect("JSON");
    assert_eq!((&report["rows"]["Trade"], &report["rows"]["time"]), (&21_676.into(), &Json::Null), "{report}");
}

#[test]
fn each_message_is_a_row_or_is_counted() {
    let Some(folder) = inputs() else { return };
    let folder = folder.path();
    let deribit = "data/framings/deribit/sample_capture_v1_6.pcapng --protocol deribit --schema deribit.xml";
    assert_eq!(rows(folder, 0, &format!("{deribit} --table book")).len(), 1_064);
    // Without `numGroups` in the header, sluice cannot find the end of an unknown message.
    let schema = fs::read_to_string(folder.join("deribit.xml")).expect("there");
    fs::write(folder.join("deribit.xml"), schema.replace("numGroups", "unused")).expect("written");
    for command in [format!("query {deribit} --table book"), format!("tables {deribit} --out l --feed f --box a")] {
        let (_, told) = run(folder, 3, &format!("store {command}"));
        assert!(told.contains("can have more messages"), "{told}");
    }
    let (_, told) = run(folder, 0, "store query v2.pcap --protocol cme-mdp3 --schema v1.xml --table trade");
    assert!(told.contains("2 messages of version 2"), "{told}");
}

#[test]
fn a_symbol_has_its_class_and_its_moment() {
    let Some(folder) = inputs() else { return };
    let folder = folder.path();
    for (symbol, price) in [("BAC", "29.000000"), ("BAC.PRL", "1100.000000"), ("BRK.B", "355.000000")] {
        let (out, _) = run(
            folder,
            0,
            &format!("store query memx.pcap --protocol memoir --schema {MEMX} --table Trade --symbol {symbol}"),
        );
        assert!(out.lines().count() == 2 && out.contains(&format!(",{price}")), "{out}");
    }
    let executions = "itch-days.pcap --protocol moldudp64 --table order_executed --symbol AAPL";
    // Both days lack their end marks.
    assert_eq!(numbers(&rows(folder, 3, executions), "size"), [11, 11]);
    assert_eq!(numbers(&rows(folder, 3, &format!("{executions} --time 2023-11-15")), "size"), [11]);
    let (_, told) = run(
        folder,
        3,
        "store query pitch.pcap --protocol cboe-pitch --schema schemas/cboe-cfe-pitch.xml --symbol 0003lN",
    );
    assert!(told.contains("2 messages may be of the symbol"), "{told}");
    let schema = fs::read_to_string(folder.join(MEMX)).expect("there");
    fs::write(folder.join("own.xml"), schema.replace("name=\"Symbol\"", "name=\"Ticker\" role=\"symbol\""))
        .expect("written");
    assert_eq!(rows(folder, 0, "memx.pcap --protocol memoir --schema own.xml --table Trade --symbol BRK.A").len(), 1);
}

#[test]
fn a_snapshot_has_rows_and_defines_its_symbol() {
    let Some(folder) = inputs() else { return };
    let folder = folder.path();
    // The first packet becomes a snapshot (Coinbase Market Data API 1.7: flag 2) with a message of this schema.
    let header = r#"<type name="blockLength" primitiveType="uint16" offset="2"/><type name="templateId" primitiveType="uint16"/>"#;
    let types = format!(r#"<types><composite name="messageHeader">{header}</composite></types>"#);
    let number = r#"<field name="instrumentId" type="int32" offset="4"/>"#;
    let messages = format!(
        r#"<message id="30" name="trade">{number}</message><message id="9" name="snapshot">{number}<field name="symbol" type="char" length="3"/></message>"#
    );
    fs::write(folder.join("own.xml"), format!("<messageSchema>{types}{messages}</messageSchema>")).expect("written");
    let (mut capture, payload) = (fs::read(folder.join("box1-a.pcap")).expect("there"), 24 + 16 + 42);
    (capture[payload + 18], capture[payload + 24 + 4]) = (2, 9);
    capture[payload + 24 + 14..][..3].copy_from_slice(b"BIT");
    fs::write(folder.join("noon.pcap"), capture).expect("written");
    let input = "noon.pcap --protocol coinbase-derivatives --schema own.xml";
    assert_eq!(rows(folder, 0, &format!("{input} --table trade --symbol BIT")).len(), 598);
    assert_eq!(rows(folder, 0, &format!("{input} --table snapshot --unplaced"))[0]["symbol"], "BIT");
    let report: Json =
        serde_json::from_str(&run(folder, 0, &format!("store tables {input} --out l --feed f --box a --json")).0)
            .expect("JSON");
    assert_eq!(["symbols", "trade", "unplaced"].map(|table| report["rows"][table].as_i64()), [1, 598, 1].map(Some));
}

#[test]
fn a_layout_obeys_length_and_warns_of_its_mistakes() {
    let Some(folder) = inputs() else { return };
    let query = |fields: &str, code| {
        let types = r#"<composite name="messageHeader"><type name="templateId" primitiveType="uint8"/></composite>
            <composite name="Price"><type name="price" primitiveType="int64"/><type name="exponent" primitiveType="int8" presence="constant">-4</type></composite>"#;
        let first = r#"<field name="flags" type="uint8"/><field name="time" type="int64"/>"#;
        let last =
            r#"<field name="size" type="uint32"/><field name="price" type="Price"/><field name="id" type="int64"/>"#;
        let schema = format!(
            "<messageSchema><types>{types}</types><message id=\"T\" name=\"trade\">{first}\n{fields}{last}</message></messageSchema>"
        );
        fs::write(folder.path().join("own.xml"), schema).expect("written");
        run(folder.path(), code, "store query data/iex/TOPS16.pcapng.gz --schema own.xml --table trade --limit 1")
    };
    let (out, told) = query(r#"<field name="symbol" type="char" length="8"/>"#, 0);
    assert!(out.contains(",AAPL,283,148.9100,") && !told.contains("line") && !told.contains("longer"), "{out}{told}");
    let (_, told) = query(r#"<field name="symbol" type="char" lenght="8"/>"#, 0);
    assert!(
        told.contains("line 3: sluice ignores the unknown attribute lenght of <field>: did you mean length?"),
        "{told}"
    );
    assert!(told.contains("each message of trade is at least 7 bytes longer than its layout"), "{told}");
    let (_, told) = query(r#"<field name="symbol" type="uint32" length="8"/>"#, 2);
    assert!(told.contains("line 3: symbol has length=\"8\", but its type has 4 bytes"), "{told}");
    for entry in fs::read_dir(folder.path().join("data/sbe/schemas")).expect("a folder") {
        let mut schemas = sluice::internal::history::Schemas::default();
        schemas.add_file(&entry.expect("an entry").path()).expect("a schema");
        assert_eq!(schemas.warnings().next(), None);
    }
}

#[test]
fn a_column_of_release_0_2_keeps_its_type() {
    let Some(folder) = inputs() else { return };
    let folder = folder.path();
    // That release stored only the schema, and gave this price a struct.
    fs::create_dir_all(folder.join("l/f/.sluice/schemas")).expect("a folder");
    fs::copy(folder.join("v3.xml"), folder.join("l/f/.sluice/schemas/id-1-version-3.xml")).expect("copied");
    let (_, told) = run(folder, 0, "store tables v3.pcap --protocol cme-mdp3 --out l --feed f --box a");
    assert!(told.contains("trade.price has another type in another schema: those values are in price_2"), "{told}");
    let (sql, _) = run(folder, 0, "store sql l --feed f --engine trino");
    assert!(sql.contains("\"price\" row(\"price\" bigint),\n  \"price_2\" decimal(19, 4)"), "{sql}");
}

#[test]
fn a_channel_is_named_by_its_messages_and_never_by_a_guess() {
    let Some(folder) = inputs() else { return };
    let folder = folder.path();
    let convert = |name: &str, host: &str, code| {
        run(folder, code, &format!("store tables {name}.pcap --protocol cme-mdp3 --out l --feed f --box {host}")).1
    };
    // Side B of the second day, with another group.
    let mut capture = fs::read(folder.join("v2.pcap")).expect("there");
    let frame = (capture.len() - 24) / 2;
    [0, frame].into_iter().for_each(|at| capture[24 + at + 16 + 33] = 9);
    fs::write(folder.join("b2.pcap"), capture).expect("written");
    convert("v1", "a", 0);
    convert("b2", "b", 0);
    let told = convert("v2", "a", 3);
    assert!(told.contains("the channel cme-mdp3/g2 has the name cme-mdp3 in other files"), "{told}");
    convert("v1", "a --force", 0);
    let batches = super::lake::batches(&folder.join("l"), "ranges");
    assert_eq!(super::lake::texts(&batches, "_stream"), ["cme-mdp3/g2"; 3]);
}

#[test]
fn a_day_file_gives_its_whole_messages() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    // TotalView-ITCH 5.0, §1.1: start of messages, of system hours and of market hours; end of messages.
    let event = |(code, hour): (u8, i64)| {
        [&[0, 12, b'S', 0, 0, 0, 0], &(hour * 3_600 * SECOND).to_be_bytes()[2..], &[code]].concat()
    };
    let day = [(b'O', 3), (b'S', 4), (b'Q', 9), (b'M', 16), (b'C', 20)].map(event).concat();
    let ask = |name: &str, bytes: &[u8], code| {
        fs::write(folder.join(name), bytes).expect("written");
        rows(folder, code, &format!("{name} --table system_event"))
    };
    let winter = ask("01302020.NASDAQ_ITCH50", &day, 0);
    assert_eq!(numbers(&winter, "_sequence"), [1, 2, 3, 4, 5]);
    assert_eq!(
        (&winter[4]["_time"], &winter[4]["_stream"]),
        (&"2020-01-31T01:00:00.000000Z".into(), &"moldudp64/20200130".into())
    );
    let packed = zstd::encode_all(&[&day[..], &[0, 0]].concat()[..], 1).expect("packed");
    assert_eq!(ask("S073019-v50.txt.zst", &packed, 0)[0]["_time"], "2019-07-30T07:00:00.000000Z");
    // A file can end in a message, in a length, or between two messages.
    for cut in [1, 13, 14] {
        assert_eq!(ask("01302020.NASDAQ_ITCH50", &day[..day.len() - cut], 3).len(), 4);
    }
    assert_eq!(ask("01302020.NASDAQ_ITCH50", &[&day[..], &[0, 0, 7]].concat(), 3).len(), 5);
    assert_eq!(ask("01302020.NASDAQ_ITCH50", &day.repeat(2), 3).len(), 5);
    for _ in 0..2 {
        run(folder, 3, "store tables 01302020.NASDAQ_ITCH50 --out l --feed f --box a");
    }
    assert!(ask("today", &day, 2).is_empty());
}
