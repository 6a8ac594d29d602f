//! Counts the clients that a server refuses, such as for their token or key, and logs their addresses.
//!
//! Never does: log what a client has sent.

use std::fmt::Arguments;
use std::net::IpAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use sluice_base::units::NANOS_PER_SECOND;

/// Least time between two lines. Anyone who reaches the port can cause a refusal.
const PAUSE_NS: i64 = NANOS_PER_SECOND;

/// Several threads share it. Its numbers order nothing, so all accesses are relaxed.
#[derive(Default)]
pub struct RefusalLog {
    count: AtomicU64,
    next_line_ns: AtomicI64,
}

impl RefusalLog {
    /// `secret` is the word for what the client lacks. `now` is monotonic.
    pub fn note(&self, secret: &'static str, peer: IpAddr, now: i64) {
        self.note_because(format_args!("without a valid {secret}"), peer, now);
    }

    /// `cause` continues the words "refused a client".
    pub fn note_because(&self, cause: Arguments<'_>, peer: IpAddr, now: i64) {
        let total = self.count.fetch_add(1, Ordering::Relaxed) + 1;

        let take_turn = |due_ns| (now >= due_ns).then_some(now + PAUSE_NS);
        if self.next_line_ns.try_update(Ordering::Relaxed, Ordering::Relaxed, take_turn).is_ok() {
            sluice_base::log::warn!(peer = %peer.to_canonical(), total, "refused a client {cause}");
        }
    }

    /// The refusals since the start.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}
