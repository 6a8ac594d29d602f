//! A channel keeps its key in a store, and two stores are joined only by groups or contents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sluice::internal::store::{QueryResult, Reader, RecordKind, Select, parse_key};

use super::{Folder, Ran, Timed, cme_packet, mold_packets};

const CME: &str = "cme-mdp3";
const MOLD: &str = "moldudp64";

/// The groups `N` and `10 + N` carry channel `N`, whose numbers follow `1000 × N`. All channels of MoldUDP64 share a session.
fn packets(protocol: &str, groups: &[u8], steps: Range<u32>) -> Vec<Timed> {
    let packet = |group: u8, step: u32| {
        let (number, at_us) = (1000 * u32::from(group % 10) + step, 1000 * i64::from(step));
        match protocol {
            CME => cme_packet(group, number, at_us),
            _ => (at_us + i64::from(group), mold_packets(group, group % 10, [number.into()]).remove(0).1),
        }
    };
    steps.flat_map(|step| groups.iter().map(move |group| packet(*group, step))).collect()
}

impl Folder {
    /// Writes `run.toml`, with these groups on each side, for the file `in`.
    fn list(&self, protocol: &str, sides: &[&[u8]]) {
        let side = |(name, groups): (char, &&[u8])| {
            let groups: Vec<String> = groups.iter().map(|group| format!("239.0.0.{group}:30000")).collect();
            format!("[[feed.side]]\nname = '{name}'\nsource = 'file'\nfile = 'in'\ncore = 'all'\ngroups = {groups:?}\n")
        };
        self.configure(protocol, &('A'..).zip(sides).map(side).collect::<String>());
    }

    #[track_caller]
    fn start(&self, protocol: &str, sides: &[&[u8]], steps: Range<u32>) -> Ran {
        self.capture("in", packets(protocol, &sides.concat(), steps));
        self.list(protocol, sides);
        self.ends(0, "run run.toml")
    }

    #[track_caller]
    fn import(&self, protocol: &str, groups: &[u8], steps: Range<u32>, store: &str) -> Ran {
        self.capture("in", packets(protocol, groups, steps));
        self.ends(0, &format!("feed arbitrate in in --protocol {protocol} --out {store}"))
    }

    /// For each stream of `s`: the number in its key, its channels, its messages and its gaps.
    fn channels(&self) -> Vec<String> {
        let mut reader = Reader::open(&self.path("s")).expect("a store");
        let keys: Vec<_> = reader.streams().iter().map(|stream| parse_key(&stream.key)).collect();
        let (mut query, mut streams) = (reader.query(Select::All), BTreeMap::<_, (BTreeSet<u64>, u32, u32)>::new());
        while let Some(QueryResult::Record(found)) = query.step().expect("readable") {
            let (session, run) = keys[found.stream].expect("a stream of messages");
            let (channels, messages, gaps) = streams.entry((session.group() + 1, run)).or_default();
            *gaps += u32::from(found.header.kind == RecordKind::Gap);
            if found.header.kind == RecordKind::Message {
                channels.insert(found.header.sequence / 1000);
                *messages += 1;
            }
        }
        let line = |((number, _), (channels, messages, gaps))| format!("g{number} {channels:?} {messages} {gaps}");
        streams.into_iter().map(line).collect()
    }
}

#[test]
#[ignore = "slow"]
fn each_edit_of_the_lists_keeps_the_runs() {
    let edits: [&[&[u8]]; 5] =
        [&[&[1, 2], &[11, 12]], &[&[2, 1], &[12, 11]], &[&[2]], &[&[13, 12]], &[&[11, 13, 12], &[1, 3, 2]]];
    for protocol in [CME, MOLD] {
        let folder = Folder::new();
        for (at, sides) in (0..).zip(edits) {
            let ran = folder.start(protocol, sides, 20 * at..20 * at + 10);
            assert_eq!(ran.err.contains("begins new streams"), at == 3, "{ran:?}");
        }
        assert_eq!(folder.channels(), ["g1 {1} 30 2", "g2 {2} 50 4", "g3 {3} 20 1"], "{protocol}");
    }
}

#[test]
fn a_second_side_keeps_the_keys_of_named_sessions() {
    let folder = Folder::new();
    // Only the second channel sends.
    for (steps, sides) in [(0..10, &[&[1, 2][..]][..]), (20..30, &[&[1, 2], &[11, 12]])] {
        folder.capture("in", packets(MOLD, &[2, 12], steps));
        folder.list(MOLD, sides);
        folder.ends(0, "run run.toml");
    }
    assert_eq!(folder.channels(), ["g1 {2} 20 1"]);
}

#[test]
fn in_doubt_a_channel_gets_an_unused_key_and_check_warns() {
    let folder = Folder::new();
    folder.start(CME, &[&[1, 2], &[11, 12]], 0..10);
    let warning =
        "channel 239.0.0.11:30000 has no unique match: the store has channel 239.0.0.1:30000 239.0.0.11:30000";
    folder.list(CME, &[&[1, 11]]);
    for ran in [folder.ends(0, "check run.toml --here"), folder.start(CME, &[&[1, 11]], 20..30)] {
        assert!(ran.err.contains(warning) || ran.out.contains(warning), "{ran:?}");
    }
    folder.start(CME, &[&[1], &[11]], 40..50);
    assert_eq!(folder.channels(), ["g1 {1} 20 1", "g2 {2} 10 0", "g3 {1} 10 0", "g4 {1} 10 0"]);
}

#[test]
fn imports_and_starts_continue_each_other() {
    for protocol in [CME, MOLD] {
        let folder = Folder::new();
        folder.import(protocol, &[2, 3], 0..10, "s");
        folder.start(protocol, &[&[3, 2], &[13, 12]], 20..30);
        let added = folder.import(protocol, &[1, 13], 40..50, "s");
        assert!(added.err.contains("channel 239.0.0.1:30000 is new in the store"), "{added:?}");
        folder.capture("in", packets(protocol, &[1, 3], 60..70));
        assert_eq!(folder.run(protocol, &["in"]).code, 0);
        // Only its messages show the channel of this group.
        folder.import(protocol, &[21], 60..80, "s");
        assert_eq!(folder.channels(), ["g1 {2} 20 1", "g2 {3} 40 3", "g3 {1} 30 1"], "{protocol}");
    }
}

#[test]
fn a_released_store_without_groups_is_continued_by_position_once() {
    let Some(folder) = Folder::with_cases() else { return };
    std::fs::create_dir(folder.path("s")).expect("a folder");
    for file in std::fs::read_dir(folder.path("data/released/ab1974bc/store-groups")).expect("it is there").flatten() {
        let bytes = std::fs::read(file.path()).expect("readable");
        std::fs::write(folder.path("s").join(file.file_name()), bytes).expect("written");
    }
    let first = folder.start(CME, &[&[1, 2]], 0..10);
    assert!(first.err.contains("the store has no groups for its streams with /g2"), "{first:?}");
    folder.start(CME, &[&[2, 1, 3]], 20..30);
    let found = folder.channels();
    for expected in ["g1 {1} 20 1", "g2 {2} 20 1", "g10 {3} 10 0"] {
        assert!(found.iter().any(|line| line == expected), "{found:?}");
    }
}

#[test]
fn two_stores_without_common_messages_are_joined_by_their_groups() {
    let folder = Folder::new();
    folder.import(CME, &[1, 2], 0..10, "one");
    folder.import(CME, &[2], 20..30, "two");
    folder.import(CME, &[1], 30..40, "two");
    folder.ends(0, "feed arbitrate one two --out s");
    assert_eq!(folder.channels(), ["g1 {1} 20 1", "g2 {2} 20 1"]);
}

#[test]
fn sides_that_nothing_joins_are_refused() {
    let folder = Folder::new();
    folder.import(CME, &[1], 0..10, "one");
    folder.import(CME, &[11], 20..30, "two");
    let refused = folder.ends(2, "feed arbitrate one two --out s");
    assert!(refused.err.contains("239.0.0.1:30000 (side A) and cme-mdp3 of 239.0.0.11:30000"), "{refused:?}");
    folder.ends(0, "feed arbitrate one two --out s --pair 239.0.0.1:30000,239.0.0.11:30000");
    assert_eq!(folder.channels(), ["g1 {1} 20 1"]);
    folder.capture("other", packets(CME, &[5], 20..30));
    folder.ends(2, "feed arbitrate in other --protocol cme-mdp3");
}

#[test]
fn the_name_in_a_report_selects_a_padded_session_in_the_store() {
    let folder = Folder::new();
    let mut padded = mold_packets(1, 1, [1, 2, 4]);
    padded.iter_mut().for_each(|(_, frame)| frame[42..52].copy_from_slice(b"    12345B"));
    folder.capture("a", padded.into_iter().chain(mold_packets(2, 2, 1..=9)));
    let name = "moldudp64/12345B/r0";
    assert_eq!(folder.ends(0, "feed arbitrate a --out s --json").each("stream")[0], name);

    for flags in ["--format csv", "--sequence 1..4", "--day 2026-09-21"] {
        let rows = folder.ends(3, &format!("store query s --stream {name} {flags}")).out;
        assert_eq!(rows.matches(",message,").count(), 3, "{flags}: {rows}");
    }
    let check = "s --time 2026-09-21T14:13:20.002..14:13:20.004";
    folder.ends(1, check);
    folder.ends(0, &format!("{check} --without {name}"));
}
