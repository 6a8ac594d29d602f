//! Reads a frame that takes no lane on this core: finds its feed and side, checks it, and gives it to the link of its feed.

use sluice_base::sys::xdp::frame::FrameToken;
use sluice_base::wire::packet::{self, UdpView};
use sluice_feed::arbiter::unplaced::Reason;
use sluice_runtime::metrics::counter::CounterWriter;

use super::ports::{Port, Ports};
use super::queue::Queue;
use super::{Destination, Intake, count_messages};
use crate::received::{RxItem, offset_in};
use crate::stats::{QueueCounter, RejectReason, SideCounter};

/// A packet of a feed: its destination, the place of its payload, and its number of messages.
struct Found {
    destination: usize,
    offset: u32,
    bytes: u32,
    messages: u32,
}

impl Found {
    #[inline(always)]
    fn item(&self, token: FrameToken, &Destination { side, group, .. }: &Destination) -> RxItem {
        RxItem::Frame { token, payload_offset: self.offset, payload_bytes: self.bytes, side, group, segment: true }
    }
}

impl Queue {
    /// Passes on the oldest held frame. Returns false if it must wait for a place in its link.
    #[inline(always)]
    pub fn pass_first(&mut self, ports: &mut Ports) -> bool {
        let token = self.take_held();
        let bytes = u64::from(token.bytes);
        let is_damaged = self.tap.as_mut().is_some_and(|tap| {
            tap.is_damaged(self.area.as_ref().expect("started").packet(&token), self.link_type, token.capture_ns)
        });
        let found = if is_damaged { None } else { self.read(&token, ports) };
        let waiting = match found {
            Some(found) => self.pass_segment(token, ports, &found),
            None => self.pass(token, ports, is_damaged),
        };
        if let Some(token) = waiting {
            self.held.push_front(token);
            return false;
        }
        self.counters.add(QueueCounter::Received, 1);
        self.counters.add(QueueCounter::Bytes, bytes);
        true
    }

    /// The hot path: finds the packet of a datagram that leaves its gate as it is. `None` for any other frame.
    #[inline(always)]
    fn read(&self, token: &FrameToken, ports: &Ports) -> Option<Found> {
        let frame = self.area.as_ref().expect("started").packet(token);
        let usual = packet::udp_with(
            frame,
            self.link_type,
            #[inline(always)]
            |view| {
                let destination = self.destinations.find(&view)?;
                let intake = self.intakes.get(destination)?;
                intake.gate.is_usual(frame, &view).then_some((destination, &intake.heard, view.payload))
            },
        );
        let (destination, heard, payload) = usual.ok()??;
        heard.note(token.capture_ns);
        let messages = ports.list[self.destinations.list[destination].feed].protocol.specialise(
            #[inline(always)]
            |protocol| count_messages(protocol, payload).ok(),
        )?;
        Some(Found { destination, offset: offset_in(frame, payload), bytes: payload.len() as u32, messages })
    }

    /// The general path, for any frame. Returns the frame if it must wait.
    #[inline(never)]
    fn pass(&mut self, token: FrameToken, ports: &mut Ports, has_wrong_fcs: bool) -> Option<FrameToken> {
        let link_type = self.link_type;
        let packet = self.area.as_ref().expect("started").packet(&token);
        let found = packet::udp(packet, link_type).map_err(RejectReason::Packet);
        let found = found.and_then(|view| Ok((self.destinations.find(&view).ok_or(RejectReason::Unmatched)?, view)));
        let (place, view) = match found {
            Ok(found) => found,
            Err(reason) => {
                let place = self.destinations.guess(packet, link_type);
                return self.pass_raw(token, ports, (reason, reason.unplaced()), place);
            }
        };
        let Intake { gate, heard } = &self.intakes[place];
        let verdict = gate.judge(packet, &view, has_wrong_fcs, || heard.has_good_copy());
        let capture_ns = token.capture_ns;
        let waiting = if let Some(refusal) = verdict.refusal {
            self.intakes[place].heard.note_refused(refusal.cause(), token.capture_ns);
            self.refusals.tell(&self.name, refusal, &self.destinations.list[place]);
            self.pass_raw(token, ports, refusal.reasons(), Some(place))
        } else {
            self.intakes[place].heard.end_damage();
            // Also for a heartbeat without a number, and for a packet that this host drops.
            self.intakes[place].heard.note(token.capture_ns);
            match self.classify(ports, place, &view) {
                Ok(found) => self.pass_segment(token, ports, &found),
                Err(reason) => self.pass_raw(token, ports, (reason, reason.unplaced()), Some(place)),
            }
        };
        if waiting.is_none() {
            let Intake { gate, heard } = &mut self.intakes[place];
            let usual = gate.usual();
            gate.note(verdict);
            heard.note_checksums(gate.is_right());
            if verdict.is_damaged {
                heard.damaged.note(capture_ns);
            }
            self.has_changed_gates |= gate.usual() != usual;
        }
        waiting
    }

    /// Finds the feed's packet in a datagram.
    #[inline(always)]
    fn classify(&self, ports: &Ports, destination: usize, view: &UdpView<'_>) -> Result<Found, RejectReason> {
        let protocol = ports.list[self.destinations.list[destination].feed].protocol;
        let messages = count_messages(protocol, view.payload).map_err(RejectReason::Segment)?;
        Ok(Found { destination, offset: view.payload_offset, bytes: view.payload.len() as u32, messages })
    }

    /// Passes a packet of a feed to its arbiter. If the link is full, the frame waits while the queues have space. Otherwise it is dropped,
    /// and counted with its messages.
    #[inline(always)]
    fn pass_segment(&mut self, token: FrameToken, ports: &mut Ports, found: &Found) -> Option<FrameToken> {
        let away = self.frames_away();
        let to = &mut self.destinations.list[found.destination];
        if ports.list[to.feed].has_place(away) {
            count_packet(&mut self.counters, to, found.messages);
            ports.add(to.feed, found.item(token, to));
        } else if ports.may_wait {
            return Some(token);
        } else {
            self.counters.add(QueueCounter::LinkFull, 1);
            to.counters.add(SideCounter::LinkFull, 1);
            to.counters.add(SideCounter::LinkFullMessages, u64::from(found.messages));
            self.recycle(token);
        }
        None
    }

    /// A frame without a packet of the feed goes to the arbiter if it is unplaced, or if the feed stores raw frames.
    fn pass_raw(
        &mut self,
        token: FrameToken,
        ports: &mut Ports,
        (reason, unplaced): (RejectReason, Option<Reason>),
        destination: Option<usize>,
    ) -> Option<FrameToken> {
        let to = destination.map(|at| (self.destinations.list[at].feed, self.destinations.list[at].side));
        let to = to.filter(|(feed, _)| ports.list[*feed].raw || unplaced.is_some());
        // Live, an unplaced frame leaves half of the link to the messages.
        let has_room = |port: &Port| port.has_place(self.frames_away()) && (port.raw || port.is_half_free());
        let is_full = to.is_some_and(|(feed, _)| !has_room(&ports.list[feed]));
        if is_full && ports.may_wait {
            return Some(token);
        }
        if unplaced != Some(Reason::Sender) {
            let frame = self.area.as_ref().expect("started").packet(&token);
            self.faults.note(frame, self.link_type, reason, &self.destinations.list);
        }
        match to.filter(|_| !is_full) {
            Some((feed, side)) => ports.add(feed, RxItem::rejected(token, side, unplaced)),
            None => self.recycle(token),
        }
        self.counters.add(QueueCounter::RawLinkFull, u64::from(is_full));
        self.counters.add(QueueCounter::RawOnly(reason), 1);
        None
    }

    /// The frames before the current one that have not returned.
    #[inline(always)]
    fn frames_away(&self) -> usize {
        self.tokens_out as usize - self.held.len() - 1
    }

    /// Drops a frame that belongs to no feed.
    fn recycle(&mut self, token: FrameToken) {
        self.source.recycle(token);
        self.tokens_out -= 1;
    }
}

/// Counts a packet that its arbiter gets.
#[inline(always)]
fn count_packet(counters: &mut CounterWriter<QueueCounter>, to: &mut Destination, messages: u32) {
    let kind = if messages > 0 { QueueCounter::DataSegments } else { QueueCounter::Heartbeats };
    counters.add(kind, 1);
    to.counters.add(SideCounter::Segments, 1);
    to.counters.add(SideCounter::Messages, u64::from(messages));
}
