//! Detection of a capture's protocol, and captures whose sides have other senders or wrong send times.

use std::path::Path;

use serde_json::{Value, json};
use sluice::internal::config::capture::protocols;
use sluice::internal::feed::recognise::{Answer, Sample, recognise};
use sluice::internal::wire::framing::segment::Protocol;
use sluice::internal::wire::framing::write::{Packet, key_of, message_of, write};
use sluice::internal::wire::packet::{LinkType, UdpHeader, VLAN_NONE};
use sluice::internal::wire::pcap::PcapWriter;

use crate::support::command::sluice_in;
use crate::support::data;

const START_NS: i64 = 1_790_000_000_000_000_000;
const DAY_NS: i64 = 86_400_000_000_000;

fn payload(protocol: Protocol, number: u64, send_ns: i64) -> Vec<u8> {
    let message = message_of(protocol, format!("message {number} of this stream").as_bytes());
    let mut payload = Vec::new();
    let packet = Packet { first: number, count: 1, send_ns: Some(send_ns), messages: &[&message] };
    assert!(write(&key_of(protocol, 0, 0), &packet, &mut payload));
    payload
}

/// Packets 1 to 50 of both sides, each from its own sender; `send_ns` gives the send time of a number.
fn capture(path: &Path, protocol: Protocol, lost: [u64; 2], send_ns: impl Fn(u64) -> i64) {
    let file = std::io::BufWriter::new(std::fs::File::create(path).expect("a file"));
    let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
    for number in 1..=50 {
        for side in [0, 1].into_iter().filter(|side| lost[usize::from(*side)] != number) {
            let mut frame = Vec::new();
            let header: UdpHeader = UdpHeader {
                src_mac: [2, 0, 0, 0, 0, 1],
                vlan: VLAN_NONE,
                src: [10, 0, side, 1].into(),
                dst: [239, 0, side, 1].into(),
                src_port: 1,
                dst_port: 14_310,
                identification: 0,
            };
            header.write_frame(&payload(protocol, number, send_ns(number)), &mut frame);
            let capture_ns = START_NS + number as i64 * 1_000_000 + i64::from(side);
            writer.packet(capture_ns, frame.len() as u32, &frame).expect("written");
        }
    }
    writer.finish().expect("flushed");
}

#[test]
fn a_recording_that_is_played_again_later_is_recognised() {
    let known: Vec<Protocol> = protocols::ABOUT.iter().filter_map(|about| protocols::find(about.name)).collect();
    for name in ["cme-mdp3", "nyse-pillar", "b3-umdf", "opra"] {
        let protocol = protocols::find(name).expect("known");
        let samples: Vec<Sample> = (1..=60)
            .map(|number| {
                let capture_ns = START_NS + number as i64 * 1_000_000;
                let payload = payload(protocol, number, capture_ns - 40 * DAY_NS);
                Sample { to: "239.1.1.1:9000".parse().expect("an address"), capture_ns, payload }
            })
            .collect();
        match recognise(&known, &samples) {
            Answer::One(fit, alike) => {
                assert!(fit.protocol == protocol || alike.contains(&protocol), "{name}: {fit:?}")
            }
            other => panic!("{name}: {other:?}"),
        }
    }
}

#[test]
fn sides_with_senders_of_their_own_are_merged() {
    let folder = tempfile::tempdir().expect("room");
    let protocol = protocols::find("cme-mdp3").expect("known");
    capture(&folder.path().join("day.pcap"), protocol, [10, 20], |number| START_NS + number as i64 * 1_000_000);
    let output = sluice_in(folder.path(), &["feed", "arbitrate", "--json", "day.pcap"]);
    let merged: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    let streams = merged["streams"].as_array().expect("a list");
    assert_eq!((streams.len(), &streams[0]["gaps"]), (1, &json!([])), "{merged}");
}

#[test]
fn wild_send_times_lose_no_message() {
    let folder = tempfile::tempdir().expect("room");
    let protocol = protocols::find("cme-mdp3").expect("known");
    let wild = |number| if number % 7 == 0 { i64::MAX } else { START_NS + number as i64 * 1_000_000 };
    capture(&folder.path().join("day.pcap"), protocol, [10, 10], wild);
    let output = sluice_in(folder.path(), &["feed", "gaps", "--json", "--protocol", "cme-mdp3", "day.pcap"]);
    let gaps: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    assert_eq!(gaps["streams"][0]["gaps"], json!([[10, 10]]), "{gaps}");
}

#[test]
fn a_part_of_a_name_or_a_market_leads_to_the_protocol() {
    let folder = tempfile::tempdir().expect("room");
    for (written, meant) in [
        ("mdp3", "cme-mdp3"),
        ("BrokerTec", "cme-mdp3"),
        ("nyse-pilar", "nyse-pillar"),
        ("itch", "moldudp64?"),
        ("NASDAQ-ITCH50", "moldudp64?"),
        ("pitch", "cboe-pitch?"),
    ] {
        let output = sluice_in(folder.path(), &["feed", "gaps", "--protocol", written, "day.pcap"]);
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && told.contains(&format!("did you mean {meant}")), "{written}: {told}");
    }
}

/// A protocol that the packets are not of finds nothing, and no number is too wild for it.
#[test]
#[ignore = "slow"]
fn a_protocol_that_is_not_the_captures_finds_nothing() {
    let Some(data) = data() else { return };
    let day = data.join("reported/captures/day.pcap");
    let day = day.to_str().expect("text");
    for about in protocols::ABOUT.iter().filter(|about| about.name != "iex-tp") {
        let output = sluice_in(Path::new("/"), &["feed", "gaps", "--protocol", about.name, day]);
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!told.contains("internal error"), "{}: {told}", about.name);
        assert!(told.contains("its packets match iex-tp") && output.status.code() == Some(6), "{}: {told}", about.name);
    }
}
