//! Gives the gaps of a feed the likely cause of their own time, which they then keep. No I/O; times are UTC ns.

use std::collections::VecDeque;

use sluice_base::units::NANOS_PER_SECOND;

/// The counters of NICs and sockets are read once a second, so a drop can show after its gap. This allows for a late read.
const COUNTED_WITHIN_NS: i64 = 3 * NANOS_PER_SECOND;
/// A gap shows only with the next packet of its channel, which can be a slow heartbeat.
const GAP_WITHIN_NS: i64 = 60 * NANOS_PER_SECOND;
/// A side with a packet so shortly before a gap was still live. It is the time between two checks of the health.
const HEARD_WITHIN_NS: i64 = NANOS_PER_SECOND / 4;
/// With four checks a second, these cover a minute. A side counts as silent much sooner.
const UNSETTLED_MAX: usize = 256;

/// If several apply, the first one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum GapCause {
    HostDrops,
    Unplaced,
    SilentSide,
    Upstream,
}

/// The state of a feed at one check. Counts are since the start.
#[derive(Clone, Default)]
pub(super) struct FeedState {
    /// The messages that no side has delivered.
    pub lost: u64,
    /// The times of the first and the last gap.
    pub gap_times: (i64, i64),
    /// `None` if a filter drops a whole side, which has no count.
    pub dropped_frames: Option<u64>,
    pub unplaced: u64,
    /// Of each side. Empty for files, which cannot be silent.
    pub packets: Vec<u64>,
    /// With a bit for each side.
    pub live_sides: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Share {
    pub cause: GapCause,
    pub messages: u64,
    /// Of its first and its last gap.
    pub times: (i64, i64),
}

/// The new gaps of one check, while their cause can still show.
struct Unsettled {
    share: Share,
    seen_ns: i64,
    /// The sides without a packet since then, with a bit for each. One of them may already have stopped.
    unheard_sides: u64,
}

/// A count, and the last check that saw it grow.
#[derive(Clone, Copy, Default)]
struct Growth {
    count: u64,
    last_ns: Option<i64>,
}

impl Growth {
    fn update(&mut self, count: u64, now_ns: i64) {
        if count > self.count {
            *self = Growth { count, last_ns: Some(now_ns) };
        }
    }

    fn has_grown_since(self, since_ns: i64) -> bool {
        self.last_ns.is_some_and(|last_ns| last_ns >= since_ns)
    }
}

#[derive(Default)]
pub(super) struct GapCauses {
    drops: Growth,
    unplaced: Growth,
    sides: Vec<Growth>,
    /// One for each cause. Both lists have the newest last.
    settled: Vec<Share>,
    unsettled: VecDeque<Unsettled>,
}

impl GapCauses {
    /// Takes a check, and returns the lost messages by their cause.
    pub fn update(&mut self, state: &FeedState, now_ns: i64) -> Vec<Share> {
        self.drops.update(state.dropped_frames.unwrap_or(self.drops.count + 1), now_ns);
        self.unplaced.update(state.unplaced, now_ns);
        self.sides.resize(state.packets.len(), Growth::default());
        self.sides.iter_mut().zip(&state.packets).for_each(|(side, packets)| side.update(*packets, now_ns));

        let known: u64 = self.shares().iter().map(|share| share.messages).sum();
        if state.lost > known {
            let (first_ns, last_ns) = state.gap_times;
            let times = (if known == 0 { first_ns } else { last_ns }, last_ns);
            let share = Share { cause: GapCause::Upstream, messages: state.lost - known, times };
            let unheard_sides = self.unheard_since(last_ns.min(now_ns) - HEARD_WITHIN_NS);
            // If no side has sent, none is to blame.
            let is_each_side = unheard_sides.count_ones() as usize == self.sides.len();
            let unheard_sides = if is_each_side { 0 } else { unheard_sides };
            self.unsettled.push_back(Unsettled { share, seen_ns: now_ns, unheard_sides });
        }
        self.fill(known.saturating_sub(state.lost));

        self.blame(state.live_sides, now_ns);
        self.settle(now_ns);
        self.shares()
    }

    fn unheard_since(&self, since_ns: i64) -> u64 {
        let unheard = self.sides.iter().enumerate().filter(|(_, side)| !side.has_grown_since(since_ns));
        unheard.fold(0, |sides, (index, _)| sides | 1 << index)
    }

    /// Late packets fill the newest gaps.
    fn fill(&mut self, mut filled: u64) {
        let unsettled = self.unsettled.iter_mut().map(|unsettled| &mut unsettled.share);
        for share in self.settled.iter_mut().chain(unsettled).rev() {
            let taken = share.messages.min(filled);
            share.messages -= taken;
            filled -= taken;
        }
    }

    fn blame(&mut self, live_sides: u64, now_ns: i64) {
        let unheard_now = self.unheard_since(now_ns);
        for Unsettled { share, seen_ns, unheard_sides } in &mut self.unsettled {
            let is_recent = now_ns - *seen_ns <= COUNTED_WITHIN_NS;
            *unheard_sides &= unheard_now;

            let cause = if is_recent && self.drops.has_grown_since(*seen_ns - GAP_WITHIN_NS) {
                GapCause::HostDrops
            } else if is_recent && self.unplaced.has_grown_since(*seen_ns - GAP_WITHIN_NS) {
                GapCause::Unplaced
            } else if *unheard_sides & !live_sides != 0 {
                GapCause::SilentSide
            } else {
                GapCause::Upstream
            };
            share.cause = share.cause.min(cause);
        }
    }

    fn settle(&mut self, now_ns: i64) {
        while let Some(oldest) = self.unsettled.front() {
            let awaits_side = oldest.unheard_sides != 0 && oldest.share.cause == GapCause::Upstream;
            let can_change = awaits_side || now_ns - oldest.seen_ns <= COUNTED_WITHIN_NS;
            if can_change && self.unsettled.len() <= UNSETTLED_MAX {
                return;
            }
            add(&mut self.settled, oldest.share);
            self.unsettled.pop_front();
        }
    }

    fn shares(&self) -> Vec<Share> {
        let mut shares = self.settled.clone();
        self.unsettled.iter().for_each(|unsettled| add(&mut shares, unsettled.share));
        shares.retain(|share| share.messages > 0);
        shares
    }
}

/// Joins a newer share with that of the same cause, and makes it the last one.
fn add(shares: &mut Vec<Share>, mut newer: Share) {
    if newer.messages == 0 {
        return;
    }
    if let Some(index) = shares.iter().position(|share| share.cause == newer.cause) {
        let older = shares.remove(index);
        newer.messages += older.messages;
        newer.times.0 = older.times.0;
    }
    shares.push(newer);
}

#[cfg(test)]
mod tests {
    use super::GapCause::{HostDrops, SilentSide, Unplaced, Upstream};
    use super::*;

    /// The second, the lost messages, the dropped frames, the unplaced packets, the packets of side B, and whether B is live.
    type Check = (i64, u64, u64, u64, u64, bool);

    /// Side A has a new packet at each check.
    fn causes_after(checks: &[Check]) -> Vec<(GapCause, u64)> {
        let mut causes = GapCauses::default();
        let mut shares = Vec::new();
        for &(second, lost, dropped, unplaced, packets_of_b, is_live) in checks {
            let now_ns = second * NANOS_PER_SECOND;
            let state = FeedState {
                lost,
                gap_times: (now_ns, now_ns),
                dropped_frames: Some(dropped),
                unplaced,
                packets: vec![second as u64, packets_of_b],
                live_sides: if is_live { 0b11 } else { 0b01 },
            };
            shares = causes.update(&state, now_ns);
        }
        shares.iter().map(|share| (share.cause, share.messages)).collect()
    }

    #[test]
    fn a_gap_keeps_its_cause_when_a_side_stops_or_returns() {
        let checks = [(1, 7, 0, 0, 1, true), (2, 7, 0, 0, 1, false), (9, 9, 0, 0, 1, false), (10, 9, 0, 0, 2, true)];
        assert_eq!(causes_after(&checks[..2]), [(Upstream, 7)]);
        assert_eq!(causes_after(&checks), [(Upstream, 7), (SilentSide, 2)]);
    }

    #[test]
    fn a_side_can_stop_before_it_counts_as_silent() {
        let before = [(1, 0, 0, 0, 1, true), (2, 7, 0, 0, 1, true)];
        assert_eq!(causes_after(&[&before[..], &[(9, 7, 0, 0, 1, false)]].concat()), [(SilentSide, 7)]);

        let pause = [(3, 7, 0, 0, 2, true), (9, 7, 0, 0, 2, false)];
        assert_eq!(causes_after(&[before, pause].concat()), [(Upstream, 7)]);
    }

    #[test]
    fn only_drops_and_unplaced_packets_near_a_gap_explain_it() {
        let checks = [
            (1, 1, 0, 0, 1, true),
            (10, 3, 0, 0, 2, true),
            (11, 3, 5, 0, 3, true),
            (80, 7, 5, 0, 4, true),
            (90, 15, 5, 1, 5, true),
            // A late packet.
            (99, 14, 5, 1, 6, true),
        ];
        assert_eq!(causes_after(&checks), [(HostDrops, 2), (Upstream, 5), (Unplaced, 7)]);
    }
}
