//! Asks each upstream which ledgers it has. Each has its own thread, so an upstream that hangs delays no other one.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use sluice_base::http_get::{self, TimedStream};
use sluice_base::sys::clock;
use sluice_base::wire::http;

use crate::client::socket::tls::ClientTls;
use crate::client::url::Url;

/// The pause between two questions: a tenth of the usual time between two ledgers.
const PAUSE: Duration = Duration::from_millis(500);
/// Longest time for a question, with the connection and TLS: several round trips around the world.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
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
    if sluice_base::sys::process::privilege::renounce().is_err() {
        return;
    }
    loop {
        let stored = ask(url, tls).map(|(oldest, latest)| u64::from(oldest) << 32 | u64::from(latest));
        let Some(answer) = answer.upgrade() else { return };
        answer.store(stored.unwrap_or(UNKNOWN), Ordering::Relaxed);
        drop(answer);
        clock::sleep(PAUSE);
    }
}

/// Requests `/healthz`. The reason of a failure is not needed: a connection for the stream would report it.
fn ask(url: &Url, tls: Option<&ClientTls>) -> Option<(u32, u32)> {
    let (host, path) = (url.authority(), url.health_path());
    let stream = TimedStream::connect((url.host.as_str(), url.port), ANSWER_TIMEOUT).ok()?;
    let answer = match tls {
        Some(tls) => http_get::get(tls.session(&url.host).ok()?.over(stream), &host, &path, ANSWER_BYTES_MAX),
        None => http_get::get(stream, &host, &path, ANSWER_BYTES_MAX),
    };
    let answer = answer.ok().filter(|answer| answer.status == 200)?;

    let health: serde_json::Value = serde_json::from_slice(&answer.body).ok()?;
    let ledger = |key: &str| u32::try_from(health[key].as_u64()?).ok();
    Some((ledger("oldest")?, ledger("latest")?))
}
