//! Requests messages that all sides have lost, and delivers the answers.

use sluice_base::wire::framing::segment::SegmentKind;

use super::{Context, Delivery, Stream};
use crate::arbiter::Sink;

impl Stream {
    /// Reports the messages from `next` to `to` (exclusive) that no side has delivered. Reports each message once.
    #[cold]
    pub(super) fn ask<S: Sink>(&mut self, cx: &mut Context<'_, S>, to: u64) {
        let mut at = self.next.max(self.asked);
        while at < to {
            if self.index.contains(at) {
                at += 1;
                continue;
            }
            let end = self.index.first_held(at).unwrap_or(u64::MAX).min(to);
            cx.sink.missing(self.id, &self.key, at, end - 1);
            at = end;
        }
        self.asked = self.asked.max(to);
    }

    /// Whether its requests have passed this number.
    pub(in crate::arbiter) fn has_asked_beyond(&self, sequence: u64) -> bool {
        sequence < self.asked
    }

    /// Delivers an answer. Answers have no order, so they do not count as gaps of a side.
    pub(in crate::arbiter) fn recover<S: Sink>(&mut self, cx: &mut Context<'_, S>, delivery: Delivery<'_>) {
        let messages = u64::from(delivery.arrival.segment.count);
        self.counts.offered += messages;
        if self.closed {
            self.counts.late += messages;
            self.counts.closed_segments += 1;
            return;
        }
        self.counts.frontier = self.counts.frontier.max(delivery.claim.end);
        if delivery.arrival.segment.kind == SegmentKind::Data {
            self.data(cx, delivery);
        }
        self.advance(cx, u64::MAX);
        self.counts.next = self.next;
    }
}
