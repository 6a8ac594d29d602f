//! The reorder window of a stream: its messages, and when a missing message counts as lost.

use sluice_base::wire::framing::segment::Framing;

use super::{Context, Delivery, Stream};
use crate::arbiter::reorder_window::{SLOT_BYTES, SlotPool, Stored, Wrapping};
use crate::arbiter::{InjectedBug, Sink};
use crate::gap::messages_from;

impl Delivery<'_> {
    fn envelope_bytes(&self) -> usize {
        self.envelope.map_or(0, |envelope| envelope.encoded_bytes())
    }

    /// The most slots that its messages and its envelope need.
    fn slots_max(&self) -> u32 {
        SlotPool::slots_max(&self.arrival.segment, self.envelope_bytes())
    }
}

impl Stream {
    /// Notes that the numbering went up to `end`, although no packet shows it. Another side may still bring the last messages.
    pub(in crate::arbiter) fn end_at<S: Sink>(&mut self, cx: &mut Context<'_, S>, end: u64) {
        if !self.closed && end > self.counts.frontier {
            self.counts.frontier = end;
            self.heartbeat(cx, end);
        }
    }

    /// Copies what is new of an arrival from `at` on into the window.
    pub(super) fn hold<S: Sink>(&mut self, cx: &mut Context<'_, S>, delivery: Delivery<'_>, at: u64) {
        let arrival = delivery.arrival;
        let (mut held, mut whole, mut follows) = (0, None, false);
        let free = cx.pool.free();
        for (sequence, mut body) in (at..delivery.claim.end).zip(messages_from(&arrival.segment, at)) {
            if let Framing::Whole(_) = arrival.segment.framing {
                // The first number that is new gets the block.
                body = whole.take().unwrap_or(body);
            }
            if self.index.contains(sequence) {
                (whole, follows) = (Some(body), false);
                self.counts.duplicate += u64::from(cx.settings.fault != InjectedBug::HeldDuplicateUncounted);
                continue;
            }
            let stored = Stored {
                side: arrival.side,
                clock: cx.clock,
                capture_ns: arrival.capture_ns,
                send_ns: arrival.segment.send_ns.unwrap_or(i64::MIN),
                body,
            };
            // After a duplicate, the envelope comes again. It takes the slot that was counted for the duplicate.
            let has_room =
                held == 0 || delivery.envelope_bytes() <= SLOT_BYTES || delivery.slots_max() <= cx.pool.free();
            let wrapping = match delivery.envelope {
                _ if std::mem::replace(&mut follows, true) => Wrapping::AsBefore,
                Some(envelope) if has_room => Wrapping::Own(envelope),
                _ => Wrapping::Unknown,
            };
            let slot = cx.pool.hold(sequence, stored, wrapping).expect("make_room counted the slots");
            self.index.insert(sequence, slot);
            held += 1;
        }
        self.counts.held += held;
        self.sides[arrival.side.index()].wins += held;
        if held == 0 {
            return;
        }
        if delivery.envelope.is_some_and(|envelope| (envelope.first, envelope.count.into()) == (at, held)) {
            cx.pool.mark_packet(self.index.get(at).expect("held above"), free - cx.pool.free());
        }
        cx.due_in(cx.settings.hold_ns);
        self.note_accepted(cx.now, delivery.claim.end);
    }

    /// Forces gaps until the arrival's messages from `at` on fit window and pool, or are the next ones.
    pub(super) fn make_room<S: Sink>(&mut self, cx: &mut Context<'_, S>, delivery: Delivery<'_>, at: u64) {
        let window = u64::from(cx.settings.window_messages);
        if delivery.claim.end.saturating_sub(self.next) > window {
            self.begin(cx);
        }
        while self.next < at && delivery.claim.end - self.next > window {
            self.counts.forced_window += 1;
            self.force(cx, at);
        }
        let segment = &delivery.arrival.segment;
        if delivery.slots_max() <= cx.pool.free() || (self.next >= at && !self.starting) {
            return;
        }
        let mut envelope_bytes = delivery.envelope_bytes();
        let slots_for = |body: &[u8]| SlotPool::slots_for(body.len() + std::mem::take(&mut envelope_bytes));
        let slots: u32 = messages_from(segment, at).map(slots_for).sum();
        if slots > cx.pool.free() {
            self.begin(cx);
        }
        while self.next < at && slots > cx.pool.free() {
            self.counts.forced_slots += 1;
            self.force(cx, at);
        }
    }

    /// Declares the messages from `next` on as lost, up to the first held message, a heartbeat's sequence or `ceiling`. Then
    /// passes on the held messages that follow.
    fn force<S: Sink>(&mut self, cx: &mut Context<'_, S>, ceiling: u64) {
        let held = self.index.first_held(self.next).unwrap_or(u64::MAX);
        let revealed = self.oldest_accepted().map_or(u64::MAX, |(_, end)| end);
        let target = held.min(revealed).min(ceiling);
        assert!(target < u64::MAX, "a forced advance has a target");
        if target > self.next {
            self.declare_lost(cx, target);
        }
        self.emit_held_run(cx);
    }

    /// Applies the gap rule until nothing changes: passes on held messages; declares lost what no side can still deliver.
    /// Nothing at or above `ceiling` is declared lost.
    pub(super) fn advance<S: Sink>(&mut self, cx: &mut Context<'_, S>, ceiling: u64) {
        if self.starting {
            if !self.may_start(cx) {
                return;
            }
            self.begin(cx);
        }
        loop {
            self.emit_held_run(cx);
            let frontier = self.counts.frontier.min(ceiling);
            if self.next >= frontier {
                return self.announce_end(cx.sink);
            }
            let holders = self.holders(cx.live).iter();
            let frontiers = holders.map(|side| self.sides[side.index()].frontier);
            let lowest =
                if cx.settings.fault == InjectedBug::HighestFrontier { frontiers.max() } else { frontiers.min() };
            let lowest = lowest.unwrap_or(u64::MAX);
            if lowest <= self.next {
                return;
            }
            if cx.settings.recovers && !cx.live.is_empty() {
                return self.ask(cx, lowest.min(frontier));
            }
            let held = self.index.first_held(self.next).unwrap_or(u64::MAX);
            self.declare_lost(cx, held.min(lowest).min(frontier));
        }
    }

    fn declare_lost<S: Sink>(&mut self, cx: &mut Context<'_, S>, to: u64) {
        if cx.settings.fault == InjectedBug::CloseSkipsGap && cx.live.is_empty() {
            self.next = to;
            return;
        }
        if cx.settings.recovers {
            self.ask(cx, to);
        }
        self.gaps.push_above(self.next, to - 1);
        self.counts.gap += to - self.next;
        // A gap has one cause.
        if let Some(missed) = self.missed.filter(|missed| (self.next..to - 1).contains(&missed.last)) {
            cx.sink.gap(self.id, self.next, missed.last);
            self.next = missed.last + 1;
        }
        cx.sink.gap(self.id, self.next, to - 1);
        self.next = to;
    }

    #[inline]
    fn emit_held_run<S: Sink>(&mut self, cx: &mut Context<'_, S>) {
        while self.index.contains(self.next) {
            self.emit_held(cx);
        }
    }

    /// Passes on the held message `next`, or the whole datagram that begins with it.
    pub(super) fn emit_held<S: Sink>(&mut self, cx: &mut Context<'_, S>) {
        let head = self.index.get(self.next).expect("the caller saw it held");
        let Some((stored, datagram)) = cx.pool.datagram(head, self.layout) else { return self.emit_held_message(cx) };

        cx.sink.set_clock(stored.clock);
        let mut at = datagram.start().expect("a lane has read it");
        for sequence in self.next..self.next + u64::from(datagram.count) {
            if sequence == self.next || self.layout.is_train() {
                cx.sink
                    .set_envelope(datagram.packet(at).and_then(|packet| datagram.envelope(sequence, packet)).as_ref());
            }
            let (body, next_at) = datagram.message(at).expect("a lane has read it");
            cx.sink.emit_held(self.id, sequence, stored.side, stored.capture_ns, stored.send_ns, body);
            at = next_at;
        }

        self.note_released(datagram.count.into());
        cx.pool.release_datagram(head, None);
    }

    fn emit_held_message<S: Sink>(&mut self, cx: &mut Context<'_, S>) {
        let slot = self.index.take(self.next).expect("the caller saw it held");
        let neighbour = cx.settings.fault == InjectedBug::WrongSlot && slot > 0;
        let (stored, wrapping) = cx.pool.held(self.next, slot - u32::from(neighbour));
        match wrapping {
            Wrapping::Own(envelope) => cx.sink.set_envelope(Some(&envelope)),
            Wrapping::Unknown => cx.sink.set_envelope(None),
            Wrapping::AsBefore => {}
        }
        cx.sink.set_clock(stored.clock);
        cx.sink.emit_held(self.id, self.next, stored.side, stored.capture_ns, stored.send_ns, stored.body);
        if cx.settings.fault != InjectedBug::SlotsLeak {
            cx.pool.release(slot);
        }
        self.counts.held -= 1;
        self.counts.unique += 1;
        self.next += 1;
    }

    /// Applies `hold`. Returns when it next applies, if it does.
    pub(in crate::arbiter) fn expire<S: Sink>(&mut self, cx: &mut Context<'_, S>) -> Option<i64> {
        let hold_ns = cx.settings.hold_ns?;
        if self.closed {
            return None;
        }
        if self.starting {
            let due = self.started_ns.saturating_add(hold_ns);
            if due > cx.now {
                return Some(due);
            }
            self.begin(cx);
        }
        self.advance(cx, u64::MAX);
        while let Some((accepted_ns, _)) = self.oldest_accepted() {
            let due = accepted_ns.saturating_add(hold_ns);
            if due > cx.now {
                self.counts.next = self.next;
                return Some(due);
            }
            self.counts.forced_hold += 1;
            self.force(cx, u64::MAX);
            self.advance(cx, u64::MAX);
        }
        self.counts.next = self.next;
        None
    }
}
