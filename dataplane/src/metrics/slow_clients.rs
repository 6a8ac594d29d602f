//! The clients of a server that take no data, and those whose connection has ended in that state.
//!
//! A send succeeds until the server's socket buffer is full, which can take minutes. The kernel knows much earlier: bytes wait, and
//! the client acknowledges none. Only the client's own receive buffer still hides it.

use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use crate::sys::clock;
use crate::sys::net::tcp::{self, SendProgress};
use crate::units::NANOS_PER_SECOND;

/// A client is listed after this time without progress. A lost segment is sent again several times within it.
const STALLED_NS: i64 = 2 * NANOS_PER_SECOND;
/// Least time between two checks of one connection.
const CHECK_EVERY_NS: i64 = NANOS_PER_SECOND / 2;
/// Connections in one call. Each takes a system call, and the caller is a pinned core.
const CHECKS_MAX: usize = 8;
const LISTED_MAX: usize = 16;

/// Times are UTC ns.
#[derive(Clone, Copy)]
struct SlowClient {
    peer: SocketAddr,
    since_ns: i64,
    ended_ns: Option<i64>,
}

/// The reading end of the list.
#[derive(Clone, Default)]
pub(crate) struct SlowClientsView(Arc<Mutex<Vec<SlowClient>>>);

impl SlowClientsView {
    pub(crate) fn json(&self) -> Value {
        let list = self.0.lock().map(|list| list.clone()).unwrap_or_default();
        let entry =
            |it: SlowClient| json!({"peer": it.peer.to_string(), "since_ns": it.since_ns, "ended_ns": it.ended_ns});
        list.into_iter().map(entry).collect()
    }
}

/// One open connection. Times are monotonic.
struct Watched {
    peer: SocketAddr,
    acked_bytes: u64,
    /// The first check that found waiting bytes, since the last progress.
    waiting_ns: Option<i64>,
    check_ns: i64,
}

#[derive(Default)]
pub(crate) struct SlowClients {
    /// By the server's index of the connection.
    watched: Vec<Option<Watched>>,
    next: usize,
    /// The oldest first.
    list: Vec<SlowClient>,
    is_changed: bool,
    view: SlowClientsView,
}

impl SlowClients {
    pub(crate) fn new(view: SlowClientsView) -> SlowClients {
        SlowClients { view, ..SlowClients::default() }
    }

    pub(crate) fn opened(&mut self, at: usize, peer: SocketAddr) {
        self.watched.resize_with(self.watched.len().max(at + 1), || None);
        self.watched[at] = Some(Watched { peer, acked_bytes: 0, waiting_ns: None, check_ns: i64::MIN });
    }

    /// With `is_timeout` the server ends it, because the client takes no data.
    pub(crate) fn ended(&mut self, at: usize, is_timeout: bool) {
        let Some(Watched { peer, .. }) = self.watched.get_mut(at).and_then(Option::take) else { return };
        if is_timeout {
            self.add(peer, 0);
        }
        if let Some(place) = self.place_of(peer) {
            (self.list[place].ended_ns, self.is_changed) = (Some(clock::utc_ns()), true);
        }
    }

    /// Checks the next few connections, and publishes the list. `socket` gives the socket of a connection that gets the data.
    pub(crate) fn check<'a>(&mut self, now: i64, socket: impl Fn(usize) -> Option<BorrowedFd<'a>>) {
        for _ in 0..CHECKS_MAX.min(self.watched.len()) {
            let at = self.next % self.watched.len();
            self.next = at + 1;
            if self.watched[at].as_ref().is_some_and(|watched| now >= watched.check_ns)
                && let Some(Ok(progress)) = socket(at).map(tcp::send_progress)
            {
                self.update(at, progress, now);
            }
        }
        if self.is_changed
            && let Ok(mut shown) = self.view.0.try_lock()
        {
            shown.clone_from(&self.list);
            self.is_changed = false;
        }
    }

    fn update(&mut self, at: usize, progress: SendProgress, now: i64) {
        let Some(watched) = &mut self.watched[at] else { return };
        let before = std::mem::replace(&mut watched.acked_bytes, progress.acked_bytes);
        let since = watched.waiting_ns.filter(|_| before == progress.acked_bytes).unwrap_or(now);
        (watched.waiting_ns, watched.check_ns) = (progress.has_waiting.then_some(since), now + CHECK_EVERY_NS);
        let peer = watched.peer;
        if progress.has_waiting && now - since >= STALLED_NS {
            return self.add(peer, now - since);
        }
        // A client comes back from another port.
        let is_new = before == 0 && progress.acked_bytes > 0;
        let is_back = |it: &SlowClient| is_new && it.ended_ns.is_some() && it.peer.ip() == peer.ip();
        if let Some(place) = self.place_of(peer).or_else(|| self.list.iter().position(is_back)) {
            self.list.remove(place);
            self.is_changed = true;
        }
    }

    fn place_of(&self, peer: SocketAddr) -> Option<usize> {
        self.list.iter().position(|it| it.peer == peer && it.ended_ns.is_none())
    }

    /// A full list forgets its oldest ended client. Without one, the new client is not listed.
    fn add(&mut self, peer: SocketAddr, stalled_ns: i64) {
        if self.place_of(peer).is_some() {
            return;
        }
        if self.list.len() == LISTED_MAX {
            let Some(oldest) = self.list.iter().position(|it| it.ended_ns.is_some()) else { return };
            self.list.remove(oldest);
        }
        self.list.push(SlowClient { peer, since_ns: clock::utc_ns() - stalled_ns, ended_ns: None });
        self.is_changed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(host: u8, port: usize) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, host], port as u16))
    }

    /// The port of each listed client, and whether it has ended.
    fn listed(clients: &SlowClients) -> Vec<(u16, bool)> {
        clients.list.iter().map(|it| (it.peer.port(), it.ended_ns.is_some())).collect()
    }

    #[test]
    fn only_bytes_that_wait_without_progress_list_a_client() {
        let mut clients = SlowClients::default();
        clients.opened(3, peer(1, 7));
        for (second, acked_bytes, has_waiting, is_listed) in [
            (0, 10, false, false),
            // The first bytes after a quiet hour, and a client that is slow but reads.
            (3_600, 10, true, false),
            (3_603, 20, true, false),
            (3_604, 20, true, false),
            (3_605, 20, true, true),
            (3_606, 30, true, false),
        ] {
            clients.update(3, SendProgress { acked_bytes, has_waiting }, second * NANOS_PER_SECOND);
            assert_eq!(!clients.list.is_empty(), is_listed, "at {second}");
        }
        clients.ended(3, false);
        assert_eq!(listed(&clients), []);
    }

    #[test]
    fn an_ended_client_stays_until_its_host_is_back_or_the_list_is_full() {
        let mut clients = SlowClients::default();
        for port in 0..=LISTED_MAX {
            clients.opened(0, peer(if port == 5 { 2 } else { 1 }, port));
            clients.ended(0, true);
        }
        assert_eq!(listed(&clients), Vec::from_iter((1..=16).map(|port| (port, true))));
        for (at, host) in [(0, 3), (1, 2), (2, 2)] {
            clients.opened(at, peer(host, 99));
            clients.update(at, SendProgress { acked_bytes: 1, has_waiting: false }, 0);
        }
        assert_eq!(listed(&clients), Vec::from_iter((1..=16).filter(|port| *port != 5).map(|port| (port, true))));
    }
}
