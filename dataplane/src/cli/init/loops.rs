//! Recognises a group that repeats its contents and counts from 1 in each loop, as CME's snapshot and definition groups do.
//!
//! No packet proves the end of a loop. So such a group must be `quiet`, or no day would be complete.

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::segment::{Segment, SessionKey};

/// Fewer restarts can be failovers.
const LOOPS_MIN: u64 = 3;
/// A run that lasts longer is no loop. So a feed that restarts each day is not taken for one.
const LOOP_NS_MAX: i64 = 3_600 * NANOS_PER_SECOND;

/// The runs of one path.
#[derive(Default)]
pub struct Loops {
    current: Option<Run>,
    loops: u64,
    packets_in_loops: u64,
    packets: u64,
}

struct Run {
    session: SessionKey,
    begin_ns: i64,
    /// The number behind its last packet.
    next: u64,
    packets: u64,
}

impl Loops {
    pub fn note(&mut self, segment: &Segment<'_>, capture_ns: i64) {
        // OPRA and CTA also restart many times, in their tests. But an end mark proves the end of their day.
        let Some(next) = segment.end().filter(|_| segment.count > 0 && !segment.session.has_end_mark()) else { return };
        self.packets += 1;

        if let Some(run) = self.current.as_mut().filter(|run| run.session == segment.session) {
            let restarts = segment.first <= segment.session.protocol.first_number() && segment.first < run.next;
            if !restarts {
                run.next = next;
                run.packets += 1;
                return;
            }
            if capture_ns.saturating_sub(run.begin_ns) <= LOOP_NS_MAX {
                self.loops += 1;
                self.packets_in_loops += run.packets;
            }
        }
        self.current = Some(Run { session: segment.session, begin_ns: capture_ns, next, packets: 1 });
    }

    /// Whether most packets belong to loops.
    pub fn is_looping(&self) -> bool {
        self.loops >= LOOPS_MIN && 2 * self.packets_in_loops > self.packets
    }
}
