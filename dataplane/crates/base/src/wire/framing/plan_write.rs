//! The reverse of a plan: packets of a described framing, for generated sessions and exports.

use super::field::{Field, Part, Test};
use super::form::ByteOrder;
use super::plan::Plan;
use super::segment::{Messages, Protocol, SegmentKind, SessionId, SessionKey};
use super::write::Packet;

/// The length of a generated end message whose form names none. It is that of OPRA's, which has only a message header.
const END_MESSAGE_BYTES: usize = 12;

impl Plan {
    /// Whether the framing has heartbeats, which use no number.
    pub fn has_heartbeats(&self) -> bool {
        self.heartbeat.is_some() || self.count.is_some()
    }

    /// The key of a generated stream: with channel and session if the packets have them.
    pub fn key_of(&self, protocol: Protocol, channel: u32, session: u32) -> SessionKey {
        let bits: u32 = self.channel.iter().map(|field| field.bits()).sum();
        let channel = if bits == 0 { 0 } else { u64::from(channel) & (u64::MAX >> (64 - bits)) };
        let mut id = SessionId::default();
        for (part, place) in self.session_parts() {
            let bytes = part.bytes();
            match part {
                Part::Number(field) => {
                    let number = u64::from(session) & (u64::MAX >> (64 - field.bits()));
                    id.0[place..place + bytes].copy_from_slice(&number.to_le_bytes()[..bytes]);
                }
                Part::Characters(_) => {
                    let digits = format!("{session:0>10}");
                    id.0[place..place + bytes].copy_from_slice(&digits.as_bytes()[10 - bytes..]);
                }
            }
        }
        SessionKey { protocol, protocol_id: 0, channel: channel as u32, session: id }
    }

    /// A generated message with `body`, and with its length and type if the form has their positions.
    pub fn message_of(&self, body: &[u8]) -> Vec<u8> {
        let kind = self.message_type.as_ref().map_or(0, |kind| kind.at() + kind.bytes());
        let room = self.messages.map_or(0, |length| length.room()).max(kind);
        let mut message = vec![0; room];
        if let Some(kind) = &self.message_type {
            // The lowest byte of the type, whichever order it has.
            let at = if self.form.order == ByteOrder::Little { kind.at() } else { kind.at() + kind.bytes() - 1 };
            // Some types are those of heartbeats or of other packets with a special meaning.
            let wanted = body.first().copied().unwrap_or_default();
            let mut types = (0..=u8::MAX).map(|step| wanted.wrapping_add(step));
            message[at] = types.find(|kind| !self.is_special(self.header + at, *kind)).unwrap_or(wanted);
        }
        message.extend_from_slice(body);
        self.with_own_length(message)
    }

    /// A generated message that ends a session, if the form has one.
    pub(super) fn generated_end_message(&self) -> Option<Vec<u8>> {
        let bytes_min = self.messages.map_or(0, |length| length.room()).max(END_MESSAGE_BYTES);
        Some(self.with_own_length(self.end_message.as_ref()?.example(bytes_min)?))
    }

    fn with_own_length(&self, message: Vec<u8>) -> Vec<u8> {
        if let (None, Some(length)) = (self.numbered, self.messages) {
            // Several messages share a number: each has its own length.
            let mut whole = Vec::with_capacity(message.len());
            return if length.write(&message, &mut whole) { whole } else { Vec::new() };
        }
        message
    }

    /// Whether a test reads only the byte `at` of a packet, and is true if that byte is `value`.
    fn is_special(&self, at: usize, value: u8) -> bool {
        let tests = [self.heartbeat, self.skip, self.end, self.reset].into_iter().flatten();
        let mut tests = tests.filter(|test| usize::from(test.field().at) == at && test.end() == at + 1);
        tests.any(|test| test.finds(&[vec![0; at], vec![value]].concat()))
    }

    /// Appends a packet of `key` that [`Plan::parse`] reads as `packet`. False (and nothing appended) where the framing cannot say
    /// it: a number beyond its bits, or too many messages.
    pub fn write(&self, key: &SessionKey, packet: &Packet<'_>, out: &mut Vec<u8>) -> bool {
        self.write_over(&[], key, packet, out)
    }

    /// As [`Plan::write`]. The bytes of the header that the form does not describe come from `head`.
    pub fn write_over(&self, head: &[u8], key: &SessionKey, packet: &Packet<'_>, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        out.extend_from_slice(head);
        out.resize(start + self.header, 0);
        let packed = self.packed(packet);
        let count = packed.filter(|_| self.count.is_some()).unwrap_or(packet.count);
        let packet = &Packet { count, ..*packet };
        let written = self.append(key, packet, packed.is_some(), out) && self.reads_back(key, packet, &out[start..]);
        if !written {
            out.truncate(start);
        }
        written
    }

    /// Makes an end packet of the header `head`. It is a whole header, but a count at the very end is left out, as at MEMX.
    pub(super) fn end_packet(&self, head: &[u8], next: u64) -> Option<Vec<u8>> {
        let test = self.end?;
        let fields = test.fields().chain(self.length).chain(self.end_sequence);
        let last_count = self.count.filter(|count| count.end() == self.header);
        let header = last_count.map_or(self.header, |count| usize::from(count.at));
        let bytes = fields.map(|field| field.end()).fold(self.least.max(header), usize::max);

        let mut packet = head.to_vec();
        packet.resize(bytes, 0);
        // The count may lie outside the packet, or have no value for 0.
        _ = self.count.map(|count| count.write(&mut packet, 0));
        let is_written = test.field().write(&mut packet, test.example())
            && self.length.is_none_or(|length| length.write(&mut packet, bytes as u64))
            && self.rewrite(&mut packet, next);
        is_written.then_some(packet)
    }

    /// The number of messages in `packet`, if it is the stored record of a compressed packet.
    #[cfg(feature = "capture")]
    fn packed(&self, packet: &Packet<'_>) -> Option<u32> {
        let ([block], Some(framing), Some(_)) = (packet.messages, self.messages(), self.compressed) else {
            return None;
        };
        let mut plain = Messages::new(block, framing);
        plain.by_ref().count();
        if plain.rest().is_empty() { None } else { self.unpack(block, &mut Vec::new()) }
    }

    #[cfg(not(feature = "capture"))]
    fn packed(&self, _: &Packet<'_>) -> Option<u32> {
        None
    }

    /// Appends the messages to a header, and sets its fields.
    fn append(&self, key: &SessionKey, packet: &Packet<'_>, packed: bool, out: &mut Vec<u8>) -> bool {
        let start = out.len() - self.header;
        for message in packet.messages {
            match self.numbered.filter(|_| !packed) {
                Some(length) if !length.write(message, out) => return false,
                Some(_) => {}
                None => out.extend_from_slice(message),
            }
        }
        let least = start + self.least;
        if out.len() < least {
            out.resize(least, 0);
        }
        if let (0, Some(next)) = (packet.count, self.heartbeat_sequence) {
            out.resize(out.len().max(start + next.end()), 0);
        }
        let bytes = out.len() - start;
        let unit = &mut out[start..];
        let put =
            |unit: &mut [u8], field: Option<Field>, value: u64| field.is_none_or(|field| field.write(unit, value));
        let time = self.time.zip(packet.send_ns);
        let messages = self.messages().filter(|_| self.message_count.is_some() && !packed);
        let messages = messages.map_or(0, |framing| Messages::new(&unit[self.header..], framing).count());
        self.write_names(key, unit)
            && self.write_sequence(unit, packet.first)
            && put(unit, self.message_count, messages as u64)
            && self.compressed.filter(|_| packed).is_none_or(|test| test.field().write(unit, unit_flag(&test, unit)))
            && put(unit, self.count, packet.count.into())
            && put(unit, self.length, bytes as u64)
            && time.is_none_or(|(time, ns)| time.write(unit, ns.max(0) as u64))
            && self.mark(unit, packet)
    }

    /// Sets the tested fields, so that a reader sees a heartbeat as a heartbeat and a message as a message of the stream.
    fn mark(&self, unit: &mut [u8], packet: &Packet<'_>) -> bool {
        if packet.count == 0 {
            let early = self.heartbeat_early.is_some_and(|test| test.finds(unit));
            let next = early || self.heartbeat_sequence.is_none_or(|field| field.write(unit, packet.first));
            return next
                && self.heartbeat.is_none_or(|test| reach(unit, &test) && test.field().write(unit, test.example()));
        }
        // A test that reads the message is true or false by the message itself: a reset message stays one.
        let tests = [self.heartbeat, self.skip, self.end, self.reset];
        let tests = tests.map(|test| test.filter(|test| test.end() <= self.header));
        let holds = |unit: &[u8]| tests.iter().flatten().any(|test| test.holds(&padded(unit)));
        let flags = tests.iter().flatten().map(Test::field).next();
        let Some(flags) = flags.filter(|_| holds(unit)) else { return true };
        (0..=255).any(|value| flags.write(unit, value) && !holds(unit))
    }

    fn write_names(&self, key: &SessionKey, unit: &mut [u8]) -> bool {
        let mut channel = u64::from(key.channel);
        for field in self.channel.iter().rev() {
            if !field.write(unit, channel & (u64::MAX >> (64 - field.bits()))) {
                return false;
            }
            channel >>= field.bits();
        }
        self.session_parts().into_iter().all(|(part, place)| {
            let bytes = &key.session.0[place..place + part.bytes()];
            match part {
                Part::Number(field) => {
                    let mut word = [0; 8];
                    word[..bytes.len()].copy_from_slice(bytes);
                    field.write(unit, u64::from_le_bytes(word))
                }
                Part::Characters(_) => {
                    let place = unit.get_mut(part.at()..part.at() + part.bytes());
                    place.is_some_and(|place| {
                        place.copy_from_slice(bytes);
                        true
                    })
                }
            }
        })
    }

    fn reads_back(&self, key: &SessionKey, packet: &Packet<'_>, unit: &[u8]) -> bool {
        let kind = if packet.count == 0 { SegmentKind::Heartbeat } else { SegmentKind::Data };
        self.parse(key.protocol, unit)
            .is_ok_and(|segment| (segment.kind, segment.first, segment.count) == (kind, packet.first, packet.count))
    }
}

/// Whether the packet contains the tested field.
fn reach(unit: &[u8], test: &Test) -> bool {
    test.end() <= unit.len()
}

/// The tested field with the test's flag added. The field can have other flags, which stay.
fn unit_flag(test: &Test, unit: &[u8]) -> u64 {
    test.field().find(unit).unwrap_or(0) | test.example()
}

fn padded(unit: &[u8]) -> Vec<u8> {
    let mut padded = unit.to_vec();
    padded.resize(unit.len().max(super::field::REACH_MAX) + 8, 0);
    padded
}
