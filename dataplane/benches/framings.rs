//! What the framings cost: the same messages of a real day in several of them, from the UDP payload to gap detection. All framings take
//! turns in each round, so that the host's ups and downs hit them alike.

#[path = "../tests/support/data_folder.rs"]
mod data_folder;

use std::hint::black_box;

use sluice::capture::source::file::FileSource;
use sluice::config::capture::protocols;
use sluice::feed::gap::{GapScanner, GapSettings};
use sluice::sys::clock::monotonic_ns;
use sluice::wire::framing::segment::{Protocol, SegmentKind};
use sluice::wire::framing::{iextp, write};
use sluice::wire::packet;

/// The first one is what the others are compared with.
const PROTOCOLS: [&str; 7] = ["iex-tp", "moldudp64", "cme-mdp3", "cboe-pitch", "miax-mach", "nyse-pillar", "eobi"];
const ROUNDS: usize = 101;

/// Payloads one behind the other, as a receive ring holds them.
struct Payloads {
    name: String,
    protocol: Protocol,
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Payloads {
    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.ends.iter().scan(0, |start, &end| {
            let payload = &self.bytes[*start..end];
            *start = end;
            Some(payload)
        })
    }

    /// One pass: ns a packet to read it, and with gap detection.
    fn pass(&self) -> [f64; 2] {
        let packets = self.ends.len() as f64;
        let started = monotonic_ns();
        let mut sum = 0;
        for payload in self.iter() {
            if let Ok(segment) = self.protocol.parse(payload) {
                sum += segment.first + u64::from(segment.count);
            }
        }
        black_box(sum);
        let parse = (monotonic_ns() - started) as f64 / packets;
        let mut scanner = GapScanner::new(GapSettings::default());
        let started = monotonic_ns();
        for (at, payload) in self.iter().enumerate() {
            if let Ok(segment) = self.protocol.parse(payload) {
                scanner.on_segment(&segment, segment.send_ns.unwrap_or(at as i64 * 1_000));
            }
        }
        let both = (monotonic_ns() - started) as f64 / packets;
        scanner.finish();
        let streams = scanner.streams();
        assert!(streams.len() == 1 && streams[0].gaps.is_empty(), "{}: {streams:?}", self.name);
        [parse, both]
    }
}

/// The packets of a real day; without the data none.
fn day() -> Vec<Vec<u8>> {
    let path = data_folder::path().join("iex/20180127_IEXTP1_TOPS1.6.pcap.gz");
    let Ok(mut source) = FileSource::open(path.to_str().expect("UTF-8")) else { return Vec::new() };
    let mut payloads = Vec::new();
    while let Some(found) = source.next().expect("readable") {
        let view = packet::udp(found.data, found.link).expect("UDP");
        let segment = iextp::parse(view.payload).expect("a segment");
        // Some framings have no heartbeats: all get the packets with messages.
        if segment.kind == SegmentKind::Data {
            payloads.push(view.payload.to_vec());
        }
    }
    payloads
}

fn in_framing(day: &[Vec<u8>], name: &str, protocol: Protocol) -> Payloads {
    let mut payloads = Payloads { name: name.into(), protocol, bytes: Vec::new(), ends: Vec::new() };
    let key = write::key_of(protocol, 1, 7);
    let mut next = protocol.first_number();
    for payload in day {
        let segment = iextp::parse(payload).expect("a segment");
        if protocol == Protocol::IexTp || name.starts_with("iex-tp") {
            payloads.bytes.extend_from_slice(payload);
        } else {
            let bodies: Vec<Vec<u8>> = segment.messages().map(|body| write::message_of(protocol, body)).collect();
            let messages: Vec<&[u8]> = bodies.iter().map(Vec::as_slice).collect();
            let count = if write::numbers_messages(protocol) { segment.count } else { 1 };
            let packet = write::Packet { first: next, count, send_ns: segment.send_ns, messages: &messages };
            if !write::write(&key, &packet, &mut payloads.bytes) {
                continue;
            }
            next += u64::from(count);
        }
        payloads.ends.push(payloads.bytes.len());
    }
    payloads
}

fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() {
    let day = day();
    if day.is_empty() {
        println!("no data: set SLUICE_DATA");
        return;
    }
    let mut all: Vec<Payloads> =
        PROTOCOLS.iter().map(|name| in_framing(&day, name, protocols::find(name).expect("a known protocol"))).collect();
    let plan = Protocol::Described(protocols::plan("iex-tp").expect("a plan"));
    all.push(in_framing(&day, "iex-tp by its form", plan));
    let plan = Protocol::Described(protocols::plan("moldudp64").expect("a plan"));
    all.push(in_framing(&day, "moldudp64 by its form", plan));
    let mut times = vec![[const { Vec::<f64>::new() }; 2]; all.len()];
    // `cargo test` gives no --bench, and only checks that this program runs.
    let rounds = if std::env::args().any(|word| word == "--bench") { ROUNDS } else { 1 };
    for _ in 0..rounds {
        for (payloads, times) in all.iter().zip(&mut times) {
            let pass = payloads.pass();
            times.iter_mut().zip(pass).for_each(|(times, ns)| times.push(ns));
        }
    }
    println!("{:<24}{:>10}{:>14}{:>16}{:>12}", "ns a packet, median", "packets", "parse", "parse and gap", "to iex-tp");
    let mut first = None;
    for (payloads, times) in all.iter().zip(&mut times) {
        let [parse, both] = times.each_mut().map(|times| median(times));
        let first = *first.get_or_insert(both);
        println!("{:<24}{:>10}{parse:>14.1}{both:>16.1}{:>12.2}", payloads.name, payloads.ends.len(), both / first);
    }
}
