//! The lanes of a live feed, for its own links and for a queue worker on its core.

use sluice_base::units::{CaptureClock, Side};
use sluice_base::wire::packet::checksum::Usual;
use sluice_base::wire::packet::lent::{Lender, LentFrame};
use sluice_feed::arbiter::lanes::{Pass, Path, Taken};
use sluice_feed::bursts::Bursts;
use sluice_runtime::runtime::lending::LendingStore;
use sluice_runtime::runtime::link::LinkSender;
use sluice_runtime::runtime::worker::Worker;

use super::{ArbiterWorker, BATCH_ITEMS, Outlet, TimeSource};
use crate::received::RxItem;
use crate::reuse::emptied;
use crate::stats::ArbiterCounter;
use crate::tally::Tally;

/// The place of a lane that was opened behind a link. No queue worker has it, so one on this core opens the lane again.
pub(crate) const NO_PLACE: u16 = u16::MAX;
/// Most frames of one pass.
pub(crate) const PASS_FRAMES: usize = 4 * BATCH_ITEMS;
/// Lanes that take so many frames between two others are worth the change of the path.
const WORTH_FRAMES: usize = 8;
/// Opening a lane costs as much as some frames. If other paths close it again and again, only one of so many frames may open one.
const FRAMES_PER_OPENING: usize = 16;
/// Enough to open the lanes of the largest feed at once.
const CREDIT_MAX: usize = 2048 * FRAMES_PER_OPENING;

/// How many frames take the other path when the lanes stop. The number doubles while they stop again and again.
#[derive(Default)]
pub(crate) struct Bypass {
    last: usize,
}

impl Bypass {
    /// The number after the lanes have taken some frames; 0 if they have not stopped.
    #[inline]
    pub fn after(&mut self, taken: usize, has_stopped: bool) -> usize {
        if taken >= WORTH_FRAMES || (taken > 0 && !has_stopped) {
            self.last = 0;
        }
        if !has_stopped {
            return 0;
        }
        self.last = (2 * self.last).clamp(1, BATCH_ITEMS);
        self.last
    }
}

/// Where the blocks of a feed are filled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Blocks {
    /// The feed stores nothing.
    Nowhere,
    /// By this worker among those after the arbiter. `feed` is its number for the feed.
    Here { worker: usize, feed: usize },
    /// Lanes cannot write to them.
    Elsewhere,
}

/// What an arbiter worker keeps for its lanes.
pub(super) struct LaneState {
    /// `None` before the first turn.
    blocks: Option<Blocks>,
    /// Frames that have not paid for an opening yet.
    credit: usize,
    /// Frames that lanes have taken.
    taken: u64,
    /// The frames of a pass, if the feed stores them.
    raw: Vec<(LentFrame<'static>, Side)>,
}

impl LaneState {
    pub fn new() -> LaneState {
        LaneState { blocks: None, credit: CREDIT_MAX, taken: 0, raw: Vec::with_capacity(PASS_FRAMES) }
    }

    /// Lets frames of any path pay for openings.
    pub fn earn(&mut self, frames: usize) {
        self.credit = (self.credit + frames).min(CREDIT_MAX);
    }
}

/// The way from a queue worker to an arbiter on its core.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    /// Its position among the workers after the queue worker.
    arbiter: usize,
    /// The position of their link among the arbiter's inputs.
    input: usize,
}

/// The workers of a feed, while no item waits for its store.
pub(crate) struct Reached<'a> {
    worker: &'a mut ArbiterWorker,
    store: Option<(&'a mut dyn LendingStore, usize)>,
    now: i64,
    /// Held messages have gone into the link since, and the store has not taken them all. Lanes must not pass them.
    is_store_behind: bool,
}

fn as_arbiter(worker: &mut Box<dyn Worker>) -> Option<&mut ArbiterWorker> {
    worker.as_any()?.downcast_mut()
}

impl ArbiterWorker {
    /// The frames that lanes have taken. Tests ask, because no result shows the path of a frame.
    pub fn frames_in_lanes(&self) -> u64 {
        self.lanes.taken
    }

    /// `later` has the workers that follow this one on its core.
    #[inline]
    fn blocks(&mut self, later: &mut [Box<dyn Worker>]) -> Blocks {
        *self.lanes.blocks.get_or_insert_with(|| {
            let Some(link) = &self.outlet.store else { return Blocks::Nowhere };
            let mut workers = later.iter_mut().enumerate();
            let here =
                workers.find_map(|(worker, it)| Some(Blocks::Here { worker, feed: it.as_store()?.feed_of(link)? }));
            here.unwrap_or(Blocks::Elsewhere)
        })
    }

    /// Lets the store take all earlier items, because lanes must not pass them. `None` if that is not possible.
    #[inline]
    pub(super) fn reach<'a>(&'a mut self, later: &'a mut [Box<dyn Worker>], now: i64) -> Option<Reached<'a>> {
        let store = match self.blocks(later) {
            Blocks::Elsewhere => return None,
            Blocks::Nowhere => None,
            Blocks::Here { worker, feed } => {
                let store = later[worker].as_store().expect("workers keep their places");
                self.outlet.lets_catch_up(store, feed, now).then_some(())?;
                Some((store, feed))
            }
        };
        Some(Reached { worker: self, store, now, is_store_behind: false })
    }
}

impl Outlet {
    /// Lets the store take the items that wait for it. Returns whether none is left.
    #[inline]
    fn lets_catch_up(&self, store: &mut dyn LendingStore, feed: usize, now: i64) -> bool {
        let Some(link) = &self.store else { return false };
        if !link.is_empty() {
            store.catch_up(feed, now);
        }
        link.is_empty() && self.unsent.is_empty()
    }
}

impl Route {
    /// Finds the arbiter that reads `link`. `None` if it is not among the workers, or has no lanes.
    pub fn find(link: &LinkSender<RxItem>, workers: &mut [Box<dyn Worker>]) -> Option<Route> {
        (0..workers.len()).find_map(|arbiter| {
            let (worker, later) = workers[arbiter..].split_first_mut()?;
            let worker = as_arbiter(worker)?;
            let input = worker.inputs.iter().position(|input| link.leads_to(input))?;
            let has_lanes = worker.time == TimeSource::Live && worker.blocks(later) != Blocks::Elsewhere;
            has_lanes.then_some(Route { arbiter, input })
        })
    }

    /// `None` while earlier frames of the queue worker are in its link.
    #[inline]
    pub fn reach(self, workers: &mut [Box<dyn Worker>], now: i64) -> Option<Reached<'_>> {
        let (worker, later) = workers[self.arbiter..].split_first_mut()?;
        as_arbiter(worker).filter(|worker| worker.inputs[self.input].is_empty())?.reach(later, now)
    }
}

impl Reached<'_> {
    /// The earliest capture time of the items that wait for the arbiter.
    #[inline]
    pub fn earliest_in_links(&self) -> i64 {
        self.worker.inputs.iter().filter_map(|link| link.peek()).map(RxItem::time_ns).min().unwrap_or(i64::MAX)
    }

    /// Lets the open lanes take the first frames. Returns their number. `checksums` and `tally` have an entry for each place.
    #[inline]
    pub fn pass<'f>(
        &mut self,
        frames: &mut impl Lender<'f>,
        clock: CaptureClock,
        checksums: &[Usual],
        tally: &mut Tally,
    ) -> usize {
        let mut taken = 0;
        while !self.is_store_behind {
            let Some(count) = self.pass_with_block(frames, clock, checksums, tally) else { break };
            taken += count;
            if !self.worker.arbiter.has_output() {
                return taken;
            }
            self.worker.arbiter.emit_packet(self.now, &mut self.worker.outlet);
            self.send_output();
        }
        if self.worker.arbiter.has_output() {
            self.worker.arbiter.emit_all(self.now, &mut self.worker.outlet);
            self.send_output();
        }
        taken
    }

    /// Sends what the arbiter has given to its sink, and lets the store take it.
    #[inline(never)]
    fn send_output(&mut self) {
        let ArbiterWorker { outlet, areas, .. } = self.worker;
        outlet.pass_on(areas);
        if let Some((store, feed)) = &mut self.store {
            self.is_store_behind = !outlet.lets_catch_up(*store, *feed, self.now);
            outlet.take_returned();
        }
    }

    /// One pass, with the open block if the feed stores messages. `None` if no block is open.
    ///
    /// The lanes' loop is inlined here, and all that it counts is a local variable. So it needs no register to reach these.
    #[inline(never)]
    fn pass_with_block<'f>(
        &mut self,
        frames: &mut impl Lender<'f>,
        clock: CaptureClock,
        checksums: &[Usual],
        tally: &mut Tally,
    ) -> Option<usize> {
        let ArbiterWorker { arbiter, outlet, protocol, lanes, .. } = self.worker;
        let block = match &mut self.store {
            Some((store, feed)) if outlet.merged => Some(store.lend(*feed, clock)?),
            _ => None,
        };
        let of_new = ArbiterCounter::of_new(block.is_some());
        let publisher = outlet.publisher.as_deref_mut();
        let mut pass = Pass { clock, publisher, ..Pass::of_files(*protocol, self.now, checksums, block) };
        let mut counts = Counts {
            bursts: &mut outlet.bursts,
            tally: std::mem::take(tally),
            messages: 0,
            last_ns: outlet.stamps.last_ns,
            keeps_raw: outlet.raw,
            raw: std::mem::take(&mut lanes.raw),
        };
        let taken = arbiter.pass_live(
            frames,
            &mut pass,
            #[inline(always)]
            |frame, taken| counts.add(frame, taken),
        );
        *tally = counts.tally;
        outlet.stamps.last_ns = counts.last_ns;
        outlet.counters.add(of_new, pass.new);
        outlet.counters.add(ArbiterCounter::Segments, taken as u64 + pass.later_packets);
        outlet.counters.add(ArbiterCounter::Messages, counts.messages);
        drop(pass);
        if let Some((store, feed)) = self.store.as_mut().filter(|_| outlet.raw) {
            store.raw(*feed, &counts.raw, clock, self.now);
            outlet.counters.add(ArbiterCounter::HandedRaw, taken as u64);
        }
        lanes.raw = emptied(counts.raw);
        lanes.taken += taken as u64;
        lanes.earn(taken);
        Some(taken)
    }

    /// Opens the lane of a frame, if it is in order.
    pub fn open(&mut self, frame: &LentFrame<'_>, path: Path) -> Option<()> {
        let credit = self.worker.lanes.credit.checked_sub(FRAMES_PER_OPENING)?;
        // Only the other paths note the time of the feed's first message.
        (self.worker.outlet.stamps.first_ns != 0).then_some(())?;
        self.worker.arbiter.open_lane(frame, self.worker.protocol, path)?;
        self.worker.lanes.credit = credit;
        Some(())
    }
}

/// Counts each frame that a lane takes, in the lanes' loop.
struct Counts<'a, 'f> {
    bursts: &'a mut [Bursts],
    tally: Tally,
    messages: u64,
    /// The capture time of the last frame with messages.
    last_ns: i64,
    /// The frames themselves, if the feed stores them.
    keeps_raw: bool,
    raw: Vec<(LentFrame<'f>, Side)>,
}

impl<'f> Counts<'_, 'f> {
    #[inline(always)]
    fn add(&mut self, frame: &LentFrame<'f>, Taken { messages, side, place }: Taken) {
        let (capture_ns, bytes) = (frame.capture_ns, frame.bytes.len() as u32);
        self.tally.add(place, capture_ns, messages, bytes);
        if messages > 0 {
            self.messages += u64::from(messages);
            self.last_ns = capture_ns;
        }
        self.bursts[side.index()].packet(capture_ns, messages.into(), bytes);
        if self.keeps_raw {
            std::hint::cold_path();
            self.raw.push((*frame, side));
        }
    }
}
