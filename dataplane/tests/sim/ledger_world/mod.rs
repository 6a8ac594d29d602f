//! The world of the ledger simulations, all of the stream but sockets and files: servers with their retention on simulated disks,
//! fed by a source or by another server (a relay), and subscribers over one connection or several.

mod disk;
mod node;
mod peer;
mod relay;
mod subscriber;

use std::collections::HashMap;
use std::fmt::Write;
use std::rc::Rc;

use rand::RngExt;
use rand_pcg::Pcg64Mcg;
use sluice::internal::ledger::archive::format as retention;
use sluice::internal::ledger::archive::format::Run;
use sluice::internal::ledger::archive::writer::{DiskOperation, WriterSettings};
use sluice::internal::ledger::buffer::{Outcome, StoredLedger};
use sluice::internal::ledger::client::assemble::{AssemblyError, Limits, StreamError};
use sluice::internal::ledger::client::query::Range;
use sluice::internal::ledger::client::url::Url;
use sluice::internal::ledger::client::{Client, ClientError};
use sluice::internal::ledger::encode::chunker::{ChunkSizes, Chunker};
use sluice::internal::ledger::encode::compress::ChunkCompressor;
use sluice::internal::ledger::encode::item::SourceEvent;
use sluice::internal::ledger::encode::message::Encoded;
use sluice::internal::ledger::source::generator;
use sluice::internal::ledger::source::generator::PayloadKind;
use sluice::internal::wire::ledger::{Begin, End, Message};

use disk::Disk;
use node::{Entered, id_of};
pub use node::{Feed, Node, Source};
use peer::Peer;
use relay::Relay;
pub use subscriber::Subscriber;

/// What lies in a connection at most: a server's socket buffer.
pub const PIPE_BYTES: usize = 8 << 10;

/// Bytes of memory of completed ledgers that may wait for the disk.
pub const MEMORY_BYTES: u64 = 160 << 10;

/// What a connection may hold beside the messages that it shares: its request's head and its buffers.
const CONNECTION_BYTES_MAX: usize = 48 << 10;
pub const TURN_NS: i64 = 20_000_000;

/// Each is what a wrong part would do at a seam of the machines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    None,
    /// One of a subscriber's messages is not sent.
    MessageLost,
    /// The client asks again for the ledger that it has.
    ResumeRepeats,
    /// The client asks for the one after next.
    ResumeSkips,
    /// Another run is announced as the one before.
    RunHidden,
    /// A torn tail is taken for whole.
    TornIsWhole,
    /// Frames that were read are not checked.
    ReadUnchecked,
    /// A sync reports success, but did nothing.
    SyncLies,
    /// A replay is read from the place of another ledger.
    WrongPlace,
    /// Half of a record is written, and told to be whole.
    ShortIsWhole,
    /// A source does not continue, but its ledgers are written as part of the run before.
    ResetKeepsSegments,
    /// Further flows carry each other's chunks.
    FlowShifted,
    /// A further flow begins with another ledger than the first one.
    FlowLate,
    /// A connection begins its ledger again without a mark.
    FlowAgainHidden,
    /// Only the first connection gets END.
    FlowEndLost,
    /// A further flow carries a chunk twice.
    FlowChunkTwice,
    /// A flow carries all chunks of what is read from the store.
    FlowStoredWhole,
    /// A relay asks its upstream again for the ledger that it has.
    RelayEarly,
    /// A relay asks for the ledger after next.
    RelayLate,
    /// A relay continues after ledgers that its upstream has deleted, and does not report it.
    RelayGapHidden,
    /// A relay keeps its old run when its upstream has another one.
    RelayRunHidden,
    /// A relay passes END on before the ledger is verified.
    RelayEndEarly,
    /// A ledger that begins again at the upstream is added to its old part.
    RelayPartKept,
    /// Stored ledgers stay when a relay's upstream begins again.
    RelayResetKeeps,
    /// A source waits while an encoder's queue is full.
    WaitsForEncoder,
    /// A source waits while too much waits for the disk.
    WaitsForDisk,
    /// A source waits while a subscriber takes nothing.
    WaitsForSubscriber,
    /// Packed chunks go out as they come, not in the order's order.
    EncodersMixed,
    /// A chunk that an encoder had no room for is forgotten.
    FallbackLost,
    /// What waits for the disk is not bounded.
    MemoryUnbounded,
}

/// What a world is like.
#[derive(Clone, Copy)]
pub struct Plan {
    pub relays_max: usize,
    pub flows_max: u32,
    /// Once in so many turns, each.
    pub restart_one_in: u32,
    pub cut_one_in: u32,
    pub stall_one_in: u32,
    pub full_one_in: u32,
    /// A restarted source is another one, once in so many restarts.
    pub another_one_in: u32,
    /// A chunk on its way to a relay is not what was sent, once in so many.
    pub corrupt_one_in: u32,
    /// Longest time of an operation of the disk, in turns.
    pub disk_turns_max: u32,
    pub ledger_bytes_max: u64,
}

/// What a run came through: a simulation that meets none of it proves nothing.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Tally {
    pub ledgers: u64,
    pub live: u64,
    pub partials: u64,
    pub abandons: u64,
    pub unwritten: u64,
    pub stored_runs: u64,
    pub lost_reads: u64,
    pub resumed: u64,
    pub too_far_behind: u64,
    pub run_changed: u64,
    pub truncated: u64,
    pub complete: u64,
    pub torn: u64,
    pub resets: u64,
    pub full: u64,
    pub failed: u64,
    pub drained: u64,
    pub refused: u64,
    pub by_flows: u64,
    pub relayed: u64,
    pub begun_again: u64,
    pub relay_runs: u64,
    pub relay_gaps: u64,
    pub corrupted: u64,
    pub fallbacks: u64,
    pub mixed: u64,
}

impl Tally {
    pub fn fields(&mut self) -> [&mut u64; 26] {
        let Tally {
            ledgers: a,
            live: b,
            partials: c,
            abandons: d,
            unwritten: e,
            stored_runs: f,
            lost_reads: g,
            resumed: h,
            too_far_behind: i,
            run_changed: j,
            truncated: k,
            complete: l,
            torn: m,
            resets: n,
            full: o,
            failed: p,
            drained: q,
            refused: r,
            by_flows: s,
            relayed: t,
            begun_again: u,
            relay_runs: v,
            relay_gaps: w,
            corrupted: x,
            fallbacks: y,
            mixed: z,
        } = self;
        [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u, v, w, x, y, z]
    }

    pub fn add(&mut self, other: &Tally) {
        let mut other = *other;
        self.fields().into_iter().zip(other.fields()).for_each(|(sum, one)| *sum += *one);
    }
}

/// What everything here works with.
pub struct Tools {
    pub random: Pcg64Mcg,
    pub bug: Bug,
    pub now: i64,
    pub faults: bool,
    pub plan: Plan,
    pub tally: Tally,
    /// Ledgers by the first byte of their run's identity and their sequence.
    ledgers: HashMap<(u8, u32), Rc<[u8]>>,
    /// How often the source began each of them.
    emitted: HashMap<(u8, u32), u32>,
    url: Url,
}

impl Tools {
    pub fn new(random: Pcg64Mcg, bug: Bug, plan: Plan) -> Tools {
        let url = Url::parse("ws://h:8462").expect("a URL");
        let (ledgers, emitted) = (HashMap::new(), HashMap::new());
        Tools { random, bug, now: 1, faults: true, plan, tally: Tally::default(), ledgers, emitted, url }
    }

    /// Whether a client's flows of a ledger are of two emissions: its source has begun it more than once.
    fn may_be_mixed(&self, client: &Client, sequence: u32) -> bool {
        let run = id_of(client.run().expect("our servers tell it"))[0];
        self.emitted.get(&(run, sequence)).is_some_and(|times| *times > 1)
    }

    pub fn chance(&mut self, one_in: u32) -> bool {
        self.random.random_range(0..one_in) == 0
    }

    /// Whether the planted bug is this one, and shows now: once in so many.
    fn shows(&mut self, bug: Bug, one_in: u32) -> bool {
        self.bug == bug && self.chance(one_in)
    }

    /// A ledger's bytes: another length and shape in each run, so that a joined history shows.
    pub fn ledger(&mut self, run: u8, sequence: u32) -> Rc<[u8]> {
        let most = self.plan.ledger_bytes_max;
        self.ledgers.entry((run, sequence)).or_insert_with(|| ledger_bytes(run, sequence, most).into()).clone()
    }
}

fn ledger_bytes(run: u8, sequence: u32, most: u64) -> Vec<u8> {
    let mixed = u64::from(sequence).wrapping_mul(0x9e37_79b9).wrapping_add(u64::from(run) * 7919);
    let mut bytes = vec![0; (mixed % (most + 1)) as usize];
    let shape = if mixed.is_multiple_of(3) { PayloadKind::Noise } else { PayloadKind::Compressible };
    generator::write(sequence ^ u32::from(run) << 24, shape, &mut bytes);
    bytes
}

/// Turns with faults; after them everything works, and everybody must come to an end.
const TURNS: usize = 200;

/// Turns after which a subscriber that has not ended is stuck. A turn of the calm phase moves at least one piece to each subscriber.
const CALM_TURNS: usize = 20_000;

/// Servers in a chain: the first has a source, each other relays the one before.
pub struct World {
    pub tools: Tools,
    pub nodes: Vec<Node>,
    pub subscribers: Vec<Subscriber>,
    /// Runs get their identities from it.
    serial: u8,
}

impl World {
    pub fn new(mut tools: Tools, settings: impl Fn(&mut Pcg64Mcg) -> WriterSettings) -> World {
        let random = &mut tools.random;
        let tail = random.random::<bool>().then_some(4096);
        let cut = ChunkSizes::new(if random.random() { 4096 } else { 8192 }, tail).expect("a cut");
        let start = random.random_range(1..50);
        let relays = random.random_range(0..=tools.plan.relays_max);
        let flows_max = tools.plan.flows_max;
        let mut world = World { nodes: Vec::new(), subscribers: Vec::new(), serial: 0, tools };
        for number in 0..=relays {
            world.serial += 1;
            let id = [world.serial; 16];
            let run = Run { id, network: [0; 8], epoch: 1, start, source: "synthetic".into() };
            let feed = match number {
                0 => Feed::Source(Box::new(Source {
                    rest: None,
                    at: 0,
                    next: start,
                    next_run: None,
                    chunker: Chunker::new(cut),
                    packer: ChunkCompressor::new(1).expect("zstd"),
                })),
                _ => Feed::Relay(Box::new(Relay::new(0, &mut world.tools))),
            };
            // Room for a few, so that some are refused; a subscription of all flows and a relay always fit.
            let streams = world.tools.random.random_range(2 * flows_max as usize..12);
            let settings = settings(&mut world.tools.random);
            world.nodes.push(Node::new(run, settings, feed, streams, flows_max));
        }
        for _ in 0..world.tools.random.random_range(1..6) {
            world.subscribe(start);
        }
        world
    }

    fn subscribe(&mut self, next: u32) {
        let tools = &mut self.tools;
        let start = if tools.chance(3) { 0 } else { next + tools.random.random_range(0..6) };
        let end = match tools.chance(2) {
            true => None,
            false => Some(start.max(next) + tools.random.random_range(0..30)),
        };
        let range = Range::new(start, end).expect("a range");
        let node = tools.random.random_range(0..self.nodes.len());
        let flows = tools.random.random_range(1..=tools.plan.flows_max as usize);
        self.subscribers.push(Subscriber::new(range, node, flows));
    }

    fn source(&mut self) -> &mut Source {
        match &mut self.nodes[0].feed {
            Feed::Source(source) => source,
            _ => unreachable!("the first server has a source"),
        }
    }

    pub fn run(mut self) -> Result<Tally, String> {
        for _ in 0..TURNS {
            self.turn()?;
        }
        // Calm: the disk works, nothing is cut, the source gives one more ledger and ends.
        self.tools.faults = false;
        self.nodes.iter_mut().for_each(|node| node.disk.full = false);
        self.subscribers.iter_mut().for_each(|subscriber| subscriber.stalled = false);
        let last = self.source().next;
        for _ in 0..CALM_TURNS {
            let emits = self.source().next <= last || self.source().rest.is_some();
            if emits {
                self.nodes[0].emit(&mut self.tools);
            } else if self.nodes[0].draining.is_none() {
                self.nodes[0].hub.finish(Outcome::Ended);
            }
            self.turn()?;
            if self.subscribers.iter().all(|subscriber| subscriber.ended) {
                let tally = &mut self.tools.tally;
                self.nodes.iter_mut().for_each(|node| node.count(tally));
                return Ok(*tally);
            }
        }
        Err(self.stuck())
    }

    /// Who has not come to an end, and what the servers have.
    fn stuck(&self) -> String {
        let mut text = "stuck:".to_string();
        for (number, one) in self.subscribers.iter().enumerate().filter(|(_, one)| !one.ended) {
            let (start, end, last) = (one.range.start(), one.range.end(), one.last);
            let lines = (one.peer.pipes.len(), one.peer.client.lines(), one.peer.client.due());
            let _ =
                write!(text, " subscriber {number} of server {} ({start} to {end:?}) at {last:?} {lines:?};", one.node);
        }
        for (number, node) in self.nodes.iter().enumerate() {
            let (bounds, open, outcome) = (node.hub.bounds(), node.hub.open_sequence(), node.hub.outcome());
            let relay = match &node.feed {
                Feed::Relay(relay) => {
                    format!("{:?}", (relay.over, relay.begun, relay.peer.client.last(), relay.peer.pipes.len()))
                }
                _ => String::new(),
            };
            let streams = (node.door.streams, node.door.most);
            let _ = write!(text, " server {number}: {bounds:?} {open:?} {outcome:?} {streams:?} {relay};");
        }
        text
    }

    fn turn(&mut self) -> Result<(), String> {
        self.tools.now += TURN_NS;
        if self.tools.faults {
            for _ in 0..self.tools.random.random_range(0..4) {
                self.nodes[0].emit(&mut self.tools);
            }
            self.fault()?;
        }
        for number in 0..self.nodes.len() {
            self.relay(number)?;
            self.nodes[number].store(&mut self.tools);
            self.drain(number)?;
        }
        for (number, subscriber) in self.subscribers.iter_mut().enumerate() {
            let node = &mut self.nodes[subscriber.node];
            subscriber.turn(node, &mut self.tools).map_err(|what| format!("subscriber {number}: {what}"))?;
        }
        Ok(())
    }

    /// A relay's turn. One that ended because of its upstream's bytes is started again.
    fn relay(&mut self, number: usize) -> Result<(), String> {
        if !matches!(self.nodes[number].feed, Feed::Relay(_)) {
            return Ok(());
        }
        let Feed::Relay(mut relay) = std::mem::replace(&mut self.nodes[number].feed, Feed::None) else {
            unreachable!("looked at")
        };
        let (above, below) = self.nodes.split_at_mut(number);
        let done = relay.turn(&mut above[number - 1], &mut below[0], &mut self.tools);
        // As good as failed: its upstream ended, and never completes the ledger that is open here.
        let hub = &below[0].hub;
        let failed = relay.over && (hub.outcome() == Some(Outcome::Failed) || hub.open_sequence().is_some());
        below[0].feed = Feed::Relay(relay);
        done?;
        match failed && self.tools.chance(3) {
            true => self.restart(number),
            false => Ok(()),
        }
    }

    fn fault(&mut self) -> Result<(), String> {
        let plan = self.tools.plan;
        let number = self.tools.random.random_range(0..self.nodes.len());
        if self.tools.chance(plan.full_one_in) {
            self.nodes[number].disk.full ^= true;
        }
        if self.tools.chance(plan.restart_one_in) {
            self.restart(number)?;
        }
        if self.tools.chance(2 * plan.restart_one_in) {
            let turns = self.tools.random.random_range(1..12);
            self.nodes[number].draining.get_or_insert(turns);
            self.nodes[number].hub.drain();
        }
        let index = self.tools.random.random_range(0..self.subscribers.len());
        if self.tools.chance(plan.stall_one_in) {
            self.subscribers[index].stalled ^= true;
        }
        if self.tools.chance(plan.cut_one_in) {
            let subscriber = &mut self.subscribers[index];
            subscriber.cut(&mut self.nodes[subscriber.node], &mut self.tools)?;
        }
        if self.tools.chance(plan.cut_one_in) && number > 0 {
            self.cut_relay(number);
        }
        Ok(())
    }

    /// A server that drains: no new ledger begins, then it cuts the remaining connections, and starts again.
    fn drain(&mut self, number: usize) -> Result<(), String> {
        let node = &mut self.nodes[number];
        match node.draining {
            None => Ok(()),
            Some(0) => self.restart(number),
            Some(left) => {
                node.draining = Some(left - 1);
                if left == 1 {
                    node.hub.cut();
                    node.writer.drain();
                }
                Ok(())
            }
        }
    }

    fn cut_relay(&mut self, number: usize) {
        let (above, below) = self.nodes.split_at_mut(number);
        if let Feed::Relay(relay) = &mut below[0].feed
            && !relay.peer.pipes.is_empty()
        {
            let _ = relay.peer.client.disconnected(0);
            relay.hang_up(&mut above[number - 1], &mut self.tools);
        }
    }

    fn restart(&mut self, number: usize) -> Result<(), String> {
        for subscriber in self.subscribers.iter_mut().filter(|subscriber| subscriber.node == number) {
            subscriber.cut(&mut self.nodes[number], &mut self.tools)?;
        }
        if number > 0 {
            self.cut_relay(number);
        }
        if number + 1 < self.nodes.len() {
            self.cut_relay(number + 1);
        }
        self.nodes[number].restart(&mut self.tools, &mut self.serial)
    }
}
