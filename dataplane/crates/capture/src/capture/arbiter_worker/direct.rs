//! The arbiter and its store, called by a queue worker on their core.

use super::{ArbiterWorker, TimeSource};
use crate::capture::received::RxItem;
use crate::capture::received::batch::Batch;
use crate::runtime::link::LinkSender;
use crate::runtime::worker::Worker;
use crate::sys::xdp::frame::FrameToken;

/// The places of a feed's workers among those that follow the queue worker on its core.
#[derive(Clone, Copy)]
pub(in crate::capture) struct Route {
    arbiter: usize,
    /// The store's place after the arbiter, and its number for the feed. `None` if the feed has no store on this core.
    store: Option<(usize, usize)>,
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
    /// Finds the arbiter that reads `link`. `None` if it is not among the workers.
    pub fn find(link: &LinkSender<RxItem>, workers: &mut [Box<dyn Worker>]) -> Option<Route> {
        let arbiter =
            workers.iter_mut().position(|worker| as_arbiter(worker).is_some_and(|it| it.input_of(link).is_some()))?;
        let (worker, later) = workers[arbiter..].split_first_mut()?;
        let store = as_arbiter(worker)?.outlet.store.as_ref().and_then(|link| {
            later.iter_mut().enumerate().find_map(|(at, worker)| Some((at, worker.as_store()?.feed_of(link)?)))
        });
        Some(Route { arbiter, store })
    }

    /// Lets the arbiter take a batch. Frames that can return to their queue at once go to `free`.
    #[inline]
    pub fn call(self, workers: &mut [Box<dyn Worker>], batch: &mut Batch, free: &mut Vec<FrameToken>, now: i64) {
        let (worker, later) = workers[self.arbiter..].split_first_mut().expect("workers keep their places");
        let store = self.store.and_then(|(at, feed)| Some((later[at].as_store()?, feed)));
        let arbiter = as_arbiter(worker).expect("workers keep their places");
        arbiter.was_called = true;
        arbiter.take_batch(batch, store, free, now);
    }
}
