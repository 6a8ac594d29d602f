//! `feed arbitrate` and `feed gaps` on two healthy sides that split, time and repeat their packets differently.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use crate::support::command::command_in;
use crate::support::feed::{Packet, Publisher, Recorder};
use crate::support::{self, Process};
use sluice::internal::feed::arbiter::{Arbiter, ArbiterSettings};
use sluice::internal::feed::gap::{GapScanner, GapSettings};
use sluice::internal::sys::clock::thread_cpu_ns;
use sluice::internal::units::{NANOS_PER_SECOND, Side};

/// The folder with the captures of both sides.
fn pairs() -> Option<PathBuf> {
    Some(support::data()?.join("reported/arbitration"))
}

fn report(pairs: &Path, command: &str, files: &[&str]) -> Value {
    let files = files.iter().map(|file| pairs.join(format!("{file}.pcap")));
    let output = Process::run(command_in(Path::new("."), &["feed", command, "--json"]).args(files));
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let is_implausible = report["unplaced"]["implausible"].as_u64() > Some(0);
    let code = match command {
        // The captures lack their end marks.
        "gaps" => 1,
        _ if is_implausible => 3,
        _ => 0,
    };
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    report
}

/// The one stream's (emitted, duplicates, lost, late, rejected).
fn arbitrated(pairs: &Path, pair: &str) -> [u64; 5] {
    let report = report(pairs, "arbitrate", &[&format!("{pair}-a"), &format!("{pair}-b")]);
    let streams = report["streams"].as_array().expect("streams");
    assert_eq!(streams.len(), 1, "{report}");
    let of = |key: &str| streams[0][key].as_u64().unwrap_or_else(|| panic!("{key}: {report}"));
    [of("unique"), of("duplicate"), of("gap"), of("late"), of("rejected_wild")]
}

#[test]
fn sides_that_cut_their_packets_differently_are_one_stream() {
    let Some(pairs) = pairs() else { return };
    assert_eq!(arbitrated(&pairs, "overlap"), [30, 13, 0, 0, 0]);
}

#[test]
fn sides_whose_clocks_differ_are_one_stream() {
    let Some(pairs) = pairs() else { return };
    assert_eq!(arbitrated(&pairs, "gateway"), [400, 400, 0, 0, 0]);
}

#[test]
fn both_gateways_in_one_input_are_no_loss() {
    let Some(pairs) = pairs() else { return };
    let report = report(&pairs, "gaps", &["gateway-a", "gateway-b"]);
    for stream in report["streams"].as_array().expect("streams") {
        assert_eq!((stream["run"].as_u64(), &stream["gaps"]), (Some(0), &Value::Array(Vec::new())), "{report}");
        assert_eq!(stream["unconfirmed"].as_u64(), Some(0), "{report}");
    }
}

#[test]
fn the_same_implausible_number_on_both_sides_counts_once() {
    let Some(pairs) = pairs() else { return };
    assert_eq!(arbitrated(&pairs, "wild"), [100, 100, 0, 0, 6]);
    let report = report(&pairs, "gaps", &["wild-a"]);
    let stream = &report["streams"][0];
    assert_eq!((stream["messages"].as_u64(), stream["unconfirmed"].as_u64()), (Some(100), Some(1)), "{report}");
    assert_eq!(stream["gaps"], Value::Array(Vec::new()), "{report}");
}

#[test]
fn last_packets_of_an_old_session_belong_to_that_session() {
    // A has lost the last packets and is in the new numbering; then B brings them: it lags, or its network changed their order.
    for (b_was_first, clock_ns) in [(false, 0), (true, 0), (false, 40_000_000), (true, -40_000_000)] {
        let mut publisher = Publisher::new(1);
        let old = publisher.packets(&[5, 5, 5, 5, 5]);
        publisher.restart(NANOS_PER_SECOND);
        let new = publisher.packets(&[3, 3, 3, 3]);
        let by_b = |packet: &Packet| {
            let mut packet = packet.clone();
            packet.send_ns = Some(packet.send() + clock_ns);
            packet
        };
        let mut arbiter = Arbiter::new(ArbiterSettings { streams_max: 4, ..ArbiterSettings::live(2) });
        let mut out = Recorder::default();
        let mut now = old[0].send();
        let mut give = |side, packet: &Packet| {
            now = now.max(packet.send()) + 1_000;
            out.give(&mut arbiter, side, packet, now);
        };
        old[..3].iter().for_each(|packet| give(Side::A, packet));
        old[..3].iter().for_each(|packet| give(Side::B, &by_b(packet)));
        new.iter().for_each(|packet| give(Side::A, packet));
        if b_was_first {
            new[..2].iter().for_each(|packet| give(Side::B, &by_b(packet)));
        }
        old[3..].iter().for_each(|packet| give(Side::B, &by_b(packet)));
        new.iter().for_each(|packet| give(Side::B, &by_b(packet)));
        arbiter.finish(now, &mut out);
        let merged = out.merged().expect("in order");
        let counts: Vec<_> = arbiter.streams().iter().map(|stream| *stream.counts()).collect();
        assert_eq!(merged.len(), 2, "{counts:?}");
        let sequences = |stream: u32| merged[&stream].bodies.keys().copied().collect::<Vec<_>>();
        assert_eq!(sequences(0), (1..=25).collect::<Vec<_>>(), "B's clock is {clock_ns} ns ahead: {counts:?}");
        assert_eq!(sequences(1), (1..=12).collect::<Vec<_>>(), "B's clock is {clock_ns} ns ahead: {counts:?}");
    }
}

/// Packets of `streams` sessions in turn.
fn in_turn(streams: u32) -> Vec<Packet> {
    let mut publishers: Vec<Publisher> = (0..streams).map(Publisher::new).collect();
    let rounds = 8_000 / streams;
    (0..rounds).flat_map(|_| publishers.iter_mut().map(|publisher| publisher.packet(1)).collect::<Vec<_>>()).collect()
}

/// The shortest CPU time of some tries: what else the machine does only adds.
fn shortest(mut work: impl FnMut()) -> Duration {
    let time = |_| {
        let began = thread_cpu_ns();
        work();
        Duration::from_nanos((thread_cpu_ns() - began) as u64)
    };
    (0..5).map(time).min().expect("some tries")
}

#[test]
#[ignore = "slow"]
fn a_packet_of_one_stream_costs_the_same_among_thousands() {
    let (few, many) = (in_turn(8), in_turn(4_000));
    let scan = |packets: &[Packet]| {
        let mut scanner = GapScanner::new(GapSettings::default());
        packets.iter().for_each(|packet| scanner.on_segment(&packet.segment(), packet.send()));
        scanner.streams().len()
    };
    let arbitrate = |packets: &[Packet]| {
        let mut arbiter = Arbiter::new(ArbiterSettings { streams_max: 4_096, ..ArbiterSettings::files(1) });
        let mut out = Recorder::default();
        packets.iter().for_each(|packet| out.give(&mut arbiter, Side::A, packet, packet.send()));
        arbiter.streams().len()
    };
    assert_eq!((scan(&few), scan(&many), arbitrate(&few), arbitrate(&many)), (8, 4_000, 8, 4_000));
    // A search through all streams would make it several hundred times as long; making 4,000 streams costs a few times.
    for (name, work) in [("gaps", &scan as &dyn Fn(&[Packet]) -> usize), ("arbitrate", &arbitrate)] {
        let (short, long) = (shortest(|| _ = work(&few)), shortest(|| _ = work(&many)));
        assert!(long < 100 * short, "{name}: {short:?} with 8 streams, {long:?} with 4,000");
    }
}
