//! The serve worker: one ring, the TCP connections of its mirrors, and their datagrams.
//!
//! The state machine (`mirror::sender`) decides what is sent. This worker opens the ring and the sockets, sends, and
//! lets the core sleep.

use std::net::SocketAddr;
use std::os::fd::{AsFd, RawFd};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sluice_base::sys::io_uring::tcp::{ACCEPT, CANCEL, KIND, Listener, RECEIVE, SEND, Stream, insert};
use sluice_base::sys::net::tcp;
use sluice_base::sys::net::udp::{CALL_MESSAGES, ReceiveBatch};
use sluice_base::sys::shared_memory::PathState;
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_runtime::metrics::health::slow_clients::ClientEnd;
use sluice_runtime::metrics::refusal_log::RefusalLog;
use sluice_runtime::runtime::log_once::ErrorLogLimiter;
use sluice_runtime::runtime::worker::{Turn, Worker};

use self::served_ring::ServedRing;
use super::datagrams::DatagramSockets;
use super::inline::InlineShared;
use super::metrics::{ServeMetricsWriter, ServeState};
use crate::mirror::sender::{Delivery, SendBudget, Sender, ServeSettings, SessionId, SessionStatus};
use crate::mirror::{CloseReason, SourceRing, StreamPoll};
use crate::raw::RawReader;

mod producer;
mod served_ring;
mod sockets;

/// Datagrams in one turn: as many as a mirror handles in one.
const DATAGRAMS_PER_TURN: usize = 32;
/// Buffer for received frames. A mirror sends frames of 16 to 60 bytes, and one NAK in a round trip.
const RECEIVE_BYTES: usize = 4_096;
/// First size of a send buffer: four frames of the default batch of 56-byte records. It grows to 1 MiB at most.
const SEND_BYTES: usize = 64 << 10;
/// Bytes that all streams may read from the ring in one turn, before the next datagrams: about 50 µs of copying.
const TURN_BYTES: usize = 256 << 10;
/// Bytes of one send, and of one stream in a turn. A completed send shows that the mirror reads at least 13 kB/s.
const PART_BYTES: usize = 64 << 10;
/// Most unsent bytes in the socket of a mirror that reports. The next HEAD waits behind them, and the socket would take megabytes.
/// So records wait in the ring, and in the socket only when the ring may lose them.
const UNSENT_BYTES_MAX: u32 = 32 << 10;
/// Most bytes of spare send buffers; others are freed.
const SPARE_BYTES_MAX: usize = 64 << 20;
/// How often counters and time limits are updated, and the ring is checked if nothing wakes a sleeping core.
const CHECK_NS: i64 = NANOS_PER_MILLI;
/// How often the worker checks a producer that sends its own datagrams: twice in a heartbeat's interval.
const INLINE_CHECK_NS: i64 = NANOS_PER_MILLI / 2;
/// How often the ring's file is checked: a stopped producer or a new ring must be seen within 250 ms.
const FILE_CHECK_NS: i64 = 50 * NANOS_PER_MILLI;
/// After so long without a check, the worker can have missed a whole ring. A busy host delays a check by much less.
const UNWATCHED_NS: i64 = NANOS_PER_SECOND;
/// How often the list of sessions is updated.
const SESSIONS_CHECK_NS: i64 = 200 * NANOS_PER_MILLI;
/// How long a stopping worker continues to send published records.
const DRAIN_NS: i64 = 200 * NANOS_PER_MILLI;
/// The same while a mirror has a report to send, which would reset a closed connection. The commands allow 5 s for a stop.
const DRAIN_REPORTED_NS: i64 = 4 * NANOS_PER_SECOND;
/// The same while a capture in this process loses messages. It covers a round trip between continents.
const DRAIN_HURRIED_NS: i64 = 300 * NANOS_PER_MILLI;

/// Kinds of completions. The lower bits of a tag are the connection's index.
const PUNCH: u64 = 8 << 40;
const FUTEX: u64 = 9 << 40;

pub(crate) struct ServeParts {
    pub(crate) name: String,
    pub(crate) ring: PathBuf,
    pub(crate) bind: SocketAddr,
    pub(crate) settings: ServeSettings,
    pub(crate) interface: std::net::Ipv4Addr,
    pub(crate) futex: bool,
    pub(crate) dead_after: Duration,
    pub(crate) once: bool,
    pub(crate) seed: [u8; 32],
    pub(crate) metrics: ServeMetricsWriter,
    pub(crate) address: Arc<OnceLock<SocketAddr>>,
}

struct Connection {
    id: SessionId,
    socket: Stream,
    peer: SocketAddr,
    /// Bytes of the buffer that are sent already.
    sent: usize,
    closing: bool,
    /// Whether [`UNSENT_BYTES_MAX`] is in force; `None` if the mirror does not report.
    is_limited: Option<bool>,
    is_fallback: bool,
}

pub(crate) struct ServeWorker {
    parts: ServeParts,
    sender: Sender<ServedRing>,
    attached_at: i64,
    /// Since when the ring has neither a producer nor a path.
    deleted_at: Option<i64>,
    /// The worker has paused for [`UNWATCHED_NS`] since it last found the ring at its path.
    was_unwatched: bool,
    state: ServeState,
    listener: Listener,
    datagram_sockets: DatagramSockets,
    /// The destinations that the sockets are for.
    destinations_version: u64,
    multicast_errors: ErrorLogLimiter,
    /// Of wrong keys, and of connections above a limit.
    refusals: RefusalLog,
    excess: RefusalLog,
    punches: Option<Box<ReceiveBatch>>,
    punch_polled: bool,
    punch_waits: bool,
    connections: Vec<Option<Connection>>,
    free: Vec<u32>,
    /// The place that is first in the next turn.
    first: usize,
    /// A turn sends only one frame by TCP.
    stepped: bool,
    /// The buffer for the next send.
    outgoing: Vec<u8>,
    spare: Vec<Vec<u8>>,
    spare_bytes: usize,
    futex_armed: bool,
    futex_number: u64,
    futex_known: bool,
    announced: bool,
    missing_reported: bool,
    served_one: bool,
    inline: Option<Arc<InlineShared>>,
    inline_check_at: i64,
    check_at: i64,
    file_check_at: i64,
    check_again_at: i64,
    sessions_check_at: i64,
    stopping: Option<i64>,
    is_hurried: bool,
    /// The last turn had nothing to send.
    idle: bool,
    now: i64,
}

impl ServeWorker {
    pub(crate) fn new(parts: ServeParts) -> ServeWorker {
        ServeWorker {
            sender: Sender::new(parts.settings.clone(), parts.seed),
            parts,
            state: ServeState::default(),
            listener: Listener::default(),
            datagram_sockets: DatagramSockets::default(),
            attached_at: 0,
            deleted_at: None,
            was_unwatched: false,
            destinations_version: 0,
            multicast_errors: ErrorLogLimiter::default(),
            refusals: RefusalLog::default(),
            excess: RefusalLog::default(),
            punches: None,
            punch_polled: false,
            punch_waits: false,
            connections: Vec::new(),
            free: Vec::new(),
            first: 0,
            stepped: false,
            outgoing: Vec::with_capacity(SEND_BYTES),
            spare: Vec::new(),
            spare_bytes: 0,
            futex_armed: false,
            futex_number: 0,
            futex_known: false,
            announced: false,
            missing_reported: false,
            served_one: false,
            inline: None,
            inline_check_at: 0,
            check_at: 0,
            file_check_at: 0,
            check_again_at: 0,
            sessions_check_at: 0,
            stopping: None,
            is_hurried: false,
            idle: false,
            now: 0,
        }
    }

    /// Each turn sends only one frame by TCP: the caller has its own work between turns.
    pub(crate) fn bound_turns(&mut self) {
        self.stepped = true;
    }

    pub(crate) fn state(&self) -> &ServeState {
        &self.state
    }

    pub(crate) fn sender(&self) -> &Sender<ServedRing> {
        &self.sender
    }

    /// Whether this worker sends new records to a mirror. If the producer sends the datagrams, it must not wake the worker for each one: this
    /// would take as long as the datagram.
    fn waits_for_records(&self) -> bool {
        let streams = || self.sender.sessions().any(|session| session.delivery == Some(Delivery::Stream));
        self.state.connections > 0 && self.reader().is_some() && (self.inline.is_none() || streams())
    }

    /// Checks the producer, and opens the ring or its replacement.
    fn check_file(&mut self, turn: &mut Turn<'_>) {
        let path = self.check_producer(turn.now).map(|producer| self.path_after(producer));
        match path {
            Some(PathState::Same) => return (self.deleted_at, self.was_unwatched) = (None, false),
            Some(PathState::Gone) => return self.release_deleted_ring(turn),
            Some(PathState::Replaced) | None => {}
        }
        let open = |sleeps| RawReader::open(&self.parts.ring, sleeps);
        let opened = open(self.parts.futex).or_else(|error| match self.parts.futex {
            // A ring that this process may only read is checked by time. But it can also have appeared after the first try.
            true => open(false).map(|read_only| open(true).unwrap_or(read_only)).map_err(|_| error),
            false => Err(error),
        });
        match opened {
            Ok(ring) => self.attach(turn, ring),
            Err(error) => {
                self.state.open_failures += u64::from(self.parts.ring.exists());
                if !std::mem::replace(&mut self.missing_reported, true) {
                    sluice_base::log::warn!(serve = self.parts.name, %error, "no ring to serve yet");
                }
                // The new producer may wait for the old ring's room.
                self.release_deleted_ring(turn);
            }
        }
    }

    fn end_futex_wait(&mut self, turn: &mut Turn<'_>) {
        self.withdraw();
        if std::mem::take(&mut self.futex_armed) {
            let wait = turn.user_data(FUTEX | self.futex_number);
            let _ = turn.ring.cancel_wait(wait, turn.user_data(CANCEL));
        }
        self.futex_number = (self.futex_number + 1) & 0xFFFF;
    }

    fn attach(&mut self, turn: &mut Turn<'_>, ring: RawReader) {
        ring.mark_served();
        self.end_futex_wait(turn);
        (self.attached_at, self.deleted_at) = (turn.now, None);
        sluice_base::log::info!(
            serve = self.parts.name,
            ring = %self.parts.ring.display(),
            head = ring.head(),
            incarnation = format!("{:016x}", ring.incarnation()),
            "serving"
        );
        (self.state.attached, self.missing_reported) = (true, false);
        // A producer's own sender stays with its ring. This worker sends the new ring's datagrams until that sender is
        // taken too.
        self.inline = None;
        let was_unwatched = std::mem::take(&mut self.was_unwatched);
        if self.sender.ring_mut().is_some_and(|old| old.leave_for(ring.incarnation(), was_unwatched)) {
            let what = "records can be missing before the new ring, so mirrors count one";
            sluice_base::log::warn!(serve = self.parts.name, was_paused = was_unwatched, "{what}");
        }

        self.sender.attach(ServedRing::Open(Box::new(ring)), turn.now);
        self.check_producer(turn.now);
    }

    fn accepted(&mut self, turn: &mut Turn<'_>, result: i32) {
        self.state.accepts_failed += u64::from(result < 0 && self.stopping.is_none());
        let Some((socket, peer)) = self.listener.accepted(turn.ring) else { return };
        if self.parts.once && self.served_one {
            return;
        }
        let _ = tcp::tune(socket.as_fd(), self.parts.dead_after);
        match self.sender.accept(peer, turn.now) {
            Ok(id) => {
                sluice_base::log::debug!(serve = self.parts.name, %peer, "connection");
                let connection =
                    Connection { id, socket, peer, sent: 0, closing: false, is_limited: None, is_fallback: false };
                let at = insert(&mut self.connections, &mut self.free, connection);
                self.state.connections += 1;
                self.receive(turn, at, Vec::with_capacity(RECEIVE_BYTES));
            }
            Err(refusal) => self.excess.note_because(format_args!("because {refusal}"), peer.ip(), turn.now),
        }
    }

    fn receive(&mut self, turn: &mut Turn<'_>, at: usize, mut bytes: Vec<u8>) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        bytes.clear();
        if connection.socket.receive(turn.ring, bytes, RECEIVE_BYTES, turn.user_data(at as u64)).is_err() {
            self.close(at, None);
        }
    }

    fn received(&mut self, turn: &mut Turn<'_>, at: usize, result: i32) {
        let Some(connection) = self.connections.get_mut(at).and_then(Option::as_mut) else { return };
        let bytes = connection.socket.received(turn.ring);
        let (id, closing) = (connection.id, connection.closing);
        match bytes {
            Some(bytes) if result > 0 && !closing => {
                self.sender.on_bytes(id, &bytes, turn.now);
                self.follow_session(at, turn.now);
                self.receive(turn, at, bytes);
                if self.parts.once && !self.served_one {
                    self.choose_mirror();
                }
            }
            _ => {
                self.broke(at, result);
                self.forget_if_idle(at);
            }
        }
    }

    /// Prepares a connection whose handshake has just ended, or that replaces datagrams from now on.
    fn follow_session(&mut self, at: usize, now: i64) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        let distance = self.sender.distance(connection.id, now);
        let slow = &mut self.parts.metrics.slow;
        if !slow.has_joined(at) && self.sender.sessions().any(|it| it.id == connection.id && it.delivery.is_some()) {
            slow.joined(at, connection.peer);
            connection.is_limited = distance.map(|_| false);
        }
        let is_fallback = distance.is_some_and(|distance| distance.is_fallback);
        // TCP has slowed down for the losses that the datagrams caused. It would need seconds to replace them.
        if !std::mem::replace(&mut connection.is_fallback, is_fallback) && is_fallback {
            tcp::measure_path_again(connection.socket.as_fd());
        }
    }

    /// With `--once`: the first mirror with a complete handshake is the one. Other connections are closed.
    fn choose_mirror(&mut self) {
        let Some(one) = self.sender.sessions().find(|session| session.delivery.is_some()).map(|session| session.id)
        else {
            return;
        };
        self.served_one = true;
        for at in 0..self.connections.len() {
            if self.connections[at].as_ref().is_some_and(|connection| connection.id != one) {
                self.close(at, None);
            }
        }
    }

    fn sent(&mut self, turn: &mut Turn<'_>, at: usize, result: i32) {
        let Some(connection) = self.connections.get_mut(at).and_then(Option::as_mut) else { return };
        let Some(bytes) = connection.socket.sent(turn.ring) else { return self.forget_if_idle(at) };
        let part = PART_BYTES.min(bytes.len() - connection.sent);
        let whole = usize::try_from(result) == Ok(part);
        let sent = connection.sent + part;
        if whole && sent < bytes.len() && !connection.closing {
            self.sender.on_sent(connection.id, turn.now);
            return self.send_part(turn, at, bytes, sent);
        }
        self.keep_spare(bytes);
        if !whole {
            self.broke(at, result);
        }
        self.forget_if_idle(at);
    }

    /// Sends with a plain system call, which is faster. The io_uring sends the bytes for which the socket has no room.
    fn send(&mut self, turn: &mut Turn<'_>, at: usize, bytes: Vec<u8>) {
        let Some(connection) = &self.connections[at] else { return };
        match tcp::send_now(connection.socket.as_fd(), &bytes[..bytes.len().min(PART_BYTES)]) {
            sent if sent == bytes.len() => self.keep_spare(bytes),
            sent => self.send_part(turn, at, bytes, sent),
        }
    }

    /// Sends the part of `bytes` that begins at `from`.
    fn send_part(&mut self, turn: &mut Turn<'_>, at: usize, bytes: Vec<u8>, from: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        connection.sent = from;
        let part = from..bytes.len().min(from + PART_BYTES);
        if connection.socket.send(turn.ring, bytes, part, turn.user_data(at as u64)).is_err() {
            self.close(at, None);
        }
    }

    fn keep_spare(&mut self, mut bytes: Vec<u8>) {
        bytes.clear();
        if self.spare_bytes + bytes.capacity() <= SPARE_BYTES_MAX {
            self.spare_bytes += bytes.capacity();
            self.spare.push(bytes);
        }
    }

    fn take_spare(&mut self) -> Vec<u8> {
        match self.spare.pop() {
            Some(bytes) => {
                self.spare_bytes -= bytes.capacity();
                bytes
            }
            None => Vec::with_capacity(SEND_BYTES),
        }
    }

    /// A receive or a send has failed with this result. ETIMEDOUT is the end of `TCP_USER_TIMEOUT` (tcp(7)).
    /// A mirror has no frame that announces its stop, so a stopped one has vanished too.
    fn broke(&mut self, at: usize, result: i32) {
        let end = if result == -libc::ETIMEDOUT { ClientEnd::Timeout } else { ClientEnd::Vanished };
        self.parts.metrics.slow.ended(at, end);
        self.close(at, None);
    }

    /// Closes a connection. Its index is free when its requests are complete. With a reason the state machine closes it.
    fn close(&mut self, at: usize, reason: Option<CloseReason>) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        if connection.closing {
            return;
        }
        connection.closing = true;
        let end = if reason == Some(CloseReason::WriteTimeout) { ClientEnd::Timeout } else { ClientEnd::Orderly };
        self.parts.metrics.slow.ended(at, end);
        match reason {
            Some(reason) => {
                sluice_base::log::debug!(serve = self.parts.name, peer = %connection.peer, %reason, "closed")
            }
            None => {
                sluice_base::log::debug!(serve = self.parts.name, peer = %connection.peer, "gone");
                self.sender.on_closed(connection.id);
            }
        }
        if self.sender.counters().unauthenticated > self.refusals.count() {
            self.refusals.note("key", connection.peer.ip(), self.now);
        }
        connection.socket.cut();
        self.forget_if_idle(at);
    }

    fn forget_if_idle(&mut self, at: usize) {
        let done = |c: &Connection| c.closing && c.socket.is_idle();
        if self.connections[at].as_ref().is_some_and(done) {
            self.connections[at] = None;
            self.free.push(at as u32);
            self.state.connections -= 1;
        }
    }

    /// Sends on each stream that has no send in progress, in turns, up to the turn's bytes. Returns the number of
    /// sends.
    fn poll_streams(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut sends = 0;
        let count = self.connections.len();
        let start = self.first;
        let mut left = SendBudget { bytes: TURN_BYTES, frames: if self.stepped { 1 } else { usize::MAX } };
        for at in (start..count).chain(0..start.min(count)) {
            if left.bytes == 0 || left.frames == 0 {
                // It is first in the next turn.
                self.first = at;
                break;
            }
            let Some(connection) = self.connections[at].as_mut().filter(|c| !c.closing) else { continue };
            // The limit is lifted only for a send that waits, so a connection that keeps up needs no further check.
            let may_change = connection.is_limited == Some(connection.socket.sending);
            if may_change && self.sender.is_pressed(connection.id) == connection.socket.sending {
                let is_limited = !connection.socket.sending;
                connection.is_limited = Some(is_limited);
                tcp::limit_unsent(connection.socket.as_fd(), if is_limited { UNSENT_BYTES_MAX } else { 0 });
            }
            if connection.socket.sending {
                continue;
            }
            let room = SendBudget { bytes: left.bytes.min(PART_BYTES), ..left };
            match self.sender.poll_stream(connection.id, room, &mut self.outgoing, turn.now) {
                StreamPoll::Idle => {}
                StreamPoll::Close(reason) => {
                    self.outgoing.clear();
                    self.close(at, Some(reason));
                }
                StreamPoll::Data => {
                    let next = self.take_spare();
                    let bytes = std::mem::replace(&mut self.outgoing, next);
                    left.bytes = left.bytes.saturating_sub(bytes.len());
                    left.frames = if self.stepped { 0 } else { left.frames };
                    self.send(turn, at, bytes);
                    sends += 1;
                }
            }
        }
        sends
    }

    /// Receives PUNCH datagrams. A poll reports them, so that the worker makes no call without one.
    fn take_punches(&mut self, turn: &mut Turn<'_>) -> usize {
        let (Some(socket), Some(batch)) = (&self.datagram_sockets.unicast, &mut self.punches) else { return 0 };
        if !self.punch_polled {
            let tag = turn.user_data(PUNCH);
            self.punch_polled = turn.ring.poll_once(socket.as_fd(), tag).is_ok();
        }
        if !self.punch_waits {
            return 0;
        }
        let mut taken = 0;
        while taken < DATAGRAMS_PER_TURN {
            if batch.is_empty() && !matches!(socket.receive(batch, CALL_MESSAGES), Ok(1..)) {
                self.punch_waits = false;
                break;
            }
            while let Some((from, bytes)) = batch.next_datagram() {
                self.sender.on_datagram(from, bytes, turn.now);
                taken += 1;
            }
        }
        taken
    }

    /// Updates counters and time limits.
    fn update(&mut self, turn: &mut Turn<'_>) {
        self.check_at = turn.now + CHECK_NS;
        while let Some((id, reason)) = self.sender.next_closed(turn.now) {
            let place = |c: &Option<Connection>| c.as_ref().is_some_and(|c| c.id == id && !c.closing);
            if let Some(at) = self.connections.iter().position(place) {
                self.close(at, Some(reason));
            }
        }
        self.listener.accept(turn.ring, turn.user_data(0));
        if turn.now >= self.file_check_at {
            self.was_unwatched |= turn.now - self.file_check_at >= UNWATCHED_NS;
            self.file_check_at = turn.now + FILE_CHECK_NS;
            self.check_file(turn);
            self.check_mirrors(turn.now);
            self.check_multicast();
        }
        if self.parts.once && self.served_one && self.state.connections == 0 {
            self.state.ended = true;
        }
        self.sender.watch_head(turn.now);
        if let Some(ring) = self.sender.ring() {
            (self.state.head, self.state.incarnation) = (ring.head(), ring.incarnation());
        }
        self.state.machine = *self.sender.counters();
        self.parts.metrics.write(&self.state);
        if turn.now >= self.sessions_check_at
            && let Ok(mut shown) = self.parts.metrics.sessions.try_lock()
        {
            self.sessions_check_at = turn.now + SESSIONS_CHECK_NS;
            shown.clear();
            shown.extend(self.sender.sessions().map(|session| (session, self.sender.distance(session.id, turn.now))));
        }
    }

    /// Finds the mirrors that take no data. For a mirror without reports, only its socket and its PUNCH show that.
    fn check_mirrors(&mut self, now: i64) {
        self.parts.metrics.slow.check(now, |at| {
            let connection = self.connections[at].as_ref()?;
            if let Some(distance) = self.sender.distance(connection.id, now) {
                return Some(tcp::SendProgress { acked_bytes: distance.next, has_waiting: distance.lacks_records });
            }
            match self.sender.sessions().find(|session| session.id == connection.id)? {
                SessionStatus { delivery: Some(Delivery::Unicast), datagrams_to: None, .. } => {
                    Some(tcp::SendProgress { acked_bytes: 0, has_waiting: true })
                }
                _ => tcp::send_progress(connection.socket.as_fd()).ok(),
            }
        });
    }

    fn withdraw(&mut self) {
        if std::mem::take(&mut self.announced)
            && let Some(ring) = self.reader()
        {
            ring.withdraw();
        }
    }
}

impl Worker for ServeWorker {
    fn name(&self) -> &str {
        &self.parts.name
    }

    /// It stops after the arbiters, which may publish into the ring.
    fn stage(&self) -> u8 {
        2
    }

    fn start(&mut self, turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        self.now = turn.now;
        self.open_sockets()?;
        self.futex_known = self.parts.futex && turn.ring.knows_futex_wait();
        self.update(turn);
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        self.now = turn.now;
        if self.sender.destinations_version() != self.destinations_version {
            self.follow_destinations();
        }
        let mut work = match self.inline {
            None => self.sender.poll_datagrams(turn.now, &mut self.datagram_sockets, DATAGRAMS_PER_TURN),
            Some(_) if turn.now < self.inline_check_at => 0,
            Some(_) => {
                self.inline_check_at = turn.now + INLINE_CHECK_NS;
                self.update_inline(turn.now)
            }
        };
        work += self.poll_streams(turn);
        work += self.take_punches(turn);
        // A full socket has room again within microseconds: the core must not sleep.
        work += usize::from(self.sender.is_datagram_blocked());
        if turn.now >= self.check_at {
            self.update(turn);
        }
        self.idle = work == 0;
        work
    }

    fn complete(&mut self, turn: &mut Turn<'_>, tag: u64, result: i32) {
        let at = (tag & !KIND) as usize;
        match tag & KIND {
            ACCEPT => self.accepted(turn, result),
            PUNCH => (self.punch_polled, self.punch_waits) = (false, true),
            // The wait on an earlier ring does not count.
            FUTEX => self.futex_armed &= at as u64 != self.futex_number,
            CANCEL => {}
            RECEIVE => self.received(turn, at, result),
            SEND => self.sent(turn, at, result),
            other => unreachable!("no request is made with tag {other:#x}"),
        }
    }

    /// A producer on the same CPU would wait for the end of the time slice.
    fn polls_before_sleep(&self) -> bool {
        false
    }

    /// Announces the sleeper to the producer, as every reader does, and waits on the ring's futex.
    fn before_sleep(&mut self, turn: &mut Turn<'_>) {
        if !self.futex_known || self.announced || !self.waits_for_records() {
            return;
        }
        let Some(ring) = self.sender.ring().and_then(ServedRing::reader) else { return };
        let Some(value) = ring.announce(ring.head() + 1) else { return };
        self.announced = true;
        if !self.futex_armed
            && let Some(word) = ring.futex()
        {
            let tag = turn.user_data(FUTEX | self.futex_number);
            self.futex_armed = turn.ring.futex_wait(word, value, tag).is_ok();
        }
    }

    fn after_sleep(&mut self) {
        self.withdraw();
    }

    fn deadline(&self) -> Option<i64> {
        // Without a futex the core checks the ring by time.
        let woken = !self.waits_for_records() || (self.announced && self.futex_armed);
        let by_time = if woken { self.file_check_at } else { self.check_at };
        let inline = self.inline.is_some() && self.sender.has_datagram_work();
        let inline = if inline { self.inline_check_at } else { i64::MAX };
        Some(self.sender.deadline().unwrap_or(i64::MAX).min(by_time).min(inline))
    }

    fn hurry(&mut self) {
        self.is_hurried = true;
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        self.stopping = Some(turn.now);
        self.idle = false;
        self.check_producer_at_stop(turn.now);
        self.sender.end_reports();
        self.state.head = self.sender.ring().map_or(0, ServedRing::head);
        self.listener.close(turn.ring, turn.user_data(0));
    }

    fn drained(&self) -> bool {
        let Some(since) = self.stopping else { return false };
        let sending = self.connections.iter().flatten().any(|connection| connection.socket.sending);
        let behind = self.sender.sessions().any(|session| {
            let streams = session.delivery == Some(Delivery::Stream);
            session.asks || (streams && session.next <= self.state.head && session.next > 0)
        });
        if self.sender.awaits_report(self.state.head) {
            let limit_ns = if self.is_hurried { DRAIN_HURRIED_NS } else { DRAIN_REPORTED_NS };
            return self.now - since > limit_ns;
        }
        (self.idle && !sending && !behind) || self.now - since > DRAIN_NS
    }

    fn finish(&mut self) {
        if self.sender.awaits_report(self.state.head) {
            let result = match self.is_hurried {
                true => "the capture does not wait for it, so it can miss the end of the ring",
                false => "it continues at the next start",
            };
            sluice_base::log::warn!(serve = self.parts.name, "a mirror is still behind; {result}");
        }
        self.withdraw();
        for at in 0..self.connections.len() {
            self.close(at, None);
        }
        self.state.machine = *self.sender.counters();
        self.parts.metrics.write(&self.state);
    }
}
