//! A generated session in another protocol: the same events at the same times, with the numbers and packets of that protocol.

use std::collections::VecDeque;

use super::Generator;
use crate::units::Side;
use crate::wire::framing::segment::{Protocol, SegmentKind, SessionKey};
use crate::wire::framing::write;
use crate::wire::packet::{self, LinkType};

/// The packets of a [`Generator`], each side's in turn, in a described framing.
pub struct Framed {
    generator: Generator,
    protocol: Protocol,
    /// Packets of the current segment, which every side carries.
    payloads: Vec<Vec<u8>>,
    ready: VecDeque<FramedPacket>,
    run: u32,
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
    /// Numbers that it takes; 0 for a heartbeat.
    pub count: u32,
    /// The whole Ethernet frame, without FCS.
    pub frame: Vec<u8>,
}

impl Framed {
    /// The session of `generator` in the framing of `protocol`.
    pub fn new(generator: Generator, protocol: Protocol) -> Framed {
        Framed {
            generator,
            protocol,
            payloads: Vec::new(),
            ready: VecDeque::new(),
            run: 0,
            next: protocol.first_number(),
            identification: 0,
        }
    }

    /// Takes the messages of the generator's next segment and packs them into another framing. False at the session's end.
    fn refill(&mut self) -> bool {
        let settings = &self.generator.settings;
        let (channel, session) = (settings.channel, settings.session);
        let Some(packet) = self.generator.next_packet() else { return false };
        let (side, capture_ns, run) = (packet.side, packet.capture_ns, packet.run);
        let Ok(view) = packet::udp(packet.frame, LinkType::Ethernet) else { return true };
        let Ok(segment) = Protocol::IexTp.parse(view.payload) else { return true };
        if run != self.run {
            (self.run, self.next) = (run, self.protocol.first_number());
        }
        if side == Side::A {
            // Where a session has a name, a new numbering has a new one.
            let key = write::key_of(self.protocol, channel, session.wrapping_add(run));
            self.payloads.clear();
            let send_ns = segment.send_ns;
            match segment.kind {
                SegmentKind::Data => {
                    let bodies: Vec<Vec<u8>> =
                        segment.messages().map(|body| write::message_of(self.protocol, body)).collect();
                    self.pack(&key, &bodies, send_ns);
                }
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

    /// Packs messages into as few packets as fit the network.
    fn pack(&mut self, key: &SessionKey, bodies: &[Vec<u8>], send_ns: Option<i64>) {
        let per_message = write::numbers_messages(self.protocol);
        let mut rest = bodies;
        while !rest.is_empty() {
            let mut take = rest.len();
            loop {
                let messages: Vec<&[u8]> = rest[..take].iter().map(Vec::as_slice).collect();
                let count = if per_message { take as u32 } else { 1 };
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
