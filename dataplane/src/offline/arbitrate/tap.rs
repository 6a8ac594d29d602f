//! Gives the result of a merge to the caller, as events.

use sluice_base::units::{CaptureClock, Side, StreamId};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::Arrival;
use sluice_feed::arbiter::unplaced::Unplaced;
use sluice_store::NO_TIME;

#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub sequence: u64,
    pub side: Side,
    pub clock: CaptureClock,
    pub capture_ns: i64,
    pub send_ns: i64,
    pub body: &'a [u8],
    pub envelope: Option<&'a Envelope<'a>>,
}

pub(crate) enum Event<'a> {
    Begin {
        stream: StreamId,
        session: SessionKey,
        run: u32,
    },
    Message {
        stream: StreamId,
        message: Message<'a>,
    },
    Gap {
        stream: StreamId,
        numbers: (u64, u64),
    },
    Marks {
        stream: StreamId,
        marks: &'a Marks,
    },
    Unplaced {
        feed: &'a str,
        packet: Unplaced<'a>,
    },
    /// Packets with a wrong checksum were kept between two capture times.
    Damaged {
        packets: u64,
        times: (i64, i64),
    },
}

/// Returns false to end the reading.
pub(crate) type Take<'a> = dyn FnMut(Event<'_>) -> bool + 'a;

/// Turns the calls of the arbiter into events.
pub(crate) struct Tap<'a> {
    take: &'a mut Take<'a>,
    pub has_failed: bool,
    pub clock: CaptureClock,
    /// The first sequence of the current packet, and its encoded envelope.
    first: u64,
    envelope: Vec<u8>,
}

impl<'a> Tap<'a> {
    pub fn new(take: &'a mut Take<'a>) -> Tap<'a> {
        Tap { take, has_failed: false, clock: CaptureClock::Recorder, first: 0, envelope: Vec::new() }
    }

    pub fn give(&mut self, event: Event<'_>) {
        self.has_failed = self.has_failed || !(self.take)(event);
    }

    #[inline(never)]
    pub fn set_envelope(&mut self, envelope: Option<&Envelope<'_>>) {
        self.envelope.clear();
        if let Some(envelope) = envelope {
            self.first = envelope.first;
            envelope.encode(envelope.first, &mut self.envelope);
        }
    }

    /// Gives the messages `from..to` of a packet.
    #[inline(never)]
    pub fn packet(&mut self, stream: StreamId, arrival: &Arrival<'_>, from: u64, to: u64) {
        let Arrival { side, capture_ns, segment } = arrival;
        let messages = (from..to).zip(segment.part(from, to).1);
        self.messages(stream, *side, *capture_ns, segment.send_ns.unwrap_or(NO_TIME), messages);
    }

    pub fn messages<'b>(
        &mut self,
        stream: StreamId,
        side: Side,
        capture_ns: i64,
        send_ns: i64,
        messages: impl IntoIterator<Item = (u64, &'b [u8])>,
    ) {
        let decoded = Envelope::decode(self.first, &self.envelope);
        let envelope = decoded.as_ref().map(|(envelope, _)| envelope);
        for (sequence, body) in messages {
            let message = Message { sequence, side, clock: self.clock, capture_ns, send_ns, body, envelope };
            self.has_failed = self.has_failed || !(self.take)(Event::Message { stream, message });
        }
    }
}
