//! A server that reads the node's pipe through the gate.

use sluice_base::wire::ledger::Begin;

use super::host::{Host, chunk, end};
use super::node::Node;
use super::{Bug, Tools};
use crate::meta_stream::chain::Link;
use crate::meta_stream::{Part, RecordReader};
use crate::source::gate::{ChainValidator, Ending, Gate};

pub(super) struct Server {
    pub(super) host: Host,
    reader: RecordReader,
    gate: Gate,
    validator: ChainValidator,
    sequence: u32,
    /// The open ledger's pieces, and how many of them are passed on; `None` before its BEGIN is.
    pieces: Vec<Vec<u8>>,
    sent: Option<usize>,
}

impl Server {
    pub(super) fn new(tools: &mut Tools<'_>) -> Server {
        let host = Host::new(tools);
        let (reader, gate) = (RecordReader::default(), Gate::new(host.intake.history().clone(), false, false));
        Server { host, reader, gate, validator: ChainValidator::new(None), sequence: 0, pieces: Vec::new(), sent: None }
    }

    pub(super) fn restart(&mut self, tools: &mut Tools<'_>) {
        self.host.restart(tools);
        self.gate = Gate::new(self.host.intake.history().clone(), false, false);
        (self.reader, self.validator) = (RecordReader::default(), ChainValidator::new(None));
    }

    /// Reads the pipe. Returns false if the process ends.
    pub(super) fn turn(&mut self, node: &mut Node, tools: &mut Tools<'_>) -> bool {
        let pipe = std::mem::take(&mut node.pipe);
        let read = self.read(&pipe, tools);
        if let Err(why) = &read {
            assert!(node.is_other(), "the right history is refused: {why}");
            tools.tally.refused += 1;
        }
        self.host.turn(tools);
        read.is_ok() && !node.is_dead
    }

    /// SIGTERM: no ledger that the node has committed may be missing at the end.
    pub(super) fn stop(&mut self, node: &mut Node, tools: &mut Tools<'_>) {
        node.terminate();
        if tools.bug != Bug::StopDropsPipe {
            self.turn(node, tools);
        }
        self.host.drain(tools);
        let last = node.last_commit.filter(|_| !node.is_other()).unwrap_or(0);
        assert!(self.host.latest() >= last, "the stop has lost ledger {last}");
        tools.tally.stops += 1;
    }

    fn read(&mut self, mut input: &[u8], tools: &mut Tools<'_>) -> Result<(), String> {
        let has_gate = tools.bug != Bug::NoHashes;
        loop {
            match self.reader.next(&mut input).expect("a meta stream") {
                Part::More => return Ok(()),
                Part::Begin { sequence, .. } => {
                    (self.sequence, self.pieces, self.sent) = (sequence, Vec::new(), None);
                    self.gate.begin(sequence)?;
                }
                Part::Body(bytes) if !has_gate => self.pieces.push(bytes.to_vec()),
                Part::End if !has_gate => self.publish_unchecked(),
                Part::Body(bytes) => {
                    self.pieces.push(bytes.to_vec());
                    self.gate.bytes(bytes)?;
                    if self.gate.is_live() {
                        self.send();
                    }
                }
                Part::End => self.complete(tools)?,
            }
        }
    }

    fn send(&mut self) {
        if self.sent.is_none() {
            self.host.begin(self.sequence);
        }
        for (index, piece) in self.pieces.iter().enumerate().skip(self.sent.unwrap_or(0)) {
            self.host.intake.chunk(&mut self.host.ledgers, chunk(self.sequence, index as u32, piece));
        }
        self.sent = Some(self.pieces.len());
    }

    fn complete(&mut self, tools: &mut Tools<'_>) -> Result<(), String> {
        let was_missing = self.host.ledgers.kept(self.sequence).is_none();
        if let Ending::Ask(candidate) | Ending::PublishAndAsk(candidate) = self.gate.end()? {
            let decision = self.validator.validate(&candidate, &mut self.host)?;
            if self.gate.on_decision(decision, self.validator.needs_proof()) == Some(false) {
                tools.tally.skipped += 1;
                tools.tally.filled += u64::from(was_missing && self.host.ledgers.kept(self.sequence).is_some());
                return Ok(());
            }
        }
        self.send();
        self.host.end(&end(self.sequence, self.pieces.len() as u32))
    }

    fn publish_unchecked(&mut self) {
        let (sequence, ledgers) = (self.sequence, &mut self.host.ledgers);
        if ledgers.is_real() && sequence <= ledgers.bounds().1 {
            return;
        }
        ledgers.mark_real();
        ledgers.begin(&Begin { sequence, emit_start_ns: 0 });
        ledgers.chunk(chunk(sequence, 0, &self.pieces.concat()));
        let replay = ledgers.end(&end(sequence, 1));
        self.host.offer(sequence, replay);
        let link = Link::of(sequence, &self.pieces.concat());
        link.into_iter().for_each(|link| self.host.intake.history().remember(link));
    }
}
