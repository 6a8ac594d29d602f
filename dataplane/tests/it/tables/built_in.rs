//! The built-in schemas, against the rows of other decoders.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use sluice::internal::store::stream_key;
use sluice::internal::wire::framing::segment::Protocol;

use super::*;
use crate::feed::protocol::golden::{captures, golden};
use crate::feed::protocol::itch::every_type;
use crate::support;

/// The fields as the columns of `feed decode` have them: a price is a whole number.
fn texts(fields: &Json) -> BTreeMap<String, String> {
    let text = |value: &Json| match value {
        Json::String(text) => text.clone(),
        Json::Object(decimal) => decimal["mantissa"].to_string(),
        number => number.to_string(),
    };
    let fields = fields.as_object().expect("fields").iter().filter(|(_, value)| !value.is_null());
    fields.map(|(name, value)| (name.clone(), text(value))).collect()
}

/// The named cells that are not empty, and the pairs of the column `aux`.
fn expected(names: [&str; 5], cells: &[&str], aux: &str) -> BTreeMap<String, String> {
    let cells =
        names.into_iter().zip(cells.iter().copied()).filter(|(name, cell)| !name.is_empty() && !cell.is_empty());
    cells
        .chain(aux.split(';').filter_map(|pair| pair.split_once('=')))
        .map(|(name, text)| (name.into(), text.into()))
        .collect()
}

/// Compares each message of a capture with its row. Returns the number of rows.
fn compare_iex(capture: &Path, rows: &str, decoder: &mut Decoder, types: Option<&str>) -> usize {
    let (mut rows, mut count) = (rows.lines().skip(1), 0);
    for payload in payloads(capture).iter().flatten() {
        let Ok(segment) = Protocol::IexTp.parse(payload) else { continue };
        let key = stream_key(&segment.session, 0);
        for body in segment.messages() {
            let row = rows.next().expect("a row for each message");
            let cells: Vec<&str> = row.split(',').collect();
            let (table, fields) = decoded(decoder, &key, body).remove(0);
            if types.is_some_and(|types| !types.contains(cells[4])) {
                assert_eq!((&*table, &fields["reason"]), ("other", &"unknown_type".into()));
                continue;
            }
            let mut want = expected(["symbol", "flags", "price", "size", "trade_id"], &cells[6..], cells[11]);
            want.insert("timestamp_ns".into(), cells[5].into());
            let mut got = texts(&fields);
            // The rows have the second byte as a number, whatever it means.
            let side = got.remove("side").map(|side| if side == "buy" { "8" } else { "5" });
            let letters = ["event_code", "status", "price_type", "auction_type", "indicator"];
            let letter =
                letters.iter().find_map(|name| got.remove(*name)).or(side.filter(|_| cells[4] == "a").map(Into::into));
            let flags =
                letter.map(|letter| letter.bytes().next().unwrap_or(b' ').to_string()).or(got.remove("in_effect"));
            got.extend(flags.map(|flags| ("flags".into(), flags)));
            if matches!(cells[4], "R" | "C") {
                want.remove("flags");
            }
            assert_eq!(got, want, "{}: {table}: {row}", capture.display());
            assert!(table != "price_level" || side == Some(cells[4]), "{row}");
            count += 1;
        }
    }
    assert_eq!(rows.next(), None);
    count
}

#[test]
#[ignore = "slow"]
fn iex_has_the_golden_rows() {
    let Some(data) = support::data() else { return };
    let compare = |capture: &Path| compare_iex(capture, &golden(capture, "messages"), &mut decoder_of(&[]), None);
    assert!(captures(&data).iter().map(|(capture, _)| compare(capture)).sum::<usize>() > 150_000);

    let deep = data.join("iex/DEEP10.first-7884.pcap.gz");
    let mut own = decoder_of(&[data.join("sbe/schemas/iex-deep-part.xml")]);
    assert_eq!(compare_iex(&deep, &golden(&deep, "messages"), &mut own, Some("85T")), 6_512);

    let plus = data.join("framings/iex-deepplus/1_0_2-all_message_types.pcap");
    let (rows, _) = run(&data, 0, &format!("feed decode {}", plus.display()));
    assert!(compare_iex(&plus, &rows, &mut decoder_of(&[]), None) > 20);
}

#[test]
fn itch_has_the_fields_of_each_type() {
    let mut decoder = decoder_of(&[]);
    for (body, cells, aux) in every_type() {
        let (table, fields) = decoded(&mut decoder, "moldudp64/DAY/r0", &body).remove(0);
        let mut got = texts(&fields);
        assert_eq!(got.remove("time_of_day_ns").as_deref(), Some("34200000000005"), "{table}");
        assert_eq!(got.remove("tracking_number").as_deref(), Some("2"));
        let locate = u16::from_be_bytes([body[1], body[2]]);
        assert_eq!(got.remove("stock_locate"), (locate > 0).then(|| locate.to_string()));
        got.entry("side".into()).and_modify(|side| *side = side[..1].to_uppercase());
        let mut want =
            expected(["symbol", "", "price", "size", "trade_id"], &cells.split(',').collect::<Vec<_>>(), aux);
        // `feed decode` takes it from an earlier message.
        want.retain(|name, _| name != "symbol" || body.windows(4).any(|bytes| bytes == b"AAPL"));
        assert_eq!(got, want, "{table}");
    }
}

#[test]
fn other_exchanges_on_moldudp64_are_not_read_as_itch() {
    let Some(data) = support::data() else { return };
    for exchange in ["asx-itch", "japannext-itch"] {
        let capture = format!("framings/{exchange}/made-ab.pcap");
        let all = rows(&data, 3, &capture).iter().filter(|row| row["kind"] == "message").count();
        let other = rows(&data, 3, &format!("{capture} --table other"));
        assert!(all > 100 && other.len() == all && other.iter().all(|row| row["reason"] == "no_schema"), "{exchange}");
    }
}

#[test]
fn one_command_gives_the_trades_of_a_minute_in_a_capture() {
    let Some(data) = support::data() else { return };
    let selection = "--table trade --symbol AWP --time 2018-01-27T16:02:00..16:03:00";
    let (csv, _) = run(&data, 0, &format!("store query {TOPS} {selection}"));
    let mut lines = csv.lines().map(|line| line.split(',').collect::<Vec<_>>());
    assert_eq!(lines.next().expect("a header")[9..], ["flags", "timestamp_ns", "symbol", "size", "price", "trade_id"]);
    let number = |cell: &str| cell.parse::<f64>().expect("a number");
    let trades: Vec<(f64, f64)> = lines.map(|cells| (number(cells[12]), number(cells[13]))).collect();
    let vwap =
        trades.iter().map(|(size, price)| size * price).sum::<f64>() / trades.iter().map(|trade| trade.0).sum::<f64>();
    assert_eq!((trades.len(), format!("{vwap:.6}")), (740, "6.638265".into()));
}
