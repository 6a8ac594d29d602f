//! A queue reads headers and makes fingerprints for its arbiter, on the same core or on another one.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::Relaxed;

use sluice::internal::metrics::table::Source;
use sluice::internal::wire::framing::moldudp64;

use crate::feed::protocol::read_back::read;
use crate::support::command::sluice;
use crate::support::frames::Udp;
use crate::support::memory_queue::{Faults, MemoryQueue, Pace, Scripted};
use crate::support::pipeline::{HOLDING, Lines, SMALL_STORE, Tampering, live_config, number, reread, start};

/// Around a page of fingerprints, and around the most that a queue makes for a packet.
const COUNTS: [u16; 8] = [1, 0, 23, 64, 129, 128, 300, 65];
const PACKETS: usize = 5 * COUNTS.len();

/// Sequence, whether it is a late fill, and body.
type Message = (u64, bool, Vec<u8>);

/// Packets with few messages have lengths up to 70 bytes.
fn body(sequence: u64, count: u16) -> Vec<u8> {
    let bytes = sequence % if count < 64 { 71 } else { 3 };
    (0..bytes).map(|at| (sequence + at) as u8).collect()
}

/// The frames of a side, and its messages. If it `differs`, its last message has one more byte.
fn side(differs: bool) -> (Vec<Scripted>, Vec<Message>) {
    let (mut frames, mut messages) = (Vec::new(), Vec::new());
    for (place, count) in COUNTS.into_iter().cycle().take(PACKETS).enumerate() {
        let sequence = messages.len() as u64 + 1;
        let mut payload = moldudp64::Header { session: *b"SESSION001", sequence, count }.encode().to_vec();
        for number in sequence..sequence + u64::from(count) {
            let mut body = body(number, count);
            body.extend((differs && place + 1 == PACKETS && number + 1 == sequence + u64::from(count)).then_some(7));
            moldudp64::write_message(&body, &mut payload);
            messages.push((number, false, body));
        }
        let frame = Udp::to(Ipv4Addr::new(239, 192, 0, 1), 10_378, &payload).frame().into();
        frames.push(Scripted { capture_ns: 1_000 * place as i64, frame });
    }
    (frames, messages)
}

#[test]
fn packets_of_any_size_are_merged_and_compared_on_one_core_and_on_several() {
    for one_core in [true, false] {
        let directory = tempfile::tempdir().expect("a directory");
        // The fingerprints of single packets fit beside so short a link, and those of a whole batch do not.
        let feed = format!("{HOLDING}start = \"session\"\nlink = 64\n");
        let lines = Lines { protocol: "moldudp64", feed: &feed, store: SMALL_STORE };
        let mut config = live_config(directory.path(), &lines, 512, "239.192.0.1:10378");
        if one_core {
            config.interfaces.iter_mut().for_each(|interface| interface.cores = vec!["arbiter".into()]);
        }
        let ((a, sent), (b, _)) = (side(false), side(true));
        let payloads = a.iter().map(|sent| sent.frame[42..].to_vec());
        let payloads: Vec<_> = payloads.filter(|payload| payload.len() > moldudp64::HEADER_BYTES).collect();
        let [a, b] = [a, b].map(|frames| MemoryQueue::new(frames, 512, 256, Pace::Released, Faults::default()));
        let facts = [a.facts(), b.facts()];
        let running = start(&config, BTreeMap::from([("a", vec![a]), ("b", vec![b])]), &Tampering::default());
        let all = PACKETS as u64;
        for released in [[1, 0], [1, 1], [4, 1], [6, 1], [all, 1], [all, 4], [all, 6], [all, all - 1], [all, all]] {
            facts.iter().zip(released).for_each(|(facts, count)| facts.released.store(count, Relaxed));
            let taken = released.iter().sum::<u64>();
            running.wait("the arbiter", |running| number(&running.capture.status().1["feeds"][0]["segments"]) == taken);
        }
        let finished = running.stop();
        finished.balanced();
        let counts = finished.report.streams[0].counts;
        assert_eq!((counts.unique, counts.duplicate), (sent.len() as u64, sent.len() as u64 - 65));
        assert_eq!(finished.capture["feeds"][0]["unplaced"]["differs"], 1);
        assert!(reread(directory.path()).values().any(|stream| stream.messages == sent));
        let [store, out] = ["", "out.pcap"].map(|name| directory.path().join(name).display().to_string());
        sluice(&["store", "export", &store, "--out", &out]);
        assert!(read(&out).into_iter().map(|(_, payload)| payload).eq(payloads));
    }
}
