//! Sends the datagrams of one served ring: each new record once to the group, and to every mirror that sent PUNCH.
//!
//! It is a part of a [`super::sender::Sender`]. A producer that sends its own datagrams takes it out
//! ([`super::sender::Sender::detach_live`]), and then gets the updates.

use core::net::SocketAddr;

use super::auth::{Sealer, TagKey};
use super::{Datagrams, Destination, ReadOutcome, SendOutcome, SourceRing, head_of};
use crate::units::NANOS_PER_SECOND;
use crate::wire::mirror::{DATAGRAM_BYTES_MAX, DATAGRAM_BYTES_MIN, HEADER_BYTES, Header, TRAILER_BYTES, kind};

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

/// Frames that are being sent.
#[derive(Default)]
struct Burst {
    /// The frames, one after the other.
    bytes: Vec<u8>,
    /// Where each ends.
    ends: Vec<usize>,
    /// The current destination.
    target: usize,
    /// The bytes for that destination, sealed and copied, and where each frame ends. Empty if it gets `bytes`
    /// unchanged.
    sealed: Vec<u8>,
    sealed_ends: Vec<usize>,
    prepared: bool,
    /// Datagrams that it has already.
    handed: usize,
}

impl Burst {
    fn is_done(&self) -> bool {
        self.ends.is_empty()
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        (self.target, self.handed, self.prepared) = (0, 0, false);
    }

    fn next_target(&mut self) {
        (self.handed, self.prepared) = (0, false);
        self.target += 1;
    }
}

/// Makes and sends datagrams.
pub struct LiveSender {
    settings: LiveSettings,
    targets: Vec<Target>,
    members: Vec<Member>,
    /// Bytes of a frame, trailer not included.
    frame_bytes: usize,
    /// Longest frame of a single record that the path has not refused.
    single_bytes: usize,
    /// The next sequence to send.
    cursor: u64,
    burst: Burst,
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
            single_bytes: DATAGRAM_BYTES_MAX - TRAILER_BYTES,
            cursor: head + 1,
            burst: Burst::default(),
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
        let mut handed = self.hand_over(out, max);
        if !self.burst.is_done() {
            return handed;
        }
        if !self.has_listeners() {
            return handed;
        }
        // The group gets the rest of a burst in the form that it began with.
        self.seal_group();
        while handed < max && self.build(ring, now, max - handed) {
            handed += self.hand_over(out, max - handed);
            self.sent_ns = now;
            self.idle_heartbeats = 0;
            if !self.burst.is_done() {
                return handed;
            }
        }
        if handed == 0 && now - self.sent_ns >= self.heartbeat_ns() && self.waiting_ns.is_none() {
            // The last sequence that was sent, not the ring's head. A newer record would be announced before its
            // datagram, and every mirror would ask for it.
            let beat = Header::bare(kind::HEARTBEAT, self.settings.session, self.cursor - 1);
            self.burst.bytes.extend_from_slice(&beat.encode());
            self.burst.ends.push(HEADER_BYTES);
            self.counters.heartbeats += 1;
            self.idle_heartbeats = self.idle_heartbeats.saturating_add(1);
            handed += self.hand_over(out, max);
            self.sent_ns = now;
        }
        handed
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
                if at < self.burst.target {
                    self.burst.target -= 1;
                } else if at == self.burst.target {
                    (self.burst.handed, self.burst.prepared) = (0, false);
                }
                self.targets.remove(at);
            }
            (None, None) => self.members.retain(|member| member.id != update.id),
        }
        if self.burst.is_done() || self.burst.target > 0 {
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
        if !self.has_listeners() || !self.burst.is_done() {
            return None;
        }
        match (self.waiting_ns, self.settings.linger) {
            (Some(since), Linger::Fixed(us)) => Some(since + i64::from(us) * 1000),
            _ => Some(self.sent_ns + self.heartbeat_ns()),
        }
    }

    /// Whether datagrams wait for the socket: poll when it is writable.
    pub fn is_blocked(&self) -> bool {
        !self.burst.is_done()
    }

    /// The last sequence that was sent, or would have been with a destination.
    pub fn last_sent(&self) -> u64 {
        self.cursor - 1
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
        let sealed = self.targets.iter().any(Target::has_trailer);
        let bytes = self.settings.datagram_bytes.clamp(DATAGRAM_BYTES_MIN, DATAGRAM_BYTES_MAX);
        let bytes = if sealed { bytes.saturating_sub(TRAILER_BYTES).max(DATAGRAM_BYTES_MIN) } else { bytes };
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
        let copies = usize::from(self.settings.copies.max(1));
        let frames_max = (max / copies).clamp(1, SEGMENTS_MAX);
        let bytes_max = DATAGRAM_BYTES_MAX - frames_max * TRAILER_BYTES;
        let records_max = self.records_per_frame(ring);
        let mut jumps = 0;
        let burst = &mut self.burst;
        let mut first = self.cursor;
        let mut start = 0;
        let mut count = 0u16;
        loop {
            if count == 0 {
                first = self.cursor;
                start = burst.bytes.len();
                burst.bytes.extend_from_slice(&[0; HEADER_BYTES]);
            }
            let before = burst.bytes.len();
            match ring.read(self.cursor, &mut burst.bytes) {
                ReadOutcome::Record => {}
                ReadOutcome::NotYet => break,
                ReadOutcome::Lapped { oldest: to } | ReadOutcome::Absent { next: to } => {
                    // Mirrors see the jump and ask; TCP reports the lost records.
                    close_frame(burst, start, count, first, self.settings.session);
                    count = 0;
                    self.cursor = to.max(self.cursor + 1);
                    jumps += 1;
                    if !burst.ends.is_empty() || jumps >= JUMPS_MAX {
                        break;
                    }
                    continue;
                }
            }
            if count > 0 && burst.bytes.len() - start > self.frame_bytes {
                // It does not fit: it becomes the first record of the next frame, if there may be one.
                let record_bytes = burst.bytes.len() - before;
                let room = burst.ends.len() + 1 < frames_max
                    && burst.bytes.len() + HEADER_BYTES <= bytes_max
                    && HEADER_BYTES + record_bytes <= self.frame_bytes;
                if !room {
                    burst.bytes.truncate(before);
                    break;
                }
                seal_header(burst, start, before, count, first, self.settings.session);
                burst.bytes.extend_from_slice(&[0; HEADER_BYTES]);
                burst.bytes.copy_within(before..before + record_bytes, before + HEADER_BYTES);
                (start, first, count) = (before, self.cursor, 0);
            } else if count == 0 && burst.bytes.len() - start > self.single_bytes {
                // Longer than any datagram.
                burst.bytes.truncate(start);
                self.counters.oversized_records += 1;
                self.cursor += 1;
                jumps += 1;
                if jumps >= JUMPS_MAX {
                    break;
                }
                continue;
            }
            count += 1;
            self.cursor += 1;
            self.counters.records += 1;
            let full = count == records_max || burst.bytes.len() - start >= self.frame_bytes;
            if full {
                close_frame(burst, start, count, first, self.settings.session);
                count = 0;
                if burst.ends.len() >= frames_max || burst.bytes.len() + self.frame_bytes > bytes_max {
                    break;
                }
            }
        }
        if burst.ends.last() != Some(&burst.bytes.len()) {
            close_frame(burst, start, count, first, self.settings.session);
        }
        self.waiting_ns = None;
        !burst.is_done()
    }

    /// Sends at most `max` datagrams of the burst, destination by destination. Stops when the socket is full.
    fn hand_over(&mut self, out: &mut impl Datagrams, max: usize) -> usize {
        let mut total = 0;
        while !self.burst.is_done() && total < max {
            let Some(target) = self.targets.get_mut(self.burst.target) else {
                self.burst.clear();
                break;
            };
            let Some(to) = target.to else {
                self.burst.next_target();
                continue;
            };
            let copies = usize::from(self.settings.copies.max(1));
            let plain = !target.has_trailer() && copies == 1;
            if !plain && !self.burst.prepared {
                let sealer = target.sealer.as_mut().filter(|_| target.sealed);
                prepare(&mut self.burst, sealer, copies);
            }
            let Burst { bytes, ends, sealed, sealed_ends, handed, .. } = &mut self.burst;
            let (bytes, ends) = if plain { (&*bytes, &*ends) } else { (&*sealed, &*sealed_ends) };
            let group = next_group(bytes, ends, *handed, max - total);
            let outcome = out.send(to, group.bytes, group.segment_bytes);
            if outcome == SendOutcome::WouldBlock {
                return total;
            }
            self.counters.sends += 1;
            let taken = match outcome {
                SendOutcome::SentPart(taken) => taken.min(group.datagrams),
                _ => group.datagrams,
            };
            self.counters.datagrams += taken as u64;
            total += taken;
            *handed += taken;
            if taken < group.datagrams {
                return total;
            }
            let done = *handed == ends.len();
            let (datagrams, datagram_bytes) = (group.datagrams as u64, group.datagram_bytes);
            match outcome {
                SendOutcome::TooLong => self.too_long(datagram_bytes, datagrams),
                SendOutcome::Failed => self.counters.failed += datagrams,
                SendOutcome::Sent | SendOutcome::SentPart(_) | SendOutcome::WouldBlock => {}
            }
            if done {
                self.burst.next_target();
                if self.burst.target >= self.targets.len() {
                    self.burst.clear();
                }
            }
        }
        total
    }

    /// The path refuses datagrams of this length: later ones are shorter.
    fn too_long(&mut self, datagram_bytes: usize, datagrams: u64) {
        self.counters.failed += datagrams;
        self.single_bytes = self.single_bytes.min(datagram_bytes.saturating_sub(1 + TRAILER_BYTES));
        self.size_frames();
    }
}

/// Ends the frame that begins at `start`; removes an empty one.
fn close_frame(burst: &mut Burst, start: usize, count: u16, first: u64, session: u8) {
    if count == 0 {
        burst.bytes.truncate(start);
        return;
    }
    let end = burst.bytes.len();
    seal_header(burst, start, end, count, first, session);
}

fn seal_header(burst: &mut Burst, start: usize, end: usize, count: u16, first: u64, session: u8) {
    let bytes = (end - start - HEADER_BYTES) as u32;
    let header = Header { kind: kind::DATA, flags: session, count, bytes, sequence: first };
    burst.bytes[start..start + HEADER_BYTES].copy_from_slice(&header.encode());
    burst.ends.push(end);
}

/// Makes the bytes for one destination: each frame with its trailer and its copies, one after the other. So a mirror
/// has the copy before the next frame shows that the first is missing.
fn prepare(burst: &mut Burst, mut sealer: Option<&mut Sealer>, copies: usize) {
    burst.sealed.clear();
    burst.sealed_ends.clear();
    let mut start = 0;
    for &end in &burst.ends {
        let at = burst.sealed.len();
        burst.sealed.extend_from_slice(&burst.bytes[start..end]);
        if let Some(sealer) = sealer.as_deref_mut() {
            sealer.seal(&mut burst.sealed, at);
        }
        let once = burst.sealed.len();
        burst.sealed_ends.push(once);
        for _ in 1..copies {
            burst.sealed.extend_from_within(at..once);
            burst.sealed_ends.push(burst.sealed.len());
        }
        start = end;
    }
    burst.prepared = true;
}

struct GsoBatch<'a> {
    bytes: &'a [u8],
    datagrams: usize,
    datagram_bytes: usize,
    segment_bytes: Option<u16>,
}

/// Datagrams from number `from` on that one send can carry, at most `max`: of equal length, except a shorter last one.
fn next_group<'a>(bytes: &'a [u8], ends: &[usize], from: usize, max: usize) -> GsoBatch<'a> {
    let start = if from == 0 { 0 } else { ends[from - 1] };
    let segment = ends[from] - start;
    let mut to = from + 1;
    let mut end = ends[from];
    while to < ends.len() && to - from < SEGMENTS_MAX.min(max) {
        let length = ends[to] - end;
        if length > segment || ends[to] - start > DATAGRAM_BYTES_MAX {
            break;
        }
        end = ends[to];
        to += 1;
        if length < segment {
            break;
        }
    }
    let datagrams = to - from;
    let segment_bytes = if datagrams > 1 { u16::try_from(segment).ok() } else { None };
    GsoBatch { bytes: &bytes[start..end], datagrams, datagram_bytes: segment, segment_bytes }
}
