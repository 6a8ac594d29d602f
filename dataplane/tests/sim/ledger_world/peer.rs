//! The connections between a client and a server.

use std::collections::VecDeque;

use sluice::internal::ledger::server::subscriber::{Connection, Server, Step};
use sluice::internal::wire::ledger::decode;

use super::*;

/// One connection: the server's side, and what is on its way.
#[derive(Default)]
pub(super) struct Pipe {
    connection: Option<Connection>,
    pub(super) entered: Option<Entered>,
    up: Vec<u8>,
    down: VecDeque<u8>,
    /// Inside a ledger, as far as the server has sent.
    inside: bool,
}

/// A client with its connections to a server.
pub struct Peer {
    pub client: Client,
    pub(super) pipes: Vec<Pipe>,
    pub(super) wait: u32,
    /// A byte of a chunk that was sent to it is another one.
    pub(super) corrupted: bool,
}

impl Peer {
    pub fn new(range: Range, flows: usize) -> Peer {
        let client = Client::with_flows(range, Limits::default(), flows).expect("zstd");
        Peer { client, pipes: Vec::new(), wait: 0, corrupted: false }
    }

    /// Connects, unless it waits; whether it has connections.
    pub fn connect(&mut self, tools: &mut Tools) -> bool {
        if !self.pipes.is_empty() {
            return true;
        }
        if self.wait > 0 {
            self.wait -= 1;
            return false;
        }
        self.corrupted = false;
        self.client.connect(&tools.url, None, tools.random.random());
        self.pipes.push(Pipe { connection: Some(Connection::new(tools.now, Default::default())), ..Pipe::default() });
        true
    }

    /// Connects the further flows that were agreed on.
    pub(super) fn open_flows(&mut self, tools: &mut Tools) {
        while !self.pipes.is_empty() && self.pipes.len() < self.client.lines() {
            let flow = self.pipes.len();
            self.client.connect_flow(flow, &tools.url, None, tools.random.random());
            let mut pipe = Pipe { connection: Some(Connection::new(tools.now, Default::default())), ..Pipe::default() };
            self.client.line(flow).take_output(&mut pipe.up);
            let request = String::from_utf8(std::mem::take(&mut pipe.up)).expect("a request is text");
            pipe.up = match tools.bug {
                Bug::FlowShifted if self.client.lines() > 2 => match flow {
                    1 => request.replace("flow=1&", "flow=2&"),
                    _ => request.replace("flow=2&", "flow=1&"),
                },
                Bug::FlowLate => {
                    let (before, after) = request.split_once("start=").expect("it asks for a range");
                    let digits = after.bytes().take_while(u8::is_ascii_digit).count();
                    let start: u32 = after[..digits].parse().expect("a number");
                    format!("{before}start={}{}", start + 1, &after[digits..])
                }
                _ => request,
            }
            .into_bytes();
            self.pipes.push(pipe);
        }
    }

    /// All connections are gone.
    pub fn hang_up(&mut self, node: &mut Node, tools: &mut Tools) {
        for pipe in self.pipes.drain(..) {
            node.door.leave(pipe.entered);
        }
        self.wait = tools.random.random_range(1..5);
    }

    /// What the server does for its connections in a turn.
    pub fn serve(&mut self, node: &mut Node, tools: &mut Tools, relay: bool) {
        for flow in 0..self.pipes.len() {
            self.client.line(flow).take_output(&mut self.pipes[flow].up);
            let corrupted = self.pipes[flow].serve(node, tools, flow, relay);
            self.corrupted |= corrupted;
        }
    }

    /// Bytes reach the client: of the flow that is due, and of those that are being answered.
    pub fn pull(&mut self, tools: &mut Tools) {
        for flow in 0..self.pipes.len() {
            if self.client.line(flow).is_streaming() && flow != self.client.due() {
                continue;
            }
            let pipe = &mut self.pipes[flow];
            let piece = tools.random.random_range(1..5_000).min(pipe.down.len());
            let bytes: Vec<u8> = pipe.down.drain(..piece).collect();
            if let Some(connection) = &mut pipe.connection
                && piece > 0
            {
                connection.progress(pipe.down.is_empty(), tools.now);
            }
            self.client.line(flow).feed(&bytes);
        }
    }

    /// Whether a connection takes no more.
    pub fn is_full(&self) -> bool {
        self.pipes.iter().any(|pipe| pipe.down.len() >= PIPE_BYTES)
    }

    /// A connection that ended, as its client sees it once it has read everything.
    pub fn ended(&mut self) -> Option<Result<(), ClientError>> {
        for flow in 0..self.pipes.len() {
            let pipe = &self.pipes[flow];
            let over = pipe.connection.is_none() && pipe.down.is_empty();
            if over && (!self.client.line(flow).is_streaming() || flow == self.client.due()) {
                return Some(self.client.disconnected(flow));
            }
        }
        None
    }
}

impl Pipe {
    pub(super) fn serve(&mut self, node: &mut Node, tools: &mut Tools, flow: usize, relay: bool) -> bool {
        let Some(connection) = &mut self.connection else { return false };
        let taken = if self.up.is_empty() { 0 } else { tools.random.random_range(1..=self.up.len()) };
        let up: Vec<u8> = self.up.drain(..taken).collect();
        let server = Server { run: &node.announced, subscribers: node.door.streams };
        connection.on_bytes(&up, &node.hub, server, &mut node.door, tools.now);
        if let Some(entered) = node.door.entered.take() {
            self.entered = Some(entered);
        }
        connection.on_time(tools.now);
        let memory_bytes = connection.memory_bytes();
        assert!(memory_bytes <= CONNECTION_BYTES_MAX, "a connection holds {memory_bytes} bytes");
        let mut corrupted = false;
        while self.down.len() < PIPE_BYTES {
            let Some(connection) = &mut self.connection else { break };
            match connection.poll(&mut node.hub, tools.now) {
                Step::Wait => break,
                Step::End => {
                    self.connection = None;
                    node.door.leave(self.entered.take());
                }
                Step::Bytes(bytes) => self.down.extend(bytes),
                Step::Message(message) => corrupted |= self.send(&message, node.tainted, tools, flow, relay),
                Step::Stored(stored, frame) => self.read(node, tools, stored, frame),
            }
        }
        corrupted
    }

    /// A message goes onto the connection; whether it is another one when it arrives.
    fn send(
        &mut self,
        message: &Encoded,
        node_tainted: Option<u32>,
        tools: &mut Tools,
        flow: usize,
        relay: bool,
    ) -> bool {
        let again = std::mem::replace(&mut self.inside, true);
        let (mut chunk_bytes, mut tainted) = (0, false);
        match decode(message.message()).expect("a message") {
            Message::Begin(_) if again && flow > 0 && tools.bug == Bug::FlowAgainHidden => return false,
            Message::Begin(_) => {}
            Message::End(_) => {
                self.inside = false;
                if flow > 0 && tools.bug == Bug::FlowEndLost {
                    return false;
                }
            }
            Message::Chunk(header, payload) => {
                chunk_bytes = payload.len();
                tainted = node_tainted == Some(header.sequence);
                if flow > 0 && tools.shows(Bug::FlowChunkTwice, 20) {
                    self.down.extend(message.frame());
                }
            }
        }
        if tools.shows(Bug::MessageLost, 50) {
            return false;
        }
        self.down.extend(message.frame());
        let corrupted = relay && tools.faults && chunk_bytes > 0 && tools.chance(tools.plan.corrupt_one_in);
        if corrupted && let Some(last) = self.down.back_mut() {
            *last ^= 0x10;
        }
        corrupted || tainted
    }

    /// Frames of a stored ledger are read, checked and sent.
    fn read(&mut self, node: &mut Node, tools: &mut Tools, mut stored: StoredLedger, frame: u32) {
        let Some(connection) = &mut self.connection else { return };
        let segment = &node.disk.segments[&stored.segment];
        if tools.shows(Bug::WrongPlace, 5) {
            let other = retention::open(&segment.bytes[..]).expect("a segment");
            stored = other.records[tools.random.random_range(0..other.records.len())].stored;
        }
        let read = retention::read_record(&segment.bytes[..], stored.segment, stored.offset);
        let rest = match &read {
            Ok(Ok((_, checks))) => checks.get(frame as usize..).filter(|rest| !rest.is_empty()),
            _ => None,
        };
        let (Some(rest), Ok(Ok((record, checks)))) = (rest, &read) else {
            // It is not there: it leaves retention, and a client that returns gets this error.
            node.hub.prune(stored.sequence + 1);
            return connection.lost();
        };
        let (frames, bytes) = retention::run(rest, tools.random.random_range(1..30_000));
        let skipped: u64 = checks[..frame as usize].iter().map(|check| u64::from(check.bytes)).sum();
        let at = (stored.offset + record.frames_at() + skipped) as usize;
        let mut run = segment.bytes[at..at + bytes as usize].to_vec();
        let misread = tools.random.random_range(0..200) == 0 && !run.is_empty();
        if misread {
            let at = tools.random.random_range(0..run.len());
            run[at] ^= 1;
        }
        if !retention::frames_hold(&rest[..frames], &run) && tools.bug != Bug::ReadUnchecked {
            tools.tally.lost_reads += 1;
            if !misread {
                node.hub.prune(stored.sequence + 1);
            }
            return connection.lost();
        }
        tools.tally.stored_runs += 1;
        if tools.bug == Bug::WrongPlace && frames as u32 > stored.frames - frame {
            return connection.lost();
        }
        // A flow carries its own chunks only, from wherever they come.
        let (share, mut rest_of_run) = (connection.share(), &run[..]);
        for (place, check) in (frame as usize..).zip(&rest[..frames]) {
            let (bytes, after) = rest_of_run.split_at(check.bytes as usize);
            rest_of_run = after;
            if share.takes(place, Some(stored.frames as usize - 1)) || tools.bug == Bug::FlowStoredWhole {
                self.down.extend(bytes);
            }
        }
        connection.took(frames as u32, tools.now);
        self.inside = false;
    }
}
