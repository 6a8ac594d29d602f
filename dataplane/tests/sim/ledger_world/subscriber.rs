//! A subscriber that checks each ledger and each close.

use sluice::internal::ledger::client::{Advanced, Truncated};

use super::*;

/// A subscriber, and what it must see.
pub struct Subscriber {
    pub peer: Peer,
    pub range: Range,
    /// The server that it is of.
    pub node: usize,
    pub(super) flows: usize,
    pub stalled: bool,
    pub last: Option<u32>,
    /// The run that its ledgers are of.
    pub(super) run: Option<String>,
    pub ended: bool,
}

impl Subscriber {
    pub fn new(range: Range, node: usize, flows: usize) -> Subscriber {
        let peer = Peer::new(range, flows);
        Subscriber { peer, range, node, flows, stalled: false, last: None, run: None, ended: false }
    }

    /// What it does in a turn, and what its server does for it.
    pub fn turn(&mut self, node: &mut Node, tools: &mut Tools) -> Result<(), String> {
        if self.ended {
            return Ok(());
        }
        if self.peer.pipes.is_empty() && self.peer.wait == 0 && !self.resume(tools) {
            return Ok(());
        }
        if !self.peer.connect(tools) {
            return Ok(());
        }
        self.peer.serve(node, tools, false);
        if self.stalled {
            return Ok(());
        }
        for _ in 0..tools.random.random_range(1..4) * self.flows {
            self.peer.pull(tools);
            if !self.poll(node, tools)? {
                return Ok(());
            }
            self.peer.open_flows(tools);
            if let Some(ended) = self.peer.ended() {
                self.peer.hang_up(node, tools);
                match ended {
                    Ok(()) => self.ended = true,
                    Err(error) => self.judge(error, node, tools)?,
                }
                return Ok(());
            }
        }
        Ok(())
    }

    /// Looks at what is still wanted; whether anything is.
    fn resume(&mut self, tools: &Tools) -> bool {
        self.ended = self.peer.client.is_complete();
        let resumed = match (tools.bug, self.last) {
            _ if self.ended => None,
            (Bug::ResumeRepeats, Some(last)) => Some(last),
            (Bug::ResumeSkips, Some(last)) => Some(last + 2),
            _ => None,
        };
        if let Some(range) = resumed.and_then(|start| Range::new(start, self.range.end()).ok()) {
            self.peer.client = Client::with_flows(range, Limits::default(), self.flows).expect("zstd");
        }
        !self.ended
    }

    /// The network, or the client's side, ends its connections.
    pub fn cut(&mut self, node: &mut Node, tools: &mut Tools) -> Result<(), String> {
        let connected = !self.peer.pipes.is_empty();
        self.peer.hang_up(node, tools);
        if self.ended || !connected {
            return Ok(());
        }
        match self.peer.client.disconnected(0) {
            Ok(()) => self.ended = true,
            Err(error) => self.judge(error, node, tools)?,
        }
        Ok(())
    }

    /// Takes what the client has; whether its connections still stand.
    pub(super) fn poll(&mut self, node: &mut Node, tools: &mut Tools) -> Result<bool, String> {
        loop {
            let flows = self.peer.client.lines() > 1;
            match self.peer.client.advance() {
                Ok(Advanced::Wait | Advanced::Message) => return Ok(true),
                Ok(Advanced::Ledger) => {
                    let ledger = self.peer.client.ledger().expect("verified");
                    tools.tally.ledgers += 1;
                    tools.tally.live += u64::from(ledger.is_live());
                    tools.tally.partials += u64::from(ledger.discarded_partials);
                    tools.tally.by_flows += u64::from(flows);
                    let (sequence, bytes) = (ledger.sequence, ledger.bytes.to_vec());
                    self.check(sequence, &bytes, tools)?;
                }
                Ok(Advanced::Done) => {
                    tools.tally.complete += 1;
                    self.ended = true;
                    self.peer.hang_up(node, tools);
                    return self.check_end(node).map(|()| false);
                }
                Err(error) => {
                    self.peer.hang_up(node, tools);
                    self.judge(error, node, tools)?;
                    return Ok(false);
                }
            }
        }
    }

    /// A ledger must be the next one, of the run of those before, and what the source gave.
    fn check(&mut self, sequence: u32, bytes: &[u8], tools: &mut Tools) -> Result<(), String> {
        let next = match self.last {
            Some(last) => sequence == last + 1,
            None => self.range.is_tip() || sequence == self.range.start(),
        };
        if !next || self.range.end().is_some_and(|end| sequence > end) {
            return Err(format!("ledger {sequence} after {:?}", self.last));
        }
        self.last = Some(sequence);
        let run = self.peer.client.run().expect("announced").to_string();
        let id = id_of(&run)[0];
        if *self.run.get_or_insert(run.clone()) != run {
            return Err(format!("ledger {sequence} is of another run"));
        }
        match bytes == &*tools.ledger(id, sequence) {
            true => Ok(()),
            false => Err(format!("ledger {sequence} has other bytes")),
        }
    }

    /// An end without an error: nothing may be missing.
    fn check_end(&self, node: &Node) -> Result<(), String> {
        let (end, latest) = (self.range.end(), node.hub.bounds().1);
        let all = end.unwrap_or(latest).min(latest);
        match self.last {
            Some(last) if last < all => Err(format!("it ended at {last} of {all}")),
            None if !self.range.is_tip() && self.range.start() <= all => Err("it got nothing".into()),
            _ => Ok(()),
        }
    }

    /// Whether an error is true. Those that can be resumed are.
    fn judge(&mut self, error: ClientError, node: &Node, tools: &mut Tools) -> Result<(), String> {
        let (oldest, latest) = node.hub.bounds();
        let retry = error.is_retryable();
        let is_true = match &error {
            // A relay passes chunks on before it knows them to be good; where it begins the ledger again because of it, another flow may give
            // the good END first.
            ClientError::Mixed { sequence, .. } => {
                self.peer.corrupted || tools.may_be_mixed(&self.peer.client, *sequence)
            }
            _ if retry => true,
            // Retention only moves on; another run has its own bounds.
            ClientError::TooFarBehind { requested, .. } => {
                let run = self.peer.client.run();
                let told_by_another = run != Some(&node.announced);
                let reported_before =
                    run.and_then(|run| node.floor.before.get(run)).is_some_and(|floor| requested < floor);
                told_by_another
                    || reported_before
                    || *requested < node.floor.now.max(oldest) && node.hub.kept(*requested).is_none()
            }
            ClientError::RunChanged { now: Some(now), .. } => {
                self.run.as_ref().is_some_and(|run| run != now) && node.names.contains(now)
            }
            // It never says that they were good.
            ClientError::Stream(StreamError::Protocol(AssemblyError::Unpack { .. })) => self.peer.corrupted,
            ClientError::Truncated(why) => {
                // What the ledger at hand came of was dropped for another run, or for want of space.
                let is_gone = matches!(why, Truncated::Inside { sequence } if node.hub.kept(*sequence).is_none());
                node.hub.outcome().is_some() && (is_gone || self.range.end().is_some_and(|end| end > latest))
            }
            _ => false,
        };
        if !is_true {
            return Err(format!("{error} (kept {oldest} to {latest}, run {})", node.run));
        }
        self.ended = !retry;
        let tally = &mut tools.tally;
        *match &error {
            ClientError::TooFarBehind { .. } => &mut tally.too_far_behind,
            ClientError::RunChanged { .. } => &mut tally.run_changed,
            ClientError::Truncated(_) => &mut tally.truncated,
            ClientError::Stream(_) => &mut tally.corrupted,
            ClientError::Mixed { .. } => &mut tally.mixed,
            ClientError::Closed { code: Some(1012), reason } if reason == "server draining" => &mut tally.drained,
            _ => &mut tally.resumed,
        } += 1;
        Ok(())
    }
}
