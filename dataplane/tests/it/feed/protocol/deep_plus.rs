//! IEX DEEP+: the specification's layouts compared with real packets, and the commands on them.

use std::path::{Path, PathBuf};

use sluice::internal::capture::source::file::FileSource;
use sluice::internal::feed::messages::{Message, MessageError};
use sluice::internal::feed::rows::{Decoder, RowFormat};
use sluice::internal::wire::framing::{iextp, moldudp64};
use sluice::internal::wire::packet::udp;

use crate::support;
use crate::support::command::sluice;

fn samples(data: &Path) -> Vec<PathBuf> {
    let names = ["1_0_2-all_message_types", "1_0_2-B_TradeBreak", "1_0_2-L_OrderExecuted", "1_0_2-T_Trade"];
    names.iter().map(|name| data.join(format!("framings/iex-deepplus/{name}.pcap"))).collect()
}

#[test]
fn every_message_of_the_real_packets_decodes_to_its_last_byte() {
    let Some(data) = support::data() else { return };
    let (mut kinds, mut messages) = (std::collections::BTreeSet::new(), 0);
    for file in samples(&data) {
        let mut source = FileSource::open(file.to_str().expect("UTF-8")).expect("opens");
        while let Some(packet) = source.next().expect("reads") {
            let view = udp(packet.data, packet.link).expect("UDP");
            assert!(iextp::recognise(view.payload) && !moldudp64::recognise(view.payload));
            let segment = iextp::parse(view.payload).expect("a segment");
            assert_eq!(segment.session.protocol_id, iextp::DEEP_PLUS_1_0);
            for body in segment.messages() {
                Message::decode(body).expect("a known message");
                // One byte less is too short: the known fields end with the body.
                let (kind, needed) = (body[0], body.len());
                let error = MessageError::Short { kind, bytes: needed - 1, needed };
                assert_eq!(Message::decode(&body[..needed - 1]), Err(error));
                kinds.insert(kind);
                messages += 1;
            }
        }
    }
    assert_eq!(messages, 455);
    assert_eq!(kinds, b"SDHIOPEaMRLTB".iter().copied().collect());
}

/// The rows of some packets, as their bytes read by hand give them.
#[test]
fn deep_plus_is_decoded_without_a_flag() {
    let Some(data) = support::data() else { return };
    let file = samples(&data)[0].display().to_string();
    let output = sluice(&["feed", "decode", &file]);
    let rows = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!((output.status.code(), rows.lines().count()), (Some(0), 448), "{output:?}");
    let wanted = [
        "0,0x4e1d0000,59330,B,1727790339594659879,TFC,0,422000,100,27866022694355438,",
        "5,0x4e1d0000,47164,L,1727787314304661404,IBKR,64,1380000,100,27866022694354968,order_id=27866022694354957",
        "6,0x4e1d0000,47213,M,1727787570827660238,IBKR,0,1383300,200,,order_id=27866022694355118",
        "9,0x4e1d0000,47151,R,1727787285421659978,IBKR,32,,,,order_id=27866022694354954",
        "11,0x4e1d0000,47194,T,1727787461369658860,IBKR,64,1373300,100,27866022694355088,",
        "12,0x4e1d0000,47150,a,1727787282503661342,IBKR,53,1365000,100,,order_id=27866022694354954",
    ];
    // Without the run's number: the packets are from several moments of a day, and not in order.
    let without_run = |row: &str| {
        let mut fields: Vec<&str> = row.split(',').collect();
        fields.remove(2);
        fields.join(",")
    };
    let found: Vec<String> = rows.lines().map(without_run).collect();
    for row in wanted {
        assert!(found.iter().any(|line| line == row), "{row} is not in\n{rows}");
    }
}

#[test]
fn gaps_and_arbitrate_know_deep_plus() {
    let Some(data) = support::data() else { return };
    let file = data.join("reported/captures/dpls.pcap").display().to_string();
    let output = sluice(&["feed", "gaps", "--json", &file]);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let stream = &report["streams"][0];
    assert_eq!(
        (output.status.code(), &stream["messages"], &stream["protocol_id"]),
        (Some(1), &7.into(), &0x8005.into())
    );
    let rows = String::from_utf8(sluice(&["feed", "decode", &file]).stdout).expect("ASCII");
    assert!(rows.contains(",C,1790000000000000000,ZIEXT,0,,,,\n"), "{rows}");
    let made = data.join("framings/iex-deepplus/made-ab.pcap").display().to_string();
    let output = sluice(&["feed", "arbitrate", "--json", &made, &made]);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let stream = report["streams"][0]["stream"].as_str().expect("a stream");
    assert!(stream.starts_with("iex-tp/0x8005/"), "{report}");
}

/// An id that is newer than this build: gaps need only the transport's header.
#[test]
fn a_message_protocol_that_is_not_known_yet_still_has_gaps() {
    let header = iextp::Header {
        version: iextp::VERSION,
        protocol_id: 0x8009,
        session: 7,
        payload_length: 5,
        count: 1,
        first: 12,
        send_ns: 1_790_000_000_000_000_000,
        ..Default::default()
    };
    let mut payload = header.encode().to_vec();
    iextp::write_message(b"new", &mut payload);
    assert!(iextp::recognise(&payload));
    // Whatever only happens to begin with a 1 is none.
    assert!(!iextp::recognise(&payload[..payload.len() - 1]));
    payload[39] = 0;
    assert!(!iextp::recognise(&payload));
}

#[test]
fn moldudp64_is_recognised_by_its_fields() {
    let header = moldudp64::Header { session: *b"000000000A", sequence: 5, count: 1 };
    let mut payload = header.encode().to_vec();
    moldudp64::write_message(b"body", &mut payload);
    assert!(moldudp64::recognise(&payload));
    let mut decoder = Decoder::auto(RowFormat::Csv);
    let frame = support::frames::Udp::to([239, 0, 0, 1].into(), 5, &payload).frame();
    let mut rows = Vec::new();
    decoder.frame(0, &frame, sluice::internal::wire::packet::LinkType::Ethernet, &mut rows);
    assert_eq!(String::from_utf8_lossy(&rows), "0,000000000A,0,5,b,,,,,,,body=626f6479\n");
    // A byte too many, text, and a heartbeat whose session is no name.
    payload.push(0);
    assert!(!moldudp64::recognise(&payload));
    assert!(!moldudp64::recognise(b"status ok; all hosts are well today"));
    assert!(!moldudp64::recognise(&moldudp64::Header { session: [0; 10], sequence: 5, count: 0 }.encode()));
}
