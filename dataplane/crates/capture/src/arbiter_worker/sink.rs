//! Takes the merged messages and events from the arbiter: publishes them at once, and stages them for the store.

use std::net::SocketAddr;

use sluice_base::sys::clock;
use sluice_base::sys::xdp::frame::FrameToken;
use sluice_base::units::{CaptureClock, SIDES_MAX, Side, StreamId};
use sluice_base::wire::absent::{Absent, Cause, Owner};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_base::wire::framing::segment::{Messages, SessionKey};
use sluice_base::wire::tri::Extent;
use sluice_feed::arbiter::output::{Copied, CopiedRecord, CopiedRecords, MARK_ITEMS_MAX, MessageSpan, StoreItem};
use sluice_feed::arbiter::publish::PublishedMessage;
use sluice_feed::arbiter::{Arrival, Sink};

use super::Outlet;
use super::recent_gaps::TimedGap;
use crate::received::MissingMessages;
use crate::stats::ArbiterCounter;

/// Size of a copy frame. The longest message fits with its header, and many short messages share a frame.
pub const COPY_FRAME_BYTES: u32 = sluice_runtime::config::COPY_FRAME_BYTES;

/// Messages or frames that did not reach the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Loss {
    /// The stream.
    pub stream: StreamId,
    /// The cause: `link_full` or `copy_pool`.
    pub cause: &'static str,
    /// First sequence.
    pub first: u64,
    /// Last sequence.
    pub last: u64,
}

/// A part of the arbiter's output for one packet. The tag is separate, as in [`crate::received::RxItem`].
#[repr(C, u64)]
pub enum Staged {
    /// Messages in the frame of the current packet.
    Current(MessageSpan),
    /// A frame with copied records, and the number of messages in it.
    Copies(FrameToken, u32),
    /// An event.
    Event(StoreItem<FrameToken>),
}

/// Most events that wait at once. For each number: a loss, the marks and the end of a stream. Then the groups, the beginning
/// and the missed messages of the next.
pub fn events_max(streams_max: usize) -> usize {
    (4 + MARK_ITEMS_MAX + SIDES_MAX) * streams_max
}

/// Most parts for one packet. The copy pool limits the frames with copies.
pub fn staged_max(copy_frames: u32, streams_max: usize) -> usize {
    copy_frames as usize + 1 + events_max(streams_max)
}

/// Records for the next copy frame.
pub struct Packing {
    pub bytes: Vec<u8>,
    pub messages: u32,
    /// The encoded envelope of the next messages, and whether the frame has it.
    envelope: Vec<u8>,
    has_envelope: bool,
}

impl Packing {
    pub fn new() -> Packing {
        let [bytes, envelope] = [0; 2].map(|_| Vec::with_capacity(COPY_FRAME_BYTES as usize));
        Packing { bytes, messages: 0, envelope, has_envelope: false }
    }
}

impl Outlet {
    /// Adds a record to the next copy frame.
    fn pack(&mut self, record: CopiedRecord<'_>) {
        if self.packing.bytes.len() + self.packing.envelope.len() + record.encoded_bytes() > COPY_FRAME_BYTES as usize {
            self.flush_packing();
        }
        if let Copied::Message { .. } = record.kind {
            self.packing.messages += 1;
            if !std::mem::replace(&mut self.packing.has_envelope, true) {
                self.packing.bytes.extend_from_slice(&self.packing.envelope);
            }
        }
        record.encode(&mut self.packing.bytes);
    }

    /// Copies the records into a frame.
    pub fn flush_packing(&mut self) {
        if self.packing.bytes.is_empty() {
            return;
        }
        let messages = std::mem::take(&mut self.packing.messages);
        self.packing.has_envelope = false;
        let pool = self.pool.as_mut().expect("started");
        match pool.take() {
            Some(mut filling) => {
                let bytes = self.packing.bytes.len();
                filling.bytes()[..bytes].copy_from_slice(&self.packing.bytes);
                self.staged.push(Staged::Copies(filling.into_token(bytes, 0), messages));
            }
            None => {
                self.counters.add(ArbiterCounter::LostCopyPool, u64::from(messages));
                let bytes = std::mem::take(&mut self.packing.bytes);
                self.lose_records(&bytes, Cause::CopyPool, Outlet::stage_loss);
                self.packing.bytes = bytes;
            }
        }
        self.packing.bytes.clear();
    }

    /// Publishes messages of the current packet.
    fn publish_run(&mut self, stream: StreamId, arrival: &Arrival<'_>, from: u64, run: Messages<'_>) {
        let Some(publisher) = &mut self.publisher else { return };
        let segment = &arrival.segment;
        for (index, body) in run.enumerate() {
            publisher.message(&PublishedMessage {
                stream,
                side: arrival.side,
                sequence: from + index as u64,
                capture_ns: arrival.capture_ns,
                clock: self.clock,
                send_ns: segment.send_ns,
                body,
            });
        }
    }

    /// The time of an event that is no message.
    fn event_ns(&self) -> i64 {
        self.packet_time.unwrap_or_else(clock::utc_ns)
    }

    /// Once in each turn: wakes the readers and updates the counters.
    pub fn publisher_turn(&mut self, now: i64) {
        let Some(publisher) = &mut self.publisher else { return };
        publisher.turn(now);
        let counts = publisher.counts();
        self.counters.set(ArbiterCounter::Published, counts.messages);
        self.counters.set(ArbiterCounter::PublishedMarks, counts.marks);
        self.counters.set(ArbiterCounter::PublishRefused, counts.refused);
    }
}

impl Sink for Outlet {
    fn set_clock(&mut self, clock: CaptureClock) {
        self.clock = clock;
    }

    fn set_envelope(&mut self, envelope: Option<&Envelope<'_>>) {
        self.packing.envelope.clear();
        self.packing.has_envelope = false;
        CopiedRecords::encode_envelope(envelope, &mut self.packing.envelope);
    }

    fn set_groups(&mut self, groups: &[Option<SocketAddr>]) {
        self.groups = std::array::from_fn(|side| groups.get(side).copied().flatten());
    }

    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64) {
        if let Some(known) = self.runs.get_mut(stream.0 as usize) {
            *known = Some((*key, run));
            self.stream_groups[stream.0 as usize] = self.groups;
        }
        let capture_ns = self.event_ns();
        if let Some(publisher) = &mut self.publisher {
            let stored = self.stored.as_ref().and_then(|runs| runs.get()?.get(key));
            if stored.is_some_and(|stored| stored.run == run && stored.next <= base && !stored.is_compared) {
                publisher.set_continued();
            }
            publisher.stream_begin(stream, key, run, base, capture_ns);
        }
        self.flush_packing();
        for (side, group) in (0..).zip(self.groups) {
            if let Some(group) = group.filter(|_| self.stored.is_some()) {
                self.stage(Staged::Event(StoreItem::group(*key, Side(side), group)));
            }
        }
        self.stage(Staged::Event(StoreItem::StreamBegin { stream, key: *key, run, base, capture_ns }));
    }

    fn emit_arrival(
        &mut self,
        stream: StreamId,
        arrival: &Arrival<'_>,
        from: u64,
        to: u64,
        last: bool,
        late_fill: bool,
    ) {
        let segment = &arrival.segment;
        let (skipped, run) = segment.part(from, to);
        if late_fill {
            self.gaps.filled += to - from;
        } else {
            self.publish_run(stream, arrival, from, run);
        }
        if last && !self.more {
            self.flush_packing();
            let span = MessageSpan {
                stream,
                first: from,
                count: (to - from) as u32,
                offset: self.block_offset + skipped as u32,
                bytes: run.rest().len() as u32,
                framing: run.framing(),
                late_fill,
                send_ns: segment.send_ns,
            };
            return self.stage(Staged::Current(span));
        }
        for (index, body) in run.enumerate() {
            let (Arrival { side, capture_ns, .. }, clock) = (*arrival, self.clock);
            let kind = Copied::Message { side, capture_ns, clock, send_ns: segment.send_ns, late_fill, body };
            self.pack(CopiedRecord { stream, sequence: from + index as u64, kind });
        }
    }

    fn emit_held(&mut self, stream: StreamId, sequence: u64, side: Side, capture_ns: i64, send_ns: i64, body: &[u8]) {
        let (clock, send_ns) = (self.clock, (send_ns != i64::MIN).then_some(send_ns));
        if let Some(publisher) = &mut self.publisher {
            publisher.message(&PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body });
        }
        let kind = Copied::Message { side, capture_ns, clock, send_ns, late_fill: false, body };
        self.pack(CopiedRecord { stream, sequence, kind });
    }

    fn emit_late_copy(
        &mut self,
        stream: StreamId,
        sequence: u64,
        side: Side,
        capture_ns: i64,
        send_ns: i64,
        body: &[u8],
    ) {
        let (clock, send_ns) = (self.clock, (send_ns != i64::MIN).then_some(send_ns));
        self.gaps.filled += 1;
        let kind = Copied::Message { side, capture_ns, clock, send_ns, late_fill: true, body };
        self.pack(CopiedRecord { stream, sequence, kind });
    }

    fn missing(&mut self, stream: StreamId, key: &SessionKey, first: u64, last: u64) {
        if let Some(recover) = &mut self.recover {
            // A full link: the messages stay a gap, which is counted.
            let _ = recover.push(MissingMessages { stream, session: key.session.0, first, last });
        }
    }

    fn gap(&mut self, stream: StreamId, first: u64, last: u64) {
        let capture_ns = self.event_ns();
        if let Some(publisher) = &mut self.publisher {
            publisher.gap(stream, first, last, capture_ns);
        }
        if let Some(&Some((session, run))) = self.runs.get(stream.0 as usize) {
            self.gaps.push(TimedGap { session, run, first, last, time_ns: capture_ns });
        }
        self.pack(CopiedRecord { stream, sequence: first, kind: Copied::Gap { last, capture_ns } });
    }

    fn not_running(&mut self, stream: StreamId, extent: Extent) {
        let absent = Absent { owner: Owner::Stream(stream), cause: Cause::NotRunning, records: 0, extent };
        self.stage(Staged::Event(absent.item()));
    }

    fn end_mark(&mut self, stream: StreamId, end: Point) {
        if let Some(publisher) = &mut self.publisher {
            publisher.end_mark(stream, end.next, end.at_ns);
        }
    }

    fn marks(&mut self, stream: StreamId, _side: Side, marks: &Marks) {
        let Some(&Some((key, _))) = self.runs.get(stream.0 as usize).filter(|_| self.merged) else { return };
        self.flush_packing();
        StoreItem::marks(stream, key, marks).for_each(|item| self.stage(Staged::Event(item)));
    }

    fn stream_end(&mut self, stream: StreamId) {
        let capture_ns = self.event_ns();
        if let Some(publisher) = &mut self.publisher {
            publisher.stream_end(stream, capture_ns);
        }
        self.flush_packing();
        self.stage(Staged::Event(StoreItem::StreamEnd { stream, capture_ns }));
    }

    fn side_state(&mut self, session: &SessionKey, side: Side, live: bool) {
        let capture_ns = self.event_ns();
        if let Some(publisher) = &mut self.publisher {
            publisher.side_state(session, side, live, capture_ns);
        }
    }
}
