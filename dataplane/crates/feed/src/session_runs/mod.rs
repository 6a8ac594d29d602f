//! Finds the run of a packet in its session, and packets that need a confirmation.
//!
//! A publisher can go back to sequence 1 inside one session id: a new *run* begins. Nothing in a segment names its
//! run, so send time, sequence and offset choose it together. This also works when the first packet is lost, when a
//! side is late at the restart, and when a side sends old data again. A packet that would open a run, jump far or lie in the
//! future is *unconfirmed*: it changes nothing until a second packet agrees with it.

mod index;
mod list;
mod repeats;
mod side;

pub(super) use index::SessionIndex;
pub(super) use list::{DAILY_PAUSE_NS_MAX, Stretch};
pub use list::{Run, RunList, RunMatch, SteadyRun};
pub use side::RESTART_NS_MIN;
pub(super) use side::{Contents, FIRST_MAX, NEAR, PACKET_MESSAGES};
use sluice_base::units::{SIDES_MAX, Side};
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_base::wire::framing::segment::{Framing, Segment, SegmentKind, SessionKey};

/// After a longer pause, the judge of the stores takes an equal heartbeat for that of another day. Both limits must agree.
const HEARTBEAT_PAUSE_NS_MAX: i64 = 20 * 3_600 * sluice_base::units::NANOS_PER_SECOND;

/// Notes a heartbeat, and keeps it for good if it is the first one after a day's pause.
///
/// Without a session id, the opening heartbeats of two days are equal, and join one run. Each day needs its own to prove its open.
#[inline(never)]
pub(super) fn note_heartbeat(marks: &mut Marks, point: Point) {
    let equal = marks.last_heartbeat.filter(|last| last.next == point.next);
    if equal.is_some_and(|last| point.at_ns.saturating_sub(last.at_ns) > HEARTBEAT_PAUSE_NS_MAX) {
        marks.note_gap_edge(point);
    }
    marks.note_heartbeat(point);
}

/// Unconfirmed packets kept per (side, session). A true restart or jump is confirmed by the very next segment; 16 lets one be
/// confirmed through heavy loss, and limits how much forged packets can make us copy.
pub const SUSPECTS_PER_SIDE_MAX: usize = 16;

/// Default of [`JumpLimits::jump_max`]: about a minute of the busiest IEX feed.
pub const JUMP_MAX_DEFAULT: u64 = 1_000_000;

/// Default of [`JumpLimits::send_skew_max_ns`]: 60 s, far more than any disciplined clock is off.
pub const SEND_SKEW_MAX_NS_DEFAULT: i64 = 60_000_000_000;

/// Fewest bytes of payload per message: its u16 length.
const MESSAGE_BYTES_MIN: u128 = 2;
/// Most bytes of payload per message: its u16 length and the longest body.
const MESSAGE_BYTES_MAX: u128 = 2 + 65_535;

/// The limits beyond which a packet needs a confirmation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JumpLimits {
    /// Most messages that a segment may lie above the end of its run.
    pub jump_max: u64,
    /// Most ns that a send time may lie ahead of its capture time; `None` switches the test off.
    pub send_skew_max_ns: Option<i64>,
}

impl Default for JumpLimits {
    fn default() -> Self {
        JumpLimits { jump_max: JUMP_MAX_DEFAULT, send_skew_max_ns: Some(SEND_SKEW_MAX_NS_DEFAULT) }
    }
}

/// The numbers and times of one packet, which choose its run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PacketRange {
    /// Sequence of the first message, or the next one expected.
    pub first: u64,
    /// `first` + count.
    pub end: u64,
    /// Stream offset of the payload's first byte, where the protocol has one.
    pub offset: Option<u64>,
    /// Stream offset after the payload; 0 where the protocol has none.
    pub offset_end: u64,
    /// Send time, where the protocol has one.
    pub send_ns: Option<i64>,
    /// Capture time.
    pub capture_ns: i64,
    /// The numbers begin again with this packet.
    pub reset: bool,
    /// The packets have neither a send time nor a session that changes: only the capture time can show that the numbers begin again.
    pub by_capture: bool,
}

impl PacketRange {
    /// The range of `segment`. `None` when its end (sequence or offset) does not fit an i64: rejected as `overflow`.
    #[inline(always)]
    pub fn of(segment: &Segment<'_>, capture_ns: i64) -> Option<PacketRange> {
        let end = segment.end()?;
        let offset_end = match segment.offset {
            Some(offset) => offset.checked_add(segment.block.len() as u64).filter(|&end| end <= i64::MAX as u64)?,
            None => 0,
        };
        let (first, offset, send_ns, reset) = (segment.first, segment.offset, segment.send_ns, segment.reset);
        let by_capture = send_ns.is_none() && segment.session.protocol.tells_no_session();
        Some(PacketRange { first, end, offset, offset_end, send_ns, capture_ns, reset, by_capture })
    }

    /// Send time and offset, as far as the protocol has them; without both the session id alone decides.
    #[inline(always)]
    fn stamp(&self) -> Option<(i64, u64)> {
        match self.send_ns {
            Some(send_ns) => Some((send_ns, self.offset.unwrap_or(0))),
            None => self.by_capture.then_some((self.capture_ns, 0)),
        }
    }

    /// The send time, or else the capture time.
    #[inline(always)]
    fn time_ns(&self) -> i64 {
        self.send_ns.unwrap_or(self.capture_ns)
    }

    /// Whether `later` can begin `later.first − self.first` messages after the beginning of this one, judged by the offsets.
    fn precedes(&self, later: &PacketRange) -> bool {
        later.offset == self.offset || spans_fit(later.first, self.first, later.offset, self.offset.unwrap_or(0))
    }
}

/// Whether the bytes between two offsets can hold the messages between two sequences. True without offsets.
fn spans_fit(first: u64, end: u64, offset: Option<u64>, offset_end: u64) -> bool {
    let (Some(messages), Some(offset)) = (first.checked_sub(end), offset) else { return first >= end };
    let Some(bytes) = offset.checked_sub(offset_end) else { return false };
    let (messages, bytes) = (u128::from(messages), u128::from(bytes));
    (MESSAGE_BYTES_MIN * messages..=MESSAGE_BYTES_MAX * messages).contains(&bytes)
}

/// A packet that waits for its confirmation.
#[derive(Clone, Copy, Debug)]
pub struct UnconfirmedPacket {
    /// Its numbers.
    pub claim: PacketRange,
    /// The side that delivered it.
    pub side: Side,
    /// Messages in it.
    pub count: u32,
    /// Data or heartbeat.
    pub kind: SegmentKind,
    /// How its block is cut.
    pub framing: Framing,
    /// Where the owner keeps a copy of its block.
    pub copy: u32,
    /// The stream that counts it as pending.
    pub stream: u32,
    /// It is confirmed: it, and the packets before it, are not tested again.
    pub believed: bool,
}

/// One session: its runs and its unconfirmed packets.
#[derive(Clone, Debug)]
pub struct Session {
    /// Which session it is.
    pub key: SessionKey,
    /// Its runs.
    pub runs: RunList,
    suspects: Vec<UnconfirmedPacket>,
    repeats: Box<[repeats::Repeats; SIDES_MAX]>,
}

/// The decision about a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunDecision {
    /// Accept it; it belongs here.
    Believe(RunMatch),
    /// It needs a confirmation: keep it with [`Session::keep`].
    Doubt,
    /// It confirms others: [`Session::believe`] gives those to process with it, in order.
    Confirm,
}

impl Session {
    /// A session without runs; room for `runs` runs and all unconfirmed packets of `sides` sides.
    pub fn new(key: SessionKey, runs: usize, sides: usize) -> Session {
        let mut runs = RunList::with_capacity(runs);
        runs.is_daily = key.protocol.is_daily();
        Session {
            key,
            runs,
            suspects: Vec::with_capacity(sides.min(SIDES_MAX) * SUSPECTS_PER_SIDE_MAX),
            repeats: Box::default(),
        }
    }

    /// The unconfirmed packets, oldest first.
    #[inline]
    pub fn suspects(&self) -> &[UnconfirmedPacket] {
        &self.suspects
    }

    /// Judges a segment of `side`. Changes nothing.
    #[inline]
    pub fn judge(&self, side: Side, claim: &PacketRange, doubt: &JumpLimits) -> RunDecision {
        if !self.suspects.is_empty() && self.suspects.iter().any(|suspect| self.confirms(suspect, side, claim)) {
            return RunDecision::Confirm;
        }
        let place = self.runs.place_on(side, claim);
        let doubted = self.runs.doubted(place, claim, doubt) && !self.runs.is_new_mark(side, claim);
        if doubted { RunDecision::Doubt } else { RunDecision::Believe(place) }
    }

    /// Takes out the oldest unconfirmed packet that passes `test`.
    pub(super) fn take_suspect(
        &mut self,
        test: impl Fn(&RunList, &UnconfirmedPacket) -> bool,
    ) -> Option<UnconfirmedPacket> {
        let at = self.suspects.iter().position(|suspect| test(&self.runs, suspect))?;
        Some(self.suspects.remove(at))
    }

    /// Keeps an unconfirmed packet. Returns the one that it displaces: the oldest of its side, when the side has
    /// [`SUSPECTS_PER_SIDE_MAX`].
    pub fn keep(&mut self, suspect: UnconfirmedPacket) -> Option<UnconfirmedPacket> {
        let of_side = |other: &&UnconfirmedPacket| other.side == suspect.side;
        let full = self.suspects.iter().filter(of_side).count() >= SUSPECTS_PER_SIDE_MAX;
        let oldest = full.then(|| self.suspects.iter().position(|other| other.side == suspect.side)).flatten();
        let left = oldest.map(|place| self.suspects.remove(place));
        self.suspects.push(suspect);
        left
    }

    /// Takes out, lowest sequence first, the packets to be processed together with the confirming segment `claim` of
    /// `side`: those that it confirms, and those in the same run that lie below a confirmed one and fit its offset
    /// (all `believed`), then those above it (which are tested again). Appends to `out`, which is cleared first.
    pub fn believe(&mut self, side: Side, claim: &PacketRange, out: &mut Vec<UnconfirmedPacket>) {
        out.clear();
        for place in 0..self.suspects.len() {
            let suspect = self.suspects[place];
            if self.confirms(&suspect, side, claim) {
                self.suspects[place].believed = true;
            }
        }
        let Some(anchor) = self.suspects.iter().rfind(|suspect| suspect.believed).copied() else {
            return;
        };
        let runs = &self.runs;
        self.suspects.retain(|suspect| {
            // Sides cut packets differently: one that begins no later may overlap.
            let below = suspect.claim.first <= anchor.claim.first;
            let (old, new) = if below { (suspect, &anchor) } else { (&anchor, suspect) };
            let goes = suspect.believed || one_run(runs, old, new.side, &new.claim);
            if goes {
                let believed = suspect.believed || (below && old.claim.precedes(&new.claim));
                out.push(UnconfirmedPacket { believed, ..*suspect });
            }
            !goes
        });
        out.sort_unstable_by_key(|suspect| (suspect.claim.first, suspect.claim.end, suspect.claim.capture_ns));
    }

    /// Moves packets of the run at `rank` to `out`, lowest sequence first: those that need no confirmation now, because another
    /// packet of the run was confirmed. Clears `out` first.
    pub fn cleared(&mut self, rank: usize, doubt: &JumpLimits, out: &mut Vec<UnconfirmedPacket>) {
        out.clear();
        let runs = &self.runs;
        self.suspects.retain(|suspect| {
            let place = runs.place_on(suspect.side, &suspect.claim);
            let goes = place == RunMatch::In(rank) && !runs.doubted(place, &suspect.claim, doubt);
            if goes {
                out.push(*suspect);
            }
            !goes
        });
        out.sort_unstable_by_key(|suspect| (suspect.claim.first, suspect.claim.end, suspect.claim.capture_ns));
    }

    /// Takes out all unconfirmed packets, lowest sequence first.
    pub fn drain(&mut self, out: &mut Vec<UnconfirmedPacket>) {
        out.clear();
        out.append(&mut self.suspects);
        out.sort_unstable_by_key(|suspect| (suspect.claim.first, suspect.claim.end, suspect.claim.capture_ns));
    }

    /// Whether the segment `claim` of `side` confirms `suspect`: it begins exactly at its end. A copy confirms nothing, for
    /// two copies of one packet are one piece of evidence.
    fn confirms(&self, suspect: &UnconfirmedPacket, side: Side, claim: &PacketRange) -> bool {
        let old = &suspect.claim;
        // A loop of one packet has no second one. The next loop shows that it was complete.
        if old.first <= FIRST_MAX && old.end > old.first && (old.first, suspect.side) == (claim.first, side) {
            let later = claim.time_ns().saturating_sub(old.time_ns()) > side::COPY_NS;
            return later && matches!(self.runs.place_on(side, old), RunMatch::Open(_));
        }
        old.end == claim.first
            && (claim.offset.is_none_or(|offset| offset == old.offset_end) || claim.offset == old.offset)
            && !is_copy(suspect, side, claim)
            && !self.is_undecided(suspect)
            && one_run(&self.runs, suspect, side, claim)
    }
}

/// Whether `claim` can be the packet of `suspect` again. Only heartbeats need this check: a side repeats its own about once a
/// second, and another side's heartbeat has the same number.
fn is_copy(suspect: &UnconfirmedPacket, side: Side, claim: &PacketRange) -> bool {
    let old = &suspect.claim;
    let sent_again = match (old.send_ns, claim.send_ns) {
        (Some(old_ns), Some(new_ns)) => new_ns > old_ns,
        _ => claim.capture_ns.saturating_sub(old.capture_ns) >= RESTART_NS_MIN,
    };
    (old.first, old.end) == (claim.first, claim.end) && (side != suspect.side || !sent_again)
}

/// Whether `later` of `side` would lie in the run that `suspect` lies in or would open. A lagging segment of the old run that
/// happens to fit a wild one's end must not confirm it.
fn one_run(runs: &RunList, suspect: &UnconfirmedPacket, side: Side, later: &PacketRange) -> bool {
    let (old, new) = (runs.place_on(suspect.side, &suspect.claim), runs.place_on(side, later));
    match old {
        RunMatch::In(rank) | RunMatch::Back(rank) => matches!(new, RunMatch::In(r) | RunMatch::Back(r) if r == rank),
        RunMatch::Open(_) if old == new => later.send_ns >= suspect.claim.send_ns || side != suspect.side,
        // If the new run is already longer than the old one, `later` alone seems to belong to the old run. A pause shows the
        // restart: a packet that was sent twice comes without one.
        RunMatch::Open(_) => {
            let silence_ns = suspect.claim.send_ns.unwrap_or(i64::MIN).saturating_sub(runs.last_ns(side));
            let begins = suspect.claim.reset || (suspect.claim.first <= FIRST_MAX && runs.repeats(side));
            side == suspect.side
                && later.send_ns >= suspect.claim.send_ns
                && later.first >= suspect.claim.end
                && (silence_ns > RESTART_NS_MIN || begins || !runs.continues(side, later))
        }
    }
}
