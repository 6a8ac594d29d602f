//! Finds the open lane of a frame, in constant time.

use std::ops::Range;

use sluice_base::wire::framing::plan::data::shape::Shape;
use sluice_base::wire::framing::segment::{Protocol, SessionKey};
use sluice_base::wire::packet::lent::LentFrame;
use sluice_base::wire::template::Untagged;

use super::Lane;
use super::datagrams::Styled;
use super::packet::{Reader, has_derived_header};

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
        let key = frame.destination() ^ self.tags ^ u64::from(self.input);
        (key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
    }
}

/// Each side of each session has a fixed number here. The table grows with the sessions.
pub(super) struct Table {
    /// The first lane of each hash.
    slots: [u32; SLOTS],
    lanes: Vec<Lane>,
    /// For each lane, its hash while it is open.
    open_at: Vec<Option<u16>>,
}

impl Default for Table {
    fn default() -> Table {
        Table { slots: [NO_LANE; SLOTS], lanes: Vec::new(), open_at: Vec::new() }
    }
}

impl Table {
    /// The open lane of a packet. `untagged` and `session` are what `reader` has found in the frame.
    #[inline(always)]
    pub fn find(
        &mut self,
        frame: &LentFrame<'_>,
        untagged: Untagged<'_>,
        reader: impl Reader,
        session: &SessionKey,
    ) -> Option<&mut Lane> {
        // Other readers compare the bits of the frame, so they need not build the key.
        let session = (!has_derived_header(reader.protocol()) && reader.plan().is_none()).then_some(session);
        let way = Way::of(untagged, frame.input, reader.protocol());
        let first = self.slots[way.slot(untagged)];
        if self.lanes.get(first as usize)?.serves(untagged, way, reader, session) {
            return Some(&mut self.lanes[first as usize]);
        }
        self.find_later(first, frame, reader, session.copied())
    }

    /// It finds the datagram again, so that the caller keeps nothing in memory for it.
    #[cold]
    #[inline(never)]
    fn find_later(
        &mut self,
        first: u32,
        frame: &LentFrame<'_>,
        reader: impl Reader,
        session: Option<SessionKey>,
    ) -> Option<&mut Lane> {
        let untagged = Untagged::of(frame.bytes)?;
        let way = Way::of(untagged, frame.input, reader.protocol());
        let number =
            self.chain(first).skip(1).find(|at| self.lanes[*at].serves(untagged, way, reader, session.as_ref()))?;
        Some(&mut self.lanes[number])
    }

    /// As [`Table::find`], for a datagram that is not read yet. Returns the lane's number.
    #[inline(always)]
    pub fn find_shaped<S: Styled>(
        &self,
        frame: &LentFrame<'_>,
        untagged: Untagged<'_>,
        protocol: Protocol,
        shape: &Shape,
    ) -> Option<usize> {
        let way = Way::of(untagged, frame.input, stand_in::<S>());
        let first = self.slots[way.slot(untagged)];
        if self.lanes.get(first as usize)?.serves_shaped::<S>(untagged, way, protocol, shape) {
            return Some(first as usize);
        }
        self.find_later_shaped::<S>(first, frame, protocol, shape)
    }

    #[cold]
    #[inline(never)]
    fn find_later_shaped<S: Styled>(
        &self,
        first: u32,
        frame: &LentFrame<'_>,
        protocol: Protocol,
        shape: &Shape,
    ) -> Option<usize> {
        let untagged = Untagged::of(frame.bytes)?;
        let way = Way::of(untagged, frame.input, protocol);
        self.chain(first).skip(1).find(|at| self.lanes[*at].serves_shaped::<S>(untagged, way, protocol, shape))
    }

    #[inline(always)]
    pub fn lane(&mut self, number: usize) -> &mut Lane {
        &mut self.lanes[number]
    }

    /// Opens a lane for frames like this one, in place of an earlier one with its number.
    pub fn open(&mut self, number: usize, lane: Lane, frame: Untagged<'_>) -> Option<()> {
        if self.lanes.len() <= number {
            self.lanes.resize(number + 1, lane);
            self.open_at.resize(number + 1, None);
        }
        self.close(number);
        let slot = lane.way.slot(frame);
        let chained = self.slots[slot];
        (self.chain(chained).count() < CHAIN_MAX).then_some(())?;
        (self.lanes[number], self.open_at[number]) = (Lane { chained, ..lane }, Some(slot as u16));
        self.slots[slot] = number as u32;
        self.invariants(slot);
        Some(())
    }

    pub fn close(&mut self, number: usize) {
        let Some(slot) = self.open_at.get_mut(number).and_then(Option::take).map(usize::from) else { return };
        let (first, after) = (self.slots[slot], self.lanes[number].chained);
        let before = self.chain(first).find(|before| self.lanes[*before].chained as usize == number);
        match before {
            Some(before) => self.lanes[before].chained = after,
            None => self.slots[slot] = after,
        }
        self.invariants(slot);
    }

    /// Checks the chain of one hash, in debug builds.
    fn invariants(&self, slot: usize) {
        if !cfg!(debug_assertions) {
            return;
        }
        assert_eq!(self.lanes.len(), self.open_at.len());
        for (depth, number) in self.chain(self.slots[slot]).enumerate() {
            assert!(depth < CHAIN_MAX, "a chain is short, and has no circle");
            assert_eq!(self.open_at[number], Some(slot as u16), "a chain has only open lanes of its hash");
        }
    }

    /// The open lanes with these numbers.
    pub fn open_ones(&mut self, numbers: Range<usize>) -> impl Iterator<Item = &mut Lane> {
        let numbers = numbers.start.min(self.lanes.len())..numbers.end.min(self.lanes.len());
        let lanes = self.lanes[numbers.clone()].iter_mut().zip(&self.open_at[numbers]);
        lanes.filter_map(|(lane, slot)| slot.map(|_| lane))
    }

    fn chain(&self, first: u32) -> impl Iterator<Item = usize> {
        let number = |lane: u32| (lane != NO_LANE).then_some(lane as usize);
        std::iter::successors(number(first), move |lane| number(self.lanes[*lane].chained))
    }
}

/// A constant protocol with the way and the template of a style. All protocols without a session in their template share these.
#[inline(always)]
fn stand_in<S: Styled>() -> Protocol {
    if S::IS_MOLD { Protocol::MoldUdp64 } else { Protocol::T7Fast }
}

impl Lane {
    /// As [`Lane::serves`].
    #[inline(always)]
    fn serves_shaped<S: Styled>(&self, frame: Untagged<'_>, way: Way, protocol: Protocol, shape: &Shape) -> bool {
        if !self.template.matches(frame, stand_in::<S>()) || self.way != way {
            return false;
        }
        S::IS_MOLD || (self.session.protocol == protocol && shape.is_of_stream(frame.summed(), &self.stream_bits))
    }

    /// Whether a frame has the sender, the group and the session of this lane.
    #[inline(always)]
    fn serves(&self, frame: Untagged<'_>, way: Way, reader: impl Reader, session: Option<&SessionKey>) -> bool {
        if !self.template.matches(frame, reader.protocol()) || self.way != way {
            return false;
        }
        match (reader.plan(), session) {
            (Some(plan), _) => {
                self.session.protocol == reader.protocol() && plan.is_of_stream(frame.payload(), &self.stream_bits)
            }
            (None, Some(session)) => self.session.words() == session.words(),
            (None, None) => true,
        }
    }
}
