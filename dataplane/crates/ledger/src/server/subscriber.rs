//! One connection to the server as a state machine without I/O: its request, its upgrade, then ledger after ledger.
//!
//! A subscriber is a [`Cursor`]. While it is behind, it gets completed ledgers from memory or from the archive, with
//! timestamps of zero. At the tip it gets each message at once. When the source begins the next ledger while a
//! subscriber is inside the live one, that delivery ends. The subscriber then gets the complete ledger again.
//!
//! A subscriber has no queue and owns no ledger, so its memory is limited to the bytes that are being sent. The server closes a
//! slow one only when its ledger is deleted (4001), or when it takes nothing for [`WRITE_NS_MAX`].

use std::sync::Arc;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::http::{Refusal, Request};
use sluice_base::wire::ledger::close;
use sluice_base::wire::websocket::{ControlKind, Event, FrameReader, Sender};
use sluice_base::wire::{http, websocket};

pub use super::cursor::{Cursor, NextMessage};
use super::flows as share;
use super::flows::{FLOWS_FIELD, FlowOffer, FlowRequest, FlowShare};
use crate::buffer::{LedgerBuffer, StoredLedger};
use crate::client::query::Range;
use crate::client::{NEXT_FIELD, RUN_FIELD, query};
use crate::encode::message::Encoded;

/// Longest time in which a client takes no byte. A proxy holds megabytes, and reads again only when much of them has left. So a
/// subscriber behind it can seem frozen for minutes while it reads steadily.
pub const WRITE_NS_MAX: i64 = 600 * NANOS_PER_SECOND;
/// Longest time from a new connection to its complete request. A request is one packet, and a round trip takes under a
/// second.
pub const REQUEST_NS_MAX: i64 = 10_000_000_000;
/// Longest time to wait for the client's close frame. The clients' library waits about as long.
pub const CLOSE_NS_MAX: i64 = 5_000_000_000;
/// Time without a byte to a subscriber after which it gets a ping. Proxies cut connections that are silent for 60 s
/// (nginx's `proxy_read_timeout`).
pub const PING_NS: i64 = 20_000_000_000;
/// Most times that a request's head is parsed. It is parsed at the end of a line, and has at most [`http::HEADERS_MAX`]
/// lines and three.
const PARSES_MAX: u32 = 2 * http::HEADERS_MAX as u32;
/// Most control frames of a connection in a second. The client of remote-core-poc sends only its close, and a manual tool sends few
/// pings. Each frame costs the core a receive and perhaps an answer.
pub const CONTROLS_PER_SECOND_MAX: u32 = 64;
/// Most bytes of a subscriber's message, as in remote-core-poc. It sends only its close.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The next step for a connection's owner.
#[derive(Clone, Debug)]
pub enum Step {
    /// Send these bytes.
    Bytes(Vec<u8>),
    /// Send this message's frame.
    Message(Arc<Encoded>),
    /// Read and check frames of this ledger in the archive, from that one on. Send them and call [`Connection::took`],
    /// or call [`Connection::lost`] if they cannot be read.
    Stored(StoredLedger, u32),
    /// Nothing now.
    Wait,
    /// End the connection after everything before this is sent.
    End,
}

/// The server's data for a connection.
#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    /// The run; see [`crate::archive::format::Run`].
    pub run: &'a str,
    /// Subscribers now.
    pub subscribers: usize,
}

/// Decides about a request: token, limits and flows. The default methods accept every client, without flows.
pub trait AccessPolicy {
    /// Whether the client may subscribe, by the value of `Authorization` and of the parameter `token`.
    fn admits(&mut self, _authorization: Option<&str>, _token: Option<&str>) -> bool {
        true
    }

    /// The server's clock now, ns since the Unix epoch. `/healthz` shows it, so that a client can measure the clocks'
    /// difference. `None`: it shows none.
    fn utc_ns(&self) -> Option<i64> {
        None
    }

    /// Most flows of a subscription; 0: the server does not answer the parameter.
    fn flows_max(&self) -> u32 {
        0
    }

    /// How many flows this subscription has; `None`: there is no such subscription.
    fn flows_of(&self, _id: u64) -> Option<u32> {
        None
    }

    /// Counts one more subscriber's connection: `share` of the subscription `id`, which begins with its first flow.
    /// `flows`: the request asked for flows. Returns the subscription's id if the answer must have it.
    ///
    /// # Errors
    /// A limit is reached.
    fn enter(&mut self, _share: FlowShare, _id: Option<u64>, _flows: bool) -> Result<Option<u64>, Refusal> {
        Ok(None)
    }
}

enum State {
    /// Waiting for the complete request.
    Request,
    /// Sending an answer that ends the connection.
    Reply,
    Streaming(Cursor),
    /// The server has sent its close, and waits for the client's.
    Closing,
    Gone,
}

/// One connection to a server.
pub struct Connection {
    state: State,
    reader: FrameReader,
    out: Vec<u8>,
    /// When the current wait for the client's request or close began.
    since_ns: i64,
    /// When the client last took some bytes; `None`: no bytes are being sent.
    sending_ns: Option<i64>,
    /// When the last byte was sent.
    quiet_ns: i64,
    limits: TimeLimits,
    parses: u32,
    /// Control frames in the current second.
    controls: u32,
    controls_ns: i64,
    cut_off: bool,
    answered: Option<u16>,
}

/// How long a connection waits for the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeLimits {
    /// For its complete request.
    pub request_ns: i64,
    /// For some progress of a send.
    pub write_ns: i64,
    /// For its close.
    pub close_ns: i64,
}

impl Default for TimeLimits {
    fn default() -> TimeLimits {
        TimeLimits { request_ns: REQUEST_NS_MAX, write_ns: WRITE_NS_MAX, close_ns: CLOSE_NS_MAX }
    }
}

impl Connection {
    /// A connection that waits for its request.
    pub fn new(now: i64, limits: TimeLimits) -> Connection {
        Connection {
            state: State::Request,
            // The reader also takes the request's head. It limits frames from the first header on.
            reader: FrameReader::new(Sender::Client, MESSAGE_BYTES_MAX),
            out: Vec::new(),
            since_ns: now,
            sending_ns: None,
            quiet_ns: now,
            limits,
            parses: 0,
            controls: 0,
            controls_ns: now,
            cut_off: false,
            answered: None,
        }
    }

    /// Whether it is a subscriber: upgraded, and not closing.
    pub fn is_subscriber(&self) -> bool {
        matches!(self.state, State::Streaming(_))
    }

    /// Bytes of its own memory, without shared messages.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Connection>() + self.reader.memory_bytes() + self.out.capacity()
    }

    /// Whether its next message is of the live ledger.
    pub fn is_live(&self, ledgers: &LedgerBuffer) -> bool {
        matches!(&self.state, State::Streaming(cursor) if cursor.is_live(ledgers))
    }

    /// The ledger that it waits for; 0: the next one that begins. `None`: it waits for no ledger.
    pub fn waits_for(&self) -> Option<u32> {
        match &self.state {
            State::Streaming(cursor) => Some(cursor.next),
            _ => None,
        }
    }

    /// The chunks that it carries.
    pub fn share(&self) -> FlowShare {
        match &self.state {
            State::Streaming(cursor) => cursor.share,
            _ => FlowShare::WHOLE,
        }
    }

    /// Whether its request is not complete yet.
    pub fn is_waiting_for_request(&self) -> bool {
        matches!(self.state, State::Request)
    }

    #[cfg(test)]
    pub(crate) fn parses(&self) -> u32 {
        self.parses
    }

    /// The status of the answer to its request, if there is one.
    pub fn answered(&self) -> Option<u16> {
        self.answered
    }

    /// Whether it was cut off: the client broke a rule or a time limit, or closed the connection.
    pub fn is_cut_off(&self) -> bool {
        self.cut_off
    }

    /// Takes received bytes, with an access policy that accepts every client. The owner may receive while it sends.
    pub fn on_bytes(
        &mut self,
        bytes: &[u8],
        ledgers: &LedgerBuffer,
        server: Server<'_>,
        policy: &mut dyn AccessPolicy,
        now: i64,
    ) {
        if matches!(self.state, State::Reply | State::Gone) {
            return;
        }
        // The head is complete only at the end of a line, and the first bytes show whether it is HTTP. Parsing at each
        // byte would cost the square of the length.
        let parse = bytes.contains(&b'\n') || self.parses == 0;
        self.reader.feed(bytes);
        if matches!(self.state, State::Request) && (parse || self.reader.unread().len() >= http::HEAD_BYTES_MAX) {
            self.parses += 1;
            self.request(ledgers, server, policy);
        }
        if matches!(self.state, State::Streaming(_) | State::Closing) {
            self.frames(now);
        }
    }

    /// The client closed the connection, or it broke.
    pub fn on_closed(&mut self) {
        self.cut();
    }

    fn cut(&mut self) {
        self.out.clear();
        (self.state, self.cut_off) = (State::Gone, true);
    }

    /// Returns the next step. The owner sends all returned bytes in order. It may call again to send more at once.
    pub fn poll(&mut self, ledgers: &mut LedgerBuffer, now: i64) -> Step {
        // A pong or a close goes between two messages, and between two parts of a ledger from the archive.
        if !self.out.is_empty() {
            self.sending_ns.get_or_insert(now);
            return Step::Bytes(std::mem::take(&mut self.out));
        }
        let next = match &mut self.state {
            State::Request | State::Closing => return Step::Wait,
            State::Reply | State::Gone => {
                self.state = State::Gone;
                return Step::End;
            }
            State::Streaming(cursor) => {
                let next = cursor.step(ledgers);
                ledgers.count_abandons(cursor.take_abandons());
                next
            }
        };
        match next {
            NextMessage::Wait => Step::Wait,
            NextMessage::Message(message) => {
                self.sending_ns.get_or_insert(now);
                Step::Message(message)
            }
            NextMessage::Stored(stored, frame) => Step::Stored(stored, frame),
            NextMessage::Close(code, reason) => {
                let mut frame = Vec::new();
                websocket::write_close(code, &reason, None, &mut frame);
                (self.state, self.since_ns) = (State::Closing, now);
                self.sending_ns.get_or_insert(now);
                Step::Bytes(frame)
            }
        }
    }

    /// These frames from the archive are being sent.
    pub fn took(&mut self, frames: u32, now: i64) {
        self.sending_ns.get_or_insert(now);
        if let State::Streaming(cursor) = &mut self.state {
            cursor.took(frames);
        }
    }

    /// Frames of a ledger cannot be read, or are damaged. The connection ends between two messages, so that the subscriber gets no wrong
    /// byte. If another read fails too, the owner deletes the ledger ([`LedgerBuffer::prune`]). A client that requests it again gets an
    /// error.
    pub fn lost(&mut self) {
        self.cut();
    }

    /// As [`Connection::lost`], for a real ledger that is a gap now. The client learns the next stored range.
    pub(super) fn reach_gap(&mut self) {
        if let State::Streaming(cursor) = &mut self.state {
            cursor.reach_gap();
        }
    }

    /// The client took some of the bytes; `drained`: all of them.
    pub fn progress(&mut self, drained: bool, now: i64) {
        (self.sending_ns, self.quiet_ns) = ((!drained).then_some(now), now);
        if drained && self.is_closing() {
            self.close_later(now);
        }
    }

    /// Sends a ping if a subscriber got no byte for [`PING_NS`], so that no proxy closes its connection. Returns whether it did.
    pub fn ping(&mut self, now: i64) -> bool {
        let quiet = self.is_subscriber() && self.out.is_empty() && self.sending_ns.is_none();
        if !quiet || now - self.quiet_ns < PING_NS {
            return false;
        }
        self.quiet_ns = now;
        websocket::write_control(ControlKind::Ping, &[], None, &mut self.out);
        true
    }

    /// Other bytes are being sent, such as TLS's own records. They have the same time limit.
    pub fn sending(&mut self, now: i64) {
        self.sending_ns.get_or_insert(now);
    }

    /// Since when the client has taken no bytes; `None`: no bytes are being sent, or it just took some.
    pub fn sending_since(&self) -> Option<i64> {
        self.sending_ns
    }

    /// Whether it is sending an answer that ends the connection. A client that has closed its half still gets it.
    pub fn is_replying(&self) -> bool {
        matches!(self.state, State::Reply)
    }

    /// When to call [`Connection::on_time`].
    pub fn deadline(&self) -> Option<i64> {
        let waiting = match self.state {
            State::Request => Some(self.since_ns + self.limits.request_ns),
            // The time for the client's close begins when the server's is sent: before that the client may still read slowly.
            State::Closing if self.sending_ns.is_none() => Some(self.since_ns + self.limits.close_ns),
            _ => None,
        };
        let sending = self.sending_ns.map(|since| since + self.limits.write_ns);
        [waiting, sending].into_iter().flatten().min()
    }

    /// Whether it waits for the client's close.
    pub fn is_closing(&self) -> bool {
        matches!(self.state, State::Closing)
    }

    /// The client still reads the bytes before the close: the wait begins again.
    pub fn close_later(&mut self, now: i64) {
        self.since_ns = now;
    }

    /// Cuts a connection off if its time is over; the next poll returns [`Step::End`].
    pub fn on_time(&mut self, now: i64) {
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.cut();
        }
    }

    /// Answers the request if it is complete.
    fn request(&mut self, ledgers: &LedgerBuffer, server: Server<'_>, policy: &mut dyn AccessPolicy) {
        let (bytes, answer) = match http::parse_request(self.reader.unread()) {
            Ok(None) if self.parses < PARSES_MAX => return,
            Ok(None) => {
                (0, Answer::refusal(&Refusal::new(400, "the request has too many parts: send its head at once")))
            }
            Ok(Some(request)) => (request.bytes, answer(&request, ledgers, server, policy)),
            Err(error) => {
                let status = if error == http::HeadError::TooLong { 431 } else { 400 };
                (0, Answer::refusal(&Refusal::new(status, error.to_string())))
            }
        };
        self.reader.skip(bytes);
        self.reader.shrink();
        match answer {
            Answer::Reply(status, reply) => {
                (self.out, self.state, self.answered) = (reply, State::Reply, Some(status));
            }
            Answer::Upgrade(reply, range, share) => {
                (self.out, self.state) = (reply, State::Streaming(Cursor::new(range, share, ledgers)));
                self.answered = Some(101);
            }
        }
    }

    /// Counts a control frame. Returns whether there are too many.
    fn is_flood(&mut self, now: i64) -> bool {
        if now - self.controls_ns >= NANOS_PER_SECOND {
            (self.controls, self.controls_ns) = (0, now);
        }
        self.controls += 1;
        self.controls > CONTROLS_PER_SECOND_MAX
    }

    /// Reads a subscriber's frames: only pings, pongs and its close are allowed.
    fn frames(&mut self, now: i64) {
        loop {
            match self.reader.next() {
                Ok(None) => return,
                Ok(Some(Event::Pong)) => {
                    if self.is_flood(now) {
                        return self.cut();
                    }
                }
                Ok(Some(Event::Ping(payload))) => {
                    // One answer to the latest ping is enough, which limits the unsent bytes.
                    if matches!(self.state, State::Streaming(_)) && self.out.is_empty() {
                        websocket::write_control(ControlKind::Pong, payload, None, &mut self.out);
                    }
                    if self.is_flood(now) {
                        return self.cut();
                    }
                }
                Ok(Some(Event::Close { code, .. })) => {
                    if matches!(self.state, State::Closing) {
                        self.state = State::Gone;
                    } else {
                        websocket::write_close(code.unwrap_or(close::NORMAL), "", None, &mut self.out);
                        (self.state, self.since_ns) = (State::Reply, now);
                    }
                    return;
                }
                // The server closes without a close frame, as remote-core-poc does.
                Ok(Some(Event::Binary(_))) | Err(_) => {
                    self.cut();
                    return;
                }
            }
        }
    }
}

enum Answer {
    Reply(u16, Vec<u8>),
    Upgrade(Vec<u8>, Range, FlowShare),
}

impl Answer {
    fn refusal(refusal: &Refusal) -> Answer {
        Answer::Reply(refusal.status, http::refusal_response(refusal))
    }
}

fn answer(request: &Request<'_>, ledgers: &LedgerBuffer, server: Server<'_>, policy: &mut dyn AccessPolicy) -> Answer {
    let (path, query) = request.path_and_query();
    match path {
        "/healthz" => {
            let mut body = ledgers.health(server.subscribers, server.run);
            if let (Some(now_ns), Some(end)) = (policy.utc_ns(), body.rfind('}')) {
                body.insert_str(end, &format!(",\"now_ns\":{now_ns}"));
            }
            let mut reply = http::response(200, "application/json", &body, &[]);
            if request.method == "HEAD" {
                reply.truncate(reply.len() - body.len());
            }
            Answer::Reply(200, reply)
        }
        "/stream" => match stream(request, query, ledgers, server, policy) {
            Ok((reply, range, share)) => Answer::Upgrade(reply, range, share),
            Err(refusal) => Answer::refusal(&refusal),
        },
        _ => Answer::refusal(&Refusal::new(404, "404 page not found")),
    }
}

/// Checks a request for the stream: token, range, upgrade, limits.
fn stream(
    request: &Request<'_>,
    query: &str,
    ledgers: &LedgerBuffer,
    server: Server<'_>,
    policy: &mut dyn AccessPolicy,
) -> Result<(Vec<u8>, Range, FlowShare), Refusal> {
    let token = query::first_value(query, "token");
    if !policy.admits(request.fields.first("authorization"), token.as_deref()) {
        return Err(Refusal::new(401, "this server needs a token: send Authorization: Bearer, or the parameter token"));
    }
    // A wrong range is reported before a wrong upgrade, as in remote-core-poc.
    let range = query::parse(query).map_err(|error| Refusal::new(400, error.to_string()))?;
    let asked = match policy.flows_max() {
        0 => None,
        _ => share::parse(query).map_err(|error| Refusal::new(400, error.to_string()))?,
    };
    let accept = http::judge_upgrade(request)?;
    let max = policy.flows_max();
    let (share, id) = match asked {
        None => (FlowShare::WHOLE, None),
        Some(FlowRequest::First(flows)) => (FlowShare::new(0, flows.min(max)), None),
        Some(FlowRequest::Other { share, id }) => match policy.flows_of(id) {
            Some(flows) if flows == share.flows() => (share, Some(id)),
            Some(flows) => {
                return Err(Refusal::new(400, format!("flows = {}, but this subscription has {flows}", share.flows())));
            }
            None => return Err(Refusal::new(409, "no such subscription: it has ended, or this is another server")),
        },
    };
    let id = policy.enter(share, id, asked.is_some())?;
    let offer = id.map(|id| FlowOffer { max, id }.to_string());
    let mut extra = vec![(RUN_FIELD, server.run)];
    extra.extend(offer.as_deref().map(|offer| (FLOWS_FIELD, offer)));
    // The client learns the next ledger. If the connection breaks before, the client requests this one.
    let coming = ledgers.coming().filter(|&next| range.is_tip() || range.start() > next).map(|next| next.to_string());
    extra.extend(coming.as_deref().map(|next| (NEXT_FIELD, next)));
    Ok((http::upgrade_response(&accept, &extra), range, share))
}
