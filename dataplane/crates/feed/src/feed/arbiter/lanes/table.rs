//! Finds the open lane of a frame, in constant time.

use std::ops::Range;

use super::Lane;
use crate::wire::framing::segment::Protocol;
use crate::wire::packet::template::Untagged;

/// Hashes. The largest feeds have some hundred groups on each side.
const SLOTS: usize = 1 << 12;
/// Most lanes with one hash. The sessions of one destination share it, and further ones take the other paths.
const CHAIN_MAX: usize = 8;
const NO_LANE: u32 = u32::MAX;

/// How frames come, as far as their template does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C, packed(4))]
pub(super) struct Way {
    tags: u64,
    /// The input, and the kind of the template.
    input: u32,
}

impl Way {
    #[inline(always)]
    pub fn of(frame: Untagged<'_>, input: u16, protocol: Protocol) -> Way {
        let kind = match protocol {
            Protocol::IexTp => 0,
            Protocol::MoldUdp64 => 1,
            _ => 2,
        };
        Way { tags: frame.tags, input: u32::from(input) | kind << 16 }
    }

    #[inline(always)]
    fn slot(self, frame: Untagged<'_>) -> usize {
        let key = (frame.destination() ^ self.tags).wrapping_add(u64::from(self.input) << 32);
        (key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
    }
}

/// Each side of each session has a fixed number here. The table takes its memory with the first lane, and grows with the sessions.
#[derive(Default)]
pub(super) struct Table {
    /// The first lane of each hash.
    slots: Vec<u32>,
    lanes: Vec<Lane>,
    /// For each lane, its hash while it is open.
    open_at: Vec<Option<u16>>,
}

impl Table {
    /// The first open lane of the frame's way that passes the test.
    #[inline(always)]
    pub fn find(&mut self, frame: Untagged<'_>, way: Way, is_its: impl Fn(&Lane) -> bool) -> Option<&mut Lane> {
        let mut number = *self.slots.get(way.slot(frame))? as usize;
        loop {
            let lane = self.lanes.get(number)?;
            if lane.way == way && is_its(lane) {
                return Some(&mut self.lanes[number]);
            }
            std::hint::cold_path();
            number = lane.chained as usize;
        }
    }

    /// Opens a lane for frames like this one, in place of an earlier one with its number.
    pub fn open(&mut self, number: usize, lane: Lane, frame: Untagged<'_>) -> Option<()> {
        if self.lanes.len() <= number {
            self.slots.resize(SLOTS, NO_LANE);
            self.lanes.resize(number + 1, lane);
            self.open_at.resize(number + 1, None);
        }
        self.close(number);
        let slot = lane.way.slot(frame);
        (self.chain(slot).count() < CHAIN_MAX).then_some(())?;
        self.lanes[number] = Lane { chained: std::mem::replace(&mut self.slots[slot], number as u32), ..lane };
        self.open_at[number] = Some(slot as u16);
        Some(())
    }

    pub fn close(&mut self, number: usize) {
        let Some(slot) = self.open_at.get_mut(number).and_then(Option::take).map(usize::from) else { return };
        let before = self.chain(slot).find(|before| self.lanes[*before].chained as usize == number);
        let after = self.lanes[number].chained;
        *before.map_or(&mut self.slots[slot], |before| &mut self.lanes[before].chained) = after;
    }

    /// The open lanes with these numbers.
    pub fn open_ones(&mut self, numbers: Range<usize>) -> impl Iterator<Item = &mut Lane> {
        let numbers = numbers.start.min(self.lanes.len())..numbers.end.min(self.lanes.len());
        let lanes = self.lanes[numbers.clone()].iter_mut().zip(&self.open_at[numbers]);
        lanes.filter_map(|(lane, slot)| slot.map(|_| lane))
    }

    fn chain(&self, slot: usize) -> impl Iterator<Item = usize> {
        let number = |lane: u32| (lane != NO_LANE).then_some(lane as usize);
        std::iter::successors(number(self.slots[slot]), move |lane| number(self.lanes[*lane].chained))
    }
}
