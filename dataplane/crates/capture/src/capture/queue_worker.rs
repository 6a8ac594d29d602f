//! The queue worker of one receive queue: takes frames, finds their feed and side, and passes them to the arbiter.

mod damaged;
mod destinations;
pub(crate) mod faults;
pub(super) mod gate;
#[doc(hidden)]
pub mod heard;
mod lanes;
pub(super) mod ports;
mod refusals;

use std::any::Any;
use std::os::fd::RawFd;
use std::sync::Arc;

pub use self::destinations::Destination;
use self::destinations::Destinations;
use self::faults::FrameFaults;
use self::gate::Gate;
use self::heard::Heard;
use self::lanes::LaneUse;
use self::ports::Port;
use self::refusals::RefusalLog;
use super::received::RxItem;
use super::received::batch::Header;
use super::stats::{QueueCounter, RejectReason, SideCounter};
use crate::capture::received::batch::offset_in;
use crate::feed::arbiter::unplaced::Reason;
use crate::metrics::counter::CounterWriter;
use crate::runtime::link::{LinkReceiver, LinkSender};
use crate::runtime::link_poller::LinkPoller;
use crate::runtime::worker::{Turn, Worker};
use crate::sync::prefetch::prefetch_frame;
use crate::sys::xdp::frame::{Areas, FrameArea, FrameToken};
use crate::units::{AreaId, CaptureClock};
use crate::wire::framing::segment::{Protocol, Segment, SegmentError, SegmentKind};
use crate::wire::packet::lent::{Lent, LentFrame};
use crate::wire::packet::trailer::{TrailerFaults, TrailerFormat};
use crate::wire::packet::{self, LinkType, UdpView};

/// Frames in a turn, as in the examples of AF_XDP. With so many, the fixed cost of a turn is less than 1 ns for each frame.
pub const BATCH_FRAMES: usize = 64;
/// Frames that are on their way into the cache while one is read. Frames lie 2 KiB apart, so the fastest cache holds only about 24.
const AHEAD_FRAMES: usize = 6;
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
    /// Shows the next Ethernet frames to `read`, which returns how many of the first ones it has taken. These need no token, and are
    /// free again. `None`: the source cannot lend.
    #[doc(hidden)]
    fn lend(&mut self, _read: &mut dyn FnMut(&mut [LentFrame<'_>], CaptureClock) -> usize) -> Option<Lent> {
        None
    }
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
    name: String,
    id: AreaId,
    queue: Box<dyn FrameQueue>,
    area: Option<FrameArea>,
    areas: Areas,
    destinations: Destinations,
    /// For each destination.
    intakes: Vec<Intake>,
    refusals: RefusalLog,
    ports: Vec<Port>,
    /// The ports have looked for their arbiters, which happens in the first turn.
    has_routes: bool,
    lanes: Option<LaneUse>,
    /// The ports with frames in this turn.
    filled: Vec<usize>,
    /// Returned frames on their way to the queue.
    free: Vec<FrameToken>,
    returns: Vec<LinkReceiver<FrameToken>>,
    poller: LinkPoller,
    counters: CounterWriter<QueueCounter>,
    faults: Arc<FrameFaults>,
    /// The format of the time that a tap or a switch writes into the frames.
    trailer: Option<TrailerFormat>,
    trailer_faults: TrailerFaults,
    /// The NIC should timestamp each frame.
    nic_time: bool,
    /// Frames that wait for a place in a link; usually empty.
    batch: Vec<FrameToken>,
    /// Empty between turns.
    waiting: Vec<FrameToken>,
    /// Frames that other workers have.
    tokens_out: u32,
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
        let unchecked = |to: &Destination| Intake { gate: Gate::new(to.to.ip(), &[], false), heard: Arc::default() };
        QueueWorker {
            name,
            id,
            queue,
            area: None,
            areas,
            faults: Arc::new(FrameFaults::new(destinations.len())),
            intakes: destinations.iter().map(unchecked).collect(),
            destinations: Destinations::new(destinations),
            refusals: RefusalLog::new(),
            has_routes: false,
            lanes: None,
            filled: Vec::with_capacity(feeds.len()),
            ports: feeds.into_iter().map(Port::new).collect(),
            free: Vec::with_capacity(BATCH_FRAMES),
            poller: LinkPoller::new(returns.len()),
            returns,
            counters,
            trailer: None,
            trailer_faults: TrailerFaults::default(),
            nic_time: false,
            batch: Vec::with_capacity(BATCH_FRAMES),
            waiting: Vec::with_capacity(BATCH_FRAMES),
            tokens_out: 0,
            losses_at: 0,
            stopped: false,
            empty_turns: 0,
            looked_ns: 0,
            busy_ns: 0,
        }
    }

    /// Takes the capture times that a tap or a switch writes into the frames.
    pub fn with_trailer(self, trailer: Option<TrailerFormat>) -> QueueWorker {
        QueueWorker { trailer, ..self }
    }

    /// Counts frames without a timestamp of the NIC.
    pub fn with_nic_time(self, nic_time: bool) -> QueueWorker {
        QueueWorker { nic_time, ..self }
    }

    /// Checks the datagrams of each destination, and notes when they come.
    pub(super) fn with_intakes(self, intakes: Vec<Intake>) -> QueueWorker {
        QueueWorker { intakes, ..self }
    }

    /// Its second table of counters.
    pub(super) fn faults(&self) -> Arc<FrameFaults> {
        self.faults.clone()
    }

    /// Takes the frames that other workers return.
    fn take_returned(&mut self, now: i64, is_busy: bool) -> usize {
        self.poller.visit(self.returns.len(), now, is_busy, |link| {
            let (link, mut freed) = (&mut self.returns[link], 0);
            while let count @ 1.. = link.len().min(BATCH_FRAMES) {
                self.free.extend(link.take(count));
                self.queue.recycle_all(self.free.drain(..));
                freed += count;
            }
            self.tokens_out -= freed as u32;
            freed
        })
    }

    fn count_free(&mut self) {
        self.counters.set(QueueCounter::FramesHome, u64::from(self.queue.tokens_max() - self.tokens_out));
    }

    /// Gives new frames the time of the tap or switch. Counts frames that have only the kernel's time.
    #[inline]
    fn take_times(&mut self, batch: &mut [FrameToken]) {
        if self.nic_time {
            let missing = batch.iter().filter(|token| token.clock() != CaptureClock::Nic).count();
            self.counters.add(QueueCounter::NicMissing, missing as u64);
        }
        let Some(trailer) = self.trailer else { return };
        let (area, link_type) = (self.area.as_ref().expect("started"), self.queue.link_type());
        for token in batch {
            match trailer.time(area.packet(token), link_type, token.capture_ns) {
                Ok(time_ns) => {
                    token.capture_ns = time_ns;
                    token.set_clock(CaptureClock::Device);
                }
                Err(fault) => self.trailer_faults.add(fault),
            }
        }
        tell_trailers(&self.trailer_faults, &mut self.counters);
    }

    /// Reads frames into the batches of their feeds, until one must wait. This one and all later ones go to `waiting`. Returns the number
    /// of frames that it took, and their bytes.
    #[inline]
    fn dispatch(&mut self, batch: &mut Vec<FrameToken>) -> (usize, u64) {
        let link_type = self.queue.link_type();
        let (mut passed, mut bytes) = (0, 0);
        batch.iter().take(AHEAD_FRAMES).for_each(|token| self.prefetch(token));
        let mut frames = batch.drain(..);
        while let Some(mut token) = frames.next() {
            if let Some(later) = frames.as_slice().get(AHEAD_FRAMES - 1) {
                self.prefetch(later);
            }
            let size = u64::from(token.bytes);
            if let Some(feed) = self.read(&mut token, link_type) {
                self.add(feed, token);
            } else if let Some(token) = self.pass(token, link_type) {
                self.waiting.push(token);
                self.waiting.extend(frames);
                break;
            }
            passed += 1;
            bytes += size;
        }
        (passed, bytes)
    }

    #[inline(always)]
    fn prefetch(&self, token: &FrameToken) {
        prefetch_frame(self.area.as_ref().expect("started").packet(token));
    }

    /// The hot path: adds the header and the fingerprints of a usual packet to the batch of its feed, and returns the feed. Only the store
    /// and the publisher will read the frame again. `None` for any other frame and for a full link.
    #[inline(always)]
    fn read(&mut self, token: &mut FrameToken, link_type: LinkType) -> Option<usize> {
        let frame = self.area.as_ref().expect("started").packet(token);
        let usual = packet::udp_with(
            frame,
            link_type,
            #[inline(always)]
            |view| {
                let place = self.destinations.find(&view)?;
                let intake = self.intakes.get(place)?;
                intake.gate.is_usual(frame, &view).then_some((place, &intake.heard, view.payload))
            },
        );
        let (place, heard, payload) = usual.ok()??;
        heard.note(token.capture_ns);
        let to = &mut self.destinations.list[place];
        let port = Some(&mut self.ports[to.feed]).filter(|port| port.has_place())?;
        let messages = port.protocol.specialise(
            #[inline(always)]
            |protocol| port.batch.read(protocol, frame, payload, to.side, to.group),
        )?;
        token.payload = [offset_in(frame, payload) as u16, payload.len() as u16];
        count_packet(&mut self.counters, to, messages);
        Some(to.feed)
    }

    /// Adds a frame to the batch that has its header.
    #[inline(always)]
    fn add(&mut self, feed: usize, token: FrameToken) {
        let tokens = &mut self.ports[feed].batch.tokens;
        if tokens.is_empty() {
            self.filled.push(feed);
        }
        tokens.push(token);
    }

    /// Adds a frame that the arbiter must read itself.
    fn add_unread(&mut self, feed: usize, item: RxItem) {
        let (token, header) = Header::unread(item);
        self.ports[feed].batch.headers.push(header);
        self.add(feed, token);
    }

    /// Gives each feed its batch.
    #[inline]
    fn deliver(&mut self, turn: &mut Turn<'_>) {
        for feed in self.filled.drain(..) {
            self.ports[feed].deliver(turn);
        }
    }

    /// The general path, for any frame. Returns the frame if it must wait.
    #[inline(never)]
    fn pass(&mut self, token: FrameToken, link_type: LinkType) -> Option<FrameToken> {
        let packet = self.area.as_ref().expect("started").packet(&token);
        let found = packet::udp(packet, link_type).map_err(RejectReason::Packet);
        let found = found.and_then(|view| Ok((self.destinations.find(&view).ok_or(RejectReason::Unmatched)?, view)));
        let (place, view) = match found {
            Ok(found) => found,
            Err(reason) => {
                let place = self.destinations.guess(packet, link_type);
                return self.pass_raw(token, (reason, reason.unplaced()), place);
            }
        };
        let Intake { gate, heard } = &self.intakes[place];
        let verdict = gate.judge(packet, &view, || heard.has_good_copy());
        let capture_ns = token.capture_ns;
        let waiting = if let Some(refusal) = verdict.refusal {
            self.intakes[place].heard.note_refused(refusal.cause(), token.capture_ns);
            self.refusals.tell(&self.name, refusal, &self.destinations.list[place]);
            self.pass_raw(token, refusal.reasons(), Some(place))
        } else {
            self.intakes[place].heard.end_damage();
            // Also for a heartbeat without a number, and for a packet that this host drops.
            self.intakes[place].heard.note(token.capture_ns);
            match self.classify(place, &view) {
                Ok(found) => self.pass_segment(token, &found),
                Err(reason) => self.pass_raw(token, (reason, reason.unplaced()), Some(place)),
            }
        };
        if waiting.is_none() {
            let Intake { gate, heard } = &mut self.intakes[place];
            gate.note(verdict);
            heard.note_checksums(gate.is_right());
            if verdict.is_damaged {
                heard.damaged.note(capture_ns);
            }
            self.lanes.iter_mut().for_each(|lanes| lanes.checksums[place] = gate.usual());
        }
        waiting
    }

    /// Finds the feed's packet in a datagram.
    #[inline(always)]
    fn classify(&self, destination: usize, view: &UdpView<'_>) -> Result<Found, RejectReason> {
        let protocol = self.ports[self.destinations.list[destination].feed].protocol;
        let messages = count_messages(protocol, view.payload).map_err(RejectReason::Segment)?;
        Ok(Found { destination, offset: view.payload_offset, bytes: view.payload.len() as u32, messages })
    }

    /// Passes a packet of a feed to its arbiter. If the link is full, the frame waits while the queue has space. Otherwise it is dropped,
    /// and counted with its messages.
    #[inline(always)]
    fn pass_segment(&mut self, token: FrameToken, found: &Found) -> Option<FrameToken> {
        let to = &mut self.destinations.list[found.destination];
        if self.ports[to.feed].has_place() {
            count_packet(&mut self.counters, to, found.messages);
            let (payload_offset, payload_bytes, feed, side, group) =
                (found.offset, found.bytes, to.feed, to.side, to.group);
            self.add_unread(feed, RxItem::Frame { token, payload_offset, payload_bytes, side, group, segment: true });
        } else if self.queue.has_room() {
            return Some(token);
        } else {
            self.counters.add(QueueCounter::LinkFull, 1);
            to.counters.add(SideCounter::LinkFull, 1);
            to.counters.add(SideCounter::LinkFullMessages, u64::from(found.messages));
            self.recycle(token);
        }
        None
    }

    /// A frame without a packet of the feed goes to the arbiter if it is unplaced, or if the feed stores raw frames.
    fn pass_raw(
        &mut self,
        token: FrameToken,
        (reason, unplaced): (RejectReason, Option<Reason>),
        destination: Option<usize>,
    ) -> Option<FrameToken> {
        let to = destination.map(|at| (self.destinations.list[at].feed, self.destinations.list[at].side));
        let to = to.filter(|(feed, _)| self.ports[*feed].raw || unplaced.is_some());
        // Live, an unplaced frame leaves half of the link to the messages.
        let has_room = |port: &Port| if port.raw { port.has_place() } else { port.is_half_free() };
        let is_full = to.is_some_and(|(feed, _)| !has_room(&self.ports[feed]));
        if is_full && self.queue.has_room() {
            return Some(token);
        }
        if unplaced != Some(Reason::Sender) {
            let frame = self.area.as_ref().expect("started").packet(&token);
            self.faults.note(frame, self.queue.link_type(), reason, &self.destinations.list);
        }
        match to.filter(|_| !is_full) {
            Some((feed, side)) => self.add_unread(feed, RxItem::rejected(token, side, unplaced)),
            None => self.recycle(token),
        }
        self.counters.add(QueueCounter::RawLinkFull, u64::from(is_full));
        self.counters.add(QueueCounter::RawOnly(reason), 1);
        None
    }

    /// Drops a frame that belongs to no feed.
    fn recycle(&mut self, token: FrameToken) {
        self.queue.recycle(token);
        self.tokens_out -= 1;
    }

    fn read_losses(&mut self) {
        let [dropped, ring_full, fill_empty, unstamped] = self.queue.losses();
        // First, because it explains the next one.
        self.counters.set(QueueCounter::FillRingEmpty, fill_empty);
        self.counters.set(QueueCounter::RxDropped, dropped);
        self.counters.set(QueueCounter::RxRingFull, ring_full);
        self.counters.set(QueueCounter::Unstamped, unstamped);
    }
}

#[doc(hidden)]
pub fn parse_segment(protocol: crate::config::FeedProtocol, payload: &[u8]) -> Result<Segment<'_>, SegmentError> {
    Protocol::from(protocol).parse(payload)
}

/// Counts a packet that its arbiter gets.
#[inline(always)]
fn count_packet(counters: &mut CounterWriter<QueueCounter>, to: &mut Destination, messages: u32) {
    let kind = if messages > 0 { QueueCounter::DataSegments } else { QueueCounter::Heartbeats };
    counters.add(kind, 1);
    to.counters.add(SideCounter::Segments, 1);
    to.counters.add(SideCounter::Messages, u64::from(messages));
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

/// A packet of a feed: its destination, the place of its payload, and its number of messages.
struct Found {
    destination: usize,
    offset: u32,
    bytes: u32,
    messages: u32,
}

impl Worker for QueueWorker {
    fn name(&self) -> &str {
        &self.name
    }

    fn stage(&self) -> u8 {
        0
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        let fds = self.queue.open()?;
        let area = self.queue.area();
        self.areas.set(self.id, area.clone());
        self.area = Some(area);
        Ok(fds)
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        if !std::mem::replace(&mut self.has_routes, true) {
            self.ports.iter_mut().for_each(|port| port.find_route(turn.later));
            self.lanes = LaneUse::of(&self.ports, &self.intakes);
        }
        let freed = self.take_returned(turn.now, self.empty_turns == 0);
        let mut batch = std::mem::take(&mut self.batch);
        let (in_lanes, others) = if batch.is_empty() { self.use_lanes(turn) } else { (0, 0) };
        if others > 0 {
            self.tokens_out += self.queue.receive(&mut batch, others) as u32;
            self.take_times(&mut batch);
        }
        let taken = in_lanes + batch.len();
        let (passed, bytes) = if !batch.is_empty() { self.dispatch(&mut batch) } else { (0, 0) };
        self.batch = std::mem::replace(&mut self.waiting, batch);
        if passed > 0 {
            self.counters.add(QueueCounter::Received, passed as u64);
            self.counters.add(QueueCounter::Bytes, bytes);
            self.deliver(turn);
        }
        // Lanes return their frames themselves.
        if in_lanes < BATCH_FRAMES || freed > 0 {
            self.queue.refill();
        }
        self.count_free();
        if turn.now >= self.losses_at {
            self.losses_at = turn.now + LOSSES_EVERY_NS;
            self.read_losses();
        }
        self.empty_turns = if taken > 0 { 0 } else { self.empty_turns.saturating_add(1) };
        self.looked_ns = turn.now;
        if taken > 0 {
            self.busy_ns = turn.now;
        }
        // After a stop of the lanes, more frames may wait. So the turn counts as full, and the core does not nap.
        let is_cut_short = passed > 0 && passed == others;
        freed + if is_cut_short { BATCH_FRAMES.max(in_lanes + passed) } else { in_lanes + passed }
    }

    fn deadline(&self) -> Option<i64> {
        (!self.batch.is_empty()).then_some(self.looked_ns + ROOM_AGAIN_NS)
    }

    fn as_any(&mut self) -> Option<&mut dyn Any> {
        Some(self)
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        self.stopped = true;
        self.empty_turns = 0;
        self.busy_ns = turn.now;
        self.queue.stop();
    }

    fn drained(&self) -> bool {
        let settled = self.looked_ns - self.busy_ns >= self.queue.settle_ns();
        self.stopped && self.empty_turns >= DRAINED_TURNS && settled
    }

    fn finish(&mut self) {
        self.poller = LinkPoller::new(self.returns.len());
        self.take_returned(0, false);
        self.count_free();
        self.read_losses();
        self.queue.close();
    }
}
