//! The hot path: one frame, from its bytes to its records. All steps are inlined, so that the packet's numbers stay in registers.
//!
//! A step that fails returns `None`. Then nothing has changed, and the frame takes another path.

use super::hole::{Step, Window};
use super::packet::{has_derived_header, segment};
use super::{Lane, Pass};
use crate::feed::arbiter::fingerprints::{Fingerprints, PAGE};
use crate::feed::arbiter::publish::{PublishedMessage, Publisher};
use crate::feed::arbiter::{Arbiter, Stream};
use crate::feed::fingerprint::Keys;
use crate::sync::prefetch::{prefetch_after, prefetch_frame_at};
use crate::wire::framing::envelope::Envelope;
use crate::wire::framing::segment::{Protocol, Segment};
use crate::wire::packet::lent::{Lender, LentFrame};
use crate::wire::template::Untagged;
use crate::wire::tri::NO_TIME;
use crate::wire::tri::fill::loan::{AHEAD_BYTES, NewPacket, PacketHeader};

impl Arbiter {
    /// Takes frames while each is in an open lane, and is the first copy of its messages or a proved one. Returns their number.
    ///
    /// If the arbiter then [has output](Arbiter::has_output), the caller must take that before any other call.
    /// Counters and reports include them after the next [`Arbiter::count_groups`] or [`Arbiter::finish`].
    pub fn pass(&mut self, frames: &mut [LentFrame<'_>], pass: &mut Pass<'_, '_>) -> usize {
        match pass.has_own_time {
            false => self.take_and_release::<false>(frames, pass),
            true => self.take_and_release::<true>(frames, pass),
        }
    }

    /// As [`Arbiter::pass`], for live frames that their lender describes one by one.
    #[doc(hidden)]
    pub fn pass_live<'a>(&mut self, frames: &mut impl Lender<'a>, pass: &mut Pass<'_, '_>) -> usize {
        self.take_and_release::<false>(frames, pass)
    }

    /// The loop for the usual frames ends at each edge of a hole. So it has no test and no code for these.
    #[inline(always)]
    fn take_and_release<'a, const OWN_TIME: bool>(
        &mut self,
        frames: &mut (impl Lender<'a> + ?Sized),
        pass: &mut Pass<'_, '_>,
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
            taken += self.take_kind::<OWN_TIME>(frames, pass);
            let mut step = None;
            taken += frames.lend(|frame| step.is_none() && *step.insert(self.at_edge::<OWN_TIME>(frame, pass)) == Step::Filled);
            if step.is_none_or(|step| step == Step::Refused) {
                return taken;
            }
        }
    }

    /// Each kind of protocol and of time gets its own copy of the loop, without the branches of the others.
    #[inline(always)]
    fn take_kind<'a, const OWN_TIME: bool>(
        &mut self,
        frames: &mut (impl Lender<'a> + ?Sized),
        pass: &mut Pass<'_, '_>,
    ) -> usize {
        match pass.protocol {
            Protocol::IexTp => self.take_all::<OWN_TIME, true>(frames, pass, || Protocol::IexTp, segment),
            Protocol::MoldUdp64 => self.take_all::<OWN_TIME, true>(frames, pass, || Protocol::MoldUdp64, segment),
            Protocol::Described(id) if id.get().is_bare() => {
                let plan = id.get();
                self.take_all::<OWN_TIME, false>(
                    frames,
                    pass,
                    || Protocol::Described(id),
                    #[inline(always)]
                    |protocol, payload| plan.parse_bare(protocol, payload),
                )
            }
            other => {
                let protocol = || if has_derived_header(other) { unreachable!("matched above") } else { other };
                self.take_all::<OWN_TIME, true>(frames, pass, protocol, segment)
            }
        }
    }

    /// `MAY_END`: the protocol can have an end message.
    #[inline(never)]
    fn take_all<'a, const OWN_TIME: bool, const MAY_END: bool>(
        &mut self,
        frames: &mut (impl Lender<'a> + ?Sized),
        pass: &mut Pass<'_, '_>,
        protocol: impl Fn() -> Protocol,
        read: impl Fn(Protocol, &[u8]) -> Option<Segment<'_>>,
    ) -> usize {
        let keys = Keys::in_memory();
        frames.lend(
            #[inline(always)]
            |frame| self.take::<OWN_TIME, MAY_END, false>(frame, pass, &keys, &protocol, &read).is_some(),
        )
    }

    /// `FILLS`: the frame has the next messages of a stream that waits for them.
    #[inline(always)]
    pub(super) fn take<const OWN_TIME: bool, const MAY_END: bool, const FILLS: bool>(
        &mut self,
        frame: &mut LentFrame<'_>,
        pass: &mut Pass<'_, '_>,
        keys: &Keys,
        known_protocol: &impl Fn() -> Protocol,
        read: &impl Fn(Protocol, &[u8]) -> Option<Segment<'_>>,
    ) -> Option<()> {
        let protocol = known_protocol();
        prefetch_frame_at(frame.upcoming);

        // One comparison shows sender, group and session.
        let untagged = Untagged::of(frame.bytes)?;
        let segment = &read(protocol, untagged.payload())?;
        let lane = self.lanes.table.find(frame, untagged, protocol, &segment.session)?;

        // A restart needs the general path. So does a damaged datagram: the other side has a good copy.
        let capture_ns = frame.capture_ns.wrapping_sub(if OWN_TIME { pass.shift_ns(lane.path.side) } else { 0 });
        let time_ns =
            lane.time_if_next(protocol, segment, capture_ns).filter(|_| !OWN_TIME || capture_ns < self.deadline)?;
        pass.checksums.get(usize::from(lane.path.place))?.has_v4(untagged.summed()).then_some(())?;

        let stream = self.streams.get_mut(lane.stream as usize)?;
        let (end, side) = (segment.first + u64::from(segment.count), lane.path.side);
        (frame.messages, frame.side, frame.place) = (segment.count as u16, side, lane.path.place);
        let end_offset = segment.offset.map_or(0, |offset| offset + segment.block.len() as u64);
        if segment.count == 0 {
            // A heartbeat.
            (segment.block.is_empty() || !has_derived_header(protocol)).then_some(())?;
            (!stream.reveals_hole(segment.first)).then_some(())?;
            lane.stretch.heartbeats += 1;
            stream.note_heartbeat(segment.first, capture_ns);
            if segment.first == stream.next.max(stream.counts.frontier) {
                lane.stretch.front = (end_offset, time_ns);
            }
        } else if segment.first == stream.next {
            // The first copy. Only the general path notes an end mark.
            let fits = if FILLS { end <= stream.hole_end } else { stream.hole_end == 0 };
            if !fits || (MAY_END && segment.may_have_end_message()) {
                return None;
            }
            let packet = (segment, untagged.payload(), frame.capture_ns);
            lane.keep(protocol, packet, stream, (&mut self.prints, keys), pass)?;
            stream.next = end;
            if !FILLS {
                lane.stretch.front = (end_offset, time_ns);
            }
            lane.stretch.new += u64::from(segment.count);
            pass.new += u64::from(segment.count);
            if OWN_TIME {
                pass.latest_ns = pass.latest_ns.max(frame.capture_ns);
            }
            stream.note_times(side, capture_ns, end, true, segment);
        } else if end <= stream.next {
            // The second copy is dropped only if each of its messages is equal to the first.
            lane.prove(protocol, segment, stream.owner, (&self.prints, keys))?;
            stream.note_times(side, capture_ns, end, false, segment);
        } else {
            let Arbiter { pool, prints, settings, deadline, .. } = self;
            let now = if OWN_TIME { pass.now.max(capture_ns) } else { pass.now };
            let window = Window { pool, prints, keys, settings, deadline, now, clock: pass.clock };
            lane.hold(untagged.payload(), capture_ns, stream, window, known_protocol, read)?;
            lane.stretch.front = (end_offset, time_ns);
        }

        if let Some(send_ns) = segment.send_ns {
            stream.sides[side.index()].capture_minus_send.record(capture_ns.wrapping_sub(send_ns));
        }
        (lane.stretch.end, lane.stretch.end_offset, lane.stretch.last_ns) = (end, end_offset, time_ns);
        lane.stretch.packets += 1;
        if OWN_TIME {
            pass.now = pass.now.max(capture_ns);
        }
        lane.heard_ns = pass.now;
        Some(())
    }
}

impl Lane {
    /// The side's latest time with this packet, if the packet continues the side exactly.
    #[inline(always)]
    fn time_if_next(&self, protocol: Protocol, segment: &Segment<'_>, capture_ns: i64) -> Option<i64> {
        let (at, time_ns) = (&self.stretch, segment.send_ns.unwrap_or(capture_ns));
        if segment.first != at.end || segment.offset.is_some_and(|offset| offset != at.end_offset) {
            return None;
        }
        // Most other protocols have a send time in each packet or in none. The lane takes the kind that has opened it.
        if !has_derived_header(protocol) && self.is_timed != (segment.send_ns.is_some() || protocol.tells_no_session())
        {
            return None;
        }
        if protocol == Protocol::MoldUdp64 || (protocol != Protocol::IexTp && !self.is_timed) {
            return Some(at.last_ns.max(time_ns));
        }
        // An earlier time can show a restart, and a time in the future a forged packet.
        let is_plausible = time_ns.checked_sub(capture_ns).is_some_and(|ahead_ns| ahead_ns <= self.ahead_ns);
        (time_ns >= at.last_ns && is_plausible).then_some(time_ns)
    }

    /// Notes the fingerprints of new messages, and stores and publishes them.
    #[inline(always)]
    fn keep(
        &mut self,
        protocol: Protocol,
        (segment, payload, capture_ns): (&Segment<'_>, &[u8], i64),
        stream: &Stream,
        (prints, keys): (&mut Fingerprints, &Keys),
        pass: &mut Pass<'_, '_>,
    ) -> Option<()> {
        let (Segment { first, count, send_ns, .. }, side, owner) = (*segment, self.path.side, stream.owner);
        let kept = match &mut pass.block {
            Some(block) => {
                let envelope;
                let header = match protocol {
                    Protocol::IexTp => {
                        PacketHeader::Derived { offset: segment.offset?, length: segment.block.len() as u16 }
                    }
                    Protocol::MoldUdp64 => PacketHeader::Derived { offset: 0, length: 0 },
                    _ => {
                        envelope = Envelope::alone(payload, segment)?;
                        PacketHeader::Stored(&envelope)
                    }
                };
                let send_ns = send_ns.unwrap_or(NO_TIME);
                block.append(
                    &NewPacket { stream: stream.id, side, first, count, capture_ns, send_ns, header },
                    segment.messages(),
                    #[inline(always)]
                    |space| {
                        self.note_each(
                            (protocol, segment),
                            (prints, owner),
                            #[inline(always)]
                            |sequence, body| {
                                let place = space.record(sequence, body.len())?;
                                prefetch_after(place, AHEAD_BYTES);
                                Some(keys.copy_with_fingerprint(body, place))
                            },
                        )
                    },
                )
            }
            None => self.note_each(
                (protocol, segment),
                (prints, owner),
                #[inline(always)]
                |_, body| Some(keys.fingerprint(body)),
            ),
        };
        if kept.is_none() {
            // A fingerprint proves that its message was kept.
            prints.forget(owner, first..first + u64::from(count));
            return None;
        }
        if let Some(publisher) = &mut pass.publisher {
            let (stream, clock) = (stream.id, pass.clock);
            let message = PublishedMessage { stream, side, sequence: first, capture_ns, clock, send_ns, body: &[] };
            publish(&mut **publisher, message, segment);
        }
        Some(())
    }

    /// Writes the fingerprint that `read` returns for each message into the table.
    #[inline(always)]
    pub(super) fn note_each(
        &mut self,
        (protocol, segment): (Protocol, &Segment<'_>),
        (prints, owner): (&mut Fingerprints, u64),
        mut read: impl FnMut(u64, &[u8]) -> Option<u64>,
    ) -> Option<()> {
        let (mut messages, mut sequence, end) =
            (segment.messages(), segment.first, segment.first + u64::from(segment.count));
        let mut page = prints.page_mut(owner, &mut self.page, sequence);
        loop {
            page[sequence as usize % PAGE] = read(sequence, messages.next()?)?;
            sequence += 1;
            if sequence == end {
                return (messages.rest().is_empty() || !has_derived_header(protocol)).then_some(());
            }
            if sequence.is_multiple_of(PAGE as u64) {
                page = prints.page_mut(owner, &mut self.page, sequence);
            }
        }
    }

    /// Whether each message has the fingerprint of its first copy.
    #[inline(always)]
    fn prove(
        &mut self,
        protocol: Protocol,
        segment: &Segment<'_>,
        owner: u64,
        (prints, keys): (&Fingerprints, &Keys),
    ) -> Option<()> {
        let (mut messages, mut sequence, end) =
            (segment.messages(), segment.first, segment.first + u64::from(segment.count));
        let mut page = prints.page(owner, &mut self.page, sequence)?;
        loop {
            (page[sequence as usize % PAGE] == keys.fingerprint(messages.next()?)).then_some(())?;
            sequence += 1;
            if sequence == end {
                return (messages.rest().is_empty() || !has_derived_header(protocol)).then_some(());
            }
            if sequence.is_multiple_of(PAGE as u64) {
                page = prints.page(owner, &mut self.page, sequence)?;
            }
        }
    }
}

/// Publishes each message of a packet. `message` is the first one, without its body.
#[inline(always)]
fn publish<'a>(publisher: &mut dyn Publisher, mut message: PublishedMessage<'a>, segment: &Segment<'a>) {
    for body in segment.messages() {
        message.body = body;
        publisher.message(&message);
        message.sequence += 1;
    }
}
