//! Copies from a frame into the open block, or lends the block to the lanes of an arbiter on this core.

use sluice_base::sync::prefetch;
use sluice_base::sys::file::AlignedBuffer;
use sluice_base::sys::xdp::frame::{Areas, FrameToken};
use sluice_base::units::{CaptureClock, Side, StreamId};
use sluice_base::wire::framing::envelope::{Envelope, Envelopes, range_in};
use sluice_base::wire::framing::segment::{Framing, Messages, Protocol};
use sluice_base::wire::packet::lent::LentFrame;
use sluice_base::wire::tri::fill::loan::Loan;
use sluice_feed::arbiter::output::{MessageSpan, StoreItem};
use sluice_runtime::runtime::lending::LendingStore;
use sluice_runtime::runtime::link::LinkSender;

use super::{StoreWorker, import, raw_stream, store_stream};
use crate::StoreWriter;
use crate::{FLAG_CUT, FLAG_LATE_FILL, NO_TIME, RecordKind, RecordMeta, clock_flag, raw_key};

/// Loads the bytes that the store will copy for an item into the cache.
#[inline]
pub(super) fn prefetch(areas: &Areas, item: &StoreItem<FrameToken>) {
    if let StoreItem::Frame { token, messages, raw, .. } = item {
        let from = messages.as_ref().filter(|_| !raw).map_or(0, |_| usize::from(token.payload[0]));
        prefetch::prefetch(&areas.packet(token)[from..]);
    }
}

/// Gives the writer the envelope of a span. Nearly every datagram is one header and the span.
#[inline(always)]
fn set_envelope(
    writer: &mut StoreWriter<AlignedBuffer>,
    (protocol, framing): (Protocol, Framing),
    (token, frame): (&FrameToken, &[u8]),
    span: &MessageSpan,
) {
    let ([start, bytes], offset) = (token.payload.map(usize::from), span.offset as usize);
    match protocol.header_bytes() {
        Some(head) if start + head == offset && head + span.bytes as usize == bytes => {
            let head = &frame[start..start + head];
            writer.set_envelope(Some(&Envelope::plain(protocol, framing, span.first, span.count as u16, head)));
        }
        _ => writer.set_envelope(find_envelope(protocol, (token, frame), span).as_ref()),
    }
}

/// The envelope for a datagram with padding or with several packets, and for a part of a packet.
#[inline(never)]
fn find_envelope<'a>(
    protocol: Protocol,
    (token, frame): (&FrameToken, &'a [u8]),
    span: &MessageSpan,
) -> Option<Envelope<'a>> {
    let ([start, bytes], mut envelopes) = (token.payload.map(usize::from), Envelopes::default());
    let (payload, end) = (&frame[start..start + bytes], (span.offset + span.bytes) as usize);
    let mut segments = protocol.segments(payload).flatten();
    segments.find_map(|it| envelopes.next(payload, &it).filter(|_| range_in(frame, it.block).end >= end))
}

impl StoreWorker {
    /// Gives numbers to the next raw frames of a side. Returns their stream and the first number.
    #[inline]
    pub(super) fn number_frames(&mut self, feed: usize, side: Side, frames: u32) -> (StreamId, u64) {
        let stream = raw_stream(feed, self.parts.streams_max, side);
        if self.raw_next[feed][side.index()] == 0 {
            let key = raw_key(&self.parts.feeds[feed], side);
            self.raw_next[feed][side.index()] = self.files.known_runs().next_raw(&key);
            self.register(stream, &key);
            self.comparison.iter_mut().for_each(|comparison| comparison.importer.begin_frames(stream, &key));
        }
        let next = &mut self.raw_next[feed][side.index()];
        (stream, std::mem::replace(next, *next + u64::from(frames)))
    }

    #[inline(always)]
    pub(super) fn messages(&mut self, feed: usize, token: &FrameToken, side: Side, span: &MessageSpan, now: i64) {
        let stream = store_stream(feed, self.parts.streams_max, span.stream);
        let packet = self.parts.areas.packet(token);
        let block = &packet[span.offset as usize..(span.offset + span.bytes) as usize];
        let meta = RecordMeta {
            kind: RecordKind::Message,
            side,
            flags: clock_flag(token.clock()) | if span.late_fill { FLAG_LATE_FILL } else { 0 },
            stream,
            sequence: span.first,
            capture_ns: token.capture_ns,
            send_ns: span.send_ns.unwrap_or(NO_TIME),
        };
        self.taken[stream.0 as usize] += u64::from(span.count);
        if let Some(comparison) = &mut self.comparison {
            comparison.importer.set_envelope(find_envelope(self.protocols[feed], (token, packet), span).as_ref());
            return comparison.push_all(meta, Messages::new(block, span.framing), now);
        }
        // Only IEX-TP and MoldUDP64 have the first two framings. With constants, their envelopes stay in registers.
        let (writer, frame) = (&mut self.writer, (token, packet));
        match span.framing {
            Framing::U16Le => set_envelope(writer, (Protocol::IexTp, Framing::U16Le), frame, span),
            Framing::U16Be => set_envelope(writer, (Protocol::MoldUdp64, Framing::U16Be), frame, span),
            framing => set_envelope(writer, (self.protocols[feed], framing), frame, span),
        }
        let _ = self.writer.append_run(&meta, span.count, span.framing, block, now);
    }

    pub(super) fn raw_token(&mut self, feed: usize, token: &FrameToken, side: Side, now: i64) {
        let mut meta = self.raw_record(feed, side, (token.capture_ns, token.clock()), now);
        if token.cut > 0 {
            (meta.flags, meta.send_ns) = (meta.flags | FLAG_CUT, i64::from(token.bytes) + i64::from(token.cut));
        }
        import::append((&mut self.comparison, &mut self.writer), &meta, self.parts.areas.packet(token), now);
    }

    /// Counts the next raw frame of a side.
    #[inline(always)]
    fn raw_record(
        &mut self,
        feed: usize,
        side: Side,
        (capture_ns, clock): (i64, CaptureClock),
        now: i64,
    ) -> RecordMeta {
        let ((stream, sequence), flags) = (self.number_frames(feed, side, 1), clock_flag(clock));
        let meta = RecordMeta { kind: RecordKind::Raw, side, flags, stream, sequence, capture_ns, send_ns: NO_TIME };
        match &mut self.comparison {
            Some(comparison) => comparison.importer.note_arrival(),
            None => self.writer.watch_time(&meta, now),
        }
        self.taken[stream.0 as usize] += 1;
        meta
    }
}

impl LendingStore for StoreWorker {
    fn feed_of(&self, link: &LinkSender<StoreItem<FrameToken>>) -> Option<usize> {
        self.parts.inputs.iter().position(|input| link.leads_to(input))
    }

    fn catch_up(&mut self, feed: usize, now: i64) {
        let mut inputs = std::mem::take(&mut self.parts.inputs);
        self.caught_up += self.take(feed, &mut inputs[feed], now);
        self.parts.inputs = inputs;
    }

    fn lend(&mut self, feed: usize, clock: CaptureClock) -> Option<Loan<'_>> {
        let first = store_stream(feed, self.parts.streams_max, StreamId(0)).0 as usize;
        self.writer.lend(first..first + self.parts.streams_max as usize, clock)
    }

    fn raw(&mut self, feed: usize, frames: &[(LentFrame<'_>, Side)], clock: CaptureClock, now: i64) {
        for (frame, side) in frames {
            let meta = self.raw_record(feed, *side, (frame.capture_ns, clock), now);
            let _ = self.writer.append(&meta, frame.bytes, now);
        }
    }
}
