//! Records the times in which a channel was watched, and in which it was silent. No I/O.

use sluice_runtime::config::capture::hours::Hours;
use sluice_runtime::metrics::refused::Refused;

use super::fact::{Fact, Kind};

#[derive(Debug)]
pub(crate) struct OpenPeriod {
    times: (i64, i64),
    last: Watched,
}

impl OpenPeriod {
    pub(crate) fn new(now_ns: i64, first: Watched) -> OpenPeriod {
        OpenPeriod { times: (now_ns, now_ns), last: first }
    }

    /// Takes the state of now, and adds the facts that have ended to `closed`.
    pub(super) fn look(&mut self, groups: &str, now_ns: i64, new: Watched, closed: &mut Vec<Fact<'static>>) {
        if now_ns < self.times.1 {
            // The clock went back.
            closed.extend(self.facts(groups));
            *self = OpenPeriod::new(now_ns, new);
        } else if self.last.is_silent && !new.is_silent {
            closed.extend(self.silence(groups));
        }
        (self.times.1, self.last) = (now_ns, new);
    }

    pub(crate) fn begin_ns(&self) -> i64 {
        self.times.0
    }

    fn silence(&self, groups: &str) -> Option<Fact<'static>> {
        let from = self.last.packets.map_or(self.times.0, |packets| packets.1);
        let (cause, refused_ns) = self.last.refused.unzip();
        let numbers = (self.last.packets.is_some().into(), cause.map_or(0, Refused::number));
        Some(Fact::new(Kind::Silent, groups, numbers, (from, self.last.feed_last_ns.max(refused_ns)?.max(from))))
    }

    /// The facts that are still open.
    pub(crate) fn facts(&self, groups: &str) -> impl Iterator<Item = Fact<'static>> + use<> {
        let (first, last) = self.last.packets.unwrap_or_default();
        // A stop can come before a damaged end counts as a silence.
        let is_damaged = matches!(self.last.refused, Some((Refused::Checksum, _)));
        let is_silent = self.last.packets.is_none() || self.last.is_silent || is_damaged;
        let watched = Fact::new(Kind::Watched, groups, (first as u64, last as u64), self.times);
        std::iter::once(watched).chain(self.silence(groups).filter(|_| is_silent))
    }
}

/// What the configuration says about a channel.
#[derive(Clone, Copy, Debug)]
pub struct Expected<'a> {
    pub hours: Option<&'a Hours>,
    /// A longer time without a packet is a silence.
    pub timeout_ns: i64,
    pub is_quiet: bool,
}

/// A configured channel of a running capture. Times are UTC ns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watched {
    /// Its first and its last packet in this process, on any side. Heartbeats count.
    pub packets: Option<(i64, i64)>,
    /// The last packet of any channel of its feed, in all parts.
    pub feed_last_ns: Option<i64>,
    /// It is silent beside live channels or refused packets, by the rules of the live verdict.
    pub is_silent: bool,
    /// Its latest packets were refused: the cause, and the time of the last one.
    pub refused: Option<(Refused, i64)>,
}
