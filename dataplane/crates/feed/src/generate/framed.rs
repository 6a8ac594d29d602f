//! A generated session in another protocol: the same events at the same times, with the numbers and packets of that protocol.
//!
//! Each message uses one sequence number, and each run ends with the protocol's end mark, if it has one.

use std::collections::VecDeque;

use sluice_base::units::Side;
use sluice_base::wire::framing::segment::{Protocol, Segment, SegmentKind, SessionKey};
use sluice_base::wire::framing::write;
use sluice_base::wire::packet::{self, LinkType};

use super::{Generator, Step};

/// The packets of a [`Generator`], each side's in turn, in a described framing.
pub struct Framed {
    generator: Generator,
    protocol: Protocol,
    /// Packets of the current segment, which every side carries.
    payloads: Vec<Vec<u8>>,
    /// The last packet that was written. It gives an end packet the rest of its header.
    last: Vec<u8>,
    ready: VecDeque<FramedPacket>,
    run: u32,
    /// Where a session has a name, each run has a new one.
    session: u32,
    next: u64,
    identification: u16,
}

/// One packet of the session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FramedPacket {
    /// The side that carries it.
    pub side: Side,
    /// Capture time, ns since the Unix epoch.
    pub capture_ns: i64,
    /// Run, from 0.
    pub run: u32,
    /// Numbers that it takes; 0 for a heartbeat or an end packet.
    pub count: u32,
    /// The whole Ethernet frame, without FCS.
    pub frame: Vec<u8>,
}

impl Framed {
    /// The session of `generator` in the framing of `protocol`.
    pub fn new(generator: Generator, protocol: Protocol) -> Framed {
        Framed {
            session: usable_session(protocol, generator.settings.session),
            generator,
            protocol,
            payloads: Vec::new(),
            last: Vec::new(),
            ready: VecDeque::new(),
            run: 0,
            next: protocol.first_number(),
            identification: 0,
        }
    }

    /// Takes the messages of the generator's next segment and packs them into another framing. False at the session's end.
    fn refill(&mut self) -> bool {
        let channel = self.generator.settings.channel;
        let Some(packet) = self.generator.next_packet() else { return false };
        let (side, capture_ns, run) = (packet.side, packet.capture_ns, packet.run);
        let Ok(view) = packet::udp(packet.frame, LinkType::Ethernet) else { return true };
        let Ok(segment) = Protocol::IexTp.parse(view.payload) else { return true };
        if run != self.run {
            (self.run, self.next) = (run, self.protocol.first_number());
            self.session = usable_session(self.protocol, self.session.wrapping_add(1));
        }
        if side == Side::A {
            let key = write::key_of(self.protocol, channel, self.session);
            self.last = self.payloads.pop().unwrap_or(std::mem::take(&mut self.last));
            self.payloads.clear();

            let Segment { kind, send_ns, .. } = segment;
            let mut bodies = Vec::from_iter(segment.messages().map(|body| write::message_of(self.protocol, body)));
            match kind {
                SegmentKind::Data => {
                    // An end message uses a number, so it replaces the run's last message. OPRA sends it in a packet of its own.
                    let is_last = self.generator.left == 0;
                    let end = is_last.then(|| write::end_message_of(self.protocol)).flatten();
                    bodies.truncate(bodies.len() - usize::from(end.is_some()));
                    self.pack(&key, &bodies, send_ns);
                    self.pack(&key, end.as_slice(), send_ns);
                }
                // An end packet replaces the run's last heartbeat.
                _ if self.generator.step == Step::Quiet(0) && self.put_end_packet(&key) => {}
                _ if write::has_heartbeats(self.protocol) => {
                    let heartbeat = write::Packet { first: self.next, count: 0, send_ns, messages: &[] };
                    self.put(&key, &heartbeat);
                }
                // The others send nothing, or a packet like any other.
                _ => {}
            }
        }
        let carriage = self.generator.settings.sides[side.index()];
        for payload in &self.payloads {
            let header = carriage.header(self.identification);
            let mut frame = Vec::with_capacity(payload.len() + 42);
            header.write_frame(payload, &mut frame);
            let count = self.protocol.segments(payload).flatten().map(|segment| segment.count).sum();
            self.ready.push_back(FramedPacket { side, capture_ns, run, count, frame });
        }
        self.identification = self.identification.wrapping_add(1);
        true
    }

    /// Packs messages into as few packets as fit the network. If the protocol numbers packets, each has one message.
    fn pack(&mut self, key: &SessionKey, bodies: &[Vec<u8>], send_ns: Option<i64>) {
        let per_message = write::numbers_messages(self.protocol);
        let mut rest = bodies;
        while !rest.is_empty() {
            let mut take = if per_message { rest.len() } else { 1 };
            loop {
                let messages: Vec<&[u8]> = rest[..take].iter().map(Vec::as_slice).collect();
                let count = take as u32;
                let written = self.put(key, &write::Packet { first: self.next, count, send_ns, messages: &messages });
                if written {
                    self.next += u64::from(count);
                    break;
                }
                if take == 1 {
                    break;
                }
                take = take.div_ceil(2);
            }
            rest = &rest[take..];
        }
    }

    /// Returns whether the protocol has such a packet.
    fn put_end_packet(&mut self, key: &SessionKey) -> bool {
        key.end_packet(&self.last, self.next).map(|packet| self.payloads.push(packet)).is_some()
    }

    fn put(&mut self, key: &SessionKey, packet: &write::Packet<'_>) -> bool {
        let mut payload = Vec::new();
        let fits =
            write::write(key, packet, &mut payload) && payload.len() <= self.generator.settings.payload_bytes_max();
        if fits {
            self.payloads.push(payload);
        }
        fits
    }
}

/// The wanted session id, or the next one if the protocol reserves it. At MIAX, 0 means that no session runs, so it has no marks.
fn usable_session(protocol: Protocol, wanted: u32) -> u32 {
    let heartbeat = write::Packet { first: protocol.first_number(), count: 0, send_ns: None, messages: &[] };
    let has_heartbeat =
        |&session: &u32| write::write(&write::key_of(protocol, 0, session), &heartbeat, &mut Vec::new());
    [wanted, wanted.wrapping_add(1)].into_iter().find(has_heartbeat).unwrap_or(wanted)
}

impl Iterator for Framed {
    type Item = FramedPacket;

    fn next(&mut self) -> Option<FramedPacket> {
        while self.ready.is_empty() {
            if !self.refill() {
                return None;
            }
        }
        self.ready.pop_front()
    }
}
