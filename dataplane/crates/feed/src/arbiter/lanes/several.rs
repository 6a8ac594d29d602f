//! Takes a datagram with several consecutive data packets of one stream, as MIAX, TMX and TWSE send them.
//!
//! Another path reads a refused frame from its start, and a published message cannot be taken back. So the lane first reads all
//! packets, proves the copies and checks the room. Only then does each packet take its step, which can no longer fail.

use std::ops::Range;

use sluice_base::wire::framing::plan::data::{DataHeader, Neighbours};
use sluice_base::wire::framing::segment::Segment;
use sluice_base::wire::packet::lent::LentFrame;
use sluice_base::wire::template::Untagged;
use sluice_base::wire::tri::NO_TIME;
use sluice_base::wire::tri::fill::loan::NewPacket;

use super::hole::{Window, fits_window};
use super::packet::{Arrived, Described, Reader};
use super::{Lane, Pass, Taken};
use crate::arbiter::fingerprints::Fingerprints;
use crate::arbiter::reorder_window::SLOT_BYTES;
use crate::arbiter::{Arbiter, Stream};

/// A datagram with more packets takes the general path. A frame of 1,500 bytes has room for 113 of MIAX.
pub(super) const PACKETS_MAX: usize = 128;

impl Arbiter {
    /// As [`Arbiter::take_any`], for a protocol whose datagrams can have several packets.
    #[inline(never)]
    pub(super) fn take_several<const OWN_TIME: bool, const WHOLE: bool>(
        &mut self,
        frame: &LentFrame<'_>,
        pass: &mut Pass<'_, '_>,
        reader: Described<WHOLE>,
        may_fill: bool,
    ) -> Option<Taken> {
        let Arbiter { lanes, streams, pool, prints, settings, deadline, .. } = self;
        let untagged = Untagged::of(frame.bytes)?;
        let payload = untagged.payload();
        let header = reader.plan.read(payload)?;
        let segment = reader.plan.segment::<WHOLE>(reader.protocol(), payload, header)?;
        let (lane, first) = lanes.table.admit::<OWN_TIME, _>((frame, untagged), reader, segment, pass, deadline)?;
        let stream = streams.get_mut(lane.route.stream as usize)?;
        let now = pass.time_after::<OWN_TIME>(first.capture_ns);

        // The packets below the stream's next message are copies. So are those after a hole, unless the datagram begins there.
        let is_held = header.first > stream.next;
        let unknown = stream.next..if is_held || stream.hole_end == 0 { u64::MAX } else { stream.hole_end };
        let end = lane.read_all(&first, header, &unknown, (prints, stream.owner), &mut lanes.packets)?;
        let packets = &lanes.packets[..];
        let messages = u16::try_from(end - header.first).ok()?;

        if is_held {
            let bytes = payload.len() + packets.len() * first.packet(header, 0)?.envelope_bytes_max()?;
            let slots = u32::from(messages) + (bytes / SLOT_BYTES) as u32;
            (stream.is_led_by(header.first) && fits_window(end, slots, stream, pool, settings)).then_some(())?;
        } else if end > stream.next {
            let new = stream.new_until(end, may_fill)?;
            lane.check_block::<OWN_TIME, WHOLE>(&first.packet(header, 0)?, new, packets.len(), stream, pass)?;
        }

        let mut end_byte = 0;
        for &header in packets {
            let before = end_byte;
            end_byte = reader.plan.start_after(before) + header.bytes;
            if !unknown.contains(&header.first) {
                let numbers =
                    Segment { first: header.first, count: header.count.into(), send_ns: header.send_ns, ..segment };
                lane.count_copy(&numbers, first.capture_ns, stream);
                continue;
            }

            let arrived = first.packet(header, before).expect("it was read before");
            if is_held {
                let window = Window { pool, prints, settings, deadline, now, clock: pass.clock };
                lane.hold_in_call(&{ arrived }, stream, window).expect("the window has room for the datagram");
            } else {
                let kept = lane.keep::<OWN_TIME, _>(&arrived, arrived.sequences(), stream, prints, pass);
                kept.expect("the block has room for the datagram");
            }
        }
        pass.later_packets += packets.len() as u64 - 1;
        Some(lane.finish::<OWN_TIME>(messages, now, pass))
    }
}

impl Lane {
    /// Reads the headers of a datagram into `packets`, and returns the sequence after the last one.
    ///
    /// `None` unless each packet continues the one before, and is either wholly among the `unknown` messages or a proved copy.
    #[inline(always)]
    fn read_all<const WHOLE: bool>(
        &mut self,
        first: &Arrived<'_, Described<WHOLE>>,
        mut header: DataHeader,
        unknown: &Range<u64>,
        prints: (&Fingerprints, u64),
        packets: &mut Vec<DataHeader>,
    ) -> Option<u64> {
        let Arrived { reader, payload, capture_ns, .. } = *first;
        let mut before = 0;
        packets.clear();
        loop {
            let arrived = first.packet(header, before)?.checked()?;
            let Range { start, end } = arrived.sequences();
            if end <= unknown.start || start >= unknown.end {
                self.compare_each(reader, &mut arrived.segment.messages(), start..end, prints)?;
            } else if start < unknown.start || end > unknown.end || arrived.may_have_end_message() {
                return None;
            }

            (packets.len() < PACKETS_MAX).then_some(())?;
            packets.push(header);
            before = payload.len() - arrived.neighbours.after;
            if before == payload.len() {
                return Some(end);
            }

            let rest = payload.get(reader.plan.start_after(before)..)?;
            let next = reader.plan.read(rest)?;
            let is_on_time = match (header.send_ns, next.send_ns) {
                (Some(last_ns), Some(send_ns)) => send_ns >= last_ns && !self.is_in_future(send_ns, capture_ns),
                (last_ns, send_ns) => last_ns.is_none() && send_ns.is_none(),
            };
            (next.first == end && is_on_time && reader.plan.is_of_stream(rest, &self.stream_bits)).then_some(())?;
            header = next;
        }
    }

    /// Fails unless the open block is sure to take the `new` messages of a datagram with so many packets.
    #[inline(always)]
    fn check_block<const OWN_TIME: bool, const WHOLE: bool>(
        &self,
        first: &Arrived<'_, Described<WHOLE>>,
        new: Range<u64>,
        packets: usize,
        stream: &Stream,
        pass: &Pass<'_, '_>,
    ) -> Option<()> {
        let Some(block) = &pass.block else { return Some(()) };
        let side = self.route.side;
        let all = NewPacket {
            stream: stream.id,
            side,
            first: new.start,
            count: (new.end - new.start) as u32,
            capture_ns: first.capture_ns.wrapping_add(if OWN_TIME { pass.shift_ns(side) } else { 0 }),
            send_ns: NO_TIME,
            envelope_bytes_max: Some(first.envelope_bytes_max()?),
        };
        block.is_sure_to_take(&all, packets, first.payload.len()).then_some(())
    }
}

impl<const WHOLE: bool> Arrived<'_, Described<WHOLE>> {
    /// The packet of the same datagram that has this header, and so many bytes of other packets before it.
    #[inline(always)]
    fn packet(&self, header: DataHeader, before: usize) -> Option<Self> {
        let plan = self.reader.plan;
        let rest = self.payload.get(plan.start_after(before)..)?;
        let segment = plan.segment::<WHOLE>(self.reader.protocol(), rest, header)?;
        let neighbours = Neighbours { before, after: rest.len() - header.bytes };
        Some(Arrived { segment, neighbours, ..*self })
    }
}
