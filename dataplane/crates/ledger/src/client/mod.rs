//! The client of a ledger stream as a state machine: it takes the bytes of a connection and returns verified ledgers. After a lost
//! connection it continues with the ledger after the last verified one.
//!
//! It reads no clock and opens no socket; `ledger::follow` does that. [`Client::connect`] begins each connection.

pub mod assemble;
pub(crate) mod backoff;
pub mod connection;
pub(crate) mod continuity;
pub mod error;
pub mod files;
pub mod flows;
pub mod follow;
mod limits;
pub mod query;
pub mod reasons;
pub mod socket;
#[cfg(feature = "ledger-async")]
pub mod stream;
pub mod token;
pub mod unpack;
pub(crate) mod upstreams;
pub mod url;

use sluice_base::wire::ledger::{Message, close, decode};

use super::client::assemble::{Assembler, AssemblyError, Ledger, Limits, StreamError};
pub use super::client::backoff::Backoff;
use super::client::connection::{Connection, ConnectionEvent, State};
pub use super::client::error::{ClientError, Truncated};
use super::client::flows::{FLOWS_MAX, Merge, MergeDecision};
use super::client::query::Range;
use super::client::url::Url;

/// The field of the answer that names the run. Only sluice sends it.
pub const RUN_FIELD: &str = "Sluice-Run";
/// The field of the answer that names the next ledger, if the requested one does not exist yet.
pub const NEXT_FIELD: &str = "Sluice-Next";

/// A live client has room for a ledger of this size before the first one comes: 14.5 MiB is a ledger under load.
pub(crate) const READY_BYTES: usize = 16 << 20;

/// Random bytes for a connection: 16 for its key, 8 for its masks.
pub type Nonce = [u8; 24];

/// The result of reading the received bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advanced {
    /// A message that completed no ledger ([`Client::message`] only).
    Message,
    /// A verified ledger: [`Client::ledger`].
    Ledger,
    /// More bytes are needed.
    Wait,
    /// The stream is complete.
    Done,
}

/// The client.
pub struct Client {
    assembler: Assembler,
    limits: Limits,
    /// The connections. There is always a first one.
    lines: Vec<Connection>,
    merge: Merge,
    /// Most connections to request.
    flows_max: usize,
    /// The first requested ledger; `None` for the newest one, until it begins.
    first: Option<u32>,
    /// Most connections now: `flows_max`, or 1.
    flows_now: usize,
    /// Since the last ledger, a further connection was refused, or the parts of a ledger did not fit together.
    needs_one_flow: bool,
    /// The next connection replaces a silent one.
    has_left_silent: bool,
    /// This connection has replaced a silent one. Its server continues at `tip`, whatever its run.
    keeps_tip: bool,
    /// The run of the last verified ledger.
    run: Option<Option<String>>,
    run_now: Option<String>,
    /// For a request of the newest ledger: the run and the next ledger that the server named before the first ledger.
    tip: Option<(Option<String>, u32)>,
    /// The run of the last server, if that had no ledger at a request for the newest one. All its ledgers are then wanted.
    empty_run: Option<String>,
    /// The ledger of a `tip` that was given up, because the next connection had another run.
    dropped_tip: Option<u32>,
    /// Another run has followed one of these two servers, and this is its next ledger. Its earlier ones may have come while the client waited.
    late_start: Option<u32>,
}

impl Client {
    /// A client for a range, with one connection.
    ///
    /// # Errors
    /// zstd got no memory.
    pub fn new(range: Range, limits: Limits) -> std::io::Result<Client> {
        Client::with_flows(range, limits, 1)
    }

    /// A client for a range with several connections: as many as the server offers, at most `flows` (1 to [`FLOWS_MAX`]).
    /// [`Client::lines`] returns their number.
    ///
    /// # Errors
    /// zstd got no memory.
    pub fn with_flows(range: Range, limits: Limits, flows: usize) -> std::io::Result<Client> {
        Ok(Client {
            assembler: Assembler::new(range, limits)?,
            limits,
            lines: vec![Connection::new(limits.chunk_bytes_max)],
            merge: Merge::new(1),
            flows_max: flows.clamp(1, FLOWS_MAX),
            flows_now: 1,
            needs_one_flow: false,
            has_left_silent: false,
            keeps_tip: false,
            first: None,
            run: None,
            run_now: None,
            tip: None,
            empty_run: None,
            dropped_tip: None,
            late_start: None,
        })
    }

    /// Begins a new first connection. Its first output is the request for the rest of the range. `authorization` is the value of that
    /// field. Earlier connections end. Panics if the range is complete.
    pub fn connect(&mut self, url: &Url, authorization: Option<&str>, nonce: Nonce) {
        self.assembler.cut();
        self.lines.iter_mut().for_each(|line| _ = line.disconnected());
        self.merge = Merge::new(1);
        self.keeps_tip = std::mem::take(&mut self.has_left_silent) || self.keeps_tip && self.falls_back();
        self.flows_now = if self.needs_one_flow { 1 } else { self.flows_max };
        // The connection before was lost before its first ledger. Request the ledger that was next then, so that none is missing.
        if let Some((_, next)) = self.tip {
            self.assembler.begin_at(next);
        }
        let rest = self.assembler.rest();
        self.first = (!rest.is_tip()).then_some(rest.start());
        let mut target = url.target(&rest);
        // The server would take another `id` for the name of a subscription.
        if self.flows_now > 1 && !url.has_parameter("id") {
            target = target.replacen('?', &format!("?flows={}&", self.flows_now), 1);
        }
        self.lines[0].connect(url, &target, authorization, nonce);
    }

    /// The number of connections: 1 until the first one is answered and knows its first ledger, then the number that the server
    /// accepted. Begin the further ones with [`Client::connect_flow`].
    pub fn lines(&self) -> usize {
        if self.first.is_some() && !self.is_complete() { self.flows() } else { 1 }
    }

    /// The number of connections that share the ledgers now.
    fn flows(&self) -> usize {
        let offer = self.lines[0].offer().filter(|_| self.lines[0].is_streaming());
        offer.map_or(1, |offer| offer.max.min(self.flows_now))
    }

    /// Begins a further connection, from 1 to [`Client::lines`] − 1. Panics for another number.
    pub fn connect_flow(&mut self, flow: usize, url: &Url, authorization: Option<&str>, nonce: Nonce) {
        let flows = self.flows();
        assert!((1..self.lines()).contains(&flow), "flow {flow} of {flows}");
        let (Some(first), Some(offer)) = (self.first, self.lines[0].offer()) else {
            unreachable!("the first connection has named the subscription")
        };
        // Skip the ledgers that the first connection has completed alone.
        let first = self.last().map_or(first, |last| first.max(last + 1));
        let rest = Range::new(first, self.assembler.range().end()).expect("a part of the requested range");
        let ours = format!("?flow={flow}&flows={flows}&id={}&", offer.id);
        let target = url.target(&rest).replacen('?', &ours, 1);
        while self.lines.len() <= flow {
            self.lines.push(Connection::new(self.limits.chunk_bytes_max));
        }
        self.lines[flow].connect(url, &target, authorization, nonce);
    }

    /// One of the connections. Panics if it was not begun.
    pub fn line(&mut self, flow: usize) -> &mut Connection {
        &mut self.lines[flow]
    }

    /// The connection whose bytes are needed next. The others can wait.
    pub fn due(&self) -> usize {
        self.merge.due()
    }

    /// The requested range.
    pub fn range(&self) -> Range {
        self.assembler.range()
    }

    /// The last verified ledger.
    pub fn last(&self) -> Option<u32> {
        self.assembler.last()
    }

    /// The open ledger.
    pub fn open(&self) -> Option<u32> {
        self.assembler.open()
    }

    /// Whether every ledger of the range was verified.
    pub fn is_complete(&self) -> bool {
        self.assembler.is_complete()
    }

    /// The run, if the server names it. Only sluice does.
    pub fn run(&self) -> Option<&str> {
        self.run_now.as_deref()
    }

    /// Whether the first connection is upgraded.
    pub fn is_streaming(&self) -> bool {
        self.lines[0].is_streaming()
    }

    /// Reads the received bytes up to the next ledger. Call it until it returns [`Advanced::Wait`], then read more.
    ///
    /// # Errors
    /// See [`ClientError`]. The connection has ended then: send its output, which may hold a close, and end it.
    pub fn advance(&mut self) -> Result<Advanced, ClientError> {
        loop {
            match self.message(&mut |_| ())? {
                Advanced::Message => {}
                other => return Ok(other),
            }
        }
    }

    /// Takes at most one message, and gives it to `tap` if it is correct at this place. See [`Assembler::push_decoded`].
    ///
    /// # Errors
    /// As [`Client::advance`].
    pub fn message(&mut self, tap: &mut impl FnMut(&Message<'_>)) -> Result<Advanced, ClientError> {
        self.answered()?;
        if self.assembler.is_complete() && self.is_streaming() {
            self.close(close::NORMAL, close::RANGE_COMPLETE);
        }
        match self.lines[0].state() {
            State::Done => Ok(Advanced::Done),
            State::Idle | State::Answer | State::Refused(..) => Ok(Advanced::Wait),
            State::Streaming => self.step(tap),
        }
    }

    /// Reads only the answers to the requests. Never returns a ledger.
    ///
    /// # Errors
    /// As [`Client::advance`].
    pub fn answered(&mut self) -> Result<Advanced, ClientError> {
        for flow in 0..self.lines.len() {
            let line = &mut self.lines[flow];
            if line.is_streaming() || !line.is_open() {
                continue;
            }
            // A load balancer gives a further connection to another server, which refuses it.
            line.answered().inspect_err(|_| self.needs_one_flow |= flow > 0)?;
            if line.is_streaming() {
                self.judge_run(flow)?;
            }
        }
        Ok(Advanced::Wait)
    }

    /// Checks that an answered connection has the run of the ledgers so far, and of the other connections.
    fn judge_run(&mut self, flow: usize) -> Result<(), ClientError> {
        let now = self.lines[flow].run().map(String::from);
        let before = self.run.clone();
        if flow > 0 && now != self.run_now && before.as_ref().is_none_or(|before| *before == now) {
            // No ledger of the other run was returned, so another connection can decide which run it is.
            self.lines[flow].close(close::NORMAL, close::CONSUMER_DONE);
            return Err(ClientError::FlowsApart);
        }
        if flow == 0 {
            self.run_now.clone_from(&now);
            self.merge = Merge::new(self.flows());
            self.judge_tip(&now)?;
        }
        match before {
            Some(before) if before != now => {
                self.lines[flow].close(close::NORMAL, close::CONSUMER_DONE);
                Err(ClientError::RunChanged { before, now })
            }
            _ => Ok(()),
        }
    }

    /// Stores which ledger comes next after a request for the newest one. If the run has changed, the newest ledger is requested
    /// again.
    fn judge_tip(&mut self, now: &Option<String>) -> Result<(), ClientError> {
        let has_left_empty = self.empty_run.take_if(|run| Some(&*run) != now.as_ref()).is_some();
        let has_passed_tip = self.dropped_tip.take().zip(self.coming()).is_some_and(|(awaited, next)| awaited < next);
        let may_skip = has_left_empty || has_passed_tip;
        self.late_start = self.coming().filter(|_| may_skip && self.range().is_tip() && self.last().is_none());

        if self.last().is_some() {
            (self.tip, self.empty_run) = (None, None);
        } else if self.tip.as_ref().is_some_and(|(run, _)| run != now) && !self.keeps_tip {
            self.dropped_tip = self.tip.take().map(|(_, awaited)| awaited);
            self.assembler.begin_at(0);
            self.lines[0].close(close::NORMAL, close::CONSUMER_DONE);
            return Err(ClientError::FlowsApart);
        } else if self.range().is_tip() && self.coming().is_none() {
            self.empty_run.clone_from(now);
        } else if self.range().is_tip() && self.empty_run.is_some() {
            // Its first ledgers came between two connections. It names its oldest one when it refuses ledger 1.
            self.tip = Some((now.clone(), 1));
            self.lines[0].close(close::NORMAL, close::CONSUMER_DONE);
            return Err(ClientError::FlowsApart);
        } else if self.range().is_tip() {
            self.tip = self.coming().map(|next| (now.clone(), next));
        }
        Ok(())
    }

    /// The first ledger that the connection requested; `None` for the newest one, until it begins.
    pub fn first(&self) -> Option<u32> {
        self.first
    }

    /// The next ledger of the server, if the requested one does not exist yet.
    pub fn coming(&self) -> Option<u32> {
        self.lines[0].coming()
    }

    /// Accepts only ledgers of this run. `None`: only from a server that names no run.
    pub fn expect_run(&mut self, run: Option<String>) {
        self.run = Some(run);
    }

    /// Accepts any run on the next connection. The caller checks the hashes of its ledgers instead.
    pub(crate) fn forget_run(&mut self) {
        self.run = None;
    }

    /// Refuses the last completed ledger and closes the connections. The next connection requests that ledger again.
    pub(crate) fn refuse(&mut self) {
        self.assembler.take_back();
        self.stop();
    }

    /// Closes the connections to a server that sends no ledger.
    pub(crate) fn leave_silent(&mut self) {
        self.has_left_silent = true;
        self.stop();
    }

    /// A warning if this connection may leave out ledgers that came while the client waited for its first one.
    pub(crate) fn late_start_warning(&self) -> Option<String> {
        let next = self.late_start?;
        Some(format!(
            "beginning with ledger {next}: the server has earlier ones, which came while the client waited. To get them, name the first ledger"
        ))
    }

    /// Whether it asks for the newest ledger again, because the server's run has changed before the first one came.
    pub(crate) fn has_dropped_tip(&self) -> bool {
        self.dropped_tip.is_some()
    }

    /// Whether it asks for the first ledgers of a server that was empty.
    pub(crate) fn seeks_first_ledgers(&self) -> bool {
        self.empty_run.is_some() && self.tip.is_some()
    }

    /// Whether the next attempt has one connection, unlike the last one.
    pub(crate) fn falls_back(&self) -> bool {
        self.needs_one_flow && self.flows_now > 1
    }

    /// Takes the memory for ledgers from the client that this one replaces, and what it has learned about flows.
    pub(crate) fn take_over(&mut self, before: &mut Client) {
        self.exchange(before.exchange(Vec::new()));
        self.needs_one_flow |= before.needs_one_flow;
    }

    /// The next ledger; 0 while any will do.
    pub(crate) fn wanted(&self) -> u32 {
        let next = self.last().map(|last| last.saturating_add(1));
        next.or(self.first).or(self.tip.as_ref().map(|tip| tip.1)).unwrap_or(self.range().start())
    }

    /// The last completed ledger, until more is read.
    pub fn ledger(&self) -> Option<Ledger<'_>> {
        self.assembler.verified()
    }

    /// Provides the memory of a ledger before it comes: see [`Assembler::make_room`].
    pub(crate) fn make_room(&mut self, bytes: usize) {
        self.assembler.make_room(bytes);
    }

    /// Replaces the buffer of that ledger: see [`Assembler::exchange`].
    pub fn exchange(&mut self, other: Vec<u8>) -> Vec<u8> {
        self.assembler.exchange(other)
    }

    /// One of the connections has ended. `Ok`: the stream is complete. Otherwise end all of them.
    ///
    /// # Errors
    /// [`ClientError::Disconnected`], or a refusal whose text ended here.
    pub fn disconnected(&mut self, flow: usize) -> Result<(), ClientError> {
        let (state, refusal) = self.lines[flow].disconnected();
        self.needs_one_flow |= flow > 0 && refusal.is_some();
        let inside = self.assembler.open();
        self.assembler.cut();
        match (state, refusal) {
            (State::Done, _) => Ok(()),
            (_, Some(refusal)) => Err(refusal),
            _ => Err(ClientError::Disconnected { inside }),
        }
    }

    /// Stops the stream: the last output is a close.
    pub fn stop(&mut self) {
        self.close(close::NORMAL, close::CONSUMER_DONE);
    }

    fn close(&mut self, code: u16, reason: &str) {
        self.lines.iter_mut().filter(|line| line.state() != State::Idle).for_each(|line| line.close(code, reason));
        if self.lines[0].state() == State::Idle {
            self.lines[0].close(code, reason);
        }
    }

    /// Handles frames until a message comes.
    fn step(&mut self, tap: &mut impl FnMut(&Message<'_>)) -> Result<Advanced, ClientError> {
        loop {
            let due = self.merge.due();
            let Some(line) = self.lines.get_mut(due) else { return Ok(Advanced::Wait) };
            match line.next() {
                Ok(ConnectionEvent::Nothing) => return Ok(Advanced::Wait),
                Ok(ConnectionEvent::Message) => {}
                Ok(ConnectionEvent::Close { code, reason }) => {
                    let judged = match judge_close(&self.assembler, code, &reason) {
                        // Only this connection is too far behind, not the others.
                        Err(ClientError::TooFarBehind { requested, bounds: Some((oldest, _)) })
                            if self.merge.flows() > 1 && requested >= oldest =>
                        {
                            Err(ClientError::FlowsApart)
                        }
                        // The oldest ledger is 0 while the first one is still open.
                        Err(ClientError::TooFarBehind { bounds: Some((oldest, _)), .. })
                            if self.seeks_first_ledgers() && self.last().is_none() =>
                        {
                            self.tip = Some((self.run_now.clone(), oldest.max(1)));
                            Err(ClientError::FlowsApart)
                        }
                        // The silent server was far behind, and the caller wants only the newest ledger.
                        Err(ClientError::TooFarBehind { bounds: Some((_, latest @ 1..)), .. })
                            if self.keeps_tip && self.tip.is_some() =>
                        {
                            self.tip = Some((self.run_now.clone(), latest));
                            Err(ClientError::FlowsApart)
                        }
                        judged => judged,
                    };
                    self.close(close::NORMAL, "");
                    self.assembler.cut();
                    return judged.map(|()| Advanced::Done);
                }
                Err(error) => {
                    self.close(close::PROTOCOL, "");
                    return Err(error);
                }
            }
            match self.take(due, tap) {
                Ok(None) => {}
                Ok(Some(false)) => return Ok(Advanced::Message),
                Ok(Some(true)) => {
                    self.run = Some(self.run_now.clone());
                    (self.needs_one_flow, self.keeps_tip) = (false, false);
                    return Ok(Advanced::Ledger);
                }
                Err(error) => {
                    self.close(close::PROTOCOL, "");
                    return Err(self.judge_mixed(error));
                }
            }
        }
    }

    /// Takes a message of one connection. Returns whether it completes a ledger. Ignores it if another connection had it already.
    fn take(&mut self, due: usize, tap: &mut impl FnMut(&Message<'_>)) -> Result<Option<bool>, StreamError> {
        let message = decode(self.lines[due].message()).map_err(AssemblyError::from)?;
        // On a single connection a ledger may begin again with other chunks. Messages of several connections are put in order first.
        if self.merge.flows() > 1 {
            match self.merge.judge(due, &message)? {
                MergeDecision::Take => {}
                MergeDecision::Drop => return Ok(None),
                MergeDecision::Again => {
                    self.assembler.discarded();
                    return Ok(None);
                }
            }
        }
        let completed = self.assembler.push_decoded(&message, tap)?;
        if let Message::Begin(begin) = &message {
            self.first.get_or_insert(begin.sequence);
        }
        Ok(Some(completed))
    }

    /// A source that restarts may cut a ledger into other chunks. Chunks of both versions look alike, and a connection that was ahead
    /// has those of the first. So a difference that only the complete ledger shows may be no error of the server.
    fn judge_mixed(&mut self, error: StreamError) -> ClientError {
        use AssemblyError::{Bytes, Checksum, ChunkCount, LedgerBytes};
        match (error, self.assembler.open()) {
            (
                StreamError::Protocol(
                    error @ (Bytes { .. } | Checksum { .. } | ChunkCount { .. } | LedgerBytes { .. }),
                ),
                Some(sequence),
            ) if self.merge.flows() > 1 => {
                self.needs_one_flow = true;
                ClientError::Mixed { sequence, error }
            }
            (error, _) => error.into(),
        }
    }
}

/// Decides whether a stream is complete after a normal close. Not the close code decides, but the ledgers that came.
fn judge_close(assembler: &Assembler, code: Option<u16>, reason: &str) -> Result<(), ClientError> {
    let range = assembler.range();
    match code {
        _ if assembler.is_complete() => Ok(()),
        Some(close::TOO_FAR_BEHIND) => Err(ClientError::TooFarBehind {
            requested: assembler.rest().start(),
            bounds: close::parse_too_far_behind(reason),
        }),
        Some(close::NORMAL | close::GOING_AWAY) => {
            let truncated = match (assembler.open(), assembler.last(), range.end()) {
                (Some(sequence), ..) => Truncated::Inside { sequence },
                (None, Some(last), Some(end)) => Truncated::Short { last, end },
                (None, None, Some(end)) if !range.is_tip() => Truncated::Nothing { start: range.start(), end },
                // No ledger is missing: the range has no end, or it ended before the server's newest ledger.
                _ => return Ok(()),
            };
            Err(ClientError::Truncated(truncated))
        }
        _ => Err(ClientError::Closed { code, reason: reason.into() }),
    }
}
