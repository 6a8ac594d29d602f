//! The one producer of a feed's ring, for a feed with `cores` and `publish_core`. Each part sends its records over a link.
//!
//! A link has two queues: one of records, and one with the bodies of the messages. The part never waits for this worker.

mod part;
#[cfg(test)]
mod tests;

use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use sluice_base::units::{CaptureClock, Side, StreamId};
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::publish::{PublishedMessage, Publisher};
use sluice_runtime::config::{self, Feed};
use sluice_runtime::runtime::link::{Doorbell, LinkReceiver, link};
use sluice_runtime::runtime::worker::{Turn, Worker};

use self::part::PartPublisher;
use super::publish::FirstRun;

/// Records taken from each link in a turn: about 10 µs of work, so no part waits long for its turn.
const BATCH_RECORDS: usize = 256;
/// No message is longer than a UDP datagram.
const BODY_BYTES_MAX: usize = 1 << 16;
/// The space of a link for each packet of `link`. IEX's packets have 2 messages on average, and a frame has up to 1,500 bytes.
const PACKET_RECORDS: usize = 8;
const PACKET_BYTES: usize = 2_048;

/// One call of [`Publisher`]. The stream has the number that its part gave it.
#[derive(Clone, Copy)]
enum Record {
    /// Its body is next in the queue of bodies.
    Message {
        stream: StreamId,
        side: Side,
        clock: CaptureClock,
        bytes: u32,
        sequence: u64,
        capture_ns: i64,
        send_ns: Option<i64>,
    },
    Begin {
        stream: StreamId,
        key: SessionKey,
        run: u32,
        base: u64,
        capture_ns: i64,
        is_continued: bool,
    },
    Gap {
        stream: StreamId,
        first: u64,
        last: u64,
        capture_ns: i64,
    },
    EndMark {
        stream: StreamId,
        next: u64,
        capture_ns: i64,
    },
    End {
        stream: StreamId,
        capture_ns: i64,
    },
    SideState {
        key: SessionKey,
        side: Side,
        live: bool,
        capture_ns: i64,
    },
    /// The last record of a part.
    Finish,
}

/// The size of the link from one part.
#[derive(Clone, Copy)]
pub struct LinkSize {
    pub records: usize,
    pub body_bytes: usize,
}

impl LinkSize {
    /// The end of a gap releases a full reorder window at once. So the link holds the window, and `link` packets.
    pub fn of(feed: &Feed) -> LinkSize {
        let (window, packets) = (feed.window as usize, feed.link as usize);
        let body_bytes = window * config::WINDOW_BYTES_PER_MESSAGE as usize + packets * PACKET_BYTES;
        LinkSize { records: window + packets * PACKET_RECORDS, body_bytes: body_bytes.max(BODY_BYTES_MAX) }
    }

    /// Its memory.
    pub fn bytes(self) -> u64 {
        (self.records * size_of::<Record>() + self.body_bytes) as u64
    }
}

/// The state that both ends of a link share. It changes rarely.
#[derive(Default)]
struct Shared {
    /// The part has records for which the link had no space.
    is_behind: AtomicBool,
    /// The keys that the worker has repeated in the ring. Only the first part gets and counts them.
    repeated: AtomicU64,
}

/// The reading end of the link from one part.
struct Input {
    records: LinkReceiver<Record>,
    bodies: rtrb::Consumer<u8>,
    shared: Arc<Shared>,
    /// Wakes the part's core.
    doorbell: Arc<Doorbell>,
    is_finished: bool,
}

/// Writes the records of all parts into one ring.
pub struct PublishWorker {
    name: String,
    ring: Box<dyn Publisher>,
    doorbell: Arc<Doorbell>,
    inputs: Vec<Input>,
    /// Holds a body that crosses the end of its queue.
    joined: Vec<u8>,
    /// Records of the parts that were no messages.
    events: u64,
}

impl PublishWorker {
    /// `doorbell` belongs to the worker's core.
    pub fn new(feed: &str, ring: Box<dyn Publisher>, doorbell: Arc<Doorbell>) -> PublishWorker {
        let (name, joined) = (format!("publish {feed}"), Vec::with_capacity(BODY_BYTES_MAX));
        PublishWorker { name, ring, doorbell, inputs: Vec::new(), joined, events: 0 }
    }

    /// Adds a link, and returns its other end for the arbiter of a part. `doorbell` belongs to the part's core.
    pub fn add_part(&mut self, part: &Feed, doorbell: Arc<Doorbell>, first_run: FirstRun) -> Box<dyn Publisher> {
        let (size, shared) = (LinkSize::of(part), Arc::<Shared>::default());
        let (record_sender, records) = link(size.records, &self.doorbell);
        let (body_sender, bodies) = rtrb::RingBuffer::new(size.body_bytes);
        self.inputs.push(Input { records, bodies, shared: Arc::clone(&shared), doorbell, is_finished: false });
        Box::new(PartPublisher::new(record_sender, body_sender, shared, first_run, part.streams_max() as usize))
    }

    /// Publishes one batch of a part. Each part counts its streams from 0, so the parts take the ring's numbers in turn.
    fn take(&mut self, part: usize) -> usize {
        let parts = self.inputs.len() as u32;
        let (input, ring) = (&mut self.inputs[part], &mut *self.ring);
        let own = |stream: StreamId| StreamId(stream.0 * parts + part as u32);
        for taken in 0..BATCH_RECORDS {
            let Some(record) = input.records.pop() else { return taken };
            match record {
                Record::Message { stream, side, clock, bytes, sequence, capture_ns, send_ns } => {
                    let chunk = input.bodies.read_chunk(bytes as usize).expect("a body is sent before its record");
                    let (stream, body) = (own(stream), contiguous(chunk.as_slices(), &mut self.joined));
                    ring.message(&PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body });
                    chunk.commit_all();
                    continue;
                }
                Record::Begin { stream, key, run, base, capture_ns, is_continued } => {
                    if is_continued {
                        ring.set_continued();
                    }
                    ring.stream_begin(own(stream), &key, run, base, capture_ns);
                }
                Record::Gap { stream, first, last, capture_ns } => ring.gap(own(stream), first, last, capture_ns),
                Record::EndMark { stream, next, capture_ns } => ring.end_mark(own(stream), next, capture_ns),
                Record::End { stream, capture_ns } => ring.stream_end(own(stream), capture_ns),
                Record::SideState { key, side, live, capture_ns } => ring.side_state(&key, side, live, capture_ns),
                Record::Finish => {
                    input.is_finished = true;
                    if self.drained() {
                        self.ring.finish();
                    }
                    return taken + 1;
                }
            }
            self.events += 1;
        }
        BATCH_RECORDS
    }

    /// Takes a batch of each part, and wakes the readers. Returns the number of records.
    fn publish(&mut self, now: i64) -> usize {
        let mut work = 0;
        for part in 0..self.inputs.len() {
            let taken = self.take(part);
            let input = &self.inputs[part];
            // The part may sleep, and its gap records wait for this space.
            if taken > 0 && input.shared.is_behind.load(Ordering::Relaxed) {
                input.doorbell.ring();
            }
            work += taken;
        }
        self.ring.turn(now);
        let repeated = self.ring.counts().marks.saturating_sub(self.events);
        if let Some(first) = self.inputs.first()
            && first.shared.repeated.load(Ordering::Relaxed) != repeated
        {
            first.shared.repeated.store(repeated, Ordering::Relaxed);
        }
        work
    }
}

/// The two pieces as one slice. Only once in each round of the queue is there a second piece.
#[inline]
fn contiguous<'a>((first, second): (&'a [u8], &[u8]), joined: &'a mut Vec<u8>) -> &'a [u8] {
    if second.is_empty() {
        return first;
    }
    joined.clear();
    joined.extend_from_slice(first);
    joined.extend_from_slice(second);
    joined
}

impl Worker for PublishWorker {
    fn name(&self) -> &str {
        &self.name
    }

    /// With the arbiters, so the ring is complete before its serve stops.
    fn stage(&self) -> u8 {
        1
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        self.ring.start().map(|()| Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        self.publish(turn.now)
    }

    /// It has nothing to do: each part sends [`Record::Finish`] when it has stopped.
    fn stop(&mut self, _turn: &mut Turn<'_>) {}

    fn drained(&self) -> bool {
        self.inputs.iter().all(|input| input.is_finished)
    }
}
