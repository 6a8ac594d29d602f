//! Schemas that users write: fixed layouts, versions, and mistakes.

use std::fs;
use std::io::Write;

use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::*;
use crate::support;

const HEADER: &str = r#"<composite name="messageHeader"><type name="blockLength" primitiveType="uint16"/>
    <type name="templateId" primitiveType="uint16"/><type name="schemaId" primitiveType="uint16"/>
    <type name="version" primitiveType="uint16"/></composite>
    <composite name="groupSizeEncoding"><type name="blockLength" primitiveType="uint16"/>
    <type name="numInGroup" primitiveType="uint16"/></composite>"#;
/// Its records are single messages, without bytes before the header.
const KEY: &str = "moldudp64/DAY/r0";

/// A schema with the id 7. Its `types` begin in line 6, and its `messages` in line 7.
pub fn schema(version: u16, types: &str, messages: &str) -> String {
    format!(
        "<sbe:messageSchema id=\"7\" version=\"{version}\"><types>{HEADER}\n{types}</types>\n{messages}</sbe:messageSchema>"
    )
}

pub fn message(template: u16, version: u16, block: &[u8], tail: &[u8]) -> Vec<u8> {
    [&[block.len() as u16, template, 7, version].map(u16::to_le_bytes).concat(), block, tail].concat()
}

fn read(texts: &[String]) -> Result<Decoder, String> {
    let mut schemas = Schemas::default();
    for text in texts {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, text).expect("written");
        schemas.add_file(file.path()).map_err(|error| error.to_string())?;
    }
    Ok(Decoder::new(schemas))
}

fn fields(decoder: &mut Decoder, body: &[u8]) -> Json {
    decoded(decoder, KEY, body).remove(0).1
}

#[test]
fn the_example_of_a_fixed_layout_reads_real_packets_of_cboe() {
    let Some(data) = support::data() else { return };
    let schema = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/schemas/cboe-cfe-pitch.xml");
    let first = |file: &str, table: &str| {
        let file =
            format!("framings/cboe-cfe-pitch/v1_1_6-{file}.pcap --protocol cboe-pitch --schema {schema} --partial");
        let (csv, _) = run(&data, 0, &format!("store query {file} --table {table}"));
        csv.lines().nth(1).expect("a row").splitn(10, ',').last().expect("fields").to_string()
    };
    assert_eq!(first("AddOrderShort", "add_order"), "987625000,153037166714629361,buy,1,0002aV,14.8000");
    assert_eq!(first("ModifyOrderShort", "modify_order"), "82625000,152936011645267795,35,16.4500");
    // The packet was captured in this second: 16:45:09 in Chicago.
    assert_eq!(first("Time", "time"), "60309,1556747109");
    assert_eq!(first("TradingStatus", "trading_status"), "830320000,0003Gc,Q");
}

#[test]
fn each_message_is_read_with_the_nearest_version() {
    let order = |fields: &str| format!(r#"<message id="1" name="Order">{fields}</message>"#);
    let gone = r#"<message id="2" name="Gone"><field name="a" type="uint8"/></message>"#;
    let three = schema(
        3,
        "",
        &(order(r#"<field name="a" type="uint8"/><field name="b" type="uint8" sinceVersion="2"/>"#) + gone),
    );
    let seven = schema(
        7,
        "",
        &order(r#"<field name="b" type="uint8"/><field name="a" type="uint32"/><field name="c" type="char"/>"#),
    );
    let mut decoder = read(&[seven, three]).expect("schemas");
    let block = [1, 2, 0, 0, 0, b'x', 9];
    for (version, want) in [
        (1, json!({"a": 1, "b": null, "c": null})),
        (3, json!({"a": 1, "b": 2, "c": null})),
        (4, json!({"a": 2, "b": 1, "c": "x"})),
        (9, json!({"a": 2, "b": 1, "c": "x"})),
    ] {
        assert_eq!(fields(&mut decoder, &message(1, version, &block, &[])), want, "version {version}");
    }
    assert_eq!(fields(&mut decoder, &message(2, 9, &[5], &[])), json!({"a": 5}));
    assert_eq!(fields(&mut decoder, &message(1, 7, &block[..3], &[]))["reason"], "bad_message");
    assert_eq!(fields(&mut decoder, &message(3, 7, &block, &[]))["reason"], "unknown_type");
}

fn rich() -> String {
    let types = r#"<composite name="Data"><type name="length" primitiveType="uint8"/>
        <type name="varData" primitiveType="uint8" length="0"/></composite>
        <composite name="Free"><type name="mantissa" primitiveType="int32"/><type name="exponent" primitiveType="int8"/></composite>
        <enum name="Code" encodingType="char"><validValue name="Blank"> </validValue><validValue name="And">&amp;</validValue></enum>"#;
    let messages = r#"<message id="1" name="other"><field name="date" type="uint64"/><field name="_x" type="double"/>
        <field name="price" type="Free"/><field name="code" type="Code"/><field name="Code" type="Code"/>
        <group name="outer"><group name="inner"><field name="n" type="int8"/></group><data name="data" type="Data"/></group></message>
        <message id="2" name="empty"><group name="outer"><group name="inner"/></group></message>"#;
    schema(0, types, messages)
}

#[test]
fn nested_groups_and_odd_names_have_their_columns() {
    let block = [&u64::MAX.to_le_bytes()[..], &1.5f64.to_le_bytes(), &[7, 0, 0, 0, 0xfe], b" ?"].concat();
    let tail = [0, 0, 1, 0, 2, 0, 2, 0, 0xff, 9, 3, 9, 2, 0xab, 0xcd];
    let want = json!({
        "date_": u64::MAX, "x_x": 1.5, "price": {"mantissa": 7, "exponent": -2}, "code": "Blank", "Code_2": "?",
        "outer": [{"inner": [{"n": -1}, {"n": 3}], "data": [0xab, 0xcd]}],
    });
    let mut decoder = read(&[rich()]).expect("a schema");
    assert_eq!(decoded(&mut decoder, KEY, &message(1, 0, &block, &tail)), [("other_".into(), want)]);
    assert_eq!(fields(&mut decoder, &message(1, 0, &block, &tail[..14]))["reason"], "bad_message");
    // 65,535 entries without a byte.
    assert_eq!(fields(&mut decoder, &message(2, 0, &[], &[0, 0, 1, 0, 0, 0, 255, 255]))["reason"], "bad_message");
}

#[test]
fn a_bad_schema_is_refused_with_its_line_and_its_cause() {
    let with_type = |types: &str| schema(0, types, r#"<message id="1" name="m"><field name="f" type="T"/></message>"#);
    let with_fields = |fields: &str| schema(0, "", &format!(r#"<message id="1" name="m">{fields}</message>"#));
    let refs = |level: usize| format!("<ref name=\"r\" type=\"T{}\"/>", level + 1).repeat(10);
    let bomb: String =
        (0..7).map(|level| format!("<composite name=\"T{level}\">{}</composite>", refs(level))).collect();
    let bomb = bomb.replace("\"T0\"", "\"T\"") + r#"<type name="T7" primitiveType="char" length="0"/>"#;
    for (text, want) in [
        ("".into(), "line 1: this is not XML"),
        ("<html>\n</html>".into(), "line 1: an SBE schema begins with <messageSchema>"),
        (with_type("").replace("</types>", "</typ>"), "line 6: ill-formed XML: expected `</types>`"),
        (with_type("").replace("</sbe:messageSchema>", ""), "line 1: the file ends inside <messageSchema>"),
        (with_type(""), "line 7: the schema has no type T"),
        (with_type(r#"<type name="T" primitiveType="u8"/>"#), "line 6: u8 is not a primitive type"),
        (with_type(r#"<type name="T" primitiveType="char" length="70000"/>"#), "line 6: length=\"70000\" must be"),
        (
            with_type(r#"<enum name="T" encodingType="uint8"><validValue name="a">256</validValue></enum>"#),
            "line 6: \"256\" is not",
        ),
        (with_type(r#"<composite name="T"><ref name="r" type="T"/></composite>"#), "line 6: more than 8 composites"),
        (with_type(&bomb), "line 6: the schema has more than 100000 fields"),
        (with_type(r#"<xi:include href="types.xml"/>"#), "line 6: <include> is not read"),
        (
            with_fields(&format!("{}{}", "<group name=\"g\">".repeat(9), "</group>".repeat(9))),
            "line 7: more than 8 groups",
        ),
        (with_fields(&"<a>".repeat(100_000)), "line 7: more than 32 elements"),
        (with_fields(&r#"<field name="f" type="char"/>"#.repeat(1_001)), "line 7: a <message> has at most 1000 fields"),
        (with_fields(r#"<field type="char"/>"#), "line 7: <field> needs the attribute name"),
        (with_fields("</message>\n<message id=\"1\" name=\"n\">"), "line 8: the message in line 7 has the id 1 too"),
        (with_fields(&" ".repeat(16 << 20)), "is longer than 16777216 bytes"),
    ] {
        let error = read(&[text]).err().unwrap_or_else(|| panic!("accepted: {want}"));
        assert!(error.starts_with("schema /") && error.contains(want), "{error}, not {want}");
    }
    let twice = read(&[with_fields(""), with_fields(" ")]).err().expect("refused");
    assert!(twice.contains("another schema has id 7 and version 0"), "{twice}");
}

#[test]
fn a_schema_is_read_as_editors_save_it() {
    let text = schema(0, "", r#"<message id="1" name="m" description="caf~"><field name="f" type="uint8"/></message>"#);
    let latin_1: Vec<u8> = text.bytes().map(|byte| if byte == b'~' { 0xe9 } else { byte }).collect();
    for bytes in
        [format!("\u{feff}{text}").into(), text.replace('\n', "\r\n").into(), text.replace('"', "'").into(), latin_1]
    {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, bytes).expect("written");
        assert_eq!(fields(&mut decoder_of(&[file.path().into()]), &message(1, 0, &[5], &[])), json!({"f": 5}));
    }
}

#[test]
fn a_packet_gives_all_its_messages_and_its_unread_bytes() {
    let mut decoder = read(&[schema(0, "", r#"<message id="1" name="m"><field name="f" type="uint8"/></message>"#)])
        .expect("a schema");
    let mut all = |key: &str, body: &[u8]| -> Json {
        decoded(&mut decoder, key, body)
            .into_iter()
            .map(|(_, fields)| fields.get("f").unwrap_or(&fields["body"]).clone())
            .collect()
    };
    let (one, two) = (message(1, 0, &[1], &[]), message(1, 0, &[2], &[]));
    let packet = [&[11, 0], &one[..], &[11, 0], &two].concat();
    assert_eq!(all("cme-mdp3/r0", &[&packet[..], &[0, 0, 0]].concat()), json!([1, 2]));
    assert_eq!(all("cme-mdp3/r0", &[&packet[..], &[9, 0, 1]].concat()), json!([1, 2, [9, 0, 1]]));
    assert_eq!(all("optiq/1/1/r0", &lz4_flex::block::compress(&packet.repeat(3))), json!([1, 2, 1, 2, 1, 2]));
    // These packets have no lengths of their messages.
    assert_eq!(all("deribit/1/r0", &[&one[..], &two, &[5]].concat()), json!([1, 2, [5]]));

    let header = r#"<composite name="messageHeader"><type name="size" primitiveType="uint16"/><type name="templateId" primitiveType="uint16"/></composite>"#;
    let fixed = format!(
        r#"<messageSchema><types>{header}</types><message id="30" name="m"><field name="f" type="uint8"/></message></messageSchema>"#
    );
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
    zlib.write_all(&[5, 0, 30, 0, 1, 5, 0, 30, 0, 2]).expect("memory");
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("fixed.xml"), fixed).expect("written");
    let records = [(8, 0, zlib.finish().expect("memory")), (9, 0, Vec::new()), (10, 0, vec![5, 0, 30, 0, 3])];
    add_segment(&folder.path().join("store"), "hkex-omd/r0", records);
    let found = rows(folder.path(), 0, "store --schema fixed.xml --table m");
    assert_eq!((numbers(&found, "_sequence"), numbers(&found, "f")), (vec![8, 9, 10], vec![1, 2, 3]));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(31), ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_give_a_row(
        template in 0..3u16,
        block in prop::collection::vec(any::<u8>(), 20..26),
        tail in prop::collection::vec(prop_oneof![3 => 0..3u8, 1 => any::<u8>()], 0..60),
        kind in prop::sample::select(&b"TQA8aRSFPV"[..]),
    ) {
        let mut decoder = read(&[rich()]).expect("a schema");
        let body = message(template, 0, &block, &tail);
        let rows = decoded(&mut decoder, KEY, &body);
        prop_assert!(rows.len() == 1 && rows[0].1.to_string().len() <= 200 + 40 * body.len());
        for key in [IEX, KEY, "cme-mdp3/r0", "optiq/1/1/r0", "hkex-omd/r0", "deribit/1/r0", "unknown"] {
            prop_assert!(!decoded(&mut decoder, key, &[&[kind], &block[..], &tail].concat()).is_empty());
        }
    }

    #[test]
    fn no_change_of_a_schema_stops_its_reader(at in any::<prop::sample::Index>(), cut in 0..12usize, new in "[<>/\"= 0-9a-z&;-]{0,4}") {
        let mut text = rich();
        let at = at.index(text.len() - cut);
        text.replace_range(at..at + cut, &new);
        match read(&[text]) {
            Ok(mut decoder) => prop_assert_eq!(decoded(&mut decoder, KEY, &message(1, 0, &[1; 23], &[0; 8])).len(), 1),
            Err(error) => prop_assert!(error.contains(": line "), "{}", error),
        }
    }
}
