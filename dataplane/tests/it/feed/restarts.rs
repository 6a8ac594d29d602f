//! Feeds that restart their numbering under the same name. A lower number in a later packet shows it, or a reset, or other signs if
//! the packets have neither time nor session.

use sluice::internal::config::capture::protocols::find;
use sluice::internal::feed::gap::{GapScanner, GapSettings, StreamGaps};
use sluice::internal::wire::framing::write::{Packet, key_of, message_of, write};

const START_NS: i64 = 1_790_000_000_000_000_000;
const MS: i64 = 1_000_000;

/// Gap detection over packets of one message each: (ms after the start, number).
fn scan(protocol: &str, packets: impl IntoIterator<Item = (i64, u64)>) -> Vec<StreamGaps> {
    let protocol = find(protocol).expect("known");
    let (key, message) = (key_of(protocol, 1, 0), message_of(protocol, b"a message"));
    let mut scanner = GapScanner::new(GapSettings::default());
    for (at_ms, first) in packets {
        let now_ns = START_NS + at_ms * MS;
        let mut payload = Vec::new();
        let packet = Packet { first, count: 1, send_ns: Some(now_ns), messages: &[&message] };
        assert!(write(&key, &packet, &mut payload));
        scanner.on_segment(&protocol.parse(&payload).expect("reads back"), now_ns + 10_000);
    }
    scanner.finish();
    scanner.streams()
}

/// The numbers `first..=last`, one a ms from `from_ms` on.
fn day(from_ms: i64, first: u64, last: u64) -> impl Iterator<Item = (i64, u64)> + Clone {
    (first..=last).map(move |number| (from_ms + number as i64, number))
}

fn told(streams: &[StreamGaps]) -> Vec<(u64, u64, u64, u64)> {
    streams.iter().map(|one| (one.first_sequence, one.last_sequence, one.lost(), one.duplicates)).collect()
}

#[test]
fn a_lower_number_with_a_later_send_time_begins_a_run() {
    for protocol in ["cme-mdp3", "nyse-pillar", "opra", "eobi"] {
        let days = day(0, 1, 200).chain(day(300, 1, 150));
        assert_eq!(told(&scan(protocol, days)), [(1, 200, 0, 0), (1, 150, 0, 0)], "{protocol}");
    }
}

#[test]
fn without_time_and_session_a_silence_or_the_first_number_begins_a_run() {
    for protocol in ["cboe-pitch", "otc-link", "nse-mtbt"] {
        // After a night of silence the first packets are lost.
        let nights = day(0, 1, 200).chain(day(60_000, 5, 150));
        assert_eq!(told(&scan(protocol, nights)), [(1, 200, 0, 0), (1, 150, 4, 0)], "{protocol}");
        // The publisher was restarted at once.
        let at_once = day(0, 1, 900).chain(day(900, 1, 150));
        assert_eq!(told(&scan(protocol, at_once)), [(1, 900, 0, 0), (1, 150, 0, 0)], "{protocol}");
        // The same, with the first packets lost: the next ones look like late copies until there are many.
        let unseen = day(0, 1, 900).chain(day(900, 5, 150));
        let streams = told(&scan(protocol, unseen));
        assert_eq!((streams.len(), streams[0].1, streams[1].1), (2, 900, 150), "{protocol}: {streams:?}");
        assert!(streams[0].3 < 40, "{protocol}: {streams:?}");
    }
}

#[test]
fn late_packets_and_copies_begin_no_run() {
    for protocol in ["cboe-pitch", "deribit", "cme-mdp3"] {
        // Each tenth packet comes three packets late; the fiftieth comes twice.
        let mut packets: Vec<(i64, u64)> = (1..=900).map(|n| (n as i64, n)).collect();
        for at in (10..890).step_by(10) {
            let (_, number) = packets.remove(at);
            packets.insert(at + 3, (0, number));
        }
        packets.insert(52, packets[49]);
        let in_order = packets.iter().enumerate().map(|(at, (_, number))| (at as i64, *number));
        // The send time of a late packet is its own.
        let late =
            |(at, number): (i64, u64)| if protocol == "cme-mdp3" { (number as i64, number) } else { (at, number) };
        assert_eq!(told(&scan(protocol, in_order.map(late))), [(1, 900, 0, 1)], "{protocol}");
    }
}
