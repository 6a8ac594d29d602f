//! The runs of one session, and the rule that assigns a packet to one of them.
//!
//! Each side is compared with its own past only, because sides differ in clock, delay and packet borders. A side has restarted when
//! its numbers are lower again in a packet that was sent later than all before. Another side's clock
//! matters only to find the run that a side joins, with an accuracy of [`RESTART_NS_MIN`].

use super::{JumpLimits, PacketRange, spans_fit};
use crate::units::{SIDES_MAX, Side};

/// A publisher needs longer than this to restart, and the clocks of two sides differ by less.
pub const RESTART_NS_MIN: i64 = 500_000_000;

/// Two copies of a packet in one input may have send times that differ by this, from two gateways. No publisher restarts
/// so soon.
const COPY_NS: i64 = 1_000_000;

/// After so many segments in a row below its last sequence, a side counts as restarted. For feeds that have neither a send time
/// nor a session: a few late packets look the same.
const BELOW_MIN: u32 = 32;

/// Runs that a side remembers after it joined them, for late segments. No feed restarts more often within
/// one replay.
const JOINED_MAX: usize = 16;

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
    /// Notes an accepted packet of any side.
    #[inline(always)]
    fn note(&mut self, claim: &PacketRange) {
        let Some((send_ns, _)) = claim.stamp() else {
            self.end = self.end.max(claim.end);
            return;
        };
        // A packet below the end has nothing new. Its other numbers are not checked, so they must not move the run.
        if claim.first >= self.end || claim.end > self.end {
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

/// A run that one side joined.
#[derive(Clone, Copy, Debug)]
struct Joined {
    run: u32,
    /// Send time of the side's first segment there.
    at_ns: i64,
    /// The side's latest send time before that, and its end in the run before.
    before_ns: i64,
    before_end: u64,
}

/// The history of one side.
#[derive(Clone, Debug, Default)]
struct SideRun {
    /// Rank of the run that the side is in.
    rank: usize,
    /// The side's highest end and end offset in that run.
    end: u64,
    end_offset: u64,
    /// The side's latest send time.
    last_ns: i64,
    /// The runs that the side joined, oldest first. Empty before its first segment.
    joined: Vec<Joined>,
    /// Segments in a row below `end` that continue each other, and where the last one ended.
    below: u32,
    below_end: u64,
}

impl SideRun {
    #[inline]
    fn spoke(&self) -> bool {
        !self.joined.is_empty()
    }

    fn join(&mut self, rank: usize, run: u32, claim: &PacketRange, send_ns: i64) {
        if self.joined.len() == JOINED_MAX {
            self.joined.remove(0);
        }
        self.joined.push(Joined { run, at_ns: send_ns, before_ns: self.last_ns, before_end: self.end });
        (self.rank, self.end, self.end_offset, self.last_ns) = (rank, claim.end, claim.offset_end, send_ns);
        self.below = 0;
    }

    /// Whether the side began a new numbering with `claim`, which is later than all that it delivered.
    fn restarted(&self, claim: &PacketRange, send_ns: i64) -> bool {
        let (lower, since_ns) = (claim.first < self.end && claim.end <= self.end, send_ns.saturating_sub(self.last_ns));
        if !claim.by_capture {
            return since_ns > COPY_NS && (lower || (claim.reset && claim.first > self.end));
        }
        // A late packet comes later than all others, too. So there must be more: a silence, a first number, or many in a row.
        let age_ns = self.joined.last().map_or(0, |joined| send_ns.saturating_sub(joined.at_ns));
        let begins = (claim.first <= 1 || claim.reset) && age_ns > RESTART_NS_MIN;
        lower && (since_ns > RESTART_NS_MIN || begins || self.below >= BELOW_MIN)
    }

    /// Notes a segment of the side's run.
    #[inline]
    fn note(&mut self, claim: &PacketRange, send_ns: i64) {
        if claim.first >= self.end || claim.end > self.end {
            self.end = self.end.max(claim.end);
            self.end_offset = self.end_offset.max(claim.offset_end);
            self.last_ns = self.last_ns.max(send_ns);
            self.below = 0;
        } else if claim.by_capture {
            self.below = if claim.first == self.below_end { self.below + 1 } else { 0 };
            self.below_end = claim.end;
        }
    }

    /// The run that the side was in when `claim` was sent. `None`: before the side's first segment.
    fn run_then(&self, claim: &PacketRange, send_ns: i64) -> Option<u32> {
        let (first, later) = self.joined.split_first()?;
        // Just before the first segment seen of a run, one that counts from lower again is of that run too: it was overtaken.
        let overtaken = |joined: &Joined| {
            let again = claim.first < joined.before_end && claim.end <= joined.before_end;
            again && send_ns > joined.before_ns && joined.at_ns.saturating_sub(send_ns) < RESTART_NS_MIN
        };
        let of_run = |joined: &&Joined| send_ns >= joined.at_ns || overtaken(joined);
        let found = later.iter().rev().find(of_run);
        found.or_else(|| (send_ns >= first.at_ns).then_some(first)).map(|joined| joined.run)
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

/// The runs of one session in order of their opening send time, and which of them each side is in.
#[derive(Clone, Debug)]
pub struct RunList {
    runs: Vec<Run>,
    created: u32,
    sides: [SideRun; SIDES_MAX],
}

impl RunList {
    /// An empty list with memory for `runs` runs.
    pub fn with_capacity(runs: usize) -> RunList {
        RunList { runs: Vec::with_capacity(runs), created: 0, sides: Default::default() }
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
        let Some((send_ns, offset)) = claim.stamp() else {
            return if self.runs.is_empty() { RunMatch::Open(0) } else { RunMatch::In(self.runs.len() - 1) };
        };
        let own = &self.sides[side.index()];
        // The side's next packet. After a silence the same numbers may be another run's.
        let next = claim.first == own.end && offset == own.end_offset;
        if next && (0..=RESTART_NS_MIN).contains(&send_ns.wrapping_sub(own.last_ns)) && own.spoke() {
            return RunMatch::In(own.rank);
        }
        self.place_other(own, claim, send_ns, offset)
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
        if send_ns > own.last_ns {
            if own.restarted(claim, send_ns) {
                // The side restarted. It may have missed whole runs, or be the only one that saw this one.
                return match now {
                    Some(rank) if rank > own.rank => self.known(rank, claim, send_ns, offset),
                    _ => self.before(own.rank + 1, claim, offset),
                };
            }
            if send_ns.saturating_sub(own.last_ns) <= RESTART_NS_MIN {
                return RunMatch::In(own.rank);
            }
            // The side was silent, and the publisher may have restarted meanwhile.
            let rank = now.map_or(own.rank, |rank| rank.max(own.rank));
            let next = claim.first == own.end && offset == own.end_offset;
            let still = next && (rank == own.rank || self.runs[rank].opening_ns > send_ns);
            return if still { RunMatch::In(own.rank) } else { self.known(rank, claim, send_ns, offset) };
        }
        let newest_ns = own.joined.last().map_or(i64::MIN, |joined| joined.at_ns);
        if send_ns == own.last_ns || (claim.end > own.end && send_ns >= newest_ns) {
            return RunMatch::In(own.rank);
        }
        if let Some(run) = own.run_then(claim, send_ns) {
            return self.runs.iter().position(|known| known.id == run).map_or(RunMatch::In(own.rank), RunMatch::In);
        }
        match now {
            Some(rank) => RunMatch::In(rank.min(own.rank)),
            None => self.before(0, claim, offset),
        }
    }

    /// The newest run that had begun at `send_ns`, by any clock.
    fn running_at(&self, send_ns: i64) -> Option<usize> {
        self.runs.iter().rposition(|run| run.opening_ns <= send_ns.saturating_add(RESTART_NS_MIN))
    }

    /// The run at `rank`, or a new one behind it: a segment that is newer than that run and lower restarted the numbering.
    fn known(&self, rank: usize, claim: &PacketRange, send_ns: i64, offset: u64) -> RunMatch {
        let run = &self.runs[rank];
        let later_than = |known_ns: i64| send_ns > known_ns.saturating_add(RESTART_NS_MIN);
        let begins_again = claim.first <= run.opening_first && later_than(run.messages_ns);
        let restarted = begins_again || (claim.first < run.end && later_than(run.last_ns));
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
        if claim.first < run.end && claim.end <= run.end {
            return false;
        }
        if claim.first > run.end {
            // Some publishers write the same offset into every segment: it speaks neither for nor against one.
            let told = claim.offset != Some(run.opening_offset);
            let fits = !told || spans_fit(claim.first, run.end, claim.offset, run.end_offset);
            if claim.first - run.end > doubt.jump_max || !fits {
                return true;
            }
        }
        match (claim.send_ns, doubt.send_skew_max_ns) {
            (Some(send_ns), Some(skew_ns)) => send_ns.saturating_sub(claim.capture_ns) > skew_ns,
            _ => false,
        }
    }

    /// The newest run, if `side` is in it, and `claim` is the side's next packet and needs no confirmation.
    #[inline(always)]
    pub(in crate::feed) fn in_order(&self, side: Side, claim: &PacketRange, doubt: &JumpLimits) -> Option<&Run> {
        let (run, own) = (self.runs.last()?, &self.sides[side.index()]);
        let rank = self.runs.len() - 1;
        let next = claim.stamp().is_none_or(|(send_ns, offset)| {
            (own.rank, own.end, own.end_offset) == (rank, claim.first, offset) && send_ns >= own.last_ns && own.spoke()
        });
        (next && claim.first <= run.end && !self.doubted(RunMatch::In(rank), claim, doubt)).then_some(run)
    }

    /// Counts a packet that is [in order](RunList::in_order).
    #[inline(always)]
    pub(in crate::feed) fn accept_in_order(&mut self, side: Side, claim: &PacketRange) {
        self.runs.last_mut().expect("the packet's run").note(claim);
        if let Some((send_ns, _)) = claim.stamp() {
            let own = &mut self.sides[side.index()];
            (own.end, own.end_offset, own.last_ns, own.below) = (claim.end, claim.offset_end, send_ns, 0);
        }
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
        (run.end == claim.end && (agreed || !timed)).then_some(steady)
    }

    /// Counts the packets of `side` that came in order since [`RunList::steady`].
    pub fn advance(&mut self, side: Side, steady: &SteadyRun) {
        let run = &mut self.runs[steady.rank];
        run.end = steady.end;
        if steady.timed() {
            (run.end_offset, run.last_ns) = (steady.end_offset, steady.last_ns);
            let own = &mut self.sides[side.index()];
            (own.end, own.end_offset, own.last_ns, own.below) = (steady.end, steady.end_offset, steady.last_ns, 0);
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
        let rank = place.rank();
        let run = &mut self.runs[rank];
        run.note(claim);
        let Some((send_ns, offset)) = claim.stamp() else { return };
        if let RunMatch::Back(_) = place {
            (run.opening_ns, run.opening_first, run.opening_offset) = (send_ns, claim.first, offset);
        }
        let id = run.id;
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
        self.created += 1;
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
        let own = &mut self.sides[side.index()];
        if !own.spoke() || rank > own.rank {
            own.join(rank, id, claim, send_ns);
        }
        id
    }
}
