//! The HTTP client of the object stores. It limits the silence of a request, not its total time, so that a slow link finishes.
//!
//! `object_store` 0.14 gives a request 30 s in total. The `read_timeout` of `reqwest` 0.13 does not help: it runs from the start of
//! a request to the head of its answer (`PendingRequest::poll`). A dead link also ends by `TCP_USER_TIMEOUT`, which `reqwest` sets to 30 s.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body::Body;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use sluice_base::sys::clock;

use super::large_request::{self, PIECE_BYTES};
use super::{busy, failure};

/// Longest silence, and longest time with busy answers, unless the client's option `read_timeout` sets another one.
const SILENCE: Duration = Duration::from_secs(30);
/// Sent bytes can wait in the buffers of sockets and proxies, where their progress is not visible. So the limit grows with them,
/// and has its full size at this many bytes: the default maximum of `tcp_wmem`.
const BUFFERED_BYTES: u64 = 4 << 20;
/// The limit then grows by this multiple of itself.
const BUFFERED_FACTOR: f64 = 2.0;
/// Time between two checks for progress. Only checks count, so a process that was stopped does not blame the server.
const CHECK: Duration = Duration::from_millis(100);

/// The options with which a client was made. Each client reads all CA certificates, and a start opens a bucket several times
/// before it captures. So only the first client is made at once, to show a fault. The others are made at their first request.
static WORKING_OPTIONS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The most bytes of an answer's body. `object_store` 0.14 copies it from `GetOptions::extensions` to the request (`with_get_options`).
#[derive(Clone, Copy)]
pub(super) struct AnswerLimit(pub(super) u64);

impl AnswerLimit {
    fn check(self, bytes: u64) -> Result<(), HttpError> {
        // `object_store` repeats no request after an error of this kind (client/retry.rs).
        if bytes > self.0 { Err(HttpError::new(HttpErrorKind::Decode, super::too_large(self.0))) } else { Ok(()) }
    }
}

/// Makes clients with a limit on silence.
#[derive(Debug)]
pub(super) struct Connector {
    /// The user has set the option `timeout`, so the total time has a limit too.
    pub(super) keeps_timeout: bool,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let limit =
            options.get_config_value(&ClientConfigKey::ReadTimeout).map(|text| humantime::parse_duration(&text));
        let limit = limit
            .transpose()
            .map_err(|error| object_store::Error::Generic { store: "read_timeout", source: error.into() })?;
        let options = options.clone().with_read_timeout_disabled();
        let options = if self.keeps_timeout { options } else { options.with_timeout_disabled() };
        let mut working = WORKING_OPTIONS.lock().unwrap_or_else(PoisonError::into_inner);
        let name = format!("{options:?}");
        let client = match working.contains(&name) {
            true => OnceLock::new(),
            false => OnceLock::from(ReqwestConnector::default().connect(&options)?),
        };
        working.insert(name);
        Ok(HttpClient::new(Watched { client, large: OnceLock::new(), options, limit: limit.unwrap_or(SILENCE) }))
    }
}

#[derive(Debug)]
struct Watched {
    client: OnceLock<HttpClient>,
    /// The client for large bodies, made when the first one comes.
    large: OnceLock<Result<reqwest::Client, String>>,
    options: ClientOptions,
    limit: Duration,
}

#[async_trait::async_trait]
impl HttpService for Watched {
    /// Repeats the request while the server is busy.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let begun_ns = clock::monotonic_ns();
        loop {
            let answer = self.call_once(request.clone()).await;
            failure::note(answer.as_ref().ok().map(|Answer { head, body }| (head.status().as_u16(), &body[..])));
            let Answer { head, body } = answer?;
            let status = head.status();
            if !busy::is_busy(status.as_u16(), &body) {
                return Ok(head.map(|_| body.into()));
            }

            let taken = Duration::from_nanos((clock::monotonic_ns() - begun_ns) as u64);
            let Some(pause) = busy::pause(taken, self.limit) else {
                // `object_store` repeats no request after an error of this kind.
                let body = String::from_utf8_lossy(&body);
                let what = format!("the server was busy for {} s: {status}: {body}", taken.as_secs());
                return Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other(what)));
            };
            tokio::time::sleep(pause).await;
        }
    }
}

/// A complete answer.
struct Answer {
    /// Its own body is empty.
    head: HttpResponse,
    body: Bytes,
}

impl Watched {
    /// Reads the complete answer, because every caller needs it.
    async fn call_once(&self, request: HttpRequest) -> Result<Answer, HttpError> {
        if request.body().content_length() > PIECE_BYTES {
            return self.call_large(request).await;
        }
        let (mut bytes, nothing) = (Vec::new(), AtomicU64::new(0));
        let limit = request.extensions().get().copied().unwrap_or(AnswerLimit(u64::MAX));
        let (head, mut body) = self.unless_silent(self.client()?.execute(request), &nothing).await??.into_parts();
        let announced = head.headers.get("content-length").and_then(|value| value.to_str().ok()?.parse().ok());
        limit.check(announced.unwrap_or(0))?;
        while let Some(frame) = self.unless_silent(poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)), &nothing).await? {
            let data = frame?.into_data().unwrap_or_default();
            limit.check((bytes.len() + data.len()) as u64)?;
            bytes.extend_from_slice(&data);
        }
        Ok(Answer { head: HttpResponse::from_parts(head, Bytes::new().into()), body: bytes.into() })
    }

    fn client(&self) -> Result<&HttpClient, HttpError> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let made = ReqwestConnector::default().connect(&self.options);
        let client = made.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        Ok(self.client.get_or_init(|| client))
    }

    async fn call_large(&self, request: HttpRequest) -> Result<Answer, HttpError> {
        let client = self.large.get_or_init(|| large_request::client(&self.options).map_err(|error| error.to_string()));
        let client =
            client.as_ref().map_err(|error| HttpError::new(HttpErrorKind::Unknown, io::Error::other(error.clone())))?;
        let sent = Arc::new(AtomicU64::new(0));
        let answer = self.unless_silent(large_request::send(client, request, sent.clone()), &sent).await??;
        let (status, headers) = (answer.status(), answer.headers().clone());
        // The answer to a write is short.
        let body = self.unless_silent(answer.bytes(), &AtomicU64::new(0)).await?.map_err(large_request::failed)?;
        let mut head = HttpResponse::new(Bytes::new().into());
        (*head.status_mut(), *head.headers_mut()) = (status, headers);
        Ok(Answer { head, body })
    }

    /// Waits for `work` while `sent` grows.
    async fn unless_silent<T>(&self, work: impl Future<Output = T>, sent: &AtomicU64) -> Result<T, HttpError> {
        let (mut work, mut seen, mut silent) = (pin!(work), 0, Duration::ZERO);
        loop {
            if let Ok(result) = tokio::time::timeout(CHECK, work.as_mut()).await {
                return Ok(result);
            }
            let before = std::mem::replace(&mut seen, sent.load(Ordering::Relaxed));
            silent = if seen == before { silent + CHECK } else { Duration::ZERO };
            let buffered = seen.min(BUFFERED_BYTES) as f64 / BUFFERED_BYTES as f64;
            if silent.as_secs_f64() >= self.limit.as_secs_f64() * (1.0 + BUFFERED_FACTOR * buffered) {
                let what = format!("the server was silent for {} s", silent.as_secs());
                return Err(HttpError::new(HttpErrorKind::Timeout, io::Error::new(io::ErrorKind::TimedOut, what)));
            }
        }
    }
}
