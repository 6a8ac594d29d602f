//! The sessions that an earlier process has stored, and their messages that were sent while no process ran.

use sluice_base::wire::framing::segment::SessionKey;
use sluice_base::wire::tri::Extent;

use super::Arbiter;
use super::report::StreamReport;
use crate::intervals;
use crate::session_runs::PacketRange;

/// A stored session that has come again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resumed {
    pub session: SessionKey,
    /// The run, if it continues.
    pub run: Option<u32>,
    /// The sequences and the time between the last stored record and the first packet of a live feed.
    pub missed: Option<Extent>,
}

impl Resumed {
    /// The missed messages that are still lost, and their ranges. Without a list of gaps, all count as lost.
    pub fn lost(&self, stream: Option<&StreamReport>) -> (u64, u64) {
        let Some(Extent { first, last, .. }) = self.missed else { return (0, 0) };
        match stream.filter(|stream| !stream.truncated && stream.counts.base == first) {
            Some(stream) => {
                let open = intervals::clip(&stream.gaps, first, last + 1);
                (intervals::count(&open), open.len() as u64)
            }
            None => (last - first + 1, 1),
        }
    }
}

impl Arbiter {
    /// The feed is live. So the messages between a stored run and its first packet were sent while no process ran.
    #[doc(hidden)]
    pub fn set_live(&mut self) {
        self.stream_slots.is_live = true;
    }

    /// Notes the first packet of a session. `continues` is the base of a run that continues. Returns the missed messages.
    pub(super) fn resume(
        &mut self,
        session: SessionKey,
        continues: Option<u64>,
        claim: &PacketRange,
    ) -> Option<Extent> {
        let slots = &mut self.stream_slots;
        let stored = slots.stored.get()?.get(&session)?;
        if !slots.resumed_keys.insert(session) {
            return None;
        }
        let (from_ns, to_ns) = (stored.last_ns, claim.capture_ns);
        let first = continues.filter(|&next| slots.is_live && next < claim.first);
        let missed = first.map(|first| Extent { first, last: claim.first - 1, from_ns, to_ns });
        slots.resumed.push(Resumed { session, run: continues.map(|_| stored.run), missed });
        missed
    }
}
