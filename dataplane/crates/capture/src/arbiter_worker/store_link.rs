//! Sends the arbiter's output to the store, returns frames, and counts the messages that do not fit into the link.

use sluice_base::sys::xdp::frame::{Areas, FramePool, FrameToken};
use sluice_base::units::{Side, StreamId};
use sluice_base::wire::absent::{Absent, Cause, Owner};
use sluice_base::wire::tri::Extent;
use sluice_feed::arbiter::output::{Copied, CopiedRecords, MARK_ITEMS_MAX, MessageSpan, StoreItem};
use sluice_runtime::runtime::link::LinkSender;

use super::Outlet;
use super::sink::{Loss, Staged};
use crate::stats::ArbiterCounter;

impl Outlet {
    /// Sends output that belongs to no packet (after a timeout, or at the end).
    pub fn pass_on(&mut self, areas: &Areas) {
        self.flush_packing();
        self.pass_staged(None, Side::A, areas);
    }

    /// Sends the output of the arbiter in its order. `token` is the frame of the current packet.
    pub fn pass_staged(&mut self, token: Option<FrameToken>, side: Side, areas: &Areas) {
        let mut token = token;
        let mut staged = std::mem::take(&mut self.staged);
        for emission in staged.drain(..) {
            match emission {
                Staged::Current(span) => {
                    let token = token.take().expect("the machine emits an arrival's last part once");
                    self.hand_over(token, side, span);
                }
                Staged::Copies(token, messages) => self.hand_over_copies(token, messages, areas),
                Staged::Event(event) => self.event(event),
            }
        }
        self.staged = staged;
        if let Some(token) = token {
            self.pass_raw(token, side);
        }
    }

    /// Keeps a part of the output. The vector has memory for the output of any packet; the allocation test would find a growing one.
    pub fn stage(&mut self, emission: Staged) {
        self.staged.push(emission);
    }

    pub fn take_returned(&mut self) -> usize {
        let mut freed = 0;
        let pool = self.pool.as_mut().expect("started");
        while let Some(token) = self.copy_returns.pop() {
            pool.give_back(token);
            freed += 1;
        }
        self.counters.set(ArbiterCounter::CopyFramesHome, pool.free() as u64);
        freed
    }

    /// Returns a frame to its area. The link has a place for each frame of the area, so it is never full.
    #[inline(always)]
    pub fn release(&mut self, token: FrameToken) {
        let area = usize::from(token.area.0);
        if token.area == self.copy_area {
            return self.pool.as_mut().expect("started").give_back(token);
        }
        let link = self.returns[area].as_mut().expect("a frame of a source that feeds this arbiter");
        link.put(token);
    }

    /// Sends a frame to the store if it stores raw frames. Otherwise returns the frame.
    #[inline(always)]
    pub fn pass_raw(&mut self, token: FrameToken, side: Side) {
        if !self.raw || self.store.is_none() {
            self.release(token);
        } else if let Some(store) = self.store_with_room() {
            store.put(StoreItem::Frame { token, side, messages: None, raw: true });
            self.counters.add(ArbiterCounter::HandedRaw, 1);
        } else {
            self.lose_frame(side, token.capture_ns);
            self.release(token);
        }
    }

    /// Sends a frame with new messages to the store.
    #[inline(always)]
    pub fn hand_over(&mut self, token: FrameToken, side: Side, span: MessageSpan) {
        let (raw, messages) = (self.raw, u64::from(span.count));
        if !self.merged || self.store.is_none() {
            self.counters.add(ArbiterCounter::NotStored, messages);
            self.pass_raw(token, side);
        } else if let Some(store) = self.store_with_room() {
            store.put(StoreItem::Frame { token, side, messages: Some(span), raw });
            self.counters.add(ArbiterCounter::Handed, messages);
            self.counters.add(ArbiterCounter::HandedRaw, u64::from(raw));
        } else {
            self.lose_span(&span, side, token.capture_ns);
            self.release(token);
        }
    }

    /// Sends an event to the store. An event is never lost, because the store needs it to read the messages that follow. If the link is
    /// full, the event waits, and messages after it count as lost.
    fn event(&mut self, event: StoreItem<FrameToken>) {
        if self.store.is_none() {
            return;
        }
        match event {
            StoreItem::StreamBegin { stream, .. } => {
                // The range belongs to the stream that had the number before.
                if let Some(loss) = self.open_losses.get_mut(stream.0 as usize).and_then(Option::take) {
                    let _ = self.losses.push(loss);
                }
            }
            StoreItem::StreamEnd { stream, .. } if !self.send_events() && self.unsent.withdraw(stream) => {
                return self.counters.add(ArbiterCounter::LostMarks, 2);
            }
            _ => {}
        }
        self.unsent.push(event);
        self.send_events();
    }

    /// Sends the waiting events. Returns false if the link is full before.
    pub fn send_events(&mut self) -> bool {
        self.store.as_mut().is_none_or(|store| self.unsent.send(store))
    }

    /// Whether there is space for the usual output of one packet: half of the link to the store, and half of the copy pool.
    pub fn has_room(&self) -> bool {
        let Some(store) = &self.store else { return true };
        let free = self.pool.as_ref().map_or(0, FramePool::free);
        2 * store.free() >= store.capacity() && 2 * free >= self.copy_frames as usize
    }

    /// For how many streams the link has space for marks. They leave half of it to the messages.
    pub fn room_for_marks(&self) -> usize {
        let store = self.store.as_ref().filter(|_| self.merged && self.unsent.is_empty());
        store.map_or(0, |store| store.free().saturating_sub(store.capacity() / 2) / MARK_ITEMS_MAX)
    }

    /// The link to the store, if it has a place after the waiting events.
    #[inline(always)]
    fn store_with_room(&mut self) -> Option<&mut LinkSender<StoreItem<FrameToken>>> {
        let events_sent = self.unsent.is_empty() || self.send_events();
        self.store.as_mut().filter(|store| events_sent && !store.is_full())
    }

    /// A raw frame has found the link full.
    #[cold]
    fn lose_frame(&mut self, side: Side, capture_ns: i64) {
        self.counters.add(ArbiterCounter::LostRaw, 1);
        let extent = Extent::at(0, 0, capture_ns);
        self.unsent.push_loss(&Absent { owner: Owner::Side(side), cause: Cause::LinkFull, records: 1, extent });
    }

    /// A frame with new messages has found the link full.
    #[cold]
    fn lose_span(&mut self, span: &MessageSpan, side: Side, capture_ns: i64) {
        let MessageSpan { stream, first, count: records, .. } = *span;
        let (cause, extent) = (Cause::LinkFull, Extent::at(first, first + u64::from(records) - 1, capture_ns));
        self.counters.add(ArbiterCounter::LostLinkFull, records.into());
        self.list_loss(stream, cause.label(), first, extent.last);
        self.unsent.push_loss(&Absent { owner: Owner::Stream(stream), cause, records, extent });
        if self.raw {
            self.lose_frame(side, capture_ns);
        }
    }

    /// Puts a loss after the staged output, which can have the beginning of its stream.
    pub fn stage_loss(&mut self, loss: &Absent) {
        if let Some(Staged::Event(event)) = self.staged.last_mut()
            && let Some(known) = Absent::of(event).filter(|known| known.is_followed_by(loss))
        {
            *event = known.joined(loss).item();
        } else if self.merged {
            self.stage(Staged::Event(loss.item()));
        }
    }

    /// Adds lost messages to the list in the status.
    fn list_loss(&mut self, stream: StreamId, cause: &'static str, first: u64, last: u64) {
        let open = &mut self.open_losses[stream.0 as usize];
        match open {
            Some(open) if open.cause == cause && open.last + 1 == first => open.last = last,
            open => {
                if let Some(closed) = open.replace(Loss { stream, cause, first, last }) {
                    // If the link is full, the range is missing from the list. The counters stay exact.
                    let _ = self.losses.push(closed);
                }
            }
        }
        self.losing = true;
    }

    /// Counts the records of a copy frame as lost. `send` takes each loss for the store.
    #[cold]
    pub fn lose_records(&mut self, records: &[u8], cause: Cause, send: fn(&mut Outlet, &Absent)) {
        for record in CopiedRecords(records) {
            let extent = match record.kind {
                Copied::Message { capture_ns, .. } => {
                    self.list_loss(record.stream, cause.label(), record.sequence, record.sequence);
                    Extent::at(record.sequence, record.sequence, capture_ns)
                }
                Copied::Gap { last, capture_ns } => {
                    self.counters.add(ArbiterCounter::LostMarks, 1);
                    Extent::at(record.sequence, last, capture_ns)
                }
            };
            send(self, &Absent { owner: Owner::Stream(record.stream), cause, records: 1, extent });
        }
    }

    /// Reports the ranges that streams are losing now.
    pub fn close_loss(&mut self) {
        if !std::mem::take(&mut self.losing) {
            return;
        }
        for loss in self.open_losses.iter_mut().filter_map(Option::take) {
            let _ = self.losses.push(loss);
        }
        self.losses.flush();
    }

    /// Sends copied records to the store. They are read again only if they count as lost.
    fn hand_over_copies(&mut self, token: FrameToken, messages: u32, areas: &Areas) {
        let wanted = self.store.is_some() && self.merged;
        if !wanted {
            self.counters.add(ArbiterCounter::NotStored, u64::from(messages));
            return self.release(token);
        }
        if let Some(store) = self.store_with_room() {
            store.put(StoreItem::Copies { token });
            self.counters.add(ArbiterCounter::Handed, u64::from(messages));
        } else {
            self.counters.add(ArbiterCounter::LostLinkFull, u64::from(messages));
            self.lose_records(areas.packet(&token), Cause::LinkFull, |outlet, loss| outlet.unsent.push_loss(loss));
            self.release(token);
        }
    }
}
