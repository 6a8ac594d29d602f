//! `--table` and `--symbol` in queries, exports and over HTTP.

use std::fs;

use super::layouts::{message, schema};
use super::*;
use crate::store::serve::Server;
use crate::support;

/// A message of ITCH 5.0 at midnight.
fn itch(kind: u8, locate: u16, rest: &[u8]) -> Vec<u8> {
    [&[kind][..], &locate.to_be_bytes(), &[0; 8], rest].concat()
}

#[test]
fn a_number_of_itch_has_the_symbol_of_its_own_session() {
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, store) = (folder.path(), folder.path().join("store"));
    let define = |locate, symbol: &str| itch(b'Y', locate, format!("{symbol:8}0").as_bytes());
    let delete = |locate, order: u64| itch(b'D', locate, &order.to_be_bytes());
    let add = |key: &str, first: u64, second: i64, bodies: Vec<Vec<u8>>| {
        add_segment(
            &store,
            key,
            (first..).zip(bodies).map(|(sequence, body)| (sequence, MIDNIGHT + second * SECOND, body)),
        );
    };
    add("moldudp64/MONDAY/r0", 1, 0, vec![define(1, "AAPL"), define(2, "MSFT")]);
    add("moldudp64/MONDAY/r1", 3, 60, vec![delete(1, 11), delete(2, 12), delete(3, 13)]);
    add("moldudp64/TUESDAY/r0", 1, 120, vec![define(1, "MSFT"), define(2, "AAPL"), delete(1, 21), delete(2, 22)]);
    let orders =
        |code, more: &str| numbers(&rows(folder, code, &format!("store --table order_delete {more}")), "order_id");
    assert_eq!(orders(0, "--symbol AAPL"), [11, 22]);
    assert_eq!(orders(0, "--symbol MSFT --time 2024-03-15T00:01"), [12]);
    assert_eq!(orders(0, "--symbol MSFT --symbol AAPL --stream TUESDAY"), [21, 22]);
    assert!(orders(6, "--symbol IBM --stream TUESDAY").is_empty());

    // The capture of this day began after the definitions.
    add("moldudp64/WEDNESDAY/r0", 900, 180, vec![delete(1, 31), delete(2, 32)]);
    let (_, told) = run(folder, 3, "store query store --table order_delete --symbol AAPL");
    assert!(told.contains("2 messages may be of AAPL"), "{told}");
    assert_eq!(orders(0, "--symbol AAPL --partial"), [11, 22]);
}

#[test]
fn a_long_number_has_the_symbol_of_its_last_definition_in_any_stream() {
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, store) = (folder.path(), folder.path().join("store"));
    let messages = r#"<message id="1" name="Definition"><field name="SecurityID" type="int32"/><field name="Symbol" type="char"/></message>
        <message id="2" name="Book"><group name="Entries"><field name="SecurityID" type="int32"/></group></message>"#;
    fs::write(folder.join("s.xml"), schema(0, "", messages)).expect("written");
    let hour = |hour: i64| MIDNIGHT + hour * 3_600 * SECOND;
    let define = |number: u8, symbol: u8| message(1, 0, &[number, 0, 0, 0, symbol], &[]);
    let book = |number: u8| message(2, 0, &[], &[4, 0, 2, 0, 99, 0, 0, 0, number, 0, 0, 0]);
    let definitions = [
        (0, define(1, b'A')),
        (0, define(99, b'Z')),
        (5, define(1, b'B')),
        (5, define(2, b'A')),
        (20, define(3, b'C')),
        (20, define(4, 0xC9)),
    ];
    add_segment(
        &store,
        "moldudp64/DEFINE/r0",
        (1..).zip(definitions).map(|(sequence, (at, body))| (sequence, hour(at), body)),
    );
    let books = [(3, 1), (3, 3), (9, 1), (9, 2)];
    add_segment(
        &store,
        "moldudp64/BOOK/r0",
        (1..).zip(books).map(|(sequence, (at, number))| (sequence, hour(at), book(number))),
    );
    let found =
        |more: &str| numbers(&rows(folder, 0, &format!("store --schema s.xml --table book {more}")), "_sequence");
    assert_eq!(found("--symbol A"), [1, 4]);
    let (_, told) = run(folder, 0, "store query store --schema s.xml --table book --symbol A");
    assert!(told.contains("entries of other instruments") && told.contains("\"Book_Entries\""), "{told}");
    assert_eq!(found("--symbol A --time 2024-03-15T09:00"), [4]);
    assert_eq!(found("--symbol B --time 2024-03-15T09:00"), [3]);
    assert_eq!(found("--symbol C --time 2024-03-15T03:00"), [2]);
    assert_eq!(numbers(&rows(folder, 0, "store --schema s.xml --table definition --symbol É"), "SecurityID"), [4]);

    // Number 2 gets another symbol between the selected messages and its earlier definition.
    let later = (7..).zip([define(2, b'D')]).map(|(sequence, body)| (sequence, hour(7), body));
    add_segment(&store, "moldudp64/DEFINE/r0", later);
    assert!(rows(folder, 6, "store --schema s.xml --table book --symbol A --time 2024-03-15T09:00").is_empty());
    let files = fs::read_dir(&store).expect("a folder").map(|file| file.expect("a file").path());
    let newest = files.filter(|file| file.extension().is_some_and(|end| end == "tri")).max().expect("a segment");
    let mut bytes = fs::read(&newest).expect("readable");
    let at = bytes.windows(5).position(|bytes| bytes == b"\x02\0\0\0D").expect("the definition");
    bytes[at] ^= 1;
    fs::write(&newest, bytes).expect("written");
    let query = "store query store --schema s.xml --table book --symbol A --time 2024-03-15T09:00";
    let (_, told) = run(folder, 3, query);
    assert!(told.contains("the symbols of instrument ids may be wrong"), "{told}");

    // The same definition, cut by its sender.
    fs::remove_file(&newest).expect("there");
    ["index", "manifest", "spans"].iter().for_each(|end| _ = fs::remove_file(store.join(format!("segments.{end}"))));
    add_segment(&store, "moldudp64/DEFINE/r0", [(7, hour(7), message(1, 0, &[2, 0], &[]))]);
    let (_, told) = run(folder, 3, query);
    assert!(told.contains("1 definition could not be decoded"), "{told}");
}

#[test]
fn real_definitions_of_cme_name_their_symbols() {
    let Some(data) = support::data() else { return };
    let query = "framings/cme-mdp3/example.pcap --schema sbe/schemas/cme-mdp3-v9.xml --partial";
    let found = rows(&data, 0, &format!("{query} --table md_instrument_definition_spread_29 --symbol ESM6-ESU6"));
    assert_eq!(numbers(&found, "SecurityID")[0], 10_123);
    assert!(found.iter().all(|row| row["Symbol"] == "ESM6-ESU6"));
}

/// A store with trades of three symbols. The last has a name that a spreadsheet would run.
fn trades() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let symbols = ["AWP", "IBM", "=A1,\"B\""];
    let trade = |sequence: u64| (sequence, MIDNIGHT, trade(symbols[sequence as usize % 3], 100, sequence as i64));
    add_segment(&folder.path().join("store"), IEX, (1..=30).map(trade));
    folder
}

#[test]
fn query_export_and_http_have_the_same_rows() {
    let folder = trades();
    let (folder, server) = (folder.path(), Server::start(&folder.path().join("store"), &[]));
    let (csv, _) = run(folder, 0, "store query store --table trade --symbol AWP");
    assert_eq!(csv.lines().count(), 11);
    let first = "iex-tp/0x8003/1/0x42870000,0,3,0,A,1710460800000000000,,2024-03-15T00:00:00.000000Z,,0,1710460800000000000,AWP,100,0.0003,0";
    assert_eq!(csv.lines().nth(1), Some(first));
    for format in ["csv", "pcap", "parquet", "arrow"] {
        let (told, _) =
            run(folder, 0, &format!("store export store --table trade --symbol AWP --format {format} --out {format}"));
        assert!(told.contains(" written, 10 read back"), "{told}");
        let served = server.curl(&format!("?table=trade&symbol=AWP&format={format}"), &[]);
        assert!(served == (Some(0), 200, fs::read(folder.join(format)).expect("written")), "{format}");
    }
    assert_eq!(fs::read_to_string(folder.join("csv")).expect("written"), csv);
    let (lines, _) = run(folder, 0, "store query store --symbol IBM --format jsonl --fields --numbers text --limit 2");
    assert_eq!(text(&server.curl("?symbol=IBM&format=jsonl&fields=1&numbers=text&limit=2", &[]).2), lines);
    assert!(
        lines.ends_with("\"symbol\":\"IBM\",\"size\":\"100\",\"price\":\"0.0004\",\"trade_id\":\"0\"}}]}\n"),
        "{lines}"
    );
    assert_eq!(server.curl("?table=quotes", &[]).1, 400);
    // A client cannot name a file of the server.
    assert_eq!(server.curl("?table=trade&schema=store", &[]).1, 400);

    let (csv, _) = run(folder, 0, "store query store --table trade --sequence 2");
    assert!(csv.contains(r#","\x3dA1,""B""",100,"#), "{csv}");
}

#[test]
fn a_wrong_selection_says_what_helps() {
    let folder = trades();
    for (code, arguments, want) in [
        (2, "--table quotes", "did you mean quote?"),
        (2, "--table x", "the tables are trade, trade_break, quote,"),
        (2, "--table system_event --symbol AWP", "the table system_event names no instrument"),
        (2, "--schema missing.xml", "schema missing.xml: No such file"),
        (6, "--table quote", "the selected records have no message in the table quote"),
        (6, "--symbol awp", "the selected records have no message of awp"),
        (6, "--symbol awp", "capital letters matter in awp: did you mean AWP?"),
        (3, "--table trade --time 2020", "no record was captured"),
        (6, "--table trade --time 2020 --partial", "no record was captured"),
    ] {
        for command in ["query store", "export store --out x.csv"] {
            let (_, told) = run(folder.path(), code, &format!("store {command} {arguments}"));
            assert!(told.contains(want) && !folder.path().join("x.csv").exists(), "{command} {arguments}: {told}");
        }
    }
}

#[test]
fn a_message_that_cannot_be_decoded_makes_its_table_incomplete() {
    let folder = trades();
    let (folder, store) = (folder.path(), folder.path().join("store"));
    let bodies = [trade("AWP", 1, 1)[..30].to_vec(), trade("AWP", 1, i64::MAX), b"z is a later type".to_vec()];
    add_segment(&store, IEX, (31..).zip(bodies).map(|(sequence, body)| (sequence, MIDNIGHT, body)));
    let (csv, told) = run(folder, 3, "store query store --table trade");
    assert!(csv.lines().count() == 31 && told.contains("2 messages could not be decoded"), "{told}");
    let other = rows(folder, 0, "store --table other");
    let reasons: Vec<_> = other.iter().map(|row| &row["reason"]).collect();
    assert_eq!(reasons, ["bad_message", "bad_message", "unknown_type"]);
    let server = Server::start(&store, &[]);
    for query in ["?table=trade", "?symbol=AWP"] {
        let (exit, status, _) = server.curl(query, &[]);
        assert!(exit != Some(0) || status == 500, "{query}: {exit:?} {status}");
        assert_eq!(server.curl(&format!("{query}&partial=1"), &[]).0, Some(0));
    }
}

#[test]
fn a_capture_with_one_side_is_read_and_its_gaps_and_its_damage_are_told() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    run(folder, 0, "feed generate --protocol deep --messages 3000 --out all.pcapng");
    run(folder, 0, "feed split all.pcapng --out-dir . --loss-a 5% --seed 1");
    let (report, _) = run(folder, 0, "feed arbitrate a.pcap --out store --json");
    let stored = serde_json::from_str::<serde_json::Value>(&report).expect("JSON")["stored"].as_u64().expect("a count");
    let (of_store, told) = run(folder, 3, "store query store --table price_level");
    assert!(told.contains(&format!("lost on every side: {} messages in ", 3_000 - stored)), "{told}");
    assert_eq!(run(folder, 3, "store query a.pcap --table price_level").0, of_store);

    let bytes = fs::read(folder.join("a.pcap")).expect("written");
    fs::write(folder.join("cut.pcap"), &bytes[..bytes.len() - 5]).expect("written");
    let (_, told) = run(folder, 3, "store export cut.pcap --table price_level --out cut.csv");
    assert!(told.contains("the file ends inside a record") && told.contains("lost on every side"), "{told}");
    let whole = fs::read(folder.join("b.pcap")).expect("written");
    fs::write(folder.join("cut.pcap"), &whole[..whole.len() - 5]).expect("written");
    let (_, told) = run(folder, 3, "store export cut.pcap --table price_level --out only-cut.csv");
    assert!(told.contains("a part of the capture was not read"), "{told}");
    let names = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().starts_with('.')).count(), 0, "a temporary store is left");
}

/// `Sluice-Note`, or else the body, with the status.
fn served_note(server: &Server, query: &str) -> (u16, String) {
    let (_, status, answer) = server.curl(query, &["--include"]);
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    let note = head.lines().find_map(|line| line.strip_prefix("Sluice-Note: "));
    (status, note.unwrap_or(if status == 200 { "" } else { body }).into())
}

/// `selection` has rows of A. The store names B only outside of it, and MSTF nowhere.
#[track_caller]
pub(super) fn assert_each_symbol_is_accounted_for(folder: &Path, selection: &str, [a, b]: [&str; 2], schema: &str) {
    let schema_file = folder.join(schema).display().to_string();
    let schema_flags = if schema.is_empty() { vec![] } else { vec!["--schema", &schema_file] };
    let words = |command: &str, symbols: &str| {
        [&["store", command, "store", "--symbol", symbols, selection][..], &schema_flags].concat().join(" ")
    };
    let (no_row, unknown) = (format!("the answer has no row of {b}"), "the source has no message of MSTF");

    let (alone, told) = run(folder, 0, &words("query", a));
    assert!(!told.contains("no row"), "{selection}: {told}");
    let (rows, told) = run(folder, 0, &words("query", &format!("{a},{b}")));
    assert!(rows == alone && told.contains(&no_row), "{selection}: {told}");
    let (rows, told) = run(folder, 6, &words("query", &format!("{a},{b},MSTF")));
    assert!(rows == alone && told.contains(&no_row) && told.contains(unknown), "{selection}: {told}");

    let (_, told) = run(folder, 6, &words("export", &format!("{a},MSTF --out rows.csv")));
    assert!(told.contains(unknown) && !folder.join("rows.csv").exists(), "{selection}: {told}");
    let (_, told) = run(folder, 0, &words("export", &format!("{a},{b} --out rows.csv")));
    assert!(told.contains(&no_row), "{selection}: {told}");
    fs::remove_file(folder.join("rows.csv")).expect("written");

    let server = Server::start(&folder.join("store"), &schema_flags);
    let query = selection.replace(" --", "&").replace("--", "?").replace(' ', "=");
    let (status, note) = served_note(&server, &format!("{query}&symbol={a},{b}"));
    assert!(status == 200 && note.contains(&no_row), "{selection}: {status} {note}");
    for symbols in [format!("{a},MSTF"), "MSTF".into()] {
        let (status, text) = served_note(&server, &format!("{query}&symbol={symbols}"));
        assert!(status == 400 && text.contains(unknown), "{selection}: {status} {text}");
    }
}

#[test]
fn no_symbol_of_iex_vanishes() {
    let folder = trades();
    for selection in ["--sequence 3", "--sequence 3 --table trade"] {
        assert_each_symbol_is_accounted_for(folder.path(), selection, ["AWP", "IBM"], "");
    }
}

#[test]
fn no_symbol_of_itch_vanishes() {
    let folder = tempfile::tempdir().expect("a folder");
    let define = |locate, symbol: &str| itch(b'Y', locate, format!("{symbol:8}0").as_bytes());
    let delete = |locate| itch(b'D', locate, &[0; 8]);
    let bodies = [define(1, "AAPL"), define(2, "MSFT"), delete(1), delete(2)];
    let messages = (1..).zip(bodies).map(|(sequence, body)| (sequence, MIDNIGHT, body));
    add_segment(&folder.path().join("store"), "moldudp64/DAY/r0", messages);
    for selection in ["--sequence 3", "--sequence 3 --table order_delete"] {
        assert_each_symbol_is_accounted_for(folder.path(), selection, ["AAPL", "MSFT"], "");
    }
}

#[test]
fn a_limit_claims_nothing_about_the_rest() {
    let folder = trades();
    let (folder, server) = (folder.path(), Server::start(&folder.path().join("store"), &[]));
    let want = "the limit has ended the answer before any row of AWP or MSTF";
    for (flag, parameter) in [("", ""), (" --table trade", "&table=trade")] {
        let (_, told) = run(folder, 0, &format!("store query store --symbol AWP,IBM,MSTF --limit 1{flag}"));
        assert!(told.contains(want), "{told}");
        assert!(served_note(&server, &format!("?symbol=AWP,IBM,MSTF&limit=1{parameter}")).1.contains(want));
        run(folder, 6, &format!("store query store --symbol AWP,MSTF --limit 100{flag}"));
    }
}

#[test]
fn a_pasted_list_gives_the_rows_of_the_clean_one() {
    let folder = trades();
    let query = |code, list| run(folder.path(), code, &format!("store query store --table trade --symbol {list}"));
    for list in ["\u{feff}AWP,IBM", "AWP,\u{a0}IBM\u{a0}", "AWP,IBM\r\n", "AWP\u{200b},IBM"] {
        assert_eq!(query(0, list), query(0, "AWP,IBM"), "{list:?}");
    }
    for list in ["AWP\u{a0}IBM", "AWP;IBM", "AWP,IBM\nAWP"] {
        assert!(query(6, list).1.contains("only commas separate symbols"), "{list:?}");
    }
}

#[test]
fn the_library_fails_for_an_unknown_symbol_and_names_one_without_a_row() {
    use sluice::internal::history::TableAnswer;

    let folder = trades();
    let read = |symbols: [&str; 2]| {
        let mut selection = sluice::internal::store::Selection::default();
        selection.sequence = Some((3, 3));
        let (store, symbols) = (folder.path().join("store"), symbols.map(String::from));
        let mut answer = TableAnswer::open(&store, &selection, &Schemas::default(), "trade", &symbols).expect("opens");
        while answer.step().map_err(|error| error.to_string())?.is_some() {}
        Ok::<_, String>(answer.warnings())
    };
    assert_eq!(read(["AWP", "IBM"]), Ok(vec!["the answer has no row of IBM".into()]));
    assert_eq!(read(["AWP", "MSTF"]), Err("the source has no message of MSTF".into()));
}

#[test]
fn a_plus_at_the_end_of_a_symbol_in_a_url_is_no_space() {
    let folder = tempfile::tempdir().expect("a folder");
    let symbols = ["AIG", "AIG+", "IBM", "A B", "BAC+A"];
    let trades = (1..).zip(symbols).map(|(sequence, symbol)| (sequence, MIDNIGHT, trade(symbol, 1, 1)));
    add_segment(&folder.path().join("store"), IEX, trades);
    let server = Server::start(&folder.path().join("store"), &[]);
    for (list, want) in [
        ("AIG+", &["AIG+"][..]),
        ("AIG+,IBM", &["AIG+", "IBM"]),
        ("AIG+%2CIBM", &["AIG+", "IBM"]),
        ("AIG%2B+%2C+IBM", &["AIG+", "IBM"]),
        ("AIG,+IBM", &["AIG", "IBM"]),
        ("A+B,BAC%2BA", &["A B", "BAC+A"]),
    ] {
        let lines = text(&server.curl(&format!("?symbol={list}&table=trade&format=jsonl"), &[]).2);
        let found = lines.lines().map(|line| serde_json::from_str::<Json>(line).expect("JSON")["symbol"].clone());
        assert_eq!(Vec::from_iter(found), want, "{list}");
    }
    let (status, text) = served_note(&server, "?symbol=IBM,BAC+A");
    assert!(status == 400 && text.contains("a URL needs %2B"), "{text}");
}
