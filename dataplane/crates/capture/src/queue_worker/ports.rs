//! The link from a queue worker to each of its feeds. All its queues share it, so the frames keep their order.

use sluice_base::wire::framing::segment::Protocol;
use sluice_runtime::runtime::link::LinkSender;
use sluice_runtime::runtime::worker::Worker;

use super::{BATCH_FRAMES, FeedPort};
use crate::arbiter_worker::lanes::Route;
use crate::received::RxItem;

/// A feed of the worker, and its frames of this batch.
pub(super) struct Port {
    pub protocol: Protocol,
    pub raw: bool,
    /// Its arbiter, if that has lanes on this core.
    pub route: Option<Route>,
    /// Most frames of one queue in the link. The queue's memory is sized for so many.
    pub share: usize,
    batch: Vec<RxItem>,
    link: LinkSender<RxItem>,
}

impl Port {
    fn new(FeedPort { protocol, raw, link }: FeedPort) -> Port {
        Port { protocol, raw, batch: Vec::with_capacity(BATCH_FRAMES), route: None, share: link.capacity(), link }
    }

    /// Whether the arbiter can take one more frame of a queue. `away`: the queue's frames that other workers have or will get.
    #[inline(always)]
    pub fn has_place(&self, away: usize) -> bool {
        let of_others = if away < self.share { 0 } else { self.link.capacity() - self.share };
        self.link.has_places(self.batch.len() + of_others + 1)
    }

    /// Whether more than half of the link is free.
    pub fn is_half_free(&self) -> bool {
        self.link.has_places(self.batch.len() + self.link.capacity() / 2 + 1)
    }
}

pub(super) struct Ports {
    pub list: Vec<Port>,
    /// Whether a frame waits if its link is full. Otherwise it is dropped and counted.
    pub may_wait: bool,
    /// The feeds with frames in this batch.
    filled: Vec<usize>,
}

impl Ports {
    pub fn new(feeds: Vec<FeedPort>) -> Ports {
        Ports {
            filled: Vec::with_capacity(feeds.len()),
            may_wait: true,
            list: feeds.into_iter().map(Port::new).collect(),
        }
    }

    /// Looks for the arbiters among the workers that follow on this core.
    pub fn find_routes(&mut self, later: &mut [Box<dyn Worker>]) {
        self.list.iter_mut().for_each(|port| port.route = Route::find(&port.link, later));
    }

    /// Adds a frame for which its feed [has a place](Port::has_place).
    #[inline(always)]
    pub fn add(&mut self, feed: usize, item: RxItem) {
        let batch = &mut self.list[feed].batch;
        if batch.is_empty() {
            self.filled.push(feed);
        }
        batch.push(item);
    }

    /// Gives each arbiter its batch in one step, so that its core fetches the link's position once.
    #[inline]
    pub fn deliver(&mut self) {
        for feed in self.filled.drain(..) {
            let Port { batch, link, .. } = &mut self.list[feed];
            link.put_all(batch.len(), batch.drain(..));
            link.flush();
        }
    }
}
