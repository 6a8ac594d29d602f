//! Lanes: the usual packet goes from its bytes to its records in one pass.
//!
//! A *lane* is one side of one session, while the session has no doubt about its sides. It has all that the side's next frame must agree with.
//! While it is open, it owns the side's position. Runs, detectors and counters get their values before other code reads them.
//! So the arbiter closes the lanes of a session before any other path works on it, and all lanes at each new epoch.
//!
//! Lanes also work while a stream waits for a packet that one side has lost and a later side will bring. The leading side's packets then
//! go into the reorder window (`hole.rs`), and from there into the store (`release.rs`).
//!
//! Datagrams with several messages are taken in one piece where that is faster (`datagrams/`).

mod datagrams;
mod hole;
mod packet;
mod pass;
mod release;
mod several;
mod steps;
mod table;

use sluice_base::units::{CaptureClock, SIDES_MAX, Side};
use sluice_base::wire::framing::iextp;
use sluice_base::wire::framing::plan::data::{DataHeader, StreamBits};
use sluice_base::wire::framing::segment::{Protocol, SessionKey};
use sluice_base::wire::packet::checksum::Usual;
use sluice_base::wire::packet::lent::LentFrame;
use sluice_base::wire::template::{Template, Untagged};
use sluice_base::wire::tri::fill::loan::Loan;

use self::datagrams::Twins;
use self::packet::data_plan;
pub use self::packet::{first_segment, segment};
use self::table::{Table, Way};
use super::fingerprints::Cursor;
use super::publish::Publisher;
use super::short_path::Steady;
use super::{Arbiter, Stream};
use crate::session_runs::{PacketRange, Stretch};

/// A lane opens only below this sequence and offset. So no number in it can overflow.
const NUMBERS_END: u64 = 1 << 62;

/// What a caller knows about the sender and the destination of a frame.
#[derive(Clone, Copy, Debug, Default)]
pub struct Path {
    pub side: Side,
    /// The position of the group in the side's list.
    pub group: u16,
    /// The caller's number for it: an index of [`Pass::checksums`].
    pub place: u16,
    /// The entry of its side in [`Pass::shifts_ns`].
    pub shift_ns: i64,
}

/// One pass over some frames: what they share, and where their new messages go.
pub struct Pass<'a, 'b> {
    pub protocol: Protocol,
    pub clock: CaptureClock,
    /// The arbiter's time. The capture times of files move it.
    pub now: i64,
    /// With files: how far the capture clock of each side is ahead of the arbiter's. Records keep the time of the frame.
    pub shifts_ns: [i64; SIDES_MAX],
    /// For each place, the UDP checksums that need no other path.
    pub checksums: &'a [Usual],
    /// `None` if the messages are not stored.
    pub block: Option<Loan<'a>>,
    pub publisher: Option<&'a mut (dyn Publisher + 'b)>,
    /// The new messages so far. With files, also their latest capture time.
    pub new: u64,
    pub latest_ns: i64,
    /// The packets that were not the first of their datagram.
    pub later_packets: u64,
    /// With files: the frames that each side has given.
    pub frames_of_sides: [u64; SIDES_MAX],
}

/// What a lane knows about a frame that it has taken.
#[derive(Clone, Copy)]
pub struct Taken {
    pub messages: u16,
    pub side: Side,
    /// As in its [`Path`].
    pub place: u16,
}

impl<'a> Pass<'a, '_> {
    /// A pass over the frames of capture files.
    pub fn of_files(protocol: Protocol, now: i64, checksums: &'a [Usual], block: Option<Loan<'a>>) -> Self {
        Pass {
            protocol,
            clock: CaptureClock::Recorder,
            now,
            shifts_ns: [0; SIDES_MAX],
            checksums,
            block,
            publisher: None,
            new: 0,
            latest_ns: i64::MIN,
            later_packets: 0,
            frames_of_sides: [0; SIDES_MAX],
        }
    }

    /// The arbiter's time after a frame. `OWN_TIME`: the frame is of a file.
    #[inline(always)]
    fn time_after<const OWN_TIME: bool>(&self, capture_ns: i64) -> i64 {
        if OWN_TIME { self.now.max(capture_ns) } else { self.now }
    }

    #[inline(always)]
    fn shift_ns(&self, side: Side) -> i64 {
        self.shifts_ns[side.index() % SIDES_MAX]
    }
}

/// Where the frames of a lane belong.
#[derive(Clone, Copy)]
struct Route {
    stream: u32,
    /// As in the lane's [`Path`].
    place: u16,
    side: Side,
}

/// The fields are in the order in which a frame needs them.
#[derive(Clone, Copy)]
#[repr(C, align(64))]
struct Lane {
    template: Template,
    way: Way,
    /// The next lane with the same hash.
    chained: u32,
    route: Route,
    /// A send time may lie so far ahead of its capture time.
    ahead_ns: i64,
    /// The arbiter's time at the side's newest packet.
    heard_ns: i64,
    page: Cursor,
    stretch: Stretch,
    /// As its packets name it.
    session: SessionKey,
    /// The position of that session in the arbiter.
    at: u32,
    /// Its times show the runs of the session.
    is_timed: bool,
    /// How the packets of a described protocol name the session.
    stream_bits: StreamBits,
}

impl Lane {
    /// Checks the counts before the session gets them, in debug builds.
    fn invariants(&self, stream: &Stream) {
        if !cfg!(debug_assertions) {
            return;
        }
        let Stretch { first, end, packets, heartbeats, new, held, .. } = self.stretch;
        let messages = end.checked_sub(first).expect("a lane never goes back");
        let data_packets = packets.checked_sub(heartbeats).expect("a heartbeat counts as a packet");
        assert!(data_packets <= messages, "each data packet has a message");
        assert!(data_packets > 0 || messages == 0, "heartbeats do not move a lane");
        assert!(new + held <= messages, "a message is new at most once");
        // A packet that fills a hole can end with copies of held messages.
        let known = if held > 0 || stream.has_output() { stream.counts.frontier.max(stream.next) } else { stream.next };
        assert!(messages == 0 || end <= known, "the stream has each message that a lane took");
    }
}

/// The lanes of an arbiter.
pub(super) struct Lanes {
    table: Table,
    twins: Box<Twins>,
    /// The sessions that have had an open lane in this epoch, and for each session whether it is among them.
    used: Vec<usize>,
    is_used: Vec<bool>,
    /// The session whose hole a lane has filled, until its stream has passed on all that follows.
    filled: Option<usize>,
    /// The packets of the current datagram, if its protocol can have several.
    packets: Vec<DataHeader>,
}

impl Arbiter {
    /// Opens the lane that a frame continues. `None` if the frame needs the general path.
    #[doc(hidden)]
    #[inline(never)]
    pub fn open_lane(&mut self, frame: &LentFrame<'_>, protocol: Protocol, path: Path) -> Option<()> {
        let (untagged, side) = (Untagged::of(frame.bytes)?, path.side);
        let segment = first_segment(protocol, untagged.payload())?;
        let at =
            self.index.find(&segment.session.in_group(path.group)).filter(|_| side.index() < self.settings.sides)?;
        self.count_lanes(at);
        let (limits, runs) = (self.limits(at, side)?, &self.sessions[at].session.runs);
        let claim = PacketRange::of(&segment, frame.capture_ns.wrapping_sub(path.shift_ns))?;
        let stream = &mut self.streams[limits.stream as usize];
        let is_in_order = runs.is_next(side, &claim, limits.ahead_ns)
            && claim.first >= limits.passed_from
            && runs.as_slice().last()?.end == stream.counts.frontier;
        // A side that has passed the hole without the missing messages is in a lane only if it leads.
        let is_outside_hole = claim.first <= stream.next || claim.first == stream.counts.frontier;
        let may_wait = is_outside_hole && stream.expects_next_from(self.sessions[at].live) && !stream.has_output();
        // The store derives an IEX-TP header only if its reserved byte is 0.
        let is_derived = protocol != Protocol::IexTp || untagged.payload().starts_with(&[iextp::VERSION, 0]);
        if !(is_in_order && is_derived && (stream.counts.frontier | claim.offset_end) < NUMBERS_END) {
            return None;
        }
        if stream.waits() && !may_wait {
            return None;
        }
        stream.find_hole_end();
        let lane = Lane {
            template: Template::of(frame.bytes, protocol)?,
            way: Way::of(untagged, frame.input, protocol),
            chained: 0,
            route: Route { stream: limits.stream, place: path.place, side },
            ahead_ns: limits.ahead_ns,
            heard_ns: 0,
            page: stream.sides[side.index()].cursor,
            stretch: runs.stretch(side, &claim)?,
            session: segment.session,
            at: at as u32,
            is_timed: claim.send_ns.is_some() || claim.by_capture,
            stream_bits: data_plan(protocol).map(|plan| plan.stream_bits(untagged.payload())).unwrap_or_default(),
        };
        self.lanes.table.open(at * self.settings.sides + side.index(), lane, untagged)?;
        // So the short path checks the session again, and closes its lanes.
        self.sessions[at].steady = Steady::default();
        self.lanes.note_used(at);
        Some(())
    }

    /// Gives a session the packets that its lanes have taken. They stay open.
    pub(super) fn count_lanes(&mut self, at: usize) {
        let (live, sides) = (&mut self.sessions[at], self.settings.sides);
        for lane in self.lanes.table.open_ones(at * sides..(at + 1) * sides).filter(|lane| lane.stretch.packets > 0) {
            let (side, stream) = (lane.route.side, &mut self.streams[lane.route.stream as usize]);
            debug_assert!(self.lanes.is_used[at], "the next epoch closes each open lane");
            lane.invariants(stream);
            live.session.runs.accept_stretch(side, &lane.stretch, lane.is_timed);
            live.heard_ns[side.index()] = lane.heard_ns;
            stream.count_stretch(side, &lane.stretch);
            stream.sides[side.index()].cursor = lane.page;
            lane.stretch = lane.stretch.following();
        }
    }

    pub(super) fn count_all_lanes(&mut self) {
        (0..self.lanes.used.len()).for_each(|used| self.count_lanes(self.lanes.used[used]));
    }

    /// Gives a session back to the other paths.
    #[inline]
    pub(super) fn close_lanes(&mut self, at: usize) {
        assert!(self.lanes.filled.is_none(), "the caller of a pass releases what it has left");
        if self.lanes.is_used.get(at) == Some(&true) {
            self.count_lanes(at);
            (at * self.settings.sides..(at + 1) * self.settings.sides).for_each(|lane| self.lanes.table.close(lane));
        }
    }

    pub(super) fn close_all_lanes(&mut self) {
        while let Some(at) = self.lanes.used.pop() {
            self.close_lanes(at);
            self.lanes.is_used[at] = false;
        }
    }
}

impl Default for Lanes {
    fn default() -> Lanes {
        let packets = Vec::with_capacity(several::PACKETS_MAX);
        Lanes {
            table: Table::default(),
            twins: Box::default(),
            used: Vec::new(),
            is_used: Vec::new(),
            filled: None,
            packets,
        }
    }
}

impl Lanes {
    /// The memory that they take before the first session.
    pub const RESERVED_BYTES: usize = several::PACKETS_MAX * size_of::<DataHeader>() + size_of::<Twins>();

    fn note_used(&mut self, session: usize) {
        if self.is_used.len() <= session {
            self.is_used.resize(session + 1, false);
            self.used.reserve(self.is_used.len() - self.used.len());
        }
        if !std::mem::replace(&mut self.is_used[session], true) {
            self.used.push(session);
        }
    }
}
