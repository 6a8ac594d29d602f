//! Chooses the run of a packet: by its numbers and times, and then by its contents.

use sluice_base::units::Side;
use sluice_base::wire::framing::cut::is_blank;
use sluice_base::wire::framing::segment::Segment;

use crate::arbiter::findings::{Notice, tell};
use crate::arbiter::fingerprints::Cursor;
use crate::arbiter::{Arbiter, Arrival, Packet};
use crate::session_runs::{Contents, FIRST_MAX, PacketRange, Run, RunDecision, RunMatch, SUSPECTS_PER_SIDE_MAX};

/// So many runs before and after that of a side are searched for the original of a packet.
const RUNS_SEARCHED: usize = 8;
/// A side that was silent belongs to a new run if its number is so near to that of the other sides.
const REJOINS_WITHIN: u64 = 16;
/// Where a protocol has a reset mark, a larger jump may follow a lost mark.
const RAISE_MIN: u64 = 1000;

impl Arbiter {
    /// Compares the messages of a packet with those of a run.
    pub(in crate::arbiter) fn contents(&self, run: &Run, segment: &Segment<'_>) -> Contents {
        match self.streams[run.handle as usize].compare(&self.prints, segment) {
            found if found.other.is_some() => Contents::Other,
            found if found.equal == segment.count => Contents::Equal,
            _ => Contents::Unknown,
        }
    }

    /// The run of a packet: by its numbers and times, and then by its contents.
    pub(in crate::arbiter) fn decide(&mut self, at: usize, packet: &Packet<'_>) -> RunDecision {
        let (Arrival { side, segment, .. }, claim) = (packet.arrival, &packet.claim);
        let (side, runs) = (*side, &self.sessions[at].session.runs);
        let place = runs.place_on(side, claim);
        if self.waits_for_mark(at, side, place, claim) {
            return RunDecision::Doubt;
        }
        if segment.count == 0 || is_blank(segment.block) || runs.as_slice().is_empty() {
            return self.sessions[at].session.judge(side, claim, &self.doubt);
        }
        if let Some(rank) = self.run_of_original(at, packet, place) {
            return RunDecision::Believe(RunMatch::In(rank));
        }
        if self.waits_for_restart(at, packet, place) {
            return RunDecision::Doubt;
        }
        if let Some(rank) = self.missed_restart(at, packet, place) {
            return RunDecision::Believe(RunMatch::In(rank));
        }
        let runs = &self.sessions[at].session.runs;
        let own = runs.position(side).filter(|&(rank, end)| place == RunMatch::In(rank) && claim.first < end);
        let contents = own.filter(|_| !self.speaker(at, packet).is_guest).and_then(|(rank, _)| {
            let run = &runs.as_slice()[rank];
            let (stream, contents) = (&self.streams[run.handle as usize], self.contents(run, segment));
            match contents {
                Contents::Other if !stream.is_past_of(side) => None,
                // A message that the run has lost may be of the next run. It waits as a repeat does.
                Contents::Unknown if stream.lacks(claim) => (self.sessions[at].session.has_repeats(side)
                    || runs.was_silent(side, claim))
                .then_some(Contents::Equal),
                _ => Some(contents),
            }
        });
        match contents {
            Some(contents) => self.sessions[at].session.judge_repeat(side, claim, contents, &self.doubt),
            None => self.sessions[at].session.judge(side, claim, &self.doubt),
        }
    }

    /// The run of a packet that has waited: by its numbers and times, unless another run has its messages.
    pub(in crate::arbiter) fn place_of(&self, at: usize, packet: &Packet<'_>) -> RunMatch {
        let place = self.sessions[at].session.runs.place_on(packet.arrival.side, &packet.claim);
        self.run_of_original(at, packet, place).map_or(place, RunMatch::In)
    }

    /// A run that has messages of a packet, if the run at `place` has none of them.
    fn run_of_original(&self, at: usize, packet: &Packet<'_>, place: RunMatch) -> Option<usize> {
        let (runs, claim, segment) = (&self.sessions[at].session.runs, &packet.claim, &packet.arrival.segment);
        let (all, own) = (runs.as_slice(), runs.position(packet.arrival.side));
        if all.len() < 2 || segment.count == 0 || is_blank(segment.block) {
            return None;
        }
        let compare = |rank: usize| self.streams[all[rank].handle as usize].compare(&self.prints, segment);
        let differs = match place {
            RunMatch::In(rank) => {
                let (found, goes_on) = (compare(rank), own.is_some_and(|(own, end)| own == rank && claim.first >= end));
                if found.other.is_none() && (found.equal > 0 || (goes_on && rank + 1 == all.len())) {
                    return None;
                }
                found.other.is_some()
            }
            _ => false,
        };
        let from =
            own.map_or(all.len().saturating_sub(RUNS_SEARCHED), |(rank, end)| rank + usize::from(claim.first < end));
        // Without send times, only the contents show that a side plays an older run again.
        let is_replay = differs && claim.send_ns.is_none() && claim.first > FIRST_MAX;
        let older = (0..own.filter(|_| is_replay).map_or(0, |(rank, _)| rank)).rev().take(RUNS_SEARCHED);
        (from..all.len()).take(RUNS_SEARCHED).chain(older).find(|&rank| {
            let found = compare(rank);
            found.equal > 0 && found.other.is_none() && (differs || runs.was_running(rank, claim))
        })
    }

    /// Whether a side begins with other messages than a run has. They may be of the next run, which no side has confirmed yet.
    fn waits_for_restart(&self, at: usize, packet: &Packet<'_>, place: RunMatch) -> bool {
        let (session, side) = (&self.sessions[at].session, packet.arrival.side);
        let (RunMatch::In(rank), None) = (place, session.runs.position(side)) else { return false };
        self.contents(&session.runs.as_slice()[rank], &packet.arrival.segment) == Contents::Other
    }

    /// A later run, if the packet continues a side that has missed the beginning of this run.
    fn missed_restart(&mut self, at: usize, packet: &Packet<'_>, place: RunMatch) -> Option<usize> {
        let (live, side, claim) = (&self.sessions[at], packet.arrival.side, &packet.claim);
        let runs = &live.session.runs;
        let (rank, end) =
            runs.position(side).filter(|&(rank, end)| place == RunMatch::In(rank) && claim.first >= end)?;
        let stream = |rank: usize| Some(&self.streams[runs.as_slice().get(rank)?.handle as usize]);
        let (old, new) = (stream(rank)?, stream(rank + 1)?);
        let differs = |rank: usize| self.contents(&runs.as_slice()[rank], &packet.arrival.segment) == Contents::Other;
        let last = runs.as_slice().len() - 1;
        let rejoins = claim.first > end && claim.first.abs_diff(runs.as_slice()[last].end) <= REJOINS_WITHIN;
        if (runs.was_silent(side, claim) || rejoins) && old.is_past_of(side) && differs(rank) && !differs(last) {
            return Some(last);
        }
        // Only this side has numbers beyond those with which the others have left the old run.
        let left_at =
            old.left.iter().map(|other| old.sides[other.index()].frontier).max().filter(|&left_at| left_at > 0)?;
        let newest = new.counts.frontier;
        if claim.first < left_at {
            return None;
        }
        if end <= left_at {
            return (runs.was_silent(side, claim) && claim.first.abs_diff(newest) <= REJOINS_WITHIN)
                .then_some(rank + 1);
        }
        let print = |owner| self.prints.get(owner, &mut Cursor::default(), newest.saturating_sub(1));
        if newest <= left_at || print(old.owner) == 0 || print(old.owner) != print(new.owner) {
            return None;
        }
        let notice = Notice::WrongRun { session: old.key, run: old.run_id, side, sequences: [left_at, end - 1] };
        tell(&mut self.notices, notice);
        Some(rank + 1)
    }

    /// Whether a packet jumps far up, and another side may still bring the mark that explains this.
    fn waits_for_mark(&self, at: usize, side: Side, place: RunMatch, claim: &PacketRange) -> bool {
        let live = &self.sessions[at];
        let RunMatch::In(rank) = place else { return false };
        let waiting = |side| live.session.suspects().iter().filter(move |suspect| suspect.side == side);
        let has_mark = |side| waiting(side).any(|suspect| suspect.claim.reset);
        let may_bring = |other| other != side && (waiting(other).count() == 0 || has_mark(other));
        claim.first.saturating_sub(live.session.runs.as_slice()[rank].end) > RAISE_MIN
            && live.session.key.protocol.has_reset_mark()
            && !(claim.reset || has_mark(side))
            && waiting(side).count() < SUSPECTS_PER_SIDE_MAX
            && live.live.iter().any(may_bring)
    }
}
