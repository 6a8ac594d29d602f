//! The feed commands on ordinary input that is easy to misread: no feed, two copies, files out of order, cut files.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::Signal::{SIGINT, SIGTERM};
use serde_json::{Value, json};
use sluice::internal::feed::gap::{GapScanner, GapSettings};
use sluice::internal::wire::framing::iextp;
use sluice::internal::wire::packet::LinkType;
use sluice::internal::wire::pcap::PcapWriter;

use crate::support::command::command_in;
use crate::support::feed::Publisher;
use crate::support::frames::Udp;
use crate::support::{self, Process};

const START_NS: i64 = 1_790_000_000_000_000_000;

fn command(args: &[&str]) -> Command {
    command_in(Path::new("."), &[&["feed"], args].concat())
}

fn feed(args: &[&str]) -> Output {
    Process::run(&mut command(args))
}

fn code(output: &Output) -> i32 {
    output.status.code().expect("no signal")
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The JSON report of `feed gaps`.
fn gaps(files: &[&str]) -> (i32, Value, String) {
    let output = feed(&[&["gaps", "--json"], files].concat());
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    (code(&output), report, errors(&output))
}

fn reported(name: &str) -> Option<String> {
    Some(support::data()?.join("reported/captures").join(name).display().to_string())
}

/// One message of an IEX-TP session, as a frame to `239.0.0.GROUP:10378`.
fn frame(group: u8, session: u32, sequence: u64) -> Vec<u8> {
    let mut block = Vec::new();
    iextp::write_message(b"SO\0\0\0\0\0\0\0\0", &mut block);
    let header = iextp::Header {
        version: iextp::VERSION,
        protocol_id: iextp::DEEP_1_0,
        channel: 1,
        session,
        payload_length: block.len() as u16,
        count: 1,
        offset: (sequence - 1) * block.len() as u64,
        first: sequence,
        send_ns: START_NS + sequence as i64,
        ..Default::default()
    };
    Udp::to([239, 0, 0, group].into(), 10_378, &[&header.encode()[..], &block].concat()).frame()
}

/// A capture of the frames, 1 ms apart from `start_ns` on.
fn write(path: &Path, start_ns: i64, frames: &[Vec<u8>]) -> String {
    let file = std::io::BufWriter::new(std::fs::File::create(path).expect("a file"));
    let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
    for (at, frame) in frames.iter().enumerate() {
        writer.packet(start_ns + at as i64 * 1_000_000, frame.len() as u32, frame).expect("written");
    }
    writer.finish().expect("flushed");
    path.display().to_string()
}

#[test]
fn moldudp64_is_recognised_and_a_wrong_flag_is_named() {
    let Some(file) = reported("moldudp64.pcap") else { return };
    let (exit, report, _) = gaps(&[&file]);
    let stream = &report["streams"][0];
    assert_eq!((exit, &stream["protocol"], &stream["gaps"]), (1, &json!("moldudp64"), &json!([[101, 102]])));
    let rows = String::from_utf8(feed(&["decode", &file]).stdout).expect("ASCII");
    assert_eq!(rows.lines().count(), 1 + 398);
    assert_eq!(code(&feed(&["replay", &file])), 0);

    let (exit, report, told) = gaps(&["--protocol", "iex-tp", &file]);
    let attempt = format!("sluice feed gaps --protocol moldudp64 {file}");
    assert_eq!((exit, &report["nothing_found"][0]["try"]), (6, &json!(attempt)), "{told}");
    assert!(told.contains("199 frames: 199 UDP to ") && told.contains(&attempt), "{told}");
    for verb in ["decode", "bench"] {
        let output = feed(&[verb, "--protocol", "iex-tp", &file]);
        assert_eq!(code(&output), 6);
        assert!(errors(&output).contains(&format!("sluice feed {verb} --protocol moldudp64")), "{}", errors(&output));
    }
    let output = feed(&["arbitrate", "--protocol", "iex-tp", &file, &file]);
    assert_eq!(code(&output), 6, "{}", errors(&output));
    let attempt = format!("sluice feed arbitrate --protocol moldudp64 {file} {file}\n");
    assert!(errors(&output).contains(&attempt), "{}", errors(&output));
}

#[test]
fn packets_without_a_feed_are_reported_by_count_and_kind() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("other.pcap");
    let arp = support::frames::ethernet([255; 6], &[], 0x0806, &[0; 28]);
    let tcp = support::frames::ipv4(6, [10, 0, 0, 1].into(), [10, 0, 0, 2].into(), &[], 0, &[0; 20]);
    let tcp = support::frames::ethernet([2; 6], &[], 0x0800, &tcp);
    let text = Udp::to([10, 0, 0, 7].into(), 514, b"<13> a line of a log, and no feed").frame();
    let cases = [
        (vec![], "no frame at all", "-i INTERFACE"),
        (vec![arp.clone(); 3], "3 frames: 3 ARP", "tcpdump"),
        (vec![tcp.clone(), tcp, arp], "3 frames: 2 TCP; 1 ARP", "feeds use UDP"),
        (vec![text; 4], "4 UDP to 10.0.0.7:514", "sluice does not know its protocol"),
    ];
    for (frames, holds, next) in cases {
        let file = write(&path, START_NS, &frames);
        for verb in ["gaps", "decode", "replay"] {
            let output = feed(&[verb, &file]);
            let told = errors(&output);
            assert_eq!(code(&output), 6, "{verb}: {told}");
            assert!(told.contains(holds) && told.contains(next) && told.contains("  try: "), "{verb}: {told}");
        }
    }
    std::fs::write(&path, b"").expect("written");
    for verb in ["gaps", "decode"] {
        let output = feed(&[verb, path.to_str().expect("UTF-8")]);
        assert_eq!(code(&output), 6, "{}", errors(&output));
        assert!(errors(&output).contains("the file is empty"), "{}", errors(&output));
    }
    // A feed in one of two files: the other one is mentioned, and all is judged.
    write(&path, START_NS, &vec![Udp::to([10, 0, 0, 7].into(), 514, b"a line of a log").frame(); 4]);
    let good = write(&folder.path().join("good.pcap"), START_NS, &[frame(1, 1, 1), frame(1, 1, 2)]);
    let (exit, report, told) = gaps(&[path.to_str().expect("UTF-8"), &good]);
    assert_eq!((exit, &report["streams"][0]["messages"]), (1, &json!(2)), "{told}");
    assert!(told.contains("other.pcap: no feed in its 4 frames"), "{told}");
}

#[test]
fn a_signal_leaves_the_report_of_what_was_read() {
    let Some(file) = reported("day.pcap") else { return };
    let day = std::fs::read(&file).expect("readable");
    for (signal, args) in [(SIGINT, &["gaps", "-"][..]), (SIGTERM, &["gaps", "-"]), (SIGINT, &["decode", "-"])] {
        let mut child = Process::start(command(args).stdin(Stdio::piped()));
        let mut stdin = child.input();
        // All but the last bytes: the packet that the signal cuts is no damage of the file.
        stdin.write_all(&day[..day.len() - 5]).expect("written");
        child.takes_signals();
        let output = child.stop(signal);
        drop(stdin);
        let (table, told) = (String::from_utf8_lossy(&output.stdout).into_owned(), errors(&output));
        assert_eq!(code(&output), if args[0] == "gaps" { 1 } else { 3 }, "{told}");
        assert!(told.contains("interrupted") && !told.contains("damage"), "{told}");
        match args[0] {
            "gaps" => assert!(table.contains("lost 101–102"), "{table}"),
            _ => assert!(table.lines().count() > 390, "{table}"),
        }
    }
}

#[test]
fn a_bad_last_file_leaves_the_report_of_the_others() {
    let Some(file) = reported("day.pcap") else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let cut = folder.path().join("cut.pcap");
    std::fs::write(&cut, &std::fs::read(&file).expect("readable")[..20_000]).expect("written");
    let cut = cut.to_str().expect("UTF-8");
    let (exit, report, told) = gaps(&[&file, "nowhere.pcap", "/proc/version"]);
    assert_eq!((exit, &report["streams"][0]["gaps"]), (1, &json!([[101, 102]])), "{told}");
    assert_eq!(report["unread"].as_array().map(Vec::len), Some(2), "{report}");
    assert!(told.contains("nowhere.pcap") && told.contains("/proc/version"), "{told}");
    let (exit, report, _) = gaps(&[cut]);
    assert_eq!((exit, report["damage"].as_array().map(Vec::len)), (1, Some(1)));
    assert!(report["streams"][0]["messages"].as_u64() > Some(200), "{report}");
    // With not one readable file there is nothing to report.
    assert_eq!(code(&feed(&["gaps", "nowhere.pcap", "nor-here.pcap"])), 4);
}

#[test]
fn each_copy_in_one_file_is_judged_by_itself() {
    let Some(file) = reported("two-sides.pcap") else { return };
    let (exit, report, _) = gaps(&[&file]);
    let found = report["streams"].as_array().expect("a list").iter();
    let lost: Vec<&Value> = found.map(|stream| &stream["gaps"]).collect();
    // Both copies have the same addresses; only the time at which they came tells them apart.
    let (a, b) = (json!([[101, 102], [301, 302]]), json!([[201, 202], [301, 302]]));
    assert_eq!((exit, lost), (1, vec![&a, &b]), "{report}");
    assert_eq!(report["copies"][0]["gaps_on_all"], json!([[0, [[301, 302]]]]), "{report}");
    let table = String::from_utf8(feed(&["gaps", &file]).stdout).expect("UTF-8");
    assert!(table.contains("the input has 2 copies"), "{table}");
    // The same file merges without being cut in two first.
    let output = feed(&["arbitrate", "--json", &file]);
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let stream = &report["streams"][0];
    assert_eq!((code(&output), &stream["unique"], &stream["gap"]), (0, &json!(398), &json!(2)), "{report}");
    let lost: Vec<&Value> = stream["sides"].as_array().expect("a list").iter().map(|side| &side["gaps"]).collect();
    assert_eq!(lost, [&a, &b]);
}

/// Captures with both sides, and beside them what each side lost.
#[test]
fn the_losses_of_other_exchanges_match_the_expected_ones() {
    let Some(data) = support::data() else { return };
    for exchange in ["iex-deepplus", "asx-itch", "japannext-itch"] {
        let file = data.join("framings").join(exchange).join("made-ab.pcap").display().to_string();
        let truth = std::fs::read_to_string(format!("{file}.json")).expect("a truth");
        let truth: Value = serde_json::from_str(&truth).expect("JSON");
        let (_, report, _) = gaps(&[&file]);
        let found = report["streams"].as_array().expect("a list").iter();
        let found: Vec<(Value, Value)> = found.map(|side| (side["copy"].clone(), side["gaps"].clone())).collect();
        let wanted = truth["sides"].as_array().expect("a list").iter();
        let wanted: Vec<(Value, Value)> = wanted.map(|side| (side["side"].clone(), side["gaps"].clone())).collect();
        assert_eq!(found, wanted, "{exchange}");
        assert_eq!(report["copies"][0]["gaps_on_all"][0][1], truth["streams"][0]["lost"], "{exchange}");
        let output = feed(&["arbitrate", "--json", &file]);
        let merged: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(merged["streams"][0]["gaps"], truth["streams"][0]["lost"], "{exchange}");
    }
}

#[test]
fn a_third_copy_a_moved_publisher_and_one_group_on_two_networks() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("copies.pcap");
    // Three groups; group G lacks message 10 × G, and all lack 50.
    let frames: Vec<Vec<u8>> = (1..=100u64)
        .flat_map(|sequence| (1..=3u8).map(move |group| (group, sequence)))
        .filter(|(group, sequence)| *sequence != 50 && *sequence != 10 * u64::from(*group))
        .map(|(group, sequence)| frame(group, 1, sequence))
        .collect();
    let (_, report, _) = gaps(&[&write(&path, START_NS, &frames)]);
    let lost: Vec<&Value> =
        report["streams"].as_array().expect("a list").iter().map(|stream| &stream["gaps"]).collect();
    let wanted = [json!([[10, 10], [50, 50]]), json!([[20, 20], [50, 50]]), json!([[30, 30], [50, 50]])];
    assert_eq!(lost, wanted.iter().collect::<Vec<_>>());
    assert_eq!(report["copies"][0]["gaps_on_all"], json!([[0, [[50, 50]]]]));

    // The publisher moves to another group in mid-session: one copy, without a loss.
    let frames: Vec<Vec<u8>> = (1..=100).map(|sequence| frame(1 + (sequence / 60) as u8, 1, sequence)).collect();
    let (_, report, _) = gaps(&[&write(&path, START_NS, &frames)]);
    assert_eq!((&report["copies"], &report["streams"][0]["gaps"]), (&Value::Null, &json!([])), "{report}");
    assert_eq!(report["streams"][0]["messages"], 100);

    // The same group and port, told apart by the VLAN.
    let tagged = |sequence: u64, vlan: u16| {
        let mut tagged = frame(1, 1, sequence);
        tagged.splice(12..12, [0x81, 0x00, 0, vlan as u8]);
        tagged
    };
    let frames: Vec<Vec<u8>> =
        (1..=100).flat_map(|s| [(s != 7).then(|| tagged(s, 10)), Some(tagged(s, 20))]).flatten().collect();
    let (_, report, _) = gaps(&[&write(&path, START_NS, &frames)]);
    assert_eq!(report["streams"][0]["gaps"], json!([[7, 7]]), "{report}");
    assert_eq!(report["copies"][0]["copies"], json!(["239.0.0.1:10378, VLAN 10", "239.0.0.1:10378, VLAN 20"]));
}

#[test]
fn files_are_read_in_the_order_of_their_first_timestamps() {
    let Some(data) = support::data() else { return };
    let folder = data.join("reported/captures/rotated");
    let name = |number: usize| {
        let name = if number == 0 { "feed.pcap".to_string() } else { format!("feed.pcap{number}") };
        folder.join(name).display().to_string()
    };
    let right: Vec<String> = (0..12).map(name).collect();
    let mut shell = right.clone();
    shell.sort();
    let strings = |files: &[String]| files.iter().map(String::as_str).collect::<Vec<_>>().join("\n");
    let (shell_text, right_text) = (strings(&shell), strings(&right));
    let (exit, report, told) = gaps(&shell_text.lines().collect::<Vec<_>>());
    assert_eq!((exit, &report["streams"][0]["reordered"], &report["read_order"]), (1, &json!(0), &json!(right)));
    assert_eq!(told, "");
    let (_, in_order, told) = gaps(&right_text.lines().collect::<Vec<_>>());
    assert_eq!((&in_order["streams"], &in_order["read_order"]), (&report["streams"], &Value::Null));
    assert_eq!(told, "");
}

#[test]
fn ties_overlaps_and_empty_files() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = |name: &str, start_ms: i64, sequences: &[u64]| {
        let frames: Vec<Vec<u8>> = sequences.iter().map(|sequence| frame(1, 1, *sequence)).collect();
        write(&folder.path().join(name), START_NS + start_ms * 1_000_000, &frames)
    };
    let empty = file("empty", 0, &[]);
    // Queues of one interface, each in a file of its own: 1 ms apart, in turns.
    let odd: Vec<u64> = (1..100).step_by(2).collect();
    let even: Vec<u64> = (2..=100).step_by(2).collect();
    let spread = |name: &str, sequences: &[u64]| {
        let path = folder.path().join(name);
        let out = std::fs::File::create(&path).expect("a file");
        let mut writer = PcapWriter::new(out, LinkType::Ethernet).expect("a header");
        for sequence in sequences {
            let frame = frame(1, 1, *sequence);
            writer.packet(START_NS + *sequence as i64 * 1_000, frame.len() as u32, &frame).expect("written");
        }
        path.display().to_string()
    };
    let (odd, even) = (spread("odd", &odd), spread("even", &even));
    let (exit, report, told) = gaps(&[&even, &empty, &odd]);
    let stream = &report["streams"][0];
    assert_eq!((exit, &stream["gaps"], &stream["reordered"]), (1, &json!([]), &json!(0)), "{report} {told}");
    // Equal first timestamps: the order given.
    let (one, two) = (file("one", 0, &[1]), file("two", 0, &[2]));
    let (_, report, _) = gaps(&[&one, &two]);
    assert_eq!((&report["read_order"], &report["streams"][0]["reordered"]), (&Value::Null, &json!(0)));
    // Standard input takes its place too.
    let first = std::fs::File::open(file("first", -9, &[1])).expect("a file");
    let later = file("later", 5, &[2]);
    let output = Process::run(command(&["gaps", "--json", &later, "-"]).stdin(first));
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(report["read_order"], json!(["-", later]), "{report}");
    assert_eq!(report["streams"][0]["reordered"], 0);
}

#[test]
fn streams_that_are_left_out_make_the_result_incomplete() {
    let folder = tempfile::tempdir().expect("a folder");
    const STREAMS: u32 = 70;
    let frames: Vec<Vec<u8>> = (1..=3).flat_map(|at| (0..STREAMS).map(move |session| frame(1, session, at))).collect();
    let file = write(&folder.path().join("many.pcap"), START_NS, &frames);
    let output = feed(&["arbitrate", "--json", &file, &file]);
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    if report["streams"].as_array().map(Vec::len) == Some(STREAMS as usize) {
        assert_eq!(code(&output), 0, "{}", errors(&output));
    } else {
        assert_eq!(code(&output), 3, "{}", errors(&output));
        assert!(errors(&output).contains("left out"), "{}", errors(&output));
    }
    let (exit, report, _) = gaps(&[&file]);
    assert_eq!((exit, report["streams"].as_array().map(Vec::len)), (1, Some(STREAMS as usize)));
}

#[test]
#[ignore = "slow"]
fn every_gap_is_counted_and_json_lists_all() {
    let folder = tempfile::tempdir().expect("a folder");
    const GAPS: u64 = 70_000;
    let frames: Vec<Vec<u8>> = (0..=GAPS).map(|at| frame(1, 1, 1 + 2 * at)).collect();
    let file = write(&folder.path().join("gaps.pcap"), START_NS, &frames);
    let (_, report, _) = gaps(&[&file]);
    let listed = report["streams"][0]["gaps"].as_array().expect("a list");
    assert_eq!((listed.len() as u64, &listed[0], &listed[69_999]), (GAPS, &json!([2, 2]), &json!([140_000, 140_000])));
    let table = String::from_utf8(feed(&["gaps", &file]).stdout).expect("UTF-8");
    assert!(table.contains("lost 2, 4, 6, 8, 10 and 69995 more ranges (--json lists all)"), "{table}");
    let row: Vec<&str> =
        table.lines().find(|line| line.starts_with("iex-tp")).expect("a row").split_whitespace().collect();
    assert_eq!((row[7], row[8]), ("70000", "70000"), "{table}");
}

#[test]
fn beyond_the_bound_the_number_of_gaps_stays_exact() {
    let settings = GapSettings { gaps_max: 4, ..GapSettings::default() };
    let mut scanner = GapScanner::new(settings);
    let mut publisher = Publisher::new(1);
    let mut late = None;
    for number in 0..=10 {
        scanner.on_segment(&publisher.packet(1).segment(), publisher.now_ns);
        // The last gap is filled again.
        late = (number == 9).then_some(publisher.packet(1)).or(late);
    }
    scanner.on_segment(&late.expect("a packet").segment(), publisher.now_ns);
    scanner.finish();
    let stream = &scanner.streams()[0];
    assert_eq!((stream.gap_count(), stream.lost(), stream.truncated), (9, 9, true));
    assert_eq!(stream.gaps.len(), 3);
}

#[test]
fn a_capture_cut_inside_its_headers_names_the_snap_length() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("cut.pcap");
    let file = std::io::BufWriter::new(std::fs::File::create(&path).expect("a file"));
    let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
    for sequence in 1..=20 {
        let frame = frame(1, 7, sequence);
        writer.packet(START_NS + sequence as i64, frame.len() as u32, &frame[..60]).expect("written");
    }
    writer.finish().expect("flushed");
    for verb in ["gaps", "decode", "arbitrate"] {
        let output = feed(&[verb, path.to_str().expect("UTF-8")]);
        let told = errors(&output);
        assert_eq!(code(&output), 6, "{verb}: {told}");
        assert!(told.contains("only the first 60 bytes") && told.contains("tcpdump -s 0"), "{verb}: {told}");
    }
}

#[test]
fn files_in_a_wrong_order_or_given_twice_are_reported() {
    let folder = tempfile::tempdir().expect("a folder");
    let frames: Vec<Vec<u8>> = (1..=40).map(|sequence| frame(1, 7, sequence)).collect();
    let [early, late] = ["early.pcap", "late.pcap"].map(|name| folder.path().join(name));
    let early = write(&early, START_NS, &frames[..20]);
    let late = write(&late, START_NS + 60_000_000_000, &frames[20..]);
    let (exit, report, told) = gaps(&[&early, &late, &early]);
    assert_eq!(
        (exit, &report["streams"][0]["messages"], &report["streams"][0]["duplicates"]),
        (1, &json!(40), &json!(0))
    );
    assert!(told.contains(&format!("{early}: given twice")), "{told}");
    let joined = folder.path().join("joined.pcap");
    let bytes = [std::fs::read(&late).expect("late"), std::fs::read(&early).expect("early")].concat();
    std::fs::write(&joined, bytes).expect("room");
    let (_, _, told) = gaps(&[joined.to_str().expect("UTF-8")]);
    assert!(told.contains("the time goes back once"), "{told}");
}

#[test]
fn replay_ends_like_the_other_commands() {
    let folder = tempfile::tempdir().expect("a folder");
    let empty = folder.path().join("empty.pcap");
    std::fs::write(&empty, b"").expect("room");
    let output = feed(&["replay", empty.to_str().expect("UTF-8")]);
    assert_eq!(code(&output), 6, "{}", errors(&output));
    assert_eq!(code(&feed(&["replay", "/nowhere.pcap"])), code(&feed(&["gaps", "/nowhere.pcap"])));
}
