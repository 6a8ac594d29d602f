//! The ring of a serve worker: its file, or only its numbers after the producer has deleted it.

use crate::ring::mirror::{ReadOutcome, SourceRing};
use crate::ring::raw::RawReader;
use crate::wire::ring::Geometry;

pub(crate) enum ServedRing {
    Open(Box<RawReader>),
    /// The memory is free for the next ring. Mirrors stay connected, and get a gap for the records that they lack.
    Released {
        geometry: Geometry,
        incarnation: u64,
        head: u64,
    },
}

impl ServedRing {
    pub(super) fn reader(&self) -> Option<&RawReader> {
        match self {
            ServedRing::Open(reader) => Some(reader),
            ServedRing::Released { .. } => None,
        }
    }

    pub(super) fn release(&mut self) {
        *self = ServedRing::Released { geometry: *self.geometry(), incarnation: self.incarnation(), head: self.head() };
    }
}

impl SourceRing for ServedRing {
    #[inline]
    fn geometry(&self) -> &Geometry {
        match self {
            ServedRing::Open(reader) => RawReader::geometry(reader),
            ServedRing::Released { geometry, .. } => geometry,
        }
    }

    fn incarnation(&self) -> u64 {
        match self {
            ServedRing::Open(reader) => reader.incarnation(),
            ServedRing::Released { incarnation, .. } => *incarnation,
        }
    }

    #[inline]
    fn head(&self) -> u64 {
        match self {
            ServedRing::Open(reader) => reader.head(),
            ServedRing::Released { head, .. } => *head,
        }
    }

    fn oldest(&self) -> u64 {
        match self {
            ServedRing::Open(reader) => SourceRing::oldest(&**reader),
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
            ServedRing::Released { head, .. } if sequence > *head => ReadOutcome::NotYet,
            ServedRing::Released { .. } => ReadOutcome::Lapped { oldest: self.oldest() },
        }
    }
}
