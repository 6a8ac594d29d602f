//! The schemas of the venues, against the reference decoder of SBE.

use std::collections::BTreeMap;
use std::fs;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use serde_json::Value as Json;
use sluice::internal::wire::framing::segment::{Framing, MessageLength, Messages};

use super::*;
use crate::support;

/// The name of the expected values, the schema, the key of a stream, and the bytes of a packet's header.
const VENUES: [(&str, &str, &str, usize); 4] = [
    ("cme", "cme-mdp3-v9.xml", "cme-mdp3/r0", 12),
    ("b3", "b3-umdf-1.8.xml", "b3-umdf/1/1/r0", 16),
    ("coinbase", "coinbase-derivatives-1.2.xml", "coinbase-derivatives/1/r0", 24),
    ("memx", "memx-memoir-depth-1.3.xml", "memoir/0x0000000000000001/r0", 20),
];

/// The records that a store has of a packet's messages.
fn records<'a>(venue: &str, block: &'a [u8]) -> Vec<&'a [u8]> {
    match venue {
        "coinbase" => Messages::new(block, Framing::Length(MessageLength::new(0, 2, false, 0))).collect(),
        "memx" => Messages::new(block, Framing::U16Be).collect(),
        _ => vec![block],
    }
}

/// The reference has constants too, names for the bits of a set, and a null only inside a decimal.
fn assert_same(got: &Json, want: &Json, schema: &str, place: &str) {
    match (got, want) {
        (Json::Null, Json::Object(decimal)) => assert_eq!(decimal["mantissa"], Json::Null, "{place}"),
        (Json::Number(_), Json::Object(decimal)) => {
            assert_eq!((got, &decimal["exponent"]), (&decimal["mantissa"], &0.into()))
        }
        (Json::Object(got), Json::Object(want)) => {
            assert!(got.keys().all(|name| want.contains_key(name)), "{place}: {got:?}");
            for (name, want) in want {
                match got.get(name) {
                    Some(got) => assert_same(got, want, schema, &format!("{place}.{name}")),
                    None => assert!(is_constant(schema, name), "{place} lacks {name}"),
                }
            }
        }
        (Json::Array(got), Json::Array(want)) => {
            assert_eq!(got.len(), want.len(), "{place}");
            got.iter().zip(want).for_each(|(got, want)| assert_same(got, want, schema, place));
        }
        (Json::Number(bits), Json::Array(names)) => {
            let bits = bits.as_u64().expect("bits");
            assert_eq!(bits.count_ones() as usize, names.len(), "{place}");
            for name in names {
                let choices = schema.lines().filter(|line| line.contains(&format!("<choice name={name}")));
                let mut places =
                    choices.filter_map(|line| line.rsplit('>').nth(1)?.split('<').next()?.parse::<u8>().ok());
                assert!(places.any(|bit| bits >> bit & 1 == 1), "{place}: {name}");
            }
        }
        // The reference prints an optional text of zeros as an empty one.
        (Json::Null, Json::String(text)) => assert_eq!(text, "", "{place}"),
        _ => assert_eq!(got, want, "{place}"),
    }
}

/// Whether the schema has a constant with this name: by its own attribute, or by that of its type.
fn is_constant(schema: &str, name: &str) -> bool {
    let named = |name: &str| {
        let attribute = format!("name=\"{name}\"");
        schema.lines().filter(move |line| line.contains(&attribute))
    };
    let says_so = |line: &str| line.contains("presence=\"constant\"");
    let of_type = |line: &str| {
        line.split(" type=\"")
            .nth(1)
            .and_then(|rest| rest.split('"').next())
            .is_some_and(|kind| named(kind).any(says_so))
    };
    named(name).any(|line| says_so(line) || of_type(line))
}

#[test]
fn each_expected_message_has_its_values() {
    let Some(data) = support::data() else { return };
    let mut count = 0;
    for (venue, schema, key, header) in VENUES {
        let schema = data.join("sbe/schemas").join(schema);
        let (text, mut decoder) = (text(&fs::read(&schema).expect("there")), decoder_of(&[schema]));
        for line in fs::read_to_string(data.join(format!("sbe/{venue}.expected.jsonl"))).expect("there").lines() {
            // MEMX has capital letters in its decimals.
            let line = &line.replace("\"Mantissa\"", "\"mantissa\"").replace("\"Exponent\"", "\"exponent\"");
            let want: Json = serde_json::from_str(line).expect("JSON");
            let place = |name: &str| want[name].as_u64().expect("a number") as usize;
            let payload =
                payloads(&data.join(want["file"].as_str().expect("a file"))).remove(place("packet")).expect("UDP");
            let records = records(venue, &payload[header..]);
            let (table, got) =
                records.iter().flat_map(|body| decoded(&mut decoder, key, body)).nth(place("message")).expect(line);
            assert_eq!(table, want["name"], "{got}");
            assert_same(&got, &want["fields"], &text, &table);
            count += 1;
        }
    }
    assert_eq!(count, 45 + 6 + 13 + 60);

    let reset = payloads(&data.join("framings/b3-umdf/v1_5-SequenceReset.pcap")).remove(0).expect("UDP");
    let mut decoder = decoder_of(&[data.join("sbe/schemas/b3-umdf-1.8.xml")]);
    assert_eq!(
        decoded(&mut decoder, "b3-umdf/1/1/r0", &reset[16..]),
        [("SequenceReset_1".into(), serde_json::json!({}))]
    );
}

#[test]
fn a_real_capture_has_the_totals_also_with_a_newer_schema_beside_its_own() {
    let Some(data) = support::data() else { return };
    let want: Json =
        serde_json::from_slice(&fs::read(data.join("sbe/cme-totals.expected.json")).expect("there")).expect("JSON");
    let packets: BTreeMap<Vec<u8>, Vec<u8>> = payloads(&data.join(want["file"].as_str().expect("a file")))
        .into_iter()
        .flatten()
        .map(|payload| (payload[..4].to_vec(), payload[12..].to_vec()))
        .collect();
    assert_eq!(packets.len(), 5_000);
    let [old, new] = ["v9", "v13"].map(|version| data.join(format!("sbe/schemas/cme-mdp3-{version}.xml")));
    let (mut decoder, mut got) = (decoder_of(&[new.clone(), old]), BTreeMap::<(String, String), i64>::new());
    for (table, fields) in packets.values().flat_map(|body| decoded(&mut decoder, "cme-mdp3/r0", body)) {
        let mut add = |name: String, number: i64| *got.entry((table.clone(), name)).or_default() += number;
        add("messages".into(), 1);
        for (group, entries) in fields.as_object().expect("fields") {
            for entry in entries.as_array().into_iter().flatten() {
                add(format!("{group} entries"), 1);
                for (name, value) in entry.as_object().expect("an entry") {
                    match value {
                        Json::Null => add(format!("nulls {group}.{name}"), 1),
                        Json::String(text) => add(format!("count {group}.{name}={text}"), 1),
                        Json::Number(number) => add(format!("sum {group}.{name}"), number.as_i64().expect("a number")),
                        decimal => {
                            add(format!("sum {group}.{name}.mantissa"), decimal["mantissa"].as_i64().expect("a price"))
                        }
                    }
                }
            }
        }
    }
    // The reference also counts these constants.
    let constants = ["MDEntryType=2", "MDEntryType=e"];
    for (table, totals) in want["templates"].as_object().expect("templates") {
        let totals = totals.as_object().expect("totals").iter();
        for (name, total) in totals.filter(|(name, _)| !constants.iter().any(|constant| name.ends_with(constant))) {
            assert_eq!(got.get(&(table.clone(), name.clone())).copied(), total.as_i64(), "{table}: {name}");
        }
    }

    // CME has deleted most of these templates since.
    let mut decoder = decoder_of(&[new]);
    let tables = packets.values().flat_map(|body| decoded(&mut decoder, "cme-mdp3/r0", body));
    let other = tables.filter(|(table, fields)| table == "other" && fields["reason"] == "unknown_type").count();
    assert_eq!(10_273 - other, 203);
}

#[test]
#[ignore = "slow"]
fn the_real_pair_of_cme_has_its_messages_by_template() {
    let Some(data) = support::data() else { return };
    let (folder, pair) = (tempfile::tempdir().expect("a folder"), data.join("../cases/trading-day/data/cme-310"));
    run(folder.path(), 0, &format!("feed arbitrate {0}-a.pcap.xz {0}-b.pcap.xz --out store", pair.display()));
    let schemas = format!("--schema {0}-v9.xml --schema {0}-v13.xml", data.join("sbe/schemas/cme-mdp3").display());
    let (report, _) =
        run(folder.path(), 0, &format!("store tables store --out lake --feed cme --box a --json {schemas}"));
    let rows = serde_json::json!({
        "MDIncrementalRefreshBook46": 21_596, "MDIncrementalRefreshOrderBook47": 3_246,
        "MDIncrementalRefreshTradeSummary48": 846, "MDIncrementalRefreshVolume37": 837, "ranges": 1,
    });
    assert_eq!(serde_json::from_str::<Json>(&report).expect("JSON")["rows"], rows);
}

fn values(value: &Json) -> usize {
    match value {
        Json::Array(all) => 1 + all.iter().map(values).sum::<usize>(),
        Json::Object(all) => 1 + all.values().map(values).sum::<usize>(),
        _ => 1,
    }
}

/// Real messages with changed bytes reach the groups. The work is that of the values, and they grow only with the bytes.
#[test]
fn no_changed_message_stops_the_decoder_or_gives_too_many_values() {
    let Some(data) = support::data() else { return };
    for (venue, schema, key, header) in VENUES {
        let decoder = std::cell::RefCell::new(decoder_of(&[data.join("sbe/schemas").join(schema)]));
        let lines = fs::read_to_string(data.join(format!("sbe/{venue}.expected.jsonl"))).expect("there");
        let files: std::collections::BTreeSet<&str> = lines.lines().filter_map(|line| line.split('"').nth(3)).collect();
        let payloads: Vec<Vec<u8>> = files.iter().flat_map(|file| payloads(&data.join(file))).flatten().collect();
        let bodies: Vec<Vec<u8>> =
            payloads.iter().flat_map(|payload| records(venue, &payload[header..])).map(Vec::from).collect();
        let changes =
            prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![any::<u8>(), Just(0), Just(255)]), 0..6);
        let config =
            Config { cases: 500, rng_seed: RngSeed::Fixed(31), failure_persistence: None, ..Config::default() };
        let check = |(mut body, changes, cut): (Vec<u8>, Vec<(prop::sample::Index, u8)>, usize)| {
            changes.iter().for_each(|(at, byte)| *at.get_mut(&mut body) = *byte);
            body.truncate(body.len().saturating_sub(cut).max(1));
            let messages = decoded(&mut decoder.borrow_mut(), key, &body);
            prop_assert!(!messages.is_empty());
            prop_assert!(messages.iter().map(|(_, fields)| values(fields)).sum::<usize>() <= 100 + 30 * body.len());
            Ok(())
        };
        let cases = (prop::sample::select(bodies), changes, prop_oneof![Just(0), 0..40usize]);
        TestRunner::new(config).run(&cases, check).unwrap_or_else(|error| panic!("{venue}: {error}"));
    }
}
