//! The arbiter worker of one feed: takes frames from the queue workers, merges the sides, and passes the messages to the store.

mod input_links;
mod items;
pub(super) mod lanes;
mod recent_gaps;
mod report_request;
mod reporting;
mod sink;
mod store_link;
pub(super) mod unplaced;
mod unsent;

use std::any::Any;
use std::os::fd::RawFd;
use std::sync::Arc;

use sluice_base::sys::xdp::frame::{Areas, FramePool, FrameToken};
use sluice_base::units::{AreaId, CaptureClock, NANOS_PER_SECOND, Side};
use sluice_base::wire::framing::segment::{Protocol, SessionKey};
use sluice_feed::arbiter::output::StoreItem;
use sluice_feed::arbiter::publish::Publisher;
use sluice_feed::arbiter::{Arbiter, StoredRuns, StreamGroups};
use sluice_feed::bursts::Bursts;
use sluice_runtime::metrics::counter::CounterWriter;
use sluice_runtime::runtime::link::{LinkReceiver, LinkSender};
use sluice_runtime::runtime::worker::{Turn, Worker};

use self::input_links::InputLinks;
use self::lanes::LaneState;
use self::recent_gaps::RecentGaps;
pub use self::report_request::ReportRequest;
use self::reporting::Reporting;
pub use self::sink::{COPY_FRAME_BYTES, Loss};
use self::sink::{Packing, Staged, staged_max};
use self::unplaced::{FeedFindings, Keeper};
use self::unsent::Unsent;
use super::received::{MissingMessages, RxItem};
use super::stats::ArbiterCounter;

/// Items of a batch: as many as a queue worker sends at once.
const BATCH_ITEMS: usize = 64;
/// When an arbiter of files checks for space again. This is short compared with the time in which a link empties, and long compared with
/// the cost of a wake-up.
const ROOM_AGAIN_NS: i64 = 1_000_000;
/// How often the counter of live sides is updated.
const SIDES_EVERY_NS: i64 = 20_000_000;
/// How often new heartbeats and end marks go to the store.
const MARKS_EVERY_NS: i64 = 200_000_000;

/// The source of a feed's time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeSource {
    /// The host's monotonic clock.
    Live,
    /// The timestamps of the packets.
    Packets,
}

/// The parts of an arbiter worker.
pub struct ArbiterParts {
    /// Name of the worker.
    pub name: String,
    /// Protocol of the feed.
    pub protocol: Protocol,
    /// Merges the sides.
    pub arbiter: Arbiter,
    /// The clock of the feed.
    pub time: TimeSource,
    /// Store the merged messages.
    pub merged: bool,
    /// Store the raw frames.
    pub raw: bool,
    /// One link for each source.
    pub inputs: Vec<LinkReceiver<RxItem>>,
    /// The link to the store.
    pub store: Option<LinkSender<StoreItem<FrameToken>>>,
    /// For each area, the link that returns its frames; `None` for areas of other feeds.
    pub returns: Vec<Option<LinkSender<FrameToken>>>,
    /// The bytes of the frames.
    pub areas: Areas,
    /// The area of the copy pool.
    pub copy_area: AreaId,
    /// Number of frames in the copy pool.
    pub copy_frames: u32,
    /// Copy frames that come back from the store.
    pub copy_returns: LinkReceiver<FrameToken>,
    /// Counters of the worker.
    pub counters: CounterWriter<ArbiterCounter>,
    /// Requests of the control thread for a report.
    pub desk: Arc<ReportRequest>,
    /// Exact ranges of messages that did not reach the store.
    pub losses: LinkSender<Loss>,
    /// Publishes the merged messages at once.
    pub publisher: Option<Box<dyn Publisher>>,
}

/// The arbiter worker.
pub struct ArbiterWorker {
    name: String,
    protocol: Protocol,
    time: TimeSource,
    arbiter: Arbiter,
    areas: Areas,
    inputs: Vec<LinkReceiver<RxItem>>,
    /// `None` while it is in use.
    input_links: Option<Box<InputLinks>>,
    lanes: LaneState,
    outlet: Outlet,
    reports: Arc<ReportRequest>,
    reporting: Reporting,
    sides_at: i64,
    marks_at: i64,
    findings: FeedFindings,
    compare_at: i64,
    stopped: bool,
    /// The input of every side has ended, and the arbiter has passed on all messages.
    ended: bool,
    finished: bool,
    packet_time: i64,
    /// When to check for space again (files).
    room_at: Option<i64>,
}

/// Takes the merged messages from the arbiter, and sends them to the store.
struct Outlet {
    merged: bool,
    raw: bool,
    store: Option<LinkSender<StoreItem<FrameToken>>>,
    returns: Vec<Option<LinkSender<FrameToken>>>,
    pool: Option<FramePool>,
    copy_area: AreaId,
    copy_frames: u32,
    copy_returns: LinkReceiver<FrameToken>,
    counters: CounterWriter<ArbiterCounter>,
    /// The highest load of each side.
    bursts: Vec<Bursts>,
    stamps: CaptureTimes,
    losses: LinkSender<Loss>,
    /// Events that found the link to the store full. No message may pass them, because the store must know a stream before its messages.
    unsent: Unsent,
    /// The groups of the stream that begins next.
    groups: StreamGroups,
    /// The runs that the store had at the start. Only such a store gets the groups.
    stored: Option<StoredRuns>,
    /// For each stream, the range that it is losing now.
    open_losses: Vec<Option<Loss>>,
    losing: bool,
    /// For each stream, its session and run.
    runs: Vec<Option<(SessionKey, u32)>>,
    /// For each stream, its groups for the status.
    stream_groups: Vec<StreamGroups>,
    gaps: RecentGaps,
    /// The time of the current packet, where packets are the clock (files). Gaps get this time.
    packet_time: Option<i64>,
    /// The clock of the current messages' capture time.
    clock: CaptureClock,
    /// The position of the current messages in their frame.
    block_offset: u32,
    /// Another packet of the feed follows in the same frame. The frame can be sent only once, so the messages of this one are copied.
    more: bool,
    /// Output of the arbiter for the current packet, in order. It is sent after the arbiter has returned, because until then the arbiter
    /// uses the frame.
    staged: Vec<Staged>,
    packing: Packing,
    /// Gets each message before the store does, so a slow disk never delays it.
    publisher: Option<Box<dyn Publisher>>,
    recover: Option<LinkSender<MissingMessages>>,
    keeper: Keeper,
}

/// The place of a UDP payload in its frame, and where it came from.
#[derive(Clone, Copy)]
struct Datagram {
    offset: u32,
    bytes: u32,
    side: Side,
    group: u16,
}

/// Capture times of the first and the last packet with messages; 0: none yet.
#[derive(Default)]
struct CaptureTimes {
    first_ns: i64,
    last_ns: i64,
}

impl CaptureTimes {
    #[inline]
    fn add(&mut self, capture_ns: i64) {
        if self.first_ns == 0 {
            self.first_ns = capture_ns;
        }
        self.last_ns = capture_ns;
    }
}

impl ArbiterWorker {
    /// A worker from its parts.
    pub fn new(mut parts: ArbiterParts) -> ArbiterWorker {
        if parts.time == TimeSource::Live {
            parts.arbiter.set_live();
        }
        let outlet = Outlet {
            merged: parts.merged,
            raw: parts.raw,
            store: parts.store,
            returns: parts.returns,
            pool: None,
            copy_area: parts.copy_area,
            copy_frames: parts.copy_frames,
            copy_returns: parts.copy_returns,
            counters: parts.counters,
            bursts: (0..parts.arbiter.settings().speaking_sides()).map(|_| Bursts::default()).collect(),
            stamps: CaptureTimes::default(),
            losses: parts.losses,
            unsent: Unsent::new(parts.arbiter.settings().streams_max),
            groups: StreamGroups::default(),
            stored: None,
            stream_groups: vec![StreamGroups::default(); parts.arbiter.settings().streams_max],
            open_losses: vec![None; parts.arbiter.settings().streams_max],
            losing: false,
            packet_time: None,
            clock: CaptureClock::Recorder,
            block_offset: 0,
            more: false,
            staged: Vec::with_capacity(staged_max(parts.copy_frames, parts.arbiter.settings().streams_max)),
            packing: Packing::new(),
            publisher: parts.publisher,
            recover: None,
            runs: vec![None; parts.arbiter.settings().streams_max],
            gaps: RecentGaps::default(),
            keeper: Keeper::new(),
        };
        ArbiterWorker {
            name: parts.name,
            protocol: parts.protocol,
            time: parts.time,
            arbiter: parts.arbiter,
            input_links: Some(Box::new(InputLinks::new(parts.areas.clone(), parts.inputs.len()))),
            lanes: LaneState::new(),
            areas: parts.areas,
            inputs: parts.inputs,
            outlet,
            reports: parts.desk,
            reporting: Reporting::default(),
            sides_at: 0,
            marks_at: 0,
            findings: FeedFindings::default(),
            compare_at: 0,
            stopped: false,
            ended: false,
            finished: false,
            packet_time: 0,
            room_at: None,
        }
    }

    /// Messages that all sides have lost are reported here.
    pub fn with_requests(mut self, recover: Option<LinkSender<MissingMessages>>) -> ArbiterWorker {
        self.outlet.recover = recover;
        self
    }

    /// The runs of the store that it continues.
    pub(super) fn with_stored_runs(mut self, stored: Option<StoredRuns>) -> ArbiterWorker {
        self.outlet.stored = stored;
        self
    }

    /// A live feed stores at most so many bytes of unplaced packets a second.
    pub(super) fn with_unplaced_rate(mut self, bytes: u64) -> ArbiterWorker {
        self.outlet.keeper.rate = (self.time == TimeSource::Live).then_some(bytes);
        self
    }

    /// Takes items from the links, and returns their number.
    #[inline]
    fn take(&mut self, turn: &mut Turn<'_>) -> usize {
        match self.time {
            _ if self.inputs.iter().all(LinkReceiver::is_empty) => 0,
            TimeSource::Live => self.take_in_time(turn),
            TimeSource::Packets => (0..self.inputs.len()).map(|input| self.take_of_files(input, turn.now)).sum(),
        }
    }

    fn take_of_files(&mut self, input: usize, now: i64) -> usize {
        self.protocol.specialise(
            #[inline(always)]
            |protocol| self.take_items(protocol, input, now),
        )
    }

    /// A file can wait, so its arbiter takes an item only if there is space for its messages.
    #[inline(always)]
    fn take_items(&mut self, protocol: Protocol, input: usize, now: i64) -> usize {
        for taken in 0..BATCH_ITEMS {
            if !self.outlet.has_room() {
                if !self.inputs[input].is_empty() {
                    self.room_at = Some(now + ROOM_AGAIN_NS);
                }
                return taken;
            }
            let Some(item) = self.inputs[input].pop() else { return taken };
            self.on_item(protocol, item, now);
        }
        BATCH_ITEMS
    }

    /// After the stop, when the inputs are empty: ends every side, and makes the last report.
    fn finish_if_drained(&mut self, now: i64) {
        if !self.stopped || self.finished || !self.inputs.iter().all(LinkReceiver::is_empty) {
            return;
        }
        if !self.ended {
            let now = if self.time == TimeSource::Live { now } else { self.packet_time };
            self.arbiter.finish(now, &mut self.outlet);
            self.outlet.pass_on(&self.areas);
            self.arbiter.take_unplaced(|packet| self.outlet.keep(packet, now));
            self.outlet.send_unplaced();
            self.outlet.publisher.iter_mut().for_each(|publisher| publisher.finish());
            self.ended = true;
        }
        let sent = self.outlet.send_events();
        if let Some(store) = &mut self.outlet.store {
            store.flush();
        }
        if !sent {
            return;
        }
        self.outlet.close_loss();
        self.show_stamps();
        if !self.show_findings() {
            return;
        }
        self.arbiter.count_groups();
        self.reports.put_last(self.report());
        self.finished = true;
    }

    fn pass_marks(&mut self, now: i64) {
        if now < self.marks_at {
            return;
        }
        self.marks_at = now + MARKS_EVERY_NS;
        self.arbiter.pass_marks(self.outlet.room_for_marks(), &mut self.outlet);
        if !self.outlet.staged.is_empty() {
            self.outlet.pass_on(&self.areas);
            self.outlet.store.iter_mut().for_each(|store| store.flush());
        }
    }

    fn show_stamps(&mut self) {
        self.outlet.counters.set(ArbiterCounter::FirstStamp, self.outlet.stamps.first_ns as u64);
        self.outlet.counters.set(ArbiterCounter::LastStamp, self.outlet.stamps.last_ns as u64);
    }

    /// Logs new findings, and gives them to the control thread. Returns false if that reads the old ones at this moment.
    fn show_findings(&mut self) -> bool {
        let found = &mut self.findings.found;
        let (notices, unplaced) = (found.notices.len(), found.unplaced);
        self.arbiter.findings(found);
        // A feed that stores only raw frames lacks nothing, whatever they are.
        if self.outlet.raw && !self.outlet.merged {
            found.unplaced = unplaced;
        }
        found.notices[notices..].iter().for_each(|notice| sluice_base::log::warn!(worker = self.name, "{notice}"));
        for ((reason, now), _) in found.unplaced.reasons().zip(unplaced.reasons()).filter(|(_, before)| before.1 == 0) {
            if now > 0 && reason.is_fault() {
                sluice_base::log::warn!(
                    worker = self.name,
                    "packets are unplaced ({}): {}",
                    reason.label(),
                    reason.cause()
                );
            }
        }
        self.findings.not_stored = self.outlet.keeper.not_stored;
        self.findings.gaps = self.outlet.gaps;
        self.reports.put_findings(&self.findings)
    }
}

impl Worker for ArbiterWorker {
    fn name(&self) -> &str {
        &self.name
    }

    fn stage(&self) -> u8 {
        1
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        let pool = FramePool::new(self.outlet.copy_area, self.outlet.copy_frames, COPY_FRAME_BYTES);
        self.areas.set(self.outlet.copy_area, pool.area());
        self.outlet.pool = Some(pool);
        if let Some(publisher) = &mut self.outlet.publisher {
            publisher.start()?;
        }
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut work = self.outlet.take_returned();
        self.room_at = None;
        work += self.take(turn);
        if self.time == TimeSource::Live && self.arbiter.deadline().is_some_and(|deadline| deadline <= turn.now) {
            self.arbiter.on_tick(turn.now, &mut self.outlet);
            self.outlet.pass_on(&self.areas);
            work += 1;
        }
        if work > 0 {
            self.outlet.send_unplaced();
            if let Some(store) = &mut self.outlet.store {
                store.flush();
            }
            for link in self.outlet.returns.iter_mut().flatten() {
                link.flush();
            }
            if let Some(recover) = &mut self.outlet.recover {
                recover.flush();
            }
        } else {
            self.outlet.close_loss();
            self.outlet.send_events();
            self.finish_if_drained(turn.now);
        }
        self.outlet.publisher_turn(turn.now);
        if turn.now >= self.sides_at {
            self.sides_at = turn.now + SIDES_EVERY_NS;
            let live = (0..self.arbiter.settings().sides).filter(|&side| self.arbiter.side_live(Side(side as u8)));
            // The stop ends all sides. The last status of a live feed shows them as they were before it.
            if !(self.ended && self.time == TimeSource::Live) {
                self.outlet.counters.set(ArbiterCounter::SidesLive, live.map(|side| 1 << side).sum());
            }
            self.show_stamps();
            if self.time == TimeSource::Live && turn.now >= self.compare_at {
                self.compare_at = turn.now + NANOS_PER_SECOND;
                self.arbiter.compare_sides();
                self.arbiter.count_groups();
            }
            self.settle_if_due(turn.now);
            self.show_findings();
            self.pass_marks(turn.now);
        }
        work + self.report_if_wanted(turn.now)
    }

    fn deadline(&self) -> Option<i64> {
        if self.time == TimeSource::Live { self.arbiter.deadline() } else { self.room_at }
    }

    fn as_any(&mut self) -> Option<&mut dyn Any> {
        Some(self)
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {
        self.stopped = true;
    }

    fn drained(&self) -> bool {
        self.stopped && self.finished
    }
}
