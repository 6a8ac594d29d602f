//! Each restart is found at its first packet, and any number of them is stored.

use std::collections::BTreeSet;

use super::{Desk, MILLISECOND, START_NS, Sent, cases, mold};
use crate::support::command::{json, sluice};

/// A packet of CME MDP 3.0: number u32, send time u64, and one message with its length.
fn cme(sequence: u32, send_ns: i64, body: &str) -> Vec<u8> {
    let length = (2 + body.len() as u16).to_le_bytes();
    [&sequence.to_le_bytes()[..], &send_ns.to_le_bytes(), &length, body.as_bytes()].concat()
}

/// Both sides of `payloads`, 20 µs apart; B is `lag_ns` late.
fn sides(desk: &Desk, payloads: &[Vec<u8>], lag_ns: i64) -> [std::path::PathBuf; 2] {
    let side = |group: u8, lag_ns: i64| -> Vec<Sent> {
        (0..).zip(payloads).map(|(at, payload)| (at * 20_000 + lag_ns, group, payload.clone())).collect()
    };
    [desk.capture("a.pcap", side(1, 0)), desk.capture("b.pcap", side(2, lag_ns))]
}

#[test]
fn a_real_session_that_starts_three_times_is_three_runs() {
    let Some(cases) = cases() else { return };
    let file = cases.join("data/miax-three-sessions.pcap.xz");
    Desk::new().arbitrate("miax-mach", &file, &file).is_healthy(&[7451, 1455, 1455]);
}

#[test]
fn seventy_sessions_need_no_more_than_sixty_four_places() {
    let Some(cases) = cases() else { return };
    Desk::new().run("moldudp64", "", &[(&cases.join("days.pcap.xz"), &["239.10.1.1:20001"])]).is_healthy(&[10; 70]);
}

#[test]
#[ignore = "slow"]
fn five_thousand_snapshot_loops_are_all_stored() {
    let Some(cases) = cases() else { return };
    let file = cases.join("many-loops.pcap.xz");
    Desk::new().arbitrate("cme-mdp3", &file, &file).is_healthy(&[3; 5000]);
}

#[test]
fn a_loop_that_follows_within_a_millisecond_has_its_own_first_packet() {
    let Some(cases) = cases() else { return };
    let stored = Desk::new().arbitrate("cme-mdp3", &cases.join("loop-a.pcap.xz"), &cases.join("loop-b.pcap.xz"));
    stored.is_healthy(&[30; 20]);
    assert_eq!(stored.runs.values().flatten().collect::<BTreeSet<_>>().len(), 600);
}

#[test]
fn a_side_that_loses_a_reset_to_a_higher_number_follows_the_other() {
    let Some(cases) = cases() else { return };
    let [a, b] = ["opra-reset-a.pcap.xz", "opra-reset-b.pcap.xz"].map(|name| cases.join(name));
    Desk::new().arbitrate("opra", &a, &b).is_healthy(&[100, 100]);
    Desk::new().arbitrate("opra", &b, &a).is_healthy(&[100, 100]);
}

#[test]
fn a_session_that_starts_again_without_mark_time_or_pause_is_found_by_its_contents() {
    let body = |run: u64, sequence: u64| if sequence < 3 { "start".into() } else { format!("{run} {sequence}") };
    let run = |run: u64| (1..=40).map(move |sequence| mold("DAY", sequence, &body(run, sequence)));
    let desk = Desk::new();
    let [a, b] = sides(&desk, &(0..3).flat_map(run).collect::<Vec<_>>(), 150_000);
    for stored in desk.both("moldudp64", &a, &b) {
        stored.is_healthy(&[40; 3]);
        assert_eq!(stored.runs["moldudp64/DAY/r2"][2], b"2 3");
    }
    let gaps = json(&sluice(&["feed", "gaps", "--json", a.to_str().expect("UTF-8")]));
    let runs = gaps["streams"].as_array().expect("streams").iter().map(|run| (&run["messages"], &run["duplicates"]));
    assert_eq!(serde_json::json!(runs.collect::<Vec<_>>()), serde_json::json!([[40, 0], [40, 0], [40, 0]]));
}

#[test]
fn a_side_that_plays_the_day_again_opens_no_run() {
    let day = |last: u64| (1..=last).map(|sequence| mold("DAY", sequence, &format!("{sequence}")));
    let desk = Desk::new();
    let [a, b] = sides(&desk, &day(40).chain(day(60)).collect::<Vec<_>>(), 5_000);
    desk.both("moldudp64", &a, &b).iter().for_each(|stored| stored.is_healthy(&[60]));
}

#[test]
fn loops_of_one_packet_and_loops_with_equal_contents_are_runs() {
    for packets in [1, 3] {
        let payload = |at: i64| cme(1 + (at % packets) as u32, START_NS + at * 2 * MILLISECOND, "the same book");
        let side =
            |group: u8| (0..30 * packets).map(move |at| (at * 2 * MILLISECOND + i64::from(group), group, payload(at)));
        let desk = Desk::new();
        let (a, b) = (desk.capture("a.pcap", side(1)), desk.capture("b.pcap", side(2)));
        desk.both("cme-mdp3", &a, &b).iter().for_each(|stored| stored.is_healthy(&[packets as usize; 30]));
    }
}

#[test]
fn a_number_that_rolls_over_opens_a_run_at_once() {
    let payload = |at: u32| cme((u32::MAX - 19).wrapping_add(at), START_NS, &format!("{at}"));
    let desk = Desk::new();
    let [a, b] = sides(&desk, &(0..50).map(payload).collect::<Vec<_>>(), 5_000);
    desk.both("cme-mdp3", &a, &b).iter().for_each(|stored| stored.is_healthy(&[20, 30]));
}

#[test]
fn a_capture_clock_that_is_years_off_and_too_slow_loses_nothing() {
    // Each packet is two minutes after the one before, but the clock counts less than ten seconds.
    let (years_ns, step_ns) = (START_NS / 10, 120_000 * MILLISECOND);
    let packet = |at: i64, group| {
        (at * step_ns * 10 / 128 - years_ns, group, cme(1 + at as u32, START_NS + at * step_ns, &format!("{at}")))
    };
    let desk = Desk::new();
    let [a, b] = [1, 2].map(|group| desk.capture(&format!("{group}.pcap"), (0..50).map(|at| packet(at, group))));
    desk.both("cme-mdp3", &a, &b).iter().for_each(|stored| stored.is_healthy(&[50]));
}

#[test]
fn a_session_that_lost_its_place_goes_on_with_its_run_and_its_gap() {
    let one = |sequence| mold("ONE", sequence, &format!("ONE {sequence}"));
    let others = (0..11).map(|at| mold(&format!("S{at}"), 1, "first"));
    let payloads = [1, 2].map(one).into_iter().chain(others).chain([2, 6, 7].map(one));
    let desk = Desk::new();
    let file = desk.capture("a.pcap", (0..).zip(payloads).map(|(at, payload)| (at * 4_000 * MILLISECOND, 1, payload)));
    let stored = desk.run("moldudp64", "streams_max = 8", &[(&file, &["239.1.1.1:30001"])]);
    assert_eq!(stored.runs["moldudp64/ONE/r0"], [b"ONE 1", b"ONE 2", b"ONE 6", b"ONE 7"]);
    assert_eq!((stored.runs.len(), stored.lost, stored.unplaced_counts(), stored.exit), (12, 3, Vec::new(), Some(0)));
}

/// A side with the messages `sequences` of run `run`. Each run has its own minute, and a message each 100 µs.
fn part(group: u8, lag_ns: i64, run: i64, sequences: impl Iterator<Item = u64>) -> Vec<Sent> {
    let at_ns = |sequence: u64| run * 60_000 * MILLISECOND + sequence as i64 * 100_000 + lag_ns;
    sequences.map(|sequence| (at_ns(sequence), group, mold("DAY", sequence, &format!("{run} {sequence}")))).collect()
}

#[test]
fn a_leading_side_that_misses_a_restart_joins_the_new_run() {
    let desk = Desk::new();
    // Its next number in the new run is the one that it would have had in the old run.
    let a = desk.capture("a.pcap", [part(1, 0, 0, 1..51), part(1, 0, 1, 51..301)].concat());
    let b = |lag_ns| desk.capture("b.pcap", [part(2, lag_ns, 0, 1..51), part(2, lag_ns, 1, 1..301)].concat());
    desk.both("moldudp64", &a, &b(7_000)).iter().for_each(|stored| stored.is_healthy(&[50, 300]));
    // Side B has not even begun the new run when side A returns. Until they meet, nothing shows the restart.
    for stored in desk.both("moldudp64", &a, &b(8 * MILLISECOND)) {
        assert_eq!((stored.sizes()[1], stored.lost, stored.exit), (300, 0, Some(3)), "{}", stored.said);
        stored.has_line(&[&format!("side A has missed a restart: messages 51 to {} of", stored.sizes()[0])]);
    }
}

#[test]
fn a_lagging_side_alone_has_the_last_packet_before_a_restart() {
    let desk = Desk::new();
    // Number 60 is sent just before the restart, and 80 µs after the last packet that any side has.
    let sent_ns = |run: i64, sequence: u32| (run * 60 + i64::from(sequence)) * 20_000 - run * 15_000;
    let side = |group: u8, lag_ns: i64, old: Vec<u32>| -> Vec<Sent> {
        let all = old.into_iter().map(|sequence| (0, sequence)).chain((1..=90).map(|sequence| (1, sequence)));
        let packet = |run, sequence| cme(sequence, START_NS + sent_ns(run, sequence), &format!("{run} {sequence}"));
        all.map(|(run, sequence)| (sent_ns(run, sequence) + lag_ns, group, packet(run, sequence))).collect()
    };
    let a = desk.capture("a.pcap", side(1, 0, (1..=56).collect()));
    let b = desk.capture("b.pcap", side(2, 400_000, (1..=56).chain([60]).collect()));
    for stored in desk.both("cme-mdp3", &a, &b) {
        assert_eq!(
            (stored.sizes(), stored.lost, stored.unplaced_counts()),
            (vec![57, 90], 3, vec![]),
            "{}",
            stored.said
        );
    }
}

#[test]
fn a_side_that_begins_with_the_second_run_is_a_copy() {
    let desk = Desk::new();
    let a = desk.capture("a.pcap", [part(1, 0, 0, 1..101), part(1, 0, 1, 2..101)].concat());
    let b = desk.capture("b.pcap", part(2, 7_000, 1, 1..101));
    desk.both("moldudp64", &a, &b).iter().for_each(|stored| stored.is_healthy(&[100, 100]));
}

#[test]
fn sides_with_only_first_copies_restart_together() {
    let desk = Desk::new();
    let side = |group: u8, first: [u64; 2]| -> Vec<Sent> {
        (0..2).flat_map(|run| part(group, 0, run, (first[run as usize]..101).step_by(2))).collect()
    };
    let (a, b) = (desk.capture("a.pcap", side(1, [1, 2])), desk.capture("b.pcap", side(2, [2, 1])));
    desk.both("moldudp64", &a, &b).iter().for_each(|stored| stored.is_healthy(&[100, 100]));
}

#[test]
fn loops_of_one_packet_need_no_send_time() {
    let desk = Desk::new();
    let side = |group: u8| (0..20).flat_map(move |run| part(group, group.into(), run, 1..2));
    let (a, b) = (desk.capture("a.pcap", side(1)), desk.capture("b.pcap", side(2)));
    desk.both("moldudp64", &a, &b).iter().for_each(|stored| stored.is_healthy(&[1; 20]));
}

#[test]
fn a_restart_without_a_pause_is_no_second_copy_that_fills_gaps() {
    let run = |run: u64| (1..=100).map(move |sequence| mold("DAY", sequence, &format!("{run} {sequence}")));
    let mut payloads: Vec<Vec<u8>> = (0..2).flat_map(run).collect();
    payloads.remove(5);
    let desk = Desk::new();
    let [a, _] = sides(&desk, &payloads, 0);
    let csv = crate::support::command::text(&sluice(&["feed", "gaps", "--csv", a.to_str().expect("UTF-8")]).stdout);
    let rows: Vec<&str> = csv.lines().skip(1).collect();
    assert!(rows.len() == 1 && rows[0].starts_with("239.1.1.1:30001,all,6,6,1,"), "{csv}");
}
