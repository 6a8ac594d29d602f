//! The fingerprints of a session's lowest numbers. They show a restart that has no mark, no send time and no pause.

use sluice_base::wire::framing::cut::is_blank;
use sluice_base::wire::framing::segment::Segment;

use crate::fingerprint::fingerprint;
use crate::session_runs::Contents;

/// A restart shows unless so many of its first messages are lost.
const NUMBERS: u64 = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct FirstMessages {
    /// For each number, the fingerprint of the message that had it last; 0: none came.
    prints: Vec<u64>,
    /// The side's end during the newest row of old packets without fingerprints, and their number.
    row: (u64, u64),
    /// The packets of the longest row.
    pub uncompared: u64,
}

impl FirstMessages {
    pub fn has(sequence: u64) -> bool {
        sequence < NUMBERS
    }

    /// Notes a packet whose first number has come before. `end` is the end of its side.
    pub fn note_old(&mut self, segment: &Segment<'_>, end: u64) {
        if segment.count > 0 && !FirstMessages::has(segment.first) {
            self.row = (end, if self.row.0 == end { self.row.1 + 1 } else { 1 });
            self.uncompared = self.uncompared.max(self.row.1);
        }
    }

    /// Notes a packet, and compares it with the earlier ones. `None` if that says nothing.
    pub fn note(&mut self, segment: &Segment<'_>) -> Option<Contents> {
        let end = (segment.first + u64::from(segment.count)).min(NUMBERS);
        if segment.first >= end || is_blank(segment.block) {
            return None;
        }
        self.prints.resize(self.prints.len().max(end as usize), 0);
        let (mut equal, mut other) = (true, false);
        for (known, body) in self.prints[segment.first as usize..end as usize].iter_mut().zip(segment.messages()) {
            let before = std::mem::replace(known, fingerprint(body));
            equal &= before == *known;
            other |= before != *known && before != 0;
        }
        match (equal, other) {
            (true, _) => Some(Contents::Equal),
            (_, true) => Some(Contents::Other),
            _ => Some(Contents::Unknown),
        }
    }
}
