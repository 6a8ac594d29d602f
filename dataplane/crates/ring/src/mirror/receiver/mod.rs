//! One mirror: writes the source's records into the local ring, in order.

use core::net::{IpAddr, SocketAddr};

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::mirror::reports::HELLO_REPORTS;
use sluice_base::wire::mirror::{
    HEADER_BYTES, Header, Hello, SEQUENCE_END, STREAM_FRAME_BYTES, TRAILER_BYTES, WANT_NEW, WANT_OLDEST, hello_flag,
    kind,
};
use sluice_base::wire::ring::Geometry;

pub(crate) use self::fallback::FallbackCause;
pub use self::host::{MirrorHost, OpenFailed, OpenMode, ResumePoint};
use self::session::{Phase, Session};
pub use self::settings::{MirrorSettings, Start};
pub use self::status::{MirrorStatus, ReceiverCounters, Transport};
use super::auth::Random;
use super::head_history::HeadHistory;
use super::repair::{RepairSettings, RepairState};
use super::{CloseReason, Datagrams, Destination, MirrorRing, SendOutcome, StreamPoll};

mod ends;
mod fallback;
mod group_quality;
mod handshake;
mod host;
mod records;
mod reports;
mod session;
mod settings;
mod status;

/// Datagrams that one step of a mirror handles before it reads its stream, as in ringfire. So a caller with its own work between
/// steps sees new records soon.
pub const DATAGRAMS_PER_STEP: usize = 32;
/// After this silence the mirror connects again: 25 heartbeats of a TCP stream.
pub const DEAD_NS: i64 = 5 * NANOS_PER_SECOND;

/// Interval of PUNCH until datagrams come, and again when none came for [`UNHEARD_NS`]. The same as in ringfire.
pub const PUNCH_NS: i64 = 200 * NANOS_PER_MILLI;
/// Interval of PUNCH while datagrams come, so that a NAT on the path keeps its entry. The same as in ringfire.
pub const PUNCH_KEEPALIVE_NS: i64 = 5 * NANOS_PER_SECOND;
/// After this time without a datagram the mirror sends PUNCH often again: at least 200 heartbeats.
pub const UNHEARD_NS: i64 = NANOS_PER_SECOND;
/// Longest payload of a frame other than DATA: an ACCEPT has 64 bytes, later kinds may have more.
const SMALL_BYTES_MAX: u32 = 1024;
/// Precision of the age of the copy.
const HEAD_STEP_NS: i64 = 50 * NANOS_PER_MILLI;

/// The result of [`Receiver::on_bytes`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamStep {
    /// One frame was handled: remove so many bytes from the front.
    Frame {
        /// How many.
        bytes: usize,
    },
    /// The frame is incomplete: call again with at least so many bytes.
    Need {
        /// How many in all.
        bytes: usize,
    },
    /// Close the connection.
    Close(CloseReason),
}

/// One mirror. `now` is monotonic nanoseconds everywhere.
pub struct Receiver<H: MirrorHost> {
    host: H,
    settings: MirrorSettings,
    counters: ReceiverCounters,
    random: Random,
    ring: Option<H::Ring>,
    /// The open ring's layout and incarnation.
    geometry: Geometry,
    incarnation: u64,
    first: u64,
    /// A ring was opened before: later sessions continue it.
    begun: bool,
    /// The next session asks for all records and begins a new file.
    start_over: bool,
    /// The source had no ring. So all records of its next ring are new.
    awaits_ring: bool,
    /// The heads that the source has named for the open ring.
    heads: HeadHistory,
    /// The last sequence of the open ring, once the source has reported its end.
    ring_end: Option<u64>,
    repair: RepairState,
    /// The last PUNCH.
    punch: Vec<u8>,
    session: Session,
}

impl<H: MirrorHost> Receiver<H> {
    /// A mirror without a connection. `seed` must be unguessable: its nonces come from it.
    pub fn new(settings: MirrorSettings, host: H, seed: [u8; 32]) -> Receiver<H> {
        let repair = RepairState::new(RepairSettings {
            datagrams_max: settings.held_datagrams_max,
            bytes_max: settings.held_bytes_max,
            repeat_ns: settings.nak_repeat_ns,
            trusted: false,
        });
        Receiver {
            host,
            settings,
            counters: ReceiverCounters::default(),
            random: Random::new(&seed),
            ring: None,
            geometry: Geometry::default(),
            incarnation: 0,
            first: 0,
            begun: false,
            start_over: false,
            awaits_ring: false,
            heads: HeadHistory::new(HEAD_STEP_NS),
            ring_end: None,
            repair,
            punch: Vec::with_capacity(HEADER_BYTES + TRAILER_BYTES),
            session: Session::new(Phase::Down),
        }
    }

    /// The TCP connection to `source` is open.
    pub fn connected(&mut self, source: SocketAddr, now: i64) {
        let start = match self.settings.start {
            _ if self.start_over => Start::Oldest,
            _ if self.begun => Start::Resume,
            Start::Latest if self.awaits_ring => Start::Resume,
            start => start,
        };
        let mut session = Session::new(Phase::Greeting);
        session.source = Some(source);
        session.connected_ns = now;
        if !self.start_over {
            let open = self.ring.as_ref().map(|ring| ResumePoint {
                next: ring.next(),
                incarnation: self.incarnation,
                geometry: self.geometry,
            });
            let point = open.or_else(|| self.host.resume_point());
            // A file that ends at an impossible sequence is not continued. A file without an incarnation is continued
            // only on request.
            session.resume = point.filter(|point| {
                (1..SEQUENCE_END).contains(&point.next) && (start == Start::Resume || point.incarnation != 0)
            });
        }
        let wanted = match start {
            Start::Latest => session.resume.map_or(WANT_NEW, |point| point.next),
            Start::Oldest => WANT_OLDEST,
            Start::Sequence(sequence) => sequence.max(1),
            Start::Resume => session.resume.map_or(WANT_OLDEST, |point| point.next),
        };
        let mut flags = hello_flag::UNICAST;
        if self.settings.prefer_unicast {
            flags |= hello_flag::PREFER_UNICAST;
        }
        if self.settings.extension || self.settings.key.is_some() {
            flags |= hello_flag::EXTENDED | HELLO_REPORTS;
        }
        let hello = Hello { wanted, flags }.encode();
        session.transcript.add(&hello);
        session.outbox.extend_from_slice(&hello);
        self.session = session;
        self.repair.reset(false);
        self.counters.connections += 1;
    }

    /// Bytes came on the stream, perhaps a part of a frame: the source is not silent.
    pub fn heard(&mut self, now: i64) {
        if self.session.phase == Phase::Live {
            self.session.heard_ns = Some(now);
            self.session.progress_ns = now;
        }
    }

    /// Handles at most one frame of the stream's received bytes. After [`StreamStep::Frame`] check
    /// [`Receiver::transport`]: it may need a socket.
    pub fn on_bytes(&mut self, bytes: &[u8], now: i64) -> StreamStep {
        let Ok(header) = Header::decode(bytes) else { return StreamStep::Need { bytes: HEADER_BYTES } };
        if self.session.phase == Phase::Down {
            return StreamStep::Close(CloseReason::Protocol);
        }
        if header.bytes > self.payload_bytes_max(header.kind) {
            return self.close(CloseReason::Protocol);
        }
        let Some(frame) = bytes.get(..header.frame_bytes()) else {
            return StreamStep::Need { bytes: header.frame_bytes() };
        };
        self.counters.frames += 1;
        self.session.heard_ns = Some(now);
        self.session.progress_ns = now;
        match self.on_frame(&header, frame, now) {
            Ok(()) => StreamStep::Frame { bytes: frame.len() },
            Err(reason) => self.close(reason),
        }
    }

    /// Handles several datagrams that came as one (UDP GRO). Each has `segment_bytes`, the last may have fewer. Handles
    /// at most [`DATAGRAMS_PER_STEP`]; returns the number of used bytes.
    pub fn on_datagrams(&mut self, from: SocketAddr, bytes: &[u8], segment_bytes: u16, now: i64) -> usize {
        let mut written = false;
        let mut used = 0;
        for datagram in bytes.chunks(usize::from(segment_bytes.max(1))).take(DATAGRAMS_PER_STEP) {
            written |= self.datagram(from, datagram, now);
            used += datagram.len();
        }
        self.after_datagrams(written, now);
        used
    }

    #[inline]
    fn after_datagrams(&mut self, written: bool, now: i64) {
        if written {
            self.publish();
            self.session.progress_ns = now;
        }
        self.ask(now);
    }

    /// The connection is closed. The ring stays open, and the next session continues it if possible.
    pub fn disconnected(&mut self, now: i64) {
        if let Some(last) = self.session.last {
            self.end_copy(last, now);
            self.start_over = true;
        }
        self.mark_end();

        let heard_ns = self.session.heard_ns;
        self.session = Session::new(Phase::Down);
        self.session.heard_ns = heard_ns;
        self.repair.reset(false);
    }

    /// Returns the bytes to send on the stream (HELLO, NAK, …). Call it whenever no send is in progress, after each input and at each
    /// deadline.
    pub fn poll_stream(&mut self, out: &mut Vec<u8>, now: i64) -> StreamPoll {
        match self.session.phase {
            Phase::Down => return StreamPoll::Idle,
            Phase::Live => {
                if core::mem::take(&mut self.session.settle) {
                    self.session.heard_ns = Some(now);
                    self.session.progress_ns = now;
                }
                self.ask(now);
                self.note_counter(now);
                if self.session.reports
                    && let Err(reason) = self.report(now)
                {
                    self.close(reason);
                    return StreamPoll::Close(reason);
                }
                // Datagrams alone do not show that the stream works. With a gap that no answer fills, it has failed too.
                if self.silence_ns(now) >= DEAD_NS || now - self.session.progress_ns >= DEAD_NS {
                    self.close(CloseReason::SourceSilent);
                    return StreamPoll::Close(CloseReason::SourceSilent);
                }
            }
            _ if now - self.session.connected_ns >= self.settings.handshake_ns_max => {
                self.close(CloseReason::HandshakeTimeout);
                return StreamPoll::Close(CloseReason::HandshakeTimeout);
            }
            _ => {}
        }
        if self.session.outbox.is_empty() {
            return StreamPoll::Idle;
        }
        out.append(&mut self.session.outbox);
        StreamPoll::Data
    }

    /// Sends PUNCH when it is due (unicast); returns the number of datagrams.
    pub fn poll_datagrams(&mut self, now: i64, out: &mut impl Datagrams) -> usize {
        let Some(Transport::Unicast(to)) = self.session.transport else { return 0 };
        if self.punch_due_ns().is_none_or(|due| due > now) {
            return 0;
        }
        let header = Header::bare(kind::PUNCH, self.session.session, self.session.token);
        self.punch.clear();
        self.punch.extend_from_slice(&header.encode());
        if let Some(sealer) = self.session.punch_sealer.as_mut() {
            sealer.seal(&mut self.punch, 0);
        }
        if out.send(Destination::Unicast(to), &self.punch, None) == SendOutcome::WouldBlock {
            return 0;
        }
        self.session.punched_ns = Some(now);
        self.counters.punches += 1;
        1
    }

    /// When to poll stream and datagrams even if nothing comes in.
    pub fn deadline(&self) -> Option<i64> {
        let session = &self.session;
        match session.phase {
            Phase::Down => None,
            _ if !session.outbox.is_empty() => Some(i64::MIN),
            Phase::Live => {
                let heard_ns = session.heard_ns.unwrap_or(session.connected_ns);
                let dead_ns = Some(heard_ns.min(session.progress_ns) + DEAD_NS);
                let repair_ns = self.repair.deadline().filter(|_| !self.repair.is_quiet(self.next()));
                let check_ns = session.reports.then_some(session.check_ns);
                [dead_ns, repair_ns, check_ns, self.punch_due_ns()].into_iter().flatten().min()
            }
            _ => Some(session.connected_ns + self.settings.handshake_ns_max),
        }
    }

    /// The transport of the source's records; `None` during the handshake.
    pub fn transport(&self) -> Option<Transport> {
        self.session.transport
    }

    /// The mirror's state.
    pub fn status(&self, now: i64) -> MirrorStatus {
        let live = self.session.phase == Phase::Live;
        let bound_ns = match self.session.transport {
            // A trial and a replaced ring may have no datagrams.
            _ if self.fallback_cause().is_some() || self.session.last.is_some() => self.settings.silent_stream_ns,
            Some(Transport::Multicast(_) | Transport::Unicast(_)) => self.settings.silent_datagrams_ns,
            _ => self.settings.silent_stream_ns,
        };
        let next = self.ring.as_ref().map_or(0, MirrorRing::next);
        let (held_datagrams, held_bytes) = self.repair.held();
        MirrorStatus {
            connected: self.session.phase != Phase::Down,
            live,
            transport: self.session.transport,
            next,
            first: self.first,
            source_head: self.session.source_head.max(self.heads.head()).max(next.saturating_sub(1)),
            heard_ns: self.session.heard_ns,
            producer_gone: self.session.producer_gone,
            datagram_ns: self.session.datagram_ns,
            silent: !live || (!self.session.settle && self.silence_ns(now) > bound_ns),
            incarnation: self.incarnation,
            authenticated: self.session.keys.is_some(),
            held_datagrams,
            held_bytes,
        }
    }

    /// The counters.
    pub fn counters(&self) -> &ReceiverCounters {
        &self.counters
    }

    /// Also accepts datagrams from this address.
    pub fn also_from(&mut self, address: IpAddr) {
        self.settings.datagrams_from.push(address);
    }

    /// The local ring.
    pub fn ring(&self) -> Option<&H::Ring> {
        self.ring.as_ref()
    }

    /// The local ring, for its owner (its heartbeat).
    pub fn ring_mut(&mut self) -> Option<&mut H::Ring> {
        self.ring.as_mut()
    }

    /// The interface to the file.
    pub fn host_mut(&mut self) -> &mut H {
        &mut self.host
    }

    fn close(&mut self, reason: CloseReason) -> StreamStep {
        self.session.phase = Phase::Down;
        self.session.transport = None;
        self.session.outbox.clear();
        StreamStep::Close(reason)
    }

    fn silence_ns(&self, now: i64) -> i64 {
        now - self.session.heard_ns.unwrap_or(self.session.connected_ns)
    }

    /// When the next PUNCH is due.
    fn punch_due_ns(&self) -> Option<i64> {
        let (Some(Transport::Unicast(_)), None) = (self.session.transport, self.session.last) else { return None };
        let Some(punched_ns) = self.session.punched_ns else { return Some(i64::MIN) };
        let unheard_ns = self.session.datagram_ns.map_or(i64::MIN, |heard_ns| heard_ns + UNHEARD_NS);
        Some((punched_ns + PUNCH_NS).max(unheard_ns).min(punched_ns + PUNCH_KEEPALIVE_NS))
    }

    /// Longest payload of a frame of this kind: memory is never allocated for more.
    fn payload_bytes_max(&self, kind: u8) -> u32 {
        if kind != kind::DATA || self.session.phase != Phase::Live {
            return SMALL_BYTES_MAX;
        }
        // A single record may be longer than other frames, but never longer than the ring.
        let record = self.geometry.payload_bytes() as u64 + self.geometry.arena_size;
        u32::try_from(record.max(STREAM_FRAME_BYTES as u64)).unwrap_or(u32::MAX)
    }
}
