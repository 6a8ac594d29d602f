//! Lanes at a *hole*: messages that the leading side has lost, and that a later side can still bring.
//!
//! The leading side *skips* the hole, and its packets are *held* in the reorder window. The later side *fills* the hole.
//! A step that fails changes nothing, and the general path gets the frame. Only that path declares a gap.

use sluice_base::units::CaptureClock;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::packet::lent::LentFrame;
use sluice_base::wire::template::Untagged;
use sluice_base::wire::tri::NO_TIME;

use super::packet::{Arrived, Reader, first_segment};
use super::{Lane, NUMBERS_END, Pass, Route, Taken};
use crate::arbiter::fingerprints::Fingerprints;
use crate::arbiter::reorder_window::{SlotPool, Stored};
use crate::arbiter::short_path::contents::age_ns;
use crate::arbiter::unplaced::Frame;
use crate::arbiter::{Arbiter, ArbiterSettings, Arrival, Packet, Stream};
use crate::session_runs::{PacketRange, RunDecision, RunMatch};

/// What has happened to a frame that the loop for the usual frames has refused.
#[derive(Clone, Copy)]
pub(super) enum Edge {
    /// It was a rare packet, or has filled a hole or a part of it.
    Taken(Taken),
    /// Its lane has moved up to it, so the loop can take it now.
    Skipped,
    Refused,
}

/// The parts of the arbiter that a held packet changes, and when and by which clock it arrives.
pub(super) struct Window<'a> {
    pub pool: &'a mut SlotPool,
    pub prints: &'a mut Fingerprints,
    pub settings: &'a ArbiterSettings,
    pub deadline: &'a mut i64,
    pub now: i64,
    pub clock: CaptureClock,
}

/// Whether messages up to `end` that need so many slots can wait in the window without forcing a gap.
#[inline(always)]
pub(super) fn fits_window(end: u64, slots: u32, stream: &Stream, pool: &SlotPool, settings: &ArbiterSettings) -> bool {
    end - stream.next <= u64::from(settings.window_messages)
        && slots <= pool.free()
        && settings.hold_ns.is_none_or(|hold_ns| hold_ns > 0)
}

impl Lane {
    #[inline(never)]
    pub(super) fn hold_in_call(
        &mut self,
        arrived: &Arrived<'_, impl Reader>,
        stream: &mut Stream,
        window: Window<'_>,
    ) -> Option<()> {
        self.hold(arrived, stream, window)
    }

    /// Copies a packet that continues the leading side into the window.
    #[inline(always)]
    pub(super) fn hold<R: Reader>(
        &mut self,
        arrived: &Arrived<'_, R>,
        stream: &mut Stream,
        Window { pool, prints, settings, deadline, now, clock }: Window<'_>,
    ) -> Option<()> {
        // The envelope is written first, and has the padding. Only a block that ends with a zero can have some.
        let may_be_padded = R::LEAVES_PADDING && arrived.segment.block.ends_with(&[0]);
        let arrived = if may_be_padded { arrived.checked()? } else { *arrived };
        let Arrived { reader, ref segment, capture_ns, .. } = arrived;
        let envelope = &arrived.envelope()?;
        let sequences = arrived.sequences();

        // Only the general path notes an end mark.
        (stream.is_led_by(segment.first) && !arrived.may_have_end_message()).then_some(())?;
        let slots_max = SlotPool::slots_max(segment, envelope.encoded_bytes());
        fits_window(sequences.end, slots_max, stream, pool, settings).then_some(())?;

        stream.index.reach(stream.next, sequences.end);
        let send_ns = segment.send_ns.unwrap_or(NO_TIME);
        let mut slots =
            pool.begin_packet(Stored { side: self.route.side, capture_ns, clock, send_ns, body: &[] }, slots_max);
        let mut messages = segment.messages();
        let copied = self.note_each(
            reader,
            &mut messages,
            sequences.clone(),
            (prints, stream.owner),
            #[inline(always)]
            |sequence, body, keys| {
                stream.index.prepare(sequence, slots.next_slot());
                Some(slots.message(
                    envelope,
                    body,
                    #[inline(always)]
                    |to| reader.copy_with_fingerprint(keys, body, to),
                ))
            },
        );
        if copied.is_none() || !messages.rest().is_empty() {
            // A fingerprint proves that its message was kept.
            prints.forget(stream.owner, sequences);
            return None;
        }
        slots.finish();

        if let Some(hold_ns) = settings.hold_ns {
            *deadline = now.saturating_add(hold_ns).min(*deadline);
        }
        self.stretch.held += u64::from(segment.count);
        self.stretch.front = self.advance(segment, capture_ns, stream);
        stream.note_first(self.route.side, capture_ns, sequences.clone(), age_ns(segment));
        stream.note_held(sequences, now);
        Some(())
    }
}

impl Arbiter {
    /// Looks whether a frame fills a hole, is a rare packet, or comes after a loss of its side.
    #[inline(never)]
    pub(super) fn at_edge<const OWN_TIME: bool>(&mut self, frame: &LentFrame<'_>, pass: &mut Pass<'_, '_>) -> Edge {
        self.try_edge::<OWN_TIME>(frame, pass).unwrap_or(Edge::Refused)
    }

    #[inline(always)]
    fn try_edge<const OWN_TIME: bool>(&mut self, frame: &LentFrame<'_>, pass: &mut Pass<'_, '_>) -> Option<Edge> {
        let protocol = pass.protocol;
        let untagged = Untagged::of(frame.bytes)?;
        let found = first_segment(protocol, untagged.payload())?;
        let lane = self.lanes.table.find(frame, untagged, protocol, &found.session)?;
        let (at, route) = (lane.at as usize, lane.route);
        if found.first > lane.stretch.end {
            (found.count > 0).then_some(())?;
            return self.skip::<OWN_TIME>((at, route), frame, pass).map(|()| Edge::Skipped);
        }

        let taken = self.take_any::<OWN_TIME>(frame, pass, true)?;
        let stream = &self.streams[route.stream as usize];
        if stream.hole_end > 0 && stream.next == stream.hole_end {
            self.lanes.filled = Some(at);
        }
        Some(Edge::Taken(taken))
    }

    /// Counts the loss of a side, and moves its lane up to the frame after the loss.
    ///
    /// The frame is the only evidence for that loss. So it must first pass each test of the general path.
    fn skip<const OWN_TIME: bool>(
        &mut self,
        (at, route): (usize, Route),
        frame: &LentFrame<'_>,
        pass: &Pass<'_, '_>,
    ) -> Option<()> {
        let side = route.side;
        let untagged = Untagged::of(frame.bytes)?;
        let capture_ns = frame.capture_ns.wrapping_sub(pass.shift_ns(side));
        (!OWN_TIME || capture_ns < self.deadline).then_some(())?;
        pass.checksums.get(usize::from(route.place))?.has_v4(untagged.summed()).then_some(())?;
        let segment = pass.protocol.parse(untagged.payload()).ok().filter(|segment| !segment.reset)?;
        let claim = PacketRange::of(&segment, capture_ns).filter(|it| (it.end | it.offset_end) < NUMBERS_END)?;

        self.count_lanes(at);
        let stream = &self.streams[route.stream as usize];
        if claim.first > stream.next {
            let mut others = self.sessions[at].live;
            others.remove(side);
            let envelope = Envelope::alone(untagged.payload(), &segment)?;
            let slots = SlotPool::slots_max(&segment, envelope.encoded_bytes());
            let fits =
                fits_window(claim.end, slots, stream, &self.pool, &self.settings) && !segment.may_have_end_message();
            (fits && claim.first >= stream.counts.frontier && stream.expects_next_from(others)).then_some(())?;
        }
        stream.compare(&self.prints, &segment).other.is_none().then_some(())?;
        let arrival = &Arrival { side, capture_ns, segment };
        let whole = Frame { bytes: frame.bytes, cut: 0, to: None, envelope: None };
        let decision = self.decide(at, &Packet { arrival, claim, frame: whole, copied: false });
        let runs = &mut self.sessions[at].session.runs;
        (decision == RunDecision::Believe(RunMatch::In(runs.as_slice().len() - 1))).then_some(())?;

        runs.skip_to(side, &claim)?;
        self.streams[route.stream as usize].skip_to(arrival, &claim);
        let number = at * self.settings.sides + side.index();
        let stretch = &mut self.lanes.table.open_ones(number..number + 1).next().expect("the frame's lane").stretch;
        stretch.first = claim.first;
        stretch.end = claim.first;
        stretch.end_offset = claim.offset.unwrap_or(0);
        Some(())
    }
}
