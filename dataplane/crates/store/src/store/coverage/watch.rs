//! Finds the times in which a channel was watched, and in which it was silent. No I/O.

use super::fact::{Fact, Kind};

/// A longer time between two looks at a feed's last packet was a pause of the whole feed, such as a night.
const LIVE_STEP_NS: i64 = 3_000_000_000;

#[derive(Debug)]
pub(super) struct Watch {
    times: (i64, i64),
    last: Watched,
    /// How long the other channels were live since its last packet.
    alone_ns: i64,
}

impl Watch {
    pub(super) fn new(now_ns: i64, first: Watched) -> Watch {
        Watch { times: (now_ns, now_ns), last: first, alone_ns: 0 }
    }

    /// Takes the state of now, and adds the facts that have ended to `closed`.
    pub(super) fn look(&mut self, groups: &str, now_ns: i64, new: Watched, closed: &mut Vec<Fact<'static>>) {
        if now_ns < self.times.1 {
            // The clock went back.
            closed.extend(self.facts(groups));
            *self = Watch::new(now_ns, new);
        } else if new.packets != self.last.packets {
            closed.extend(self.silence(groups).filter(|_| self.alone_ns >= new.silent_after_ns));
            self.alone_ns = 0;
        } else if let Some((new, old)) = new.feed_last_ns.zip(self.last.feed_last_ns) {
            self.alone_ns += new.saturating_sub(old).clamp(0, LIVE_STEP_NS);
        }
        (self.times.1, self.last) = (now_ns, new);
    }

    fn silence(&self, groups: &str) -> Option<Fact<'static>> {
        let from = self.last.packets.map_or(self.times.0, |packets| packets.1);
        let numbers = (self.last.packets.is_some().into(), 0);
        Some(Fact::new(Kind::Silent, groups, numbers, (from, self.last.feed_last_ns?.max(from))))
    }

    /// The facts that are still open.
    pub(super) fn facts(&self, groups: &str) -> impl Iterator<Item = Fact<'static>> + use<> {
        let (first, last) = self.last.packets.unwrap_or_default();
        let is_silent = self.last.packets.is_none() || self.alone_ns >= self.last.silent_after_ns;
        let watched = Fact::new(Kind::Watched, groups, (first as u64, last as u64), self.times);
        std::iter::once(watched).chain(self.silence(groups).filter(|_| is_silent))
    }
}

/// A configured channel of a running capture. Times are UTC ns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watched {
    /// Its first and its last packet in this process, on any side. Heartbeats count.
    pub packets: Option<(i64, i64)>,
    /// The last packet of any channel of its feed, in all parts.
    pub feed_last_ns: Option<i64>,
    /// It is silent when the others were live for so long without it: 10 s, or three heartbeats if that is longer.
    pub silent_after_ns: i64,
}
