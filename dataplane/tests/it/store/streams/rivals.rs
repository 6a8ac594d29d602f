//! An import or a repair never adds the same traffic a second time, whatever its clock or its description.

use std::collections::BTreeSet;

use super::*;

type Frames = Vec<(i64, Vec<u8>)>;

const TAI_NS: i64 = 37 * SECOND;
const MILLI: i64 = SECOND / 1_000;

/// A run of Cboe PITCH with 40 packets. Each fifth has three messages, and `content` is in all of them.
fn run_of(unit: u8, content: u8, begin_ns: i64, length_ns: i64) -> Frames {
    let mut next = 1_u32;
    let packet = |at: i64| {
        let (first, count) = (next, if at % 5 == 4 { 3 } else { 1 });
        next += u32::from(count);
        let messages = (first..next).flat_map(|number| [6, 0x20, content, unit, number as u8, 0]);
        let header = [8 + 6 * count, 0, count, unit].into_iter().chain(first.to_le_bytes());
        (begin_ns + at * length_ns / 40, frame(1, &Vec::from_iter(header.chain(messages))))
    };
    (0..40).map(packet).collect()
}

/// The messages of such a run.
const MESSAGES: u64 = 56;

fn later(frames: &Frames, by_ns: i64) -> Frames {
    frames.iter().map(|(at_ns, frame)| (at_ns + by_ns, frame.clone())).collect()
}

impl Folder {
    /// Writes `FILE.toml`, a description of that header with `more` keys.
    fn describe(&self, file: &str, name: &str, more: &str) {
        let header = "order = 'little'\nheader = 8\nsequence = 'u32@4'\ncount = 'u8@2'";
        std::fs::write(self.path(file), format!("[[protocol]]\nname = '{name}'\n{header}\n{more}\n")).unwrap();
    }

    fn messages(&self) -> u64 {
        self.runs().iter().map(|(_, messages)| messages).sum()
    }

    /// The command must leave out all of its input, and say so.
    #[track_caller]
    fn refuses(&self, what: &str, command: impl FnOnce() -> Output) {
        let before = self.runs();
        let output = command();
        let said = text(&output.stderr);
        assert!(output.status.code() == Some(3) && said.contains("into a new store"), "{what}: {said}");
        assert_eq!((self.runs(), self.gaps()), (before, Vec::new()), "{what}");
    }
}

#[test]
fn the_same_traffic_under_another_description_is_left_out() {
    let folder = Folder::new();
    folder.describe("first.toml", "own", "");
    folder.describe("messages.toml", "own", "messages = 'u8@0'");
    folder.describe("channel.toml", "own", "channel = ['u8@3']");
    folder.describe("renamed.toml", "quotes", "");
    let day = run_of(1, 1, 0, 10 * SECOND);
    folder.store_frames("arbitrate", "first.toml", day.clone());

    for (clock, by_ns) in [("the same", 0), ("another host's", 3 * MILLI), ("TAI", TAI_NS)] {
        folder.capture("again.pcap", later(&day, by_ns));
        for protocol in ["messages.toml", "channel.toml", "renamed.toml", "mitch"] {
            folder.refuses(&format!("{protocol}, {clock}"), || folder.store("arbitrate", protocol, ["again.pcap"; 2]));
        }
    }
}

#[test]
fn the_other_side_under_another_name_is_left_out() {
    let folder = Folder::new();
    folder.describe("first.toml", "own", "messages = 'u8@0'");
    folder.describe("renamed.toml", "quotes", "messages = 'u8@0'");
    let day = run_of(1, 1, 0, 10 * SECOND);
    folder.store_frames("arbitrate", "first.toml", day.clone());

    folder.capture("b.pcap", side_b(&day));
    folder.refuses("side B", || folder.store("arbitrate", "renamed.toml", ["b.pcap"; 2]));
}

#[test]
fn the_other_side_of_several_days_is_recognised_by_its_messages() {
    let day = |unit: u8, number: u8| run_of(unit, number, i64::from(number) * 86_400 * SECOND, 10 * SECOND);
    let on_group = |group: u8, frames: Frames| frames.into_iter().map(move |(ns, own)| (ns, frame(group, &own[42..])));

    for (stored, imported) in [(0..2, 0..2), (0..5, 0..5), (1..2, 0..2), (1..2, 0..4)] {
        let folder = Folder::new();
        let days = |unit| Vec::from_iter(imported.clone().flat_map(|number| day(unit, number)));
        folder.store_frames("arbitrate", "cboe-pitch", stored.clone().flat_map(|number| day(1, number)));

        folder.store_frames("arbitrate", "cboe-pitch", on_group(2, days(1)));
        let sent = imported.len() as u64 * MESSAGES;
        assert_eq!(folder.messages(), sent, "side B of {imported:?} after {stored:?}");

        folder.store_frames("arbitrate", "cboe-pitch", on_group(3, days(2)));
        assert_eq!(folder.messages(), 2 * sent, "another channel of {imported:?}");
    }
}

#[test]
fn a_channel_that_gets_another_number_is_not_stored_twice() {
    let folder = Folder::new();
    let session = |group: u8, name: &str, second: i64| {
        let packet = |number: u64| {
            let mut payload = mold::packet(number, 1, |number| mold::body(number + 1_000 * u64::from(group)));
            payload[..10].copy_from_slice(name.as_bytes());
            (second * SECOND + number as i64 * MILLI, frame(group, &payload))
        };
        Vec::from_iter((1..=40).map(packet))
    };
    // Their later sessions have different names, so both channels get the same number.
    let later = [session(1, "TUESDAY-01", 100), session(2, "TUESDAY-02", 101)].concat();
    folder.store_frames("arbitrate", "moldudp64", later.clone());

    // Their earlier sessions share a name, so one of them needs a new number.
    folder.capture("all.pcap", [session(1, "MONDAY-ALL", 0), session(2, "MONDAY-ALL", 1), later].concat());
    let output = folder.store("arbitrate", "moldudp64", ["all.pcap"; 2]);
    let said = text(&output.stderr);
    assert!(output.status.code() == Some(3) && said.contains("into a new store"), "{said}");
    assert_eq!(folder.messages(), 4 * 40);
}

#[test]
fn other_messages_at_the_time_of_a_stored_run_are_left_out() {
    let folder = Folder::new();
    folder.store_frames("arbitrate", "cboe-pitch", run_of(1, 1, 0, 10 * SECOND));
    folder.capture("other.pcap", run_of(1, 2, 3 * MILLI, 10 * SECOND));
    folder.refuses("other messages", || folder.store("arbitrate", "cboe-pitch", ["other.pcap"; 2]));
}

#[test]
fn a_run_of_files_ends_with_3_if_it_leaves_traffic_out() {
    let folder = Folder::new();
    folder.store_frames("arbitrate", "cboe-pitch", run_of(1, 1, 0, 10 * SECOND));
    folder.refuses("run", || folder.store("run", "mitch", ["part.pcap"; 2]));
}

#[test]
#[ignore = "slow"]
fn short_runs_in_tai_are_not_stored_twice() {
    for (runs, length_ns) in [(1, 5 * SECOND), (3, 60 * SECOND), (4, 60 * SECOND), (12, 2 * SECOND)] {
        let day = (0..runs).flat_map(|run| run_of(1, run, i64::from(run) * (length_ns + SECOND), length_ns)).collect();
        for by_ns in [TAI_NS, -TAI_NS] {
            let (folder, what) = (Folder::new(), format!("{runs} runs, {by_ns} ns"));
            folder.store_frames("arbitrate", "cboe-pitch", later(&day, 0));
            folder.capture("tai.pcap", later(&day, by_ns));
            folder.refuses(&what, || folder.store("arbitrate", "cboe-pitch", ["tai.pcap"; 2]));

            // A repair measures the offset of a few runs, and leaves out the others.
            let repair = folder.output("store repair s tai.pcap");
            assert_eq!(repair.status.code(), Some(1), "{what}: the day lacks its end mark");
            assert_eq!((folder.messages(), folder.gaps()), (u64::from(runs) * MESSAGES, Vec::new()), "{what}");
        }
    }
}

#[test]
fn other_traffic_of_the_same_group_and_time_is_stored() {
    let folder = Folder::new();
    folder.describe("own.toml", "own", "channel = ['u8@3']");
    folder.store_frames("arbitrate", "own.toml", run_of(1, 1, 0, 10 * SECOND));

    // Another channel, a restart by a clock that is behind, and other messages at the distance of TAI.
    for (unit, content, begin_ns) in [(2, 1, 7_000), (1, 2, 9_200 * MILLI), (1, 3, TAI_NS)] {
        folder.store_frames("arbitrate", "own.toml", run_of(unit, content, begin_ns, 10 * SECOND));
    }
    assert_eq!(folder.messages(), 4 * MESSAGES);
}

#[test]
fn equal_loops_at_the_distance_of_tai_are_stored_with_a_warning() {
    let folder = Folder::new();
    let loops = |seconds: std::ops::Range<i64>| seconds.flat_map(|second| run_of(1, 1, second * SECOND, SECOND / 2));
    folder.store_frames("arbitrate", "cboe-pitch", loops(0..38));
    let said = folder.store_frames("arbitrate", "cboe-pitch", loops(38..40));
    assert!(said.contains("has these loops twice"), "{said}");
    assert_eq!(folder.messages(), 40 * MESSAGES);
}

#[test]
fn a_repair_of_an_earlier_day_names_its_description_and_keeps_the_newest() {
    let folder = Folder::new();
    folder.describe("old.toml", "own", "");
    folder.describe("new.toml", "own", "messages = 'u8@0'");
    let day = |number: u8| run_of(1, number, i64::from(number) * 86_400 * SECOND, 10 * SECOND);
    let mut lossy = day(0);
    lossy.drain(20..23);
    folder.store_frames("arbitrate", "old.toml", lossy);
    folder.store_frames("arbitrate", "new.toml", day(1));

    folder.capture("first.pcap", day(0));
    let refused = folder.output("store repair s first.pcap --day 2026-01-05");
    assert!(refused.status.code() == Some(1) && text(&refused.stderr).contains("description"), "{refused:?}");
    assert_eq!(folder.messages(), 2 * MESSAGES - 3);
    let repaired = folder.output("store repair s first.pcap --day 2026-01-05 --protocol old.toml");
    assert!(text(&repaired.stdout).contains("3 messages stored"), "{repaired:?}");
    assert_eq!(folder.messages(), 2 * MESSAGES);

    // The old description would store each packet in its first message, and leave the others empty.
    folder.capture("third.pcap", day(2));
    folder.printed("feed arbitrate third.pcap --out s");
    let third = rows(&folder.printed("store query s --time 2026-01-07 --partial --format jsonl"));
    let is_whole = |row: &&Value| row["kind"] == "message" && row["body"].as_str().is_some_and(|hex| hex.len() == 12);
    assert_eq!(third.iter().filter(is_whole).count() as u64, MESSAGES);
}

#[test]
fn a_repair_gives_added_messages_the_stores_clock_also_below_a_second() {
    let folder = Folder::new();
    let day = run_of(1, 1, 0, 400 * SECOND);
    folder.store_frames("arbitrate", "cboe-pitch", day[20..].to_vec());
    folder.capture("other.pcap", later(&day, 900 * MILLI));
    assert_eq!(folder.output("store repair s other.pcap").status.code(), Some(1), "the day lacks its end mark");

    let stored = rows(&folder.printed("store query s --format jsonl"));
    let times = stored.iter().filter(|row| row["kind"] == "message").map(|row| row["capture_ns"].as_i64().unwrap());
    let sent = day.iter().map(|(at_ns, _)| START_NS + at_ns);
    assert_eq!(BTreeSet::from_iter(times), sent.collect());
}

/// The same datagrams on side B. Ethernet, IPv4 and UDP have 42 bytes of headers.
fn side_b(frames: &[(i64, Vec<u8>)]) -> Frames {
    frames.iter().map(|(at_ns, own)| (at_ns + 20_000, frame(2, &own[42..]))).collect()
}

#[test]
fn a_day_that_the_store_has_from_the_other_side_is_not_stored_twice() {
    let folder = Folder::new();
    let [monday, tuesday] =
        [0, 1].map(|number: u8| run_of(1, number, i64::from(number) * 86_400 * SECOND, 10 * SECOND));

    // Nothing shows yet that the two groups are one channel.
    folder.store_frames("arbitrate", "cboe-pitch", monday.clone());
    folder.store_frames("arbitrate", "cboe-pitch", side_b(&tuesday));

    for (what, frames) in [("Tuesday from side A", tuesday), ("Monday from side B", side_b(&monday))] {
        folder.capture("other.pcap", frames);
        folder.refuses(what, || folder.store("arbitrate", "cboe-pitch", ["other.pcap"; 2]));
    }
}

#[test]
fn an_afternoon_that_the_store_has_from_the_other_side_is_not_stored_twice() {
    let folder = Folder::new();
    let day = run_of(1, 1, 0, 10 * SECOND);
    folder.store_frames("arbitrate", "cboe-pitch", day[..15].to_vec());
    folder.store_frames("arbitrate", "cboe-pitch", side_b(&day[25..]));

    for (what, frames) in [("side B", side_b(&day)), ("side A", day)] {
        folder.capture("whole.pcap", frames);
        folder.refuses(what, || folder.store("arbitrate", "cboe-pitch", ["whole.pcap"; 2]));
    }
}

#[test]
fn a_stored_run_is_not_continued_with_what_the_store_has_under_another_name() {
    let folder = Folder::new();
    folder.describe("first.toml", "own", "messages = 'u8@0'");
    folder.describe("renamed.toml", "quotes", "messages = 'u8@0'");
    let day = run_of(1, 1, 0, 10 * SECOND);
    folder.store_frames("arbitrate", "first.toml", day[..15].to_vec());
    folder.store_frames("arbitrate", "renamed.toml", day[25..].to_vec());

    folder.capture("whole.pcap", day);
    for protocol in ["first.toml", "renamed.toml"] {
        folder.refuses(protocol, || folder.store("arbitrate", protocol, ["whole.pcap"; 2]));
    }
}

#[test]
fn a_stored_run_in_a_gap_of_the_import_is_continued() {
    let folder = Folder::new();
    let day = run_of(1, 1, 0, 10 * SECOND);
    folder.store_frames("arbitrate", "cboe-pitch", day[15..20].to_vec());
    folder.store_frames("arbitrate", "cboe-pitch", [&day[..15], &day[20..]].concat());
    assert_eq!((folder.messages(), folder.gaps()), (MESSAGES, Vec::new()));

    folder.store_frames("arbitrate", "cboe-pitch", later(&day, 3 * MILLI));
    assert_eq!(folder.messages(), MESSAGES);
}
