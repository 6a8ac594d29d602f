//! Limits the connections and the answers of a server with a thread for each client. Clients that send nothing cannot lock others out.

use std::collections::BTreeMap;
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::poll::{self, PollEvents};
use sluice_base::sys::process::usage::usage;
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

/// Connections besides those that read files: short answers, and clients that wait.
pub const OTHERS_MAX: usize = 64;
/// Most connections that are set aside. Each has a sleeping thread and a short request.
const ASIDE_MAX: usize = 512;
/// Descriptors of the process itself.
const OWN_DESCRIPTORS: usize = 8;
/// A client has this time for its request before a new client can replace it.
const REQUEST_NS: i64 = 250 * NANOS_PER_MILLI;
/// The same while more than [`OTHERS_MAX`] are set aside. A new thread then waits long for a CPU.
const BUSY_REQUEST_NS: i64 = 5 * NANOS_PER_SECOND;
/// Pause between two log lines about replaced clients.
const LOG_EVERY_NS: i64 = 60 * NANOS_PER_SECOND;
/// A client waits for a permit until no answer has ended for this long.
const STANDSTILL: Duration = Duration::from_secs(3);

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether the client has sent bytes that its thread has not read yet. On a busy host, that thread can wait for seconds.
fn has_unread(stream: &TcpStream) -> bool {
    poll::wait([(stream.as_fd(), PollEvents::Readable)], Some(Duration::ZERO)).is_ok_and(|ready| ready != 0)
}

/// The open connections.
pub struct Connections {
    most: usize,
    /// [`ASIDE_MAX`], or what the descriptors allow.
    aside_max: usize,
    state: Mutex<Open>,
    closed: Condvar,
}

#[derive(Default)]
struct Open {
    count: usize,
    /// Those of them that are set aside.
    aside: usize,
    admitted: u64,
    /// The connections without a complete request, oldest first, and since when they are open.
    silent: BTreeMap<u64, (Arc<TcpStream>, i64)>,
    logged_at: Option<i64>,
}

/// A connection that counts as long as it exists.
pub struct Admitted {
    connections: Arc<Connections>,
    number: u64,
    stream: Arc<TcpStream>,
}

impl Connections {
    /// Leaves descriptors for the files that the answers read, and for `files` more.
    pub fn new(answers: usize, files: usize) -> Arc<Connections> {
        let descriptors = usage().map_or(usize::MAX, |usage| usage.descriptors_max.try_into().unwrap_or(usize::MAX));
        let free = descriptors.saturating_sub(OWN_DESCRIPTORS);
        let most = (answers + OTHERS_MAX).min(free.saturating_sub(2 * answers + files).max(free / 3)).max(1);
        let aside_max = ASIDE_MAX.min(free.saturating_sub(most + 2 * answers + files) / 2);
        Arc::new(Connections { most, aside_max, state: Mutex::default(), closed: Condvar::new() })
    }

    /// Waits until there is room for a connection. It replaces the oldest silent one.
    pub(crate) fn admit(self: &Arc<Connections>, stream: TcpStream) -> Admitted {
        let mut open = locked(&self.state);
        while open.count.saturating_sub(open.aside.min(self.aside_max)) >= self.most {
            open.close_silent();
            let waited = self.closed.wait_timeout(open, Duration::from_nanos(REQUEST_NS as u64 / 5));
            open = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let (stream, number) = (Arc::new(stream), open.admitted);
        (open.count, open.admitted) = (open.count + 1, number + 1);
        open.silent.insert(number, (Arc::clone(&stream), clock::monotonic_ns()));
        Admitted { connections: Arc::clone(self), number, stream }
    }

    /// Ends the oldest silent connection.
    pub(crate) fn close_silent(&self) {
        locked(&self.state).close_silent();
    }
}

impl Open {
    fn close_silent(&mut self) {
        let now = clock::monotonic_ns();
        let request_ns = if self.aside > OTHERS_MAX { BUSY_REQUEST_NS } else { REQUEST_NS };
        let mut overdue = self.silent.iter().take_while(|(_, (_, since_ns))| now - since_ns >= request_ns);
        let oldest = overdue.find(|(_, (stream, _))| !has_unread(stream)).map(|(&number, _)| number);
        let Some((stream, _)) = oldest.and_then(|number| self.silent.remove(&number)) else { return };

        // Its thread wakes up, and closes it.
        let _ = stream.shutdown(Shutdown::Both);
        if self.logged_at.is_none_or(|at| now - at >= LOG_EVERY_NS) {
            self.logged_at = Some(now);
            sluice_base::log::warn!(
                "{} connections are open: new clients replace those that send no request",
                self.count
            );
        }
    }
}

impl Admitted {
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// The request is complete, so no new client replaces this one. Returns false if that has just happened.
    pub fn has_asked(&self) -> bool {
        locked(&self.connections.state).silent.remove(&self.number).is_some()
    }

    /// Whether this connection may stay open for another request. Those that do always leave room for [`OTHERS_MAX`] more.
    pub fn may_stay(&self) -> bool {
        locked(&self.connections.state).count + OTHERS_MAX <= self.connections.most
    }

    /// Gives this connection's place to a new client, so that a health check never queues behind long answers.
    pub fn set_aside(&self) -> impl Drop + use<> {
        locked(&self.connections.state).aside += 1;
        self.connections.closed.notify_one();
        Aside(Arc::clone(&self.connections))
    }
}

struct Aside(Arc<Connections>);

impl Drop for Aside {
    fn drop(&mut self) {
        locked(&self.0.state).aside -= 1;
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut open = locked(&self.connections.state);
        open.silent.remove(&self.number);
        open.count -= 1;
        self.connections.closed.notify_one();
    }
}

/// The permits for answers that read files.
pub struct Permits {
    /// The free permits, and the number of answers that have ended.
    state: Mutex<(usize, u64)>,
    freed: Condvar,
}

/// A permit that is taken as long as it exists.
pub struct Permit<'a>(&'a Permits);

impl Permits {
    pub fn new(count: usize) -> Permits {
        Permits { state: Mutex::new((count, 0)), freed: Condvar::new() }
    }

    /// Waits for a permit, as long as other answers end.
    pub fn take(&self) -> Option<Permit<'_>> {
        let mut state = locked(&self.state);
        while state.0 == 0 {
            let ended = state.1;
            let waited = self.freed.wait_timeout_while(state, STANDSTILL, |state| state.0 == 0);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            if state.1 == ended {
                return None;
            }
        }
        state.0 -= 1;
        Some(Permit(self))
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut state = locked(&self.0.state);
        *state = (state.0 + 1, state.1 + 1);
        self.0.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_client_whose_request_waits_in_the_socket_is_not_replaced() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let connections = Connections::new(1, 0);
        let connect = || {
            let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
            (client, connections.admit(listener.accept().expect("a connection").0))
        };
        let ((mut client, asking), (_client, silent)) = (connect(), connect());
        client.write_all(b"POST / HTTP/1.1\r\n\r\n").expect("sent");
        asking.stream().peek(&mut [0]).expect("it has arrived");

        clock::sleep(Duration::from_nanos(REQUEST_NS as u64));
        connections.close_silent();
        assert!(asking.has_asked() && !silent.has_asked());
    }
}
