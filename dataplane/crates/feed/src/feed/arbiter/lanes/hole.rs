//! Lanes at a *hole*: messages that the leading side has lost, and that a later side can still bring.
//!
//! The leading side *skips* the hole, and its packets are *held* in the reorder window. The later side *fills* the hole.
//! A step that fails changes nothing, and the general path gets the frame. Only that path declares a gap.

use super::packet::{Reader, segment};
use super::steps::Arrived;
use super::{Lane, NUMBERS_END, Pass, Taken};
use crate::feed::arbiter::fingerprints::Fingerprints;
use crate::feed::arbiter::reorder_window::{SlotPool, Stored};
use crate::feed::arbiter::short_path::contents::age_ns;
use crate::feed::arbiter::unplaced::Frame;
use crate::feed::arbiter::{Arbiter, ArbiterSettings, Arrival, Packet, Stream};
use crate::feed::session_runs::{PacketRange, RunDecision, RunMatch};
use crate::units::CaptureClock;
use crate::wire::framing::envelope::Envelope;
use crate::wire::framing::segment::Segment;
use crate::wire::packet::lent::LentFrame;
use crate::wire::template::Untagged;
use crate::wire::tri::NO_TIME;

/// What has happened to a frame that the loop for the usual frames has refused.
#[derive(Clone, Copy)]
pub(super) enum Edge {
    /// It was taken, and has filled a hole or a part of it.
    Filled(Taken),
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

/// Whether a packet can wait in the window without forcing a gap. Only the general path notes an end mark.
#[inline(always)]
fn fits_window(
    (segment, envelope): (&Segment<'_>, &Envelope<'_>),
    stream: &Stream,
    pool: &SlotPool,
    settings: &ArbiterSettings,
) -> bool {
    segment.first + u64::from(segment.count) - stream.next <= u64::from(settings.window_messages)
        && SlotPool::slots_max(segment, envelope.encoded_bytes()) <= pool.free()
        && settings.hold_ns.is_none_or(|hold_ns| hold_ns > 0)
        && !segment.may_have_end_message()
}

impl Lane {
    /// Copies a packet that continues the leading side into the window.
    #[inline(never)]
    pub(super) fn hold(
        &mut self,
        Arrived { payload, reader }: Arrived<'_, impl Reader>,
        capture_ns: i64,
        stream: &mut Stream,
        Window { pool, prints, settings, deadline, now, clock }: Window<'_>,
    ) -> Option<()> {
        let protocol = reader.protocol();
        let segment = &reader.read(payload)?;
        let envelope = &Envelope::alone(payload, segment)?;
        let sequences = segment.first..segment.first + u64::from(segment.count);
        let leads = stream.waits() && segment.first == stream.counts.frontier;
        (leads && fits_window((segment, envelope), stream, pool, settings)).then_some(())?;

        stream.index.reach(stream.next, sequences.end);
        let send_ns = segment.send_ns.unwrap_or(NO_TIME);
        let mut slots = pool.begin_packet(Stored { side: self.route.side, capture_ns, clock, send_ns, body: &[] });
        let copied = self.note_each(
            (protocol, segment),
            (prints, stream.owner),
            #[inline(always)]
            |sequence, body, keys| {
                stream.index.prepare(sequence, slots.next_slot());
                Some(slots.message(envelope, body, keys))
            },
        );
        if copied.is_none() {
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
        stream.note_first(self.route.side, capture_ns, sequences.end, age_ns(segment));
        stream.note_held(sequences, now);
        Some(())
    }
}

impl Arbiter {
    /// Looks whether a frame fills a hole, or comes after a loss of its side.
    #[inline(never)]
    pub(super) fn at_edge<const OWN_TIME: bool>(&mut self, frame: &LentFrame<'_>, pass: &mut Pass<'_, '_>) -> Edge {
        self.try_edge::<OWN_TIME>(frame, pass).unwrap_or(Edge::Refused)
    }

    #[inline(always)]
    fn try_edge<const OWN_TIME: bool>(&mut self, frame: &LentFrame<'_>, pass: &mut Pass<'_, '_>) -> Option<Edge> {
        let protocol = pass.protocol;
        let untagged = Untagged::of(frame.bytes)?;
        let found = segment(protocol, untagged.payload()).filter(|segment| segment.count > 0)?;
        let lane = *self.lanes.table.find(frame, untagged, protocol, &found.session)?;
        if found.first > lane.stretch.end {
            return self.skip::<OWN_TIME>(&lane, frame, pass).map(|()| Edge::Skipped);
        }

        let stream = &self.streams[lane.route.stream as usize];
        (stream.waits() && found.first == stream.next).then_some(())?;
        let taken = self.take::<OWN_TIME, true, _>(frame, pass, protocol)?;
        let stream = &self.streams[lane.route.stream as usize];
        if stream.next == stream.hole_end {
            self.lanes.filled = Some(lane.at as usize);
        }
        Some(Edge::Filled(taken))
    }

    /// Counts the loss of a side, and moves its lane up to the frame after the loss.
    ///
    /// The frame is the only evidence for that loss. So it must first pass each test of the general path.
    fn skip<const OWN_TIME: bool>(&mut self, lane: &Lane, frame: &LentFrame<'_>, pass: &Pass<'_, '_>) -> Option<()> {
        let (at, side) = (lane.at as usize, lane.route.side);
        let untagged = Untagged::of(frame.bytes)?;
        let capture_ns = frame.capture_ns.wrapping_sub(pass.shift_ns(side));
        (!OWN_TIME || capture_ns < self.deadline).then_some(())?;
        pass.checksums.get(usize::from(lane.route.place))?.has_v4(untagged.summed()).then_some(())?;
        let segment = pass.protocol.parse(untagged.payload()).ok().filter(|segment| !segment.reset)?;
        let claim = PacketRange::of(&segment, capture_ns).filter(|it| (it.end | it.offset_end) < NUMBERS_END)?;

        self.count_lanes(at);
        let stream = &self.streams[lane.route.stream as usize];
        if claim.first > stream.next {
            let mut others = self.sessions[at].live;
            others.remove(side);
            let envelope = Envelope::alone(untagged.payload(), &segment)?;
            let fits = fits_window((&segment, &envelope), stream, &self.pool, &self.settings);
            (fits && claim.first >= stream.counts.frontier && stream.expects_next_from(others)).then_some(())?;
        }
        stream.compare(&self.prints, &segment).other.is_none().then_some(())?;
        let arrival = &Arrival { side, capture_ns, segment };
        let whole = Frame { bytes: frame.bytes, cut: 0, to: None, envelope: None };
        let decision = self.decide(at, &Packet { arrival, claim, frame: whole, copied: false });
        let runs = &mut self.sessions[at].session.runs;
        (decision == RunDecision::Believe(RunMatch::In(runs.as_slice().len() - 1))).then_some(())?;

        runs.skip_to(side, &claim)?;
        self.streams[lane.route.stream as usize].skip_to(arrival, &claim);
        let number = at * self.settings.sides + side.index();
        let stretch = &mut self.lanes.table.open_ones(number..number + 1).next().expect("the frame's lane").stretch;
        stretch.first = claim.first;
        stretch.end = claim.first;
        stretch.end_offset = claim.offset.unwrap_or(0);
        Some(())
    }
}
