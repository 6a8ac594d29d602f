//! Copies records between two files of the same ring. Sequences and the places of blobs stay the same.

use std::ops::Range;
use std::sync::atomic::Ordering;

use sluice_base::sync::slots::{self, SlotRead};
use sluice_base::sync::wakeup;
use sluice_base::sys::futex;
use sluice_base::sys::shared_memory::{Mapping, Rows, WordAt, Words};
use sluice_base::wire::ring::{ARENA_HEADER_BYTES, Arena, Descriptor, Geometry, RingState, offset};

pub(super) fn slots_of(mapping: &Mapping, geometry: &Geometry) -> Rows {
    mapping.rows(geometry.slots_offset as usize, geometry.capacity, geometry.element_size as usize / 8)
}

/// The last published sequence.
pub(super) fn head_of(mapping: &Mapping) -> u64 {
    // Belongs to the `Release` store in `wakeup::publish`.
    mapping.word(offset::WRITE_SEQ).load(Ordering::Acquire).min(slots::BUSY - 2)
}

/// Wakes the readers that sleep on this file.
pub(super) fn wake(mapping: &Mapping) {
    let word = mapping.half(offset::FUTEX_WORD);
    wakeup::mark(&*word);
    futex::wake_all(&word);
}

/// Copies those of `sequences` that `from` still has, and then its header. The writer may write `from` meanwhile, and readers
/// may read `to`. `sequences` must reach `head`.
pub(super) fn records(from: &Mapping, to: &Mapping, geometry: &Geometry, sequences: Range<u64>, head: u64) {
    let (source, target) = (slots_of(from, geometry), slots_of(to, geometry));
    let arenas = geometry.has_arena().then(|| (Blobs::of(from, geometry), Blobs::of(to, geometry)));
    let mut payload = vec![0; geometry.payload_bytes()];
    let first = sequences.start.max(sequences.end.saturating_sub(geometry.capacity)).max(1);
    for sequence in (first..sequences.end).filter(|sequence| slots::sequence(target.row(*sequence)) != *sequence) {
        let read = slots::read_with(source.row(sequence), sequence, |words| slots::copy_bytes(words, &mut payload));
        if read != SlotRead::Record(()) {
            continue;
        }
        if let (Some((source, target)), Some(descriptor)) = (&arenas, Descriptor::of_payload(&payload)) {
            source.copy(target, &descriptor);
        }
        slots::write(target.row(sequence), sequence, &payload);
    }
    if let Some((source, target)) = &arenas {
        source.copy_reserved(target);
    }
    for field in [offset::INCARNATION, offset::PRODUCER_PID] {
        to.word(field).store(from.word(field).load(Ordering::Acquire), Ordering::Release);
    }
    to.half(offset::SOURCE).store(from.half(offset::SOURCE).load(Ordering::Acquire), Ordering::Release);
    to.word(offset::WRITE_SEQ).store(head, Ordering::Release);

    let mut state = RingState::decode(from.word(offset::STATE).load(Ordering::Acquire));
    if head_of(from) != head {
        // An end belongs to the later head, which the next call copies.
        (state.has_ended, state.next_ring) = (false, None);
    }
    to.word(offset::STATE).store(state.encode(), Ordering::Release);
    wake(to);
}

/// The arena of one file.
struct Blobs {
    arena: Arena,
    reserved: WordAt,
    data: Words,
}

impl Blobs {
    fn of(mapping: &Mapping, geometry: &Geometry) -> Blobs {
        let at = geometry.arena_offset as usize;
        let data = mapping.words(at + ARENA_HEADER_BYTES as usize, geometry.arena_size as usize / 8);
        Blobs { arena: Arena { capacity: geometry.arena_size }, reserved: mapping.word(at + 16), data }
    }

    /// Makes the blobs that are overwritten here count as overwritten in `to`. Returns the reserved bytes.
    fn copy_reserved(&self, to: &Blobs) -> u64 {
        let reserved = slots::reserved_after(&*self.reserved);
        slots::reserve(&*to.reserved, reserved);
        reserved
    }

    fn copy(&self, to: &Blobs, blob: &Descriptor) {
        let is_lapped = self.arena.lapped(self.copy_reserved(to), blob.offset);
        let Some(at) = self.arena.place_of(blob).filter(|_| !is_lapped) else { return };
        let words = at / 8..at / 8 + (blob.len as usize).div_ceil(8);
        for (source, target) in self.data[words.clone()].iter().zip(&to.data[words]) {
            target.store(source.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        // The writer may have overwritten it during the copy.
        self.copy_reserved(to);
    }
}
