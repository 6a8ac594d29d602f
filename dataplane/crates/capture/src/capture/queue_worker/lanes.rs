//! Lends the frames of the queue to the lanes of their feeds. All frames keep their order, whichever path they take.

use super::destinations::Destinations;
use super::ports::Port;
use super::{BATCH_FRAMES, Intake, QueueWorker};
use crate::capture::stats::{QueueCounter, SideCounter};
use crate::capture::tally::Tally;
use crate::feed::arbiter::lanes::Path;
use crate::metrics::counter::CounterWriter;
use crate::runtime::worker::Turn;
use crate::units::CaptureClock;
use crate::wire::packet::checksum::Usual;
use crate::wire::packet::lent::{LENT_MAX, LentFrame};
use crate::wire::packet::trailer::TrailerFormat;
use crate::wire::packet::{self, LinkType};

/// While full batches wait, a turn takes so many. They need as long as one or two batches on the other paths.
const LOANS_PER_TURN: usize = 4;
/// Lanes that take so many frames between two others are worth a turn of their own.
const WORTH_FRAMES: usize = 8;
/// Opening a lane costs as much as some frames. If other paths close it again and again, only one of so many frames may open one.
const FRAMES_PER_OPENING: usize = 16;
/// Enough to open the lanes of the largest feed at once.
const CREDIT_MAX: usize = 2048 * FRAMES_PER_OPENING;

/// How a queue uses lanes.
pub(super) struct LaneUse {
    /// The feed of the last frame. The next one is usually of the same feed.
    feed: usize,
    /// Frames that go into the links when the lanes stop. The number doubles while the lanes stop again and again.
    others: usize,
    /// Frames that have not paid for an opening yet.
    credit: usize,
    /// For each destination, what its gate lets pass without a change.
    pub checksums: Vec<Usual>,
    tally: Tally,
}

impl LaneUse {
    /// `None` if no feed has its arbiter and its store on this core.
    pub fn of(ports: &[Port], intakes: &[Intake]) -> Option<LaneUse> {
        let feed = ports.iter().position(|port| port.route.is_some())?;
        Some(LaneUse {
            feed,
            others: 1,
            credit: CREDIT_MAX,
            checksums: intakes.iter().map(|intake| intake.gate.usual()).collect(),
            tally: Tally::new(intakes.len()),
        })
    }
}

/// The parts of the worker that are free while its queue lends frames.
struct Borrower<'a> {
    lanes: &'a mut LaneUse,
    destinations: &'a mut Destinations,
    intakes: &'a [Intake],
    ports: &'a [Port],
    counters: &'a mut CounterWriter<QueueCounter>,
}

impl QueueWorker {
    /// Returns the frames that lanes have taken, and how many of the next ones may go into the links in this turn.
    #[inline]
    pub(super) fn use_lanes(&mut self, turn: &mut Turn<'_>) -> (usize, usize) {
        let QueueWorker {
            lanes: Some(lanes), queue, destinations, intakes, ports, counters, trailer, nic_time, ..
        } = self
        else {
            return (0, BATCH_FRAMES);
        };
        let mut borrower = Borrower { lanes, destinations, intakes, ports, counters };
        let mut read = |frames: &mut [LentFrame<'_>], clock| {
            let taken = match trailer {
                Some(trailer) => borrower.take(with_device_time(frames, *trailer), CaptureClock::Device, turn),
                None => borrower.take(frames, clock, turn),
            };
            if *nic_time && clock != CaptureClock::Nic {
                borrower.counters.add(QueueCounter::NicMissing, taken as u64);
            }
            taken
        };
        let (mut taken, mut has_stopped) = (0, false);
        for batches in 0..LOANS_PER_TURN {
            if has_stopped || taken < batches * LENT_MAX {
                break;
            }
            let Some(lent) = queue.lend(&mut read) else { return (0, BATCH_FRAMES) };
            (taken, has_stopped) = (taken + lent.taken, lent.has_stopped);
        }
        if taken > 0 {
            borrower.count();
        }
        if taken >= WORTH_FRAMES || (taken > 0 && !has_stopped) {
            lanes.others = 1;
        }
        let others = if has_stopped { lanes.others } else { 0 };
        lanes.others = (lanes.others + others).min(BATCH_FRAMES);
        lanes.credit = (lanes.credit + taken + others).min(CREDIT_MAX);
        (taken, others)
    }
}

/// The first frames, as far as each has the time of a tap or a switch.
fn with_device_time<'a, 'b>(frames: &'a mut [LentFrame<'b>], trailer: TrailerFormat) -> &'a mut [LentFrame<'b>] {
    let timed = frames.iter_mut().map_while(|frame| {
        frame.capture_ns = trailer.time(frame.bytes, LinkType::Ethernet, frame.capture_ns).ok()?;
        Some(())
    });
    let count = timed.count();
    &mut frames[..count]
}

impl Borrower<'_> {
    /// Passes frames to their feeds, until one fits no lane and opens none. Returns their number.
    #[inline]
    fn take(&mut self, frames: &mut [LentFrame<'_>], clock: CaptureClock, turn: &mut Turn<'_>) -> usize {
        let (mut taken, mut opened) = (0, None);
        loop {
            let feed = self.lanes.feed;
            let mut reached = self.ports[feed].route.and_then(|route| route.reach(turn.later));
            if let Some(reached) = &mut reached {
                let LaneUse { checksums, tally, .. } = self.lanes;
                taken += reached.pass(&mut frames[taken..], (clock, turn.now), checksums, tally);
            }
            let Some((frame, (its_feed, path))) = frames.get(taken).and_then(|it| Some((it, self.path(it)?))) else {
                break;
            };
            if std::mem::replace(&mut self.lanes.feed, its_feed) != its_feed {
                continue;
            }
            let is_new = opened.replace(taken) != Some(taken);
            let (Some(mut reached), true, FRAMES_PER_OPENING..) = (reached, is_new, self.lanes.credit) else { break };
            if reached.open(frame, path).is_none() {
                break;
            }
            self.lanes.credit -= FRAMES_PER_OPENING;
        }
        taken
    }

    /// The feed and the path of a frame whose sender passes the gate. A lane takes only this sender.
    ///
    /// The first datagram of a destination takes the general path, which notes its time.
    #[inline(never)]
    fn path(&self, frame: &LentFrame<'_>) -> Option<(usize, Path)> {
        let view = packet::udp(frame.bytes, LinkType::Ethernet).ok()?;
        let place = self.destinations.find(&view)?;
        let Intake { gate, heard } = &self.intakes[place];
        (gate.names(view.src) && heard.times().is_some()).then_some(())?;
        let to = &self.destinations.list[place];
        Some((to.feed, Path { side: to.side, group: to.group, place: place.try_into().ok()?, shift_ns: 0 }))
    }

    /// Adds the frames of this turn to the counters of the groups and of the queue.
    #[inline]
    fn count(&mut self) {
        let (mut packets, mut heartbeats, mut bytes) = (0, 0, 0);
        self.lanes.tally.drain(|place, taken| {
            let amounts = [(SideCounter::Segments, taken.packets.into()), (SideCounter::Messages, taken.messages())];
            self.destinations.list[place].counters.add_both(amounts);
            self.intakes[place].heard.note(taken.last_ns);
            (packets, heartbeats, bytes) =
                (packets + taken.packets, heartbeats + taken.heartbeats, bytes + taken.bytes());
        });
        self.counters.add(QueueCounter::DataSegments, (packets - heartbeats).into());
        self.counters.add(QueueCounter::Heartbeats, heartbeats.into());
        self.counters.add(QueueCounter::Received, packets.into());
        self.counters.add(QueueCounter::Bytes, bytes);
    }
}
