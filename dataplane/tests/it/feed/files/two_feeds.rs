//! Two feeds in one store never share a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sluice::internal::config::capture::protocols;
use sluice::internal::store::{RecordKind, parse_key};
use sluice::internal::wire::framing::plan::Plan;
use sluice::internal::wire::framing::segment::Protocol;
use sluice::internal::wire::framing::{iextp, known, write};

use super::{Folder, Ran, START_NS, Timed, frame};
use crate::support::control;
use crate::support::feed::session;

const CME: &str = "cme-mdp3";
const MOLD: &str = "moldudp64";
const IEX: &str = "iex-tp";

/// A user's description whose packets name their channel and their session.
const OWN_FORM: &str = r#"
name = "own"
order = "big"
header = 10
length = "u16@0"
count = "u8@2"
channel = "u8@3"
session = "a2@4"
sequence = "u32@6"
messages = "u8@0 +1"
"#;

/// A feed of one channel. Each of its messages has its name.
#[derive(Clone, Copy)]
struct Feed {
    protocol: &'static str,
    name: char,
    group: u8,
    session: u32,
    is_listed: bool,
    lost: &'static [u64],
}

/// The feeds `x` and `y`. They differ only in their groups and in the contents of their messages.
fn two(protocol: &'static str) -> [Feed; 2] {
    let x = Feed { protocol, name: 'x', group: 1, session: 1, is_listed: true, lost: &[] };
    [x, Feed { name: 'y', group: 2, ..x }]
}

impl Feed {
    fn packets(&self, steps: Range<u64>) -> Vec<Timed> {
        let own = || Plan::new(&toml::from_str(OWN_FORM).expect("a form")).and_then(known::know).expect("a plan");
        let protocol = protocols::find(self.protocol).unwrap_or_else(own);
        let packet = |step: u64| {
            let (first, at_us) = (protocol.first_number() + step, 1000 * step as i64);
            let send_ns = START_NS + 1000 * at_us;
            // Some protocols write a header over the first bytes of a message.
            let message = write::message_of(protocol, format!("{}{step:04}", mark(self.name).repeat(3)).as_bytes());

            let mut payload = Vec::new();
            if protocol == Protocol::IexTp {
                iextp::write_message(&message, &mut payload);
                let (payload_length, shared) = (payload.len() as u16, iextp::Header::of(&session(self.session)));
                let offset = step * u64::from(payload_length);
                let header = iextp::Header { first, offset, payload_length, count: 1, send_ns, ..shared };
                payload.splice(..0, header.encode());
            } else {
                let packet = write::Packet { first, count: 1, send_ns: Some(send_ns), messages: &[&message] };
                assert!(write::write(&write::key_of(protocol, self.session, self.session), &packet, &mut payload));
            }
            (at_us + i64::from(self.name as u8), frame(self.group, &payload))
        };
        steps.filter(|step| !self.lost.contains(step)).map(packet).collect()
    }
}

/// One packet each millisecond. Side `group` has the same messages as each other side.
pub(super) fn packets_of(protocol: &'static str, group: u8, steps: Range<u64>) -> Vec<Timed> {
    Feed { group, ..two(protocol)[0] }.packets(steps)
}

fn mark(name: char) -> String {
    name.to_string().repeat(8)
}

impl Folder {
    /// Writes `run.toml`, in which each feed reads the file of its name into the store `s`.
    fn configure_feeds(&self, feeds: &[Feed]) {
        let mut config = control("listen = '127.0.0.1:0'");
        config += "[process]\nlock_memory = false\n[[core]]\nname = 'all'\ncpu = 0\n\
                   [[store]]\nname = 'main'\npath = 's'\ncore = 'all'\nsegment = '16MiB'\nblocks_in_flight = 8\n";
        for Feed { protocol, name, group, is_listed, .. } in feeds {
            let groups = if *is_listed { format!("groups = ['239.0.0.{group}:30000']\n") } else { String::new() };
            config += &format!(
                "[[feed]]\nname = '{name}'\nprotocol = '{protocol}'\ncore = 'all'\nstore = 'main'\n\
                 [[feed.side]]\nname = 'A'\nsource = 'file'\nfile = '{name}.pcap'\ncore = 'all'\n{groups}"
            );
        }
        if feeds[0].protocol == "own" {
            config += &format!("[[protocol]]{OWN_FORM}");
        }
        std::fs::write(self.path("run.toml"), config).expect("written");
    }

    #[track_caller]
    fn run_feeds(&self, feeds: &[Feed], steps: Range<u64>) -> Ran {
        feeds.iter().for_each(|feed| self.capture(&format!("{}.pcap", feed.name), feed.packets(steps.clone())));
        self.configure_feeds(feeds);
        self.ends(0, "run run.toml")
    }

    /// For each channel number of `s`: the feeds whose messages it has, and the number of these.
    fn feeds_by_number(&self) -> String {
        let mut numbers = BTreeMap::<u16, (BTreeSet<char>, u32)>::new();
        for (key, _, body) in self.records("s").into_iter().filter(|record| record.1.kind == RecordKind::Message) {
            let text = String::from_utf8_lossy(&body);
            // The text of SOLA is hexadecimal.
            let has =
                |name: &char| text.contains(&mark(*name)) || text.contains(&format!("{:X}", *name as u8).repeat(8));
            let (feeds, messages) = numbers.entry(parse_key(&key).expect("a key").0.group() + 1).or_default();
            feeds.extend(['x', 'y', 'z'].into_iter().filter(has));
            *messages += 1;
        }
        let lines =
            numbers.into_iter().map(|(number, (feeds, all))| format!("g{number} {} {all}", String::from_iter(feeds)));
        Vec::from_iter(lines).join(", ")
    }

    /// Makes a store in which both feeds have the first number, as 0.8.0 did. They write one after the other.
    fn run_with_one_number(&self, [x, y]: [Feed; 2]) {
        let line = |feed: Feed| format!("{}\t1\t239.0.0.{}:30000\t\t{}\n", feed.protocol, feed.group, feed.name);
        let record = |lines: String| std::fs::write(self.path("s/streams.channels"), lines).expect("written");
        self.run_feeds(&[x], 0..10);
        record(line(y));
        self.run_feeds(&[y], 10..20);
        record(line(x) + &line(y));
    }
}

#[test]
fn each_protocol_gives_each_feed_its_own_stream() {
    for protocol in protocols::ABOUT.iter().map(|about| about.name).chain(["own"]) {
        let folder = Folder::new();
        folder.run_feeds(&two(protocol), 0..10);
        assert_eq!(folder.feeds_by_number(), "g1 x 10, g2 y 10", "{protocol}");
    }
}

#[test]
fn one_feed_does_not_hide_the_loss_of_another() {
    for protocol in [CME, MOLD, IEX] {
        let (folder, [x, y]) = (Folder::new(), two(protocol));
        let started = folder.run_feeds(&[Feed { lost: &[20, 21], ..x }, y], 0..40);
        assert!(!started.err.contains("is new in the store"), "{started:?}");
        assert!(folder.ends(1, "store coverage s --check").out.contains("Incomplete"), "{protocol}");

        let rows = folder.ends(0, "store query s --stream 239.0.0.2:30000 --format csv").out;
        assert_eq!(rows.matches(",message,").count(), 40, "{protocol}: {rows}");

        folder.capture("whole", x.packets(0..40));
        folder.output(&format!("store repair s whole --protocol {protocol}"));
        assert_eq!(folder.feeds_by_number(), "g1 x 40, g2 y 40", "{protocol}");
    }
}

#[test]
fn feeds_keep_their_streams_when_they_are_added_reordered_and_removed() {
    for (protocol, lists) in [CME, MOLD, IEX]
        .into_iter()
        .flat_map(|name| [(name, [true; 2]), (name, [false; 2])])
        .chain([(IEX, [true, false]), (IEX, [false, true])])
    {
        let (folder, [x, y]) = (Folder::new(), two(protocol));
        let [x, y] = [Feed { is_listed: lists[0], ..x }, Feed { is_listed: lists[1], ..y }];
        for (at, feeds) in (0..).zip([&[x][..], &[y, x], &[x, y], &[y]]) {
            folder.run_feeds(feeds, 10 * at..10 * at + 10);
        }
        assert_eq!(folder.feeds_by_number(), "g1 x 30, g2 y 30", "{protocol} {lists:?}");
    }
}

#[test]
fn a_new_feed_does_not_continue_a_removed_one() {
    let (folder, [x, y]) = (Folder::new(), two(MOLD));
    folder.run_feeds(&[x], 0..10);
    folder.run_feeds(&[y], 10..20);
    // A feed with the same groups is the old one under another name.
    folder.run_feeds(&[Feed { name: 'z', ..y }], 20..30);
    assert_eq!(folder.feeds_by_number(), "g1 x 10, g2 yz 20");
}

#[test]
fn feeds_with_the_same_groups_stay_apart() {
    for (protocol, is_listed) in [(CME, true), (MOLD, true), (CME, false), (MOLD, false)] {
        let (folder, [x, y]) = (Folder::new(), two(protocol));
        let [x, y] = [Feed { is_listed, ..x }, Feed { is_listed, group: x.group, ..y }];
        folder.run_feeds(&[Feed { lost: &[20, 21], ..x }, Feed { lost: &[30], ..y }], 0..40);
        folder.run_feeds(&[y, x], 40..50);
        assert_eq!(folder.feeds_by_number(), "g1 x 48, g2 y 49", "{protocol} {is_listed}");
        let verdict = folder.ends(1, "store coverage s --check --json").json();
        assert_eq!(verdict["channels"].as_array().map(Vec::len), Some(2), "{verdict}");

        for (feed, expected) in [(y, "g1 x 48, g2 y 50"), (x, "g1 x 50, g2 y 50")] {
            folder.capture("whole", feed.packets(0..50));
            let repair = folder.output(&format!("store repair s whole --protocol {protocol}"));
            assert_eq!(folder.feeds_by_number(), expected, "{protocol} {is_listed}: {repair:?}");
        }
    }
}

#[test]
fn a_repair_fills_both_copies_of_a_channel() {
    let (folder, [x, _]) = (Folder::new(), two(CME));
    folder.configure_feeds(&[x, Feed { name: 'y', ..x }]);
    folder.capture("x.pcap", Feed { lost: &[20, 21], ..x }.packets(0..50));
    folder.capture("y.pcap", Feed { lost: &[10, 11, 12, 13, 14, 15], ..x }.packets(0..50));
    folder.ends(0, "run run.toml");
    assert_eq!(folder.feeds_by_number(), "g1 x 48, g2 x 44");

    folder.capture("whole", x.packets(0..50));
    let repairs = [(); 2].map(|()| folder.output("store repair s whole --protocol cme-mdp3"));
    assert_eq!(folder.feeds_by_number(), "g1 x 50, g2 x 50", "{repairs:?}");
}

#[test]
fn the_first_feed_keeps_a_stream_that_was_mixed() {
    for protocol in [CME, MOLD, IEX] {
        let (folder, feeds) = (Folder::new(), two(protocol));
        folder.run_with_one_number(feeds);
        let warning = "its stored messages are mixed with those of feed";
        assert!(folder.run_feeds(&feeds, 20..30).err.contains(warning), "{protocol}");
        assert!(!folder.run_feeds(&[feeds[1], feeds[0]], 30..40).err.contains(warning), "{protocol}");
        assert_eq!(folder.feeds_by_number(), "g1 xy 40, g2 y 20", "{protocol}");

        let rows = folder.output("store query s --stream 239.0.0.2:30000 --format csv").out;
        assert_eq!(rows.matches(",message,").count(), 20, "{protocol}: {rows}");
    }
}

#[test]
fn feeds_that_did_not_collide_keep_their_common_number() {
    for (protocol, is_listed) in [(MOLD, true), (IEX, true), ("own", true), (MOLD, false)] {
        let (folder, [x, y]) = (Folder::new(), two(protocol));
        let feeds = [x, Feed { session: 2, ..y }];
        folder.run_with_one_number(feeds);
        folder.run_feeds(&feeds.map(|feed| Feed { is_listed, ..feed }), 20..30);
        assert_eq!(folder.feeds_by_number(), "g1 xy 40", "{protocol}");
        assert_eq!(folder.stored("s").len(), 2, "{protocol}: {:?}", folder.stored("s"));
    }
}

#[test]
fn an_import_finds_the_second_feeds_session_on_another_group() {
    let (folder, [x, y]) = (Folder::new(), two(IEX));
    let y = Feed { session: 2, ..y };
    folder.run_feeds(&[x, y], 0..10);
    folder.capture("vendor", Feed { group: 9, ..y }.packets(20..30));
    folder.ends(0, "feed arbitrate vendor --out s");
    assert_eq!(folder.feeds_by_number(), "g1 x 10, g2 y 20");
}
