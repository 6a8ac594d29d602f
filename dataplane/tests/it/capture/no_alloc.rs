//! The hot path allocates nothing after the start. A counting allocator checks the pipeline, turn by turn, on one thread. It counts
//! only the calling thread, so that other tests do not disturb it.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::Arc;

use sluice::internal::feed::arbiter::{Arbiter, ArbiterSettings, Arrival, Sink};
use sluice::internal::feed::gap::{GapScanner, GapSettings};
use sluice::internal::feed::generate::{Product, Settings};
use sluice::internal::feed::split::SideSplit;
use sluice::internal::units::{CaptureClock, Side, StreamId};
use sluice::internal::wire::framing::iextp;
use sluice::internal::wire::framing::segment::{Segment, SessionKey};
use sluice::internal::wire::packet::{self, LinkType};

use crate::support::feed::{Packet, Publisher};
use crate::support::memory_queue::{Facts, Faults, MemoryQueue, Pace, Scripted};
use crate::support::pipeline::{ByHand, Lines, PATIENT, Sides, live_config, number, sides, with_layout};
use crate::support::wait::Deadline;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static BYTES: Cell<i64> = const { Cell::new(0) };
}

/// Counts by thread; the memory is the system allocator's.
struct Counting;

fn count(bytes: i64) {
    // A thread that is ending has no counter, and no test reads it.
    let _ = ALLOCATIONS.try_with(|counter| counter.set(counter.get() + u64::from(bytes >= 0)));
    let _ = BYTES.try_with(|counter| counter.set(counter.get() + bytes));
}

// SAFETY: every call goes to `System` with the same arguments; counting touches no memory that is allocated.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        count(-(layout.size() as i64));
        // SAFETY: the caller's promises are passed on.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(0);
        let _ = BYTES.try_with(|counter| counter.set(counter.get() + bytes as i64 - layout.size() as i64));
        // SAFETY: the caller's promises are passed on.
        unsafe { System.realloc(at, layout, bytes) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

pub fn allocations() -> u64 {
    ALLOCATIONS.with(Cell::get)
}

/// Bytes that this thread took and did not give back.
fn bytes() -> u64 {
    BYTES.with(Cell::get).try_into().expect("given back by the thread that took them")
}

#[test]
fn the_allocator_counts() {
    let before = allocations();
    let boxed = std::hint::black_box(Box::new(7_u64));
    assert_eq!(allocations() - before, 1, "{boxed}");
}

/// A session without an idle stretch, 2 % lost on each side.
fn lossy_sides(messages: u64) -> Sides {
    let settings = Settings { idle_every: 0, ..Settings::new(Product::Deep, messages, 31) };
    let split = |delay_ns| SideSplit { loss: 0.02, delay_ns, jitter_ns: 20_000, ..SideSplit::default() };
    sides(&settings, 31, &[split(0), split(15_000)])
}

#[test]
#[ignore = "slow"]
fn a_segment_on_its_way_from_queue_to_disk_allocates_nothing() {
    let sides = lossy_sides(40_000);
    allocates_nothing(&sides, "aaaa");
    allocates_nothing(&sides, "abcd");
}

fn allocates_nothing(sides: &Sides, layout: &str) {
    let directory = tempfile::tempdir().expect("a directory");
    let least = sides.packets.iter().map(Vec::len).min().expect("two") as u64;
    let queue =
        |packets: &Vec<Scripted>| MemoryQueue::new(packets.clone(), 4_096, 1_024, Pace::Released, Faults::default());
    let queues: Vec<MemoryQueue> = sides.packets.iter().map(queue).collect();
    let facts: Vec<Arc<Facts>> = queues.iter().map(MemoryQueue::facts).collect();
    // Flushes only when a block is full; no second segment: a segment's beginning may allocate.
    let store = "segment = \"64MiB\"\nblock = \"128KiB\"\nblocks_in_flight = 32\nflush = \"1h\"\n";
    let feed = format!("{PATIENT}window = 4096\n");
    let lines = Lines { protocol: "iex-tp", feed: &feed, store };
    let config = live_config(directory.path(), &lines, 4_096, "239.192.0.1:10378");
    let mut hand = ByHand::start(&with_layout(config, layout), queues, |_| None);
    // The start: streams begin, the first segment is made, one of each block's tables is filled.
    hand.until(&facts, least / 4, 20);
    let blocks = |hand: &ByHand| number(&hand.store.status()["written_blocks"]);
    let written = blocks(&hand);
    let before = allocations();
    hand.until(&facts, least, 20);
    let allocated = allocations() - before;
    let written = blocks(&hand) - written;
    assert!(written > 5, "{written} blocks were written meanwhile");
    assert_eq!(hand.fault, None);
    // A stream's lists grow by doubling.
    assert!(allocated <= 12, "{} segments and {written} blocks allocated {allocated} times", 2 * (least - least / 4));
}

/// Gives everything away.
struct Nowhere(u64);

impl Sink for Nowhere {
    fn stream_begin(&mut self, _: StreamId, _: &SessionKey, _: u32, _: u64) {}
    fn emit_arrival(&mut self, _: StreamId, _: &Arrival<'_>, from: u64, to: u64, _: bool, _: bool) {
        self.0 += to - from;
    }
    fn emit_held(&mut self, _: StreamId, _: u64, _: Side, _: i64, _: i64, _: &[u8]) {
        self.0 += 1;
    }
    fn emit_late_copy(&mut self, _: StreamId, _: u64, _: Side, _: i64, _: i64, _: &[u8]) {
        self.0 += 1;
    }
    fn gap(&mut self, _: StreamId, _: u64, _: u64) {}
    fn stream_end(&mut self, _: StreamId) {}
    fn side_state(&mut self, _: &SessionKey, _: Side, _: bool) {}
}

fn segment(frame: &[u8]) -> Segment<'_> {
    let view = packet::udp(frame, LinkType::Ethernet).expect("a UDP frame");
    iextp::parse(view.payload).expect("a segment")
}

/// Both sides' packets in the order of their stamps.
fn in_order(sides: &Sides) -> Vec<(Side, Scripted)> {
    let of = |(side, packets): (u8, &Vec<Scripted>)| {
        packets.iter().map(move |p| (Side(side), p.clone())).collect::<Vec<_>>()
    };
    let mut all: Vec<(Side, Scripted)> = (0..).zip(&sides.packets).flat_map(of).collect();
    all.sort_by_key(|(side, packet)| (packet.capture_ns, *side));
    all
}

#[test]
fn the_arbiter_allocates_nothing_for_a_message() {
    let arrivals = in_order(&lossy_sides(20_000));
    let mut arbiter = Arbiter::new(ArbiterSettings { window_messages: 4_096, ..ArbiterSettings::live(2) });
    let mut sink = Nowhere(0);
    let (start, rest) = arrivals.split_at(arrivals.len() / 4);
    let mut give = |(side, packet): &(Side, Scripted)| {
        let arrival = Arrival { side: *side, capture_ns: packet.capture_ns, segment: segment(&packet.frame) };
        arbiter.on_segment(&arrival, packet.capture_ns, &mut sink);
    };
    start.iter().for_each(&mut give);
    let before = allocations();
    rest.iter().for_each(&mut give);
    // A stream's lists grow by doubling.
    assert!(allocations() - before <= 12, "{} over {} segments", allocations() - before, rest.len());
    assert!(sink.0 > 10_000, "{} messages", sink.0);
}

/// One message of session `id`.
fn message(id: u32, first: u64) -> Packet {
    let mut publisher = Publisher::new(id);
    publisher.skip(first - 1);
    publisher.packet(1)
}

#[test]
fn streams_take_memory_as_they_come_and_stay_below_the_stated_bound() {
    const STREAMS: usize = 4000;
    let gaps_max = ArbiterSettings::ranges_of(4096);
    let settings = ArbiterSettings { streams_max: 4096, gaps_max, ..ArbiterSettings::live(2) };
    let memory = settings.memory();
    let before = bytes();
    let mut arbiter = Arbiter::new(settings);
    let empty = bytes() - before;
    assert!(empty <= memory.reserved, "{empty} bytes, {} stated", memory.reserved);
    assert!(memory.reserved < 64 << 20, "{memory:?}");
    let mut sink = Nowhere(0);
    let mut give = |arbiter: &mut Arbiter, packet: &Packet| {
        for side in [Side::A, Side::B] {
            let arrival = Arrival { side, capture_ns: packet.send(), segment: packet.segment() };
            arbiter.on_segment(&arrival, packet.send(), &mut sink);
        }
    };
    for id in 0..STREAMS as u32 {
        give(&mut arbiter, &message(id, 1));
    }
    assert_eq!(arbiter.streams().len(), STREAMS);
    let idle = (bytes() - before - empty) / STREAMS as u64;
    assert!(idle <= memory.stream_idle_max, "{idle} bytes for an idle stream, {} stated", memory.stream_idle_max);
    // The busiest that a stream can be: it loses every second message.
    let before = bytes();
    for first in (3..6_000).step_by(2) {
        give(&mut arbiter, &message(7, first));
    }
    let busy = bytes() - before + idle;
    assert!(busy <= memory.stream_max, "{busy} bytes for a busy stream, {} stated", memory.stream_max);
}

#[test]
fn the_gap_scanner_allocates_nothing_without_a_gap() {
    let settings = Settings::new(Product::Tops, 20_000, 32);
    let sides = sides(&settings, 32, &[SideSplit::default(); 2]);
    let mut scanner = GapScanner::new(GapSettings::default());
    let (start, rest) = sides.packets[0].split_at(100);
    let mut give = |packet: &Scripted| scanner.on_segment(&segment(&packet.frame), packet.capture_ns);
    start.iter().for_each(&mut give);
    let before = allocations();
    rest.iter().for_each(&mut give);
    assert_eq!(allocations() - before, 0, "over {} segments", rest.len());
    assert_eq!(scanner.streams()[0].lost(), 0);
}

/// A served and a mirrored ring, stepped by this thread: after the start neither records, nor heartbeats, nor repair
/// allocate, in any transport.
#[test]
fn a_ring_is_served_and_mirrored_without_allocation() {
    use crate::support::ring::mirrors::{Shm, Source, Way, group, udp_port};
    use sluice::internal::ring::replication::step::{Mirror, Server};

    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, 1 << 12, 40);
        let bind = "127.0.0.1:0".parse().expect("an address");
        let mut settings = sluice::internal::config::Serve::new("s", "", ring.0.clone(), bind);
        match way {
            Way::Tcp => {}
            Way::Unicast => settings.udp = Some(udp_port()),
            Way::Multicast => settings.multicast = Some(group().parse().expect("a group")),
        }
        settings.interface = std::net::Ipv4Addr::LOCALHOST;
        let mut server = Server::new(&settings).expect("binds");
        let mut wanted = sluice::internal::config::Mirror::new("m", "", server.address().to_string(), copy.0.clone());
        (wanted.unicast, wanted.interface) = (way == Way::Unicast, std::net::Ipv4Addr::LOCALHOST);
        let mut mirror = Mirror::new(&wanted).expect("made");
        let deadline = Deadline::new();
        let mut allocated = 0;
        while mirror.status().next <= 20_000 {
            deadline.check(format_args!("{way:?}: {:?}", mirror.status()));
            let head = source.head();
            if mirror.status().live && mirror.status().next > head {
                source.push([1, 7, 100, 1_000][head as usize % 4], 0);
            }
            let before = allocations();
            server.step().expect("steps");
            mirror.step().expect("steps");
            // The first ones fill the buffers that are kept.
            if head > 10_000 {
                allocated += allocations() - before;
            }
        }
        assert_eq!(allocated, 0, "{way:?}");
    }
}

#[test]
fn a_feed_is_published_without_allocation() {
    use sluice::internal::feed::arbiter::publish::{PublishedMessage, Publisher};
    use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
    use sluice::internal::wire::feed_record::StampOrigin;
    use sluice::internal::wire::framing::segment::{Protocol, SessionId};

    let path = crate::support::ring::mirrors::Shm::new("publish-alloc");
    let mut publisher = FeedPublisher::new(PublishSettings {
        path: path.to_path_buf(),
        capacity: 64,
        arena_bytes: 1 << 17,
        huge_pages: false,
        numa_node: None,
        stamp: StampOrigin::File,
    });
    publisher.start().expect("a ring");
    let key = SessionKey { protocol: Protocol::IexTp, protocol_id: 0x8004, channel: 1, session: SessionId::default() };
    // A stream's beginning may allocate: its key is kept.
    publisher.stream_begin(StreamId(0), &key, 0, 1, 5);
    let before = allocations();
    for sequence in 1..=1_000_u64 {
        let (capture_ns, send_ns) = (7 + sequence as i64, None);
        if sequence % 100 == 0 {
            publisher.gap(StreamId(0), sequence, sequence, capture_ns);
            publisher.side_state(&key, Side::B, sequence % 200 == 0, capture_ns);
        } else {
            let body = &[sequence as u8; 64];
            let (stream, side, clock) = (StreamId(0), Side::B, CaptureClock::Recorder);
            let message = PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body };
            publisher.message(&message);
        }
        // Beats and looks at the clock are due now and then.
        publisher.turn(sequence as i64 * 1_000_000);
    }
    publisher.stream_end(StreamId(0), 2_000);
    publisher.turn(2_000_000_000);
    let counts = publisher.counts();
    assert_eq!((counts.messages, allocations() - before), (990, 0), "{counts:?}");
    assert!(counts.marks > 1_000 / 32, "streams began again: {counts:?}");
}
