//! The ring of a serve worker: its file, or only its numbers after the producer has deleted it.

use sluice_base::wire::ring::{Geometry, RingState};

use crate::mirror::{ReadOutcome, SourceRing};
use crate::raw::RawReader;

pub(crate) enum ServedRing {
    Open(Box<RawReader>),
    /// A replaced ring that may lack its last records. One absent record behind its head stands for them.
    Unproved(Box<RawReader>),
    /// The memory is free for the next ring. Mirrors stay connected, and get a gap for the records that they lack.
    Released {
        geometry: Geometry,
        incarnation: u64,
        head: u64,
        state: RingState,
    },
}

impl ServedRing {
    pub(super) fn reader(&self) -> Option<&RawReader> {
        match self {
            ServedRing::Open(reader) | ServedRing::Unproved(reader) => Some(reader),
            ServedRing::Released { .. } => None,
        }
    }

    pub(super) fn release(&mut self) {
        *self = self.numbers(self.head());
    }

    fn numbers(&self, head: u64) -> ServedRing {
        ServedRing::Released { geometry: *self.geometry(), incarnation: self.incarnation(), head, state: self.state() }
    }

    /// The ring with the incarnation `next` replaces this one. Mirrors get the loss that a reader on this host counts.
    /// Returns whether there is one.
    ///
    /// `was_unwatched`: another ring can have had the path meanwhile. It counts only for a writer that states nothing.
    pub(super) fn leave_for(&mut self, next: u64, was_unwatched: bool) -> bool {
        let own = self.incarnation();
        let may_lack = match self.state() {
            copy if copy.is_counted => copy.may_lack_records(own, Some(next)),
            ring if ring.is_linked => ring.may_skip_ring(own, next),
            _ => was_unwatched,
        };
        if !may_lack || [0, next].contains(&own) {
            return false;
        }

        let with_gap = self.numbers(self.head() + 1);
        if let ServedRing::Open(reader) = std::mem::replace(self, with_gap) {
            *self = ServedRing::Unproved(reader);
        }
        true
    }
}

impl SourceRing for ServedRing {
    #[inline]
    fn geometry(&self) -> &Geometry {
        match self {
            ServedRing::Open(reader) | ServedRing::Unproved(reader) => RawReader::geometry(reader),
            ServedRing::Released { geometry, .. } => geometry,
        }
    }

    fn incarnation(&self) -> u64 {
        match self {
            ServedRing::Open(reader) | ServedRing::Unproved(reader) => reader.incarnation(),
            ServedRing::Released { incarnation, .. } => *incarnation,
        }
    }

    #[inline]
    fn head(&self) -> u64 {
        match self {
            ServedRing::Open(reader) => reader.head(),
            ServedRing::Unproved(reader) => reader.head() + 1,
            ServedRing::Released { head, .. } => *head,
        }
    }

    fn state(&self) -> RingState {
        match self {
            ServedRing::Open(reader) | ServedRing::Unproved(reader) => reader.state(),
            ServedRing::Released { state, .. } => *state,
        }
    }

    fn oldest(&self) -> u64 {
        match self {
            ServedRing::Open(reader) | ServedRing::Unproved(reader) => SourceRing::oldest(&**reader),
            ServedRing::Released { head, .. } => head.saturating_add(1),
        }
    }

    fn first_kept(&self) -> u64 {
        self.reader().map_or_else(|| self.oldest(), RawReader::first_kept)
    }

    #[inline(always)]
    fn read(&mut self, sequence: u64, out: &mut Vec<u8>) -> ReadOutcome {
        match self {
            ServedRing::Open(reader) => SourceRing::read(&mut **reader, sequence, out),
            ServedRing::Unproved(reader) => read_unproved(reader, sequence, out),
            ServedRing::Released { head, .. } if sequence > *head => ReadOutcome::NotYet,
            ServedRing::Released { .. } => ReadOutcome::Lapped { oldest: self.oldest() },
        }
    }
}

#[cold]
fn read_unproved(reader: &RawReader, sequence: u64, out: &mut Vec<u8>) -> ReadOutcome {
    if sequence == reader.head() + 1 {
        return ReadOutcome::Absent { next: sequence + 1 };
    }
    reader.read(sequence, out).into()
}
