//! The queue worker: takes the frames of its receive queues in the order of their capture times, and passes them to the arbiters.

mod damaged;
mod destinations;
pub(crate) mod faults;
pub(super) mod gate;
pub mod heard;
mod lanes;
mod merge;
mod ports;
mod queue;
mod reading;
mod refusals;

use std::ops::Range;
use std::os::fd::RawFd;
use std::sync::Arc;

use sluice_base::sys::xdp::frame::{Areas, FrameArea, FrameToken};
use sluice_base::sys::xdp::socket::SocketLoan;
use sluice_base::units::AreaId;
use sluice_base::wire::framing::segment::{Protocol, SegmentError, SegmentKind};
use sluice_base::wire::packet::LinkType;
use sluice_base::wire::packet::trailer::{TapCheck, TrailerFaults, TrailerFormat};
use sluice_runtime::metrics::counter::CounterWriter;
use sluice_runtime::runtime::link::{LinkReceiver, LinkSender};
use sluice_runtime::runtime::worker::{Turn, Worker};

pub use self::destinations::Destination;
use self::faults::FrameFaults;
use self::gate::Gate;
use self::heard::Heard;
use self::lanes::LaneUse;
use self::ports::Ports;
use self::queue::Queue;
use super::received::RxItem;
use super::stats::QueueCounter;
use super::time_order::{Fairness, Head, earliest};

/// Frames in a batch, as in the examples of AF_XDP.
pub const BATCH_FRAMES: usize = 64;
/// While frames wait, a turn gives so many to lanes, or so many to links. An arbiter takes as many from its links.
const TURN_LANE_FRAMES: usize = 8 * BATCH_FRAMES;
const TURN_LINK_FRAMES: usize = 4 * BATCH_FRAMES;
/// A stopped queue counts as empty after so many turns without a frame. The XDP program is detached then, and the receive ring is empty.
const DRAINED_TURNS: u32 = 3;

/// A source of frames: an AF_XDP queue, or memory in tests and benchmarks.
pub trait FrameQueue: Send {
    /// Makes the memory and the socket, on the worker's thread. Returns the descriptors that wake the core.
    ///
    /// # Errors
    /// A message for the user.
    fn open(&mut self) -> Result<Vec<RawFd>, String>;
    /// The memory of the frames. Only after `open`.
    fn area(&self) -> FrameArea;
    /// Adds at most `max` received frames to `out`. Never waits.
    fn receive(&mut self, out: &mut Vec<FrameToken>, max: usize) -> usize;
    /// The frames that wait now. `None`: the source cannot count them.
    fn count_arrived(&mut self) -> Option<usize> {
        None
    }
    /// Shows the next Ethernet frames without tokens. `None`: the next frame needs [`FrameQueue::receive`].
    fn lend(&mut self, _most: usize) -> Option<SocketLoan<'_>> {
        None
    }
    /// Frees the first frames of the last loan.
    fn give_back(&mut self, _frames: usize) {}
    /// Takes a frame back.
    fn recycle(&mut self, token: FrameToken);
    /// Takes several frames back, in one call.
    fn recycle_all(&mut self, tokens: std::vec::Drain<'_, FrameToken>) {
        tokens.for_each(|token| self.recycle(token));
    }
    /// Gives the returned frames to the driver, and wakes it if necessary.
    fn refill(&mut self);
    /// (rx_dropped, rx_ring_full, fill_ring_empty, unstamped) since the start.
    fn losses(&mut self) -> [u64; 4];
    /// Most frames that other workers can have. A return link needs so many places.
    fn tokens_max(&self) -> u32;
    /// The frames' link type.
    fn link_type(&self) -> LinkType {
        LinkType::Ethernet
    }
    /// The process stops: a source that receives frames even without the XDP program takes only those that are there already.
    fn stop(&mut self) {}
    /// Whether frames may wait in the queue while the link to their arbiter is full. Otherwise they are dropped and counted.
    fn has_room(&mut self) -> bool {
        false
    }
    /// How long no frame must come after the stop. Then all earlier frames have come.
    fn settle_ns(&self) -> i64 {
        0
    }
    /// Closes the socket, on the worker's thread.
    fn close(&mut self) {}
}

/// A feed of the queue.
pub struct FeedPort {
    /// Its protocol.
    pub protocol: Protocol,
    /// The feed stores raw frames, also those without a packet of the feed.
    pub raw: bool,
    /// The link to its arbiter.
    pub link: LinkSender<RxItem>,
}

/// The checks of a destination, and the times of the datagrams that passed them.
pub(super) struct Intake {
    pub gate: Gate,
    pub heard: Arc<Heard>,
}

/// The queue worker.
pub struct QueueWorker {
    /// At least one.
    queues: Vec<Queue>,
    /// The queue that gives the worker its name: the first one, or the one that cannot be opened.
    named: usize,
    areas: Areas,
    ports: Ports,
    /// The ports have looked for their arbiters, which happens in the first turn.
    has_routes: bool,
    lanes: Option<LaneUse>,
    fairness: Fairness,
    /// Of the queues that hold frames. Only during a batch.
    heads: Vec<Head>,
    /// The earliest frame waits for a place in its link.
    is_blocked: bool,
    losses_at: i64,
    stopped: bool,
    empty_turns: u32,
    /// Time of the last turn, and of the last turn with a frame or the stop.
    looked_ns: i64,
    busy_ns: i64,
}

/// How often the socket's statistics are read. This is a system call, so it is not done for each batch.
const LOSSES_EVERY_NS: i64 = 50_000_000;

/// When frames that wait for a place in a link are tried again, if the core would sleep.
const ROOM_AGAIN_NS: i64 = 100_000;

impl QueueWorker {
    /// A worker for area `id`. The links in `returns` bring its frames back.
    #[expect(
        clippy::too_many_arguments,
        reason = "each is a different link or owner; a builder would only rename them"
    )]
    pub fn new(
        name: String,
        id: AreaId,
        queue: Box<dyn FrameQueue>,
        areas: Areas,
        destinations: Vec<Destination>,
        feeds: Vec<FeedPort>,
        returns: Vec<LinkReceiver<FrameToken>>,
        counters: CounterWriter<QueueCounter>,
    ) -> QueueWorker {
        QueueWorker {
            queues: vec![Queue::new(name, id, queue, destinations, returns, counters)],
            named: 0,
            areas,
            ports: Ports::new(feeds),
            has_routes: false,
            lanes: None,
            fairness: Fairness::new(1),
            heads: Vec::with_capacity(1),
            is_blocked: false,
            losses_at: 0,
            stopped: false,
            empty_turns: 0,
            looked_ns: 0,
            busy_ns: 0,
        }
    }

    /// Takes the capture times that a tap or a switch writes into the frames.
    pub fn with_trailer(mut self, trailer: Option<TrailerFormat>) -> QueueWorker {
        self.queues[0].trailer = trailer;
        self.queues[0].tap = TapCheck::of(trailer);
        self
    }

    /// Counts frames without a timestamp of the NIC.
    pub fn with_nic_time(mut self, nic_time: bool) -> QueueWorker {
        self.queues[0].nic_time = nic_time;
        self
    }

    /// Checks the datagrams of each destination, and notes when they come.
    pub(super) fn with_intakes(mut self, intakes: Vec<Intake>) -> QueueWorker {
        self.queues[0].intakes = intakes;
        self
    }

    /// Limits the frames of one queue in the link of each feed. So an arbiter that has stopped leaves frames for the other feeds.
    pub(super) fn with_shares(mut self, shares: impl Iterator<Item = usize>) -> QueueWorker {
        self.ports.list.iter_mut().zip(shares).for_each(|(port, share)| port.share = share);
        self
    }

    /// The spoilt frames of its first queue.
    pub(super) fn faults(&self) -> Arc<FrameFaults> {
        self.queues[0].faults.clone()
    }

    /// Also reads the queue of `other`, whose destinations name the feeds of this worker.
    pub(super) fn join(&mut self, other: QueueWorker) {
        assert!(other.ports.list.is_empty(), "the queues of a worker share its links");
        self.queues.extend(other.queues);
        self.fairness = Fairness::new(self.queues.len());
        self.heads.reserve(self.queues.len());
    }

    /// Counts the frames of all queues at nearly the same moment. No later frame is taken before the next check, because
    /// another queue could have got an earlier one. Returns the queues to read.
    #[inline]
    fn check_queues(&mut self) -> Range<usize> {
        self.queues.iter_mut().for_each(Queue::check);
        self.fairness.choose(|queue| self.queues[queue].waiting())
    }

    #[inline]
    fn has_frames(&self) -> bool {
        self.queues.iter().any(|queue| queue.waiting() > 0)
    }

    /// Gives frames to the lanes on this core. If they stop, the next frames go into the links. Returns the number of all.
    fn use_lanes(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut taken = 0;
        let mut chosen = self.check_queues();
        if !self.has_frames() {
            return 0;
        }
        loop {
            let lanes = self.lanes.as_mut().expect("the caller has checked it");
            let round = lanes.round(&mut self.queues, chosen.clone(), &self.ports, &mut self.fairness, turn);
            taken += round.taken;
            let is_empty = round.taken == 0 || self.queues.iter().all(|queue| queue.waiting() == 0);
            if round.has_stopped || is_empty || taken >= TURN_LANE_FRAMES {
                lanes.count(&mut self.queues);
                let others = lanes.bypass.after(taken, round.has_stopped);
                return taken + if others > 0 { self.send_batch(chosen, others) } else { 0 };
            }
            chosen = self.check_queues();
        }
    }

    /// Gives frames to the links, and returns their number.
    fn use_links(&mut self) -> usize {
        let mut taken = 0;
        loop {
            let chosen = self.check_queues();
            let sent = if self.has_frames() { self.send_batch(chosen, BATCH_FRAMES) } else { 0 };
            taken += sent;
            if sent < BATCH_FRAMES || taken >= TURN_LINK_FRAMES {
                return taken;
            }
        }
    }

    /// Sends the earliest frames of the `chosen` queues, until one must wait. Returns their number, which is at most `most`.
    #[inline(never)]
    fn send_batch(&mut self, chosen: Range<usize>, most: usize) -> usize {
        let QueueWorker { queues, heads, ports, fairness, .. } = self;
        heads.clear();
        for input in chosen {
            // Each queue may have all of the earliest frames.
            queues[input].hold(most);
            heads.extend(queues[input].held.front().map(|token| Head { time_ns: token.capture_ns, input }));
        }
        let mut sent = 0;
        ports.may_wait = true;
        while sent < most && !heads.is_empty() {
            let first = earliest(heads, |head| head.time_ns);
            let input = heads[first].input;
            let queue = &mut queues[input];
            if !queue.pass_first(ports) {
                // The frames of all queues would wait behind it.
                self.is_blocked = queues.iter_mut().all(|queue| queue.source.has_room());
                if self.is_blocked {
                    break;
                }
                ports.may_wait = false;
                continue;
            }
            sent += 1;
            fairness.add(input, 1);
            match queue.held.front() {
                Some(token) => heads[first].time_ns = token.capture_ns,
                None => _ = heads.remove(first),
            }
        }
        ports.deliver();
        sent
    }
}

/// The number of messages in a datagram. It usually has one packet of the feed. If it has several, the readable ones count.
///
/// # Errors
/// The reason why it has none.
#[inline(always)]
pub fn count_messages(protocol: Protocol, payload: &[u8]) -> Result<u32, SegmentError> {
    let messages = |kind, count| if kind == SegmentKind::Data { count } else { 0 };
    let first = protocol.parse(payload).map(|segment| messages(segment.kind, segment.count));
    let Some(mut rest) = protocol.next(payload) else { return first };
    let mut all = first;
    loop {
        let next = protocol.parse(rest).map(|segment| messages(segment.kind, segment.count));
        all = match (all, next) {
            (Ok(all), Ok(next)) => Ok(all + next),
            (Ok(all), Err(_)) => Ok(all),
            (Err(_), next) => next,
        };
        let Some(behind) = protocol.next(rest) else { return all };
        rest = behind;
    }
}

/// Updates the counters of frames without a usable time of the device.
pub(super) fn tell_trailers(faults: &TrailerFaults, counters: &mut CounterWriter<QueueCounter>) {
    if faults.frames() > 0 {
        counters.set(QueueCounter::TrailerMissing, faults.missing);
        counters.set(QueueCounter::TrailerFar, faults.far);
        counters.set(QueueCounter::TrailerApart, faults.apart_ns as u64);
    }
}

impl Worker for QueueWorker {
    fn name(&self) -> &str {
        &self.queues[self.named].name
    }

    fn names(&self) -> Vec<&str> {
        self.queues.iter().map(|queue| queue.name.as_str()).collect()
    }

    fn stage(&self) -> u8 {
        0
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        let mut fds = Vec::new();
        for (position, queue) in self.queues.iter_mut().enumerate() {
            fds.extend(queue.open(&self.areas).inspect_err(|_| self.named = position)?);
        }
        Ok(fds)
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        if !std::mem::replace(&mut self.has_routes, true) {
            self.ports.find_routes(turn.later);
            self.lanes = LaneUse::of(&self.ports, &self.queues);
        }
        let freed: usize =
            self.queues.iter_mut().map(|queue| queue.take_returned(turn.now, self.empty_turns == 0)).sum();
        self.is_blocked = false;
        let taken = if self.lanes.is_some() { self.use_lanes(turn) } else { self.use_links() };
        for queue in &mut self.queues {
            queue.source.refill();
            queue.count_free();
        }
        if turn.now >= self.losses_at {
            self.losses_at = turn.now + LOSSES_EVERY_NS;
            self.queues.iter_mut().for_each(Queue::read_losses);
        }
        let has_frames = self.has_frames();
        self.looked_ns = turn.now;
        self.empty_turns = self.empty_turns.saturating_add(1);
        if taken > 0 || has_frames {
            self.empty_turns = 0;
            self.busy_ns = turn.now;
        }
        // While frames can move, the turn counts as full, so that the core does not nap.
        freed + if has_frames && !self.is_blocked { taken.max(BATCH_FRAMES) } else { taken }
    }

    fn deadline(&self) -> Option<i64> {
        self.is_blocked.then_some(self.looked_ns + ROOM_AGAIN_NS)
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        self.stopped = true;
        self.empty_turns = 0;
        self.busy_ns = turn.now;
        self.queues.iter_mut().for_each(|queue| queue.source.stop());
    }

    fn drained(&self) -> bool {
        let settled = self.queues.iter().all(|queue| self.looked_ns - self.busy_ns >= queue.source.settle_ns());
        self.stopped && self.empty_turns >= DRAINED_TURNS && settled
    }

    fn finish(&mut self) {
        self.queues.iter_mut().for_each(Queue::close);
    }
}
