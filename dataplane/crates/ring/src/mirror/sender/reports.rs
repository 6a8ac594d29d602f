//! Mirrors that report their position: their distance to the head, and their route.

use core::net::SocketAddr;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::mirror::reports::{Head, Position, Route};
use sluice_base::wire::mirror::{Header, heartbeat_flag, kind};

use super::session::{Phase, Report, Session};
use super::status::Delivery;
use super::{Sender, SessionId};
use crate::mirror::datagram_sender::LiveTarget;
use crate::mirror::{SourceRing, head_of};

/// A mirror that moves reports every 200 ms. For this time its last report counts, and not the records that were published since.
const REPORT_FRESH_NS: i64 = NANOS_PER_SECOND;

/// How far a mirror is behind, by its own reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Distance {
    /// The next sequence of its copy.
    pub(crate) next: u64,
    pub(crate) records: u64,
    /// For how long the first of these records is published.
    pub(crate) age_ns: i64,
    /// It lacks a record of its ring as the ring is now.
    pub(crate) lacks_records: bool,
    /// TCP replaces its datagrams.
    pub(crate) is_fallback: bool,
}

impl<R: SourceRing> Sender<R> {
    /// Notes the ring's head, so that each record has an age. Call it often.
    pub(crate) fn watch_head(&mut self, now: i64) {
        self.heads.record(self.ring.as_ref().map_or(0, head_of), now);
    }

    /// `None` if the mirror does not report.
    pub(crate) fn distance(&self, id: SessionId, now: i64) -> Option<Distance> {
        self.distance_of(self.slots[self.find(id)?].as_ref()?, now)
    }

    /// Where the unicast datagrams of a session go.
    pub(crate) fn destination(&self, id: SessionId) -> Option<SocketAddr> {
        Some(self.slots[self.find(id)?].as_ref()?.punched?.address)
    }

    /// Changes whenever a destination of datagrams changes.
    pub(crate) fn destinations_version(&self) -> u64 {
        self.destinations_version
    }

    /// Whether the ring may soon lose records that this session has not sent: they fill half of it, or its producer or this source ends.
    pub(crate) fn is_pressed(&self, id: SessionId) -> bool {
        let (Some(session), Some(ring)) = (self.find(id).and_then(|at| self.slots[at].as_ref()), &self.ring) else {
            return false;
        };
        if session.last.is_some() || session.last_report.is_some() || self.producer_flags != 0 {
            return true;
        }
        let unsent = session.naks.first().map(|&(first, _)| first).or(session.streams().then_some(session.cursor));
        let records = unsent.map_or(0, |unsent| (head_of(ring) + 1).saturating_sub(unsent));
        let geometry = ring.geometry();
        let bytes = records.saturating_mul(session.record_bytes);
        records > geometry.capacity / 2 || (geometry.has_arena() && bytes > geometry.arena_size / 2)
    }

    /// Sends the end of the ring at once, if its producer has ended. A source that stops does not wait for the next heartbeat.
    pub(crate) fn report_ring_end(&mut self) {
        if self.producer_flags != heartbeat_flag::NO_PRODUCER {
            return;
        }
        let head = self.ring.as_ref().map_or(0, head_of);
        for session in self.slots.iter_mut().flatten().filter(|session| session.phase == Phase::Live) {
            if session.reports && session.last.is_none() && session.closing.is_none() {
                let sent = if session.streams() { session.cursor - 1 } else { session.head_before };
                session.outbox.extend(Head::at(head).encode());
                session.outbox.extend(Header::bare(kind::HEARTBEAT, self.producer_flags, sent).encode());
            }
        }
    }

    /// Ends the reports of the mirrors on TCP. After that the kernel can send their rest, also when this process has ended.
    pub(crate) fn end_reports(&mut self) {
        let head = self.ring.as_ref().map_or(0, head_of);
        let is_stream = |session: &&mut Session| session.delivery == Delivery::Stream && session.phase == Phase::Live;
        for session in self.slots.iter_mut().flatten().filter(is_stream) {
            if session.reports && session.last.is_none() && session.closing.is_none() {
                session.outbox.extend(Head { is_closing: true, ..Head::at(head) }.encode());
                session.last_report = Some(session.cursor);
            }
        }
    }

    /// Whether a mirror would lose records up to `head` if its connection were closed now.
    pub(crate) fn awaits_report(&self, head: u64) -> bool {
        let mut reporting = self.slots.iter().flatten().filter(|session| session.reports && session.closing.is_none());
        reporting.any(|session| match session.last_report {
            Some(last_report) => session.report.next < last_report,
            None => session.lacks(session.last.unwrap_or(head)),
        })
    }

    pub(super) fn on_position(&mut self, at: usize, position: Position, now: i64) {
        let session = self.slots[at].as_ref().expect("the caller has checked the index");
        let head = self.head_for(session);
        let next = position.next.min(head + 1);
        let report = Report { next, at_ns: now, records: head + 1 - next, age_ns: self.age_ns(session, next, now) };
        let session = self.slots[at].as_mut().expect("the caller has checked the index");
        session.report = report;
        if session.delivery == Delivery::Stream || session.route == position.route {
            return;
        }
        if session.route == Route::Datagrams {
            // Never back: the records of a stream have no rate limit.
            session.cursor = session.cursor.max(position.stream_from.min(head + 1));
        }
        let had_datagrams = session.route != Route::Stream;
        (session.route, session.waiting_ns) = (position.route, None);
        let to = match (had_datagrams, position.route == Route::Stream, session.delivery) {
            _ if session.last.is_some() => return,
            (true, true, _) => {
                session.punched = None;
                LiveTarget::Nowhere
            }
            (false, _, Delivery::Multicast) => LiveTarget::Member { trailer: true },
            // Its PUNCH can be faster than its report.
            (false, ..) if let Some(punched) = session.punched => {
                LiveTarget::Address { address: punched.address, tag: session.tag }
            }
            _ => return,
        };
        session.in_live = true;
        let id = session.id;
        self.update_live(id, Some(to));
    }

    /// The last sequence that a session can get.
    pub(super) fn head_for(&self, session: &Session) -> u64 {
        session.last.unwrap_or_else(|| self.ring.as_ref().map_or(0, head_of))
    }

    fn age_ns(&self, session: &Session, next: u64, now: i64) -> i64 {
        match (session.last, &self.old) {
            (Some(_), Some(old)) => old.heads.age_ns(next, now),
            _ => self.heads.age_ns(next, now),
        }
    }

    fn distance_of(&self, session: &Session, now: i64) -> Option<Distance> {
        if !session.reports || session.phase != Phase::Live {
            return None;
        }
        let Report { next, at_ns, records, age_ns } = session.report;
        let records_now = (self.head_for(session) + 1).saturating_sub(next);
        let (records, age_ns) = match at_ns > now - REPORT_FRESH_NS {
            true => (records, age_ns),
            false => (records_now, self.age_ns(session, next, now)),
        };
        let is_fallback = session.route != Route::Datagrams;
        Some(Distance { next, records, age_ns, lacks_records: records_now > 0, is_fallback })
    }
}
