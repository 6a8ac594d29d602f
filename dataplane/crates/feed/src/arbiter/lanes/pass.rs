//! The hot path: the loop that finds the lane of each frame, checks the frame, and chooses its step.
//!
//! A step that fails returns `None`. Then nothing has changed, and the frame takes another path.

use sluice_base::units::SIDES_MAX;
use sluice_base::wire::framing::segment::{Protocol, Segment};
use sluice_base::wire::packet::lent::{Lender, LentFrame};
use sluice_base::wire::template::Untagged;

use super::hole::{Edge, Window};
use super::packet::{Arrived, Described, IexTp, MoldUdp64, Reader, T7Fast, has_derived_header};
use super::table::Table;
use super::{Lane, Pass, Taken, datagrams};
use crate::arbiter::fingerprints::Fingerprints;
use crate::arbiter::{Arbiter, Stream};

impl Arbiter {
    /// Takes frames of files while each is in an open lane, and is the first copy of its messages or a proved one. Returns their number.
    ///
    /// If the arbiter then [has output](Arbiter::has_output), the caller must take that before any other call.
    /// Counters and reports include the frames after the next [`Arbiter::count_groups`] or [`Arbiter::finish`].
    #[doc(hidden)]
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

    /// The loop for the usual frames ends at each edge of a hole, and at the rare packets of a described protocol. So it has no test and no code for these.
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
                Protocol::Described(id) if let Some(shape) = id.get().data().and_then(|plan| plan.shape.as_deref()) => {
                    let take = datagrams::code_of(shape.style, OWN_TIME);
                    frames.lend(
                        #[inline(always)]
                        |frame| {
                            let Some(taken) = take(self, frame, pass, shape) else { return false };
                            count(frame, taken);
                            true
                        },
                    )
                }
                Protocol::Described(id) if let Some(plan) = id.get().data().filter(|plan| !plan.has_several) => {
                    match plan.is_whole() {
                        true => self.take_all::<OWN_TIME>(frames, pass, &mut count, Described::<true> { id, plan }),
                        false => self.take_all::<OWN_TIME>(frames, pass, &mut count, Described::<false> { id, plan }),
                    }
                }
                _ => frames.lend(
                    #[inline(always)]
                    |frame| {
                        let Some(taken) = self.take_any::<OWN_TIME>(frame, pass, false) else { return false };
                        count(frame, taken);
                        true
                    },
                ),
            };
            let mut edge = None;
            taken += frames.lend(
                #[inline(always)]
                |frame| {
                    if edge.is_some() {
                        return false;
                    }
                    edge = Some(self.at_edge::<OWN_TIME>(frame, pass));
                    let Some(Edge::Taken(taken)) = edge else { return false };
                    count(frame, taken);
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
                let taken = match has_derived_header(reader.protocol()) {
                    true => self.take_short::<OWN_TIME>(frame, pass, reader),
                    false => self.take::<OWN_TIME>(frame, pass, reader, false),
                };
                let Some(taken) = taken else {
                    std::hint::cold_path();
                    return false;
                };
                count(frame, taken);
                true
            },
        )
    }

    /// Takes one frame of any protocol, in a call. `may_fill`: it may have the messages that a stream waits for.
    #[inline(always)]
    pub(super) fn take_any<const OWN_TIME: bool>(
        &mut self,
        frame: &LentFrame<'_>,
        pass: &mut Pass<'_, '_>,
        may_fill: bool,
    ) -> Option<Taken> {
        let taken = match pass.protocol {
            Protocol::T7Fast => return self.take_in_call::<OWN_TIME>(frame, pass, T7Fast, may_fill),
            Protocol::Described(id) if let Some(plan) = id.get().data().filter(|plan| plan.has_several) => {
                match plan.is_whole() {
                    true => self.take_several::<OWN_TIME, true>(frame, pass, Described { id, plan }, may_fill),
                    false => self.take_several::<OWN_TIME, false>(frame, pass, Described { id, plan }, may_fill),
                }
            }
            _ => None,
        };
        if taken.is_some() { taken } else { self.take_in_call::<OWN_TIME>(frame, pass, pass.protocol, may_fill) }
    }

    #[inline(never)]
    fn take_in_call<const OWN_TIME: bool>(
        &mut self,
        frame: &LentFrame<'_>,
        pass: &mut Pass<'_, '_>,
        reader: impl Reader,
        may_fill: bool,
    ) -> Option<Taken> {
        self.take::<OWN_TIME>(frame, pass, reader, may_fill)
    }

    /// Takes a frame with one packet.
    #[inline(always)]
    fn take<const OWN_TIME: bool>(
        &mut self,
        frame: &LentFrame<'_>,
        pass: &mut Pass<'_, '_>,
        reader: impl Reader,
        may_fill: bool,
    ) -> Option<Taken> {
        let Arbiter { lanes, streams, pool, prints, settings, deadline, .. } = self;
        let untagged = Untagged::of(frame.bytes)?;
        let segment = reader.read(untagged.payload())?;
        let (lane, arrived) = lanes.table.admit::<OWN_TIME, _>((frame, untagged), reader, segment, pass, deadline)?;
        let stream = streams.get_mut(lane.route.stream as usize)?;
        let now = pass.time_after::<OWN_TIME>(arrived.capture_ns);

        let sequences = arrived.sequences();
        if segment.count == 0 {
            lane.heartbeat(reader.protocol(), &segment, arrived.capture_ns, stream)?;
        } else if sequences.end <= stream.next {
            lane.prove(&arrived, stream, prints)?;
        } else if sequences.start <= stream.next {
            lane.keep::<OWN_TIME, _>(&arrived, stream.new_until(sequences.end, may_fill)?, stream, prints, pass)?;
        } else {
            lane.hold_in_call(
                &{ arrived },
                stream,
                Window { pool, prints, settings, deadline, now, clock: pass.clock },
            )?;
        }
        Some(lane.finish::<OWN_TIME>(segment.count as u16, now, pass))
    }

    /// As [`Arbiter::take`], for IEX-TP and MoldUDP64. Most of their packets have one message. Only the steps for these are inlined,
    /// where they need no loop and so few registers. The others read the header again, which is cheaper than passing it.
    #[inline(always)]
    fn take_short<const OWN_TIME: bool>(
        &mut self,
        frame: &LentFrame<'_>,
        pass: &mut Pass<'_, '_>,
        reader: impl Reader,
    ) -> Option<Taken> {
        let untagged = Untagged::of(frame.bytes)?;
        let segment = reader.read(untagged.payload())?;
        // A single message is shorter as a plain record, whose header the store derives.
        if reader.protocol() == Protocol::MoldUdp64 && segment.count > 1 {
            // Not rare, but the loop should not save its registers for this call.
            std::hint::cold_path();
            return datagrams::take_mold(self, frame, pass, OWN_TIME);
        }

        let Arbiter { lanes, streams, pool, prints, settings, deadline, .. } = self;
        let (lane, arrived) = lanes.table.admit::<OWN_TIME, _>((frame, untagged), reader, segment, pass, deadline)?;
        let Arrived { payload, capture_ns, .. } = arrived;
        let stream = streams.get_mut(lane.route.stream as usize)?;
        let now = pass.time_after::<OWN_TIME>(capture_ns);

        let one = &Arrived { segment: Segment { count: 1, ..segment }, ..arrived };
        let has_one = segment.count == 1 && one.checked().is_some();
        if has_one && segment.first == stream.next {
            (stream.hole_end == 0).then_some(())?;
            lane.keep::<OWN_TIME, _>(one, one.sequences(), stream, prints, pass)?;
        } else if has_one && segment.first < stream.next {
            lane.prove(one, stream, prints)?;
        } else if segment.count == 0 {
            lane.heartbeat(reader.protocol(), &segment, capture_ns, stream)?;
        } else if segment.first == stream.next {
            lane.read_and_keep::<OWN_TIME, false>((reader, payload), capture_ns, stream, prints, pass)?;
        } else if segment.first > stream.next {
            let window = Window { pool, prints, settings, deadline, now, clock: pass.clock };
            lane.read_and_hold((reader, payload), capture_ns, stream, window)?;
        } else if arrived.sequences().end <= stream.next {
            lane.read_and_prove((reader, payload), capture_ns, stream, prints)?;
        } else {
            std::hint::cold_path();
            lane.read_and_keep::<OWN_TIME, true>((reader, payload), capture_ns, stream, prints, pass)?;
        }
        Some(lane.finish::<OWN_TIME>(segment.count as u16, now, pass))
    }
}

impl Table {
    /// The lane of a frame, if the frame is undamaged, and its first packet continues that lane.
    #[inline(always)]
    pub(super) fn admit<'a, const OWN_TIME: bool, R: Reader>(
        &mut self,
        (frame, untagged): (&LentFrame<'_>, Untagged<'a>),
        reader: R,
        segment: Segment<'a>,
        pass: &Pass<'_, '_>,
        deadline: &i64,
    ) -> Option<(&mut Lane, Arrived<'a, R>)> {
        // One comparison shows sender, group and session.
        let lane = self.find(frame, untagged, reader, &segment.session)?;

        // A restart needs the general path. So does a damaged datagram: the other side has a good copy.
        let capture_ns = frame.capture_ns.wrapping_sub(if OWN_TIME { pass.shift_ns(lane.route.side) } else { 0 });
        (lane.is_next(reader, &segment, capture_ns) && (!OWN_TIME || capture_ns < *deadline)).then_some(())?;
        pass.checksums.get(usize::from(lane.route.place))?.has_v4(untagged.summed()).then_some(())?;
        Some((lane, Arrived::alone(reader, untagged.payload(), segment, capture_ns)))
    }
}

impl Lane {
    /// Whether a packet continues the side exactly.
    #[inline(always)]
    fn is_next(&self, reader: impl Reader, segment: &Segment<'_>, capture_ns: i64) -> bool {
        let protocol = reader.protocol();
        let (at, time_ns) = (&self.stretch, segment.send_ns.unwrap_or(capture_ns));
        if segment.first != at.end || segment.offset.is_some_and(|offset| offset != at.end_offset) {
            return false;
        }
        // Most other protocols have a send time in each packet or in none. The lane takes the kind that has opened it.
        if !has_derived_header(protocol) && self.is_timed != (segment.send_ns.is_some() || reader.tells_no_session()) {
            return false;
        }
        if protocol == Protocol::MoldUdp64 || (protocol != Protocol::IexTp && !self.is_timed) {
            return true;
        }
        // An earlier time can show a restart, and a time in the future a forged packet.
        time_ns >= at.last_ns && !self.is_in_future(time_ns, capture_ns)
    }

    #[inline(always)]
    pub(super) fn is_in_future(&self, time_ns: i64, capture_ns: i64) -> bool {
        time_ns.checked_sub(capture_ns).is_none_or(|ahead_ns| ahead_ns > self.ahead_ns)
    }

    /// Notes the time of a frame that the lane has taken.
    #[inline(always)]
    pub(super) fn finish<const OWN_TIME: bool>(&mut self, messages: u16, now: i64, pass: &mut Pass<'_, '_>) -> Taken {
        if OWN_TIME {
            pass.now = now;
        }
        self.heard_ns = pass.now;
        Taken { messages, side: self.route.side, place: self.route.place }
    }

    /// `PART`: the packet begins with copies.
    #[inline(never)]
    fn read_and_keep<const OWN_TIME: bool, const PART: bool>(
        &mut self,
        (reader, payload): (impl Reader, &[u8]),
        capture_ns: i64,
        stream: &mut Stream,
        prints: &mut Fingerprints,
        pass: &mut Pass<'_, '_>,
    ) -> Option<()> {
        let arrived = &Arrived::alone(reader, payload, reader.read(payload)?, capture_ns);
        let new = stream.new_until(arrived.sequences().end, false)?;
        self.keep::<OWN_TIME, _>(arrived, if PART { new } else { arrived.sequences() }, stream, prints, pass)
    }

    #[inline(never)]
    fn read_and_prove(
        &mut self,
        (reader, payload): (impl Reader, &[u8]),
        capture_ns: i64,
        stream: &mut Stream,
        prints: &Fingerprints,
    ) -> Option<()> {
        self.prove(&Arrived::alone(reader, payload, reader.read(payload)?, capture_ns), stream, prints)
    }

    #[inline(never)]
    fn read_and_hold(
        &mut self,
        (reader, payload): (impl Reader, &[u8]),
        capture_ns: i64,
        stream: &mut Stream,
        window: Window<'_>,
    ) -> Option<()> {
        self.hold(&Arrived::alone(reader, payload, reader.read(payload)?, capture_ns), stream, window)
    }
}
