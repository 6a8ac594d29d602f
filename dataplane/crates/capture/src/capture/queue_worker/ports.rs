//! The link from a queue to each of its feeds.

use super::{BATCH_FRAMES, FeedPort, QueueWorker};
use crate::capture::arbiter_worker::ArbiterWorker;
use crate::capture::arbiter_worker::header_link::{self, HeaderSender};
use crate::capture::arbiter_worker::lanes::Route;
use crate::capture::received::RxItem;
use crate::capture::received::batch::Batch;
use crate::runtime::link::LinkSender;
use crate::runtime::worker::{Turn, Worker};
use crate::wire::framing::segment::Protocol;

/// A feed of the queue, and its frames of this turn.
pub(super) struct Port {
    pub protocol: Protocol,
    pub raw: bool,
    pub batch: Batch,
    /// Its arbiter and its store, if both are on this core. Then the usual frames take lanes.
    pub route: Option<Route>,
    link: LinkSender<RxItem>,
    headers: Option<HeaderSender>,
}

impl Port {
    pub fn new(FeedPort { protocol, raw, link }: FeedPort) -> Port {
        Port { protocol, raw, batch: Batch::new(BATCH_FRAMES), route: None, link, headers: None }
    }

    /// Looks for its arbiter among the workers that follow the queue on its core.
    pub fn find_route(&mut self, later: &mut [Box<dyn Worker>]) {
        self.route = Route::find(&self.link, later);
    }

    /// Whether the arbiter can take one more frame.
    #[inline(always)]
    pub fn has_place(&self) -> bool {
        self.link.has_places(self.batch.tokens.len() + 1)
    }

    /// Whether more than half of the link is free.
    pub fn is_half_free(&self) -> bool {
        self.link.has_places(self.batch.tokens.len() + self.link.capacity() / 2 + 1)
    }

    /// Gives the batch to the arbiter.
    #[inline]
    pub fn deliver(&mut self, turn: &mut Turn<'_>) {
        if let Some(route) = self.route {
            route.announce(turn.later);
        }
        if let Some(headers) = &mut self.headers {
            headers.send(&mut self.batch);
        }
        let Batch { tokens, headers, prints } = &mut self.batch;
        self.link
            .put_all(headers.len(), headers.iter().zip(tokens.drain(..)).map(|(header, token)| header.item(token)));
        self.link.flush();
        headers.clear();
        prints.clear();
    }
}

/// Adds a link for headers beside each link from a queue to an arbiter. Each worker has the name of its core, and queues come first.
pub(in crate::capture) fn link_headers(mut workers: &mut [(String, Box<dyn Worker>)]) {
    while let Some(((_, worker), later)) = workers.split_first_mut() {
        let queue = worker.as_any().and_then(|worker| worker.downcast_mut::<QueueWorker>());
        for port in queue.into_iter().flat_map(|queue| &mut queue.ports) {
            let mut arbiters =
                later.iter_mut().filter_map(|(_, worker)| worker.as_any()?.downcast_mut::<ArbiterWorker>());
            if let Some((input, arbiter)) = arbiters.find_map(|arbiter| Some((arbiter.input_of(&port.link)?, arbiter)))
            {
                let (sender, receiver) = header_link::beside(&port.link);
                port.headers = Some(sender);
                arbiter.set_headers(input, receiver);
            }
        }
        workers = later;
    }
}
