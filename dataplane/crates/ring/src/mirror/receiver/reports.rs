//! With a source that has agreed to reports: learns its head, and reports the position and the route.

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::mirror::reports::{Head, Position, Route};

use super::Receiver;
use super::fallback::{FallbackCause, Observation};
use super::host::MirrorHost;
use super::status::Transport;
use crate::mirror::CloseReason;

/// Time between two checks of the route.
const CHECK_NS: i64 = 50 * NANOS_PER_MILLI;
/// Least time between two reports with the same route: that of the source's heartbeats.
const REPORT_NS: i64 = 200 * NANOS_PER_MILLI;

impl<H: MirrorHost> Receiver<H> {
    /// For how long the copy lacks a record that the source has named. It continues across connections.
    pub(crate) fn copy_age_ns(&self, now: i64) -> i64 {
        self.heads.age_ns(self.next(), now)
    }

    /// Why TCP replaces the datagrams at present.
    pub(crate) fn fallback_cause(&self) -> Option<FallbackCause> {
        self.session.fallback.cause()
    }

    /// Whether the source has agreed to reports.
    pub(crate) fn reports(&self) -> bool {
        self.session.reports
    }

    /// Whether the last connection ended because the source has no ring yet.
    pub(crate) fn waits_for_ring(&self) -> bool {
        self.session.found_no_ring
    }

    pub(super) fn on_head(&mut self, head: Head, now: i64) {
        self.heads.record(head.sequence, now);
        if head.is_closing && !core::mem::replace(&mut self.session.is_closing, true) {
            let position = Position { next: self.next(), route: Route::Datagrams, stream_from: 0 };
            if self.session.reported.is_none_or(|(reported, _)| reported.next != position.next) {
                self.session.outbox.extend_from_slice(&position.encode());
            }
        }
        if head.is_last {
            self.session.last = Some(head.sequence);
            if self.session.announce.is_some() && self.session.fallback.route() == Route::Datagrams {
                // The ring has no datagrams any more.
                self.repair.announced_at_least(head.sequence);
                self.ask(now);
            }
        }
    }

    /// Checks the route, and writes POSITION if it is due.
    ///
    /// # Errors
    /// The copy has the last record of a replaced ring.
    pub(super) fn report(&mut self, now: i64) -> Result<(), CloseReason> {
        if self.session.last.is_some_and(|last| self.next() > last) {
            return Err(CloseReason::SourceReplaced);
        }
        if now < self.session.check_ns {
            return Ok(());
        }
        self.session.check_ns = now + CHECK_NS;
        self.mark_end();
        if self.session.announce.is_some() && self.session.last.is_none() {
            self.check_route(now);
        }
        let (next, route) = (self.next(), self.session.fallback.route());
        let is_due = self.session.reported.is_none_or(|(reported, at_ns)| {
            reported.route != route || (reported.next != next && now - at_ns >= REPORT_NS)
        });
        if is_due && !self.session.is_closing {
            let stream_from = match route {
                Route::Stream | Route::Trial => self.repair.begin_stream(next),
                Route::Datagrams => {
                    self.repair.end_stream();
                    0
                }
            };
            let position = Position { next, route, stream_from };
            self.session.outbox.extend_from_slice(&position.encode());
            self.session.reported = Some((position, now));
        }
        Ok(())
    }

    fn check_route(&mut self, now: i64) {
        let (next, session) = (self.next(), &self.session);
        let seen = Observation {
            next,
            head: self.heads.head().max(self.repair.horizon()).max(next - 1),
            copy_age_ns: self.copy_age_ns(now),
            records: self.counters.records,
            repaired_records: self.counters.repaired_records,
            backlog: self.repair.backlog(next, session.fallback.history_end(), now),
            round_trip_ns: self.repair.round_trip_ns(),
            capacity: self.geometry.capacity,
            lone_heartbeats: session.lone_heartbeats,
            datagram_ns: session.datagram_ns,
            are_datagrams_silent: session.datagram_ns.is_none_or(|at| now - at > self.settings.silent_datagrams_ns),
            is_multicast: matches!(session.datagram_transport, Some(Transport::Multicast(_))),
        };
        let session = &mut self.session;
        session.fallback.check(&seen, now);
        session.transport = match session.fallback.route() {
            Route::Stream => Some(Transport::Stream),
            Route::Datagrams | Route::Trial => session.datagram_transport,
        };
    }
}
