//! The hot path: the loop that finds the lane of each frame, checks the frame, and chooses its step.
//!
//! A step that fails returns `None`. Then nothing has changed, and the frame takes another path.

use super::hole::{Edge, Window};
use super::packet::{Bare, IexTp, MoldUdp64, Other, Reader, has_derived_header};
use super::steps::Arrived;
use super::{Lane, Pass, Taken};
use crate::feed::arbiter::Arbiter;
use crate::units::SIDES_MAX;
use crate::wire::framing::segment::{Protocol, Segment};
use crate::wire::packet::lent::{Lender, LentFrame};
use crate::wire::template::Untagged;

impl Arbiter {
    /// Takes frames of files while each is in an open lane, and is the first copy of its messages or a proved one. Returns their number.
    ///
    /// If the arbiter then [has output](Arbiter::has_output), the caller must take that before any other call.
    /// Counters and reports include the frames after the next [`Arbiter::count_groups`] or [`Arbiter::finish`].
    pub fn pass(&mut self, frames: &mut [LentFrame<'_>], pass: &mut Pass<'_, '_>) -> usize {
        let mut counts = pass.frames_of_sides;
        let count = |_: &LentFrame<'_>, taken: Taken| counts[taken.side.index() % SIDES_MAX] += 1;
        let taken = self.take_and_release::<true>(&mut &*frames, pass, count);
        pass.frames_of_sides = counts;
        taken
    }

    /// As [`Arbiter::pass`], for live frames that their lender describes one by one. `count` sees each frame that is taken.
    #[inline(always)]
    #[doc(hidden)]
    pub fn pass_live<'a>(
        &mut self,
        frames: &mut impl Lender<'a>,
        pass: &mut Pass<'_, '_>,
        count: impl FnMut(&LentFrame<'a>, Taken),
    ) -> usize {
        self.take_and_release::<false>(frames, pass, count)
    }

    /// The loop for the usual frames ends at each edge of a hole. So it has no test and no code for these.
    ///
    /// `OWN_TIME`: the frames are of files, so their capture times are the arbiter's clock.
    #[inline(always)]
    fn take_and_release<'a, const OWN_TIME: bool>(
        &mut self,
        frames: &mut impl Lender<'a>,
        pass: &mut Pass<'_, '_>,
        mut count: impl FnMut(&LentFrame<'a>, Taken),
    ) -> usize {
        let mut taken = 0;
        loop {
            if let Some(at) = self.lanes.filled {
                self.release(at, pass);
            }
            // A timer that is due comes first.
            if self.has_output() || pass.now >= self.deadline {
                return taken;
            }
            taken += match pass.protocol {
                Protocol::IexTp => self.take_all::<OWN_TIME>(frames, pass, &mut count, IexTp),
                Protocol::MoldUdp64 => self.take_all::<OWN_TIME>(frames, pass, &mut count, MoldUdp64),
                Protocol::Described(id) if id.get().is_bare() => {
                    self.take_all::<OWN_TIME>(frames, pass, &mut count, Bare(id, id.get()))
                }
                other => self.take_all::<OWN_TIME>(frames, pass, &mut count, Other(other)),
            };
            let mut edge = None;
            taken += frames.lend(
                #[inline(always)]
                |frame| {
                    if edge.is_some() {
                        return false;
                    }
                    edge = Some(self.at_edge::<OWN_TIME>(frame, pass));
                    let Some(Edge::Filled(filled)) = edge else { return false };
                    count(frame, filled);
                    true
                },
            );
            if let None | Some(Edge::Refused) = edge {
                return taken;
            }
        }
    }

    #[inline(always)]
    fn take_all<'a, const OWN_TIME: bool>(
        &mut self,
        frames: &mut impl Lender<'a>,
        pass: &mut Pass<'_, '_>,
        count: &mut impl FnMut(&LentFrame<'a>, Taken),
        reader: impl Reader,
    ) -> usize {
        frames.lend(
            #[inline(always)]
            |frame| {
                let Some(taken) = self.take::<OWN_TIME, false, _>(frame, pass, reader) else {
                    std::hint::cold_path();
                    return false;
                };
                count(frame, taken);
                true
            },
        )
    }

    /// Takes one frame. `FILLS`: it has the next messages of a stream that waits for them.
    #[inline(always)]
    pub(super) fn take<const OWN_TIME: bool, const FILLS: bool, R: Reader>(
        &mut self,
        frame: &LentFrame<'_>,
        pass: &mut Pass<'_, '_>,
        reader: R,
    ) -> Option<Taken> {
        // One comparison shows sender, group and session.
        let protocol = reader.protocol();
        let untagged = Untagged::of(frame.bytes)?;
        let payload = untagged.payload();
        let segment = &reader.read(payload)?;
        let lane = self.lanes.table.find(frame, untagged, protocol, &segment.session)?;

        // A restart needs the general path. So does a damaged datagram: the other side has a good copy.
        let capture_ns = frame.capture_ns.wrapping_sub(if OWN_TIME { pass.shift_ns(lane.route.side) } else { 0 });
        (lane.is_next(protocol, segment, capture_ns) && (!OWN_TIME || capture_ns < self.deadline)).then_some(())?;
        pass.checksums.get(usize::from(lane.route.place))?.has_v4(untagged.summed()).then_some(())?;

        let stream = self.streams.get_mut(lane.route.stream as usize)?;
        let now = if OWN_TIME { pass.now.max(capture_ns) } else { pass.now };
        let arrived = Arrived { payload, reader };
        let has_one = !FILLS && segment.count == 1 && is_one_message(protocol, segment);
        if has_one && segment.first == stream.next {
            let one = &Segment { count: 1, ..*segment };
            lane.keep::<OWN_TIME, false, R>(arrived, one, capture_ns, stream, &mut self.prints, pass)?;
        } else if has_one && segment.first < stream.next {
            lane.prove(protocol, &Segment { count: 1, ..*segment }, capture_ns, stream, &self.prints)?;
        } else if segment.count == 0 {
            lane.heartbeat(protocol, segment, capture_ns, stream)?;
        } else if segment.first == stream.next {
            lane.keep_several::<OWN_TIME, FILLS, R>(arrived, capture_ns, stream, &mut self.prints, pass)?;
        } else if segment.first < stream.next {
            lane.prove_several(arrived, capture_ns, stream, &self.prints)?;
        } else {
            let Arbiter { pool, prints, settings, deadline, .. } = self;
            lane.hold(
                arrived,
                capture_ns,
                stream,
                Window { pool, prints, settings, deadline, now, clock: pass.clock },
            )?;
        }
        if OWN_TIME {
            pass.now = now;
        }
        lane.heard_ns = pass.now;
        Some(Taken { messages: segment.count as u16, side: lane.route.side, place: lane.route.place })
    }
}

/// Whether the first message fills the packet, where the lane must check that. The steps then know the message's length.
#[inline(always)]
fn is_one_message(protocol: Protocol, segment: &Segment<'_>) -> bool {
    let mut messages = segment.messages();
    !has_derived_header(protocol) || (messages.next().is_some() && messages.rest().is_empty())
}

impl Lane {
    /// Whether a packet continues the side exactly.
    #[inline(always)]
    fn is_next(&self, protocol: Protocol, segment: &Segment<'_>, capture_ns: i64) -> bool {
        let (at, time_ns) = (&self.stretch, segment.send_ns.unwrap_or(capture_ns));
        if segment.first != at.end || segment.offset.is_some_and(|offset| offset != at.end_offset) {
            return false;
        }
        // Most other protocols have a send time in each packet or in none. The lane takes the kind that has opened it.
        if !has_derived_header(protocol) && self.is_timed != (segment.send_ns.is_some() || protocol.tells_no_session())
        {
            return false;
        }
        if protocol == Protocol::MoldUdp64 || (protocol != Protocol::IexTp && !self.is_timed) {
            return true;
        }
        // An earlier time can show a restart, and a time in the future a forged packet.
        time_ns >= at.last_ns && time_ns.checked_sub(capture_ns).is_some_and(|ahead_ns| ahead_ns <= self.ahead_ns)
    }
}
