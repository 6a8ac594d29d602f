//! The past of one side in a session, and the signs that it has begun a new numbering.

use super::PacketRange;

/// A publisher needs longer than this to restart, and the clocks of two sides differ by less.
pub const RESTART_NS_MIN: i64 = 500_000_000;

/// The first number that does not fit into 32 bits.
pub(super) const ROLLOVER_32: u64 = 1 << 32;

/// Two copies of a packet in one input may have send times that differ by this, from two gateways.
pub(super) const COPY_NS: i64 = 1_000_000;

/// After so many segments in a row below its last sequence, a side counts as restarted. For feeds that have neither a send time
/// nor a session: a few late packets look the same. The row must begin in the lower half of the side's numbers.
const BELOW_MIN: u32 = 32;

/// Runs that a side remembers after it joined them, for late segments. No feed restarts more often within
/// one replay.
const JOINED_MAX: usize = 16;

/// A numbering begins with 0 or 1.
pub(crate) const FIRST_MAX: u64 = 1;

/// A network does not move a packet by more numbers than this.
pub(crate) const NEAR: u64 = 1024;

/// The first numbers that do not fit into the usual fields: binary ones, and those with eight or nine decimal digits.
const ROLLOVERS: [u64; 6] = [1 << 16, 1 << 24, 100_000_000, 1_000_000_000, 1 << 31, 1 << 32];

/// A heartbeat may name the first message of the last packet (CTA: CQS 2.10a, 3.5.3), and a packet has fewer messages than this.
pub(crate) const PACKET_MESSAGES: u64 = 256;

/// After this silence, low numbers of unknown contents are a restart: three missed heartbeats.
const SILENCE_NS: i64 = 3_000_000_000;

/// A mark that comes so long after an equal one begins the next day. All data of the day between can be lost.
const MARK_REPEATS_NS_MAX: i64 = 20 * 3_600_000_000_000;

/// What is known about the messages of a packet whose numbers its side has passed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Contents {
    /// They are those of the side's run.
    Equal,
    /// The side's run has other messages with these numbers.
    Other,
    /// No fingerprint is left, or there never was one.
    Unknown,
}

/// A run that one side joined.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joined {
    run: u32,
    /// Send time of the side's first segment there.
    pub at_ns: i64,
    /// The side's latest send time before that, and its end in the run before.
    before_ns: i64,
    before_end: u64,
}

/// The history of one side.
#[derive(Clone, Debug, Default)]
pub(super) struct SideRun {
    /// Rank of the run that the side is in.
    pub rank: usize,
    /// The side's highest end and end offset in that run.
    pub end: u64,
    pub end_offset: u64,
    /// The side's latest send time.
    pub last_ns: i64,
    /// The runs that the side joined, oldest first. Empty before its first segment.
    pub joined: Vec<Joined>,
    /// Segments in a row below `end` that continue each other, and where the last one ended.
    pub below: u32,
    below_end: u64,
    /// The side's first number in its run, and the end of the mark with which it entered. Without a mark both are the same.
    entry: (u64, u64),
    /// Since its last new packet, the side has sent an old number that is no copy.
    pub repeats: bool,
}

impl SideRun {
    #[inline]
    pub fn spoke(&self) -> bool {
        !self.joined.is_empty()
    }

    pub fn join(&mut self, rank: usize, run: u32, claim: &PacketRange, send_ns: i64) {
        if self.joined.len() == JOINED_MAX {
            self.joined.remove(0);
        }
        self.joined.push(Joined { run, at_ns: send_ns, before_ns: self.last_ns, before_end: self.end });
        (self.rank, self.end, self.end_offset, self.last_ns) = (rank, claim.end, claim.offset_end, send_ns);
        (self.below, self.repeats) = (0, false);
        self.entry = (claim.first, if claim.reset { claim.end } else { claim.first });
    }

    /// How far the clock was set back, if `claim` has new numbers and a much earlier time.
    #[inline]
    pub fn step_back_ns(&self, claim: &PacketRange) -> Option<i64> {
        let step_ns = self.last_ns.saturating_sub(claim.stamp()?.0);
        (step_ns > RESTART_NS_MIN && claim.first >= self.end).then_some(step_ns)
    }

    pub fn set_back(&mut self, step_ns: i64) {
        let joined = self.joined.iter_mut().flat_map(|joined| [&mut joined.at_ns, &mut joined.before_ns]);
        joined.chain([&mut self.last_ns]).for_each(|ns| *ns = ns.saturating_sub(step_ns));
    }

    /// How long the side has been in its run.
    fn age_ns(&self, send_ns: i64) -> i64 {
        self.joined.last().map_or(0, |joined| send_ns.saturating_sub(joined.at_ns))
    }

    /// Whether `claim` is the mark with which the side entered its run, sent again. Publishers send a mark several times.
    pub fn repeats_mark(&self, claim: &PacketRange) -> bool {
        claim.reset && (claim.first, self.end) == self.entry && self.age_ns(claim.time_ns()) <= MARK_REPEATS_NS_MAX
    }

    /// Whether `claim` is a heartbeat that names a message of the side's last packet.
    pub fn names_last_packet(&self, claim: &PacketRange) -> bool {
        let near = claim.first < self.end && self.end - claim.first < PACKET_MESSAGES;
        // A first number is a restart, unless it is that of the side's only message (OPRA's Start of Day).
        let begins = claim.first <= FIRST_MAX && self.end > claim.first + 1;
        near && claim.first == claim.end && !begins && !claim.reset && claim.offset.is_none()
    }

    /// Whether `claim` is the side's last packet again. Some feeds repeat it while they are silent (TWSE).
    pub fn repeats_last_packet(&self, claim: &PacketRange) -> bool {
        let is_last = claim.end == self.end && (FIRST_MAX + 1..self.end).contains(&claim.first);
        is_last && claim.by_capture && !claim.reset && !self.repeats
    }

    /// Whether `claim` is the protocol's mark of a new numbering.
    pub fn marks(&self, claim: &PacketRange) -> bool {
        claim.reset && claim.first != self.end && !self.repeats_mark(claim)
    }

    /// Whether the side was at the end of its number field, and `claim` is at its beginning.
    pub fn rolls_over(&self, claim: &PacketRange) -> bool {
        claim.first <= NEAR && ROLLOVERS.iter().any(|&limit| self.end.abs_diff(limit) <= NEAR)
    }

    /// Whether old numbers with these contents can only be a new numbering.
    pub fn is_repeat(&self, claim: &PacketRange, time_ns: i64, contents: Contents) -> bool {
        match contents {
            Contents::Equal => false,
            Contents::Other => !self.repeats_mark(claim),
            Contents::Unknown => {
                let falls = claim.first <= NEAR && self.end.saturating_sub(claim.first) > NEAR;
                let begins = claim.first <= FIRST_MAX && self.age_ns(time_ns) > RESTART_NS_MIN;
                claim.send_ns.is_none() && (falls || begins || time_ns.saturating_sub(self.last_ns) > SILENCE_NS)
            }
        }
    }

    /// Whether the times show that the side began a new numbering with `claim`, which is later than all that it delivered.
    pub fn restarted(&self, claim: &PacketRange, send_ns: i64) -> bool {
        let (lower, since_ns) = (claim.first < self.end && claim.end <= self.end, send_ns.saturating_sub(self.last_ns));
        let (begins, age_ns) = (claim.first <= FIRST_MAX, self.age_ns(send_ns));
        if !claim.by_capture {
            // Only the copy of another gateway is lower and later too. It is near its original, in time and in numbers.
            return lower && (since_ns > COPY_NS || (begins && age_ns > COPY_NS) || self.end - claim.first > NEAR);
        }
        // A late packet comes later than all others, too. So there must be more: a silence, a first number, or many in a row.
        lower && (since_ns > RESTART_NS_MIN || (begins && age_ns > RESTART_NS_MIN) || self.below >= BELOW_MIN)
    }

    /// Notes a segment of the side's run.
    #[inline]
    pub fn note(&mut self, claim: &PacketRange, send_ns: i64) {
        if claim.first >= self.end || claim.end > self.end {
            self.end = self.end.max(claim.end);
            self.end_offset = self.end_offset.max(claim.offset_end);
            self.last_ns = self.last_ns.max(send_ns);
            (self.below, self.repeats) = (0, false);
        } else if claim.by_capture {
            // A restart begins nearer to the first number than to the end. Late or repeated packets begin near the end.
            let has_fallen = self.below > 0 || claim.first <= self.end / 2;
            self.below = if has_fallen && claim.first == self.below_end { self.below + 1 } else { 0 };
            self.below_end = claim.end;
        }
    }

    /// The run that the side was in when `claim` was sent. `None`: before the side's first segment.
    pub fn run_then(&self, claim: &PacketRange, send_ns: i64) -> Option<u32> {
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
