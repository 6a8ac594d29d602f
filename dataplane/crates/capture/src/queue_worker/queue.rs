//! One receive queue of a queue worker: its source, its frames and its counters.

use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::sync::Arc;

use sluice_base::sync::prefetch::prefetch_frame;
use sluice_base::sys::xdp::frame::{Areas, FrameArea, FrameToken};
use sluice_base::units::{AreaId, CaptureClock};
use sluice_base::wire::packet::LinkType;
use sluice_base::wire::packet::lent::AHEAD_FRAMES;
use sluice_base::wire::packet::trailer::{TapCheck, TrailerFaults, TrailerFormat};
use sluice_runtime::metrics::counter::CounterWriter;
use sluice_runtime::runtime::link::LinkReceiver;
use sluice_runtime::runtime::link_poller::LinkPoller;

use super::destinations::Destinations;
use super::faults::FrameFaults;
use super::gate::Gate;
use super::refusals::RefusalLog;
use super::{BATCH_FRAMES, Destination, FrameQueue, Intake, tell_trailers};
use crate::stats::QueueCounter;

pub(super) struct Queue {
    pub name: String,
    pub id: AreaId,
    pub source: Box<dyn FrameQueue>,
    pub area: Option<FrameArea>,
    pub link_type: LinkType,
    pub destinations: Destinations,
    /// For each destination.
    pub intakes: Vec<Intake>,
    /// A gate lets other checksums pass than the lanes know.
    pub has_changed_gates: bool,
    pub refusals: RefusalLog,
    pub counters: CounterWriter<QueueCounter>,
    pub faults: Arc<FrameFaults>,
    /// The format of the time that a tap or a switch writes into the frames.
    pub trailer: Option<TrailerFormat>,
    trailer_faults: TrailerFaults,
    pub tap: Option<TapCheck>,
    /// The NIC should timestamp each frame.
    pub nic_time: bool,
    /// The oldest frames, if they have tokens. They wait for earlier frames of other queues, or for a place in a link.
    pub held: VecDeque<FrameToken>,
    /// The source had at most so many more frames at the last check.
    pub arrived: usize,
    /// Returned frames on their way to the source.
    free: Vec<FrameToken>,
    returns: Vec<LinkReceiver<FrameToken>>,
    poller: LinkPoller,
    /// Frames with a token.
    pub tokens_out: u32,
}

impl Queue {
    pub fn new(
        name: String,
        id: AreaId,
        source: Box<dyn FrameQueue>,
        destinations: Vec<Destination>,
        returns: Vec<LinkReceiver<FrameToken>>,
        counters: CounterWriter<QueueCounter>,
    ) -> Queue {
        let unchecked = |to: &Destination| Intake { gate: Gate::new(to.to.ip(), &[], false), heard: Arc::default() };
        Queue {
            name,
            id,
            source,
            area: None,
            link_type: LinkType::Ethernet,
            faults: Arc::new(FrameFaults::new(destinations.len())),
            intakes: destinations.iter().map(unchecked).collect(),
            has_changed_gates: true,
            destinations: Destinations::new(destinations),
            refusals: RefusalLog::new(),
            counters,
            trailer: None,
            tap: None,
            trailer_faults: TrailerFaults::default(),
            nic_time: false,
            held: VecDeque::with_capacity(BATCH_FRAMES),
            arrived: 0,
            free: Vec::with_capacity(BATCH_FRAMES),
            poller: LinkPoller::new(returns.len()),
            returns,
            tokens_out: 0,
        }
    }

    pub fn open(&mut self, areas: &Areas) -> Result<Vec<RawFd>, String> {
        let fds = self.source.open()?;
        let area = self.source.area();
        areas.set(self.id, area.clone());
        self.area = Some(area);
        self.link_type = self.source.link_type();
        Ok(fds)
    }

    /// Checks which frames have arrived. A source that cannot count them gives a batch.
    #[inline]
    pub fn check(&mut self) {
        match self.source.count_arrived() {
            Some(frames) => self.arrived = frames,
            None => {
                self.arrived = self.source.tokens_max() as usize + BATCH_FRAMES;
                self.hold(BATCH_FRAMES);
            }
        }
    }

    /// Most frames that are left of the last check.
    #[inline]
    pub fn waiting(&self) -> usize {
        self.held.len() + self.arrived
    }

    /// Holds at least so many frames, as far as they had arrived at the last check.
    pub fn hold(&mut self, frames: usize) {
        let before = self.held.len();
        let wanted = frames.saturating_sub(before).min(self.arrived);
        if wanted == 0 {
            return;
        }
        // Both conversions keep the memory.
        let mut held = Vec::from(std::mem::take(&mut self.held));
        let count = self.source.receive(&mut held, wanted);
        self.tokens_out += count as u32;
        self.arrived = if count < wanted { 0 } else { self.arrived - wanted };
        held.iter().take(AHEAD_FRAMES).skip(before).for_each(|token| self.prefetch(token));
        self.take_times(&mut held[before..]);
        self.held = held.into();
    }

    /// The oldest held frame, which must be there.
    #[inline(always)]
    pub fn take_held(&mut self) -> FrameToken {
        if let Some(later) = self.held.get(AHEAD_FRAMES) {
            self.prefetch(later);
        }
        self.held.pop_front().expect("a frame is held")
    }

    /// Frees the oldest frames, which lanes have taken. These were either all held, or all lent.
    #[inline]
    pub fn free_first(&mut self, frames: usize) {
        if self.held.is_empty() {
            self.source.give_back(frames);
            self.arrived -= frames;
        } else {
            self.free.extend(self.held.drain(..frames));
            self.source.recycle_all(self.free.drain(..));
            self.tokens_out -= frames as u32;
        }
    }

    #[inline(always)]
    fn prefetch(&self, token: &FrameToken) {
        prefetch_frame(self.area.as_ref().expect("started").packet(token));
    }

    /// Takes the frames that other workers return.
    pub fn take_returned(&mut self, now: i64, is_busy: bool) -> usize {
        self.poller.visit(self.returns.len(), now, is_busy, |link| {
            let (link, mut freed) = (&mut self.returns[link], 0);
            while let count @ 1.. = link.len().min(BATCH_FRAMES) {
                self.free.extend(link.take(count));
                self.source.recycle_all(self.free.drain(..));
                freed += count;
            }
            self.tokens_out -= freed as u32;
            freed
        })
    }

    pub fn count_free(&mut self) {
        self.counters.set(QueueCounter::FramesHome, u64::from(self.source.tokens_max() - self.tokens_out));
    }

    /// Gives new frames the time of the tap or switch. Counts frames that have only the kernel's time.
    #[inline]
    fn take_times(&mut self, batch: &mut [FrameToken]) {
        if self.nic_time {
            let missing = batch.iter().filter(|token| token.clock() != CaptureClock::Nic).count();
            self.counters.add(QueueCounter::NicMissing, missing as u64);
        }
        let Some(trailer) = self.trailer else { return };
        let area = self.area.as_ref().expect("started");
        for token in batch {
            match trailer.time(area.packet(token), self.link_type, token.capture_ns) {
                Ok(time_ns) => {
                    token.capture_ns = time_ns;
                    token.set_clock(CaptureClock::Device);
                }
                Err(fault) => self.trailer_faults.add(fault),
            }
        }
        tell_trailers(&self.trailer_faults, &mut self.counters);
    }

    pub fn read_losses(&mut self) {
        let [dropped, ring_full, fill_empty, unstamped] = self.source.losses();
        // First, because it explains the next one.
        self.counters.set(QueueCounter::FillRingEmpty, fill_empty);
        self.counters.set(QueueCounter::RxDropped, dropped);
        self.counters.set(QueueCounter::RxRingFull, ring_full);
        self.counters.set(QueueCounter::Unstamped, unstamped);
    }

    pub fn close(&mut self) {
        self.poller = LinkPoller::new(self.returns.len());
        self.take_returned(0, false);
        self.count_free();
        self.read_losses();
        self.source.close();
    }
}
