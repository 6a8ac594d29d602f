//! Sends the datagrams of one served ring: each new record once to the group, and to every mirror that sent PUNCH.
//!
//! It is a part of a [`super::sender::Sender`]. A producer that sends its own datagrams takes it out
//! ([`super::sender::Sender::detach_live`]), and then gets the updates.

use core::net::SocketAddr;
use core::ops::Range;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::mirror::{DATAGRAM_BYTES_MAX, DATAGRAM_BYTES_MIN, HEADER_BYTES, Header, TRAILER_BYTES, kind};

use super::auth::{Sealer, TagKey};
use super::burst::{Burst, Shape, Train};
use super::{Datagrams, Destination, ReadOutcome, SendOutcome, SourceRing, head_of};

/// A unicast destination without a PUNCH for this long is removed: three times the 5 s between two of them.
pub const PUNCH_NS_MAX: i64 = 16 * NANOS_PER_SECOND;
/// Most datagrams of one GSO send (the kernel's UDP_MAX_SEGMENTS is 64 before Linux 6.9, 128 after).
pub const SEGMENTS_MAX: usize = 64;
/// Most records that one call skips (lost, or too long for a datagram).
const JUMPS_MAX: usize = 256;

/// How long records wait to be sent together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Linger {
    /// Do not wait: the records that came during the previous send form one datagram.
    #[default]
    Auto,
    /// Until the frame is full, or until the oldest has waited this many microseconds; 0 is one frame in each poll
    /// without waiting.
    Fixed(u32),
}

/// The id of a session of one [`super::sender::Sender`]; never used twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SessionId(pub u64);

/// A change of the destinations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LiveUpdate {
    /// The session.
    pub id: SessionId,
    /// Where its datagrams go from now on; `None`: the session has ended.
    pub to: Option<LiveTarget>,
    /// The ring's head at that moment: the first destination misses nothing after it.
    pub head: u64,
}

/// A destination.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LiveTarget {
    /// A mirror in the group. The group gets datagrams while it has a member, and they have a trailer while one of the
    /// members knows it.
    Member {
        /// The mirror knows the trailer.
        trailer: bool,
    },
    /// A mirror that sent PUNCH.
    Address {
        /// Its address.
        address: SocketAddr,
        /// How its datagrams are sealed; `None` for a mirror without the extension.
        tag: Option<TagKey>,
    },
    /// No destination until its next PUNCH or join. Its session continues, and with it the counter of its trailers: no number
    /// is used twice with one key.
    Nowhere,
}

/// The trailers of the group's datagrams.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupSettings {
    /// Their trailer's key; `None`: they have none.
    pub tag: Option<TagKey>,
    /// Always add it. Otherwise it is added only while a member knows it, so that a group of ringfire's mirrors gets the same datagrams as
    /// from ringfire. These mirrors ignore bytes after a frame, so both kinds may share a group.
    pub always: bool,
}

/// The counters of a [`LiveSender`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LiveCounters {
    /// Records sent, each once, whatever the copies and destinations.
    pub records: u64,
    /// Datagrams given to the socket, with copies and for every destination.
    pub datagrams: u64,
    /// Sends that carried them (several datagrams with GSO).
    pub sends: u64,
    /// Datagrams that the socket lost.
    pub failed: u64,
    /// Records too long for a datagram: mirrors fetch them over TCP.
    pub oversized_records: u64,
    /// Heartbeats (each once).
    pub heartbeats: u64,
}

/// Settings of a [`LiveSender`].
#[derive(Clone, Debug)]
pub struct LiveSettings {
    /// The group, if there is one.
    pub multicast: Option<GroupSettings>,
    /// The session byte.
    pub session: u8,
    /// Bytes of a datagram, trailer included.
    pub datagram_bytes: usize,
    /// How often each is sent.
    pub copies: u8,
    /// Most records of one datagram.
    pub batch_records: u16,
    /// How long records wait to be sent together.
    pub linger: Linger,
    /// Idle time after which a heartbeat is sent.
    pub heartbeat_ns: i64,
}

/// Heartbeats show a lost last datagram. After so many in a row, they only show that the source runs.
const QUICK_HEARTBEATS: u32 = 100;
/// The time between the later ones: half of the shortest `silence` that a mirror can have.
const IDLE_HEARTBEAT_NS: i64 = 5_000_000;

struct Target {
    /// `None` is the group.
    id: Option<SessionId>,
    /// `None`: it gets nothing now.
    to: Option<Destination>,
    sealer: Option<Sealer>,
    /// A datagram was sealed.
    sealed: bool,
}

impl Target {
    fn has_trailer(&self) -> bool {
        self.sealed && self.sealer.is_some()
    }
}

/// A mirror of the group.
struct Member {
    id: SessionId,
    knows_trailer: bool,
    /// Otherwise it has left for a while. The group keeps its trailers, because the mirror may join before it reports that.
    listens: bool,
}

/// How far the burst is sent.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The current destination.
    target: usize,
    is_prepared: bool,
    /// Datagrams that it has already.
    handed: usize,
}

impl Progress {
    fn before(target: usize) -> Progress {
        Progress { target, ..Progress::default() }
    }
}

/// Makes and sends datagrams.
pub struct LiveSender {
    settings: LiveSettings,
    targets: Vec<Target>,
    members: Vec<Member>,
    /// Bytes of a frame, trailer not included.
    frame_bytes: usize,
    /// A destination needs trailers.
    has_trailers: bool,
    /// Longest frame of a single record that the path has not refused.
    single_bytes: usize,
    /// The next sequence to send.
    cursor: u64,
    /// Earlier records that the group gets again.
    again: Range<u64>,
    burst: Burst,
    /// The burst has such records.
    is_for_group: bool,
    progress: Progress,
    /// When the last datagram was sent.
    sent_ns: i64,
    /// Heartbeats since the last record.
    idle_heartbeats: u32,
    /// Since when the oldest unsent record has been waiting (fixed linger).
    waiting_ns: Option<i64>,
    counters: LiveCounters,
}

impl LiveSender {
    /// Sends the records after `head`.
    pub fn new(settings: LiveSettings, head: u64, now: i64) -> LiveSender {
        let mut live = LiveSender {
            targets: Vec::new(),
            members: Vec::new(),
            frame_bytes: 0,
            has_trailers: false,
            single_bytes: DATAGRAM_BYTES_MAX - TRAILER_BYTES,
            cursor: head + 1,
            again: 0..0,
            burst: Burst::default(),
            is_for_group: false,
            progress: Progress::default(),
            sent_ns: now,
            idle_heartbeats: 0,
            waiting_ns: None,
            counters: LiveCounters::default(),
            settings,
        };
        if let Some(group) = live.settings.multicast {
            let sealer = group.tag.map(Sealer::new);
            live.targets.push(Target { id: None, to: None, sealer, sealed: group.always });
        }
        live.size_frames();
        live
    }

    /// Sends at most `max` datagrams of new records in `ring`, or a heartbeat when one is due. Returns how many. With
    /// many destinations a burst takes several calls.
    pub fn poll<R: SourceRing>(&mut self, ring: &mut R, now: i64, out: &mut impl Datagrams, max: usize) -> usize {
        let mut handed = self.hand_over(out, max, 0);
        if !self.burst.is_empty() {
            return handed;
        }
        if !self.has_listeners() {
            return handed;
        }
        // The group gets the rest of a burst in the form that it began with.
        self.seal_group();
        while handed < max && self.build(ring, now, max) {
            handed += self.hand_over(out, max, handed);
            self.sent_ns = now;
            self.idle_heartbeats = 0;
            if !self.burst.is_empty() {
                return handed;
            }
        }
        if handed == 0 && now - self.sent_ns >= self.heartbeat_ns() && self.waiting_ns.is_none() {
            // The last sequence that was sent, not the ring's head. A newer record would be announced before its
            // datagram, and every mirror would ask for it.
            let beat = Header::bare(kind::HEARTBEAT, self.settings.session, self.cursor - 1);
            self.burst.set_bare(&beat, self.has_trailers);
            self.counters.heartbeats += 1;
            self.idle_heartbeats = self.idle_heartbeats.saturating_add(1);
            handed += self.hand_over(out, max, 0);
            self.sent_ns = now;
        }
        if !self.again.is_empty() && self.burst.is_empty() && handed < max {
            self.build_again(ring, max - handed);
            handed += self.hand_over(out, max, handed);
        }
        handed
    }

    /// The group gets these records once more, whenever no new ones wait.
    pub(super) fn send_again(&mut self, records: Range<u64>) {
        let first = if records.start == self.again.end { self.again.start } else { records.start };
        self.again = first..records.end.min(self.cursor);
    }

    /// Handles a change of the destinations.
    pub fn update(&mut self, update: LiveUpdate) {
        if !self.has_listeners() {
            self.cursor = self.cursor.max(update.head + 1);
        }
        let at = self.targets.iter().position(|target| target.id == Some(update.id));
        match (at, update.to) {
            (_, Some(LiveTarget::Member { trailer })) => {
                self.members.retain(|member| member.id != update.id);
                self.members.push(Member { id: update.id, knows_trailer: trailer, listens: true });
            }
            (Some(at), Some(LiveTarget::Address { address, .. })) => {
                self.targets[at].to = Some(Destination::Unicast(address));
            }
            (None, Some(LiveTarget::Address { address, tag })) => {
                let (to, sealer) = (Some(Destination::Unicast(address)), tag.map(Sealer::new));
                self.targets.push(Target { id: Some(update.id), to, sealer, sealed: true });
            }
            (Some(at), Some(LiveTarget::Nowhere)) => self.targets[at].to = None,
            (None, Some(LiveTarget::Nowhere)) => {
                self.members.iter_mut().for_each(|member| member.listens &= member.id != update.id);
            }
            (Some(at), None) => {
                // The current destination of a burst stays the current one.
                if at < self.progress.target {
                    self.progress.target -= 1;
                } else if at == self.progress.target {
                    self.progress = Progress::before(at);
                }
                self.targets.remove(at);
            }
            (None, None) => self.members.retain(|member| member.id != update.id),
        }
        if self.burst.is_empty() || self.progress.target > 0 {
            self.seal_group();
        }
        self.size_frames();
    }

    fn heartbeat_ns(&self) -> i64 {
        let quick_ns = self.settings.heartbeat_ns;
        if self.idle_heartbeats < QUICK_HEARTBEATS { quick_ns } else { quick_ns.max(IDLE_HEARTBEAT_NS) }
    }

    fn has_listeners(&self) -> bool {
        self.targets.iter().any(|target| target.to.is_some())
    }

    /// Adds trailers for the group if a member knows them, and stops its datagrams without a member.
    fn seal_group(&mut self) {
        if let (Some(group), Some(target)) = (self.settings.multicast, self.targets.first_mut()) {
            target.to = self.members.iter().any(|member| member.listens).then_some(Destination::Multicast);
            let sealed = group.always || self.members.iter().any(|member| member.knows_trailer);
            if sealed != target.sealed {
                target.sealed = sealed;
                self.size_frames();
            }
        }
    }

    /// When a heartbeat or a lingering datagram is due.
    pub fn deadline(&self) -> Option<i64> {
        if !self.has_listeners() || !self.burst.is_empty() {
            return None;
        }
        match (self.waiting_ns, self.settings.linger) {
            _ if !self.again.is_empty() => Some(self.sent_ns),
            (Some(since), Linger::Fixed(us)) => Some(since + i64::from(us) * 1000),
            _ => Some(self.sent_ns + self.heartbeat_ns()),
        }
    }

    /// Whether datagrams wait for the socket: poll when it is writable.
    pub fn is_blocked(&self) -> bool {
        !self.burst.is_empty()
    }

    /// The counters.
    pub fn counters(&self) -> &LiveCounters {
        &self.counters
    }

    /// Continues the counters of the datagram sender before.
    pub(super) fn continue_counters(&mut self, counters: LiveCounters) {
        self.counters = counters;
    }

    /// Every destination gets the same frames: they leave room for a trailer if one needs it.
    fn size_frames(&mut self) {
        self.has_trailers = self.targets.iter().any(Target::has_trailer);
        let bytes = self.settings.datagram_bytes.clamp(DATAGRAM_BYTES_MIN, DATAGRAM_BYTES_MAX);
        let bytes = if self.has_trailers { bytes.saturating_sub(TRAILER_BYTES).max(DATAGRAM_BYTES_MIN) } else { bytes };
        self.frame_bytes = bytes.min(self.single_bytes.max(DATAGRAM_BYTES_MIN));
    }

    /// Most records of one frame; if all have one size, as many as fit.
    fn records_per_frame<R: SourceRing>(&self, ring: &R) -> u16 {
        let geometry = ring.geometry();
        let batch = usize::from(self.settings.batch_records.max(1));
        let fit = match geometry.payload_bytes() {
            1.. if !geometry.has_arena() => (self.frame_bytes - HEADER_BYTES) / geometry.payload_bytes(),
            _ => batch,
        };
        fit.clamp(1, batch) as u16
    }

    /// Whether records still wait for others.
    fn lingers<R: SourceRing>(&mut self, ring: &R, now: i64) -> bool {
        let Linger::Fixed(us @ 1..) = self.settings.linger else { return false };
        let waiting = (head_of(ring) + 1).saturating_sub(self.cursor);
        if waiting == 0 {
            return false;
        }
        let fill = u64::from(self.records_per_frame(ring));
        let since = *self.waiting_ns.get_or_insert(now);
        waiting < fill && now - since < i64::from(us) * 1000
    }

    /// Builds the frames of at most `max` datagrams from new records. `false`: there is nothing to send now.
    fn build<R: SourceRing>(&mut self, ring: &mut R, now: i64, max: usize) -> bool {
        if self.lingers(ring, now) {
            return false;
        }
        let shape = self.shape(ring, max);

        for _ in 0..JUMPS_MAX {
            let first = self.cursor;
            self.burst.begin(shape, first);
            let jump = self.fill(ring, u64::MAX);
            self.burst.finish();
            self.counters.records += self.cursor - first;

            // Mirrors see the jump and ask. TCP then brings the records, or reports them as lost.
            let Some(to) = jump else { break };
            self.cursor = to.max(self.cursor + 1);
            if !self.burst.is_empty() {
                break;
            }
        }
        self.waiting_ns = None;
        !self.burst.is_empty()
    }

    /// Builds the frames of at most `max` datagrams from earlier records.
    #[cold]
    fn build_again<R: SourceRing>(&mut self, ring: &mut R, max: usize) {
        let new_cursor = core::mem::replace(&mut self.cursor, self.again.start);
        let oversized_records = self.counters.oversized_records;

        self.burst.begin(self.shape(ring, max), self.cursor);
        let jump = self.fill(ring, self.again.end);
        self.burst.finish();
        self.is_for_group = !self.burst.is_empty();
        self.again.start = jump.unwrap_or(self.cursor).max(self.again.start + 1);

        self.cursor = new_cursor;
        self.counters.oversized_records = oversized_records;
    }

    fn shape<R: SourceRing>(&self, ring: &R, max: usize) -> Shape {
        let copies = usize::from(self.settings.copies.max(1));
        Shape {
            session: self.settings.session,
            frame_bytes: self.frame_bytes,
            frame_records: self.records_per_frame(ring),
            frames: (max / copies).clamp(1, SEGMENTS_MAX),
            copies,
            has_trailers: self.has_trailers,
        }
    }

    /// Reads records below `end` into the burst. If the next one is lost or fits no datagram, returns where to continue.
    #[inline]
    fn fill<R: SourceRing>(&mut self, ring: &mut R, end: u64) -> Option<u64> {
        while self.cursor < end {
            match ring.read(self.cursor, self.burst.buffer()) {
                ReadOutcome::Record => {}
                ReadOutcome::NotYet => return None,
                ReadOutcome::Lapped { oldest: to } | ReadOutcome::Absent { next: to } => return Some(to),
            }

            let alone_bytes = self.burst.appended_frame_bytes();
            if alone_bytes > self.single_bytes {
                self.counters.oversized_records += 1;
                return Some(self.cursor + 1);
            }
            if !self.burst.take_appended() {
                return None;
            }
            self.cursor += 1;

            // It leaves as IP fragments, which no train can have.
            if alone_bytes > self.frame_bytes {
                return None;
            }
        }
        None
    }

    /// Sends the burst, destination by destination, until the socket is full. Of the `max` datagrams of this poll, `used` have left.
    fn hand_over(&mut self, out: &mut impl Datagrams, max: usize, used: usize) -> usize {
        let mut total = used;
        while !self.burst.is_empty() {
            let Some(target) = self.targets.get_mut(self.progress.target) else {
                self.burst.clear();
                self.is_for_group = false;
                self.progress = Progress::default();
                break;
            };
            let Some(to) = target.to.filter(|_| !self.is_for_group || target.id.is_none()) else {
                self.progress = Progress::before(self.progress.target + 1);
                continue;
            };
            if total >= max {
                break;
            }
            if !core::mem::replace(&mut self.progress.is_prepared, true) {
                let sealer = target.sealer.as_mut().filter(|_| target.sealed);
                self.burst.prepare(sealer, usize::from(self.settings.copies.max(1)));
            }

            let train = self.burst.train(self.progress.handed, SEGMENTS_MAX.min(max));
            let Train { datagrams, datagram_bytes, is_last, .. } = train;
            // The next poll sends it whole.
            if total + datagrams > max {
                break;
            }
            let outcome = out.send(to, train.bytes, train.segment_bytes());
            let taken = match outcome {
                SendOutcome::WouldBlock => break,
                SendOutcome::SentPart(taken) => taken.min(datagrams),
                SendOutcome::Sent | SendOutcome::TooLong | SendOutcome::Failed => datagrams,
            };
            self.counters.sends += 1;
            self.counters.datagrams += taken as u64;
            self.progress.handed += taken;
            total += taken;
            if taken < datagrams {
                break;
            }

            match outcome {
                SendOutcome::TooLong => self.too_long(datagram_bytes, datagrams as u64),
                SendOutcome::Failed => self.counters.failed += datagrams as u64,
                SendOutcome::Sent | SendOutcome::SentPart(_) | SendOutcome::WouldBlock => {}
            }
            if is_last {
                self.progress = Progress::before(self.progress.target + 1);
            }
        }
        total - used
    }

    /// The path refuses datagrams of this length: later ones are shorter.
    fn too_long(&mut self, datagram_bytes: usize, datagrams: u64) {
        self.counters.failed += datagrams;
        self.single_bytes = self.single_bytes.min(datagram_bytes.saturating_sub(1 + TRAILER_BYTES));
        self.size_frames();
    }
}
