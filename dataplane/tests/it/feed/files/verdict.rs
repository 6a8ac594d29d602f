//! `sluice FILE` says whether a capture or a store is complete.

use std::ops::Range;

use sluice::internal::capture::source::file::FileSource;
use sluice::internal::wire::packet::LinkType;

use super::{Folder, START_NS, Timed, cme_packet, frame, mold_packets, without, write};
use crate::support::mold;

const TOPS: &str = "data/iex/20180127_IEXTP1_TOPS1.6.pcap.gz";

impl Folder {
    /// Judges some files or a store. The verdict must have each part.
    #[track_caller]
    fn judges(&self, code: i32, files: &str, parts: &[&str]) {
        let text = self.ends(code, files).out;
        let verdict = text.split("\n\n").next().expect("a first part");
        assert!(parts.iter().all(|part| verdict.contains(part)), "{parts:?}: {text}");
    }

    /// Writes some of the 57,719 packets of the real day.
    fn part_of_the_day(&self, name: &str, packets: Range<usize>) {
        let (mut source, mut frames) = (FileSource::open(&self.path(TOPS).to_string_lossy()).unwrap(), Vec::new());
        while let Some(packet) = source.next().unwrap() {
            frames.push((packet.capture_ns, packet.data.len(), packet.data.to_vec()));
        }
        write(&self.path(name), LinkType::Ethernet, frames.drain(packets));
    }
}

/// MoldUDP64 1.00, "End of Session": the count is 0xFFFF, and the number is the next one.
fn end_of_session(group: u8, next: u64) -> Timed {
    (1000 * next as i64 + i64::from(group), frame(group, &mold::header(mold::SESSION, next, 0xffff)))
}

fn session(group: u8, lost: &[u64]) -> Vec<Timed> {
    [mold_packets(group, 1, without(1..=20, lost)), vec![end_of_session(group, 21)]].concat()
}

/// The manual's command for a store.
fn nightly_job(store: &str, day: &str) -> String {
    let mut commands =
        include_str!("../../../../../docs/complete.md").lines().filter_map(|line| line.strip_prefix("sluice "));
    let command = commands.find(|command| command.starts_with(&format!("{store} --day"))).expect("in the manual");
    command.replace(['"', '{', '}'], "").replace("$DAY", day)
}

/// CME's numbers begin on Sunday, and its heartbeats come each 30 s.
#[test]
fn a_day_of_cme_passes_the_nightly_job_when_its_last_file_has_come() {
    let folder = Folder::new();
    let hours = "[feed.hours]\nzone = 'America/Chicago'\nopen = ['Sun-Thu 17:00-16:00']";
    std::fs::write(folder.path("site.toml"), hours).unwrap();
    // The files reach from Monday's session into Wednesday's.
    for (piece, code) in [(0, 1), (2, 1), (1, 0)] {
        let packet = |nth: u32| cme_packet(1, 9_000_000 + nth, 30_000_000 * i64::from(nth));
        folder.capture("piece", (1_400 * piece..1_400 * (piece + 1)).map(packet));
        folder.ends(0, "feed arbitrate piece --protocol cme-mdp3 --out cme");
        folder.ends(code, &nightly_job("cme", "2026-09-22"));
    }
}

/// HKEX OMD-D 2.0, 3.4.2: each channel begins each day with this Sequence Reset.
const RESET: &[u8] = &[8, 0, 100, 0, 1, 0, 0, 0];

/// HKEX OMD-D 2.0, 3.3. A heartbeat has no message.
fn hkex_packet(group: u8, minute: i64, number: u32, message: &[u8]) -> Timed {
    let at_us = minute * 60_000_000;
    let head = [16 + message.len() as u8, 0, u8::from(!message.is_empty()), 0];
    let send_ns = START_NS + 1000 * at_us;
    (at_us, frame(group, &[&head[..], &number.to_le_bytes(), &send_ns.to_le_bytes(), message].concat()))
}

#[test]
fn a_channel_of_hkex_with_only_its_reset_is_no_copy_of_another() {
    let folder = Folder::new();
    let orders = (1..=120).map(|nth: u8| hkex_packet(1, nth.into(), nth.into(), &[5, 0, 74, 1, nth]));
    folder.capture("day", orders.chain([1, 2].map(|group| hkex_packet(group, 0, 1, RESET))));
    folder.ends(3, "day --protocol hkex-omd --time 2026-09-21T15:00..16:00");
}

#[test]
#[ignore = "slow"]
fn a_day_of_hkex_with_only_its_reset_is_not_complete() {
    let packet = |minute: i64, number: u32, message: &[u8]| hkex_packet(1, minute, number, message);
    for early_heartbeats in [0, 2] {
        let folder = Folder::new();
        folder.capture("monday", [packet(0, 1, RESET), packet(1, 1, &[])]);
        let opening = (1440 - early_heartbeats..1440).map(|minute| packet(minute, 1, &[]));
        let orders = (1..=120).map(|nth| packet(1440 + i64::from(nth), nth.into(), &[5, 0, 74, 1, nth]));
        folder.capture("tuesday", opening.chain([packet(1440, 1, RESET)]).chain(orders));
        for import in ["monday tuesday --out together", "monday --out apart", "tuesday --out apart"] {
            folder.ends(0, &format!("feed arbitrate --protocol hkex-omd --side-a {import}"));
        }
        for subject in ["monday tuesday --protocol hkex-omd", "together", "apart"] {
            folder.ends(1, &format!("{subject} --time 2026-09-21T15:00..16:00"));
            folder.ends(0, &format!("{subject} --time 2026-09-22T15:00..16:00"));
        }
    }
}

/// Another program has counted the numbers of the halves.
#[test]
#[ignore = "slow"]
fn half_of_a_real_day_is_incomplete() {
    let Some(folder) = Folder::with_cases() else { return };
    folder.part_of_the_day("first", 0..28_859);
    folder.part_of_the_day("second", 28_859..57_719);
    folder.judges(0, TOPS, &["Complete: iex-tp, 1 channel, 1 side, 2018-01-27T"]);
    folder.judges(1, "first", &["Incomplete: ", "..15:58:", "start  seen", "end    missing"]);
    folder.judges(1, "second", &["Incomplete: ", "late: the feed sent 64675 sequence numbers before", "end    seen"]);
    folder.judges(0, "second first", &["Complete: "]);
    // The codes for all time, for the date, and for some minutes of the second half.
    for (file, store, codes) in [(TOPS, "iex", [0, 0, 0]), ("first", "s1", [1, 1, 1]), ("second", "s2", [1, 1, 0])] {
        folder.ends(0, &format!("feed arbitrate {file} --out {store}"));
        for (time, code) in ["", " --time 2018-01-27", " --time 2018-01-27T16:03..16:15"].into_iter().zip(codes) {
            folder.ends(code, &format!("{file}{time}"));
            folder.ends(code, &format!("{store}{time}"));
        }
    }
    folder.ends(0, &nightly_job("iex", "2018-01-27"));
    folder.ends(1, &nightly_job("iex", "2018-01-28"));
    let report = folder.ends(1, "feed gaps second --json").json();
    assert_eq!(report["verdict"]["state"], "incomplete");
    assert_eq!(report["verdict"]["sessions"][0]["missing_before"], 64_675);
    let times = ["first_capture_ns", "last_capture_ns"].map(|key| report["streams"][0][key].as_i64().unwrap());
    assert!(times[0] < times[1] && times[0] / 60_000_000_000 % 1440 == 15 * 60 + 58, "{times:?}");
}

#[test]
#[ignore = "slow"]
fn a_changed_bit_in_a_real_day_is_found() {
    let Some(folder) = Folder::with_cases() else { return };
    folder.part_of_the_day("good", 0..57_719);
    let mut bytes = std::fs::read(folder.path("good")).unwrap();
    let symbol = bytes.windows(8).rposition(|word| word == b"AWP     ").expect("a message of this symbol");
    bytes[symbol] ^= 2;
    std::fs::write(folder.path("changed"), bytes).unwrap();
    folder.judges(1, "changed", &["a checksum shows damage in 1 packet"]);
    folder.judges(3, "changed good", &["2 sides", "damage in 1 packet"]);
}

#[test]
fn only_a_loss_on_all_sides_makes_a_capture_incomplete() {
    let folder = Folder::new();
    folder.capture("filled", [session(1, &[1, 5]), session(2, &[6, 20])].concat());
    folder.capture("lost", [session(1, &[5, 6]), session(2, &[6])].concat());
    folder.capture("last-lost", session(1, &[20]));
    folder.judges(0, "filled", &["moldudp64, 1 channel, 2 sides", "another side fills them"]);
    folder.judges(1, "lost", &["lost   1 message on every side"]);
    folder.judges(1, "last-lost", &["lost   1 message"]);
    assert_eq!(folder.ends(1, "lost").out, folder.ends(1, "feed gaps lost").out);
}

#[test]
fn each_form_of_a_verdict_has_its_exit_code() {
    let folder = Folder::new();
    folder.capture("whole", session(1, &[]));
    folder.capture("lossy", session(1, &[5]));
    folder.capture("endless", (1..=30).map(|number| cme_packet(1, number, 1000 * i64::from(number))));

    for (file, code) in [("whole", 0), ("lossy", 1), ("endless", 3)] {
        folder.ends(0, &format!("feed arbitrate {file} --out {file}.store"));
        for command in ["FILE", "feed gaps FILE", "FILE.store", "store coverage FILE.store"] {
            let command = command.replace("FILE", file);
            folder.ends(code, &command);
            folder.ends(code, &format!("{command} --json"));
            let rows = folder.ends(code, &format!("{command} --csv"));
            assert!(code == 0 || !rows.err.is_empty(), "{command} gives no reason");
        }
        folder.ends(code, &format!("store repair {file}.store {file}"));
        folder.ends(code, &format!("store repair {file}.store"));
    }

    let foreign = folder.ends(3, "store repair whole.store endless");
    assert!(foreign.out.contains("Complete: 1 channel"), "{foreign:?}");
}

#[test]
fn the_old_flag_check_changes_nothing() {
    let folder = Folder::new();
    folder.capture("lossy", session(1, &[5]));
    folder.ends(0, "feed arbitrate lossy --out s");

    for line in ["FLAGlossy", "feed gaps FLAGlossy", "store coverage FLAGs", "store repair FLAGs lossy"] {
        let [plain, old] = ["", "--check "].map(|flag| folder.ends(1, &line.replace("FLAG", flag)).out);
        assert_eq!(plain, old);
    }
}

#[test]
fn a_session_with_only_its_end_mark_is_incomplete() {
    let folder = Folder::new();
    let ended = (30_000, frame(2, &mold::header(b"SESSION002", 1001, 0xffff)));
    folder.capture("day", [session(1, &[]), vec![ended]].concat());
    folder.judges(1, "day --protocol moldudp64", &["late in 1 of 2", "the feed sent 1000 sequence numbers before"]);
    folder.ends(0, "feed arbitrate day --protocol moldudp64 --out s");
    folder.judges(1, "s", &["1 of 2 channels", "1000 messages"]);
}

#[test]
fn a_query_names_a_channel_that_has_died() {
    let folder = Folder::new();
    let packet = |group: u8, nth: u32| cme_packet(group, 1_000 * u32::from(group) + nth, 30_000_000 * i64::from(nth));
    folder.capture("day", (0..40).map(|nth| packet(1, nth)).chain((0..20).map(|nth| packet(2, nth))));
    folder.ends(0, "feed arbitrate day --protocol cme-mdp3 --out store");
    assert!(folder.ends(0, "store query store --time 2026-09-21T14:25..14:30").err.contains("not proved: cme-mdp3/g2"));
    assert_eq!(folder.ends(0, "store query store --time 2026-09-21T14:15..14:20").err, "");
}

#[test]
fn a_query_names_a_date_before_between_and_after_two_imports() {
    let folder = Folder::new();
    for day in [0, 2] {
        folder.capture("day", (1..40).map(|nth| cme_packet(1, nth, 1_000_000 * (86_400 * day + i64::from(nth)))));
        folder.ends(0, "feed arbitrate day --protocol cme-mdp3 --out store");
    }
    let is_named = |date| folder.ends(3, &format!("store query store --time {date}")).err.contains("no capture has");
    assert_eq!(["2026-09-20", "2026-09-22", "2026-09-24"].map(is_named), [true; 3]);
}

/// MoldUDP64 1.00 gives the session ten bytes. Detection expects only letters and digits there.
#[test]
fn a_named_protocol_takes_a_session_with_any_name() {
    let folder = Folder::new();
    let payload = |number: u64| [&mold::header(b"2024-03-15", number, 1)[..], &[0, 8], &number.to_be_bytes()].concat();
    folder.capture("day", (1..=50).map(|number| (1000 * number as i64, frame(1, &payload(number)))));
    folder.judges(1, "day --protocol moldudp64", &["start  seen", "lost   nothing"]);
}

#[test]
fn the_last_event_of_itch_is_an_end_mark_but_similar_bytes_are_not() {
    let folder = Folder::new();
    let event = [&b"S"[..], &[0; 10], b"C"].concat();
    for (name, last) in [("event", event.clone()), ("similar", [&b"A\0\x0c"[..], &event].concat())] {
        let last = (9000, frame(1, &mold::packet(6, 1, |_| last.clone())));
        folder.capture(name, [mold_packets(1, 1, 1..=5), vec![last]].concat());
    }
    folder.judges(0, "event --protocol moldudp64", &["end    seen"]);
    folder.judges(1, "similar --protocol moldudp64", &["end    missing"]);
}

#[test]
fn a_capture_is_not_complete_without_a_proof() {
    let folder = Folder::new();
    folder.capture("cme", (1..=20).map(|number| cme_packet(1, number, 100 * i64::from(number))));
    folder.judges(3, "cme --protocol cme-mdp3", &["not proved", "cannot check the end"]);
    folder.capture("other", [session(1, &[]), vec![(0, frame(9, b"some other feed"))]].concat());
    folder.judges(3, "other", &["not checked: 1 multicast group"]);
    let cut = |(at_us, frame): Timed| (START_NS + 1000 * at_us, frame.len(), frame[..frame.len().min(64)].to_vec());
    write(&folder.path("snapped"), LinkType::Ethernet, session(1, &[]).into_iter().map(cut));
    folder.judges(1, "snapped --protocol moldudp64", &["cut off messages in 20 packets"]);
    folder.capture("damaged", [session(1, &[]), vec![end_of_session(1, 21)]].concat());
    let bytes = std::fs::read(folder.path("damaged")).unwrap();
    std::fs::write(folder.path("damaged"), &bytes[..bytes.len() - 3]).unwrap();
    folder.judges(1, "damaged", &["a file is damaged"]);
}

#[test]
fn the_list_of_gaps_has_only_those_of_the_selected_time() {
    let folder = Folder::new();
    folder.ends(0, "feed generate --protocol tops --messages 20k --out day.pcapng");
    folder.ends(0, "feed split day.pcapng --out . --loss-a 2%");
    let (from, to) = ("2024-03-15T13:29:58.010000000Z", "2024-03-15T13:29:58.020000000Z");

    let all = folder.ends(1, "a.pcap --csv").out;
    let overlaps = |row: &&str| {
        let columns = Vec::from_iter(row.split(','));
        columns[5] <= to && from <= columns[6]
    };
    let expected = Vec::from_iter(all.lines().skip(1).filter(overlaps));
    assert!(!expected.is_empty() && expected.len() < all.lines().count() / 2, "{all}");

    let told = folder.ends(1, &format!("a.pcap --time {from}..{to}")).out;
    let next =
        told.lines().find_map(|line| line.strip_prefix("next: sluice ")?.split_once("  #")).expect("a command").0;
    assert_eq!(Vec::from_iter(folder.ends(1, next).out.lines().skip(1)), expected);
}

#[test]
fn the_list_of_gaps_has_only_those_of_the_selected_day() {
    let folder = Folder::new();
    let hours = "[feed.hours]\nzone = 'America/Chicago'\nopen = ['Sun-Thu 17:00-16:00']";
    std::fs::write(folder.path("site.toml"), hours).unwrap();
    // One packet is lost in each of the sessions of Monday, Tuesday and Wednesday.
    let kept = (0..4_200).filter(|nth| ![100, 2_000, 4_100].contains(nth));
    folder.capture("cme", kept.map(|nth: u32| cme_packet(1, 9_000_000 + nth, 30_000_000 * i64::from(nth))));
    let firsts = |csv: String| Vec::from_iter(csv.lines().skip(1).map(|row| row.split(',').nth(2).unwrap().to_owned()));

    let told = folder.ends(1, "cme --protocol cme-mdp3 --day 2026-09-22 --hours site.toml").out;
    let next =
        told.lines().find_map(|line| line.strip_prefix("next: sluice ")?.split_once("  #")).expect("a command").0;
    assert_eq!(firsts(folder.ends(1, next).out), ["9002000"]);

    let saturday = folder.ends(0, "cme --protocol cme-mdp3 --day 2026-09-19 --hours site.toml --csv");
    assert!(firsts(saturday.out).is_empty());
}

#[test]
fn a_day_of_unknown_times_hides_no_gap() {
    let folder = Folder::new();
    // CME has no end mark. The packets reach from 21 to 23 September, and one is lost on each of the first two dates.
    let kept = (0..4_200).filter(|nth| ![100, 2_000].contains(nth));
    folder.capture("cme", kept.map(|nth: u32| cme_packet(1, 9_000_000 + nth, 30_000_000 * i64::from(nth))));
    folder.ends(0, "feed arbitrate cme --protocol cme-mdp3 --out merged");

    for input in ["cme --protocol cme-mdp3", "merged"] {
        for (date, lost) in [(21, Some("9000100")), (22, Some("9002000")), (23, None), (24, None)] {
            let (code, word) = if lost.is_some() { (1, "Incomplete: ") } else { (3, "Not proved: ") };
            let command = format!("{input} --day 2026-09-{date}");
            let told = folder.ends(code, &command).out;
            assert!(told.starts_with(word) && told.contains("--hours"), "{command}: {told}");

            let rows = folder.ends(code, &format!("{command} --csv")).out;
            let firsts = rows.lines().skip(1).map(|row| row.split(',').nth(2).unwrap());
            assert_eq!(Vec::from_iter(firsts), Vec::from_iter(lost), "{command}");
        }
    }

    assert!(folder.ends(3, "cme --protocol cme-mdp3 --day 2026-09-20").out.starts_with("Not proved: "));
    assert!(folder.ends(2, "store query merged --day 2026-09-24").err.contains("--hours"));
}

#[test]
fn a_selection_without_gaps_does_not_offer_their_list() {
    let folder = Folder::new();
    let kept = (0..400).filter(|&nth| nth != 300);
    folder.capture("cme", kept.map(|nth: u32| cme_packet(1, 9_000_000 + nth, 30_000_000 * i64::from(nth))));

    let told = folder.ends(0, "cme --protocol cme-mdp3 --time 2026-09-21T14:30..15:00").out;
    assert!(!told.contains("--csv"), "{told}");
}

#[test]
fn each_suggested_command_runs() {
    let folder = Folder::new();
    folder.ends(0, "feed generate --protocol tops --messages 2000 --out iex");
    folder.capture("plain", session(1, &[]));
    folder.capture("lossy", session(1, &[5]));
    folder.capture("both", [session(1, &[5]), session(2, &[])].concat());
    let verbs = ["store query iex --table", "store query plain --json", "lossy --csv", "feed arbitrate", "store info"];
    for (path, verb) in ["iex", "plain", "lossy", "both", "merged"].into_iter().zip(verbs) {
        let code = i32::from(path == "lossy");
        let text = folder.ends(code, path).out;
        let next = text.lines().find_map(|line| line.strip_prefix("next: sluice ")).expect("a next command");
        assert!(next.starts_with(verb), "{text}");
        assert!(!folder.ends(code, next.split('#').next().expect("a command").trim()).out.is_empty(), "{next}");
    }
    // The short form would start the command of this name.
    folder.capture("run", session(1, &[5]));
    assert!(folder.ends(1, "feed gaps run").out.contains("next: sluice feed gaps run --csv"));
    folder.capture("-lossy", session(1, &[5]));
    assert!(folder.ends(1, "feed gaps -- -lossy").out.contains("next: sluice ./-lossy --csv"));
    folder.capture("plain.toml", session(1, &[]));
    assert!(folder.ends(2, "plain.toml").err.contains("\"sluice feed gaps plain.toml\""));
    assert!(folder.ends(2, "plain --table trades").err.contains("sluice store query PATH --table"));

    folder.judges(0, "merged", &["Complete: 1 channel"]);
    assert!(folder.ends(2, "check plain").err.contains("is a capture, not a configuration"));
    assert!(folder.ends(4, "absent.pcap").err.contains("absent.pcap"));
}
