//! Events that wait for a place in the link to the store, in their order. Losses that follow each other share one event.

use std::collections::VecDeque;

use sluice_base::sys::xdp::frame::FrameToken;
use sluice_base::units::{SIDES_MAX, StreamId};
use sluice_base::wire::absent::{Absent, Cause, Owner};
use sluice_base::wire::tri::Extent;
use sluice_feed::arbiter::output::StoreItem;
use sluice_runtime::runtime::link::LinkSender;

use super::sink::events_max;

/// With so many waiting events, losses become less exact. A full link usually needs one event for each stream.
const EXACT_MAX: usize = 1024;

type Event = StoreItem<FrameToken>;

pub(super) struct Unsent {
    events: VecDeque<Event>,
    /// The number of the first waiting event.
    sent: usize,
    /// For each owner, the number of its newest loss.
    newest: Vec<Option<usize>>,
}

fn place(owner: Owner) -> usize {
    match owner {
        Owner::Unknown => 0,
        Owner::Side(side) => 1 + side.index(),
        Owner::Stream(stream) => 1 + SIDES_MAX + stream.0 as usize,
    }
}

impl Unsent {
    pub fn new(streams_max: usize) -> Unsent {
        let newest = vec![None; 1 + SIDES_MAX + streams_max];
        Unsent { events: VecDeque::with_capacity(EXACT_MAX + events_max(streams_max) + newest.len()), sent: 0, newest }
    }

    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    pub fn push(&mut self, event: Event) {
        if let Some(loss) = Absent::of(&event).filter(|absent| absent.cause != Cause::NotRunning) {
            return self.push_loss(&loss);
        }
        if let StoreItem::StreamEnd { stream, .. } = event {
            self.newest[place(Owner::Stream(stream))] = None;
        }
        self.events.push_back(event);
    }

    pub fn push_loss(&mut self, loss: &Absent) {
        let (count, newest) = (self.events.len(), &mut self.newest[place(loss.owner)]);
        if let Some(event) = newest.and_then(|number| self.events.get_mut(number.checked_sub(self.sent)?))
            && let Some(known) = Absent::of(event).filter(|known| known.is_followed_by(loss) || count >= EXACT_MAX)
        {
            *event = known.joined(loss).item();
            return;
        }
        *newest = Some(self.sent + count);
        self.events.push_back(loss.item());
    }

    /// Sends the events. Returns false if the link is full before.
    #[inline]
    pub fn send(&mut self, store: &mut LinkSender<Event>) -> bool {
        while let Some(event) = self.events.pop_front() {
            if let Err(event) = store.push(event) {
                self.events.push_front(event);
                return false;
            }
            self.sent += 1;
        }
        true
    }

    /// With many events, gives up a stream that ends while its beginning still waits. So the events have a limit.
    /// The store learns only the number of its records.
    pub fn withdraw(&mut self, ended: StreamId) -> bool {
        let begins = |event: &Event| matches!(event, StoreItem::StreamBegin { stream, .. } if *stream == ended);
        let is_long = self.events.len() >= EXACT_MAX;
        let Some(begin) = self.events.iter().rposition(begins).filter(|_| is_long) else { return false };
        let groups = self.events.range(..begin).rev().take_while(|event| event.as_group().is_some()).count();
        let mut lost =
            Absent { owner: Owner::Unknown, cause: Cause::LinkFull, records: 2, extent: Extent::at(0, 0, 0) };
        self.newest.fill(None);
        // Each event goes once through the queue, and so gets its new number.
        for at in 0..self.events.len() {
            let event = self.events.pop_front().expect("counted");
            self.sent += 1;
            match Absent::of(&event) {
                Some(own) if at > begin && own.owner == Owner::Stream(ended) => lost = lost.joined(&own),
                _ if at > begin && event.as_marks().is_some_and(|(stream, _)| stream == ended) => {}
                _ if (begin - groups..=begin).contains(&at) => {}
                _ => self.push(event),
            }
        }
        self.push_loss(&lost);
        true
    }
}
