//! Proves a *twin*: a copy that has exactly the bytes of a datagram record in the open block.
//!
//! One comparison then replaces reading its header, adding up its checksum, and the fingerprints of its messages.
//! The table only says where to look. A copy that it has forgotten is proved by fingerprints.

use sluice_base::wire::framing::plan::data::shape::Contents;
use sluice_base::wire::packet::checksum::PayloadSum;
use sluice_base::wire::template::Untagged;
use sluice_base::wire::tri::datagram::Datagram;
use sluice_base::wire::tri::fill::loan::RecordPlace;

use crate::arbiter::Stream;
use crate::arbiter::lanes::{Lane, Pass};

/// A side may be about so many datagrams late. The table takes half of the fastest cache.
const ENTRIES: usize = 512;

/// The newest datagram records, by a hash of their stream and first sequence.
pub(in crate::arbiter::lanes) struct Twins([Entry; ENTRIES]);

#[derive(Clone, Copy, Default)]
#[repr(align(32))]
struct Entry {
    tag: u32,
    place: RecordPlace,
    /// Only one stream ever has this number.
    owner: u64,
    sum: PayloadSum,
}

/// With it, one predictable branch passes over a copy that has other borders.
#[inline(always)]
fn tag(lane: &Lane, payload: &[u8]) -> u32 {
    (lane.stretch.end as u32) << 16 | payload.len() as u32
}

/// The entry for the next datagram of a lane.
#[inline(always)]
fn hash(lane: &Lane) -> usize {
    let key = (lane.stretch.end as u32).wrapping_add(lane.route.stream << 20);
    (key.wrapping_mul(0x9e37_79b9) >> (u32::BITS - ENTRIES.ilog2())) as usize
}

impl Default for Twins {
    fn default() -> Twins {
        Twins([Entry::default(); ENTRIES])
    }
}

impl Twins {
    /// Notes the record of a lane's next datagram.
    #[inline(always)]
    pub(super) fn note(&mut self, lane: &Lane, stream: &Stream, payload: &[u8], place: RecordPlace, sum: PayloadSum) {
        self.0[hash(lane)] = Entry { tag: tag(lane, payload), place, owner: stream.owner, sum };
    }

    /// The contents of a lane's next datagram, if it is an undamaged twin.
    #[inline(always)]
    pub(super) fn prove(
        &self,
        lane: &Lane,
        stream: &Stream,
        frame: Untagged<'_>,
        pass: &Pass<'_, '_>,
    ) -> Option<Contents> {
        let entry = &self.0[hash(lane)];
        if entry.tag != tag(lane, frame.payload()) || entry.owner != stream.owner {
            return None;
        }

        // A datagram that began with copies has a record with a later sequence, so it is not found here.
        let Datagram { count, send_ns, bytes, .. } = pass.block.as_ref()?.datagram(entry.place, lane.stretch.end)?;
        debug_assert!(lane.stretch.end + u64::from(count) <= stream.next, "the stream has passed its stored messages");

        let checksums = pass.checksums.get(usize::from(lane.route.place))?;
        let is_twin = checksums.has_copy_v4(frame.summed(), entry.sum) && bytes == frame.payload();
        is_twin.then_some(Contents { count, send_ns })
    }
}
