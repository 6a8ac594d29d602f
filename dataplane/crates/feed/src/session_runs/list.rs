//! The runs of one session, and the rule that assigns a packet to one of them.
//!
//! Each side is compared with its own past only, because sides differ in clock, delay and packet borders ([`super::side`] has the
//! signs). Another side's clock matters only to find the run that a side joins, with an accuracy of [`RESTART_NS_MIN`].

use sluice_base::units::{SIDES_MAX, Side};

use super::side::{COPY_NS, Contents, NEAR, RESTART_NS_MIN, ROLLOVER_32, SideRun};
use super::{JumpLimits, PACKET_MESSAGES, PacketRange, spans_fit};

/// No feed with a numbering for each day pauses so long within it. A shorter limit would hide long outages from the count of gaps.
pub(crate) const DAILY_PAUSE_NS_MAX: i64 = 16 * 3_600 * sluice_base::units::NANOS_PER_SECOND;

/// One run of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The owner's handle: index of the stream or detector.
    pub handle: u32,
    /// Creation id inside the session, from 0: the run's name in store and ring.
    pub id: u32,
    /// Send time of the opening; `i64::MIN` where the protocol has none.
    pub opening_ns: i64,
    /// First sequence of the opening.
    pub opening_first: u64,
    /// Offset of the opening.
    pub opening_offset: u64,
    /// Send time of the first messages accepted; `i64::MAX` while there were only heartbeats.
    pub messages_ns: i64,
    /// Highest end accepted from any side.
    pub end: u64,
    /// Highest end offset accepted from any side.
    pub end_offset: u64,
    /// Latest send time accepted from any side.
    pub last_ns: i64,
}

impl Run {
    /// Whether a packet lies below the run's end. It has nothing new, so its other numbers and times are not checked.
    #[inline(always)]
    pub(crate) fn has_passed(&self, claim: &PacketRange) -> bool {
        claim.first < self.end && claim.end <= self.end
    }

    /// Notes an accepted packet of any side.
    #[inline(always)]
    fn note(&mut self, claim: &PacketRange) {
        let Some((send_ns, _)) = claim.stamp() else {
            self.end = self.end.max(claim.end);
            return;
        };
        if !self.has_passed(claim) {
            self.end = self.end.max(claim.end);
            self.end_offset = self.end_offset.max(claim.offset_end);
            self.last_ns = self.last_ns.max(send_ns);
        }
        if claim.end > claim.first {
            self.messages_ns = self.messages_ns.min(send_ns);
        }
    }
}

/// The run of a packet. Indexes are ranks by opening send time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunMatch {
    /// In this run.
    In(usize),
    /// In this run, whose opening moves back to it.
    Back(usize),
    /// In a new run, to be inserted at this rank.
    Open(usize),
}

impl RunMatch {
    /// The rank that the segment's run has, or will have.
    pub fn rank(self) -> usize {
        match self {
            RunMatch::In(rank) | RunMatch::Back(rank) | RunMatch::Open(rank) => rank,
        }
    }
}

/// A run in which a side's packets come in order: what the next one must say.
#[derive(Clone, Copy, Debug)]
pub struct SteadyRun {
    /// The run's rank.
    pub rank: usize,
    /// Its next sequence.
    pub end: u64,
    /// Its next offset; 0 where the protocol has none.
    pub end_offset: u64,
    /// Its latest time; 0 where times do not show runs.
    pub last_ns: i64,
    /// The packets have a send time.
    pub sent: bool,
    /// As [`PacketRange::by_capture`].
    pub by_capture: bool,
}

impl SteadyRun {
    fn timed(&self) -> bool {
        self.sent || self.by_capture
    }
}

/// Packets that have continued a side exactly, and that the side's run, stream and detector do not know yet.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub(crate) struct Stretch {
    /// The side's next sequence and offset, and its latest time.
    pub end: u64,
    pub end_offset: u64,
    pub last_ns: i64,
    pub packets: u64,
    /// Messages of which these packets had the first copy, and that were passed on at once.
    pub new: u64,
    /// The end offset and the time of the newest packet that came at the end of the run.
    pub front: (u64, i64),
    pub heartbeats: u64,
    /// The other first copies. They went into the reorder window.
    pub held: u64,
    /// The sequence at which it begins.
    pub first: u64,
}

impl Stretch {
    /// The empty stretch after this one.
    pub fn following(&self) -> Stretch {
        Stretch { packets: 0, new: 0, front: (0, i64::MIN), heartbeats: 0, held: 0, first: self.end, ..*self }
    }
}

/// The runs of one session in order of their opening send time, and which of them each side is in.
#[derive(Clone, Debug)]
pub struct RunList {
    runs: Vec<Run>,
    created: u32,
    sides: [SideRun; SIDES_MAX],
    /// Runs that were taken out at the beginning of the list.
    forgotten: usize,
    /// The accuracy with which the times of two sides are compared. It is less than half of the shortest pause between two runs.
    accuracy_ns: i64,
    /// How far the send times are known to be ahead of the capture clock.
    ahead_ns: i64,
    /// The newest run that a mark opened with a higher number.
    raised: Option<u32>,
    /// The feed begins a new numbering on each day, and no session id shows that.
    pub(super) is_daily: bool,
}

impl RunList {
    /// An empty list with memory for `runs` runs.
    pub fn with_capacity(runs: usize) -> RunList {
        RunList {
            runs: Vec::with_capacity(runs),
            created: 0,
            sides: Default::default(),
            forgotten: 0,
            is_daily: false,
            accuracy_ns: RESTART_NS_MIN,
            ahead_ns: 0,
            raised: None,
        }
    }

    /// The runs, oldest opening first: the index is the run's number in reports.
    pub fn as_slice(&self) -> &[Run] {
        &self.runs
    }

    /// [`RunList::place_on`] for an input that has one side.
    #[inline]
    pub fn place(&self, claim: &PacketRange) -> RunMatch {
        self.place_on(Side::A, claim)
    }

    /// Where a packet of `side` belongs. Changes nothing.
    #[inline]
    pub fn place_on(&self, side: Side, claim: &PacketRange) -> RunMatch {
        let own = &self.sides[side.index()];
        let Some((send_ns, offset)) = claim.stamp() else { return self.place_untimed(own, claim) };
        // The side's next packet. After a silence the same numbers may be another run's.
        let next = claim.first == own.end && offset == own.end_offset;
        if next && (0..=self.accuracy_ns).contains(&send_ns.wrapping_sub(own.last_ns)) && own.spoke() {
            return RunMatch::In(own.rank);
        }
        self.place_other(own, claim, send_ns, offset)
    }

    /// For a protocol with a session id and without send times. Only a sign in the packet itself shows a restart.
    fn place_untimed(&self, own: &SideRun, claim: &PacketRange) -> RunMatch {
        let Some(newest) = self.runs.len().checked_sub(1) else { return RunMatch::Open(0) };
        if !own.spoke() {
            return RunMatch::In(newest);
        }
        if own.marks(claim) || own.rolls_over(claim) || (own.repeats && claim.first < own.end) {
            return if own.rank < newest { RunMatch::In(own.rank + 1) } else { RunMatch::Open(newest + 1) };
        }
        // A side that was away has missed the restart of the others. One that lags brings a number that its run has.
        let lags = claim.first == own.end
            || (claim.first == claim.end && (own.end..=self.runs[own.rank].end).contains(&claim.first));
        let away = claim.capture_ns.saturating_sub(own.last_ns) > RESTART_NS_MIN && !lags;
        let follows = || self.follows_raise(own, claim).then_some(own.rank + 1);
        RunMatch::In(if away { newest } else { follows().unwrap_or(own.rank) })
    }

    /// Whether the side has lost a mark that raised the numbers, and another side has delivered it.
    fn follows_raise(&self, own: &SideRun, claim: &PacketRange) -> bool {
        let raised = self.runs.get(own.rank + 1).filter(|run| Some(run.id) == self.raised);
        raised.is_some_and(|run| claim.first >= run.opening_first && claim.first > own.end)
    }

    fn place_other(&self, own: &SideRun, claim: &PacketRange, send_ns: i64, offset: u64) -> RunMatch {
        if self.runs.is_empty() {
            return RunMatch::Open(0);
        }
        let now = self.running_at(send_ns);
        if !own.spoke() {
            return match now {
                Some(rank) => self.known(rank, claim, send_ns, offset),
                None => self.before(0, claim, offset),
            };
        }
        if own.names_last_packet(claim)
            || own.repeats_last_packet(claim)
            || (own.repeats_mark(claim) && send_ns >= own.last_ns)
        {
            return RunMatch::In(own.rank);
        }
        if self.follows_raise(own, claim) {
            return RunMatch::In(own.rank + 1);
        }
        let lower = claim.first < own.end;
        let is_after = |run: &Run| claim.send_ns.is_some() && lower && claim.end <= own.end && send_ns > run.opening_ns;
        let signed = send_ns >= own.last_ns && (own.marks(claim) || own.rolls_over(claim));
        let timed = || own.restarted(claim, send_ns) || self.runs.get(own.rank + 1).is_some_and(is_after);
        if signed || (own.repeats && lower) || (send_ns > own.last_ns && timed()) {
            // The side restarted. It may have missed whole runs, or be the only one that saw this one.
            // Capture times do not tell the runs apart, because a side can lag.
            let is_near = |from_ns: i64, to_ns: i64| to_ns.saturating_sub(from_ns) <= RESTART_NS_MIN;
            // The packet has waited for its confirmation, and another side has opened the run meanwhile.
            let has_waited = |run: &Run| run.opening_ns > send_ns && is_near(send_ns, run.opening_ns);
            let follows = claim.by_capture
                && (is_near(own.last_ns, send_ns) || self.runs.get(own.rank + 1).is_some_and(has_waited));
            return match now {
                _ if follows && own.rank + 1 < self.runs.len() => RunMatch::In(own.rank + 1),
                Some(rank) if rank > own.rank => self.known(rank, claim, send_ns, offset),
                _ => self.before(own.rank + 1, claim, offset),
            };
        }
        if send_ns > own.last_ns {
            let silence_ns = send_ns.saturating_sub(own.last_ns);
            let others_went_on = claim.send_ns.is_some() && now.is_some_and(|rank| rank > own.rank);
            if silence_ns <= if others_went_on { self.accuracy_ns } else { RESTART_NS_MIN } {
                return RunMatch::In(own.rank);
            }
            // The side was silent, and the publisher may have restarted meanwhile.
            let rank = now.map_or(own.rank, |rank| rank.max(own.rank));
            if self.has_skipped_a_night(own, claim, send_ns) {
                return if rank > own.rank {
                    self.known(rank, claim, send_ns, offset)
                } else {
                    self.before(rank + 1, claim, offset)
                };
            }
            let next = claim.first == own.end && offset == own.end_offset;
            let still = next && (rank == own.rank || self.runs[rank].opening_ns > send_ns);
            // A side that lags gets the end of the old run after the others have begun the new one.
            let (old, new) = (&self.runs[own.rank], &self.runs[rank]);
            let lags = claim.first >= own.end
                && match claim.send_ns {
                    Some(_) => {
                        // The others may have lost the last packets of the old run.
                        let is_tail = send_ns < new.opening_ns && claim.first > new.end;
                        let is_below_mark = Some(new.id) == self.raised && claim.first < new.opening_first;
                        send_ns <= old.last_ns || is_tail || is_below_mark
                    }
                    None => {
                        let is_recent = |ns: i64| ns > send_ns.saturating_sub(RESTART_NS_MIN);
                        // The others had these numbers long ago, so they are those of a later run.
                        let is_stale = old.has_passed(claim) && !is_recent(old.last_ns);
                        is_recent(self.runs[rank.min(own.rank + 1)].opening_ns) && !is_stale
                    }
                };
            return if still || (lags && (rank > own.rank || claim.by_capture)) {
                RunMatch::In(own.rank)
            } else {
                self.known(rank, claim, send_ns, offset)
            };
        }
        let newest_ns = own.joined.last().map_or(i64::MIN, |joined| joined.at_ns);
        if send_ns == own.last_ns
            || (claim.end > own.end && send_ns >= newest_ns)
            || self.continues_after_step(own, claim)
        {
            return RunMatch::In(own.rank);
        }
        if let Some(run) = own.run_then(claim, send_ns) {
            return self.runs.iter().rposition(|known| known.id == run).map_or(RunMatch::In(own.rank), RunMatch::In);
        }
        match now {
            Some(rank) => RunMatch::In(rank.min(own.rank)),
            None => self.before(0, claim, offset),
        }
    }

    /// Whether all sides were down for about a day, and return at a higher number. That number is of the next day's run.
    /// As a gap it would join two days, and a repair would then fill it with the messages of the wrong one.
    fn has_skipped_a_night(&self, own: &SideRun, claim: &PacketRange, send_ns: i64) -> bool {
        let run = &self.runs[own.rank];
        self.is_daily && claim.first > run.end && send_ns.saturating_sub(run.last_ns) > DAILY_PAUSE_NS_MAX
    }

    /// Whether the side's numbers continue with a clock that was set back, and no older run explains the packet.
    fn continues_after_step(&self, own: &SideRun, claim: &PacketRange) -> bool {
        let explains = |run: &Run| {
            run.opening_ns.saturating_sub(RESTART_NS_MIN) <= claim.time_ns()
                && claim.first <= run.end.saturating_add(NEAR)
        };
        own.step_back_ns(claim).is_some()
            && claim.first - own.end <= NEAR
            && spans_fit(claim.first, own.end, claim.offset, own.end_offset)
            && !self.runs[..own.rank].iter().any(explains)
    }

    /// Moves the known times back with the clock of `side`. Otherwise the next restart would look like old packets.
    #[cold]
    fn follow_step(&mut self, side: Side, claim: &PacketRange, step_ns: i64) {
        let own = &mut self.sides[side.index()];
        let run = self.runs[own.rank];
        // Another side may have shown the step already.
        if claim.first < run.end || run.last_ns.saturating_sub(claim.time_ns()) <= RESTART_NS_MIN {
            return own.set_back(step_ns);
        }
        let times = self.runs.iter_mut().flat_map(|run| [&mut run.opening_ns, &mut run.messages_ns, &mut run.last_ns]);
        let run_step_ns = run.last_ns.saturating_sub(claim.time_ns());
        times.filter(|ns| **ns != i64::MAX).for_each(|ns| *ns = ns.saturating_sub(run_step_ns));
        // A side that still sends has packets with the old clock on their way.
        for (at, other) in self.sides.iter_mut().enumerate() {
            if at == side.index() || run.last_ns.saturating_sub(other.last_ns) > RESTART_NS_MIN {
                other.set_back(run_step_ns);
            }
        }
    }

    /// The newest run that had begun at `send_ns`, by any clock.
    fn running_at(&self, send_ns: i64) -> Option<usize> {
        self.runs.iter().rposition(|run| run.opening_ns <= send_ns.saturating_add(self.accuracy_ns))
    }

    /// The run at `rank`, or a new one behind it: a segment that is newer than that run and lower restarted the numbering.
    fn known(&self, rank: usize, claim: &PacketRange, send_ns: i64, offset: u64) -> RunMatch {
        let run = &self.runs[rank];
        // Capture times include the lag between the sides, which can be longer than the pause between two runs.
        let accuracy_ns = if claim.send_ns.is_some() { self.accuracy_ns } else { RESTART_NS_MIN };
        let later_than = |known_ns: i64| send_ns > known_ns.saturating_add(accuracy_ns);
        let begins_again = claim.first <= run.opening_first && later_than(run.messages_ns);
        let restarted = match self.accuracy_ns {
            RESTART_NS_MIN => begins_again || (claim.first < run.end && later_than(run.last_ns)),
            // The packets of one run can be further apart than two runs are.
            _ => claim.first < run.end && claim.end <= run.end && later_than(run.last_ns),
        };
        if restarted { self.before(rank + 1, claim, offset) } else { RunMatch::In(rank) }
    }

    /// The run of a segment that was sent well before the run at `rank` began: the start of that run, if the segment ends at or below
    /// its first sequence, or else a new run before it.
    fn before(&self, rank: usize, claim: &PacketRange, offset: u64) -> RunMatch {
        match self.runs.get(rank) {
            Some(run) if claim.end <= run.opening_first && offset <= run.opening_offset => RunMatch::Back(rank),
            _ => RunMatch::Open(rank),
        }
    }

    /// Whether `claim` of `side` continues exactly the run that the side is in.
    pub(super) fn continues(&self, side: Side, claim: &PacketRange) -> bool {
        let own = &self.sides[side.index()];
        own.spoke() && claim.first == own.end && claim.offset.is_none_or(|offset| offset == own.end_offset)
    }

    /// The latest send time of `side`.
    pub(super) fn last_ns(&self, side: Side) -> i64 {
        self.sides[side.index()].last_ns
    }

    /// Whether a packet that belongs at `place` needs a confirmation. The session's first segment never is, nor a duplicate.
    #[inline(always)]
    pub fn doubted(&self, place: RunMatch, claim: &PacketRange, doubt: &JumpLimits) -> bool {
        let (RunMatch::In(rank) | RunMatch::Back(rank)) = place else { return !self.runs.is_empty() };
        let run = &self.runs[rank];
        if run.has_passed(claim) {
            return false;
        }
        // The sender's clock was set back, or the packet is of another time.
        if claim.send_ns.is_some_and(|send_ns| send_ns < run.opening_ns.saturating_sub(RESTART_NS_MIN))
            && place == RunMatch::In(rank)
        {
            return true;
        }
        if claim.first > run.end {
            // Some publishers write the same offset into every segment: it speaks neither for nor against one.
            let has_own_offset = claim.offset != Some(run.opening_offset);
            let fits = !has_own_offset || spans_fit(claim.first, run.end, claim.offset, run.end_offset);
            if claim.first - run.end > doubt.jump_max || !fits {
                return true;
            }
        }
        claim.send_ns.is_some_and(|send_ns| send_ns.saturating_sub(claim.capture_ns) > self.ahead_max_ns(doubt))
    }

    /// Notes the times of an accepted packet. If the capture clock is far behind, the next packets need no confirmation for that.
    pub(crate) fn note_clock(&mut self, claim: &PacketRange, doubt: &JumpLimits) {
        if let (Some(send_ns), Some(skew_ns)) = (claim.send_ns, doubt.send_skew_max_ns)
            && let ahead_ns = send_ns.saturating_sub(claim.capture_ns)
            && ahead_ns > skew_ns.saturating_add(self.ahead_ns)
        {
            self.ahead_ns = ahead_ns;
        }
    }

    /// The rank of the run that `side` is in, and the side's end there.
    pub(crate) fn position(&self, side: Side) -> Option<(usize, u64)> {
        let own = &self.sides[side.index()];
        own.spoke().then_some((own.rank, own.end))
    }

    /// Notes what `side` has sent with old numbers. If it is no copy, the side's low numbers belong to a new run from now on.
    pub(super) fn note_contents(&mut self, side: Side, claim: &PacketRange, contents: Contents) {
        let own = &mut self.sides[side.index()];
        own.repeats |= own.is_repeat(claim, claim.time_ns(), contents);
    }

    pub(super) fn repeats(&self, side: Side) -> bool {
        self.sides[side.index()].repeats
    }

    /// Whether `claim` is a mark that no delay or replay explains: it is higher or later than all other packets of `side`.
    pub(super) fn is_new_mark(&self, side: Side, claim: &PacketRange) -> bool {
        let own = &self.sides[side.index()];
        own.spoke() && own.marks(claim) && claim.send_ns.map_or(claim.first > own.end, |send_ns| send_ns > own.last_ns)
    }

    /// Whether `side` was silent before `claim` for so long that the publisher may have restarted.
    pub(crate) fn was_silent(&self, side: Side, claim: &PacketRange) -> bool {
        claim.time_ns().saturating_sub(self.last_ns(side)) > RESTART_NS_MIN
    }

    /// Whether `claim` can have been sent in the run at `rank`. True without send times.
    pub(crate) fn was_running(&self, rank: usize, claim: &PacketRange) -> bool {
        let run = &self.runs[rank];
        // A side that cuts its packets differently sends a message earlier or later than another side.
        let after_ns = rank.checked_sub(1).map_or(i64::MIN, |before| self.runs[before].last_ns);
        let from_ns =
            after_ns.max(run.opening_ns.saturating_sub(RESTART_NS_MIN)).min(run.opening_ns.saturating_sub(COPY_NS));
        let to_ns = run.last_ns.saturating_add(if claim.end > run.end { RESTART_NS_MIN } else { COPY_NS });
        claim.send_ns.is_none_or(|send_ns| (from_ns..=to_ns).contains(&send_ns))
    }

    /// The first number of the run that `claim` of `side` opens at `rank`, if the run must begin with `first_number`.
    pub(crate) fn base(&self, side: Side, rank: usize, claim: &PacketRange, first_number: u64) -> Option<u64> {
        let own = &self.sides[side.index()];
        // A second publisher takes over, and uses the last numbers of the first one again.
        let steps_back = claim.first > NEAR
            && own.end.abs_diff(claim.first) <= NEAR
            && claim.time_ns().saturating_sub(own.last_ns) <= RESTART_NS_MIN;
        // A packet can span the rollover of 32 bits. Its last messages are then the first ones of the new numbering.
        let carried = own.end.checked_sub(ROLLOVER_32).filter(|carried| *carried < PACKET_MESSAGES).unwrap_or(0);
        // The beginning of the oldest run is unknown; every other run began by a restart.
        (rank > 0 && !claim.reset && !steps_back).then_some(first_number.saturating_add(carried).min(claim.first))
    }

    /// The rank and the true end of the run that `side` leaves with `claim`, if it has lost the last numbers before a rollover.
    pub(crate) fn cut_by_rollover(&self, side: Side, claim: &PacketRange) -> Option<(usize, u64)> {
        let (rank, end) = self.position(side)?;
        // A restart so near to the end of 32 bits is very rare. In a shorter field it is not.
        let rolls_over = !claim.reset && claim.first <= NEAR && (ROLLOVER_32 - NEAR..ROLLOVER_32).contains(&end);
        rolls_over.then_some((rank, ROLLOVER_32))
    }

    /// The next run gets the creation id `id`.
    pub(crate) fn number_from(&mut self, id: u32) {
        self.created = id;
    }

    /// The creation id of the next run.
    pub(crate) fn next_id(&self) -> u32 {
        self.created
    }

    /// The place of further packets, after one was counted at `place`. `id` was the creation id of the next run before that.
    pub(crate) fn place_after(&self, place: RunMatch, id: u32) -> RunMatch {
        match place {
            RunMatch::Open(_) => self.runs.iter().rposition(|run| run.id == id).map_or(place, RunMatch::In),
            _ => RunMatch::In(place.rank()),
        }
    }

    /// Takes the oldest run out of the list. A side that is still in it begins again.
    pub(crate) fn forget_oldest(&mut self) -> Run {
        for own in &mut self.sides {
            match own.rank.checked_sub(1) {
                Some(rank) => own.rank = rank,
                None => own.joined.clear(),
            }
        }
        self.forgotten += 1;
        self.runs.remove(0)
    }

    /// How many runs were taken out.
    pub(crate) fn forgotten(&self) -> usize {
        self.forgotten
    }

    /// The newest run and the end of `side`, if the side is in this run and not ahead of it.
    pub(crate) fn newest_of(&self, side: Side) -> Option<(&Run, u64)> {
        let ((rank, end), run) = (self.position(side)?, self.runs.last()?);
        (rank + 1 == self.runs.len() && end <= run.end).then_some((run, end))
    }

    /// A packet whose send time lies further ahead of its capture time needs a confirmation.
    pub(crate) fn ahead_max_ns(&self, doubt: &JumpLimits) -> i64 {
        doubt.send_skew_max_ns.map_or(i64::MAX, |skew_ns| skew_ns.saturating_add(self.ahead_ns))
    }

    /// Whether `claim` is the next packet of a side in [the newest run](RunList::newest_of), and needs no confirmation.
    #[inline(always)]
    pub(crate) fn is_next(&self, side: Side, claim: &PacketRange, ahead_max_ns: i64) -> bool {
        let own = &self.sides[side.index()];
        own.end == claim.first
            && claim.stamp().is_none_or(|(send_ns, offset)| own.end_offset == offset && send_ns >= own.last_ns)
            && (claim.send_ns.is_none_or(|send_ns| send_ns.saturating_sub(claim.capture_ns) <= ahead_max_ns)
                || self.runs.last().is_some_and(|run| run.has_passed(claim)))
    }

    /// Counts a packet that is [the next one of its side](RunList::is_next).
    #[inline(always)]
    pub(crate) fn accept_in_order(&mut self, side: Side, claim: &PacketRange) {
        self.runs.last_mut().expect("the packet's run").note(claim);
        let own = &mut self.sides[side.index()];
        (own.end, own.end_offset, own.last_ns) = (claim.end, claim.offset_end, own.last_ns.max(claim.time_ns()));
        (own.below, own.repeats) = (0, false);
    }

    /// Moves a side in the newest run up to the beginning of a later packet of that run. `None`, and no change, if the packet's offset or
    /// time goes back.
    pub(crate) fn skip_to(&mut self, side: Side, claim: &PacketRange) -> Option<()> {
        let own = &mut self.sides[side.index()];
        let run = self.runs.last_mut()?;
        assert!(claim.first > own.end, "the side has lost messages");
        let is_later = claim.stamp().is_none_or(|(send_ns, offset)| offset >= own.end_offset && send_ns >= own.last_ns);
        is_later.then(|| {
            own.end = claim.first;
            own.end_offset = claim.offset.unwrap_or(0);
            run.end = run.end.max(claim.first);
        })
    }

    /// The empty stretch that `claim` would continue. `None` unless more packets in order can only move the ends of side and run.
    pub(crate) fn stretch(&self, side: Side, claim: &PacketRange) -> Option<Stretch> {
        let (own, run) = (&self.sides[side.index()], self.runs.last()?);
        let stretch =
            Stretch { end: own.end, end_offset: claim.offset.unwrap_or(0), last_ns: own.last_ns, ..Stretch::default() };
        (claim.stamp().is_none() || run.messages_ns <= own.last_ns).then(|| stretch.following())
    }

    /// Counts the packets of a stretch, as [`RunList::accept_in_order`] counts each. `is_timed`: their times show the runs.
    pub(crate) fn accept_stretch(&mut self, side: Side, stretch: &Stretch, is_timed: bool) {
        let (run, own) = (self.runs.last_mut().expect("the run of the packets"), &mut self.sides[side.index()]);
        run.end = run.end.max(stretch.end);
        if is_timed {
            (run.end_offset, run.last_ns) = (run.end_offset.max(stretch.front.0), run.last_ns.max(stretch.front.1));
        }
        (own.end, own.end_offset, own.last_ns) = (stretch.end, stretch.end_offset, stretch.last_ns);
        (own.below, own.repeats) = (0, false);
    }

    /// The newest run, if `claim` of `side` has just continued it, and both agree about its end.
    pub fn steady(&self, side: Side, claim: &PacketRange) -> Option<SteadyRun> {
        let own = &self.sides[side.index()];
        let (sent, by_capture) = (claim.send_ns.is_some(), claim.by_capture);
        let timed = sent || by_capture;
        let rank = self.runs.len().checked_sub(1)?;
        let run = self.runs.get(rank)?;
        let agreed = (run.end, run.end_offset, run.last_ns) == (own.end, own.end_offset, own.last_ns)
            && own.rank == rank
            && run.end_offset == claim.offset_end
            && run.messages_ns != i64::MAX;
        let (end_offset, last_ns) = if timed { (run.end_offset, run.last_ns) } else { (claim.offset_end, 0) };
        let steady = SteadyRun { rank, end: run.end, end_offset, last_ns, sent, by_capture };
        (run.end == claim.end && (agreed || (!timed && (own.rank, own.end) == (rank, run.end)))).then_some(steady)
    }

    /// Counts the packets of `side` that came in order since [`RunList::steady`].
    pub fn advance(&mut self, side: Side, steady: &SteadyRun) {
        let run = &mut self.runs[steady.rank];
        run.end = steady.end;
        let own = &mut self.sides[side.index()];
        (own.end, own.below, own.repeats) = (steady.end, 0, false);
        if steady.timed() {
            (run.end_offset, run.last_ns) = (steady.end_offset, steady.last_ns);
            (own.end_offset, own.last_ns) = (steady.end_offset, steady.last_ns);
        }
    }

    /// [`RunList::accept_on`] for an input that has one side.
    #[inline]
    pub fn accept(&mut self, place: RunMatch, claim: &PacketRange) {
        self.accept_on(Side::A, place, claim);
    }

    /// Counts a packet of `side` in the existing run `place` (never [`RunMatch::Open`]).
    #[inline]
    pub fn accept_on(&mut self, side: Side, place: RunMatch, claim: &PacketRange) {
        let (rank, own) = (place.rank(), &self.sides[side.index()]);
        if let Some(step_ns) =
            own.step_back_ns(claim).filter(|_| own.spoke() && own.rank == rank && claim.end > claim.first)
        {
            self.follow_step(side, claim, step_ns);
        }
        let run = &mut self.runs[rank];
        run.note(claim);
        if let (RunMatch::Back(_), Some((send_ns, offset))) = (place, claim.stamp()) {
            (run.opening_ns, run.opening_first, run.opening_offset) = (send_ns, claim.first, offset);
        }
        self.note_side(side, rank, claim);
    }

    /// Notes a packet of the run at `rank` in the past of `side`, but not in the run.
    #[inline]
    pub(crate) fn note_side(&mut self, side: Side, rank: usize, claim: &PacketRange) {
        let (id, send_ns) = (self.runs[rank].id, claim.time_ns());
        let own = &mut self.sides[side.index()];
        if !own.spoke() || rank > own.rank {
            own.join(rank, id, claim, send_ns);
        } else if rank == own.rank {
            own.note(claim, send_ns);
        }
    }

    /// [`RunList::open_on`] for an input that has one side.
    pub fn open(&mut self, rank: usize, claim: &PacketRange, handle: u32) -> u32 {
        self.open_on(Side::A, rank, claim, handle)
    }

    /// Inserts a run at `rank`, opened by `claim` of `side`. Returns its creation id.
    pub fn open_on(&mut self, side: Side, rank: usize, claim: &PacketRange, handle: u32) -> u32 {
        let id = self.created;
        self.created = id.wrapping_add(1);
        let own = &self.sides[side.index()];
        if own.spoke() && rank > own.rank {
            let pause_ns = claim.time_ns().saturating_sub(own.last_ns);
            if (0..RESTART_NS_MIN).contains(&pause_ns) {
                self.accuracy_ns = self.accuracy_ns.min(pause_ns / 2);
            }
            if claim.reset && claim.first > own.end {
                self.raised = Some(id);
            }
        }
        let (send_ns, offset) = claim.stamp().unwrap_or((i64::MIN, 0));
        let run = Run {
            handle,
            id,
            opening_ns: send_ns,
            opening_first: claim.first,
            opening_offset: offset,
            messages_ns: if claim.end > claim.first { send_ns } else { i64::MAX },
            end: claim.end,
            end_offset: claim.offset_end,
            last_ns: send_ns,
        };
        self.runs.insert(rank, run);
        self.sides.iter_mut().filter(|own| own.spoke() && own.rank >= rank).for_each(|own| own.rank += 1);
        self.note_side(side, rank, claim);
        id
    }
}
