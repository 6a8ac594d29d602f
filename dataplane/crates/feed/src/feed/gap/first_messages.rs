//! The fingerprints of a session's lowest numbers. They show a restart that has no mark, no send time and no pause.

use crate::feed::fingerprint::fingerprint;
use crate::feed::session_runs::Contents;
use crate::wire::framing::cut::is_blank;
use crate::wire::framing::segment::Segment;

/// A restart shows unless so many of its first messages are lost.
const NUMBERS: u64 = 256;

/// For each number, the fingerprint of the message that had it last; 0: none came.
#[derive(Clone, Debug, Default)]
pub(super) struct FirstMessages(Vec<u64>);

impl FirstMessages {
    pub fn has(sequence: u64) -> bool {
        sequence < NUMBERS
    }

    /// Notes a packet, and compares it with the earlier ones. `None` if that says nothing.
    pub fn note(&mut self, segment: &Segment<'_>) -> Option<Contents> {
        let end = (segment.first + u64::from(segment.count)).min(NUMBERS);
        if segment.first >= end || is_blank(segment.block) {
            return None;
        }
        self.0.resize(self.0.len().max(end as usize), 0);
        let (mut equal, mut other) = (true, false);
        for (known, body) in self.0[segment.first as usize..end as usize].iter_mut().zip(segment.messages()) {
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
