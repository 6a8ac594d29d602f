//! The mirror worker: a TCP connection and a datagram socket to the source, and the local ring.
//!
//! The state machine (`mirror::receiver`) decides what is written. This worker connects, receives and sends. A turn
//! handles at most 32 datagrams, then at most one frame of the stream.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, RawFd};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sluice_base::sys::io_uring::tcp::{CANCEL, CONNECT, KIND, RECEIVE, SEND, Stream};
use sluice_base::sys::net::dns::Resolver;
use sluice_base::sys::net::udp::{ReceiveBatch, UdpSocket};
use sluice_base::sys::net::{tcp, udp};
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND, counted};
use sluice_runtime::runtime::log_once::ErrorLogLimiter;
use sluice_runtime::runtime::worker::{Turn, Worker};

pub(crate) use self::host::Host;
use super::datagrams::DatagramSockets;
use super::metrics::{MirrorMetricsWriter, MirrorState};
use crate::mirror::receiver::{DEAD_NS, FallbackCause, MirrorSettings, Receiver, StreamStep, Transport};
use crate::mirror::{CloseReason, StreamPoll};

mod datagram_socket;
mod host;
mod stream_bytes;

/// Bytes of one receive: several frames of the peer's default batch.
const RECEIVE_BYTES: usize = 256 << 10;
/// Longest time to connect.
const CONNECT_NS_MAX: i64 = 5 * NANOS_PER_SECOND;
/// How often counters, the ring's heartbeat and time limits are updated: well within the 250 ms in which readers must
/// notice a stall.
const CHECK_NS: i64 = 10 * NANOS_PER_MILLI;
/// Least time between two log lines about gaps.
const GAP_LOG_NS: i64 = 1_000 * NANOS_PER_MILLI;

/// A session that delivered for this long did not fail: the next one may follow at once.
const STEADY_NS: i64 = NANOS_PER_SECOND;

/// Connections in a row that may follow at once. A replaced ring needs one, and a ring with another history the next.
/// After these the worker waits.
const HURRIES_MAX: u8 = 2;

/// Longest pause while the source has no ring. The first records of its ring must not be overwritten meanwhile.
const NO_RING_PAUSE: Duration = Duration::from_millis(100);

const READABLE: u64 = 8 << 40;

pub(crate) struct MirrorParts {
    pub(crate) name: String,
    pub(crate) source: String,
    pub(crate) settings: MirrorSettings,
    pub(crate) interface: Ipv4Addr,
    pub(crate) reconnect: Duration,
    pub(crate) reconnect_max: Duration,
    pub(crate) receive_buffer: usize,
    pub(crate) once: bool,
    /// End if the local ring must not be replaced, instead of trying again.
    pub(crate) refusal_ends: bool,
    pub(crate) seed: [u8; 32],
    pub(crate) resolver: Resolver,
    pub(crate) metrics: MirrorMetricsWriter,
    /// Set when the worker ends by itself.
    pub(crate) end: Arc<OnceLock<Result<(), String>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConnectionState {
    /// Waits until then.
    Waiting(i64),
    /// Looking up the name.
    Resolving,
    /// The connection is being made, since then.
    Connecting(i64),
    /// It is there.
    Up,
    /// It has ended; its requests are not done yet.
    Closing,
    /// No further connection (`--once`, or the worker stops).
    Ended,
}

pub(crate) struct MirrorWorker {
    parts: MirrorParts,
    receiver: Receiver<Host>,
    link: ConnectionState,
    source: Option<SocketAddr>,
    /// The addresses of the source's name that this attempt has not tried, the next one last.
    untried: Vec<SocketAddr>,
    /// Why its other addresses have failed.
    refusals: Vec<String>,
    socket: Option<Stream>,
    /// The connection took too long: it is being cancelled.
    late: bool,
    /// Received bytes of the stream; those up to `handled` are done.
    stream: Vec<u8>,
    handled: usize,
    need: usize,
    /// Bytes of `stream` that are still in the socket too.
    peeked: usize,
    /// Why the stream has ended.
    stream_end: Option<String>,
    receive_spare: Vec<u8>,
    send_spare: Vec<u8>,
    transport: Option<Transport>,
    group: Option<UdpSocket>,
    datagram_sockets: DatagramSockets,
    batch: Box<ReceiveBatch>,
    /// The last call for datagrams has brought some.
    had_datagrams: bool,
    polled: bool,
    poll_number: u64,
    stale_poll: Option<u64>,
    pause: Duration,
    /// The earliest time for the next return to the shortest pause.
    pause_reset_at: i64,
    /// The last connection was ended so that the next is made at once.
    hurried: bool,
    /// How many connections were ended so in a row.
    hurries: u8,
    /// Logs each error once until the source delivers.
    errors: ErrorLogLimiter,
    was_live: bool,
    live_since: Option<i64>,
    was_silent: bool,
    was_gone: bool,
    /// Since when no datagram came; and whether that is logged.
    datagrams_late_ns: Option<i64>,
    late_logged: bool,
    /// The cause that the log has named.
    fallback_cause: Option<FallbackCause>,
    fallbacks: u64,
    own_addresses_taken: bool,
    connect_failures: u64,
    check_at: i64,
    /// The missing records that the log has named, and the earliest time for its next line.
    logged_gap_records: u64,
    gap_log_at: i64,
    stopping: bool,
}

impl MirrorWorker {
    pub(crate) fn new(parts: MirrorParts, host: Host) -> MirrorWorker {
        MirrorWorker {
            receiver: Receiver::new(parts.settings.clone(), host, parts.seed),
            pause: parts.reconnect,
            pause_reset_at: i64::MIN,
            parts,
            link: ConnectionState::Waiting(i64::MIN),
            source: None,
            untried: Vec::new(),
            refusals: Vec::new(),
            fallback_cause: None,
            fallbacks: 0,
            socket: None,
            late: false,
            stream: Vec::with_capacity(2 * RECEIVE_BYTES),
            handled: 0,
            need: 1,
            peeked: 0,
            stream_end: None,
            receive_spare: Vec::with_capacity(2 * RECEIVE_BYTES),
            send_spare: Vec::new(),
            transport: None,
            group: None,
            datagram_sockets: DatagramSockets { connected: true, ..DatagramSockets::default() },
            batch: Box::default(),
            had_datagrams: false,
            polled: false,
            poll_number: 0,
            stale_poll: None,
            hurried: false,
            hurries: 0,
            errors: ErrorLogLimiter::default(),
            was_live: false,
            live_since: None,
            was_silent: false,
            was_gone: false,
            datagrams_late_ns: None,
            late_logged: false,
            own_addresses_taken: false,
            connect_failures: 0,
            check_at: i64::MIN,
            logged_gap_records: 0,
            gap_log_at: i64::MIN,
            stopping: false,
        }
    }

    pub(crate) fn receiver(&self) -> &Receiver<Host> {
        &self.receiver
    }

    /// Makes the next step towards a connection; never waits.
    fn advance(&mut self, turn: &mut Turn<'_>) {
        match self.link {
            ConnectionState::Waiting(until) if turn.now >= until => {
                self.parts.resolver.ask();
                self.link = ConnectionState::Resolving;
            }
            ConnectionState::Resolving => match self.parts.resolver.answer() {
                None => {}
                Some(Ok(addresses)) => {
                    self.untried = addresses.into_iter().rev().collect();
                    self.refusals.clear();
                    self.connect(turn);
                }
                Some(Err(what)) => self.failed(turn.now, &what),
            },
            ConnectionState::Connecting(since) if turn.now - since > CONNECT_NS_MAX => {
                (self.link, self.late) = (ConnectionState::Connecting(turn.now), true);
                let _ = turn.ring.cancel(turn.user_data(CONNECT), turn.user_data(CANCEL));
            }
            ConnectionState::Closing if self.socket.as_ref().is_none_or(Stream::is_idle) => self.closed(turn.now),
            _ => {}
        }
    }

    /// Tries the next address of the source.
    fn connect(&mut self, turn: &mut Turn<'_>) {
        while let Some(address) = self.untried.pop() {
            match Stream::connect(turn.ring, address, turn.user_data(0)) {
                Ok(socket) => {
                    self.link = ConnectionState::Connecting(turn.now);
                    (self.socket, self.source) = (Some(socket), Some(address));
                    return;
                }
                Err(what) => self.refusals.push(what),
            }
        }
        // A name server can change the order each time, and the log would then repeat the line.
        self.refusals.sort_unstable();
        self.failed(turn.now, &self.refusals.join("; "));
    }

    /// An attempt failed: the next one follows after a pause that grows.
    fn failed(&mut self, now: i64, what: &str) {
        self.connect_failures += 1;
        if let Some(untold) = self.errors.take(what) {
            sluice_base::log::warn!(
                mirror = self.parts.name,
                source = self.parts.source,
                what,
                untold,
                "no connection to the source"
            );
        }
        (self.socket, self.hurried) = (None, false);
        if self.parts.once {
            return self.end(Err(format!("no connection to {}: {what}", self.parts.source)));
        }
        self.link = ConnectionState::Waiting(now + self.pause.as_nanos() as i64);
        self.pause = (self.pause * 2).min(self.parts.reconnect_max.max(self.parts.reconnect));
    }

    fn connected(&mut self, turn: &mut Turn<'_>, result: i32) {
        let Some(socket) = &mut self.socket else { return };
        socket.connecting = false;
        let late = std::mem::take(&mut self.late);
        let (Some(address), ConnectionState::Connecting(_)) = (self.source, self.link) else {
            return;
        };
        if result < 0 {
            let error = match late {
                true => format!("no answer in {} s", CONNECT_NS_MAX / NANOS_PER_SECOND),
                false => std::io::Error::from_raw_os_error(-result).to_string(),
            };
            self.refusals.push(format!("{address}: {error}"));
            return self.connect(turn);
        }
        // A source on this host may send from any of the host's addresses.
        let own = tcp::local_address(socket.as_fd()).is_ok_and(|local| local.ip() == address.ip());
        if own && !std::mem::replace(&mut self.own_addresses_taken, true) {
            udp::own_addresses().into_iter().for_each(|own| self.receiver.also_from(own));
        }
        let _ = tcp::tune(socket.as_fd(), Duration::from_nanos(DEAD_NS as u64));
        // The log line for users comes with the first records. A source that closes each connection would repeat it without end.
        sluice_base::log::debug!(mirror = self.parts.name, %address, "connected");
        self.link = ConnectionState::Up;
        self.stream.clear();
        (self.handled, self.need, self.stream_end) = (0, 1, None);
        self.receiver.connected(address, turn.now);
        self.receive(turn);
    }

    /// Handles at most one frame of the stream.
    fn take_frame(&mut self, turn: &mut Turn<'_>) -> usize {
        let unhandled = &self.stream[self.handled..];
        if self.link != ConnectionState::Up || unhandled.len() < self.need {
            return 0;
        }
        match self.receiver.on_bytes(unhandled, turn.now) {
            StreamStep::Frame { bytes } => {
                (self.handled, self.need) = (self.handled + bytes, 1);
                self.follow_transport(turn.now);
                1
            }
            StreamStep::Need { bytes } => {
                self.need = bytes.max(unhandled.len() + 1);
                0
            }
            StreamStep::Close(reason) => {
                self.close(turn.now, reason);
                1
            }
        }
    }

    fn send(&mut self, turn: &mut Turn<'_>) -> usize {
        let Some(socket) = &mut self.socket else { return 0 };
        if socket.sending || self.link != ConnectionState::Up || self.stream_end.is_some() {
            return 0;
        }
        let mut bytes = std::mem::take(&mut self.send_spare);
        bytes.clear();
        match self.receiver.poll_stream(&mut bytes, turn.now) {
            StreamPoll::Idle => {
                self.send_spare = bytes;
                0
            }
            StreamPoll::Close(reason) => {
                self.send_spare = bytes;
                self.close(turn.now, reason);
                1
            }
            StreamPoll::Data => {
                let length = bytes.len();
                if let Err((error, _)) = socket.send(turn.ring, bytes, 0..length, turn.user_data(0)) {
                    turn.fail(format!("io_uring send: {error}"));
                }
                // The bytes may report a new route.
                self.follow_transport(turn.now);
                1
            }
        }
    }

    fn sent(&mut self, turn: &mut Turn<'_>, result: i32) {
        let Some(bytes) = self.socket.as_mut().and_then(|socket| socket.sent(turn.ring)) else { return };
        let whole = usize::try_from(result) == Ok(bytes.len());
        self.send_spare = bytes;
        if !whole {
            self.stream_end.get_or_insert_with(|| "the connection broke".to_string());
        }
    }

    /// The state machine ends the connection.
    fn close(&mut self, now: i64, reason: CloseReason) {
        if self.receiver.waits_for_ring() {
            self.pause = self.pause.min(NO_RING_PAUSE);
            return self.lost(now, Ok("the source has no ring yet"));
        }
        // The next connection can continue where this one could not, so it follows at once.
        let steady = self.live_since.is_some_and(|since| now - since >= STEADY_NS);
        // A source that reports has really replaced its ring.
        let is_next_ring = reason == CloseReason::SourceReplaced && self.receiver.reports();
        let hurries = if steady || is_next_ring { 0 } else { self.hurries };
        let hurry = matches!(reason, CloseReason::SourceReplaced | CloseReason::OtherHistory) && hurries < HURRIES_MAX;
        let failure = self.receiver.host_mut().failure.take();
        let what = failure.map_or_else(|| reason.to_string(), |failure| format!("{reason}: {failure}"));
        self.parts.once |= self.parts.refusal_ends && std::mem::take(&mut self.receiver.host_mut().refused);
        self.lost(now, Err(&what));
        (self.hurried, self.hurries) = (hurry, if hurry { hurries + 1 } else { 0 });
    }

    /// The connection ends: `Ok` if the other side closed it, `Err` if this side did.
    fn lost(&mut self, now: i64, what: Result<&str, &str>) {
        if self.link != ConnectionState::Up {
            return;
        }
        let lag = MirrorState::of(&self.receiver.status(now), now).lag;
        let behind =
            (lag > 0 && self.receiver.reports()).then(|| format!("the copy is missing {}", counted(lag, "record")));
        let (Ok(reason) | Err(reason)) = what;
        self.log_end(reason, now);
        self.receiver.disconnected(now);
        self.close_datagrams();
        (self.live_since, self.was_live, self.hurried, self.fallback_cause) = (None, false, false, None);
        // The kernel resets a connection that is closed with unread bytes.
        self.discard_peeked();
        if let Some(socket) = &self.socket {
            socket.cut();
        }
        self.link = ConnectionState::Closing;
        if self.parts.once {
            let _ = self.parts.end.set(match (what, behind) {
                _ if self.stopping => Ok(()),
                (Ok(_), None) => Ok(()),
                (Ok(what), Some(behind)) => Err(format!("{what}, and {behind}")),
                (Err(what), _) => Err(what.to_string()),
            });
        }
    }

    /// Logs the end: as information after a stop, else once for each reason until the source delivers again.
    fn log_end(&mut self, what: &str, now: i64) {
        let next = self.receiver.status(now).next;
        if self.stopping {
            sluice_base::log::info!(mirror = self.parts.name, what, next, "connection ended");
        } else if let Some(untold) = self.errors.take(what) {
            sluice_base::log::warn!(mirror = self.parts.name, what, next, untold, "connection ended");
        }
    }

    /// All requests of the connection are complete.
    fn closed(&mut self, now: i64) {
        self.socket = None;
        if self.stopping || self.parts.once {
            self.link = ConnectionState::Ended;
        } else if self.hurried {
            self.link = ConnectionState::Waiting(now);
        } else {
            self.link = ConnectionState::Waiting(now + self.pause.as_nanos() as i64);
            self.pause = (self.pause * 2).min(self.parts.reconnect_max.max(self.parts.reconnect));
        }
    }

    fn end(&mut self, result: Result<(), String>) {
        let _ = self.parts.end.set(result);
        self.link = ConnectionState::Ended;
    }

    /// Updates counters and time limits. The ring has a heartbeat only while the source answers and its producer is running.
    fn update(&mut self, now: i64) {
        self.check_at = now + CHECK_NS;
        let status = self.receiver.status(now);
        if !status.silent
            && !status.producer_gone
            && let Some(ring) = self.receiver.ring_mut()
        {
            ring.beat();
        }
        if status.live != self.was_live {
            self.was_live = status.live;
            if status.live {
                self.live_since = Some(now);
                let untold = self.errors.clear();
                sluice_base::log::info!(
                    mirror = self.parts.name,
                    source = self.source.map_or_else(String::new, |source| source.to_string()),
                    untold,
                    transport = status.transport.map_or_else(String::new, |transport| transport.to_string()),
                    next = status.next,
                    incarnation = format!("{:016x}", status.incarnation),
                    authenticated = status.authenticated,
                    "mirroring"
                );
            }
        }
        // A session that delivers resets the pauses. But a source that ends each session at once must not fill the log.
        if status.live && self.pause != self.parts.reconnect && now >= self.pause_reset_at {
            (self.pause, self.pause_reset_at) = (self.parts.reconnect, now + STEADY_NS);
        }
        if status.silent != self.was_silent && status.live {
            self.was_silent = status.silent;
            match status.silent {
                true => sluice_base::log::warn!(mirror = self.parts.name, "the source is silent"),
                false => sluice_base::log::info!(mirror = self.parts.name, "the source answers again"),
            }
        }
        // A mirror without a connection cannot know that the producer is back.
        if status.producer_gone != self.was_gone && (status.producer_gone || status.live) {
            self.was_gone = status.producer_gone;
            match status.producer_gone {
                true => sluice_base::log::warn!(mirror = self.parts.name, "the source's producer is gone or stalls"),
                false => sluice_base::log::info!(mirror = self.parts.name, "the source's producer is there again"),
            }
        }
        let records = self.receiver.counters().gap_records - self.logged_gap_records;
        if records > 0 && now >= self.gap_log_at {
            (self.logged_gap_records, self.gap_log_at) = (self.logged_gap_records + records, now + GAP_LOG_NS);
            sluice_base::log::warn!(mirror = self.parts.name, records, "records are missing in the local ring");
        }
        self.log_fallback(&status);
        self.check_datagrams(&status, now);
        self.show(now);
    }

    fn show(&mut self, now: i64) {
        let state = MirrorState {
            connect_failures: self.connect_failures,
            lag_ns: self.receiver.copy_age_ns(now) as u64,
            fallback: self.receiver.fallback_cause().is_some(),
            fallbacks: self.fallbacks,
            ended: self.link == ConnectionState::Ended,
            ..MirrorState::of(&self.receiver.status(now), now)
        };
        self.parts.metrics.write(&state, self.receiver.counters());
    }
}

impl Worker for MirrorWorker {
    fn name(&self) -> &str {
        &self.parts.name
    }

    /// It takes input from outside, so it stops first. A serve of the same ring can then send all that it has.
    fn stage(&self) -> u8 {
        0
    }

    fn start(&mut self, turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        self.update(turn.now);
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        if self.link != ConnectionState::Up {
            self.advance(turn);
        }
        if let Some(number) = self.stale_poll.take() {
            let _ = turn.ring.cancel_wait(turn.user_data(READABLE | number), turn.user_data(CANCEL));
        }
        let mut work = self.take_datagrams(turn.now);
        let has_records = self.transport == Some(Transport::Stream);
        if has_records {
            self.peek(turn.now);
        }
        let frames = self.take_frame(turn);
        // Frames before the end are handled first: the last one may hold the reason.
        if frames == 0
            && self.link == ConnectionState::Up
            && let Some(what) = self.stream_end.take()
        {
            self.lost(turn.now, Ok(&what));
        }
        work += frames;
        work += self.receiver.poll_datagrams(turn.now, &mut self.datagram_sockets);
        work += self.send(turn);
        if !has_records {
            self.receive(turn);
        }
        if turn.now >= self.check_at {
            self.update(turn.now);
        }
        work
    }

    fn complete(&mut self, turn: &mut Turn<'_>, tag: u64, result: i32) {
        match tag & KIND {
            CONNECT => self.connected(turn, result),
            RECEIVE => self.received(turn, result),
            SEND => self.sent(turn, result),
            // The poll of an earlier socket does not count.
            READABLE => self.polled &= tag & 0xFFFF != self.poll_number,
            CANCEL => {}
            other => unreachable!("no request is made with tag {other:#x}"),
        }
    }

    /// A reader that this worker woke on the same CPU would wait for the end of the time slice: 3 ms.
    fn polls_before_sleep(&self) -> bool {
        false
    }

    /// A datagram or bytes of the stream wake the core. While it is awake, it reads the socket of the records itself.
    fn before_sleep(&mut self, turn: &mut Turn<'_>) {
        self.receive(turn);
        if self.polled {
            return;
        }
        let tag = turn.user_data(READABLE | self.poll_number);
        if let Some(socket) = self.group.as_ref().or(self.datagram_sockets.unicast.as_deref()) {
            self.polled = turn.ring.poll_once(socket.as_fd(), tag).is_ok();
        }
    }

    fn deadline(&self) -> Option<i64> {
        let link = match self.link {
            ConnectionState::Waiting(until) => until,
            _ => i64::MAX,
        };
        Some(self.receiver.deadline().unwrap_or(i64::MAX).min(link).min(self.check_at))
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        self.stopping = true;
        match self.link {
            ConnectionState::Up => self.lost(turn.now, Err("stopped")),
            ConnectionState::Connecting(_) => {
                let _ = turn.ring.cancel(turn.user_data(CONNECT), turn.user_data(CANCEL));
                self.link = ConnectionState::Closing;
            }
            ConnectionState::Closing => {}
            _ => self.link = ConnectionState::Ended,
        }
    }

    fn drained(&self) -> bool {
        self.link == ConnectionState::Ended
    }

    fn finish(&mut self) {
        let now = sluice_base::sys::clock::monotonic_ns();
        self.show(now);
    }
}
