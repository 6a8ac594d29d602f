//! Time limits of the connections, and how far behind their subscribers are.

use std::net::SocketAddr;
use std::os::fd::AsFd;

use sluice_base::sys::net::tcp;
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_runtime::metrics::health::slow_clients::ClientEnd;

use super::peer::Stage;
use super::stalled::STALLED_NS;
use super::{Connections, Context};
use crate::buffer::LedgerBuffer;
use crate::server::subscriber::TimeLimits;

/// How often the time limits of all connections are checked.
const CHECK_NS: i64 = 100 * NANOS_PER_MILLI;
/// Connections that one turn checks: a few µs.
const CHECKS_PER_TURN: usize = 256;

/// The time between two checks of the acknowledged bytes: a quarter of the shortest limit.
pub(super) fn ack_check_ns(limits: TimeLimits) -> i64 {
    limits.write_ns.min(STALLED_NS) / 4
}

impl Connections {
    /// Checks the time limits of some connections in each call. Starts to accept connections again if that has stopped.
    pub(crate) fn check_times(&mut self, cx: &mut Context<'_>, lacks_memory: impl FnOnce() -> bool) {
        if cx.now < self.check_at {
            return;
        }
        if self.check_from == 0 {
            self.listener.accept(cx.ring, cx.base);
        }
        let end = (self.check_from + CHECKS_PER_TURN).min(self.peers.len());
        for at in self.check_from..end {
            self.check_connection(cx, at);
        }
        self.slow.check(cx.now, |at| tcp::send_progress(self.peers[at].as_ref()?.socket.as_fd()).ok());
        self.check_from = if end == self.peers.len() { 0 } else { end };
        if self.check_from == 0 {
            self.check_at = cx.now + CHECK_NS;
            self.stalled.end_round(lacks_memory() || cx.ledgers.is_cut());
        }
    }

    fn check_connection(&mut self, cx: &mut Context<'_>, at: usize) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        match peer.stage {
            Stage::Closing => return,
            Stage::Lingering(until) => {
                if cx.now >= until {
                    self.close(at);
                }
                return;
            }
            Stage::Open => {}
        }
        if peer.socket.sending && cx.now >= peer.ack_check_ns {
            // With a large socket buffer and a slow client, acknowledged bytes are progress too.
            peer.ack_check_ns = cx.now + ack_check_ns(self.settings.time);
            let acked = tcp::delivery(peer.socket.as_fd()).ok().map(|delivery| delivery.acked_bytes);
            if peer.acked.is_some() && acked > peer.acked {
                peer.machine.progress(false, cx.now);
            }
            peer.acked = acked;
        }
        let must_close = peer.machine.sending_since().is_some_and(|since| self.stalled.must_close(cx.now - since));
        if must_close || peer.machine.deadline().is_some_and(|deadline| deadline <= cx.now) {
            self.time_is_over(cx, at);
        } else if peer.is_drained() && peer.machine.ping(cx.now) {
            self.make_ready(at);
        }
    }

    fn time_is_over(&mut self, cx: &mut Context<'_>, at: usize) {
        let Some(peer) = self.peers[at].as_mut() else { return };
        if peer.machine.is_closing() && peer.is_drained() {
            // The kernel has the close and the bytes before it. A slow client may not have read them yet.
            let acked = tcp::delivery(peer.socket.as_fd()).ok().map(|delivery| delivery.acked_bytes);
            if acked.is_some() && std::mem::replace(&mut peer.acked, acked) != acked {
                return peer.machine.close_later(cx.now);
            }
            return self.close(at);
        }

        let asks = peer.machine.is_waiting_for_request();
        let stalled_since = peer.machine.sending_since().filter(|_| !asks);
        if let Some(since) = stalled_since {
            let (client, seconds) = (SocketAddr::from((peer.address, peer.port)), (cx.now - since) / NANOS_PER_SECOND);
            sluice_base::log::warn!(%client, seconds, "a subscriber was disconnected: it has read nothing");
            self.counters.write_timeouts += 1;
        }
        self.counters.request_timeouts += u64::from(asks);
        self.slow.ended(at, if stalled_since.is_some() { ClientEnd::Timeout } else { ClientEnd::Orderly });
        peer.machine.on_time(cx.now);
        self.cut(at);
    }

    /// When the next check is due, or the next step of a handshake.
    pub(crate) fn deadline(&self) -> Option<i64> {
        let look = (!self.is_empty() || !self.listener.accepting).then_some(self.check_at);
        [look, self.handshakes.deadline()].into_iter().flatten().min()
    }

    /// Subscribers at the newest ledger, and the rate of the slowest. `None`: the rate of one is not known yet.
    pub(crate) fn live(&mut self, ledgers: &LedgerBuffer) -> (usize, Option<u64>) {
        let (mut live, mut slowest) = (0, Some(u64::MAX));
        for peer in self.peers.iter_mut().flatten().filter(|peer| peer.machine.is_live(ledgers)) {
            let known = tcp::delivery(peer.socket.as_fd()).ok().and_then(|delivery| delivery.bytes_per_second);
            if let Some(measured) = known {
                peer.rate.add(measured);
            }
            live += 1;
            slowest = slowest.and_then(|slowest| Some(slowest.min(peer.rate.bytes_per_second()?)));
        }
        (live, slowest.filter(|_| live > 0))
    }

    /// How many ledgers the subscribers are behind: median, 99th percentile, maximum.
    pub(crate) fn lag(&mut self, ledgers: &LedgerBuffer) -> [u64; 3] {
        let end = u64::from(ledgers.bounds().1) + 1;
        self.lags.clear();
        let streaming = self.peers.iter().flatten().filter(|peer| peer.machine.is_subscriber());
        // A subscriber that waits for the first ledger is not behind.
        let next = streaming.filter_map(|peer| peer.machine.waits_for());
        self.lags.extend(next.map(|next| if next == 0 { 0 } else { end.saturating_sub(u64::from(next)) }));
        self.lags.sort_unstable();
        let count = self.lags.len();
        [count / 2, count * 99 / 100, count.saturating_sub(1)].map(|at| self.lags.get(at).copied().unwrap_or(0))
    }
}
