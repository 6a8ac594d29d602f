//! All connections of a server, and which of them is polled when.
//!
//! Never does: wait, read links, or know the source.

use std::collections::VecDeque;
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use handshakes::Handshakes;
use peer::{ArchiveRead, Peer, Stage};
use sluice_base::sys::io_uring::CoreRing;
use sluice_base::sys::io_uring::send_batch::Batch;
use sluice_base::sys::io_uring::tcp::{ACCEPT, CANCEL, KIND, Listener, RECEIVE, SEND, insert};
use sluice_base::sys::net::tcp;
use sluice_base::units::NANOS_PER_MILLI;
use sluice_runtime::metrics::health::slow_clients::{ClientEnd, SlowClients, SlowClientsView};
use sluice_runtime::metrics::refusal_log::RefusalLog;
use stalled::Stalled;
use waiting::WaitIndex;

use super::subscriber::{Connection, Server, TimeLimits};
use crate::archive::{LostLedger, StoredFrames};
use crate::buffer::{LedgerBuffer, StoredLedger};
use crate::counters::FanoutCounters;
use crate::server::limits::{ConnectionLimits, LimitReached, ServerPolicy};

mod handshakes;
mod link_rate;
mod peer;
pub(crate) mod secure;
mod send;
mod stalled;
mod stored;
mod times;
mod waiting;

pub(crate) use secure::TlsServer;

pub use crate::server::limits::{SubscriberLimits, TokenCheck};

/// Bytes for late subscribers in one turn while a ledger is open: about 0.2 ms of copying. The next chunk comes after 0.13 ms or more.
const REPLAY_TURN_BYTES: usize = 1 << 20;
/// The same while no ledger is open.
const REPLAY_TURN_BYTES_BETWEEN: usize = 8 << 20;
/// Buffer for a request: it is under 1 KiB.
const REQUEST_BYTES: usize = 1 << 10;
/// Buffer for a subscriber's frames: it sends only its close.
const SUBSCRIBER_BYTES: usize = 160;
/// How long the client may take to close its half after the server's: it has the answer after a round trip.
const LINGER_NS: i64 = 1_000 * NANOS_PER_MILLI;

/// The archive's first tag.
pub(crate) const ARCHIVE: u64 = 16 << 40;

/// Settings of all connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionSettings {
    /// Limits on connections and subscribers.
    pub gate: SubscriberLimits,
    /// How long a connection waits for the other side.
    pub time: TimeLimits,
    /// An idle connection is closed if the client answers no probe for this long.
    pub dead_after: Duration,
}

/// The data that all functions here need.
pub(crate) struct Context<'a> {
    pub(crate) ring: &'a mut CoreRing,
    /// The `user_data` of this worker's tag 0.
    pub(crate) base: u64,
    pub(crate) ledgers: &'a mut LedgerBuffer,
    pub(crate) run: &'a str,
    pub(crate) now: i64,
}

pub(crate) struct Connections {
    settings: ConnectionSettings,
    limits: ConnectionLimits,
    tokens: Option<TokenCheck>,
    tls: Option<TlsServer>,
    listener: Listener,
    peers: Vec<Option<Peer>>,
    free: Vec<u32>,
    /// Which ledger each connection waits for.
    waiting: WaitIndex,
    /// TLS handshakes that wait for their turn.
    handshakes: Handshakes,
    /// Connections to poll, each once.
    ready: VecDeque<u32>,
    /// Those of them that are behind; they are polled last.
    behind: VecDeque<u32>,
    /// Connections that need frames from the archive.
    wanted: VecDeque<u32>,
    /// The ring takes and returns them in boxes.
    #[allow(clippy::vec_box)]
    spare: Vec<Box<Batch>>,
    /// Spare buffers for encrypted bytes.
    ciphers: Vec<Arc<Vec<u8>>>,
    /// Decrypted bytes.
    plain: Vec<u8>,
    sending: usize,
    sending_live: usize,
    sending_bytes: usize,
    check_at: i64,
    check_from: usize,
    next_id: u64,
    /// How many ledgers each subscriber is behind, while they are sorted.
    lags: Vec<u64>,
    slow: SlowClients,
    stalled: Stalled,
    refusals: RefusalLog,
    pub(crate) counters: FanoutCounters,
}

impl Connections {
    /// `seed` is a random number: ids of subscriptions with several flows begin there.
    pub(crate) fn new(
        settings: ConnectionSettings,
        tokens: Option<TokenCheck>,
        tls: Option<TlsServer>,
        listener: OwnedFd,
        seed: u64,
        slow: SlowClientsView,
    ) -> Connections {
        Connections {
            settings,
            limits: ConnectionLimits::new(settings.gate),
            tokens,
            tls,
            listener: Listener { socket: Some(listener), accepting: false },
            refusals: RefusalLog::default(),
            peers: Vec::new(),
            free: Vec::new(),
            waiting: WaitIndex::default(),
            handshakes: Handshakes::default(),
            ready: VecDeque::new(),
            behind: VecDeque::new(),
            wanted: VecDeque::new(),
            spare: Vec::new(),
            ciphers: Vec::new(),
            plain: Vec::new(),
            sending: 0,
            sending_live: 0,
            sending_bytes: 0,
            check_at: 0,
            check_from: 0,
            next_id: seed,
            lags: Vec::new(),
            slow: SlowClients::new(slow),
            stalled: Stalled::default(),
            counters: FanoutCounters::default(),
        }
    }

    /// Subscribers; one with several flows counts once.
    pub(crate) fn subscribers(&self) -> usize {
        self.limits.subscribers()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.limits.connections() == 0
    }

    /// Whether a live message is being sent.
    pub(crate) fn is_sending_live(&self) -> bool {
        self.sending_live > 0
    }

    /// Stops listening, and closes connections without a request.
    pub(crate) fn stop_accepting(&mut self, cx: &mut Context<'_>) {
        self.listener.close(cx.ring, cx.base);
        for at in 0..self.peers.len() {
            if self.peers[at].as_ref().is_some_and(|peer| peer.machine.is_waiting_for_request()) {
                self.cut(at);
            }
        }
    }

    /// Handles a completion of a connection's request.
    pub(crate) fn complete(&mut self, cx: &mut Context<'_>, tag: u64, result: i32) {
        let at = (tag & !KIND) as usize;
        match tag & KIND {
            ACCEPT => self.accepted(cx, result),
            RECEIVE => self.received(cx, at, result),
            SEND => self.sent(cx, at, result),
            CANCEL => {}
            other => unreachable!("no request is made with tag {other:#x}"),
        }
    }

    // Without TLS no session can exist.
    #[cfg_attr(not(feature = "ledger-tls"), allow(unreachable_code, unused_mut))]
    fn accepted(&mut self, cx: &mut Context<'_>, result: i32) {
        self.counters.accepts_failed += u64::from(result < 0 && self.listener.socket.is_some());
        let Some((socket, peer)) = self.listener.accepted(cx.ring) else { return };
        match self.limits.connect(peer.ip()) {
            Ok(()) => {}
            Err(LimitReached::All) => {
                self.counters.refused_connections += 1;
                return;
            }
            Err(LimitReached::Address) => {
                self.counters.refused_address_connections += 1;
                return;
            }
        }
        let _ = tcp::tune_patiently(socket.as_fd(), self.settings.dead_after);
        self.counters.accepted += 1;
        let machine = Connection::new(cx.now, self.settings.time);
        let mut peer = Peer::new(machine, socket, peer);
        if let Some(tls) = &mut self.tls {
            match tls.session() {
                Ok(session) => peer.tls = Some(Box::new(session)),
                Err(_) => {
                    self.counters.refused_tls += 1;
                    return self.limits.disconnect(peer.address, None);
                }
            }
        }
        let at = insert(&mut self.peers, &mut self.free, peer);
        self.waiting.set(at, None);
        self.receive(cx, at, Vec::new());
    }

    fn receive(&mut self, cx: &mut Context<'_>, at: usize, mut bytes: Vec<u8>) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        let most = if peer.machine.is_subscriber() { SUBSCRIBER_BYTES } else { REQUEST_BYTES };
        bytes.clear();
        if bytes.capacity() > most {
            bytes = Vec::new();
        }
        bytes.reserve_exact(most);
        if peer.socket.receive(cx.ring, bytes, most, cx.base | at as u64).is_err() {
            self.cut(at);
        }
    }

    fn received(&mut self, cx: &mut Context<'_>, at: usize, result: i32) {
        let Some(peer) = self.peers.get_mut(at).and_then(Option::as_mut) else { return };
        let Some(bytes) = peer.socket.received(cx.ring).filter(|_| result > 0) else { return self.hung_up(at, result) };
        if peer.stage == Stage::Open && peer.tls.as_ref().is_some_and(|session| session.is_handshaking()) {
            // Until then it receives no more bytes.
            peer.socket.receiving = true;
            return self.handshakes.put_aside(at as u32, bytes);
        }
        self.take_in(cx, at, bytes);
    }

    /// Makes as many steps of handshakes as a turn may take.
    fn shake_hands(&mut self, cx: &mut Context<'_>) {
        for _ in 0..self.handshakes.allowed(cx.ledgers.open_sequence().is_some(), cx.now) {
            let Some((at, bytes)) = self.handshakes.take() else { return };
            if let Some(peer) = self.peers[at as usize].as_mut() {
                peer.socket.receiving = false;
                self.take_in(cx, at as usize, bytes);
            }
        }
    }

    /// Handles received bytes.
    fn take_in(&mut self, cx: &mut Context<'_>, at: usize, bytes: Vec<u8>) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        match peer.stage {
            Stage::Closing => return self.forget_if_idle(at),
            // Bytes after the end are ignored.
            Stage::Lingering(_) => {}
            Stage::Open => {
                let mut bytes = &bytes[..];
                let mut said_all = false;
                if let Some(session) = &mut peer.tls {
                    self.plain.clear();
                    if session.on_bytes(bytes).is_err() {
                        self.counters.refused_tls += u64::from(session.is_handshaking());
                        // The client still gets the alert.
                        peer.ended = true;
                    }
                    session.read_plain(&mut self.plain);
                    (bytes, said_all) = (&self.plain, session.peer_closed());
                }
                let server = Server { run: cx.run, subscribers: self.limits.subscribers() };
                let mut policy = ServerPolicy {
                    limits: &mut self.limits,
                    tokens: self.tokens.as_mut(),
                    address: peer.address,
                    fresh_id: self.next_id,
                    counted: &mut peer.counted,
                };
                let asked = peer.machine.is_waiting_for_request();
                peer.machine.on_bytes(bytes, cx.ledgers, server, &mut policy, cx.now);
                // The flows of a subscriber stop together.
                if asked && peer.counted.is_some_and(|counted| counted.first) {
                    self.slow.joined(at, (peer.address, peer.port).into());
                }
                if asked && let Some(status) = peer.machine.answered() {
                    // Limits and tokens count their refusals themselves.
                    self.counters.refused_request += u64::from(status >= 400 && !matches!(status, 401 | 429 | 503));
                    if status == 401 {
                        self.refusals.note("token", peer.address, cx.now);
                    }
                    // An odd step uses every number before it repeats one.
                    self.next_id = self.next_id.wrapping_add(0x9E37_79B9_7F4A_7C15);
                }
                self.make_ready(at);
                if said_all {
                    return self.hung_up(at, 0);
                }
            }
        }
        self.receive(cx, at, bytes);
    }

    /// The client closed its half, or the connection broke.
    fn hung_up(&mut self, at: usize, result: i32) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        peer.eof = true;
        // A client may close its half after the request. It still gets the answer.
        if peer.stage == Stage::Open && result == 0 && peer.machine.is_replying() {
            return self.make_ready(at);
        }
        self.cut(at);
    }

    fn make_ready(&mut self, at: usize) {
        if let Some(peer) = self.peers[at].as_mut()
            && !std::mem::replace(&mut peer.queued, true)
        {
            self.ready.push_back(at as u32);
        }
    }

    /// Polls all connections that are ready and, after a change of the buffer (`published`), those that wait for it. Limits the
    /// bytes for late subscribers. Returns the number of sends.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, published: bool) -> usize {
        let mut sends = 0;
        self.shake_hands(cx);
        if published {
            let (reached, mut from) = (self.waiting.reached(cx.ledgers), 0);
            while let Some(at) = self.waiting.next(from, reached) {
                from = at + 1;
                if self.peers[at].as_ref().is_some_and(|peer| !peer.socket.sending) {
                    sends += usize::from(self.fill(cx, at) > 0);
                }
            }
        }
        while let Some(at) = self.ready.pop_front() {
            let Some(peer) = self.peers[at as usize].as_mut() else { continue };
            peer.queued = false;
            if peer.machine.is_subscriber() && !peer.machine.is_live(cx.ledgers) {
                peer.queued = true;
                self.behind.push_back(at);
            } else {
                sends += usize::from(self.fill(cx, at as usize) > 0);
            }
        }
        let open = cx.ledgers.open_sequence().is_some();
        let mut left = if open { REPLAY_TURN_BYTES } else { REPLAY_TURN_BYTES_BETWEEN };
        while left > 0
            && let Some(at) = self.behind.pop_front()
        {
            let Some(peer) = self.peers[at as usize].as_mut() else { continue };
            peer.queued = false;
            let given = self.fill(cx, at as usize);
            sends += usize::from(given > 0);
            left = left.saturating_sub(given);
        }
        // Connections without a turn are first the next time.
        std::mem::swap(&mut self.ready, &mut self.behind);
        sends
    }

    /// Whether a connection could send at once.
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty() || self.handshakes.is_due()
    }

    /// Closes a connection that has sent everything. The server closes its half first, so that the client can read all bytes.
    fn end_if_drained(&mut self, cx: &mut Context<'_>, at: usize) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        if !peer.ended || !peer.is_drained() || peer.stage != Stage::Open {
            return;
        }
        if peer.eof {
            return self.close(at);
        }
        peer.stage = Stage::Lingering(cx.now + LINGER_NS);
        tcp::shutdown(peer.socket.as_fd(), Shutdown::Write);
        self.leave(at);
    }

    /// Closes a connection at once. Unsent bytes are dropped.
    fn cut(&mut self, at: usize) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        if peer.stage == Stage::Open {
            tcp::forget_unsent(peer.socket.as_fd());
        }
        self.close(at);
    }

    /// Closes a connection. Its index is free when its requests are complete.
    fn close(&mut self, at: usize) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        if peer.stage != Stage::Closing {
            // After a close frame of either end, it is no subscriber any more.
            let end = if peer.machine.is_subscriber() { ClientEnd::Vanished } else { ClientEnd::Orderly };
            peer.stage = Stage::Closing;
            peer.machine.on_closed();
            peer.socket.cut();
            self.slow.ended(at, end);
        }
        peer.stash.clear();
        let rest = peer.rest.take();
        if peer.reading != ArchiveRead::Started {
            peer.reading = ArchiveRead::No;
        }
        if let Some(rest) = rest {
            self.keep(rest);
        }
        self.forget_if_idle(at);
    }

    /// The connection no longer counts as a subscriber, but still as a connection.
    fn leave(&mut self, at: usize) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        if let Some(counted) = peer.counted.take() {
            self.limits.leave(peer.address, counted);
        }
    }

    fn forget_if_idle(&mut self, at: usize) {
        let done = |peer: &Peer| peer.stage == Stage::Closing && peer.is_idle();
        if self.peers[at].as_ref().is_some_and(done)
            && let Some(peer) = self.peers[at].take()
        {
            self.limits.disconnect(peer.address, peer.counted);
            self.free.push(at as u32);
        }
    }

    /// The next connection that needs frames from the archive, and which frames.
    pub(crate) fn next_wanted(&mut self) -> Option<(u32, StoredLedger, u32)> {
        while let Some(at) = self.wanted.pop_front() {
            if let Some(peer) = self.peers[at as usize].as_mut()
                && let ArchiveRead::Wanted(stored, frame) = peer.reading
            {
                peer.reading = ArchiveRead::Started;
                return Some((at, stored, frame));
            }
        }
        None
    }

    /// Frames from the archive have come.
    pub(crate) fn read(
        &mut self,
        at: usize,
        read: Result<Arc<StoredFrames>, LostLedger>,
        ledgers: &LedgerBuffer,
        now: i64,
    ) {
        let Some(peer) = self.peers.get_mut(at).and_then(Option::as_mut) else { return };
        peer.reading = ArchiveRead::No;
        if peer.stage != Stage::Open {
            return self.forget_if_idle(at);
        }
        match read {
            Ok(frames) => {
                let (first, all) = (frames.first(), peer.stored_frames);
                stored::parts(frames.clone(), first, all, peer.machine.share(), &mut peer.stash);
                peer.machine.took(frames.frames(), now);
            }
            Err(_) if ledgers.is_real() => peer.machine.reach_gap(),
            Err(_) => peer.machine.lost(),
        }
        self.make_ready(at);
    }

    /// Refuses every subscriber with this reason. `None`: accepts subscribers.
    pub(crate) fn shut(&mut self, why: Option<&'static str>) {
        self.limits.shut = why;
    }

    pub(crate) fn end_all(&mut self) {
        for at in 0..self.peers.len() {
            self.cut(at);
        }
    }

    /// Updates and returns the counters.
    pub(crate) fn count(&mut self) -> &mut FanoutCounters {
        let refused = self.limits.refused;
        let counters = &mut self.counters;
        counters.subscribers = self.limits.subscribers() as u64;
        counters.connections = self.limits.connections() as u64;
        counters.sending_bytes = self.sending_bytes as u64;
        counters.refused_subscribers = refused.subscribers;
        counters.refused_address = refused.address;
        counters.refused_early = refused.early;
        counters.refused_token = refused.token;
        counters
    }
}
