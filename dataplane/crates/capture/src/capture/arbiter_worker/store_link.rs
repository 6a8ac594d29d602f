//! Sends the arbiter's output to the store, returns frames, and counts the messages that do not fit into the link.

use super::Outlet;
use super::sink::{Loss, Staged};
use crate::capture::stats::ArbiterCounter;
use crate::feed::arbiter::output::{Copied, CopiedRecords, MessageSpan, StoreItem};
use crate::runtime::link::LinkSender;
use crate::sys::xdp::frame::{Areas, FramePool, FrameToken};
use crate::units::{Side, StreamId};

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

    /// Returns frames of one queue in one step.
    #[inline]
    pub fn release_all(&mut self, tokens: &mut Vec<FrameToken>) {
        let Some(first) = tokens.first() else { return };
        let link =
            self.returns[usize::from(first.area.0)].as_mut().expect("a frame of a source that feeds this arbiter");
        link.put_all(tokens.len(), tokens.drain(..));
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
            self.counters.add(ArbiterCounter::LostRaw, 1);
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
            self.counters.add(ArbiterCounter::LostLinkFull, messages);
            self.counters.add(ArbiterCounter::LostRaw, u64::from(raw));
            self.lose(span.stream, "link_full", span.first, span.first + messages - 1);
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
            StoreItem::StreamEnd { stream, .. } if !self.send_events() && self.withdraw(stream) => return,
            _ => {}
        }
        self.unsent.push_back(event);
        self.send_events();
    }

    /// Gives up a stream that ends while its beginning still waits. All its messages count as lost. So the waiting events have a limit.
    fn withdraw(&mut self, ended: StreamId) -> bool {
        let begins = |event: &StoreItem<_>| matches!(event, StoreItem::StreamBegin { stream, .. } if *stream == ended);
        let Some(begin) = self.unsent.iter().rposition(begins) else { return false };
        let groups = self.unsent.range(..begin).rev().take_while(|event| event.as_group().is_some()).count();
        self.unsent.drain(begin - groups..=begin);
        self.counters.add(ArbiterCounter::LostMarks, 2);
        true
    }

    /// Sends the waiting events. Returns false if the link is full before.
    pub fn send_events(&mut self) -> bool {
        let Some(store) = &mut self.store else { return true };
        while let Some(event) = self.unsent.pop_front() {
            if let Err(event) = store.push(event) {
                self.unsent.push_front(event);
                return false;
            }
        }
        true
    }

    /// Whether there is space for the usual output of one packet: half of the link to the store, and half of the copy pool.
    pub fn has_room(&self) -> bool {
        let Some(store) = &self.store else { return true };
        let free = self.pool.as_ref().map_or(0, FramePool::free);
        2 * store.free() >= store.capacity() && 2 * free >= self.copy_frames as usize
    }

    /// The link to the store, if it has a place after the waiting events.
    #[inline(always)]
    fn store_with_room(&mut self) -> Option<&mut LinkSender<StoreItem<FrameToken>>> {
        let events_sent = self.unsent.is_empty() || self.send_events();
        self.store.as_mut().filter(|store| events_sent && !store.is_full())
    }

    #[cold]
    fn lose(&mut self, stream: StreamId, cause: &'static str, first: u64, last: u64) {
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

    /// Counts the records of a copy frame as lost.
    pub fn lose_records(&mut self, records: &[u8], cause: &'static str) {
        for record in CopiedRecords(records) {
            match record.kind {
                Copied::Message { .. } => self.lose(record.stream, cause, record.sequence, record.sequence),
                Copied::Gap { .. } => self.counters.add(ArbiterCounter::LostMarks, 1),
            }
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
            store.put(StoreItem::Copies { token, messages });
            self.counters.add(ArbiterCounter::Handed, u64::from(messages));
        } else {
            self.counters.add(ArbiterCounter::LostLinkFull, u64::from(messages));
            self.lose_records(areas.packet(&token), "link_full");
            self.release(token);
        }
    }
}
