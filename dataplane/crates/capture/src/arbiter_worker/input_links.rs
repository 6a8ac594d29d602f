//! Takes the items of a live feed's links in the order of their capture times. The usual frames take lanes.

use sluice_base::sync::prefetch::prefetch_frame;
use sluice_base::sys::xdp::frame::Areas;
use sluice_base::units::CaptureClock;
use sluice_base::wire::packet::checksum::Usual;
use sluice_base::wire::packet::lent::{AHEAD_FRAMES, Lender, LentFrame};
use sluice_base::wire::template::Untagged;
use sluice_feed::arbiter::lanes::Path;
use sluice_runtime::runtime::link::LinkReceiver;
use sluice_runtime::runtime::worker::Turn;

use super::lanes::{Bypass, NO_PLACE, PASS_FRAMES};
use super::{ArbiterWorker, BATCH_ITEMS};
use crate::received::{RxItem, offset_in};
use crate::tally::Tally;
use crate::time_order::{Fairness, Head, earliest};

/// For each place: the queue worker has tested the checksum.
static TESTED: [Usual; NO_PLACE as usize + 1] = [Usual::Any; NO_PLACE as usize + 1];

pub(super) struct InputLinks {
    /// The worker's areas. The lanes borrow the whole worker while they read frames.
    areas: Areas,
    fairness: Fairness,
    bypass: Bypass,
    /// Of the links with items.
    heads: Vec<Head>,
    /// Empty between turns.
    items: Vec<RxItem>,
}

impl InputLinks {
    pub fn new(areas: Areas, links: usize) -> InputLinks {
        InputLinks {
            areas,
            fairness: Fairness::new(links),
            bypass: Bypass::default(),
            heads: Vec::with_capacity(links),
            items: Vec::with_capacity(PASS_FRAMES),
        }
    }

    /// Takes the earliest items. It stops when a link runs empty: the queue worker may bring earlier frames before the next turn.
    fn gather(&mut self, links: &mut [LinkReceiver<RxItem>]) {
        let InputLinks { fairness, heads, items, .. } = self;
        let chosen = fairness.choose(|input| links[input].len());
        heads.clear();
        heads.extend(chosen.filter_map(|input| Some(Head { time_ns: links[input].peek()?.time_ns(), input })));
        if let [Head { input, .. }] = heads[..] {
            let count = links[input].len().min(PASS_FRAMES);
            fairness.add(input, count);
            return items.extend(links[input].take(count));
        }
        while items.len() < PASS_FRAMES {
            let first = earliest(heads, |head| head.time_ns);
            let Some(head) = heads.get_mut(first) else { return };
            let link = &mut links[head.input];
            items.push(link.pop().expect("it has a head"));
            fairness.add(head.input, 1);
            let Some(next) = link.peek() else { return };
            head.time_ns = next.time_ns();
        }
    }
}

#[inline(always)]
fn prefetch(areas: &Areas, item: Option<&RxItem>) {
    if let Some(RxItem::Frame { token, .. }) = item {
        prefetch_frame(areas.packet(token));
    }
}

/// Lends the frames of items, while each has a packet of the feed and a time of this clock.
struct Items<'a> {
    rest: &'a [RxItem],
    areas: &'a Areas,
    clock: CaptureClock,
}

impl<'a> Lender<'a> for Items<'a> {
    #[inline(always)]
    fn lend(&mut self, mut take: impl FnMut(&LentFrame<'a>) -> bool) -> usize {
        let Items { mut rest, areas, clock } = *self;
        while let [RxItem::Frame { token, segment: true, .. }, later @ ..] = rest {
            prefetch(areas, rest.get(AHEAD_FRAMES));
            if token.clock() != clock || !take(&LentFrame::new(areas.packet(token), token.capture_ns, token.area.0)) {
                break;
            }
            rest = later;
        }
        std::mem::replace(&mut self.rest, rest).len() - rest.len()
    }
}

impl ArbiterWorker {
    /// Returns the number of items. While more wait, the turn counts as full, so that the core does not nap.
    #[inline(never)]
    pub(super) fn take_in_time(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut input_links = self.input_links.take().expect("not in use");
        input_links.gather(&mut self.inputs);
        let has_more = !self.inputs.iter().all(LinkReceiver::is_empty);
        let InputLinks { areas, bypass, items, .. } = &mut *input_links;
        let count = items.len();
        items.iter().take(AHEAD_FRAMES).for_each(|item| prefetch(areas, Some(item)));
        let mut rest = items.drain(..);
        while !rest.as_slice().is_empty() {
            let taken = self.use_lanes(rest.as_slice(), areas, turn);
            for item in rest.by_ref().take(taken) {
                let RxItem::Frame { token, .. } = item else { unreachable!("lanes take only frames") };
                self.outlet.release(token);
            }
            let others = bypass.after(taken, !rest.as_slice().is_empty()).min(rest.len());
            self.lanes.earn(others);
            self.protocol.specialise(
                #[inline(always)]
                |protocol| {
                    for _ in 0..others {
                        prefetch(areas, rest.as_slice().get(AHEAD_FRAMES));
                        self.on_item(protocol, rest.next().expect("counted"), turn.now);
                    }
                },
            );
        }
        drop(rest);
        self.input_links = Some(input_links);
        if has_more { count.max(BATCH_ITEMS) } else { count }
    }

    /// Passes items to the lanes, until one fits no lane and opens none. Returns their number.
    fn use_lanes(&mut self, all: &[RxItem], areas: &Areas, turn: &mut Turn<'_>) -> usize {
        let Some(mut reached) = self.reach(turn.later, turn.now) else { return 0 };
        let mut items = Items { rest: all, areas, clock: CaptureClock::Recorder };
        let mut taken = 0;
        let mut has_passed = false;
        let mut opened_at = None;
        while let Some(&RxItem::Frame { ref token, segment: true, side, group, payload_offset, .. }) = all.get(taken) {
            if has_passed && token.clock() == items.clock {
                let frame = LentFrame::new(areas.packet(token), token.capture_ns, token.area.0);
                // A frame of another link type has its payload elsewhere.
                let is_ethernet =
                    Untagged::of(frame.bytes).is_some_and(|it| offset_in(frame.bytes, it.payload()) == payload_offset);
                let was_tried = opened_at.replace(taken) == Some(taken);
                let path = Path { side, group, place: NO_PLACE, shift_ns: 0 };
                if was_tried || !is_ethernet || reached.open(&frame, path).is_none() {
                    break;
                }
            }
            items.clock = token.clock();
            taken += reached.pass(&mut items, token.clock(), &TESTED, &mut Tally::default());
            has_passed = true;
        }
        taken
    }
}
