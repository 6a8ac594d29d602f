//! What a lane does with a packet that continues its side: a heartbeat, the first copy of its messages, or a later copy.
//!
//! Most packets have one message. Only their steps are inlined into the lanes' loop, where they need no loop of their own and so few
//! registers. Longer packets call a second copy of the same code.

use super::packet::{Reader, has_derived_header};
use super::{Lane, Pass};
use crate::feed::arbiter::Stream;
use crate::feed::arbiter::fingerprints::{Fingerprints, PAGE};
use crate::feed::arbiter::publish::{PublishedMessage, Publisher};
use crate::feed::arbiter::short_path::contents::age_ns;
use crate::feed::fingerprint::Keys;
use crate::sync::prefetch::prefetch_after;
use crate::wire::framing::envelope::Envelope;
use crate::wire::framing::segment::{Protocol, Segment};
use crate::wire::tri::NO_TIME;
use crate::wire::tri::fill::loan::{NewPacket, PacketHeader};

/// Each record loads the line so far after it. A write that waits for memory stops all later ones.
pub(super) const AHEAD_BYTES: usize = 480;

/// A packet that has passed the checks of its lane. A step that is not inlined reads its header again, which is cheaper than passing it.
#[derive(Clone, Copy)]
pub(super) struct Arrived<'a, R> {
    pub payload: &'a [u8],
    pub reader: R,
}

impl Lane {
    /// Moves the side past a packet. Returns its end offset, and the side's latest time.
    #[inline(always)]
    pub(super) fn advance(&mut self, segment: &Segment<'_>, capture_ns: i64, stream: &mut Stream) -> (u64, i64) {
        let at = &mut self.stretch;
        at.end = segment.first + u64::from(segment.count);
        at.end_offset = segment.offset.map_or(0, |offset| offset + segment.block.len() as u64);
        // The lane has refused an earlier send time.
        at.last_ns = segment.send_ns.unwrap_or(at.last_ns.max(capture_ns));
        at.packets += 1;
        if let Some(send_ns) = segment.send_ns {
            stream.sides[self.route.side.index()].capture_minus_send.record(capture_ns.wrapping_sub(send_ns));
        }
        (at.end_offset, at.last_ns)
    }

    #[inline(always)]
    pub(super) fn heartbeat(
        &mut self,
        protocol: Protocol,
        segment: &Segment<'_>,
        capture_ns: i64,
        stream: &mut Stream,
    ) -> Option<()> {
        (segment.block.is_empty() || !has_derived_header(protocol)).then_some(())?;
        (!stream.reveals_hole(segment.first)).then_some(())?;
        let front = self.advance(segment, capture_ns, stream);
        if segment.first >= stream.next && segment.first >= stream.counts.frontier {
            self.stretch.front = front;
        }
        self.stretch.heartbeats += 1;
        stream.note_heartbeat(segment.first, capture_ns);
        Some(())
    }

    #[inline(never)]
    pub(super) fn keep_several<const OWN_TIME: bool, const FILLS: bool, R: Reader>(
        &mut self,
        arrived: Arrived<'_, R>,
        common_ns: i64,
        stream: &mut Stream,
        prints: &mut Fingerprints,
        pass: &mut Pass<'_, '_>,
    ) -> Option<()> {
        let segment = &arrived.reader.read(arrived.payload)?;
        self.keep::<OWN_TIME, FILLS, R>(arrived, segment, common_ns, stream, prints, pass)
    }

    /// The first copy of the stream's next messages: notes their fingerprints, and stores and publishes them.
    #[inline(always)]
    pub(super) fn keep<const OWN_TIME: bool, const FILLS: bool, R: Reader>(
        &mut self,
        Arrived { payload, reader }: Arrived<'_, R>,
        segment: &Segment<'_>,
        common_ns: i64,
        stream: &mut Stream,
        prints: &mut Fingerprints,
        pass: &mut Pass<'_, '_>,
    ) -> Option<()> {
        let (Segment { first, count, send_ns, .. }, side) = (*segment, self.route.side);
        let end = first + u64::from(count);
        let fits = if FILLS { end <= stream.hole_end } else { stream.hole_end == 0 };
        // Only the general path notes an end mark.
        if !fits || (R::MAY_END && segment.may_have_end_message()) {
            return None;
        }
        let capture_ns = common_ns.wrapping_add(if OWN_TIME { pass.shift_ns(side) } else { 0 });
        let protocol = reader.protocol();
        let kept = match &mut pass.block {
            Some(block) => {
                let envelope;
                let header = match protocol {
                    Protocol::IexTp => {
                        PacketHeader::Derived { offset: segment.offset?, length: segment.block.len() as u16 }
                    }
                    Protocol::MoldUdp64 => PacketHeader::Derived { offset: 0, length: 0 },
                    _ => {
                        envelope = Envelope::alone(payload, segment)?;
                        PacketHeader::Stored(&envelope)
                    }
                };
                let send_ns = send_ns.unwrap_or(NO_TIME);
                block.append(
                    &NewPacket { stream: stream.id, side, first, count, capture_ns, send_ns, header },
                    segment.messages(),
                    #[inline(always)]
                    |space| {
                        self.note_each(
                            (protocol, segment),
                            (prints, stream.owner),
                            #[inline(always)]
                            |sequence, body, keys| {
                                let place = space.record(sequence, body.len())?;
                                prefetch_after(place, AHEAD_BYTES);
                                Some(keys.copy_with_fingerprint(body, place))
                            },
                        )
                    },
                )
            }
            None => self.note_each(
                (protocol, segment),
                (prints, stream.owner),
                #[inline(always)]
                |_, body, keys| Some(keys.fingerprint(body)),
            ),
        };
        if kept.is_none() {
            std::hint::cold_path();
            // A fingerprint proves that its message was kept.
            prints.forget(stream.owner, first..end);
            return None;
        }
        let front = self.advance(segment, common_ns, stream);
        if !FILLS {
            self.stretch.front = front;
        }
        stream.next = end;
        stream.note_first(side, common_ns, end, age_ns(segment));
        self.stretch.new += u64::from(count);
        pass.new += u64::from(count);
        if OWN_TIME {
            pass.latest_ns = pass.latest_ns.max(capture_ns);
        }
        if let Some(publisher) = &mut pass.publisher {
            // Not rare, but the loop should not save its registers for this call.
            std::hint::cold_path();
            let (stream, clock) = (stream.id, pass.clock);
            let message = PublishedMessage { stream, side, sequence: first, capture_ns, clock, send_ns, body: &[] };
            publish(&mut **publisher, message, segment);
        }
        Some(())
    }

    /// Writes the fingerprint that `read` returns for each message into the table.
    #[inline(always)]
    pub(super) fn note_each(
        &mut self,
        (protocol, segment): (Protocol, &Segment<'_>),
        (prints, owner): (&mut Fingerprints, u64),
        mut read: impl FnMut(u64, &[u8], &Keys) -> Option<u64>,
    ) -> Option<()> {
        let (mut messages, mut sequence, end) =
            (segment.messages(), segment.first, segment.first + u64::from(segment.count));
        let (mut page, mut keys) = prints.page_and_keys(owner, &mut self.page, sequence);
        loop {
            page[sequence as usize % PAGE] = read(sequence, messages.next()?, keys)?;
            sequence += 1;
            if sequence == end {
                return (messages.rest().is_empty() || !has_derived_header(protocol)).then_some(());
            }
            if sequence.is_multiple_of(PAGE as u64) {
                (page, keys) = prints.page_and_keys(owner, &mut self.page, sequence);
            }
        }
    }

    #[inline(never)]
    pub(super) fn prove_several(
        &mut self,
        Arrived { payload, reader }: Arrived<'_, impl Reader>,
        capture_ns: i64,
        stream: &mut Stream,
        prints: &Fingerprints,
    ) -> Option<()> {
        self.prove(reader.protocol(), &reader.read(payload)?, capture_ns, stream, prints)
    }

    /// A later copy is dropped only if each of its messages has the fingerprint of the first copy.
    #[inline(always)]
    pub(super) fn prove(
        &mut self,
        protocol: Protocol,
        segment: &Segment<'_>,
        capture_ns: i64,
        stream: &mut Stream,
        prints: &Fingerprints,
    ) -> Option<()> {
        let (owner, end) = (stream.owner, segment.first + u64::from(segment.count));
        (end <= stream.next).then_some(())?;
        let (mut messages, mut sequence) = (segment.messages(), segment.first);
        let mut page = prints.page(owner, &mut self.page, sequence)?;
        loop {
            (page[sequence as usize % PAGE] == prints.keys.fingerprint(messages.next()?)).then_some(())?;
            sequence += 1;
            if sequence == end {
                break;
            }
            if sequence.is_multiple_of(PAGE as u64) {
                page = prints.page(owner, &mut self.page, sequence)?;
            }
        }
        (messages.rest().is_empty() || !has_derived_header(protocol)).then_some(())?;
        self.advance(segment, capture_ns, stream);
        stream.note_later(self.route.side, capture_ns, end);
        Some(())
    }
}

/// Publishes each message of a packet. `message` is the first one, without its body.
#[inline(always)]
fn publish<'a>(publisher: &mut dyn Publisher, mut message: PublishedMessage<'a>, segment: &Segment<'a>) {
    for body in segment.messages() {
        message.body = body;
        publisher.message(&message);
        message.sequence += 1;
    }
}
