//! The answers that people send on: lists of gaps, leads, and the sums of many runs.

use serde_json::json;
use sluice::internal::wire::packet::LinkType;

use super::{Folder, START_NS, cme_packet, mold_packets, without, write};

const HEADER: &str = "group,side,first,last,count,time_before,time_after,stream,run";

#[test]
fn the_list_of_gaps_has_groups_sides_and_times() {
    let folder = Folder::new();
    folder.capture("a", mold_packets(1, 1, without(1..=20, &[5, 6, 7])));
    folder.capture("b", mold_packets(2, 1, without(1..=20, &[7, 8])));
    for (verb, code, stream) in [("gaps", 1, "moldudp64/SESSION001"), ("arbitrate", 0, "moldudp64/SESSION001/r0")] {
        let row = |gap: &str, before: &str, after: &str| {
            format!("{gap},2026-09-21T14:13:20.{before}000Z,2026-09-21T14:13:20.{after}000Z,{stream},0")
        };
        let rows = [
            HEADER.into(),
            row("239.0.0.1:30000,A,5,7,3", "004001", "008001"),
            row("239.0.0.2:30000,B,7,8,2", "006002", "009002"),
            row("239.0.0.1:30000 239.0.0.2:30000,all,7,7,1", "006002", "008001"),
        ];
        assert_eq!(folder.ends(code, &format!("feed {verb} a b --csv")).out.lines().collect::<Vec<_>>(), rows);
    }
    let text = folder.ends(0, "feed arbitrate a b --details").out;
    for line in ["groups: side A 239.0.0.1:30000, side B 239.0.0.2:30000", "lost on A: 5–7", "lost on every side: 7\n"]
    {
        assert!(text.contains(line), "{line}: {text}");
    }
    let gaps = folder.ends(1, "feed gaps a").out;
    assert!(gaps.contains("\nmoldudp64/SESSION001 run 0: lost 5–7") && gaps.contains("239.0.0.1:30000\n"), "{gaps}");
}

/// Loops of five packets, 10 ms from one to the next. Every hundredth loop lacks its packet 4.
fn loops(folder: &Folder, count: i64) {
    let packets = (0..count).flat_map(|run| (1..=5).map(move |number| (run, number)));
    let sent = packets.filter(|(run, number)| run % 100 != 0 || *number != 4);
    folder.capture("loops", sent.map(|(run, number)| cme_packet(1, number, 10_000 * run + 100 * i64::from(number))));
}

#[test]
fn many_runs_are_summed_up_and_each_gap_has_the_times_of_its_run() {
    let folder = Folder::new();
    loops(&folder, 4200);
    let gaps = folder.ends(1, "feed gaps loops --protocol cme-mdp3").out;
    let row: Vec<&str> =
        gaps.lines().find(|line| line.starts_with("cme-mdp3")).expect("a row").split_whitespace().collect();
    assert_eq!(row[2..9], ["239.0.0.1:30000", "4200", "20958", "0", "20958", "42", "42"], "{gaps}");
    assert!(gaps.lines().count() < 40, "{gaps}");
    loops(&folder, 300);
    let merged = folder.ends(0, "feed arbitrate loops loops --protocol cme-mdp3 --details").out;
    assert!(
        merged.contains("300 streams: 1497 messages; 3 messages lost on every side; 297 streams lost nothing"),
        "{merged}"
    );
    for (command, code) in [("gaps loops", 1), ("arbitrate loops loops", 0)] {
        let list = folder.ends(code, &format!("feed {command} --protocol cme-mdp3 --csv")).out;
        let last = list.lines().last().expect("rows");
        let row = "239.0.0.1:30000,all,4,4,1,2026-09-21T14:13:22.000306000Z,2026-09-21T14:13:22.000506000Z,cme-mdp3";
        assert!(last.starts_with(row) && last.ends_with(",200"), "{command}: {list}");
    }
}

/// The expected values were counted with another program.
#[test]
#[ignore = "slow"]
fn the_leads_of_the_real_cme_pair_are_within_one_percent() {
    let Some(folder) = Folder::with_cases() else { return };
    let near = |found: &serde_json::Value, exact: i64| {
        assert!(found.as_i64().is_some_and(|found| 100 * (found - exact).abs() <= exact), "{found} for {exact}");
    };
    let command = "feed arbitrate day/data/cme-310-a.pcap.xz day/data/cme-310-b.pcap.xz";
    let by_file = folder.ends(0, &format!("{command} --details"));
    for part in ["p50 1.53 µs", "p99 8.67 µs", "p50 1.72 ms", "224.0.31.1:14310  224.0.32.1:15310", "90.3 %"] {
        assert!(by_file.out.contains(part), "{part}: {by_file:?}");
    }
    assert!(by_file.err.contains("--trailer metamako"), "{by_file:?}");
    let report = folder.ends(0, &format!("{command} --trailer metamako --json")).json();
    let (stream, lead) = (&report["streams"][0], &report["leads"][0]);
    for (key, ahead, delay) in [("p50_ns", 1531, 17_981), ("p90_ns", 3596, 22_153), ("p99_ns", 8707, 28_062)] {
        near(&stream["lead_a_over_b"][key], ahead);
        near(&stream["sides"][0]["capture_minus_send"][key], delay);
    }
    near(&lead["mean_lead_ns"][0], 2105);
    near(&lead["mean_lead_ns"][1], 760);
    assert_eq!((&lead["compared"], &report["findings"]), (&json!(22_627), &json!([])));
}

#[test]
fn each_of_nine_real_channels_has_a_row_of_leads() {
    let Some(folder) = Folder::with_cases() else { return };
    let report = folder.ends(0, "feed arbitrate day/data/cme-nine-channels.pcap --json").json();
    let leads = report["leads"].as_array().expect("a list");
    assert_eq!((leads.len(), &leads[0]["groups"]), (9, &json!(["224.0.28.3:14312", "224.0.28.130:15312"])));
    let list = folder.ends(1, "feed gaps day/data/cme-nine-channels.pcap --csv").out;
    let mut gaps: Vec<String> =
        list.lines().skip(1).map(|row| row.split(',').take(3).collect::<Vec<_>>().join(" ")).collect();
    gaps.sort();
    let lost = [
        // At an edge of the file, only side A has this message.
        "224.0.28.130:15312 B 427158",
        "224.0.28.156:15348 B 579465",
        "224.0.28.19:14360 A 911523",
        "224.0.28.20:14361 A 1028099",
        "224.0.28.6:14315 A 1160085",
    ];
    assert_eq!(gaps, lost);
}

#[test]
fn times_that_go_back_or_are_zero_get_one_line() {
    const HOUR_NS: i64 = 3_600_000_000_000;
    for (later_ns, line) in [(START_NS - 5 * HOUR_NS, "the time goes back once"), (0, "the time is 0 in 10 frames")] {
        let folder = Folder::new();
        let frames = mold_packets(1, 1, 1..=20).into_iter().zip(0..);
        let frames = frames.map(|((_, frame), at)| (if at < 10 { START_NS } else { later_ns }, frame.len(), frame));
        write(&folder.path("a"), LinkType::Ethernet, frames);
        let run = folder.run("moldudp64", &["a"]);
        assert_eq!((run.code, run.err.matches(line).count()), (0, 1), "{run:?}");
        assert!(folder.ends(0, "feed arbitrate a a").err.contains(line));
    }
}
