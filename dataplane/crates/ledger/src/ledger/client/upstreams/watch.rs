//! Asks each upstream which ledgers it has. Each has its own thread, so an upstream that hangs delays no other one.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::ledger::client::connection::Connection;
use crate::ledger::client::socket::tls::ClientTls;
use crate::ledger::client::socket::{Socket, SocketRead, time_left};
use crate::ledger::client::url::Url;
use crate::sys::clock;
use crate::sys::poll::{self, PollEvents};
use crate::wire::http;

/// The pause between two questions: a tenth of the usual time between two ledgers.
const PAUSE: Duration = Duration::from_millis(500);
/// Longest time for a question, with the connection and TLS: several round trips around the world.
const ANSWER_NS_MAX: i64 = 3_000_000_000;
/// Most bytes of an answer: its head, and one line.
const ANSWER_BYTES_MAX: usize = 2 * http::HEAD_BYTES_MAX;
/// No answer. No ledger has the highest number.
const UNKNOWN: u64 = u64::MAX;

/// The last answer of each upstream. The threads end after it is dropped.
#[derive(Clone, Default, Debug)]
pub(crate) struct Watch(Vec<Arc<AtomicU64>>);

impl Watch {
    /// Begins to watch. A single upstream is not watched: there is no choice.
    pub(crate) fn start(urls: &[Url], tls: Option<&ClientTls>) -> io::Result<Watch> {
        let mut answers = Vec::new();
        for url in urls.iter().filter(|_| urls.len() > 1) {
            let answer = Arc::new(AtomicU64::new(UNKNOWN));
            let (url, tls, theirs) = (url.clone(), tls.filter(|_| url.tls).cloned(), Arc::downgrade(&answer));
            std::thread::Builder::new()
                .name("sluice-watch".into())
                .spawn(move || watch(&url, tls.as_ref(), &theirs))?;
            answers.push(answer);
        }
        Ok(Watch(answers))
    }

    /// The oldest and the latest ledger of an upstream's newest range; `None` if it does not answer.
    pub(crate) fn stored(&self, upstream: usize) -> Option<(u32, u32)> {
        let answer = self.0.get(upstream)?.load(Ordering::Relaxed);
        (answer != UNKNOWN).then_some(((answer >> 32) as u32, answer as u32))
    }
}

fn watch(url: &Url, tls: Option<&ClientTls>, answer: &Weak<AtomicU64>) {
    #[cfg(feature = "runtime")]
    if crate::sys::process::privilege::renounce().is_err() {
        return;
    }
    let mut line = Connection::new(0);
    loop {
        let stored = ask(url, tls, &mut line).map(|(oldest, latest)| u64::from(oldest) << 32 | u64::from(latest));
        let Some(answer) = answer.upgrade() else { return };
        answer.store(stored.unwrap_or(UNKNOWN), Ordering::Relaxed);
        drop(answer);
        clock::sleep(PAUSE);
    }
}

/// Requests `/healthz`. The reason of a failure is not needed: a connection for the stream would report it.
fn ask(url: &Url, tls: Option<&ClientTls>, line: &mut Connection) -> Option<(u32, u32)> {
    let deadline_ns = clock::monotonic_ns() + ANSWER_NS_MAX;
    let mut socket = Socket::dial(url, tls, deadline_ns).ok()?;
    let (path, host) = (url.health_path(), url.authority());
    line.ask(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").into_bytes());
    while line.unread().len() < ANSWER_BYTES_MAX {
        socket.flush(line).ok()?;
        poll::wait([(socket.descriptor(), PollEvents::Readable)], Some(time_left(deadline_ns).ok()?)).ok()?;
        let read = socket.read(line);
        if let Some(stored) = stored_of(line.unread()) {
            return Some(stored);
        }
        read.ok().filter(|&read| read != SocketRead::End)?;
    }
    None
}

/// The two ledgers in an answer, when both numbers are complete.
fn stored_of(answer: &[u8]) -> Option<(u32, u32)> {
    let response = http::parse_response(answer).ok()?.filter(|response| response.status == 200)?;
    let body = String::from_utf8_lossy(&answer[response.bytes..]);
    let number = |key: &str| body.split_once(key)?.1.split_once([',', '}'])?.0.trim().parse().ok();
    Some((number("\"oldest\":")?, number("\"latest\":")?))
}
