//! Lends the frames of the queues to the lanes of their feeds. All frames keep their order, whichever path they take.

use std::ops::Range;

use sluice_base::wire::packet::checksum::Usual;
use sluice_base::wire::packet::{self, LinkType};
use sluice_feed::arbiter::lanes::Path;
use sluice_runtime::runtime::worker::Turn;

use super::merge::{Cursor, Merge};
use super::ports::Ports;
use super::queue::Queue;
use super::{BATCH_FRAMES, Intake};
use crate::arbiter_worker::lanes::{Bypass, NO_PLACE, PASS_FRAMES, Reached};
use crate::reuse::emptied;
use crate::stats::{QueueCounter, SideCounter};
use crate::tally::Tally;
use crate::time_order::Fairness;

/// Frames between two checks of the queues. A socket lends a batch more, so that the lanes can load later frames.
const ROUND_FRAMES: usize = PASS_FRAMES;

/// What the lanes have taken in one round.
pub(super) struct Round {
    pub taken: usize,
    /// The next frame fits no lane.
    pub has_stopped: bool,
}

/// The part of one queue in a round.
struct Share {
    queue: usize,
    frames: usize,
    lacks_nic_time: bool,
}

/// How a queue worker uses lanes. A *place* is the number of a destination among those of all its queues.
pub(super) struct LaneUse {
    /// The feed of the last frame. The next one is usually of the same feed.
    feed: usize,
    pub bypass: Bypass,
    /// For each queue, the place of its first destination.
    first_places: Vec<usize>,
    /// For each place, its queue, and what its gate lets pass without a change.
    queue_of: Vec<usize>,
    checksums: Vec<Usual>,
    tally: Tally,
    /// These two are empty between rounds.
    cursors: Vec<Cursor<'static>>,
    shares: Vec<Share>,
}

impl LaneUse {
    /// `None` if no feed has lanes on this core.
    pub fn of(ports: &Ports, queues: &[Queue]) -> Option<LaneUse> {
        let feed = ports.list.iter().position(|port| port.route.is_some())?;
        let mut first_places = Vec::new();
        let mut queue_of = Vec::new();
        for (position, queue) in queues.iter().enumerate() {
            first_places.push(queue_of.len());
            queue_of.extend(queue.intakes.iter().map(|_| position));
        }
        let is_ethernet = queues.iter().all(|queue| queue.link_type == LinkType::Ethernet);
        (is_ethernet && queue_of.len() <= usize::from(NO_PLACE)).then(|| LaneUse {
            feed,
            bypass: Bypass::default(),
            first_places,
            checksums: vec![Usual::Unfilled; queue_of.len()],
            tally: Tally::new(queue_of.len()),
            queue_of,
            cursors: Vec::with_capacity(queues.len()),
            shares: Vec::with_capacity(queues.len()),
        })
    }

    /// Lets the lanes take the earliest frames of the `chosen` queues.
    pub fn round(
        &mut self,
        queues: &mut [Queue],
        chosen: Range<usize>,
        ports: &Ports,
        fairness: &mut Fairness,
        turn: &mut Turn<'_>,
    ) -> Round {
        let mut cursors = std::mem::take(&mut self.cursors);
        for (position, queue) in chosen.clone().zip(&mut queues[chosen]).filter(|(_, queue)| queue.waiting() > 0) {
            if std::mem::take(&mut queue.has_changed_gates) {
                let known = self.checksums[self.first_places[position]..].iter_mut();
                known.zip(&queue.intakes).for_each(|(known, intake)| *known = intake.gate.usual());
            }
            if Cursor::of(queue, position).is_none() {
                queue.hold(BATCH_FRAMES);
            }
            cursors.extend(Cursor::of(queue, position));
        }
        let mut merge = Merge::new(cursors, ROUND_FRAMES);
        let taken = self.take(&mut merge, ports, turn);
        let has_stopped = !merge.is_done();
        let cursors = merge.into_cursors();
        for cursor in cursors.iter().filter(|cursor| cursor.taken > 0) {
            self.shares.push(Share {
                queue: cursor.queue,
                frames: cursor.taken,
                lacks_nic_time: cursor.lacks_nic_time(),
            });
        }
        self.cursors = emptied(cursors);
        for Share { queue, frames, lacks_nic_time } in self.shares.drain(..) {
            fairness.add(queue, frames);
            let queue = &mut queues[queue];
            queue.free_first(frames);
            if queue.nic_time && lacks_nic_time {
                queue.counters.add(QueueCounter::NicMissing, frames as u64);
            }
        }
        Round { taken, has_stopped }
    }

    /// Passes frames to their feeds, until one fits no lane and opens none. Returns their number.
    #[inline]
    fn take(&mut self, merge: &mut Merge<'_>, ports: &Ports, turn: &mut Turn<'_>) -> usize {
        let mut taken = 0;
        let mut opened_at = None;
        while let Some(clock) = merge.first().map(|cursor| cursor.clock) {
            let mut reached = ports.list[self.feed].route.and_then(|route| route.reach(turn.later, turn.now));
            let until_ns = reached.as_ref().map_or(i64::MIN, Reached::earliest_in_links);
            if let Some(reached) = &mut reached {
                merge.limit(clock, until_ns);
                taken += reached.pass(merge, clock, &self.checksums, &mut self.tally);
            }
            let Some(cursor) = merge.first() else { break };
            if cursor.clock != clock {
                continue;
            }
            let Some((feed, path)) = self.path(cursor) else { break };
            if std::mem::replace(&mut self.feed, feed) != feed {
                continue;
            }
            let Some(mut reached) = reached else { break };
            let was_tried = opened_at.replace(taken) == Some(taken);
            if was_tried || cursor.head.capture_ns >= until_ns || reached.open(&cursor.head, path).is_none() {
                break;
            }
        }
        taken
    }

    /// The feed and the path of a frame whose sender passes the gate. A lane takes only this sender.
    ///
    /// The first datagram of a destination goes into the link, so that its time is noted.
    #[inline(never)]
    fn path(&self, cursor: &Cursor<'_>) -> Option<(usize, Path)> {
        let view = packet::udp(cursor.head.bytes, LinkType::Ethernet).ok()?;
        let destination = cursor.destinations.find(&view)?;
        let Intake { gate, heard } = &cursor.intakes[destination];
        (!cursor.is_damaged && gate.names(view.src) && heard.times().is_some()).then_some(())?;
        let to = &cursor.destinations.list[destination];
        let place = (self.first_places[cursor.queue] + destination) as u16;
        Some((to.feed, Path { side: to.side, group: to.group, place, shift_ns: 0 }))
    }

    /// Adds the frames of the last rounds to the counters of their groups and queues.
    #[inline]
    pub fn count(&mut self, queues: &mut [Queue]) {
        self.tally.drain(|place, taken| {
            let position = self.queue_of[place];
            let destination = place - self.first_places[position];
            let Queue { destinations, intakes, counters, .. } = &mut queues[position];
            let packets = u64::from(taken.packets);
            let heartbeats = u64::from(taken.heartbeats);
            let of_side = [(SideCounter::Segments, packets), (SideCounter::Messages, taken.messages())];
            destinations.list[destination].counters.add_both(of_side);
            intakes[destination].heard.note(taken.last_ns);
            counters
                .add_both([(QueueCounter::DataSegments, packets - heartbeats), (QueueCounter::Heartbeats, heartbeats)]);
            counters.add_both([(QueueCounter::Received, packets), (QueueCounter::Bytes, taken.bytes())]);
        });
    }
}
