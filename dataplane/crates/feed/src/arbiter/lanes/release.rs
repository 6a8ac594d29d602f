//! Passes on the held packets that follow a filled hole: from the reorder window into the open block, and to the publisher.
//!
//! This comes before the next frame, so the messages keep their order. A packet that the block cannot take goes to the sink, and the
//! next pass continues with the others.

use sluice_base::sync::prefetch::{prefetch_after, prefetch_for_write};
use sluice_base::wire::tri::clock_flag;
use sluice_base::wire::tri::fill::loan::{NewDatagram, NewPacket, PacketHeader};

use super::steps::AHEAD_BYTES;
use super::{Pass, datagrams};
use crate::arbiter::publish::PublishedMessage;
use crate::arbiter::reorder_window::SlotPool;
use crate::arbiter::{Arbiter, Sink, Stream};

impl Arbiter {
    /// Whether the last pass has left something that only a sink can take: a held packet at the end of a block, or an end mark.
    /// The caller must then call [`Arbiter::emit_packet`] and make another pass, or else call [`Arbiter::emit_all`].
    #[inline]
    #[doc(hidden)]
    pub fn has_output(&self) -> bool {
        self.lanes.filled.is_some()
    }

    /// Gives the first packet of [that output](Arbiter::has_output) to the sink.
    #[inline(never)]
    #[doc(hidden)]
    pub fn emit_packet<S: Sink>(&mut self, now: i64, sink: &mut S) {
        let Some(at) = self.lanes.filled else { return };
        let newest = self.sessions[at].session.runs.as_slice().len() - 1;
        let (stream, mut cx) = self.stream(at, newest, now, sink);
        stream.emit_packet(&mut cx);
        if !stream.has_output() {
            stream.find_hole_end();
            self.lanes.filled = None;
        }
    }

    /// Gives all of [that output](Arbiter::has_output) to the sink.
    #[doc(hidden)]
    pub fn emit_all<S: Sink>(&mut self, now: i64, sink: &mut S) {
        while self.has_output() {
            self.emit_packet(now, sink);
        }
    }

    /// Passes on the held packets of the session `at`, up to the next hole or to one that needs the sink.
    #[inline(never)]
    pub(super) fn release(&mut self, at: usize, pass: &mut Pass<'_, '_>) {
        self.count_lanes(at);
        let run = self.sessions[at].session.runs.as_slice().last().expect("lanes serve the newest run");
        let stream = &mut self.streams[run.handle as usize];
        let mut last_freed = None;
        while let Some(slot) = release_packet(stream, &mut self.pool, last_freed, pass) {
            last_freed = Some(slot);
        }
        if !stream.has_output() {
            stream.find_hole_end();
            self.lanes.filled = None;
        }
    }
}

/// Passes on the stream's next packet, and returns its last slot. `None`, and no change, if that is not held whole, or if the block refuses it.
#[inline(always)]
fn release_packet(
    stream: &mut Stream,
    pool: &mut SlotPool,
    last_freed: Option<u32>,
    pass: &mut Pass<'_, '_>,
) -> Option<u32> {
    let head = stream.index.get(stream.next)?;
    let Some(mut packet) = pool.packet(stream.next, head) else {
        return release_datagram(stream, pool, head, last_freed, pass);
    };
    let (first, envelope) = (packet.first, packet.envelope);
    let (side, clock) = (first.side, first.clock);
    let capture_ns = first.capture_ns.wrapping_add(pass.shift_ns(side));
    if let Some(block) = &mut pass.block {
        let header = PacketHeader::of(envelope);
        let is_derived = matches!(header, PacketHeader::Derived { .. });
        let new = NewPacket {
            stream: stream.id,
            side,
            first: stream.next,
            count: envelope.count.into(),
            capture_ns,
            send_ns: first.send_ns,
            envelope_bytes_max: (!is_derived).then_some(envelope.encoded_bytes()),
        };
        block.append_held(
            &new,
            clock_flag(clock),
            #[inline(always)]
            |space| {
                packet.each_message(
                    &stream.index,
                    #[inline(always)]
                    |sequence, body| space.copy(sequence, body).map(|place| prefetch_after(place, AHEAD_BYTES)),
                )?;
                Some(header)
            },
        )?;
    }
    if let Some(publisher) = &mut pass.publisher {
        let (index, stream, send_ns) = (&stream.index, stream.id, first.send_ns());
        packet.each_message(index, |sequence, body| {
            publisher.message(&PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body });
            Some(())
        });
    }
    let messages = u64::from(envelope.count);
    let last_slot = pool.release_packet(stream.next..stream.next + messages, &stream.index, last_freed);
    stream.note_released(messages);
    pass.new += messages;
    pass.latest_ns = pass.latest_ns.max(capture_ns);
    Some(last_slot)
}

/// As [`release_packet`], for a datagram that is held in one piece.
#[inline(never)]
fn release_datagram(
    stream: &mut Stream,
    pool: &mut SlotPool,
    head: u32,
    last_freed: Option<u32>,
    pass: &mut Pass<'_, '_>,
) -> Option<u32> {
    let (stored, datagram) = pool.datagram(head, stream.layout)?;
    let new = NewDatagram {
        stream: stream.id,
        side: stored.side,
        capture_ns: stored.capture_ns.wrapping_add(pass.shift_ns(stored.side)),
        first: stream.next,
        first_at: datagram.start()?,
        datagram,
    };

    if let Some(block) = &mut pass.block {
        block.append_held_datagram(&new, clock_flag(stored.clock), prefetch_for_write)?;
    }
    if let Some(publisher) = &mut pass.publisher {
        datagrams::publish(*publisher, &new, stored.clock);
    }

    stream.note_released(datagram.count.into());
    pass.new += u64::from(datagram.count);
    pass.latest_ns = pass.latest_ns.max(new.capture_ns);
    Some(pool.release_datagram(head, last_freed))
}
