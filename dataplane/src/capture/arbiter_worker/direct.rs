//! The arbiter and its store, called by a queue worker on their core.

use super::ArbiterWorker;
use crate::capture::received::RxItem;
use crate::capture::stats::ArbiterCounter;
use crate::runtime::direct::DirectStore;
use crate::runtime::link::{LinkReceiver, LinkSender};
use crate::runtime::worker::Worker;
use crate::sys::xdp::frame::FrameToken;
use crate::units::Side;
use crate::wire::framing::segment::Segment;

/// The places of a feed's workers among those that follow the queue worker on its core.
#[derive(Clone, Copy)]
pub struct Route {
    arbiter: usize,
    /// The store's place after the arbiter, and its number for the feed. `None` if the feed has no store.
    store: Option<(usize, usize)>,
}

fn as_arbiter(worker: &mut Box<dyn Worker>) -> Option<&mut ArbiterWorker> {
    worker.as_any()?.downcast_mut()
}

impl Route {
    /// Finds the arbiter that reads `link`. `None` if it, or the feed's store, is not among the workers.
    pub fn find(link: &LinkSender<RxItem>, workers: &mut [Box<dyn Worker>]) -> Option<Route> {
        let reads = |arbiter: &mut ArbiterWorker| arbiter.inputs.iter().any(|input| link.leads_to(input));
        let arbiter = workers.iter_mut().position(|worker| as_arbiter(worker).is_some_and(reads))?;
        let (worker, later) = workers[arbiter..].split_first_mut()?;
        let Some(link) = &as_arbiter(worker)?.outlet.store else { return Some(Route { arbiter, store: None }) };
        let store =
            later.iter_mut().enumerate().find_map(|(at, worker)| Some((at, worker.as_store()?.feed_of(link)?)))?;
        Some(Route { arbiter, store: Some(store) })
    }

    /// The workers, unless earlier items wait for one of them.
    pub fn open(self, workers: &mut [Box<dyn Worker>]) -> Option<Direct<'_>> {
        let (worker, later) = workers[self.arbiter..].split_first_mut()?;
        let arbiter = as_arbiter(worker)?;
        let store = match self.store {
            Some((at, feed)) => Some((later[at].as_store()?, feed)),
            None => None,
        };
        let outlet = &arbiter.outlet;
        let empty = arbiter.inputs.iter().all(LinkReceiver::is_empty)
            && outlet.unsent.is_empty()
            && outlet.store.as_ref().is_none_or(LinkSender::is_empty);
        (empty && arbiter.time == super::TimeSource::Live).then_some(Direct { arbiter, store })
    }
}

/// A feed's arbiter, and its store if it has one.
pub struct Direct<'a> {
    arbiter: &'a mut ArbiterWorker,
    store: Option<(&'a mut dyn DirectStore, usize)>,
}

impl Direct<'_> {
    /// Merges, publishes and stores the only packet of `frame`, if it is in order. Otherwise returns false, and changes nothing.
    #[inline(always)]
    pub fn take(&mut self, token: &FrameToken, frame: &[u8], side: Side, segment: Segment<'_>, now: i64) -> bool {
        let ArbiterWorker { arbiter, outlet, .. } = &mut *self.arbiter;
        let Some(span) = outlet.in_order(arbiter, (token, frame), side, segment, now) else { return false };
        match (&span, &mut self.store) {
            (Some(span), Some((store, feed))) if outlet.merged => {
                outlet.counters.add(ArbiterCounter::Handed, u64::from(span.count));
                store.messages(*feed, token, side, span, now);
            }
            (Some(span), _) => outlet.counters.add(ArbiterCounter::NotStored, u64::from(span.count)),
            (None, _) => {}
        }
        if let Some((store, feed)) = self.store.as_mut().filter(|_| outlet.raw) {
            outlet.counters.add(ArbiterCounter::HandedRaw, 1);
            store.raw(*feed, token, side, now);
        }
        true
    }
}
