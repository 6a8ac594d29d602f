//! Real packets of many markets: each framing gives the same numbers as a simple reader in this file, and the commands find the
//! losses of two generated copies.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::config::capture::protocols;
use sluice::internal::config::capture::protocols::{ABOUT, built_in, to_toml};
use sluice::internal::wire::framing::segment::{Protocol, SegmentError, SegmentKind};
use sluice::internal::wire::packet;

use super::both_readers;
use crate::feed::gap_truth::payloads;
use crate::support;
use crate::support::command::sluice;

fn report(args: &[&str]) -> Value {
    let output = sluice(args);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{args:?}: {error}: {output:?}"))
}

/// Every capture of the framings with what must come out.
pub fn captures(data: &Path) -> Vec<(PathBuf, Value)> {
    let mut found = Vec::new();
    for market in std::fs::read_dir(data.join("framings")).expect("the framings") {
        let Ok(files) = std::fs::read_dir(market.expect("an entry").path()) else { continue };
        for file in files {
            let path = file.expect("an entry").path();
            if path.extension().is_some_and(|kind| kind == "json") {
                let expected = serde_json::from_slice(&std::fs::read(&path).expect("readable")).expect("JSON");
                found.push((path.with_extension(""), expected));
            }
        }
    }
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found
}

/// A row of the expected results, corrected where the exchange's specification disagrees with it.
fn by_the_exchange(path: &Path, protocol: &str, row: &Value) -> Value {
    let mut row = row.clone();
    let number = row[6].as_u64().unwrap_or(0);
    match (protocol, row[5].as_str().unwrap_or("")) {
        // Every file of OTC Link with several messages in a packet: the number counts packets (OTC Link ATS 4.10.4, 3.1.1).
        ("otc-link", "data") => row[7] = json!(1),
        // v1_3-Heartbeat and made-ab: a heartbeat has the last number, not the next (MEMX-UDP 1.1, 2.2.1).
        ("memoir", "heartbeat") => row[6] = json!(number + 1),
        // v6_2-Control and v2_9-LineIntegrity: the same for Line Integrity (OPRA 6.3a, 6.06.8; CTS 2.11b, 6.2.4).
        ("opra" | "cta", "atleast") if number > 0 => row[6] = json!(number + 1),
        // Start of Day begins the numbering (CQS 2.10a, 6.2.1).
        ("cta", "data") if path.to_string_lossy().ends_with("C_A_Start_of_Day.pcap") => row[5] = json!("reset"),
        _ => {}
    }
    row
}

/// Generated captures that no exchange would send, so their expected losses do not hold.
const AGAINST_THE_EXCHANGE: &[&str] = &[
    // Its packets are numbered by their messages (against OTC Link ATS 4.10.4, 3.1.1).
    "otc-link/made-ab.pcap",
    // Its heartbeats have the next number (against MEMX-UDP 1.1, 2.2.1).
    "memx-memoir/made-ab.pcap",
];

/// What a protocol reads, in the words of the expected results.
fn read(protocol: Protocol, path: &Path) -> Vec<Value> {
    let mut source = FileSource::open(path.to_str().expect("UTF-8")).expect("opens");
    let mut rows = Vec::new();
    while let Some(found) = source.next().expect("reads") {
        let Ok(view) = packet::udp(found.data, found.link) else { continue };
        for segment in protocol.segments(view.payload) {
            rows.push(match segment {
                Ok(segment) => {
                    let kind = match segment.kind {
                        SegmentKind::Data if segment.reset => "reset",
                        SegmentKind::Data => "data",
                        SegmentKind::Heartbeat => "heartbeat",
                        SegmentKind::EndOfSession => "end",
                    };
                    assert_eq!(segment.messages().count(), segment.count as usize, "{}", path.display());
                    let to = std::net::SocketAddr::new(view.dst, view.dst_port).to_string();
                    json!([found.index + 1, found.capture_ns, to, kind, segment.first, segment.count, segment.send_ns])
                }
                Err(SegmentError::Unnumbered) => json!([found.index + 1, "other"]),
                Err(error) => json!([found.index + 1, error.label()]),
            });
        }
    }
    rows
}

#[test]
fn every_packet_is_numbered_as_a_reader_written_by_hand_does() {
    let Some(data) = support::data() else { return };
    let (mut packets, mut seen) = (0, BTreeMap::<String, u32>::new());
    for (path, expected) in captures(&data) {
        let name = expected["protocol"].as_str().expect("a name");
        let own = protocols::find(name).unwrap_or_else(|| panic!("{name} is not known"));
        let plan = protocols::plan(name).expect("a plan");
        for protocol in [own, Protocol::Described(plan)] {
            let rows = read(protocol, &path);
            let wanted = expected["packets"].as_array().expect("rows").iter();
            let wanted: Vec<Value> = wanted.map(|row| self::wanted(&by_the_exchange(&path, name, row))).collect();
            for (got, wanted) in rows.iter().zip(&wanted) {
                assert_eq!(got, wanted, "{} as {protocol:?}", path.display());
            }
            assert_eq!(rows.len(), wanted.len(), "{}", path.display());
            packets += rows.len();
        }
        *seen.entry(name.to_string()).or_default() += 1;
    }
    assert!(packets > 2 * 19_000 && seen.len() >= 15, "{packets} packets of {seen:?}");
}

/// A row of the expected results: packet, capture_ns, side, channel, session, kind, sequence, count, send_ns.
fn wanted(row: &Value) -> Value {
    match row[5].as_str() {
        Some("other") => json!([row[0], "other"]),
        Some("atleast") => json!([row[0], row[1], row[2], "heartbeat", row[6], row[7], row[8]]),
        _ => json!([row[0], row[1], row[2], row[5], row[6], row[7], row[8]]),
    }
}

fn made(data: &Path) -> Vec<(String, Value)> {
    let made = captures(data).into_iter().filter(|(path, _)| path.ends_with("made-ab.pcap"));
    let made = made.filter(|(path, _)| !AGAINST_THE_EXCHANGE.iter().any(|file| path.ends_with(file)));
    made.map(|(path, expected)| (path.display().to_string(), expected)).collect()
}

#[test]
#[ignore = "slow"]
fn gaps_finds_the_protocol_and_the_losses_of_each_copy() {
    let Some(data) = support::data() else { return };
    for (file, expected) in made(&data) {
        let report = report(&["feed", "gaps", "--json", &file]);
        let sides = expected["sides"].as_array().expect("sides");
        let streams = report["streams"].as_array().expect("streams");
        assert_eq!(streams.len(), sides.len(), "{file}: {report}");
        for side in sides {
            let stream = streams.iter().find(|stream| stream["copy"] == side["side"]);
            let stream = stream.unwrap_or_else(|| panic!("{file}: no {} in {report}", side["side"]));
            assert_eq!((&stream["first_sequence"], &stream["gaps"]), (&side["first"], &side["gaps"]), "{file}");
            assert_eq!(stream["protocol"], expected["protocol"], "{file}");
        }
        let lost = &expected["streams"][0]["lost"];
        assert_eq!(report["copies"][0]["gaps_on_all"], json!([[0, lost]]), "{file}");
    }
}

#[test]
#[ignore = "slow"]
fn arbitrate_returns_messages_that_only_one_copy_has() {
    let Some(data) = support::data() else { return };
    for (file, expected) in made(&data) {
        let report = report(&["feed", "arbitrate", "--json", &file]);
        let streams = report["streams"].as_array().expect("streams");
        assert_eq!(streams.len(), 1, "{file}: {report}");
        assert_eq!(streams[0]["gaps"], expected["streams"][0]["lost"], "{file}");
    }
}

#[test]
#[ignore = "slow"]
fn a_generated_session_of_each_protocol_is_split_and_put_together_again() {
    let folder = tempfile::tempdir().expect("room");
    for about in ABOUT {
        let name = about.name;
        let path = |file: &str| folder.path().join(format!("{name}-{file}")).display().to_string();
        let (source, halves) = (path("source.pcap"), path("halves"));
        let made =
            sluice(&["feed", "generate", "--protocol", name, "--messages", "2k", "--restarts", "1", "--out", &source]);
        assert!(made.status.success(), "{name}: {made:?}");
        let gaps = report(&["feed", "gaps", "--json", "--protocol", name, &source]);
        let streams = gaps["streams"].as_array().expect("streams");
        assert!(streams.len() == 2 && streams.iter().all(|stream| stream["gaps"] == json!([])), "{name}: {gaps}");
        let losses = ["--loss-a", "5%", "--loss-b", "5%", "--protocol", name, "--out-dir", &halves];
        let split = sluice(&[&["feed", "split", &source][..], &losses].concat());
        assert!(split.status.success(), "{name}: {split:?}");
        let [a, b, truth] = ["a.pcap", "b.pcap", "truth.json"].map(|file| format!("{halves}/{file}"));
        let joined = sluice(&["feed", "arbitrate", "--protocol", name, "--truth", &truth, &a, &b]);
        assert!(joined.status.success(), "{name}: {joined:?}");
    }
}

#[test]
fn the_printed_form_of_each_protocol_serves_as_a_file() {
    let folder = tempfile::tempdir().expect("room");
    let Some(data) = support::data() else { return };
    let file = data.join("framings/cme-mdp3/made-ab.pcap").display().to_string();
    for form in built_in() {
        let printed = sluice(&["feed", "protocols", &form.name]);
        assert_eq!(String::from_utf8_lossy(&printed.stdout), to_toml(form));
    }
    let own = folder.path().join("pricer.toml");
    let text = String::from_utf8(sluice(&["feed", "protocols", "GLBX.MDP3"]).stdout).expect("text");
    std::fs::write(&own, text.replace("cme-mdp3", "pricer")).expect("room");
    let report = report(&["feed", "gaps", "--json", "--protocol", own.to_str().expect("UTF-8"), &file]);
    assert_eq!(report["streams"][0]["protocol"], "pricer");
    assert_eq!(report["copies"][0]["lost_on_all"], 4);
}

#[test]
fn a_key_that_needs_or_excludes_another_one_is_refused_with_it() {
    let folder = tempfile::tempdir().expect("room");
    let file = folder.path().join("own.toml");
    for (keys, cause) in [
        ("end_sequence = 'u32@0 +1'", "end is missing"),
        ("end_message_bytes = 6", "end_message is missing"),
        ("messages = 'u8@0'\nend_message = 'u8@6 = 1'\nend_message_bytes = 6", "does not fit"),
        ("reset_next = 'u32@8'", "reset is missing"),
        ("heartbeat_early = 'u32@0 = 0'", "heartbeat_sequence is missing"),
        ("zlib = 'u8@4 = 1'", "messages is missing"),
        ("messages = 'u8@0'\nzlib = 'u8@4 = 1'\nlz4 = 'u8@4 = 2'", "remove one of them"),
        ("by_message = true", "messages is missing"),
        ("by_message = true\nmessages = 'u8@0'", "by_message needs it in each message"),
    ] {
        let form = format!("[[protocol]]\nname = 'own'\norder = 'big'\nheader = 8\nsequence = 'u32@0'\n{keys}\n");
        std::fs::write(&file, form).expect("room");
        let output = sluice(&["feed", "gaps", "--protocol", file.to_str().expect("UTF-8"), "-"]);
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }
}

#[test]
fn rows_have_type_length_and_body() {
    let Some(data) = support::data() else { return };
    let row = |market: &str, file: &str| {
        let file = data.join("framings").join(market).join(file).display().to_string();
        let output = sluice(&["feed", "decode", &file]);
        let rows = String::from_utf8_lossy(&output.stdout).into_owned();
        let first = rows.lines().nth(1).unwrap_or_else(|| panic!("{output:?}")).to_string();
        first.split(";body=").next().unwrap_or_default().to_string()
    };
    // The names of the files tell the types, which are those of the exchanges' specifications.
    assert_eq!(row("otc-link", "v4_3-Quote.1.pcap"), "0,224.0.23.210:21000,0,6456,1,,,,,,,length=66");
    assert_eq!(row("eurex-eobi", "v6_0-OrderAdd.pcap").split(',').nth(4), Some("13100"));
    assert_eq!(row("cta-cqs", "v2_10_a-C_O_FINRA_Open.pcap").split(',').nth(4), Some("CO"));
}

#[test]
fn lanes_read_real_packets_and_each_wrong_bit_as_the_general_reader_does() {
    let Some(data) = support::data() else { return };
    let mut accepted = 0;
    for (path, expected) in captures(&data) {
        let id = protocols::plan(expected["protocol"].as_str().expect("a name")).expect("a plan");
        let plan = id.get().data().expect("lanes");
        for (number, (_, _, mut payload)) in payloads(&path).into_iter().enumerate() {
            let general = Protocol::Described(id).parse(&payload).ok();
            let is_usual = general.is_some_and(|it| it.count > 0 && !it.reset) && !id.get().is_compressed(&payload);
            let session = both_readers::compare(id, &payload);
            assert!(session.is_some() || !is_usual, "{}, packet {number}", path.display());
            accepted += u32::from(session.is_some());

            // The first packet of each file is enough for the bits.
            let Some(session) = session.filter(|_| number == 0) else { continue };
            let stream = plan.stream_bits(&payload);
            for bit in 0..8 * payload.len().min(40) {
                payload[bit / 8] ^= 1 << (bit % 8);
                if let Some(changed) = both_readers::compare(id, &payload) {
                    assert_eq!(
                        plan.is_of_stream(&payload, &stream),
                        changed == session,
                        "{}, bit {bit}",
                        path.display()
                    );
                }
                payload[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }
    assert!(accepted > 10_000, "{accepted} packets");
}
