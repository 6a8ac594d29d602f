//! Whole packets in the reorder window, for the lanes.
//!
//! The messages of a packet take the first slots of the free list, in that list's order. So the packet stays one chain: a lane
//! reads it without the index, and frees it in one step. Each message is also held by itself, so other paths see no difference.
//!
//! After some holes, neighbours in the free list are no neighbours in memory, and the CPU would wait for each slot to find the next.
//! So packets that leave together keep their order in the list, and each of their slots names a later one to load.

use std::ops::Range;

use sluice_base::sync::prefetch::prefetch_after;
use sluice_base::units::CaptureClock;
use sluice_base::wire::framing::envelope::Envelope;

use super::{Index, Slot, SlotPool, Stored, Wrapping, joined, spread, wrap};
use crate::fingerprint::fingerprint;

/// Each message loads the slot of the one that comes so much later. The window of a late line does not fit the fastest caches.
pub(super) const AHEAD_MESSAGES: u64 = 10;

/// Writes the messages of one packet into free slots. They stay free until [`PacketWriter::finish`].
pub struct PacketWriter<'a> {
    pool: &'a mut SlotPool,
    /// All but the body.
    arrival: Stored<'static>,
    /// The last slot that it has written, the one after that, and the number of written slots.
    last: u32,
    next: u32,
    slots: u32,
}

/// A packet that is held whole.
pub struct HeldPacket<'a> {
    /// The first message.
    pub first: Stored<'a>,
    pub envelope: Envelope<'a>,
    slots: &'a [Slot],
    /// The first slot of the second message.
    second: u32,
    scratch: &'a mut [u8],
}

impl SlotPool {
    /// Begins a packet. The caller has checked that the pool has enough free slots for it.
    #[inline(always)]
    pub(in crate::arbiter) fn begin_packet(&mut self, arrival: Stored<'static>, slots_max: u32) -> PacketWriter<'_> {
        self.prepare(slots_max);
        let head = self.free_head;
        PacketWriter { pool: self, arrival, last: head, next: head, slots: 0 }
    }

    /// Notes that so many slots from `head` on have all messages of one packet.
    pub(in crate::arbiter) fn mark_packet(&mut self, head: u32, slots: u32) {
        let last = self.last_of(head, slots);
        self.slots[head as usize].begin_packet(last, slots);
    }

    /// The packet that begins with the message `sequence`, whose first slot is `head`. `None` unless it is held whole, with its envelope.
    #[inline(always)]
    pub(in crate::arbiter) fn packet(&mut self, sequence: u64, head: u32) -> Option<HeldPacket<'_>> {
        let SlotPool { slots, scratch, wrapped, .. } = self;
        let slot = &slots[head as usize];
        let (1.., Wrapping::Own(())) = (slot.packet_slots, slot.wrapping) else { return None };
        let (bytes, second) = joined(slots, head, wrapped);
        let (envelope, body) = Envelope::decode(sequence, bytes)?;
        let Slot { side, capture_ns, send_ns, .. } = *slot;
        let first = Stored { side, clock: CaptureClock::of(slot.clock), capture_ns, send_ns, body };
        Some(HeldPacket { first, envelope, slots, second, scratch })
    }

    /// Gives the slots of [a packet](SlotPool::packet) back, and returns its last one. In the free list, they follow the free slot `after`.
    #[inline(always)]
    pub(in crate::arbiter) fn release_packet(
        &mut self,
        sequences: Range<u64>,
        index: &Index,
        after: Option<u32>,
    ) -> u32 {
        let head = index.slot_at(sequences.start);
        let Slot { later: last, packet_slots, .. } = self.slots[head as usize];
        for sequence in sequences {
            self.slots[index.slot_at(sequence) as usize].later = index.slot_at(sequence + AHEAD_MESSAGES);
        }

        self.free_chain(head, last, packet_slots, after);
        last
    }

    /// Puts so many chained slots into the free list: after the slot `after`, or else at its head.
    #[inline(always)]
    pub(super) fn free_chain(&mut self, head: u32, last: u32, slots: u16, after: Option<u32>) {
        let link = match after {
            Some(after) => &mut self.slots[after as usize].next,
            None => &mut self.free_head,
        };
        self.slots[last as usize].next = std::mem::replace(link, head);
        self.free_count += u32::from(slots);
    }
}

impl Slot {
    /// A packet with more slots than the field can count leaves the window message by message.
    #[inline(always)]
    pub(super) fn begin_packet(&mut self, last: u32, slots: u32) {
        self.later = last;
        self.packet_slots = u16::try_from(slots).unwrap_or(0);
    }
}

/// Loads the lines that a short message uses in a slot. Any number is harmless.
#[inline(always)]
fn load(slots: &[Slot], slot: u32) {
    let at = slot as usize * size_of::<Slot>();
    prefetch_after(slots, at);
    prefetch_after(slots, at + 64);
}

impl PacketWriter<'_> {
    /// The slot at which the next message begins.
    #[inline(always)]
    pub fn next_slot(&self) -> u32 {
        self.next
    }

    /// Copies the next message, and returns its fingerprint. `copy` does both if one slot is enough. The first message comes with the envelope.
    #[inline(always)]
    pub fn message(&mut self, envelope: &Envelope<'_>, body: &[u8], copy: impl FnOnce(&mut [u8]) -> u64) -> u64 {
        let head = self.next;
        load(&self.pool.slots, self.pool.slots[head as usize].later);
        let slot = &mut self.pool.slots[head as usize];
        let is_first = self.slots == 0;
        let bytes = body.len() + if is_first { envelope.encoded_bytes() } else { 0 };
        slot.describe(&self.arrival, bytes, if is_first { Wrapping::Own(()) } else { Wrapping::AsBefore });
        let Some(mut place) = slot.body.get_mut(..bytes) else {
            self.last = spread_message(self.pool, head, is_first.then_some(*envelope), body);
            self.next = self.pool.slots[self.last as usize].next;
            self.slots += SlotPool::slots_for(bytes);
            return fingerprint(body);
        };
        if is_first {
            place = envelope.encode_into(envelope.first, place);
        }
        self.last = head;
        self.next = slot.next;
        self.slots += 1;
        copy(place)
    }

    /// Takes the written slots from the free list.
    #[inline(always)]
    pub fn finish(self) {
        let head = std::mem::replace(&mut self.pool.free_head, self.next);
        self.pool.free_count -= self.slots;
        self.pool.slots[head as usize].begin_packet(self.last, self.slots);
    }
}

/// Copies a message that needs several slots. Returns the last one.
#[inline(never)]
fn spread_message(pool: &mut SlotPool, head: u32, envelope: Option<Envelope<'_>>, body: &[u8]) -> u32 {
    let bytes = match envelope {
        Some(envelope) => wrap(&envelope, envelope.first, body, &mut pool.wrapped),
        None => body,
    };
    spread(&mut pool.slots, head, bytes)
}

impl HeldPacket<'_> {
    /// Shows each message with its sequence, until `visit` returns `None`.
    #[inline(always)]
    pub fn each_message(&mut self, index: &Index, mut visit: impl FnMut(u64, &[u8]) -> Option<()>) -> Option<()> {
        let mut sequence = self.envelope.first;
        let end = sequence + u64::from(self.envelope.count);
        let mut message = (self.first.body, self.second);
        loop {
            let (body, next) = message;
            load(self.slots, index.slot_at(sequence + AHEAD_MESSAGES));
            visit(sequence, body)?;
            sequence += 1;
            if sequence == end {
                return Some(());
            }
            message = joined(self.slots, next, self.scratch);
        }
    }
}
