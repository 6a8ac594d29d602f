//! The lane whose unit is the datagram, for protocols with a [`Shape`]. It builds no segment and no envelope.
//!
//! A first copy goes into the block, or into the window, in one piece. Each of its messages costs only a fingerprint (`prints.rs`).
//! A later copy is proved by those fingerprints, unless it is a twin (`twins.rs`).
//!
//! Never does: take a heartbeat or an end mark, or fill a hole. A step that fails returns `None` and changes nothing, and the frame
//! then goes to the lane for packets.

mod prints;
mod twins;

use std::ops::Range;

use sluice_base::sync::prefetch::prefetch_for_write;
use sluice_base::units::CaptureClock;
use sluice_base::wire::framing::envelope::{FIXED_BYTES, is_padding};
use sluice_base::wire::framing::plan::data::shape::{Contents, MOLD_UDP64, PAYLOAD_AT, Shape, Style};
use sluice_base::wire::packet::checksum::PayloadSum;
use sluice_base::wire::packet::lent::LentFrame;
use sluice_base::wire::template::Untagged;
use sluice_base::wire::tri::NO_TIME;
use sluice_base::wire::tri::datagram::Datagram;
use sluice_base::wire::tri::fill::loan::NewDatagram;

pub(super) use self::twins::Twins;
use super::hole::fits_window;
use super::{Lane, Pass, Taken};
use crate::arbiter::fingerprints::Fingerprints;
use crate::arbiter::publish::{PublishedMessage, Publisher};
use crate::arbiter::reorder_window::{SLOT_BYTES, Stored};
use crate::arbiter::{Arbiter, Stream};

/// A [`Style`] as a type. Each gets its own copy of the lane's code, without the branches of the others.
pub(super) trait Styled {
    const STYLE: Style;
    const IS_MOLD: bool = matches!(Self::STYLE, Style::MoldUdp64);
    const IS_TRAIN: bool = matches!(Self::STYLE, Style::Train);
    const IS_WHOLE: bool = matches!(Self::STYLE, Style::Whole { .. });
}

struct Mold;
struct Train;
struct Narrow<const IS_BIG: bool>;
struct Wide<const IS_BIG: bool>;
struct Whole<const IS_BIG: bool>;

impl Styled for Mold {
    const STYLE: Style = Style::MoldUdp64;
}
impl Styled for Train {
    const STYLE: Style = Style::Train;
}
impl<const IS_BIG: bool> Styled for Narrow<IS_BIG> {
    const STYLE: Style = Style::Narrow { is_big: IS_BIG };
}
impl<const IS_BIG: bool> Styled for Wide<IS_BIG> {
    const STYLE: Style = Style::Wide { is_big: IS_BIG };
}
impl<const IS_BIG: bool> Styled for Whole<IS_BIG> {
    const STYLE: Style = Style::Whole { is_big: IS_BIG };
}

/// Takes a frame that continues its lane.
type Take = fn(&mut Arbiter, &LentFrame<'_>, &mut Pass<'_, '_>, &Shape) -> Option<Taken>;

/// The code for a style. It is compiled once, and not for each caller of a pass.
#[inline(never)]
pub(super) fn code_of(style: Style, has_own_time: bool) -> Take {
    fn of<S: Styled>(has_own_time: bool) -> Take {
        if has_own_time { take::<S, true> } else { take::<S, false> }
    }

    match style {
        Style::MoldUdp64 => of::<Mold>(has_own_time),
        Style::Train => of::<Train>(has_own_time),
        Style::Narrow { is_big: false } => of::<Narrow<false>>(has_own_time),
        Style::Narrow { is_big: true } => of::<Narrow<true>>(has_own_time),
        Style::Wide { is_big: false } => of::<Wide<false>>(has_own_time),
        Style::Wide { is_big: true } => of::<Wide<true>>(has_own_time),
        Style::Whole { is_big: false } => of::<Whole<false>>(has_own_time),
        Style::Whole { is_big: true } => of::<Whole<true>>(has_own_time),
    }
}

#[inline(never)]
pub(super) fn take_mold(
    arbiter: &mut Arbiter,
    frame: &LentFrame<'_>,
    pass: &mut Pass<'_, '_>,
    has_own_time: bool,
) -> Option<Taken> {
    match has_own_time {
        true => take::<Mold, true>(arbiter, frame, pass, &MOLD_UDP64),
        false => take::<Mold, false>(arbiter, frame, pass, &MOLD_UDP64),
    }
}

/// A datagram that has passed the checks of its lane. Its messages are not checked yet.
struct Admitted<'a> {
    payload: &'a [u8],
    /// The bytes of its messages, and the padding.
    block: &'a [u8],
    sequences: Range<u64>,
    contents: Contents,
    sum: PayloadSum,
}

#[inline(never)]
fn take<S: Styled, const OWN_TIME: bool>(
    arbiter: &mut Arbiter,
    frame: &LentFrame<'_>,
    pass: &mut Pass<'_, '_>,
    shape: &Shape,
) -> Option<Taken> {
    let Arbiter { lanes, streams, deadline, .. } = arbiter;
    let untagged = Untagged::of(frame.bytes)?;
    let summed = untagged.summed();
    let number = lanes.table.find_shaped::<S>(frame, untagged, pass.protocol, shape)?;
    let lane = lanes.table.lane(number);
    let stream = &mut streams[lane.route.stream as usize];

    let capture_ns = frame.capture_ns.wrapping_sub(if OWN_TIME { pass.shift_ns(lane.route.side) } else { 0 });
    (!OWN_TIME || capture_ns < *deadline).then_some(())?;

    let first = lane.stretch.end;
    if first < stream.next
        && let Some(contents) = lanes.twins.prove(lane, stream, untagged, pass)
        && lane.is_on_time::<S>(shape, contents.send_ns, capture_ns)
    {
        lane.note_copies::<S>(first..first + u64::from(contents.count), capture_ns, stream);
        return Some(lane.move_past::<S, OWN_TIME>(contents, capture_ns, stream, pass));
    }

    // These are calls, so that a twin saves few registers.
    match first > stream.next {
        true => hold::<S, OWN_TIME>(arbiter, summed, pass, shape, number, capture_ns),
        false => keep_or_prove::<S, OWN_TIME>(arbiter, summed, pass, shape, number, capture_ns),
    }
}

/// Proves the copies with which a datagram begins. Stores and publishes its other messages, which are the stream's next ones.
#[inline(never)]
fn keep_or_prove<S: Styled, const OWN_TIME: bool>(
    Arbiter { lanes, streams, prints, .. }: &mut Arbiter,
    summed: &[u8],
    pass: &mut Pass<'_, '_>,
    shape: &Shape,
    lane_number: usize,
    capture_ns: i64,
) -> Option<Taken> {
    let lane = lanes.table.lane(lane_number);
    let admitted = lane.admit::<S>(shape, summed, capture_ns, pass)?;
    let Admitted { payload, block, sequences: Range { start: first, end }, contents, sum } = admitted;
    let stream = &mut streams[lane.route.stream as usize];

    if end <= stream.next {
        lane.compare_prints::<S>(shape, block, first..end, prints, stream.owner)
            .filter(|rest| may_follow::<S>(rest))?;
        lane.note_copies::<S>(first..end, capture_ns, stream);
        return Some(lane.move_past::<S, OWN_TIME>(contents, capture_ns, stream, pass));
    }

    let first_new = stream.next;
    if stream.hole_end != 0 || (S::IS_WHOLE && first != first_new) {
        return None;
    }
    let mut new_bytes = block;
    if first < first_new {
        new_bytes = lane.compare_prints::<S>(shape, block, first..first_new, prints, stream.owner)?;
    }
    lane.note_new_prints::<S>(shape, &admitted, new_bytes, first_new, prints, stream)?;

    let side = lane.route.side;
    let index = (first_new - first) as u8;
    let Contents { count, send_ns } = contents;
    let new = NewDatagram {
        stream: stream.id,
        side,
        capture_ns: capture_ns.wrapping_add(if OWN_TIME { pass.shift_ns(side) } else { 0 }),
        first: first_new,
        first_at: payload.len() - new_bytes.len(),
        datagram: Datagram { layout: shape.layout, count: count - index, index, send_ns, bytes: payload },
    };
    if let Some(open) = &mut pass.block {
        let Some(place) = open.append_datagram(&new, prefetch_for_write) else {
            // A fingerprint proves that its message was kept.
            prints.forget(stream.owner, first_new..end);
            return None;
        };
        lanes.twins.note(lane, stream, payload, place, sum);
    }
    if let Some(publisher) = &mut pass.publisher {
        // The copy lets `new` stay in registers without a publisher.
        publish(*publisher, &NewDatagram { datagram: Datagram { ..new.datagram }, ..new }, pass.clock);
    }

    stream.next = end;
    lane.stretch.new += end - first_new;
    pass.new += end - first_new;
    if OWN_TIME {
        pass.latest_ns = pass.latest_ns.max(new.capture_ns);
    }
    if S::IS_TRAIN && first < first_new {
        lane.note_copies::<S>(first..first_new, capture_ns, stream);
    }
    Some(lane.lead_past::<S, OWN_TIME>(first_new..end, contents, capture_ns, stream, pass))
}

/// Copies a datagram that continues the leading side into the window.
#[inline(never)]
fn hold<S: Styled, const OWN_TIME: bool>(
    Arbiter { lanes, streams, pool, prints, settings, deadline, .. }: &mut Arbiter,
    summed: &[u8],
    pass: &mut Pass<'_, '_>,
    shape: &Shape,
    lane_number: usize,
    capture_ns: i64,
) -> Option<Taken> {
    let lane = lanes.table.lane(lane_number);
    let admitted = lane.admit::<S>(shape, summed, capture_ns, pass)?;
    let Admitted { payload, block, sequences: Range { start: first, end }, contents, .. } = admitted;
    let stream = &mut streams[lane.route.stream as usize];

    // It asks for as many slots as the other paths do, although it needs fewer.
    let slots = u32::from(contents.count) + ((payload.len() + FIXED_BYTES) / SLOT_BYTES) as u32;
    (stream.is_led_by(first) && fits_window(end, slots, stream, pool, settings)).then_some(())?;
    lane.note_new_prints::<S>(shape, &admitted, block, first, prints, stream)?;

    let stored =
        Stored { side: lane.route.side, capture_ns, clock: pass.clock, send_ns: contents.send_ns, body: payload };
    let head = pool.hold_datagram(&stored, contents.count);
    stream.layout = shape.layout;
    stream.index.reach(stream.next, end);
    stream.index.prepare(first, head);

    let now = pass.time_after::<OWN_TIME>(capture_ns);
    stream.note_held(first..end, now);
    lane.stretch.held += u64::from(contents.count);
    if let Some(hold_ns) = settings.hold_ns {
        *deadline = now.saturating_add(hold_ns).min(*deadline);
    }
    Some(lane.lead_past::<S, OWN_TIME>(first..end, contents, capture_ns, stream, pass))
}

/// Whether these bytes may follow the last message.
#[inline(always)]
fn may_follow<S: Styled>(rest: &[u8]) -> bool {
    if S::IS_MOLD { rest.is_empty() } else { is_padding(rest) }
}

/// Publishes the new messages of a datagram.
#[inline(never)]
pub(super) fn publish(publisher: &mut dyn Publisher, new: &NewDatagram<'_>, clock: CaptureClock) {
    let NewDatagram { stream, side, capture_ns, first, first_at, ref datagram } = *new;
    let send_ns = Some(datagram.send_ns).filter(|send_ns| *send_ns != NO_TIME);
    let message = PublishedMessage { stream, side, sequence: first, capture_ns, clock, send_ns, body: &[] };
    if datagram.messages_per_packet() > 1 {
        return publisher.packet(&message, datagram.count.into(), datagram.messages(first_at));
    }

    let mut at = first_at;
    for sequence in first..first + u64::from(datagram.count) {
        let (body, next_at) = datagram.message(at).expect("the lane has read it");
        publisher.message(&PublishedMessage { sequence, body, ..message });
        at = next_at;
    }
}

impl Lane {
    /// `None` unless the datagram is undamaged, and continues the side exactly.
    #[inline(always)]
    fn admit<'a, S: Styled>(
        &self,
        shape: &Shape,
        summed: &'a [u8],
        capture_ns: i64,
        pass: &Pass<'_, '_>,
    ) -> Option<Admitted<'a>> {
        let sum = pass.checksums.get(usize::from(self.route.place))?.check_v4(summed)?;
        let first = self.stretch.end;
        let contents = shape.read(S::STYLE, summed, first)?;
        self.is_on_time::<S>(shape, contents.send_ns, capture_ns).then_some(())?;

        let payload = summed.get(PAYLOAD_AT..)?;
        let block = if S::IS_TRAIN { payload } else { payload.get(shape.layout.header_bytes()..)? };
        Some(Admitted { payload, block, sequences: first..first + u64::from(contents.count), contents, sum })
    }

    /// The tests of the times in `Lane::is_next`.
    #[inline(always)]
    fn is_on_time<S: Styled>(&self, shape: &Shape, send_ns: i64, capture_ns: i64) -> bool {
        if S::IS_MOLD {
            return true;
        }
        if send_ns == NO_TIME {
            return self.is_timed == shape.tells_no_session && (!self.is_timed || capture_ns >= self.stretch.last_ns);
        }
        self.is_timed && send_ns >= self.stretch.last_ns && !self.is_in_future(send_ns, capture_ns)
    }

    /// Notes the fingerprints of the messages from `first_new` on, which have these bytes. Checks the datagram's end too.
    #[inline(always)]
    fn note_new_prints<S: Styled>(
        &mut self,
        shape: &Shape,
        Admitted { block, sequences, contents, .. }: &Admitted<'_>,
        new_bytes: &[u8],
        first_new: u64,
        prints: &mut Fingerprints,
        stream: &Stream,
    ) -> Option<()> {
        // Only the general path notes an end mark.
        if let Some(rest) = self.note_prints::<S>(shape, new_bytes, first_new..sequences.end, prints, stream.owner)
            && may_follow::<S>(rest)
            && !shape.may_have_end_message(S::STYLE, &block[..block.len() - rest.len()], contents.count)
        {
            return Some(());
        }

        // A fingerprint proves that its message was kept.
        prints.forget(stream.owner, first_new..sequences.end);
        None
    }

    /// Notes how much later than the first copies these ones have come.
    #[inline(always)]
    fn note_copies<S: Styled>(&self, copies: Range<u64>, capture_ns: i64, stream: &mut Stream) {
        match S::IS_TRAIN {
            true => stream.note_each_later(self.route.side, capture_ns, copies),
            false => stream.note_later(self.route.side, capture_ns, copies.end),
        }
    }

    /// As [`Lane::move_past`], for a datagram that has brought the stream's highest messages.
    #[inline(always)]
    fn lead_past<S: Styled, const OWN_TIME: bool>(
        &mut self,
        new: Range<u64>,
        contents: Contents,
        capture_ns: i64,
        stream: &mut Stream,
        pass: &mut Pass<'_, '_>,
    ) -> Taken {
        match S::IS_TRAIN {
            true => stream.note_each_first(self.route.side, capture_ns, new),
            false => stream.note_first(self.route.side, capture_ns, new, None),
        }

        let taken = self.move_past::<S, OWN_TIME>(contents, capture_ns, stream, pass);
        self.stretch.front = (0, self.stretch.last_ns);
        taken
    }

    /// Moves the side past a datagram.
    #[inline(always)]
    fn move_past<S: Styled, const OWN_TIME: bool>(
        &mut self,
        Contents { count, send_ns }: Contents,
        capture_ns: i64,
        stream: &mut Stream,
        pass: &mut Pass<'_, '_>,
    ) -> Taken {
        let packets = if S::IS_TRAIN { u64::from(count) } else { 1 };
        self.stretch.end += u64::from(count);
        self.stretch.packets += packets;
        pass.later_packets += packets - 1;

        if S::IS_MOLD || S::IS_TRAIN || send_ns == NO_TIME {
            self.stretch.last_ns = self.stretch.last_ns.max(capture_ns);
        } else {
            self.stretch.last_ns = send_ns;
            stream.sides[self.route.side.index()].capture_minus_send.record(capture_ns.wrapping_sub(send_ns));
        }
        self.finish::<OWN_TIME>(count.into(), pass.time_after::<OWN_TIME>(capture_ns), pass)
    }
}
