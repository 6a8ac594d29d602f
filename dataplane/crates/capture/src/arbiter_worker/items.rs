//! Takes one item, and reads its frame: packets of files, answers of a request server, and all that fits no lane.

use sluice_base::sys::xdp::frame::FrameToken;
use sluice_base::units::{Side, StreamId};
use sluice_base::wire::framing::envelope::{Envelope, Envelopes};
use sluice_base::wire::framing::segment::{Protocol, Segment, SegmentKind};
use sluice_base::wire::packet::{self, LinkType};
use sluice_feed::arbiter::output::MessageSpan;
use sluice_feed::arbiter::publish::PublishedMessage;
use sluice_feed::arbiter::unplaced::{Frame, Reason};
use sluice_feed::arbiter::{Arbiter, Arrival, InOrder};

use super::{ArbiterWorker, Datagram, Outlet, TimeSource};
use crate::received::{RxItem, offset_in};
use crate::stats::ArbiterCounter;

impl ArbiterWorker {
    #[inline(always)]
    pub(super) fn on_item(&mut self, protocol: Protocol, item: RxItem, now: i64) {
        match item {
            RxItem::Frame { token, payload_offset, payload_bytes, side, group, segment } => {
                if !segment {
                    return self.on_rejected(token, side, payload_offset, now);
                }
                let now = match self.time {
                    TimeSource::Live => now,
                    TimeSource::Packets => {
                        self.packet_time = self.packet_time.max(token.capture_ns);
                        // The time of this packet, not the latest one: a wrong timestamp must not affect the gaps after it.
                        self.outlet.packet_time = Some(token.capture_ns);
                        self.packet_time
                    }
                };
                let token = token.with_payload(payload_offset, payload_bytes);
                let datagram = Datagram { offset: payload_offset, bytes: payload_bytes, side, group };
                match self.in_order(protocol, &token, datagram, now) {
                    Some(Some(span)) => self.outlet.hand_over(token, side, span),
                    Some(None) => self.outlet.pass_raw(token, side),
                    None => self.on_datagram(token, datagram, now),
                }
            }
            RxItem::Recovered { stream, payload_bytes, token } => self.on_recovered(stream, payload_bytes, token, now),
            RxItem::End { side } => {
                let now = if self.time == TimeSource::Live { now } else { self.packet_time };
                self.arbiter.end_side(side, now, &mut self.outlet);
                self.outlet.pass_on(&self.areas);
            }
        }
    }

    /// Tries [the short path](Outlet::in_order) for a datagram with one packet.
    #[inline(always)]
    fn in_order(
        &mut self,
        protocol: Protocol,
        token: &FrameToken,
        datagram: Datagram,
        now: i64,
    ) -> Option<Option<MessageSpan>> {
        let Datagram { offset, bytes, side, group } = datagram;
        let packet = self.areas.packet(token);
        let payload = &packet[offset as usize..][..bytes as usize];
        let mut segment = protocol.only_header(payload)?;
        segment.session = segment.session.in_group(group);
        self.outlet.in_order(&mut self.arbiter, (token, packet), side, segment, now)
    }

    /// A frame without a packet of the feed. `reason` is from [`RxItem::rejected`].
    #[cold]
    fn on_rejected(&mut self, token: FrameToken, side: Side, reason: u32, now: i64) {
        let (protocol, view) = (self.protocol, packet::udp(self.areas.packet(&token), LinkType::Ethernet));
        let packets = std::iter::successors(view.ok().map(|view| view.payload), |payload| protocol.next(payload));
        let found = packets.map(|payload| Reason::of_packet(protocol, payload, &protocol.parse(payload)));
        // The source has only the reason of the last packet in the datagram, and does not know a heartbeat without a number.
        let worst = || found.max_by_key(|reason| reason.map(Reason::is_fault));
        let exact = |given| match given {
            Reason::Other | Reason::Checksum | Reason::Sender => Some(given),
            _ => worst().unwrap_or(Some(given)),
        };
        if let Some(reason) = RxItem::reason(reason).and_then(exact) {
            self.arbiter.set_clock(token.clock());
            let frame = Frame { bytes: self.areas.packet(&token), cut: token.cut, to: None, envelope: None };
            self.arbiter.unplace(side, token.capture_ns, frame, reason);
            self.arbiter.take_unplaced(|packet| self.outlet.keep(packet, now));
        }
        self.outlet.pass_raw(token, side);
    }

    /// The general path, for any datagram.
    #[inline(never)]
    fn on_datagram(&mut self, token: FrameToken, Datagram { offset, bytes, side, group }: Datagram, now: i64) {
        let packet = self.areas.packet(&token);
        let mut payload = &packet[offset as usize..(offset + bytes) as usize];
        let to = packet::udp(packet, LinkType::Ethernet).ok().map(|view| view.to());
        let (frame, mut messages) = (Frame { bytes: packet, cut: token.cut, to, envelope: None }, 0);
        let (whole, mut envelopes) = (payload, Envelopes::default());
        self.arbiter.set_clock(token.clock());
        loop {
            let next = self.protocol.next(payload);
            // A datagram can hold several packets of the feed. The source has seen one that is readable; others may not be.
            let parsed = self.protocol.parse(payload);
            if let Ok(mut segment) = parsed {
                segment.session = segment.session.in_group(group);
                self.outlet.counters.add(ArbiterCounter::Segments, 1);
                if segment.kind == SegmentKind::Data {
                    self.outlet.counters.add(ArbiterCounter::Messages, u64::from(segment.count));
                    messages += segment.count;
                    self.outlet.stamps.add(token.capture_ns);
                }
                self.outlet.block_offset = offset_in(packet, segment.block);
                self.outlet.more = next.is_some();
                let arrival = Arrival { side, capture_ns: token.capture_ns, segment };
                let frame = Frame { envelope: envelopes.next(whole, &segment), ..frame };
                self.arbiter.on_packet(&arrival, frame, now, &mut self.outlet);
            }
            if let Some(reason) = Reason::of_packet(self.protocol, payload, &parsed) {
                self.arbiter.unplace(side, token.capture_ns, frame, reason);
            }
            self.arbiter.take_unplaced(|packet| self.outlet.keep(packet, now));
            let Some(behind) = next else { break };
            payload = behind;
        }
        // The packets of a datagram share a copy frame. At MIAX each message is a packet, so a frame for each would empty the pool.
        self.outlet.flush_packing();
        self.outlet.more = false;
        self.outlet.bursts[side.index()].packet(token.capture_ns, messages, token.bytes);
        self.outlet.pass_staged(Some(token), side, &self.areas);
    }

    /// An answer of the request server: the feed's last side. There is no frame of the network to store.
    #[cold]
    fn on_recovered(&mut self, stream: StreamId, bytes: u32, token: FrameToken, now: i64) {
        let packet = self.areas.packet(&token);
        let side = Side(self.arbiter.settings().sides as u8 - 1);
        let Ok(segment) = self.protocol.parse(&packet[..bytes as usize]) else { return self.outlet.release(token) };
        self.outlet.counters.add(ArbiterCounter::Segments, 1);
        self.outlet.counters.add(ArbiterCounter::Messages, u64::from(segment.count));
        self.outlet.block_offset = offset_in(packet, segment.block);
        self.arbiter.set_clock(token.clock());
        let arrival = Arrival { side, capture_ns: token.capture_ns, segment };
        let envelope = Envelope::alone(&packet[..bytes as usize], &segment);
        self.arbiter.on_answer(stream, (&arrival, envelope.as_ref()), now, &mut self.outlet);
        self.outlet.flush_packing();
        let raw = std::mem::replace(&mut self.outlet.raw, false);
        self.outlet.pass_staged(Some(token.with_payload(0, bytes)), side, &self.areas);
        self.outlet.raw = raw;
    }
}

impl Outlet {
    /// The short path: counts and publishes a packet that is [in order](Arbiter::in_order). Nothing else can come out of the arbiter, so
    /// nothing is staged. Returns the messages to store; a duplicate has none. `None`: the packet needs the general path.
    #[inline(always)]
    fn in_order(
        &mut self,
        arbiter: &mut Arbiter,
        (token, frame): (&FrameToken, &[u8]),
        side: Side,
        segment: Segment<'_>,
        now: i64,
    ) -> Option<Option<MessageSpan>> {
        let found = arbiter.in_order(&Arrival { side, capture_ns: token.capture_ns, segment }, now)?;
        let Segment { first, count, send_ns, framing, block, .. } = segment;
        self.counters.add(ArbiterCounter::Segments, 1);
        self.counters.add(ArbiterCounter::Messages, u64::from(count));
        if count > 0 {
            self.stamps.add(token.capture_ns);
        }
        self.bursts[side.index()].packet(token.capture_ns, count, token.bytes);
        let InOrder::Next(stream) = found else { return Some(None) };
        if let Some(publisher) = &mut self.publisher {
            let (capture_ns, clock) = (token.capture_ns, token.clock());
            let message = PublishedMessage { stream, side, sequence: first, capture_ns, clock, send_ns, body: &[] };
            publisher.packet(&message, count, segment.messages());
        }
        let (offset, bytes) = (offset_in(frame, block), block.len() as u32);
        Some(Some(MessageSpan { stream, first, count, offset, bytes, framing, late_fill: false, send_ns }))
    }
}
