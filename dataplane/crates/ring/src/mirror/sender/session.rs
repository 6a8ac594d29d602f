//! The state of one mirror's connection.

use core::net::SocketAddr;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::mirror::reports::Route;
use sluice_base::wire::mirror::{HEADER_BYTES, PROOF_BYTES};

use super::WRITE_NS_MAX;
use super::status::Delivery;
use crate::mirror::CloseReason;
use crate::mirror::auth::{Opener, TagKey, Transcript};
use crate::mirror::datagram_sender::SessionId;

/// Longest frame that a mirror may send: a PROOF.
pub(super) const INPUT_BYTES_MAX: usize = HEADER_BYTES + PROOF_BYTES;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Hello,
    Proof,
    Live,
}

/// A budget for each second, which may be used at once.
#[derive(Clone, Copy, Debug)]
pub(super) struct ByteBudget {
    pub(super) per_second: u64,
    pub(super) left: i64,
    pub(super) at_ns: i64,
}

impl ByteBudget {
    pub(super) fn new(per_second: u64, now: i64) -> ByteBudget {
        let per_second = per_second.clamp(1, 1 << 40);
        ByteBudget { per_second, left: per_second as i64, at_ns: now }
    }

    pub(super) fn left(&mut self, now: i64) -> i64 {
        let elapsed_ns = (now - self.at_ns).clamp(0, NANOS_PER_SECOND);
        let earned = (self.per_second as i128 * i128::from(elapsed_ns) / i128::from(NANOS_PER_SECOND)) as i64;
        if earned > 0 {
            self.left = (self.left + earned).min(self.per_second as i64);
            self.at_ns = now;
        }
        self.left
    }

    /// When some of it is free again.
    pub(super) fn ready_ns(&self) -> i64 {
        let lacking = i128::from((1 - self.left).max(1));
        self.at_ns + (lacking * i128::from(NANOS_PER_SECOND) / i128::from(self.per_second)) as i64 + 1
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct UnicastTarget {
    pub(super) address: SocketAddr,
    pub(super) heard_ns: i64,
    pub(super) moved_ns: i64,
}

/// The last position of a mirror, and its distance to the head at that time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Report {
    pub(super) next: u64,
    pub(super) at_ns: i64,
    pub(super) records: u64,
    pub(super) age_ns: i64,
}

pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) peer: SocketAddr,
    pub(super) since_ns: i64,
    pub(super) phase: Phase,
    pub(super) extended: bool,
    pub(super) authenticated: bool,
    pub(super) delivery: Delivery,
    /// The next sequence of the stream.
    pub(super) cursor: u64,
    /// The ring has overwritten the record that its HELLO asks for.
    pub(super) begins_with_gap: bool,
    pub(super) waiting_ns: Option<i64>,
    pub(super) input: [u8; INPUT_BYTES_MAX],
    pub(super) input_bytes: usize,
    /// Bytes to send before anything else.
    pub(super) outbox: Vec<u8>,
    /// When the current send began.
    pub(super) sending_ns: Option<i64>,
    pub(super) sent_ns: i64,
    /// The head at the last heartbeat: its records were sent long ago.
    pub(super) head_before: u64,
    pub(super) closing: Option<CloseReason>,
    /// Requested ranges, ascending, with gaps between them.
    pub(super) naks: Vec<(u64, u64)>,
    pub(super) answers: ByteBudget,
    pub(super) token: u64,
    pub(super) tag: Option<TagKey>,
    pub(super) punch_opener: Option<Opener>,
    pub(super) punched: Option<UnicastTarget>,
    /// The datagram sender knows it.
    pub(super) in_live: bool,
    pub(super) transcript: Transcript,
    pub(super) nonce: [u8; 16],
    /// Both ends have agreed to the frames of `wire::mirror::reports`.
    pub(super) reports: bool,
    pub(super) report: Report,
    pub(super) route: Route,
    /// The last HEAD, and its time.
    pub(super) named_head: (u64, i64),
    /// The mean length of the records in its last DATA frame.
    pub(super) record_bytes: u64,
    /// The source stops. The mirror's last report will name this sequence.
    pub(super) last_report: Option<u64>,
    /// It gets the old ring, which ends here.
    pub(super) last: Option<u64>,
}

impl Session {
    /// Whether new records go by TCP.
    pub(super) fn streams(&self) -> bool {
        self.delivery == Delivery::Stream || self.route != Route::Datagrams
    }

    /// Whether the mirror is known to lack records up to `head`.
    pub(super) fn lacks(&self, head: u64) -> bool {
        match self.phase {
            Phase::Live if self.reports => self.report.next <= head,
            Phase::Live => !self.naks.is_empty() || (self.streams() && self.cursor <= head),
            Phase::Hello | Phase::Proof => false,
        }
    }

    pub(super) fn is_shaking(&self) -> bool {
        self.phase != Phase::Live && self.closing.is_none()
    }
}

/// When a session must be closed without a poll, and why.
pub(super) fn close_due(session: &Session, handshake_ns: i64) -> (i64, CloseReason) {
    match (session.sending_ns, session.closing) {
        (Some(since), _) => (since + WRITE_NS_MAX, CloseReason::WriteTimeout),
        (None, Some(reason)) if session.outbox.is_empty() => (i64::MIN, reason),
        // Its last bytes are sent first.
        (None, Some(reason)) => (i64::MAX, reason),
        (None, None) if session.phase != Phase::Live => {
            (session.since_ns + handshake_ns, CloseReason::HandshakeTimeout)
        }
        (None, None) => (i64::MAX, CloseReason::WriteTimeout),
    }
}
