//! `feed gaps` and `feed arbitrate` find the same runs, with any clocks. A limit that changes the result is a fault.

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use serde_json::json;

use super::*;
use crate::support::Process;
use crate::support::command::command_in;

const SECOND_US: i64 = 1_000_000;
const HOUR_US: i64 = 3600 * SECOND_US;

/// A packet with one message. Cboe's is from "Multicast PITCH", "Sequenced Unit Header".
fn packet(protocol: &str, group: u8, number: u64, id: u64, at_us: i64) -> Timed {
    let payload = match protocol {
        "cme-mdp3" => return cme_packet(group, number as u32, at_us),
        "moldudp64" => mold::packet(number, 1, |_| mold::body(id)),
        _ => [&[18, 0, 1, 1][..], &(number as u32).to_le_bytes(), &[10, 0x21], &id.to_le_bytes()].concat(),
    };
    (at_us + i64::from(group), frame(group, &payload))
}

/// Packets of a run, 100 µs apart. Each run has its own ten seconds.
fn part(protocol: &str, group: u8, run: u64, numbers: impl IntoIterator<Item = u64>) -> Vec<Timed> {
    let at_us = |number| run as i64 * 10 * SECOND_US + 100 * number as i64;
    numbers.into_iter().map(|number| packet(protocol, group, number, run << 32 | number, at_us(number))).collect()
}

fn later(frames: Vec<Timed>, by_us: i64) -> Vec<Timed> {
    frames.into_iter().map(|(at_us, frame)| (at_us + by_us, frame)).collect()
}

/// The run and the number of each message that `--csv` lists for a side.
fn lost(list: &Ran, side: &str) -> Vec<(u64, u64)> {
    let rows = list.out.lines().map(|row| row.split(',').collect::<Vec<_>>()).filter(|row| row[1] == side);
    let rows = rows.map(|row| [8, 2, 3].map(|at| row[at].parse::<u64>().expect("a number")));
    rows.flat_map(|[run, first, last]| (first..=last).map(move |number| (run, number))).collect()
}

#[track_caller]
fn pipe_ends(folder: &Folder, code: i32, file: &str, line: &str, why: &str) {
    let mut command = command_in(folder.0.path(), &line.split(' ').collect::<Vec<_>>());
    let output = Process::run(command.stdin(std::fs::File::open(folder.path(file)).unwrap()));
    assert!(output.status.code() == Some(code) && text(&output.stderr).contains(why), "{}", text(&output.stderr));
}

/// Writes the files `a`, `b` and `both`. Returns the messages that no side has.
fn random_day(folder: &Folder, protocol: &str, seed: u64) -> Vec<(u64, u64)> {
    let mut random = Pcg64Mcg::seed_from_u64(seed);
    let lengths: Vec<u64> = (0..random.random_range(2..12)).map(|_| random.random_range(40..150)).collect();
    let sent: Vec<(u64, u64)> =
        (0..).zip(&lengths).flat_map(|(run, &last)| (1..=last).map(move |n| (run, n))).collect();
    // One side begins late, ends early, or is down for a time.
    let (weak, length) = (random.random_range(1..=2), random.random_range(0..sent.len() * 2 / 3));
    let from = [0, sent.len() - length, random.random_range(0..sent.len() - length)][random.random_range(0..3)];
    let offset_us = [0, 300, 37 * SECOND_US, HOUR_US][random.random_range(0..4)] * [1, -1][random.random_range(0..2)];
    let mut missing: BTreeSet<(u64, u64)> = sent.iter().copied().collect();
    let [a, b] = [1, 2].map(|group| {
        let mut frames = Vec::new();
        for (at, &(run, number)) in sent.iter().enumerate() {
            // No packet can show a loss at the end of a run, or before the day.
            let shows = group != weak && (at == 0 || number == lengths[run as usize]);
            if shows || !(random.random_bool(0.08) || (group == weak && (from..from + length).contains(&at))) {
                missing.remove(&(run, number));
                frames.extend(part(protocol, group, run, [number]));
            }
        }
        later(frames, offset_us * i64::from(group - 1))
    });
    folder.capture("both", [&a[..], &b].concat());
    folder.capture("a", a);
    folder.capture("b", b);
    missing.into_iter().collect()
}

/// `SLUICE_DAYS` sets the seeds, such as `0..300`. The files of a wrong day are kept.
#[test]
#[ignore = "slow"]
fn both_commands_find_the_true_losses_of_random_days() {
    let mut wrong = Vec::new();
    let seeds = std::env::var("SLUICE_DAYS").unwrap_or_else(|_| "0..18".into());
    let seeds: Vec<u64> = seeds.split("..").map(|seed| seed.parse().expect("a number")).collect();
    // In the last two days, a side returns early in a run.
    for seed in (seeds[0]..seeds[1]).chain([137, 191]) {
        let (mut folder, protocol) = (Folder::new(), ["cme-mdp3", "moldudp64", "cboe-pitch"][seed as usize % 3]);
        let (truth, files) = (random_day(&folder, protocol, seed), ["a b", "both"][seed as usize % 2]);
        for (verb, code) in [("gaps", 1), ("arbitrate", 0)] {
            let list = folder.output(&format!("feed {verb} {files} --csv --protocol {protocol}"));
            let found = lost(&list, "all");
            if (list.code, &found) != (code, &truth) {
                folder.0.disable_cleanup(true);
                let path = folder.0.path().display();
                wrong.push(format!(
                    "seed {seed} in {path}, {verb}: {} lost for {}: {:?}",
                    found.len(),
                    truth.len(),
                    list.err
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_copy_that_begins_three_loops_later_is_compared_with_the_same_loops() {
    let folder = Folder::new();
    let numbers = |run| (1..=20).filter(move |&number| ![(1, 7), (6, 9)].contains(&(run, number)));
    let side = |group, from| (from..10).flat_map(move |run| part("cme-mdp3", group, run, numbers(run)));
    folder.capture("loops", side(1, 0).chain(side(2, 3)));
    let list = folder.ends(1, "feed gaps loops --csv");
    let before_b = (0..3).flat_map(|run| (1..=20).map(move |number| (run, number)));
    assert_eq!(lost(&list, "all"), [(1, 7), (6, 9)]);
    assert_eq!(lost(&list, "B"), Vec::from_iter(before_b.chain([(6, 9)])));
    pipe_ends(&folder, 3, "loops", "feed gaps - --protocol cme-mdp3", "the copies have different runs");
}

#[test]
fn a_run_keeps_the_first_messages_that_it_repeats() {
    let folder = Folder::new();
    let side = |group, lost: &[u64]| {
        let mut again = part("moldudp64", group, 0, without(1..=500, lost));
        again.push((10_050, frame(group, &mold::header(mold::SESSION, 101, 0))));
        [part("moldudp64", group, 0, 1..=900), later(again, 10 * SECOND_US), part("moldudp64", group, 1, 501..=900)]
            .concat()
    };
    folder.capture("whole", side(1, &[]));
    let gaps = folder.ends(1, "feed gaps whole --json");
    assert_eq!([gaps.each("messages"), gaps.each("duplicates")], [json!([900, 900]), json!([0, 0])]);
    pipe_ends(&folder, 1, "whole", "feed gaps -", "its duplicates may be another run");
    folder.capture("a", side(1, &[1, 70, 500]));
    folder.capture("b", side(2, &[300]));
    folder.ends(0, "feed arbitrate whole --out one");
    folder.ends(0, "feed arbitrate a b --out two");
    assert_eq!(folder.run("moldudp64", &["a", "b"]).code, 0);
    for store in ["one", "two", "s"] {
        assert_eq!(folder.stored(store), ["moldudp64/SESSION001/r0 900", "moldudp64/SESSION001/r1 900"], "{store}");
    }
}

#[test]
fn a_repeated_beginning_that_cannot_wait_is_a_fault() {
    let folder = Folder::new();
    let packet = |run: u8, number: u64| {
        let payload = mold::packet(number, 1, |_| vec![1 + run * u8::from(number > 220); 40_000]);
        (i64::from(run) * SECOND_US + number as i64, frame(1, &payload))
    };
    folder.capture("a", (0..2).flat_map(|run| (1..=225).map(move |number| packet(run, number))));
    let merged = folder.ends(3, "feed arbitrate a --protocol moldudp64 --out s");
    assert!(merged.err.contains("/r1 repeats more messages than can wait"), "{merged:?}");
}

#[test]
fn a_side_that_is_down_during_a_restart_joins_the_new_run() {
    let folder = Folder::new();
    folder.capture("a", [part("cboe-pitch", 1, 0, 1..=200), part("cboe-pitch", 1, 1, 300..=400)].concat());
    folder.capture("b", later((0..2).flat_map(|run| part("cboe-pitch", 2, run, 1..=400)).collect(), 300));
    for (verb, code) in [("gaps", 1), ("arbitrate", 0)] {
        let list = folder.ends(code, &format!("feed {verb} a b --protocol cboe-pitch --csv"));
        assert!(
            lost(&list, "A").into_iter().eq((201..=400).map(|n| (0, n)).chain((1..300).map(|n| (1, n)))),
            "{list:?}"
        );
    }
}

#[test]
fn a_side_that_is_an_hour_late_fills_the_gaps_and_keeps_its_times() {
    let folder = Folder::new();
    let side = |group, runs: std::ops::Range<u64>, lost: u64| -> Vec<Timed> {
        runs.flat_map(|run| part("cboe-pitch", group, run, without(1..=20, &[lost]))).collect()
    };
    folder.capture("a", side(1, 0..30, 7));
    folder.capture("b", later(side(2, 0..30, 9), HOUR_US));
    let merged = folder.ends(0, "feed arbitrate a b --protocol cboe-pitch --out s --json");
    assert_eq!(merged.each("unique"), json!(vec![20; 30]));
    assert!(merged.err.contains("the times of side B are 3600.000001 s later"), "{merged:?}");
    let late = folder.ends(0, "store query s --time 2026-09-21T15:00:00Z..");
    assert_eq!(late.out.matches(",message,").count(), 30);
    pipe_ends(&folder, 3, "b", "feed arbitrate a - --protocol cboe-pitch", "a run may be counted twice");
    folder.capture("b", [side(2, 0..16, 9), later(side(2, 16..30, 9), HOUR_US)].concat());
    let stepped = folder.ends(3, "feed arbitrate a b --protocol cboe-pitch");
    assert!(stepped.err.contains("a side can lag by at most 8 runs"), "{stepped:?}");
}

#[test]
fn a_sender_that_sets_its_clock_back_continues_its_run() {
    let folder = Folder::new();
    let side = |group| {
        let sent = (0..2).flat_map(|run| (1..=60).map(move |number| (run, number)));
        sent.map(move |(run, number)| {
            let at_us = run * SECOND_US + 1000 * i64::from(number);
            let step_us = if (run, number) > (0, 30) { HOUR_US } else { 0 };
            (at_us + 2500 * i64::from(group), cme_packet(group, number, at_us - step_us).1)
        })
    };
    folder.capture("a", side(1));
    folder.capture("b", side(2));
    assert_eq!(folder.ends(3, "feed gaps a --protocol cme-mdp3 --json").each("messages"), json!([60, 60]));
    assert_eq!(folder.ends(0, "feed arbitrate a b --protocol cme-mdp3 --json").each("unique"), json!([60, 60]));
}

#[test]
#[ignore = "slow"]
fn a_late_side_fills_seventy_thousand_gaps() {
    let folder = Folder::new();
    let side = |group: u8| part("moldudp64", group, 0, (u64::from(group)..140_000).step_by(2));
    folder.capture("a", side(1));
    folder.capture("b", later(side(2), 37 * SECOND_US));
    let merged = folder.ends(0, "feed arbitrate a b --window 16 --details");
    assert!(merged.out.contains("lost 0 in 0 gaps"), "{merged:?}");
}

#[test]
#[ignore = "slow"]
fn many_channels_are_merged_and_too_many_are_a_fault() {
    let folder = Folder::new();
    let write = |channels: u16| {
        for (name, side) in [("a", 1), ("b", 2)] {
            let packet = |channel: u16, number: u32| {
                let (at_us, frame) = cme_packet(side, number, 10_000 * i64::from(number) + i64::from(channel));
                (at_us, Udp::to([239, 0, 0, side].into(), 30_000 + channel, &frame[42..]).frame())
            };
            folder.capture(name, (0..channels).flat_map(|channel| [packet(channel, 1), packet(channel, 2)]));
        }
    };
    write(1500);
    let merged = folder.ends(0, "feed arbitrate a b --protocol cme-mdp3 --details");
    assert!(merged.out.contains("1500 streams: 3000 messages"), "{:?}", merged.out.lines().next());
    write(2050);
    for verb in ["gaps", "arbitrate"] {
        let refused = folder.ends(3, &format!("feed {verb} a b --protocol cme-mdp3"));
        assert!(refused.err.contains("only 4096 groups are compared"), "{}", refused.err);
    }
}
