//! The reorder window's memory: fixed slots for message bodies, and an index by sequence.
//!
//! All streams of an arbiter share one pool of slots; each stream has its own index. All memory is reserved
//! at the start. The window has copies, so a full window never keeps receive frames.

mod datagrams;
pub(super) mod packets;

use std::ops::Range;

use sluice_base::units::{CaptureClock, Side};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::segment::Segment;

/// Bytes of body in one slot. The longest IEX message is 80 bytes; a longer body takes several slots, chained.
pub const SLOT_BYTES: usize = 128;

/// Longest body or block that the pool stores: what a u16 length or a UDP datagram can carry.
pub const BODY_BYTES_MAX: usize = 65_535;

const NONE: u32 = u32::MAX;

/// The body comes last, so a short message touches few cache lines.
#[derive(Clone)]
#[repr(C)]
struct Slot {
    capture_ns: i64,
    send_ns: i64,
    /// The next slot of the free list. A slot keeps this when it is taken, so it also leads through a body, and through a packet.
    next: u32,
    /// For the first message of a packet that is held whole: the last slot of the packet, and the number of its slots. Else that is 0.
    /// For a free slot: one that is probably taken soon after it.
    later: u32,
    packet_slots: u16,
    body_bytes: u16,
    side: Side,
    /// The number of a [`CaptureClock`].
    clock: u8,
    wrapping: Wrapping<()>,
    /// The messages of a body that is a whole datagram; else 0.
    datagram_messages: u8,
    body: [u8; SLOT_BYTES],
}

/// The envelope of a held message. Neighbours of one packet leave the window together, so only the first one has it.
#[derive(Clone, Copy)]
pub(super) enum Wrapping<E> {
    Unknown,
    /// In the slots, it comes before the body.
    Own(E),
    AsBefore,
}

/// Bytes of one slot in memory.
pub const SLOT_MEMORY_BYTES: u64 = size_of::<Slot>() as u64;

/// A stored body with the data of its arrival.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    /// The side that delivered it.
    pub side: Side,
    /// Its capture time.
    pub capture_ns: i64,
    /// The clock of that time.
    pub clock: CaptureClock,
    /// Its send time; `i64::MIN` if the protocol has none.
    pub send_ns: i64,
    /// The bytes.
    pub body: &'a [u8],
}

impl Stored<'_> {
    /// Its send time, where the protocol has one.
    #[inline]
    pub fn send_ns(&self) -> Option<i64> {
        (self.send_ns != i64::MIN).then_some(self.send_ns)
    }
}

/// A pool of [`SLOT_BYTES`]-byte slots.
pub struct SlotPool {
    slots: Vec<Slot>,
    free_head: u32,
    free_count: u32,
    /// The last free slots are only reserved in `slots`, so their pages need no memory yet. The free list leads to them in order.
    untouched: u32,
    /// The memory in which a body of several slots is joined.
    scratch: Vec<u8>,
    /// The memory in which an envelope and a body are joined.
    wrapped: Vec<u8>,
}

impl SlotPool {
    /// A pool of `slots` slots, at least 1. Its pages come when a body needs them.
    pub(super) fn new(slots: u32) -> SlotPool {
        let slots = slots.clamp(1, NONE - 1);
        SlotPool {
            slots: Vec::with_capacity(slots as usize),
            free_head: 0,
            free_count: slots,
            untouched: slots,
            scratch: vec![0; BODY_BYTES_MAX.next_multiple_of(SLOT_BYTES)],
            wrapped: vec![0; BODY_BYTES_MAX],
        }
    }

    /// Makes sure that so many slots at the head of the free list exist.
    #[inline(always)]
    fn prepare(&mut self, slots: u32) {
        if self.free_count - self.untouched < slots {
            self.touch(slots);
        }
    }

    /// Writes up to so many more slots, so that their pages are present.
    #[cold]
    pub(super) fn touch(&mut self, slots: u32) {
        let (side, clock) = (Side::A, 0);
        let empty = Slot {
            capture_ns: 0,
            send_ns: 0,
            body_bytes: 0,
            next: NONE,
            later: NONE,
            packet_slots: 0,
            side,
            clock,
            wrapping: Wrapping::Unknown,
            datagram_messages: 0,
            body: [0; SLOT_BYTES],
        };

        let first = self.slots.len() as u32;
        let count = slots.min(self.untouched);
        self.untouched -= count;
        for index in first..first + count {
            let later = index.saturating_add(packets::AHEAD_MESSAGES as u32);
            self.slots.push(Slot { next: index + 1, later, ..empty });
        }
    }

    /// The number of slots for a body of `bytes`.
    #[inline]
    pub fn slots_for(bytes: usize) -> u32 {
        bytes.div_ceil(SLOT_BYTES).max(1) as u32
    }

    /// The most slots that the messages of a packet need, with an envelope of so many bytes.
    #[inline(always)]
    pub(super) fn slots_max(segment: &Segment<'_>, envelope_bytes: usize) -> u32 {
        segment.count + ((segment.block.len() + envelope_bytes) / SLOT_BYTES) as u32
    }

    /// Free slots.
    #[inline]
    pub fn free(&self) -> u32 {
        self.free_count
    }

    /// All slots.
    pub fn capacity(&self) -> u32 {
        self.slots.len() as u32 + self.untouched
    }

    /// Copies a body in. `None` when too few slots are free, or the body is longer than [`BODY_BYTES_MAX`].
    pub fn store(&mut self, stored: Stored<'_>) -> Option<u32> {
        let needed = SlotPool::slots_for(stored.body.len());
        if needed > self.free_count || stored.body.len() > BODY_BYTES_MAX {
            return None;
        }

        self.prepare(needed);
        let head = self.free_head;
        let last = spread(&mut self.slots, head, stored.body);
        self.free_head = self.slots[last as usize].next;
        self.free_count -= needed;
        self.slots[head as usize].describe(&stored, stored.body.len(), Wrapping::Unknown);
        Some(head)
    }

    /// As [`SlotPool::store`], for the message `sequence` with its envelope.
    pub(super) fn hold(&mut self, sequence: u64, stored: Stored<'_>, wrapping: Wrapping<&Envelope<'_>>) -> Option<u32> {
        let (head, wrapping) = match wrapping {
            Wrapping::Own(envelope) if envelope.encoded_bytes() + stored.body.len() <= BODY_BYTES_MAX => {
                let mut wrapped = std::mem::take(&mut self.wrapped);
                let head = self.store(Stored { body: wrap(envelope, sequence, stored.body, &mut wrapped), ..stored });
                self.wrapped = wrapped;
                (head?, Wrapping::Own(()))
            }
            Wrapping::AsBefore => (self.store(stored)?, Wrapping::AsBefore),
            _ => (self.store(stored)?, Wrapping::Unknown),
        };
        self.slots[head as usize].wrapping = wrapping;
        Some(head)
    }

    /// As [`SlotPool::view`], for a message of [`SlotPool::hold`].
    pub(super) fn held(&mut self, sequence: u64, head: u32) -> (Stored<'_>, Wrapping<Envelope<'_>>) {
        match (self.slots[head as usize].wrapping, self.view(head)) {
            (Wrapping::Own(()), stored) => match Envelope::decode(sequence, stored.body) {
                Some((envelope, body)) => (Stored { body, ..stored }, Wrapping::Own(envelope)),
                None => (stored, Wrapping::Unknown),
            },
            (Wrapping::AsBefore, stored) => (stored, Wrapping::AsBefore),
            (Wrapping::Unknown, stored) => (stored, Wrapping::Unknown),
        }
    }

    /// Whether the message whose first slot is `head` came in one packet with the message before it.
    pub(super) fn follows(&self, head: u32) -> bool {
        matches!(self.slots[head as usize].wrapping, Wrapping::AsBefore)
    }

    /// The body whose first slot is `head`, made contiguous.
    pub fn view(&mut self, head: u32) -> Stored<'_> {
        let slot = &self.slots[head as usize];
        let (body, _) = joined(&self.slots, head, &mut self.scratch);
        let Slot { side, clock, capture_ns, send_ns, .. } = *slot;
        Stored { side, clock: CaptureClock::of(clock), capture_ns, send_ns, body }
    }

    /// Gives the slots of the body whose first slot is `head` back.
    pub fn release(&mut self, head: u32) {
        let slots = SlotPool::slots_for(self.slots[head as usize].body_bytes.into());
        let last = self.last_of(head, slots);
        self.slots[last as usize].next = self.free_head;
        self.free_head = head;
        self.free_count += slots;
    }

    /// The last one of so many slots that follow each other.
    fn last_of(&self, head: u32, slots: u32) -> u32 {
        (1..slots).fold(head, |slot, _| self.slots[slot as usize].next)
    }
}

impl Slot {
    /// Makes it the first slot of a body with so many bytes, which has arrived as `stored` has.
    #[inline(always)]
    fn describe(&mut self, stored: &Stored<'_>, bytes: usize, wrapping: Wrapping<()>) {
        self.capture_ns = stored.capture_ns;
        self.send_ns = stored.send_ns;
        self.packet_slots = 0;
        self.body_bytes = bytes as u16;
        self.side = stored.side;
        self.clock = stored.clock as u8;
        self.wrapping = wrapping;
        self.datagram_messages = 0;
    }
}

/// Joins an envelope and the body of its message `sequence` in `out`.
fn wrap<'a>(envelope: &Envelope<'_>, sequence: u64, body: &[u8], out: &'a mut [u8]) -> &'a [u8] {
    let out = &mut out[..envelope.encoded_bytes() + body.len()];
    envelope.encode_into(sequence, out).copy_from_slice(body);
    out
}

/// Copies a body into the slots from `head` on. Returns its last slot.
fn spread(slots: &mut [Slot], head: u32, body: &[u8]) -> u32 {
    let mut last = head;
    let mut index = head;
    for part in body.chunks(SLOT_BYTES) {
        let slot = &mut slots[index as usize];
        slot.body[..part.len()].copy_from_slice(part);
        last = std::mem::replace(&mut index, slot.next);
    }
    last
}

/// The body whose first slot is `head`, and the slot after its last one. A body of several slots is joined in `scratch`.
#[inline(always)]
fn joined<'a>(slots: &'a [Slot], head: u32, scratch: &'a mut [u8]) -> (&'a [u8], u32) {
    let slot = &slots[head as usize];
    match slot.body.get(..usize::from(slot.body_bytes)) {
        Some(body) => (body, slot.next),
        None => {
            let body = &mut scratch[..usize::from(slot.body_bytes)];
            let next = gather(slots, head, body);
            (body, next)
        }
    }
}

/// Fills `body` from the slots from `index` on. Returns the slot after them.
#[inline(never)]
fn gather(slots: &[Slot], mut index: u32, body: &mut [u8]) -> u32 {
    for part in body.chunks_mut(SLOT_BYTES) {
        let slot = &slots[index as usize];
        part.copy_from_slice(&slot.body[..part.len()]);
        index = slot.next;
    }
    index
}

/// The held sequences of `[next, next + window)` and their slots. A ring by sequence with a two-level bitmap,
/// so that the search for the first held message after a gap reads a few words, not the complete gap.
#[derive(Debug)]
pub struct Index {
    slots: Vec<u32>,
    bits: Vec<u64>,
    summary: Vec<u64>,
    mask: u64,
    held: u64,
}

impl Index {
    /// An index for a window of `messages` messages.
    pub fn new(messages: u32) -> Index {
        let capacity = (messages.max(1) as usize).next_power_of_two().max(64);
        Index {
            slots: vec![0; capacity],
            bits: vec![0; capacity / 64],
            summary: vec![0; (capacity / 64).div_ceil(64)],
            mask: capacity as u64 - 1,
            held: 0,
        }
    }

    /// Bytes of an index for a window of `messages` messages.
    pub fn bytes(messages: u32) -> usize {
        let capacity = (messages.max(1) as usize).next_power_of_two().max(64);
        capacity * 4 + capacity / 8 + (capacity / 64).div_ceil(64) * 8
    }

    /// Makes room for `[next, end)`, where `next` is at most the lowest held sequence.
    #[inline]
    pub fn reach(&mut self, next: u64, end: u64) {
        if end.saturating_sub(next) > self.slots.len() as u64 {
            self.grow(next, end - next);
        }
    }

    #[cold]
    fn grow(&mut self, next: u64, messages: u64) {
        let mut wider = Index::new(u32::try_from(messages).expect("a window or a packet of messages"));
        while let Some(sequence) = self.first_held(next) {
            let slot = self.take(sequence).expect("held");
            wider.insert(sequence, slot);
        }
        *self = wider;
    }

    /// Messages held.
    #[inline]
    pub fn held(&self) -> u64 {
        self.held
    }

    /// Whether `sequence` is held.
    #[inline]
    pub fn contains(&self, sequence: u64) -> bool {
        let index = sequence & self.mask;
        self.held > 0 && self.bits[(index / 64) as usize] >> (index % 64) & 1 == 1
    }

    /// Puts `sequence`, which is not held, at `slot`.
    pub fn insert(&mut self, sequence: u64, slot: u32) {
        let index = (sequence & self.mask) as usize;
        assert!(self.bits[index / 64] >> (index % 64) & 1 == 0, "window place of {sequence} is taken");
        self.slots[index] = slot;
        self.bits[index / 64] |= 1 << (index % 64);
        self.summary[index / 4096] |= 1 << (index / 64 % 64);
        self.held += 1;
    }

    /// The slot of `sequence`, if it is held.
    #[inline(always)]
    pub(super) fn get(&self, sequence: u64) -> Option<u32> {
        self.contains(sequence).then(|| self.slots[(sequence & self.mask) as usize])
    }

    /// The slot of a held sequence. For another one, it is any slot.
    #[inline(always)]
    fn slot_at(&self, sequence: u64) -> u32 {
        self.slots[(sequence & self.mask) as usize]
    }

    /// Notes the slot of a sequence that is not held. It counts after [`Index::insert_all`].
    #[inline(always)]
    pub(super) fn prepare(&mut self, sequence: u64, slot: u32) {
        self.slots[(sequence & self.mask) as usize] = slot;
    }

    /// Holds [prepared](Index::prepare) sequences.
    #[inline(always)]
    pub(super) fn insert_all(&mut self, sequences: Range<u64>) {
        self.held += sequences.end - sequences.start;
        each_word(sequences, self.mask, |word, bits| {
            assert!(self.bits[word] & bits == 0, "a place of the window is taken");
            self.bits[word] |= bits;
            self.summary[word / 64] |= 1 << (word % 64);
        });
    }

    /// Takes out sequences that are all held.
    #[inline(always)]
    pub(super) fn take_all(&mut self, sequences: Range<u64>) {
        self.held -= sequences.end - sequences.start;
        each_word(sequences, self.mask, |word, bits| {
            assert!(self.bits[word] & bits == bits, "a message of a held packet has left the window");
            self.bits[word] ^= bits;
            if self.bits[word] == 0 {
                self.summary[word / 64] &= !(1 << (word % 64));
            }
        });
    }

    /// Takes `sequence` out, if it is held.
    #[inline]
    pub fn take(&mut self, sequence: u64) -> Option<u32> {
        if !self.contains(sequence) {
            return None;
        }
        let index = (sequence & self.mask) as usize;
        self.bits[index / 64] &= !(1 << (index % 64));
        if self.bits[index / 64] == 0 {
            self.summary[index / 4096] &= !(1 << (index / 64 % 64));
        }
        self.held -= 1;
        Some(self.slots[index])
    }

    /// The lowest held sequence at or above `from`, which is at most the lowest held one.
    pub fn first_held(&self, from: u64) -> Option<u64> {
        if self.held == 0 {
            return None;
        }
        let start = from & self.mask;
        let index = self.next_bit(start as usize).or_else(|| self.next_bit(0))? as u64;
        Some(from + (index.wrapping_sub(start) & self.mask))
    }

    /// Counts the held sequences bit by bit, apart from the running count: for reports and tests.
    pub fn recount(&self) -> u64 {
        self.bits.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    /// The first set bit at or after `index`.
    fn next_bit(&self, index: usize) -> Option<usize> {
        let word = index / 64;
        let here = self.bits[word] & (u64::MAX << (index % 64));
        if here != 0 {
            return Some(word * 64 + here.trailing_zeros() as usize);
        }
        let after = word + 1;
        let mut group = after / 64;
        let mut mask = u64::MAX << (after % 64);
        while group < self.summary.len() {
            let found = self.summary[group] & mask;
            if found != 0 {
                let word = group * 64 + found.trailing_zeros() as usize;
                return Some(word * 64 + self.bits[word].trailing_zeros() as usize);
            }
            (group, mask) = (group + 1, u64::MAX);
        }
        None
    }
}

/// Shows each word of an index that has some of these sequences, with their bits. There is at least one sequence.
#[inline(always)]
fn each_word(Range { mut start, end }: Range<u64>, mask: u64, mut visit: impl FnMut(usize, u64)) {
    loop {
        let word = ((start & mask) / 64) as usize;
        let word_end = (start | 63) + 1;
        let from_start = u64::MAX << (start % 64);
        if end <= word_end {
            return visit(word, from_start & u64::MAX >> (word_end - end));
        }
        visit(word, from_start);
        start = word_end;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn bodies_of_every_length_come_back_and_their_slots_too() {
        let mut pool = SlotPool::new(700);
        let body: Vec<u8> = (0..BODY_BYTES_MAX).map(|i| (i * 7 % 251) as u8).collect();
        for bytes in [0, 1, 127, 128, 129, 256, 257, 5000, 65_535] {
            let clock = CaptureClock::Nic;
            let stored = Stored { side: Side::B, clock, capture_ns: 5, send_ns: 6, body: &body[..bytes] };
            let small = pool.store(Stored { body: b"x", ..stored }).unwrap();
            let head = pool.store(stored).unwrap();
            pool.release(small);
            let view = pool.view(head);
            assert_eq!((view.body, view.side, view.clock), (&body[..bytes], Side::B, clock));
            assert_eq!((view.capture_ns, view.send_ns), (5, 6));
            pool.release(head);
            assert_eq!(pool.free(), 700);
        }
    }

    #[test]
    fn a_full_pool_refuses_and_changes_nothing() {
        let mut pool = SlotPool::new(2);
        let stored =
            Stored { side: Side::A, clock: CaptureClock::Recorder, capture_ns: 0, send_ns: 0, body: &[1; 129] };
        let head = pool.store(stored).unwrap();
        assert!(pool.store(Stored { body: &[], ..stored }).is_none());
        pool.release(head);
        assert!(pool.store(Stored { body: &[0; 300], ..stored }).is_none());
        assert_eq!(pool.free(), 2);
    }

    #[test]
    fn the_index_agrees_with_a_map() {
        use rand::{RngExt, SeedableRng};
        let mut random = rand_pcg::Pcg64Mcg::seed_from_u64(3);
        for window in [1, 64, 100, 4096, 10_000] {
            let mut index = Index::new(window);
            let mut map = BTreeMap::new();
            let mut next = random.random_range(0..1u64 << 40);
            for step in 0..2000u32 {
                let sequence = next + random.random_range(0..u64::from(window));
                if map.insert(sequence, step).is_none() {
                    index.insert(sequence, step);
                } else {
                    map.insert(sequence, index.take(sequence).unwrap());
                    index.insert(sequence, map[&sequence]);
                }
                assert_eq!(index.first_held(next), map.keys().next().copied());
                if random.random_bool(0.5) {
                    let (first, slot) = map.pop_first().unwrap();
                    assert_eq!(index.take(first), Some(slot));
                    assert!(!index.contains(first));
                    next = first + 1;
                }
                assert_eq!((index.held(), index.recount()), (map.len() as u64, map.len() as u64));
            }
        }
    }
}
