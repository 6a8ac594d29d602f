//! The clients of a server that take no data, those whose connection has ended in that state, and those that have vanished.
//!
//! A send succeeds until the server's socket buffer is full, which can take minutes. The kernel knows much earlier: bytes wait, and
//! the client acknowledges none. Only the client's own receive buffer still hides it.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_base::sys::net::tcp::SendProgress;
use sluice_base::units::NANOS_PER_SECOND;

/// A client is listed after this time without progress. A lost segment is sent again several times within it.
const STALLED_NS: i64 = 2 * NANOS_PER_SECOND;
/// Least time between two checks of one connection. So four checks fit into [`STALLED_NS`].
const CHECK_EVERY_NS: i64 = NANOS_PER_SECOND / 2;
/// Connections in one call. Each takes a system call, and the caller is a pinned core.
const CHECKS_MAX: usize = 8;
/// Most listed clients. Each is a row of the status page, and one is enough to change the verdict.
const LISTED_MAX: usize = 16;

/// Times are UTC ns.
#[derive(Clone, Copy)]
struct SlowClient {
    peer: SocketAddr,
    since_ns: i64,
    ended_ns: Option<i64>,
    /// A newer client has come from its host. So its end is no news.
    is_replaced: bool,
    /// It took data until its connection ended.
    has_vanished: bool,
}

/// How a client's connection has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClientEnd {
    /// One end has announced it.
    Orderly,
    /// The server has ended it, because the client takes no data.
    Timeout,
    /// The client has closed it without a word, as the kernel does for a killed process.
    Vanished,
}

/// The reading end of the list.
#[derive(Clone, Default)]
pub struct SlowClientsView(Arc<Mutex<Vec<SlowClient>>>);

impl SlowClientsView {
    pub fn json(&self) -> Value {
        let list = self.0.lock().map(|list| list.clone()).unwrap_or_default();
        let entry = |it: SlowClient| {
            json!({
                "peer": it.peer.to_string(), "since_ns": it.since_ns, "ended_ns": it.ended_ns, "vanished": it.has_vanished,
            })
        };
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
pub struct SlowClients {
    /// By the server's index of the connection.
    watched: Vec<Option<Watched>>,
    next: usize,
    /// The oldest first.
    list: Vec<SlowClient>,
    is_changed: bool,
    view: SlowClientsView,
}

impl SlowClients {
    pub fn new(view: SlowClientsView) -> SlowClients {
        SlowClients { view, ..SlowClients::default() }
    }

    /// A client has completed its request, and gets data from now on. It takes the place of a listed client of its host.
    pub fn joined(&mut self, at: usize, peer: SocketAddr) {
        self.watched.resize_with(self.watched.len().max(at + 1), || None);
        self.watched[at] = Some(Watched { peer, acked_bytes: 0, waiting_ns: None, check_ns: i64::MIN });
        let of_host = self.list.iter().enumerate().filter(|(_, it)| it.peer.ip() == peer.ip() && !it.is_replaced);
        match of_host.min_by_key(|(_, it)| it.ended_ns.is_none()) {
            Some((place, SlowClient { ended_ns: Some(_), .. })) => self.remove(place),
            Some((place, _)) => self.list[place].is_replaced = true,
            None => {}
        }
    }

    pub fn has_joined(&self, at: usize) -> bool {
        self.watched.get(at).is_some_and(Option::is_some)
    }

    /// Only the first call for a connection counts.
    pub fn ended(&mut self, at: usize, end: ClientEnd) {
        let Some(Watched { peer, .. }) = self.watched.get_mut(at).and_then(Option::take) else { return };
        if end != ClientEnd::Orderly {
            self.add(peer, 0, end == ClientEnd::Vanished);
        }
        match self.place_of(peer) {
            Some(place) if self.list[place].is_replaced => self.remove(place),
            Some(place) => (self.list[place].ended_ns, self.is_changed) = (Some(clock::utc_ns()), true),
            None => {}
        }
        // A server without connections may sleep, and then makes no check.
        self.publish();
    }

    /// Checks the next few connections, and publishes the list.
    pub fn check(&mut self, now: i64, progress: impl Fn(usize) -> Option<SendProgress>) {
        for _ in 0..CHECKS_MAX.min(self.watched.len()) {
            let at = self.next % self.watched.len();
            self.next = at + 1;
            if self.watched[at].as_ref().is_some_and(|watched| now >= watched.check_ns)
                && let Some(progress) = progress(at)
            {
                self.update(at, progress, now);
            }
        }
        self.publish();
    }

    fn publish(&mut self) {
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
            self.add(peer, now - since, false);
        } else if let Some(place) = self.place_of(peer) {
            self.remove(place);
        }
    }

    fn remove(&mut self, place: usize) {
        self.list.remove(place);
        self.is_changed = true;
    }

    fn place_of(&self, peer: SocketAddr) -> Option<usize> {
        self.list.iter().position(|it| it.peer == peer && it.ended_ns.is_none())
    }

    /// A full list forgets its oldest ended client. Without one, the new client is not listed.
    fn add(&mut self, peer: SocketAddr, stalled_ns: i64, has_vanished: bool) {
        if self.place_of(peer).is_some() {
            return;
        }
        if self.list.len() == LISTED_MAX {
            let Some(oldest) = self.list.iter().position(|it| it.ended_ns.is_some()) else { return };
            self.list.remove(oldest);
        }
        let since_ns = clock::utc_ns() - stalled_ns;
        self.list.push(SlowClient { peer, since_ns, ended_ns: None, is_replaced: false, has_vanished });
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
        clients.joined(3, peer(1, 7));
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
        clients.ended(3, ClientEnd::Orderly);
        assert_eq!(listed(&clients), []);
    }

    #[test]
    fn an_ended_client_stays_until_its_host_is_back_or_the_list_is_full() {
        let mut clients = SlowClients::default();
        (0..=LISTED_MAX).for_each(|port| clients.joined(port, peer(if port == 5 { 2 } else { 1 }, port)));
        (0..=LISTED_MAX).for_each(|port| clients.ended(port, ClientEnd::Timeout));
        assert_eq!(listed(&clients), Vec::from_iter((1..=16).map(|port| (port, true))));
        for (at, host) in [(0, 3), (1, 2), (2, 2)] {
            clients.joined(at, peer(host, 99));
        }
        assert_eq!(listed(&clients), Vec::from_iter((1..=16).filter(|port| *port != 5).map(|port| (port, true))));
    }

    #[test]
    fn a_client_can_be_replaced_before_its_end() {
        let mut clients = SlowClients::default();
        clients.joined(0, peer(1, 7));
        for now in [0, STALLED_NS] {
            clients.update(0, SendProgress { acked_bytes: 1, has_waiting: true }, now);
        }
        clients.joined(1, peer(1, 8));
        assert_eq!(listed(&clients), [(7, false)]);
        clients.ended(0, ClientEnd::Timeout);
        assert_eq!(listed(&clients), []);
    }
}
