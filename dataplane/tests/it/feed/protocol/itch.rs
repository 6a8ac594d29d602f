//! Nasdaq TotalView-ITCH in the rows of `sluice feed decode`: every type by the specification's layout, and real packets. Messages
//! of other exchanges stay undecoded.

use std::path::Path;

use proptest::prelude::*;
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::feed::rows::{COLUMNS, Decoder, RowFormat};
use sluice::internal::wire::framing::moldudp64;
use sluice::internal::wire::framing::segment::Protocol;
use sluice::internal::wire::packet::{LinkType, udp};

use crate::capture::no_alloc::allocations;
use crate::capture::sources::frame_of;
use crate::support;
use crate::support::command::sluice;

/// 22 August 2023, 9:30 in New York.
const CAPTURE_NS: i64 = 1_692_711_000_000_000_000;
/// The same as nanoseconds since midnight in New York, and 5 ns.
const TIME: u64 = 34_200_000_000_005;

/// A message: the fields that all types have, and the others as they follow.
fn message(kind: u8, locate: u16, fields: &[&[u8]]) -> Vec<u8> {
    let common = [&[kind][..], &locate.to_be_bytes(), &2u16.to_be_bytes(), &TIME.to_be_bytes()[2..]];
    [common.concat(), fields.concat()].concat()
}

fn order(id: u64) -> [u8; 8] {
    id.to_be_bytes()
}

fn number(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

/// A frame of one MoldUDP64 packet.
fn frame(session: &[u8; 10], sequence: u64, bodies: &[Vec<u8>]) -> Vec<u8> {
    let mut packet = moldudp64::Header { session: *session, sequence, count: bodies.len() as u16 }.encode().to_vec();
    for body in bodies {
        moldudp64::write_message(body, &mut packet);
    }
    frame_of(&packet)
}

fn hexadecimal(body: &[u8]) -> String {
    body.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The rows of frames that were captured at [`CAPTURE_NS`].
fn rows(frames: &[Vec<u8>], format: RowFormat) -> Vec<String> {
    let (mut decoder, mut out) = (Decoder::new(Protocol::MoldUdp64, format), Vec::new());
    for frame in frames {
        decoder.captured(CAPTURE_NS);
        decoder.frame(0, frame, LinkType::Ethernet, &mut out);
    }
    String::from_utf8(out).expect("rows are ASCII").lines().map(String::from).collect()
}

/// The row of a message whose fields are not decoded, behind the sequence.
fn plain_row(body: &[u8]) -> String {
    format!("{},,,,,,,body={}", char::from(body[0]), hexadecimal(body))
}

/// Every type: its bytes, and its row from the type on without what all rows have.
pub fn every_type() -> Vec<(Vec<u8>, &'static str, &'static str)> {
    let stock: &[u8] = b"AAPL    ";
    let (buy, sell): (&[u8], &[u8]) = (b"B", b"S");
    vec![
        (
            message(
                b'R',
                7,
                &[stock, b"Q", b"N", &number(100), b"N", b"C", b"Z ", b"P", b"N", b" ", b"1", b"N", &number(3), b"N"],
            ),
            "AAPL,,,,",
            "market_category=Q;financial_status=N;round_lot_size=100;round_lots_only=N;issue_classification=C;\
             issue_sub_type=Z;authenticity=P;short_sale_threshold=N;ipo_flag=;luld_tier=1;etp_flag=N;\
             etp_leverage_factor=3;inverse_indicator=N",
        ),
        (message(b'S', 0, &[b"Q"]), ",,,,", "event_code=Q"),
        (message(b'H', 7, &[stock, b"H", b" ", b"LUDP"]), "AAPL,,,,", "trading_state=H;reason=LUDP"),
        (message(b'Y', 7, &[stock, b"1"]), "AAPL,,,,", "reg_sho_action=1"),
        (
            message(b'L', 7, &[b"MAXM", stock, b"Y", b"N", b"A"]),
            "AAPL,,,,",
            "mpid=MAXM;primary_market_maker=Y;market_maker_mode=N;participant_state=A",
        ),
        (
            message(b'V', 0, &[&order(438_000_000_000), &order(410_000_000_000), &order(u64::MAX)]),
            ",,,,",
            "level_1=438000000000;level_2=410000000000;level_3=18446744073709551615",
        ),
        (message(b'W', 0, &[b"1"]), ",,,,", "breached_level=1"),
        (
            message(b'K', 7, &[stock, &number(36_000), b"A", &number(250_000)]),
            "AAPL,,,,",
            "ipo_release_time_s=36000;ipo_release_qualifier=A;ipo_price=250000",
        ),
        (
            message(b'J', 7, &[stock, &number(133_400), &number(140_100), &number(109_200), &number(1)]),
            "AAPL,,,,",
            "collar_reference_price=133400;upper_auction_collar_price=140100;lower_auction_collar_price=109200;\
             extension_number=1",
        ),
        (message(b'h', 7, &[stock, b"Q", b"H"]), "AAPL,,,,", "market_code=Q;halt_action=H"),
        (
            message(b'A', 7, &[&order(1 << 40), buy, &number(300), stock, &number(1_773_500)]),
            "AAPL,,1773500,300,",
            "order_id=1099511627776;side=B",
        ),
        (
            message(b'F', 7, &[&order(11), sell, &number(300), stock, &number(1_773_500), b"UBSS"]),
            "AAPL,,1773500,300,",
            "order_id=11;side=S;mpid=UBSS",
        ),
        (message(b'E', 7, &[&order(11), &number(25), &order(255_547)]), "AAPL,,,25,255547", "order_id=11"),
        (
            message(b'C', 7, &[&order(11), &number(25), &order(255_548), b"N", &number(52_900)]),
            "AAPL,,52900,25,255548",
            "order_id=11;printable=N",
        ),
        (message(b'X', 7, &[&order(11), &number(100)]), "AAPL,,,100,", "order_id=11"),
        (message(b'D', 7, &[&order(11)]), "AAPL,,,,", "order_id=11"),
        (
            message(b'U', 7, &[&order(11), &order(12), &number(200), &number(898_000)]),
            "AAPL,,898000,200,",
            "order_id=11;new_order_id=12",
        ),
        (
            message(b'P', 7, &[&order(0), buy, &number(1), stock, &number(1_351_400), &order(27_640)]),
            "AAPL,,1351400,1,27640",
            "order_id=0;side=B",
        ),
        (
            message(b'Q', 7, &[&order(5_000_000_000), stock, &number(1_351_400), &order(27_641), b"O"]),
            "AAPL,,1351400,5000000000,27641",
            "cross_type=O",
        ),
        (message(b'B', 7, &[&order(27_641)]), "AAPL,,,,27641", ""),
        (
            message(
                b'I',
                7,
                &[&order(1), &order(2), b"N", stock, &number(464_400), &number(464_500), &number(464_600), b"O", b"L"],
            ),
            "AAPL,,,,",
            "paired_shares=1;imbalance_shares=2;imbalance_side=N;far_price=464400;near_price=464500;\
             reference_price=464600;cross_type=O;price_variation=L",
        ),
        (message(b'N', 7, &[stock, b"B"]), "AAPL,,,,", "interest_flag=B"),
        (
            message(
                b'O',
                7,
                &[
                    stock,
                    b"Y",
                    &number(90_000),
                    &number(110_000),
                    &number(100_000),
                    &order(TIME),
                    &number(95_000),
                    &number(105_000),
                ],
            ),
            "AAPL,,,,",
            "open_eligibility=Y;minimum_price=90000;maximum_price=110000;near_execution_price=100000;\
             near_execution_time_ns=34200000000005;lower_collar_price=95000;upper_collar_price=105000",
        ),
    ]
}

#[test]
fn every_type_is_decoded_field_by_field() {
    let types = every_type();
    assert_eq!(types.len(), 23);
    let bodies: Vec<Vec<u8>> = types.iter().map(|(body, ..)| body.clone()).collect();
    let rows = rows(&[frame(b"000010059B", 40, &bodies)], RowFormat::Csv);
    assert_eq!(rows.len(), types.len());
    for ((sequence, row), (body, columns, fields)) in (40..).zip(&rows).zip(&types) {
        let (kind, locate) = (char::from(body[0]), u16::from_be_bytes([body[1], body[2]]));
        let fields = if fields.is_empty() { String::new() } else { format!("{fields};") };
        let wanted = format!(
            "0,000010059B,0,{sequence},{kind},1692711000000000005,{columns},stock_locate={locate};tracking_number=2;\
             time_of_day_ns={TIME};{fields}body={}",
            hexadecimal(body)
        );
        assert_eq!(*row, wanted);
    }
}

#[test]
fn json_has_the_same_columns() {
    let body = message(b'E', 7, &[&order(11), &number(25), &order(255_547)]);
    let rows = rows(&[frame(b"000010059B", 1, std::slice::from_ref(&body))], RowFormat::Jsonl);
    let row: serde_json::Value = serde_json::from_str(&rows[0]).expect("JSON");
    assert_eq!(row.as_object().expect("an object").len(), COLUMNS.len());
    assert_eq!((&row["size"], &row["trade_id"]), (&25.into(), &255_547.into()));
    assert_eq!(
        (&row["price"], &row["flags"], &row["symbol"]),
        (&serde_json::Value::Null, &row["price"], &row["price"])
    );
    assert!(row["aux"].as_str().expect("text").ends_with(&format!(";body={}", hexadecimal(&body))));
}

#[test]
fn odd_text_is_escaped_and_quoted() {
    let odd = message(b'H', 7, &[b"AAPL    ", b"\"", b" ", b"\0,\\;"]);
    let frames = [frame(b"000010059B", 1, &[message(b'N', 7, &[b"AAPL    ", b"B"]), odd.clone()])];
    let body = hexadecimal(&odd);
    let aux = format!("trading_state=\"\";reason=\\x00,\\x5c;;body={body}\"");
    assert!(rows(&frames, RowFormat::Csv)[1].ends_with(&aux));
    let row: serde_json::Value = serde_json::from_str(&rows(&frames, RowFormat::Jsonl)[1]).expect("JSON");
    assert!(row["aux"].as_str().expect("text").ends_with(&format!("trading_state=\";reason=\\x00,\\x5c;;body={body}")));
}

/// The rows of a real capture, its bytes read by hand; the first packet holds numbers only.
#[test]
fn real_packets_are_decoded() {
    let Some(data) = support::data() else { return };
    let file = data.join("feeds/Nasdaq.Nasdaq.Equities.TotalView.Itch.v5.0.Multiple.Packets.pcap");
    let output = sluice(&["feed", "decode", file.to_str().expect("UTF-8")]);
    let text = String::from_utf8(output.stdout).expect("ASCII");
    let rows: Vec<&str> = text.lines().skip(1).collect();
    assert_eq!((output.status.code(), rows.len()), (Some(0), 39));
    let wanted = [
        "0,000010059B,0,14764496,D,1692711000007495351,,,,,,stock_locate=2737;tracking_number=0;\
         time_of_day_ns=34200007495351;order_id=23485802;body=440ab100001f1acf4c4eb70000000001665d6a",
        "1,000010059B,0,19009117,A,1692711038952381153,META,,805200,1,,stock_locate=6514;tracking_number=0;\
         time_of_day_ns=34238952381153;order_id=7942047;side=B;\
         body=41197200001f23e0981ae10000000000792f9f42000000014d45544120202020000c4950",
        "1,000010059B,0,19009125,F,1692711038952381153,META,,801100,5,,stock_locate=6514;tracking_number=0;\
         time_of_day_ns=34238952381153;order_id=9752743;side=B;mpid=UBSS;\
         body=46197200001f23e0981ae1000000000094d0a742000000054d45544120202020000c394c55425353",
    ];
    assert_eq!([rows[0], rows[1], rows[9]], wanted);
}

/// Every message of a capture has its type and its body, and nothing else.
fn assert_plain(file: &Path) -> usize {
    let mut source = FileSource::open(file.to_str().expect("UTF-8")).expect("opens");
    let (mut decoder, mut out, mut wanted) = (Decoder::auto(RowFormat::Csv), Vec::new(), Vec::new());
    while let Some(packet) = source.next().expect("reads") {
        decoder.captured(packet.capture_ns);
        decoder.frame(packet.index, packet.data, packet.link, &mut out);
        let view = udp(packet.data, packet.link).expect("UDP");
        wanted.extend(moldudp64::parse(view.payload).expect("a segment").messages().map(plain_row));
    }
    let text = String::from_utf8(out).expect("ASCII");
    let found: Vec<&str> = text.lines().map(|row| row.splitn(5, ',').nth(4).expect("a type")).collect();
    assert_eq!(found, wanted, "{}", file.display());
    found.len()
}

#[test]
fn messages_of_other_exchanges_stay_as_they_are() {
    let Some(data) = support::data() else { return };
    let mut messages = 0;
    for feed in ["asx-itch", "japannext-itch"] {
        for entry in std::fs::read_dir(data.join("framings").join(feed)).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.extension().is_some_and(|extension| extension == "pcap") {
                messages += assert_plain(&path);
            }
        }
    }
    assert!(messages > 1_000, "{messages}");
}

/// Nasdaq's options markets have an `A` of the same length, with numbers where the symbol would be.
#[test]
fn one_message_that_does_not_fit_decides_against_the_whole_session() {
    let foreign = message(b'A', 7, &[&[0; 13], &number(300), &number(5), &number(1_773_500)]);
    let order_deleted = message(b'D', 7, &[&order(11)]);
    let fitting = message(b'N', 7, &[b"AAPL    ", b"B"]);
    assert_eq!(foreign.len(), 36);
    let frames = [
        frame(b"OPTIONS   ", 1, &[fitting.clone(), foreign.clone()]),
        frame(b"OPTIONS   ", 3, &[order_deleted.clone(), fitting.clone()]),
    ];
    let found = rows(&frames, RowFormat::Csv);
    for (row, body) in found.iter().zip([&fitting, &foreign, &order_deleted, &fitting]) {
        assert!(row.ends_with(&format!(",{}", plain_row(body))), "{row}");
    }
    // Another session is judged by its own messages; there, one damaged message changes nothing for the others.
    let frames = [
        frame(b"000010059B", 1, std::slice::from_ref(&fitting)),
        frame(b"000010059B", 2, &[foreign.clone(), order_deleted]),
    ];
    let found = rows(&frames, RowFormat::Csv);
    assert!(found[0].contains("interest_flag=B") && found[2].contains(",AAPL,"), "{found:?}");
    assert!(found[1].ends_with(&plain_row(&foreign)), "{found:?}");
}

/// Numbers alone say little: without a fitting time of day such a session stays undecided until a symbol comes.
#[test]
fn numbers_alone_need_the_time_of_the_capture() {
    let deleted = message(b'D', 7, &[&order(11)]);
    let added = message(b'A', 7, &[&order(12), b"B", &number(300), b"AAPL    ", &number(1_773_500)]);
    let frames = [
        frame(b"000010059B", 1, std::slice::from_ref(&deleted)),
        frame(b"000010059B", 2, &[added]),
        frame(b"000010059B", 3, std::slice::from_ref(&deleted)),
    ];
    let found = |capture_ns: i64| {
        let (mut decoder, mut out) = (Decoder::auto(RowFormat::Csv), Vec::new());
        for frame in &frames {
            decoder.captured(capture_ns);
            decoder.frame(0, frame, LinkType::Ethernet, &mut out);
        }
        let text = String::from_utf8(out).expect("ASCII");
        text.lines().map(|row| (row.contains("order_id="), row.contains("1692711000"))).collect::<Vec<_>>()
    };
    assert_eq!(found(CAPTURE_NS), [(true, true); 3]);
    for elsewhere in [0, CAPTURE_NS + 7_200_000_000_000] {
        assert_eq!(found(elsewhere), [(false, false), (true, false), (true, false)]);
    }
}

/// Several exchanges begin their day with the same system event. It is decoded, and decides nothing.
#[test]
fn a_system_event_decides_nothing() {
    let mut event = message(b'S', 0, &[b"O"]);
    event[3..5].fill(0);
    let foreign = message(b'R', 7, &[b"AAPL    "]);
    let frames = [&event, &foreign, &event].map(|body| frame(b"OPTIONS   ", 1, std::slice::from_ref(body)));
    let found = rows(&frames, RowFormat::Csv);
    assert!(found[0].contains("event_code=O") && found[1].ends_with(&plain_row(&foreign)), "{found:?}");
    assert!(found[2].ends_with(&plain_row(&event)), "{found:?}");
}

#[test]
fn rows_are_written_without_allocation() {
    let bodies: Vec<Vec<u8>> = every_type().into_iter().map(|(body, ..)| body).collect();
    // A type byte that is not printable is escaped.
    for frame in [frame(b"000010059B", 1, &bodies), frame(b"FOREIGN   ", 1, &[vec![0x15; 40], vec![b'A'; 9]])] {
        let (mut decoder, mut out) = (Decoder::auto(RowFormat::Csv), Vec::with_capacity(1 << 16));
        let mut before = 0;
        for _ in 0..2 {
            out.clear();
            before = allocations();
            decoder.captured(CAPTURE_NS);
            decoder.frame(0, &frame, LinkType::Ethernet, &mut out);
        }
        assert_eq!(allocations(), before);
    }
}

proptest! {
    /// Bytes of any kind, and messages of every type with one byte changed: all give a row that ends with the body.
    #[test]
    fn any_bytes_give_rows(
        any_bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..60), 0..5),
        changes in prop::collection::vec((0..23usize, any::<prop::sample::Index>(), any::<u8>()), 0..20),
        capture_ns in any::<i64>(),
    ) {
        let types = every_type();
        let changed = changes.into_iter().map(|(kind, at, byte)| {
            let mut body = types[kind].0.clone();
            let at = at.index(body.len());
            body[at] = byte;
            body
        });
        // The first message decides for TotalView-ITCH in one session, and is missing in the other.
        let bodies: Vec<Vec<u8>> = [types[0].0.clone()].into_iter().chain(any_bodies).chain(changed).collect();
        for format in [RowFormat::Csv, RowFormat::Jsonl] {
            let (mut decoder, mut out) = (Decoder::new(Protocol::MoldUdp64, format), Vec::new());
            decoder.captured(capture_ns);
            decoder.frame(0, &frame(b"DECIDED   ", 1, &bodies[..1]), LinkType::Ethernet, &mut out);
            decoder.frame(1, &frame(b"DECIDED   ", 2, &bodies[1..]), LinkType::Ethernet, &mut out);
            decoder.frame(2, &frame(b"OPEN      ", u64::MAX, &bodies[1..]), LinkType::Ethernet, &mut out);
            let text = String::from_utf8(out).expect("UTF-8");
            prop_assert!(text.is_ascii());
            prop_assert_eq!(text.lines().count(), 2 * bodies.len() - 1);
            for (row, body) in text.lines().zip(bodies.iter().chain(&bodies[1..])) {
                let row = row.trim_end_matches(['"', '}']);
                prop_assert!(row.ends_with(&format!("body={}", hexadecimal(body))), "{}", row);
            }
        }
    }
}
