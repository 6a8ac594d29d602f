//! The lanes of a feed, for a queue on the core of its arbiter and its store.

use super::{ArbiterWorker, Outlet, TimeSource};
use crate::capture::received::RxItem;
use crate::capture::stats::ArbiterCounter;
use crate::capture::tally::Tally;
use crate::feed::arbiter::lanes::{Pass, Path};
use crate::runtime::lending::LendingStore;
use crate::runtime::link::LinkSender;
use crate::runtime::worker::Worker;
use crate::units::CaptureClock;
use crate::wire::packet::checksum::Usual;
use crate::wire::packet::lent::LentFrame;

/// The places of a feed's workers among those that follow the queue worker on its core.
#[derive(Clone, Copy)]
pub(in crate::capture) struct Route {
    arbiter: usize,
    /// The queue's place among the arbiter's inputs.
    input: usize,
    /// The store's place after the arbiter, and its number for the feed. `None` if the feed stores nothing.
    store: Option<(usize, usize)>,
}

/// The workers of a feed, while no item waits for them.
pub(in crate::capture) struct Reached<'a> {
    worker: &'a mut ArbiterWorker,
    store: Option<(&'a mut dyn LendingStore, usize)>,
}

fn as_arbiter(worker: &mut Box<dyn Worker>) -> Option<&mut ArbiterWorker> {
    worker.as_any()?.downcast_mut()
}

impl ArbiterWorker {
    /// The place of `link` among the inputs of a live feed.
    pub(in crate::capture) fn input_of(&self, link: &LinkSender<RxItem>) -> Option<usize> {
        self.inputs.iter().position(|input| link.leads_to(input)).filter(|_| self.time == TimeSource::Live)
    }
}

impl Route {
    /// Finds the arbiter that reads `link`, and its store. `None` if one of them is not among the workers.
    pub fn find(link: &LinkSender<RxItem>, workers: &mut [Box<dyn Worker>]) -> Option<Route> {
        let mut places = workers.iter_mut().enumerate();
        let (arbiter, input) = places.find_map(|(at, worker)| Some((at, as_arbiter(worker)?.input_of(link)?)))?;
        let (worker, later) = workers[arbiter..].split_first_mut()?;
        let Some(link) = &as_arbiter(worker)?.outlet.store else { return Some(Route { arbiter, input, store: None }) };
        let store =
            later.iter_mut().enumerate().find_map(|(at, worker)| Some((at, worker.as_store()?.feed_of(link)?)))?;
        Some(Route { arbiter, input, store: Some(store) })
    }

    /// `None` while earlier items are in a link: lanes must not pass them.
    #[inline]
    pub fn reach(self, workers: &mut [Box<dyn Worker>]) -> Option<Reached<'_>> {
        let (worker, later) = workers[self.arbiter..].split_first_mut()?;
        let worker = as_arbiter(worker)?;
        let Outlet { store, unsent, .. } = &worker.outlet;
        if !(worker.announced.is_empty() && unsent.is_empty() && store.as_ref().is_none_or(LinkSender::is_empty)) {
            return None;
        }
        let store = self.store.map(|(at, feed)| (later[at].as_store().expect("workers keep their places"), feed));
        Some(Reached { worker, store })
    }

    /// Tells the arbiter that the queue has put a batch into its link.
    pub fn announce(self, workers: &mut [Box<dyn Worker>]) {
        as_arbiter(&mut workers[self.arbiter]).expect("workers keep their places").announced.push(self.input);
    }
}

impl Reached<'_> {
    /// Lets the open lanes take the first frames. Returns their number.
    #[inline]
    pub fn pass(
        &mut self,
        frames: &mut [LentFrame<'_>],
        (clock, now): (CaptureClock, i64),
        checksums: &[Usual],
        tally: &mut Tally,
    ) -> usize {
        let ArbiterWorker { arbiter, outlet, protocol, has_used_lanes, .. } = self.worker;
        let block = match &mut self.store {
            Some((store, feed)) if outlet.merged => match store.lend(*feed, clock) {
                None => return 0,
                block => block,
            },
            _ => None,
        };
        let (counter, publisher) = (ArbiterCounter::of_new(block.is_some()), outlet.publisher.as_deref_mut());
        let (protocol, has_own_time, latest_ns) = (*protocol, false, i64::MIN);
        let mut pass = Pass { protocol, clock, now, has_own_time, checksums, block, publisher, new: 0, latest_ns };
        let (taken, new) = (arbiter.pass(frames, &mut pass), pass.new);
        drop(pass);
        let frames = &frames[..taken];
        outlet.counters.add(counter, new);
        outlet.count_lent(frames, tally);
        if let Some((store, feed)) = self.store.as_mut().filter(|_| outlet.raw) {
            store.raw(*feed, frames, clock, now);
            outlet.counters.add(ArbiterCounter::HandedRaw, taken as u64);
        }
        *has_used_lanes = true;
        taken
    }

    /// Opens the lane of a frame, if it is in order.
    pub fn open(&mut self, frame: &LentFrame<'_>, path: Path) -> Option<()> {
        self.worker.arbiter.open_lane(frame, self.worker.protocol, path)
    }
}

impl Outlet {
    /// A function of its own has all registers for its loop.
    #[inline(never)]
    fn count_lent(&mut self, frames: &[LentFrame<'_>], tally: &mut Tally) {
        let (bursts, mut tally, mut all) = (&mut self.bursts[..], tally.open(), 0);
        for &LentFrame { bytes, capture_ns, messages, side, place, .. } in frames {
            // A lent frame has one buffer of a few KiB.
            let bytes = bytes.len() as u16;
            tally.add(place, capture_ns, messages, bytes);
            bursts[side.index()].packet(capture_ns, messages.into(), bytes.into());
            all += u64::from(messages);
        }
        drop(tally);
        self.count_packets(frames.len(), all, frames.iter().filter(|it| it.messages > 0).map(|it| it.capture_ns));
    }
}
