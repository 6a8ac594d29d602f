//! Handles records from the stream, datagrams and repair, and asks for missing ones.

use core::net::SocketAddr;

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::mirror::reports::{DATA_STREAMED, HEAD, Head};
use sluice_base::wire::mirror::{
    FrameError, Gap, HEADER_BYTES, Header, Nak, Records, SEQUENCE_END, TRAILER_BYTES, heartbeat_flag, kind,
};

use super::Receiver;
use super::host::MirrorHost;
use super::session::Phase;
use super::status::Transport;
use crate::mirror::auth::TrailerError;
use crate::mirror::repair::EarlyDatagram;
use crate::mirror::{CloseReason, InjectedBug, MirrorRing};

/// Above this many waiting bytes no more NAKs are written.
const OUTBOX_BYTES_MAX: usize = 8 << 10;
/// No path delays a datagram or its copy by so much more than the others. A later one counts as replayed.
const LATE_NS_MAX: i64 = NANOS_PER_SECOND;

/// A source sends its heartbeats on TCP much further apart: 200 ms by default.
const HEARTBEAT_PAUSE_NS_MIN: i64 = NANOS_PER_MILLI;

impl<H: MirrorHost> Receiver<H> {
    pub(super) fn on_live_frame(&mut self, header: &Header, payload: &[u8], now: i64) -> Result<(), CloseReason> {
        let streams = self.session.announce.is_none();
        match header.kind {
            kind::DATA => {
                let records = Records::new(&self.geometry, header, payload).map_err(|_| CloseReason::Protocol)?;
                let end = header.sequence + u64::from(header.count);
                self.session.fallback.group.count_repair(header.count);
                if streams {
                    let next = self.next();
                    if header.sequence < next && self.incarnation == 0 {
                        // The source's numbers began again.
                        self.start_over = true;
                        return Err(CloseReason::OtherHistory);
                    }
                    self.session.producer_gone = false;
                    self.skip_to(header.sequence);
                    self.write(records, header.sequence);
                } else if self.session.reports && header.flags & DATA_STREAMED != 0 {
                    let streamed = &mut self.session.streamed;
                    *streamed = if streamed.end == header.sequence { streamed.start } else { header.sequence }..end;
                    self.session.producer_gone = false;
                    self.repair.streamed(end);
                    self.apply(header, payload, records, true, now);
                } else {
                    self.repair.answered(header.sequence, end, now);
                    let before = self.next();
                    self.apply(header, payload, records, true, now);
                    let repaired = self.next().min(end).saturating_sub(before.max(header.sequence));
                    self.counters.repaired_records += repaired;
                }
                self.session.source_head = self.session.source_head.max(end - 1);
                self.publish();
                self.ask(now);
            }
            kind::GAP => {
                let gap = Gap::decode(header, payload).map_err(|error| match error {
                    FrameError::Sequence { .. } => CloseReason::SequenceLimit,
                    _ => CloseReason::Protocol,
                })?;
                self.repair.answered(0, gap.to, now);
                match gap.from {
                    Some(from) if from > self.next() && from < gap.to && !streams => self.repair.gone(from, gap.to),
                    _ => self.pass_gap(gap.to, now),
                }
                self.publish();
                self.ask(now);
            }
            kind::HEARTBEAT => {
                if header.sequence >= SEQUENCE_END {
                    return Err(CloseReason::SequenceLimit);
                }
                self.counters.heartbeats += 1;
                // Heartbeats that have waited in the socket, as while a large ring was made, count as one.
                if self.session.heartbeat_ns.replace(now).is_none_or(|before| now - before >= HEARTBEAT_PAUSE_NS_MIN) {
                    self.session.lone_heartbeats = self.session.lone_heartbeats.saturating_add(1);
                }
                let gone = header.flags & heartbeat_flag::NO_PRODUCER != 0;
                self.session.producer_gone = gone && self.session.ext.is_some();
                let has_ended = self.session.producer_gone && header.flags & heartbeat_flag::MAY_GROW == 0;
                self.ring_end = has_ended.then(|| self.known_head().max(header.sequence));
                self.mark_end();
                self.session.source_head = self.session.source_head.max(header.sequence);
                if !streams {
                    self.repair.announced_at_least(header.sequence);
                    self.ask(now);
                }
            }
            HEAD if self.session.reports => self.on_head(Head::decode(header).map_err(|_| CloseReason::Protocol)?, now),
            kind::MULTICAST => {}
            // A later version of the source may send more kinds.
            kind if kind > kind::END && self.session.ext.is_some() => {}
            _ => return Err(CloseReason::Protocol),
        }
        Ok(())
    }

    pub(super) fn next(&self) -> u64 {
        self.ring.as_ref().map_or(1, MirrorRing::next)
    }

    pub(super) fn publish(&mut self) {
        if let Some(ring) = self.ring.as_mut() {
            ring.publish();
        }
    }

    /// Continues the ring at `to`, if that is ahead: a gap.
    pub(super) fn skip_to(&mut self, to: u64) {
        let next = self.next();
        if to > next
            && let Some(ring) = self.ring.as_mut()
        {
            ring.skip_to(to);
            self.counters.gaps += 1;
            self.counters.gap_records += to - next;
        }
    }

    /// Writes those of `records` (the first is `first`) that are at or beyond the next sequence.
    pub(super) fn write(&mut self, records: Records<'_>, first: u64) {
        let Some(ring) = self.ring.as_mut() else { return };
        let next = ring.next();
        let mut sequence = if self.settings.fault == InjectedBug::OverlapFromStart { first.max(next) } else { first };
        let mut bytes = 0;
        let mut written = 0;
        for (slot, blob) in records {
            if sequence >= next {
                match ring.write(slot, blob) {
                    Ok(()) => {
                        written += 1;
                        bytes += slot.len() + blob.len();
                    }
                    Err(_) => {
                        ring.skip_to(sequence + 1);
                        self.counters.unwritable_records += 1;
                        self.counters.gaps += 1;
                        self.counters.gap_records += 1;
                    }
                }
            }
            sequence += 1;
        }
        self.counters.records += written;
        self.counters.bytes += bytes as u64;
        self.counters.duplicate_records += next.min(sequence).saturating_sub(first);
    }

    /// Handles records of a datagram or a repair: writes them if they continue the ring, holds them if they are early.
    /// Returns whether any was written.
    pub(super) fn apply(
        &mut self,
        header: &Header,
        payload: &[u8],
        records: Records<'_>,
        authoritative: bool,
        now: i64,
    ) -> bool {
        let first = header.sequence;
        let end = first + u64::from(header.count);
        let next = self.next();
        if end <= next {
            self.counters.duplicate_records += u64::from(header.count);
            return false;
        }
        if first <= next {
            self.write(records, first);
            if !authoritative && !self.repair.is_quiet(next) {
                self.repair.came(next, now);
            }
            if !self.repair.is_quiet(end) {
                self.drain(!authoritative, now);
            }
            return true;
        }
        if !authoritative && self.may_be_stray(first) {
            self.session.jump = Some(self.session.jump.map_or(first, |jump| jump.min(first)));
            self.repair.announced_at_least(end - 1);
            self.counters.held_refused += 1;
            return false;
        }
        if self.settings.fault == InjectedBug::EarlyIsGap {
            self.skip_to(first);
            self.write(records, first);
            return true;
        }
        match self.repair.hold(first, header.count, payload, authoritative, now) {
            EarlyDatagram::Held if authoritative => self.counters.held += 1,
            EarlyDatagram::Held => {
                self.counters.held += 1;
                self.repair.came(first, now);
            }
            EarlyDatagram::Duplicate => self.counters.duplicate_records += u64::from(header.count),
            EarlyDatagram::Conflict => self.counters.held_conflicts += 1,
            EarlyDatagram::NoRoom => {
                self.session.fallback.group.count_refused(header.count);
                self.repair.announced_at_least(end - 1);
                self.counters.held_refused += 1;
            }
        }
        false
    }

    /// Whether a datagram begins more than a ring beyond all that the source is known to have sent. Only a key protects its sequence
    /// number. If the number is right, the repair brings its records.
    fn may_be_stray(&self, first: u64) -> bool {
        let known = self.known_head().max(self.repair.last_held());
        // After a long outage, the second datagram confirms the first one.
        let is_confirmed = self.session.opener.is_some() && first == self.repair.horizon() + 1;
        first.saturating_sub(known + 1) > self.geometry.capacity && !is_confirmed && self.session.keys.is_none()
    }

    /// A later datagram has `sequence`. If that is far below the jump, the source has not jumped.
    #[cold]
    fn check_jump(&mut self, jump: u64, sequence: u64) {
        if jump <= self.known_head() {
            self.session.jump = None;
        } else if jump.saturating_sub(sequence) > self.geometry.capacity / 2 {
            self.session.jump = None;
            self.repair.forget_jump(jump, sequence);
        }
    }

    /// Writes held records that continue the ring, and skips lost ones.
    pub(super) fn drain(&mut self, live: bool, now: i64) {
        loop {
            self.drain_held(live, now);
            let Some(to) = self.repair.take_gone(self.next()) else { return };
            self.pass_held(to, now);
            self.skip_to(to);
        }
    }

    pub(super) fn drain_held(&mut self, live: bool, now: i64) {
        while let Some(ready) = self.repair.take(self.next(), live, now) {
            let header =
                Header { count: ready.count, sequence: ready.first, ..Header::bare(kind::DATA, 0, ready.first) };
            if let Ok(records) = Records::new(&self.geometry, &header, &ready.bytes) {
                let before = self.next();
                self.write(records, ready.first);
                if ready.authoritative && !self.session.streamed.contains(&ready.first) {
                    self.counters.repaired_records += self.next() - before;
                }
            }
            self.repair.recycle(ready.bytes);
        }
    }

    /// Nothing below `to` comes any more: writes the held records before it.
    pub(super) fn pass_gap(&mut self, to: u64, now: i64) {
        self.pass_held(to, now);
        self.skip_to(to);
        self.drain(false, now);
    }

    pub(super) fn pass_held(&mut self, to: u64, now: i64) {
        while let Some(held) = self.repair.first_held()
            && held < to
            && self.settings.fault != InjectedBug::GapDropsHeld
        {
            self.skip_to(held);
            self.drain_held(false, now);
        }
    }

    /// Writes the NAKs that are due.
    pub(super) fn ask(&mut self, now: i64) {
        let next = self.next();
        self.counters.held_dropped = self.repair.dropped();
        if self.session.phase != Phase::Live || self.repair.is_quiet(next) {
            self.session.progress_ns = now;
            return;
        }
        while self.session.outbox.len() < OUTBOX_BYTES_MAX
            && let Some(ask) = self.repair.next_ask(next, now)
        {
            self.session.outbox.extend_from_slice(&Nak { first: ask.first, last: ask.last }.encode());
            self.counters.naks += 1;
            self.counters.naks_repeated += u64::from(ask.repeat);
        }
    }

    /// Notes the highest counter of the trailers, once in [`LATE_NS_MAX`].
    pub(super) fn note_counter(&mut self, now: i64) {
        let (_, last, due_ns) = self.session.counters_before;
        if now >= due_ns
            && let Some(opener) = &self.session.opener
        {
            self.session.counters_before = (last, opener.highest_counter(), now + LATE_NS_MAX);
        }
    }

    /// Handles a datagram of the source whose counter is not new. `--dup` and the network make copies, and a path can reorder more
    /// datagrams than the window of counters has. It is no sign that the source runs. Returns whether records were written.
    #[cold]
    fn repeated_datagram(&mut self, header: &Header, bytes: &[u8], now: i64) -> bool {
        let (frame, trailer) = bytes.split_at(bytes.len() - TRAILER_BYTES);
        let counter = u64::from_le_bytes(*trailer.first_chunk().expect("a trailer begins with its counter"));
        if counter < self.session.counters_before.0 {
            self.counters.replayed += 1;
            return false;
        }
        header.kind == kind::DATA && self.data_datagram(header, frame, now)
    }

    #[inline]
    fn data_datagram(&mut self, header: &Header, frame: &[u8], now: i64) -> bool {
        let payload = frame.get(HEADER_BYTES..header.frame_bytes());
        let records = payload.map(|payload| (payload, Records::new(&self.geometry, header, payload)));
        let Some((payload, Ok(records))) = records else {
            self.counters.malformed += 1;
            return false;
        };
        self.apply(header, payload, records, false, now)
    }

    /// Whether this source's datagrams may come from the address.
    pub(super) fn is_source(&self, from: SocketAddr) -> bool {
        let Some(source) = self.session.source else { return false };
        if let Some(Transport::Unicast(to)) = self.session.transport
            && from.port() != to.port()
        {
            return false;
        }
        let from = from.ip().to_canonical();
        from == source.ip().to_canonical()
            || self.settings.datagrams_from.iter().any(|address| address.to_canonical() == from)
    }

    /// Handles a datagram. Returns whether records were written: publish them.
    pub(super) fn datagram(&mut self, from: SocketAddr, bytes: &[u8], now: i64) -> bool {
        let datagrams = matches!(self.session.transport, Some(Transport::Multicast(_) | Transport::Unicast(_)));
        if self.session.phase != Phase::Live || !datagrams {
            return false;
        }
        self.counters.datagrams += 1;
        if !self.is_source(from) {
            self.counters.foreign += 1;
            return false;
        }
        let Ok(header) = Header::decode(bytes) else {
            self.counters.malformed += 1;
            return false;
        };
        if header.flags != self.session.session {
            self.counters.other_session += 1;
            return false;
        }
        let frame = match self.session.opener.as_mut().map(|opener| opener.open(bytes)) {
            None => bytes,
            Some(Ok(frame)) => frame,
            Some(Err(_)) if self.settings.fault == InjectedBug::TakesForged => bytes,
            Some(Err(TrailerError::Replayed)) => return self.repeated_datagram(&header, bytes, now),
            Some(Err(TrailerError::Forged | TrailerError::Missing)) => {
                self.counters.forged += 1;
                return false;
            }
        };
        self.session.heard_ns = Some(now);
        (self.session.datagram_ns, self.session.lone_heartbeats) = (Some(now), 0);
        if let Some(jump) = self.session.jump {
            self.check_jump(jump, header.sequence);
        }
        match header.kind {
            kind::DATA => {
                self.session.fallback.group.count_datagram(header.sequence, header.count);
                self.data_datagram(&header, frame, now)
            }
            kind::HEARTBEAT if header.sequence < SEQUENCE_END => {
                self.counters.heartbeats += 1;
                // The last heartbeat counts: the next one corrects a wrong number.
                self.session.source_head = header.sequence;
                self.repair.announced(header.sequence);
                false
            }
            _ => {
                self.counters.malformed += 1;
                false
            }
        }
    }
}
