//! Packets that repeat the first messages of their side's run. They are duplicates, or a new run begins with the same messages.
//!
//! They wait until a later packet shows which. The newest one is an unconfirmed packet, and the others go where it goes.

use std::collections::VecDeque;

use sluice_base::units::Side;

use super::{Contents, FIRST_MAX, JumpLimits, NEAR, PacketRange, RunDecision, RunMatch, Session, UnconfirmedPacket};

/// The most packets of a side that wait. No arbiter has room for more frames.
const PACKETS_MAX: usize = 1 << 17;

/// The waiting repeats of one side.
#[derive(Clone, Debug, Default)]
pub(super) struct Repeats {
    newest: Option<PacketRange>,
    earlier: VecDeque<UnconfirmedPacket>,
    /// The end of those that could not wait; 0 if all could.
    given_up: u64,
}

impl Session {
    /// As [`Session::judge`], for messages whose numbers `side` has passed in its run.
    pub(crate) fn judge_repeat(
        &mut self,
        side: Side,
        claim: &PacketRange,
        contents: Contents,
        doubt: &JumpLimits,
    ) -> RunDecision {
        self.runs.note_contents(side, claim, contents);
        if contents != Contents::Equal || !self.may_begin_again(side, claim) {
            return self.judge(side, claim, doubt);
        }
        let before = self.take_newest_repeat(side);
        if let (Some(before), Some((rank, _))) = (&before, self.runs.position(side)) {
            self.runs.note_side(side, rank, &before.claim);
        }
        let repeats = &mut self.repeats[side.index()];
        repeats.earlier.extend(before);
        repeats.newest = Some(*claim);
        RunDecision::Doubt
    }

    fn may_begin_again(&self, side: Side, claim: &PacketRange) -> bool {
        let passed = self.runs.position(side).is_some_and(|(_, end)| claim.end < end);
        // The first packets of the new run may be lost.
        let begins = claim.first <= FIRST_MAX || (claim.first <= NEAR && self.runs.was_silent(side, claim));
        (passed && !self.runs.repeats(side))
            && claim.send_ns.is_none_or(|send_ns| send_ns > self.runs.last_ns(side))
            && (begins || self.has_repeats(side))
            && self.repeats[side.index()].earlier.len() < PACKETS_MAX
    }

    #[inline]
    pub(crate) fn has_repeats(&self, side: Side) -> bool {
        self.repeats[side.index()].newest.is_some()
    }

    fn take_newest_repeat(&mut self, side: Side) -> Option<UnconfirmedPacket> {
        let newest = self.repeats[side.index()].newest?;
        self.take_suspect(|_, suspect| suspect.side == side && suspect.claim == newest)
    }

    /// Whether a packet at `place` takes `side` into another run.
    pub(crate) fn moves(&self, side: Side, place: RunMatch) -> bool {
        matches!(place, RunMatch::Open(_)) || self.runs.position(side).is_none_or(|(rank, _)| place.rank() > rank)
    }

    /// Whether a packet is a repeat, and its side has shown no restart yet. The next number then confirms nothing.
    pub(super) fn is_undecided(&self, suspect: &UnconfirmedPacket) -> bool {
        self.repeats[suspect.side.index()].newest == Some(suspect.claim)
            && !self.moves(suspect.side, self.runs.place_on(suspect.side, &suspect.claim))
    }

    /// Takes out the newest repeat if `claim` goes back behind half of them. They were duplicates: no network reorders so far.
    #[inline]
    pub(crate) fn take_overtaken(&mut self, side: Side, claim: &PacketRange) -> Option<UnconfirmedPacket> {
        let earlier = &self.repeats[side.index()].earlier;
        let middle = &earlier[earlier.len().checked_sub(1)? / 2];
        (claim.first <= middle.claim.first && claim.end > claim.first).then(|| self.take_newest_repeat(side))?
    }

    /// Ends the wait if the repeats belong at `place` with `claim`. The owner then takes [each one](Session::next_repeat).
    ///
    /// Returns the end of those that were given up, or 0.
    pub(crate) fn release_repeats(&mut self, side: Side, claim: &PacketRange, place: RunMatch) -> Option<u64> {
        let newest = self.repeats[side.index()].newest?;
        if newest != *claim && !(self.moves(side, place) && newest.end <= claim.first) {
            return None;
        }
        let newest = self.take_newest_repeat(side);
        let repeats = &mut self.repeats[side.index()];
        repeats.newest = None;
        repeats.earlier.extend(newest);
        repeats.earlier.make_contiguous().sort_unstable_by_key(|packet| (packet.claim.first, packet.claim.capture_ns));
        Some(std::mem::take(&mut repeats.given_up))
    }

    /// Takes out the oldest repeat. Before the end of the wait, it counts as given up.
    pub(crate) fn next_repeat(&mut self, side: Side) -> Option<UnconfirmedPacket> {
        let repeats = &mut self.repeats[side.index()];
        let oldest = repeats.earlier.pop_front()?;
        if repeats.newest.is_some() {
            repeats.given_up = repeats.given_up.max(oldest.claim.end);
        }
        Some(oldest)
    }
}
