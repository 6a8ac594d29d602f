//! The settings of an arbiter, and their defaults.

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

use super::fingerprints::Fingerprints;
use super::reorder_window::SLOT_BYTES;
use super::unplaced::FRAME_BYTES_MAX;
use crate::intervals::RANGES_MAX;
use crate::session_runs::{JumpLimits, SUSPECTS_PER_SIDE_MAX};

/// Default window: enough for two sides with a difference of 65 ms at a million messages a second.
pub const WINDOW_MESSAGES_DEFAULT: u32 = 65_536;
/// Largest window: 16 Mi messages; its slots take 2.5 GB.
pub const WINDOW_MESSAGES_MAX: u32 = 1 << 24;
/// Default hold of a live feed: longer than the difference of any two paths of an exchange, but short for a reader.
pub const HOLD_NS_LIVE: i64 = 20 * NANOS_PER_MILLI;
/// Default side timeout of a live feed: three missed heartbeats.
pub const SIDE_TIMEOUT_NS_LIVE: i64 = 3 * NANOS_PER_SECOND;
/// The most open runs of a session. One more closes the oldest.
pub const RUNS_MAX_DEFAULT: usize = 8;
/// Streams per feed: a day has one session of a few runs for each of some channels.
pub const STREAMS_MAX_DEFAULT: usize = 64;
/// Lost ranges that each list of a stream may remember, however many streams there are.
const RANGES_MIN: usize = 1024;
/// Slots reserved for one unconfirmed frame of 1,600 bytes.
const SUSPECT_SLOTS: usize = 13;
/// Sessions whose unconfirmed packets have room at the same time. With more, a packet may be unplaced because no slot is free.
const SUSPECT_SESSIONS: usize = 8;

/// A bug that the simulator injects to check that it is found. Only cold paths test it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum InjectedBug {
    /// No bug: the value outside of the simulator.
    #[default]
    None,
    /// The gap rule looks at the highest frontier of a live side instead of the lowest.
    HighestFrontier,
    /// A late fill leaves its gap as it was.
    LateFillKeepsGap,
    /// A message that is held already is not counted as a duplicate.
    HeldDuplicateUncounted,
    /// The slots of a message that was passed on are not freed.
    SlotsLeak,
    /// A run that closes forgets the gap before its held messages.
    CloseSkipsGap,
    /// A held message is read from its neighbour's slot.
    WrongSlot,
}

/// An arbiter's settings.
#[derive(Clone, Copy, Debug)]
pub struct ArbiterSettings {
    /// Configured sides, 1 to [`SIDES_MAX`].
    pub sides: usize,
    /// The last side brings only messages that were asked for. A message that no other side has is waited for until `hold_ns` is over.
    pub recovers: bool,
    /// Messages that may lie between the next one and the last one held, 1 to [`WINDOW_MESSAGES_MAX`].
    pub window_messages: u32,
    /// Slots of 128 bytes for what all streams together hold; 0 means twice the window. Unconfirmed packets have their own.
    pub slots: u32,
    /// Longest wait for a missing message, ns; `None` waits for the sides, the window or the end.
    pub hold_ns: Option<i64>,
    /// Silence after which a side counts as down, ns; `None`: only the end of its input.
    pub side_timeout_ns: Option<i64>,
    /// Most messages that a segment may jump up unconfirmed.
    pub jump_max: u64,
    /// Most ns that a send time may lie ahead of the capture time unconfirmed; `None`: any.
    pub send_skew_max_ns: Option<i64>,
    /// Count each session from sequence 1, not from the first packet seen.
    pub start_session: bool,
    /// Most open runs per session.
    pub runs_max: usize,
    /// Most streams (runs of all sessions) at one time. An ended or long silent one frees its slot.
    pub streams_max: usize,
    /// Most lost ranges remembered per stream and side.
    pub gaps_max: usize,
    /// See [`Arbiter::set_clock_offset`](super::Arbiter::set_clock_offset).
    #[doc(hidden)]
    pub clock_offset_ns: i64,
    #[doc(hidden)]
    pub fault: InjectedBug,
}

impl ArbiterSettings {
    /// The defaults for files: no hold and no timeout, so that a truth can be met exactly.
    pub fn files(sides: usize) -> ArbiterSettings {
        let doubt = JumpLimits::default();
        ArbiterSettings {
            sides,
            recovers: false,
            window_messages: WINDOW_MESSAGES_DEFAULT,
            slots: 0,
            hold_ns: None,
            side_timeout_ns: None,
            jump_max: doubt.jump_max,
            send_skew_max_ns: doubt.send_skew_max_ns,
            start_session: false,
            runs_max: RUNS_MAX_DEFAULT,
            streams_max: STREAMS_MAX_DEFAULT,
            gaps_max: RANGES_MAX,
            clock_offset_ns: 0,
            fault: InjectedBug::None,
        }
    }

    /// The defaults for a live feed: hold 20 ms, side timeout 3 s.
    pub fn live(sides: usize) -> ArbiterSettings {
        ArbiterSettings {
            hold_ns: Some(HOLD_NS_LIVE),
            side_timeout_ns: Some(SIDE_TIMEOUT_NS_LIVE),
            ..ArbiterSettings::files(sides)
        }
    }

    /// The number of sides that send without requests.
    pub fn speaking_sides(&self) -> usize {
        self.sides - usize::from(self.recovers)
    }

    pub(super) fn slots(&self) -> u32 {
        if self.slots > 0 { self.slots } else { 2 * self.window_messages }
    }

    /// Unconfirmed packets have a pool of their own: a full window must not hide a restart, and forged packets must not fill
    /// the window.
    pub(super) fn suspect_slots(&self) -> u32 {
        (self.streams_max.min(SUSPECT_SESSIONS) * self.sides * SUSPECTS_PER_SIDE_MAX * SUSPECT_SLOTS) as u32
    }

    /// The number of fingerprints if `wanted` are asked for.
    pub(super) fn fingerprints(&self, wanted: usize) -> usize {
        wanted.max(Fingerprints::least(self.window_messages, self.streams_max))
    }

    /// One packet can make all unconfirmed ones unplaced, and itself. A frame has fewer bytes before it there than a slot has.
    #[doc(hidden)]
    pub fn outbox_bytes(&self) -> usize {
        2 * (self.suspect_slots() as usize * SLOT_BYTES + FRAME_BYTES_MAX)
    }

    /// Lost ranges for each list of a stream, of a feed that may have `streams_max` streams: many share the room of
    /// [`STREAMS_MAX_DEFAULT`], so that the feed's memory has a useful bound.
    pub fn ranges_of(streams_max: usize) -> usize {
        (RANGES_MAX * STREAMS_MAX_DEFAULT / streams_max.max(1)).clamp(RANGES_MIN, RANGES_MAX)
    }

    pub(super) fn doubt(&self) -> JumpLimits {
        JumpLimits { jump_max: self.jump_max, send_skew_max_ns: self.send_skew_max_ns }
    }
}
