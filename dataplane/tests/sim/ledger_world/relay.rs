//! A server whose source is another server.

use sluice::internal::ledger::client::Advanced;
use sluice::internal::ledger::encode::message::HEADROOM;
use sluice::internal::wire::ledger::Codec;

use super::*;

/// A relay: another server is the source, and its messages are passed on as they come. What the relay's worker decides, without
/// its sockets.
pub struct Relay {
    pub(super) peer: Peer,
    joined: bool,
    greeted: bool,
    pub(super) begun: Option<u32>,
    pub over: bool,
}

/// What a relay's step came to.
enum Went {
    On,
    Waits,
    /// The connections are gone.
    Away,
}

impl Relay {
    /// A relay that continues after `latest`; 0: nothing is stored, it begins with the live ledger.
    pub fn new(latest: u32, tools: &mut Tools) -> Relay {
        let start = match (latest, tools.bug) {
            (0, _) => 0,
            (latest, Bug::RelayEarly) => latest,
            (latest, Bug::RelayLate) => latest + 2,
            (latest, _) => latest + 1,
        };
        let flows = tools.random.random_range(1..=tools.plan.flows_max as usize);
        let peer = Peer::new(Range::new(start, None).expect("a range"), flows);
        Relay { peer, joined: latest > 0, greeted: false, begun: None, over: false }
    }

    pub(super) fn turn(&mut self, upstream: &mut Node, node: &mut Node, tools: &mut Tools) -> Result<(), String> {
        if self.over || node.draining.is_some() && node.hub.open_sequence().is_none() {
            return Ok(());
        }
        if !self.peer.connect(tools) {
            return Ok(());
        }
        self.peer.serve(upstream, tools, true);
        for _ in 0..tools.random.random_range(1..6) {
            self.peer.pull(tools);
            loop {
                match self.step(node, tools) {
                    Ok(Went::On) => {}
                    Ok(Went::Waits) => break,
                    Ok(Went::Away) => {
                        self.hang_up(upstream, tools);
                        return Ok(());
                    }
                    Err(what) => return Err(format!("relay: {what}")),
                }
            }
            if self.greeted {
                self.peer.open_flows(tools);
            }
            if let Some(ended) = self.peer.ended() {
                let done = ended.map_or_else(|error| self.failed(node, error, tools), |()| Ok(()));
                self.hang_up(upstream, tools);
                return done;
            }
        }
        Ok(())
    }

    /// The connections are gone. A connection to the live ledger that broke inside its first ledger continues with that one.
    pub(super) fn hang_up(&mut self, upstream: &mut Node, tools: &mut Tools) {
        self.peer.hang_up(upstream, tools);
        self.greeted = false;
        let client = &self.peer.client;
        if client.range().is_tip()
            && client.last().is_none()
            && let Some(begun) = self.begun
        {
            self.from(begun, tools);
        }
    }

    pub(super) fn from(&mut self, start: u32, tools: &mut Tools) {
        let flows = tools.random.random_range(1..=tools.plan.flows_max as usize);
        let range = Range::new(start, None).expect("a range");
        self.peer.client = Client::with_flows(range, Limits::default(), flows).expect("zstd");
    }

    fn step(&mut self, node: &mut Node, tools: &mut Tools) -> Result<Went, String> {
        let client = &mut self.peer.client;
        let mut items = Vec::new();
        let step = match client.answered() {
            Err(error) => Err(error),
            Ok(_) if client.is_streaming() && !self.greeted => return self.greet(node, tools),
            Ok(_) => client.message(&mut |message| items.push(passed_on(message))),
        };
        for item in items {
            if self.peer.corrupted && matches!(item, SourceEvent::Message(_)) {
                node.tainted = node.hub.open_sequence();
            }
            node.apply(item, tools)?;
        }
        match step {
            Ok(Advanced::Wait) => Ok(Went::Waits),
            Ok(Advanced::Message) => {
                if client.last().is_none() {
                    self.begun = client.open();
                }
                Ok(Went::On)
            }
            Ok(Advanced::Ledger) => {
                self.joined = true;
                tools.tally.relayed += 1;
                Ok(Went::On)
            }
            Ok(Advanced::Done) => {
                self.over = true;
                node.apply(SourceEvent::Finished(Outcome::Ended, None), tools)?;
                Ok(Went::Away)
            }
            Err(error) => self.failed(node, error, tools).map(|()| Went::Away),
        }
    }

    fn greet(&mut self, node: &mut Node, tools: &mut Tools) -> Result<Went, String> {
        self.greeted = true;
        let run = self.peer.client.run().expect("our servers tell it").to_string();
        if run == node.announced || tools.bug == Bug::RelayRunHidden {
            return Ok(Went::On);
        }
        if self.joined {
            self.begin_anew(0, run, node, tools)?;
            tools.tally.relay_runs += 1;
            return Ok(Went::Away);
        }
        node.apply(SourceEvent::Run(run), tools)?;
        Ok(Went::On)
    }

    fn begin_anew(&mut self, start: u32, run: String, node: &mut Node, tools: &mut Tools) -> Result<(), String> {
        self.from(start, tools);
        (self.joined, self.begun) = (false, None);
        node.apply(SourceEvent::Run(run), tools)
    }

    pub(super) fn failed(&mut self, node: &mut Node, error: ClientError, tools: &mut Tools) -> Result<(), String> {
        if self.peer.corrupted
            && tools.bug == Bug::RelayEndEarly
            && let ClientError::Stream(StreamError::Protocol(AssemblyError::Checksum { sequence, stated, .. })) = error
            && let Some(flow) = node.hub.flow()
        {
            let chunks = flow.messages().len() as u32 - 1;
            let bytes = flow.messages().iter().map(|message| message.raw_bytes() as u64).sum();
            node.end(&End { sequence, chunks, bytes, emit_end_ns: tools.now, xxh64: stated }, tools.now);
        }
        match error {
            ClientError::RunChanged { now: Some(run), .. } => {
                tools.tally.relay_runs += 1;
                self.begin_anew(0, run, node, tools)
            }
            // Nothing is kept there yet: the ledger that is in flight will be.
            ClientError::TooFarBehind { bounds: Some((0, _)), .. } => Ok(()),
            ClientError::TooFarBehind { bounds: Some((oldest, _)), .. } => {
                tools.tally.relay_gaps += 1;
                if tools.bug == Bug::RelayGapHidden {
                    self.from(oldest, tools);
                    return Ok(());
                }
                self.begin_anew(oldest, node.announced.clone(), node, tools)
            }
            ClientError::Mixed { sequence, .. } => {
                tools.tally.mixed += 1;
                let may_be = self.peer.corrupted || tools.may_be_mixed(&self.peer.client, sequence);
                if may_be { Ok(()) } else { Err(error.to_string()) }
            }
            error if error.is_retryable() => Ok(()),
            error if self.peer.corrupted => {
                self.over = true;
                tools.tally.corrupted += 1;
                node.apply(SourceEvent::Finished(Outcome::Failed, Some(error.to_string())), tools)
            }
            error => Err(error.to_string()),
        }
    }
}

/// A message as a relay passes it on.
fn passed_on(message: &Message<'_>) -> SourceEvent {
    match message {
        Message::Begin(begin) => SourceEvent::Begin(*begin),
        Message::End(end) => SourceEvent::End(*end),
        Message::Chunk(header, payload) => {
            let mut buffer = vec![0; HEADROOM];
            buffer.extend_from_slice(payload);
            let raw_bytes = match header.codec {
                Codec::Raw => payload.len(),
                Codec::Zstd => zstd::stream::decode_all(*payload).map_or(0, |raw| raw.len()),
            };
            SourceEvent::Message(Encoded::in_place(buffer.into(), *header, payload.len(), raw_bytes))
        }
    }
}
