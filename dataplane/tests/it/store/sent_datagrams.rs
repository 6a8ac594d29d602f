//! An export as pcap has the datagrams that were sent: from parts, after a repair, and over HTTP.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::Value;
use sluice::internal::wire::packet::LinkType;
use sluice::internal::wire::pcap::PcapWriter;

use super::serve::Server;
use crate::feed::protocol::read_back::read;
use crate::support::command::{sluice_line, text};
use crate::support::frames::Udp;

/// 2024-03-15T13:30:00Z.
const START_NS: i64 = 1_710_509_400_000_000_000;
/// The messages in the packets of a session, in turns.
const COUNTS: [u16; 5] = [3, 1, 20, 2, 7];
const PACKETS: usize = 6 * COUNTS.len();
/// The count of MoldUDP64's end packet.
const END_OF_SESSION: u16 = 0xffff;

#[derive(Clone)]
struct Sent {
    capture_ns: i64,
    channel: u8,
    /// Its place in its session.
    number: usize,
    payload: Vec<u8>,
}

/// Two channels of MoldUDP64 that send in turns. Each has an end packet.
fn day() -> Vec<Sent> {
    let counts = COUNTS.into_iter().cycle().take(PACKETS).chain([END_OF_SESSION]);
    let mut sent = Vec::new();
    let mut first = 1_u64;
    for (number, count) in counts.enumerate() {
        let messages = if count == END_OF_SESSION { 0 } else { u64::from(count) };
        for channel in 0..2 {
            let session = format!("SESSION00{channel}");
            let mut payload = [session.as_bytes(), &first.to_be_bytes(), &count.to_be_bytes()].concat();
            for sequence in first..first + messages {
                let body = format!("message {sequence} of channel {channel}");
                payload.extend((body.len() as u16).to_be_bytes());
                payload.extend(body.bytes());
            }
            sent.push(Sent { capture_ns: START_NS + 1_000_000 * sent.len() as i64, channel, number, payload });
        }
        first += messages;
    }
    sent
}

fn write_capture(path: &Path, sent: &[Sent]) {
    let mut capture = PcapWriter::new(Vec::new(), LinkType::Ethernet).expect("a capture");
    for Sent { capture_ns, channel, payload, .. } in sent {
        let frame = Udp::to(Ipv4Addr::new(239, 192, 0, 1 + channel), 30_001, payload).frame();
        capture.packet(*capture_ns, frame.len() as u32, &frame).expect("written");
    }
    fs::write(path, capture.finish().expect("written")).expect("written");
}

fn only(sent: &[Sent], keeps: impl Fn(&Sent) -> bool) -> Vec<Sent> {
    sent.iter().filter(|sent| keeps(sent)).cloned().collect()
}

fn payloads(sent: &[Sent]) -> Vec<Vec<u8>> {
    sent.iter().map(|sent| sent.payload.clone()).collect()
}

fn payloads_in(capture: &Path) -> Vec<Vec<u8>> {
    read(&capture.display().to_string()).into_iter().map(|(_, payload)| payload).collect()
}

#[track_caller]
fn run(folder: &Path, line: &str) -> Vec<u8> {
    let output = sluice_line(folder, line);
    assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    output.stdout
}

fn import(folder: &Path, sent: &[Sent], store: &str) {
    write_capture(&folder.join("in.pcap"), sent);
    run(folder, &format!("feed arbitrate in.pcap --protocol moldudp64 --fingerprints 65536 --out {store}"));
}

/// The payloads of an export, and the records that it reports.
fn export(folder: &Path, selection: &str) -> (Vec<Vec<u8>>, u64) {
    let report = run(folder, &format!("store export {selection} --out out.pcap --force --json --partial"));
    let report: Value = serde_json::from_slice(&report).expect("JSON");
    (payloads_in(&folder.join("out.pcap")), report["records"].as_u64().expect("a number"))
}

#[test]
fn an_export_has_the_sent_datagrams_from_parts_after_a_repair_and_over_http() {
    let day = day();
    let is_captured = |sent: &Sent| ![(0, 7), (0, 8), (1, 8), (1, 21)].contains(&(sent.channel, sent.number));
    let captured = only(&day, is_captured);

    for has_parts in [false, true] {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        if has_parts {
            fs::create_dir(folder.join("s")).expect("a folder");
            for part in 0..2 {
                import(folder, &only(&captured, |sent| sent.channel == part), &format!("s/part-{part}"));
            }
        } else {
            import(folder, &captured, "s");
        }
        assert!(export(folder, "s").0 == payloads(&captured), "before the repair; parts: {has_parts}");

        write_capture(&folder.join("day.pcap"), &day);
        run(folder, "store repair s day.pcap");
        let messages = 2 * COUNTS.iter().cycle().take(PACKETS).map(|count| u64::from(*count)).sum::<u64>();
        assert!(export(folder, "s") == (payloads(&day), messages), "after the repair; parts: {has_parts}");

        let server = Server::start(&folder.join("s"), &[]);
        let served = |query| {
            let (code, status, body) = server.curl(query, &[]);
            assert_eq!((code, status), (Some(0), 200), "{}", text(&body));
            fs::write(folder.join("served.pcap"), body).expect("written");
            payloads_in(&folder.join("served.pcap"))
        };
        assert!(served("?format=pcap") == payloads(&day), "over HTTP; parts: {has_parts}");
    }
}

#[test]
fn a_selection_that_cuts_a_datagram_gets_only_its_own_messages() {
    let folder = tempfile::tempdir().expect("a folder");
    let sent = only(&day(), |sent| sent.channel == 0);
    import(folder.path(), &sent, "s");

    // The messages 2 and 3 end the first packet, and 27 and 28 begin the fifth.
    let (exported, records) = export(folder.path(), "s --sequence 2..28");
    assert_eq!((exported.len(), records), (7, 27));
    assert_eq!(exported[2..5], payloads(&sent[1..4]));
    for (at, sequence) in [(0, 2), (1, 3), (5, 27), (6, 28)] {
        assert!(exported[at].ends_with(format!("message {sequence} of channel 0").as_bytes()), "{sequence}");
    }
}
