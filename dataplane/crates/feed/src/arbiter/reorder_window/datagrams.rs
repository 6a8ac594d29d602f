//! Whole datagrams in the reorder window, for the lane that takes them in one piece.
//!
//! A datagram is one body. The index holds each of its sequences, but has a slot only for the first one. That is enough, because
//! its messages are consecutive: a stream reaches the first one first, and then passes on all.

use sluice_base::sync::prefetch::prefetch_after;
use sluice_base::units::CaptureClock;
use sluice_base::wire::framing::plan::layout::Layout;
use sluice_base::wire::tri::datagram::Datagram;

use super::{SLOT_BYTES, Slot, SlotPool, Stored, Wrapping};

/// Each slot loads the one that lies so far after it. Neighbours in the free list are often neighbours in memory.
const AHEAD_SLOTS: usize = 6;

impl SlotPool {
    /// Copies a datagram with so many messages, and returns its first slot. The caller has checked that enough slots are free.
    #[inline(never)]
    pub(in crate::arbiter) fn hold_datagram(&mut self, stored: &Stored<'_>, messages: u8) -> u32 {
        let needed = SlotPool::slots_for(stored.body.len());
        let (full, rest) = stored.body.split_at((needed as usize - 1) * SLOT_BYTES);
        self.prepare(needed);

        let slots = &mut self.slots[..];
        let head = self.free_head;
        let mut last = head;
        for part in full.as_chunks().0 {
            let slot = &mut slots[last as usize];
            slot.load_later();
            slot.body = *part;
            last = slot.next;
        }
        let slot = &mut slots[last as usize];
        slot.load_later();
        slot.body[..rest.len()].copy_from_slice(rest);
        self.free_head = slot.next;
        self.free_count -= needed;

        let slot = &mut slots[head as usize];
        slot.describe(stored, stored.body.len(), Wrapping::Unknown);
        slot.begin_packet(last, needed);
        slot.datagram_messages = messages;
        head
    }

    /// The datagram whose first slot is `head`. `None` if the slot has a single message.
    #[inline(always)]
    pub(in crate::arbiter) fn datagram(&mut self, head: u32, layout: Layout) -> Option<(Stored<'_>, Datagram<'_>)> {
        let slot = &self.slots[head as usize];
        let Slot { side, capture_ns, send_ns, datagram_messages: count @ 1.., body_bytes, .. } = *slot else {
            return None;
        };

        let mut bytes = &slot.body[..];
        if usize::from(body_bytes) > SLOT_BYTES {
            let mut next = head;
            for part in &mut self.scratch.as_chunks_mut().0[..SlotPool::slots_for(body_bytes.into()) as usize] {
                let slot = &self.slots[next as usize];
                slot.load_later();
                *part = slot.body;
                next = slot.next;
            }
            bytes = &self.scratch;
        }

        let bytes = &bytes[..body_bytes.into()];
        let stored = Stored { side, clock: CaptureClock::of(slot.clock), capture_ns, send_ns, body: bytes };
        Some((stored, Datagram { layout, count, index: 0, send_ns, bytes }))
    }

    /// As [`SlotPool::release_packet`].
    #[inline(always)]
    pub(in crate::arbiter) fn release_datagram(&mut self, head: u32, after: Option<u32>) -> u32 {
        let Slot { later: last, packet_slots, .. } = self.slots[head as usize];
        self.free_chain(head, last, packet_slots, after);
        last
    }
}

impl Slot {
    #[inline(always)]
    fn load_later(&self) {
        for line in 0..size_of::<Slot>().div_ceil(64) {
            prefetch_after(self, AHEAD_SLOTS * size_of::<Slot>() + 64 * line);
        }
    }
}
