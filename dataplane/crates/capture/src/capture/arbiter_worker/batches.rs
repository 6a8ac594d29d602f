//! The hot path of an arbiter: merges a batch by its headers, then counts, publishes and stores each run of packets in order.

use std::vec::Drain;

use super::{ArbiterWorker, Datagram, Outlet};
use crate::capture::received::batch::{Batch, Header};
use crate::capture::stats::ArbiterCounter;
use crate::feed::arbiter::InOrder;
use crate::feed::arbiter::output::{MessageSpan, StoreItem};
use crate::feed::arbiter::publish::PublishedMessage;
use crate::runtime::link::LinkSender;
use crate::sys::xdp::frame::{Areas, FrameToken};
use crate::units::Side;
use crate::wire::framing::segment::{Messages, Protocol};

/// For each packet of a run: its side, and its messages if they are new.
type Spans = [(Side, Option<MessageSpan>)];

impl ArbiterWorker {
    /// Merges all packets of a batch. A packet out of order ends a run, and takes the general path. The next run begins after it.
    /// Frames that are no longer in use go to `free`.
    pub(super) fn take_batch(&mut self, batch: &mut Batch, free: &mut Vec<FrameToken>, now: i64) {
        let (mut tokens, mut headers, mut prints) = (batch.tokens.drain(..), &batch.headers[..], &batch.prints[..]);
        let mut spans = std::mem::take(&mut self.spans);
        while !headers.is_empty() {
            spans.clear();
            prints = self.protocol.specialise(
                #[inline(always)]
                |protocol| self.merge(protocol, (tokens.as_slice(), headers, prints), &mut spans, now),
            );
            let (run, later) = headers.split_at(spans.len());
            if !run.is_empty() {
                let messages = self.outlet.count_run(tokens.as_slice(), run, &spans);
                self.outlet.publish_spans(&self.areas, tokens.as_slice(), &spans);
                self.outlet.store_run((&mut tokens, &spans, messages), free);
            }
            let Some((token, (header, later))) = tokens.next().zip(later.split_first()) else { break };
            self.take_other(token, header, now);
            (headers, prints) = (later, &prints[header.messages()..]);
        }
        self.spans = spans;
        batch.headers.clear();
        batch.prints.clear();
    }

    /// Merges packets while they are in order, without a look at their frames. Returns the fingerprints of the others.
    #[inline(always)]
    fn merge<'a>(
        &mut self,
        protocol: Protocol,
        (tokens, headers, mut prints): (&[FrameToken], &[Header], &'a [u64]),
        spans: &mut Vec<(Side, Option<MessageSpan>)>,
        now: i64,
    ) -> &'a [u64] {
        for (token, header) in tokens.iter().zip(headers) {
            let Header { digest: Some(ref digest), side, framing, block_offset: offset, .. } = *header else { break };
            let (own, later) = prints.split_at(digest.count.into());
            let (session, range) = (digest.session(protocol), digest.range(protocol, token.capture_ns));
            match self.arbiter.range_in_order(&session, side, &range, (digest, own), now) {
                Some(InOrder::Next(stream)) => {
                    let (first, count, bytes) = (digest.first, digest.count.into(), digest.block_bytes.into());
                    let send_ns = digest.send_ns();
                    let span = MessageSpan { stream, first, count, offset, bytes, framing, late_fill: false, send_ns };
                    spans.push((side, Some(span)));
                }
                Some(InOrder::NothingNew) => spans.push((side, None)),
                None => break,
            }
            prints = later;
        }
        prints
    }

    #[inline(never)]
    fn take_other(&mut self, token: FrameToken, header: &Header, now: i64) {
        self.outlet.has_sent = true;
        let Header { digest, payload_offset: offset, payload_bytes: bytes, side, group, .. } = *header;
        match digest {
            Some(_) => self.on_datagram(token, Datagram { offset, bytes, side, group }, now),
            None => self.on_item(self.protocol, header.item(token), now),
        }
    }
}

impl Outlet {
    /// Counts a run. Returns the number of its new messages.
    #[inline]
    fn count_run(&mut self, tokens: &[FrameToken], headers: &[Header], spans: &Spans) -> u64 {
        let (packets, mut messages, bursts) = (tokens.iter().zip(headers), 0, &mut self.bursts[..]);
        for (token, header) in packets.clone() {
            let count = header.messages() as u32;
            bursts[header.side.index()].packet(token.capture_ns, count, token.bytes);
            messages += u64::from(count);
        }
        let with_messages = packets.clone().filter(|(_, header)| header.messages() > 0);
        self.count_packets(packets.len(), messages, with_messages.map(|(token, _)| token.capture_ns));
        spans.iter().map(|(_, span)| span.as_ref().map_or(0, |span| u64::from(span.count))).sum()
    }

    /// Counts packets. `times` has the capture times of those with messages.
    #[inline(always)]
    pub(super) fn count_packets(
        &mut self,
        packets: usize,
        messages: u64,
        mut times: impl DoubleEndedIterator<Item = i64>,
    ) {
        [times.next(), times.next_back()].into_iter().flatten().for_each(|capture_ns| self.stamps.add(capture_ns));
        self.counters.add(ArbiterCounter::Segments, packets as u64);
        self.counters.add(ArbiterCounter::Messages, messages);
    }

    #[inline]
    fn publish_spans(&mut self, areas: &Areas, tokens: &[FrameToken], spans: &Spans) {
        let Some(publisher) = &mut self.publisher else { return };
        let new = || tokens.iter().zip(spans).filter_map(|(token, (side, span))| Some((token, *side, span.as_ref()?)));
        let block = |token, span: &MessageSpan| &areas.packet(token)[span.offset as usize..][..span.bytes as usize];
        new().for_each(|(token, _, span)| crate::sync::prefetch::prefetch(block(token, span)));
        for (token, side, span) in new() {
            let (capture_ns, clock, MessageSpan { stream, send_ns, .. }) = (token.capture_ns, token.clock(), *span);
            for (sequence, body) in (span.first..).zip(Messages::new(block(token, span), span.framing)) {
                publisher.message(&PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body });
            }
        }
    }

    /// Takes the frames of a run with so many new `messages`.
    #[inline]
    fn store_run(
        &mut self,
        (tokens, spans, messages): (&mut Drain<'_, FrameToken>, &Spans, u64),
        free: &mut Vec<FrameToken>,
    ) {
        let (merged, raw, frames) =
            (self.merged && self.store.is_some(), self.raw && self.store.is_some(), spans.len());
        match self.store.as_mut().filter(|_| self.unsent.is_empty()) {
            _ if !merged && !raw => free.extend(tokens.take(frames)),
            Some(link) if link.has_places(frames) => {
                send_run(link, (tokens, spans), (merged, raw), free);
                self.has_sent = true;
            }
            _ => return self.send_each(tokens, spans),
        }
        self.counters.add(ArbiterCounter::of_new(merged), messages);
        self.counters.add(ArbiterCounter::HandedRaw, if raw { frames as u64 } else { 0 });
    }

    /// Sends a run that may not fit into the link, and counts what is lost.
    #[cold]
    fn send_each(&mut self, tokens: &mut Drain<'_, FrameToken>, spans: &Spans) {
        self.has_sent = true;
        for (&(side, span), token) in spans.iter().zip(tokens) {
            match span {
                Some(span) => self.hand_over(token, side, span),
                None => self.pass_raw(token, side),
            }
        }
    }
}

/// Sends a run in one step, so that the store's core fetches the link's position once.
#[inline]
fn send_run(
    link: &mut LinkSender<StoreItem<FrameToken>>,
    (tokens, spans): (&mut Drain<'_, FrameToken>, &Spans),
    (merged, raw): (bool, bool),
    free: &mut Vec<FrameToken>,
) {
    let mut left = spans.iter();
    let items = std::iter::from_fn(
        #[inline(always)]
        || {
            loop {
                let (&(side, span), token) = (left.next()?, tokens.next()?);
                let messages = span.filter(|_| merged);
                if messages.is_some() || raw {
                    return Some(StoreItem::Frame { side, raw, token, messages });
                }
                free.push(token);
            }
        },
    );
    link.put_all(spans.len(), items);
}
