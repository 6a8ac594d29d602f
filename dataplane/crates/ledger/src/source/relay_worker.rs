//! The relay's worker: another server is the source. It forwards each message at once, while the ledger is still being
//! written there.
//!
//! The client's state machine checks and verifies the messages; the connections are in a file of their own. A chunk is
//! copied once: from the received bytes into a buffer that all subscribers share. The relay forwards it before it is
//! verified. Only END waits for the verification. A ledger that fails is not stored: another upstream sends it again, or the
//! relay ends.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::os::fd::{AsFd, RawFd};
use std::time::Duration;

use sluice_base::sys::io_uring::tcp::{CANCEL, CONNECT, KIND, RECEIVE, SEND, Stream, end_reason};
use sluice_base::sys::net::dns::Resolver;
use sluice_base::sys::net::tcp;
use sluice_base::sys::random;
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_runtime::metrics::counter::CounterWriter;
use sluice_runtime::runtime::link::LinkSender;
use sluice_runtime::runtime::worker::{Turn, Worker};

use self::connection::{Connection, Phase};
use self::course::Detour;
pub(crate) use self::fill::FillParts;
use self::fill::Filling;
use self::token_file::TokenFile;
use self::upstream::Upstream;
use crate::archive::history::History;
use crate::backlog::CHECK_AGAIN_NS;
use crate::client::assemble::Limits;
use crate::client::continuity::Continuity;
use crate::client::reasons::Reasons;
use crate::client::socket::tls::ClientTls;
use crate::client::upstreams::watch::Watch;
use crate::client::upstreams::{CHECK_NS, Trouble, Upstreams};
use crate::client::url::Url;
use crate::client::{Advanced, Client, READY_BYTES};
use crate::counters::RelayCounter;
use crate::encode::item::{Outcome, SourceEvent};
use crate::pool::Pool;

mod connection;
mod course;
mod fill;
mod forward;
mod token_file;
mod upstream;

/// Bytes of one receive with TLS. Without TLS the client's reader has the buffer.
const RECEIVE_BYTES: usize = 256 << 10;
/// Most messages of one turn: a ledger of the usual size has 60, and the core's other workers wait meanwhile.
const MESSAGES_PER_TURN: usize = 16;
/// Inside a ledger the core stays awake for this long without a byte. A ledger takes 5 to 15 ms, with less than one
/// between its chunks.
const CHECK_NS_MAX: i64 = 20 * NANOS_PER_MILLI;
/// Longest time to send a close to the upstream.
const GOODBYE_NS_MAX: i64 = NANOS_PER_SECOND;
/// How long an open ledger may still take when the relay stops.
const FINISH_NS_MAX: i64 = 5 * NANOS_PER_SECOND;

/// The parts of a relay.
pub struct RelayParts {
    /// Its name in logs and metrics.
    pub name: String,
    /// The servers to follow, at least one.
    pub urls: Vec<Url>,
    /// Trusted certificates, if a URL asks for TLS.
    pub tls: Option<ClientTls>,
    /// The value of the requests' `Authorization`.
    pub authorization: Option<String>,
    /// Limits for received ledgers.
    pub limits: Limits,
    /// Most connections for one subscription, if the upstream offers several.
    pub flows: usize,
    /// The first ledger if none is stored; 0 is the open one, or else the next.
    pub start: u32,
    /// The latest stored ledger; the relay continues after it.
    pub latest: Option<u32>,
    /// The run that the server shows now.
    pub run: String,
    /// Longest time for a connection with its upgrade.
    pub dial_timeout: Duration,
    /// A connection is closed if the upstream server answers nothing for this long.
    pub dead_after: Duration,
    /// Whether the core stays awake while a ledger is open.
    pub spin: bool,
    /// The stored ledgers, and the way to add the missing ones. The worker takes this for a thread.
    pub fill: Option<FillParts>,
    /// Delete the stored ledgers if no upstream has their history at the start.
    pub reset: bool,
    /// The link to the fan-out.
    pub order: LinkSender<SourceEvent>,
    /// Buffers for messages.
    pub pool: Pool,
    /// The counters.
    pub counters: CounterWriter<RelayCounter>,
}

/// The relay's worker.
pub struct RelayWorker {
    parts: RelayParts,
    client: Client,
    phase: Phase,
    address: Option<SocketAddr>,
    connections: Vec<Connection>,
    /// The upstream of the last attempt to connect.
    url: Url,
    upstreams: Vec<Upstream>,
    choice: Upstreams,
    watch: Watch,
    logged: Reasons,
    token_file: Option<TokenFile>,
    /// The upstream of the last connection for the stream.
    in_use: usize,
    continuity: Continuity,
    detour: Option<Detour>,
    /// An upstream contradicts only the last ledger. That is no reason for a reset.
    has_suspect: bool,
    /// The messages of the open ledger that wait for its verdict: its END, or all of them.
    withheld: Vec<SourceEvent>,
    /// The upstream has not shown yet that it has the same history. So its first ledger is withheld completely.
    withholds: bool,
    /// When to ask an upstream that has no ledger yet again.
    ask_again: Option<i64>,
    /// The current connection is such a question, or replaces a silent one.
    asks_again: bool,
    /// The other run that such a connection has found while the relay is empty. It counts only if generated ledgers come.
    found_run: Option<String>,
    /// The pause after the connections are closed.
    wait_ns: i64,
    /// The thread that fetches missing ledgers.
    filling: Option<Filling>,
    /// The stored ledgers, if there is an archive.
    history: Option<History>,
    /// The link or the backlog had no room in the last turn.
    blocked: bool,
    /// With `reset`: the stored ledgers, until an upstream has continued them.
    to_reset: Option<History>,
    /// The stored ledgers, after an upstream has contradicted them. They stay until a complete ledger replaces them.
    to_replace: Option<History>,
    /// Ledgers of the current run are stored, or were forwarded.
    joined: bool,
    /// The answer of the current connection is checked.
    greeted: bool,
    /// The current run has the upstream's name.
    passed: bool,
    /// The ledger that began last, until one is verified: a connection to the tip continues there.
    begun: Option<u32>,
    /// Items that wait for room in the link: at most a withheld ledger, another run and the end.
    pending: VecDeque<SourceEvent>,
    /// When bytes last came.
    heard_ns: i64,
    /// When the last part of a ledger came, or the relay itself last had no room for one.
    message_ns: i64,
    now: i64,
    /// When the relay began to stop.
    stopping: Option<i64>,
}

impl RelayWorker {
    /// Makes the next step towards a connection; never waits.
    fn advance(&mut self, turn: &mut Turn<'_>) {
        if self.phase == Phase::Resolving
            && self.token_file.as_mut().is_some_and(|file| file.is_pending(&mut self.parts.authorization))
        {
            return;
        }
        match self.phase {
            Phase::Waiting(until) if turn.now >= until => {
                self.url.clone_from(&self.upstreams[self.choice.current()].url);
                self.choice.begin(turn.now);
                if self.continuity.is_real() {
                    self.client.forget_run();
                }
                self.resolver().ask();
                self.token_file.iter_mut().for_each(TokenFile::ask);
                self.phase = Phase::Resolving;
            }
            Phase::Resolving => match self.resolver().answer() {
                None => self.check_upstream(turn),
                Some(Ok(addresses)) => {
                    let attempts = &mut self.upstreams[self.choice.current()].attempts;
                    let address = addresses[*attempts % addresses.len()];
                    *attempts = attempts.wrapping_add(1);
                    self.begin(turn, address);
                }
                Some(Err(what)) => self.lost(turn, &what),
            },
            Phase::Closing(until) => {
                if turn.now >= until {
                    self.connections.iter().for_each(|connection| connection.socket.cut());
                }
                if self.connections.iter().all(|connection| connection.socket.is_idle()) {
                    self.closed(turn.now);
                }
            }
            _ => {}
        }
    }

    fn resolver(&self) -> &Resolver {
        &self.upstreams[self.choice.current()].resolver
    }

    /// Connects the first flow.
    fn begin(&mut self, turn: &mut Turn<'_>, address: SocketAddr) {
        self.address = Some(address);
        self.phase = Phase::Up;
        self.connections.clear();
        if let Err(what) = self.connect(turn, 0) {
            self.lost(turn, &what);
        }
    }

    fn connect(&mut self, turn: &mut Turn<'_>, flow: usize) -> Result<(), String> {
        let address = self.address.ok_or("no address")?;
        let socket = Stream::connect(turn.ring, address, turn.user_data(flow as u64))?;
        let tls = match &self.parts.tls {
            Some(tls) if self.url.tls => Some(tls.session(&self.url.host).map_err(|error| error.to_string())?),
            _ => None,
        };
        let (since, send_spare, cipher) = (turn.now, Vec::new(), Vec::new());
        let (connected, leaving) = (false, false);
        self.connections.push(Connection { socket, tls, since, connected, end: None, leaving, send_spare, cipher });
        Ok(())
    }

    fn connected(&mut self, turn: &mut Turn<'_>, flow: usize, result: i32) {
        let Some(connection) = self.connections.get_mut(flow) else { return };
        connection.socket.connecting = false;
        if self.phase != Phase::Up {
            return;
        }
        if result < 0 {
            let error = std::io::Error::from_raw_os_error(-result);
            let address = self.address.map_or(String::new(), |address| address.to_string());
            return self.lost(turn, &format!("{address}: {error}"));
        }
        let _ = tcp::tune(connection.socket.as_fd(), self.parts.dead_after);
        connection.connected = true;
        let nonce = match random::bytes() {
            Ok(nonce) => nonce,
            Err(error) => return turn.fail(format!("relay {}: random bytes: {error}", self.parts.name)),
        };
        let authorization = self.parts.authorization.as_deref();
        match flow {
            0 => self.client.connect(&self.url, authorization, nonce),
            _ => self.client.connect_flow(flow, &self.url, authorization, nonce),
        }
    }

    /// Handles received messages, as far as the link has room. Returns how many, and whether more bytes are needed.
    fn take(&mut self, turn: &mut Turn<'_>) -> (usize, bool) {
        self.blocked = false;
        // Until then the client has the state of the connection before.
        if !self.connections.first().is_some_and(|first| first.connected) {
            return (0, true);
        }
        let mut taken = 0;
        while self.phase == Phase::Up && taken < MESSAGES_PER_TURN && self.has_room() && !self.awaits_disk() {
            let step = self.client.answered().and_then(|_| {
                if self.client.is_streaming() && !self.greeted {
                    return Ok(None);
                }
                let (parts, withheld, all) = (&mut self.parts, &mut self.withheld, self.withholds);
                self.client.message(&mut |message| parts.forward(message, withheld, all)).map(Some)
            });
            match step {
                Ok(None) => self.greet(turn),
                Ok(Some(Advanced::Wait)) => return (taken, true),
                Ok(Some(Advanced::Message)) => {
                    taken += 1;
                    if !self.joined {
                        self.begun = self.client.open();
                    }
                }
                Ok(Some(Advanced::Ledger)) => {
                    taken += 1;
                    self.judge(turn);
                    if self.stopping.is_some() {
                        self.close(turn);
                        break;
                    }
                }
                Ok(Some(Advanced::Done)) => {
                    self.leave_upstream(turn, Trouble::Ended, "its source has ended");
                    break;
                }
                Err(error) => {
                    self.failed(turn, &error);
                    break;
                }
            }
        }
        self.blocked = taken < MESSAGES_PER_TURN && self.phase == Phase::Up;
        self.parts.counters.add(RelayCounter::Waits, u64::from(!self.has_room()));
        (taken, false)
    }

    /// Closes the connections after the client's last bytes.
    fn hang_up(&mut self, turn: &mut Turn<'_>) {
        if matches!(self.phase, Phase::Closing(_)) {
            return;
        }
        self.parts.counters.set(RelayCounter::Connected, 0);
        self.parts.counters.set(RelayCounter::Upstream, 0);
        self.withheld.clear();
        (self.greeted, self.ask_again) = (false, None);
        self.phase = Phase::Closing(turn.now + GOODBYE_NS_MAX);
        for flow in 0..self.connections.len() {
            self.connections[flow].leaving = true;
            self.send(turn, flow);
            let connection = &mut self.connections[flow];
            if connection.socket.connecting {
                let _ = turn.ring.cancel(turn.user_data(CONNECT | flow as u64), turn.user_data(CANCEL));
            } else if !connection.socket.sending {
                connection.socket.cut();
            }
        }
    }

    /// The upstream has ended, or cannot be followed any more.
    fn finish(&mut self, turn: &mut Turn<'_>, outcome: Outcome, reason: Option<String>) {
        match &reason {
            // The process ends, and its last line is the reason.
            Some(reason) => sluice_base::log::debug!(relay = self.parts.name, reason, "the relay ends"),
            None => sluice_base::log::info!(relay = self.parts.name, "the upstream's source has ended"),
        }
        self.push(SourceEvent::Finished(outcome, reason));
        self.stopping.get_or_insert(turn.now);
        self.filling = None;
        self.hang_up(turn);
    }

    /// Closes the connections without an error.
    fn close(&mut self, turn: &mut Turn<'_>) {
        self.client.stop();
        self.hang_up(turn);
    }

    /// Connects the other flows that the upstream allows.
    fn open_flows(&mut self, turn: &mut Turn<'_>) {
        let lines = self.client.lines();
        self.parts.counters.set(RelayCounter::Flows, lines as u64);
        while self.greeted && self.connections.len() < lines {
            if let Err(what) = self.connect(turn, self.connections.len()) {
                return self.lost(turn, &what);
            }
        }
    }

    /// Sends, receives and checks the time limits.
    fn move_bytes(&mut self, turn: &mut Turn<'_>, drained: bool) {
        for flow in 0..self.connections.len() {
            let connection = &self.connections[flow];
            if let Some(what) = &connection.end
                && drained
            {
                let what = what.clone();
                let error = self.client.disconnected(flow).err();
                let what = error.as_ref().filter(|error| !error.is_retryable()).map_or(what, ToString::to_string);
                match error {
                    Some(error) if !error.is_retryable() => self.failed(turn, &error),
                    _ => self.lost(turn, &what),
                }
                return;
            }
            let streaming = connection.connected && self.client.line(flow).is_streaming();
            if !streaming && turn.now - connection.since > self.parts.dial_timeout.as_nanos() as i64 {
                let seconds = self.parts.dial_timeout.as_secs_f64();
                return self.lost(turn, &format!("no answer in {seconds} s"));
            }
            if !streaming
                && !self.greeted
                && self.choice.recheck_until_ns().is_some_and(|until_ns| turn.now >= until_ns)
            {
                return self.lost(turn, "no other server answers");
            }
            self.send(turn, flow);
            // Receives on the flow that has the next message, and on those without an answer. The others' bytes can
            // wait in their sockets.
            if drained && (!streaming || flow == self.client.due()) {
                self.receive(turn, flow);
            }
        }
    }

    fn send(&mut self, turn: &mut Turn<'_>, flow: usize) {
        let connection = &mut self.connections[flow];
        if !connection.connected || connection.socket.sending {
            return;
        }
        let line = self.client.line(flow);
        let mut bytes = std::mem::take(&mut connection.send_spare);
        bytes.clear();
        match &mut connection.tls {
            None => line.take_output(&mut bytes),
            Some(tls) => {
                let said = line.output().len();
                // A session that has ended reports it at the next receive.
                let _ = tls.write_plain(line.output());
                line.sent(said);
                if connection.leaving {
                    tls.close();
                }
                tls.take_cipher(&mut bytes);
            }
        }
        if bytes.is_empty() {
            connection.send_spare = bytes;
            return;
        }
        let length = bytes.len();
        if let Err((error, _)) = connection.socket.send(turn.ring, bytes, 0..length, turn.user_data(flow as u64)) {
            turn.fail(format!("io_uring send: {error}"));
        }
    }

    fn sent(&mut self, turn: &mut Turn<'_>, flow: usize, result: i32) {
        let Some(connection) = self.connections.get_mut(flow) else { return };
        let Some(bytes) = connection.socket.sent(turn.ring) else { return };
        let whole = usize::try_from(result) == Ok(bytes.len());
        connection.send_spare = bytes;
        if connection.leaving {
            connection.socket.cut();
        } else if !whole {
            connection.end.get_or_insert_with(|| "the connection broke".to_string());
        }
    }

    fn receive(&mut self, turn: &mut Turn<'_>, flow: usize) {
        let connection = &mut self.connections[flow];
        if !connection.connected || connection.socket.receiving || connection.end.is_some() {
            return;
        }
        let bytes = match &connection.tls {
            None => self.client.line(flow).lend(),
            Some(_) => {
                let mut bytes = std::mem::take(&mut connection.cipher);
                bytes.clear();
                bytes.reserve(RECEIVE_BYTES);
                bytes
            }
        };
        let room = bytes.capacity() - bytes.len();
        if let Err((error, bytes)) = connection.socket.receive(turn.ring, bytes, room, turn.user_data(flow as u64)) {
            if connection.tls.is_none() {
                self.client.line(flow).give_back(bytes);
            }
            turn.fail(format!("io_uring receive: {error}"));
        }
    }

    fn received(&mut self, turn: &mut Turn<'_>, flow: usize, result: i32) {
        let Some(connection) = self.connections.get_mut(flow) else { return };
        let Some(bytes) = connection.socket.received(turn.ring) else { return };
        if result > 0 {
            self.heard_ns = turn.now;
        } else {
            connection.end.get_or_insert_with(|| end_reason(result, "upstream"));
        }
        // A client that was replaced does not need its buffer.
        if self.phase != Phase::Up {
            return;
        }
        let line = self.client.line(flow);
        match &mut connection.tls {
            None => line.give_back(bytes),
            Some(tls) => {
                if let Err(error) = tls.on_cipher(&bytes, |plain| line.feed(plain)) {
                    connection.end.get_or_insert_with(|| error.to_string());
                }
                connection.cipher = bytes;
            }
        }
    }
}

impl Worker for RelayWorker {
    fn name(&self) -> &str {
        &self.parts.name
    }

    /// It takes input from outside, so it stops first.
    fn stage(&self) -> u8 {
        0
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        self.parts.pool.fill(READY_BYTES / self.parts.pool.buffer_bytes());
        self.client.make_room(READY_BYTES);
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        self.now = turn.now;
        self.send_pending();
        let (mut work, mut drained) = (0, false);
        if self.phase == Phase::Up {
            (work, drained) = self.take(turn);
        }
        if self.phase == Phase::Up {
            self.open_flows(turn);
        }
        if self.phase == Phase::Up {
            self.move_bytes(turn, drained);
        }
        match self.phase {
            Phase::Up if drained => self.check_upstream(turn),
            Phase::Up => self.message_ns = turn.now,
            _ => {}
        }
        if let Some(since) = self.stopping
            && self.phase == Phase::Up
            && turn.now - since > FINISH_NS_MAX
        {
            self.close(turn);
        }
        if self.phase != Phase::Up {
            self.advance(turn);
        }
        self.parts.order.flush();
        work
    }

    fn complete(&mut self, turn: &mut Turn<'_>, tag: u64, result: i32) {
        let flow = (tag & !KIND) as usize;
        match tag & KIND {
            CONNECT => self.connected(turn, flow, result),
            RECEIVE => self.received(turn, flow, result),
            SEND => self.sent(turn, flow, result),
            CANCEL => {}
            other => unreachable!("no request is made with tag {other:#x}"),
        }
    }

    fn polls_before_sleep(&self) -> bool {
        self.parts.spin
    }

    fn stays_awake(&self) -> bool {
        self.parts.spin
            && self.phase == Phase::Up
            && self.client.open().is_some()
            && self.now.saturating_sub(self.heard_ns) < CHECK_NS_MAX
    }

    fn deadline(&self) -> Option<i64> {
        let dial = self.parts.dial_timeout.as_nanos() as i64;
        match self.phase {
            Phase::Waiting(until) | Phase::Closing(until) => Some(until),
            // The resolver's thread cannot wake the core.
            Phase::Resolving => Some(self.now + 10 * NANOS_PER_MILLI),
            Phase::Up if self.blocked => Some(self.now + CHECK_AGAIN_NS),
            Phase::Up => {
                let dialing = self.connections.iter().map(|connection| connection.since + dial + 1);
                let leaving = self.stopping.map(|since| since + FINISH_NS_MAX + 1);
                let check = self.choice.are_several().then_some(self.now + CHECK_NS);
                let others = [
                    leaving,
                    check,
                    self.ask_again,
                    self.choice.recheck_until_ns(),
                    Some(self.choice.silent_at(self.message_ns)),
                ];
                dialing.chain(others.into_iter().flatten()).filter(|&at| at > self.now).min()
            }
            Phase::Ended => None,
        }
    }

    fn can_stop_early(&self) -> bool {
        true
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        self.stopping.get_or_insert(turn.now);
        self.filling = None;
        match self.phase {
            // The open ledger is completed first.
            Phase::Up if self.client.open().is_some() => {}
            Phase::Up => self.close(turn),
            Phase::Closing(_) => {}
            _ => self.phase = Phase::Ended,
        }
    }

    fn drained(&self) -> bool {
        self.phase == Phase::Ended && self.pending.is_empty()
    }
}
