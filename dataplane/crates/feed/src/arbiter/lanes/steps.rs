//! What a lane does with a packet that continues its side: a heartbeat, the first copy of some messages, or a later copy of all.
//!
//! Each step walks the messages once, and checks their lengths on the way.

use std::ops::Range;

use sluice_base::sync::prefetch::prefetch_after;
use sluice_base::wire::framing::plan::FILL_BYTES_MAX;
use sluice_base::wire::framing::segment::{Framing, Messages, Protocol, Segment};
use sluice_base::wire::tri::NO_TIME;
use sluice_base::wire::tri::fill::loan::{NewPacket, PacketHeader};

use super::packet::{Arrived, Reader, has_derived_header};
use super::{Lane, Pass};
use crate::arbiter::Stream;
use crate::arbiter::fingerprints::{Fingerprints, PAGE};
use crate::arbiter::publish::PublishedMessage;
use crate::arbiter::short_path::contents::age_ns;
use crate::fingerprint::Keys;

/// Each record loads the line so far after it. A write that waits for memory stops all later ones.
pub(super) const AHEAD_BYTES: usize = 480;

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

    /// Stores and publishes the `new` messages of a packet, which are the stream's next ones. It proves that all others are copies.
    #[inline(always)]
    pub(super) fn keep<const OWN_TIME: bool, R: Reader>(
        &mut self,
        arrived: &Arrived<'_, R>,
        new: Range<u64>,
        stream: &mut Stream,
        prints: &mut Fingerprints,
        pass: &mut Pass<'_, '_>,
    ) -> Option<()> {
        let Arrived { reader, segment, .. } = *arrived;
        let (all, side) = (arrived.sequences(), self.route.side);
        let is_part = new.start != all.start || new.end != all.end;
        let is_at_front = stream.hole_end == 0;
        if is_part && matches!(segment.framing, Framing::Whole(_)) {
            return None;
        }

        let mut messages = segment.messages();
        if all.start != new.start {
            self.compare_each(reader, &mut messages, all.start..new.start, (prints, stream.owner))?;
        }

        let count = (new.end - new.start) as u32;
        let capture_ns = arrived.capture_ns.wrapping_add(if OWN_TIME { pass.shift_ns(side) } else { 0 });
        let kept = match &mut pass.block {
            Some(block) => {
                let is_derived = has_derived_header(reader.protocol()) && !is_part;
                let envelope_bytes_max = if is_derived { None } else { Some(arrived.envelope_bytes_max()?) };
                let send_ns = segment.send_ns.unwrap_or(NO_TIME);
                block.append(
                    &NewPacket {
                        stream: stream.id,
                        side,
                        first: new.start,
                        count,
                        capture_ns,
                        send_ns,
                        envelope_bytes_max,
                    },
                    #[inline(always)]
                    |space| {
                        let checked = self.note_new(
                            (arrived, messages),
                            new.clone(),
                            (prints, stream.owner),
                            #[inline(always)]
                            |sequence, body, keys| {
                                let place = space.record(sequence, body.len())?;
                                prefetch_after(place, AHEAD_BYTES);
                                Some(reader.copy_with_fingerprint(keys, body, place))
                            },
                        )?;
                        checked.header(is_part)
                    },
                )
            }
            None => self
                .note_new(
                    (arrived, messages),
                    new.clone(),
                    (prints, stream.owner),
                    #[inline(always)]
                    |_, body, keys| Some(reader.fingerprint(keys, body)),
                )
                .map(drop),
        };
        if kept.is_none() {
            std::hint::cold_path();
            // A fingerprint proves that its message was kept.
            prints.forget(stream.owner, new);
            return None;
        }

        let front = self.advance(&segment, arrived.capture_ns, stream);
        if is_at_front {
            self.stretch.front = front;
        }
        stream.next = new.end;
        stream.note_first(side, arrived.capture_ns, new.start..all.end, age_ns(&segment));
        self.stretch.new += u64::from(count);
        pass.new += u64::from(count);
        if OWN_TIME {
            pass.latest_ns = pass.latest_ns.max(capture_ns);
        }

        if let Some(publisher) = &mut pass.publisher {
            // Not rare, but the loop should not save its registers for this call.
            std::hint::cold_path();
            let (stream, clock, send_ns) = (stream.id, pass.clock, segment.send_ns);
            let first = PublishedMessage { stream, side, sequence: new.start, capture_ns, clock, send_ns, body: &[] };
            if count == 1 {
                let body = reader.next_message(&mut messages).expect("the lane has read it");
                publisher.message(&PublishedMessage { body, ..first });
            } else {
                publisher.packet(&first, count, Messages::new(messages.rest(), segment.framing));
            }
        }
        Some(())
    }

    /// Notes the `new` messages, with which `messages` begins, and checks the rest of their packet. Returns that without its padding.
    #[inline(always)]
    fn note_new<'a, R: Reader>(
        &mut self,
        (arrived, mut messages): (&Arrived<'a, R>, Messages<'a>),
        new: Range<u64>,
        (prints, owner): (&mut Fingerprints, u64),
        read: impl FnMut(u64, &[u8], &Keys) -> Option<u64>,
    ) -> Option<Arrived<'a, R>> {
        let held = new.end..arrived.sequences().end;
        self.note_each(arrived.reader, &mut messages, new, (prints, owner), read)?;
        if held.start != held.end {
            self.compare_each(arrived.reader, &mut messages, held, (prints, owner))?;
        }

        // Only the general path notes an end mark.
        let checked = arrived.without_padding(&messages)?;
        (!checked.may_have_end_message()).then_some(checked)
    }

    /// Writes the fingerprint that `read` returns for each of the next messages into the table. There is at least one.
    #[inline(always)]
    pub(super) fn note_each<R: Reader>(
        &mut self,
        reader: R,
        messages: &mut Messages<'_>,
        Range { start: mut sequence, end }: Range<u64>,
        (prints, owner): (&mut Fingerprints, u64),
        mut read: impl FnMut(u64, &[u8], &Keys) -> Option<u64>,
    ) -> Option<()> {
        let (mut page, mut keys) = prints.page_and_keys(owner, &mut self.page, sequence);
        loop {
            page[sequence as usize % PAGE] = read(sequence, reader.next_message(messages)?, keys)?;
            // Only the empty records of a whole packet repeat this inner loop.
            loop {
                sequence += 1;
                if sequence == end {
                    return Some(());
                }
                if sequence.is_multiple_of(PAGE as u64) {
                    (page, keys) = prints.page_and_keys(owner, &mut self.page, sequence);
                }
                if !R::IS_WHOLE {
                    break;
                }
                page[sequence as usize % PAGE] = read(sequence, &[], keys)?;
            }
        }
    }

    /// Fails unless each of the next messages has the fingerprint of its first copy. There is at least one.
    #[inline(always)]
    pub(super) fn compare_each<R: Reader>(
        &mut self,
        reader: R,
        messages: &mut Messages<'_>,
        Range { start: mut sequence, end }: Range<u64>,
        (prints, owner): (&Fingerprints, u64),
    ) -> Option<()> {
        let mut page = prints.page(owner, &mut self.page, sequence)?;
        loop {
            let print = reader.fingerprint(&prints.keys, reader.next_message(messages)?);
            (page[sequence as usize % PAGE] == print).then_some(())?;
            // Only the empty records of a whole packet repeat this inner loop.
            loop {
                sequence += 1;
                if sequence == end {
                    return Some(());
                }
                if sequence.is_multiple_of(PAGE as u64) {
                    page = prints.page(owner, &mut self.page, sequence)?;
                }
                if !R::IS_WHOLE {
                    break;
                }
                (page[sequence as usize % PAGE] == reader.fingerprint(&prints.keys, &[])).then_some(())?;
            }
        }
    }

    /// A packet below the stream's next message is dropped only if each of its messages has the fingerprint of the first copy.
    #[inline(always)]
    pub(super) fn prove(
        &mut self,
        arrived: &Arrived<'_, impl Reader>,
        stream: &mut Stream,
        prints: &Fingerprints,
    ) -> Option<()> {
        let mut messages = arrived.segment.messages();
        self.compare_each(arrived.reader, &mut messages, arrived.sequences(), (prints, stream.owner))?;
        arrived.without_padding(&messages)?;
        self.count_copy(&arrived.segment, arrived.capture_ns, stream);
        Some(())
    }

    /// Moves the side past a packet that is a proved copy.
    #[inline(always)]
    pub(super) fn count_copy(&mut self, segment: &Segment<'_>, capture_ns: i64, stream: &mut Stream) {
        self.advance(segment, capture_ns, stream);
        stream.note_later(self.route.side, capture_ns, segment.first + u64::from(segment.count));
    }
}

impl<'a, R: Reader> Arrived<'a, R> {
    /// The most bytes of its encoded envelope, before its padding is known.
    #[inline(always)]
    pub(super) fn envelope_bytes_max(&self) -> Option<usize> {
        Some(self.envelope()?.encoded_bytes() + if R::LEAVES_PADDING { FILL_BYTES_MAX } else { 0 })
    }

    /// What the block keeps of its header. `is_part`: only some of its messages are stored.
    #[inline(always)]
    fn header(&self, is_part: bool) -> Option<PacketHeader<'a>> {
        let Segment { offset, block, .. } = self.segment;
        Some(match self.reader.protocol() {
            Protocol::IexTp | Protocol::MoldUdp64 if is_part => PacketHeader::Any(self.envelope()?),
            Protocol::IexTp => PacketHeader::Derived { offset: offset?, length: block.len() as u16 },
            Protocol::MoldUdp64 => PacketHeader::Derived { offset: 0, length: 0 },
            _ if self.reader.plan().is_some() => PacketHeader::Plain(self.envelope()?),
            _ => PacketHeader::of(self.envelope()?),
        })
    }
}
