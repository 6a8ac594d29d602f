//! The recover worker: requests messages that all sides of a feed have lost from a MoldUDP64 request server.
//!
//! A request is only a packet header: session, first sequence, number of messages. The server answers with normal packets, with as many
//! messages as possible (Nasdaq, "MoldUDP64 Protocol Specification" 1.00, "Request Packet"). While nothing is lost, this worker does nothing.

mod requests;
mod round_trip;
pub mod server_status;
#[cfg(test)]
mod tests;
mod trouble;

use std::io;
use std::net::SocketAddr;
use std::os::fd::RawFd;

use sluice_base::sys::clock;
use sluice_base::sys::net::datagrams::AskingSocket;
use sluice_base::sys::net::dns::Resolver;
use sluice_base::sys::xdp::frame::{Areas, FramePool, FrameToken};
use sluice_base::units::{AreaId, NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::framing::moldudp64::{HEADER_BYTES, Header, parse};
use sluice_runtime::metrics::counter::{self, CounterWriter};
use sluice_runtime::metrics::counter_table::counters;
use sluice_runtime::runtime::link::{LinkReceiver, LinkSender};
use sluice_runtime::runtime::worker::{Turn, Worker};

use self::requests::{Requests, Verdict, count_of, messages};
use self::server_status::{ServerCounter, ServerView};
use self::trouble::{Cause, Trouble};
use super::received::{MissingMessages, RxItem};
use super::stats::{QueueCounter, SideCounter};

/// Most bytes of an answer: the largest UDP payload of a network with jumbo frames. A longer answer is ignored, and its messages stay lost.
const FRAME_BYTES: u32 = 9 << 10;
/// Frames of answers: 2 MiB.
const FRAMES: u32 = 256;
/// Requests and answers of one turn.
const TURN_PACKETS: usize = 32;
/// How often the server's name is resolved while the server does not help, and how often the result is checked.
const LOOKUP_EVERY_NS: i64 = 10 * NANOS_PER_SECOND;
const LOOKUP_ANSWER_NS: i64 = 50 * NANOS_PER_MILLI;
/// How often the socket is emptied while no request is open. Late answers would otherwise keep the core awake.
const CLEAR_EVERY_NS: i64 = NANOS_PER_MILLI;

counters! {
    /// Counters of the requests of one feed.
    pub enum RecoverCounter ["feed"] {
        counter requests as Requests("Requests sent to the feed's request server", "sluice_capture_recover_requests");
        counter messages as Messages("Messages that the request server sent. Some may also have arrived from a side meanwhile", "sluice_capture_recover_messages");
        counter unanswered as Unanswered("Messages lost on every side that the request server did not send", "sluice_capture_recover_unanswered_messages");
        counter not_asked as NotAsked("Messages lost on every side that were not requested, because too many ranges were missing", "sluice_capture_recover_not_asked_messages");
    }
}

/// The parts of a recover worker.
pub struct RecoverParts {
    /// Its name.
    pub name: String,
    /// Host and port.
    pub server: String,
    /// Its area.
    pub area: AreaId,
    /// Frames' bytes.
    pub areas: Areas,
    /// Messages that all sides have lost, from the arbiter.
    pub missing: LinkReceiver<MissingMessages>,
    /// The link to the arbiter.
    pub link: LinkSender<RxItem>,
    /// Frames that come back.
    pub returns: Vec<LinkReceiver<FrameToken>>,
    /// Counters that every source of frames has.
    pub received: CounterWriter<QueueCounter>,
    /// Counters that every side of a feed has.
    pub side: CounterWriter<SideCounter>,
    /// Its own counters.
    pub counters: CounterWriter<RecoverCounter>,
}

/// The recover worker.
pub struct RecoverWorker {
    parts: RecoverParts,
    pool: Option<FramePool>,
    resolver: Option<Resolver>,
    /// The name is not resolved again before this time.
    lookup_ns: i64,
    /// The answer of the name servers is expected.
    is_resolving: bool,
    /// The addresses of the server. Requests go to the first one.
    addresses: Vec<SocketAddr>,
    socket: Option<AskingSocket>,
    /// When the socket and the answer of the name servers are next checked while nothing is missing.
    look_ns: i64,
    requests: Requests,
    trouble: Trouble,
    server: CounterWriter<ServerCounter>,
    stopped: bool,
}

impl RecoverWorker {
    /// Frames in its area (the capacity of its return links).
    pub const FRAMES: usize = FRAMES as usize;

    /// Bytes of its frames.
    pub const MEMORY_BYTES: u64 = FRAMES as u64 * FRAME_BYTES as u64;

    /// A worker that has not started.
    pub fn new(parts: RecoverParts) -> RecoverWorker {
        let mut worker = RecoverWorker {
            parts,
            pool: None,
            resolver: None,
            lookup_ns: 0,
            is_resolving: false,
            addresses: Vec::new(),
            socket: None,
            look_ns: 0,
            requests: Requests::new(),
            trouble: Trouble::default(),
            server: counter::counters().0,
            stopped: false,
        };
        worker.show();
        worker
    }

    /// The status of its server.
    pub(crate) fn view(&self, feed: String) -> ServerView {
        ServerView {
            feed,
            requests: self.parts.counters.reader(),
            server: self.parts.server.clone(),
            counters: self.server.reader(),
        }
    }

    fn take_returned(&mut self) -> usize {
        let pool = self.pool.as_mut().expect("started");
        let mut freed = 0;
        for link in &mut self.parts.returns {
            while let Some(token) = link.pop() {
                pool.give_back(token);
                freed += 1;
            }
        }
        self.parts.received.set(QueueCounter::FramesHome, pool.free() as u64);
        freed
    }

    /// Resolves the server's name at the start, and while the server does not help: it can have another address now.
    fn resolve(&mut self, now: i64) {
        let resolver = self.resolver.as_ref().expect("started");
        let fails = self.trouble.failure().is_some_and(|(_, from_ns, until_ns)| (from_ns..until_ns).contains(&now));
        let is_needed = self.addresses.is_empty() || (fails && !self.requests.is_empty());
        if is_needed && !self.is_resolving && now >= self.lookup_ns {
            (self.is_resolving, self.lookup_ns) = (true, now + LOOKUP_EVERY_NS);
            resolver.ask();
        }
        if !self.is_resolving {
            return;
        }
        let Some(answer) = resolver.answer() else { return };
        self.is_resolving = false;
        let Ok(mut addresses) = answer else { return };
        // The address that has failed comes last.
        let failed = addresses.iter().position(|address| self.addresses.first() == Some(address));
        addresses.rotate_left(failed.map_or(0, |at| at + 1));
        self.addresses = addresses;
    }

    /// Whether requests must wait for the name servers.
    fn awaits_address(&self) -> bool {
        self.is_resolving && self.addresses.is_empty()
    }

    fn take_missing(&mut self, now: i64) -> usize {
        let mut taken = 0;
        while let Some(missing) = self.parts.missing.pop() {
            taken += 1;
            match self.stopped {
                true => self.requests.skip(&missing),
                false => self.requests.add(missing, now),
            }
        }
        taken
    }

    fn ask(&mut self, now: i64) -> usize {
        if self.awaits_address() {
            self.blame(Cause::NoAddress, now);
            return 0;
        }
        for sent in 0..TURN_PACKETS {
            let Some((request, is_first)) = self.requests.next(now) else { return sent };
            // A server that lacks one old range, and sends all others, does help.
            if is_first {
                self.trouble.note(Cause::Silence, now);
            }
            // An error can belong to an earlier request. After a second one, the request is repeated as after a loss on the network.
            if self.send(&request, now) || self.send(&request, now) {
                self.parts.counters.add(RecoverCounter::Requests, 1);
            }
        }
        TURN_PACKETS
    }

    fn send(&mut self, request: &Header, now: i64) -> bool {
        let Some(&address) = self.addresses.first() else {
            self.blame(Cause::NoAddress, now);
            return false;
        };
        let sent = self.socket.as_ref().expect("started").send(&request.encode(), address);
        sent.inspect_err(|error| self.on_error(error, now)).is_ok()
    }

    fn on_error(&mut self, error: &io::Error, now: i64) {
        match error.kind() {
            io::ErrorKind::WouldBlock => {}
            io::ErrorKind::ConnectionRefused => self.blame(Cause::ClosedPort, now),
            _ => {
                self.blame(Cause::Unreachable, now);
                // This host may have a route for only one family.
                let next = self.addresses.len().min(1);
                self.addresses.rotate_left(next);
            }
        }
    }

    /// Notes a sign that the server does not help. It means nothing while no message is missing.
    fn blame(&mut self, cause: Cause, now: i64) {
        if !self.requests.is_empty() {
            self.trouble.note(cause, now);
        }
    }

    fn receive(&mut self, now: i64) -> usize {
        let mut pool = self.pool.take().expect("started");
        let mut turns = 0;
        while turns < TURN_PACKETS && self.parts.link.free() >= 1 {
            let Some(mut filling) = pool.take() else { break };
            let datagram = self.socket.as_ref().expect("started").receive(filling.bytes());
            let taken = match &datagram {
                Ok(Some((bytes, from))) => self.on_datagram(&mut filling.bytes()[..*bytes], *from, now),
                Ok(None) => None,
                Err(error) => {
                    self.on_error(error, now);
                    None
                }
            };
            let token = filling.into_token(taken.map_or(0, |(_, bytes)| bytes), clock::utc_ns());
            match taken {
                Some((range, _)) => self.pass_on(&range, token),
                None => pool.give_back(token),
            }
            if matches!(datagram, Ok(None)) {
                break;
            }
            turns += 1;
        }
        self.pool = Some(pool);
        turns
    }

    /// Cuts a datagram to its requested messages. Returns their numbers and the new length; `None` if it has none.
    fn on_datagram(&mut self, payload: &mut [u8], from: SocketAddr, now: i64) -> Option<(MissingMessages, usize)> {
        self.parts.received.add(QueueCounter::Received, 1);
        self.parts.received.add(QueueCounter::Bytes, payload.len() as u64);
        let Some(range) = self.judge(payload, from, now) else {
            self.parts.received.add(QueueCounter::Heartbeats, 1);
            return None;
        };
        self.trouble.helped();
        Some((range, cut(payload, &range)))
    }

    fn judge(&mut self, payload: &[u8], from: SocketAddr, now: i64) -> Option<MissingMessages> {
        // Only a complete packet is an answer. An incomplete one must not end the request.
        let answer = parse(payload).ok().and_then(|_| Header::read(payload));
        let is_host = |address: &SocketAddr| address.ip().to_canonical() == from.ip();
        if !self.addresses.iter().any(|address| is_host(address) && address.port() == from.port()) {
            self.server.add(ServerCounter::OtherSender, 1);
            if answer.is_some_and(|answer| self.requests.expects(&answer)) {
                self.blame(
                    if self.addresses.iter().any(is_host) { Cause::OtherPort } else { Cause::OtherAddress },
                    now,
                );
            }
            return None;
        }
        let count = answer.map_or(0, |answer| u64::from(count_of(&answer)));
        let (counter, cause) = match answer.map(|answer| self.requests.answer(&answer, now)) {
            Some(Verdict::Take(range)) => {
                self.server.add(ServerCounter::Unrequested, count - messages(&range));
                return Some(range);
            }
            Some(Verdict::Repeated) => {
                self.server.add(ServerCounter::Repeated, 1);
                return None;
            }
            Some(Verdict::OtherSession) => (ServerCounter::OtherSession, Cause::OtherSession),
            Some(Verdict::OtherMessages) => (ServerCounter::OtherMessages, Cause::OtherMessages),
            None => (ServerCounter::Junk, Cause::Junk),
        };
        self.server.add(counter, 1);
        self.server.add(ServerCounter::Unrequested, count);
        self.blame(cause, now);
        None
    }

    fn pass_on(&mut self, range: &MissingMessages, token: FrameToken) {
        self.parts.received.add(QueueCounter::DataSegments, 1);
        self.parts.side.add(SideCounter::Segments, 1);
        self.parts.side.add(SideCounter::Messages, messages(range));
        self.parts.counters.add(RecoverCounter::Messages, messages(range));
        let item = RxItem::Recovered { stream: range.stream, payload_bytes: token.bytes, token };
        assert!(self.parts.link.push(item).is_ok(), "the link had room");
    }

    /// Writes the state of the requests and of the server to the counters.
    fn show(&mut self) {
        let given_up = self.requests.given_up();
        self.parts.counters.set(RecoverCounter::Unanswered, given_up.unanswered);
        self.parts.counters.set(RecoverCounter::NotAsked, given_up.not_asked);
        self.server.set(ServerCounter::RoundTripNs, self.requests.round_trip_ns().map_or(u64::MAX, |ns| ns as u64));
        let failure = self.trouble.failure();
        if let Some((_, from_ns, until_ns)) = failure {
            self.server.set(ServerCounter::FailsFromNs, from_ns as u64);
            self.server.set(ServerCounter::FailsUntilNs, until_ns as u64);
        }
        self.server.set(ServerCounter::Cause, failure.map_or(0, |(cause, ..)| cause as u64));
    }
}

/// Removes all other messages from a complete packet that has those of `range`. Returns its new length.
fn cut(packet: &mut [u8], range: &MissingMessages) -> usize {
    let segment = parse(packet).expect("it was parsed before");
    let (skipped, part) = segment.part(range.first, range.last + 1);
    let (begin, end) = (HEADER_BYTES + skipped, HEADER_BYTES + skipped + part.rest().len());
    packet.copy_within(begin..end, HEADER_BYTES);
    let header = Header { session: range.session, sequence: range.first, count: messages(range) as u16 };
    packet[..HEADER_BYTES].copy_from_slice(&header.encode());
    HEADER_BYTES + end - begin
}

impl Worker for RecoverWorker {
    fn name(&self) -> &str {
        &self.parts.name
    }

    fn stage(&self) -> u8 {
        0
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        let pool = FramePool::new(self.parts.area, FRAMES, FRAME_BYTES);
        self.parts.areas.set(self.parts.area, pool.area());
        self.pool = Some(pool);
        let failed = |error| format!("{}: {error}", self.parts.name);
        let socket = AskingSocket::open().map_err(|error| failed(error.to_string()))?;
        self.resolver = Some(Resolver::new(&self.parts.server).map_err(failed)?);
        let wakes = vec![socket.descriptor()];
        self.socket = Some(socket);
        Ok(wakes)
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut work = self.take_returned();
        work += self.take_missing(turn.now);
        if work == 0 && self.requests.is_empty() && turn.now < self.look_ns {
            return 0;
        }
        self.look_ns = turn.now + CLEAR_EVERY_NS;
        self.resolve(turn.now);
        // Answers come first: after a pause of this core, their requests would be sent again.
        work += self.receive(turn.now);
        work += self.ask(turn.now);
        self.parts.link.flush();
        self.show();
        work
    }

    fn deadline(&self) -> Option<i64> {
        if self.awaits_address() { Some(self.look_ns + LOOKUP_ANSWER_NS) } else { self.requests.deadline() }
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {
        self.stopped = true;
        self.requests.clear();
        self.show();
    }

    fn drained(&self) -> bool {
        self.stopped
    }

    fn finish(&mut self) {
        self.take_returned();
    }
}
